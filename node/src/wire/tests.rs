//! Tests of the conversions between protobuf messages and the core's types. `wire/tests/every_field.rs` checks that
//! peer messages lose no field.
//!
//! The *core* is the crate that implements replication. A *receipt* is the part of a reply that reports how the request was served.

mod every_field;
mod packed;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use hansa_consistency::clock::ClockReport;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Chain;
use hansa_consistency::eviction::{Eviction, Renewed};
use hansa_consistency::index::{IndexId, IndexPage, IndexQuery, IndexedRow, Selection};
use hansa_consistency::key::{ClusterId, KeyRange, Order, RegionId, ShardId};
use hansa_consistency::message::range::{
    RangeObstacle, RangeQuery, RangeReport, RangeRequest, RowReport, RowStatus,
};
use hansa_consistency::message::{
    Append, Delegate, Delegated, Echo, End, Envelope, Fetch, Heartbeat, Message, Need, Place,
    Prefix, Receiver, Repair, Run, SealStep, Sealing, Snapshot, Statement, Transfer, Vote, Votes,
    secret,
};
use hansa_consistency::register::proposer::Eventual;
use hansa_consistency::register::{
    Action, Alteration, Batch, Combined, Executed, Expect, Operation, Outcome, Promise, Promises,
    ReadAnswer, StrongValue,
};
use hansa_consistency::request::{
    Answer, Applied, Found, Reason, Refusal, Reply, Scan, ScannedRow,
};
use hansa_consistency::roster::{Decree, Roster, Tail};
use hansa_consistency::sketch::Symbols;
use hansa_consistency::tombstone::{Collect, Collected, Finding, Step, Tombstone};
use hansa_consistency::transaction::{IntentAnswer, IntentStep};
use hansa_consistency::value::{Counter, Seen, State};
use hansa_consistency::version::{Ballot, Dot, Origin, ShardEpoch, Stamp, Tag};
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

fn origin() -> Origin {
    Origin {
        node: NodeId(2),
        incarnation: 0xdead_beef,
    }
}

fn ballot(n: u64) -> Ballot {
    Ballot {
        n,
        origin: origin(),
    }
}

fn shard() -> ShardId {
    ShardId {
        keyspace: KeyspaceId(3),
        index: 63,
    }
}

fn a_row() -> Row {
    Row::new(KeyspaceId(3), 64, b"key\0", b"sort", Some(b"")).unwrap()
}

fn vote() -> Vote {
    Vote {
        row: a_row(),
        epoch: ShardEpoch { n: 4, proposer: 5 },
        round: u64::MAX,
    }
}

fn seen() -> Context {
    Context::of(RegionId(1), Hlc(77))
}

fn state() -> State {
    let dot = Dot {
        origin: origin(),
        seq: 6,
    };
    let stamp = Stamp {
        strong_version: 1,
        hlc: Hlc(8),
        tag: Tag::Entry(dot),
    };
    State::register(stamp, Some(Bytes::from_static(b"value")))
}

fn strong_value() -> Arc<StrongValue> {
    let mut value = StrongValue::default();
    value.strong_version = 3;
    value.state = Some(state());
    value.deps = seen();
    Arc::new(value)
}

fn eventual() -> Eventual {
    Eventual {
        state: state(),
        context: seen(),
    }
}

fn run() -> Run {
    Run {
        origin: origin(),
        first: 9,
        entries: vec![Bytes::from_static(b"entry"), Bytes::new()],
    }
}

fn prefix(seq: u64) -> Prefix {
    Prefix {
        origin: origin(),
        seq,
    }
}

fn request(command: Command) -> Request {
    Request {
        command,
        level: Level::Session,
        context: seen(),
        request_id: Some(RequestId {
            session: 1,
            seq: 2,
            issued: Hlc(3),
        }),
        retry_of: Some((NodeId(1), Level::Session)),
        ack_regions: 2,
        ttl: Some(Duration::from_secs(30)),
        keeps_ttl: true,
        item_sessions: Vec::new(),
        max_staleness: Some(Duration::from_millis(7)),
        catalog: 0,
        deadline: Duration::from_micros(1_234_567),
    }
}

fn index_query() -> IndexQuery {
    let id = IndexId {
        keyspace: KeyspaceId(3),
        number: 70_000,
    };
    let selection = Selection {
        matched: "open".into(),
        partition: Some("ada".into()),
        range: KeyRange::new("from".into(), "to".into()),
    };
    IndexQuery {
        shards: vec![shard()],
        ..IndexQuery::new(id, selection, Order::Descending, 10)
    }
}

