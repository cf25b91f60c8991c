//! The simulator's event loop: virtual time, a queue of future events, and the nodes and clients that they affect.
//!
//! [`World`] executes events in time order, so the same seed gives the same run. The files in `world/` extend it:
//!
//! - `scheduled.rs`: the events in the queue.
//! - `steps.rs`: steps a node, syncs its batches and executes its effects.
//! - `answers.rs`: collects the replies to multi-request operations, and checks replies.
//! - `cancelling.rs`: cancels client operations at random.
//! - `caps.rs`: restores the caps on requests before the final reads.
//! - `clocks.rs`: checks the nodes' times.
//! - `custom_clients.rs`: lets a run supply its own clients.
//! - `interruptions.rs`: crashes nodes in the middle of background work.
//! - `reading.rs`: drives the change stream readers.
//! - `configure.rs`: sets up the topology and proposes configurations.
//! - `moves.rs`: changes the topology, which causes rebalancing.
//! - `discard.rs`: limits a loss to some of a node's shards.
//! - `evictions.rs`: evicts a region and handles its return.
//! - `migration.rs`: migrates the stores from stored format 1.
//! - `upgrade.rs`: switches the stored format.
//! - `end.rs`: tests for convergence and records the final state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::effect::Note;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, OpId, RegionId};
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::mutants::{Mutant, Rules};
use hansa_consistency::request::{Applied, Refusal, Reply, Request};
use hansa_consistency::topology::Topology;
use hansa_jepsen_check::history::{History, Record, Status};
use hansa_jepsen_check::nemesis::{Layout, Wire};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::Generator;

use super::clients::{self, Asked, Open, Process};
use super::faults::{self, Faults};
use super::fences::Fences;
use super::forgotten::Forgotten;
use super::indexes::{self, Indexes};
use super::invariants::Invariants;
use super::late_writes::Late;
use super::links::Links;
use super::links::scale::{HEADER_BYTES, Scale, entry_bytes};
use super::loss::Losses;
use super::loss::renewals::Renewals;
use super::network::{Network, Parcel};
use super::node::Node;
use super::options::Coverage;
use super::outages::Outage;
use super::outcomes::Outcomes;
use super::profile::Profile;
use super::progress::Monitor;
use super::random_faults::{Drawn, FIRST_FAULT_US};
use super::rare::Census;
use super::readers::Readers;
use super::rejections::Rejections;
use super::replies::Replies;
use super::sizes::Sizes;
use super::summaries::Summaries;
use super::transactions::{self, BarrierMonitor, Transactions};
use super::wire::Observer;

mod answers;
mod cancelling;
mod caps;
mod clocks;
mod configure;
mod custom_clients;
mod discard;
mod end;
mod evictions;
mod interruptions;
mod migration;
mod moves;
mod reading;
mod scheduled;
mod steps;
mod upgrade;
pub(super) use end::too_many_lost;
pub(crate) use scheduled::Scheduled;
pub(super) use upgrade::Upgrade;

/// The maximum delay of a late duplicate message, in microseconds.
const STRAGGLER_US_MAX: u64 = 3_000_000;
/// Time between a client and a node of its region, microseconds.
pub const CLIENT_US: u64 = 200;
/// How long a client waits, microseconds.
pub const PATIENCE_US: u64 = 3_000_000;
/// How long it takes at most until a peer learns that a node is gone, microseconds.
pub const LINK_BROKEN_US: u64 = 200_000;
/// The delay before a failed connection attempt is repeated, in microseconds.
const LINK_AGAIN_US: u64 = 100_000;
/// Time between two checks of a node's store, and from its startup to the first check, in microseconds.
const STORE_CHECK_US: u64 = 1_000_000;
const FIRST_STORE_CHECK_US: u64 = 300_000;
/// Number of the process that reads final states.
const FINAL_PROCESS: u64 = 1_000_000;

