//! Hansa's benchmarks, and their comparison with etcd and Redis.

#![forbid(unsafe_code)]

pub mod bench;
pub mod commands;
pub mod report;
