//! The property `reply_receipts`: the claims of a receipt are true when its reply leaves.
//!
//! - P1: the reply has the requested level, and its staleness is within the requested bound.
//! - P2: a node that serves a read has applied every entry of the shard that was acknowledged longer ago than the reported staleness.
//! - P3: a write lists more durable regions than `ack_regions`, unless it needs a quorum of regions anyway.
//! - P4: in each durable region, a majority of the shard's replicas has synced the write's entry or, at `strong`, its accepted value. A
//!   majority in the writer's region has always synced the entry.
//! - P5: each replica that the receipt of a strong write lists has synced its accepted value.
//!
//! # Exceptions
//!
//! - The replying node cannot know what has happened to a replica since its acknowledgment. For P4, a replica therefore counts if it has
//!   lost synced data, deleted the shard or left the cluster since the entry was logged.
//! - A write can be committed in one stage of a rebalancing and acknowledged in another. P4 therefore accepts the replicas of any topology
//!   that a node has used since the write began.
//! - P2 skips an entry that the guarantees allow to be lost: a disk in its region has lost synced data since it was logged, which includes
//!   the return from an eviction, or its writer may have been force-removed.
//! - P4 is not checked if the disks ignore syncs, which no node can see.

use std::collections::BTreeSet;
use std::sync::Arc;

use hansa_consistency::key::{NodeId, RegionId, ShardId, shard_of};
use hansa_consistency::layout;
use hansa_consistency::port::Family;
use hansa_consistency::replica::inspection;
use hansa_consistency::request::{Answer, Command, Level, Refusal, Reply};
use hansa_consistency::version::Ballot;

use super::entries::LoggedEntry;
use super::{Comparison, Count};

