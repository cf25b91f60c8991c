//! Lists indexes with the progress of their backfill on each node, and exports this node's progress.

use std::collections::BTreeMap;

use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::unstable::Reason;
use hansa_proto::v1;
use tokio::time::{Instant, timeout_at};

use super::catalog::with_parts;
use crate::failure::Failure;
use crate::service::Edge;
use crate::service::admin::UNREACHABLE;
use crate::settings::Names;
use crate::wire;

/// The nodes that hold a keyspace or one of its parts. For each node, the number of its shards in each of those keyspaces.
pub(super) type Holders = BTreeMap<NodeId, BTreeMap<KeyspaceId, u32>>;

/// A node's progress by keyspace number and index number, or the reason why it is unknown.
pub(super) type NodeProgress = Result<BTreeMap<(u32, u32), v1::IndexProgress>, String>;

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

fn by_index(all: Vec<v1::IndexProgress>) -> NodeProgress {
    let keyed = all.into_iter().map(|it| ((it.keyspace, it.index), it));
    Ok(keyed.collect())
}

/// Adds up a node's progress in all parts. If the node does not know the index yet, all of its shards are incomplete.
fn node_state(
    names: &Names,
    node: NodeId,
    held: &BTreeMap<KeyspaceId, u32>,
    number: u32,
    progress: Option<&NodeProgress>,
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
                let known = progress.get(&(keyspace.0.into(), number));
                state.shards += known.map_or(*shards, |it| it.shards);
                state.complete_shards += known.map_or(0, |it| it.complete_shards);
                state.backfilled_rows += known.map_or(0, |it| it.backfilled_rows);
                if let Some(known) = known.filter(|it| !it.withheld.is_empty()) {
                    state.error.clone_from(&known.withheld);
                }
            }
        }
    }
    state
}

/// The members of the cluster that have not reported an index with this property. `key` is as in [`NodeProgress`].
pub(super) fn unconfirmed(
    names: &Names,
    progress: &BTreeMap<NodeId, NodeProgress>,
    key: (u32, u32),
    property: fn(&v1::IndexProgress) -> bool,
) -> impl Iterator<Item = NodeId> {
    let report = move |node: &NodeId| progress.get(node)?.as_ref().ok()?.get(&key);
    let members = names.members().map(|it| it.0);
    members.filter(move |node| !report(node).is_some_and(property))
}

impl Edge {
    /// This node's progress in each index that is not dropped.
    pub(in crate::service) fn index_progress(&self) -> Vec<v1::IndexProgress> {
        let all = self.local_progress().into_iter();
        all.filter(|it| !it.is_dropped)
            .map(|it| v1::IndexProgress {
                keyspace: it.id.keyspace.0.into(),
                index: it.id.number,
                shards: it.shards as u32,
                complete_shards: it.complete_shards as u32,
                backfilled_rows: it.backfilled_rows,
                enforced: self.is_enforced(it.id),
                checked_rows: self.checked_rows(it.id),
                withheld: self.withheld_error(it.id).to_owned(),
            })
            .collect()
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
        let (names, applied) = (self.names(), self.applied_catalog());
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
                let checking = definition.is_checking();
                let duplicates = definition.unique.and_then(|it| it.duplicates).unwrap_or(0);
                let key = (parent.0.into(), definition.number);
                let waiting_for = unconfirmed(&names, progress, key, |it| it.enforced);
                let reports = progress.values().flatten().filter_map(|it| it.get(&key));
                listed.push(v1::IndexInfo {
                    checking,
                    duplicates,
                    waiting_for: waiting_for
                        .filter(|_| checking)
                        .map(|it| names.node_name(it).to_owned())
                        .collect(),
                    checked_rows: reports.map(|it| it.checked_rows).max().unwrap_or(0),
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
    ) -> BTreeMap<NodeId, NodeProgress> {
        let mut all = BTreeMap::new();
        match timeout_at(deadline, self.peer_reports()).await {
            Ok(reports) => all.extend(reports.into_iter().filter_map(|it| {
                let progress = match it.error.is_empty() {
                    true => by_index(it.indexes),
                    false => Err(it.error),
                };
                Some((names.node(&it.node)?, progress))
            })),
            Err(_) => {
                let late = Reason::DeadlineExceeded.name();
                all.extend(names.members().map(|it| (it.0, Err(late.to_owned()))));
            }
        }
        all.insert(self.node, by_index(self.index_progress()));
        all
    }
}
