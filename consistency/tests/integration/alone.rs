//! Tests of a single replica, driven event by event. They cover situations that the whole-cluster scripts cannot produce.
//!
//! A row is *unsettled* if it has a value that was accepted in Paxos but is not known to be chosen. A strong operation *absorbs* an
//! eventual write by merging it into the next chosen value.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::effect::{Effect, Note};
use hansa_consistency::event::Event;
use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, OpId, RegionId, Row};
use hansa_consistency::limits::{
    COLLECT_BYTES_SEEN, COLLECT_LOOK_MS, COLLECT_ROW_BYTES, RECOVERY_ROWS_PER_TICK,
    RECOVERY_SLOTS_LOOKED, RECOVERY_SLOTS_MS, ROW_QUEUE_MAX, SCAN_VISITED_MAX, TRANSFER_ROW_BYTES,
};
use hansa_consistency::message::{Envelope, Message, Snapshot, Vote};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::Family;
use hansa_consistency::register::StrongValue;
use hansa_consistency::replica::{Config, Opened, Replica, Retention, inspection};
use hansa_consistency::request::{
    Answer, Applied, Command, Found, Level, Reason, Refusal, Reply, Request, Scan,
};
use hansa_consistency::topology::{Keyspace, Mixing, Topology, ValueType};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Dot, Origin, ShardEpoch, Stamp, Tag};

use crate::support::DurableDisk;

const ME: NodeId = NodeId(0);
/// A node in the other region. It is not a real replica: the tests create its messages, such as its confirmation at startup that the tested
/// node has not lost data.
const FAR: NodeId = NodeId(1);
const WIDE_REGISTERS: u16 = 0;
const REGISTERS: u16 = 1;
const COUNTERS: u16 = 2;
/// A keyspace of registers with [`MANY`] shards.
const SPREAD: u16 = 3;
const MANY: u16 = 512;

/// The replica, its disk, its messages to itself, and its replies to clients.
struct Alone {
    replica: Replica,
    disk: DurableDisk,
    now: Now,
    start: u64,
    asked: u64,
    to_self: VecDeque<Envelope>,
    replies: BTreeMap<OpId, Result<Reply, Refusal>>,
    notes: Vec<Note>,
}

fn open(disk: &DurableDisk, start: u64, now: Now) -> Replica {
    let keyspace = |value_type, regions: &[RegionId]| Keyspace {
        value_type,
        regions: regions.into(),
        replicas: 1,
        shards: 1,
        mixing: Mixing::StrongWins,
        ttl: None,
        is_regional: false,
    };
    let (here, there) = (RegionId(0), RegionId(1));
    let topology = Topology {
        cluster: ClusterId::of("alone"),
        regions: [(here, [ME].into()), (there, [FAR].into())].into(),
        system: None,
        former: BTreeMap::new(),
        read_only: [].into(),
        keyspaces: vec![
            keyspace(ValueType::Register, &[here, there]),
            keyspace(ValueType::Register, &[here]),
            keyspace(ValueType::Counter, &[here]),
            Keyspace {
                shards: MANY,
                ..keyspace(ValueType::Register, &[here])
            },
        ],
    };
    let config = Config {
        node: ME,
        topology: Arc::new(topology),
        rules: Rules::default(),
        retention: Retention::default(),
    };
    let opened = Opened {
        incarnation: 7,
        start,
        lost: false,
    };
    let mut replica = Replica::open(config, opened, start, now, disk).unwrap();
    inspection::assume_equal_clocks(&mut replica, now);
    replica
}

fn row(keyspace: u16, key: &str) -> Row {
    Row::new(KeyspaceId(keyspace), 1, key.as_bytes(), b"", None).unwrap()
}

