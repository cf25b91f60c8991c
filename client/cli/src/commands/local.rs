//! Commands that configure and run nodes on this machine.

pub(crate) mod config;
pub(crate) mod demo;
mod join;
mod monitoring;
mod node_args;
pub(crate) mod serve;
pub(crate) mod wan;
