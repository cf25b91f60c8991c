//! The cluster: nodes with replicas, disks and clocks, and the loop that advances virtual time.
//!
//! A node is *frozen* while a test suspends its disk syncs.
//!
//! An *eviction* lets the cluster collect tombstones without an unreachable region. When a node learns that its region was evicted, its
//! store is *outdated*: the node sets that store aside, and starts on an empty store. It later merges the old store's *late writes*, which
//! the region acknowledged but other regions may lack.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::{Hlc, Now};
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::{Configuration, FORMAT_7};
use hansa_consistency::effect::{Effect, Note};
use hansa_consistency::event::Event;
use hansa_consistency::eviction::Eviction;
use hansa_consistency::key::{ClusterId, NodeId, OpId, RegionId, Row, is_index_entry};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Family, Reader, Write};
use hansa_consistency::record::Record;
use hansa_consistency::replica::{
    BatchSizes, Config, Opened, Replica, Retention, Standing, next_start, outliving,
};
use hansa_consistency::request::{Command, Level, Refusal, Reply, Request};
use hansa_consistency::task::BackgroundTask;
use hansa_consistency::topology::{Keyspace, Mixing, Topology, ValueType};
use hansa_consistency::value::State;

use super::barriers::read_catalog;
use super::disk::Disk;
use super::indexes::Definitions;
use super::post::{Mail, Post};
use super::processes::Processes;
use super::words::{self, ClusterSize};

/// Wall clock at the beginning, milliseconds since 1970.
pub(super) const WALL_MS: u64 = 1_700_000_000_000;

/// One node.
pub(crate) struct Machine {
    /// `None` while it is down.
    pub(crate) replica: Option<Replica>,
    pub(crate) disk: Disk,
    /// An earlier copy of the disk, with the node's start number at that time. The start number increases with each restart.
    copy: Option<(Disk, u64)>,
    /// The offset of the node's wall clock.
    pub(crate) skew_ms: i64,
    /// How far the node's monotonic clock has jumped ahead.
    pub(super) monotonic_lead: Duration,
    /// Whether syncs are suspended until the script's `sync` command.
    pub(crate) frozen: bool,
    /// The batch sizes with which the node starts, unless they are the defaults.
    pub(super) sizes: Option<BatchSizes>,
    /// The names of the suspended background tasks, each with the step that is due.
    pub(super) suspended: BTreeMap<String, Option<BackgroundTask>>,
    /// The *store sequence*, a counter that increases as the node writes, as of the newest synced write.
    synced: u64,
    incarnation: u32,
    start: u64,
    lives: u64,
    lost: bool,
    wake: Option<Duration>,
    waiting: Vec<Effect>,
    /// The eviction for which the node must replace its store.
    outdated: Option<Eviction>,
    /// The outdated stores that were set aside, oldest first. Each has a timestamp, and other regions may lack the store's writes after
    /// that timestamp. There are several stores if the node was evicted again before it had merged the late writes.
    aside: Vec<(Disk, Hlc)>,
    /// The timestamp of the newest eviction for which a store was set aside.
    renewed: Hlc,
    /// The time at which the late writes from the stores in `aside` will be merged.
    merge_at: Option<Duration>,
}

impl Machine {
    pub(crate) fn new(node: NodeId) -> Machine {
        Machine {
            replica: None,
            disk: Disk::default(),
            copy: None,
            skew_ms: 0,
            monotonic_lead: Duration::ZERO,
            frozen: false,
            sizes: None,
            suspended: BTreeMap::new(),
            synced: 0,
            incarnation: 1000 + u32::from(node.0),
            start: 0,
            lives: 0,
            lost: false,
            wake: None,
            waiting: Vec::new(),
            outdated: None,
            aside: Vec::new(),
            renewed: Hlc::ZERO,
            merge_at: None,
        }
    }

    /// Saves a copy of the disk and the start number, for `rewind` and `restore`.
    pub(crate) fn keep(&mut self) {
        self.copy = Some((self.disk.clone(), self.start));
    }

