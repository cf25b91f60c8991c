//! Serves sessions and change streams at a region's only replica while no peer can confirm its store.
//!
//! Only other regions can know whether that replica has lost its latest writes, and an intact store looks like an old disk image. Once
//! the startup check has had no result in time, the replica *assumes* that it has all its writes. It uses the assumption only for its own
//! sessions and streams, and never states it to a peer.
//!
//! - A lost write is later than the store's newest entry and stored clock, and earlier than the restart. A session that may have seen a
//!   write from that interval is *in doubt*, and keeps waiting.
//! - An eventual write of such a session moves its token past the interval. The new timestamp is therefore in doubt too, until
//!   the next restart.
//! - If a peer reveals a loss, the gap (`lost/gaps.rs`) starts at the store's newest entry. It thus also covers the writes that other
//!   regions have kept, but that a stream has skipped.

use crate::clock::Hlc;
use crate::key::ShardId;
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::membership::Membership;
use crate::replica::shard::Shard;
use crate::replica::step::Step;
use crate::session::Context;

/// The most timestamps of later writes that are in doubt. The session of an older one is served, and learns of a loss from the gap.
const LATER_DOUBTS_MAX: usize = 4096;

impl Membership {
    /// Keeps a session in doubt after its write at this time.
    pub(crate) fn keep_doubt(&mut self, hlc: Hlc) {
        let doubts = &mut self.partial.later_doubts;
        doubts.insert(hlc);
        if doubts.len() > LATER_DOUBTS_MAX {
            doubts.pop_first();
        }
    }

    /// Ends the doubtful interval before an entry of this start. The entry can be earlier than expected if the wall clock was corrected.
    pub(crate) fn note_own_entry(&mut self, hlc: Hlc) {
        if let Some(doubt) = self.partial.record.doubts.last_mut() {
            doubt.to = doubt.to.min(hlc);
        }
    }
}

impl Replica {
    /// Makes the assumption, if this node is its region's only writer of a shard. The caller must store the record.
    pub(super) fn assume_own_writes(&mut self, step: &Step<'_>) {
        if self.tally.examples().any(|it| self.is_only_writer(it)) {
            let now = self.clock.moment(step.now);
            self.membership.note_own_entry(now);
            self.membership.partial.record.has_assumed_writes = true;
        }
    }

    fn is_only_writer(&self, shard: ShardId) -> bool {
        let is_writer = |it: &Shard| it.placement.writers().contains(self.me.node);
        self.shards.get(&shard).is_some_and(is_writer) && self.committers(shard).is_none()
    }

    /// Whether change streams may proceed as if the store had all of this node's writes to a shard.
    pub(crate) fn assumes_own_writes(&self, shard: ShardId) -> bool {
        let is_committed = |it: &Shard| it.uncommitted.iter().next().is_none();
        self.is_partly_confirmed()
            && self.membership.partial.record.has_assumed_writes
            && self.is_only_writer(shard)
            && self.shards.get(&shard).is_some_and(is_committed)
    }

    /// Whether a session that has seen this node's writes up to `seen` may have seen one that the store has lost.
    pub(crate) fn is_in_doubt(&self, seen: Hlc) -> bool {
        let partial = &self.membership.partial;
        let is_doubtful = partial.record.doubts.iter().any(|it| it.holds(seen))
            || partial.later_doubts.contains(&seen);
        is_doubtful && !self.rules.broken(Mutant::DoubtfulTokenServed)
    }

    /// Whether a write would move the token of a session in doubt past the doubtful interval.
    pub(crate) fn would_hide_doubt(&self, context: &Context) -> bool {
        self.is_partly_confirmed()
            && self.membership.partial.record.has_assumed_writes
            && self.is_in_doubt(context.of_node(self.me.region, self.me.node))
            && !self.rules.broken(Mutant::WriteHidesDoubt)
    }

    /// The time after which sessions and streams may have missed writes that the store had lost, if the assumption was made.
    pub(super) fn assumed_after(&self) -> Option<Hlc> {
        let was_made = self.membership.partial.record.has_assumed_writes
            && !self.rules.broken(Mutant::AssumedWritesNotInGap);
        was_made.then_some(self.membership.opened_newest)
    }
}
