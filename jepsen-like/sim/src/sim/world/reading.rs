//! Connects the [change stream readers](crate::sim::readers) to the event loop.

use bytes::Bytes;
use hansa_consistency::configuration::{Placement, Stage};
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::message::{History, Message};
use hansa_consistency::replica::{Retention, Standing};
use hansa_consistency::request::{Answer, Level, Refusal, Reply};
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::workload::keyspaces;

use super::{Scheduled, World};
use crate::sim::clients::{Asked, Open};
use crate::sim::node::Node;
use crate::sim::readers::{Facts, Readers, StableProgress, Surroundings};
use crate::sim::transactions;

/// How long it takes until heartbeats have resolved the last write everywhere, microseconds.
const RESOLVED_WITHIN_US: u64 = 4_000_000;

impl World {
    pub(super) fn begin_reading(&mut self, seed: u64) {
        if self.profile.readers {
            let mut readers = Readers::new(seed, keyspaces::ALL.len() as u16);
            readers.history.has_new_nodes = self.profile.move_us > 0;
            readers.facts = Facts::new(&self.profile, &self.topology);
            readers.progress = StableProgress::new(&self.profile, &self.sizes, &self.topology);
            self.readers = Some(readers);
            self.schedule(0, Scheduled::Read);
        }
    }

    pub(super) fn read_changes(&mut self) {
        let Some(mut readers) = self.readers.take() else {
            return;
        };
        let mut nodes = self.nodes.values();
        if self.profile.move_us > 0 && nodes.any(|it| self.may_have_failed_as_source(it)) {
            readers.history.source_failed();
        }
        readers.facts.has_lost_data |=
            self.drawn.lost_data || self.nodes.values().any(|it| it.lost_data);
        let statuses = self.statuses();
        for status in &statuses {
            readers.history.note_clock(status.hlc, self.now_us);
            let evicted = status.peers.iter().filter(|it| it.evicted);
            readers.evicted.extend(evicted.map(|it| it.node));
        }
        let pause = self.surround(|world| {
            readers.check_progress(world, &self.network, &statuses);
            readers.read(world)
        });
        self.readers = Some(readers);
        self.schedule(pause, Scheduled::Read);
    }

    /// Whether a node has lost data, or knows of a node that rebalancing has left out.
    fn may_have_failed_as_source(&self, node: &Node) -> bool {
        let Some(replica) = &node.replica else {
            return node.lost_data;
        };
        let has_left_out = replica.configuration().is_some_and(|it| {
            let absences = &it.moves.absences;
            !(absences.absent.is_empty()
                && absences.missed.is_empty()
                && it.moves.losses.is_empty())
        });
        has_left_out
            || self.profile.evicts
            || node.lost_data
            || node.disk.is_damaged()
            || replica.status(node.now(self.now_us)).standing == Standing::Lost
    }

    /// Notes the node's clocks at an event, and whether the event brings a page of history, or the last page of a copy of rows, which
    /// replaces log entries.
    pub(super) fn note_copy(&mut self, id: NodeId, event: &Event) {
        let (Some(node), Some(readers)) = (self.nodes.get(&id), &mut self.readers) else {
            return;
        };
        let history = &mut readers.history;
        history.note_wall_clock(node.now(self.now_us).wall_ms, self.now_us);
        history.note_clock(node.greeted, self.now_us);
        let Event::Received(envelope) = event else {
            return;
        };
        history.note_clock(envelope.hlc, self.now_us);
        if let Message::History(History::Page(shard, _)) = &envelope.message {
            history.page_received(node, *shard);
        }
        let Message::Snapshot(page) = &envelope.message else {
            return;
        };
        let Some(replica) = node.replica.as_ref().filter(|_| !page.more) else {
            return;
        };
        let clock = replica.status(node.now(self.now_us)).hlc;
        let newest = page.ends.iter().map(|it| it.hlc).fold(clock, Ord::max);
        // After a copy in a later stage, the node may serve readers before it has the history again.
        let is_first_copy = replica.configuration().is_some_and(|it| {
            let placement = Placement::of(&it.topology, &it.moves, page.shard);
            it.version >= envelope.configuration
                && placement.stage() == Some(Stage::Learning)
                && placement.is_learner(id)
        });
        match is_first_copy {
            true => history.shard_moved(id, page.shard, newest),
            false => history.rows_copied(id, page.shard.keyspace, newest),
        }
    }

    /// Notes a request that reaches a running node.
    pub(super) fn note_request(&mut self, id: NodeId, event: &Event) {
        if let Event::Request { id: op, request } = event
            && let Some(readers) = &mut self.readers
            && self.nodes.get(&id).is_some_and(|it| it.replica.is_some())
        {
            readers.writes.sent(op.0, &request.command, self.now_us);
        }
    }

    /// Notes a node's reply, even if its client no longer waits for it.
    pub(super) fn note_reply(&mut self, number: u64, result: &Result<Reply, Refusal>) {
        if let Some(readers) = &mut self.readers {
            readers.writes.answered(number, result, self.now_us);
        }
    }

    /// Records an acknowledged write that the readers must receive.
    pub(super) fn show_readers(&mut self, open: &Open, result: &Result<Reply, Refusal>) {
        if let (Asked::One(request), Ok(reply)) = (&open.asked, result)
            && let (Some(row), Answer::Written { etag, .. }) =
                (request.command.row(), &reply.answer)
            && self.is_register(row)
            && let Some(readers) = &mut self.readers
        {
            readers.acknowledged(row, etag, reply.level == Level::Strong);
        }
    }

    /// Notes that a client has started a transaction that may write this row. Recovery can log the write again at any later time, so R16
    /// treats its outcome as unknown.
    pub(in crate::sim) fn note_transaction_sent(&mut self, row: &Row) {
        let number = self.next_operation();
        if let Some(readers) = &mut self.readers {
            readers.writes.attempted(number, row, None, self.now_us);
        }
    }

    /// Shows an acknowledged strong write of a register to the readers and to the checker of fencing numbers.
    pub(in crate::sim) fn note_strong_write(&mut self, row: &Row, etag: &Bytes, began_ns: u64) {
        let now_ns = self.now_ns();
        self.fences.replied(row, etag, true, began_ns, now_ns);
        if let Some(readers) = &mut self.readers {
            readers.acknowledged(row, etag, true);
        }
    }

    /// Lets the readers read to the end after the replicas have converged, and returns the violations.
    pub fn finish_readers(&mut self) -> Vec<String> {
        if self.readers.is_some() {
            self.run_until(self.now_us + RESOLVED_WITHIN_US);
        }
        let Some(mut readers) = self.readers.take() else {
            return Vec::new();
        };
        if self.transactions.is_some() {
            let archives = self.surround(|world| readers.archives(world));
            transactions::check_restores(self, &archives);
        }
        self.surround(|world| readers.finish(world))
    }

    fn is_register(&self, row: &Row) -> bool {
        let holds = self.topology.holds(row);
        matches!(holds, Some(ValueType::Register | ValueType::Bundle))
    }

    fn surround<T>(&self, read: impl FnOnce(&Surroundings<'_>) -> T) -> T {
        read(&Surroundings {
            nodes: &self.nodes,
            now_us: self.now_us,
            shards: &|id| self.topology.keyspace(id).map_or(0, |it| it.shards.into()),
            is_register: &|row| self.is_register(row),
            renames: self.profile.evicts,
            // A jump of the clocks can also make tombstones old enough.
            forgets: self.profile.retention.deleted < Retention::default().deleted
                || !self.forgotten.is_empty(),
        })
    }
}
