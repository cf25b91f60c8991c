//! Transactions across rows, built from strong operations. The commit rule is CockroachDB's parallel commit (Taft et al., 2020).
//!
//! The protocol is written as async functions that do nothing but call a [`Host`], so the node and the simulator run the same code.
//! `docs/internals/transactions.md` gives the safety argument.
//!
//! # Terms
//!
//! * A *call* is one request from a client. A client's retry is another call of the same transaction.
//! * A *group* is the calls that one coordinator serves together, because they write the same rows. Most groups have one *member*.
//! * An *attempt* is one try of a group to lock all rows. Its lock on a row is an *intent*.
//! * A transaction's *record* is an internal row that is named after the client's request ID. Each attempt writes the transaction's
//!   outcome to it, on the condition that it does not exist, so at most one attempt commits.
//! * The *deciding record* lists the attempt's other rows in its intent, and holds the decision. It is the only member's record, or
//!   else a record of the group's own.
//!
//! # The protocol
//!
//! 1. **Read** the records and the rows locally, and evaluate the members in order.
//! 2. **Prepare** all rows and records in parallel. The attempt is committed as soon as every prepare has succeeded.
//! 3. **Publish** the new values in the local region's logs, and reply.
//! 4. **Decide** in the deciding record, then **finish** the rows, and finish that record last.
//!
//! If a prepare is rejected, the coordinator removes its other intents before it tries again, so deadlock is impossible. If it crashes,
//! an acceptor **inspects** the rows to learn whether all of them were prepared, and completes the attempt.
//!
//! # Reading order
//!
//! | File | Contents |
//! | --- | --- |
//! | `register/intent.rs`, `register/strong_value/locks.rs` | The steps on one row |
//! | `queue.rs` | Forming groups |
//! | `coordinator.rs` | The loop of a group |
//! | `coordinator/reader.rs`, `coordinator/plan.rs` | Step 1 |
//! | `coordinator/uniqueness.rs` | The further rows that unique indexes add to a transaction |
//! | `coordinator/attempt.rs`, `coordinator/prepares.rs` | Step 2 |
//! | `coordinator/failed_attempt.rs` | Rejected prepares, and prepares with an unknown outcome |
//! | `coordinator/validation.rs` | Transactions without writes |
//! | `coordinator/replies.rs`, `coordinator/etags.rs`, `coordinator/errors.rs` | The replies to the members |
//! | `completion.rs` | Steps 3 and 4, and recovery |
//! | `turns.rs` | Waiting for rows that other requests use |
//! | `replica/strong/transaction_owners.rs` | Sending the calls on a contended row to one node |
//! | `contention.rs` | Keeping a turn for a function's next run |
//! | `slow_functions.rs` | Limiting the time that slow functions take from writers |
//! | `time_unit.rs` | The unit of all timeouts |
//! | `priorities.rs` | Keeping a priority for a retry on a slow link |
//! | `record.rs` | The name and the value of a record |
//! | `steps.rs` | Sending steps, and combining their receipts |
//! | `items.rs` | The conditions and changes of the `Transact` API |
//! | `process.rs` | Running the protocol without an async runtime |

mod completion;
mod contention;
mod coordinator;
mod items;
mod priorities;
mod process;
mod queue;
mod record;
mod slow_functions;
mod steps;
mod time_unit;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::index::UniqueIndex;
use crate::key::{KeyspaceId, NodeId, RegionId, Row};
use crate::mutants::Rules;
use crate::record::RequestId;
use crate::request::{Command, Level, Reason, Refusal, Reply, Request};
use crate::session::Context;
use crate::topology::Topology;

pub use crate::limits::transactions::{
    RECORD_TTL_MS, TRANSACTION_BYTES_MAX, TRANSACTION_ITEMS_MAX,
};
pub use crate::record::transaction::{TransactionId, TransactionNumber, TransactionTag};
pub use crate::register::intent::{
    Abandoned, Intent, IntentAnswer, IntentStep, NewVersion, Owner, Prepare, Priority,
};
pub use completion::{Cleanup, Recovered, recover};
pub use contention::KeptClaims;
pub use coordinator::{coordinate, doubt_message};
pub use items::{Condition, Item, ItemChange, evaluate};
pub(crate) use priorities::{KeptPriorities, KeptPriority};
pub use process::{ManualMember, ManualQueue, Next, Process};
pub use queue::{Group, Queue, Queued, Ticket};
pub(crate) use record::is_record;
pub use time_unit::TimeUnit;