fn said(from: NodeId, start: u64, message: Message) -> Envelope {
    Envelope {
        cluster: ClusterId::of("alone"),
        from,
        start,
        incarnation: 7,
        store_sequence: 0,
        configuration: 0,
        hlc: Hlc::ZERO,
        clocks: None,
        marks_weak_writes: false,
        omitted: Vec::new(),
        also: Vec::new(),
        message,
    }
}

impl Alone {
    fn new() -> Alone {
        let now = Now {
            monotonic: Duration::from_secs(10),
            wall_ms: 1_700_000_000_000,
        };
        let disk = DurableDisk::default();
        let mut alone = Alone {
            replica: open(&disk, 1, now),
            disk,
            now,
            start: 1,
            asked: 0,
            to_self: VecDeque::new(),
            replies: BTreeMap::new(),
            notes: Vec::new(),
        };
        alone.begin();
        alone
    }

    fn begin(&mut self) {
        self.feed(Event::Started);
        let answer = Message::StartAnswer {
            seen: 0,
            seen_start: self.start,
            lost: false,
        };
        self.feed(Event::Received(said(FAR, 1, answer)));
        self.to_self.clear();
    }

    fn restart(&mut self) {
        self.start += 1;
        self.to_self.clear();
        self.replica = open(&self.disk, self.start, self.now);
        self.begin();
    }

    /// Passes one event to the replica, and executes the effects. Messages to the node itself stay queued in `to_self`.
    fn feed(&mut self, event: Event) {
        let mut effects = Vec::new();
        for event in [event, Event::EndBatch] {
            self.replica
                .handle(self.now, event, &self.disk, &mut effects);
        }
        let mut tasks = Vec::new();
        for effect in effects {
            match effect {
                Effect::Persist(writes) => {
                    for write in writes {
                        let key = (write.family, write.key);
                        match write.value {
                            Some(value) => self.disk.stored.insert(key, value),
                            None => self.disk.stored.remove(&key),
                        };
                    }
                }
                Effect::Send { to: ME, envelope } => self.to_self.push_back(envelope),
                Effect::Reply { id, result, .. } => {
                    self.replies.insert(id, result);
                }
                Effect::Note(note) => self.notes.push(note),
                Effect::Task(task) => tasks.push(task),
                _ => {}
            }
        }
        for task in tasks {
            self.feed(Event::Task(task));
        }
    }

    /// Delivers the node's messages to itself until the queue is empty.
    fn run(&mut self) {
        while let Some(envelope) = self.to_self.pop_front() {
            self.feed(Event::Received(envelope));
        }
    }

    /// Sends a request without waiting for the reply.
    fn ask(&mut self, level: Level, command: Command) -> OpId {
        self.asked += 1;
        let id = OpId(self.asked);
        let request = Request::new(command, level, self.now.monotonic + Duration::from_secs(5));
        self.feed(Event::Request { id, request });
        id
    }

    /// Makes the replica accept a value from a proposer that never finishes its proposal, which leaves the row unsettled.
    fn accept(&mut self, row: &Row) {
        self.accept_in(row, 9, "1");
    }

    fn accept_in(&mut self, row: &Row, round: u64, bytes: &'static str) {
        let origin = Origin {
            node: FAR,
            incarnation: 7,
        };
        let stamp = Stamp {
            strong_version: 1,
            hlc: Hlc(1),
            tag: Tag::Entry(Dot { origin, seq: 1 }),
        };
        let mut value = StrongValue::default();
        value.state = Some(State::register(stamp, Some(bytes.into())));
        let value = Arc::new(value);
        let ballot = Ballot { n: 1, origin };
        self.feed(to_me(row, round, |vote| Message::Accept {
            vote,
            ballot,
            value: value.clone(),
            next: None,
        }));
        self.to_self.clear();
    }

    /// The outcome of a request, after all queued messages are delivered.
    fn outcome(&mut self, id: OpId) -> Result<Reply, Refusal> {
        self.run();
        self.replies.remove(&id).expect("an outcome")
    }
}

