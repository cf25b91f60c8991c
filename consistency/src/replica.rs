//! A node's replica of everything it holds, as one state machine with one mutator.
//!
//! [`Replica::step`] takes the time, one event and a read-only view of storage, and
//! leaves effects. It never waits, never fails and reads nothing else. The caller's
//! duties stand at [`crate::effect`]; in short: carry effects out in order, and let
//! nothing that stands behind a write leave before the write is durable.
//!
//! | folder or file | what |
//! | --- | --- |
//! | `strong/` | operations at level strong |
//! | `eventual/` | operations at levels eventual and session |
//! | `logs/` | how entries reach the other replicas |
//! | `sessions/` | up to when the writes of others are here, and who waits for that |
//! | `membership/` | who counts, and how a node comes back |
//! | `upkeep/` | housekeeping: tombstones, repair, conflicts |
//! | `turn`, `jobs` | one step at work; open requests |
//! | `admission`, `replies` | which requests are taken; what clients are told |
//! | `stored` | reading records, pages and runs |
//! | `peer`, `shard`, `tally` | what is known of one peer, of one shard, of all shards together |
//! | `status` | what operators see |
//!
//! Each folder keeps its state in one value, which only its own files can reach into. The files beside the folders are common to all,
//! and nothing but this file names an item of another folder: they reach each other through methods of [`Replica`] alone.

mod admission;
mod eventual;
mod jobs;
mod logs;
mod membership;
mod peer;
mod random;
mod replies;
mod sessions;
mod shard;
mod status;
mod stored;
#[cfg(test)]
mod stream_tests;
mod strong;
mod tally;
mod trips;
mod turn;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::{Clock, ClockAhead, Hlc, Now};
use crate::codec::Encode;
use crate::effect::{Effect, Note};
use crate::event::Event;
use crate::key::{NodeId, OpId, RegionId, Row, ShardId};
use crate::layout;
use crate::limits::OPEN_REQUESTS_MAX;
use crate::message::{Envelope, Message};
use crate::port::{Damaged, Family, Reader};
use crate::request::{Command, Level, Reason, Refusal, Request};
use crate::rules::{Mutant, Rules};
use crate::topology::Topology;
use crate::version::{Ballot, Origin};

use eventual::atomic;
use jobs::{Asker, Job, JobId};
pub use logs::truncation::Retention;
pub use membership::eviction::outliving;
pub use membership::moving::MoveStatus;
pub use membership::readmission::Obstacle;
pub use membership::start::{Standing, next_start};
use membership::{configured, moving, start};
use peer::{Peer, first_number};
use random::Random;
use replies::from_the_future;
use sessions::time;
use shard::Shard;
pub use status::{PeerStatus, Status, digest};
use turn::Turn;
pub use upkeep::repair::{PairProgress, RepairProgress};

/// What a replica is told about itself.
#[derive(Clone, Debug)]
pub struct Config {
    /// Which node of the topology this is.
    pub node: NodeId,
    /// The cluster, unless the store holds a configuration.
    pub topology: Arc<Topology>,
    /// The rules in force: [`Rules::default`] in the product.
    pub rules: Rules,
    /// What logs keep.
    pub retention: Retention,
}

/// What the opener found out about the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    /// From the identity file; a fresh random one when data may be lost. Never zero.
    pub incarnation: u32,
    /// Which start of the node this is: from [`next_start`], durable before the replica is opened.
    pub start: u64,
    /// Whether the store is shorter than its own sequence file says, damaged, or gone.
    pub lost: bool,
}

/// Why a replica could not be opened. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The topology does not name the node.
    #[error("the topology names no node {}", .0.0)]
    UnknownNode(NodeId),
    /// Records that must be whole are not.
    #[error(transparent)]
    Damaged(#[from] Damaged),
}