/// The node on which a coordinator or a recovery runs.
pub trait Host: Sync {
    /// Sends requests concurrently to this node's replica, each exactly once. Returns their results in order.
    fn send(
        &self,
        requests: Vec<Request>,
    ) -> impl Future<Output = Vec<Result<Reply, Refusal>>> + Send;

    /// Waits for this long.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// The time on the replica's monotonic clock.
    fn now(&self) -> Duration;

    /// A random number.
    fn random(&self) -> u64;

    /// Whether the keyspace's data has been deleted. This must be false for a keyspace that this node has not learned of yet.
    fn is_purged(&self, keyspace: KeyspaceId) -> bool;

    /// Whether the host has failed a read with `OVERLOADED` because the group's values exceed its limit for one group.
    fn has_too_many_values(&self) -> bool {
        false
    }

    /// Reports that the group has dropped the values that it has read.
    fn release_values(&self) {}

    /// The protocol rules in force.
    fn rules(&self) -> Rules {
        Rules::default()
    }
}

/// A call, the logic of its transaction, and the way to its client.
pub trait Member: Send + Sync {
    /// The call.
    fn call(&self) -> &Arc<Call>;

    /// Computes the verdict from one value for each target. A target that is not read appears as absent. An error ends the call without
    /// a check that the values are current.
    ///
    /// This can run several times, also on values that are not a snapshot, so it must have no side effects. The value of an earlier
    /// member of the group has a provisional etag and expiry.
    fn evaluate(
        &mut self,
        values: &[Observed],
    ) -> impl Future<Output = Result<Verdict, Refusal>> + Send;

    /// The targets that had large values when this group or an earlier one read them, each with the size of its value in bytes. The sizes
    /// decide only which calls share a group.
    fn large_values(&mut self) -> Vec<(Row, usize)> {
        Vec::new()
    }

    /// Reports that an attempt is about to send prepares, in which the transaction has this ID.
    fn note_attempt(&mut self, id: TransactionId);

    /// Ends the call. Returns whether the client was still waiting.
    fn reply(&mut self, result: Result<Committed, Failed>) -> bool;
}

/// A row of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    /// A register, or a register field of a map.
    pub row: Row,
    /// Whether the verdict or the reply depends on the row's value.
    pub reads: bool,
    /// Whether it also depends on the row's expiry. Otherwise a touch does not conflict with the transaction.
    pub reads_expiry: bool,
    /// Whether the verdict may write the row.
    pub writes: bool,
}

/// One request from a client to run a transaction.
#[derive(Clone, Debug)]
pub struct Call {
    /// 1 to `TRANSACTION_TARGETS_MAX` distinct rows.
    pub targets: Vec<Target>,
    /// The coordinator's region, if the targets are in regional keyspaces. The caller must not mix such targets with others.
    pub region: Option<RegionId>,
    /// The unique indexes of the targets' keyspaces.
    pub unique: Vec<UniqueIndex>,
    /// The configuration version from which `unique` comes.
    pub catalog: u64,
    /// Whether the targets that are only read also become the owners of their unique values. This is for rows that were written without
    /// a check, before the index existed or by a restore.
    pub registers_owners: bool,
    /// The writes that the client's session has seen.
    pub context: Context,
    /// The client's ID for the transaction, which makes a retry safe.
    pub request_id: Option<RequestId>,
    /// The [digests](Item::digests) of the conditions and changes. A record gets the first. A call that finds a record with neither is
    /// rejected instead of replayed.
    pub digests: [u64; 2],
    /// Whether an earlier call may have had the same request ID.
    pub may_be_retry: bool,
    /// Whether the reply must have etags also if it is replayed. The call then fails if it cannot reach the rows.
    pub needs_etags: bool,
    /// The time by which the call must end, on the replica's monotonic clock.
    pub deadline: Duration,
    /// The node's kept claims, if the client will probably run the transaction again after a failed condition.
    pub kept_claims: Option<KeptClaims>,
    /// The run of an SDK's function that this call commits, which [`Call::set_function`] sets.
    pub function: Option<FunctionRun>,
    /// For each target, the etag that the function has read, or an empty one.
    pub read_etags: Vec<Bytes>,
    /// The keyspaces of the targets, which [`Call::describe`] sets.
    pub keyspaces: BTreeMap<KeyspaceId, KeyspaceFacts>,
    /// The quorums of those keyspaces, which [`Call::describe`] sets. They select the call's lane in the queue.
    pub quorums: Quorums,
    /// The unit of time of the farthest of those quorums, which [`Call::measure_link`] sets.
    pub unit: TimeUnit,
    /// Whether a keyspace is restricted to some regions. The keys of the call must then not reach a record in another keyspace.
    pub is_restricted: bool,
    /// How long the node's recent cleanups took. Intents time out later than that, or recoveries would add to an overload.
    pub cleanup_time: Duration,
    /// The limit on the total size of the values that the call reads, which the node enforces.
    pub read_bytes_max: usize,
    /// The time to live of the record. Only tests change it.
    pub record_ttl: Duration,
}

