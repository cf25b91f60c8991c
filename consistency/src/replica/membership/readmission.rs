//! How a node that forgot votes votes again: when nobody can miss what it forgot.
//!
//! A value may have been chosen with an acceptance that this node does not remember. Whoever accepted it, too, still knows. So
//! every other replica of a shard, but for those that lost data themselves, hands over what it promised and accepted;
//! if no quorum fits among the rest, nothing that was chosen is missing. That no value is chosen with a forgotten
//! vote *later* is due to a new epoch of the shard, which each of them adopts durably before it answers: votes of
//! different epochs never count together. The roster of a region has no epochs; there the others promise a ballot
//! of this node instead, under which nothing older can be accepted any more.
//!
//! With its votes the node gets back its own logs, as far as anybody holds them. They end there, and it begins new ones
//! (`fence`). Where it is the only replica of its region, what nobody got is lost, although it was acknowledged. Whoever may
//! have seen it is told once: the roster names the time in which it was written ([`Gap`]).
//!
//! Nothing of the progress is kept over a restart: the next start asks again, and what came already is the same.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{Decoded, Encode};
use crate::effect::Note;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::limits::{
    CLOCK_AHEAD_MAX_MS, HANDOVER_AGAIN_MS, HANDOVER_BYTES_MAX, HANDOVER_PAUSE_MS,
    HANDOVERS_PER_PEER_MAX, SLOTS_DROPPED_AT_ONCE,
};
use crate::message::{Handover, HandoverRest, Message, Prefix, Readmit, Run};
use crate::port::{Damaged, Family};
use crate::quorum::is_majority;
use crate::register::Slot;
use crate::register::acceptor::Accepted;
use crate::roster::{Ends, Gap, ReplicaSet, longest};
use crate::rules::Mutant;
use crate::version::{Ballot, Origin, Seq, ShardEpoch};

use crate::replica::membership::fence::held_to;
use crate::replica::membership::start::Sure;
use crate::replica::peer::{Peer, Purpose};
use crate::replica::stored::{range_behind, read_page, read_run};
use crate::replica::turn::Turn;
use crate::replica::{Replica, Standing};

/// How far it came.
#[derive(Clone, Debug)]
pub(crate) struct Readmission {
    /// Whatever the lost store held was written before this moment.
    lost_before: Hlc,
    /// The highest store sequence that anybody saw of this node.
    seen: u64,
    shards: BTreeMap<ShardId, Admission>,
}

/// How far it came in one shard.
#[derive(Clone, Debug)]
struct Admission {
    /// The epoch in which this node is to vote.
    epoch: ShardEpoch,
    from: BTreeMap<NodeId, Handing>,
    /// Everything that this node wrote to the shard up to this is held by somebody.
    safe: Hlc,
    /// The own logs that others know of, with how far the longest of each is.
    logs: BTreeMap<Origin, Seq>,
}

/// What one peer has handed over.
#[derive(Clone, Debug, Default)]
struct Handing {
    /// Slots up to this storage key.
    after: Bytes,
    /// It is not asked again before.
    again_at: Duration,
    /// Whether all of it is here.
    whole: bool,
}

impl Admission {
    fn begin(epoch: ShardEpoch) -> Admission {
        Admission {
            epoch,
            from: BTreeMap::new(),
            safe: Hlc::ZERO,
            logs: BTreeMap::new(),
        }
    }

    /// Whether a peer has handed over everything.
    fn has(&self, peer: NodeId) -> bool {
        self.from.get(&peer).is_some_and(|handing| handing.whole)
    }

    /// Whether a peer was asked and may still answer.
    fn awaits(&self, peer: NodeId, now: Duration) -> bool {
        let handing = self.from.get(&peer);
        handing.is_some_and(|handing| now < handing.again_at)
    }
}

/// Why a node that lost data does not vote yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// It is under way: data or votes are being fetched.
    Fetching,
    /// A record was met that is damaged: the node has to be rebuilt from its peers.
    Damaged,
    /// These hold what is needed, and do not answer or do not vote themselves.
    Silent(Vec<NodeId>),
    /// So many replicas of a shard lost data that what they had decided together may be forgotten: these.
    TooManyLost(Vec<NodeId>),
}