/// What a timer is for. A timer whose cause is gone does nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Timer {
    Heartbeat,
    /// Peers have said what they saw of this node's earlier starts, and what time it is, or had the time to.
    Answered,
    /// Time for housekeeping.
    Upkeep,
    /// Time to look at some deleted rows.
    Collect,
    Deadline(JobId),
    /// A session request has waited long enough locally.
    Forward(JobId),
    /// An attempt on a row has lasted long enough.
    Attempt(Row, u64),
    /// A coordinator may try again.
    Retry(Row),
    /// A strong read has lasted long enough.
    Read(u64),
    /// Time to look after the rosters of this region.
    Roster,
    /// Time to try once more to decide the next configuration.
    Chain,
    /// Time to go on with a move.
    Move,
    /// Time to read some more rows, to compare them.
    Repair,
    /// Time to look at some more slots of earlier starts, from this key on.
    Slots(Bytes),
}

/// What stays the same over a replica's life.
#[derive(Clone, Debug)]
struct Me {
    node: NodeId,
    region: RegionId,
    incarnation: u32,
    start: u64,
}

impl Me {
    fn opened(node: NodeId, topology: &Topology, opened: Opened) -> Result<Me, OpenError> {
        let region = topology.region_of(node);
        Ok(Me {
            node,
            region: region.ok_or(OpenError::UnknownNode(node))?,
            incarnation: opened.incarnation,
            start: opened.start,
        })
    }
}

/// The replica of one node.
#[derive(Debug)]
pub struct Replica {
    me: Me,
    /// That of the configuration, where there is one.
    topology: Arc<Topology>,
    rules: Rules,
    retention: Retention,
    clock: Clock,
    time: time::Time,
    random: Random,
    store_sequence: u64,
    shards: BTreeMap<ShardId, Shard>,
    tally: tally::Tally,
    peers: BTreeMap<NodeId, Peer>,
    jobs: BTreeMap<JobId, Job>,
    clients: BTreeMap<OpId, JobId>,
    next_job: u64,
    next_round: u64,
    timers: BTreeSet<(Duration, Timer)>,
    woken_for: Option<Duration>,
    damage: Option<Damaged>,

    // The state of each folder. Its fields are private to that folder.
    strong: strong::Strong,
    eventual: eventual::Eventual,
    logs: logs::Logs,
    sessions: sessions::Sessions,
    membership: membership::Membership,
    upkeep: upkeep::Upkeep,
}

impl Replica {
    /// Opens a replica over what the store holds.
    ///
    /// # Errors
    /// [`OpenError`] when the topology does not name the node or a record needed now is damaged.
    pub fn open(
        config: Config,
        opened: Opened,
        seed: u64,
        now: Now,
        reader: &dyn Reader,
    ) -> Result<Replica, OpenError> {
        let (configuration, topology) = configured::load(reader, config.topology)?;
        let (me, rules) = (Me::opened(config.node, &topology, opened)?, config.rules);
        let mut stored = start::Stored::load(&me, &topology, configuration.as_ref(), reader)?;
        let clocks = moving::established(&topology, configuration.as_ref());
        let first_number = first_number(opened.start);
        let replica = Replica {
            time: time::Time::new(me.node, clocks, rules, (stored.clock, stored.agreed), now),
            clock: stored.resumed_clock(rules),
            strong: strong::Strong::default(),
            eventual: eventual::Eventual::new(stored.clock),
            logs: logs::Logs::default(),
            sessions: sessions::Sessions::new(first_number),
            membership: membership::Membership::open(
                &mut stored,
                configuration,
                (opened, rules),
                reader,
            )?,
            upkeep: upkeep::Upkeep::open(reader),
            me,
            topology,
            rules,
            retention: config.retention,
            random: Random::new(seed),
            store_sequence: stored.sequence,
            shards: stored.shards,
            tally: tally::Tally::default(),
            peers: stored.peers,
            jobs: BTreeMap::new(),
            clients: BTreeMap::new(),
            next_job: first_number,
            next_round: first_number,
            timers: BTreeSet::new(),
            woken_for: None,
            damage: None,
        };
        Ok(replica.restored(reader)?)
    }