impl Call {
    /// Creates a call without a session or a request ID.
    pub fn new(targets: Vec<Target>, deadline: Duration) -> Call {
        Call {
            targets,
            region: None,
            unique: Vec::new(),
            catalog: 0,
            registers_owners: false,
            context: Context::new(),
            request_id: None,
            digests: [0; 2],
            may_be_retry: false,
            needs_etags: false,
            deadline,
            kept_claims: None,
            function: None,
            read_etags: Vec::new(),
            keyspaces: BTreeMap::new(),
            quorums: Quorums::new(),
            unit: TimeUnit::MIN,
            is_restricted: false,
            cleanup_time: Duration::ZERO,
            read_bytes_max: TRANSACTION_BYTES_MAX,
            record_ttl: Duration::from_millis(RECORD_TTL_MS),
        }
    }

    /// Adds what the coordinator must know about the cluster.
    pub fn describe(&mut self, topology: &Topology) {
        self.keyspaces.clear();
        for id in self.targets.iter().map(|it| it.row.shard().keyspace) {
            self.keyspaces.entry(id).or_insert_with(|| KeyspaceFacts {
                voters: topology.voting_regions(id).collect(),
                default_ttl: topology.keyspace(id).and_then(|it| it.ttl),
            });
        }
        let keyspaces = self.keyspaces.values();
        self.quorums = keyspaces.map(|it| it.voters.clone()).collect();
    }

    /// The request that reads a row from the nearest replica, in the call's session. It waits for the token as a strong request does.
    pub fn local_read(&self, row: &Row) -> Request {
        let command = match self.context.is_empty() {
            true => Command::Get(row.clone()),
            false => Command::Intent(row.clone(), IntentStep::Read),
        };
        // A session read can wait for another region.
        let level = match self.region {
            Some(_) => Level::Eventual,
            None => Level::Session,
        };
        Request {
            context: self.context.clone(),
            ..Request::new(command, level, self.deadline)
        }
    }

    /// Whether a verdict may write a target.
    pub fn may_write(&self) -> bool {
        self.targets.iter().any(|it| it.writes)
    }

    /// The ID under which the transaction is recorded. A transaction that cannot write is simply run again by a retry, which then also
    /// gets the values.
    pub(crate) fn recorded_id(&self) -> Option<RequestId> {
        self.request_id.filter(|_| self.may_write())
    }
}

/// The voting regions of each quorum that a call needs.
pub type Quorums = BTreeSet<BTreeSet<RegionId>>;

/// The settings of a keyspace that a coordinator uses. Only availability and the expiry in a reply depend on them being current.
#[derive(Clone, Debug)]
pub struct KeyspaceFacts {
    voters: BTreeSet<RegionId>,
    default_ttl: Option<Duration>,
}

/// One run of a function, whose client runs it again if a condition fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FunctionRun {
    /// A random number that all runs of the function share.
    pub id: u64,
    /// The number of earlier runs.
    pub earlier_runs: u32,
    /// The time from the start of this run to its commit.
    pub time: Duration,
}

/// The source of the IDs of a coordinator's attempts. A node reuses it for later calls, because each new one takes an entry in the
/// tables of request IDs of its rows.
#[derive(Debug, Default)]
pub struct AttemptIds {
    session: u64,
    /// The next unused number, or 0 if there is no session yet.
    seq: u32,
}

