//! Slow tests that run whole clusters, as `hansa` processes or in this process. `cargo test` skips them; run them with
//! `cargo xtest --workspace --test end_to_end`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod demo;
#[path = "../integration/nodes/mod.rs"]
mod nodes;
mod rehearsal;
mod security;
mod slow_link;
mod streams;
