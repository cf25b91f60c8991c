//! Finds the nodes for which a keyspace's *barrier* waits (`consistency/src/index/barrier.rs`), from the reports of all nodes.
//!
//! | Purpose | Requirement |
//! | --- | --- |
//! | A change to `strong_only` | Every holder has all earlier weak writes. |
//! | The first check of a unique index | In addition, every holder has settled its earlier strong writes, and no node has queued rows. |
//! | A later check | No node that responds has queued rows. The barrier has already passed, and each replica queues any later row. |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_consistency::index::{BarrierGoal, BarrierReport, IndexId, awaited_nodes};
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::topology::Mixing;
use hansa_proto::v1;
use tokio::time::timeout;

use super::AppliedCatalog;
use super::progress::{ClusterProgress, NodeProgress, by_node, holders};
use crate::driver::BarrierReports;
use crate::service::Service;
use crate::service::base::reports::UNREACHABLE;
use crate::settings::Names;

/// The time in which this node's barrier reports must be durable. Otherwise its report omits them, so that a slow disk does not hide the
/// rest of the report.
const DURABLE_WITHIN: Duration = Duration::from_secs(1);

pub(super) fn barrier_to_wire(keyspace: KeyspaceId, report: BarrierReport) -> v1::BarrierProgress {
    let writers = report.missing_writers.iter();
    v1::BarrierProgress {
        keyspace: keyspace.0.into(),
        version: report.version,
        stage: report.stage,
        missing_writers: writers.map(|it| it.0.into()).collect(),
        settled: report.is_settled,
    }
}

/// Returns `None` if a number is out of range. The barrier then waits for the sender.
pub(super) fn barrier_from_wire(wire: v1::BarrierProgress) -> Option<(KeyspaceId, BarrierReport)> {
    let node = |it: u32| u16::try_from(it).ok().map(NodeId);
    let writers = wire.missing_writers.into_iter().map(node);
    let report = BarrierReport {
        version: wire.version,
        stage: wire.stage,
        missing_writers: writers.collect::<Option<_>>()?,
        is_settled: wire.settled,
    };
    Some((KeyspaceId(u16::try_from(wire.keyspace).ok()?), report))
}

fn strong_only_keyspaces(names: &Names) -> Vec<KeyspaceId> {
    let is_strong_only = |id: &KeyspaceId| {
        let policy = names.topology().keyspace(*id);
        policy.is_some_and(|it| it.mixing == Mixing::StrongOnly)
    };
    let all = names.named_keyspaces().map(|it| it.0);
    all.filter(is_strong_only).collect()
}

fn responding(progress: &ClusterProgress) -> impl Iterator<Item = (NodeId, &NodeProgress)> {
    let all = progress.iter();
    all.filter_map(|(node, it)| Some((*node, it.as_ref().ok()?)))
}

fn reports_of(progress: &ClusterProgress, keyspace: KeyspaceId) -> BTreeMap<NodeId, BarrierReport> {
    responding(progress)
        .filter_map(|(node, it)| Some((node, it.barriers.get(&keyspace)?.clone())))
        .collect()
}

/// Explains why each node is awaited.
fn explain(
    names: &Names,
    keyspace: KeyspaceId,
    awaited: BTreeSet<NodeId>,
    progress: &ClusterProgress,
) -> Vec<v1::AwaitedNode> {
    let is_sending = |node: NodeId| {
        let mut reports = responding(progress).filter_map(|it| it.1.barriers.get(&keyspace));
        reports.any(|it| it.missing_writers.contains(&node))
    };
    let describe = |node: NodeId| {
        let (reason, problem) = match progress.get(&node) {
            None | Some(Err(_)) => (UNREACHABLE, "is not responding"),
            Some(Ok(it)) if it.unchecked_rows(keyspace) > 0 => {
                ("CHECKING_ROWS", "is checking rows that have arrived late")
            }
            Some(Ok(_)) if is_sending(node) => {
                ("SENDING_WRITES", "may still be sending earlier writes")
            }
            Some(Ok(_)) => ("CATCHING_UP", "has not confirmed the change yet"),
        };
        let (name, region) = (names.node_name(node), names.region_of(node));
        let region = names.region_name(region);
        v1::AwaitedNode {
            node: name.to_owned(),
            region: region.to_owned(),
            reason: reason.to_owned(),
            message: format!("node {name} in region {region} {problem}"),
        }
    };
    awaited.into_iter().map(describe).collect()
}

impl Service {
    /// This node's reports for all `strong_only` keyspaces, or else only for those whose check has not ended.
    pub(super) async fn local_barriers(&self, wants_all: bool) -> BarrierReports {
        let mut keyspaces = match wants_all {
            true => strong_only_keyspaces(&self.names()),
            false => Vec::new(),
        };
        let open = self.applied_catalog().open_checks();
        keyspaces.extend(open.iter().map(|it| it.0.keyspace));
        keyspaces.sort_unstable();
        keyspaces.dedup();
        if keyspaces.is_empty() {
            return BarrierReports::new();
        }
        let reports = timeout(DURABLE_WITHIN, self.driver.barrier_reports(keyspaces)).await;
        reports.ok().flatten().unwrap_or_default()
    }