impl AttemptIds {
    fn next(&mut self, host: &impl Host, started: Hlc) -> TransactionId {
        if self.seq == 0 {
            (self.session, self.seq) = (host.random().max(1), 2);
        }
        let (session, seq) = (self.session, self.seq);
        self.seq = seq.wrapping_add(2);
        TransactionId {
            started,
            session,
            seq,
        }
    }
}

/// A row as a transaction read it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Observed {
    /// The value, or `None` if it is absent, deleted or expired.
    pub value: Option<Bytes>,
    /// The row's version; empty when it was never written.
    pub etag: Bytes,
    /// When the value expires, or [`Hlc::ZERO`] for never.
    pub expires_at: Hlc,
}

impl Observed {
    /// The total size of the values of these rows, in bytes.
    pub fn total_bytes(rows: &[Observed]) -> usize {
        rows.iter().flat_map(|it| &it.value).map(Bytes::len).sum()
    }
}

/// A transaction's write to one row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// The new value, or `None` for a delete.
    pub value: Option<Bytes>,
    /// The value's time to live, or `None` for the keyspace's default.
    pub ttl: Option<Duration>,
    /// Whether the value takes the expiry of the value that it replaces. `ttl` then applies only if the row is absent. The target must
    /// be read.
    pub keeps_ttl: bool,
}

impl Write {
    /// A write that gives its value this time to live.
    pub fn new(value: Option<Bytes>, ttl: Option<Duration>) -> Write {
        Write {
            value,
            ttl,
            keeps_ttl: false,
        }
    }
}

/// The result of evaluating a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Apply these writes. There is one entry for each target.
    Commit(Vec<Option<Write>>),
    /// Write nothing, because of the targets at these positions.
    Fail(Vec<(usize, Reason)>),
}

/// A version that a transaction wrote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    /// The value, or `None` for a delete.
    pub value: Option<Bytes>,
    /// The row's new version.
    pub etag: Bytes,
}

/// The result of a committed transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The level, session context, clock and receipt. Its answer has no meaning.
    pub reply: Reply,
    /// The ID in the tags of the writes, or `None` if nothing was written.
    pub id: Option<TransactionId>,
    /// Whether an earlier call committed the transaction. If so, `read` and `written` are empty.
    pub replayed: bool,
    /// For each target, the value that the last evaluation got.
    pub read: Vec<Observed>,
    /// For each target, its new version.
    pub written: Vec<Option<Written>>,
    /// For each target, the etag that the earlier call wrote. It has entries only if the call [needs them](Call::needs_etags).
    replayed_etags: Vec<Bytes>,
}

impl Committed {
    /// The etag that the transaction gave the target at this position. It is empty if the target was not written, or if the etag is no
    /// longer known.
    pub fn etag(&self, at: usize) -> Bytes {
        let written = self.written.get(at).and_then(Option::as_ref);
        let etag = written.map(|it| &it.etag).or(self.replayed_etags.get(at));
        etag.cloned().unwrap_or_default()
    }
}

/// The error of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failed {
    /// The reason, and whether the transaction may have been applied.
    pub refusal: Refusal,
    /// The targets that failed or stayed locked, in order.
    pub items: Vec<FailedItem>,
}

/// A target that made a call fail.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailedItem {
    /// The target's position.
    pub index: usize,
    /// The reason from the verdict, [`Reason::NotUnique`] or [`Reason::Contended`].
    pub reason: Reason,
    /// The row, if the verdict of this call failed it, or if its condition failed and the call needs etags.
    pub current: Option<Observed>,
}

/// The turns that a group has lost.
#[derive(Debug, Default)]
pub struct LostTurns {
    /// The rows that the group has waited for.
    pub rows: BTreeSet<Row>,
    /// The nodes that wrote them meanwhile.
    pub winners: BTreeSet<NodeId>,
}

/// The end of a group, whose members have their replies.
#[derive(Debug)]
pub struct Ended<M> {
    /// The members. The caller keeps them until the cleanup has ended.
    pub members: Vec<M>,
    /// The rows that the group has waited for, and the nodes that went first.
    pub lost_turns: LostTurns,
    /// The work that must follow the replies.
    pub cleanup: Cleanup,
}
