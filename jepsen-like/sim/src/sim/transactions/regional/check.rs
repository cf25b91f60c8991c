//! The invariants of a regional keyspace.
//!
//! - R1: the operations of one region are strictly serializable within each of its periods. Any other write counts as an unconditional
//!   write at an unknown time.
//! - R2: an operation writes each row at most once, and not at all if its error says so.
//! - R3: every row ends with its last acknowledged write, or with a write that has a later timestamp.
//! - R4: after the faults, every region commits a transaction on every row (`end.rs`).
//! - R5: no other region serves a regional write (`regional.rs`).
//! - R6: an acknowledged write is logged, is replaced by a write that has seen it, or enters a conflict log.
//!
//! Etags give the order of a row's versions, so R1 holds if the dependencies between operations and their real-time order have no cycle.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::request::Reason;
use hansa_consistency::version::Stamp;

use super::{Kind, Operation, Regional, Status, parse_value};
use crate::sim::world::World;

/// The byte of an etag that is 0 if a quorum has chosen the write.
const TAG_AT: usize = 12;

impl Regional {
    /// Returns all violations.
    pub(in crate::sim::transactions) fn check(mut self) -> Vec<String> {
        self.add_logged_writes();
        let mut groups: BTreeMap<_, Vec<Operation>> = BTreeMap::new();
        for it in self
            .operations
            .iter()
            .filter(|it| it.kind != Kind::EventualPut)
        {
            let rows = BTreeSet::from_iter(it.written.iter().map(|it| it.0));
            let is_rejected =
                it.status == Status::NotApplied || it.error == Some(Reason::ConditionFailed);
            if rows.len() < it.written.len() || (is_rejected && !rows.is_empty()) {
                self.violations
                    .push(format!("R2: too many versions were written by {it:?}"));
            }
            // An operation with an unknown outcome can take effect in any later period.
            if it.periods[0] != it.periods[1].min(self.period(it.region)) {
                continue;
            }
            if matches!(it.kind, Kind::Transact(writes) if rows.len() < writes && it.status == Status::Done)
            {
                self.violations
                    .push(format!("R1: some writes were never logged of {it:?}"));
            }
            let group = groups.entry((it.region, it.periods[0])).or_default();
            match it.kind {
                // A page is not a snapshot.
                Kind::Scan => group.extend(it.read.iter().map(|read| Operation {
                    read: vec![read.clone()],
                    ..it.clone()
                })),
                _ => group.push(it.clone()),
            }
        }
        let found: Vec<String> = groups
            .values()
            .filter_map(|it| self.missing_row(it).or_else(|| self.cycle(it)))
            .collect();
        [self.violations, found].concat()
    }

    /// Completes the operations with the versions that name them.
    fn add_logged_writes(&mut self) {
        for (row, versions) in self.versions.iter().enumerate() {
            // The late write of an evicted region can be merged as a new eventual write.
            for (etag, value) in versions.iter().filter(|it| it.0[TAG_AT] == 0) {
                let Some((number, read)) = value.as_ref().and_then(parse_value) else {
                    continue;
                };
                let operation = &mut self.operations[number];
                operation.read = operation.rows.iter().copied().zip(read).collect();
                if !operation.written.contains(&(row, etag.clone())) {
                    operation.written.push((row, etag.clone()));
                }
            }
        }
    }

    /// Whether a row has a delete that is not older than this version.
    fn is_deleted_since(&self, row: usize, etag: &Bytes) -> bool {
        self.versions[row]
            .range(etag.clone()..)
            .any(|it| it.1.is_none())
    }

    /// Describes a read that found no row, although nothing has deleted a version that an earlier operation saw.
    fn missing_row(&self, operations: &[Operation]) -> Option<String> {
        operations.iter().find_map(|reader| {
            let earlier = operations
                .iter()
                .filter(|it| it.times_us[1] < reader.times_us[0]);
            let mut seen = earlier.flat_map(|it| it.read.iter().chain(&it.written));
            let missed = seen.find(|(row, etag)| {
                !etag.is_empty()
                    && reader.read.contains(&(*row, Bytes::new()))
                    && !self.is_deleted_since(*row, etag)
            })?;
            Some(format!("R1: version {missed:?} was missed by {reader:?}"))
        })
    }