    /// Takes up what an earlier start left, each on top of the one before.
    fn restored(mut self, reader: &dyn Reader) -> Result<Replica, Damaged> {
        self.list_voters();
        self.restore_evictions(reader)?;
        self.restore_rosters(reader)?;
        self.restore_format(reader)?;
        self.restore_uncommitted(reader)?;
        self.restore_snapshots(reader)?;
        self.restore_watermarks(reader)?;
        self.restore_tally();
        self.restore_closed_timestamps(reader)?;
        Ok(self)
    }

    /// The durable store sequence: right after [`Replica::open`], what the store itself says.
    pub fn store_sequence(&self) -> u64 {
        self.store_sequence
    }

    /// Feeds one event. Effects are appended in the order in which they must be carried out.
    pub fn step(&mut self, now: Now, event: Event, reader: &dyn Reader, effects: &mut Vec<Effect>) {
        let now = self.time_of(now, &event);
        let mut turn = Turn::new(now, reader);
        self.run_timers(&mut turn);
        match event {
            Event::Started => self.on_started(&mut turn),
            Event::Request { id, request } => self.on_request(&mut turn, id, request),
            Event::Cancelled { id } => self.on_cancelled(id),
            Event::Received(envelope) => self.on_received(&mut turn, envelope),
            Event::LinkUp(node) => self.on_link_up(&mut turn, node),
            Event::LinkDown(node) => self.on_link_down(&mut turn, node),
            Event::Tick => {}
            Event::Repair { mend } => self.on_repair_wanted(&mut turn, mend),
            Event::Evict(region) => self.on_evict(&mut turn, region),
            Event::LateMerged => self.on_late_merged(&mut turn),
            Event::Format(format) => self.on_format(&mut turn, format),
            Event::Propose(proposal) => self.on_propose(&mut turn, proposal),
            Event::Configuration(chosen) => self.learn_configuration(&mut turn, &chosen),
            Event::AdoptEpoch { shard, epoch } => {
                self.adopt_epoch(&mut turn, shard, epoch);
            }
        }
        self.finish_turn(turn, effects);
    }

    /// The time of a step. What a peer tells of its clock counts first: else the word that corrects this node's could be refused
    /// for that.
    fn time_of(&mut self, now: Now, event: &Event) -> Now {
        if let Event::Received(envelope) = event
            && let Message::Heartbeat(heartbeat) = &envelope.message
            && envelope.cluster == self.topology.cluster
            && let Some(peer) = self.peers.get(&envelope.from)
        {
            let trip = peer.trip_of(heartbeat.echo, now.monotonic);
            // Versions that do not tell their clocks stamp what they say with them.
            let told = time::Told {
                clock_ms: heartbeat.clock_ms.unwrap_or(envelope.hlc.ms()),
                agreed_ms: heartbeat.agreed_ms,
            };
            if self.time.hear(envelope.from, told, trip, now) {
                self.set_timer(now.monotonic, Timer::Answered);
            }
        }
        let (now, present) = self.time.go_by(now);
        let unsure = self.time.is_unsure(now.monotonic);
        self.clock.set_bounds(present, unsure);
        now
    }

    /// Writes what goes with every step, and hands the effects over.
    fn finish_turn(&mut self, mut turn: Turn<'_>, effects: &mut Vec<Effect>) {
        self.tally.count_later(turn.moved());
        self.store_moved_logs(&mut turn);
        // A store from which anything was ever heard holds something: an empty one was lost.
        let begins = self.store_sequence == 0;
        if (turn.has_written() || turn.has_said() || begins)
            && let Some((bound, urgent)) = self.clock.reserve()
        {
            turn.put(Family::Meta, layout::CLOCK.into(), bound.to_record());
            let agreed = Hlc::from_ms(self.time.told(turn.now.monotonic).agreed_ms);
            turn.put(Family::Meta, layout::AGREED.into(), agreed.to_record());
            if urgent {
                turn.make_replies_wait();
            }
        }
        if turn.has_written() {
            self.store_closed_timestamps(&mut turn);
            self.store_sequence += 1;
            let sequence = self.store_sequence.to_record();
            turn.put(Family::Meta, layout::SEQUENCE.into(), sequence);
        }
        let next = self.timers.first().map(|(at, _)| *at);
        if next != self.woken_for {
            self.woken_for = next;
            if let Some(at) = next {
                turn.say(Effect::Wake(at));
            }
        }
        turn.finish(self.store_sequence, effects);
    }

