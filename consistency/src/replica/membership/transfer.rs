//! What a stage of a move asks of the new replicas of a shard: to hold what the others hold.
//!
//! A node asks one holder after the other, the nearest first. Who answers knows the stage, so it votes under no older one any more, and
//! in stage moved an old replica answers when it has written its last entry. Rows and entries come by the ordinary pull.
//!
//! In stage joint every new voter, also one that stays, takes over all that anybody has accepted. It takes a value as a vote of its
//! own. Where it has promised more it may not, or a read would take the value for chosen: then it proposes the row anew. Promises are
//! not taken over: what was not accepted under an older stage never will be. An absent node may have accepted more than anybody tells,
//! so a move that does without one also proposes anew what is not known to be chosen.
//!
//! As a rule a value's state is that of its row, which was copied before. So it is left out where the sender's row has it, and the asker
//! takes it from its own row, if that has the same digest.
//!
//! A restart asks again, and what came already is the same.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::configuration::Stage;
use crate::key::{NodeId, Row, ShardId};
use crate::layout;
use crate::limits::{
    COPY_MADE_UP_MS, TRANSFER_AGAIN_MS, TRANSFER_PAGE_BYTES, TRANSFER_PROPOSE_AFTER_MS,
    TRANSFER_PROPOSED_MAX, TRANSFER_SHARDS_MAX,
};
use crate::message::{Fetch, Message, Page, Statement, Transfer, Voted, Votes};
use crate::port::{Damaged, Family};
use crate::quorum::Voters;
use crate::register::StrongValue;
use crate::register::acceptor::Accepted;
use crate::replica::Replica;
use crate::replica::membership::Membership;
use crate::replica::stored::read_page;
use crate::replica::turn::{Turn, damaged};
use crate::rules::Mutant;
use crate::value::State;
use crate::version::{Ballot, Origin, Seq};

/// What this node still has to get in the present stage.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// Shards that wait for their turn.
    waiting: BTreeMap<ShardId, Left>,
    /// Those of which a peer is being asked.
    asking: BTreeMap<ShardId, (Left, Asked)>,
    /// Rows that are proposed anew until this node has accepted a ballot as high as this, and from when on.
    proposed: BTreeMap<Row, (Ballot, Duration)>,
    /// When what was copied would have come at the move's rate.
    copied_until: Duration,
    /// Shards of which all that one holder had is here. The rest is what clients wrote meanwhile, and comes as fast as it can.
    copied: BTreeSet<ShardId>,
    /// Shards of which this node may have missed entries while it was absent, with the holders of which any one has them.
    missed: BTreeMap<ShardId, Missed>,
}

#[derive(Debug)]
struct Missed {
    holders: BTreeSet<NodeId>,
    /// Those of them of which the stage itself wants nothing.
    spare: BTreeSet<NodeId>,
}

/// The holders of a shard from which something may be missing, each with the storage key up to which its votes are here.
type Left = BTreeMap<NodeId, Bytes>;

/// The question that is under way.
#[derive(Debug)]
struct Asked {
    peer: NodeId,
    round: u64,
    votes: Votes,
    again_at: Duration,
    /// From its last page: how far it holds the logs, and up to when it has retired rows.
    holds: Option<Holds>,
    /// What it told when it was asked before. That is enough as long as it still holds it: a first copy that goes slower than clients
    /// write would never reach the newest.
    held_before: Option<Holds>,
    /// From its last page: the closed timestamps of absent nodes, which count when their entries are here.
    statements: Vec<Statement>,
}

type Holds = (Vec<(Origin, Seq)>, Hlc);

/// What a peer has told both times.
fn least_of((logs, retired): Holds, before: Option<&Holds>) -> Holds {
    let Some((earlier, retired_before)) = before else {
        return (logs, retired);
    };
    let earlier: BTreeMap<Origin, Seq> = earlier.iter().copied().collect();
    let both = |(origin, seq): (Origin, Seq)| Some((origin, seq.min(*earlier.get(&origin)?)));
    (
        logs.into_iter().filter_map(both).collect(),
        retired.min(*retired_before),
    )
}

