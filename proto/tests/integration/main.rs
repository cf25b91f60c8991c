//! Integration tests of the wire format. They share one executable, because each executable
//! is linked separately. Add a new file to the list below.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod numbers;