    fn on_request(&mut self, turn: &mut Turn<'_>, id: OpId, request: Request) {
        let job = self.open_job(Asker::Client(id), request);
        if self.jobs.len() > OPEN_REQUESTS_MAX {
            self.refuse(
                turn,
                job,
                Reason::Overloaded,
                "too many requests are open at this node; retry later",
            );
            return;
        }
        self.serve(turn, job);
    }

    /// Begins to serve an open job.
    fn serve(&mut self, turn: &mut Turn<'_>, id: JobId) {
        if !self.admits_stage(turn, id) {
            return;
        }
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let issued = job.request.request_id.map(|request| request.issued);
        let admitted = self.admit(&job.request);
        // Once taken over it is below the clock's durable bound: a restart knows that it may be from before.
        let known = match issued {
            Some(issued) if admitted.is_ok() => self.clock.adopt(issued),
            _ => Ok(()),
        };
        if let Err(refusal) = admitted.and(known.map_err(|ahead| from_the_future(&ahead))) {
            self.finish(turn, id, Err(refusal));
            return;
        }
        let shard = job.request.command.shard();
        if let Some(node) = self.first_taken_by(&job.request) {
            self.ask_who_took(turn, id, node);
            return;
        }
        if let Some(until) = self.held_until(turn.now.monotonic, &job.request) {
            self.membership.hold_back(id);
            self.set_timer(until, Timer::Answered);
            return;
        }
        if !self.serves_request(&job.request) {
            if !self.refuse_repeated(turn, id) {
                self.forward_to_holder(turn, id, shard);
            }
            return;
        }
        if let Some(refusal) = self.lost_to(&job.request) {
            turn.note(Note::SessionLost);
            self.finish(turn, id, Err(refusal));
            return;
        }
        match job.request.level {
            Level::Strong => self.serve_strong(turn, id),
            Level::Eventual | Level::Session if !self.covers_for(turn.now.monotonic, id, shard) => {
                if !self.refuse_repeated(turn, id) {
                    self.wait_for_session(turn, id, shard);
                }
            }
            Level::Eventual | Level::Session => self.serve_local(turn, id, shard),
        }
    }

    fn on_received(&mut self, turn: &mut Turn<'_>, envelope: Envelope) {
        let Envelope {
            from,
            hlc,
            ref message,
            ..
        } = envelope;
        if from == self.me.node {
            // What an earlier start said to itself was said before it forgot everything.
            if envelope.start == self.me.start && envelope.configuration >= self.moves().since {
                self.on_message(turn, from, hlc, envelope.message);
            }
            return;
        }
        if !self.welcome(turn, &envelope) {
            return;
        }
        if let Message::ClockRefused { ahead_ms: _ } = message {
            self.dispute_clock(turn, from);
            return;
        }
        if let Err(ahead) = self.take_clock(hlc) {
            if self.time.is_unsure(turn.now.monotonic) {
                // Perhaps it is this node's clock that is wrong: what others tell next decides.
                return;
            }
            turn.note(Note::ClockRefused);
            self.dispute_clock(turn, from);
            let ahead_ms = ahead.ahead_ms;
            self.send(turn, from, Message::ClockRefused { ahead_ms });
            return;
        }
        if self.is_refused(from, &envelope.message) {
            turn.note(Note::Fenced);
            return;
        }
        if !self.hear_version(turn, &envelope) {
            return;
        }
        self.hand_on(turn, &envelope);
        self.on_message(turn, from, hlc, envelope.message);
    }

