//! Fault-injection tests on real Hansa and etcd processes, with an emulated network and emulated disks.

#![forbid(unsafe_code)]

pub mod cluster;
pub mod commands;
pub mod disk;
mod features;
pub mod network;
pub mod report;
pub mod run;
pub mod target;
