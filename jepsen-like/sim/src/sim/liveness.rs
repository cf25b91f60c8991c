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
use super::{client, shares, unrecoverable};

/// Number of the first process that reads at the end; each read is a process of its own.
const FIRST_PROCESS: u64 = 3_000_000;
/// How long one wait for answers lasts, microseconds.
const WAIT_US: u64 = 100_000;

/// Reads every key at level strong in every region that votes, one region after the other. The reads go into
/// the history, so that the checkers judge them too. Returns what was violated.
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
        // Several replicas of a region show the same, which convergence judges: the first will do.
        let mut keys: Vec<&Record> = Vec::new();
        for last in finals {
            if keys.iter().all(|known| known.key != last.key) {
                keys.push(last);
            }
        }
        for last in &keys {
            let key = last.key.as_deref().unwrap_or_default();
            for (op, value, request) in client::strong_reads_in(world.shards(), key) {
                process += 1;
                let now_ns = world.now_us * 1000;
                let mut record = Record::invoked(process, op, key, Level::Strong, now_ns);
                record.value = value;
                record.region = Some(here.clone());
                world.read_at_end(record, request, node);
            }
        }
        wait(world);
        for read in &world.history.records[before..] {
            let last = keys.iter().find(|last| last.key == read.key);
            violations.extend(last.and_then(|last| fault(read, last)));
        }
    }
    if violations.is_empty() {
        violations = take_what_is_left(world, &finals, process);
    }
    if let Some(first) = violations.first_mut() {
        for status in world.statuses() {
            *first += &format!("\n{status:?}");
        }
    }
    violations
}

/// Lets everything that was asked be answered, for as long as a client waits.
fn wait(world: &mut World) {
    let deadline = world.now_us + PATIENCE_US;
    while world.now_us < deadline && world.reads_at_end() > 0 {
        world.run_until(world.now_us + WAIT_US);
    }
    world.give_up_reads_at_end();
}

/// Waits until the shares are spread, then takes all that is left of each quota, here of one and there of another. What nodes hold that never vote again nobody gets.
fn take_what_is_left(world: &mut World, finals: &[Record], mut process: u64) -> Vec<String> {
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
        let Some(request) = client::request_in(world.shards(), Op::Stock, key, Some(&value)) else {
            continue;
        };
        process += 1;
        let now_ns = world.now_us * 1000;
        let mut record = Record::invoked(process, Op::Stock, key, Level::Eventual, now_ns);
        record.value = Some(value);
        world.read_at_end(record, request, status.node);
    }
    wait(world);
    let taken = world.history.records[before..].iter();
    let refused = taken.filter(|it| it.status != Status::Ok);
    refused
        .map(|it| format!("what is left can not be taken: {}", it.describe()))
        .collect()
}

/// Nodes that do not vote although they lost nothing, or not so much that they may never vote again.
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

/// A node that votes in each region in which a majority of the replicas does.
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

/// What is wrong with a strong read, given the region's final read of the key.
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
