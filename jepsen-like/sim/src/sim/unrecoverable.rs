//! A node that lost the only voting replica of a keyspace votes again, and reports exactly that keyspace's shards as unrecoverable.

use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::ShardId;
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::replica::Obstacle;
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::request::Reason;

use super::node::Node;
use super::world::World;

/// Returns the violations. Runs whose topology changes are skipped, because their voters may differ from those at the loss.
pub(super) fn check(world: &World) -> Vec<String> {
    let profile = &world.profile;
    let changes = profile.move_us > 0 || profile.configure_us > 0 || profile.adds_keyspaces;
    if changes || world.nodes.len() < 2 {
        return Vec::new();
    }
    let nodes = world.nodes.values();
    nodes.filter_map(|node| violation(world, node)).collect()
}

fn violation(world: &World, node: &Node) -> Option<String> {
    let (replica, now) = (node.replica.as_ref()?, node.now(world.now_us));
    let stored = |key: &[u8]| u64::from_record(&node.disk.get(Family::Meta, key).ok()??).ok();
    let number = node.id.0;
    if let Some(obstacle) = replica.status(now).obstacle {
        return (obstacle == Obstacle::TooManyLost(vec![node.id]))
            .then(|| format!("node {number} does not vote because of shards that only it held"));
    }
    let topology = world.topology();
    let is_only_voter = |shard: &ShardId| {
        let replicas = topology.replicas(*shard);
        let regions = topology.voting_regions(shard.keyspace);
        let voters = regions.filter_map(|it| replicas.get(&it)).flatten();
        voters.eq([&node.id])
    };
    let expected: Vec<ShardId> = match stored(layout::READMITTED) {
        Some(_) if !node.is_loss_partial => topology.shards().filter(is_only_voter).collect(),
        _ => Vec::new(),
    };
    let is_rejected = |shard: &ShardId| {
        let stream = replica.resolved_times(now, shard.keyspace, ChangeLevel::Eventual);
        stream.is_err_and(|it| it.reason == Reason::KeyspaceLost)
    };
    let reported = replica.unrecoverable_shards();
    (reported != expected || !expected.iter().all(is_rejected)).then(|| {
        format!("node {number} must reject the lost shards {expected:?}, and reports {reported:?}")
    })
}