#[test]
fn a_finished_strong_read_leaves_no_timer() {
    let has_timer = |alone: &Alone| {
        let timers = inspection::timers(&alone.replica);
        timers.iter().any(|it| it.starts_with("Read"))
    };
    let mut alone = Alone::new();
    let read = alone.ask(Level::Strong, Command::Get(row(REGISTERS, "key")));
    assert!(has_timer(&alone));
    alone.outcome(read).unwrap();
    assert!(!has_timer(&alone));
}

#[test]
fn a_strong_read_that_absorbs_a_write_in_a_single_region_reports_no_wan_round_trip() {
    let mut alone = Alone::new();
    let visits = row(COUNTERS, "visits");
    let one = Command::Increment(visits.clone(), 1);
    let write = alone.ask(Level::Strong, one.clone());
    assert_eq!(alone.outcome(write).unwrap().receipt.wan_round_trips, 0);
    // An eventual write is applied while the strong read waits for its response, so the read needs a proposal to absorb the write.
    let read = alone.ask(Level::Strong, Command::Get(visits));
    let write = alone.ask(Level::Eventual, one);
    assert!(alone.replies.remove(&write).unwrap().is_ok());
    let reply = alone.outcome(read).unwrap();
    let found = Found::Total(2);
    assert!(matches!(reply.answer, Answer::Read { found: f, .. } if f == found));
    assert!(reply.receipt.absorbed);
    assert_eq!(reply.receipt.wan_round_trips, 0);
}

#[test]
fn the_tombstone_search_visits_empty_shards_in_small_steps_after_a_restart() {
    let mut alone = Alone::new();
    for key in 0..2 * MANY {
        let row = Row::new(KeyspaceId(SPREAD), MANY, &key.to_be_bytes(), b"", None);
        alone.ask(Level::Eventual, Command::Delete(row.unwrap()));
    }
    alone
        .disk
        .stored
        .retain(|(family, _), _| *family != Family::Data);
    alone.restart();
    let scans = [(); 3].map(|()| {
        let scans = alone.disk.scans_of_rows.take();
        alone.now.monotonic += Duration::from_millis(COLLECT_LOOK_MS);
        alone.feed(Event::Tick);
        scans
    });
    let most = COLLECT_BYTES_SEEN / COLLECT_ROW_BYTES;
    assert!(
        scans[0] == most && scans[1] > 0 && scans[2] == 0,
        "{scans:?}"
    );
}

/// The event in which this node receives a Paxos message about `row` from itself.
fn to_me(row: &Row, round: u64, message: impl Fn(Vote) -> Message) -> Event {
    let vote = Vote {
        row: row.clone(),
        epoch: ShardEpoch::default(),
        round,
    };
    Event::Received(said(ME, 1, message(vote)))
}

#[test]
fn a_damaged_row_fails_strong_requests_and_its_acceptor_does_not_respond() {
    let mut alone = Alone::new();
    let cart = row(REGISTERS, "cart");
    let put = |value: &'static str| Command::Put(cart.clone(), value.into());
    let write = alone.ask(Level::Strong, put("apples"));
    assert!(alone.outcome(write).is_ok());
    let damaged = (Family::Data, cart.as_bytes().clone());
    alone.disk.damaged.insert(damaged.clone());
    for command in [Command::Get(cart.clone()), put("pears")] {
        let id = alone.ask(Level::Strong, command);
        let refusal = alone.outcome(id).unwrap_err();
        assert_eq!(
            (refusal.reason, refusal.applied),
            (Reason::Damaged, Applied::No)
        );
    }
    let ballot = Ballot {
        n: u64::MAX,
        ..Ballot::ZERO
    };
    alone.feed(to_me(&cart, 9, |vote| Message::Prepare { vote, ballot }));
    let have = Ballot::ZERO;
    alone.feed(to_me(&cart, 9, |vote| Message::Read { vote, have }));
    assert_eq!(alone.to_self, []);
    // A write succeeds once the damage is gone. This shows that the acceptor ignored the `Prepare` with the maximum ballot, and that the
    // node still votes.
    alone.disk.damaged.remove(&damaged);
    let write = alone.ask(Level::Strong, put("plums"));
    assert!(alone.outcome(write).is_ok());
}