/// This node asks.
impl Replica {
    /// Why this node does not vote yet, if it lost data.
    pub(crate) fn obstacle(&self, now: Duration) -> Option<Obstacle> {
        if !self.is_lost() {
            return None;
        }
        if self
            .damage
            .as_ref()
            .is_some_and(|it| it.family != Family::Data)
        {
            return Some(Obstacle::Damaged);
        }
        if let Some(lost) = self.too_many_lost() {
            return Some(Obstacle::TooManyLost(lost));
        }
        let silent = |(node, peer): (&NodeId, &Peer)| {
            let lost = peer.lost || self.is_outdated(*node);
            let needed = !lost && !peer.shared.is_empty() && !self.has_all_of(*node, peer);
            (needed && !peer.is_voting(now)).then_some(*node)
        };
        let mut silent: BTreeSet<NodeId> = self.peers.iter().filter_map(silent).collect();
        silent.extend(self.deciders_unheard());
        match silent.is_empty() {
            true => Some(Obstacle::Fetching),
            false => Some(Obstacle::Silent(silent.into_iter().collect())),
        }
    }

    /// The replicas of a shard that lost data, this one included, if what was decided may have been decided by them alone. Who
    /// handed over before it lost any has told.
    fn too_many_lost(&self) -> Option<Vec<NodeId>> {
        let me = self.me.node;
        let forgot = |node, peer: &Peer| {
            (peer.lost || self.is_outdated(node)) && !self.has_all_of(node, peer)
        };
        let lost = |node| node == me || self.peers.get(&node).is_some_and(|it| forgot(node, it));
        let forgetful = |node| lost(node) && !self.remembers(node);
        let region = self.me.region;
        // In stage moved the voters are the new ones, and the old ones still decide their seal.
        let is_forgotten =
            |set: &ReplicaSet| set.nodes.len() > 1 && is_majority(&set.nodes, forgetful);
        if let Some(set) = self
            .unsealed_sets()
            .find(|it| it.has(me) && is_forgotten(it))
        {
            return Some(set.nodes.iter().copied().filter(|it| lost(*it)).collect());
        }
        let mut all = self.all_voters();
        let voters = all.find(|voters| voters.may_know_alone(region, lost, forgetful))?;
        Some(voters.nodes().filter(|node| lost(*node)).collect())
    }

    fn has_all_of(&self, node: NodeId, peer: &Peer) -> bool {
        let Some(readmission) = &self.membership.readmission else {
            return false;
        };
        let has = |shard| readmission.shards.get(shard).is_some_and(|it| it.has(node));
        peer.shared.iter().all(has)
    }

    /// Goes on with the readmission of this node, if it lost data and holds again what its peers hold; votes again when
    /// nothing is missing any more.
    pub(crate) fn readmit_some(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        if !self.is_lost() || !self.refilling().is_empty() || self.awaits_deletion() {
            return;
        }
        match self.obstacle(now) {
            Some(Obstacle::Damaged | Obstacle::TooManyLost(_)) | None => return,
            Some(Obstacle::Fetching | Obstacle::Silent(_)) => {}
        }
        if !self.begin_readmission(turn) {
            return;
        }
        self.ask_handovers(turn);
        if self.all_handed_over() && self.deciders_unheard().is_empty() {
            self.vote_again(turn);
        }
    }

    /// Whether the epochs of the readmission are chosen: once everything that was lost lies behind this node's clock.
    fn begin_readmission(&mut self, turn: &Turn<'_>) -> bool {
        let wall = Hlc::from_ms(turn.now.wall_ms);
        let readmission = self
            .membership
            .readmission
            .get_or_insert_with(|| Readmission {
                lost_before: wall.plus_ms(CLOCK_AHEAD_MAX_MS + 1).max(self.clock.last()),
                seen: 0,
                shards: BTreeMap::new(),
            });
        if readmission.shards.is_empty() {
            if self.clock.last().max(wall) <= readmission.lost_before {
                return false;
            }
            // Epochs are numbered by clocks: so it can be told which ones began after the loss.
            let epoch = ShardEpoch {
                n: self.clock.tick(turn.now).0,
                proposer: self.me.node.0,
            };
            let admission = |shard: &ShardId| (*shard, Admission::begin(epoch));
            readmission.shards = self.shards.keys().map(admission).collect();
        }
        true
    }

