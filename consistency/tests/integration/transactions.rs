//! Tests of transactions that need many rows or raw bytes. The protocol's scenarios are in `scripts/transactions/`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::{Decoder, Encoder};
use hansa_consistency::key::{KeyspaceId, NodeId, Row};
use hansa_consistency::layout;
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::RequestId;
use hansa_consistency::register::StrongValue;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::replica::BatchSizes;
use hansa_consistency::request::{
    Answer, Applied, Command, Found, Level, Reason, Refusal, Reply, Request,
};
use hansa_consistency::transaction::{
    AttemptIds, Call, Condition, IntentAnswer, IntentStep, Item, ItemChange, Next, Observed,
    Process, evaluate,
};

use crate::support::cluster::Cluster;
use crate::support::{Play, is_fair, words};

/// The records of one family on all nodes.
fn records(play: &Play, family: Family) -> Vec<(Vec<u8>, Bytes)> {
    let mut records = Vec::new();
    for machine in play.cluster.machines.values() {
        let visit = &mut |key: &[u8], record| {
            records.push((key.to_vec(), record));
            ControlFlow::Continue(())
        };
        machine.disk.scan(family, &[], None, visit).unwrap();
    }
    records
}

fn encoded(value: &StrongValue) -> Bytes {
    let mut out = Encoder::default();
    out.put(value);
    out.finish()
}

#[test]
fn a_strong_value_without_locks_keeps_its_encoding() {
    let mut value = StrongValue::default();
    value.strong_version = u32::MAX;
    // The fields of format 3: version, state, dependencies, batches, request IDs and their watermark.
    let mut format_3 = Encoder::default();
    format_3.number(u32::MAX.into());
    format_3.option(value.state.as_ref());
    format_3.put(&value.deps);
    format_3.number(0);
    format_3.number(0);
    format_3.put(&Hlc::ZERO);
    assert_eq!(encoded(&value), format_3.finish());
}

#[test]
fn a_strong_value_uses_the_new_encoding_only_while_it_has_locks() {
    // A decoder of format 3 rejects a first number that does not fit into 32 bits.
    let new_encodings = |play: &Play| {
        let slots = records(play, Family::Slot).into_iter();
        let values = slots.filter(|it| it.0.last() == Some(&layout::ACCEPTED));
        let values = values.map(|it| encoded(&Accepted::from_slot_record(&it.1).unwrap().value));
        values
            .filter(|it| Decoder::new(it).number("version").unwrap() > u64::from(u32::MAX))
            .count()
    };
    let mut play = Play::new();
    play.run("a transact : put registers/x 1");
    assert_eq!(
        new_encodings(&play),
        4,
        "the row and the record in two regions"
    );
    play.run("tick 1s");
    assert_eq!(new_encodings(&play), 0);
}

#[test]
fn every_region_gets_a_fifth_of_the_commits_with_etag_conditions() {
    let mut play = Play::new();
    let cluster = &mut play.cluster;
    let rows = ["registers/x", "locks/y"].map(|it| words::row(it, None).unwrap());
    let start = |cluster: &mut Cluster, node, etags: Vec<Bytes>| {
        let item = |(row, etag): (&Row, Bytes)| Item {
            row: row.clone(),
            condition: Some(Condition::Etag(etag)),
            change: Some(ItemChange::Add(1)),
            ttl: None,
            keeps_ttl: false,
            read: false,
        };
        let items: Vec<Item> = rows.iter().zip(etags).map(item).collect();
        assert_eq!(items.len(), 2);
        let deadline = cluster.now + Duration::from_secs(5);
        let call = Call::new(items.iter().map(Item::target).collect(), deadline);
        cluster.transact(node, call, items)
    };
    let nodes: Vec<NodeId> = cluster.machines.keys().copied().collect();
    let mut calls: Vec<_> = nodes
        .iter()
        .map(|it| start(cluster, *it, vec![Bytes::new(); 2]))
        .collect();
    let mut commits = [0; 3];
    for _ in 0..6000 {
        cluster.run_until(cluster.now + Duration::from_millis(5));
        for (at, call) in calls.iter_mut().enumerate() {
            match cluster.outcomes.remove(call) {
                None => continue,
                Some((_, Ok(_))) => commits[at] += 1,
                Some((_, Err(error))) => assert_eq!(error.reason, Reason::ConditionFailed),
            }
            let etags = cluster.processes.etags.remove(call).unwrap();
            *call = start(cluster, nodes[at], etags);
        }
    }
    let total: usize = commits.iter().sum();
    println!("commits in 30 s: {commits:?}");
    assert!(total >= 30 && is_fair(commits), "{commits:?}");
}

