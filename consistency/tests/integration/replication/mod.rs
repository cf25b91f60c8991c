//! Tests of replication. Each test drives one replica with scripted peer messages, and checks the messages that it
//! sends and the state that it keeps.
//!
//! `forwarding.rs` covers forwarded requests, and `large_sets.rs` covers the cost of changing a large set. `costs.rs` counts the work of a
//! put. `pulls.rs` covers catch-up that takes several pulls. `predictions.rs` covers the prefetching for requests.
//!
//! A *push* sends new log entries unasked, and a *pull* requests missing entries. A peer's *closed timestamp* is the time up to which this
//! replica has all of that peer's writes. A *neighbour* is another replica in the same region.

mod busy_links;
mod costs;
mod forwarding;
mod indexes;
mod large_sets;
mod predictions;
mod pulls;
mod ranges;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use hansa_consistency::clock::{ClockReport, Hlc, Now};
use hansa_consistency::codec::Encode;
use hansa_consistency::effect::Effect;
use hansa_consistency::event::Event;
use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, OpId, RegionId, Row, ShardId};
use hansa_consistency::layout;
use hansa_consistency::limits::{
    EXCHANGE_GROUPS, EXCHANGE_SHARDS_MAX, PULLS_PER_PEER_MAX, PUSH_AGAIN_MS, PUSH_BYTES_MAX,
};
use hansa_consistency::message::{
    Append, Echo, Envelope, Heartbeat, Message, Prefix, Run, Statement,
};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Damaged, Family, Reader};
use hansa_consistency::record::{Change, Entry};
use hansa_consistency::replica::inspection::{self, ShardSummary};
use hansa_consistency::replica::{Config, Opened, Replica, Retention, Status};
use hansa_consistency::request::{Applied, Command, Level, Reason, Refusal, Reply, Request};
use hansa_consistency::roster::Roster;
use hansa_consistency::session::Context;
use hansa_consistency::topology::{Keyspace, Mixing, Topology, ValueType};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Dot, Origin, Seq, Stamp, Tag};

use crate::support::DurableDisk;

const WALL_MS: u64 = 1_700_000_000_000;

/// The term of a writer that has never been sealed, as its pushes name it.
const FIRST_TERM: u64 = 1 << 63;

/// A cluster of three regions of equal size. Node 0 is the replica under test.
struct Fixture {
    replica: Replica,
    topology: Arc<Topology>,
    disk: DurableDisk,
    now: Now,
    sent: Vec<(NodeId, Message)>,
    replies: BTreeMap<OpId, Result<Reply, Refusal>>,
    next_op: u64,
    pings: u64,
    /// The number of the last heartbeat that the replica has sent to each peer since it started.
    pinged: BTreeMap<NodeId, u64>,
    /// The bytes of keys and values that were written to each column family.
    written: BTreeMap<Family, usize>,
    /// Whether `feed` sends `Event::EndBatch` after each event.
    ends_batches: bool,
}

fn topology(nodes: u16, replicas: u16, shards: u16) -> Topology {
    let of = |r: u16| (0..nodes).map(move |n| NodeId(r * nodes + n)).collect();
    Topology {
        cluster: ClusterId::of("bench"),
        regions: (0..3u8).map(|r| (RegionId(r), of(u16::from(r)))).collect(),
        system: None,
        former: BTreeMap::new(),
        read_only: [].into(),
        keyspaces: vec![Keyspace {
            value_type: ValueType::Register,
            regions: (0..3).map(RegionId).collect(),
            replicas,
            shards,
            mixing: Mixing::StrongWins,
            ttl: None,
            is_regional: false,
        }],
    }
}

/// A disk on which every replica set has decided its last roster, as it does right after it is created. Its logs then use seals.
fn disk_with_last_rosters(topology: &Topology) -> DurableDisk {
    let mut disk = DurableDisk::default();
    let sets = topology
        .shards()
        .flat_map(|it| topology.replicas(it).into_values());
    for nodes in sets.filter(|it| it.len() > 1) {
        let last = Roster::first(nodes).last(&BTreeMap::new());
        let key = (Family::Meta, layout::roster_of(&last.set()));
        disk.stored.insert(key, last.to_record());
    }
    disk
}

fn opened(
    topology: Arc<Topology>,
    start: u64,
    lost: bool,
    now: Now,
    disk: &DurableDisk,
) -> Replica {
    let config = Config {
        node: NodeId(0),
        topology,
        rules: Rules::default(),
        retention: Retention::default(),
    };
    let opened = Opened {
        incarnation: 7,
        start,
        lost,
    };
    let mut replica = Replica::open(config, opened, start, now, disk).unwrap();
    inspection::assume_equal_clocks(&mut replica, now);
    replica
}

