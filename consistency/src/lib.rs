//! Hansa's pure core: replication, sessions and the strong register.
//!
//! No clock, no I/O, no threads, no ambient randomness: time, events and a read-only
//! view of storage go into [`replica::Replica::step`], effects come out in order. The
//! node's driver carries them out for real; the simulator carries them out in virtual
//! time. What each level promises stands in `docs/reference/guarantees.md`.
//!
//! Reading order: [`key`], [`clock`], [`version`] (names and orders) - [`value`],
//! [`record`], [`conflict`] (what is stored) - [`session`], [`quorum`], [`roster`], [`topology`] (who has seen
//! what, who must agree) - [`register`] (the strong register's arithmetic) - [`tombstone`], [`eviction`] (what may be forgotten, and without whom) -
//! [`sketch`] (what two replicas hold differently) - [`message`], [`event`], [`effect`] (the borders) - [`replica`]
//! (everything together) - [`changes`] (what it has logged, as a stream).

#![forbid(unsafe_code)]
#![forbid(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod changes;
pub mod clock;
pub mod codec;
pub mod configuration;
pub mod conflict;
pub mod effect;
pub mod event;
pub mod eviction;
pub mod gap;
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
pub mod sketch;
pub mod tombstone;
pub mod topology;
pub mod value;
pub mod version;

/// The former name of [`mutants`].
pub use mutants as rules;