/// The complete state of a simulated run.
pub struct World {
    /// Microseconds of the run.
    pub now_us: u64,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    todos: BTreeMap<u64, Scheduled>,
    next_todo: u64,
    /// The generator for all random choices except faults.
    pub random: Random,
    /// The parameters of this run.
    pub profile: Profile,
    sizes: Sizes,
    /// The nodes, by id.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The network.
    pub network: Network,
    /// `None` if the links have no rate and no flow control.
    pub(super) links: Option<Links>,
    /// The newest topology, and the initial topology from the nodes' files.
    topology: Arc<Topology>,
    files: Arc<Topology>,
    moves: moves::Moves,
    /// `None` if the nodes do not switch their format while they run.
    pub(super) upgrade: Option<Upgrade>,
    rules: Rules,
    generator: Generator,
    processes: Vec<Process>,
    open: BTreeMap<u64, usize>,
    next_op: u64,
    pub(super) drawn: Drawn,
    /// Decides which operations are cancelled; `None` if clients cancel nothing.
    cancellations: Option<Random>,
    /// `None` if nodes do not crash because of their background work.
    interruptions: Option<interruptions::Interruptions>,
    /// The first violation that a check of a store has found, with its property.
    pub(super) store_violation: Option<(&'static str, String)>,
    pub(super) summaries: Summaries,
    /// The fault plan and the state of its execution.
    pub faults: Faults,
    load_until_us: u64,
    /// The recorded operations and faults.
    pub history: History,
    /// The checker of the protocol invariants.
    pub invariants: Invariants,
    pub(super) fences: Fences,
    pub(super) coverage: Coverage,
    pub(super) observer: Observer,
    pub(super) replies: Replies,
    pub(super) progress: Monitor,
    pub(super) rejections: Rejections,
    pub(super) outcomes: Outcomes,
    pub(super) census: Census,
    originals: super::omitted::Originals,
    /// The seed of the choices that clients share; `None` if the run has no ties.
    pub(super) tie_seed: Option<u64>,
    pub(super) barriers: BarrierMonitor,
    readers: Option<Readers>,
    /// `None` if the run has no transactions.
    pub(super) transactions: Option<Box<Transactions>>,
    /// The log entries that the checker of a regional keyspace has not seen yet.
    pub(super) regional_entries: Vec<hansa_consistency::port::Write>,
    /// `None` if the run has no indexes.
    pub(super) indexes: Option<Box<Indexes>>,
    /// The log entries that disks lost.
    pub losses: Losses,
    /// The writes that only outdated stores had.
    pub late: Late,
    pub(super) renewals: Renewals,
    /// The tombstones that were collected.
    pub forgotten: Forgotten,
    /// The tombstones that replicas have retired, which hides them from reads before their removal.
    pub(super) retired: Forgotten,
    clocks: clocks::ClockMonitor,
    /// Rare paths that were taken.
    pub notes: BTreeMap<Note, u64>,
    /// Errors from failed startups and from late rows that could not be merged.
    pub failures: Vec<String>,
    finals: BTreeMap<u64, Record>,
    trace: u64,
    steps: u64,
}

/// Hashes a value's `Debug` output.
fn fingerprint(value: &impl std::fmt::Debug) -> u64 {
    struct Sink(xxhash_rust::xxh3::Xxh3);
    impl std::fmt::Write for Sink {
        fn write_str(&mut self, text: &str) -> std::fmt::Result {
            self.0.update(text.as_bytes());
            Ok(())
        }
    }
    let mut sink = Sink(xxhash_rust::xxh3::Xxh3::new());
    // The sink never fails, and neither do our `Debug` implementations.
    let _ = std::fmt::Write::write_fmt(&mut sink, format_args!("{value:?}"));
    sink.0.digest()
}

/// Hashes only a message's endpoints, kind, clock value and store sequence.
fn brief(envelope: &Envelope, to: NodeId) -> u64 {
    let ends = u64::from(envelope.from.0) << 16 | u64::from(to.0);
    let kind = xxhash_rust::xxh3::xxh3_64(envelope.message.name().as_bytes());
    envelope.hlc.0 ^ envelope.store_sequence.rotate_left(40) ^ ends ^ kind
}

impl World {
    /// Creates a world whose nodes and clients are about to start.
    #[must_use]
    pub fn new(seed: u64, profile: Profile, rules: Rules, sizes: Sizes) -> World {
        World::create(seed, profile, rules, sizes, None, None, &Outage::default())
    }

