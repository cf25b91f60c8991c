//! Checks that a node's stored *removal context* covers the writes that hide a value from an index (I8).
//!
//! The removal context joins the floor and all markers of a keyspace, and is the floor after a restart. A missing marker rarely breaks I4,
//! because other rows soon add newer timestamps to the tokens. This check therefore compares the store before and after each step.
//!
//! It covers only the register rows of this module's clients, and skips a step whose effect on a row is ambiguous.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::event::Event;
use hansa_consistency::index::StoredIndex;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::layout;
use hansa_consistency::message::Message;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::{Entry, Record};
use hansa_consistency::session::Context;

use super::history::History;
use super::oracle::{Oracle, REGISTERS};
use crate::sim::node::{BackgroundWork, Node};
use crate::sim::profile::Profile;

/// The key prefix of the removal contexts.
const REMOVAL_CONTEXTS: &[u8] = b"index-contexts/";

/// The checks after each step.
#[derive(Debug, Default)]
pub(super) struct RemovalChecks {
    /// Each node's store after its last step.
    stores: BTreeMap<NodeId, Store>,
    /// The values that each node has ever had in a log.
    logged: BTreeSet<(NodeId, Bytes)>,
    /// The nodes that have started a row copy. Such a node can skip the writes that the copy has covered.
    copiers: BTreeSet<NodeId>,
    /// Whether the topology can change. A node does not apply the entries of a writer that it does not know.
    changes_topology: bool,
    /// Whether the current step applies the peers' entries that it logs.
    applies_entries: bool,
    /// The first violation.
    pub(super) violation: Option<String>,
}

/// The rows and the live indexes of the register keyspace on one node.
#[derive(Debug)]
struct Store {
    /// Changes with each start of the node.
    process: (u64, Hlc),
    rows: BTreeMap<Row, Bytes>,
    indexes: Vec<StoredIndex>,
}

/// One step of a node. Its methods tell why the removal context must cover a row's new record.
struct Step<'a> {
    oracle: &'a Oracle,
    history: &'a History,
    /// The indexes that are live before and after the step, in both states.
    indexes: Vec<(&'a StoredIndex, &'a StoredIndex)>,
    /// The values of peers that the step has certainly applied.
    applied: Vec<(Row, Bytes)>,
}

impl RemovalChecks {
    pub(super) fn new(profile: &Profile) -> RemovalChecks {
        RemovalChecks {
            changes_topology: profile.move_us > 0 || profile.evicts,
            ..RemovalChecks::default()
        }
    }

    pub(super) fn before_step(&mut self, event: &Event) {
        self.applies_entries = match event {
            Event::Received(it) if !self.changes_topology => match &it.message {
                Message::Entries { .. } => true,
                Message::Append(it) => {
                    it.committed >= it.run.first + it.run.entries.len().saturating_sub(1) as u64
                }
                _ => false,
            },
            _ => false,
        };
    }

    pub(super) fn check_step(
        &mut self,
        oracle: &Oracle,
        history: &History,
        node: &Node,
        now_us: u64,
    ) {
        let process = (node.life, node.greeted);
        let is_known = self
            .stores
            .get(&node.id)
            .is_some_and(|it| it.process == process);
        if node.work == Some(BackgroundWork::RowCopy) {
            self.copiers.insert(node.id);
        }
        if self.violation.is_some()
            || (is_known && node.written.is_empty() && node.logged.is_empty())
        {
            return;
        }
        let applied = self.note_entries(node);
        let after = Store::of(oracle, node);
        if is_known && !node.disk.is_damaged() {
            let before = &self.stores[&node.id];
            let indexes = before.indexes.iter().filter_map(|old| {
                Some((old, after.indexes.iter().find(|it| it.index == old.index)?))
            });
            let step = Step {
                oracle,
                history,
                indexes: indexes.collect(),
                applied,
            };
            let found = after
                .rows
                .iter()
                .find_map(|(row, new)| self.check_row(&step, node, row, before.rows.get(row), new));
            self.violation =
                found.map(|it| format!("I8: {it} (node {} at {now_us} us)", node.id.0));
        }
        self.stores.insert(node.id, after);
    }

