//! Fault-injection tests on real Hansa and etcd processes, with an emulated network and emulated disks.
//!
//! These tests cover what the simulator replaces: the storage engine, gRPC, the SDK and the operating system. They use
//! the same workloads, faults and checkers, from `hansa-jepsen-check`. A seed reproduces the workload and the faults,
//! but not the timing. See `docs/internals/harness.md` for usage.
//!
//! Read the modules in this order:
//!
//! - [`run`]: runs rounds of load and faults, and checks each round's history.
//! - [`target`]: adapts a database under test to a run.
//! - [`cluster`]: starts and controls local `hansa serve` processes.
//! - [`network`]: delays and breaks the links between nodes.
//! - [`disk`]: a file system that emulates power cuts and disk faults.
//! - [`report`]: renders a run as HTML.
//! - `dynamodb.rs`: a client of the DynamoDB endpoint.
//! - `features.rs`: takes workloads of all features through a series of faults.
//! - `self_check.rs`: the continuous check of a production cluster.
//! - [`commands`]: the command line.

#![forbid(unsafe_code)]

use hansa_jepsen_check::nemesis::Layout;

pub mod cluster;
pub mod commands;
pub mod disk;
pub mod dynamodb;
mod features;
pub mod network;
pub mod report;
pub mod run;
mod self_check;
pub mod target;

pub use features::memory::MEMORY_ABOVE_CACHE_MIB;
pub use features::sites::fleet::{Fleet, Flow, Traffic};

const fn one_node_per_region(regions: usize) -> Layout {
    Layout {
        regions,
        nodes_per_region: 1,
    }
}
