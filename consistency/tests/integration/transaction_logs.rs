//! Change streams deliver each write of a transaction once, and a replay never silently shows part of a transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::changes::{
    self, Cursor, Ends, Filter, LoggedChange, RowChange, RowState, TransactionCount,
    TransactionCounter,
};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::replica::Resolved;
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::request::Found;
use hansa_consistency::transaction::{
    AttemptIds, Call, Next, Observed, Process, Target, TransactionId, TransactionNumber, Verdict,
    Write,
};

use crate::support::Play;

const REGISTERS: KeyspaceId = KeyspaceId(0);
const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const LEVELS: [ChangeLevel; 3] = [
    ChangeLevel::Eventual,
    ChangeLevel::Stable,
    ChangeLevel::Strong,
];
const KEYS: [&str; 2] = ["from", "to"];

fn row(key: &str) -> Row {
    Row::new(REGISTERS, 1, key.as_bytes(), b"", None).unwrap()
}

fn start() -> Play {
    let mut play = Play::new();
    play.run("cluster history=60m");
    play.run("tick 2s");
    play
}

/// Runs a process until it replies or ends. Returns the ID in the reply.
fn drive(play: &mut Play, node: NodeId, process: &mut Process) -> Option<TransactionId> {
    let (cluster, mut results) = (&mut play.cluster, Vec::new());
    loop {
        match process.resume(cluster.now, std::mem::take(&mut results)) {
            Next::Send(requests) => {
                let ids: Vec<_> = requests
                    .into_iter()
                    .map(|it| cluster.ask(node, it))
                    .collect();
                for id in ids {
                    cluster.run_until_answered(id, cluster.now + Duration::from_secs(30));
                    results.push(cluster.outcomes.remove(&id).unwrap().1);
                }
            }
            Next::Sleep(time) => cluster.run_until(cluster.now + time),
            Next::Attempt(..) | Next::Released(_) => {}
            Next::Reply(_, result) => return result.unwrap().id,
            Next::Done => return None,
        }
    }
}

/// Reads both keys, and writes `value` to the first `writes` of them. The returned process has replied, but still holds its intents.
fn commit(play: &mut Play, node: NodeId, value: u8, writes: usize) -> (TransactionId, Process) {
    let target = |at: usize| Target {
        row: row(KEYS[at]),
        reads: true,
        reads_expiry: false,
        writes: at < writes,
    };
    let write = move |at: usize| (at < writes).then(|| Write::new(Some(vec![value].into()), None));
    let call = Call::new(
        vec![target(0), target(1)],
        play.cluster.now + Duration::from_secs(10),
    );
    let evaluate = move |_: &[Observed]| Verdict::Commit(vec![write(0), write(1)]);
    let mut process = Process::transact(
        call,
        AttemptIds::default(),
        evaluate,
        value.into(),
        Rules::default(),
    );
    (drive(play, node, &mut process).unwrap(), process)
}

/// Commits the values 1 to 4. The first is overwritten before its intents are finished, and the third is published again by recovery.
fn commit_four(play: &mut Play) -> Vec<TransactionId> {
    let (first, mut unfinished) = commit(play, NODES[0], 1, 2);
    let (second, mut process) = commit(play, NODES[0], 2, 2);
    drive(play, NODES[0], &mut process);
    drive(play, NODES[0], &mut unfinished);
    let (third, _) = commit(play, NODES[1], 3, 2);
    play.run("tick 10s");
    let (fourth, mut process) = commit(play, NODES[2], 4, 2);
    drive(play, NODES[2], &mut process);
    play.run("tick 5s");
    vec![first, second, third, fourth]
}

fn resolved(play: &Play, node: NodeId, level: ChangeLevel) -> Resolved {
    let replica = play.cluster.machines[&node].replica.as_ref().unwrap();
    replica
        .resolved_times(play.cluster.now_at(node), REGISTERS, level)
        .unwrap()
}

fn stream(play: &Play, node: NodeId, level: ChangeLevel, budget: usize) -> Vec<RowChange> {
    let (disk, resolved) = (
        &play.cluster.machines[&node].disk,
        resolved(play, node, level),
    );
    let (mut cursor, all, mut delivered) = (
        Cursor::at(&resolved, Hlc::ZERO),
        Filter::all(&resolved),
        Vec::new(),
    );
    loop {
        let page = changes::read(disk, &resolved, (&cursor, &all), None, budget).unwrap();
        delivered.extend(page.changes);
        cursor = page.cursor;
        if !page.more {
            return delivered;
        }
    }
}