impl Fixture {
    fn new(nodes: u16, replicas: u16, shards: u16) -> Fixture {
        Fixture::of(nodes, topology(nodes, replicas, shards))
    }

    fn of(nodes: u16, topology: Topology) -> Fixture {
        let disk = disk_with_last_rosters(&topology);
        let now = Now {
            monotonic: Duration::from_secs(10),
            wall_ms: WALL_MS,
        };
        let topology = Arc::new(topology);
        let replica = opened(topology.clone(), 1, false, now, &disk);
        let mut bench = Fixture {
            replica,
            topology,
            disk,
            now,
            sent: Vec::new(),
            replies: BTreeMap::new(),
            next_op: 0,
            pings: 0,
            pinged: BTreeMap::new(),
            written: BTreeMap::new(),
            ends_batches: true,
        };
        bench.feed(Event::Started);
        inspection::expect_no_answers(&mut bench.replica);
        for node in 1..nodes * 3 {
            bench.feed(Event::LinkUp(NodeId(node)));
        }
        bench.sent.clear();
        bench
    }

    fn restart(&mut self, start: u64, lost: bool) {
        let topology = self.topology.clone();
        self.replica = opened(topology, start, lost, self.now, &self.disk);
        self.pinged.clear();
        self.feed(Event::Started);
        inspection::expect_no_answers(&mut self.replica);
        for node in self.peers() {
            self.feed(Event::LinkUp(node));
        }
        self.sent.clear();
    }

    fn status(&self) -> Status {
        self.replica.status(self.now)
    }

    fn peers(&self) -> Vec<NodeId> {
        self.status().peers.iter().map(|it| it.node).collect()
    }

    /// Delivers a peer's confirmation that this node's store has lost no data.
    fn confirm_store(&mut self, from: u16) {
        let answer = Message::StartAnswer {
            seen: 0,
            seen_start: self.status().start,
            lost: false,
        };
        self.receive(from, answer);
    }

    fn feed(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.replica
            .handle(self.now, event, &self.disk, &mut effects);
        if self.ends_batches {
            self.replica
                .handle(self.now, Event::EndBatch, &self.disk, &mut effects);
        }
        let mut tasks = Vec::new();
        for effect in effects {
            match effect {
                Effect::Persist(writes) => {
                    for write in writes {
                        let bytes = write.key.len() + write.value.as_ref().map_or(0, Bytes::len);
                        *self.written.entry(write.family).or_default() += bytes;
                        let key = (write.family, write.key);
                        match write.value {
                            Some(value) => self.disk.stored.insert(key, value),
                            None => self.disk.stored.remove(&key),
                        };
                    }
                }
                Effect::Send { to, envelope } => {
                    if let Message::Heartbeat(heartbeat) = &envelope.message {
                        self.pinged.insert(to, heartbeat.ping);
                    }
                    self.sent.push((to, envelope.message));
                }
                Effect::Reply { id, result, .. } => {
                    self.replies.insert(id, result);
                }
                Effect::StoreSequence { .. }
                | Effect::Dispensable { .. }
                | Effect::Outdated(_)
                | Effect::Recover(_)
                | Effect::Wake(_)
                | Effect::Note(_) => {}
                Effect::Task(task) => tasks.push(task),
            }
        }
        for task in tasks {
            self.feed(Event::Task(task));
        }
    }

    fn receive(&mut self, from: u16, message: Message) {
        self.receive_as(from, 1000, message);
    }

    fn receive_as(&mut self, from: u16, incarnation: u32, message: Message) {
        let envelope = Envelope {
            cluster: self.topology.cluster,
            from: NodeId(from),
            start: 1,
            incarnation,
            store_sequence: 1,
            configuration: 0,
            hlc: Hlc::from_ms(self.now.wall_ms),
            clocks: matches!(message, Message::Heartbeat(_)).then_some(ClockReport {
                wall_ms: self.now.wall_ms,
                is_established: true,
                jump: None,
            }),
            marks_weak_writes: false,
            omitted: Vec::new(),
            also: Vec::new(),
            message,
        };
        self.feed(Event::Received(envelope));
    }

    fn wait(&mut self, ms: u64) {
        self.now.monotonic += Duration::from_millis(ms);
        self.now.wall_ms += ms;
        self.feed(Event::Tick);
    }

