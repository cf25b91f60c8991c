//! The state machine of one node. A [`Replica`] manages all shards that the node stores.
//!
//! [`Replica::open`] loads the state from the store. After that, only [`Replica::handle`] changes it. A *step* takes the
//! time, one event and a read-only view of the store, and produces effects. It never blocks, never fails and reads no
//! other input. The caller must execute the effects in order, and must hold back messages and replies until the writes
//! before them are durable. [`crate::durability`] has the exact rules.
//!
//! A step first runs the timers that are due, and then handles its event. It collects its writes and messages in a
//! `Step`, and its reads see its own writes. At the end, it emits all writes as one atomic batch, followed by the
//! messages and replies. Work that needs several steps, such as a request that waits for a peer, is kept in memory and
//! resumed by a later message or timer.
//!
//! # Subsystems
//!
//! Each folder is a subsystem. The table lists them from the highest layer to the lowest. Start with `dispatch/` to see
//! where an event goes, and then read from the bottom up.
//!
//! | Folder | Responsibility |
//! | --- | --- |
//! | `dispatch/` | Routes requests, messages, timers and internal events to the other subsystems |
//! | `membership/` | Startup checks, recovery, ending a dead writer's logs, configuration changes and rebalancing |
//! | `maintenance/` | Tombstone collection, repair and the conflict log |
//! | `strong/` | Strong operations |
//! | `sessions/` | Heartbeats, clocks, the time up to which a replica has all writes, and waiting sessions |
//! | `eventual/` | Eventual and session operations |
//! | `logs/` | Appending, committing, shipping, applying and truncating log entries |
//!
//! These rules ensure that a subsystem is never re-entered while it is running:
//!
//! - A subsystem keeps its state in one struct with private fields. The methods of that struct cannot reach other
//!   state, so any code may call them.
//! - Any code may call the read-only methods of [`Replica`].
//! - A subsystem may call a mutating method of [`Replica`] only if the method belongs to its own or a lower layer.
//! - To notify a higher layer, a subsystem queues an *internal event*. `dispatch/` handles all queued events before the
//!   step ends.
//!
//! # Shared files
//!
//! This file and the following files form the lowest layer, so every subsystem may use them.
//!
//! | File | Contents |
//! | --- | --- |
//! | `step.rs` | `Step`: the writes and effects of the current step |
//! | `step/writes.rs` | The sorted writes of the current step |
//! | `bookkeeping.rs` | Storing log positions and the count of writing steps once per batch |
//! | `internal_events.rs` | Notifications from lower to higher subsystems |
//! | `pending.rs` | Requests in progress, called jobs |
//! | `shard.rs` | The in-memory state of one shard, including its log positions |
//! | `own_entries.rs` | The uncommitted entries of one shard |
//! | `seals.rs` | The promised and accepted ballots for each writer's logs |
//! | `tally.rs` | Totals and digests across all shards |
//! | `peer.rs` | The state of one peer |
//! | `shared_values.rs` | Omitting the values that a peer already has from its messages |
//! | `trips.rs` | Round-trip times to a peer |
//! | `seen.rs` | The durable record of how far a peer's store has advanced |
//! | `admission.rs` | Request validation |
//! | `replies.rs` | Answers and errors that all consistency levels share |
//! | `stored.rs` | Helpers that read records, pages and log entries |
//! | `rows.rs` | Reading and merging rows |
//! | `stored_votes.rs` | The stored form of votes and their request IDs |
//! | `votes_in_rows.rs` | Votes that refer to their row for a chosen value |
//! | `indexes.rs` | Writing rows together with their index entries |
//! | `barriers.rs` | Ending the writes under a keyspace's earlier rules |
//! | `listing.rs` | The stored rows of a page of an index query or a strong scan |
//! | `dead_runs.rs` | The ranges without a live row, which scans skip |
//! | `damage.rs` | The reaction to damaged records and lost data |
//! | `random.rs` | The seeded random number generator |
//! | `audit.rs` | A comparison of the state in memory with the store, for tests |
//! | `summaries.rs` | A comparison of totals, minima and lists with the state that they summarize, for tests |
//! | `status.rs` | The status that operators see |

