//! Follows each written value through the logs, votes and rows of all nodes, and checks B1 to B6.
//!
//! B1 and B2 compare each holder's own report with its disk. They therefore show a wrong report even if no duplicate results from it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Row, prefix_end};
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Reader as _, Write};
use hansa_consistency::record::{Entry, Record};
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::request::Command;
use hansa_consistency::topology::Topology;
use hansa_consistency::version::Ballot;

use super::catalog::{Catalog, configuration_of, is_excluded, is_strong_only, placement};
use crate::sim::invariants::Invariants;
use crate::sim::node::Node;
use crate::sim::transactions::report::{Count, Counts};
use crate::sim::transactions::unique::KEYSPACE;

/// The way in which a value is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Method {
    Weak,
    /// A plain strong put, which no index checks.
    Strong,
    Transaction,
}

/// Two rows with the same value in the index.
#[derive(Clone, Debug)]
pub(super) struct Duplicate {
    pub(super) rows: [Row; 2],
    pub(super) field: u64,
}

#[derive(Debug)]
struct TrackedWrite {
    row: Row,
    field: u64,
    method: Method,
    /// The nodes that have accepted a weak write.
    writers: BTreeSet<NodeId>,
    /// Whether this is a weak write that the barrier cannot wait for.
    may_bypass: bool,
    /// The nodes whose row has ever had the value.
    stored_at: BTreeSet<NodeId>,
    /// The reason why the write must have no effect, if there is one.
    forbidden_by: Option<&'static str>,
}

/// The plain strong writes that an acceptor had accepted when its barrier rose, and that may still be chosen.
#[derive(Debug)]
struct OpenVotes {
    /// The node's life, its rebalancing stage and the number of changes in its catalog at that time.
    period: (u64, u64, u32),
    votes: Vec<(Row, Ballot, Bytes)>,
}

/// The state of the checks. It does nothing in runs that do not create an index.
#[derive(Debug, Default)]
pub(in crate::sim) struct BarrierMonitor {
    pub(super) rows: Vec<Row>,
    /// The newest configuration that any node has learned.
    pub(super) newest: Option<Arc<Configuration>>,
    /// The catalog of that configuration.
    pub(super) catalog: Catalog,
    /// The writes, by their values.
    writes: BTreeMap<Bytes, TrackedWrite>,
    /// The highest acknowledged strong version of each row.
    pub(super) acknowledged: BTreeMap<Row, Bytes>,
    /// The nodes that have ever known that the keyspace is `strong_only`.
    informed: BTreeSet<NodeId>,
    /// The configuration in which each node has last reported that it lacks no weak write.
    has_weak_writes: BTreeMap<NodeId, Arc<Configuration>>,
    open_votes: BTreeMap<NodeId, OpenVotes>,
    /// When a barrier first ended since the catalog was last empty, in microseconds, and the versions that were chosen by then.
    ended_us: Option<u64>,
    chosen_before_end: BTreeSet<(Row, Bytes)>,
    /// When a check of each index first ended without duplicates, in microseconds.
    pub(super) ready_us: BTreeMap<u32, u64>,
    pub(in crate::sim::transactions) counts: Counts,
    pub(super) violations: Vec<String>,
}

pub(super) fn stored_record(node: &Node, row: &Row) -> Option<Record> {
    let record = node.disk.get(Family::Data, row.as_bytes()).ok()??;
    Record::from_record(&record).ok()
}

/// The indexed field of a row on a node's disk.
pub(super) fn stored_field(monitor: &BarrierMonitor, node: &Node, row: &Row) -> Option<u64> {
    monitor.field_of(stored_record(node, row)?.state.bytes()?)
}

/// The ballot and the value that a node has accepted for a row.
fn stored_vote(node: &Node, row: &Row) -> Option<(Ballot, Bytes)> {
    let (start, mut vote) = (row.as_bytes(), None);
    let mut visit = |key: &[u8], record: Bytes| {
        if layout::slot_row(key).is_some_and(|it| it.0 == *row && it.1 == layout::ACCEPTED) {
            vote = Accepted::from_slot_record(&record).ok();
        }
        ControlFlow::Continue(())
    };
    let end = prefix_end(start);
    node.disk
        .scan(Family::Slot, start, end.as_deref(), &mut visit)
        .ok()?;
    let vote = vote?;
    Some((vote.ballot, vote.value.state.as_ref()?.bytes()?.clone()))
}

