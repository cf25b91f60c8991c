//! Lists indexes with the progress of their backfill on each node, and exports this node's progress.

use std::collections::BTreeMap;

use hansa_consistency::index::{IndexId, IndexProgress};
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use tokio::time::{Instant, timeout_at};

use super::barriers::{barrier_from_wire, barrier_to_wire};
use super::catalog::with_parts;
use super::stores::Conflict;
use crate::driver::BarrierReports;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::base::reports::{ReportParts, UNREACHABLE};
use crate::settings::Names;
use crate::wire;

/// The nodes that hold a keyspace or one of its parts. For each node, the number of its shards in each of those keyspaces.
pub(super) type Holders = BTreeMap<NodeId, BTreeMap<KeyspaceId, u32>>;

/// The part of a node's report that concerns indexes.
pub(super) struct NodeProgress {
    /// By keyspace number and index number.
    indexes: BTreeMap<(u32, u32), v1::IndexProgress>,
    pub(super) barriers: BarrierReports,
}

/// The progress of each node, or the reason why it is unknown.
pub(super) type ClusterProgress = BTreeMap<NodeId, Result<NodeProgress, String>>;

impl NodeProgress {
    fn of(report: &v1::NodeReport) -> NodeProgress {
        let keyed = |it: &v1::IndexProgress| ((it.keyspace, it.index), *it);
        let barriers = report.barriers.iter().cloned();
        NodeProgress {
            indexes: report.indexes.iter().map(keyed).collect(),
            barriers: barriers.filter_map(barrier_from_wire).collect(),
        }
    }

    pub(super) fn knows(&self, id: IndexId) -> bool {
        let key = (u32::from(id.keyspace.0), id.number);
        self.indexes.contains_key(&key)
    }

    /// The number of rows that the node has yet to check against the unique indexes of a keyspace.
    pub(super) fn unchecked_rows(&self, keyspace: KeyspaceId) -> u64 {
        let number = u32::from(keyspace.0);
        let indexes = self.indexes.range((number, 0)..=(number, u32::MAX));
        indexes.map(|it| it.1.unchecked_rows).max().unwrap_or(0)
    }
}

pub(super) fn holders(names: &Names, id: KeyspaceId) -> Holders {
    let mut all = Holders::new();
    for keyspace in with_parts(names, id) {
        for (_, placement) in names.placements(keyspace) {
            for node in placement.holders().nodes() {
                *all.entry(node).or_default().entry(keyspace).or_default() += 1;
            }
        }
    }
    all
}

pub(super) fn by_node(names: &Names, reports: &[v1::NodeReport]) -> ClusterProgress {
    let keyed = reports.iter().filter_map(|it| {
        let progress = match it.error.is_empty() {
            true => Ok(NodeProgress::of(it)),
            false => Err(it.error.clone()),
        };
        Some((names.node(&it.node)?, progress))
    });
    keyed.collect()
}

/// Adds up a node's progress in all parts. If the node does not know the index yet, all of its shards are incomplete.
fn node_state(
    names: &Names,
    node: NodeId,
    held: &BTreeMap<KeyspaceId, u32>,
    number: u32,
    progress: Option<&Result<NodeProgress, String>>,
) -> v1::IndexNode {
    let mut state = v1::IndexNode {
        node: names.node_name(node).to_owned(),
        region: names.region_name(names.region_of(node)).to_owned(),
        ..v1::IndexNode::default()
    };
    match progress {
        None => state.error = UNREACHABLE.to_owned(),
        Some(Err(error)) => state.error.clone_from(error),
        Some(Ok(progress)) => {
            for (keyspace, shards) in held {
                let known = progress.indexes.get(&(keyspace.0.into(), number));
                state.shards += known.map_or(*shards, |it| it.shards);
                state.complete_shards += known.map_or(0, |it| it.complete_shards);
                state.backfilled_rows += known.map_or(0, |it| it.backfilled_rows);
                if known.is_some_and(|it| it.lacks_consent) {
                    "NEEDS_ORDER_UNENCRYPTED".clone_into(&mut state.error);
                } else if known.is_some_and(|it| it.too_long) {
                    "TOO_LONG_FOR_SLED".clone_into(&mut state.error);
                }
            }
        }
    }
    state
}

impl Service {
    /// A report with only the fields about indexes and barriers.
    pub(in crate::service) async fn index_report(&self, parts: ReportParts) -> v1::NodeReport {
        let barriers = self.local_barriers(parts == ReportParts::AllBarriers).await;
        // Keep this order. A row leaves the queue only after the catalog has the round that its duplicate has started.
        let unchecked = self.driver.unchecked_rows();
        let applied = self.applied_catalog();
        let mut all = self.local_progress();
        all.retain(|it| !it.is_dropped);
        // The core can queue rows for an index that it does not build yet.
        for unique in applied.unique.values().flatten() {
            let id = unique.index.id;
            if all.iter().all(|it| it.id != id) {
                all.push(IndexProgress {
                    id,
                    shards: self.held_shards(id.keyspace).count(),
                    complete_shards: 0,
                    backfilled_rows: 0,
                    is_dropped: false,
                });
            }
        }
        let to_wire = |it: IndexProgress| {
            let unique = applied.catalog.uniqueness(it.id.number);
            let queued = unique.and(unchecked.get(&it.id.keyspace));
            let conflict = self.withheld_for(&applied, it.id);
            v1::IndexProgress {
                keyspace: it.id.keyspace.0.into(),
                index: it.id.number,
                shards: it.shards as u32,
                complete_shards: it.complete_shards as u32,
                backfilled_rows: it.backfilled_rows,
                checked_rows: self.checked_rows(it.id),
                unchecked_rows: queued.copied().unwrap_or(0),
                check_round: unique.map_or(0, |it| it.round),
                lacks_consent: conflict == Some(Conflict::NoConsent),
                too_long: conflict == Some(Conflict::TooLong),
                ..v1::IndexProgress::default()
            }
        };
        let indexes = all.into_iter().map(to_wire).collect();
        let barriers = barriers.into_iter();
        v1::NodeReport {
            indexes,
            barriers: barriers.map(|it| barrier_to_wire(it.0, it.1)).collect(),
            catalog_version: Some(applied.version),
            ..v1::NodeReport::default()
        }
    }