    fn ask(&mut self, command: Command, level: Level, context: Context, ack_regions: u8) -> OpId {
        self.next_op += 1;
        let id = OpId(self.next_op);
        let request = Request {
            command,
            level,
            context,
            request_id: None,
            item_sessions: Vec::new(),
            retry_of: None,
            ttl: None,
            keeps_ttl: false,
            max_staleness: None,
            ack_regions,
            catalog: 0,
            deadline: self.now.monotonic + Duration::from_secs(5),
        };
        self.feed(Event::Request { id, request });
        id
    }

    fn put(&mut self, row: &Row, bytes: usize) -> OpId {
        let command = Command::Put(row.clone(), Bytes::from(vec![b'x'; bytes]));
        self.ask(command, Level::Eventual, Context::new(), 0)
    }

    fn heartbeat(&mut self, from: u16, lost: bool) -> Message {
        self.pings += 1;
        let echo = self.pinged.get(&NodeId(from)).copied().unwrap_or(0);
        Message::Heartbeat(Heartbeat {
            evicted: Vec::new(),
            renewed: Vec::new(),
            remembers: false,
            more: false,
            clock_ms: Some(self.now.wall_ms),
            agreed_ms: 0,
            stage_done: 0,
            applied: None,
            store: 0,
            ping: self.pings,
            echo: Some(Echo {
                ping: echo,
                held_us: 0,
            }),
            since: 0,
            assigned: Vec::new(),
            digest: None,
            votes: true,
            lost,
            urgent: false,
            quorum_us: None,
            rosters: Vec::new(),
            accepted: Vec::new(),
        })
    }

    /// Delivers a first heartbeat from every peer. The peers do not vote yet, so their closed timestamps do not advance.
    fn greet(&mut self) {
        for node in self.peers() {
            let mut greeting = self.heartbeat(node.0, false);
            if let Message::Heartbeat(heartbeat) = &mut greeting {
                heartbeat.votes = false;
            }
            self.receive(node.0, greeting);
        }
        self.sent.clear();
    }

    fn holds(&self, shard: ShardId) -> bool {
        inspection::shard(&self.replica, shard).is_some()
    }

    fn held(&self, shard: ShardId) -> ShardSummary {
        inspection::shard(&self.replica, shard).unwrap()
    }

    fn own_origin(&self) -> Origin {
        inspection::own_origin(&self.replica).unwrap()
    }

    fn closed_timestamp(&self, shard: ShardId, node: NodeId) -> Hlc {
        inspection::closed_timestamp(&self.replica, shard, node)
    }

    /// Whether the replica has a timer of this kind.
    fn has_timer(&self, kind: &str) -> bool {
        let timers = inspection::timers(&self.replica);
        timers.iter().any(|it| it.starts_with(kind))
    }

    /// Removes and returns the messages that were sent to a node.
    fn sent_to(&mut self, node: u16) -> Vec<Message> {
        let (to, rest) = std::mem::take(&mut self.sent)
            .into_iter()
            .partition(|(to, _)| *to == NodeId(node));
        self.sent = rest;
        let to: Vec<(NodeId, Message)> = to;
        to.into_iter().map(|(_, message)| message).collect()
    }

    fn appends_to(&mut self, node: u16) -> Vec<Append> {
        let append = |message| match message {
            Message::Append(append) => Some(append),
            _ => None,
        };
        self.sent_to(node).into_iter().filter_map(append).collect()
    }

    fn pulls_to(&mut self, node: u16) -> Vec<ShardId> {
        let pull = |message: Message| match message {
            Message::Pull { shard, .. } => Some(shard),
            _ => None,
        };
        self.sent_to(node).into_iter().filter_map(pull).collect()
    }
}

fn row(shards: u16, number: u32) -> Row {
    Row::new(KeyspaceId(0), shards, &number.to_be_bytes(), b"", None).unwrap()
}

/// Returns `count` rows, each in a different shard.
fn rows(shards: u16, count: usize) -> Vec<Row> {
    let mut found: BTreeMap<ShardId, Row> = BTreeMap::new();
    for number in 0.. {
        let row = row(shards, number);
        found.entry(row.shard()).or_insert(row);
        if found.len() == count {
            break;
        }
    }
    found.into_values().collect()
}

fn origin(node: u16) -> Origin {
    Origin {
        node: NodeId(node),
        incarnation: 1000,
    }
}

