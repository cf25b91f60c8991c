//! Slow tests of complete nodes: damaged files, full disks and large transfers. `cargo test` skips them; run them with
//! `cargo test --workspace --test end_to_end`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod nodes;
mod store_support;