impl Transfers {
    /// Shards that are not complete.
    pub(crate) fn shards_left(&self) -> usize {
        let proposed: BTreeSet<ShardId> = self.proposed.keys().map(Row::shard).collect();
        let others = proposed.into_iter().filter(|it| !self.lacks(*it));
        self.waiting.len() + self.asking.len() + others.count()
    }

    /// Whether some holder of a shard is still to be heard.
    fn lacks(&self, shard: ShardId) -> bool {
        self.waiting.contains_key(&shard) || self.asking.contains_key(&shard)
    }

    /// Whether no holder was heard yet that has what this node has missed of a shard.
    pub(crate) fn lacks_missed(&self, shard: ShardId) -> bool {
        self.missed.contains_key(&shard)
    }

    /// The rate is another one: nothing waits for the one before.
    pub(crate) fn forget_copied(&mut self) {
        self.copied_until = Duration::ZERO;
    }

    /// Nobody is asked about a shard for now. With `is_complete`, nothing is missing of who was.
    fn pause(&mut self, shard: ShardId, is_complete: bool) {
        if let Some((mut left, asked)) = self.asking.remove(&shard) {
            self.copied.extend(is_complete.then_some(shard));
            if let Entry::Occupied(missed) = self.missed.entry(shard)
                && is_complete
                && missed.get().holders.contains(&asked.peer)
            {
                let spare = missed.remove().spare;
                left.retain(|node, _| !spare.contains(node));
            }
            left.retain(|node, _| !is_complete || *node != asked.peer);
            if !left.is_empty() {
                self.waiting.insert(shard, left);
            }
        }
    }
}

impl Membership {
    /// So many bytes of a first copy have come, which goes at this rate.
    pub(crate) fn note_copied(&mut self, now: Duration, bytes: usize, rate: NonZeroU64) {
        self.moving.count_copied(bytes);
        let takes = Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
        let until = &mut self.transfers.copied_until;
        *until = (*until).max(now.saturating_sub(Duration::from_millis(COPY_MADE_UP_MS))) + takes;
    }
}

/// Who asks.
impl Replica {
    /// All that the present stage asks of this node, and what it has missed of earlier ones.
    pub(crate) fn transfers_due(&self) -> Transfers {
        let mut due = Transfers::default();
        for shard in self.shards.keys().copied() {
            let asked = self
                .asked_in_stage(shard)
                .into_iter()
                .flat_map(Voters::nodes);
            let asked: BTreeSet<NodeId> = asked
                .chain(self.first_to_copy(shard).filter(|_| self.is_learner(shard)))
                .filter(|it| *it != self.me.node && !self.moves().does_without(*it))
                .collect();
            let holders = self.hold_what_was_missed(shard);
            let left: Left = asked
                .union(&holders)
                .map(|it| (*it, Bytes::new()))
                .collect();
            if !left.is_empty() {
                due.waiting.insert(shard, left);
            }
            if !holders.is_empty() {
                let spare = &holders - &asked;
                due.missed.insert(shard, Missed { holders, spare });
            }
        }
        due
    }

    /// The holders of a shard from which the present stage wants this node to get something.
    fn asked_in_stage(&self, shard: ShardId) -> Option<&Voters> {
        let (me, placement) = (self.me.node, &self.shards.get(&shard)?.placement);
        match placement.stage()? {
            _ if !placement.target().contains(me) => None,
            Stage::Learning => placement.is_learner(me).then(|| placement.readers()),
            Stage::Moved if self.rules.broken(Mutant::ForgetsLeavers) => None,
            Stage::Joint if !placement.has_other_replicas() => None,
            Stage::Joint | Stage::Moved => Some(placement.holders()),
        }
    }

    /// Of several replicas of a shard that is new to this region, the one that copies it over the border. The others copy from that one.
    fn first_to_copy(&self, shard: ShardId) -> Option<NodeId> {
        let placement = &self.shards.get(&shard)?.placement;
        let sets = placement.sets_near(self.me.node)?;
        let is_first_copy = placement.stage() == Some(Stage::Learning)
            && sets.old.is_none()
            && !self.rules.broken(Mutant::EachLearnerCopies);
        let nodes = &sets.new.as_ref().filter(|_| is_first_copy)?.nodes;
        nodes
            .get(usize::from(shard.index) % nodes.len().max(1))
            .copied()
    }

