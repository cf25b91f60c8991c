//! Data residency: keeps the keys and values of a *restricted* keyspace within that keyspace's regions.
//!
//! [`permits`] makes the decision on both paths by which rows leave a node:
//!
//! | Path | Enforced by |
//! | --- | --- |
//! | Messages to and from peers | `Border`, in this file |
//! | Replies to clients and operators | `Need::barred_by`, called from `service/security/gate.rs` |
//!
//! No call can override the rule, and no other node can lift a restriction in a node's own topology file.
//!
//! This file also defines the signed *statement* in which a node reports its compliance. `residency/erasure.rs` removes
//! a keyspace from the node's files after the keyspace has moved to other regions.

mod erasure;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::conflict::Conflict;
use hansa_consistency::index::StoredIndex;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, prefix_end};
use hansa_consistency::layout;
use hansa_consistency::message::Message;
use hansa_consistency::port::Family;
use serde::{Deserialize, Serialize};

pub(crate) use self::erasure::eraser;
use crate::limits::FOREIGN_RECORDS_COUNTED;
use crate::metrics::{Crossing, Metrics};
use crate::mutant::{DiskMutant, DiskRules};
use crate::settings::{Derived, LiveNames, Names};
use crate::store::overlay::{Overlay, Pending};
use crate::store::{StoreError, View};

/// Whether the keys and values of a keyspace may be present in a region.
pub fn permits(names: &Names, keyspace: KeyspaceId, region: RegionId) -> bool {
    let is_restricted = names
        .keyspace_names(keyspace)
        .is_some_and(|it| it.restricted);
    !is_restricted || names.holders(keyspace).contains(&region)
}

/// A node's signed report on the restricted keyspaces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Statement {
    /// The cluster's ID.
    pub cluster: String,
    /// The node that made the statement.
    pub node: String,
    /// The node's region.
    pub region: String,
    /// All nodes of the cluster, so that a report cannot omit a node unnoticed.
    pub nodes: Vec<String>,
    /// The time of the statement, in Unix seconds.
    pub at: u64,
    /// The time at which the node started, in Unix seconds. The counters cover the time since then.
    pub since: u64,
    /// A nonce that the caller chose, which shows that the statement was made for this request.
    pub challenge: String,
    /// The restricted keyspaces by name.
    pub keyspaces: BTreeMap<String, Whereabouts>,
    /// For each restricted keyspace, the edge sites outside its regions that may store its values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub foreign_sites: BTreeMap<String, BTreeSet<String>>,
}

/// One restricted keyspace, as one node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Whereabouts {
    /// The regions in which the keyspace may be stored.
    pub regions: Vec<String>,
    /// The number of the keyspace's records on this node, if the node is outside the allowed regions. Counting stops at a limit.
    pub foreign_records: u64,
    /// The bytes of the keyspace that this node has sent to each region.
    pub sent_bytes: BTreeMap<String, u64>,
    /// The number of messages that this node dropped because they would have violated the restriction.
    pub refused: u64,
}

/// Drops any message between a node and its peers that would violate a keyspace's restriction. It never drops a message if all nodes are
/// honest and have the same topology.
pub(crate) struct Border {
    names: Arc<Names>,
    here: RegionId,
    /// The counters of each restricted keyspace, indexed by region.
    crossings: BTreeMap<KeyspaceId, Vec<Crossing>>,
}

impl Border {
    /// Returns the `Border` of node `me`, which is rebuilt whenever the topology changes.
    pub(crate) fn live(names: &LiveNames, me: NodeId, metrics: Arc<Metrics>) -> Derived<Border> {
        Derived::new(names.clone(), move |names| {
            Border::new(Arc::clone(names), me, &metrics)
        })
    }

    pub(crate) fn new(names: Arc<Names>, me: NodeId, metrics: &Metrics) -> Border {
        let restricted = (0..)
            .map(KeyspaceId)
            .zip(names.keyspaces())
            .filter(|(_, it)| it.restricted);
        let to_all = |keyspace| {
            names
                .regions()
                .iter()
                .map(|it| metrics.security.crossing(keyspace, it))
                .collect()
        };
        let crossings = restricted.map(|(id, it)| (id, to_all(&it.name))).collect();
        Border {
            here: names.region_of(me),
            crossings,
            names,
        }
    }

