//! The commands that test real processes.
//!
//! [`mod@run`] implements `run` and `soak`, and [`mod@features`] implements `features`, `sdk` and `sites`. With the `mutants`
//! feature, `commands/mutants.rs` implements `mutants --processes`.

pub mod features;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod run;
mod self_check;
