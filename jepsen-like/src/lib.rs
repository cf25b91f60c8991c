//! Hansa's test harness: fault injection, consistency checkers and benchmarks.
//!
//! The harness runs clients against a database while it injects faults. It records a *history*, with one line per
//! client operation and per fault. *Checkers* then test the history against each guarantee. They read only the history,
//! so the same checkers work for the simulator, for real processes and for a history that another tool recorded.
//! `docs/internals/harness.md` explains how to run the harness.
//!
//! This package contains the `hansa-jepsen` binary (`main.rs`) and re-exports four crates. Read them in this order:
//!
//! | Crate | Main modules | Purpose |
//! | --- | --- | --- |
//! | `hansa-jepsen-check` | [`history`], [`checker`], [`workload`], [`nemesis`] | The history format, the checkers, the workloads and the faults |
//! | `hansa-jepsen-sim` | [`sim`], [`model`] | Tests of the core and of protocol models in virtual time |
//! | `hansa-jepsen-cluster` | [`run`], [`target`], [`cluster`] | Tests of real processes on an emulated network |
//! | `hansa-jepsen-bench` | [`mod@bench`] | Benchmarks, and comparisons with etcd and Redis |

#![forbid(unsafe_code)]

pub use hansa_jepsen_bench::bench;
pub use hansa_jepsen_check::{checker, history, nemesis, parallel, random, workload};
pub use hansa_jepsen_cluster::{cluster, disk, network, run, target};
pub use hansa_jepsen_sim::{matrix, model, shrink, sim};

pub mod wan;

/// The commands of `hansa-jepsen`.
pub mod commands {
    pub use hansa_jepsen_bench::commands::{
        age, bench, chart, cut, grow, indexes, large, repair, security, sites, space, streams,
        transactions, versions,
    };
    #[doc(hidden)]
    pub use hansa_jepsen_bench::commands::{dynamodb, idle, regional, tune};
    pub use hansa_jepsen_check::commands::{check, export};
    pub use hansa_jepsen_cluster::commands::{features, run};
    pub use hansa_jepsen_sim::commands::{Seeds, matrix, model, planned, sim};

    /// The `mutants` command, in the simulator and on real processes.
    #[cfg(feature = "mutants")]
    pub mod mutants {
        pub use hansa_jepsen_cluster::commands::mutants::{ProcessArgs, on_processes};
        pub use hansa_jepsen_sim::commands::mutants::{mutants, named};
    }
}

/// HTML reports of runs and benchmarks.
pub mod report {
    pub use hansa_jepsen_bench::report as bench;
    pub use hansa_jepsen_cluster::report::{FILE, Gap, Histories, in_folder, render, write};
}
