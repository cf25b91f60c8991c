//! The membership protocols of stored format 1. That format has no *configuration*, the versioned cluster metadata that all nodes agree on.
//! It also has no *seals*, by which a region decides where one writer's logs end.
//!
//! A cluster uses these protocols during an upgrade, or while the setting `format_max` holds it at format 1. Support for them ends with the
//! first release after 2027-12-31, as does support for the code in `message/format1.rs` and the node's `service/proposals/format1.rs`.
//! `roster.rs` stays, because it is public and is needed to open old stores.
//!
//! In place of seals, the replicas of a region keep a *roster*: the list of the replicas that may write, with the ends
//! of their closed logs. [`crate::roster`] defines it. A shard's logs in one region follow either rosters or seals,
//! never both. Once all nodes can read format 2, each replica set decides a last roster that ends all its logs, and
//! uses seals from then on.
//!
//! # Reading order
//!
//! 1. `format1/rosters.rs`: storing, distributing and applying rosters.
//! 2. `format1/decrees.rs`: deciding the next roster.
//! 3. `format1/handover.rs`: shard transfer after a data loss, in the messages of format 1.
//! 4. `format1/evictions.rs`: evictions of regions that are down, which spread through heartbeats instead of the configuration.

mod decrees;
pub(super) mod evictions;
mod handover;
pub(super) mod rosters;
