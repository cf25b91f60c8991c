//! The tests of released types that need private items. `tests/integration/legacy.rs` has the other tests.

#![allow(deprecated, reason = "these tests use the released types")]

use crate::clock::Hlc;
use crate::key::{KeyspaceId, Row};
use crate::legacy::Message;
use crate::legacy::register::Batches;
use crate::message::Transfer;
use crate::unstable as new;

#[test]
fn a_history_message_is_a_fetch_with_round_zero() {
    let request = new::HistoryRequest {
        round: 7,
        since: Hlc(3),
        logs: Vec::new(),
    };
    let row = Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap();
    let message = new::Message::History(new::History::Request(row.shard(), request));
    let released = Message::try_from(message.clone()).unwrap();
    assert!(matches!(&released, Message::Transfer(Transfer::Fetch(it)) if it.round == 0));
    assert_eq!(new::Message::from(released), message);
}

crate::codec::round_trip::round_trip_tests!(Batches);