    /// Whether a shard's first copy has to wait for the move's rate. The timer of the move goes on with it.
    pub(crate) fn copies_too_fast(&self, now: Duration, shard: ShardId) -> bool {
        // A node that has lost data votes in no shard before it has them all.
        self.goes_at_rate(shard) && now < self.membership.transfers.copied_until && !self.is_lost()
    }

    fn goes_at_rate(&self, shard: ShardId) -> bool {
        self.is_copying(shard) && !self.membership.transfers.copied.contains(&shard)
    }

    /// The bytes a second at which a shard is copied, while that is bounded.
    pub(crate) fn copy_rate(&self, shard: ShardId) -> Option<NonZeroU64> {
        let under_way = self.moves().under_way.as_ref()?;
        self.goes_at_rate(shard).then_some(under_way.max_rate)
    }

    /// Goes on with the transfers, as many as may be under way.
    pub(crate) fn transfer_some(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        let asking = self.membership.transfers.asking.iter();
        let asking: Vec<_> = asking
            .map(|(shard, (_, it))| (*shard, it.peer, it.again_at))
            .collect();
        for (shard, peer, again_at) in asking {
            if self.has_what_was_told(shard) {
                self.end_with_holder(turn, shard);
            } else if now >= again_at {
                self.ask_again(turn, shard);
            } else {
                self.pull_what_was_told(turn, shard, peer);
            }
        }
        self.begin_transfers(turn);
        self.propose_untaken(turn);
    }

    /// All is here that the holder has that was asked about a shard.
    fn end_with_holder(&mut self, turn: &mut Turn<'_>, shard: ShardId) {
        let asked = self.membership.transfers.asking.get_mut(&shard);
        let statements = asked.map(|(_, it)| std::mem::take(&mut it.statements));
        if !self.rules.broken(Mutant::AbsentNeverClosed) {
            self.believe_statements(shard, &statements.unwrap_or_default());
        }
        self.membership.transfers.pause(shard, true);
        if self.stage() == Some(Stage::Joint) && self.rules.broken(Mutant::CopiesFromOne) {
            self.membership.transfers.waiting.remove(&shard);
        }
        self.ask_next_holder(turn, shard);
        self.wake_sessions(turn, shard);
    }

    /// What a holder has named may have become void since, or it may be gone.
    fn ask_again(&mut self, turn: &mut Turn<'_>, shard: ShardId) {
        let (is_copying, asking) = (
            self.is_copying(shard),
            &mut self.membership.transfers.asking,
        );
        let goes_on = |(_, it): &(Left, Asked)| it.holds.is_some() && is_copying;
        if asking.get(&shard).is_some_and(goes_on)
            && let Some((left, before)) = asking.remove(&shard)
        {
            self.fetch(turn, (shard, left), before.peer, Votes::None);
            if let Some((_, asked)) = self.membership.transfers.asking.get_mut(&shard) {
                asked.held_before = before.holds;
            }
        } else {
            self.membership.transfers.pause(shard, false);
        }
    }

    fn begin_transfers(&mut self, turn: &mut Turn<'_>) {
        let room = TRANSFER_SHARDS_MAX.saturating_sub(self.membership.transfers.asking.len());
        let answers = |(shard, left): &(&ShardId, &Left)| {
            self.next_holder(turn.now.monotonic, **shard, left)
                .is_some()
        };
        let due = self
            .membership
            .transfers
            .waiting
            .iter()
            .filter(answers)
            .take(room);
        for shard in due.map(|(shard, _)| *shard).collect::<Vec<_>>() {
            self.ask_next_holder(turn, shard);
        }
    }

    /// The nearest of these that answers, and one that has all rows before one that is new.
    fn next_holder(&self, now: Duration, shard: ShardId, left: &Left) -> Option<NodeId> {
        let placement = &self.shards.get(&shard)?.placement;
        let rank = |node: &NodeId| {
            let peer = self.peers.get(node).filter(|it| it.is_voting(now))?;
            Some((placement.is_learner(*node), peer.round_trip(), *node))
        };
        let first = self.first_to_copy(shard).filter(|it| left.contains_key(it));
        let asked = left
            .keys()
            .filter(|it| first.is_none_or(|first| first == **it));
        asked.filter_map(rank).min().map(|(.., node)| node)
    }