#[test]
fn a_write_proposed_before_its_row_was_damaged_may_have_been_applied() {
    let mut alone = Alone::new();
    let cart = row(REGISTERS, "cart");
    let put = |value: &'static str| Command::Put(cart.clone(), value.into());
    let first = alone.ask(Level::Strong, put("apples"));
    // Deliver the node's promise to itself, so that it proposes the value. Then drop its acceptance, so that the outcome stays unknown.
    let promised = alone.to_self.pop_front().unwrap();
    alone.feed(Event::Received(promised));
    alone.to_self.clear();
    let damaged = (Family::Data, cart.as_bytes().clone());
    alone.disk.damaged.insert(damaged);
    let second = alone.ask(Level::Strong, put("pears"));
    alone.now.monotonic += Duration::from_secs(1);
    alone.feed(Event::Tick);
    let refused = |result: Result<Reply, Refusal>| result.unwrap_err();
    let first = refused(alone.outcome(first));
    assert_eq!(
        (first.reason, first.applied),
        (Reason::Damaged, Applied::Maybe)
    );
    let second = refused(alone.outcome(second));
    assert_eq!(
        (second.reason, second.applied),
        (Reason::Damaged, Applied::No)
    );
}

#[test]
fn after_a_restart_only_accepted_values_without_a_log_entry_are_unsettled() {
    let mut alone = Alone::new();
    for key in ["apples", "pears"] {
        let put = Command::Put(row(REGISTERS, key), "1".into());
        let id = alone.ask(Level::Strong, put);
        assert!(alone.outcome(id).is_ok());
    }
    alone.accept(&row(REGISTERS, "plums"));
    assert_eq!(alone.replica.status(alone.now).unsettled, 1);
    alone.restart();
    assert_eq!(alone.replica.status(alone.now).unsettled, 1);
}

#[test]
fn startup_finds_all_accepted_values_in_small_steps() {
    let mut alone = Alone::new();
    let rows = 2 * RECOVERY_SLOTS_LOOKED;
    for number in 0..rows {
        alone.accept(&row(WIDE_REGISTERS, &number.to_string()));
    }
    alone.restart();
    assert!(alone.replica.status(alone.now).unsettled <= RECOVERY_SLOTS_LOOKED);
    for _ in 0..5 {
        alone.now.monotonic += Duration::from_millis(RECOVERY_SLOTS_MS);
        alone.feed(Event::Tick);
    }
    assert_eq!(alone.replica.status(alone.now).unsettled, rows);
}

/// Deletes `count` rows in a keyspace, and returns them in storage order.
fn deleted(alone: &mut Alone, keyspace: u16, count: usize) -> Vec<Row> {
    let rows = (0..count).map(|number| row(keyspace, &number.to_string()));
    let mut rows: Vec<Row> = rows.collect();
    rows.sort();
    for row in &rows {
        alone.ask(Level::Eventual, Command::Delete(row.clone()));
    }
    rows
}

#[test]
fn a_scan_over_deleted_rows_ends_early_and_returns_the_next_key() {
    let mut alone = Alone::new();
    let rows = deleted(&mut alone, REGISTERS, SCAN_VISITED_MAX + 1);
    let shard = rows[0].shard();
    let scan = Scan::ascending(
        shard.keyspace,
        shard.prefix().to_vec().into(),
        shard.end().unwrap().to_vec().into(),
        10,
    );
    let id = alone.ask(Level::Eventual, Command::Scan(scan));
    let page = Answer::Page {
        rows: Vec::new(),
        next: Some(rows[SCAN_VISITED_MAX].as_bytes().clone()),
    };
    assert_eq!(alone.outcome(id).unwrap().answer, page);
}

