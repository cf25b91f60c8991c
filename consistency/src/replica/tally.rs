//! Totals and digests across all shards.
//!
//! They are updated incrementally for the shards that change, so the cost depends on the number of shards that are
//! written, not on the number that the node stores.
//!
//! A *placement* is the assignment of a shard's replicas to nodes. Heartbeats list the last position of each log that this node writes, so
//! that peers can detect missing entries.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use crate::clock::Hlc;
use crate::key::{KeyspaceId, NodeId, ShardId};
use crate::layout;
use crate::limits::EXCHANGE_GROUPS;
use crate::mutants::{Mutant, Rules};
use crate::quorum::Voters;
use crate::version::{Origin, Seq};

use super::Replica;
use super::seals::sealer;
use super::shard::Shard;
use super::step::Step;
use super::summaries::SummaryAudit;

/// A position in the order in which heartbeats list this node's logs. Shards are ordered by the number of the last heartbeat
/// before their newest local entry, and then by ID.
pub(crate) type StatementCursor = (u64, ShardId);

/// The last position of each log that one heartbeat lists, and the cursor for the next heartbeat if more logs remain.
pub(crate) type StatedLogs = (Vec<(ShardId, Origin, Seq)>, Option<StatementCursor>);

/// The cursor before all shards that have changed since the heartbeat with this number.
pub(crate) fn since(ping: u64) -> StatementCursor {
    let first = ShardId {
        keyspace: KeyspaceId(0),
        index: 0,
    };
    (ping, first)
}

/// One shard's contribution to the totals.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ShardTotals {
    /// The sum of the digests of the applied positions of the shard's logs.
    digest: u64,
    applied: Seq,
}

/// The totals across all shards, and the lists of shards that need work.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// Shards whose log positions have changed since they were last counted.
    moved: BTreeSet<ShardId>,
    /// The number of applied entries in all shards.
    applied: Seq,
    /// The shards that have logs of this node, in the order in which heartbeats list them.
    stated: BTreeSet<StatementCursor>,
    /// The shards that log truncation must visit, because their logs have entries or their rows are being copied.
    held: BTreeSet<ShardId>,
    /// One representative shard for each distinct placement. Many shards have the same placement.
    examples: Vec<ShardId>,
    /// The number of shards, excluding the system keyspace.
    shards: usize,
}

impl Tally {
    /// Marks shards whose log positions have changed, to be counted later.
    pub(crate) fn count_later(&mut self, shards: impl IntoIterator<Item = ShardId>) {
        self.moved.extend(shards);
    }

    /// Makes log truncation visit a shard whose rows are being copied, even if its logs are empty and do not change.
    pub(crate) fn note_copy(&mut self, shard: ShardId) {
        self.held.insert(shard);
    }

    /// One representative shard for each distinct placement.
    pub(crate) fn examples(&self) -> impl Iterator<Item = ShardId> {
        self.examples.iter().copied()
    }

    /// The number of shards, excluding the system keyspace.
    pub(crate) fn shards(&self) -> usize {
        self.shards
    }

    /// The shards in a range that truncation must visit.
    pub(crate) fn held_in(
        &self,
        range: impl RangeBounds<ShardId>,
    ) -> impl Iterator<Item = ShardId> {
        self.held.range(range).copied()
    }
}

impl Replica {
    /// Recomputes the representative shards and the number of shards.
    pub(crate) fn list_voters(&mut self) {
        let mut voters = BTreeSet::new();
        let new = |(_, held): &(&ShardId, &Shard)| voters.insert(held.placement.clone());
        let examples = self.shards.iter().filter(new);
        self.tally.examples = examples.map(|(shard, _)| *shard).collect();
        let own = |shard: &&ShardId| shard.keyspace != KeyspaceId::SYSTEM;
        self.tally.shards = self.shards.keys().filter(own).count();
    }

    /// Resets the totals after this node's shards or their replicas have changed. Heartbeats list the logs of the `changed` shards again.
    pub(crate) fn reset_tally(&mut self, changed: &[ShardId]) {
        let (tally, shards) = (&mut self.tally, &mut self.shards);
        tally.applied = 0;
        tally.held.retain(|shard| shards.contains_key(shard));
        tally.stated.retain(|(_, shard)| shards.contains_key(shard));
        for (shard, held) in shards.iter_mut().filter(|(_, held)| !held.logs.is_empty()) {
            held.count = ShardTotals::default();
            tally.moved.insert(*shard);
        }
        for shard in changed {
            if self
                .shards
                .get(shard)
                .is_some_and(|it| is_stated(it, self.me.node))
            {
                self.note_assigned(*shard);
            }
        }
        self.list_voters();
    }