    /// Asks voters for the next pages, as many at once as may be.
    fn ask_handovers(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        let mut asks = Vec::new();
        for (node, peer) in self.peers.iter().filter(|(_, peer)| peer.is_voting(now)) {
            let Some(readmission) = &self.membership.readmission else {
                return;
            };
            let open = peer.shared.iter().filter_map(|shard| {
                let admission = readmission.shards.get(shard)?;
                (!admission.has(*node)).then_some((shard, admission.awaits(*node, now)))
            });
            let (awaited, due): (Vec<_>, Vec<_>) = open.partition(|(_, awaited)| *awaited);
            let room = HANDOVERS_PER_PEER_MAX.saturating_sub(awaited.len());
            asks.extend(due.into_iter().take(room).map(|(shard, _)| (*node, *shard)));
        }
        let ballot = self.fresh_ballot(turn);
        for (node, shard) in asks {
            self.ask_handover(turn, node, shard, ballot);
        }
    }

    fn ask_handover(&mut self, turn: &mut Turn<'_>, node: NodeId, shard: ShardId, ballot: Ballot) {
        let readmission = self.membership.readmission.as_ref();
        let admission = readmission.and_then(|it| it.shards.get(&shard));
        let begins = admission.is_some_and(|it| it.from.is_empty());
        if begins && !self.drop_own_slots(turn, shard) {
            // There are more: it is asked when they are gone.
            return;
        }
        let own = |(origin, _): &(&Origin, _)| origin.node == self.me.node;
        let held = self.shards.get(&shard);
        let logs = held
            .into_iter()
            .flat_map(|held| held.logs.iter().filter(own));
        let logs = logs.map(|(origin, log)| Prefix {
            origin: *origin,
            seq: log.logged,
        });
        let logs = logs.collect();
        let admission = self
            .membership
            .readmission
            .as_mut()
            .and_then(|it| it.shards.get_mut(&shard));
        let Some(admission) = admission else {
            return;
        };
        let epoch = admission.epoch;
        let handing = admission.from.entry(node).or_default();
        handing.again_at = turn.now.monotonic + Duration::from_millis(HANDOVER_AGAIN_MS);
        let ask = Readmit {
            shard,
            epoch,
            ballot,
            after: handing.after.clone(),
            logs,
        };
        self.send(turn, node, Message::Readmit(ask));
    }

