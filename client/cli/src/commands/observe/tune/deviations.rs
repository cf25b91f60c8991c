//! The cases in which Hansa needs more than the core's availability rules require.
//!
//! Each case is a limit of the product, which a prediction must include. When you remove a limit, delete its
//! functions and their calls. The rule then applies alone.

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

/// A stream without `order_by_key` delivers no further changes from a region that has a stalled shard.
pub(super) fn stream_waits_for_stalled_shard(
    shard: &ShardState<'_>,
    regions: &CountsByRegion<'_>,
) -> Option<Outcome> {
    unless(!is_stalled(shard, regions))
}

/// A continuous backup has one position per region, which a shard without a majority there holds back. The backup therefore stops unless
/// some region has a majority of every shard.
pub(super) fn backup_needs_one_intact_region(shards: &Shards<'_>) -> Option<Outcome> {
    let voters = || shards.iter().flat_map(|it| &it.1).map(|it| &it.voters);
    let is_intact = |region: &str| {
        let mut counts = voters().filter_map(|it| it.get(region));
        counts.all(|it| it.has_majority())
    };
    unless(voters().flat_map(|it| it.keys()).copied().any(is_intact))
}

/// A continuous backup marks its times as incomplete while any voting region lacks a majority.
pub(super) fn backup_needs_every_region(shard: &ShardState<'_>) -> Option<Outcome> {
    at_risk(!shard.hears_all_writers())
}