fn range_messages() -> [Message; 2] {
    let request = RangeRequest {
        round: 4,
        query: RangeQuery::Index(index_query()),
        omission: Default::default(),
    };
    let row = RowReport {
        row: a_row(),
        digest: u64::MAX,
        status: RowStatus::Unsettled,
    };
    let report = RangeReport {
        round: 4,
        keyspace: KeyspaceId(3),
        shards: vec![shard()],
        rows: vec![row],
        next: Some("next".into()),
        obstacle: Some(RangeObstacle::Busy),
        omitted: None,
    };
    [
        Message::ReadRange(Box::new(request)),
        Message::RangeReport(report),
    ]
}

fn commands() -> Vec<Command> {
    let bytes = Bytes::from_static(b"bytes");
    let registers = vec![(bytes.clone(), Some(bytes.clone())), (Bytes::new(), None)];
    let alteration = Alteration {
        version: Some(bytes.clone()),
        conditions: registers.clone(),
        writes: registers,
    };
    vec![
        Command::Get(a_row()),
        Command::Put(a_row(), bytes.clone()),
        Command::Delete(a_row()),
        Command::Touch(a_row()),
        Command::CompareAndSet(a_row(), Expect::Absent, None),
        Command::CompareAndSet(a_row(), Expect::Etag(bytes.clone()), Some(Bytes::new())),
        Command::CompareAndSet(a_row(), Expect::Value(bytes.clone()), Some(bytes.clone())),
        Command::Alter(a_row(), alteration),
        Command::Intent(a_row(), IntentStep::Read),
        Command::QueryIndex(Box::new(index_query())),
        Command::Increment(a_row(), i64::MIN),
        Command::AddElement(a_row()),
        Command::RemoveElement(a_row()),
        Command::AddItem(a_row(), bytes.clone()),
        Command::Atomic(
            a_row(),
            vec![
                Command::Delete(a_row()),
                Command::Put(a_row(), bytes.clone()),
            ],
        ),
        Command::Replace(a_row(), Seen::default(), None),
        Command::Replace(a_row(), Seen::default(), Some(bytes.clone())),
        Command::Merge(a_row(), ClusterId(5), State::Counter(Counter::default())),
        Command::Scan(Scan::ascending(
            KeyspaceId(3),
            bytes.clone(),
            Bytes::from_static(b"\xff\xff\xff"),
            1000,
        )),
        // A descending scan.
        Command::Scan(Scan::new(
            KeyspaceId(3),
            &KeyRange::new(bytes, Bytes::from_static(b"\xff\xff\xff")),
            Order::Descending,
            1,
        )),
    ]
}

fn receipt() -> Receipt {
    Receipt {
        staleness: Some(Duration::from_micros(1500)),
        replicas: vec![NodeId(0), NodeId(2)],
        regions: vec![RegionId(0), RegionId(2)],
        durable_regions: vec![RegionId(2)],
        wan_round_trips: 2,
        path: Some(hansa_consistency::request::Path::Prepared),
        absorbed: true,
        merged: true,
        forwarded_to: Some(NodeId(0)),
    }
}

fn results() -> Vec<Result<Reply, Refusal>> {
    let found = [
        Found::Nothing,
        Found::Value(Bytes::new()),
        Found::Total(-1),
        Found::Member,
        Found::Siblings(vec![Bytes::new(), Bytes::from_static(b"two")]),
    ];
    let row = |found| ScannedRow {
        row: a_row(),
        found,
        etag: Bytes::from_static(b"e"),
        expires_at: Hlc(6),
    };
    let answers = found.clone().map(|found| Answer::Read {
        found,
        etag: Bytes::from_static(b"e"),
        expires_at: Hlc(7),
    });
    let mut answers = answers.to_vec();
    answers.push(Answer::Intent(IntentAnswer::Prepared("e".into())));
    answers.push(Answer::IndexPage(IndexPage {
        keyspace: KeyspaceId(3),
        rows: vec![IndexedRow {
            position: "position".into(),
            row: row(Found::Value("value".into())),
        }],
        next: Some("next".into()),
    }));
    answers.push(Answer::Written {
        etag: Bytes::new(),
        total: i64::MAX,
    });
    for next in [None, Some(Bytes::new())] {
        let rows = found.clone().map(row).to_vec();
        answers.push(Answer::Page { rows, next });
    }
    let reply = |answer| Reply {
        answer,
        level: Level::Strong,
        context: seen(),
        hlc: Hlc(5),
        receipt: receipt(),
    };
    let refusals = Reason::ALL.map(|reason| Refusal {
        applied: Applied::Maybe,
        etag: Bytes::from_static(b"e"),
        context: seen(),
        ..Refusal::not_applied(reason, "why")
    });
    let replies = answers.into_iter().map(|answer| Ok(reply(answer)));
    replies.chain(refusals.map(Err)).collect()
}

