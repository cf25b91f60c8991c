//! Integration tests of the node: clusters, storage engines, and data in each stored format. They share one executable, because each
//! executable is linked separately. Add a new file to the list below.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod nodes;
mod store_conformance;
mod store_support;
mod stored;
