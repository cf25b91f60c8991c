//! The cases in which Hansa needs more than the core's availability rules require.
//!
//! Each case is a fault of the product, which a prediction must include. When you fix a fault, delete its functions and their calls.
//! The rule then applies alone.

use std::time::Duration;

use hansa_consistency::unstable::availability::ReplicaCount;

use super::feature::{Outcome, at_risk, unless};
use super::outage::CountsByRegion;
use super::shard::{ShardState, Shards};
use crate::commands::observe::latency::RoundTripMatrix;

/// A node may forward a request to any region whose round trip is within a fifth, plus this time, of the shortest.
const ROUND_TRIP_NOISE: Duration = Duration::from_millis(10);

/// Whether nodes send writes to a region. One running replica suffices, although a commit needs a majority.
pub(super) fn attracts_writes(replicas: &ReplicaCount) -> bool {
    replicas.up > 0
}

/// A write fails if the nearest region that attracts it cannot commit, even if another region could.
pub(super) fn write_does_not_fail_over(
    matrix: &RoundTripMatrix,
    shard: &ShardState<'_>,
    from: &str,
) -> Option<Outcome> {
    if let Some(own) = shard.voters.get(from).filter(|it| attracts_writes(it)) {
        return unless(own.has_majority());
    }
    let running = shard.voters.iter().filter(|it| attracts_writes(it.1));
    let running = running.map(|(to, count)| (matrix.between(from, to), count.has_majority()));
    let limit = running
        .clone()
        .filter_map(|it| it.0)
        .min()
        .map(|it| it + it / 5 + ROUND_TRIP_NOISE);
    let mut candidates = running.filter(|it| it.0 <= limit).map(|it| it.1);
    unless(candidates.clone().any(|commits| commits))
        .or_else(|| at_risk(candidates.any(|commits| !commits)))
}

/// A strong read fails like a write, but only if it finds a value that the region has not logged.
pub(super) fn strong_read_does_not_fail_over(
    matrix: &RoundTripMatrix,
    shard: &ShardState<'_>,
    from: &str,
) -> Option<Outcome> {
    at_risk(write_does_not_fail_over(matrix, shard, from).is_some())
}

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
