//! The target that cargo requires of a package. See `Cargo.toml` in this folder.
