//! Child processes, ports and waiting for the tests of all crates. Use this crate only as a dev-dependency.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod ports;
mod process;
mod wait;

pub use ports::{are_free, loopback_host};
pub use process::{Running, append_to, log_end};
pub use wait::{eventually, eventually_every, until, wait_until};