    /// The stored record of a row in the copy that `keep` saved.
    pub(crate) fn copied_row(&self, row: &Row) -> Option<Bytes> {
        let (disk, _) = self.copy.as_ref().expect("a copy was taken");
        disk.get(Family::Data, row.as_bytes()).expect("whole")
    }

    /// Restores the store from the copy, but keeps the current start number. On a real node, that number is in the identity file, outside
    /// the store.
    pub(crate) fn rewind(&mut self) {
        (self.disk, _) = self.copy.take().expect("a copy was taken");
    }

    /// Restores both the store and the start number from the copy.
    pub(crate) fn restore(&mut self) {
        (self.disk, self.start) = self.copy.take().expect("a copy was taken");
    }
}

/// The time at which a request completed, and its outcome.
pub(crate) type Outcome = (Duration, Result<Reply, Refusal>);

/// The nodes, the network and the virtual clock.
pub(crate) struct Cluster {
    pub(crate) topology: Arc<Topology>,
    pub(crate) machines: BTreeMap<NodeId, Machine>,
    /// The nodes that joined after the cluster was created, each with the cluster configuration with which it started.
    pub(crate) joined: BTreeMap<NodeId, Arc<Configuration>>,
    pub(crate) post: Post,
    pub(crate) processes: Processes,
    pub(super) indexes: Definitions,
    pub(crate) now: Duration,
    pub(crate) outcomes: BTreeMap<OpId, Outcome>,
    pub(crate) notes: BTreeMap<Note, u32>,
    /// The pairs of nodes whose connection is down, as both nodes know.
    down: BTreeSet<(NodeId, NodeId)>,
    next_op: u64,
    pub(crate) rules: Rules,
    pub(crate) retention: Retention,
    /// Whether a frozen node sends the messages that do not depend on its unsynced writes, and so
    /// [may leave early](hansa_consistency::message::Envelope::may_leave_early). Otherwise all of its messages wait for the sync.
    pub(crate) sends_early: bool,
}

/// The delay between a node's return to the `voting` state and the merge of the late writes from its outdated store.
const MERGED_AFTER: Duration = Duration::from_secs(3);

/// One-way latencies between regions, in microseconds.
const LATENCY_US: [[u64; 5]; 5] = [
    [500, 45_000, 75_000, 30_000, 38_000],
    [45_000, 500, 110_000, 70_000, 12_000],
    [75_000, 110_000, 500, 50_000, 105_000],
    [30_000, 70_000, 50_000, 500, 65_000],
    [38_000, 12_000, 105_000, 65_000, 500],
];

pub(crate) fn topology(regions: u8, nodes_per_region: u16) -> Topology {
    let nodes = |r: u16| (0..nodes_per_region).map(move |n| NodeId(r * nodes_per_region + n));
    let keyspace = |value_type, mixing| Keyspace {
        value_type,
        regions: (0..regions).map(RegionId).collect(),
        replicas: nodes_per_region,
        shards: 1,
        mixing,
        ttl: None,
        is_regional: false,
    };
    let leases = Keyspace {
        ttl: Some(Duration::from_secs(30)),
        ..keyspace(ValueType::Register, Mixing::StrongWins)
    };
    Topology {
        cluster: ClusterId::of("scripted"),
        regions: (0..regions)
            .map(|r| (RegionId(r), nodes(u16::from(r)).collect()))
            .collect(),
        system: None,
        former: BTreeMap::new(),
        read_only: [].into(),
        keyspaces: vec![
            keyspace(ValueType::Register, Mixing::StrongWins),
            keyspace(ValueType::Counter, Mixing::StrongWins),
            keyspace(ValueType::Set, Mixing::StrongWins),
            keyspace(ValueType::Register, Mixing::StrongOnly),
            leases,
            keyspace(ValueType::Distinct, Mixing::StrongWins),
            keyspace(ValueType::Multi, Mixing::StrongWins),
            keyspace(ValueType::Map, Mixing::StrongWins),
            keyspace(ValueType::Quota, Mixing::StrongWins),
            keyspace(ValueType::Bundle, Mixing::StrongWins),
        ],
    }
}

