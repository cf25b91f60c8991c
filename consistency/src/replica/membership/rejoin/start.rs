//! The startup check: a node votes only if it remembers every vote that it has ever cast.
//!
//! In this file, a *start* is one run of the node's process. Every vote and heartbeat carries the sender's store
//! sequence, and peers record the highest value that they have relied on. At startup, the node queries the peers that
//! it shares a shard with. A peer responds with that value, and *fences* the node's earlier starts: it ignores their
//! delayed messages from then on.
//!
//! - If a quorum responds and no peer has seen more than the store contains, the node votes.
//! - If a peer has seen more, the node has lost data and must recover first (`lost.rs`).
//! - A peer that was unreachable is queried when it returns, and can still reveal a loss.
//!
//! A peer that has lost its own data cannot confirm a store. Some shards have no quorum without that peer, for example
//! in a keyspace with two regions, so the two nodes would wait for each other. In that case, the quorum of a shard with
//! more regions confirms the store instead. This works because all shards share one store sequence.
//!
//! # Writes before the store is confirmed
//!
//! Until the peers respond, the node does not know where its logs end, and it must not reuse a log position. Writes
//! therefore wait. If the peers do not respond in time, the writes go to new logs under a new origin. That is only the
//! fallback, because every replica keeps the end of every log that it has ever seen.
//!
//! If the process stops before the store is confirmed, the next start checks the store as the first start found it
//! ([`VerifiedPrefix`]), regardless of later writes. Peers never learn the store sequences of those writes, so no vote
//! depends on them.
//!
//! # Start numbers
//!
//! The check needs a number that distinguishes any two starts, even two starts from the same copy of a data directory.
//! See [`next_start`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::{Clock, Hlc};
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::configuration::{Configuration, Placement};
use crate::effect::Note;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::limits::{REPLICA_SILENT_MS, START_ANSWERED_MS};
use crate::message::{Message, Seen};
use crate::mutants::{Mutant, Rules};
use crate::port::{Damaged, Family, Reader};
use crate::quorum::Voters;
use crate::request::{Level, Request};
use crate::topology::Topology;
use crate::version::ShardEpoch;

use crate::replica::internal_events::InternalEvent;
use crate::replica::membership::Membership;
use crate::replica::membership::reconfigure::moving::{
    MigrationState, moves_of, peers_of, placed_at,
};
use crate::replica::peer::Peer;
use crate::replica::pending::JobId;
use crate::replica::shard::{LogStates, Shard};
use crate::replica::step::Turn;
use crate::replica::stored::{read_meta, read_named};
use crate::replica::{LocalNode, Opened, Replica, Timer};

/// Whether this node may vote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It asks its peers what they saw of its earlier starts.
    Asking {
        /// Who answered that it saw nothing more.
        answered: BTreeSet<NodeId>,
    },
    /// It remembers every vote it gave.
    Voting,
    /// It lost data: eventual and session reads only, until it is readmitted.
    Lost,
}

impl Standing {
    pub(crate) fn opened(lost: bool, rules: Rules) -> Standing {
        match (lost, rules.broken(Mutant::IncarnationReused)) {
            (true, false) => Standing::Lost,
            (_, true) => Standing::Voting,
            (false, false) => Standing::Asking {
                answered: BTreeSet::new(),
            },
        }
    }

    /// The word used in status, metrics and docs.
    pub fn name(&self) -> &'static str {
        match self {
            Standing::Asking { .. } => "asking",
            Standing::Voting => "voting",
            Standing::Lost => "lost",
        }
    }
}

/// Up to where the store is known to have lost nothing; what lies behind was written before peers answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct VerifiedPrefix {
    /// Store sequences up to this.
    pub(crate) sequence: u64,
    /// Own entries with a clock up to this.
    pub(crate) newest: Hlc,
}

impl VerifiedPrefix {
    /// Peers answered, and the store goes on from there.
    pub(crate) const ALL: VerifiedPrefix = VerifiedPrefix {
        sequence: u64::MAX,
        newest: Hlc(u64::MAX),
    };
}

impl Encode for VerifiedPrefix {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.sequence);
        out.number(self.newest.0);
    }
    fn decode(input: &mut Decoder) -> Decoded<VerifiedPrefix> {
        Ok(VerifiedPrefix {
            sequence: input.number("sure sequence")?,
            newest: Hlc(input.number("sure clock")?),
        })
    }
}

