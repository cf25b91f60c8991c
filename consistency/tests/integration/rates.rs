//! Background work that the manual promises is not much slower than its limit.
//!
//! `growing.rs` checks the rate of a copy, and the simulator checks the slew of cluster time.

use std::time::Duration;

use hansa_consistency::event::Event;
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::limits::REPAIR_PAUSE_MS;
use hansa_consistency::mutants::Rules;
use hansa_consistency::replica::{Retention, Status};
use hansa_consistency::request::{Command, Level, Request};

use crate::support::cluster::{Cluster, topology};

const NODE: NodeId = NodeId(0);
const ROWS: u32 = 10_000;
const POLL: Duration = Duration::from_millis(100);

/// Two replicas that have applied this command to each row.
fn cluster(retention: Retention, command: fn(Row) -> Command) -> Cluster {
    let mut cluster = Cluster::keeping(retention, Rules::default(), topology(2, 1));
    for number in 0..ROWS {
        let row = Row::new(KeyspaceId(0), 1, &number.to_be_bytes(), b"", None).unwrap();
        let deadline = cluster.now + Duration::from_secs(5);
        cluster.ask(NODE, Request::new(command(row), Level::Eventual, deadline));
        cluster.run_until(cluster.now + Duration::from_micros(100));
    }
    cluster.run_until(cluster.now + Duration::from_secs(2));
    assert!(cluster.outcomes.values().all(|it| it.1.is_ok()));
    cluster
}

fn status(cluster: &Cluster) -> Status {
    let replica = cluster.machines[&NODE].replica.as_ref().unwrap();
    replica.status(cluster.now_at(NODE))
}

/// Requires that the work on all rows ends at this many rows per second.
#[track_caller]
fn assert_rate(cluster: &mut Cluster, least: u32, has_ended: impl Fn(&Cluster) -> bool) {
    let deadline = cluster.now + Duration::from_secs(1) * ROWS / least;
    assert!(!has_ended(cluster));
    while !has_ended(cluster) {
        assert!(cluster.now < deadline, "fewer than {least} rows a second");
        cluster.run_until(cluster.now + POLL);
    }
}

#[test]
fn repair_compares_rows_at_nearly_its_limit() {
    let mut cluster = cluster(Retention::default(), |it| Command::Put(it, "value".into()));
    cluster.feed(NODE, Event::Repair { mend: true });
    assert_rate(&mut cluster, 10_000, |it| !status(it).repair.running);
    let due = cluster.now + Duration::from_millis(REPAIR_PAUSE_MS);
    cluster.run_until(due - Duration::from_secs(1));
    while !status(&cluster).repair.running {
        assert!(
            cluster.now < due + Duration::from_secs(1),
            "no repair has begun"
        );
        cluster.run_until(cluster.now + POLL);
    }
    assert_rate(&mut cluster, 2000, |it| !status(it).repair.running);
}

#[test]
fn tombstones_are_collected_at_a_steady_rate() {
    let retention = Retention {
        deleted: Duration::from_secs(10),
        ..Retention::default()
    };
    let mut cluster = cluster(retention, Command::Delete);
    cluster.run_until(cluster.now + retention.deleted - Duration::from_secs(2));
    let prefix = Row::new(KeyspaceId(0), 1, b"any", b"", None)
        .unwrap()
        .shard()
        .prefix();
    // A collection of up to 256 rows takes two round trips, and the next one waits for it.
    assert_rate(&mut cluster, 800, |it| {
        let mut machines = it.machines.values();
        machines.all(|it| it.disk.data_keys(&prefix).is_empty())
    });
}
