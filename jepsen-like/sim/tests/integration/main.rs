//! Integration tests of the simulator and the models: every test that plays a run or a schedule. The modules mirror those of the library.
//!
//! A unit test executable compiles all code that its tests reach a second time, with optimization. A test that runs a `World` therefore
//! belongs here, even if an item must become public for it.
//!
//! The tests share one executable, because each executable is linked separately. Add a new file to the list below, or to the list in its
//! folder's `mod.rs`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod matrix;
mod model;
#[cfg(feature = "mutants")]
mod mutant_seeds;
mod sim;