/// Requests that wait for what peers say, and until when those do at the latest that may log something.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeferredRequests {
    pub(crate) jobs: BTreeSet<JobId>,
    pub(crate) until: Duration,
}

/// What a store says at open.
pub(crate) struct StoredState {
    pub(crate) clock: Hlc,
    /// The time that a majority had shown when that was reserved.
    pub(crate) agreed: Hlc,
    /// The clock of the newest own entry, in whatever shard.
    pub(crate) newest: Hlc,
    pub(crate) sequence: u64,
    pub(crate) sure: VerifiedPrefix,
    pub(crate) lost: bool,
    /// Of which incarnation the store was when it was readmitted.
    pub(crate) readmitted: Option<u64>,
    pub(crate) shards: BTreeMap<ShardId, Shard>,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    pub(crate) moving: MigrationState,
}

impl StoredState {
    /// Whether data was lost since this node was readmitted: whoever opened the store remembers that some was, not what
    /// became of it.
    pub(crate) fn lost_since(&self, opened: Opened) -> bool {
        let readmitted = self.readmitted == Some(opened.incarnation.into());
        self.lost || (opened.lost && !readmitted)
    }

    /// The clock goes on where it had reserved time, whatever the machine's says.
    pub(crate) fn resumed_clock(&self, rules: Rules) -> Clock {
        Clock::resume(match rules.broken(Mutant::ClockNotReserved) {
            true => Hlc::ZERO,
            false => self.clock,
        })
    }

    pub(crate) fn load(
        me: &LocalNode,
        topology: &Topology,
        configuration: Option<&Arc<Configuration>>,
        reader: &dyn Reader,
    ) -> Result<StoredState, Damaged> {
        let moves = moves_of(configuration);
        let moving = MigrationState::load(reader)?;
        let placed = placed_at(me.node, topology, moves).into_iter();
        let placed = placed.filter(|(shard, _)| !moving.is_deleting(*shard));
        let mut shards: BTreeMap<_, _> =
            placed.map(|(shard, it)| (shard, Shard::new(it))).collect();
        let peer = |(node, region)| {
            let shared = shards
                .iter()
                .filter(|(_, held)| held.holders().contains(node));
            (
                node,
                Peer::new(region, shared.map(|(shard, _)| *shard).collect()),
            )
        };
        let mut peers: BTreeMap<_, _> = peers_of(me.node, topology, moves)
            .into_iter()
            .map(peer)
            .collect();
        let mut newest = Hlc::ZERO;
        read_named::<LogStates>(reader, layout::LOGS, |key, states| {
            let Some((first, origin)) = layout::log_states_of(key) else {
                return;
            };
            for (index, state) in states.0 {
                if let Some(held) = shards.get_mut(&ShardId { index, ..first }) {
                    if origin.node == me.node {
                        newest = newest.max(state.hlc);
                    }
                    held.logs.insert(origin, state);
                }
            }
        })?;
        read_named::<ShardEpoch>(reader, layout::EPOCH, |key, epoch| {
            if let Some(held) = layout::epoch_of(key).and_then(|s| shards.get_mut(&s)) {
                held.epoch = epoch;
            }
        })?;
        read_named::<Seen>(reader, layout::SEEN, |key, seen| {
            if let Some(peer) = layout::seen_of(key).and_then(|n| peers.get_mut(&n)) {
                peer.fence = seen.fence;
                peer.start = seen.start;
                peer.seen_before = seen.before;
                peer.seen_sequence = seen.sequence;
            }
        })?;
        Ok(StoredState {
            clock: read_meta(reader, layout::CLOCK)?.unwrap_or(Hlc::ZERO),
            agreed: read_meta(reader, layout::AGREED)?.unwrap_or(Hlc::ZERO),
            newest,
            sequence: read_meta(reader, layout::SEQUENCE)?.unwrap_or(0),
            sure: read_meta(reader, layout::SURE)?.unwrap_or(VerifiedPrefix::ALL),
            lost: reader.get(Family::Meta, layout::LOST)?.is_some(),
            readmitted: read_meta(reader, layout::READMITTED)?,
            shards,
            peers,
            moving,
        })
    }
}

/// How far beyond the clock a start number may lie, nanoseconds: 16 ms, less than any start takes.
const START_STEP_MAX: u64 = 1 << 24;

