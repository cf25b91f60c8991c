//! Checks the nodes' stores directly, because clients cannot observe most faults of background work.
//!
//! | Property | When | Meaning |
//! | --- | --- | --- |
//! | `audit` | Every second, and after steps of rebalancing and row copies | A restart would load the state that the node has in memory, and all totals over shards are correct. |
//! | `stray_data` | At the same times | A node has records only of shards that it holds, or whose deletion a restart would resume. |
//! | `stray_data` | When a node first requests votes after a data loss | The node has dropped all its earlier votes. |
//! | `recovery` | After healing | Every value that a voter has accepted reaches its rows. |
//! | `cleanup` | At the end | No column family has a record that the node no longer needs. |
//!
//! The first two properties hold after every step. They therefore show that a crash would do harm, even if the node does not crash.
//! `summaries.rs` compares the other totals, lists and digests with the stores.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode;
use hansa_consistency::configuration::Placement;
use hansa_consistency::conflict::Conflict;
use hansa_consistency::key::{KeyspaceId, ShardId, is_index_entry};
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::replica::Standing;
use hansa_consistency::value::State;
use hansa_consistency::version::Ballot;

use super::disk::Disk;
use super::node::Node;
use super::world::World;

/// The time that recovery and clean-up may each take with the default batch sizes, in microseconds.
const WITHIN_US: u64 = 60_000_000;

/// The key prefixes in the family `meta` that are followed by a shard, and that the release of the shard deletes.
const SHARD_METADATA: [&[u8]; 5] = [
    layout::EPOCH,
    layout::SEALS,
    layout::SNAPSHOT,
    layout::FORGOTTEN,
    layout::HISTORY,
];

/// Checks the properties `audit` and `stray_data` at a running node, and collects the result of `early_messages.rs`. Returns the first
/// violation and its property.
pub(super) fn check_node(node: &Node, now_us: u64) -> Option<(&'static str, String)> {
    let located = |text: String| format!("node {} at {} ms: {text}", node.id.0, now_us / 1000);
    if let Some(violation) = &node.early.violation {
        return Some(("early_messages", located(violation.clone())));
    }
    if let Some(violation) = node.predictions.violation() {
        return Some(("predictions", located(violation)));
    }
    let replica = node.replica.as_ref()?;
    if node.disk.is_damaged() || node.disk.hides_pending {
        return None;
    }
    let faults = replica.audit(&node.disk);
    let faults = faults.unwrap_or_else(|damage| vec![damage.to_string()]);
    if let Some(fault) = faults.into_iter().next() {
        return Some(("audit", located(fault)));
    }
    let deleting = shards_under(&node.disk, Family::Meta, layout::LEAVING);
    let earlier_votes = || {
        let with_slots = shards_under(&node.disk, Family::Slot, &[]);
        let shard = with_slots.difference(&deleting).next()?;
        Some(format!(
            "requests votes after a data loss, but still has earlier votes in {shard:?}"
        ))
    };
    let of_other_shard = || {
        let known = replica.configuration().filter(|it| it.is_applied())?;
        stray_records(&node.disk, |shard| {
            let placement = Placement::of(&known.topology, &known.moves, shard);
            placement.holders().contains(node.id) || deleting.contains(&shard)
        })
    };
    let stray = node.begins_vote_recovery.then(earlier_votes).flatten();
    let stray = stray.or_else(of_other_shard)?;
    // A removed node keeps its records for the operator.
    let is_removed = replica.status(node.now(now_us)).moves.is_removed;
    (!is_removed).then(|| ("stray_data", located(stray)))
}

/// Waits until the replicas have converged and the property `recovery` holds. Returns the violation.
///
/// After a restart, a node scans its slots for unsettled values. With small batches, the replicas can be equal long before that scan ends.
pub(super) fn await_recovery(world: &mut World) -> Option<String> {
    await_none(world, |world| {
        let unsettled = first_at_any_node(world, unsettled_value);
        unsettled.or_else(|| (!world.converged()).then(|| "the replicas differ again".to_owned()))
    })
}