fn entry(row: &Row, node: u16, seq: Seq) -> Bytes {
    let hlc = Hlc::from_ms(WALL_MS - 10_000 + seq);
    let dot = Dot {
        origin: origin(node),
        seq,
    };
    let stamp = Stamp {
        strong_version: 0,
        hlc,
        tag: Tag::Entry(dot),
    };
    let change = Change {
        row: row.clone(),
        state: State::register(stamp, Some(Bytes::from_static(b"value"))),
        chosen: Ballot::ZERO,
    };
    let entry = Entry {
        hlc,
        deps: Context::new(),
        request: None,
        changes: vec![change],
        extension: Bytes::new(),
    };
    entry.to_record()
}

fn run(row: &Row, node: u16, first: Seq, count: u64) -> Run {
    Run {
        origin: origin(node),
        first,
        entries: (first..first + count)
            .map(|s| entry(row, node, s))
            .collect(),
    }
}

fn entries(row: &Row, runs: Vec<Run>, more: bool) -> Message {
    Message::Entries {
        shard: row.shard(),
        runs,
        statements: Vec::new(),
        more,
    }
}

fn ahead(rows: &[Row], node: u16) -> Message {
    let prefix = Prefix {
        origin: origin(node),
        seq: 1,
    };
    let vectors = rows.iter().map(|r| (r.shard(), vec![prefix])).collect();
    Message::ExchangeReply { vectors }
}

// --- anti-entropy

#[test]
fn repeated_anti_entropy_exchanges_cover_every_shard() {
    let mut bench = Fixture::new(1, 1, 1500);
    let written = rows(1500, 1200);
    for row in &written {
        bench.put(row, 1);
    }
    bench.sent.clear();
    let mut seen = BTreeSet::new();
    for _ in 0..3 {
        let digests = vec![0; EXCHANGE_GROUPS];
        bench.receive(1, Message::ExchangeRequest { digests });
        for message in bench.sent_to(1) {
            if let Message::ExchangeReply { vectors } = message {
                assert!(vectors.len() <= EXCHANGE_SHARDS_MAX);
                seen.extend(vectors.into_iter().map(|(shard, _)| shard));
            }
        }
    }
    assert_eq!(seen.len(), written.len());
}

#[test]
fn catch_up_starts_the_next_pull_after_each_reply() {
    let mut bench = Fixture::new(1, 1, 64);
    let behind = rows(64, 40);
    bench.receive(1, ahead(&behind, 1));
    let mut asked = bench.pulls_to(1);
    assert_eq!(asked.len(), PULLS_PER_PEER_MAX);
    let mut answered = 0;
    while let Some(shard) = asked.get(answered).copied() {
        let row = behind.iter().find(|row| row.shard() == shard).unwrap();
        bench.receive(1, entries(row, vec![run(row, 1, 1, 1)], false));
        asked.extend(bench.pulls_to(1));
        answered += 1;
    }
    assert_eq!(answered, behind.len());
}

#[test]
fn session_pull_does_not_wait_for_anti_entropy_pulls() {
    let mut bench = Fixture::new(1, 1, 64);
    let rows = rows(64, 41);
    bench.receive(1, ahead(&rows[..40], 1));
    bench.sent.clear();
    let seen = Context::of(RegionId(1), Hlc::from_ms(bench.now.wall_ms));
    bench.ask(Command::Get(rows[40].clone()), Level::Session, seen, 0);
    assert_eq!(bench.pulls_to(1), [rows[40].shard()]);
}

#[test]
fn shard_is_pulled_from_one_peer_at_a_time() {
    let mut bench = Fixture::new(3, 3, 2);
    let rows = rows(2, 2);
    bench.receive(1, ahead(&rows, 1));
    assert_eq!(bench.pulls_to(1).len(), 2);
    bench.receive(2, ahead(&rows, 1));
    assert_eq!(bench.pulls_to(2), []);
    bench.receive(1, entries(&rows[0], vec![run(&rows[0], 1, 1, 1)], false));
    assert_eq!(bench.pulls_to(2), [rows[0].shard()]);
    // An unresponsive peer does not block pulls from others, even if it keeps reporting that it is ahead.
    bench.wait(1000);
    bench.sent.clear();
    bench.receive(1, ahead(&rows[1..], 1));
    bench.receive(2, ahead(&rows[1..], 1));
    assert_eq!(bench.pulls_to(1), []);
    assert_eq!(bench.pulls_to(2), [rows[1].shard()]);
}

