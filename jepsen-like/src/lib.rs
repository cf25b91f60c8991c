//! Hansa's test harness: fault injection, consistency checkers and benchmarks.
//!
//! The harness runs clients against a database while it injects faults. It records a *history*, with one line per
//! client operation and per fault. *Checkers* then test the history against each guarantee. They read only the history,
//! so the same checkers work for the simulator, for real processes and for a history that another tool recorded.
//! `docs/internals/harness.md` explains how to run the harness.
//!
//! This package contains the `hansa-jepsen` binary (`main.rs`) and its tests. This library is empty: it lets `hansa-test-build` depend on the
//! package. The code is in four crates. Read them in this order:
//!
//! | Crate | Main modules | Purpose |
//! | --- | --- | --- |
//! | `hansa-jepsen-check` | `history`, `checker`, `workload`, `nemesis` | The history format, the checkers, the workloads and the faults |
//! | `hansa-jepsen-sim` | `sim`, `model` | Tests of the core and of protocol models in virtual time |
//! | `hansa-jepsen-cluster` | `run`, `target`, `cluster` | Tests of real processes on an emulated network |
//! | `hansa-jepsen-bench` | `bench` | Benchmarks, and comparisons with etcd and Redis |
