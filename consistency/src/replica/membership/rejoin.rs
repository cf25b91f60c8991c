//! Rejoining the cluster after a restart, after data loss, or after the eviction of a region.

pub(crate) mod lost;
pub(crate) mod start;
pub(crate) mod stores;
