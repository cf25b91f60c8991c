//! One history for each anomaly, and tests of the generators and the file formats.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

mod brute;

fn read(key: u64, list: &[u64]) -> Access {
    Access {
        key,
        append: None,
        read: Some(list.to_vec()),
    }
}

fn append(key: u64, element: u64) -> Access {
    Access {
        key,
        append: Some(element),
        read: None,
    }
}

fn append_to(key: u64, list: &[u64], element: u64) -> Access {
    Access {
        append: Some(element),
        ..read(key, list)
    }
}

/// A transaction that takes 5 ns.
fn ended(outcome: Outcome, invoke_ns: u64, accesses: &[Access]) -> Transaction {
    Transaction {
        client: 0,
        invoke_ns,
        complete_ns: invoke_ns + 5,
        outcome,
        body: Body::Lists(accesses.to_vec()),
        note: String::new(),
    }
}

fn ok(invoke_ns: u64, accesses: &[Access]) -> Transaction {
    ended(Outcome::Ok, invoke_ns, accesses)
}

fn snapshot(balances: &[i64]) -> Transaction {
    let (total, balances) = (10, balances.to_vec());
    Transaction {
        body: Body::Snapshot { total, balances },
        ..ok(0, &[])
    }
}

fn history(transactions: &[Transaction]) -> History {
    History {
        transactions: transactions.to_vec(),
    }
}

fn kinds(transactions: &[Transaction]) -> Vec<&'static str> {
    history(transactions)
        .check()
        .iter()
        .map(|it| it.kind)
        .collect()
}

#[track_caller]
fn assert_cycle(transactions: &[Transaction], dependencies: &[&str]) {
    let anomalies = history(transactions).check();
    assert_eq!(anomalies.len(), 1, "{anomalies:?}");
    let cycle = &anomalies[0];
    assert_eq!(cycle.kind, "cycle");
    assert_eq!(cycle.transactions.len(), dependencies.len(), "{cycle:?}");
    for dependency in dependencies {
        assert!(cycle.explanation.contains(dependency), "{cycle:?}");
    }
}

/// Executes accesses on the lists, and fills in their reads.
fn execute(accesses: &mut [Access], lists: &mut BTreeMap<u64, Vec<u64>>) {
    for access in accesses {
        let list = lists.entry(access.key).or_default();
        access.read = Some(list.clone());
        list.extend(access.append);
    }
}

#[test]
fn lists_find_a_write_cycle() {
    let transactions = [
        ok(0, &[append(0, 1), append(1, 1)]),
        ok(0, &[append(0, 2), append(1, 2)]),
        ok(0, &[read(0, &[1, 2]), read(1, &[2, 1])]),
    ];
    assert_cycle(
        &transactions,
        &[
            "line 1 precedes line 2 (write-write on key 0)",
            "line 2 precedes line 1 (write-write on key 1)",
        ],
    );
}

#[test]
fn lists_find_circular_reads() {
    let transactions = [
        ok(0, &[append(0, 1), read(1, &[2])]),
        ok(0, &[append(1, 2), read(0, &[1])]),
    ];
    assert_cycle(
        &transactions,
        &["write-read on key 0", "write-read on key 1"],
    );
}

#[test]
fn lists_find_write_skew_without_a_final_read() {
    let transactions = [
        ok(0, &[append(0, 1), read(1, &[])]),
        ok(0, &[append(1, 2), read(0, &[])]),
    ];
    assert_cycle(
        &transactions,
        &["read-write on key 0", "read-write on key 1"],
    );
}

#[test]
fn lists_allow_an_unknown_outcome_to_apply_late_or_never_but_not_in_part() {
    let unknown = ended(Outcome::Unknown, 0, &[append(0, 1), append(1, 2)]);
    let nothing = ok(10, &[read(0, &[]), read(1, &[])]);
    let both = ok(20, &[read(0, &[1]), read(1, &[2])]);
    assert!(kinds(&[unknown.clone(), nothing.clone()]).is_empty());
    assert!(kinds(&[unknown.clone(), nothing, both]).is_empty());
    let part = ok(20, &[read(0, &[1]), read(1, &[])]);
    assert_cycle(&[unknown, part], &["write-read", "read-write"]);
}

#[test]
fn lists_find_a_stale_read_only_after_the_acknowledgment() {
    let read_at = |time| [ok(0, &[append_to(0, &[], 1)]), ok(time, &[read(0, &[])])];
    assert!(kinds(&read_at(5)).is_empty());
    assert_cycle(&read_at(6), &["real time", "read-write"]);
}

#[test]
fn lists_find_invalid_elements() {
    let cases: [(Outcome, &[u64], &str); 4] = [
        (Outcome::Fail, &[1], "aborted_element"),
        (Outcome::Unknown, &[1, 1], "duplicated_element"),
        (Outcome::Ok, &[], "lost_element"),
        (Outcome::Ok, &[1, 7], "unwritten_element"),
    ];
    for (outcome, list, kind) in cases {
        let writer = ended(outcome, 0, &[append(0, 1)]);
        assert_eq!(kinds(&[writer, ok(10, &[read(0, list)])]), [kind]);
    }
}