    /// The nodes that hold a keyspace, except evicted and force-removed nodes.
    pub(super) fn current_holders(&self, names: &Names, keyspace: KeyspaceId) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = holders(names, keyspace).into_keys().collect();
        nodes.retain(|node| !names.moves().is_some_and(|it| it.gives_up(*node)));
        let status = self.driver.status();
        for peer in status.peers.iter().filter(|it| it.evicted) {
            nodes.remove(&peer.node);
        }
        nodes
    }

    /// The nodes that keep the check of a unique index from starting. `names` must be at least as new as `applied`.
    pub(super) fn awaited_by_check(
        &self,
        names: &Names,
        applied: &AppliedCatalog,
        id: IndexId,
        progress: &ClusterProgress,
    ) -> Vec<v1::AwaitedNode> {
        let mut reports = reports_of(progress, id.keyspace);
        // A node reports its queued rows only for the indexes that it has applied.
        reports.retain(|node, _| matches!(progress.get(node), Some(Ok(it)) if it.knows(id)));
        let mut holders = self.current_holders(names, id.keyspace);
        let state = applied.catalog.uniqueness(id.number);
        let is_fenced = state.is_some_and(|it| it.is_fenced());
        let mut awaited = match &applied.configuration {
            Some(known) if !is_fenced => {
                awaited_nodes(known, holders, &reports, BarrierGoal::AllWrites)
            }
            _ => {
                // An older report may omit rows that were queued before this round began.
                holders.retain(|node| {
                    let report = reports.get(node);
                    progress.get(node).is_some_and(Result::is_ok)
                        && report.is_none_or(|it| it.version < applied.version)
                });
                holders
            }
        };
        let queuing = responding(progress).filter(|it| it.1.unchecked_rows(id.keyspace) > 0);
        awaited.extend(queuing.map(|it| it.0));
        explain(names, id.keyspace, awaited, progress)
    }

    /// For each `strong_only` keyspace, the nodes that have yet to send or confirm earlier weak writes. The reports must have all barriers.
    pub(in crate::service) fn weak_write_barriers(
        &self,
        reports: &[v1::NodeReport],
    ) -> Vec<v1::KeyspaceBarrier> {
        let (known, names) = (self.configuration(), self.names());
        let progress = by_node(&names, reports);
        let barrier = |keyspace: KeyspaceId| {
            let holders = self.current_holders(&names, keyspace);
            let reports = reports_of(&progress, keyspace);
            // Without a configuration, the nodes use their topology files, so there is no change to wait for.
            let awaited = (known.as_deref())
                .map(|it| awaited_nodes(it, holders, &reports, BarrierGoal::WeakWrites));
            v1::KeyspaceBarrier {
                keyspace: names.keyspace_name(keyspace).to_owned(),
                awaited: explain(&names, keyspace, awaited.unwrap_or_default(), &progress),
            }
        };
        let keyspaces = strong_only_keyspaces(&names).into_iter();
        keyspaces.map(barrier).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

    #[test]
    fn awaited_node_is_named_with_its_region_and_the_reason() {
        let topology = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE);
        let (names, node) = (topology.unwrap().names().unwrap(), NodeId(0));
        let reason = |edit: fn(&mut v1::NodeReport)| {
            let mut report = v1::NodeReport {
                node: names.node_name(node).to_owned(),
                catalog_version: Some(1),
                ..v1::NodeReport::default()
            };
            edit(&mut report);
            let progress = by_node(&names, &[report]);
            let awaited = explain(&names, KeyspaceId(0), BTreeSet::from([node]), &progress);
            let region = names.region_name(names.region_of(node));
            assert!(awaited[0].message.contains(&format!("region {region} ")));
            awaited[0].reason.clone()
        };
        assert_eq!(reason(|_| {}), "CATCHING_UP");
        assert_eq!(
            reason(|it| it.error = "DEADLINE_EXCEEDED".into()),
            UNREACHABLE
        );
        let sending = |it: &mut v1::NodeReport| {
            let report = BarrierReport {
                missing_writers: vec![NodeId(0)],
                ..BarrierReport::default()
            };
            it.barriers.push(barrier_to_wire(KeyspaceId(0), report));
        };
        assert_eq!(reason(sending), "SENDING_WRITES");
        let queuing = |it: &mut v1::NodeReport| {
            it.indexes.push(v1::IndexProgress {
                unchecked_rows: 1,
                ..v1::IndexProgress::default()
            });
        };
        assert_eq!(reason(queuing), "CHECKING_ROWS");
    }
}