impl Cluster {
    /// A cluster of up to five regions whose nodes have started and are voting.
    pub(crate) fn new(regions: u8, nodes_per_region: u16) -> Cluster {
        Cluster::with_rules(Rules::default(), regions, nodes_per_region)
    }

    /// Like `new`, with rules that can enable a mutant.
    pub(crate) fn with_rules(rules: Rules, regions: u8, nodes_per_region: u16) -> Cluster {
        Cluster::keeping(
            Retention::default(),
            rules,
            topology(regions, nodes_per_region),
        )
    }

    /// Like `with_rules`, with this log retention and topology.
    pub(crate) fn keeping(retention: Retention, rules: Rules, topology: Topology) -> Cluster {
        let mut cluster = Cluster::unstarted(retention, rules, topology);
        for node in Vec::from_iter(cluster.machines.keys().copied()) {
            cluster.start(node);
        }
        cluster.run_until(cluster.now + Duration::from_secs(3));
        cluster.notes.clear();
        cluster
    }

    /// Like `keeping`, but no node has started yet.
    pub(crate) fn unstarted(retention: Retention, rules: Rules, topology: Topology) -> Cluster {
        let topology = Arc::new(topology);
        let nodes: Vec<NodeId> = topology.regions.values().flatten().copied().collect();
        Cluster {
            machines: nodes.iter().map(|n| (*n, Machine::new(*n))).collect(),
            joined: BTreeMap::new(),
            topology,
            post: Post::default(),
            processes: Processes::default(),
            indexes: Definitions::default(),
            now: Duration::from_secs(10),
            outcomes: BTreeMap::new(),
            notes: BTreeMap::new(),
            down: BTreeSet::new(),
            next_op: 0,
            rules,
            retention,
            sends_early: false,
        }
    }

    /// The region of a node.
    pub(crate) fn region_of(&self, node: NodeId) -> RegionId {
        self.joined
            .get(&node)
            .map_or(&self.topology, |it| &it.topology)
            .region_of(node)
            .expect("a node of the cluster")
    }

    /// Parses a set of nodes, and omits those that have not joined the cluster.
    pub(super) fn joined_nodes(&self, word: &str, size: ClusterSize) -> BTreeSet<NodeId> {
        let mut nodes = words::nodes(word, size);
        nodes.retain(|it| self.machines.contains_key(it));
        nodes
    }

    /// The time as a node sees it.
    pub(crate) fn now_at(&self, node: NodeId) -> Now {
        let wall = WALL_MS + self.now.as_millis() as u64;
        Now {
            monotonic: self.now + self.machines[&node].monotonic_lead,
            wall_ms: wall.saturating_add_signed(self.machines[&node].skew_ms),
        }
    }

    fn latency(&self, from: NodeId, to: NodeId) -> Duration {
        let region = |node| usize::from(self.region_of(node).0);
        Duration::from_micros(LATENCY_US[region(from)][region(to)])
    }

    /// Starts a node from its disk, and connects it.
    pub(crate) fn start(&mut self, node: NodeId) {
        let now = self.now_at(node);
        let joined = self.joined.get(&node).cloned();
        let topology = joined
            .as_ref()
            .map_or(&self.topology, |it| it.opening_topology(node))
            .clone();
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        machine.lives += 1;
        let seed = u64::from(node.0) + 100 * machine.lives;
        machine.start = next_start(machine.start, Duration::from_millis(now.wall_ms), seed);
        let opened = Opened {
            incarnation: machine.incarnation,
            start: machine.start,
            lost: machine.lost,
        };
        let config = Config {
            node,
            topology,
            rules: self.rules,
            retention: self.retention,
        };
        let replica = Replica::open(config, opened, seed, now, &machine.disk);
        let mut replica = replica.expect("the disk is whole");
        replica.read_catalogs_with(read_catalog);
        machine.replica = Some(replica);
        if let Some(sizes) = machine.sizes {
            self.resize(node, sizes);
        }
        self.feed(node, Event::Started);
        if let Some(joined) = joined {
            self.feed(node, Event::Configuration(joined));
        }
        self.feed(node, Event::Format(FORMAT_7));
        if let Some(indexes) = self.indexes.event(node, None) {
            self.feed(node, indexes);
        }
        for peer in self.up_peers(node) {
            self.feed(peer, Event::LinkUp(node));
            self.feed(node, Event::LinkUp(peer));
        }
    }