#[test]
fn shard_transfer_deletes_rows_that_the_sender_has_collected_one_page_at_a_time() {
    let mut alone = Alone::new();
    let most = Retention::default().page_bytes / TRANSFER_ROW_BYTES;
    let rows = deleted(&mut alone, WIDE_REGISTERS, most + 1);
    for (after, left) in [(Bytes::new(), 1), (rows[most - 1].as_bytes().clone(), 0)] {
        assert!(!alone.notes.contains(&Note::SnapshotTaken));
        let page = Snapshot {
            shard: rows[0].shard(),
            after,
            rows: Vec::new(),
            ends: Vec::new(),
            more: false,
            retired: Hlc::from_ms(alone.now.wall_ms + 1),
        };
        alone.feed(Event::Received(said(FAR, 1, Message::Snapshot(page))));
        let stored = alone.disk.stored.keys();
        assert_eq!(stored.filter(|it| it.0 == Family::Data).count(), left);
    }
    assert!(alone.notes.contains(&Note::SnapshotTaken));
}

#[test]
fn rows_that_cannot_be_settled_do_not_block_other_rows() {
    let mut alone = Alone::new();
    for number in 0..RECOVERY_ROWS_PER_TICK {
        alone.accept(&row(WIDE_REGISTERS, &number.to_string()));
    }
    alone.accept(&row(REGISTERS, "plums"));
    for _ in 0..5 {
        alone.now.monotonic += Duration::from_secs(1);
        alone.now.wall_ms += 1000;
        alone.feed(Event::Tick);
        alone.run();
    }
    let unsettled = alone.replica.status(alone.now).unsettled;
    assert_eq!(unsettled, RECOVERY_ROWS_PER_TICK);
}

#[test]
fn an_eventual_read_does_not_see_a_value_that_is_only_accepted() {
    let mut alone = Alone::new();
    let cart = row(REGISTERS, "cart");
    for round in [0, 9] {
        alone.accept_in(&cart, round, "1");
        let read = alone.ask(Level::Eventual, Command::Get(cart.clone()));
        let answer = alone.outcome(read).unwrap().answer;
        let found = Found::Nothing;
        assert!(matches!(answer, Answer::Read { found: f, .. } if f == found));
    }
}

#[test]
fn a_second_value_under_an_accepted_ballot_is_refused() {
    let mut alone = Alone::new();
    let cart = row(REGISTERS, "cart");
    alone.accept_in(&cart, 9, "1");
    alone.notes.clear();
    alone.accept_in(&cart, 9, "2");
    assert_eq!(alone.notes, [Note::DamageMet]);
    let read = alone.ask(Level::Strong, Command::Get(cart));
    let answer = alone.outcome(read).unwrap().answer;
    let found = Found::Value("1".into());
    assert!(matches!(answer, Answer::Read { found: f, .. } if f == found));
}

#[test]
fn cancelled_operations_free_their_places_in_the_queue() {
    let mut alone = Alone::new();
    let put = Command::Put(row(REGISTERS, "cart"), "1".into());
    let first = alone.ask(Level::Strong, put.clone());
    let mut ask = |count| {
        (0..count)
            .map(|_| alone.ask(Level::Strong, put.clone()))
            .collect()
    };
    let queued: Vec<OpId> = ask(ROW_QUEUE_MAX);
    let refused: Vec<OpId> = ask(1);
    let refusal = alone.replies.remove(&refused[0]).unwrap().unwrap_err();
    assert_eq!(refusal.reason, Reason::Overloaded);
    for id in queued {
        alone.feed(Event::Cancelled { id });
    }
    let last = alone.ask(Level::Strong, put);
    assert!(alone.outcome(last).is_ok());
    assert!(alone.replies.remove(&first).unwrap().is_ok());
}