/// Numbers the kinds of messages, to check that the tests cover all of them. A new kind does not compile until it
/// is listed here.
fn number(message: &Message) -> usize {
    match message {
        Message::Heartbeat(_) => 0,
        Message::Append(_) => 1,
        Message::Committed { .. } => 2,
        Message::Acknowledge { .. } => 3,
        Message::ExchangeRequest { .. } => 4,
        Message::ExchangeReply { .. } => 5,
        Message::Pull { .. } => 6,
        Message::Entries { .. } => 7,
        Message::Prepare { .. } => 8,
        Message::Promised { .. } => 9,
        Message::Accept { .. } => 10,
        Message::Accepted { .. } => 11,
        Message::Nack { .. } => 12,
        Message::Read { .. } => 13,
        Message::ReadAnswer { .. } => 14,
        Message::StaleEpoch { .. } => 15,
        Message::Forward { .. } => 16,
        Message::Forwarded { .. } => 17,
        Message::StartAsk => 18,
        Message::StartAnswer { .. } => 19,
        Message::ClockRefused { .. } => 20,
        Message::Delegate(_) => 21,
        Message::Delegated(_) => 22,
        Message::Combine { .. } => 23,
        Message::Combined { .. } => 24,
        Message::Roster(_) => 25,
        Message::Relayed(_) => 26,
        Message::Snapshot(_) => 27,
        Message::Collect(_) => 30,
        Message::Collected(..) => 31,
        Message::Repair(_) => 32,
        Message::AskShare { .. } => 33,
        Message::Chain(_) => 34,
        Message::Transfer(_) => 35,
        Message::Seal(_) => 36,
        Message::History(_) => 37,
        Message::Progress(_) => 38,
        Message::Returned(_) => 39,
        Message::ReadRange(_) => 28,
        Message::RangeReport(_) => 29,
    }
}

const KINDS: usize = 40;

/// A request for the log entries that a shard retains for change streams, decoded from the form in which version 0.2.0 sends it.
fn history_request() -> Message {
    let mut request = hansa_consistency::codec::Encoder::record();
    request.number(3);
    request.put(&Hlc(5));
    request.list(
        [Prefix {
            origin: origin(),
            seq: 2,
        }]
        .into_iter(),
    );
    let fetch = Fetch {
        shard: shard(),
        round: 0,
        need: Need::Rows,
        votes: Votes::None,
        after: request.finish(),
    };
    Message::from_transfer(Transfer::Fetch(fetch)).unwrap()
}

fn seal() -> Message {
    let run = Run {
        origin: origin(),
        first: 3,
        entries: vec!["entry".into()],
    };
    let tail = hansa_consistency::message::Tail {
        shard: shard(),
        ballot: ballot(2),
        term: ballot(1),
        is_blank: true,
        ends: vec![(origin(), 3)],
        runs: vec![run],
    };
    Message::Seal(Sealing {
        writer: NodeId(4),
        ballot: ballot(5),
        step: SealStep::Accept,
        tails: vec![tail],
    })
}

fn collect_messages() -> [Message; 2] {
    let (shard, origin) = (shard(), origin());
    let tombstone = Tombstone {
        row: vote().row,
        state: 1 << 99,
        accepted: ballot(3),
    };
    [
        Message::Collect(Collect {
            shard,
            round: 300,
            step: Step::Retire,
            moment: Hlc(96),
            rows: vec![tombstone],
            promised: ballot(4),
            without: vec![NodeId(4)],
            logged: vec![(origin, 9)],
        }),
        Message::Collected(
            Collected {
                shard,
                round: 300,
                step: Step::Forget,
                findings: vec![
                    Finding::Same,
                    Finding::Behind,
                    Finding::Ahead,
                    Finding::Other,
                ],
                promised: ballot(4),
                logged: vec![(origin, 9)],
            },
            vec![ballot(3), Ballot::ZERO],
        ),
    ]
}