    /// What the store remembers of votes is not counted on, and may be of rows that the others have forgotten since. Whether all of it is
    /// gone.
    fn drop_own_slots(&mut self, turn: &mut Turn<'_>, shard: ShardId) -> bool {
        let Some((from, to)) = range_behind(shard, &Bytes::new()) else {
            return true;
        };
        let mut keys = Vec::new();
        let scanned = turn.scan(Family::Slot, (&from, &to), &mut |key, _| {
            keys.push(Bytes::copy_from_slice(key));
            match keys.len() < SLOTS_DROPPED_AT_ONCE {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        let all = keys.len() < SLOTS_DROPPED_AT_ONCE;
        if let Err(damage) = scanned {
            self.meet_damage(turn, damage);
        }
        for key in keys {
            turn.delete(Family::Slot, key);
        }
        self.strong.forget_accepted(shard);
        all
    }

    /// A voter hands over.
    pub(crate) fn on_handover(&mut self, turn: &mut Turn<'_>, from: NodeId, page: Handover) {
        let Handover {
            shard,
            epoch,
            after,
            slots,
            rest,
        } = page;
        if !self.expects_handover(turn, from, shard, (epoch, &after)) {
            return;
        }
        let mut last = after;
        for (key, record) in slots {
            if self.take_slot(turn, &key, &record).is_err() {
                // A newer format, or damage on the way: it is asked for again.
                turn.note(Note::DamageMet);
                return;
            }
            last = key;
        }
        let whole = rest.map(|rest| self.take_handover_rest(turn, from, shard, rest));
        let admission = self
            .membership
            .readmission
            .as_mut()
            .and_then(|it| it.shards.get_mut(&shard));
        if let Some(handing) = admission.and_then(|it| it.from.get_mut(&from)) {
            handing.after = last;
            handing.whole = whole == Some(true);
            // Where entries are missing they have to come first.
            handing.again_at = match whole {
                Some(false) => turn.now.monotonic + Duration::from_millis(HANDOVER_PAUSE_MS),
                _ => Duration::ZERO,
            };
        }
        self.ask_handovers(turn);
    }

    /// Whether a page is the next one of a peer. A peer in a newer epoch may have got there with votes that this node forgot, or
    /// for another one that is readmitted.
    fn expects_handover(
        &mut self,
        turn: &Turn<'_>,
        from: NodeId,
        shard: ShardId,
        (epoch, after): (ShardEpoch, &Bytes),
    ) -> bool {
        let Some(readmission) = &mut self.membership.readmission else {
            return false;
        };
        let lost_before = readmission.lost_before;
        let Some(admission) = readmission.shards.get_mut(&shard) else {
            return false;
        };
        if epoch > admission.epoch {
            admission.epoch = match epoch.n > lost_before.0 {
                true => epoch,
                false => ShardEpoch {
                    n: self.clock.tick(turn.now).0,
                    proposer: self.me.node.0,
                },
            };
            admission.from.clear();
            return false;
        }
        let handing = admission.from.get(&from);
        epoch == admission.epoch && handing.is_some_and(|it| !it.whole && it.after == *after)
    }

    /// Takes over what a voter promised or accepted of a row: of each the higher ballot counts.
    fn take_slot(&mut self, turn: &mut Turn<'_>, key: &Bytes, record: &Bytes) -> Decoded<()> {
        let forgets = self.rules.broken(Mutant::ReadmittedWithoutVotes);
        let Some((row, part)) = layout::slot_row(key).filter(|_| !forgets) else {
            return Ok(());
        };
        // A record that is damaged here is replaced.
        let mine = self
            .load_slot(turn, &row)
            .unwrap_or_else(|_| Slot::default());
        if part == layout::PROMISED {
            let promised = Ballot::from_record(record)?;
            if promised > mine.promised {
                self.store_promise(turn, &row, promised);
            }
            return Ok(());
        }
        let Accepted { ballot, value } = Accepted::from_record(record)?;
        if ballot > mine.accepted {
            self.store_accepted(turn, &row, ballot, &value);
            if let Ok(Some(known)) = self.record(turn, &row) {
                self.strong.note_chosen(&row, known.chosen);
            }
        }
        Ok(())
    }

    /// Takes over what a voter knows of this node beside votes; whether all entries that it names are here.
    fn take_handover_rest(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        shard: ShardId,
        rest: HandoverRest,
    ) -> bool {
        if let Some(mut watermarks) = self.shards.get(&shard).map(|held| held.watermarks) {
            watermarks.slots.raise(&rest.floor);
            self.keep_watermarks(turn, shard, watermarks);
        }
        if let Some(roster) = &rest.roster {
            self.learn_roster(turn, roster);
        }
        let set = rest.roster.as_ref().map(|it| it.set());
        let held = self.shards.get(&shard);
        // A voter that goes by the next set has told nothing of the one before: this node has to hear of its seal.
        let is_ahead = set
            .as_ref()
            .is_some_and(|set| held.is_some_and(|it| !it.goes_by(set)));
        let is_own = set.is_none() || (set.as_ref() == self.own_set(shard) && !is_ahead);
        for run in rest.tails.into_iter().filter(|_| is_own) {
            // A voter that has missed a roster may hold void entries. It is asked again.
            let theirs = rest.roster.as_ref().map(|it| it.continuation(run.origin));
            let same = theirs.is_none_or(|it| it == self.continuation(shard, run.origin));
            if same || self.rules.broken(Mutant::VoidHandedOver) {
                self.take_run(turn, shard, run, 0);
            }
        }
        if let Some((set, acceptor)) = set.zip(rest.acceptor) {
            self.join_acceptor(turn, set, &acceptor);
        }
        if let Some(readmission) = &mut self.membership.readmission {
            readmission.seen = readmission.seen.max(rest.seen);
            if let Some(admission) = readmission.shards.get_mut(&shard) {
                admission.safe = admission.safe.max(rest.safe);
                for log in &rest.logs {
                    let known = admission.logs.entry(log.origin).or_default();
                    *known = (*known).max(log.seq);
                }
            }
        }
        let here = |log: &Prefix| held_to(self, shard, log.origin) >= log.seq;
        let whole = rest.logs.iter().all(here) && rest.retired <= self.retired_in(shard);
        if !whole {
            self.pull(turn, from, shard, Purpose::Repair);
        }
        whole && !is_ahead
    }

    /// Whether every replica has handed over that did not lose data itself.
    fn all_handed_over(&self) -> bool {
        let mut peers = self.peers.iter();
        let one = self.rules.broken(Mutant::ReadmittedByOne);
        let (mut all, mut any) = (true, false);
        for (node, peer) in peers.by_ref().filter(|(_, peer)| !peer.shared.is_empty()) {
            let has = self.has_all_of(*node, peer);
            all &= has || peer.lost || self.is_outdated(*node);
            any |= has;
        }
        all || (one && any)
    }
}

/// This node votes again.
impl Replica {
    fn vote_again(&mut self, turn: &mut Turn<'_>) {
        self.find_own_logs(turn);
        // Entries that others had of them and that are not known to be committed are this node's to finish.
        if let Err(damage) = self.restore_uncommitted(turn.reader) {
            self.meet_damage(turn, damage);
            return;
        }
        let Some(readmission) = self.membership.readmission.take() else {
            return;
        };
        if !self.rules.broken(Mutant::ReadmittedInOldEpoch) {
            for (shard, admission) in &readmission.shards {
                self.adopt_epoch(turn, *shard, admission.epoch);
            }
        }
        // The sequence goes on above that of the lost store, wherever it had come to, as peers know since they were asked:
        // should the old disk come back, it is an old one.
        let epochs = readmission.shards.values().map(|it| it.epoch.n);
        let seen = readmission.seen.max(self.membership.seen_by_peers);
        let above = epochs.fold(seen, u64::max);
        self.store_sequence = self.store_sequence.max(above);
        self.membership.opened_sequence = self.store_sequence;
        self.membership.opened_sure = true;
        self.membership.refill = None;
        self.eventual.recent_mut().end_doubt();
        self.renew_origin(turn);
        self.membership.standing = Standing::Voting;
        self.store_all_seen(turn);
        self.store_readmitted(turn);
        turn.store(Family::Meta, layout::SURE.into(), &Sure::ALL);
        turn.note(Note::Readmitted);
        self.begin_logs_again(turn, &readmission);
        self.acknowledge_region(turn);
        self.tell_votes(turn);
        // A comparison may have brought one peer a row whose log entry only the lost store had: no log tells the others of it.
        if !self.rules.broken(Mutant::ReadmittedUncompared) {
            self.begin_sweep(turn.now.monotonic, true, true);
        }
    }

    /// Ends the own logs where anybody holds them, and begins new ones: with the region's other replicas, or alone.
    fn begin_logs_again(&mut self, turn: &mut Turn<'_>, readmission: &Readmission) {
        let me = self.me.node;
        self.refuse_oneself(turn);
        let shards = self.tally.examples().filter_map(|it| self.shards.get(&it));
        let sets = shards.flat_map(|held| held.placement.sets().filter(|it| it.nodes == [me]));
        let sets = sets.collect::<BTreeSet<_>>().into_iter();
        let sets: Vec<_> = sets.map(|it| (it.clone(), self.shards_of(it))).collect();
        let shards = sets.iter().flat_map(|(_, shards)| shards);
        let Some(from) = shards.map(|shard| readmission.safe(*shard)).min() else {
            return;
        };
        let to = self.clock.tick(turn.now);
        let gap = (!self.rules.broken(Mutant::LossUntold)).then_some(Gap { from, to });
        for (set, shards) in sets.iter().filter(|(_, shards)| !shards.is_empty()) {
            let mut logs = Vec::new();
            for shard in shards {
                let own = self
                    .shards
                    .get(shard)
                    .into_iter()
                    .flat_map(|held| &held.logs);
                let own = own.filter(|(origin, _)| origin.node == me);
                logs.extend(own.map(|(origin, log)| ((*shard, *origin), log.logged)));
                logs.extend(readmission.told_of(*shard));
            }
            let ends: Ends = longest(logs);
            let next = self.membership.rosters.known(set).after_loss(me, ends, gap);
            self.learn_roster(turn, &Arc::new(next));
        }
    }
}

impl Readmission {
    fn safe(&self, shard: ShardId) -> Hlc {
        self.shards.get(&shard).map_or(Hlc::ZERO, |it| it.safe)
    }

    /// The own logs of which others were told.
    fn told_of(&self, shard: ShardId) -> impl Iterator<Item = ((ShardId, Origin), Seq)> + '_ {
        let logs = self.shards.get(&shard).into_iter().flat_map(|it| &it.logs);
        logs.map(move |(origin, _)| ((shard, *origin), 0))
    }
}

/// Others ask.
impl Replica {
    /// A peer forgot its votes. Its epoch is adopted, so that none of them counts any more, and it gets those given here.
    pub(crate) fn on_readmit(&mut self, turn: &mut Turn<'_>, from: NodeId, ask: Readmit) {
        let shard = ask.shard;
        let shares = |held: &crate::replica::shard::Shard| held.holders().contains(from);
        if !self.votes() || !self.shards.get(&shard).is_some_and(shares) {
            return;
        }
        self.outdate_earlier_stores(turn, from, ask.epoch.n);
        let epoch = match self.rules.broken(Mutant::ReadmittedInOldEpoch) {
            true => ask.epoch,
            false => {
                self.adopt_epoch(turn, shard, ask.epoch);
                self.epoch_of(shard).unwrap_or_default()
            }
        };
        let mut page = Handover {
            shard,
            epoch,
            after: ask.after.clone(),
            slots: Vec::new(),
            rest: None,
        };
        if epoch == ask.epoch
            && let Err(damage) = self.fill_handover(turn, from, &ask, &mut page)
        {
            self.meet_damage(turn, damage);
            return;
        }
        self.send(turn, from, Message::Handover(page));
    }

    fn fill_handover(
        &mut self,
        turn: &mut Turn<'_>,
        to: NodeId,
        ask: &Readmit,
        page: &mut Handover,
    ) -> Result<(), Damaged> {
        let room = self.retention.page_bytes.min(HANDOVER_BYTES_MAX);
        let (slots, more) = read_page(turn, Family::Slot, ask.shard, &ask.after, room, false)?;
        let used = slots.iter().map(|(key, record)| key.len() + record.len());
        let used = used.sum();
        page.slots = slots;
        if more {
            return Ok(());
        }
        let set = self.set_shared_with(ask.shard, to);
        let (logs, tails) = self.logs_of(turn, to, ask, room.saturating_sub(used))?;
        let peer = self.peers.get(&to);
        page.rest = Some(HandoverRest {
            logs,
            tails,
            safe: self.closed_timestamp(ask.shard, to),
            seen: peer.map_or(0, |peer| peer.seen_before.max(peer.seen_sequence)),
            roster: set.as_ref().map(|it| self.membership.rosters.known(it)),
            acceptor: set.and_then(|it| self.promise_next_roster(turn, it, ask.ballot)),
            floor: self.watermark_of(ask.shard),
            retired: self.retired_in(ask.shard),
        });
        Ok(())
    }

    /// The set of a shard in which this node may have decided something together with another.
    fn set_shared_with(&self, shard: ShardId, node: NodeId) -> Option<ReplicaSet> {
        let (held, me) = (self.shards.get(&shard)?, self.me.node);
        let mut sets = [me, node].into_iter().filter_map(|it| held.set_of(it));
        sets.find(|it| it.has(me) && it.has(node) && held.goes_by(it))
            .cloned()
    }

    /// How far the logs of a node are held here, those it only told of included; and, for a node of this region, the entries that
    /// it lacks and that may not be committed: nobody else is asked for those.
    fn logs_of(
        &self,
        turn: &Turn<'_>,
        node: NodeId,
        ask: &Readmit,
        mut room: usize,
    ) -> Result<(Vec<Prefix>, Vec<Run>), Damaged> {
        let near = self.is_neighbour(ask.shard, node);
        let (mut logs, mut tails) = (BTreeMap::new(), Vec::new());
        let behind = self
            .peers
            .get(&node)
            .and_then(|peer| peer.behind.get(&ask.shard));
        let told: BTreeSet<Origin> = behind
            .into_iter()
            .flat_map(|it| it.stated.keys().copied())
            .collect();
        logs.extend(told.into_iter().map(|origin| (origin, 0)));
        let held = self
            .shards
            .get(&ask.shard)
            .into_iter()
            .flat_map(|held| &held.logs);
        for (origin, log) in held.filter(|(origin, _)| origin.node == node) {
            logs.insert(*origin, if near { log.logged } else { log.applied });
            let has = ask
                .logs
                .iter()
                .find(|it| it.origin == *origin)
                .map_or(0, |it| it.seq);
            if near && has >= log.applied && has < log.logged && room > 0 {
                let seqs = has + 1..=log.logged;
                tails.push(read_run(turn, ask.shard, *origin, seqs, &mut room)?);
            }
        }
        let prefix = |(origin, seq)| Prefix { origin, seq };
        Ok((logs.into_iter().map(prefix).collect(), tails))
    }
}