    /// The configuration version that a node knows. It is 0 before the first version, and while the node is down.
    pub(super) fn version_at(&self, node: NodeId) -> u64 {
        let replica = self.machines[&node].replica.as_ref();
        let known = replica.and_then(Replica::configuration);
        known.map_or(0, |it| it.version)
    }

    /// Gives a node a new machine with an empty disk, and optionally overrides its *incarnation*, the number that identifies the node as a
    /// writer until it loses data.
    pub(crate) fn add_machine(&mut self, node: NodeId, incarnation: Option<u32>) {
        let mut machine = Machine::new(node);
        machine.incarnation = incarnation.unwrap_or(machine.incarnation);
        self.machines.insert(node, machine);
    }

    fn up_peers(&self, node: NodeId) -> Vec<NodeId> {
        let connected = |n: &NodeId| *n != node && !self.down.contains(&pair(*n, node));
        let up = self.machines.iter().filter(|(_, m)| m.replica.is_some());
        up.map(|(n, _)| *n).filter(connected).collect()
    }

    /// Ends a node's process. Unsynced writes are lost, and its connections break.
    pub(crate) fn crash(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        machine.replica = None;
        machine.wake = None;
        machine.frozen = false;
        machine.waiting.clear();
        machine.suspended.values_mut().for_each(|due| *due = None);
        machine.disk.lose_pending();
        self.post.forget_own(node);
        self.processes.crash(node);
        for peer in self.up_peers(node) {
            self.feed(peer, Event::LinkDown(node));
        }
    }

    /// Destroys a stopped node's disk.
    pub(crate) fn destroy_disk(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        machine.disk = Disk::default();
        machine.incarnation += 5000;
        machine.lost = true;
    }

    /// Destroys a stopped node's disk, so that only the node's peers can detect the loss.
    pub(crate) fn wipe_disk(&mut self, node: NodeId) {
        self.destroy_disk(node);
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        machine.lost = false;
    }

    /// If the node's store is outdated, sets the disk aside and restarts the node on an empty disk.
    fn renew(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        let Some(eviction) = machine.outdated.take() else {
            return;
        };
        self.crash(node);
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        let records = outliving(&machine.disk, node, &eviction).expect("the disk is whole");
        let old = std::mem::take(&mut machine.disk);
        // Set aside only one store per eviction, so that a copy of the old store that is restored later is not merged again.
        if machine.renewed < eviction.at {
            machine.renewed = eviction.at;
            machine.aside.push((old, eviction.known));
        }
        machine.incarnation += 5000;
        machine.lost = true;
        let family = Family::Meta;
        let write = |(key, record)| Write {
            family,
            key,
            value: Some(record),
        };
        machine.disk.write(records.into_iter().map(write).collect());
        machine.disk.sync();
        self.start(node);
    }

