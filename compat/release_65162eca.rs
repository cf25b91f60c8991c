//! The public API of release `65162eca`. See `compat/README.md`.

#![allow(warnings, clippy::all, reason = "generated code that is never run")]

include!("support.rs");
include!("generated/65162eca.rs");