    pub(super) fn create(
        seed: u64,
        profile: Profile,
        rules: Rules,
        sizes: Sizes,
        transactions: Option<transactions::Settings>,
        indexes: Option<indexes::Settings>,
        outage: &Outage,
    ) -> World {
        let mut random = Random::new(seed);
        let mut topology = configure::topology(&profile, sizes.shards);
        if let Some(settings) = &transactions {
            settings.adapt(&mut topology);
        }
        if let Some(settings) = &indexes {
            settings.adapt(&mut topology);
        }
        outage.add_nodes(&mut topology);
        let topology = Arc::new(topology);
        let layout = Layout {
            regions: profile.regions.into(),
            nodes_per_region: profile.replicas.into(),
        };
        let mut nodes = BTreeMap::new();
        for (region, ids) in &topology.regions {
            for id in ids {
                let skew = random.between(0, 2 * profile.skew_ms) as i64 - profile.skew_ms as i64;
                let incarnation = random.between(1, 1 << 30) as u32;
                let boot = Duration::from_millis(random.between(0, 1_000_000));
                let mut node = Node::new(*id, *region, skew, incarnation, boot);
                node.retention = profile.retention;
                nodes.insert(*id, node);
            }
        }
        let ids: Vec<NodeId> = nodes.keys().copied().collect();
        let processes = (0..profile.processes)
            .map(|id| Process::new(id, ids[id as usize % ids.len()]).with_shards(sizes.shards))
            .collect();
        let mut world = World {
            now_us: 0,
            queue: BinaryHeap::new(),
            todos: BTreeMap::new(),
            next_todo: 0,
            random,
            network: Network::new(profile.weather),
            links: profile.thin_links.then(|| Links::draw(seed)),
            nodes,
            files: topology.clone(),
            observer: Observer::new(topology.clone()),
            moves: moves::Moves::default(),
            upgrade: None,
            topology,
            rules,
            generator: Generator::default()
                .with_counter_deletes(true)
                .with_ranges(true),
            processes,
            open: BTreeMap::new(),
            next_op: 0,
            drawn: Drawn::new(seed),
            cancellations: None,
            interruptions: None,
            store_violation: None,
            summaries: Summaries::default(),
            sizes,
            faults: Faults::none(layout),
            load_until_us: profile.load_us,
            profile,
            history: History::default(),
            invariants: Invariants::default(),
            fences: Fences::default(),
            replies: Replies::default(),
            coverage: Coverage::default(),
            progress: Monitor::default(),
            rejections: Rejections::default(),
            outcomes: Outcomes::default(),
            census: Census::default(),
            originals: Default::default(),
            tie_seed: None,
            barriers: BarrierMonitor::default(),
            readers: None,
            transactions: None,
            regional_entries: Vec::new(),
            indexes: None,
            losses: Losses::default(),
            late: Late::default(),
            renewals: Renewals::default(),
            forgotten: Forgotten::default(),
            retired: Forgotten::default(),
            clocks: clocks::ClockMonitor::default(),
            notes: BTreeMap::new(),
            failures: Vec::new(),
            finals: BTreeMap::new(),
            trace: 0,
            steps: 0,
        };
        world.begin();
        world.begin_reading(seed);
        if let Some(settings) = transactions {
            world.begin_transactions(seed, settings);
        }
        if let Some(settings) = indexes {
            world.begin_indexes(seed, settings);
        }
        world
    }

    fn begin(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in &ids {
            self.schedule(0, Scheduled::Restart(*id));
        }
        for index in 0..self.processes.len() {
            let start = self.random.between(300_000, 900_000);
            self.schedule(start, Scheduled::Act(index));
        }
        if self.profile.compare_us > 0 {
            self.schedule(self.profile.compare_us, Scheduled::Compare);
        }
        if self.profile.configure_us > 0 {
            self.schedule(self.profile.configure_us, Scheduled::Configure);
        }
        if self.profile.configure_us + self.profile.move_us == 0 {
            self.schedule(
                self.format_1_until_us() + configure::BEGUN_AFTER_US,
                Scheduled::Configure,
            );
        }
        if self.profile.move_us > 0 {
            self.schedule(self.profile.move_us, Scheduled::Move);
        }
        if self.migrates_rosters() {
            self.schedule(self.format_1_until_us(), Scheduled::Migrate);
        }
        self.schedule_fault(FIRST_FAULT_US);
    }

    fn compare(&mut self) {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        if let Some(node) = self.random.pick(&ids) {
            self.deliver(*node, Event::Repair { mend: true });
        }
        if self.now_us < self.load_until_us {
            self.schedule(self.profile.compare_us, Scheduled::Compare);
        }
    }