#[test]
fn pull_reply_extends_the_timeout_of_later_pulls_only() {
    let mut bench = Fixture::new(3, 3, 3);
    let rows = rows(3, 3);
    bench.receive(1, ahead(&rows, 1));
    let asked = bench.pulls_to(1);
    let row = |place: usize| rows.iter().find(|row| row.shard() == asked[place]);
    bench.wait(900);
    let second = row(1).unwrap();
    bench.receive(1, entries(second, vec![run(second, 1, 1, 1)], false));
    bench.wait(900);
    // The reply to the second pull restarted the timeout of the third pull, which therefore still counts as in flight. The first pull was
    // sent before the second and has no reply, so it counts as lost. Only the first pull's shard is pulled from node 2.
    bench.receive(2, ahead(&rows, 1));
    assert_eq!(bench.pulls_to(2), [asked[0]]);
}

#[test]
fn pull_is_repeated_only_if_the_last_reply_brought_new_entries() {
    let mut bench = Fixture::new(1, 1, 1);
    let row = row(1, 0);
    bench.receive(1, ahead(std::slice::from_ref(&row), 1));
    assert_eq!(bench.pulls_to(1).len(), 1);
    bench.receive(1, entries(&row, vec![run(&row, 1, 1, 1)], true));
    assert_eq!(bench.pulls_to(1).len(), 1);
    bench.receive(1, entries(&row, vec![run(&row, 1, 1, 1)], true));
    assert_eq!(bench.pulls_to(1).len(), 0);
}

#[test]
fn last_pull_reply_is_followed_by_a_heartbeat() {
    let mut bench = Fixture::new(1, 1, 1);
    let row = row(1, 0);
    bench.put(&row, 1);
    bench.wait(100);
    bench.sent.clear();
    let have = Vec::new();
    let shard = row.shard();
    bench.receive(
        1,
        Message::Pull {
            retired: None,
            shard,
            have,
            after: None,
        },
    );
    let names: Vec<&str> = bench.sent_to(1).iter().map(Message::name).collect();
    assert_eq!(names, ["entries", "heartbeat"]);
}

#[test]
fn pull_reply_does_not_apply_uncommitted_entries_that_follow_it() {
    let mut bench = Fixture::new(3, 3, 1);
    let row = row(1, 0);
    let append = Append {
        shard: row.shard(),
        run: run(&row, 1, 1, 3),
        committed: 0,
        silent: false,
        others: Vec::new(),
        place: None,
        term: FIRST_TERM,
        roster: 0,
    };
    bench.receive(1, Message::Append(append));
    assert_eq!(bench.held(row.shard()).logged[&origin(1)], 3);
    bench.receive(2, entries(&row, vec![run(&row, 1, 1, 1)], false));
    assert_eq!(bench.held(row.shard()).applied[&origin(1)], 1);
}

// --- the local log

#[test]
fn closed_timestamp_reported_by_another_replica_is_adopted_only_after_its_entries_arrive() {
    let mut bench = Fixture::new(1, 1, 1);
    let row = row(1, 0);
    let hlc = Hlc::from_ms(WALL_MS - 1000);
    let stated = |ends, runs| Message::Entries {
        shard: row.shard(),
        runs,
        statements: vec![Statement {
            node: NodeId(2),
            hlc,
            ends,
            roster: 0,
        }],
        more: false,
    };
    let ends = vec![(origin(2), 2)];
    bench.receive(1, stated(ends.clone(), vec![run(&row, 2, 1, 1)]));
    let safe = bench.closed_timestamp(row.shard(), NodeId(2));
    assert_eq!(safe, Hlc::ZERO, "the second entry is missing");
    bench.receive(1, stated(ends, vec![run(&row, 2, 2, 1)]));
    assert_eq!(bench.closed_timestamp(row.shard(), NodeId(2)), hlc);
}

#[test]
fn announced_log_positions_survive_a_data_loss_at_the_peer() {
    let mut bench = Fixture::new(1, 1, 1);
    let shard = row(1, 0).shard();
    for (lost, seq) in [(false, 5), (true, 0)] {
        let Message::Heartbeat(mut heartbeat) = bench.heartbeat(1, lost) else {
            unreachable!("it is one");
        };
        heartbeat.votes = !lost;
        heartbeat.assigned = vec![(shard, origin(1), seq)];
        bench.receive(1, Message::Heartbeat(heartbeat));
    }
    let announced = inspection::announced(&bench.replica, NodeId(1), shard);
    assert_eq!(announced, Some(&BTreeMap::from([(origin(1), 5)])));
}

#[test]
fn cancelled_and_expired_writes_leave_no_pending_reply() {
    let mut bench = Fixture::new(1, 1, 1);
    let row = row(1, 0);
    let put = |bench: &mut Fixture| {
        let command = Command::Put(row.clone(), Bytes::from_static(b"x"));
        bench.ask(command, Level::Eventual, Context::new(), 2)
    };
    let expired = put(&mut bench);
    let cancelled = put(&mut bench);
    assert_eq!(bench.held(row.shard()).awaited_entries, 2);
    bench.feed(Event::Cancelled { id: cancelled });
    bench.wait(6000);
    assert!(bench.replies[&expired].is_err());
    assert_eq!(bench.held(row.shard()).awaited_entries, 0);
}

