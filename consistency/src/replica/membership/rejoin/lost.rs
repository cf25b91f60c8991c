//! Recovers a node that lost its data, with two [transfers](crate::replica::membership::transfer) of all its shards: first the rows, then
//! the *votes*, which are the values that Paxos acceptors have accepted. The [parent module](super) has a worked example.
//!
//! A shard stays *hidden* from reads until the node has the rows of one voting peer or, if no peer votes, of all other
//! replicas. Before that, the node would report existing rows as missing.
//!
//! The node votes again when its forgotten votes can no longer matter:
//!
//! - **Values that are already chosen.** Every other replica that still has its data sends its accepted values. If the
//!   remaining replicas cannot form a quorum, the responses include every chosen value.
//! - **Values that could be chosen later.** Every vote belongs to a *shard epoch*, and each replica durably adopts a new epoch before it
//!   responds. Votes from different epochs never count together, so a forgotten vote cannot complete a quorum.
//! - **Log entries of its own region.** The node does not recover which entries it had stored for the other replicas in its region. Before
//!   it votes, those logs are [sealed](crate::replica::membership::seal) again: the region agrees on where they end.
//!
//! The return to voting is called *readmission*.
//!
//! # Reading order
//!
//! 1. This file: the phases, driven by `advance_recovery`.
//! 2. `lost/obstacle.rs`: the peers that must respond, and the reasons why recovery can be blocked.
//! 3. `lost/own_logs.rs`: recovering the node's own logs, and readmission.
//! 4. `lost/gaps.rs`: recording writes that are permanently lost.
//! 5. `lost/unrecoverable.rs`: shards of which the node was the only voter.
//! 6. `lost/discard.rs`: limiting a loss to the shards that a damaged file held.

pub(crate) mod discard;
mod gaps;
pub(crate) mod obstacle;
mod own_logs;
pub(crate) mod unrecoverable;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::obstacle::Obstacle;
use crate::clock::Hlc;
use crate::effect::Note;
use crate::gap::Gap;
use crate::key::{NodeId, ShardId};
use crate::limits::CLOCK_AHEAD_MAX_MS;
use crate::message::{Need, Page, Prefix, Rejoin};
use crate::mutants::Mutant;
use crate::port::Family;
use crate::replica::Replica;
use crate::replica::membership::Membership;
use crate::replica::membership::transfer::Fetches;
use crate::replica::step::Step;
use crate::replica::stored::delete_after;
use crate::version::{Ballot, Origin, ShardEpoch};

/// The progress of recovery. None of it survives a restart.
#[derive(Debug, Default)]
pub(crate) struct LossRecovery {
    /// The shards that do not serve reads yet.
    hidden: BTreeSet<ShardId>,
    /// The number of the last heartbeat sent before this node knew of the loss. Later heartbeats report the loss.
    last_ping_before: u64,
    part: RecoveryPhase,
    pub(in crate::replica::membership) fetches: Fetches,
}

#[derive(Debug, Default)]
enum RecoveryPhase {
    /// No requests to peers are planned yet, because recovery has just started or was restarted.
    #[default]
    Unplanned,
    Rows,
    /// Waits until the clock passes this time, which is later than every write of the lost store. Shard epochs are clock values, so the
    /// node can then recognize the epochs that began after the loss.
    Clock(Hlc),
    /// Deletes the votes in the local store, which may be for rows that other replicas have garbage-collected. The map has the key that the
    /// deletion has reached in each shard.
    Slots(Hlc, BTreeMap<ShardId, Bytes>),
    Votes(VoteRecovery),
}

#[derive(Debug)]
struct VoteRecovery {
    /// A time that is later than every write of the lost store. It comes from [`RecoveryPhase::Clock`].
    lost_before: Hlc,
    shards: BTreeMap<ShardId, ShardReport>,
    /// This node may have forgotten the log entries that it accepted under ballots below this ballot.
    blank_below: Ballot,
    /// The time range of lost writes. Set once all peers have responded.
    gap: Option<Gap>,
}

