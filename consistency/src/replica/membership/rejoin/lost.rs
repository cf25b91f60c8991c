//! Recovers a node that lost its data, with two [transfers](crate::replica::membership::transfer) of all its shards:
//! first the rows, then the votes. The [parent module](super) has a worked example.
//!
//! A shard stays *hidden* from reads until the node has the rows of one voting peer or, if no peer votes, of all other
//! replicas. Before that, the node would report existing rows as missing.
//!
//! The node votes again when its forgotten votes can no longer matter:
//!
//! - **Values that are already chosen.** Every other replica that still has its data sends its accepted values. If the
//!   remaining replicas cannot form a quorum, the responses include every chosen value.
//! - **Values that could be chosen later.** Each replica durably adopts a new shard epoch before it responds. Votes
//!   from different epochs never count together, so a forgotten vote cannot complete a quorum.
//! - **Log entries of its own region.** The node does not recover which entries it had stored for its neighbours. Those
//!   logs are [sealed](crate::replica::membership::seal) again before it votes.
//!
//! # Reading order
//!
//! 1. This file: the phases, driven by `come_back`.
//! 2. `lost/obstacle.rs`: the peers that must respond, and the reasons why recovery can be blocked.
//! 3. `lost/own_logs.rs`: recovering the node's own logs, and readmission.
//! 4. `lost/gaps.rs`: recording writes that are permanently lost.
//! 5. `lost/unrecoverable.rs`: shards of which the node was the only voter.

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
use crate::replica::step::Turn;
use crate::replica::stored::delete_behind;
use crate::version::{Ballot, Origin, ShardEpoch};

/// How far it has come. Nothing of it is kept over a restart.
#[derive(Debug, Default)]
pub(crate) struct LossRecovery {
    /// The shards that are not shown yet.
    hidden: BTreeSet<ShardId>,
    /// The last heartbeat before the loss was known here. Later ones tell of it.
    last_ping_before: u64,
    part: RecoveryPhase,
    pub(in crate::replica::membership) fetches: Fetches,
}

#[derive(Debug, Default)]
enum RecoveryPhase {
    /// Nobody is asked yet, by the roles that replicas have now.
    #[default]
    Unplanned,
    Rows,
    /// Whatever the lost store held was written before this moment, which has to pass: epochs are numbered by clocks, so that it can be
    /// told which ones began after the loss.
    Clock(Hlc),
    /// What the store remembers of votes is dropped, up to these keys: it may be of rows that the others have forgotten since.
    Slots(Hlc, BTreeMap<ShardId, Bytes>),
    Votes(VoteRecovery),
}

#[derive(Debug)]
struct VoteRecovery {
    /// That of [`RecoveryPhase::Clock`].
    lost_before: Hlc,
    shards: BTreeMap<ShardId, ShardReport>,
    /// What was accepted of a log under a lower ballot is forgotten.
    blank_below: Ballot,
    /// Once all have told.
    gap: Option<Gap>,
}

/// What voters have told of one shard.
#[derive(Debug, Default)]
struct ShardReport {
    /// The epoch in which this node is to vote.
    epoch: ShardEpoch,
    /// Everything that this node wrote to the shard up to this is held by somebody.
    closed: Hlc,
    /// The own logs that others know of.
    logs: BTreeSet<Origin>,
}

impl Membership {
    /// This node has lost data, unless it knew: it votes no more, and shows none of these shards, which are all.
    pub(crate) fn lose<'a>(
        &mut self,
        turn: &mut Turn<'_>,
        shards: impl Iterator<Item = &'a ShardId>,
        last_ping_before: u64,
    ) {
        self.lose_vote(turn);
        self.loss.get_or_insert_with(|| LossRecovery {
            hidden: shards.copied().collect(),
            last_ping_before,
            ..LossRecovery::default()
        });
    }

    /// Replicas have other roles, or there are more shards: everybody is asked anew. What is shown stays so.
    pub(in crate::replica::membership) fn ask_anew_after_loss(&mut self) {
        if let Some(loss) = &mut self.loss {
            (loss.part, loss.fetches) = Default::default();
        }
    }

    fn votes_taken(&self) -> Option<&VoteRecovery> {
        match &self.loss.as_ref()?.part {
            RecoveryPhase::Votes(votes) => Some(votes),
            _ => None,
        }
    }

    /// The ballot below which this node has forgotten seals, while it takes over votes.
    pub(in crate::replica::membership) fn blank_below(&self) -> Option<Ballot> {
        self.votes_taken().map(|it| it.blank_below)
    }

    /// Whether nothing is missing but a version that tells of the loss.
    fn awaits_gap(&self) -> bool {
        self.votes_taken().is_some_and(|it| it.gap.is_some())
    }

    fn taking_over(&mut self) -> Option<&mut VoteRecovery> {
        match &mut self.loss.as_mut()?.part {
            RecoveryPhase::Votes(votes) => Some(votes),
            _ => None,
        }
    }
}