#[test]
fn neighbours_get_each_entry_once_in_bounded_chunks() {
    let mut bench = Fixture::new(3, 3, 1);
    bench.confirm_store(1);
    let row = row(1, 0);
    for _ in 0..100 {
        bench.put(&row, 70_000);
    }
    let appends = bench.appends_to(1);
    let firsts: Vec<Seq> = appends.iter().map(|append| append.run.first).collect();
    assert_eq!(firsts, (1..=100).collect::<Vec<Seq>>());

    // After a reconnection, the entries that were in flight are sent again in chunks.
    bench.feed(Event::LinkDown(NodeId(1)));
    bench.feed(Event::LinkUp(NodeId(1)));
    let mut next = 1;
    while next <= 100 {
        let appends = bench.appends_to(1);
        assert_eq!(appends.len(), 1, "{next}");
        let run = &appends[0].run;
        assert_eq!(run.first, next);
        let bytes: usize = run.entries.iter().map(Bytes::len).sum();
        assert!(bytes <= PUSH_BYTES_MAX + 71_000);
        next += run.entries.len() as Seq;
        // The writer and one acknowledging replica are a majority of three.
        let (shard, origin, seq) = (row.shard(), run.origin, next - 1);
        bench.receive(1, acknowledgement(shard, origin, seq));
    }
    assert_eq!(bench.held(row.shard()).applied[&bench.own_origin()], 100);
}

#[test]
fn push_is_repeated_from_the_first_unacknowledged_entry() {
    let mut bench = Fixture::new(3, 3, 1);
    bench.confirm_store(1);
    let row = row(1, 0);
    for _ in 0..3 {
        bench.put(&row, 1);
    }
    bench.sent.clear();
    let (shard, origin, seq) = (row.shard(), bench.own_origin(), 1);
    let acknowledge = acknowledgement(shard, origin, seq);
    bench.receive(1, acknowledge.clone());
    assert!(bench.appends_to(1).is_empty(), "the rest is in flight");
    bench.now.monotonic += Duration::from_millis(PUSH_AGAIN_MS);
    bench.receive(1, acknowledge.clone());
    let again = bench.appends_to(1);
    assert_eq!(again.len(), 1);
    assert_eq!((again[0].run.first, again[0].run.entries.len()), (2, 2));
    bench.receive(1, acknowledge);
    assert!(bench.appends_to(1).is_empty(), "no immediate resend");
}

#[test]
fn pending_write_completes_when_a_peer_returns_its_entry_as_committed() {
    let mut bench = Fixture::new(3, 3, 1);
    let row = row(1, 0);
    let id = bench.put(&row, 1);
    let (shard, origin) = (row.shard(), bench.own_origin());
    let stored = bench.disk.stored[&(Family::Log, layout::entry(shard, origin, 1))].clone();
    let run = Run {
        origin,
        first: 1,
        entries: vec![stored],
    };
    bench.receive(3, entries(&row, vec![run], false));
    assert!(bench.replies[&id].is_ok());
    assert!(!bench.held(shard).has_uncommitted);
    assert_eq!(bench.status().entries_uncommitted, 0);
}

#[test]
fn oversized_push_does_not_advance_the_closed_timestamp_past_omitted_entries() {
    let mut bench = Fixture::new(3, 3, 1);
    let row = row(1, 0);
    for _ in 0..100 {
        bench.put(&row, 70_000);
    }
    bench.sent.clear();
    let (shard, origin, seq) = (row.shard(), bench.own_origin(), 100);
    bench.receive(1, acknowledgement(shard, origin, seq));
    let pushed = bench.appends_to(3);
    assert_eq!(pushed.len(), 1);
    let bytes: usize = pushed[0].run.entries.iter().map(Bytes::len).sum();
    assert!(bytes <= PUSH_BYTES_MAX + 71_000);
    let last = Entry::from_record(pushed[0].run.entries.last().unwrap()).unwrap();
    let place = pushed[0].place.unwrap();
    assert_eq!(place.complete, last.hlc);

    bench.put(&row, 1);
    bench.sent.clear();
    let seq = 101;
    bench.receive(1, acknowledgement(shard, origin, seq));
    let next = bench.appends_to(3)[0].place.unwrap();
    assert_eq!(next.after, place.after);
    assert!(next.number > place.number + 1, "the push must show a gap");
}