/// Waits until the property `cleanup` holds. Returns the violation.
pub(super) fn await_cleanup(world: &mut World) -> Option<String> {
    await_none(world, |world| {
        // Truncation and tombstone collection need all replicas. Runs with the default sizes do not wait for them, to save time.
        let is_thorough = !world.sizes().is_default()
            && world
                .statuses()
                .iter()
                .all(|it| it.standing == Standing::Voting);
        first_at_any_node(world, |world, node| {
            let needless = || needless_entry(world, node).or_else(|| old_tombstone(world, node));
            leftover(world, node).or_else(|| is_thorough.then(needless).flatten())
        })
    })
}

/// Runs the world until `find` finds nothing. Returns the last finding if the time limit passes first.
pub(super) fn await_none(
    world: &mut World,
    find: impl Fn(&World) -> Option<String>,
) -> Option<String> {
    let limit_us = world.sizes().time_limit_us(WITHIN_US);
    let deadline = world.now_us + limit_us;
    loop {
        let found = find(world)?;
        if world.now_us >= deadline {
            return Some(format!("after {} s, {found}", limit_us / 1_000_000));
        }
        world.run_until(world.now_us + 1_000_000);
    }
}

pub(super) fn first_at_any_node(
    world: &World,
    find: impl Fn(&World, &Node) -> Option<String>,
) -> Option<String> {
    let mut members = world
        .nodes
        .values()
        .filter(|it| world.topology().has(it.id));
    members.find_map(|node| Some(format!("node {} {}", node.id.0, find(world, node)?)))
}

/// Describes a record of a shard or keyspace that the node no longer holds, or of work that should have ended.
fn leftover(world: &World, node: &Node) -> Option<String> {
    let (topology, disk) = (world.topology(), &node.disk);
    let holds = |shard| {
        topology
            .replicas(shard)
            .values()
            .any(|it| it.contains(&node.id))
    };
    let unfinished = [layout::LEAVING, layout::SNAPSHOT]
        .into_iter()
        .find_map(|prefix| {
            let shard = shards_under(disk, Family::Meta, prefix).pop_first()?;
            Some(format!(
                "still has the record {} of {shard:?}",
                prefix.escape_ascii()
            ))
        });
    let is_in_region = |keyspace| {
        let policy = topology.keyspace(keyspace);
        policy.is_some_and(|it| it.regions.contains(&node.region))
    };
    let stray_conflict = |key: &[u8], record: &Bytes| {
        if key == layout::CONFLICT_LOG {
            return None;
        }
        if layout::conflict_number(key).is_none() {
            let number = u64::from_record(record).ok()?;
            let is_dangling = disk.get(Family::Ledger, &layout::conflict(number)) == Ok(None);
            return is_dangling
                .then(|| format!("has an index entry of the removed conflict {number}"));
        }
        let keyspace = Conflict::from_record(record).ok()?.row.shard().keyspace;
        (!is_in_region(keyspace))
            .then(|| format!("has a conflict of {keyspace:?}, which has left its region"))
    };
    stray_records(disk, holds)
        .or(unfinished)
        .or_else(|| find_record(disk, Family::Ledger, &[], stray_conflict))
}

/// Describes the first shard that has records on the disk although `may_have` is false. `indexes/entries.rs` checks index entries.
fn stray_records(disk: &Disk, may_have: impl Fn(ShardId) -> bool) -> Option<String> {
    let rows = [Family::Data, Family::Slot, Family::Log].map(|it| (it, &[][..]));
    let metadata = SHARD_METADATA.map(|it| (Family::Meta, it));
    rows.into_iter()
        .chain(metadata)
        .find_map(|(family, prefix)| {
            let mut shards = shards_under(disk, family, prefix).into_iter();
            let shard = shards.find(|it| !is_index_entry(&it.prefix()) && !may_have(*it))?;
            let (family, prefix) = (family.name(), prefix.escape_ascii());
            Some(format!(
                "has records under {family}:{prefix} of {shard:?}, which it does not hold"
            ))
        })
}

/// Describes a log entry that is still stored although all replicas have it and no history is kept.
fn needless_entry(world: &World, node: &Node) -> Option<String> {
    if !world.profile.retention.history.is_zero() {
        return None;
    }
    find_record(&node.disk, Family::Log, &[], |key, _| {
        let (shard, origin, seq) = layout::entry_of(key)?;
        Some(format!(
            "has not truncated entry {seq} of {origin:?} in {shard:?}"
        ))
    })
}

