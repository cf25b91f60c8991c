//! The outputs of a *step*, in which a replica handles one event. The caller (the *driver*) executes them in order, and holds back messages
//! and replies as `durability.rs` requires. The *store sequence* is a counter that increases as the node writes. The *sequence file* holds
//! a copy of it outside the store, which reveals a store that has lost its newest writes.

mod note;

use std::time::Duration;

use crate::eviction::Eviction;
use crate::key::{NodeId, OpId, ShardId};
use crate::message::Envelope;
use crate::port::Write;
use crate::register::intent::Abandoned;
use crate::request::{Refusal, Reply};
use crate::task::BackgroundTask;
use crate::version::{Origin, Seq};

pub use note::Note;

/// An output of [`crate::replica::Replica::handle`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation for each message"
)]
pub enum Effect {
    /// Apply these writes atomically.
    Persist(Vec<Write>),
    /// The store sequence after this step's writes. The driver must sync it to the sequence file before any vote
    /// (`envelope.message.is_vote()`) of the same group commit leaves the node.
    StoreSequence {
        /// The sequence.
        sequence: u64,
        /// Whether this step both wrote a vote of this node and counted that vote toward a quorum. If so, the sequence must be synced
        /// before any message or reply of this step leaves the node.
        counted: bool,
    },
    /// Send a message to a peer. The driver may drop it if the link is down. A message to this node returns as an
    /// event.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        envelope: Envelope,
    },
    /// Reply to a client.
    Reply {
        /// The ID of the request.
        id: OpId,
        /// The outcome.
        result: Result<Reply, Refusal>,
        /// Whether the reply must wait until earlier writes are durable. It is false for a read that depends on no log entry and no vote
        /// of its own step. Such a reply must still wait if the step read a row whose latest write is not durable yet.
        waits: bool,
    },
    /// Allows the store to drop the entries of this log up to `upto`. Once this step's writes are durable, the core never reads those
    /// entries again. The store may drop them at any time, or keep them. The effect is repeated after every startup.
    ///
    /// A later effect for the same log replaces an earlier one. An effect with `upto` 0 withdraws the permission, when a shard leaves the
    /// node or after a data loss. The store must then keep the old log entries that the node copies for change streams.
    Dispensable {
        /// The shard.
        shard: ShardId,
        /// The writer of the log.
        origin: Origin,
        /// The last entry that may be dropped.
        upto: Seq,
    },
    /// The whole store is outdated, because an operator *evicted* this node's region: the other regions have continued to collect
    /// tombstones without it. The effect is repeated with each heartbeat until the replica is reopened.
    ///
    /// The driver must set the store aside and reopen the replica on an empty store, as after a data loss, keeping only the records in
    /// [`crate::replica::outliving`]. Once the replica votes again, the driver must merge the old store's writes that are newer than the
    /// eviction's `known` time, and then send [`LateMerged`](crate::event::Event::LateMerged).
    Outdated(Eviction),
    /// Send [`crate::event::Event::Tick`] at this monotonic time or earlier. Replaces any earlier wake-up time.
    Wake(Duration),
    /// Send [`Event::Task`](crate::event::Event::Task) soon. The task is background work that is due and that scans the store. Running it within
    /// this step would delay the step.
    Task(BackgroundTask),
    /// Run [`recover`](crate::transaction::recover) for a transaction whose intents have timed out. The effect is repeated for as long as
    /// they remain, so the driver may drop it.
    Recover(Abandoned),
    /// Count a rare event under this name. A note never contains keys or values.
    Note(Note),
}