    /// Merges the late writes from the outdated stores, once the node has been back in the `voting` state for `MERGED_AFTER`.
    fn merge_aside(&mut self, node: NodeId) {
        if self.machines[&node].aside.is_empty() {
            return;
        }
        let now = self.now_at(node);
        let region = self.region_of(node);
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        let votes = |replica: &Replica| replica.status(now).standing == Standing::Voting;
        if !machine.replica.as_ref().is_some_and(votes) {
            return;
        }
        if *machine.merge_at.get_or_insert(self.now + MERGED_AFTER) > self.now {
            return;
        }
        machine.merge_at = None;
        let aside = std::mem::take(&mut machine.aside);
        for (row, state) in aside.iter().flat_map(|it| late_rows(it, region)) {
            let request = Request::new(
                Command::Merge(row, self.topology.cluster, state),
                Level::Eventual,
                self.now + Duration::from_secs(60),
            );
            let id = self.fresh_op();
            self.feed(node, Event::Request { id, request });
        }
        self.feed(node, Event::LateMerged);
    }

    /// Breaks the connection between two nodes, and notifies both.
    pub(crate) fn disconnect(&mut self, a: NodeId, b: NodeId) {
        if a != b && self.down.insert(pair(a, b)) {
            self.post.cuts.extend([(a, b), (b, a)]);
            self.post.break_inlet(self.now);
            self.tell_ends(a, b, Event::LinkDown);
        }
    }

    /// Notifies both ends of a link, if both have joined.
    fn tell_ends(&mut self, a: NodeId, b: NodeId, event: fn(NodeId) -> Event) {
        if self.machines.contains_key(&a) && self.machines.contains_key(&b) {
            self.feed(a, event(b));
            self.feed(b, event(a));
        }
    }

    /// Ends all network faults: stops dropping messages, and restores all broken connections.
    pub(crate) fn heal(&mut self) {
        self.post.cuts.clear();
        for (a, b) in std::mem::take(&mut self.down) {
            self.tell_ends(a, b, Event::LinkUp);
        }
    }

    /// Syncs a frozen node's disk, and releases the effects that waited for the sync.
    pub(crate) fn sync(&mut self, node: NodeId) {
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        machine.disk.sync();
        machine.synced = machine.replica.as_ref().map_or(0, Replica::store_sequence);
        for effect in std::mem::take(&mut machine.waiting) {
            self.carry_out(node, effect, false);
        }
        self.run_until(self.now);
    }

    pub(super) fn fresh_op(&mut self) -> OpId {
        self.next_op += 1;
        OpId(self.next_op)
    }

    /// Sends a request to a node.
    pub(crate) fn ask(&mut self, node: NodeId, mut request: Request) -> OpId {
        let id = self.fresh_op();
        request.deadline += self.machines[&node].monotonic_lead;
        self.feed(node, Event::Request { id, request });
        self.run_until(self.now);
        id
    }

    /// Feeds one event to a node as a batch of its own, and executes the resulting effects and tasks.
    pub(crate) fn feed(&mut self, node: NodeId, event: Event) {
        let now = self.now_at(node);
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        let Some(replica) = machine.replica.as_mut() else {
            return;
        };
        let mut effects = Vec::new();
        machine.disk.take_used_pending();
        replica.handle(now, event, &machine.disk, &mut effects);
        let used_pending = machine.disk.take_used_pending();
        let mut last_writes = Vec::new();
        replica.handle(now, Event::EndBatch, &machine.disk, &mut last_writes);
        if let (Some(Effect::Persist(batch)), Some(Effect::Persist(writes))) =
            (effects.first_mut(), last_writes.pop())
        {
            batch.extend(writes);
        }
        let mut tasks = Vec::new();
        for effect in effects {
            match effect {
                Effect::Task(task) => tasks.push(task),
                other => self.carry_out(node, other, used_pending),
            }
        }
        self.renew(node);
        for task in tasks {
            let machine = self.machines.get_mut(&node).expect("a node of the cluster");
            match machine.suspended.get_mut(task.name()) {
                Some(due) => *due = Some(task),
                None => self.feed(node, Event::Task(task)),
            }
        }
    }

    /// Changes the batch sizes of a running node until it restarts.
    pub(crate) fn resize(&mut self, node: NodeId, sizes: BatchSizes) {
        self.feed(node, Event::Resize(Box::new(sizes)));
    }

