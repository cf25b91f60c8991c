//! Determines what a node must copy in the current stage of a *move* (rebalancing), and limits the rate of the first copy. A *holder* is a
//! node that stores the shard. A node is *absent* if it is unreachable and the move continues without it. A move has three stages:
//!
//! - In `learning`, a new replica copies the rows and logs of the old replicas.
//! - In `joint`, every voter of the new replica set, including those that stay, also copies the accepted values of the other holders. A
//!   holder responds only once it knows of this stage, and from then on it accepts no proposals from an earlier stage.
//! - In `moved`, the new replica set copies the remaining entries. A leaving replica responds only after it has written
//!   its last entry. A new replica then copies the change history (`history.rs`).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use super::Fetches;
use crate::configuration::Stage;
use crate::key::{NodeId, Row, ShardId};
use crate::limits::COPY_MADE_UP_MS;
use crate::message::Statement;
use crate::quorum::Voters;
use crate::replica::Replica;
use crate::replica::membership::Membership;
use crate::replica::step::Step;
use crate::version::Ballot;

/// The data that this node still has to copy in the current stage.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    pub(super) fetches: Fetches,
    /// The rows for which another holder sent an accepted value that this node could not simply adopt (`votes.rs`). Each row is proposed
    /// again until this node has accepted at least the given ballot. The duration is the earliest time for the proposal.
    pub(super) proposed: BTreeMap<Row, (Ballot, Duration)>,
    /// The time at which the bytes copied so far would have arrived at the move's rate limit.
    copied_until: Duration,
    /// Shards that were copied completely from one holder. Any further data for them comes from concurrent client writes, and is not
    /// rate-limited.
    copied: BTreeSet<ShardId>,
    /// Shards in which this node may have missed entries while it was absent. Any one of a shard's listed holders can supply all of the
    /// missed entries.
    missed: BTreeMap<ShardId, MissedSources>,
}

#[derive(Debug)]
struct MissedSources {
    holders: BTreeSet<NodeId>,
    /// The holders that are listed only because they have the missed entries. This node stops fetching from them once any holder has
    /// supplied those entries.
    spare: BTreeSet<NodeId>,
}

impl Transfers {
    /// The number of incomplete shards.
    pub(crate) fn shards_left(&self) -> usize {
        let proposed: BTreeSet<ShardId> = self.proposed.keys().map(Row::shard).collect();
        let others = proposed.into_iter().filter(|it| !self.fetches.lacks(*it));
        self.fetches.len() + others.count()
    }

    /// Whether this node has yet to copy the entries of a shard that it missed while it was absent.
    pub(crate) fn lacks_missed(&self, shard: ShardId) -> bool {
        self.missed.contains_key(&shard)
    }

    /// Whether copying must pause to stay within the rate limit.
    pub(super) fn exceeds_rate(&self, now: Duration) -> bool {
        now < self.copied_until
    }

    /// Counts received bytes against a rate limit.
    pub(super) fn count_against_rate(&mut self, now: Duration, bytes: usize, rate: NonZeroU64) {
        let takes = Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
        let earliest = now.saturating_sub(Duration::from_millis(COPY_MADE_UP_MS));
        self.copied_until = self.copied_until.max(earliest) + takes;
    }

    /// Resets the rate limiter, because the rate has changed.
    pub(crate) fn forget_copied(&mut self) {
        self.copied_until = Duration::ZERO;
    }
}

impl Membership {
    /// Counts received bytes of an initial copy against its rate limit.
    pub(crate) fn note_copied(&mut self, now: Duration, bytes: usize, rate: NonZeroU64) {
        self.moving.count_copied(bytes);
        self.transfers.count_against_rate(now, bytes, rate);
    }
}

impl Replica {
    /// The transfers that the current stage requires of this node, and the transfers that this node missed while it was absent.
    pub(crate) fn transfers_due(&self) -> Transfers {
        let mut due = Transfers::default();
        for shard in self.shards.keys().copied() {
            let sources = self
                .sources_in_stage(shard)
                .into_iter()
                .flat_map(Voters::nodes);
            let sources: BTreeSet<NodeId> = sources
                .chain(self.first_to_copy(shard).filter(|_| self.is_learner(shard)))
                .filter(|it| *it != self.me.node && !self.moves().does_without(*it))
                .collect();
            let holders = self.sources_of_missed_entries(shard);
            due.fetches.want(shard, sources.union(&holders).copied());
            if !holders.is_empty() {
                let spare = &holders - &sources;
                due.missed.insert(shard, MissedSources { holders, spare });
            }
        }
        due
    }

