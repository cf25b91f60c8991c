//! Totals and digests across all shards.
//!
//! They are updated incrementally for the shards that change, so the cost depends on the number of shards that are
//! written, not on the number that the node stores.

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
use super::step::Turn;

/// A place in the order in which own logs are stated to peers: by the number of the newest heartbeat made before an entry was
/// last assigned in the shard, then by shard.
pub(crate) type StatementCursor = (u64, ShardId);

/// What one heartbeat states of own logs: the last seq assigned in each, and where the next heartbeat goes on if there are more.
pub(crate) type StatedLogs = (Vec<(ShardId, Origin, Seq)>, Option<StatementCursor>);

/// Before every shard that changed since the heartbeat with this number was made.
pub(crate) fn since(ping: u64) -> StatementCursor {
    let first = ShardId {
        keyspace: KeyspaceId(0),
        index: 0,
    };
    (ping, first)
}

/// What a shard counts for in the sums over all shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ShardTotals {
    /// The sum of the digests of its logs' applied ends.
    digest: u64,
    applied: Seq,
}

/// The sums, and the lists of what is to be done.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// Shards whose logs moved since they were counted.
    moved: BTreeSet<ShardId>,
    /// Entries that are applied, in all shards.
    applied: Seq,
    /// The shards with logs of this node, in the order in which they are stated to peers.
    stated: BTreeSet<StatementCursor>,
    /// The shards whose logs hold entries, or whose rows are being copied: those to look after.
    held: BTreeSet<ShardId>,
    /// One shard of each set of voters: many have the same.
    examples: Vec<ShardId>,
    /// How many shards there are, but for the system's own.
    shards: usize,
}

impl Tally {
    /// Logs of these shards moved.
    pub(crate) fn count_later(&mut self, shards: impl IntoIterator<Item = ShardId>) {
        self.moved.extend(shards);
    }

    /// One shard of each set of voters.
    pub(crate) fn examples(&self) -> impl Iterator<Item = ShardId> {
        self.examples.iter().copied()
    }

    /// How many shards there are, but for the system's own.
    pub(crate) fn shards(&self) -> usize {
        self.shards
    }

    /// The shards to look after within a range.
    pub(crate) fn held_in(
        &self,
        range: impl RangeBounds<ShardId>,
    ) -> impl Iterator<Item = ShardId> {
        self.held.range(range).copied()
    }
}

impl Replica {
    /// Finds out which sets of voters there are.
    pub(crate) fn list_voters(&mut self) {
        let mut voters = BTreeSet::new();
        let new = |(_, held): &(&ShardId, &Shard)| voters.insert(held.placement.clone());
        let examples = self.shards.iter().filter(new);
        self.tally.examples = examples.map(|(shard, _)| *shard).collect();
        let own = |shard: &&ShardId| shard.keyspace != KeyspaceId::SYSTEM;
        self.tally.shards = self.shards.keys().filter(own).count();
    }

    /// Other shards are held, or with other peers, whose digests begin anew. The own logs of those that changed are stated again.
    pub(crate) fn count_anew(&mut self, changed: &[ShardId]) {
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

    /// Takes up what the store holds.
    pub(crate) fn restore_tally(&mut self) {
        let written = |(_, held): &(&ShardId, &Shard)| !held.logs.is_empty() || held.copy.is_some();
        let written: Vec<ShardId> = self.shards.iter().filter(written).map(|it| *it.0).collect();
        for shard in &written {
            // Whether something was deleted there shows when its rows are looked at.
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

    /// An entry was assigned in an own log of a shard, or such a log ended.
    pub(crate) fn note_assigned(&mut self, shard: ShardId) {
        if let Some(held) = self.shards.get_mut(&shard) {
            let before = std::mem::replace(&mut held.changed_at, self.sessions.newest_ping());
            if before != held.changed_at {
                self.tally.stated.remove(&(before, shard));
            }
            self.tally.stated.insert((held.changed_at, shard));
        }
    }

    /// The next heartbeats state the own logs of all shards in which they may have become shorter.
    pub(crate) fn state_all_again(&mut self) {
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

    /// States the own logs of the shards shared with a peer, from this place on, about `most` of them.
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
            // A log that was stated to hold entries may have ended without any.
            let ended = held.may_shorten(self.me.node);
            let own = held.logs.iter();
            let own = own.filter(|(o, log)| o.node == self.me.node && (log.logged > 0 || ended));
            assigned.extend(own.map(|(origin, log)| (*shard, *origin, log.logged)));
            let vouched = vouching(held, self.me.node, is_change);
            assigned.extend(vouched.map(|(origin, seq)| (*shard, origin, seq)));
        }
        (assigned, None)
    }

    /// Counts the shards that moved, in this step too.
    pub(crate) fn count_moved(&mut self, turn: &Turn<'_>) {
        self.tally.count_later(turn.moved());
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
                // A sum does not depend on the order, so neither side needs the other's.
                let group = &mut peer.digests[group_of(shard)];
                *group = match self.rules.broken(Mutant::GroupDigestOfOneShard) {
                    true => now.digest,
                    false => group.wrapping_sub(before.digest).wrapping_add(now.digest),
                };
                peer.not_agreed.insert(shard);
            }
        }
    }

    /// Every set of voters that some shard has; of two that vote together, the one that knows everything.
    pub(crate) fn all_voters(&self) -> impl Iterator<Item = &Voters> {
        let shards = self.tally.examples.iter();
        shards.filter_map(|shard| Some(self.shards.get(shard)?.placement.servers()))
    }

    /// Entries that are applied, in all shards.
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

    /// A peer lost its store: how far it holds logs has to be learned anew.
    pub(crate) fn disagree(&mut self, with: NodeId) {
        if let Some(peer) = self.peers.get_mut(&with) {
            let shards = self.shards.iter();
            let shared =
                shards.filter(|(_, held)| held.count.applied > 0 && held.holders().contains(with));
            peer.not_agreed.extend(shared.map(|(shard, _)| *shard));
        }
    }
}

/// Whether a node has anything to state of a shard.
fn is_stated(held: &Shard, me: NodeId) -> bool {
    held.logs_of(me).next().is_some() || held.seals.vouched_by(me).next().is_some()
}

/// What a node states for the silent writers of a shard. Whatever is stated of a shard replaces what it has vouched for there, so a
/// heartbeat that builds on an earlier one has to name a shard that it has no log in, too.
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
        let end = match rules.broken(Mutant::DigestWithoutEnds) {
            true => 0,
            false => log.applied,
        };
        let name = layout::entry(shard, *origin, end);
        let digest = xxhash_rust::xxh3::xxh3_64(&name);
        count.digest = count.digest.wrapping_add(digest);
        count.applied += log.applied;
    }
    count
}

/// The group of shards to which an exchange narrows down a difference in this one.
pub(crate) fn group_of(shard: ShardId) -> usize {
    (usize::from(shard.keyspace.0) * 7 + usize::from(shard.index)) % EXCHANGE_GROUPS
}