    /// Schedules an event.
    pub(crate) fn schedule(&mut self, delay_us: u64, todo: Scheduled) {
        let number = self.next_todo;
        self.next_todo += 1;
        let at_us = self.time_of_event(delay_us, &todo);
        self.queue.push(Reverse((at_us, number)));
        self.todos.insert(number, todo);
    }

    /// Executes all events up to a time.
    pub fn run_until(&mut self, until_us: u64) {
        while let Some(Reverse((at, number))) = self.queue.peek().copied()
            && at <= until_us
        {
            self.queue.pop();
            self.now_us = at;
            if let Some(todo) = self.todos.remove(&number) {
                self.happen(todo);
            }
            self.interrupt_if_due();
        }
        self.now_us = until_us;
    }

    fn happen(&mut self, todo: Scheduled) {
        let Some(todo) = self.postpone_if_blocked(todo) else {
            return;
        };
        match todo {
            Scheduled::Arrive(node, envelope) => self.deliver(node, Event::Received(*envelope)),
            Scheduled::Frame(channel) => self.receive_frame(channel),
            Scheduled::Release(node, life, batch) => self.release(node, life, *batch),
            Scheduled::Task(node, life, task) => self.run_task(node, life, task),
            Scheduled::Scrub(node) => self.scrub(node),
            Scheduled::Wake(node, life) => {
                let wanted = self.nodes.get(&node).map(|n| (n.life, n.wake_us));
                if wanted == Some((life, Some(self.now_us))) {
                    self.deliver(node, Event::Tick);
                }
            }
            Scheduled::Act(process) => self.act(process),
            Scheduled::GiveUp(number, why) => self.give_up(number, why),
            Scheduled::Ask(node, number, request) => self.ask(node, number, *request),
            Scheduled::Answer(number, result) => self.answered(number, *result),
            Scheduled::Strike(among) => self.strike(among),
            Scheduled::Drawn(action) => self.do_drawn(action),
            Scheduled::ConfirmTime(node) => self.confirm_time(node),
            Scheduled::Restart(node) => self.restart(node),
            Scheduled::Switch(node) => self.switch_format(node),
            Scheduled::Migrate => self.migrate(),
            // A node that is down accepts no connections.
            Scheduled::Link(_, peer, true)
                if self.nodes.get(&peer).is_none_or(|n| n.replica.is_none()) => {}
            Scheduled::Link(node, peer, true) if !self.can_connect(node, peer) => {
                self.schedule(LINK_AGAIN_US, Scheduled::Link(node, peer, true));
            }
            Scheduled::Planned(place) => self.carry_out(place),
            Scheduled::Tick(node, life) => {
                if self.nodes.get(&node).is_some_and(|n| n.life == life) {
                    self.deliver(node, Event::Tick);
                }
            }
            Scheduled::Noticed(from, to) => self.notice(from, to),
            Scheduled::Rot(node, place) => self.rot(node, place),
            Scheduled::Healed => self.note_healed(),
            Scheduled::Client(event) => self.on_client_event(event),
            Scheduled::Host(node, life, event) => self.on_host_event(node, life, *event),
            Scheduled::Indexes(event) => self.on_index_event(event),
            Scheduled::Compare => self.compare(),
            Scheduled::Read => self.read_changes(),
            Scheduled::Configure => self.configure(),
            Scheduled::Move => self.propose_move(),
            Scheduled::MergeLate(node, life) => self.merge_late(node, life),
            Scheduled::Link(node, peer, up) => {
                self.set_connection(node, peer, up);
                let event = match up {
                    true => Event::LinkUp(peer),
                    false => Event::LinkDown(peer),
                };
                self.deliver(node, event);
            }
        }
    }