fn log_messages() -> Vec<Message> {
    let (shard, origin) = (shard(), origin());
    let page = Snapshot {
        shard,
        after: Bytes::from_static(b"after"),
        rows: vec![(vote().row, Bytes::from_static(b"record"))],
        ends: vec![End {
            origin,
            seq: 7,
            hlc: Hlc(8),
        }],
        more: true,
        retired: Hlc(6),
    };
    vec![
        Message::Snapshot(page),
        Message::Append(Append {
            shard,
            run: run(),
            committed: 8,
            silent: true,
            others: vec![Prefix { origin, seq: 3 }],
            place: Some(Place {
                after: 4,
                number: 2,
                complete: Hlc(98),
            }),
            term: 3,
            roster: 4,
        }),
        Message::Committed {
            shard,
            origin,
            seq: 7,
            continuation: 2,
        },
        Message::Acknowledge {
            shard,
            origin,
            seq: 0,
            continuation: 4,
        },
        Message::Chain(Chain::Accepted { ballot: ballot(2) }),
        seal(),
        history_request(),
        Message::Transfer(Transfer::Fetch(Fetch {
            shard: ShardId {
                keyspace: KeyspaceId(1),
                index: 2,
            },
            round: 3,
            need: Need::Rows,
            votes: Votes::Values,
            after: "row".into(),
        })),
        Message::ExchangeRequest {
            digests: vec![0, u64::MAX],
        },
        Message::ExchangeReply {
            vectors: vec![(shard, vec![prefix(1), prefix(2)]), (shard, vec![])],
        },
        Message::Pull {
            retired: Some(Hlc(8)),
            shard,
            have: vec![prefix(0)],
            after: Some(Bytes::from_static(b"after")),
        },
        Message::Entries {
            shard,
            runs: vec![run()],
            statements: vec![Statement {
                node: NodeId(1),
                hlc: Hlc(99),
                ends: vec![(origin, 9)],
                roster: 5,
            }],
            more: true,
        },
    ]
}

fn batch() -> Batch {
    let put = Operation {
        ttl: Some(Duration::from_secs(30)),
        ..Operation::new(Action::Put(Bytes::from_static(b"value")))
    };
    Batch {
        proposer: origin(),
        group: 12,
        oldest: 11,
        operations: vec![put],
        eventual: None,
    }
}

fn votes() -> Vec<Message> {
    let (vote, ballot) = (vote, ballot);
    let mut messages = vec![
        Message::Prepare {
            vote: vote(),
            ballot: ballot(1),
        },
        Message::Accept {
            vote: vote(),
            ballot: ballot(1),
            value: strong_value(),
            next: None,
        },
        Message::Accept {
            vote: vote(),
            ballot: ballot(1),
            value: strong_value(),
            next: Some(ballot(2)),
        },
        Message::Accepted {
            vote: vote(),
            ballot: ballot(1),
            along: true,
        },
        Message::Nack {
            vote: vote(),
            ballot: ballot(1),
            promised: ballot(2),
        },
        Message::Read {
            vote: vote(),
            have: Ballot::ZERO,
        },
        Message::Read {
            vote: vote(),
            have: ballot(1),
        },
        Message::StaleEpoch {
            vote: vote(),
            epoch: ShardEpoch { n: 9, proposer: 1 },
        },
    ];
    for (value, eventual) in [(None, None), (Some(strong_value()), Some(eventual()))] {
        messages.push(Message::Promised {
            vote: vote(),
            ballot: ballot(3),
            promise: Promise {
                accepted: ballot(2),
                value: value.clone(),
                eventual: eventual.clone(),
            },
        });
        messages.push(Message::Delegate(Delegate {
            vote: vote(),
            ballot: ballot(3),
            next: value.is_some().then(|| ballot(4)),
            promises: Promises {
                by: vec![NodeId(0), NodeId(300)],
                joined: Promise {
                    accepted: ballot(2),
                    value: value.clone(),
                    eventual: eventual.clone(),
                },
            },
            ahead: vec![NodeId(2), NodeId(1)],
            errands: vec![batch(), batch()],
        }));
        messages.push(Message::Combine {
            vote: vote(),
            errand: Batch {
                eventual: eventual.clone(),
                ..batch()
            },
        });
        messages.push(Message::Combined {
            vote: vote(),
            ballot: ballot(3),
            combined: Combined {
                executed: Executed {
                    value: strong_value(),
                    outcomes: vec![Outcome::Read, Outcome::Unknown],
                    absorbed: value.is_some(),
                    recalled: false,
                    moment: Hlc(9),
                },
                voters: vec![NodeId(0), NodeId(2)],
                round_trips: 2,
                busy: value.is_some(),
            },
        });
        messages.push(Message::Delegated(Delegated {
            vote: vote(),
            ballot: ballot(3),
            next: value.is_some().then(|| ballot(4)),
            executed: Executed {
                value: strong_value(),
                outcomes: vec![Outcome::Read, Outcome::Overflow],
                absorbed: value.is_some(),
                recalled: value.is_none(),
                moment: Hlc(9),
            },
            accepted: vec![NodeId(5), NodeId(4)],
            back: vec![NodeId(0)],
        }));
        messages.push(Message::ReadAnswer {
            vote: vote(),
            answer: ReadAnswer {
                accepted: ballot(2),
                chosen: value.as_ref().map_or(Ballot::ZERO, |_| ballot(1)),
                value,
                eventual,
            },
        });
    }
    messages
}