impl Comparison<'_> {
    /// Checks P1.
    pub(super) fn check_level(&mut self, reply: &Reply) {
        let request = self.request;
        self.require(Count::Level, reply.level == request.level, || {
            format!("the reply has the level {}", reply.level.name())
        });
        if let Some(bound) = request.max_staleness {
            let staleness = reply.receipt.staleness;
            let holds = staleness.is_some_and(|it| it <= bound);
            self.require(Count::StalenessBound, holds, || {
                format!("the reply has the staleness {staleness:?}")
            });
        }
    }

    /// Checks P2 for a read below `strong` that this node has served.
    pub(super) fn check_staleness(&mut self, reply: &Reply) {
        let Some(staleness) = reply.receipt.staleness else {
            return;
        };
        let facts = self.facts;
        // A client's index query can read a part long before its reply, if it then waits for other nodes.
        let read_us = match &self.request.command {
            Command::QueryIndex(query) if query.shards.is_empty() => self.arrived_us,
            _ => self.now_us,
        };
        let before_us = read_us.saturating_sub(staleness.as_micros() as u64);
        for shard in self.shards_read() {
            // The step may have released the shard after the read.
            let Some(summary) = inspection::shard(self.replica, shard) else {
                continue;
            };
            for logged in facts.last_acknowledged(shard, before_us) {
                if self.may_be_lost(logged) {
                    continue;
                }
                let dot = logged.dot;
                let applied = summary.applied.get(&dot.origin).copied().unwrap_or(0);
                self.require(Count::AcknowledgedEntry, applied >= dot.seq, || {
                    format!("the staleness is {staleness:?}, but {shard:?} lacks the older {dot:?}")
                });
            }
        }
    }

    fn shards_read(&self) -> Vec<ShardId> {
        let Command::QueryIndex(query) = &self.request.command else {
            return vec![self.request.command.shard()];
        };
        if !query.shards.is_empty() {
            return query.shards.clone();
        }
        let keyspace = query.index.keyspace;
        let policy = inspection::topology(self.replica).keyspace(keyspace);
        let count = policy.map_or(0, |it| it.shards);
        match &query.selection.partition {
            Some(key) => vec![shard_of(keyspace, count, key)],
            None => (0..count)
                .map(|index| ShardId { keyspace, index })
                .collect(),
        }
    }

    /// Whether the guarantees allow an acknowledged entry to be missing.
    fn may_be_lost(&self, logged: &LoggedEntry) -> bool {
        let (writer, region) = (logged.dot.origin.node, logged.region);
        let configuration = self.replica.configuration();
        let mut neighbors = self.nodes.values().filter(|it| it.region == region);
        neighbors.any(|it| !it.disk.is_intact_since(logged.logged_us))
            || !inspection::topology(self.replica).has(writer)
            || configuration.is_some_and(|it| it.moves.losses.contains_key(&region))
    }

    /// Checks P3 to P5. `covered` is the entries that may be the operation's own.
    pub(super) fn check_durability(
        &mut self,
        result: &Result<Reply, Refusal>,
        covered: &[Arc<LoggedEntry>],
    ) {
        let mut regions: &[RegionId] = &[];
        if let Ok(reply) = result {
            regions = &reply.receipt.durable_regions;
            self.check_requested_regions(reply);
            self.check_voters(reply);
        }
        let needs_entry = self.needs_entry(result);
        // A missing entry is a violation of K3.
        let has_claim = match needs_entry {
            true => !covered.is_empty(),
            false => !regions.is_empty(),
        };
        if !has_claim || self.node.early.is_disk_lying {
            return;
        }
        let holds = covered.iter().any(|it| self.is_durable(regions, it))
            || (!needs_entry
                && regions
                    .iter()
                    .all(|it| self.has_accepted(*it, Ballot::ZERO)));
        self.require(Count::DurableRegions, holds, || {
            let dots: Vec<_> = covered.iter().map(|it| it.dot).collect();
            format!("a region lacks a synced majority for {result:?}, with the entries {dots:?}")
        });
    }

    fn check_requested_regions(&mut self, reply: &Reply) {
        let request = self.request;
        let topology = inspection::topology(self.replica);
        let is_regional = topology.is_regional(request.command.shard().keyspace);
        let is_written =
            matches!(reply.answer, Answer::Written { .. }) || !request.item_sessions.is_empty();
        if is_written && (request.level != Level::Strong || is_regional) {
            let regions: BTreeSet<&RegionId> = reply.receipt.durable_regions.iter().collect();
            let holds = regions.len() > usize::from(request.ack_regions);
            self.require(Count::RequestedRegions, holds, || {
                format!("the write is durable only in {regions:?}")
            });
        }
    }

    fn check_voters(&mut self, reply: &Reply) {
        let (request, receipt) = (self.request, &reply.receipt);
        // With `ack_regions`, the receipt of a regional write names only the writer of its entry.
        let lists_voters = request.level == Level::Strong
            && request.ack_regions == 0
            && !receipt.durable_regions.is_empty();
        if !lists_voters {
            return;
        }
        for voter in &receipt.replicas {
            let holds = self.has_voted(*voter, Ballot::ZERO);
            self.require(Count::Voter, holds, || {
                format!("node {} has synced no vote for {receipt:?}", voter.0)
            });
        }
    }

    /// Whether an entry is committed, and these regions have its write.
    fn is_durable(&self, regions: &[RegionId], logged: &LoggedEntry) -> bool {
        let change = self
            .request
            .command
            .row()
            .and_then(|it| logged.change_of(it));
        let chosen = change.map_or(Ballot::ZERO, |it| it.chosen);
        let has_entry = |region: RegionId| {
            let since_us = logged.logged_us.min(self.arrived_us);
            self.has_majority(region, since_us, |node| self.has_synced(node, logged))
        };
        has_entry(logged.region)
            && regions
                .iter()
                .all(|it| self.has_accepted(*it, chosen) || has_entry(*it))
    }

    /// Whether a majority in a region has accepted a value for this request, under at least this ballot.
    fn has_accepted(&self, region: RegionId, ballot: Ballot) -> bool {
        self.request.level == Level::Strong
            && self.has_majority(region, self.arrived_us, |node| self.has_voted(node, ballot))
    }

    fn has_voted(&self, node: NodeId, ballot: Ballot) -> bool {
        let row = self.request.command.row();
        row.is_some_and(|it| self.facts.has_voted(node, it, ballot, self.arrived_us))
    }

    fn has_majority(&self, region: RegionId, since_us: u64, has: impl Fn(NodeId) -> bool) -> bool {
        let shard = self.request.command.shard();
        self.facts.topologies(since_us).any(|topology| {
            let replicas = topology.replicas(shard).remove(&region).unwrap_or_default();
            2 * replicas.iter().filter(|it| has(**it)).count() > replicas.len()
        })
    }

    /// Whether a node has synced an entry or a copy of rows that includes it, or may have dropped it since.
    fn has_synced(&self, id: NodeId, logged: &LoggedEntry) -> bool {
        let Some(node) = self.nodes.get(&id) else {
            return true;
        };
        let (shard, dot) = (logged.shard, logged.dot);
        let is_applied = || {
            let key = layout::log_states(&layout::shards_with(shard), dot.origin);
            let positions = node.disk.synced(Family::Meta, key);
            let applied = positions.and_then(|it| inspection::applied_position(it, shard));
            applied.is_some_and(|it| it >= dot.seq)
        };
        node.disk.holds(&logged.stored, true)
            || is_applied()
            || !node.disk.is_intact_since(logged.logged_us)
            || self.facts.has_released(id, shard, logged.logged_us)
    }
}
