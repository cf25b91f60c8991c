//! Integration tests of the harness. They share one executable, because each executable
//! is linked separately. Add a new file to the list below. Tests that start nodes belong in `end_to_end/`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod check;
mod disk;
mod disk_support;
mod documents;
mod planned;
mod say;
mod sim;
mod stateright;
mod support;
mod wan;