    /// The holders from which this node must copy a shard in the current stage.
    fn sources_in_stage(&self, shard: ShardId) -> Option<&Voters> {
        let (me, placement) = (self.me.node, &self.shards.get(&shard)?.placement);
        match placement.stage()? {
            _ if !placement.target().contains(me) => None,
            Stage::Learning => placement.is_learner(me).then(|| placement.readers()),
            Stage::Joint if !placement.has_other_replicas() => None,
            Stage::Joint | Stage::Moved => Some(placement.holders()),
        }
    }

    /// For a shard that is new to this region, the replica that copies it from another region. The region's other replicas then copy from
    /// that replica.
    pub(super) fn first_in_region(&self, shard: ShardId) -> Option<NodeId> {
        let placement = &self.shards.get(&shard)?.placement;
        let sets = placement.sets_near(self.me.node)?;
        let is_first_copy = placement.stage().is_some() && sets.old.is_none();
        let nodes = &sets.new.as_ref().filter(|_| is_first_copy)?.nodes;
        nodes
            .get(usize::from(shard.index) % nodes.len().max(1))
            .copied()
    }

    /// Like [`Replica::first_in_region`], but only in the stage that copies the rows.
    pub(super) fn first_to_copy(&self, shard: ShardId) -> Option<NodeId> {
        let is_learning = self.stage() == Some(Stage::Learning);
        self.first_in_region(shard).filter(|_| is_learning)
    }

    /// Selects the `waiting` shards to request now, so that at `most` this many have an `open` request.
    ///
    /// A new replica responds only when its own copy of the shard is complete. If requests to such replicas have used up the limit on open
    /// requests, requests to old replicas may exceed that limit. Otherwise the replicas of a new region would wait for each other forever.
    pub(super) fn select_transfers<'a>(
        &self,
        most: usize,
        open: impl ExactSizeIterator<Item = &'a ShardId>,
        waiting: impl Iterator<Item = ShardId>,
    ) -> Vec<ShardId> {
        let room = most.saturating_sub(open.len());
        if room > 0 || self.is_lost() {
            return waiting.take(room).collect();
        }
        let is_direct = |shard: &ShardId| {
            self.first_in_region(*shard)
                .is_none_or(|it| it == self.me.node)
        };
        let room = most.saturating_sub(open.copied().filter(is_direct).count());
        waiting.filter(is_direct).take(room).collect()
    }

    /// Whether a shard's initial copy must pause for the move's rate limit. The move timer resumes it.
    pub(crate) fn copies_too_fast(&self, now: Duration, shard: ShardId) -> bool {
        // The limit does not apply to a node that is recovering from a data loss, because that node cannot vote in any shard until it has
        // copied all shards.
        self.is_rate_limited(shard)
            && self.membership.transfers.exceeds_rate(now)
            && !self.is_lost()
    }

    fn is_rate_limited(&self, shard: ShardId) -> bool {
        self.is_copying(shard) && !self.membership.transfers.copied.contains(&shard)
    }

    /// Whether any shard that is new to this node has not been copied completely from one holder yet.
    pub(super) fn awaits_rows(&self) -> bool {
        let fetches = &self.membership.transfers.fetches;
        let mut shards = fetches.in_flight.keys().chain(fetches.waiting.keys());
        shards.any(|it| self.is_rate_limited(*it))
    }

    /// The rate limit for copying a shard, in bytes per second, while one applies.
    pub(crate) fn copy_rate(&self, shard: ShardId) -> Option<NonZeroU64> {
        let under_way = self.moves().under_way.as_ref()?;
        self.is_rate_limited(shard).then_some(under_way.max_rate)
    }

    /// Whether this node's initial copy of a shard is still in progress.
    pub(crate) fn is_copying(&self, shard: ShardId) -> bool {
        self.stage() == Some(Stage::Learning)
            && self.is_learner(shard)
            && self.membership.transfers.fetches.lacks(shard)
    }

    /// Whether this node has stopped serving a shard, but has operations in progress that may still append an entry.
    pub(crate) fn is_about_to_write_last(&self, shard: ShardId) -> bool {
        let Some(held) = self.shards.get(&shard) else {
            return false;
        };
        let mut rows = self.strong.rows();
        held.placement.stage() == Some(Stage::Moved)
            && !self.serves(shard)
            && (!held.uncommitted.is_empty() || rows.any(|row| row.shard() == shard))
    }

    /// Records that a shard was copied completely from one holder. Also adopts the holder's `statements`: for each absent node, the time up
    /// to which the holder has all of that node's writes.
    pub(super) fn finish_stage_copy(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        from: NodeId,
        statements: &[Statement],
    ) {
        self.adopt_statements(shard, statements);
        let transfers = &mut self.membership.transfers;
        transfers.copied.insert(shard);
        if let Entry::Occupied(missed) = transfers.missed.entry(shard)
            && missed.get().holders.contains(&from)
        {
            let spare = missed.remove().spare;
            transfers.fetches.spare(shard, |it| spare.contains(&it));
        }
        self.wake_sessions(step, shard);
    }
}