fn roster() -> Arc<Roster> {
    let nodes = [0, 1, 2].map(NodeId);
    let ends = BTreeMap::from([((shard(), origin()), 7)]);
    Arc::new(Roster::first(nodes).closing(nodes[1], ends))
}

fn repairs() -> impl Iterator<Item = Repair> {
    let (number, key) = (7, 1 << 60);
    let mut symbols = Symbols::new(0..3);
    symbols.add(secret(key).row(b"row").item(b"state"));
    let rows = vec![(vote().row, Bytes::from_static(b"record"))];
    let sent = [None, Some(vec![]), Some(vec![5, u32::MAX])];
    let sent = sent.map(|rows| Repair::Send { number, rows });
    let others = [
        Repair::Compare {
            number,
            key,
            shards: (shard(), shard()),
            applied: 900,
            urgent: true,
        },
        Repair::Later { number },
        Repair::Symbols {
            number,
            rows: 1,
            symbols,
        },
        Repair::More {
            number,
            first: 3,
            end: 300,
        },
        Repair::Rows {
            number,
            rows: vec![(vote().row, (Hlc(9), Bytes::from_static(b"record")))],
            last: true,
        },
        Repair::Fetch {
            rows: vec![vote().row],
        },
        Repair::Fetched {
            rows,
            ends: vec![End {
                origin: origin(),
                seq: 7,
                hlc: Hlc(8),
            }],
            retired: Hlc(9),
        },
    ];
    sent.into_iter().chain(others)
}

fn decrees() -> impl Iterator<Item = Decree> {
    let (shard, origin, known) = (shard(), origin(), roster());
    let (one, other) = (ballot(1), ballot(2));
    let held = known.ends().clone();
    let asked = [Decree::Last {
        ballot: one,
        known: roster(),
    }];
    let accepted = [None, Some((other, roster()))];
    let promised = accepted.map(|accepted| Decree::Promised {
        ballot: one,
        accepted,
        held: roster().ends().clone(),
    });
    let tail = Tail {
        shard,
        origin,
        term: 3,
        first: 8,
        entries: vec![Bytes::from_static(b"entry")],
    };
    let others = [
        Decree::Accept {
            ballot: one,
            roster: known.clone(),
        },
        Decree::Accepted { ballot: one },
        Decree::Refused {
            ballot: one,
            promised: other,
            known,
        },
        Decree::Lacks { held },
        Decree::Tails { tails: vec![tail] },
        Decree::Fenced { shard, term: 3 },
    ];
    asked.into_iter().chain(promised).chain(others)
}

fn messages() -> Vec<Message> {
    let heartbeat = Heartbeat {
        ping: 1,
        echo: Some(Echo {
            ping: 2,
            held_us: 3,
        }),
        since: 4,
        assigned: vec![(shard(), origin(), 5)],
        digest: Some(6),
        votes: true,
        lost: true,
        urgent: true,
        quorum_us: Some(90_000),
        rosters: vec![roster()],
        accepted: vec![(shard(), 2)],
        evicted: vec![Eviction {
            region: RegionId(2),
            at: Hlc(9),
            known: Hlc(8),
        }],
        renewed: vec![Renewed {
            node: NodeId(4),
            at: Hlc(7),
            merged: true,
        }],
        remembers: true,
        more: true,
        clock_ms: Some(1_700_000_000_000),
        agreed_ms: 1_699_999_999_950,
        stage_done: 3,
        applied: Some(Hlc(5)),
        store: 3,
    };
    let quiet = Heartbeat {
        echo: None,
        digest: None,
        assigned: vec![],
        votes: false,
        ..heartbeat.clone()
    };
    let mut messages = vec![
        Message::Heartbeat(heartbeat),
        Message::Heartbeat(quiet),
        Message::StartAsk,
        Message::Progress(hansa_consistency::message::Progress {
            stage: 3,
            applied: vec![(KeyspaceId(300), Hlc(7))],
        }),
        Message::StartAnswer {
            seen: 1,
            seen_start: 2,
            lost: true,
        },
        Message::ClockRefused { ahead_ms: 600_000 },
        Message::AskShare {
            row: vote().row,
            amount: u64::MAX,
        },
    ];
    messages.extend(decrees().map(Message::Roster));
    messages.extend(repairs().map(Message::Repair));
    messages.extend(log_messages());
    messages.extend(collect_messages());
    messages.extend(range_messages());
    messages.extend(votes());
    messages.push(Message::Relayed(Box::new(envelope(Message::StartAsk))));
    messages.push(Message::Returned(Box::new(Envelope {
        omitted: vec![0, 300],
        ..envelope(Message::StartAsk)
    })));
    let forward = |command| Message::Forward {
        id: 1,
        start: 1_800_000_000,
        request: request(command),
    };
    messages.extend(commands().into_iter().map(forward));
    let forwarded = |result| Message::Forwarded { id: 1, result };
    messages.extend(results().into_iter().map(forwarded));
    messages
}

