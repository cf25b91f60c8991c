//! The base of Hansa's test harness: the history format, the checkers, and the workloads and faults that every engine uses.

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
pub mod workload;