/// Rows.
impl Replica {
    /// Whether a shard was lost here, and is not shown yet.
    pub(crate) fn is_hidden(&self, shard: ShardId) -> bool {
        let loss = self.membership.loss.as_ref();
        loss.is_some_and(|it| it.hidden.contains(&shard))
    }

    /// How many are.
    pub(crate) fn shards_hidden(&self) -> usize {
        let loss = self.membership.loss.as_ref();
        loss.map_or(0, |it| it.hidden.len())
    }

    /// These shards are new here. If data was lost, the lost store may have held them.
    pub(in crate::replica::membership) fn hide_also(&mut self, added: &[ShardId]) {
        let hides = !self.rules.broken(Mutant::NewShardsNotRefilled);
        if let Some(loss) = self.membership.loss.as_mut().filter(|_| !added.is_empty()) {
            loss.hidden.extend(added.iter().filter(|_| hides));
            self.membership.ask_anew_after_loss();
        }
    }

    /// Whether nothing is missing at a peer. One that did not vote yet when it answered had lost nothing if it votes now.
    pub(in crate::replica::membership) fn has_all_rows(&self, node: NodeId) -> bool {
        let has_missed = self.moves().absences.missed.contains_key(&node);
        self.peers.get(&node).is_some_and(|it| it.votes)
            && (!has_missed || self.rules.broken(Mutant::RefilledByWhoMissed))
    }

    /// The other replicas whose rows of a shard count.
    fn other_readers(&self, shard: ShardId) -> Vec<NodeId> {
        let held = self.shards.get(&shard).into_iter();
        let readers = held.flat_map(|it| it.placement.readers().nodes());
        readers.filter(|it| self.peers.contains_key(it)).collect()
    }

    /// Shows a shard if enough of its replicas were heard, or it is held no more.
    pub(in crate::replica::membership) fn show_if_fetched(
        &mut self,
        turn: &mut Turn<'_>,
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
                turn.note(Note::Refilled);
            }
        }
    }
}

/// Votes.
impl Replica {
    /// Whether this node is at the last part of coming back: its clock is past all that the lost store has seen.
    pub(in crate::replica::membership) fn is_taking_votes(&self) -> bool {
        self.membership.votes_taken().is_some()
    }

    /// Goes on coming back, if this node has lost data; votes again when nothing is missing any more.
    pub(crate) fn come_back(&mut self, turn: &mut Turn<'_>) {
        self.forget_released_unrecoverable(turn);
        let Some(obstacle) = self.obstacle(turn.now.monotonic) else {
            return;
        };
        let may_vote = matches!(obstacle, Obstacle::Fetching | Obstacle::Silent(_));
        if may_vote {
            // Damage alone costs the vote, and hides nothing until this node can get that back.
            self.lose_data(turn);
        }
        self.fetch_rows(turn);
        if may_vote
            && self.shards_hidden() == 0
            && !self.awaits_deletion()
            && !self.awaits_renewal()
        {
            self.fetch_votes(turn);
        }
    }

    fn fetch_rows(&mut self, turn: &mut Turn<'_>) {
        let Some(loss) = &self.membership.loss else {
            return;
        };
        let hidden: Vec<ShardId> = loss.hidden.iter().copied().collect();
        if matches!(loss.part, RecoveryPhase::Unplanned) {
            let mut fetches = Fetches::default();
            for shard in &hidden {
                fetches.want(*shard, self.other_readers(*shard));
            }
            self.begin_part(RecoveryPhase::Rows, fetches);
        }
        for shard in &hidden {
            self.show_if_fetched(turn, *shard);
        }
        if !hidden.is_empty() {
            self.transfer_some(turn);
        }
    }

