//! The core of Hansa, a geo-distributed key-value database: replication, sessions, strong operations and membership as
//! one deterministic state machine.
//!
//! The core makes every decision that affects consistency, but it has no clock, I/O, threads or randomness of its own.
//! The caller passes the time, one *event* and a read-only [view of the store](port::Reader) to
//! [`Replica::handle`](replica::Replica::handle). That call is a *step*. It returns an ordered list of *effects*, such as "write these
//! records" or "send this message". In production, the node's driver executes the effects with real disks and sockets.
//! In tests, the simulator executes them in virtual time, so both run the same protocol code.
//!
//! `docs/internals/architecture.md` shows how the core fits into a node. `docs/reference/guarantees.md` states the
//! guarantees of each consistency level, and `docs/reference/glossary.md` defines the terms.
//!
//! # Terms
//!
//! - A *row* is the unit of storage and replication, such as a register, a counter or one element of a set.
//! - A *keyspace* is a named collection of rows. It is divided into *shards* by partition key.
//! - A *region* is a group of nodes in one location. Each region of a keyspace stores every shard on one or more nodes,
//!   the shard's *replicas*. A shard has no leader.
//! - A request selects a *consistency level*. A replica serves an `eventual` request from its own rows. It serves a
//!   `session` request once it has every write that the client has seen. A `strong` request is a round of Paxos on one
//!   row among a majority of regions.
//!
//! # Invariants
//!
//! - The same inputs and the same seed produce the same effects.
//! - Any two states of a row can be merged. Replicas that have applied the same writes have the same rows, regardless
//!   of order and duplicates.
//! - A message or reply that depends on a write leaves the node only after the write is durable. The caller must
//!   enforce this rule; see [`durability`].
//!
//! # Reading order
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`key`] | IDs of nodes, regions, keyspaces and shards; row keys |
//! | [`clock`] | The hybrid logical clock |
//! | [`version`] | IDs of log entries, ballots, and the order of register writes |
//! | [`value`] | Value types and their merge functions |
//! | [`record`] | Stored rows and log entries |
//! | [`conflict`] | Concurrent writes to a register |
//! | [`topology`] | Regions, nodes, keyspaces and shard placement |
//! | [`session`] | Session tokens |
//! | [`quorum`] | Quorum arithmetic |
//! | [`register`] | The Paxos rules of strong operations |
//! | [`request`], [`message`] | Client requests and their replies; messages between nodes |
//! | [`event`], [`effect`], [`task`] | The inputs and outputs of a step |
//! | [`durability`] | When messages and replies may leave the node |
//! | [`flow`] | The order and the rate at which messages are sent to a peer |
//! | [`port`] | The interface to storage |
//! | [`replica`] | The state machine, which combines the other modules |
//! | [`changes`] | Change streams, which read the replication logs |
//!
//! Read the other modules when you need them:
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`transaction`] | Transactions across rows |
//! | [`index`] | Secondary indexes |
//! | [`sites`], [`site_rows`] | The protocol of edge sites, and the rows that it exchanges |
//! | [`configuration`] | Versioned cluster metadata and rebalancing |
//! | [`roster`] | The lists of a region's replicas that may write, which precede seals |
//! | [`eviction`] | Records of regions that tombstone collection no longer waits for |
//! | [`gap`] | Time ranges in which a region lost writes |
//! | [`tombstone`] | Messages of tombstone collection |
//! | [`sketch`] | Set reconciliation, which finds the rows that differ between two replicas |
//! | [`layout`], [`codec`] | Storage keys and the encoding of stored values |
//! | [`capability`] | The differences between stored formats |
//! | [`availability`] | The rules for when each feature must work |
//! | [`limits`] | Size limits, intervals and timeouts |
//! | [`mutants`] | Deliberate bugs that verify the tests |

#![forbid(unsafe_code)]
#![forbid(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod availability;
pub mod capability;
pub mod changes;
pub mod clock;
pub mod codec;
pub mod configuration;
pub mod conflict;
pub mod durability;
pub mod effect;
pub mod event;
pub mod eviction;
pub mod flow;
mod found;
pub mod gap;
pub mod index;
pub mod key;
pub mod layout;
pub mod limits;
pub mod message;
pub mod mutants;
pub mod port;
pub mod quorum;
pub mod record;
pub mod register;
pub mod replica;
pub mod request;
pub mod roster;
pub mod session;
pub mod site_rows;
pub mod sites;
pub mod sketch;
pub mod task;
pub mod tombstone;
pub mod topology;
pub mod transaction;
pub mod value;
pub mod version;
