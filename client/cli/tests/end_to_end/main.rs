//! Slow tests that run whole clusters of `hansa` processes. `cargo test` skips them; run them with
//! `cargo xtest --workspace --test end_to_end`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod demo;
mod rehearsal;
mod security;
