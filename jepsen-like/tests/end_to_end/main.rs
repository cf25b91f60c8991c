//! Slow tests that start real nodes, run benchmarks or check very long histories. `cargo test` skips them; run them with
//! `cargo xtest --workspace --test end_to_end`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod bench;
mod cluster;
#[path = "../integration/disk_support/mod.rs"]
mod disk_support;
mod etcd;
mod node_on_disk;
mod request_ids;
#[path = "../integration/say.rs"]
mod say;
mod scale;
mod setup;
#[path = "../integration/support/mod.rs"]
mod support;
