//! Once all faults have healed, no region keeps more of a quota than its even part plus a quarter. A lost region therefore strands
//! only that much.

use std::collections::BTreeSet;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::topology::{Topology, ValueType};
use hansa_consistency::value::{Quota, State};
use hansa_jepsen_check::history;
use hansa_jepsen_check::workload::keyspaces::holds;

use super::clients;
use super::node::Node;
use super::world::World;

/// Time in which the shares must be spread, in microseconds. It allows for a scan and several rounds of transfers.
const SPREAD_WITHIN_US: u64 = 30_000_000;

/// Waits until the shares of all quotas are spread, and returns the violations. All nodes must be voting.
pub(super) fn demand(world: &mut World) -> Vec<String> {
    let keys = history::keys(&world.history.records).into_iter();
    let quotas: BTreeSet<String> = keys
        .filter(|key| holds(key) == Some(ValueType::Quota))
        .collect();
    let mut violations = uneven_quotas(world, &quotas);
    let deadline = world.now_us + world.sizes().time_limit_us(SPREAD_WITHIN_US);
    while !violations.is_empty() && world.now_us < deadline {
        world.run_until(world.now_us + 1_000_000);
        violations = uneven_quotas(world, &quotas);
    }
    violations
}

fn uneven_quotas(world: &World, keys: &BTreeSet<String>) -> Vec<String> {
    let uneven = |key: &String| {
        let (keyspace, name) = clients::split_key(key);
        let row = clients::row_in(world.shards(), keyspace, name, None)?;
        let mut quotas = world.nodes.values().filter_map(|it| stored(it, &row));
        let excess = quotas.find_map(|quota| excess(world.topology(), &row, &quota))?;
        Some(format!("the shares of {key} are not spread: {excess}"))
    };
    keys.iter().filter_map(uneven).collect()
}

fn stored(node: &Node, row: &Row) -> Option<Quota> {
    let record = node.disk.get(Family::Data, row.as_bytes()).ok()??;
    match Record::from_record(&record).ok()?.state {
        State::Quota(quota) => Some(quota),
        _ => None,
    }
}

/// Describes a region that holds too much. Shares of former replicas count only toward the total.
fn excess(topology: &Topology, row: &Row, quota: &Quota) -> Option<String> {
    let share = |node: NodeId| quota.share(|it| it == node);
    let nodes = topology.nodes().chain(topology.former.keys().copied());
    let total: u64 = nodes.map(share).sum();
    let replicas = topology.replicas(row.shard());
    let regions: Vec<_> = topology.voting_regions(row.shard().keyspace).collect();
    let even = total.div_ceil(regions.len().max(1) as u64);
    regions.iter().find_map(|region| {
        let held: u64 = replicas.get(region)?.iter().copied().map(share).sum();
        (held > even + even / 4).then(|| format!("r{} holds {held} of {total}", region.0))
    })
}