    fn ask_next_holder(&mut self, turn: &mut Turn<'_>, shard: ShardId) {
        let left = self.membership.transfers.waiting.get(&shard);
        let peer = left.and_then(|it| self.next_holder(turn.now.monotonic, shard, it));
        if let Some(peer) = peer
            && let Some(left) = self.membership.transfers.waiting.remove(&shard)
        {
            self.fetch(turn, (shard, left), peer, Votes::Ballots);
        }
    }

    fn fetch(
        &mut self,
        turn: &mut Turn<'_>,
        (shard, left): (ShardId, Left),
        peer: NodeId,
        votes: Votes,
    ) {
        let held = self.shards.get(&shard);
        let takes_votes = held.is_some_and(|it| it.placement.takes_votes(self.me.node))
            && self.stage() == Some(Stage::Joint)
            && !self.rules.broken(Mutant::VotesEmpty);
        let fetch = Fetch {
            shard,
            round: self.fresh_round(),
            votes: if takes_votes { votes } else { Votes::None },
            after: left.get(&peer).cloned().unwrap_or_default(),
        };
        let asked = Asked {
            peer,
            round: fetch.round,
            votes: fetch.votes,
            again_at: turn.now.monotonic + Duration::from_millis(TRANSFER_AGAIN_MS),
            holds: None,
            held_before: None,
            statements: Vec::new(),
        };
        self.membership
            .transfers
            .asking
            .insert(shard, (left, asked));
        self.send(turn, peer, Message::Transfer(Transfer::Fetch(fetch)));
    }

    /// A holder answers. Values are asked for only where some are missing.
    fn on_page(&mut self, turn: &mut Turn<'_>, from: NodeId, page: Page) {
        let (shard, asking) = (page.shard, &mut self.membership.transfers.asking);
        let is_next = |it: &Asked| (it.peer, it.round) == (from, page.round) && it.holds.is_none();
        let is_next = asking.get(&shard).is_some_and(|(_, asked)| is_next(asked));
        let Some((mut left, mut asked)) = is_next.then(|| asking.remove(&shard)).flatten() else {
            return;
        };
        let taken = match self.take_votes(turn, &page.votes) {
            Ok(taken) => taken,
            Err(damage) => {
                self.membership.transfers.waiting.insert(shard, left);
                self.meet_damage(turn, damage);
                return;
            }
        };
        let Some(taken) = taken else {
            let more = match asked.votes {
                Votes::None | Votes::Ballots => Votes::BareValues,
                Votes::BareValues | Votes::Values => Votes::Values,
            };
            return self.fetch(turn, (shard, left), from, more);
        };
        if let Some(next) = page.next {
            left.insert(from, next);
            let votes = match taken {
                0 => Votes::Ballots,
                _ => Votes::BareValues,
            };
            return self.fetch(turn, (shard, left), from, votes);
        }
        if self.stage() == Some(Stage::Joint)
            && let Some(mut watermarks) = self.shards.get(&shard).map(|held| held.watermarks)
        {
            watermarks.slots.raise(&page.watermark);
            self.keep_watermarks(turn, shard, watermarks);
        }
        self.hear_of_absent(turn, &page.seen);
        let holds = least_of((page.logs, page.retired), asked.held_before.as_ref());
        (asked.holds, asked.statements) = (Some(holds), page.statements);
        self.membership
            .transfers
            .asking
            .insert(shard, (left, asked));
        if self.has_what_was_told(shard) {
            self.end_with_holder(turn, shard);
            self.begin_transfers(turn);
        } else {
            self.pull_what_was_told(turn, shard, from);
        }
    }

