//! Checks liveness after the replicas have converged. Every voting region must answer a strong read of every key with
//! the converged value. Any node must be able to withdraw the whole remainder of a quota, which proves that no share
//! was lost.

use std::collections::BTreeMap;

use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::replica::Standing;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::history::{Datum, Level, Op, Record, Status};
use hansa_jepsen_check::workload::keyspaces::holds;

use super::world::{PATIENCE_US, World, too_many_lost};
use super::{clients, shares, unrecoverable};

/// The first process number for the final reads. Each read uses its own process.
const FIRST_PROCESS: u64 = 3_000_000;
/// The interval at which to poll for replies, in microseconds.
const WAIT_US: u64 = 100_000;
/// The most reads at once. A read may have to log its row, and some runs replicate only one entry per round trip.
const OPEN_READS_MAX: usize = 256;

/// Reads every key at level strong in each voting region in turn, and returns the violations. The reads are added to the history, so the
/// checkers also verify them.
pub fn demand(world: &mut World) -> Vec<String> {
    let mut violations = standings(world);
    violations.extend(unrecoverable::check(world));
    let readers = readers(world);
    let regions = world.topology().regions.len();
    if readers.len() <= regions / 2 {
        return violations;
    }
    let finals = world.history.records.iter();
    let finals: Vec<Record> = finals.filter(|r| r.op == Op::Final).cloned().collect();
    let mut process = FIRST_PROCESS;
    for (region, node) in readers {
        let before = world.history.records.len();
        let here = format!("r{}", region.0);
        let finals = finals.iter().filter(|r| r.region.as_ref() == Some(&here));
        // Use the first replica's result. The convergence check verifies that the region's other replicas agree.
        let mut keys: Vec<&Record> = Vec::new();
        for last in finals {
            if keys.iter().all(|known| known.key != last.key) {
                keys.push(last);
            }
        }
        for last in &keys {
            let key = last.key.as_deref().unwrap_or_default();
            for (op, value, request) in clients::strong_reads(world.shards(), key) {
                process += 1;
                let now_ns = world.now_us * 1000;
                let mut record = Record::invoked(process, op, key, Level::Strong, now_ns);
                record.value = value;
                record.region = Some(here.clone());
                world.send_final_read(record, request, node);
            }
            if world.reads_at_end() >= OPEN_READS_MAX {
                wait(world);
            }
        }
        wait(world);
        for read in &world.history.records[before..] {
            let last = keys.iter().find(|last| last.key == read.key);
            violations.extend(last.and_then(|last| fault(read, last)));
        }
    }
    if violations.is_empty() {
        violations = withdraw_remainders(world, &finals, process);
    }
    if let Some(first) = violations.first_mut() {
        for status in world.statuses() {
            *first += &format!("\n{status:?}");
        }
    }
    violations
}

/// Waits for the replies to all pending requests, up to the client timeout.
fn wait(world: &mut World) {
    let deadline = world.now_us + PATIENCE_US;
    while world.now_us < deadline && world.reads_at_end() > 0 {
        world.run_until(world.now_us + WAIT_US);
    }
    world.give_up_reads_at_end();
}

/// Waits until the shares are spread, and then withdraws the remainder of each quota, using the nodes in turn. Does nothing if a node does
/// not vote, because its shares are unavailable.
fn withdraw_remainders(world: &mut World, finals: &[Record], mut process: u64) -> Vec<String> {
    let statuses = world.statuses();
    if statuses.iter().any(|it| it.standing != Standing::Voting) {
        return Vec::new();
    }
    let uneven = shares::demand(world);
    if !uneven.is_empty() {
        return uneven;
    }
    let left: BTreeMap<&str, i64> = finals
        .iter()
        .filter_map(|last| Some((last.key.as_deref()?, last.integer()?)))
        .filter(|(key, left)| holds(key) == Some(ValueType::Quota) && *left > 0)
        .collect();
    let before = world.history.records.len();
    for ((key, left), status) in left.into_iter().zip(statuses.iter().cycle()) {
        let value = Datum::Integer(-left);
        let Some(request) = clients::request(world.shards(), Op::Stock, key, Some(&value)) else {
            continue;
        };
        process += 1;
        let now_ns = world.now_us * 1000;
        let mut record = Record::invoked(process, Op::Stock, key, Level::Eventual, now_ns);
        record.value = Some(value);
        world.send_final_read(record, request, status.node);
        // Some runs retain only two entries for a replica that lags. A burst would then make it copy the shard, one row per round trip.
        wait(world);
    }
    let taken = world.history.records[before..].iter();
    let refused = taken.filter(|it| it.status != Status::Ok);
    refused
        .map(|it| format!("what is left can not be taken: {}", it.describe()))
        .collect()
}

/// Reports the nodes that do not vote, unless too many nodes lost data for them to vote again.
fn standings(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for status in world.statuses() {
        let node = world.nodes.get(&status.node);
        let excused = too_many_lost(&status) && node.is_some_and(|n| n.lost_data);
        if status.standing != Standing::Voting && !excused {
            let (node, standing) = (status.node.0, status.standing.name());
            let why = &status.obstacle;
            violations.push(format!("node {node} is {standing}, not voting: {why:?}"));
        }
    }
    violations
}

/// Returns one voting node for each region in which a majority of the replicas vote.
fn readers(world: &World) -> Vec<(RegionId, NodeId)> {
    let statuses = world.statuses();
    let voting = |node: &NodeId| {
        let mut all = statuses.iter();
        all.any(|status| status.node == *node && status.standing == Standing::Voting)
    };
    let mut readers = Vec::new();
    for (region, nodes) in &world.topology().regions {
        let mut able = nodes.iter().filter(|node| voting(node));
        let enough = able.clone().count() > nodes.len() / 2;
        readers.extend(able.next().filter(|_| enough).map(|node| (*region, *node)));
    }
    readers
}

/// Describes a strong read that failed or differs from the region's final read of the key.
fn fault(read: &Record, last: &Record) -> Option<String> {
    if read.status != Status::Ok {
        let error = read.error.as_deref().unwrap_or("no reason");
        return Some(format!("{}: refused with {error}", read.describe()));
    }
    let same = match (&read.value, &last.value) {
        (Some(Datum::Membership(asked)), Some(Datum::Members(members))) => {
            asked.present == Some(members.contains(&asked.element))
        }
        (read, last) => read == last,
    };
    (!same).then(|| format!("{} differs from {}", read.describe(), last.describe()))
}