/// The changes that a backup saves, in the order of their log entries.
fn archive(play: &Play) -> Vec<LoggedChange> {
    let resolved = resolved(play, NODES[0], ChangeLevel::Eventual);
    let from = (&Cursor::at(&resolved, Hlc::ZERO), &Filter::all(&resolved));
    let page = changes::read_log(
        &play.cluster.machines[&NODES[0]].disk,
        &resolved,
        from,
        usize::MAX,
    );
    let decode = |it: &RowChange| match &it.found {
        Found::Value(record) => LoggedChange::from_record(record).unwrap(),
        other => panic!("{other:?} is not a logged change"),
    };
    page.unwrap().changes.iter().map(decode).collect()
}

fn count(archive: &[LoggedChange], after: Hlc, until: Hlc) -> TransactionCount {
    let mut counter = TransactionCounter::new(after, until);
    let mut keys: Vec<Bytes> = archive.iter().filter_map(|it| counter.key(it)).collect();
    keys.sort();
    for key in &keys {
        counter.add(key).unwrap();
    }
    counter.finish()
}

/// Whether both keys have the same value at this time.
fn is_whole(archive: &[LoggedChange], time: Hlc) -> bool {
    let mut changes: Vec<_> = archive.iter().filter(|it| it.logged <= time).collect();
    changes.sort_by_key(|it| it.logged);
    let mut rows: BTreeMap<&[u8], RowState> = BTreeMap::new();
    for change in changes {
        let row = rows.entry(&change.row.partition[..]);
        row.or_insert_with(|| RowState::from_change(change))
            .apply(change);
    }
    let [from, to] = KEYS.map(|key| rows.get(key.as_bytes()).map(|it| it.state().bytes()));
    from == to
}

#[test]
fn streams_deliver_each_write_once_and_in_order_with_its_transaction() {
    let mut play = start();
    let mut ids = commit_four(&mut play);
    let archive = archive(&play);
    let entries = |value: u8, is_tagged: bool| {
        let of_value = archive
            .iter()
            .filter(|it| it.state.bytes().is_some_and(|it| it[0] == value));
        of_value
            .filter(|it| it.transaction.is_some() == is_tagged)
            .count()
    };
    assert!(
        entries(1, false) == 0 && entries(2, false) > 0 && entries(3, true) > KEYS.len(),
        "{archive:#?}"
    );
    // This transaction only checks the second key.
    let (id, mut process) = commit(&mut play, NODES[0], 5, 1);
    drive(&mut play, NODES[0], &mut process);
    ids.push(id);
    play.run("tick 5s");

    let expected: Vec<_> = (1..)
        .zip(ids)
        .map(|(value, id)| (Found::Value(vec![value].into()), id.to_string()))
        .collect();
    let version = |it: &RowChange| {
        (
            it.found.clone(),
            TransactionNumber::of_etag(&it.etag).unwrap().to_string(),
        )
    };
    for (node, level) in NODES
        .into_iter()
        .flat_map(|node| LEVELS.map(|it| (node, it)))
    {
        for budget in [1, usize::MAX] {
            let delivered = stream(&play, node, level, budget);
            let versions = KEYS.map(|key| {
                delivered
                    .iter()
                    .filter(|it| it.row == row(key))
                    .map(version)
                    .collect::<Vec<_>>()
            });
            assert_eq!(
                versions,
                [&expected[..], &expected[..4]],
                "{node:?} {level:?} {budget}"
            );
            assert_eq!(delivered.len(), 9);
        }
    }
}

#[test]
fn records_stay_out_of_the_expiry_index() {
    let mut play = start();
    commit_four(&mut play);
    let resolved = resolved(&play, NODES[0], ChangeLevel::Eventual);
    let ends = Ends::find(&play.cluster.machines[&NODES[0]].disk, &resolved).unwrap();
    assert_eq!(ends.next_after(Hlc::ZERO), None);
}

#[test]
fn counter_counts_distinct_rows_of_the_transactions_in_its_period() {
    let mut play = start();
    let ids = commit_four(&mut play);
    let mut archive = archive(&play);
    archive.retain(|it| it.row.partition == KEYS[0]);
    let counted = count(&archive, ids[0].started, ids[2].started);
    assert_eq!(
        (counted.partial, counted.last_started),
        (2, Some(ids[2].started))
    );
    let (tag, found) = counted.first_partial.unwrap();
    assert_eq!((tag.id, tag.rows, found), (ids[1], 2, 1));
}

/// Restores every time from every prefix of an archive.
#[test]
fn replay_is_whole_or_reports_a_partial_transaction() {
    let mut play = start();
    commit_four(&mut play);
    let archive = archive(&play);
    assert_eq!(count(&archive, Hlc::ZERO, Hlc(u64::MAX)).partial, 0);
    let times: BTreeSet<Hlc> = archive.iter().map(|it| it.logged).collect();
    let splits_silently = (1..=archive.len()).map(|end| &archive[..end]).any(|saved| {
        times
            .iter()
            .any(|time| !is_whole(saved, *time) && count(saved, Hlc::ZERO, *time).partial == 0)
    });
    assert!(!splits_silently);
}