    /// Takes over the votes that are newer than this node's, and returns how many; `None` where their values are not told.
    fn take_votes(
        &mut self,
        turn: &mut Turn<'_>,
        votes: &[Voted],
    ) -> Result<Option<usize>, Damaged> {
        let mut taken = 0;
        for vote @ Voted { row, ballot, .. } in votes {
            let mut slot = self.load_slot(turn, row)?;
            if self.rules.broken(Mutant::TakesBelowPromises) {
                slot.promised = slot.accepted;
            }
            let is_outbid = slot.accepted < *ballot
                && *ballot < slot.promised
                && !self.rules.broken(Mutant::PromisedRowsLeftOut);
            if is_outbid || (slot.accepted <= *ballot && self.may_be_outbid(turn, row, *ballot)) {
                let patience = Duration::from_millis(TRANSFER_PROPOSE_AFTER_MS);
                let due = turn.now.monotonic + patience + self.random.jitter(patience);
                let proposed = self.membership.transfers.proposed.entry(row.clone());
                let (wanted, _) = proposed.or_insert((*ballot, due));
                *wanted = (*wanted).max(*ballot);
            }
            if slot.accepted < *ballot && *ballot >= slot.promised {
                let Some(value) = self.value_of(turn, vote) else {
                    return Ok(None);
                };
                self.store_accepted(turn, row, *ballot, &value);
                if let Ok(Some(known)) = self.record(turn, row) {
                    self.strong.note_chosen(row, known.chosen);
                }
                taken += 1;
            }
        }
        Ok(Some(taken))
    }

    /// Whether an absent node may have accepted a higher ballot that does not build on this one.
    fn may_be_outbid(&self, turn: &Turn<'_>, row: &Row, ballot: Ballot) -> bool {
        let chosen = || self.record(turn, row).ok().flatten().map(|it| it.chosen);
        !self.moves().absences.absent.is_empty()
            && chosen().is_none_or(|it| it < ballot)
            && !self.rules.broken(Mutant::AbsentVotesIgnored)
    }

    /// The whole value of a vote, if it was told, or this node's row has what was left out.
    fn value_of(&self, turn: &Turn<'_>, vote: &Voted) -> Option<Arc<StrongValue>> {
        let mut value = vote.value.clone()?;
        if let Some(digest) = vote.bare {
            let state = self.record(turn, &vote.row).ok().flatten()?.state;
            if digest_of(&state) != digest && !self.rules.broken(Mutant::VoteOfOtherRow) {
                return None;
            }
            Arc::make_mut(&mut value).state = Some(state);
        }
        Some(value)
    }

    /// Proposes rows whose votes could not be taken over, until this node has accepted something newer.
    fn propose_untaken(&mut self, turn: &mut Turn<'_>) {
        let rows = self
            .membership
            .transfers
            .proposed
            .iter()
            .take(TRANSFER_PROPOSED_MAX);
        let rows: Vec<_> = rows.map(|(row, it)| (row.clone(), *it)).collect();
        for (row, (ballot, due)) in rows {
            let is_enough = |accepted| {
                accepted > ballot || (accepted == ballot && !self.may_be_outbid(turn, &row, ballot))
            };
            if self
                .load_slot(turn, &row)
                .is_ok_and(|it| is_enough(it.accepted))
            {
                self.membership.transfers.proposed.remove(&row);
            } else if turn.now.monotonic >= due
                && !self.strong.coordinates(&row)
                && self.quorum_reachable(turn.now.monotonic, row.shard())
            {
                self.propose_row(turn, row);
            }
        }
    }

    /// Whether all is applied here that the last page of a holder has named.
    fn has_what_was_told(&self, shard: ShardId) -> bool {
        let holds = self
            .membership
            .transfers
            .asking
            .get(&shard)
            .and_then(|(_, it)| it.holds.as_ref());
        let (Some((logs, retired)), Some(held)) = (holds, self.shards.get(&shard)) else {
            return false;
        };
        logs.iter()
            .all(|(origin, seq)| held.applied(*origin) >= *seq)
            && (*retired <= held.watermarks.retired || !self.is_learner(shard))
    }

