//! Tests repair. After convergence, a disk loses some rows and corrupts others without any log entry, and repair must
//! restore every row. `repair/differences.rs` makes all replicas differ at once.

pub mod differences;

use std::collections::BTreeSet;

use bytes::Bytes;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::record::Record;
use hansa_consistency::replica::Standing;

use super::world::World;

/// The time allowed for repair, in virtual microseconds.
const WITHIN_US: u64 = 60_000_000;
/// The interval at which to check for convergence, in microseconds.
const LOOK_US: u64 = 500_000;

/// Damages one node's rows, starts a repair on any voting node, and returns the violations. `chance` selects both nodes.
pub fn demand(world: &mut World, chance: u64) -> Vec<String> {
    let statuses = world.statuses();
    let voting = statuses.iter().filter(|it| it.standing == Standing::Voting);
    let voting: Vec<NodeId> = voting.map(|status| status.node).collect();
    if voting.len() < 2 {
        return Vec::new();
    }
    let pick = |place: u64| voting[(place % voting.len() as u64) as usize];
    let (victim, mut leader) = (pick(chance), pick(chance / 7));
    // A node compares only the shards that it stores.
    let mut rows = world.nodes[&victim]
        .disk
        .records()
        .into_keys()
        .filter_map(Row::from_bytes);
    if rows.any(|it| !world.should_hold(leader, it.shard())) {
        leader = victim;
    }
    let Some(node) = world.nodes.get_mut(&victim) else {
        return Vec::new();
    };
    let harmed = node.disk.harm_rows(chance);
    world.deliver(leader, Event::Repair { mend: true });
    let deadline = world.now_us + world.sizes().time_limit_us(WITHIN_US);
    while world.now_us < deadline {
        world.run_until(world.now_us + LOOK_US);
        if world.converged() {
            return Vec::new();
        }
    }
    let (victim, leader) = (victim.0, leader.0);
    let mut text = format!(
        "{harmed} rows of node {victim} were lost or damaged, node {leader} compared them, and the replicas still differ"
    );
    for status in world.statuses() {
        text += &format!("\n{status:?}");
    }
    text += &differences(world);
    vec![text]
}

/// Describes the rows that differ between the first node and any other node.
pub(super) fn differences(world: &World) -> String {
    let mut nodes = world
        .nodes
        .iter()
        .map(|(id, node)| (id.0, node.disk.records()));
    let Some((first, mine)) = nodes.next() else {
        return String::new();
    };
    let mut text = String::new();
    for (other, theirs) in nodes {
        let rows: BTreeSet<&Bytes> = mine.keys().chain(theirs.keys()).collect();
        for row in rows {
            let (here, there) = (mine.get(row), theirs.get(row));
            if here.and_then(Record::compared) != there.and_then(Record::compared) {
                let row = Row::from_bytes(row.clone()).map(|row| row.parts());
                text += &format!("\n{row:?}: {first} has {here:?}, {other} has {there:?}");
            }
        }
    }
    text
}
