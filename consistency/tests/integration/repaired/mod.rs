//! The cost of finding and repairing rows that differ.
//!
//! The tests add and remove rows directly on the disks, without notifying the replicas. The byte counts cover the repair messages,
//! excluding the rows themselves. The *leader* is the replica that starts the repair. The replicas find the differing rows by exchanging
//! *symbols*, which are sums of row hashes (see `sketch.rs` in the core).

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, Row};
use hansa_consistency::record::Record;
use hansa_consistency::replica::{PairProgress, RepairProgress, digest};
use hansa_consistency::session::Context;
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Dot, Origin, Stamp, Tag};

use super::support::cluster::Cluster;

const LEADER: NodeId = NodeId(0);
const OTHER: NodeId = NodeId(1);

fn row(number: u32) -> Row {
    let key = format!("user{number:010}");
    Row::new(KeyspaceId(0), 1, key.as_bytes(), b"", None).unwrap()
}

/// A record with a value of 100 bytes and the timestamp `at`.
fn record(number: u32, at: u64) -> Bytes {
    let origin = Origin {
        node: OTHER,
        incarnation: 1,
    };
    let stamp = Stamp {
        strong_version: 0,
        hlc: Hlc(at),
        tag: Tag::Entry(Dot {
            origin,
            seq: number.into(),
        }),
    };
    let record = Record {
        state: State::register(stamp, Some(vec![7; 100].into())),
        deps: Context::new(),
        touched: Context::of(RegionId(1), Hlc(at)),
        chosen: Ballot::ZERO,
        retired: false,
    };
    record.to_record()
}

/// Two replicas with these rows, of which the first `differing` differ. A third of those exist only at the leader, a third only at the
/// other replica, and a third are newer at the other replica.
fn cluster(rows: Range<u32>, differing: u32) -> Cluster {
    let mut cluster = Cluster::new(2, 1);
    for (at, number) in (0..).zip(rows) {
        let differs = |way| at < differing && at % 3 == way;
        let (here, there) = (!differs(0), !differs(1));
        let newer = u64::from(differs(2));
        for (node, held, at) in [(LEADER, here, 1), (OTHER, there, 1 + newer)] {
            let disk = &mut cluster.machines.get_mut(&node).unwrap().disk;
            disk.alter_data(
                row(number).as_bytes().clone(),
                held.then(|| record(number, at)),
            );
        }
    }
    cluster
}

/// Runs a full repair, and returns the leader's progress report.
fn repaired(cluster: &mut Cluster) -> PairProgress {
    cluster.feed(LEADER, Event::Repair { mend: true });
    run_until(cluster, |it| !it.running)
}

/// Runs the cluster until the leader's progress meets a condition, and returns its report.
fn run_until(cluster: &mut Cluster, is_reached: fn(&RepairProgress) -> bool) -> PairProgress {
    for _ in 0..600 {
        cluster.run_until(cluster.now + Duration::from_millis(100));
        let now = cluster.now_at(LEADER);
        let replica = cluster.machines[&LEADER].replica.as_ref().unwrap();
        let progress = replica.status(now).repair;
        if is_reached(&progress) {
            return progress.pairs[&OTHER].clone();
        }
    }
    panic!("it takes longer than a minute");
}

fn are_equal(cluster: &Cluster) -> bool {
    let view = |node| digest(&cluster.machines[&node].disk, row(0).shard()).unwrap();
    view(LEADER) == view(OTHER)
}

/// The bytes needed to find which of 1500 rows differ, excluding the rows themselves and the row hashes by which a replica requests rows.
fn bytes_to_find(first: u32, differing: u32) -> u64 {
    let mut cluster = cluster(first..first + 1500, differing);
    let pair = repaired(&mut cluster);
    assert_eq!(pair.differing, differing.into());
    assert!(are_equal(&cluster), "{differing} differ still");
    // Compute the size of one row in a message. Subtract the format byte that `to_record` adds, because a message has only one such byte
    // for all of its rows.
    let sent = (row(0), (Hlc::ZERO, record(0, 1))).to_record();
    let row = sent.len() as u64 - 1;
    let asked = 5;
    // A row that both replicas have is sent in both directions.
    let exchanged = |at| [asked + row, row, asked + 2 * row][at as usize % 3];
    pair.bytes - (0..differing).map(exchanged).sum::<u64>()
}

#[test]
fn the_cost_of_a_comparison_is_proportional_to_the_differing_rows() {
    assert!(bytes_to_find(0, 0) <= 450);
    // Check the median of 25 runs, because the cost varies: with ten differing rows, two in five comparisons must request additional
    // symbols. The design goal is 40 bytes per differing row if 100 or more rows differ. Repair exceeds that goal by a few percent, so the
    // test allows 48 bytes.
    for (differing, bar) in [(10, 48), (100, 48), (1000, 48)] {
        let mut costs: Vec<u64> = (0..25)
            .map(|set| bytes_to_find(set * 10_000, differing))
            .collect();
        costs.sort_unstable();
        assert!(
            costs[12] <= bar * u64::from(differing),
            "{costs:?} for {differing}"
        );
    }
}

#[test]
fn all_rows_are_exchanged_when_too_many_differ() {
    let mut cluster = cluster(0..7000, 7000);
    let pair = repaired(&mut cluster);
    assert!(are_equal(&cluster));
    assert_eq!(pair.compared, pair.shards);
}

#[test]
fn a_verification_does_not_count_rows_that_are_being_written() {
    let mut cluster = cluster(0..30, 3);
    cluster.feed(LEADER, Event::Repair { mend: false });
    run_until(&mut cluster, |it| it.pairs[&OTHER].bytes > 0);
    cluster.run_until(cluster.now + Duration::from_millis(800));
    // Between the two comparisons, row 0 arrives, row 2 is rewritten like a lease, and row 30 is created. Row 1 stays lost.
    for (node, number, at) in [
        (LEADER, 0, 1),
        (LEADER, 2, 2),
        (OTHER, 2, 3),
        (OTHER, 30, 1),
    ] {
        let disk = &mut cluster.machines.get_mut(&node).unwrap().disk;
        disk.alter_data(row(number).as_bytes().clone(), Some(record(number, at)));
    }
    let pair = run_until(&mut cluster, |it| !it.running);
    assert_eq!((pair.compared, pair.differing), (pair.shards, 1));
    assert_eq!(Vec::from_iter(pair.rows), [row(1)]);
}

#[test]
fn a_repair_that_is_started_many_times_compares_all_shards() {
    let mut cluster = cluster(0..7000, 3);
    for _ in 0..40 {
        cluster.feed(LEADER, Event::Repair { mend: true });
        cluster.run_until(cluster.now + Duration::from_millis(10));
    }
    let pair = repaired(&mut cluster);
    assert_eq!((pair.compared, pair.differing), (pair.shards, 3));
    assert!(are_equal(&cluster));
}