impl TrackedWrite {
    /// Excuses a weak write if the barrier no longer waits for its writer, although a holder may lack the write.
    fn excuse_if_abandoned(&mut self, known: &Configuration) {
        if self.writers.iter().any(|it| is_excluded(known, *it)) {
            let placement = placement(known, self.row.shard());
            let lacks = |it: NodeId| !is_excluded(known, it) && !self.stored_at.contains(&it);
            let is_lacking = placement.holders().nodes().any(lacks);
            self.may_bypass |= is_lacking;
        }
    }
}

impl BarrierMonitor {
    fn field_of(&self, value: &Bytes) -> Option<u64> {
        self.writes.get(value).map(|it| it.field)
    }

    /// Records a value that is about to be sent.
    pub(super) fn track(&mut self, value: &Bytes, row: &Row, field: u64, method: Method) {
        let write = TrackedWrite {
            row: row.clone(),
            field,
            method,
            writers: BTreeSet::new(),
            may_bypass: false,
            stored_at: BTreeSet::new(),
            forbidden_by: None,
        };
        self.writes.insert(value.clone(), write);
    }

    /// Records that no node may ever store a value.
    pub(super) fn forbid(&mut self, value: &Bytes, cause: &'static str) {
        if let Some(write) = self.writes.get_mut(value) {
            write.forbidden_by.get_or_insert(cause);
        }
    }

    pub(super) fn acknowledge(&mut self, row: &Row, etag: &Bytes) {
        let highest = self.acknowledged.entry(row.clone()).or_default();
        if *highest < *etag {
            highest.clone_from(etag);
        }
    }

    /// Records a durable report without missing writers.
    pub(super) fn note_all_weak_writes(&mut self, node: NodeId, known: &Arc<Configuration>) {
        self.has_weak_writes.insert(node, known.clone());
    }

    /// Records that the check of an index has found nothing to wait for.
    pub(super) fn note_end(&mut self, index: u32, invariants: &Invariants, now_us: u64) {
        if self.ended_us.is_some() || self.catalog.check(index).is_none() {
            return;
        }
        self.ended_us = Some(now_us);
        for row in &self.rows {
            let chosen = invariants.chosen_versions(row).into_iter().flatten();
            self.chosen_before_end
                .extend(chosen.map(|it| (row.clone(), it.clone())));
        }
    }

    /// Excuses a weak write that returns from the outdated store of an evicted node.
    pub(in crate::sim) fn before_step(&mut self, event: &Event) {
        if let Event::Request { request, .. } = event
            && let Command::Merge(_, _, state) = &request.command
            && let Some(value) = state.bytes()
            && let Some(write) = self.writes.get_mut(value)
        {
            write.may_bypass |= write.method == Method::Weak;
        }
    }

    /// Checks a node's last step. `logged` is the step's writes to logs.
    pub(in crate::sim) fn after_step(
        &mut self,
        node: &Node,
        logged: &[Write],
        invariants: &Invariants,
        topology: &Topology,
        now_us: u64,
    ) {
        if self.rows.is_empty() {
            return;
        }
        if let Some(known) = configuration_of(node) {
            self.follow_configuration(node.id, known, now_us);
        }
        self.note_writers(node, logged);
        for write in node.written.iter().filter(|it| it.family == Family::Data) {
            if self.rows.iter().any(|it| *it.as_bytes() == write.key)
                && let Some(Ok(record)) = write.value.as_ref().map(Record::from_record)
            {
                self.check_stored_value(node, &record, invariants, now_us);
            }
        }
        self.check_settling(node, invariants, topology, now_us);
    }

    fn follow_configuration(&mut self, node: NodeId, known: &Arc<Configuration>, now_us: u64) {
        if is_strong_only(known) {
            self.informed.insert(node);
        }
        if self.newest.as_ref().map_or(0, |it| it.version) >= known.version {
            return;
        }
        let before = std::mem::replace(&mut self.catalog, Catalog::of(known));
        self.newest = Some(known.clone());
        for write in self.writes.values_mut() {
            write.excuse_if_abandoned(known);
        }
        let (old, new) = (before.checks.len(), self.catalog.checks.len());
        match (old, new) {
            _ if new < old => self.counts.add(Count::Dropped),
            (0, 1) if before.changes > 0 => self.counts.add(Count::CreatedAgain),
            (1, 2) => self.counts.add(Count::SecondIndex),
            _ => {}
        }
        self.ended_us.take_if(|_| new == 0);
        for (&index, &check) in &self.catalog.checks {
            match check
                .duplicates
                .filter(|_| before.check(index) != Some(check))
            {
                Some(0) if !self.ready_us.contains_key(&index) => {
                    self.ready_us.insert(index, now_us);
                    self.counts.add(Count::Ready);
                }
                Some(1..) => self.counts.add(Count::CheckFoundDuplicates),
                _ => {}
            }
        }
    }