    /// Takes over the clock value of a message or an entry.
    fn take_clock(&mut self, remote: Hlc) -> Result<(), ClockAhead> {
        if self.rules.broken(Mutant::FarClockAccepted) {
            self.clock.raise(remote);
            return Ok(());
        }
        match self.rules.broken(Mutant::ClockNotMerged) {
            true => self.clock.check(remote),
            false => self.clock.adopt(remote),
        }
    }

    fn on_message(&mut self, turn: &mut Turn<'_>, from: NodeId, hlc: Hlc, message: Message) {
        match message {
            Message::Heartbeat(heartbeat) => self.on_heartbeat(turn, from, hlc, &heartbeat),
            Message::Append(append) => self.on_append(turn, from, append),
            Message::Committed { .. } | Message::Acknowledge { .. } => {
                self.on_word_of_log(turn, from, &message);
            }
            Message::ExchangeRequest { digests } => self.on_exchange_request(turn, from, &digests),
            Message::ExchangeReply { vectors } => self.on_exchange_reply(turn, from, vectors),
            Message::Pull {
                shard,
                have,
                after,
                retired,
            } => self.on_pull(turn, from, shard, (&have, retired), after),
            Message::Entries {
                shard,
                runs,
                statements,
                more,
            } => self.on_entries(turn, from, shard, runs, statements, more),
            Message::Forward { id, start, request } => {
                // Meant for an earlier start, which may have served it: a request must not be served twice.
                if start == self.me.start {
                    self.on_forward(turn, from, id, request);
                }
            }
            Message::Forwarded { id, result } => self.on_forwarded(turn, from, id, result),
            Message::AskShare { row, amount } => self.on_ask_share(turn, from, row, amount),
            Message::Roster(decree) => self.on_decree(turn, from, decree),
            Message::Chain(word) => self.on_chain(turn, from, word),
            Message::Transfer(word) => self.on_transfer(turn, from, word),
            Message::StartAsk => self.on_start_ask(turn, from),
            Message::StartAnswer {
                seen,
                seen_start,
                lost,
            } => self.on_start_answer(turn, from, seen, seen_start, lost),
            Message::Snapshot(page) => self.on_snapshot(turn, from, page),
            Message::Repair(what) => self.on_repair(turn, from, what),
            Message::Collect(ask) => self.on_collect(turn, from, ask),
            Message::Collected(answer) => self.on_collected(turn, from, answer),
            Message::Readmit(ask) => self.on_readmit(turn, from, ask),
            Message::Handover(page) => self.on_handover(turn, from, page),
            Message::Relayed(envelope) => self.on_relayed(turn, *envelope),
            Message::ClockRefused { .. } => {}
            vote => self.on_vote_message(turn, from, vote),
        }
    }

    /// Whether a node is of this node's region.
    fn is_near(&self, node: NodeId) -> bool {
        self.topology.region_of(node) == Some(self.me.region)
    }

    /// Says something to a peer, or to this node itself once this step's writes are durable.
    fn send(&mut self, turn: &mut Turn<'_>, to: NodeId, message: Message) {
        let envelope = self.envelope(turn, message);
        turn.say(Effect::Send { to, envelope });
    }

    fn envelope(&mut self, turn: &Turn<'_>, message: Message) -> Envelope {
        Envelope {
            cluster: self.topology.cluster,
            from: self.me.node,
            start: self.me.start,
            incarnation: self.me.incarnation,
            store_sequence: self.told_sequence(turn),
            configuration: self.version(),
            hlc: self.clock.read(turn.now),
            also: Vec::new(),
            message,
        }
    }

    /// A fresh ballot above every one this node has seen or used: ballots are clock values, and the
    /// clock never repeats, not even over a restart. The one that follows it is reserved with it.
    fn fresh_ballot(&mut self, turn: &Turn<'_>) -> Ballot {
        let n = self.clock.tick(turn.now).0;
        self.clock.tick(turn.now);
        Ballot {
            n,
            origin: self.own_proposer(),
        }
    }