/// The number of a start after `previous` (0 if none is known), at the time `wall` since 1970 as the machine
/// believes it, with a fresh `random` number of the full range.
///
/// It is higher than `previous`, and no other start of the node has it: not one that began on the same copy
/// of the data directory, because the clock went on; should the clock stand still or be set back, the random
/// part differs. Were it the same, peers would take what they saw of the one for the other's, and its loss
/// would not be noticed.
pub fn next_start(previous: u64, wall: Duration, random: u64) -> u64 {
    let clock = u64::try_from(wall.as_nanos()).unwrap_or(u64::MAX);
    let step = 1 + random % START_STEP_MAX;
    previous.max(clock).saturating_add(step)
}

impl Membership {
    /// This node lost data, or can not be sure that it did not: it votes no more.
    pub(crate) fn lose_vote(&mut self, turn: &mut Turn<'_>) {
        if self.standing != Standing::Lost {
            self.standing = Standing::Lost;
            self.store_loss(turn);
            turn.emit(InternalEvent::VoteLost);
        }
    }

    /// Writes down that nothing counts which this store has promised or done.
    fn store_loss(&mut self, turn: &mut Turn<'_>) {
        debug_assert!(
            self.standing == Standing::Lost,
            "a node stops voting before it discards its votes"
        );
        turn.note(Note::DataLost);
        turn.store(Family::Meta, layout::LOST.into(), &1u64);
        self.deciding.forget_votes(turn);
        self.moving.keep_done(turn, 0);
    }
}

impl Replica {
    /// The first event of a start.
    pub(crate) fn on_started(&mut self, turn: &mut Turn<'_>) {
        self.eventual.recent_mut().begin_start(turn.now);
        if self.is_lost() {
            self.membership.store_loss(turn);
            self.lose_data(turn);
        }
        if matches!(self.membership.standing, Standing::Asking { .. }) {
            self.membership.held_back.until =
                turn.now.monotonic + Duration::from_millis(START_ANSWERED_MS);
            self.set_timer(self.membership.held_back.until, Timer::Answered);
            let sure = VerifiedPrefix {
                sequence: self.sure_sequence(),
                newest: self.membership.opened_newest,
            };
            turn.store(Family::Meta, layout::SURE.to_vec().into(), &sure);
        }
        self.tell_dispensable(turn);
        self.vote_if_vouched_for(turn);
        self.schedule_heartbeats(turn);
        self.schedule_maintenance(turn);
        self.schedule_collection(turn.now.monotonic);
        self.set_timer(turn.now.monotonic, Timer::Slots(Bytes::new()));
        self.begin_looking(turn);
        self.begin_stage(turn);
    }

    /// The store sequence up to which peers have to remember this store. The first write makes a store one
    /// that is not empty, which they have to remember in any case.
    fn sure_sequence(&self) -> u64 {
        self.membership.opened_sequence.max(1)
    }

    /// The store sequence that a message carries: what was written before peers answered is none of theirs.
    pub(crate) fn told_sequence(&self, turn: &Turn<'_>) -> u64 {
        let now = self.store_sequence + u64::from(turn.has_written());
        match self.membership.standing {
            Standing::Asking { .. } => now.min(self.sure_sequence()),
            Standing::Voting | Standing::Lost => now,
        }
    }

    /// A peer begins a new store: whatever store it had before is an old one from now on, however much it holds. Nothing of
    /// earlier starts is taken any more. Durably, both.
    pub(crate) fn outdate_earlier_stores(
        &mut self,
        turn: &mut Turn<'_>,
        of: NodeId,
        sequence: u64,
    ) {
        if let Some(peer) = self.peers.get_mut(&of) {
            let known = (peer.fence, peer.seen_sequence);
            peer.fence = peer.start;
            peer.seen_sequence = peer.seen_sequence.max(sequence);
            if known != (peer.fence, peer.seen_sequence) {
                self.store_seen(turn, of);
            }
        }
    }

    /// Nothing that a peer said in an earlier start is taken any more, durably.
    pub(crate) fn fence_earlier_starts(&mut self, turn: &mut Turn<'_>, of: NodeId) {
        if let Some(peer) = self.peers.get_mut(&of).filter(|it| it.fence < it.start) {
            peer.fence = peer.start;
            self.store_seen(turn, of);
        }
    }

    /// A peer started: tells what was seen of it, and fences its earlier starts, durably.
    pub(crate) fn on_start_ask(&mut self, turn: &mut Turn<'_>, from: NodeId) {
        self.fence_earlier_starts(turn, from);
        let Some(peer) = self.peers.get(&from) else {
            return;
        };
        let (seen, seen_start) = (peer.seen_before, peer.start);
        let lost = self.is_lost();
        self.send(
            turn,
            from,
            Message::StartAnswer {
                seen,
                seen_start,
                lost,
            },
        );
        // It may have put a version off for this answer.
        self.tell_configuration(turn, from);
    }