    /// Records the weak writes that a node has accepted in its last step.
    fn note_writers(&mut self, node: &Node, logged: &[Write]) {
        let has_forgotten = (node.lost_data || node.renewed)
            && self.informed.contains(&node.id)
            && configuration_of(node).is_none_or(|it| !is_strong_only(it));
        let entries = logged
            .iter()
            .filter_map(|it| Entry::from_record(it.value.as_ref()?).ok());
        for change in entries.flat_map(|it| it.changes) {
            if let Some(value) = change.state.bytes()
                && let Some(write) = self.writes.get_mut(value)
                && write.method == Method::Weak
                && change.state.stamp().map(|it| it.writer()) == Some(node.id)
            {
                write.writers.insert(node.id);
                write.may_bypass |= has_forgotten;
                if let Some(newest) = &self.newest {
                    write.excuse_if_abandoned(newest);
                }
            }
        }
    }

    /// Checks B1 and B3.
    fn check_stored_value(
        &mut self,
        node: &Node,
        record: &Record,
        invariants: &Invariants,
        now_us: u64,
    ) {
        let Some(write) = record.state.bytes().and_then(|it| self.writes.get_mut(it)) else {
            return;
        };
        if !write.stored_at.insert(node.id) {
            return;
        }
        let (row, etag) = (&write.row, record.state.etag());
        let is_first_copy = write.stored_at.len() == 1;
        let problem = match write.method {
            Method::Weak if write.may_bypass => {
                if is_first_copy && self.ended_us.is_some() {
                    self.counts.add(Count::BypassingWrite);
                }
                return;
            }
            Method::Weak => {
                // A node that has lost its store, or that gains the shard, copies old values.
                let stage = configuration_of(node).map(|it| it.moves.since);
                let has_reported = self.has_weak_writes.get(&node.id).is_some_and(|known| {
                    let placement = placement(known, row.shard());
                    stage == Some(known.moves.since)
                        && placement.holders().contains(node.id)
                        && !placement.is_learner(node.id)
                });
                // A vote can keep a weak write that was lost with its writer's disk. B2 covers votes.
                let chosen = invariants.chosen_versions(row);
                let is_chosen = chosen.is_some_and(|it| it.contains(&etag));
                if !has_reported || is_chosen || node.lost_data || node.renewed {
                    return;
                }
                "B1: a weak write arrived after the node had reported that it lacks none"
            }
            Method::Strong
                if is_first_copy
                    && self.ended_us.is_some()
                    && !self.chosen_before_end.contains(&(row.clone(), etag)) =>
            {
                "B3: a plain strong write was chosen after the barrier had ended"
            }
            Method::Strong | Method::Transaction => return,
        };
        let (node, ms) = (node.id.0, now_us / 1000);
        self.violations
            .push(format!("{problem}: node {node} at {ms} ms, {write:?}"));
    }

