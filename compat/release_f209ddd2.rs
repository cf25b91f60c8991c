//! The public API of release `f209ddd2`. See `compat/README.md`.

#![allow(warnings, clippy::all, reason = "generated code that is never run")]

include!("support.rs");
include!("generated/f209ddd2.rs");