/// Describes a tombstone or an expired value, if the run collects tombstones immediately.
fn old_tombstone(world: &World, node: &Node) -> Option<String> {
    if world.profile.retention.deleted > Duration::from_secs(1) {
        return None;
    }
    let now = node.now(world.now_us);
    let now = Hlc::from_ms(node.replica.as_ref()?.status(now).time(now).wall_ms);
    find_record(&node.disk, Family::Data, &[], |key, record| {
        let record = Record::from_record(record).ok();
        let record = record.filter(|_| !is_index_entry(key))?;
        let is_tombstone = matches!(record.state, State::Register(_) | State::Element(_))
            && !record.state.is_found(now);
        is_tombstone.then(|| {
            format!(
                "has not collected the tombstone {}: {record:?}",
                key.escape_ascii()
            )
        })
    })
}

/// Describes a value that a voter has accepted, and whose ballot is newer than the chosen ballot of its row.
fn unsettled_value(world: &World, node: &Node) -> Option<String> {
    let status = node.replica.as_ref()?.status(node.now(world.now_us));
    if status.standing != Standing::Voting || !status.strong_available {
        return None;
    }
    find_record(&node.disk, Family::Slot, &[], |key, record| {
        let (row, _) = layout::slot_row(key).filter(|it| it.1 == layout::ACCEPTED)?;
        let accepted = Accepted::from_slot_record(record).ok()?;
        let stored = node.disk.get(Family::Data, row.as_bytes()).ok()?;
        let stored = stored.and_then(|it| Record::from_record(&it).ok());
        let chosen = stored.as_ref().map(|it| it.chosen);
        let mut voters = world.topology().voting_regions(row.shard().keyspace);
        let is_unsettled = accepted.value.state.is_some()
            && chosen.is_none_or(|it| it < accepted.ballot)
            && !stored.is_some_and(|it| has_replaced_tombstone(&it, &accepted))
            && voters.any(|it| it == node.region);
        let ballot = accepted.ballot;
        is_unsettled
            .then(|| format!("has accepted {ballot:?} for {row:?}, but its row shows {chosen:?}"))
    })
}

/// Whether a row may have been written again after the accepted value was retired as its tombstone. Such a write resets the chosen ballot.
/// The slot can still exist, because a copy of rows can deliver a retired tombstone before the collection drops the local slot.
fn has_replaced_tombstone(record: &Record, accepted: &Accepted) -> bool {
    let is_replaced = |it: &State| !it.is_found(Hlc(u64::MAX)) && record.state.beyond(Some(it));
    record.chosen == Ballot::ZERO && accepted.value.state.as_ref().is_some_and(is_replaced)
}

/// The shards that follow `prefix` in the keys of a family. Reads one record of each shard.
pub(super) fn shards_under(disk: &Disk, family: Family, prefix: &[u8]) -> BTreeSet<ShardId> {
    let shard_of = |key: &[u8]| {
        let [a, b, c, d] = *key.strip_prefix(prefix)?.first_chunk::<4>()?;
        Some(ShardId {
            keyspace: KeyspaceId(u16::from_be_bytes([a, b])),
            index: u16::from_be_bytes([c, d]),
        })
    };
    let (mut shards, mut from) = (BTreeSet::new(), Some(prefix.to_vec()));
    while let Some(start) = from
        && let Some(Some(shard)) = find_record(disk, family, &start, |key, _| Some(shard_of(key)))
    {
        shards.insert(shard);
        from = shard.end().map(|end| [prefix, &end[..]].concat());
    }
    shards
}

/// Returns the first result of `find` for the records from a key on. The search ends at a damaged record, which other checks report.
pub(super) fn find_record<T>(
    disk: &Disk,
    family: Family,
    from: &[u8],
    find: impl Fn(&[u8], &Bytes) -> Option<T>,
) -> Option<T> {
    let mut found = None;
    let scanned = disk.scan(family, from, None, &mut |key, record| {
        found = find(key, &record);
        match found {
            Some(_) => ControlFlow::Break(()),
            None => ControlFlow::Continue(()),
        }
    });
    scanned.ok().and(found)
}
