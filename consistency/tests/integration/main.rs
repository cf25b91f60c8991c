//! Integration tests of the core: laws, scripts and generated scenarios. They share one executable, because each executable
//! is linked separately. Add a new file to the list below.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod alone;
mod atomic;
mod canaries;
mod conflicts;
mod contended;
mod growing;
mod history_moves;
mod history_reach;
mod internal_rows;
mod laws;
mod long_cut;
mod matrix;
mod repaired;
mod scripts;
mod shares;
mod siblings;
mod silent;
mod sketch;
mod story;
mod support;
mod unread;