fn envelope(message: Message) -> Envelope {
    let place = Place {
        after: 6,
        number: 7,
        complete: Hlc(8),
    };
    let receivers = [(3, None), (4, Some(place))].map(|(node, place)| Receiver {
        node: NodeId(node),
        place,
    });
    Envelope {
        cluster: ClusterId(u64::MAX),
        from: NodeId(1),
        start: 2,
        incarnation: 3,
        store_sequence: 4,
        configuration: 0,
        hlc: Hlc(5),
        marks_weak_writes: matches!(message, Message::Heartbeat(_)),
        omitted: Vec::new(),
        clocks: matches!(message, Message::Heartbeat(_)).then_some(ClockReport {
            wall_ms: 6,
            is_established: true,
            jump: Some(hansa_consistency::clock::JumpSchedule {
                calendar_ms: 7,
                due_ms: 8,
                held_ms: 9,
            }),
        }),
        also: receivers.into(),
        message,
    }
}

#[test]
fn every_kind_of_message_round_trips() {
    let mut numbers = BTreeSet::new();
    for message in messages() {
        numbers.insert(number(&message));
        let sent = envelope(message);
        let bytes = Bytes::from(encode_envelope(sent.clone()).encode_to_vec());
        let wire = v1::Envelope::decode(bytes).unwrap();
        assert_eq!(decode_envelope(wire), Ok(sent));
    }
    assert_eq!(numbers, (0..KINDS).collect());
}

#[test]
fn random_variations_of_every_message_round_trip() {
    let (mut random, mut checked) = (StdRng::seed_from_u64(1), 0_u32);
    for message in messages() {
        let original = encode_envelope(envelope(message)).encode_to_vec();
        for _ in 0..64 {
            let mut varied = original.clone();
            let at: usize = random.random_range(0..varied.len());
            varied[at] ^= random.random_range(1..0x80_u8);
            let wire = v1::Envelope::decode(Bytes::from(varied)).ok();
            let Some(sent) = wire.and_then(|it| decode_envelope(it).ok()) else {
                continue;
            };
            let bytes = Bytes::from(encode_envelope(sent.clone()).encode_to_vec());
            let wire = v1::Envelope::decode(bytes).unwrap();
            assert_eq!(decode_envelope(wire), Ok(sent));
            checked += 1;
        }
    }
    assert!(checked > 200, "only {checked} variations were valid");
}

#[test]
fn decoding_a_damaged_message_never_panics() {
    let (mut refused, mut read) = (0, 0);
    for message in messages() {
        let bytes = encode_envelope(envelope(message)).encode_to_vec();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x11;
            let cut = v1::Envelope::decode(&bytes[..at]);
            for wire in [v1::Envelope::decode(&damaged[..]), cut]
                .into_iter()
                .flatten()
            {
                match decode_envelope(wire) {
                    Ok(_) => read += 1,
                    Err(_) => refused += 1,
                }
            }
        }
    }
    assert!(
        refused > 500 && read > 500,
        "{refused} refused, {read} read"
    );
}

#[test]
fn decoding_error_names_the_missing_or_invalid_field() {
    let mut wire = encode_envelope(envelope(Message::StartAsk));
    wire.message = None;
    let error = decode_envelope(wire).unwrap_err();
    assert_eq!(
        error.to_string(),
        "invalid peer message: missing or malformed message"
    );
    let prepare = v1::envelope::Message::Prepare(v1::PeerPrepare::default());
    let mut wire = encode_envelope(envelope(Message::StartAsk));
    wire.message = Some(prepare);
    assert_eq!(decode_envelope(wire.clone()).unwrap_err().what, "vote");
    wire.from = 70_000;
    assert_eq!(decode_envelope(wire).unwrap_err().what, "node");
}

fn names() -> Names {
    let topology = TopologySpec::from_text(Path::new("t"), TOPOLOGY_EXAMPLE).unwrap();
    topology.names().unwrap()
}

fn at_noon() -> Now {
    Now {
        monotonic: Duration::from_secs(100),
        wall_ms: 1_000_000,
    }
}

fn taken(change: impl FnOnce(&mut v1::RequestOptions)) -> Result<Options, Failure> {
    let mut asked = v1::RequestOptions::default();
    change(&mut asked);
    options(&names(), at_noon(), Some(asked), Level::Eventual, None)
}

/// The field and the reason of the error for these options.
fn refused(change: impl FnOnce(&mut v1::RequestOptions)) -> (&'static str, &'static str) {
    let failure = taken(change).unwrap_err();
    assert_eq!(failure.applied, Applied::No);
    (failure.field, failure.reason)
}

