//! The migration from the membership records of stored format 1. That format has no *configuration*, the versioned cluster metadata that
//! all nodes agree on. It also has no *seals*, by which a region decides where one writer's logs end.
//!
//! In place of seals, the replicas of a region kept a *roster*: the list of the replicas that may write, with the ends of their closed
//! logs. [`crate::roster`] defines it. A shard's logs in one region follow either rosters or seals, never both. Each replica set decides a
//! last roster that ends all its logs, and uses seals from then on. No node can do this alone, because the replicas can hold different
//! uncommitted entries. A majority of the set is enough.
//!
//! A new cluster passes through the same states, because an empty store looks like a store of format 1 that has no roster yet. Its replica
//! sets decide a last roster at once, and its evictions and lost writes are recorded here until it has its first configuration.
//!
//! # Reading order
//!
//! 1. `migration/rosters.rs`: reading, distributing and applying rosters.
//! 2. `migration/decrees.rs`: deciding the last roster.
//! 3. `migration/evictions.rs`: carrying evictions into the first configuration.

mod decrees;
pub(super) mod evictions;
pub(super) mod rosters;
