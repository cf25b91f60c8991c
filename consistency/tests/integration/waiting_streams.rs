//! A `stable` stream that has to wait for its first position delivers the writes made during the wait, and no old ones.

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_consistency::changes::{self, Cursor, Filter};
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::replica::{Resolved, Retention};
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::request::{Command, Level, Request};

use crate::support::cluster::{Cluster, topology};
use crate::support::words;

/// The node that serves the stream.
const READER: NodeId = NodeId(0);

/// The only node of the region that the stream waits for.
const ABSENT: NodeId = NodeId(2);

const OLD: &str = "registers/old";
const DURING_WAIT: &str = "registers/during-wait";

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fault {
    RejectsCursor,
    DeliversOldWrite,
    SkipsWrite,
}

fn row(name: &str) -> Row {
    words::row(name, None).unwrap()
}

fn run_for(cluster: &mut Cluster, seconds: u64) {
    cluster.run_until(cluster.now + Duration::from_secs(seconds));
}

fn put(cluster: &mut Cluster, name: &str) {
    let put = Command::Put(row(name), "value".into());
    let deadline = cluster.now + Duration::from_secs(5);
    let id = cluster.ask(READER, Request::new(put, Level::Eventual, deadline));
    cluster.run_until_answered(id, deadline);
    assert!(cluster.outcomes[&id].1.is_ok());
}

/// The reader's stable timestamps, if it knows them.
fn stable(cluster: &Cluster) -> Option<Resolved> {
    let replica = cluster.machines[&READER].replica.as_ref()?;
    let resolved =
        replica.resolved_times(cluster.now_at(READER), KeyspaceId(0), ChangeLevel::Stable);
    resolved.ok().filter(|it| !it.times.is_empty())
}

fn without_absent_node() -> Cluster {
    let retention = Retention {
        history: Duration::from_secs(600),
        ..Retention::default()
    };
    let mut cluster = Cluster::unstarted(retention, Rules::default(), topology(3, 1));
    cluster.start(READER);
    cluster.start(NodeId(1));
    cluster
}

/// The reader has restarted while a region is down, so its first stable timestamp is as old as the outage.
fn after_restart() -> Cluster {
    let mut cluster = without_absent_node();
    cluster.start(ABSENT);
    run_for(&mut cluster, 5);
    put(&mut cluster, OLD);
    run_for(&mut cluster, 5);
    cluster.crash(ABSENT);
    run_for(&mut cluster, 20);
    cluster.crash(READER);
    cluster.start(READER);
    cluster
}

/// Starts a stream, writes a row, and ends the outage. The stream can get its cursor at any moment in the seconds after that.
fn faults(mut cluster: Cluster) -> BTreeSet<Fault> {
    let arrived = cluster.now;
    run_for(&mut cluster, 5);
    put(&mut cluster, DURING_WAIT);
    run_for(&mut cluster, 10);
    assert!(stable(&cluster).is_none());
    cluster.start(ABSENT);

    let (end, mut cursors) = (cluster.now + Duration::from_secs(5), Vec::new());
    while cluster.now < end {
        cluster.run_until(cluster.now + Duration::from_millis(10));
        let (now, waited) = (cluster.now_at(READER), cluster.now - arrived);
        cursors.extend(stable(&cluster).map(|it| Cursor::before_wait(&it, now, waited)));
    }
    assert!(!cursors.is_empty());

    let (disk, resolved) = (&cluster.machines[&READER].disk, stable(&cluster).unwrap());
    let fault = |cursor: &Cursor| {
        if cursor.predates_store(&resolved).is_some() {
            return Some(Fault::RejectsCursor);
        }
        let from = (cursor, &Filter::all(&resolved));
        let page = changes::read(disk, &resolved, from, None, usize::MAX).unwrap();
        let delivers = |name| page.changes.iter().any(|it| it.row == row(name));
        if delivers(OLD) {
            return Some(Fault::DeliversOldWrite);
        }
        (!delivers(DURING_WAIT)).then_some(Fault::SkipsWrite)
    };
    cursors.iter().filter_map(fault).collect()
}

#[test]
fn a_stream_that_has_waited_starts_just_before_its_request() {
    assert_eq!(faults(without_absent_node()), BTreeSet::new());
    assert_eq!(faults(after_restart()), BTreeSet::new());
}