/// The voters' combined responses for one shard.
#[derive(Debug, Default)]
struct ShardReport {
    /// The epoch in which this node will vote.
    epoch: ShardEpoch,
    /// The time up to which every write of this node to the shard survives on some replica.
    closed: Hlc,
    /// This node's logs that other replicas know of.
    logs: BTreeSet<Origin>,
}

impl Membership {
    /// Starts recovery unless it is already running. The node stops voting and hides `shards`, which must be all its shards.
    pub(crate) fn lose<'a>(
        &mut self,
        step: &mut Step<'_>,
        shards: impl Iterator<Item = &'a ShardId>,
        last_ping_before: u64,
    ) {
        self.lose_vote(step);
        self.loss.get_or_insert_with(|| LossRecovery {
            hidden: shards.copied().collect(),
            last_ping_before,
            ..LossRecovery::default()
        });
    }

    /// Restarts the requests of a recovery, because roles have changed or shards were added. Shards that are no longer hidden are not
    /// hidden again.
    pub(in crate::replica::membership) fn restart_recovery_requests(&mut self) {
        if let Some(loss) = &mut self.loss {
            (loss.part, loss.fetches) = Default::default();
        }
    }

    fn vote_recovery(&self) -> Option<&VoteRecovery> {
        match &self.loss.as_ref()?.part {
            RecoveryPhase::Votes(votes) => Some(votes),
            _ => None,
        }
    }

    /// The ballot below which this node may have forgotten the log entries and seals that it accepted. `None` unless it is recovering
    /// votes.
    pub(in crate::replica::membership) fn blank_below(&self) -> Option<Ballot> {
        self.vote_recovery().map(|it| it.blank_below)
    }

    /// Whether recovery only waits for a configuration version that records the loss.
    fn awaits_gap(&self) -> bool {
        self.vote_recovery().is_some_and(|it| it.gap.is_some())
    }

    fn vote_recovery_mut(&mut self) -> Option<&mut VoteRecovery> {
        match &mut self.loss.as_mut()?.part {
            RecoveryPhase::Votes(votes) => Some(votes),
            _ => None,
        }
    }
}

/// Recovering rows.
impl Replica {
    /// Whether a shard is hidden from reads because its rows have not been recovered yet.
    pub(crate) fn is_hidden(&self, shard: ShardId) -> bool {
        let loss = self.membership.loss.as_ref();
        loss.is_some_and(|it| it.hidden.contains(&shard))
    }

    /// The number of hidden shards.
    pub(crate) fn shards_hidden(&self) -> usize {
        let loss = self.membership.loss.as_ref();
        loss.map_or(0, |it| it.hidden.len())
    }

    /// Hides newly added shards during a recovery, because the lost store may have held them.
    pub(in crate::replica::membership) fn hide_added_shards(&mut self, added: &[ShardId]) {
        if let Some(loss) = self.membership.loss.as_mut().filter(|_| !added.is_empty()) {
            loss.hidden.extend(added);
            self.membership.restart_recovery_requests();
        }
    }

    /// Whether the rows that a peer sends are complete. That requires that the peer is voting, and has not missed a stage of a rebalancing.
    /// A peer that is voting now has lost no data, even if it was not yet voting when it sent its rows.
    pub(in crate::replica::membership) fn has_all_rows(&self, node: NodeId) -> bool {
        let has_missed = self.moves().absences.missed.contains_key(&node);
        self.peers.get(&node).is_some_and(|it| it.votes) && !has_missed
    }

    /// The other replicas from which a shard's rows can be recovered.
    fn other_readers(&self, shard: ShardId) -> Vec<NodeId> {
        let held = self.shards.get(&shard).into_iter();
        let readers = held.flat_map(|it| it.placement.readers().nodes());
        readers.filter(|it| self.peers.contains_key(it)).collect()
    }

