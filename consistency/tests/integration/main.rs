//! Integration tests of the core. They run real replicas with in-memory disks in virtual time, or check algebraic laws
//! on generated values.
//!
//! Start with `support/mod.rs`, the test cluster. `scripts.rs` runs the scenario scripts on it, and `matrix.rs` checks
//! the guarantees of each consistency level. `story/mod.rs` supports tests with generated faults. `laws.rs`,
//! `siblings.rs` and `sketch.rs` test data structures. Each other module tests one property, which its header states.
//!
//! The tests share one executable, because each executable is linked separately. Add a new file to the list below.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod alone;
mod atomic;
mod canaries;
mod caps;
mod conflicts;
mod contended;
mod costs;
mod deleted_rows;
mod differences;
mod digests;
mod early_messages;
mod error_tokens;
mod former_nodes;
mod growing;
mod history_moves;
mod history_reach;
mod internal_rows;
mod laws;
mod long_cut;
mod many_shards;
mod matrix;
mod new_cluster;
mod rates;
mod repaired;
mod repeated_restores;
mod replication;
mod request_ids;
mod scripts;
mod shared_values;
mod shares;
mod siblings;
mod silent;
mod sketch;
mod story;
mod support;
mod transaction_logs;
mod transactions;
mod unread;
mod votes_in_rows;
mod waiting_streams;
mod zones;
