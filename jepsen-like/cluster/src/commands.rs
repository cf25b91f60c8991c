//! The commands that test real processes.

pub mod features;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod run;
