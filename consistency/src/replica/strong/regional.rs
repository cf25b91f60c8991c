//! Regional keyspaces, in which each region runs the strong register among its own replicas.
//!
//! The core has one level for all operations that need consensus, `Level::Strong`. Clients call that level `regional` if the keyspace is
//! regional. A value that another region has chosen arrives through the log, and is absorbed like an eventual write.
//! `docs/internals/regional.md` lists the rules and their files.

use std::borrow::Cow;
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::key::{NodeId, RegionId, ShardId};
use crate::quorum::{ReplicaSet, Voters};
use crate::record::Change;
use crate::register::StrongValue;
use crate::register::intent::IntentStep;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::request::{Level, Reason, Refusal, Request};
use crate::value::State;
use crate::version::Ballot;

const NO_QUORUM: &str = "this node cannot reach a majority of the key's voting replicas in its region; retry later in the same region, \
                         with the same request id";

impl Replica {
    pub(crate) fn is_regional(&self, shard: ShardId) -> bool {
        self.topology.is_regional(shard.keyspace)
    }

    /// Whether this node votes in each of its regional shards, and reaches a quorum of each. True if it has no such shard.
    pub fn is_regional_available(&self, now: Now) -> bool {
        let now = now.monotonic;
        let mut regional = self.tally.examples().filter(|it| self.is_regional(*it));
        !self.awaits_late_writes()
            && regional.all(|it| self.votes_in(now, it) && self.is_strong_available(now, it))
    }

    /// The staleness bound of a quorum's answer. The quorum of one region proves nothing about the writes of other regions.
    pub(super) fn quorum_staleness(&self, shard: ShardId) -> Option<Duration> {
        (!self.is_regional(shard)).then_some(Duration::ZERO)
    }

    /// Corrects an error message that assumes a quorum of regions.
    pub(crate) fn explain_regional(&self, request: &Request, refusal: &mut Refusal) {
        if refusal.reason == Reason::QuorumUnreachable
            && request.level == Level::Strong
            && self.is_regional(request.command.shard())
        {
            refusal.message = NO_QUORUM.into();
        }
    }

    /// Whether a node's votes on a shard belong to the registers of another region.
    pub(crate) fn votes_apart(&self, shard: ShardId, node: NodeId) -> bool {
        self.is_regional(shard) && self.topology.region_of(node) != Some(self.me.region)
    }

    /// The region of a node that [votes apart](Replica::votes_apart).
    pub(crate) fn region_apart(&self, shard: ShardId, node: NodeId) -> Option<RegionId> {
        self.topology
            .region_of(node)
            .filter(|_| self.votes_apart(shard, node))
    }

    /// Returns a chosen ballot, or `Ballot::ZERO` if it proves nothing about this region's register.
    pub(crate) fn own_ballot(&self, shard: ShardId, chosen: Ballot) -> Ballot {
        let is_remote = self.votes_apart(shard, chosen.origin.node);
        if is_remote { Ballot::ZERO } else { chosen }
    }

    /// Returns a change without the ballot of another region's register.
    pub(crate) fn with_own_ballot<'a>(&self, change: &'a Change) -> Cow<'a, Change> {
        match self.own_ballot(change.row.shard(), change.chosen) {
            chosen if chosen == change.chosen => Cow::Borrowed(change),
            chosen => Cow::Owned(Change {
                chosen,
                ..change.clone()
            }),
        }
    }

    /// Issues the timestamp of an entry with this state. The regional writes of a batch have consecutive timestamps, which can be a few
    /// ticks ahead of the clock.
    pub(super) fn entry_time(&mut self, step: &Step<'_>, state: &State) -> Hlc {
        if let Some(stamp) = state.stamp().filter(|it| it.is_regional()) {
            self.clock.raise(stamp.hlc);
        }
        self.clock.tick(step.now)
    }

    /// Whether the voters of each regional shard of this node have confirmed its store. No other region has seen its votes there.
    pub(crate) fn region_confirms_store(&self, have_confirmed: impl Fn(&Voters) -> bool) -> bool {
        let regional = self.tally.examples().filter(|it| self.is_regional(*it));
        let voters = regional.filter_map(|it| Some(self.shards.get(&it)?.placement.coordinators()));
        voters
            .filter(|it| it.contains(self.me.node))
            .all(have_confirmed)
    }

    /// Whether a step is an inspection whose intent this region may have lost.
    pub(super) fn may_have_lost(
        &self,
        shard: ShardId,
        step: Option<&IntentStep>,
        value: &StrongValue,
    ) -> bool {
        matches!(step, Some(IntentStep::Inspect(id)) if value.intent(*id).is_none() && value.may_have_forgotten(*id))
            && self.is_regional(shard)
    }

    /// Rejects a regional request that could miss the writes that this region acknowledged while it was evicted.
    pub(crate) fn admit_regional(&self, request: &Request, shard: ShardId) -> Result<(), Refusal> {
        if self.awaits_late_writes() && request.level == Level::Strong && self.is_regional(shard) {
            let why = "this node is still merging the writes that it accepted while its region was evicted; retry later";
            return Err(Refusal::not_applied(Reason::AwaitingReadmission, why));
        }
        Ok(())
    }

    /// Gives an unknown outcome to the retries of the requests from before `lost`, because this region may have lost their IDs.
    pub(crate) fn reject_lost_request_ids(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        lost: Hlc,
    ) {
        if self.is_regional(shard)
            && let Some(mut watermarks) = self.shards.get(&shard).map(|it| it.watermarks)
        {
            watermarks.slots.issued = watermarks.slots.issued.max(lost);
            self.keep_watermarks(step, shard, watermarks);
        }
    }

    /// Handles a new placement. A regional shard may be moving to replicas that have no predecessor in their region to copy votes from.
    pub(crate) fn note_regional_placement(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let is_gone = |set: &ReplicaSet| set.nodes.iter().all(|it| self.moves().gives_up(*it));
        let held = self.shards.get(&shard).filter(|_| self.is_regional(shard));
        let sets = held.and_then(|it| it.placement.sets_near(self.me.node));
        if sets.is_some_and(|it| it.old.as_ref().is_none_or(is_gone)) {
            let now = self.clock.moment(step.now);
            self.reject_lost_request_ids(step, shard, now);
        }
    }
}
