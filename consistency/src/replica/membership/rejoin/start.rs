//! The startup check: a node votes only if it remembers every vote that it has ever cast.
//!
//! In this file, a *start* is one run of the node's process. A *vote* is a Paxos promise or acceptance. Every vote and heartbeat carries
//! the sender's *store sequence*, a counter that increases as the node writes, and peers record the highest value that they have relied on.
//! At startup, the node queries the peers that it shares a shard with. A peer responds with that value, and *fences* the node's earlier
//! starts: it ignores their delayed messages from then on.
//!
//! - If a quorum responds and no peer has seen more than the store contains, the store is *confirmed* and the node votes.
//! - If a peer has seen more, the node has lost data. It must recover (`lost.rs`) before it is *readmitted* to voting.
//! - A peer that was unreachable is queried when it returns, and can still reveal a loss.
//! - If only some shards have a quorum of responses, the node serves those shards (`partial.rs`).
//!
//! A peer that has lost its own data cannot confirm a store. Some shards have no quorum without that peer, for example
//! in a keyspace with two regions, so the two nodes would wait for each other. In that case, a quorum with more regions
//! confirms the store instead: that of another shard, or of the whole cluster. This works because all shards share one store sequence.
//!
//! # Writes before the store is confirmed
//!
//! Until the peers respond, the node does not know where its logs end, and it must not reuse a log position. Writes therefore wait. If the
//! peers do not respond in time, the writes go to new logs under a new writer ID (an *origin*). New logs are only the fallback, because
//! every replica keeps the end of every log that it has ever seen.
//!
//! If the process stops before the store is confirmed, the next start checks the state that the store had at the first
//! unconfirmed start ([`VerifiedPrefix`]), and ignores later writes. Only the peers that have confirmed the store learn the
//! store sequences of those writes.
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
use crate::key::{NodeId, Row, ShardId};
use crate::layout;
use crate::limits::{REPLICA_SILENT_MS, START_ANSWERED_MS};
use crate::message::{Message, Seen};
use crate::mutants::{Mutant, Rules};
use crate::port::{Damaged, Family, Reader};
use crate::quorum::Voters;
use crate::request::{Level, Request};
use crate::task::TaskKind;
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
use crate::replica::step::Step;
use crate::replica::stored::{read_meta, read_named};
use crate::replica::{LocalNode, Opened, Replica, Timer};

/// Whether this node may vote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Standing {
    /// The node is querying its peers for the store sequences that they saw in its earlier starts.
    Asking {
        /// The peers that have confirmed the store.
        answered: BTreeSet<NodeId>,
    },
    /// The node remembers all its votes.
    Voting,
    /// The node has lost data. It serves only eventual and session reads until it is readmitted.
    Lost,
}

impl Standing {
    pub(crate) fn opened(lost: bool, rules: Rules) -> Standing {
        if rules.broken(Mutant::IncarnationReused) {
            return Standing::Voting;
        }
        if lost {
            return Standing::Lost;
        }
        Standing::Asking {
            answered: BTreeSet::new(),
        }
    }

    /// The name of the state in status output, metrics and documentation.
    pub fn name(&self) -> &'static str {
        match self {
            Standing::Asking { .. } => "asking",
            Standing::Voting => "voting",
            Standing::Lost => "lost",
        }
    }
}

/// The part of the store that is known to be complete. Anything later was written before peers confirmed the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct VerifiedPrefix {
    /// The highest verified store sequence.
    pub(crate) sequence: u64,
    /// The timestamp of this node's newest verified entry.
    pub(crate) newest: Hlc,
}

impl VerifiedPrefix {
    /// The value for a store that peers have confirmed, including its future writes.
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

/// The requests that wait for the startup check. Requests that may append to a log stop waiting at the deadline `until`.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeferredRequests {
    pub(crate) jobs: BTreeSet<JobId>,
    pub(crate) until: Duration,
}

