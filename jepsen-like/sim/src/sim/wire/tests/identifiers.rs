use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::message::{Message, Vote};
use hansa_consistency::register::proposer::Eventual;
use hansa_consistency::register::{Action, Batch, Expect, Operation};
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::session::Context;
use hansa_consistency::transaction::{
    IntentStep, Owner, Prepare, Priority, TransactionId, TransactionTag,
};
use hansa_consistency::value::State;
use hansa_consistency::version::{ShardEpoch, Stamp, Tag};
use hansa_jepsen_check::nemesis::Data;

use super::{Cluster, ballot, origin};

fn row(name: &str) -> Row {
    Row::new(KeyspaceId(0), 1, name.as_bytes(), b"", None).unwrap()
}

fn put(value: &'static str) -> Action {
    Action::Put(Bytes::from(value))
}

fn batch(number: u64, action: Action) -> Batch {
    Batch {
        proposer: origin(0),
        group: number,
        oldest: number,
        operations: vec![Operation::new(action)],
        eventual: None,
    }
}

fn combine(round: u64, errand: Batch) -> Message {
    let vote = Vote {
        row: row("key"),
        epoch: ShardEpoch::default(),
        round,
    };
    Message::Combine { vote, errand }
}

fn violated(first: Message, second: Message) -> String {
    Cluster::new().send(first).send(second).violated()
}

#[test]
fn batch_keeps_its_operations_unless_they_are_voided_or_its_node_loses_data() {
    let void = Action::CompareAndSet(Expect::never(), None);
    for (action, rules) in [(put("a"), ""), (void, ""), (put("b"), "W13")] {
        let second = combine(2, batch(7, action));
        assert_eq!(violated(combine(1, batch(7, put("a"))), second), rules);
    }
    for (data, rules) in [(Data::DropUnsynced, "W13"), (Data::LoseTail(0), "")] {
        let mut cluster = Cluster::new();
        cluster
            .send(combine(1, batch(7, put("a"))))
            .restart_after(data);
        assert_eq!(
            cluster.send(combine(2, batch(7, put("b")))).violated(),
            rules
        );
    }
}

#[test]
fn round_names_one_request() {
    let [first, second] = [7, 8].map(|it| combine(1, batch(it, put("a"))));
    assert_eq!(violated(first, second), "W14");
}

#[test]
fn forward_number_names_one_write() {
    let forward = |name: &str| Message::Forward {
        id: 1,
        start: 1,
        request: Request::new(Command::Delete(row(name)), Level::Strong, Duration::ZERO),
    };
    assert_eq!(violated(forward("a"), forward("a")), "");
    assert_eq!(violated(forward("a"), forward("b")), "W15");
}

#[test]
fn attempt_keeps_its_record_and_its_writes() {
    let prepare = |number: u64, record: &str, value: &'static str| {
        let id = TransactionId {
            started: Hlc(1),
            session: 1,
            seq: 2,
        };
        let prepare = Prepare {
            owner: Owner {
                tag: TransactionTag { id, rows: 1 },
                record: row(record),
                timeout_ms: 1,
                rows: Vec::new(),
            },
            priority: Priority {
                since: Hlc(1),
                number,
            },
            expect: None,
            expires_at: None,
            write: Some(Some(Bytes::from(value))),
            versions: Vec::new(),
        };
        let step = IntentStep::Prepare(Box::new(prepare));
        combine(number, batch(number, Action::Intent(step)))
    };
    for (record, value, rules) in [("r", "a", ""), ("s", "a", "W16"), ("r", "b", "W16")] {
        assert_eq!(
            violated(prepare(1, "r", "a"), prepare(2, record, value)),
            rules
        );
    }
}

#[test]
fn version_names_one_value() {
    let with_state = |number: u64, value: &'static str| {
        let stamp = Stamp {
            strong_version: 1,
            hlc: Hlc(1),
            tag: Tag::Strong(ballot(1), 0),
        };
        let mut batch = batch(number, Action::Read);
        batch.eventual = Some(Eventual {
            state: State::written(stamp, Some(Bytes::from(value)), None),
            context: Context::new(),
        });
        combine(number, batch)
    };
    assert_eq!(violated(with_state(1, "a"), with_state(2, "a")), "");
    assert_eq!(violated(with_state(1, "a"), with_state(2, "b")), "W17");
}
