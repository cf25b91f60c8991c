//! Hansa's fault-injection harness.
//!
//! A run leaves a *history*: one line per client operation and per fault. The checkers judge that history and
//! nothing else, so the same verdict is reached for the simulator, for real processes, and for a history somebody
//! else recorded.
//!
//! Reading order: [`history`] (the format), [`checker`] (what is promised, one property a file), [`workload`] and
//! [`nemesis`] (what is done), then the two engines: [`sim`] and [`run`].
//!
//! This crate only re-exports. The code is in `hansa-jepsen-check`, `hansa-jepsen-sim`, `hansa-jepsen-cluster` and `hansa-jepsen-bench`.

#![forbid(unsafe_code)]

pub use hansa_jepsen_bench::bench;
pub use hansa_jepsen_check::{checker, history, nemesis, parallel, random, workload};
pub use hansa_jepsen_cluster::{cluster, disk, network, run, target};
pub use hansa_jepsen_sim::{matrix, model, shrink, sim};

pub mod wan;

/// The commands of `hansa-jepsen`.
pub mod commands {
    pub use hansa_jepsen_bench::commands::{
        age, bench, cut, grow, repair, security, space, streams, versions,
    };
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
