use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::NodeId;
use hansa_consistency::record::RequestId;
use hansa_consistency::register::strong_value::Place;
use hansa_consistency::register::{Action as Does, Batch, Operation, Outcome, StrongValue};
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_consistency::version::{Ballot, Dot, Origin};

use super::calls::{Action, Call, EventualWrite, History, ObservedRow, Reply};
use super::*;

/// Builds a counter's history from calls, given as (action, start, end, total), and the times of eventual writes.
fn counter(calls: &[(Action, u64, u64, i64)], eventual: &[u64]) -> History {
    let call = |&(action, invoked, at, total): &(Action, u64, u64, i64)| Call {
        client: 0,
        action,
        operation: operation(1, 1, 0),
        invoked,
        reply: Some(Reply {
            at,
            seen: ObservedRow::Total(total),
            etag: Bytes::new(),
            context: Context::new(),
        }),
        covered: 0,
    };
    let write = |invoked: &u64| EventualWrite {
        client: 0,
        dot: Dot {
            origin: Ballot::ZERO.origin,
            seq: 1,
        },
        invoked: *invoked,
        context: Context::new(),
        etag: Bytes::new(),
    };
    History {
        value_type: ValueType::Counter,
        calls: calls.iter().map(call).collect(),
        eventual: eventual.iter().map(write).collect(),
    }
}

#[test]
fn search_accepts_only_linearizable_histories() {
    let good = |calls: &[_], eventual: &[u64]| linear::linearizable(&counter(calls, eventual));
    let (add, read) = (Action::Add(32), Action::Read);
    assert!(good(
        &[(add, 1, 5, 32), (read, 2, 3, 0), (read, 6, 7, 32)],
        &[]
    ));
    assert!(
        !good(&[(add, 1, 2, 32), (read, 3, 4, 0)], &[]),
        "missed a write"
    );
    assert!(good(&[(read, 1, 2, 0), (read, 3, 4, 1)], &[1]));
    assert!(
        !good(&[(read, 1, 2, 1), (read, 3, 4, 0)], &[1]),
        "a join went back"
    );
    assert!(!good(&[(read, 1, 2, 1)], &[3]), "a join before its write");
    let deleted = [(read, 1, 2, 1), (Action::Delete, 3, 4, 0), (read, 5, 6, 1)];
    assert!(!good(&deleted, &[1]), "a join came back after a delete");
}

fn operation(session: u64, seq: u32, issued: u64) -> Operation {
    Operation {
        request: Some(RequestId {
            session,
            seq,
            issued: Hlc(issued),
        }),
        ..Operation::new(Does::Increment(1))
    }
}

/// Evicting a session's later request, issued by a slower clock, must not erase all evidence of its earlier request.
#[test]
fn earlier_request_of_an_evicted_session_stays_unknown() {
    let mut value = StrongValue::default();
    let mut apply = |n: u64, operation: Operation| {
        let place = Place {
            ballot: Ballot {
                n,
                origin: Origin {
                    node: NodeId(0),
                    incarnation: 1,
                },
            },
            hlc: Hlc(n),
            value_type: ValueType::Counter,
            floor: hansa_consistency::register::Watermark::default(),
            dedup_sessions: 1,
            is_regional: false,
            rules: Rules::default(),
        };
        let batch = Batch {
            proposer: place.ballot.origin,
            group: n,
            oldest: n,
            operations: vec![operation],
            eventual: None,
        };
        value.apply_batch(&batch, 0, place).pop()
    };
    apply(1, operation(1, 1, 9));
    apply(2, operation(1, 2, 3));
    apply(3, operation(2, 1, 10));
    assert_eq!(apply(4, operation(1, 1, 9)), Some(Outcome::Unknown));
}