#[test]
fn writes_without_a_regional_majority_are_rejected_before_memory_runs_out() {
    let mut bench = Fixture::new(3, 3, 1);
    let row = row(1, 0);
    let refused = (0..100).find_map(|_| {
        let id = bench.put(&row, 1 << 20);
        bench.sent.clear();
        bench.replies.get(&id).cloned()
    });
    let refusal = refused.unwrap().unwrap_err();
    assert_eq!(refusal.reason, Reason::Overloaded);
    assert_eq!(refusal.applied, Applied::No);
    let logged = bench.held(row.shard()).logged[&bench.own_origin()];

    // A majority responds again, which frees the memory.
    let (shard, origin) = (row.shard(), bench.own_origin());
    let seq = logged;
    bench.receive(1, acknowledgement(shard, origin, seq));
    let id = bench.put(&row, 1);
    assert!(!bench.replies.contains_key(&id));
}

#[test]
fn acknowledgements_are_discarded_when_a_peer_loses_its_disk() {
    let mut bench = Fixture::new(1, 1, 1);
    let row = row(1, 0);
    bench.put(&row, 1);
    let (shard, origin, seq) = (row.shard(), bench.own_origin(), 1);
    let acknowledge = acknowledgement(shard, origin, seq);
    bench.receive(1, acknowledge.clone());
    assert_eq!(bench.held(shard).acknowledgements, 1);
    let lost = bench.heartbeat(1, true);
    bench.receive(1, lost);
    assert_eq!(bench.held(shard).acknowledgements, 0);

    bench.receive(2, acknowledge);
    assert_eq!(bench.held(shard).acknowledgements, 1);
    let back = bench.heartbeat(2, false);
    bench.receive_as(2, 6000, back);
    assert_eq!(bench.held(shard).acknowledgements, 0);
}

// --- requests

#[test]
fn finished_requests_leave_no_timer() {
    let mut bench = Fixture::new(1, 1, 1);
    for _ in 0..100 {
        bench.put(&row(1, 0), 1);
    }
    let seen = Context::of(RegionId(1), Hlc::from_ms(bench.now.wall_ms));
    let id = bench.ask(Command::Get(row(1, 0)), Level::Session, seen, 0);
    assert_eq!(bench.status().sessions_waiting, 1);
    assert_eq!(
        inspection::awaited_shards(&bench.replica),
        [row(1, 0).shard()]
    );
    bench.feed(Event::Cancelled { id });
    assert_eq!(inspection::awaited_shards(&bench.replica), []);
    assert_eq!(
        inspection::timers(&bench.replica),
        ["Task(Collect)", "Heartbeat", "Maintenance", "Answered"]
    );
}

#[test]
fn expired_session_read_stops_waiting() {
    let mut bench = Fixture::new(1, 1, 1);
    let seen = Context::of(RegionId(1), Hlc::from_ms(bench.now.wall_ms));
    let id = bench.ask(Command::Get(row(1, 0)), Level::Session, seen, 0);
    bench.wait(6000);
    assert!(bench.replies[&id].is_err());
    assert_eq!(inspection::awaited_shards(&bench.replica), []);
}

/// Starts a session read and waits until it is forwarded. Returns the operation, the receiving node and the request's number.
fn forwarded_read(bench: &mut Fixture, row: &Row) -> (OpId, u16, u64) {
    bench.greet();
    let seen = Context::of(RegionId(1), Hlc::from_ms(bench.now.wall_ms));
    let id = bench.ask(Command::Get(row.clone()), Level::Session, seen, 0);
    bench.wait(1000);
    let forward = bench.sent.iter().find_map(|(to, message)| match message {
        Message::Forward { id, .. } => Some((to.0, *id)),
        _ => None,
    });
    let (to, number) = forward.unwrap();
    bench.sent.clear();
    (id, to, number)
}

fn refused(number: u64) -> Message {
    let refusal = Refusal::not_applied(Reason::Overloaded, "busy");
    Message::Forwarded {
        id: number,
        result: Err(refusal),
    }
}

#[test]
fn forwarded_request_ignores_replies_from_other_nodes() {
    let mut bench = Fixture::new(1, 1, 1);
    let (id, to, number) = forwarded_read(&mut bench, &row(1, 0));
    assert_eq!(to, 1);
    bench.receive(2, refused(number));
    assert!(!bench.replies.contains_key(&id));
    bench.receive(1, refused(number));
    assert!(bench.replies.contains_key(&id));
}

