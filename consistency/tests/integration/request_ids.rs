//! Tests the table of *request IDs* that each row keeps in its Paxos state, so that a retried strong write is not applied twice.
//!
//! A strong write costs about the same number of bytes however large the table is, because the table is stored in pages and links send only
//! its changes. A retry still finds its ID after the Paxos state was read back from disk or copied to another node.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, NodeId, OpId, Row};
use hansa_consistency::layout;
use hansa_consistency::limits::DEDUP_SESSIONS_MAX;
use hansa_consistency::message::{DetachedRequestIds, Message, RequestIdDecoder, RequestIdEncoder};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Family, Reader as _, Write};
use hansa_consistency::record::RequestId;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::register::fence::fence_of;
use hansa_consistency::register::strong_value::Place;
use hansa_consistency::register::{Action, Batch, Expect, Operation, StrongValue, Watermark};
use hansa_consistency::replica::BatchSizes;
use hansa_consistency::request::{Answer, Command, Level, Reason, Refusal, Request};
use hansa_consistency::topology::ValueType;
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Stamp, Tag};

use crate::support::Play;
use crate::support::post::Mail;

const A: NodeId = NodeId(0);
const B: NodeId = NodeId(1);
const C: NodeId = NodeId(2);

fn row() -> Row {
    Row::new(KeyspaceId(0), 1, b"k", b"", None).unwrap()
}

fn cluster(options: &str) -> Play {
    let mut play = Play::new();
    play.run(&format!("cluster keyspaces=1 {options}"));
    play
}

/// Starts the only put of a session. Calling it again retries that put.
fn start_put(play: &mut Play, node: NodeId, session: u64) -> OpId {
    let deadline = play.cluster.now + Duration::from_secs(30);
    let put = Command::Put(row(), Bytes::from_static(b"value"));
    let mut request = Request::new(put, Level::Strong, deadline);
    request.request_id = Some(RequestId {
        session,
        seq: 1,
        issued: Hlc(session),
    });
    play.cluster.ask(node, request)
}

fn outcome(play: &mut Play, id: OpId) -> Result<Answer, Refusal> {
    let cluster = &mut play.cluster;
    cluster.run_until_answered(id, cluster.now + Duration::from_secs(31));
    cluster.outcomes.remove(&id).unwrap().1.map(|it| it.answer)
}

fn put(play: &mut Play, node: NodeId, session: u64) -> Result<Answer, Refusal> {
    let id = start_put(play, node, session);
    outcome(play, id)
}

/// Runs the puts of these sessions, many at a time. Each answer has its own etag.
fn put_all(play: &mut Play, node: NodeId, sessions: Range<u64>) -> Vec<Option<Answer>> {
    let mut answers = Vec::new();
    for chunk in sessions.collect::<Vec<u64>>().chunks(64) {
        let ids: Vec<OpId> = chunk.iter().map(|it| start_put(play, node, *it)).collect();
        answers.extend(ids.into_iter().map(|id| outcome(play, id).ok()));
    }
    answers
}

/// The records in the column family `Slot`, which holds the acceptor state of each row.
fn slots(play: &Play, node: NodeId) -> Vec<Bytes> {
    let (disk, mut records) = (&play.cluster.machines[&node].disk, Vec::new());
    let mut visit = |_: &[u8], record| {
        records.push(record);
        ControlFlow::Continue(())
    };
    disk.scan(Family::Slot, &[], None, &mut visit).unwrap();
    records
}

/// The encoder and the decoder of request IDs for each pair of sender and receiver.
#[derive(Default)]
struct Links(BTreeMap<(NodeId, NodeId), (RequestIdEncoder, RequestIdDecoder)>);

impl Links {
    /// Passes each message through the encoder and decoder of its link. Returns the bytes that the links send for Paxos values and their
    /// request IDs.
    fn carry(&mut self, mails: Vec<Mail>) -> usize {
        let mut bytes = 0;
        for Mail { to, envelope } in mails {
            let link = self.0.entry((envelope.from, to));
            let (encoder, decoder) =
                link.or_insert_with(|| (RequestIdEncoder::new(8), RequestIdDecoder::default()));
            let mut message = envelope.message.clone();
            let ids = DetachedRequestIds::detach(&mut message);
            bytes += value_bytes(&message);
            if let Some(ids) = ids {
                let difference = encoder.encode(ids);
                bytes += difference.len();
                decoder.attach(&mut message, &difference).unwrap();
            }
            assert!(message == envelope.message, "{}", message.name());
        }
        bytes
    }
}