#[test]
fn every_region_gets_a_fifth_of_the_commits_on_the_same_rows() {
    let transfer = |node: &str| {
        format!("{node} transact : add registers/x 1 : add locks/y -1 within=20s &{node}")
    };
    let mut play = Play::new();
    let mut commits = BTreeMap::from([("a", 0), ("b", 0), ("c", 0)]);
    for node in commits.keys() {
        play.run(&transfer(node));
    }
    for _ in 0..6000 {
        for line in play.run("tick 5ms").lines() {
            let (node, count) = commits
                .iter_mut()
                .find(|it| line.starts_with(it.0))
                .unwrap();
            assert!(line.contains(": committed"), "{line}");
            *count += 1;
            assert_eq!(play.run(&transfer(node)), "");
        }
    }
    let total: usize = commits.values().sum();
    println!("commits in 30 s: {commits:?}");
    assert!(
        total >= 30 && is_fair(commits.values().copied()),
        "{commits:?}"
    );
    let total = total + play.run("tick 10s").matches("committed").count();
    let read = play.run("c transact : get registers/x : get locks/y");
    assert!(
        read.starts_with(&format!("committed x={total} y=-{total} ")),
        "{read}"
    );
}

#[test]
fn snapshots_of_many_rows_finish_while_all_regions_write_them() {
    const ROWS: usize = 100;
    let transfer = |node: &str, number: usize| {
        let (from, to) = (number * 37 % ROWS, (number * 37 + 11) % ROWS);
        format!("{node} transact : add registers/k{from} -1 : add registers/k{to} 1 &{node}")
    };
    let gets: String = (0..ROWS)
        .map(|it| format!(" : get registers/k{it}"))
        .collect();
    let snapshot = format!("c transact{gets} within=4s &snapshot");
    let mut play = Play::new();
    for (number, node) in ["a", "b", "c"].into_iter().enumerate() {
        play.run(&transfer(node, number));
    }
    let (mut transfers, mut snapshots, mut is_reading) = (3, 0, false);
    for tick in 0..4000 {
        if !is_reading && tick % 200 == 199 {
            is_reading = true;
            play.run(&snapshot);
        }
        for line in play.run("tick 5ms").lines() {
            let (label, values) = line.split_once(": committed").expect(line);
            if label == "snapshot" {
                let balance = |it: &str| it.split_once('=')?.1.parse::<i64>().ok();
                let (values, receipt) = values.split_once('|').unwrap();
                assert_eq!(values.split(' ').filter_map(balance).sum::<i64>(), 0);
                println!("{receipt}");
                (snapshots, is_reading) = (snapshots + 1, false);
            } else {
                transfers += 1;
                play.run(&transfer(label, transfers));
            }
        }
    }
    assert!(
        snapshots >= 5 && transfers >= 100,
        "{snapshots} snapshots, {transfers} transfers"
    );
}

/// A strong write of an internal row that expires at once. It is delegated, so only two of the three regions accept it.
fn record_write(play: &Play, number: u64, issued: Hlc) -> Request {
    let shard = play.cluster.topology.shards().next().unwrap();
    let name = format!("transaction{:013}", number.reverse_bits() >> 32);
    let put = Command::Put(Row::internal(shard, name.as_bytes()), vec![0; 32].into());
    Request {
        request_id: Some(RequestId {
            session: number + 1,
            seq: 1,
            issued,
        }),
        ttl: Some(Duration::from_secs(1)),
        ..Request::new(
            put,
            Level::Strong,
            play.cluster.now + Duration::from_secs(5),
        )
    }
}

/// Writes such rows in a new cluster, and returns the issue time of the requests.
fn write_records(play: &mut Play, count: u64) -> Hlc {
    play.run("cluster deleted=2s keyspaces=1");
    let issued = Hlc::from_ms(play.cluster.now_at(NodeId(0)).wall_ms);
    for number in 0..count {
        let request = record_write(play, number, issued);
        play.cluster.ask(NodeId(0), request);
        if number % 1000 == 999 {
            play.run("tick 100ms");
        }
    }
    play.run("tick 500ms");
    assert_eq!(play.run("slots"), format!("a={count}, b={count}, c=0"));
    issued
}

#[test]
fn a_shard_collects_two_thousand_records_a_second() {
    // The collection outlasts its leader's turn, so the next leader must not disturb it.
    const RECORDS: u64 = 8000;
    let mut play = Play::new();
    write_records(&mut play, RECORDS);
    play.run("isolate c");
    play.run("tick 4s");
    play.run("heal");
    let mut collecting_ms = 0;
    for _ in 0..80 {
        play.run("tick 100ms");
        let left = records(&play, Family::Data).len() as u64;
        collecting_ms += if (1..3 * RECORDS).contains(&left) {
            100
        } else {
            0
        };
    }
    println!("{RECORDS} records in {collecting_ms} ms of virtual time");
    assert!(collecting_ms <= RECORDS / 2, "{collecting_ms} ms");
    assert_eq!(
        records(&play, Family::Data).len() + records(&play, Family::Slot).len(),
        0
    );
}

