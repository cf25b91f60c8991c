//! The end of a run: waits for all backfills and sweeps, and compares queries with scans (I7).

use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::index::{Index, IndexId, StoredIndex};
use hansa_consistency::key::{NodeId, Order};
use hansa_consistency::replica::Standing;
use hansa_consistency::request::{Found, Level, Request, ScannedRow};

use super::oracle::Definition;
use super::query::Query;
use super::report::Count;
use super::{Counts, checker};
use crate::sim::node::Node;
use crate::sim::stores::{await_none, first_at_any_node};
use crate::sim::world::{PATIENCE_US, World};

/// The number of comparisons of which one must succeed. A write that was delayed can still change a row during the first.
const COMPARISONS_MAX: u32 = 3;
/// More pages than any listing of a run needs.
const PAGES_MAX: usize = 5000;

/// Checks I7 in a healed cluster.
pub(in crate::sim) fn finish(world: &mut World) {
    let Some(indexes) = world
        .indexes
        .as_ref()
        .map(|it| it.catalog.indexes().to_vec())
    else {
        return;
    };
    let mut violation = await_none(world, |world| {
        first_at_any_node(world, |_, node| unfinished(node, &indexes))
    });
    // If too many nodes have lost data, some shards stay unavailable. The liveness check reports any other node that does not vote.
    let statuses = world.statuses();
    let mut replicas = world.nodes.values().filter_map(|it| it.replica.as_ref());
    let is_available = statuses.iter().all(|it| it.standing == Standing::Voting)
        && replicas.all(|it| it.unrecoverable_shards().is_empty());
    if violation.is_none() && is_available {
        for _ in 0..COMPARISONS_MAX {
            violation = compare_regions(world, &indexes).err();
            if violation.is_none() {
                world.with_indexes(|it, _| it.counts.add(Count::Finished));
                break;
            }
            world.run_until(world.now_us + PATIENCE_US);
        }
    }
    world.with_indexes(|it, _| {
        it.violations
            .extend(violation.map(|it| format!("I7: {it}")))
    });
}

/// Describes a node's remaining work. Without any, I1 and I2 leave no entry of a dropped index or of a released shard.
fn unfinished(node: &Node, indexes: &[Index]) -> Option<String> {
    if let Some(key) = node.disk.damaged_data().next() {
        return Some(format!("has not repaired {key:?}"));
    }
    let stored = StoredIndex::load_all(&node.disk).unwrap_or_default();
    let is_done = |it: &StoredIndex| {
        indexes.contains(&it.index) && !it.is_dropped && it.backfill.is_none() && it.sweep.is_none()
    };
    let is_finished = stored.len() == indexes.len() && stored.iter().all(is_done);
    (!is_finished).then(|| format!("has {stored:?} instead of the complete indexes {indexes:?}"))
}

/// Compares all indexes with scans at one node of each region, and at level strong in the first region.
fn compare_regions(world: &mut World, indexes: &[Index]) -> Result<(), String> {
    let regions = world.topology().regions.values();
    let nodes: Vec<NodeId> = regions.filter_map(|it| it.last().copied()).collect();
    for index in indexes {
        for node in &nodes {
            compare(world, *node, Level::Eventual, index.id)?;
        }
    }
    compare(world, nodes[0], Level::Strong, indexes[0].id)
}

fn compare(world: &mut World, node: NodeId, level: Level, id: IndexId) -> Result<(), String> {
    let shards = world.topology().shards();
    let shards: Vec<_> = shards.filter(|it| it.keyspace == id.keyspace).collect();
    let mut scanned = Vec::new();
    for shard in shards {
        scanned.extend(list(world, node, Level::Eventual, Query::of_shard(shard))?);
    }
    // No definition has several `match` fields.
    let matches = match Definition::of(id).matched.first() {
        Some(field) => field.operands().into_iter().map(|it| vec![it]).collect(),
        None => vec![Vec::new()],
    };
    for (number, matched) in matches.into_iter().enumerate() {
        let mut query = Query::of_index(id, matched);
        let is_descending = (usize::from(node.0) + number) % 2 == 1;
        if is_descending {
            query.order = Order::Descending;
        }
        query.limit = 4;
        let mut listed = list(world, node, level, query.clone())?;
        let is_selected = |it: &&ScannedRow| match (&it.found, &world.indexes) {
            (Found::Value(value), Some(indexes)) => {
                let position = query.position(&indexes.oracle, &it.row, value, None);
                position.is_some()
            }
            _ => false,
        };
        let mut expected: Vec<ScannedRow> = scanned.iter().filter(is_selected).cloned().collect();
        // The check of each page has covered the order.
        for rows in [&mut listed, &mut expected] {
            rows.sort_by(|a, b| a.row.cmp(&b.row));
        }
        if listed != expected {
            return Err(format!(
                "node {} answers {query:?} at {level:?} with {listed:?}\nbut a scan gives {expected:?}",
                node.0
            ));
        }
    }
    Ok(())
}

/// Reads all pages of a query. Omits the values that have a time to live, because they can expire between two listings.
fn list(
    world: &mut World,
    node: NodeId,
    level: Level,
    mut query: Query,
) -> Result<Vec<ScannedRow>, String> {
    let mut rows = Vec::new();
    for _ in 0..PAGES_MAX {
        let number = world.send_request(node, Request::new(query.command(), level, Duration::ZERO));
        let deadline_us = world.now_us + PATIENCE_US;
        let result =
            std::iter::from_fn(|| world.next_answer(deadline_us)).find(|it| it.0 == number);
        let (Some((_, Ok(reply))), Some(indexes)) = (&result, &world.indexes) else {
            return Err(format!(
                "node {} answers {query:?} at {level:?} with {result:?}",
                node.0
            ));
        };
        let page = query.check(&indexes.oracle, &reply.answer)?;
        rows.extend(
            page.rows
                .into_iter()
                .filter(|it| it.expires_at == Hlc::ZERO),
        );
        if page.next.is_none() {
            return Ok(rows);
        }
        query.resume = page.next;
    }
    Err(format!("{query:?} does not end at node {}", node.0))
}

/// Ends a run's indexes, and adds their violations. Returns `None` if the run has no indexes.
pub(in crate::sim) fn report(
    world: &mut World,
    violations: &mut Vec<(String, String)>,
) -> Option<Counts> {
    let mut indexes = *world.indexes.take()?;
    for node in world.nodes.values() {
        let checks = &mut indexes.entry_checks;
        checks.check_store(&indexes.oracle, node, world.now_us);
    }
    let ledger = &world.invariants.transactions;
    let reads = checker::check(
        &indexes.history,
        &indexes.oracle,
        ledger,
        &mut indexes.counts,
    );
    let entries = indexes.entry_checks.violation.into_iter();
    let all = entries
        .chain(indexes.removal_checks.violation)
        .chain(indexes.violations.into_iter().take(3))
        .chain(reads.into_iter().take(3));
    violations.extend(all.map(|it| ("indexes".to_owned(), it)));
    indexes.counts.add(Count::Run);
    Some(indexes.counts)
}