/// The state that is loaded when a store is opened.
pub(crate) struct StoredState {
    pub(crate) clock: Hlc,
    /// The *agreed time*, the latest time that the clocks of a majority of regions had shown, at the moment when `clock` was stored.
    pub(crate) agreed: Hlc,
    pub(crate) wall_lead_ms: u64,
    pub(crate) schedule_ms: (u64, u64),
    pub(crate) raised_start: u64,
    /// The timestamp of this node's newest entry in any shard.
    pub(crate) newest: Hlc,
    pub(crate) sequence: u64,
    pub(crate) sure: VerifiedPrefix,
    pub(crate) lost: bool,
    /// The store's *incarnation*, the random number that identifies it, at the time of its readmission.
    pub(crate) readmitted: Option<u64>,
    pub(crate) shards: BTreeMap<ShardId, Shard>,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    pub(crate) moving: MigrationState,
}

impl StoredState {
    /// Whether data was lost since this node's last readmission. The caller that opened the store knows only that a loss occurred, not
    /// whether the node has recovered from it.
    pub(crate) fn lost_since(&self, opened: Opened) -> bool {
        let readmitted = self.readmitted == Some(opened.incarnation.into());
        self.lost || (opened.lost && !readmitted)
    }

    /// Resumes the clock from the upper bound that the previous start stored, regardless of the machine's clock.
    pub(crate) fn resumed_clock(&self, rules: Rules) -> Clock {
        if rules.broken(Mutant::ClockNotReserved) {
            return Clock::resume(Hlc::ZERO);
        }
        Clock::resume(self.clock)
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
            wall_lead_ms: read_meta(reader, layout::WALL_LEAD)?.unwrap_or(0),
            schedule_ms: read_meta(reader, layout::JUMP)?.unwrap_or_default(),
            raised_start: read_meta(reader, layout::RAISED_START)?.unwrap_or(0),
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

/// The maximum random offset of a start number, in nanoseconds. It is 16 ms, which is less than any startup takes.
const START_STEP_MAX: u64 = 1 << 24;

/// Returns the start number that follows `previous`, which is 0 if unknown. `wall` is the machine's time since 1970, and `random` is a
/// fresh random number from the full range.
///
/// The result is higher than `previous`, and differs from the number of every other start of the node. Two starts from the same copy of a
/// data directory differ because the clock has advanced, or in the random part if the clock stopped or was set back. With equal numbers,
/// peers would confuse the two starts and fail to detect data loss.
pub fn next_start(previous: u64, wall: Duration, random: u64) -> u64 {
    let clock = u64::try_from(wall.as_nanos()).unwrap_or(u64::MAX);
    let step = 1 + random % START_STEP_MAX;
    previous.max(clock).saturating_add(step)
}

impl Membership {
    /// Stops voting, because this node has lost data or cannot rule that out.
    pub(crate) fn lose_vote(&mut self, step: &mut Step<'_>) {
        if self.standing != Standing::Lost {
            self.standing = Standing::Lost;
            self.store_loss(step);
            step.emit(InternalEvent::VoteLost);
        }
    }

    /// Durably records the loss, which invalidates this store's promises and its record of completed rebalancing stages.
    fn store_loss(&mut self, step: &mut Step<'_>) {
        debug_assert!(
            self.standing == Standing::Lost,
            "a node stops voting before it discards its votes"
        );
        step.note(Note::DataLost);
        step.store(Family::Meta, layout::LOST.into(), &1u64);
        self.deciding.forget_votes(step);
        self.moving.store_completed_stage(step, 0);
    }
}

impl Replica {
    /// Handles the first event after startup.
    pub(crate) fn on_started(&mut self, step: &mut Step<'_>) {
        self.eventual.recent_mut().begin_start(step.now);
        if self.membership.raised_start >= self.me.start {
            self.raise_start(step, self.membership.raised_start);
        }
        if self.is_lost() {
            self.membership.store_loss(step);
            self.lose_data(step);
        }
        if matches!(self.membership.standing, Standing::Asking { .. }) {
            self.membership.held_back.until =
                step.now.monotonic + Duration::from_millis(START_ANSWERED_MS);
            self.set_timer(self.membership.held_back.until, Timer::Answered);
            let sure = VerifiedPrefix {
                sequence: self.sequence_to_remember(),
                newest: self.membership.opened_newest,
            };
            step.store(Family::Meta, layout::SURE.to_vec().into(), &sure);
            self.membership.partial.store(step);
        }
        self.emit_all_dispensable(step);
        self.vote_if_vouched_for(step);
        self.schedule_heartbeats(step);
        self.schedule_maintenance(step);
        self.schedule_collection(step.now.monotonic);
        self.set_timer(
            step.now.monotonic,
            Timer::Task(TaskKind::Slots(Bytes::new())),
        );
        self.start_seal_checks(step);
        self.begin_stage(step);
    }

    /// The store sequence that peers must remember for this store until they have confirmed it. It is at least 1, so that peers can detect
    /// it if the node later restarts with an empty store.
    fn sequence_to_remember(&self) -> u64 {
        self.membership.opened_sequence.max(1)
    }

    /// The store sequence, including the writes of this step.
    pub(crate) fn current_sequence(&self, step: &Step<'_>) -> u64 {
        self.store_sequence + u64::from(step.has_written())
    }

    /// The store sequence to put in a message for any peer. It excludes writes made while peers have not confirmed the store.
    pub(crate) fn reported_sequence(&self, step: &Step<'_>) -> u64 {
        let now = self.current_sequence(step);
        match self.membership.standing {
            Standing::Asking { .. } => now.min(self.sequence_to_remember()),
            Standing::Voting | Standing::Lost => now,
        }
    }

    /// Handles a peer that has replaced its store. Durably marks all of the peer's previous stores as outdated, whatever their store
    /// sequence, and fences its earlier starts.
    pub(crate) fn outdate_earlier_stores(
        &mut self,
        step: &mut Step<'_>,
        of: NodeId,
        sequence: u64,
    ) {
        if let Some(peer) = self.peers.get_mut(&of) {
            let known = (peer.fence, peer.seen_sequence);
            peer.fence = peer.start;
            peer.seen_sequence = peer.seen_sequence.max(sequence);
            if known != (peer.fence, peer.seen_sequence) {
                self.store_seen(step, of);
            }
        }
    }

    /// Durably records that messages from a peer's earlier starts must be ignored.
    pub(crate) fn fence_earlier_starts(&mut self, step: &mut Step<'_>, of: NodeId) {
        if let Some(peer) = self.peers.get_mut(&of).filter(|it| it.fence < it.start) {
            peer.fence = peer.start;
            self.store_seen(step, of);
        }
    }

    /// Handles a peer's startup check: durably fences its earlier starts, and replies with the highest store sequence seen from them.
    pub(crate) fn on_start_ask(&mut self, step: &mut Step<'_>, from: NodeId) {
        self.fence_earlier_starts(step, from);
        let Some(peer) = self.peers.get(&from) else {
            return;
        };
        let (seen, seen_start) = (peer.seen_before, peer.start);
        let lost = self.is_lost();
        self.send(
            step,
            from,
            Message::StartAnswer {
                seen,
                seen_start,
                lost,
            },
        );
        // Send the configuration too. A node ignores a configuration version with new keyspaces until the sender has answered its startup
        // check (`reconfigure/configured.rs`).
        self.send_configuration(step, from);
    }

    /// Whether this node still needs a peer's response to its startup check. A quorum lets the node vote, but a peer that was unreachable
    /// may still reveal a loss.
    pub(crate) fn awaits_start_answer(&self, node: NodeId) -> bool {
        match self.membership.standing {
            Standing::Asking { .. } => true,
            Standing::Voting => {
                self.peers.get(&node).is_some_and(|it| !it.has_answered) && !self.is_outdated(node)
            }
            Standing::Lost => false,
        }
    }

    /// Sends the startup check to a peer.
    pub(crate) fn send_startup_check(&mut self, step: &mut Step<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.start_check_sent_at = step.now.monotonic;
            self.send(step, node, Message::StartAsk);
        }
    }

    /// Repeats overdue startup checks. A check is normally repeated when the peer's next scheduled heartbeat is due. However, each
    /// heartbeat that this node sends as a reply postpones the scheduled one, so constant replies would prevent the repetition.
    pub(crate) fn repeat_startup_checks(&mut self, step: &mut Step<'_>) {
        let (now, patience) = (step.now.monotonic, Duration::from_millis(REPLICA_SILENT_MS));
        let peers = self.peers.iter();
        let overdue = peers.filter(|(_, it)| it.up && now >= it.start_check_sent_at + patience);
        for node in overdue.map(|it| *it.0).collect::<Vec<_>>() {
            if self.awaits_start_answer(node) || self.may_be_fenced_by(node) {
                self.send_startup_check(step, node);
            }
        }
    }

    /// Whether a peer may be dropping the messages of this lost node, because it knows a higher start number of the lost store.
    fn may_be_fenced_by(&self, node: NodeId) -> bool {
        let peer = self.peers.get(&node);
        self.is_lost() && peer.is_some_and(|it| !it.has_reported_start && it.last_ping.is_some())
    }

    /// Handles a peer's response to the startup check.
    pub(crate) fn on_start_answer(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        seen: u64,
        seen_start: u64,
        lost: bool,
    ) {
        if self.rules.broken(Mutant::IncarnationReused) {
            return;
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.has_reported_start = true;
        }
        self.membership.seen_by_peers = self.membership.seen_by_peers.max(seen);
        self.check_last_writes(step, seen);
        if seen > self.verified_sequence(from) || seen_start > self.me.start {
            self.lose_data(step);
            if seen_start > self.me.start {
                self.raise_start(step, seen_start);
            }
            return;
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.has_answered |= seen_start == self.me.start;
        }
        // Count only responses that contain the current start number. A response to an earlier start does not cover the votes that the node
        // cast after that response.
        if let Standing::Asking { answered } = &mut self.membership.standing
            && seen_start == self.me.start
        {
            if !lost {
                answered.insert(from);
                self.note_confirmation(from, seen);
                self.acknowledge_region(step);
            } else if let Some(peer) = self.peers.get_mut(&from) {
                peer.answered_lost = true;
            }
            self.vote_if_vouched_for(step);
            self.confirm_partly(step);
        }
    }

    /// Raises this start's number, because peers drop messages from a start that is older than one they know. That start may have had a
    /// clock far in the future, so the number is stored. Otherwise every start until then would look like a data loss.
    fn raise_start(&mut self, step: &mut Step<'_>, above: u64) {
        self.me.start = next_start(above, Duration::ZERO, self.random.next());
        step.store(Family::Meta, layout::RAISED_START.into(), &self.me.start);
    }

    /// The time until which a request must wait, if any. A request that may append to a log waits for the startup check. A write also waits
    /// until this node's clock can give it a timestamp that peers accept. The read of a transaction's record waits while the clock stands
    /// still, because its reply gives the transaction's start time.
    pub(crate) fn held_until(&self, now: Duration, request: &Request) -> Option<Duration> {
        let in_doubt = matches!(self.membership.standing, Standing::Asking { .. })
            && self.logs.fresh_origin().is_none();
        let logs = match request.level {
            Level::Strong => self.quorum_reachable(now, request.command.shard()),
            Level::Eventual | Level::Session => !request.command.is_read(),
        };
        let answered = in_doubt && now < self.membership.held_back.until && logs;
        let needs_start_time =
            self.time.is_unsure(now) && request.command.row().is_some_and(Row::is_internal);
        let early = self.early_until(now);
        let early = early.filter(|_| needs_start_time || !request.command.is_read());
        early.max(answered.then_some(self.membership.held_back.until))
    }

    /// Whether the startup check has had no result in time, and the store has the data of an earlier start.
    pub(crate) fn uses_unconfirmed_store(&self, now: Duration) -> bool {
        matches!(self.membership.standing, Standing::Asking { .. })
            && now >= self.membership.held_back.until
            && self.membership.opened_sequence > 1
    }

    pub(crate) fn serve_held_back(&mut self, step: &mut Step<'_>) {
        for id in std::mem::take(&mut self.membership.held_back.jobs) {
            step.emit(InternalEvent::Ready(id));
        }
    }

    /// Starts voting once the store is confirmed for every shard. A shard needs one of the following:
    ///
    /// - A quorum of its voters has confirmed the store.
    /// - All of its voters have responded, and a *wider* quorum has confirmed the store: that of a shard with more regions, or of
    ///   the whole cluster.
    pub(crate) fn vote_if_vouched_for(&mut self, step: &mut Step<'_>) {
        let Standing::Asking { answered } = &self.membership.standing else {
            return;
        };
        let me = self.me.node;
        let sure = |n| n == me || answered.contains(&n);
        let has_told = |n| sure(n) || self.peers.get(&n).is_some_and(|it| it.answered_lost);
        let deciders = self.deciders();
        let is_vouched_for = |voters: &Voters| {
            let mut wider = (self.all_voters().chain([&deciders]))
                .filter(|it| it.regions().len() > voters.regions().len());
            // A wider quorum must not confirm an empty store on a voter of the shard, because the shard's data may be gone. An empty store
            // is expected on a node that is not a voter yet, because the shard is only moving to it.
            (self.membership.opened_sequence > 1 || !voters.contains(me))
                && voters.nodes().all(has_told)
                && wider.any(|it| it.reached(sure))
        };
        if !self
            .all_voters()
            .all(|voters| voters.reached(sure) || is_vouched_for(voters))
            || !self.region_confirms_store(|it| it.reached(sure) || it.nodes().all(has_told))
        {
            return;
        }
        // If this node alone is a quorum of a shard, no other voter can confirm its store, and only read-only replicas know of its writes.
        // Wait for their responses, but no longer than deferred writes wait.
        let is_unheard = |it: &Placement| {
            it.servers().reached(|n| n == me) && !it.readers().nodes().all(has_told)
        };
        let placement = |shard| Some(&*self.shards.get(&shard)?.placement);
        let lacks_answers = self.tally.examples().filter_map(placement).any(is_unheard);
        if lacks_answers && step.now.monotonic < self.membership.held_back.until {
            return;
        }
        debug_assert!(
            self.membership.loss.is_none(),
            "the startup check cannot end a recovery"
        );
        if !self.membership.previous_start_confirmed || lacks_answers {
            // Start new logs. This store or the previous start may have lost the end of a log, and no peer could have detected that.
            self.open_origin(step);
        }
        // Report the log positions again. This node may have removed log entries, or may have reported that an unresponsive writer's logs
        // have ended (`sessions/vouching.rs`), and peers ignored such reports while it was not voting.
        self.announce_all_logs_again();
        self.membership.standing = Standing::Voting;
        self.set_timer(step.now.monotonic, Timer::Answered);
        step.store(
            Family::Meta,
            layout::SURE.to_vec().into(),
            &VerifiedPrefix::ALL,
        );
        self.membership.partial.end(step);
        step.note(Note::VotesAgain);
        self.commit_pending_entries(step);
        self.send_heartbeats_now(step);
    }

    /// Sends heartbeats to all connected peers immediately, so that requests do not fail for lack of a quorum until the next scheduled one.
    pub(crate) fn send_heartbeats_now(&mut self, step: &mut Step<'_>) {
        let up: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, p)| p.up)
            .map(|(n, _)| *n)
            .collect();
        for node in up {
            self.send_heartbeat(step, node);
        }
        self.schedule_heartbeats(step);
    }

    /// Durably records that this node has recovered from its loss.
    pub(crate) fn store_readmitted(&self, step: &mut Step<'_>) {
        let incarnation = u64::from(self.me.incarnation);
        step.delete(Family::Meta, layout::LOST.into());
        step.delete(Family::Meta, layout::REMEMBERS.into());
        step.store(Family::Meta, layout::READMITTED.into(), &incarnation);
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
    fn start_numbers_follow_the_clock_and_increase_even_if_it_stops_or_goes_back() {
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
    fn two_starts_from_the_same_disk_image_get_different_start_numbers() {
        let (copy, clock) = (50 * SECOND, Duration::from_secs(100));
        let first = next_start(copy, clock, 7);
        assert!(next_start(copy, clock + Duration::from_secs(1), 7) > first);
        // The clock has stopped, or was set back.
        assert_ne!(next_start(copy, clock, 8), first);
        let behind = Duration::from_secs(1);
        assert_ne!(next_start(copy, behind, 7), next_start(copy, behind, 8));
    }

    #[test]
    fn an_acknowledgement_of_a_heartbeat_from_an_earlier_start_is_ignored() {
        // A later start can have lower heartbeat numbers, because they contain only some bits of the start number.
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
