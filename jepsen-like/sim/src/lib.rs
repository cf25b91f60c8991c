//! Hansa's deterministic simulator and protocol models.
//!
//! The core (`hansa-consistency`) performs no I/O, so a test can run a whole cluster in one thread and in virtual time.
//! A seed determines every random choice: the same seed, options and code reproduce a failure exactly. The histories,
//! workloads, faults and checkers come from `hansa-jepsen-check`.
//!
//! Read the modules in this order:
//!
//! - [`sim`]: runs the real core with simulated disks, clocks, network and clients.
//! - [`matrix`]: simulates every combination of workload, consistency level and fault.
//! - [`shrink`]: reduces a failing run to a smaller run.
//! - [`model`]: tests small models of single protocols, which explore far more schedules per second.
//! - [`args`] and [`commands`]: the command line, used by both `hansa-jepsen` and `hansa-sim` (`main.rs`).

#![forbid(unsafe_code)]

pub mod args;
pub mod commands;
pub mod matrix;
pub mod model;
pub mod part;
pub mod shrink;
pub mod sim;