    /// Checks B2.
    fn check_settling(
        &mut self,
        node: &Node,
        invariants: &Invariants,
        topology: &Topology,
        now_us: u64,
    ) {
        let (Some(known), Some(replica)) = (configuration_of(node), &node.replica) else {
            return;
        };
        let catalog = Catalog::of(known);
        if catalog.is_empty() {
            return;
        }
        let writes = &self.writes;
        let is_open = |(row, ballot, value): &(Row, Ballot, Bytes)| {
            let write = writes.get(value);
            write.is_some_and(|it| it.method == Method::Strong && it.stored_at.is_empty())
                && !invariants.has_chosen_from(topology, row, *ballot)
                && stored_record(node, row).is_none_or(|it| it.chosen < *ballot)
                // A report counts only once it is durable, and so does the node's own vote.
                && stored_vote(node, row).is_some_and(|(voted, _)| {
                    voted >= *ballot && !invariants.is_chosen_with(topology, row, voted, node.id)
                })
        };
        let period = (node.life, known.moves.since, catalog.changes);
        if self.open_votes.get(&node.id).map(|it| it.period) != Some(period) {
            let mut votes = Vec::new();
            for row in &self.rows {
                let is_voter = placement(known, row.shard()).voters().contains(node.id);
                // The step that raises the barrier also handles the proposals that have overtaken the configuration.
                let is_new = node.has_vote_in_open_batch(row);
                let vote = stored_vote(node, row).filter(|_| is_voter && !is_new);
                votes.extend(vote.map(|(ballot, value)| (row.clone(), ballot, value)));
            }
            if votes.iter().any(is_open) {
                self.counts.add(Count::OpenVote);
            }
            self.open_votes.insert(node.id, OpenVotes { period, votes });
        }
        let Some(OpenVotes { votes, .. }) = self.open_votes.get_mut(&node.id) else {
            return;
        };
        votes.retain(is_open);
        let is_settled = || {
            replica
                .barrier_report(KEYSPACE)
                .is_some_and(|it| it.is_settled)
        };
        if !votes.is_empty() && is_settled() {
            self.violations.push(format!(
                "B2: node {} is settled at {} ms, but these votes may still be chosen: {:?}",
                node.id.0,
                now_us / 1000,
                std::mem::take(votes)
            ));
        }
    }

    /// All pairs of different rows that have the same field.
    pub(super) fn duplicates(&self, values: &[(Row, Bytes)]) -> Vec<Duplicate> {
        let mut duplicates = Vec::new();
        for (at, (row, value)) in values.iter().enumerate() {
            for (other, other_value) in &values[..at] {
                if let Some(field) = self.field_of(value)
                    && self.field_of(other_value) == Some(field)
                    && row != other
                {
                    let rows = [other.clone(), row.clone()];
                    duplicates.push(Duplicate { rows, field });
                }
            }
        }
        duplicates
    }

    /// Whether a row may have got a field by a bypassing write. Later writes that keep the field are not checked either.
    fn may_have_bypassed(&self, row: &Row, field: u64) -> bool {
        let mut writes = self.writes.values();
        writes.any(|it| it.may_bypass && it.row == *row && it.field == field)
    }

    /// Checks B5 for the values that a transaction has read.
    pub(super) fn check_snapshot(&mut self, values: &[(Row, Bytes)], started_us: u64) {
        let ready_us = (self.catalog.checks.keys()).filter_map(|it| self.ready_us.get(it).copied());
        let Some(ready_us) = ready_us.min().filter(|it| *it < started_us) else {
            return;
        };
        if values.len() > 1 {
            self.counts.add(Count::ReadySnapshot);
        }
        for Duplicate { rows, field } in self.duplicates(values) {
            if !rows.iter().any(|it| self.may_have_bypassed(it, field)) {
                self.violations.push(format!(
                    "B5: the index was ready at {} ms, but a transaction from {} ms read {field} in {rows:?}: {values:?}",
                    ready_us / 1000,
                    started_us / 1000
                ));
            }
        }
    }

    /// Checks B6 for a transaction that has read these values, and has given a row a field.
    pub(super) fn check_taken_value(
        &mut self,
        row: &Row,
        field: u64,
        values: &[(Row, Bytes)],
        started_us: u64,
    ) {
        let keepers = values
            .iter()
            .filter(|it| self.field_of(&it.1) == Some(field));
        let keepers: Vec<&Row> = keepers.map(|it| &it.0).collect();
        // A queued row can start a new round while earlier writes are still in flight.
        if self.ended_us.is_some_and(|it| it < started_us)
            && !keepers.contains(&row)
            && keepers.iter().any(|it| !self.may_have_bypassed(it, field))
        {
            self.violations.push(format!(
                "B6: a write from {} ms gave {field} to {row:?}, although {keepers:?} kept that value",
                started_us / 1000
            ));
        }
    }

    /// Checks B4, and returns all violations of the run.
    pub(in crate::sim::transactions) fn all_violations(&self) -> Vec<String> {
        let stored = self.writes.iter().filter(|it| !it.1.stored_at.is_empty());
        let forbidden = stored.filter_map(|(value, write)| {
            let (cause, nodes) = (write.forbidden_by?, &write.stored_at);
            Some(format!("B4: {nodes:?} stored {value:?} despite {cause}"))
        });
        forbidden.chain(self.violations.iter().cloned()).collect()
    }
}