fn value_bytes(message: &Message) -> usize {
    let value = match message {
        Message::Promised { promise, .. } => promise.value.as_ref(),
        Message::Accept { value, .. } => Some(value),
        Message::Delegate(it) => it.promises.joined.value.as_ref(),
        Message::Delegated(it) => Some(&it.executed.value),
        Message::Combined { combined, .. } => Some(&combined.executed.value),
        Message::ReadAnswer { answer, .. } => answer.value.as_ref(),
        Message::Relayed(envelope) => return value_bytes(&envelope.message),
        _ => None,
    };
    value.map_or(0, |it| it.to_record().len())
}

/// The bytes that all nodes together send and store for one put, on average. Three regions take turns to write.
fn cost_of_a_put(options: &str, writers: [NodeId; 3], remembered: u64) -> (usize, usize) {
    const PUTS: u64 = 12;
    let (mut play, mut links) = (cluster(options), Links::default());
    put_all(&mut play, A, 1..remembered + 1);
    let stored = |play: &Play| -> usize {
        let machines = play.cluster.machines.values();
        machines.map(|it| it.disk.written_bytes).sum()
    };
    let mut cost = (0, 0);
    // Measure only the second pass, because in the first pass each link and each acceptor receives the whole table of request IDs.
    for first in [remembered + 1, remembered + 1 + PUTS] {
        play.cluster.post.recorded = Some(Vec::new());
        let before = stored(&play);
        for (session, node) in (first..first + PUTS).zip(writers.into_iter().cycle()) {
            put(&mut play, node, session).unwrap();
        }
        let sent = links.carry(play.cluster.post.recorded.take().unwrap());
        cost = (sent, stored(&play) - before);
    }
    (cost.0 / PUTS as usize, cost.1 / PUTS as usize)
}

#[test]
fn the_bytes_of_a_strong_put_do_not_grow_with_the_request_ids_of_its_row() {
    for (options, writers) in [
        ("regions=3", [A, B, C]),
        ("regions=5", [A, B, C]),
        ("regions=3 nodes=3", [A, NodeId(3), NodeId(6)]),
    ] {
        let few = cost_of_a_put(options, writers, 32);
        let full = cost_of_a_put(options, writers, DEDUP_SESSIONS_MAX as u64);
        println!("{options}: sent and stored {few:?} with few IDs, {full:?} with a full table");
        // The full table of request IDs is more than 16 times as large, but the cost of a put may grow only slightly. The limit on stored
        // bytes is higher, because a put into a full table also evicts an entry, which rewrites a second page of the table.
        assert!(full.0 < few.0 * 3 / 2, "{options}: {few:?}, {full:?}");
        assert!(full.1 < few.1 * 5 / 2, "{options}: {few:?}, {full:?}");
    }
}

fn restart(play: &mut Play, node: &str, loses_disk: bool) {
    play.run(&format!("crash {node}"));
    if loses_disk {
        play.run(&format!("destroy {node}"));
    }
    play.run(&format!("start {node}"));
    play.run("tick 15s");
}

#[test]
fn request_ids_survive_restarts_and_the_loss_of_every_disk_in_turn() {
    for (options, loses_disks) in [("", false), ("page=200", true), ("page=100000", true)] {
        let mut play = cluster(options);
        let mut first = put_all(&mut play, A, 1..41);
        first.extend(put_all(&mut play, C, 41..43));
        assert!(first.iter().all(Option::is_some));
        play.run("tick 2s");
        for node in ["a", "b", "c"] {
            restart(&mut play, node, loses_disks);
        }
        assert_eq!(put_all(&mut play, C, 1..43), first, "{options}");
    }
}

/// Whether node A stores the row's accepted value with its request IDs inline, and without separate pages.
fn is_stored_inline(play: &Play) -> bool {
    let key = layout::slot(&row(), layout::ACCEPTED);
    let record = play.cluster.machines[&A].disk.get(Family::Slot, &key);
    Accepted::from_record(&record.unwrap().unwrap()).is_ok() && slots(play, A).len() == 2
}