    /// Records the values that a step has logged, and returns those of peers that it has certainly applied.
    fn note_entries(&mut self, node: &Node) -> Vec<(Row, Bytes)> {
        let mut applied = Vec::new();
        let applies = self.applies_entries && !node.lost_data && !self.copiers.contains(&node.id);
        for write in &node.logged {
            let is_foreign = layout::entry_of(&write.key).is_some_and(|it| it.1.node != node.id);
            let entry = write
                .value
                .as_ref()
                .and_then(|it| Entry::from_record(it).ok());
            for change in entry.into_iter().flat_map(|it| it.changes) {
                if let Some(value) = change.state.bytes() {
                    self.logged.insert((node.id, value.clone()));
                    applied.extend(
                        (applies && is_foreign).then(|| (change.row.clone(), value.clone())),
                    );
                }
            }
        }
        applied
    }

    fn check_row(
        &self,
        step: &Step<'_>,
        node: &Node,
        row: &Row,
        old: Option<&Bytes>,
        new: &Bytes,
    ) -> Option<String> {
        if step.indexes.is_empty() || step.history.collected_us.contains_key(row) {
            return None;
        }
        let decode = |it: &Bytes| Record::from_record(it).ok();
        let cause = if old == Some(new) {
            let value = || decode(new)?.state.bytes().cloned();
            step.backfills(row, value)
                .or_else(|| step.rejects_value(row, value))?
        } else {
            let (old, new) = (old.and_then(decode), decode(new)?);
            let is_copied = |value: &Bytes| {
                node.logged.is_empty()
                    && old.as_ref().and_then(|it| it.state.bytes()) != Some(value)
                    && !self.logged.contains(&(node.id, value.clone()))
            };
            match new.state.bytes().is_some_and(is_copied) {
                true => "was copied",
                false => step.removes_entry(row, &old?, &new)?,
            }
        };
        let key = [REMOVAL_CONTEXTS, &REGISTERS.0.to_be_bytes()].concat();
        let stored = node.disk.get(Family::Meta, &key).ok()?;
        let stored = stored
            .and_then(|it| Context::from_record(&it).ok())
            .unwrap_or_default();
        let needed = decode(new)?.context();
        let is_covered = needed.iter().all(|(region, hlc)| hlc <= stored.get(region));
        (!is_covered).then(|| {
            format!("{row:?} {cause}, but the removal context {stored:?} does not cover {needed:?}")
        })
    }
}

impl Store {
    fn of(oracle: &Oracle, node: &Node) -> Store {
        let rows = oracle
            .rows
            .iter()
            .filter(|it| it.shard().keyspace == REGISTERS);
        let rows =
            rows.filter_map(|it| Some((it.clone(), node.disk.raw_record(it.as_bytes())?.clone())));
        let mut indexes = StoredIndex::load_all(&node.disk).unwrap_or_default();
        indexes.retain(|it| it.index.id.keyspace == REGISTERS && !it.is_dropped);
        Store {
            process: (node.life, node.greeted),
            rows: rows.collect(),
            indexes,
        }
    }
}

impl Step<'_> {
    /// For a row that the step has not changed. It may have had other values before the index existed.
    fn backfills(&self, row: &Row, value: impl Fn() -> Option<Bytes>) -> Option<&'static str> {
        let has_passed =
            |it: &StoredIndex| it.backfill.as_ref().is_none_or(|at| row.as_bytes() < at);
        let mut passing = self
            .indexes
            .iter()
            .filter(|(old, new)| !has_passed(old) && has_passed(new));
        passing
            .find_map(|it| self.oracle.entry(it.1, row, &value()?))
            .map(|_| "was backfilled")
    }

    /// For a row that the step has not changed. Any other value that the step has applied to it has lost.
    fn rejects_value(&self, row: &Row, value: impl Fn() -> Option<Bytes>) -> Option<&'static str> {
        let is_indexed = |lost: &Bytes| {
            self.indexes
                .iter()
                .any(|it| self.oracle.entry(it.1, row, lost).is_some())
        };
        let mut applied = self.applied.iter().filter(|it| it.0 == *row);
        applied
            .any(|(_, it)| value().as_ref() != Some(it) && is_indexed(it))
            .then_some("has won over an indexed value")
    }

    /// Requires adjacent versions. Otherwise the step may have applied several writes, of which only the first removed an entry.
    fn removes_entry(&self, row: &Row, old: &Record, new: &Record) -> Option<&'static str> {
        let mut versions = self
            .history
            .logged
            .get(row)?
            .range(old.state.etag()..)
            .map(|it| it.0);
        let is_next = versions.next() == Some(&old.state.etag())
            && versions.next() == Some(&new.state.etag());
        let entry = |index, record: &Record| self.oracle.entry(index, row, record.state.bytes()?);
        let removes = |index| entry(index, old).is_some_and(|it| Some(it) != entry(index, new));
        (is_next && self.indexes.iter().any(|it| removes(it.1))).then_some("has lost an entry")
    }
}