mod admission;
mod audit;
mod barriers;
mod bookkeeping;
mod damage;
mod dead_runs;
mod dispatch;
mod eventual;
mod indexes;
mod internal_events;
mod listing;
mod logs;
mod maintenance;
mod membership;
mod own_entries;
mod peer;
mod pending;
mod random;
mod replies;
mod rows;
mod seals;
mod seen;
mod sessions;
mod shard;
mod shared_values;
mod status;
mod step;
mod stored;
mod stored_votes;
mod strong;
mod summaries;
mod tally;
#[cfg(test)]
mod tests;
mod trips;
mod votes_in_rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Clock, ClockAhead, Hlc, Now};
use crate::effect::Effect;
use crate::key::{NodeId, OpId, RegionId, Row, ShardId};
use crate::message::{Envelope, Message};
use crate::mutants::{Mutant, Rules};
use crate::port::{Damaged, Reader};
use crate::request::{Reason, Refusal};
use crate::task::TaskKind;
use crate::topology::Topology;
use crate::version::{Ballot, Origin};

pub use crate::limits::batches::BatchSizes;
pub use dispatch::inspection;
pub(crate) use logs::history::{LogPosition, history_begin};
pub use logs::truncation::Retention;
pub use maintenance::repair::{PairProgress, RepairProgress};
pub use membership::reconfigure::moving::MoveStatus;
use membership::reconfigure::{configured, moving};
pub use membership::rejoin::lost::discard::{Discard, only_voter_shards};
pub use membership::rejoin::lost::obstacle::Obstacle;
use membership::rejoin::start;
pub use membership::rejoin::start::{Standing, next_start};
pub use membership::rejoin::stores::outliving;
use peer::{Peer, first_number};
use pending::{JobId, Jobs};
use random::Random;
pub(crate) use replies::found;
pub use sessions::resolved::Resolved;
use sessions::time;
use shard::Shard;
pub use status::{PeerStatus, Status, digest};
pub(crate) use step::damaged;
use step::{Step, StepBuffers};
pub use strong::transaction_owners::{Forward, Owners};

/// The settings with which a replica is opened.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's ID in the topology.
    pub node: NodeId,
    /// The initial topology. A configuration in the store takes precedence.
    pub topology: Arc<Topology>,
    /// The protocol rules to follow. Production uses [`Rules::default`].
    pub rules: Rules,
    /// The retention limits of the logs.
    pub retention: Retention,
}

/// The state of the store, as the caller found it at startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    /// The node's *incarnation*, a random number that distinguishes its current data from any data that it lost earlier. It comes from the
    /// node's identity file, or is newly generated if data may have been lost. Never zero.
    pub incarnation: u32,
    /// The number of this startup, from [`next_start`]. It must be durable before the replica is opened.
    pub start: u64,
    /// Whether the store is missing, damaged or rolled back. The caller detects a rollback by comparing the store's count of writes with a
    /// copy that it keeps outside the store.
    pub lost: bool,
}

/// Why a replica could not be opened. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The node is not in the topology.
    #[error("node {} is not in the topology", .0.0)]
    UnknownNode(NodeId),
    /// A record that is needed at startup is damaged.
    #[error(transparent)]
    Damaged(#[from] Damaged),
}

/// The purpose of a timer. A timer does nothing if the work that it was set for has ended.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Timer {
    Heartbeat,
    /// Resumes the requests that were held back at startup. Fires when peers have reported their clocks, when they have confirmed that this
    /// node's store has lost no data, and when the wait for them ends.
    Answered,
    /// Runs periodic maintenance.
    Maintenance,
    Deadline(JobId),
    /// A session request has waited locally for long enough to be forwarded.
    Forward(JobId),
    /// A round of a strong write has timed out.
    Attempt(Row, u64),
    /// The backoff before this node's next strong proposal for a row has ended.
    Retry(Row),
    /// A round of a strong read has timed out.
    Read(u64),
    /// A round of a strong scan has timed out.
    Range(JobId),
    /// The pause of a request that met the lock of a transaction has ended.
    Locked(JobId),
    /// The finish of a transaction has waited long enough for another operation on its row.
    Deferred(Row, JobId),
    /// A strong write has waited for saturated links for too long.
    Saturated(JobId),
    /// Searches for intents whose transactions need recovery.
    Intents,
    /// Checks whether the logs of any writer in this region need a seal, which is a decision about where those logs end.
    Seals,
    /// Retries the consensus on the next configuration.
    Chain,
    /// Work that scans the store.
    Task(TaskKind),
}

