//! The end of a run: waits for the check and the queues, and compares the final rows with the catalog and the replies (B7, B8).

use super::Creation;
use super::monitor::stored_record;
use crate::sim::stores::await_none;
use crate::sim::world::World;

/// Stops the creation, if the run has one. If all nodes vote, it first waits until the work is done, and checks the rows.
pub(in crate::sim::transactions) fn finish(world: &mut World, all_vote: bool) {
    if all_vote && creation(world).is_some() {
        let violations = match await_none(world, unfinished_work) {
            Some(work) => vec![format!("B7: {work}")],
            None => check_final_rows(world),
        };
        world.barriers.violations.extend(violations);
    }
    let transactions = world.transactions.as_mut();
    if let Some(creation) = transactions.and_then(|it| it.creation.as_mut()) {
        creation.is_stopped = true;
    }
}

fn creation(world: &World) -> Option<&Creation> {
    world.transactions.as_ref()?.creation.as_ref()
}

fn unfinished_work(world: &World) -> Option<String> {
    let creation = creation(world)?;
    let catalog = &world.barriers.catalog;
    if creation.has_changes_left(catalog) {
        return Some(format!("the operator has changes left for {catalog:?}"));
    }
    if catalog.checks.values().any(|it| it.duplicates.is_none()) {
        let checks = &creation.checks;
        return Some(format!("a check of {catalog:?} has not ended: {checks:?}"));
    }
    if creation.operator.is_busy(catalog) {
        return Some(format!("duplicates remain: {:?}", creation.operator));
    }
    let queue = world.nodes.values().find_map(|node| {
        let (_, rows) = node.replica.as_ref()?.unchecked_rows().pop_first()?;
        Some(format!("node {} has {rows} unchecked rows", node.id.0))
    });
    let open = creation.operations.iter().find(|it| !it.has_ended());
    queue
        .or_else(|| open.map(|it| format!("an operation has not ended: {it:?}")))
        .or_else(|| (!world.converged()).then(|| "the replicas differ".to_owned()))
}

fn check_final_rows(world: &World) -> Vec<String> {
    let (monitor, mut violations, mut values) = (&world.barriers, Vec::new(), Vec::new());
    for row in &monitor.rows {
        // The strong version can restart after the collection of a tombstone.
        let was_collected = world.forgotten.was_collected_since(row, 0)
            || world.retired.was_collected_since(row, 0);
        let acknowledged = monitor.acknowledged.get(row).filter(|_| !was_collected);
        let nodes = world.nodes.values();
        for node in nodes.filter(|it| world.should_hold(it.id, row.shard())) {
            let state = stored_record(node, row).map(|it| it.state);
            let etag = state.as_ref().map(|it| it.etag()).unwrap_or_default();
            if let Some(newer) = acknowledged.filter(|it| **it > etag) {
                violations.push(format!(
                    "B8: node {} ends with version {etag:x} of {row:?}, but {newer:x} was acknowledged",
                    node.id.0
                ));
            }
            let value = state.and_then(|it| it.bytes().cloned());
            values.extend(value.map(|it| (row.clone(), it)));
        }
    }
    let checks = &monitor.catalog.checks;
    if !checks.values().all(|it| it.has_found_duplicates())
        && let Some(duplicate) = monitor.duplicates(&values).pop()
    {
        violations.push(format!(
            "B7: the run ends with {checks:?} and empty queues, but has {duplicate:?}"
        ));
    }
    violations
}
