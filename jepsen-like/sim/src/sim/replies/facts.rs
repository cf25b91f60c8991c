//! Records what the nodes write, sync and acknowledge, for the comparisons that need more than the current disks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::key::{NodeId, RegionId, Row, ShardId, is_index_entry};
use hansa_consistency::port::{Family, Write};
use hansa_consistency::replica::inspection;
use hansa_consistency::request::{Command, Request};
use hansa_consistency::session::Context;
use hansa_consistency::topology::Topology;
use hansa_consistency::version::{Ballot, Origin};

use super::entries::{Entries, LoggedEntry};
use super::touches::StrongTouches;
use crate::sim::node::Node;

/// The acknowledged entries of one log, each with the time at which its reply left, in the order of those times.
type Acknowledgments = Vec<(u64, Arc<LoggedEntry>)>;

#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) entries: Entries,
    /// The rows for which a transaction has sent a step.
    pub(super) transaction_rows: BTreeSet<Row>,
    pub(super) touches: StrongTouches,
    /// The tokens that were sent with each request ID.
    tokens: BTreeMap<(u64, u32), Vec<Context>>,
    /// When each request ID has first reached a node.
    arrived_us: BTreeMap<(u64, u32), u64>,
    /// When each node last wrote each row.
    changed_us: BTreeMap<(NodeId, Bytes), u64>,
    /// When each node last worked on the deletion of each shard.
    released_us: BTreeMap<(NodeId, ShardId), u64>,
    started_us: BTreeMap<NodeId, u64>,
    /// When some node last could not reach a node of each region.
    unreachable_us: BTreeMap<RegionId, u64>,
    /// When some node last knew of a pending jump of the clocks.
    jump_us: Option<u64>,
    /// Each node's highest synced acceptance for each row, and the time of its last one.
    votes: BTreeMap<(NodeId, Row), (Ballot, u64)>,
    /// Each topology, and when a node last used it.
    topologies: Vec<(Arc<Topology>, u64)>,
    acknowledged: BTreeMap<ShardId, BTreeMap<Origin, Acknowledgments>>,
}

impl Facts {
    pub(super) fn note_startup(&mut self, node: NodeId, now_us: u64) {
        self.started_us.insert(node, now_us);
    }

    pub(super) fn note_request(&mut self, request: &Request, now_us: u64) {
        if let Command::Intent(row, _) = &request.command {
            self.transaction_rows.insert(row.clone());
        } else if let Some(id) = request.request_id {
            let tokens = self.tokens.entry((id.session, id.seq)).or_default();
            tokens.push(request.context.clone());
            self.arrived_us
                .entry((id.session, id.seq))
                .or_insert(now_us);
        }
    }

    /// The tokens of all attempts of a request that have reached a node.
    pub(super) fn tokens_of<'a>(&'a self, request: &'a Request) -> &'a [Context] {
        let id = request.request_id;
        let attempts = id.and_then(|it| self.tokens.get(&(it.session, it.seq)));
        attempts.map_or(std::slice::from_ref(&request.context), Vec::as_slice)
    }

    pub(super) fn note_step(&mut self, node: &Node, logged: &[Write], now_us: u64) {
        for write in logged {
            self.entries.note(node.id, node.region, write, now_us);
        }
        for write in &node.written {
            if write.family == Family::Data && !is_index_entry(&write.key) {
                self.changed_us.insert((node.id, write.key.clone()), now_us);
            }
        }
        for shard in &node.output.released {
            self.released_us.insert((node.id, *shard), now_us);
        }
        let Some(replica) = &node.replica else {
            return;
        };
        let unreachable = inspection::partly_unreachable(replica, node.now(now_us).monotonic);
        self.unreachable_us
            .extend(unreachable.map(|it| (it, now_us)));
        if replica.time_status().jump_adopted_in.is_some() {
            self.jump_us = Some(now_us);
        }
        self.note_topology(inspection::topology(replica), now_us);
        let configuration = replica.configuration();
        if let Some(rebalancing) = configuration.and_then(|it| it.moves.under_way.as_ref()) {
            self.note_topology(&rebalancing.from, now_us);
        }
    }

    fn note_topology(&mut self, topology: &Arc<Topology>, now_us: u64) {
        let mut known = self.topologies.iter();
        match known.rposition(|it| Arc::ptr_eq(&it.0, topology)) {
            Some(position) => self.topologies[position].1 = now_us,
            None => self.topologies.push((topology.clone(), now_us)),
        }
    }

    pub(super) fn note_vote(&mut self, node: NodeId, row: &Row, ballot: Ballot, now_us: u64) {
        let vote = self.votes.entry((node, row.clone()));
        let vote = vote.or_insert((ballot, now_us));
        *vote = (ballot.max(vote.0), now_us);
    }

    pub(super) fn note_acknowledgment(&mut self, entry: &Arc<LoggedEntry>, now_us: u64) {
        let logs = self.acknowledged.entry(entry.shard).or_default();
        let log = logs.entry(entry.dot.origin).or_default();
        log.push((now_us, entry.clone()));
    }

    /// The regions in which some node could not reach a node, at any moment since a time.
    pub(super) fn unreachable_since(&self, since_us: u64) -> impl Iterator<Item = RegionId> {
        let regions = self.unreachable_us.iter();
        regions.filter(move |it| *it.1 >= since_us).map(|it| *it.0)
    }

    pub(super) fn had_pending_jump(&self, since_us: u64) -> bool {
        self.jump_us.is_some_and(|it| it >= since_us)
    }

    /// When the first attempt of a request has reached a node.
    pub(super) fn first_arrival(&self, request: &Request) -> Option<u64> {
        let id = request.request_id?;
        self.arrived_us.get(&(id.session, id.seq)).copied()
    }

    pub(super) fn has_changed(&self, node: NodeId, row: &Row, since_us: u64) -> bool {
        let changed_us = self.changed_us.get(&(node, row.as_bytes().clone()));
        changed_us.is_some_and(|it| *it >= since_us)
    }

    pub(super) fn has_released(&self, node: NodeId, shard: ShardId, since_us: u64) -> bool {
        let released_us = self.released_us.get(&(node, shard));
        released_us.is_some_and(|it| *it >= since_us)
    }

    /// Whether a node has synced an acceptance for a row since a time, and has reached a ballot. A node that has restarted since then
    /// counts too, because a startup syncs the surviving writes of the previous process without a batch.
    pub(super) fn has_voted(&self, node: NodeId, row: &Row, ballot: Ballot, since_us: u64) -> bool {
        let vote = self.votes.get(&(node, row.clone()));
        vote.is_some_and(|it| it.0 >= ballot && it.1 >= since_us)
            || self.started_us.get(&node).is_some_and(|it| *it >= since_us)
    }

    /// The topologies that any node has used since a time, newest first.
    pub(super) fn topologies(&self, since_us: u64) -> impl Iterator<Item = &Topology> {
        let known = self.topologies.iter().rev();
        known.filter(move |it| it.1 >= since_us).map(|it| &*it.0)
    }

    /// The entry of each log of a shard that was acknowledged last before a time.
    pub(super) fn last_acknowledged(
        &self,
        shard: ShardId,
        before_us: u64,
    ) -> impl Iterator<Item = &LoggedEntry> {
        let logs = self.acknowledged.get(&shard).into_iter();
        logs.flat_map(|it| it.values()).filter_map(move |log| {
            let earlier = log.partition_point(|it| it.0 < before_us);
            log[..earlier].last().map(|it| &*it.1)
        })
    }
}