    fn transmit(&mut self, from: NodeId, to: NodeId, envelope: Envelope) {
        let life = self.nodes.get(&from).map_or(0, |node| node.life);
        let whole = self.originals.restore(&envelope);
        self.observer.sent(self.now_us, life, to, &whole);
        self.census
            .sent(&envelope, self.sizes.batches.caps.group_operations);
        self.probe_promises(&envelope);
        let clock_ms_max = self.clock_ms_max(from);
        self.invariants
            .check_message(&self.topology, &whole, clock_ms_max);
        if let Message::Heartbeat(heartbeat) = &envelope.message
            && self.profile.stays_connected
        {
            // With several replicas, the node's writes from before its replica set's last roster are in one extra log.
            let unanswered = self.nodes.get(&from).map_or(0, |node| node.unanswered)
                + usize::from(self.profile.replicas > 1);
            self.invariants
                .stated(from, &heartbeat.assigned, unanswered);
        }
        self.mix_trace(match self.profile.whole_trace {
            true => fingerprint(&envelope),
            false => brief(&envelope, to),
        });
        if from == to {
            self.schedule(0, Scheduled::Arrive(to, Box::new(envelope)));
            return;
        }
        if self.network.drops_vote_request(&envelope.message)
            || self.disturbs_migration(from, &envelope.message)
        {
            return;
        }
        if self.links.is_some() {
            self.send_on_link(from, to, envelope);
        } else {
            self.propagate(from, to, envelope);
        }
    }

    pub(super) fn region_of(&self, id: NodeId) -> RegionId {
        self.nodes.get(&id).map_or(RegionId(0), |it| it.region)
    }

    /// Applies the network's delay and faults to a message, and returns whether the message arrives.
    pub(super) fn propagate(&mut self, from: NodeId, to: NodeId, envelope: Envelope) -> bool {
        let parcel = Parcel {
            from: (from, self.region_of(from)),
            to: (to, self.region_of(to)),
            bytes: (HEADER_BYTES + entry_bytes(&envelope.message)) as u64,
        };
        let now = self.now_us;
        let mut arrivals = self.network.arrivals(&mut self.random, now, parcel);
        // Other shapes draw no random number here, so that their seeds keep their runs.
        let stragglers = self.profile.stragglers;
        if stragglers > 0 && !arrivals.is_empty() && self.random.chance(stragglers) {
            arrivals.push(self.random.below(STRAGGLER_US_MAX));
        }
        // On a thin link, the message has crossed the wire already, and only a fault delays it further.
        let crossed_us = match self.links {
            Some(_) => self.network.usual_delay_us_max(parcel),
            None => 0,
        };
        for delay in &arrivals {
            let delay = delay.saturating_sub(crossed_us);
            self.schedule(delay, Scheduled::Arrive(to, Box::new(envelope.clone())));
        }
        if self.network.wire(from, to) == Wire::Blackhole {
            self.faults.withhold((from, to), envelope);
        }
        !arrivals.is_empty()
    }

    fn mix_trace(&mut self, what: u64) {
        self.trace = (self.trace ^ what ^ self.now_us)
            .rotate_left(17)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Returns a fingerprint of all messages and replies, with their times.
    #[must_use]
    pub fn trace(&self) -> u64 {
        self.trace
    }

    /// Steps taken by all replicas.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps
    }

    // --- nodes

    /// Every peer, and every client that waits for an answer, learns soon that a node's process is gone.
    pub fn tell_gone(&mut self, id: NodeId) {
        let peers: Vec<NodeId> = self.nodes.keys().copied().filter(|n| *n != id).collect();
        for peer in peers {
            let told = self.random.between(1_000, LINK_BROKEN_US - 1);
            self.schedule(told, Scheduled::Link(peer, id, false));
        }
        for (number, _) in self.asked(id) {
            let told = self.random.between(1_000, LINK_BROKEN_US - 1);
            self.schedule(told, Scheduled::GiveUp(number, "UNREACHABLE"));
        }
    }

    /// Breaks the links between two nodes and soon reconnects them. Both ends are notified.
    pub fn drop_link(&mut self, a: NodeId, b: NodeId) {
        let broken = self.random.between(1_000, LINK_BROKEN_US);
        for (from, to) in [(a, b), (b, a)].into_iter().filter(|_| a != b) {
            let told = self.random.between(0, 1_000);
            self.schedule(told, Scheduled::Link(from, to, false));
            self.schedule(broken, Scheduled::Link(from, to, true));
        }
    }