    /// Updates the metrics of the backfills.
    pub(in crate::service) fn export_index_progress(&self) {
        let (names, applied) = (self.names(), self.applied_catalog());
        let all = self.local_progress().into_iter();
        let progress: BTreeMap<_, _> = all.map(|it| (it.id, it)).collect();
        let indexes = applied.indexes.values().flatten();
        self.metrics.indexes.set(indexes.filter_map(|(name, it)| {
            let keyspace = names.keyspace_name(it.id.keyspace);
            Some((keyspace, name.as_str(), progress.get(&it.id)?))
        }));
    }

    /// Lists the indexes that a request selects. For a part, lists the parent's indexes with the progress in that part.
    pub(super) async fn list_indexes(
        &self,
        request: &v1::IndexesRequest,
        deadline: Instant,
    ) -> Result<Vec<v1::IndexInfo>, Failure> {
        let (applied, names) = (self.applied_catalog(), self.names());
        let keyspaces: Vec<KeyspaceId> = match request.keyspace.as_str() {
            "" => (names.named_keyspaces())
                .filter_map(|(id, it)| it.part_of.is_none().then_some(id))
                .collect(),
            name => vec![wire::target(&names, name)?.id],
        };
        let (mut listed, mut progress) = (Vec::new(), None);
        for id in keyspaces {
            let parent = names.whole_of(id);
            let selected: Vec<_> = (applied.catalog.definitions())
                .filter(|it| it.keyspace() == parent)
                .filter(|it| request.name.is_empty() || it.name == request.name)
                .collect();
            if selected.is_empty() {
                continue;
            }
            let progress = match &progress {
                Some(known) => known,
                None => progress.insert(self.cluster_progress(&names, deadline).await),
            };
            let holders = holders(&names, id);
            for definition in selected {
                let state = |(node, held): (&NodeId, _)| {
                    node_state(&names, *node, held, definition.number, progress.get(node))
                };
                let nodes: Vec<v1::IndexNode> = holders.iter().map(state).collect();
                // A node that withholds the index has an error, but reports its shards.
                let answered = || {
                    nodes
                        .iter()
                        .filter(|it| it.error.is_empty() || it.shards > 0)
                };
                let key = (parent.0.into(), definition.number);
                let reports = || {
                    let responding = progress.values().flatten();
                    responding.filter_map(|it| it.indexes.get(&key))
                };
                let unchecked_rows = reports().map(|it| it.unchecked_rows).max().unwrap_or(0);
                let checked_rows = reports().map(|it| it.checked_rows).max().unwrap_or(0);
                // Another node may have started a new check, whose result is unknown here.
                let round = reports().map(|it| it.check_round).max().unwrap_or(0);
                let result = (definition.unique)
                    .map_or(Some(0), |it| it.duplicates.filter(|_| round <= it.round));
                let checking = result.is_none() || unchecked_rows > 0;
                let duplicates = result.unwrap_or(0);
                let awaited = match definition.is_checking() && checked_rows == 0 {
                    true => self.awaited_by_check(&names, &applied, definition.own_id(), progress),
                    false => Vec::new(),
                };
                listed.push(v1::IndexInfo {
                    checking,
                    duplicates,
                    waiting_for: awaited.iter().map(|it| it.node.clone()).collect(),
                    awaited,
                    checked_rows,
                    unchecked_rows,
                    keyspace: names.keyspace_name(parent).to_owned(),
                    name: definition.name.clone(),
                    spec: Some(definition.spec()),
                    ready: !checking
                        && duplicates == 0
                        && answered().next().is_some()
                        && answered().all(|it| it.complete_shards == it.shards),
                    nodes,
                });
            }
        }
        listed.sort_by(|a, b| (&a.keyspace, &a.name).cmp(&(&b.keyspace, &b.name)));
        Ok(listed)
    }

    pub(super) async fn cluster_progress(
        &self,
        names: &Names,
        deadline: Instant,
    ) -> ClusterProgress {
        let mut all = match timeout_at(deadline, self.peer_reports(ReportParts::Usual)).await {
            Ok(reports) => by_node(names, &reports),
            Err(_) => {
                let late = Reason::DeadlineExceeded.name();
                let members = names.members();
                members.map(|it| (it.0, Err(late.to_owned()))).collect()
            }
        };
        let local = self.index_report(ReportParts::Usual).await;
        all.insert(self.node, Ok(NodeProgress::of(&local)));
        all
    }
}