    /// Describes a cycle of dependencies. The graph has one node for each operation, and one for each other write that they have read.
    fn cycle(&self, operations: &[Operation]) -> Option<String> {
        let numbered = || operations.iter().enumerate();
        let mut writers = BTreeMap::from_iter(
            numbered().flat_map(|(at, it)| it.written.iter().map(move |it| (it, at))),
        );
        // An empty etag does not identify a version if the row was ever deleted.
        let reads = numbered().flat_map(|(at, it)| it.read.iter().map(move |it| (it, at)));
        let reads: Vec<_> = reads
            .filter(|((row, etag), _)| !etag.is_empty() || !self.is_deleted_since(*row, etag))
            .collect();
        let mut before: Vec<Vec<usize>> = operations
            .iter()
            .map(|later| {
                numbered()
                    .filter(|it| it.1.times_us[1] < later.times_us[0])
                    .map(|it| it.0)
                    .collect()
            })
            .collect();
        for (version, _) in &reads {
            writers.entry(version).or_insert_with(|| {
                before.push(Vec::new());
                before.len() - 1
            });
        }
        for (version, user) in reads
            .iter()
            .copied()
            .chain(writers.iter().map(|it| (*it.0, *it.1)))
        {
            before[user].extend(Some(writers[version]).filter(|it| *it != user));
            let next = writers.range::<&(usize, Bytes), _>(&version..).nth(1);
            if let Some((_, next)) = next.filter(|it| it.0.0 == version.0 && *it.1 != user) {
                before[*next].push(user);
            }
        }
        let describe = |at: &usize| {
            operations
                .get(*at)
                .map_or("another write".to_owned(), |it| format!("{it:?}"))
        };
        let members: Vec<String> = find_cycle(&before)?.iter().map(describe).collect();
        Some(format!(
            "R1: each of these operations must follow the next one:\n{}",
            members.join("\n")
        ))
    }

    /// Describes a violation of R6. The conflict log omits expired values, and keeps only the last of a node's losing writes.
    fn vanished_write(&self) -> Option<String> {
        let has_vanished = |(row, etag): &(usize, Bytes)| {
            Stamp::of_chosen(etag).is_some_and(|stamp| {
                let later = self.logged.range((*row, stamp)..);
                let is_seen = later
                    .take_while(|((at, _), _)| at == row)
                    .any(|((_, logged), state)| *logged == stamp || state.follows(&stamp));
                let has_lost = self.losers.iter().any(|(at, loser)| {
                    at == row && loser.writer() == stamp.writer() && loser.hlc >= stamp.hlc
                });
                !is_seen && !has_lost
            })
        };
        let vanished = self.operations.iter().find(|it| {
            matches!(it.kind, Kind::Put | Kind::CompareAndSet(_))
                && it.status == Status::Done
                && !it.has_ttl
                && it.written.iter().any(has_vanished)
        })?;
        Some(format!(
            "R6: neither a log nor a conflict log has the write of {vanished:?}"
        ))
    }

    /// Checks R3 and R6 in a cluster that has converged.
    pub(in crate::sim::transactions) fn check_final_rows(&mut self, world: &World) {
        self.add_logged_writes();
        // A replica that does not serve a moving shard yet acknowledges a write without logging it.
        if world.profile.move_us == 0 && !world.drawn.lost_data {
            let vanished = self.vanished_write();
            self.violations.extend(vanished);
        }
        for operation in self
            .operations
            .iter()
            .filter(|it| it.status == Status::Done && it.kind != Kind::EventualPut)
        {
            if world.drawn.lost_data && operation.periods[0] != self.period(operation.region) {
                continue;
            }
            for (row, written) in &operation.written {
                let stored = world
                    .nodes
                    .values()
                    .filter_map(|it| it.disk.get(Family::Data, self.rows[*row].as_bytes()).ok()?);
                let last = stored
                    .filter_map(|it| Record::from_record(&it).ok())
                    .map(|it| it.state.etag())
                    .max();
                // The first four bytes of an etag are the strong version, which must not decide.
                if !last.as_ref().map_or_else(
                    || self.is_deleted_since(*row, written),
                    |it| it[4..] >= written[4..],
                ) {
                    self.violations.push(format!(
                        "R3: row {row} ended at {last:?} after {operation:?}"
                    ));
                }
            }
        }
    }
}

/// Finds a cycle in a graph that lists the predecessors of each node.
fn find_cycle(before: &[Vec<usize>]) -> Option<Vec<usize>> {
    let mut is_ordered = vec![false; before.len()];
    loop {
        let mut has_advanced = false;
        for node in 0..before.len() {
            if !is_ordered[node] && before[node].iter().rev().all(|it| is_ordered[*it]) {
                (is_ordered[node], has_advanced) = (true, true);
            }
        }
        if !has_advanced {
            break;
        }
    }
    // Every remaining node has a remaining predecessor.
    let mut path = vec![is_ordered.iter().position(|it| !it)?];
    loop {
        let next = *before[*path.last()?].iter().find(|it| !is_ordered[**it])?;
        if let Some(at) = path.iter().position(|it| *it == next) {
            return Some(path.split_off(at));
        }
        path.push(next);
    }
}
