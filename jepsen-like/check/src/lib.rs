//! The base of Hansa's test harness: the history format, the checkers, the workloads and the faults.
//!
//! A test runs a *workload* (the operations of clients) while a *nemesis* injects faults, and records both in a
//! *history*. *Checkers* then test the history against Hansa's guarantees. This crate defines these parts but does not
//! run a database. Two *engines* do that: the simulator in `hansa-jepsen-sim`, and real processes in
//! `hansa-jepsen-cluster`. See `docs/internals/harness.md` for an overview.
//!
//! Read the modules in this order:
//!
//! - [`history`]: the record of a run.
//! - [`checker`]: the guarantees, as pure functions of a history.
//! - [`workload`]: the operations that clients send.
//! - `transactions`: the histories, workloads and checkers for transactions across keys.
//! - [`nemesis`]: the kinds of fault, and their schedule.
//! - [`network`]: the effect of each fault on a link.
//! - [`random`] and [`parallel`]: seeded random numbers, and running independent work on all cores.
//! - [`commands`] and `mutant_table`: command-line code that the harness's binaries share.

#![forbid(unsafe_code)]

pub mod checker;
pub mod commands;
pub mod history;
#[cfg(feature = "mutants")]
pub mod mutant_table;
pub mod nemesis;
pub mod network;
pub mod parallel;
pub mod random;
pub mod transactions;
pub mod workload;