    fn pull_what_was_told(&mut self, turn: &mut Turn<'_>, shard: ShardId, from: NodeId) {
        let asked = self.membership.transfers.asking.get(&shard);
        if asked.is_some_and(|(_, it)| it.holds.is_some())
            && let Some(peer) = self.peers.get_mut(&from)
        {
            peer.lags_in(shard, 1);
            self.catch_up(turn, from, None);
        }
    }
}

/// Who answers.
impl Replica {
    /// A replica of a moving shard says something.
    pub(crate) fn on_transfer(&mut self, turn: &mut Turn<'_>, from: NodeId, word: Transfer) {
        let held = self.shards.get(&word.shard());
        if !self.votes() || !held.is_some_and(|it| it.holders().contains(from)) {
            return;
        }
        match word {
            Transfer::Page(page) => self.on_page(turn, from, page),
            Transfer::Fetch(fetch) if self.is_about_to_write_last(fetch.shard) => {}
            Transfer::Fetch(fetch) if self.is_copying(fetch.shard) => {}
            Transfer::Fetch(fetch) if self.stage_needs_seal(fetch.shard) => {}
            Transfer::Fetch(fetch) => match self.page_for(turn, &fetch) {
                Ok(page) => self.send(turn, from, Message::Transfer(Transfer::Page(page))),
                Err(damage) => drop(self.meet_damage(turn, damage)),
            },
        }
    }

    /// Whether this node is still at its first copy of a shard.
    pub(crate) fn is_copying(&self, shard: ShardId) -> bool {
        self.stage() == Some(Stage::Learning)
            && self.is_learner(shard)
            && self.membership.transfers.lacks(shard)
    }

    /// Whether this node serves a shard no longer, and has begun something there that may still end in an entry.
    pub(crate) fn is_about_to_write_last(&self, shard: ShardId) -> bool {
        let Some(held) = self.shards.get(&shard) else {
            return false;
        };
        let mut rows = self.strong.rows();
        held.placement.stage() == Some(Stage::Moved)
            && !self.serves(shard)
            && (!held.uncommitted.is_empty() || rows.any(|row| row.shard() == shard))
            && !self.rules.broken(Mutant::LeaverAnswersEarly)
    }

    fn page_for(&mut self, turn: &Turn<'_>, fetch: &Fetch) -> Result<Page, Damaged> {
        let (shard, room) = (
            fetch.shard,
            self.retention.page_bytes.min(TRANSFER_PAGE_BYTES),
        );
        let (slots, more) = match fetch.votes {
            Votes::None => (Vec::new(), false),
            _ => read_page(turn, Family::Slot, shard, &fetch.after, room, false)?,
        };
        let mut votes = Vec::new();
        for (key, record) in &slots {
            if let Some((row, layout::ACCEPTED)) = layout::slot_row(key) {
                let Accepted { ballot, value } =
                    Accepted::from_record(record).map_err(|e| damaged(Family::Slot, &e))?;
                votes.push(self.voted(turn, (row, ballot, value), fetch.votes));
            }
        }
        let (statements, seen) = match more {
            true => Default::default(),
            false => self.tell_of_absent(turn, shard),
        };
        Ok(Page {
            statements,
            seen,
            shard,
            round: fetch.round,
            votes,
            next: slots.last().filter(|_| more).map(|(key, _)| key.clone()),
            logs: self.logged_in(shard),
            watermark: self.watermark_of(shard),
            retired: self.retired_in(shard),
        })
    }

    /// So much of a vote as was asked for.
    fn voted(
        &self,
        turn: &Turn<'_>,
        (row, ballot, mut value): (Row, Ballot, Arc<StrongValue>),
        asked: Votes,
    ) -> Voted {
        let is_in_row = asked == Votes::BareValues
            && self
                .record(turn, &row)
                .is_ok_and(|it| it.map(|it| it.state) == value.state);
        let left_out = is_in_row.then(|| Arc::make_mut(&mut value).state.take());
        Voted {
            row,
            ballot,
            bare: left_out.flatten().as_ref().map(digest_of),
            value: (asked != Votes::Ballots).then_some(value),
        }
    }
}

/// Of all that a state holds: two replicas that have accepted one ballot must have the same value.
fn digest_of(state: &State) -> u128 {
    xxhash_rust::xxh3::xxh3_128(&state.to_record())
}
