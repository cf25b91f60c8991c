//! Slow tests that run benchmarks and check very long histories. `cargo test` skips them; run them with
//! `cargo xtest --workspace --test end_to_end`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod bench;
#[path = "../integration/say.rs"]
mod say;
mod scale;
#[path = "../integration/support/mod.rs"]
mod support;