    /// Initializes the totals and lists from the loaded shards.
    pub(crate) fn restore_tally(&mut self) {
        let written = |(_, held): &(&ShardId, &Shard)| !held.logs.is_empty() || held.copy.is_some();
        let written: Vec<ShardId> = self.shards.iter().filter(written).map(|it| *it.0).collect();
        for shard in &written {
            // Schedule the shard for tombstone collection. It may have tombstones, and only a scan of its rows can tell.
            self.note_deleted(*shard, Hlc::ZERO);
            self.tally.moved.insert(*shard);
        }
        let stated = self
            .shards
            .iter()
            .filter(|it| is_stated(it.1, self.me.node));
        self.tally
            .stated
            .extend(stated.map(|(shard, held)| (held.changed_at, *shard)));
    }

    /// Makes the next heartbeats list a shard, because one of its local logs has grown or ended.
    pub(crate) fn note_assigned(&mut self, shard: ShardId) {
        if let Some(held) = self.shards.get_mut(&shard) {
            let before = std::mem::replace(&mut held.changed_at, self.sessions.newest_ping());
            if before != held.changed_at {
                self.tally.stated.remove(&(before, shard));
            }
            self.tally.stated.insert((held.changed_at, shard));
        }
    }

    /// Makes the next heartbeats list all shards in which a local log may have become shorter.
    pub(crate) fn announce_all_logs_again(&mut self) {
        let stated = self.tally.stated.iter().map(|(_, shard)| *shard);
        let may_shorten = |it: &Shard| it.may_shorten(self.me.node);
        let is_due = |it: &ShardId| {
            self.committers(*it).is_some() || self.shards.get(it).is_some_and(may_shorten)
        };
        let shards: Vec<ShardId> = stated.filter(is_due).collect();
        for shard in shards {
            self.note_assigned(shard);
        }
    }

    /// Lists the positions of about `most` local logs in the shards that are shared with a peer, starting at the cursor `from`.
    pub(crate) fn assigned(&self, to: NodeId, from: StatementCursor, most: usize) -> StatedLogs {
        let mut assigned = Vec::new();
        let is_change = self.peers.get(&to).is_some_and(|it| it.echoed != 0);
        for (changed_at, shard) in self.tally.stated.range(from..) {
            let Some(held) = self.shards.get(shard) else {
                continue;
            };
            if !held.holders().contains(to) {
                continue;
            }
            if assigned.len() >= most {
                return (assigned, Some((*changed_at, *shard)));
            }
            // List an empty log too, if an earlier heartbeat may have announced entries that were then removed.
            let ended = held.may_shorten(self.me.node);
            let own = held.logs.iter();
            let own = own.filter(|(o, log)| o.node == self.me.node && (log.logged > 0 || ended));
            assigned.extend(own.map(|(origin, log)| (*shard, *origin, log.logged)));
            let vouched = vouching(held, self.me.node, is_change);
            assigned.extend(vouched.map(|(origin, seq)| (*shard, origin, seq)));
        }
        (assigned, None)
    }

    /// Updates the totals for all shards whose log positions have changed, including those of this step.
    pub(crate) fn count_moved(&mut self, step: &Step<'_>) {
        self.tally.count_later(step.moved());
        while let Some(shard) = self.tally.moved.pop_first() {
            self.recount(shard);
        }
    }

    fn recount(&mut self, shard: ShardId) {
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        let now = count(shard, held, self.rules);
        let before = std::mem::replace(&mut held.count, now);
        let holds = held.logs.values().any(|log| log.held() > 0);
        match holds || held.copy.is_some() {
            true => self.tally.held.insert(shard),
            false => self.tally.held.remove(&shard),
        };
        self.tally.applied = self.tally.applied.wrapping_sub(before.applied) + now.applied;
        for node in held.holders().nodes() {
            if let Some(peer) = self.peers.get_mut(&node) {
                // A sum does not depend on the order in which the shards change, so this node and the peer get the same digest for the same
                // log positions.
                let group = &mut peer.digests[group_of(shard)];
                *group = group.wrapping_sub(before.digest).wrapping_add(now.digest);
                if self.rules.broken(Mutant::GroupDigestOfOneShard) {
                    *group = now.digest;
                }
                peer.not_agreed.insert(shard);
            }
        }
    }

    /// The voter sets of all distinct placements. If the old and the new replicas of a shard vote jointly during rebalancing, returns only
    /// the set that serves the shard and has all its data.
    pub(crate) fn all_voters(&self) -> impl Iterator<Item = &Voters> {
        let shards = self.tally.examples.iter();
        shards.filter_map(|shard| Some(self.shards.get(shard)?.placement.servers()))
    }

    /// The number of applied entries in all shards.
    pub(crate) fn entries_applied(&self) -> Seq {
        let moved = self.tally.moved.iter();
        let moved = moved.filter_map(|shard| Some((*shard, self.shards.get(shard)?)));
        moved.fold(self.tally.applied, |sum, (shard, held)| {
            sum - held.count.applied + count(shard, held, self.rules).applied
        })
    }