    /// Stops hiding a shard once enough of its replicas have sent their rows, or once this node has released it.
    pub(in crate::replica::membership) fn unhide_if_fetched(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
    ) {
        let Some(loss) = self
            .membership
            .loss
            .as_ref()
            .filter(|_| self.is_hidden(shard))
        else {
            return;
        };
        let readers = self.other_readers(shard);
        let heard = || {
            readers
                .iter()
                .filter(|it| !loss.fetches.awaits(shard, **it))
        };
        if (heard().count() == readers.len() || heard().any(|it| self.has_all_rows(*it)))
            && let Some(loss) = &mut self.membership.loss
        {
            loss.fetches.want(shard, None);
            loss.hidden.remove(&shard);
            if loss.hidden.is_empty() {
                step.note(Note::Refilled);
            }
        }
    }
}

/// Recovering votes.
impl Replica {
    /// Whether this node is in the last phase of recovery, in which its clock is past every timestamp that the lost store saw.
    pub(in crate::replica::membership) fn is_recovering_votes(&self) -> bool {
        self.membership.vote_recovery().is_some()
    }

    /// Advances the recovery of a node that has lost data, and readmits the node when recovery is complete.
    pub(crate) fn advance_recovery(&mut self, step: &mut Step<'_>) {
        self.forget_released_unrecoverable(step);
        let Some(obstacle) = self.obstacle(step.now.monotonic) else {
            return;
        };
        let may_vote = matches!(obstacle, Obstacle::Fetching | Obstacle::Silent(_));
        if may_vote {
            // A node that found a damaged record has so far only stopped voting. Now that nothing rules out recovery, start it, which also
            // hides the node's shards. This does nothing if recovery is already running.
            self.lose_data(step);
        }
        self.fetch_rows(step);
        if may_vote
            && self.shards_hidden() == 0
            && !self.awaits_deletion()
            && !self.awaits_renewal()
        {
            self.fetch_votes(step);
        }
    }

    fn fetch_rows(&mut self, step: &mut Step<'_>) {
        let Some(loss) = &self.membership.loss else {
            return;
        };
        let hidden: Vec<ShardId> = loss.hidden.iter().copied().collect();
        if matches!(loss.part, RecoveryPhase::Unplanned) {
            let mut fetches = Fetches::default();
            for shard in &hidden {
                fetches.want(*shard, self.other_readers(*shard));
            }
            self.begin_recovery_phase(RecoveryPhase::Rows, fetches);
        }
        for shard in &hidden {
            self.unhide_if_fetched(step, *shard);
        }
        if !hidden.is_empty() {
            self.advance_transfers(step);
        }
    }

    fn begin_recovery_phase(&mut self, part: RecoveryPhase, fetches: Fetches) {
        if let Some(loss) = &mut self.membership.loss {
            (loss.part, loss.fetches) = (part, fetches);
        }
    }

    fn fetch_votes(&mut self, step: &mut Step<'_>) {
        let Some(loss) = &mut self.membership.loss else {
            return;
        };
        let wall = Hlc::from_ms(step.now.wall_ms);
        if matches!(loss.part, RecoveryPhase::Rows) {
            loss.part =
                RecoveryPhase::Clock(wall.plus_ms(CLOCK_AHEAD_MAX_MS + 1).max(self.clock.last()));
        }
        if let RecoveryPhase::Clock(lost_before) = loss.part
            && self.clock.last().max(wall) > lost_before
        {
            let (me, unrecoverable) = (self.me.node, &self.membership.unrecoverable);
            let lost = self
                .shards
                .iter()
                .filter(|it| !unrecoverable.is_intact(me, it.1));
            let all = lost.map(|(shard, _)| (*shard, Bytes::new()));
            loss.part = RecoveryPhase::Slots(lost_before, all.collect());
        }
        if let Some(lost_before) = self.drop_own_slots(step) {
            self.plan_votes(step, lost_before);
        }
        if self.is_recovering_votes() {
            self.advance_transfers(step);
            if self.has_all_votes()
                && self.awaited_deciders().is_empty()
                && !self.has_blanks()
                && self.propose_gap(step)
            {
                self.vote_again(step);
            }
        }
    }

