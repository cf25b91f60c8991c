//! The cases in which Hansa needs more than the core's availability rules require.
//!
//! Each case is a fault of the product, which a prediction must include. When you fix a fault, delete its functions and their calls.
//! The rule then applies alone.

use super::feature::{Outcome, at_risk, unless};
use super::outage::CountsByRegion;
use super::shard::{ShardState, Shards};

/// Whether a region has lost its majority for the shard, but keeps writing to other shards. `regions` counts all nodes.
fn is_stalled(shard: &ShardState<'_>, regions: &CountsByRegion<'_>) -> bool {
    shard
        .voters
        .iter()
        .any(|(region, it)| !it.has_majority() && regions.get(region).is_some_and(|it| it.up > 0))
}

/// A session that has seen a region's newer writes waits for a stalled shard, even if the shard has no write that the session needs.
pub(super) fn session_waits_for_stalled_shard(
    shard: &ShardState<'_>,
    regions: &CountsByRegion<'_>,
) -> Option<Outcome> {
    unless(!is_stalled(shard, regions))
}

/// A stream delivers no further changes from a region that has a stalled shard.
pub(super) fn stream_waits_for_stalled_shard(
    shard: &ShardState<'_>,
    regions: &CountsByRegion<'_>,
) -> Option<Outcome> {
    unless(!is_stalled(shard, regions))
}

/// A stream is never forwarded to another region.
pub(super) fn stream_is_not_forwarded(shard: &ShardState<'_>, from: &str) -> Option<Outcome> {
    unless(shard.has_replica_in(from))
}

/// A continuous backup stops unless one region has all shards.
pub(super) fn backup_needs_all_shards_in_one_region(
    shards: &Shards<'_>,
    regions: &CountsByRegion<'_>,
) -> Option<Outcome> {
    let has_all = |region: &str| {
        let mut states = shards.iter().flat_map(|it| &it.1);
        states.all(|it| it.has_replica_in(region))
    };
    unless(regions.keys().copied().any(has_all))
}

/// A continuous backup marks its times as incomplete while any voting region lacks a majority.
pub(super) fn backup_needs_every_region(shard: &ShardState<'_>) -> Option<Outcome> {
    at_risk(!shard.hears_all_writers())
}