    /// Computes the totals, digests and lists again from all shards, and describes each difference.
    pub(super) fn audit_tally(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let mut applied = 0;
        let mut digests: BTreeMap<NodeId, [u64; EXCHANGE_GROUPS]> = BTreeMap::new();
        for (shard, held) in &self.shards {
            applied += held.count.applied;
            for node in held.holders().nodes() {
                let group = &mut digests.entry(node).or_default()[group_of(*shard)];
                *group = group.wrapping_add(held.count.digest);
            }
            if self.tally.moved.contains(shard) {
                continue;
            }
            if held.count != count(*shard, held, self.rules) {
                faults.push(format!("the totals of {shard:?} are outdated"));
            }
            if held.logs.values().any(|it| it.held() > 0) && !self.tally.held.contains(shard) {
                faults.push(format!(
                    "truncation does not know of the entries of {shard:?}"
                ));
            }
        }
        if applied != self.tally.applied {
            let total = self.tally.applied;
            faults.push(format!(
                "the total of applied entries is {total}, but the shards have {applied}"
            ));
        }
        for (node, peer) in &self.peers {
            if peer.digests != digests.get(node).copied().unwrap_or_default() {
                faults.push(format!(
                    "the digests for node {} are not the sums over the shared shards",
                    node.0
                ));
            }
        }
        faults
    }

    /// Compares the lists of shards with the shards themselves.
    pub(super) fn audit_shard_lists(&self, audit: &mut SummaryAudit) {
        const NAME: &str = "shard lists";
        let examples = self.tally.examples().filter_map(|it| self.shards.get(&it));
        let listed: BTreeSet<_> = examples.map(|it| &it.placement).collect();
        let all: BTreeSet<_> = self.shards.values().map(|it| &it.placement).collect();
        audit.compare(NAME, "the set of placements", listed, all);
        for (node, peer) in &self.peers {
            let shards = self.shards.iter();
            let shared = shards.filter(|(_, held)| held.holders().contains(*node));
            let shared: Vec<ShardId> = shared.map(|(shard, _)| *shard).collect();
            audit.compare(
                NAME,
                ("the shared shards", node),
                peer.shared.clone(),
                shared,
            );
        }
        for (shard, held) in &self.shards {
            if held.logs_of(self.me.node).any(|(_, log)| log.logged > 0) {
                let is_listed = self.tally.stated.contains(&(held.changed_at, *shard));
                audit.require(NAME, is_listed, || {
                    format!("heartbeats do not list {shard:?}")
                });
            }
        }
    }

    /// Marks the shards that are shared with a peer as changed, so that this node learns the peer's log positions
    /// again. Called when the peer has lost its store.
    pub(crate) fn disagree(&mut self, with: NodeId) {
        if let Some(peer) = self.peers.get_mut(&with) {
            let shards = self.shards.iter();
            let shared =
                shards.filter(|(_, held)| held.count.applied > 0 && held.holders().contains(with));
            peer.not_agreed.extend(shared.map(|(shard, _)| *shard));
        }
    }
}

/// Whether heartbeats must list a shard. They must if this node has logs in the shard, or if it *vouches* for an unresponsive writer of the
/// shard: it states that the writer has written nothing more (`sessions/vouching.rs`).
fn is_stated(held: &Shard, me: NodeId) -> bool {
    held.logs_of(me).next().is_some() || held.seals.vouched_by(me).next().is_some()
}

/// The heartbeat items with which this node *vouches* for a shard's unresponsive writers: it states where their logs end, and that they
/// have written nothing more (`sessions/vouching.rs`). The receiver discards earlier vouching only in the shards that a heartbeat lists. If
/// the heartbeat lists only changes (`is_change`) and this node has no log in the shard, a placeholder item therefore lists the shard.
fn vouching(held: &Shard, me: NodeId, is_change: bool) -> impl Iterator<Item = (Origin, Seq)> + '_ {
    let is_unnamed = is_change && !held.seals.0.is_empty() && held.logs_of(me).next().is_none();
    let of_writer = |writer| {
        let logs = held
            .logs_of(writer)
            .map(|(origin, log)| (origin, log.applied));
        logs.chain([(sealer(writer), 0)])
    };
    let vouched = held.seals.vouched_by(me).flat_map(of_writer);
    vouched.chain(is_unnamed.then_some((sealer(me), 0)))
}

fn count(shard: ShardId, held: &Shard, rules: Rules) -> ShardTotals {
    let mut count = ShardTotals::default();
    for (origin, log) in held.logs.iter().filter(|(_, log)| log.applied > 0) {
        let mut end = log.applied;
        if rules.broken(Mutant::DigestWithoutEnds) {
            end = 0;
        }
        let name = layout::entry(shard, *origin, end);
        let digest = xxhash_rust::xxh3::xxh3_64(&name);
        count.digest = count.digest.wrapping_add(digest);
        count.applied += log.applied;
    }
    count
}

/// The anti-entropy group of a shard. Two nodes compare one digest per group to find the shards in which their log positions differ.
pub(crate) fn group_of(shard: ShardId) -> usize {
    (usize::from(shard.keyspace.0) * 7 + usize::from(shard.index)) % EXCHANGE_GROUPS
}