fn id() -> v1::RequestId {
    v1::RequestId {
        session: 7,
        seq: 1,
        issued_hlc: 9,
        ..v1::RequestId::default()
    }
}

#[test]
fn options_have_defaults() {
    let options = options(&names(), at_noon(), None, Level::Session, None).unwrap();
    let request = options.request(Command::Get(a_row()));
    assert_eq!(request.level, Level::Session);
    assert_eq!(request.deadline, Duration::from_secs(105));
    assert_eq!((request.request_id, request.retry_of), (None, None));
    assert!(request.context.is_empty());
}

#[test]
fn error_for_an_out_of_range_option_names_the_field() {
    let level = |level: i32| refused(move |o| o.level = level);
    assert_eq!(level(99), ("options.level", "INVALID"));
    let bounded = level(v1::Level::Bounded.into());
    assert_eq!(bounded, ("options.max_staleness_ms", "INVALID"));
    let sla = level(v1::Level::Sla.into());
    assert_eq!(sla, ("options.wishes", "INVALID"));
    assert_eq!(
        refused(|o| o.ack_regions = 3),
        ("options.ack_regions", "INVALID")
    );
    assert!(taken(|o| o.ack_regions = 2).is_ok());
    assert_eq!(
        refused(|o| o.deadline_ms = 60_001),
        ("options.deadline_ms", "INVALID")
    );
    assert_eq!(
        refused(|o| o.epoch = 2),
        ("options.epoch", "TOPOLOGY_EPOCH_DIFFERS")
    );
    assert!(taken(|o| o.epoch = 1).is_ok());
    let changed =
        |change: fn(&mut v1::RequestId)| refused(move |o| change(o.request_id.insert(id())));
    type Case = (fn(&mut v1::RequestId), &'static str);
    let cases: [Case; 5] = [
        (|id| id.session = 0, "options.request_id.session"),
        (|id| id.seq = 0, "options.request_id.seq"),
        (|id| id.issued_hlc = 0, "options.request_id.issued_hlc"),
        (|id| id.attempt = 1, "options.request_id.first_node"),
        (
            |id| {
                id.attempt = 1;
                id.first_node = "us-east-1".to_owned();
                id.first_level = 99;
            },
            "options.request_id.first_level",
        ),
    ];
    for (change, field) in cases {
        assert_eq!(changed(change), (field, "INVALID"));
    }
}

#[test]
fn a_retry_carries_the_node_and_level_of_its_first_attempt() {
    let options = taken(|o| {
        o.request_id = Some(v1::RequestId {
            attempt: 1,
            first_node: "eu-central-1".to_owned(),
            first_level: v1::Level::Strong.into(),
            ..id()
        });
    });
    let request = options.unwrap().request(Command::Get(a_row()));
    assert_eq!(request.retry_of, Some((NodeId(1), Level::Strong)));
    assert_eq!(
        request.request_id.map(|id| (id.session, id.seq)),
        Some((7, 1))
    );
}

#[test]
fn a_retry_without_a_first_level_uses_the_default_level() {
    for default in [Level::Eventual, Level::Session, Level::Strong] {
        let asked = v1::RequestOptions {
            request_id: Some(v1::RequestId {
                attempt: 1,
                first_node: "eu-central-1".to_owned(),
                ..id()
            }),
            ..v1::RequestOptions::default()
        };
        let options = options(&names(), at_noon(), Some(asked), default, None).unwrap();
        let request = options.request(Command::Get(a_row()));
        assert_eq!(request.level, default);
        assert_eq!(request.retry_of, Some((NodeId(1), default)));
    }
}

#[test]
fn unusable_tokens_are_rejected_with_a_specific_reason() {
    let cluster = names().cluster();
    let token = |cluster, context: Context| SessionToken::encode(cluster, &context);
    let good = token(cluster, Context::of(RegionId(2), Hlc::from_ms(999_000)));
    crate::mutant::holds_unless(DiskMutant::TokenIgnored, || {
        let options = taken(|o| o.session_token = good.clone()).unwrap();
        options.context.get(RegionId(2)) == Hlc::from_ms(999_000)
    });

    let mut newer = good.to_vec();
    newer[0] = 5;
    let early = Hlc::from_ms(1);
    let cases = [
        (good.slice(1..), "SESSION_TOKEN_MALFORMED"),
        (Bytes::from(newer), "SESSION_TOKEN_NEWER"),
        (
            token(ClusterId(1), Context::of(RegionId(2), early)),
            "SESSION_TOKEN_OTHER_CLUSTER",
        ),
        (
            token(cluster, Context::of(RegionId(3), early)),
            "SESSION_TOKEN_OTHER_CLUSTER",
        ),
        (
            token(cluster, Context::of(RegionId(2), Hlc::from_ms(1_600_000))),
            "CLOCK_OUT_OF_BOUNDS",
        ),
    ];
    for (token, reason) in cases {
        let expected = ("options.session_token", reason);
        assert_eq!(refused(|o| o.session_token = token), expected);
    }
}

#[test]
fn time_budget_is_the_smaller_of_the_deadline_and_the_shortened_transport_timeout() {
    let ms = Duration::from_millis;
    assert_eq!(budget(0, None), Ok(ms(5000)));
    assert_eq!(budget(100, Some(ms(1000))), Ok(ms(100)));
    assert_eq!(budget(1000, Some(ms(200))), Ok(ms(190)));
    assert_eq!(budget(1000, Some(ms(20))), Ok(ms(18)));
    assert_eq!(budget(1000, Some(ms(0))), Ok(ms(0)));
}

#[test]
fn receipts_use_names_and_round_staleness_up() {
    let header = header(
        &names(),
        NodeId(1),
        v1::Level::Strong,
        &seen(),
        Hlc(4),
        &receipt(),
    );
    let told = header.receipt.unwrap();
    assert_eq!(told.staleness_ms, Some(2));
    assert_eq!(
        (told.served_by.as_str(), told.served_in.as_str()),
        ("eu-central-1", "eu-central")
    );
    assert_eq!(told.regions, ["us-east", "ap-northeast"]);
    assert_eq!(told.durable_regions, ["ap-northeast"]);
    assert_eq!(told.forwarded_to, "us-east-1");
    assert_eq!((header.server_hlc, header.epoch), (1024 + 1, 1));
}

#[test]
fn joined_receipts_report_the_weakest_guarantee() {
    let mut sum = receipt();
    let part = Receipt {
        staleness: Some(Duration::from_secs(1)),
        replicas: vec![NodeId(1)],
        ..Receipt::default()
    };
    sum.join(&part);
    assert_eq!(sum.staleness, Some(Duration::from_secs(1)));
    assert_eq!(sum.replicas, [NodeId(0), NodeId(1), NodeId(2)]);
    sum.join(&Receipt::default());
    assert_eq!(sum.staleness, None);
}

#[test]
fn rows_are_checked_against_the_keyspace() {
    let names = names();
    let row = |keyspace: &str, key: &[u8], element: Option<&[u8]>| {
        let target = target(&names, keyspace).unwrap();
        let checked = target.row(key, b"", element, None);
        checked.map_err(|failure| (failure.field, failure.reason))
    };
    assert!(row("profiles", b"k", None).is_ok());
    assert_eq!(row("carts", b"k", None), Err(("element", "WRONG_TYPE")));
    assert_eq!(
        row("stock", b"k", Some(b"e")),
        Err(("element", "WRONG_TYPE"))
    );
    assert_eq!(row("profiles", b"", None), Err(("key", "INVALID")));
    assert_eq!(row("profiles", &[1; 4097], None), Err(("key", "INVALID")));
    assert_eq!(
        row("carts", b"k", Some(&[1; 4097])),
        Err(("element", "INVALID"))
    );
    assert_eq!(
        target(&names, "mars").unwrap_err().reason,
        "UNKNOWN_KEYSPACE"
    );
    assert_eq!(target(&names, "").unwrap_err().field, "keyspace");
    assert!(value("value", Bytes::from(vec![0; 1 << 20])).is_ok());
    assert_eq!(
        value("value", Bytes::from(vec![0; (1 << 20) + 1]))
            .unwrap_err()
            .field,
        "value"
    );
    // Check the format byte of an encoded row state. Peer messages carry row states in their on-disk encoding, so a new encoding would also
    // change the wire format.
    assert_eq!(state().to_record()[0], 1);
}

#[test]
fn decoded_requests_and_entries_do_not_keep_the_receive_buffer_alive() {
    let forward = |command| Message::Forward {
        id: 1,
        start: 2,
        request: request(command),
    };
    let put = Command::Put(a_row(), Bytes::from_static(b"value"));
    let entries = Message::Entries {
        shard: shard(),
        runs: vec![run()],
        statements: Vec::new(),
        more: false,
    };
    for message in [forward(put), entries] {
        let buffer = Bytes::from(encode_envelope(envelope(message)).encode_to_vec());
        let decoded = decode_envelope(v1::Envelope::decode(buffer.clone()).unwrap()).unwrap();
        assert!(buffer.is_unique(), "{decoded:?}");
    }
    let buffer = Bytes::from(vec![7; 100]);
    let kept = value("value", buffer.slice(..1)).unwrap();
    assert!(buffer.is_unique() && kept == buffer[..1]);
}