    /// Whether a peer is asked what it saw of earlier starts. A quorum lets this node vote, but one that was away may know better.
    pub(crate) fn awaits_start_answer(&self, node: NodeId) -> bool {
        match self.membership.standing {
            Standing::Asking { .. } => true,
            Standing::Voting => {
                self.peers.get(&node).is_some_and(|it| !it.has_answered)
                    && !self.is_outdated(node)
                    && !self.rules.broken(Mutant::LateWitnessUnasked)
            }
            Standing::Lost => false,
        }
    }

    /// Asks a peer what it saw of earlier starts.
    pub(crate) fn ask_about_start(&mut self, turn: &mut Turn<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.asked_at = turn.now.monotonic;
            self.send(turn, node, Message::StartAsk);
        }
    }

    /// The question is repeated when a heartbeat is due. None ever is for a peer that is sent heartbeats in answer all the time.
    pub(crate) fn ask_overdue(&mut self, turn: &mut Turn<'_>) {
        let (now, patience) = (turn.now.monotonic, Duration::from_millis(REPLICA_SILENT_MS));
        let peers = self.peers.iter();
        let overdue = peers.filter(|(_, it)| it.up && now >= it.asked_at + patience);
        for node in overdue.map(|it| *it.0).collect::<Vec<_>>() {
            if self.awaits_start_answer(node) {
                self.ask_about_start(turn, node);
            }
        }
    }

    /// A peer tells what it saw of this node.
    pub(crate) fn on_start_answer(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        seen: u64,
        seen_start: u64,
        lost: bool,
    ) {
        if self.rules.broken(Mutant::IncarnationReused) {
            return;
        }
        self.membership.seen_by_peers = self.membership.seen_by_peers.max(seen);
        if seen > self.membership.opened_sequence || seen_start > self.me.start {
            self.lose_data(turn);
            if seen_start > self.me.start {
                // Peers drop what a start says that is older than one they know. Not durable: the next
                // start learns the same again.
                self.me.start = seen_start.saturating_add(1 + self.random.next() % START_STEP_MAX);
            }
            return;
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.has_answered |= seen_start == self.me.start;
        }
        // An answer to an earlier start does not know what that start voted since. An answer to this one
        // names it: the question brought its number along.
        if let Standing::Asking { answered } = &mut self.membership.standing
            && seen_start == self.me.start
        {
            if !lost || self.rules.broken(Mutant::LostPeerVouches) {
                answered.insert(from);
                self.acknowledge_region(turn);
            } else if let Some(peer) = self.peers.get_mut(&from) {
                peer.answered_lost = true;
            }
            self.vote_if_vouched_for(turn);
        }
    }

    /// Until when a request waits, if it does: one that may log something for what peers saw of earlier starts, a write also for
    /// its time.
    pub(crate) fn held_until(&self, now: Duration, request: &Request) -> Option<Duration> {
        let in_doubt = matches!(self.membership.standing, Standing::Asking { .. })
            && self.logs.fresh_origin().is_none()
            && !self.rules.broken(Mutant::LogResumedInDoubt);
        let logs = match request.level {
            Level::Strong => self.quorum_reachable(now, request.command.shard()),
            Level::Eventual | Level::Session => !request.command.is_read(),
        };
        let answered = in_doubt && now < self.membership.held_back.until && logs;
        let early = self.early_until(now);
        let early = early.filter(|_| !request.command.is_read());
        early.max(answered.then_some(self.membership.held_back.until))
    }

    pub(crate) fn serve_held_back(&mut self, turn: &mut Turn<'_>) {
        for id in std::mem::take(&mut self.membership.held_back.jobs) {
            turn.emit(InternalEvent::Ready(id));
        }
    }

    /// Votes from now on, if a quorum of every shard answered, or all that is left of one.
    pub(crate) fn vote_if_vouched_for(&mut self, turn: &mut Turn<'_>) {
        let Standing::Asking { answered } = &self.membership.standing else {
            return;
        };
        let me = self.me.node;
        let sure = |n| n == me || answered.contains(&n);
        let has_told = |n| sure(n) || self.peers.get(&n).is_some_and(|it| it.answered_lost);
        let is_vouched_for = |voters: &Voters| {
            let mut wider = self
                .all_voters()
                .filter(|it| it.regions().len() > voters.regions().len());
            // An empty store has nothing to be vouched for: then all that the shard held is gone, unless the shard is only on its way here.
            (self.membership.opened_sequence > 1 || !voters.contains(me))
                && voters.nodes().all(has_told)
                && wider.any(|it| it.reached(sure))
                && !self.rules.broken(Mutant::LostPeerAwaited)
        };
        if !self
            .all_voters()
            .all(|voters| voters.reached(sure) || is_vouched_for(voters))
        {
            return;
        }
        // Who is a quorum alone has told nobody of its writes but read-only replicas. It waits for them as long as writes do.
        let is_unheard = |it: &Placement| {
            it.servers().reached(|n| n == me) && !it.readers().nodes().all(has_told)
        };
        let placement = |shard| Some(&*self.shards.get(&shard)?.placement);
        let lacks_answers = self.tally.examples().filter_map(placement).any(is_unheard)
            && !self.rules.broken(Mutant::SoleVoterUnasked);
        if lacks_answers && turn.now.monotonic < self.membership.held_back.until {
            return;
        }
        debug_assert!(
            self.membership.loss.is_none(),
            "the startup check cannot end a recovery"
        );
        if !self.membership.opened_sure || lacks_answers {
            // Had this store, or the start before, lost the end of its log, peers could not tell.
            self.open_origin(turn);
        }
        // It may have taken entries out of a log, or vouch for a writer, and peers believe that only of who votes.
        self.state_all_again();
        self.membership.standing = Standing::Voting;
        self.set_timer(turn.now.monotonic, Timer::Answered);
        turn.store(
            Family::Meta,
            layout::SURE.to_vec().into(),
            &VerifiedPrefix::ALL,
        );
        turn.note(Note::VotesAgain);
        self.commit_what_waited(turn);
        self.tell_votes(turn);
    }

    /// Lets the peers know at once that this node votes, so that nobody is refused a quorum for a second.
    pub(crate) fn tell_votes(&mut self, turn: &mut Turn<'_>) {
        let up: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, p)| p.up)
            .map(|(n, _)| *n)
            .collect();
        for node in up {
            self.send_heartbeat(turn, node);
        }
        self.schedule_heartbeats(turn);
    }

    /// Writes down that what was lost does not matter any more.
    pub(crate) fn store_readmitted(&self, turn: &mut Turn<'_>) {
        let incarnation = u64::from(self.me.incarnation);
        turn.delete(Family::Meta, layout::LOST.into());
        turn.delete(Family::Meta, layout::REMEMBERS.into());
        turn.store(Family::Meta, layout::READMITTED.into(), &incarnation);
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(VerifiedPrefix);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::peer::first_number;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn start_numbers_follow_the_clock_and_rise_when_it_does_not() {
        let clock = Duration::from_secs(100);
        for random in [0, 1, START_STEP_MAX - 1, u64::MAX] {
            let first = next_start(0, clock, random);
            assert!(first > 100 * SECOND && first < 101 * SECOND);
            for wall in [clock, Duration::ZERO] {
                let second = next_start(first, wall, random);
                assert!(second > first && second < 102 * SECOND);
            }
            assert!(next_start(first, 2 * clock, random) > 200 * SECOND);
        }
    }

    #[test]
    fn two_starts_on_one_copy_have_different_numbers() {
        let (copy, clock) = (50 * SECOND, Duration::from_secs(100));
        let first = next_start(copy, clock, 7);
        assert!(next_start(copy, clock + Duration::from_secs(1), 7) > first);
        // The clock stands still, or was set back.
        assert_ne!(next_start(copy, clock, 8), first);
        let behind = Duration::from_secs(1);
        assert_ne!(next_start(copy, behind, 7), next_start(copy, behind, 8));
    }

    #[test]
    fn what_an_earlier_start_sent_is_not_echoed_to_this_one() {
        // Later starts may number lower: only some bits of a start's number are in those of its heartbeats.
        let (earlier, now) = (first_number(9), first_number(5));
        let mut peer = Peer::new(crate::key::RegionId(1), Vec::new());
        peer.sent_ping(now + 1, None, Duration::ZERO);
        let echo = |peer: &mut Peer, ping| peer.take_echo(ping, Duration::ZERO, Duration::ZERO);
        assert_eq!(echo(&mut peer, earlier + 1), None);
        assert_eq!(peer.echoed, 0);
        assert_eq!(echo(&mut peer, now + 1), Some(Duration::ZERO));
        assert_eq!(peer.echoed, now + 1);
    }
}