    /// Checks a message to or from a peer. Returns the counters for its bytes, or `None` if the message must be dropped.
    pub(crate) fn pass(&self, peer: NodeId, message: &Message) -> Option<Vec<&Crossing>> {
        let is_skipped = match message {
            Message::Relayed(_) => DiskRules::of_process().broken(DiskMutant::RelayedUnchecked),
            Message::Forwarded { .. } => {
                DiskRules::of_process().broken(DiskMutant::ForwardedUnchecked)
            }
            _ => false,
        };
        if self.crossings.is_empty() || is_skipped {
            return Some(Vec::new());
        }
        let (there, mut told) = (self.names.region_of(peer), BTreeSet::new());
        message.keyspaces(&mut |id| told.extend(self.crossings.contains_key(&id).then_some(id)));
        let crossing = |id| {
            let crossing = self.crossings.get(&id)?.get(usize::from(there.0))?;
            let may = permits(&self.names, id, there) && permits(&self.names, id, self.here);
            crossing.refused.inc_by(u64::from(!may));
            may.then_some(crossing)
        };
        told.into_iter().map(crossing).collect()
    }

    /// Counts bytes of a keyspace that were sent to a peer outside its link.
    pub(crate) fn count_sent(&self, keyspace: KeyspaceId, peer: NodeId, bytes: usize) {
        let there = usize::from(self.names.region_of(peer).0);
        if let Some(crossing) = self.crossings.get(&keyspace).and_then(|it| it.get(there)) {
            crossing.sent_bytes.inc_by(bytes as u64);
        }
    }

    /// The number of messages dropped since startup.
    pub(crate) fn refused(&self) -> u64 {
        self.crossings
            .values()
            .flatten()
            .map(|it| it.refused.get())
            .sum()
    }

    /// Reports this node's records and traffic for each restricted keyspace. Blocks while it reads the store.
    pub(crate) fn whereabouts(
        &self,
        view: &dyn View,
    ) -> Result<BTreeMap<String, Whereabouts>, StoreError> {
        let (names, lost, mut all) = (&self.names, in_conflict_log(view)?, BTreeMap::new());
        for (id, crossings) in &self.crossings {
            let sent = crossings.iter().map(|it| it.sent_bytes.get());
            let whereabouts = Whereabouts {
                regions: names.holder_names(*id),
                foreign_records: match permits(names, *id, self.here) {
                    true => 0,
                    false => records(view, *id)? + lost.get(id).unwrap_or(&0),
                },
                sent_bytes: names.regions().iter().cloned().zip(sent).collect(),
                refused: crossings.iter().map(|it| it.refused.get()).sum(),
            };
            all.insert(names.keyspace_name(*id).to_owned(), whereabouts);
        }
        Ok(all)
    }
}

/// Counts the records whose storage keys belong to a keyspace, including its index entries, with one seek for each key range.
fn records(view: &dyn View, keyspace: KeyspaceId) -> Result<u64, StoreError> {
    let rows = [Family::Data, Family::Slot, Family::Log].map(|it| (it, &b""[..]));
    let notes = [
        layout::EPOCH,
        layout::SNAPSHOT,
        layout::FORGOTTEN,
        layout::LOGS,
    ]
    .map(|it| (Family::Meta, it));
    let mut all = 0;
    for (family, head) in rows.into_iter().chain(notes) {
        let (from, enough) = (
            [head, &keyspace.0.to_be_bytes()].concat(),
            all + FOREIGN_RECORDS_COUNTED,
        );
        view.scan_each(family, &from, prefix_end(&from).as_deref(), &mut |_, _| {
            all += 1;
            if all < enough {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
    }
    Ok(all + unfinished_index_passes(view, keyspace)?)
}

/// Counts the indexes of a keyspace whose backfill or sweep is in progress, because its stored position may contain a row's key.
fn unfinished_index_passes(view: &dyn View, keyspace: KeyspaceId) -> Result<u64, StoreError> {
    let nothing = Pending::default();
    let overlay = Overlay::new(view, &nothing);
    let indexes = StoredIndex::load_all(&overlay)
        .map_err(|damaged| overlay.take_failure().unwrap_or(damaged.into()))?;
    let has_key = |it: &&StoredIndex| {
        it.index.id.keyspace == keyspace
            && (it.backfill.iter().any(|at| at != it.rows().start())
                || it.sweep.iter().any(|at| at != it.entries().start()))
    };
    Ok(indexes.iter().filter(has_key).count() as u64)
}

/// Counts the overwritten values of each keyspace in the conflict log. The log is ordered by time, but is small enough to scan.
fn in_conflict_log(view: &dyn View) -> Result<BTreeMap<KeyspaceId, u64>, StoreError> {
    let mut counts = BTreeMap::new();
    view.scan_each(
        Family::Ledger,
        &layout::conflict(0),
        None,
        &mut |key, record| {
            if layout::conflict_number(key).is_none() {
                return ControlFlow::Break(());
            }
            if let Some(conflict) = record.ok().and_then(|it| Conflict::from_record(&it).ok()) {
                *counts.entry(conflict.row.shard().keyspace).or_default() += 1;
            }
            ControlFlow::Continue(())
        },
    )?;
    Ok(counts)
}

#[cfg(test)]
pub(crate) mod tests;
