//! Finds the replicas that lack a version which was delivered at level `stable` (R7).
//!
//! The check reads the disks of all replicas, even of those that are down or far behind. After a change of the topology or a data loss, a
//! replica may rightly be incomplete. A replica then counts as lacking a version only if it serves the keyspace and is up to date.
//!
//! A row's version can decrease when its tombstone is collected, or when late writes are merged after an eviction. Such rows are skipped.

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, RegionId, Row, ShardId};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::quorum::is_majority;
use hansa_consistency::record::Record;
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::topology::Topology;

use super::Surroundings;
use super::facts::Facts;
use crate::sim::node::Node;

/// Finds a region in which no majority of the shard's replicas has this version of a register, or a newer one. With `writers_only`,
/// only the regions that write count.
pub(super) fn region_without(
    world: &Surroundings<'_>,
    facts: &Facts,
    level: ChangeLevel,
    row: &Row,
    version: &Bytes,
) -> Option<RegionId> {
    let lacking = lacking(world, facts, row, version);
    let has = |id: NodeId| lacking.iter().all(|it| it.id != id);
    if let Some(topology) = facts.intact_topology() {
        let mut regions = awaited_sets(topology, row.shard(), level);
        return regions.find(|it| !is_majority(&it.1, has)).map(|it| it.0);
    }
    // The nodes may disagree on the replica sets, so require only that some node of the region has the version.
    let is_in = |region: RegionId| {
        world
            .nodes
            .values()
            .any(|it| it.region == region && has(it.id))
    };
    let is_writer = |node: &Node| {
        let tip = world.tip(node.id, row.shard().keyspace, ChangeLevel::Eventual);
        tip.is_some_and(|it| it.1.is_written_by(node.region))
    };
    // A region that has just become a writer may not have been one when the version was delivered.
    let is_awaited =
        |node: &Node| level == ChangeLevel::Stable || (!facts.changes_roles && is_writer(node));
    let mut replicas = lacking
        .iter()
        .filter(|it| is_awaited(it) && is_up_to_date(world, it, row));
    replicas.find(|it| !is_in(it.region)).map(|it| it.region)
}

/// The replicas of a shard in each region that a stream at this level waits for.
pub(super) fn awaited_sets(
    topology: &Topology,
    shard: ShardId,
    level: ChangeLevel,
) -> impl Iterator<Item = (RegionId, Vec<NodeId>)> {
    let sets = topology.replicas(shard).into_iter();
    sets.filter(move |it| {
        level == ChangeLevel::Stable || !topology.read_only.contains(&(shard.keyspace, it.0))
    })
}

/// Finds a replica that has neither this version of a register nor a newer one.
pub(super) fn replica_without(
    world: &Surroundings<'_>,
    facts: &Facts,
    row: &Row,
    version: &Bytes,
) -> Option<NodeId> {
    let is_replica = |node: &&Node| match facts.intact_topology() {
        Some(topology) => topology
            .replicas(row.shard())
            .values()
            .any(|it| it.contains(&node.id)),
        None => is_up_to_date(world, node, row),
    };
    let mut nodes = lacking(world, facts, row, version).into_iter();
    nodes.find(is_replica).map(|it| it.id)
}

/// The nodes that have not lost data and certainly lack a version. They need not be replicas of the row.
fn lacking<'a>(
    world: &Surroundings<'a>,
    facts: &Facts,
    row: &Row,
    version: &Bytes,
) -> Vec<&'a Node> {
    if world.renames || facts.was_collected(row) {
        return Vec::new();
    }
    let lacks = |node: &&Node| {
        let Ok(stored) = node.disk.get(Family::Data, row.as_bytes()) else {
            return false;
        };
        let record = stored.and_then(|it| Record::from_record(&it).ok());
        !node.lost_data && record.is_none_or(|it| it.state.etag() < *version)
    };
    world.nodes.values().filter(lacks).collect()
}

/// Whether a node serves the whole keyspace of a row, and hears from all of its writers.
fn is_up_to_date(world: &Surroundings<'_>, node: &Node, row: &Row) -> bool {
    let tip = world.tip(node.id, row.shard().keyspace, ChangeLevel::Eventual);
    tip.is_some_and(|it| world.is_sound(&it))
}