    fn begin_part(&mut self, part: RecoveryPhase, fetches: Fetches) {
        if let Some(loss) = &mut self.membership.loss {
            (loss.part, loss.fetches) = (part, fetches);
        }
    }

    fn fetch_votes(&mut self, turn: &mut Turn<'_>) {
        let Some(loss) = &mut self.membership.loss else {
            return;
        };
        let wall = Hlc::from_ms(turn.now.wall_ms);
        if matches!(loss.part, RecoveryPhase::Rows) {
            loss.part =
                RecoveryPhase::Clock(wall.plus_ms(CLOCK_AHEAD_MAX_MS + 1).max(self.clock.last()));
        }
        if let RecoveryPhase::Clock(lost_before) = loss.part
            && self.clock.last().max(wall) > lost_before
        {
            let all = self.shards.keys().map(|it| (*it, Bytes::new()));
            loss.part = RecoveryPhase::Slots(lost_before, all.collect());
        }
        if let Some(lost_before) = self.drop_own_slots(turn) {
            self.plan_votes(turn, lost_before);
        }
        if self.is_taking_votes() {
            self.transfer_some(turn);
            if self.has_all_votes()
                && self.deciders_unheard().is_empty()
                && !self.has_blanks()
                && self.tell_gap(turn)
            {
                self.vote_again(turn);
            }
        }
    }

    /// Goes on with [`RecoveryPhase::Slots`], and returns its moment when all are gone.
    fn drop_own_slots(&mut self, turn: &mut Turn<'_>) -> Option<Hlc> {
        let RecoveryPhase::Slots(lost_before, left) = &mut self.membership.loss.as_mut()?.part
        else {
            return None;
        };
        let mut room = self.batches.lost_slots;
        while room > 0
            && let Some((shard, after)) = left.pop_first()
        {
            self.strong.forget_accepted(shard);
            match delete_behind(turn, Family::Slot, shard, &after, &mut room) {
                Ok(_) if self.rules.broken(Mutant::LostSlotsKeptAfterBatch) => {}
                Ok(last) => left.extend(last.map(|it| (shard, it))),
                Err(damage) => {
                    left.insert(shard, after);
                    self.meet_damage(turn, damage);
                    return None;
                }
            }
        }
        left.is_empty().then_some(*lost_before)
    }

    fn fresh_epoch(&mut self, turn: &Turn<'_>) -> ShardEpoch {
        ShardEpoch {
            n: self.clock.tick(turn.now).0,
            proposer: self.me.node.0,
        }
    }

    fn other_holders(&self, shard: ShardId) -> Vec<NodeId> {
        let held = self.shards.get(&shard).into_iter();
        let holders = held.flat_map(|it| it.holders().nodes());
        holders.filter(|it| *it != self.me.node).collect()
    }

    fn plan_votes(&mut self, turn: &mut Turn<'_>, lost_before: Hlc) {
        debug_assert!(
            self.is_lost() && self.shards_hidden() == 0,
            "a lost node recovers votes only after all rows"
        );
        let epoch = self.fresh_epoch(turn);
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
            blank_below: self.forget_seals(turn),
            gap: None,
        };
        self.begin_part(RecoveryPhase::Votes(votes), fetches);
    }

    /// What a question about a shard is for, if data was lost.
    pub(in crate::replica::membership) fn need_after_loss(
        &mut self,
        turn: &Turn<'_>,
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
            ballot: self.fresh_ballot(turn),
        }))
    }

    /// Whether a page is of the epoch in which this node is to vote, if it asks for one. A peer in a newer one may have got there with
    /// votes that this node forgot, or for another node that has lost data: then everybody is asked again.
    pub(in crate::replica::membership) fn is_of_epoch_wanted(
        &mut self,
        turn: &Turn<'_>,
        page: &Page,
    ) -> bool {
        let Some(votes) = self.membership.taking_over() else {
            return true;
        };
        let wanted = votes.shards.get(&page.shard).map(|it| it.epoch);
        if wanted.is_none_or(|it| page.epoch <= it) {
            return wanted == Some(page.epoch);
        }
        let epoch = match page.epoch.n > votes.lost_before.0 {
            true => page.epoch,
            false => self.fresh_epoch(turn),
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