    fn restart(&mut self, id: NodeId) {
        self.replace_damaged_disk(id);
        let seed = self.random.below(u64::MAX);
        let kept = self.configuration_at_start(id);
        let topology = kept.as_ref().map_or_else(
            || self.topology_of_files(),
            |it| it.opening_topology(id).clone(),
        );
        let (rules, now) = (self.rules, self.now_us);
        let hides = self.profile.hides_pending;
        let Some(node) = self.nodes.get_mut(&id).filter(|n| n.replica.is_none()) else {
            return;
        };
        if node.disk.is_damaged() {
            let lost = node.put_aside();
            self.lose(id, lost);
        }
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        node.disk.hides_pending = hides;
        node.early.is_disk_lying = self.profile.lying_sync;
        node.batches = self.sizes.batches;
        node.check_due_us = now + FIRST_STORE_CHECK_US;
        if let Err(error) = node.start(&topology, rules, now, seed) {
            self.failures
                .push(format!("node {} does not open: {error}", id.0));
            return;
        }
        if node.renewed {
            let life = node.life;
            self.schedule(0, Scheduled::MergeLate(id, life));
        }
        self.deliver(id, Event::Started);
        if let Some(kept) = kept {
            self.deliver(id, Event::Configuration(kept));
        }
        self.start_format(id);
        self.open_indexes(id);
        let peers: Vec<NodeId> = self.nodes.keys().copied().filter(|n| *n != id).collect();
        for peer in peers {
            // Reconnect only after the peer has learned of the crash, so that the link goes down before it comes up.
            self.schedule(50_000, Scheduled::Link(id, peer, true));
            self.schedule(LINK_BROKEN_US, Scheduled::Link(peer, id, true));
        }
    }

    /// Heals all faults and restarts all nodes that are down.
    pub fn heal(&mut self) {
        self.network.calm();
        // The final checks send bursts of requests, and allow no time for queues.
        if let Some(links) = &mut self.links {
            links.scale = Scale::of_bulk(1);
        }
        self.end_faults();
        self.end_clocks_astray();
        let down: Vec<NodeId> = self
            .nodes
            .values()
            .filter(|n| n.replica.is_none())
            .map(|n| n.id)
            .collect();
        for id in down {
            self.schedule(0, Scheduled::Restart(id));
        }
    }

    // --- clients

    /// Nanoseconds of the run.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        self.now_us * 1000
    }

