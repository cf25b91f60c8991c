//! The *barrier* of a keyspace, which separates the writes under its earlier rules from those under its current rules.
//!
//! The rules change when the keyspace becomes `strong_only`, and when a unique index is created or dropped. Each *holder*, a node that
//! stores a shard of the keyspace, reports how far it is (`replica/barriers.rs`). Once [`awaited_nodes`] finds nothing to wait for, no
//! earlier write can appear any more. No step depends on a delay.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::IndexId;
use crate::codec::Encode;
use crate::configuration::Configuration;
use crate::key::{KeyspaceId, NodeId, Row, prefix_end};
use crate::layout;
use crate::port::{Damaged, Family, Reader};

/// Finds the unique indexes in a configuration's catalog, whose encoding the core does not know. It must be a pure function.
pub type CatalogReader = fn(&Configuration) -> Vec<ListedUnique>;

/// A unique index in the catalog.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedUnique {
    /// The index.
    pub id: IndexId,
    /// The start of the partition keys that the index covers.
    pub key_prefix: Bytes,
    /// Whether its check for duplicates has yet to end.
    pub is_checking: bool,
}

/// The purpose of a wait for a barrier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BarrierGoal {
    /// Every holder has all eventual and session writes from before the keyspace became `strong_only`.
    WeakWrites,
    /// In addition, every strong write that a unique index has not checked is chosen, or can never be chosen.
    AllWrites,
}

/// One holder's progress. It is valid once all of the replica's writes so far are durable.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BarrierReport {
    /// The holder's configuration version.
    pub version: u64,
    /// The holder's rebalancing stage.
    pub stage: u64,
    /// The nodes whose earlier weak writes this holder may lack. The list can contain the holder itself.
    pub missing_writers: Vec<NodeId>,
    /// Whether the values that the holder accepted before the barrier are chosen or replaced. Only a running check makes this true.
    pub is_settled: bool,
}

/// The nodes for which a barrier still waits.
///
/// `holders` must list all holders of the keyspace in the configuration `known`, which must contain the new rules. It omits evicted and
/// force-removed nodes. A holder that has not responded has no entry in `reports`.
pub fn awaited_nodes(
    known: &Configuration,
    holders: impl IntoIterator<Item = NodeId>,
    reports: &BTreeMap<NodeId, BarrierReport>,
    goal: BarrierGoal,
) -> BTreeSet<NodeId> {
    let mut awaited = BTreeSet::new();
    for holder in holders {
        // A report from another stage says nothing about the votes that a move has copied since.
        let is_current =
            |it: &&BarrierReport| it.version >= known.version && it.stage == known.moves.since;
        let report = reports.get(&holder).filter(is_current);
        if report.is_none_or(|it| goal == BarrierGoal::AllWrites && !it.is_settled) {
            awaited.insert(holder);
        }
        awaited.extend(report.into_iter().flat_map(|it| &it.missing_writers));
    }
    awaited
}

/// A row that has received a value without a transaction, although a unique index covers it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UncheckedRow {
    /// The row's place in its keyspace's queue.
    pub number: u64,
    /// The row.
    pub row: Row,
}

/// Reads the oldest rows in a keyspace's queue. The caller registers them, and then sends
/// [`Event::RowsChecked`](crate::event::Event::RowsChecked).
///
/// # Errors
/// [`Damaged`] if a record is damaged.
pub fn unchecked_rows(
    reader: &dyn Reader,
    keyspace: KeyspaceId,
    limit: usize,
) -> Result<Vec<UncheckedRow>, Damaged> {
    let (start, mut records) = (layout::unchecked_in(keyspace), Vec::new());
    let end = prefix_end(&start);
    reader.scan(Family::Meta, &start, end.as_deref(), &mut |key, record| {
        records.extend(layout::unchecked_of(key).map(|(_, number)| (number, record)));
        match records.len() < limit {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    })?;
    let decode = |(number, record)| match Row::from_record(&record) {
        Ok(row) => Ok(UncheckedRow { number, row }),
        Err(error) => Err(Damaged {
            family: Family::Meta,
            key: layout::unchecked(keyspace, number),
            what: error.to_string(),
        }),
    };
    records.into_iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::key::ClusterId;
    use crate::topology::Topology;

    #[test]
    fn barrier_waits_for_silent_outdated_and_unsettled_holders_and_for_missing_writers() {
        let topology = Topology {
            cluster: ClusterId(1),
            regions: BTreeMap::new(),
            keyspaces: Vec::new(),
            system: None,
            former: BTreeMap::new(),
            read_only: BTreeSet::new(),
        };
        let known = Configuration {
            version: 5,
            ..Configuration::of_files(Arc::new(topology))
        };
        let report = |version, stage, missing: &[u16], is_settled| BarrierReport {
            version,
            stage,
            missing_writers: missing.iter().copied().map(NodeId).collect(),
            is_settled,
        };
        let reports = BTreeMap::from([
            (NodeId(0), report(6, 0, &[9], true)),
            (NodeId(1), report(4, 0, &[], true)),
            (NodeId(2), report(6, 6, &[], true)),
            (NodeId(3), report(5, 0, &[], false)),
        ]);
        let awaited = |goal| -> Vec<u16> {
            let nodes = awaited_nodes(&known, (0..5).map(NodeId), &reports, goal);
            nodes.into_iter().map(|it| it.0).collect()
        };
        assert_eq!(awaited(BarrierGoal::WeakWrites), [1, 2, 4, 9]);
        assert_eq!(awaited(BarrierGoal::AllWrites), [1, 2, 3, 4, 9]);
    }
}