/// The identity of this node, which is fixed until it restarts.
#[derive(Clone, Debug)]
struct LocalNode {
    node: NodeId,
    region: RegionId,
    incarnation: u32,
    start: u64,
}

impl LocalNode {
    fn opened(node: NodeId, topology: &Topology, opened: Opened) -> Result<LocalNode, OpenError> {
        let region = topology.region_of(node);
        Ok(LocalNode {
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
    me: LocalNode,
    /// The topology of the current configuration, or the initial topology if there is no configuration.
    topology: Arc<Topology>,
    rules: Rules,
    retention: Retention,
    batches: BatchSizes,
    clock: Clock,
    time: time::Time,
    stored_time: time::StoredTime,
    random: Random,
    store_sequence: u64,
    bookkeeping: bookkeeping::Bookkeeping,
    shards: BTreeMap<ShardId, Shard>,
    tally: tally::Tally,
    peers: BTreeMap<NodeId, Peer>,
    jobs: Jobs,
    clients: BTreeMap<OpId, JobId>,
    /// The jobs that other jobs have opened, and whose results those jobs have yet to take.
    finished_parts: Vec<pending::FinishedPart>,
    index_queries: dispatch::IndexQueries,
    indexes: indexes::Indexes,
    dead_runs: dead_runs::DeadRuns,
    barriers: barriers::Barriers,
    next_job: u64,
    next_round: u64,
    timers: BTreeSet<(Duration, Timer)>,
    woken_for: Option<Duration>,
    damage: Option<Damaged>,
    buffers: StepBuffers,
    values: shared_values::ValueCache,

    // The state of each subsystem. Its fields are private to that subsystem.
    strong: strong::StrongState,
    eventual: eventual::EventualState,
    logs: logs::Logs,
    sessions: sessions::Sessions,
    membership: membership::Membership,
    maintenance: maintenance::Maintenance,
}

impl Replica {
    /// Loads a replica from the store.
    ///
    /// # Errors
    /// [`OpenError`] if the node is not in the topology, or if a record that is needed at startup is damaged.
    pub fn open(
        config: Config,
        opened: Opened,
        seed: u64,
        now: Now,
        reader: &dyn Reader,
    ) -> Result<Replica, OpenError> {
        let (configuration, topology) = configured::load(reader, config.topology)?;
        let (me, rules) = (
            LocalNode::opened(config.node, &topology, opened)?,
            config.rules,
        );
        let mut stored = start::StoredState::load(&me, &topology, configuration.as_ref(), reader)?;
        let clocks = moving::established(&topology, configuration.as_ref());
        let first_number = first_number(opened.start);
        let stored_time = time::StoredTime {
            agreed: stored.agreed,
            wall_lead_ms: stored.wall_lead_ms,
            schedule_ms: stored.schedule_ms,
        };
        let replica = Replica {
            time: time::Time::new(me.node, clocks, rules, stored_time, stored.clock, now),
            stored_time,
            clock: stored.resumed_clock(rules),
            strong: strong::StrongState::open(stored.resumed_clock(rules).last(), stored.sequence),
            eventual: eventual::EventualState::new(stored.clock),
            logs: logs::Logs::open(reader)?,
            sessions: sessions::Sessions::new(first_number),
            membership: membership::Membership::open(
                &mut stored,
                configuration,
                opened,
                rules,
                reader,
            )?,
            maintenance: maintenance::Maintenance::open(reader),
            me,
            topology,
            rules,
            retention: config.retention,
            batches: BatchSizes::default(),
            random: Random::new(seed),
            store_sequence: stored.sequence,
            bookkeeping: bookkeeping::Bookkeeping::default(),
            shards: stored.shards,
            tally: tally::Tally::default(),
            peers: stored.peers,
            jobs: BTreeMap::new(),
            clients: BTreeMap::new(),
            finished_parts: Vec::new(),
            index_queries: dispatch::IndexQueries::default(),
            indexes: indexes::Indexes::load(reader)?,
            dead_runs: dead_runs::DeadRuns::default(),
            barriers: barriers::Barriers::default(),
            next_job: first_number,
            next_round: first_number,
            timers: BTreeSet::new(),
            woken_for: None,
            damage: None,
            buffers: StepBuffers::default(),
            values: shared_values::ValueCache::default(),
        };
        Ok(replica.restored(reader)?)
    }

    pub(crate) fn resize(&mut self, batches: BatchSizes) {
        self.batches = batches;
        self.eventual.recent_mut().set_caps(&batches.caps);
        self.maintenance.resize_conflict_log(&batches);
    }

    /// The store sequence, a counter that increases with every step that writes. Directly after [`Replica::open`], this is the value that
    /// was read from the store.
    pub fn store_sequence(&self) -> u64 {
        self.store_sequence
    }

    /// Merges the timestamp of a message or an entry into the local clock.
    fn merge_clock(&mut self, remote: Hlc) -> Result<(), ClockAhead> {
        if self.rules.broken(Mutant::FarClockAccepted) {
            self.clock.raise(remote);
            return Ok(());
        }
        if self.rules.broken(Mutant::ClockNotMerged) {
            return self.clock.check(remote);
        }
        self.clock.adopt(remote)
    }

    /// Advances the clock to the newest timestamp that a session has seen. The session's next writes then get later
    /// timestamps, and the values that it saw as expired stay expired.
    fn advance_clock(&mut self, newest: Hlc) -> Result<(), Refusal> {
        let known = self.clock.adopt(newest);
        known.map_err(|_| {
            Refusal::not_applied(
                Reason::Invalid,
                "the session token contains a timestamp in the future; check the clocks of the nodes, or start a new session",
            )
        })
    }

    /// Whether a node is in this node's region.
    fn is_near(&self, node: NodeId) -> bool {
        self.topology.region_of(node) == Some(self.me.region)
    }

    /// Sends a message to a peer or to this node itself, after the writes of this step.
    fn send(&mut self, step: &mut Step<'_>, to: NodeId, message: Message) {
        let mut envelope = self.envelope(step, message);
        if self.is_witness(to) {
            envelope.store_sequence = self.current_sequence(step);
        }
        self.omit_values(step.now.monotonic, to, &mut envelope);
        step.push_effect(Effect::Send { to, envelope });
    }

    fn envelope(&mut self, step: &Step<'_>, message: Message) -> Envelope {
        let is_heartbeat = matches!(message, Message::Heartbeat(_));
        Envelope {
            cluster: self.topology.cluster,
            from: self.me.node,
            start: self.me.start,
            incarnation: self.me.incarnation,
            store_sequence: self.reported_sequence(step),
            configuration: self.version(),
            hlc: self.clock.read(step.now),
            clocks: is_heartbeat.then(|| self.time.clock_report(step.now.monotonic)),
            marks_weak_writes: is_heartbeat,
            omitted: Vec::new(),
            also: Vec::new(),
            message,
        }
    }

    /// Returns a ballot that is higher than any ballot that this node has seen or used. Also skips the next clock value, so that the
    /// proposer can reserve it as its next ballot. Ballots are clock values, and the clock never repeats a value, even after a restart.
    fn fresh_ballot(&mut self, step: &Step<'_>) -> Ballot {
        let n = self.clock.tick(step.now).0;
        self.clock.tick(step.now);
        Ballot {
            n,
            origin: self.own_proposer(),
        }
    }

    /// The proposer ID in this node's ballots.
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
}