    /// The name under which this node proposes.
    fn own_proposer(&self) -> Origin {
        Origin {
            node: self.me.node,
            incarnation: self.me.incarnation,
        }
    }

    fn fresh_round(&mut self) -> u64 {
        self.next_round += 1;
        self.next_round
    }

    fn set_timer(&mut self, at: Duration, timer: Timer) {
        self.timers.insert((at, timer));
    }

    fn run_timers(&mut self, turn: &mut Turn<'_>) {
        while let Some((at, _)) = self.timers.first()
            && *at <= turn.now.monotonic
        {
            let Some((_, timer)) = self.timers.pop_first() else {
                return;
            };
            match timer {
                Timer::Heartbeat => self.on_heartbeat_timer(turn),
                Timer::Answered => {
                    self.vote_if_vouched_for(turn);
                    self.serve_held_back(turn);
                }
                Timer::Upkeep => self.on_upkeep_timer(turn),
                Timer::Collect => self.on_collect_timer(turn),
                Timer::Deadline(id) => self.on_deadline(turn, id),
                Timer::Forward(id) => self.on_forward_timer(turn, id),
                Timer::Attempt(row, round) => self.on_attempt_timer(turn, &row, round),
                Timer::Retry(row) => self.on_retry_timer(turn, &row),
                Timer::Read(round) => self.on_read_timer(turn, round),
                Timer::Roster => self.look_after_rosters(turn),
                Timer::Chain => self.look_after_chain(turn),
                Timer::Move => self.on_move_timer(turn),
                Timer::Repair => self.on_repair_timer(turn),
                Timer::Slots(from) => self.look_at_slots(turn, &from),
            }
        }
    }

    /// Serves what can be served without looking further, or says why the request is refused.
    fn admit(&self, request: &Request) -> Result<(), Refusal> {
        match &request.command {
            Command::Atomic(key, changes) => atomic::check(&self.topology, request, key, changes),
            _ => admission::check(&self.topology, request),
        }?;
        let shard = request.command.shard();
        let local_read = request.command.is_read() && request.level != Level::Strong;
        if local_read {
            return match self.refilling().contains_key(&shard) {
                false => Ok(()),
                true => Err(Refusal::not_applied(
                    Reason::AwaitingReadmission,
                    "this node lost data and has not fetched this part of it from its peers yet: retry, or ask another node",
                )),
            };
        }
        if self.is_lost() {
            return Err(Refusal::not_applied(
                Reason::AwaitingReadmission,
                "this node lost data and is being refilled; it serves eventual and session reads only: ask another node",
            ));
        }
        let held_here = self.shards.contains_key(&shard);
        if held_here && self.logs.uncommitted().is_full() {
            return Err(Refusal::not_applied(
                Reason::Overloaded,
                "too much written at this node waits for a majority of its region's replicas; ask another region, or retry when they are back",
            ));
        }
        if held_here && self.logs.is_backlog_full() && request.level != Level::Strong {
            return Err(Refusal::not_applied(
                Reason::BacklogFull,
                "no other node has got this one's latest writes, and it may keep no more for them: ask another region, mend the links, or raise `log_bytes`",
            ));
        }
        if self.is_far_ahead() {
            return Err(Refusal::not_applied(
                Reason::ClockOutOfBounds,
                "this node wrote while its clock was ahead of the others': they take nothing of it until that time has come; ask another node",
            ));
        }
        Ok(())
    }

    /// Meets a damaged record: a row is fetched from a peer; the vote is lost when it was anything else.
    fn meet_damage(&mut self, turn: &mut Turn<'_>, damage: Damaged) -> Refusal {
        turn.note(Note::DamageMet);
        let help = match damage.family {
            Family::Data => "this node fetches it from its peers",
            _ => "rebuild this one from its peers",
        };
        let message = format!("{damage}; ask another node, {help}");
        match damage.family {
            Family::Data => self.remember_damaged(&damage.key),
            _ => self.lose_vote(turn),
        }
        self.damage = Some(damage);
        Refusal::not_applied(Reason::Damaged, message)
    }
}
