//! Tests repair on replicas that have different versions of many rows, although no log contains those versions. A *sweep* is one repair
//! pass over all rows, and its *leader* is the replica that starts it. Replicas find their differing rows by exchanging *sketches*, which
//! are compact summaries of row hashes. The tests limit the number of sweeps, because an extra sweep could hide that an earlier sweep
//! skipped a row.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, Row};
use hansa_consistency::limits::{REPAIR_ROWS_NAMED, REPAIR_SYMBOLS_FIRST, REPAIR_SYMBOLS_MAX};
use hansa_consistency::record::Record;
use hansa_consistency::replica::{BatchSizes, RepairProgress};
use hansa_consistency::session::Context;
use hansa_consistency::value::{Actor, Counter, State};
use hansa_consistency::version::{Ballot, Dot, Origin, Stamp, Tag};
use proptest::prelude::*;
use proptest::sample::select;

use super::{cluster, rows_at};
use crate::support::cluster::Cluster;

/// The node that has written all rows, and has stopped.
const WRITER: NodeId = NodeId(0);
const REPLICAS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// A version of a row, from 1 to 7, or 0 if the row is missing. A higher version of a register is newer. Each bit in the version of a
/// counter is one writer's increment, so versions can be concurrent.
type Version = u8;

/// The copies of one row. Rows with an even number are registers, and the others are counters.
#[derive(Clone, Copy, Debug)]
struct Copies {
    versions: [Version; 3],
    /// The index of the replica whose copy is damaged, if it has the row.
    damaged: Option<usize>,
}

fn row(number: usize, shards: u16) -> Row {
    let keyspace = KeyspaceId((number % 2) as u16);
    Row::new(keyspace, shards, number.to_string().as_bytes(), b"", None).unwrap()
}

fn state(number: usize, version: Version) -> State {
    let origin = |incarnation| Origin {
        node: WRITER,
        incarnation,
    };
    if number.is_multiple_of(2) {
        let stamp = Stamp {
            strong_version: 0,
            hlc: Hlc(version.into()),
            tag: Tag::Entry(Dot {
                origin: origin(1),
                seq: version.into(),
            }),
        };
        // Version 5 is a delete.
        return State::register(stamp, (version != 5).then(|| vec![version; 20].into()));
    }
    let mut counter = State::Counter(Counter::default());
    for bit in [1_u8, 2, 4].into_iter().filter(|it| version & it != 0) {
        let actor = Actor::Origin(origin(u32::from(bit)));
        counter.merge(&State::Counter(Counter::of(actor, (u64::from(bit), 0))));
    }
    counter
}

/// Replicas with different rows, and the rows that repair must give all of them.
struct Differing {
    cluster: Cluster,
    replicas: &'static [NodeId],
    merged: BTreeMap<Row, State>,
}

impl Differing {
    fn new(replicas: usize, shards: u16, sizes: BatchSizes, rows: &[Copies]) -> Differing {
        let mut cluster = cluster(1 + replicas as u8, shards);
        cluster.crash(WRITER);
        let (replicas, mut merged) = (&REPLICAS[..replicas], BTreeMap::new());
        for node in replicas {
            cluster.resize(*node, sizes);
        }
        // Give the rows recent timestamps, so that no tombstone is old enough for collection.
        let recently = Hlc::from_ms(cluster.now_at(WRITER).wall_ms - 1000);
        for (number, copies) in rows.iter().enumerate() {
            let (row, mut newest) = (row(number, shards), 0);
            for (index, (node, version)) in replicas.iter().zip(copies.versions).enumerate() {
                if version == 0 {
                    continue;
                }
                let record = Record {
                    state: state(number, version),
                    deps: Context::new(),
                    touched: Context::of(RegionId(0), recently.plus_ms(version.into())),
                    chosen: Ballot::ZERO,
                    retired: false,
                };
                let disk = &mut cluster.machines.get_mut(node).unwrap().disk;
                disk.alter_data(row.as_bytes().clone(), Some(record.to_record()));
                if copies.damaged == Some(index) {
                    disk.damage_data(row.as_bytes().clone());
                } else if number.is_multiple_of(2) {
                    newest = version.max(newest);
                } else {
                    newest |= version;
                }
            }
            if newest > 0 {
                merged.insert(row, state(number, newest));
            }
        }
        Differing {
            cluster,
            replicas,
            merged,
        }
    }

    fn progress(&self, node: NodeId) -> RepairProgress {
        let replica = self.cluster.machines[&node].replica.as_ref().unwrap();
        replica.status(self.cluster.now_at(node)).repair
    }

    /// Runs one sweep. Waits until it has ended, and until each replica has fetched intact copies of the damaged rows in its queue.
    fn sweep(&mut self, leader: NodeId) {
        self.cluster.feed(leader, Event::Repair { mend: true });
        for _ in 0..300 {
            self.cluster
                .run_until(self.cluster.now + Duration::from_secs(1));
            let mut all = self.replicas.iter().map(|it| self.progress(*it));
            if all.all(|it| !it.running && it.damaged == 0) {
                // Wait one more second, because the last repaired rows may still be in flight.
                self.cluster
                    .run_until(self.cluster.now + Duration::from_secs(1));
                return;
            }
        }
        panic!("the sweep does not end: {:?}", self.progress(leader));
    }