#[test]
fn forwarded_read_goes_to_another_node_after_a_disconnect() {
    let mut bench = Fixture::new(2, 2, 1);
    let (id, to, number) = forwarded_read(&mut bench, &row(1, 0));
    bench.feed(Event::LinkDown(NodeId(to)));
    bench.wait(1000);
    let again = bench.sent.iter().find_map(|(to, message)| match message {
        Message::Forward { .. } => Some(to.0),
        _ => None,
    });
    assert!(again.is_some_and(|other| other != to && (2..4).contains(&other)));
    bench.receive(to, refused(number));
    assert!(!bench.replies.contains_key(&id));
}

#[test]
fn forwarding_skips_a_replica_that_lost_data() {
    let mut bench = Fixture::new(3, 1, 64);
    let (foreign, holders) = (0..)
        .map(|number| row(64, number))
        .find_map(|row| {
            let replicas = bench.topology.replicas(row.shard());
            let near = replicas[&RegionId(0)][0];
            (near != NodeId(0)).then_some((row, replicas))
        })
        .unwrap();
    let near = holders[&RegionId(0)][0].0;
    bench.greet();
    let lost = bench.heartbeat(near, true);
    bench.receive(near, lost);
    bench.sent.clear();
    bench.ask(Command::Get(foreign), Level::Eventual, Context::new(), 0);
    let to = bench.sent.iter().find_map(|(to, message)| match message {
        Message::Forward { .. } => Some(*to),
        _ => None,
    });
    let far: Vec<NodeId> = [1, 2].iter().map(|r| holders[&RegionId(*r)][0]).collect();
    assert!(to.is_some_and(|to| far.contains(&to)), "{to:?}");
}

#[test]
fn a_session_read_is_forwarded_to_a_node_that_holds_its_shard() {
    let mut bench = Fixture::new(3, 1, 64);
    let row = (0..)
        .map(|number| row(64, number))
        .find(|row| {
            let shard = row.shard();
            let replicas = bench.topology.replicas(shard);
            // Pick a shard whose replica in region 1 is not that region's first node. The test could otherwise pass by accident, because
            // the first node wins ties.
            bench.holds(shard) && replicas[&RegionId(1)][0] != NodeId(3)
        })
        .unwrap();
    let holder = bench.topology.replicas(row.shard())[&RegionId(1)][0];
    let (_, to, _) = forwarded_read(&mut bench, &row);
    assert_eq!(NodeId(to), holder);
}

// --- closed timestamps

#[test]
fn restart_restores_the_lowest_closed_timestamp_of_all_shards() {
    let mut bench = Fixture::new(1, 1, 2);
    let rows = rows(2, 2);
    let (first, second) = (rows[0].shard(), rows[1].shard());
    let quiet = bench.heartbeat(1, false);
    bench.receive(1, quiet);
    let complete = Hlc::from_ms(bench.now.wall_ms);
    bench.wait(5000);

    // The peer announces an entry in one shard, but the entry does not arrive.
    let Message::Heartbeat(mut announced) = bench.heartbeat(1, false) else {
        panic!("a heartbeat")
    };
    announced.assigned = vec![(second, origin(1), 1)];
    bench.receive(1, Message::Heartbeat(announced));
    let later = Hlc::from_ms(bench.now.wall_ms);
    bench.wait(5000);
    assert_eq!(bench.closed_timestamp(first, NodeId(1)), later);
    assert_eq!(bench.closed_timestamp(second, NodeId(1)), complete);
    bench.restart(2, false);
    assert_eq!(bench.closed_timestamp(first, NodeId(1)), complete);
    assert_eq!(bench.closed_timestamp(second, NodeId(1)), complete);

    // The entry arrives. The closed timestamp advances, and survives the next restart.
    bench.receive(1, entries(&rows[1], vec![run(&rows[1], 1, 1, 1)], false));
    let Message::Heartbeat(mut listed) = bench.heartbeat(1, false) else {
        panic!("a heartbeat")
    };
    listed.assigned = vec![(second, origin(1), 1)];
    bench.receive(1, Message::Heartbeat(listed));
    let now = Hlc::from_ms(bench.now.wall_ms);
    bench.wait(5000);
    bench.restart(3, false);
    assert_eq!(bench.closed_timestamp(second, NodeId(1)), now);

    bench.restart(4, true);
    assert_eq!(bench.closed_timestamp(first, NodeId(1)), Hlc::ZERO);
}

fn acknowledgement(shard: ShardId, origin: Origin, seq: Seq) -> Message {
    Message::Acknowledge {
        shard,
        origin,
        seq,
        continuation: 0,
    }
}
