//! The `bench` command and its subcommands.
//!
//! [`mod@bench`] implements the main command. [`chart`] draws saved results, and `common.rs` has the code that the commands
//! share. Each other module has the options of one subcommand, and runs the benchmark of the same name in `crate::bench`.

pub mod age;
pub mod bench;
pub mod chart;
mod common;
pub mod cut;
pub mod dynamodb;
pub mod grow;
pub mod idle;
pub mod indexes;
pub mod large;
pub mod links;
pub mod regional;
pub mod repair;
pub mod security;
pub mod sites;
pub mod space;
pub mod streams;
pub mod transactions;
pub mod tune;
pub mod versions;
