//! The public API of release `45cd0371`. See `compat/README.md`.

#![allow(warnings, clippy::all, reason = "generated code that is never run")]

include!("support.rs");
include!("generated/45cd0371.rs");