/// Repeats the write of a collected record at the voter that missed it.
#[test]
fn a_voter_that_missed_a_collected_record_does_not_apply_its_request_again() {
    let mut play = Play::new();
    let issued = write_records(&mut play, 1);
    play.run("tick 10s");
    assert_eq!(play.run("slots"), "a=0, b=0, c=0");
    // Node c now executes the requests of node a.
    play.run("crash b");
    let request = record_write(&play, 0, issued);
    let (end, id) = (request.deadline, play.cluster.ask(NodeId(0), request));
    play.cluster.run_until_answered(id, end);
    let (_, result) = play.cluster.outcomes.remove(&id).unwrap();
    assert_eq!(
        result.err().map(|it| it.reason),
        Some(Reason::UnknownOutcome)
    );
}

#[test]
fn many_empty_slots_are_collected_and_other_slots_stay() {
    let mut play = Play::new();
    play.run("cluster deleted=2s keyspaces=1");
    for key in 0..1000 {
        let expected = if key % 10 == 0 {
            "absent"
        } else {
            "value:other"
        };
        play.run(&format!(
            "a cas registers/k{key} {expected} new level=strong &cas"
        ));
    }
    play.run("tick 2s");
    assert_eq!(play.run("slots"), "a=1000, b=1000, c=0");
    let seconds = (1..=40).find(|_| {
        play.run("tick 1s");
        play.run("slots") == "a=100, b=100, c=0"
    });
    println!("900 empty slots in {seconds:?} s of virtual time");
    assert!(seconds.is_some(), "{}", play.run("slots"));
}

/// Delays a prepare until recovery has aborted its attempt and the row has evicted the inspection's request ID. Returns the final rows.
fn rows_after_an_evicted_inspection(rules: Rules) -> String {
    let mut play = Play::with_rules(rules);
    let mut sizes = BatchSizes::default();
    sizes.caps.strong_sessions = 1;
    for node in 0..3 {
        play.cluster.resize(NodeId(node), sizes);
    }
    play.run("stall prepare a registers/y");
    play.run("a transact : put registers/x 1 : put registers/y 1 within=10s &t");
    play.run("tick 4s");
    play.run("b put registers/y other level=strong id=1.1");
    play.run("resume prepare a registers/y");
    assert!(play.run("tick 2s").starts_with("t: committed"));
    play.run("b transact : get registers/x : get registers/y")
}

#[test]
fn a_late_prepare_fails_after_its_inspection_was_evicted() {
    let rows = rows_after_an_evicted_inspection(Rules::default());
    assert!(rows.contains("x=1 y=1"), "{rows}");
    #[cfg(feature = "mutants")]
    {
        let mutant = hansa_consistency::mutants::Mutant::DedupFloorNotRaised;
        let rows = rows_after_an_evicted_inspection(Rules::without(mutant));
        assert!(rows.contains("x=nothing y=1"), "{rows}");
    }
}

#[test]
fn a_failed_cleanup_does_not_hide_an_earlier_attempt_in_doubt() {
    let item = Item {
        row: Row::new(KeyspaceId(0), 1, b"a", b"", None).unwrap(),
        condition: None,
        change: Some(ItemChange::Delete),
        ttl: None,
        keeps_ttl: false,
        read: false,
    };
    let call = Call::new(vec![item.target()], Duration::from_secs(60));
    let verdict = move |values: &[Observed]| evaluate(std::slice::from_ref(&item), values);
    let mut process = Process::transact(call, AttemptIds::default(), verdict, 1, Rules::default());
    // Another node completes the first attempt. The second attempt finds the record changed, and cannot remove its own intent.
    let mut prepares = 0;
    let mut respond = |request: &Request| {
        let unknown = Err(Refusal::maybe_applied(Reason::UnknownOutcome, "lost"));
        let answer = match &request.command {
            Command::Intent(_, IntentStep::Prepare(_)) => {
                prepares += 1;
                match prepares {
                    1 | 2 => return unknown,
                    3 => Answer::Intent(IntentAnswer::Prepared(Bytes::new())),
                    _ => Answer::Intent(IntentAnswer::Stale),
                }
            }
            Command::Intent(_, IntentStep::Finish { claim: Some(_), .. }) => return unknown,
            Command::Intent(_, step) if *step != IntentStep::Read => {
                Answer::Intent(IntentAnswer::Absent)
            }
            _ => Answer::Read {
                found: Found::Nothing,
                etag: Bytes::new(),
                expires_at: Hlc::ZERO,
            },
        };
        Ok(Reply::new(answer, request.level))
    };
    let mut results = Vec::new();
    let failed = loop {
        results = match process.resume(Duration::ZERO, results) {
            Next::Send(requests) => requests.iter().map(&mut respond).collect(),
            Next::Sleep(_) | Next::Attempt(..) => Vec::new(),
            Next::Reply(_, result) => break result.unwrap_err(),
            Next::Released(_) | Next::Done => panic!("the call ended without a reply"),
        };
    };
    assert_eq!((prepares, failed.refusal.applied), (4, Applied::Maybe));
}