    fn carry_out(&mut self, node: NodeId, effect: Effect, used_pending: bool) {
        let latency = match &effect {
            Effect::Send { to, .. } if *to != node => self.latency(node, *to),
            _ => Duration::ZERO,
        };
        let machine = self.machines.get_mut(&node).expect("a node of the cluster");
        match effect {
            Effect::Persist(writes) => {
                machine.disk.write(writes);
                if !machine.frozen {
                    machine.disk.sync();
                }
            }
            Effect::StoreSequence { sequence, .. } if !machine.frozen => machine.synced = sequence,
            Effect::StoreSequence { .. } => {}
            Effect::Outdated(eviction) => machine.outdated = Some(eviction),
            Effect::Dispensable {
                shard,
                origin,
                upto,
            } if !machine.disk.is_pending() => machine.disk.drop_entries(shard, origin, upto),
            Effect::Recover(attempt) => self.recover(node, attempt),
            Effect::Wake(at) => machine.wake = Some(at.saturating_sub(machine.monotonic_lead)),
            Effect::Note(note) => *self.notes.entry(note).or_default() += 1,
            Effect::Reply { id, result, waits }
                if !machine.disk.is_pending() || !(waits || used_pending) =>
            {
                if let Some(result) = self.processes.answer(self.now, id, result) {
                    self.outcomes.insert(id, (self.now, result));
                }
            }
            Effect::Send { to, envelope }
                if !machine.disk.is_pending()
                    || (self.sends_early && envelope.may_leave_early(machine.synced)) =>
            {
                self.post.send(self.now, latency, Mail { to, envelope });
            }
            waits => machine.waiting.push(waits),
        }
    }

    /// Advances time to `end`, and processes all events until then.
    pub(crate) fn run_until(&mut self, end: Duration) {
        while self.next_happening().is_some_and(|at| at <= end) {
            self.one_happening();
        }
        self.now = end;
    }

    /// Advances time until a request has its outcome, or until `end`.
    pub(crate) fn run_until_answered(&mut self, id: OpId, end: Duration) {
        while !self.outcomes.contains_key(&id) && self.next_happening().is_some_and(|at| at <= end)
        {
            self.one_happening();
        }
    }

    fn next_happening(&self) -> Option<Duration> {
        let wakes = self.machines.values().filter_map(|m| m.wake);
        let wakes = wakes.chain(self.processes.next_wake());
        wakes.chain(self.post.next_arrival()).min()
    }

    fn one_happening(&mut self) {
        let Some(at) = self.next_happening() else {
            return;
        };
        self.now = self.now.max(at);
        if let Some(mail) = self.post.take_arrived(self.now) {
            self.feed(mail.to, Event::Received(mail.envelope));
            self.merge_aside(mail.to);
            return;
        }
        if self.resume_process() {
            return;
        }
        let due = |(_, m): &(&NodeId, &mut Machine)| m.wake.is_some_and(|at| at <= self.now);
        if let Some((node, machine)) = self.machines.iter_mut().find(due) {
            let node = *node;
            machine.wake = None;
            self.feed(node, Event::Tick);
            self.merge_aside(node);
        }
    }
}

/// The rows of an outdated store that contain late writes: writes from `region` that other regions may lack.
fn late_rows((disk, known): &(Disk, Hlc), region: RegionId) -> Vec<(Row, State)> {
    let mut late = Vec::new();
    let read = disk.scan(Family::Data, &[], None, &mut |key, record| {
        if is_index_entry(key) {
            return ControlFlow::Continue(());
        }
        let row = Row::from_bytes(Bytes::copy_from_slice(key)).expect("a row");
        let record = Record::from_record(&record).expect("a record");
        if record.touched.get(region) > *known {
            late.push((row, record.state));
        }
        ControlFlow::Continue(())
    });
    read.expect("the disk is whole");
    late
}

fn pair(a: NodeId, b: NodeId) -> (NodeId, NodeId) {
    (a.min(b), a.max(b))
}