    fn act(&mut self, index: usize) {
        if self.now_us >= self.load_until_us || self.processes[index].open.is_some() {
            return;
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let hop = self.profile.recipe.hop.unwrap_or(self.profile.hop);
        let hops = self.random.chance(hop);
        let next = self.random.pick(&ids).copied().filter(|_| hops);
        self.processes[index].route(&self.nodes, next, self.now_us);
        let now_ns = self.now_ns();
        let Profile { mix, recipe, .. } = self.profile;
        let mut shared = self.shared_random(index);
        let (random, generator) = (&mut self.random, &mut self.generator);
        let process = &mut self.processes[index];
        let intend =
            |random: &mut Random| generator.next(shared.as_mut().unwrap_or(random), &recipe, mix);
        let made = clients::next(random, process, intend, now_ns);
        let Some((mut record, mut asked)) = made else {
            return;
        };
        self.next_op += 1;
        let number = self.next_op;
        let node = process.node;
        record.node = Some(format!("n{}", node.0));
        let region = self.nodes.get(&node).map(|n| n.region.0);
        record.region = region.map(|region| format!("r{region}"));
        let requests = match &mut asked {
            Asked::One(request) => vec![(number, (**request).clone())],
            Asked::Several(several) => several.first_requests(|| {
                self.next_op += 1;
                self.next_op
            }),
        };
        process.open = Some(Open {
            number,
            record,
            asked,
        });
        self.open.insert(number, index);
        for (part, request) in requests {
            self.open.insert(part, index);
            self.schedule(CLIENT_US, Scheduled::Ask(node, part, Box::new(request)));
        }
        self.schedule(PATIENCE_US, Scheduled::GiveUp(number, "TIMEOUT"));
        self.plan_cancellation(number);
    }

    /// Delivers a client's request. Its deadline is relative, and zero selects the usual deadline.
    fn ask(&mut self, id: NodeId, number: u64, mut request: Request) {
        let Some(node) = self.nodes.get(&id) else {
            return;
        };
        if node.stranded {
            let refused = faults::disk_failure(Applied::No);
            self.schedule(CLIENT_US, Scheduled::Answer(number, Box::new(Err(refused))));
            return;
        }
        if request.deadline.is_zero() {
            request.deadline = Duration::from_millis(2_500);
        }
        request.deadline += node.now(self.now_us).monotonic;
        self.deliver(
            id,
            Event::Request {
                id: OpId(number),
                request,
            },
        );
    }

    fn answered(&mut self, number: u64, result: Result<Reply, Refusal>) {
        self.note_reply(number, &result);
        self.late_answered(number, &result);
        self.final_write_answered(number, &result);
        self.transaction_request_answered(number, &result);
        self.index_request_answered(number, &result);
        if let Some(record) = self.finals.remove(&number) {
            self.finish_final(record, &result);
            return;
        }
        let Some(index) = self.open.get(&number).copied() else {
            return;
        };
        let Some(result) = self.combine_replies(index, number, result) else {
            return;
        };
        let now_ns = self.now_ns();
        let Some(mut open) = self.close(index) else {
            return;
        };
        let process = &mut self.processes[index];
        if let Err(refusal) = &result {
            process.note_refusal(&self.nodes, self.now_us, &open, refusal);
        }
        clients::complete(process, &mut open, &result);
        open.record.complete_ns = Some(now_ns);
        let region = self.nodes.get(&process.node).map(|node| node.region);
        clients::served(&mut open.record, process.node, region, result.as_ref().ok());
        self.watch(&open, &result);
        self.show_readers(&open, &result);
        if let Ok(reply) = result {
            let line = self.history.records.len();
            self.losses.told(line, reply.context.clone());
        }
        self.record(index, open.record);
    }

    fn give_up(&mut self, number: u64, why: &str) {
        let now_ns = self.now_ns();
        let Some(index) = self.open.get(&number).copied() else {
            return;
        };
        self.cancel_requests(index);
        let Some(mut open) = self.close(index) else {
            return;
        };
        open.record.complete_ns = Some(now_ns);
        open.record.error = Some(why.into());
        open.record.status = match open.record.op.is_write() {
            true => Status::Info,
            false => Status::Fail,
        };
        self.record(index, open.record);
    }

    fn record(&mut self, index: usize, record: Record) {
        self.generator.seen(&record);
        if record.status == Status::Info && record.request_id.is_some() {
            self.processes[index].retry = Some(record.clone());
            self.fences.note_unknown_outcome(&record);
        }
        self.history.records.push(record);
        let think = self
            .random
            .between(self.profile.think_us / 4, self.profile.think_us);
        self.schedule(think, Scheduled::Act(index));
    }

    /// Returns the number of each operation in flight at this node, and whether it is a write.
    #[must_use]
    pub fn asked(&self, id: NodeId) -> Vec<(u64, bool)> {
        let asks = self.processes.iter().filter(|process| process.node == id);
        let open = asks.filter_map(|process| process.open.as_ref());
        open.map(|open| (open.number, open.record.op.is_write()))
            .collect()
    }

    /// The number of shards and the batch sizes.
    #[must_use]
    pub fn sizes(&self) -> &Sizes {
        &self.sizes
    }

    /// Divides the bytes of pushes, pulls and copied pages. Call it before the run starts.
    pub(super) fn divide_page_sizes(&mut self, divisor: usize) {
        self.sizes.batches.pull_bytes /= divisor;
        self.sizes.batches.push_bytes /= divisor;
        for node in self.nodes.values_mut() {
            node.retention.page_bytes /= divisor;
        }
    }

    /// Applies [`omit_small_values`](super::caps::omit_small_values), unless an unrelated mutant is on. Call it before the run starts.
    pub(super) fn omit_small_values(&mut self, seed: u64, rewrites_rows: bool) {
        let related = [Mutant::OmittedValueUnchecked, Mutant::RowChangeLosesVote];
        if self.rules == Rules::default() || related.iter().any(|it| self.rules.broken(*it)) {
            let referenced = self.sizes.batches.caps.least_referenced_bytes;
            super::caps::omit_small_values(&mut self.sizes.batches, seed, self.links.is_some());
            // Rewriting rows on all replicas at once would also destroy every vote that refers to them.
            if rewrites_rows {
                self.sizes.batches.caps.least_referenced_bytes = referenced;
            }
        }
    }

    /// The number of shards of each keyspace that clients write to.
    #[must_use]
    pub fn shards(&self) -> u16 {
        self.sizes.shards
    }

    pub(super) fn rules(&self) -> Rules {
        self.rules
    }

    /// Returns the newest topology.
    #[must_use]
    pub fn topology(&self) -> &Topology {
        &self.topology
    }
}
