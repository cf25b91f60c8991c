//! Hansa's benchmarks, and their comparison with etcd, Redis and MongoDB.
//!
//! The benchmarks start local clusters on the emulated network of `hansa-jepsen-cluster`. They measure speed and
//! resource use, and do not check consistency. `docs/internals/benchmarks.md` has the method and the results.
//!
//! Start with [`mod@bench`], which generates load and measures it. [`report`] renders the results as HTML, and
//! [`commands`] is the command line.

#![forbid(unsafe_code)]

pub mod bench;
pub mod commands;
pub mod report;