/// Stored formats 1 and 2 kept a table of any size inline.
#[test]
fn a_large_inline_table_of_request_ids_is_read_and_then_stored_in_pages() {
    let mut play = cluster("");
    let sizes = BatchSizes {
        request_ids_per_page: DEDUP_SESSIONS_MAX,
        ..BatchSizes::default()
    };
    for node in [A, B, C] {
        play.cluster.resize(node, sizes);
    }
    let first = put_all(&mut play, A, 1..21);
    for node in ["a", "b", "c"] {
        restart(&mut play, node, false);
    }
    assert!(is_stored_inline(&play));
    put(&mut play, A, 21).unwrap();
    assert!(!is_stored_inline(&play));
    restart(&mut play, "a", false);
    assert_eq!(put_all(&mut play, A, 1..21), first);
}

#[test]
fn tombstone_collection_deletes_the_pages_of_request_ids() {
    let mut play = cluster("deleted=1s");
    put_all(&mut play, A, 1..21);
    play.run("a delete registers/k level=strong");
    play.run("tick 30s");
    for node in [A, B, C] {
        assert_eq!(slots(&play, node).len(), 0, "{node:?}");
    }
    let retry = put(&mut play, A, 20).unwrap_err();
    assert_eq!(retry.reason, Reason::UnknownOutcome);
}

/// A cluster whose register is one write away from the maximum *strong version*, its 32-bit count of strong writes.
fn at_last_version() -> Play {
    let mut play = cluster("deleted=1s");
    put(&mut play, A, 1).unwrap();
    play.run("tick 2s");
    let key = layout::slot(&row(), layout::ACCEPTED);
    for machine in play.cluster.machines.values_mut() {
        let Some(record) = machine.disk.get(Family::Slot, &key).unwrap() else {
            continue;
        };
        let mut accepted = Accepted::from_record(&record).unwrap();
        Arc::make_mut(&mut accepted.value).strong_version = u32::MAX - 1;
        machine.disk.write(vec![Write {
            family: Family::Slot,
            key: key.clone(),
            value: Some(accepted.to_record()),
        }]);
        machine.disk.sync();
    }
    play
}

#[test]
fn a_strong_write_replaces_a_value_with_the_last_strong_version_and_a_later_timestamp() {
    let mut value = StrongValue::default();
    let stamp = Stamp {
        strong_version: u32::MAX,
        hlc: Hlc(9),
        tag: Tag::Strong(Ballot::ZERO, 0),
    };
    value.state = Some(State::register(stamp, Some("old".into())));
    let place = Place {
        ballot: Ballot::ZERO.following(),
        hlc: Hlc(5),
        value_type: ValueType::Register,
        floor: Watermark::default(),
        dedup_sessions: 1,
        rules: Rules::default(),
        is_regional: false,
    };
    let operation = Operation::new(Action::Put("new".into()));
    let batch = Batch {
        proposer: Ballot::ZERO.origin,
        group: 1,
        oldest: 1,
        operations: vec![operation],
        eventual: None,
    };
    value.apply_batch(&batch, 0, place);
    assert!(value.meets(&Expect::Value("new".into()), place.hlc));
}

#[test]
fn a_register_stays_writable_and_restorable_after_its_last_strong_version() {
    let mut play = at_last_version();
    let etags = [(A, 2), (B, 3), (C, 4)].map(|(node, n)| put(&mut play, node, n).unwrap());
    let fences = etags.each_ref().map(|answer| match answer {
        Answer::Written { etag, .. } => fence_of(etag).unwrap(),
        other => panic!("{other:?}"),
    });
    assert!(u64::from(u32::MAX) < fences[0] && fences.is_sorted_by(|a, b| a < b));
    assert_eq!(put(&mut play, A, 3).unwrap(), etags[1]);
    play.run("tick 2s");
    play.run("save a registers/k");
    let merged = play.run("b merge");
    assert!(merged.starts_with("written"), "{merged}");

    play.run("a delete registers/k");
    play.run("tick 30s");
    let shown = play.run("a put registers/other value level=strong");
    assert!(shown.starts_with("written"), "{shown}");
}