    fn assert_merged(&self) {
        for node in self.replicas {
            let rows = rows_at(&self.cluster, *node).expect("no row is damaged");
            for row in rows.keys().chain(self.merged.keys()) {
                assert_eq!(
                    rows.get(row),
                    self.merged.get(row),
                    "{:?} at {node:?}",
                    row.parts()
                );
            }
        }
    }
}

fn copies() -> impl Strategy<Value = Copies> {
    let versions = prop_oneof![
        (1_u8..8).prop_map(|it| [it; 3]),
        prop::array::uniform3(0_u8..8),
        prop::array::uniform3(prop_oneof![Just(0), 1_u8..8]),
    ];
    (versions, 0_usize..30).prop_map(|(versions, damaged)| Copies {
        versions,
        damaged: (damaged < 3).then_some(damaged),
    })
}

/// Generates batch sizes with which any row can be the first or the last row of a step or a message.
fn sizes() -> impl Strategy<Value = BatchSizes> {
    let choices = (
        select(vec![1, 2, 3, 7, usize::MAX]),
        select(vec![1, 2, usize::MAX]),
        select(vec![1, 200, usize::MAX]),
        select(vec![1, 40, usize::MAX]),
        select(vec![1, usize::MAX]),
    );
    choices.prop_map(|(rows, shards, bytes, symbols, fetched)| {
        let mut sizes = BatchSizes::default();
        for (size, choice) in [
            (&mut sizes.repair_rows, rows),
            (&mut sizes.caps.repair_step_shards, shards),
            (&mut sizes.caps.repair_step_bytes, bytes),
            (&mut sizes.caps.comparison_symbols, symbols),
            (&mut sizes.caps.fetched_bytes, fetched),
        ] {
            *size = choice.min(*size);
        }
        sizes
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn repair_merges_two_replicas_in_one_sweep(
        rows in prop::collection::vec(copies(), 1..120),
        shards in 1_u16..20,
        sizes in sizes(),
        leader in 0_usize..2,
    ) {
        let mut differing = Differing::new(2, shards, sizes, &rows);
        differing.sweep(REPLICAS[leader]);
        differing.assert_merged();
    }

    /// The first sweep replaces the damaged rows, the second brings all versions to the leader, and the third distributes the merge.
    #[test]
    fn repair_merges_three_replicas_in_three_sweeps(
        rows in prop::collection::vec(copies(), 1..120),
        shards in 1_u16..20,
        sizes in sizes(),
        leader in 0_usize..3,
    ) {
        let mut differing = Differing::new(3, shards, sizes, &rows);
        for _ in 0..3 {
            differing.sweep(REPLICAS[leader]);
        }
        differing.assert_merged();
    }
}

#[test]
fn repair_converges_with_differences_below_and_above_the_capacity_of_each_sketch_size() {
    let versions = [[1, 0, 0], [0, 1, 0], [1, 2, 0], [6, 3, 0], [5, 4, 0]];
    let (first, most) = (REPAIR_SYMBOLS_FIRST as usize, REPAIR_SYMBOLS_MAX as usize);
    // Three of every five rows exist on both replicas in different versions, so they count as two differences in a sketch. 160 rows
    // therefore give 256 differences, at which the 8-bit counts in a sketch wrap around.
    for count in (1..=first).chain([160, 320, most / 4, most]) {
        let rows = versions.into_iter().cycle().take(count);
        let rows = rows.map(|versions| Copies {
            versions,
            damaged: None,
        });
        let rows: Vec<Copies> = rows.collect();
        let mut differing = Differing::new(2, 3, BatchSizes::default(), &rows);
        differing.sweep(REPLICAS[0]);
        differing.assert_merged();
        let named = differing.progress(REPLICAS[0]).pairs[&REPLICAS[1]]
            .rows
            .len();
        assert_eq!(named, count.min(REPAIR_ROWS_NAMED));
    }
}

#[test]
fn repair_finds_the_damaged_rows_that_did_not_fit_into_the_queue_in_later_sweeps() {
    let mut sizes = BatchSizes::default();
    (sizes.caps.damaged_rows, sizes.caps.requested_rows) = (2, 1);
    let rows = (0..20).map(|number| Copies {
        versions: [3, 6, 0],
        damaged: Some(number / 10),
    });
    let mut differing = Differing::new(2, 3, sizes, &rows.collect::<Vec<Copies>>());
    differing.sweep(REPLICAS[0]);
    assert_eq!(rows_at(&differing.cluster, REPLICAS[0]), None);
    for _ in 0..4 {
        differing.sweep(REPLICAS[0]);
    }
    differing.assert_merged();
}