    /// Deletes the next batch of this store's own votes (its *slots*). Returns the timestamp in [`RecoveryPhase::Slots`] once all of them
    /// are deleted.
    fn drop_own_slots(&mut self, step: &mut Step<'_>) -> Option<Hlc> {
        let RecoveryPhase::Slots(lost_before, left) = &mut self.membership.loss.as_mut()?.part
        else {
            return None;
        };
        let mut room = self.batches.lost_slots;
        while room > 0
            && let Some((shard, after)) = left.pop_first()
        {
            self.strong.forget_accepted(shard);
            match delete_after(step, Family::Slot, shard, &after, &mut room, &|_, _| {
                Vec::new()
            }) {
                Ok(_) if self.rules.broken(Mutant::LostSlotsKeptAfterBatch) => {}
                Ok(last) => left.extend(last.map(|it| (shard, it))),
                Err(damage) => {
                    left.insert(shard, after);
                    self.handle_damage(step, damage);
                    return None;
                }
            }
        }
        left.is_empty().then_some(*lost_before)
    }

    fn fresh_epoch(&mut self, step: &Step<'_>) -> ShardEpoch {
        ShardEpoch {
            n: self.clock.tick(step.now).0,
            proposer: self.me.node.0,
        }
    }

    fn other_holders(&self, shard: ShardId) -> Vec<NodeId> {
        let held = self.shards.get(&shard).into_iter();
        let holders = held.flat_map(|it| it.holders().nodes());
        holders.filter(|it| *it != self.me.node).collect()
    }

    fn plan_votes(&mut self, step: &mut Step<'_>, lost_before: Hlc) {
        debug_assert!(
            self.is_lost() && self.shards_hidden() == 0,
            "a lost node recovers votes only after all rows"
        );
        let epoch = self.fresh_epoch(step);
        let (mut fetches, mut shards) = (Fetches::default(), BTreeMap::new());
        for shard in self.shards.keys().copied() {
            fetches.want(shard, self.other_holders(shard));
            shards
                .entry(shard)
                .or_insert_with(ShardReport::default)
                .epoch = epoch;
        }
        let votes = VoteRecovery {
            lost_before,
            shards,
            blank_below: self.forget_seals(step),
            gap: None,
        };
        self.begin_recovery_phase(RecoveryPhase::Votes(votes), fetches);
    }

    /// The data to request for a shard during recovery. `None` if this node is not recovering.
    pub(in crate::replica::membership) fn need_after_loss(
        &mut self,
        step: &Step<'_>,
        shard: ShardId,
    ) -> Option<Need> {
        let RecoveryPhase::Votes(votes) = &self.membership.loss.as_ref()?.part else {
            return Some(Need::Rows);
        };
        let logs = self.shards.get(&shard)?.logs.iter();
        let own = logs.filter(|(origin, _)| origin.node == self.me.node);
        let own = own.map(|(origin, log)| Prefix {
            origin: *origin,
            seq: log.logged,
        });
        Some(Need::Votes(Rejoin {
            epoch: votes.shards.get(&shard)?.epoch,
            logs: own.collect(),
            ballot: self.fresh_ballot(step),
        }))
    }

    /// Whether a page of a peer's response has the shard epoch in which this node will vote. Always true unless the node is recovering
    /// votes.
    ///
    /// A peer may be in a newer epoch, in which the lost store voted or which another recovering node started. This node then moves to a
    /// newer epoch too, and queries all replicas of the shard again.
    pub(in crate::replica::membership) fn is_of_epoch_wanted(
        &mut self,
        step: &Step<'_>,
        page: &Page,
    ) -> bool {
        let Some(votes) = self.membership.vote_recovery_mut() else {
            return true;
        };
        let wanted = votes.shards.get(&page.shard).map(|it| it.epoch);
        if wanted.is_none_or(|it| page.epoch <= it) {
            return wanted == Some(page.epoch);
        }
        let epoch = match page.epoch.n > votes.lost_before.0 {
            true => page.epoch,
            false => self.fresh_epoch(step),
        };
        let holders = self.other_holders(page.shard);
        if let Some(loss) = &mut self.membership.loss
            && let RecoveryPhase::Votes(votes) = &mut loss.part
        {
            votes.shards.entry(page.shard).or_default().epoch = epoch;
            loss.fetches.want(page.shard, holders);
        }
        false
    }
}
