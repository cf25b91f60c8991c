//! The cluster, the time limits and the options that the tests share.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use hansa_jepsen_check::nemesis::{Layout, Nemesis};
use hansa_jepsen_check::workload::{Levels, Workload};
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::run::Options;

use crate::support::program;

/// A deadline that no operation should reach unless it is meant to fail.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);
/// Longer than any cluster takes to settle, on a loaded machine with an unoptimised binary.
pub(crate) const SETTLED: Duration = Duration::from_secs(60);

pub(crate) fn spec() -> Spec {
    let layout = Layout {
        regions: 3,
        nodes_per_region: 1,
    };
    Spec {
        program: Some(program()),
        ..Spec::new(layout).with_round_trip(Duration::from_millis(10))
    }
}

/// One round on a cluster of its own.
pub(crate) fn one_round(seed: u64, nemeses: &[Nemesis], round: Duration, folder: &Path) -> Options {
    Options {
        seed,
        workloads: vec![Workload::Register],
        levels: vec![Levels::Strong],
        nemeses: nemeses.to_vec(),
        time: Duration::from_millis(1),
        round,
        rounds: 0,
        clients_per_node: 2,
        think: Duration::from_millis(20),
        deadline: Duration::from_secs(2),
        settle_within: SETTLED,
        folder: folder.to_owned(),
        prefix: String::new(),
        keep: 100,
        asked: BTreeMap::new(),
        done: None,
    }
}
