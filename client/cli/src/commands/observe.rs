//! Commands that report on a running cluster.
//!
//! Each node knows only its own view of the cluster, so these commands query several nodes concurrently and combine the
//! replies. `hansa_node::health` interprets status replies, and `connect::samples` parses metrics. Only `hansa tune apply`
//! changes the cluster. See `docs/operate/monitoring.md` for usage.
//!
//! Reading order:
//!
//! 1. `status.rs`: each node's view of itself and its peers.
//! 2. `check.rs`: one health verdict for a monitoring system.
//! 3. `latency.rs`: the round-trip times between regions.
//! 4. `top.rs`: live request statistics by region and consistency level.
//! 5. `debug.rs`: collects diagnostics in a directory.
//! 6. `tune/`: estimates the cost of each consistency level and recommends default levels.

pub(crate) mod check;
pub(crate) mod debug;
pub(crate) mod latency;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod tune;