#[test]
fn lists_find_incompatible_orders() {
    let reordered = [append(0, 1), append(0, 2), read(0, &[1, 2]), read(0, &[2])];
    assert_eq!(
        kinds(&reordered.map(|it| ok(0, &[it]))),
        ["incompatible_order"]
    );
    let lost_update = [1, 2].map(|it| ok(0, &[append_to(0, &[], it)]));
    assert_eq!(kinds(&lost_update), ["incompatible_order"]);
}

#[test]
fn lists_reject_malformed_histories() {
    let writer = ok(9, &[append(0, 1)]);
    assert_eq!(kinds(&[writer.clone(), writer.clone()]), ["malformed"]);
    assert_eq!(
        kinds(&[ok(0, &[read(0, &[]), append(0, 1)])]),
        ["malformed"]
    );
    let backward = Transaction {
        complete_ns: 0,
        ..writer
    };
    assert_eq!(kinds(&[backward]), ["malformed"]);
}

#[test]
fn lists_report_a_short_cycle_in_a_long_history() {
    let (mut workload, mut lists) = (ListWorkload::new(1, 6, 10), BTreeMap::new());
    let mut transactions = Vec::new();
    for time in 0..50_000 {
        let mut accesses = workload.transaction();
        execute(&mut accesses, &mut lists);
        transactions.push(ok(time, &accesses));
    }
    assert!(kinds(&transactions).is_empty());
    assert!(lists.values().all(|it| it.len() <= 10));
    assert!(lists.keys().copied().eq(workload.keys()));
    transactions.push(ok(60_000, &[read(0, &[])]));
    assert_cycle(&transactions, &["real time", "read-write on key 0"]);
}

#[test]
fn bank_checks_the_total_and_the_sign_of_every_snapshot() {
    assert!(kinds(&[snapshot(&[0, 10]), snapshot(&[])]).is_empty());
    assert_eq!(
        kinds(&[snapshot(&[5, 5]), snapshot(&[5, 4])]),
        ["wrong_total"]
    );
    assert_eq!(
        kinds(&[snapshot(&[i64::MAX, i64::MAX, 12])]),
        ["wrong_total"]
    );
    assert_eq!(kinds(&[snapshot(&[11, -1])]), ["negative_balance"]);
}

#[test]
fn workloads_depend_only_on_the_seed_and_cover_their_ranges() {
    let draw = |seed| -> Vec<_> {
        let (mut lists, mut bank) = (ListWorkload::new(seed, 6, 10), BankWorkload::new(seed, 3));
        (0..200)
            .map(|_| (lists.transaction(), bank.transfer()))
            .collect()
    };
    assert_eq!(draw(1), draw(1));
    assert_ne!(draw(1), draw(2));
    let sizes: BTreeSet<_> = draw(1).iter().map(|(it, _)| it.len()).collect();
    assert_eq!(sizes, [1, 2, 3, 4].into());
    let pairs: BTreeSet<_> = draw(1).iter().map(|(_, it)| (it.from, it.to)).collect();
    assert_eq!(
        pairs,
        [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)].into()
    );
}

#[test]
fn list_encoding_round_trips() {
    for list in [vec![], vec![7], vec![1, u64::MAX]] {
        assert_eq!(decode_list(&encode_list(&list)), Some(list));
    }
    assert_eq!(decode_list(b"1,x"), None);
}

#[test]
fn history_round_trips_and_names_a_truncated_line() {
    let history = history(&[ok(0, &[read(0, &[]), append(1, 2)]), snapshot(&[4, 6])]);
    let mut file = Vec::new();
    history.write(&mut file).unwrap();
    assert_eq!(History::read(&file[..]).unwrap(), history);
    let error = History::read(&file[..file.len() - 3]).unwrap_err();
    assert_eq!(error.to_string(), "line 2 is not a transaction");
}

#[test]
fn edn_has_events_in_time_order_and_only_reads_with_results() {
    let replayed = Access {
        read: None,
        ..read(1, &[])
    };
    let history = history(&[
        ok(5, &[append_to(0, &[1, 2], 3), replayed]),
        ended(Outcome::Unknown, 0, &[append_to(0, &[1], 2)]),
        ended(Outcome::Fail, 20, &[append(0, 4)]),
        snapshot(&[4, 6]),
    ]);
    let mut file = Vec::new();
    assert_eq!(history.write_edn(&mut file).unwrap(), 6);
    let expected = "\
{:type :invoke, :f :txn, :value [[:append 0 2]], :process 2, :time 0, :index 0}
{:type :invoke, :f :txn, :value [[:r 0 nil] [:append 0 3]], :process 1, :time 5, :index 1}
{:type :info, :f :txn, :value [[:append 0 2]], :process 2, :time 5, :index 2}
{:type :ok, :f :txn, :value [[:r 0 [1 2]] [:append 0 3]], :process 1, :time 10, :index 3}
{:type :invoke, :f :txn, :value [[:append 0 4]], :process 3, :time 20, :index 4}
{:type :fail, :f :txn, :value [[:append 0 4]], :process 3, :time 25, :index 5}
";
    assert_eq!(String::from_utf8(file).unwrap(), expected);
}
