//! The focus `queues`: many clients in all regions keep one or two rows busy with every command that a register accepts.
//!
//! The checkers of ordinary histories search for an order, so they allow only a few concurrent operations on a key. These runs take the
//! order from the etags instead, so they can have hundreds. The clients move on to new rows together, which makes all regions compete for a
//! row that has no owner yet. Consecutive seeds cycle through the values of [`Mix`], and every second seed has the ties of `sim/ties.rs`.
//!
//! | Rule | Statement | File |
//! | --- | --- | --- |
//! | Q1 | Strong operations and transactions have a serial order that agrees with real time and with the versions of every row. | `checker.rs` |
//! | Q2 | A version has one value and at most one writer. Two strong writes never share a strong version. | `checker.rs` |
//! | Q3 | Every version comes from a request that was not rejected. No strong request makes two versions. | `checker.rs` |
//! | Q4 | A write replaces a version that meets its condition. A condition fails only on a version that violates it. | `checker.rs`, `replies.rs` |
//! | Q5 | Expiry times follow the time to live, `keeps_ttl` and the strong touches. | `checker.rs` |
//! | Q6 | A strong touch or scan finds no value only if the row can have been absent meanwhile. | `checker.rs` |
//! | Q7 | Unless a disk has lost data, a session never reads a version below one that it has seen. | `replies.rs` |
//! | Q8 | A copy of a transaction gets the recorded outcome. A rejected transaction does not commit. | `replies.rs` |
//! | Q9 | Every row can be read at `strong` in the healed cluster. | This file |
//! | Q10 | Once the intent of a write that commits is chosen, no new strong request finds an older version. | `checker.rs` |
//!
//! `workload.rs` draws the requests. The only command that it omits is the copy of a hub's row, which only an edge site accepts.

mod checker;
mod replies;
mod workload;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::record::RequestId;
use hansa_consistency::replica::Retention;
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::session::Context;
use hansa_consistency::transaction::{Call, Item, Observed, RECORD_TTL_MS, TransactionId};
use hansa_consistency::value::State;
use hansa_jepsen_check::random::Random;

use self::checker::History;
use super::workload::{Operation, Workload};
use super::{CallId, ClientEvent, HostEvent};
use crate::sim::focus::Setup;
use crate::sim::profile::{Faults, Profile, Shape};
use crate::sim::rare::Case;
use crate::sim::sdk::Sdk;
use crate::sim::ties;
use crate::sim::world::{CLIENT_US, LINK_BROKEN_US, PATIENCE_US, Scheduled, World};

/// The shapes that consecutive seeds use. The length is prime, because other choices also depend on the remainder of the seed.
pub(in crate::sim) const SHAPES: [Shape; 7] = [
    Shape::Crashing,
    Shape::Busy,
    Shape::Lossy,
    Shape::Wide,
    Shape::Moving,
    Shape::Busy,
    Shape::Neighbours,
];

/// The time after which the clients move on to new rows, in microseconds.
const ROWS_US: u64 = 2_500_000;
/// In runs with ties, clients start no request for this long before they move on, in microseconds. They then start at the same moment.
const GATHERING_US: u64 = 400_000;
/// The number of calls after which the outcome of a request stays unknown.
const CALLS_MAX: u32 = 3;
/// The deadline of a transaction's call, which is the default of the SDKs, in microseconds.
const CALL_DEADLINE_US: u64 = 5_000_000;
/// The longest pause of a client after a strong result, and after any other result, in microseconds. Errors and weak requests take no time.
const THINK_US: (u64, u64) = (20_000, 300_000);
/// A queue is long if every region has this many open requests for its row.
const LONG_QUEUE: usize = 10;
/// The first session in the clients' request IDs. Other clients have lower numbers.
const FIRST_SESSION: u64 = 100_000;

/// The requests of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mix {
    /// Strong commands on one row. No lock slows them down, so the batches are full.
    Plain,
    /// Strong commands and transactions on two rows.
    Transactions,
    /// Like `Transactions`, with the commands of all levels.
    AllLevels,
}

/// The parameters of a run with queues.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    mix: Mix,
    /// Whether the run has ties, and its clients write only a few different values.
    has_ties: bool,
    /// Whether the run has no faults besides those of messages, and retries every strong write with a short deadline. It then has almost no
    /// unknown outcomes, which could excuse a wrong result.
    is_calm: bool,
}

/// Sets up the run of a seed.
pub(in crate::sim) fn setup(profile: Profile, seed: u64, random: &mut Random) -> Setup {
    let queues = Settings {
        mix: [Mix::Plain, Mix::Transactions, Mix::AllLevels][(seed % 3) as usize],
        has_ties: seed.is_multiple_of(2),
        is_calm: seed % 5 < 2,
    };
    let mut setup = super::setup(profile, random);
    let (profile, caps) = (&mut setup.profile, &mut setup.sizes.batches.caps);
    // The checker needs every version of a row, and strong versions that start at 1.
    (profile.retention.deleted, profile.readers) = (Retention::default().deleted, false);
    profile.fault_every_us = profile.fault_every_us.max(1_500_000);
    profile.stragglers = 20;
    if queues.is_calm {
        (profile.faults, setup.interrupts) = (Faults::default(), false);
    }
    *caps = Default::default();
    let per_region = match queues.mix {
        // A queue that is longer than a batch needs many clients, or small batches.
        Mix::Plain if queues.has_ties && profile.regions <= 3 => caps.group_operations + 12,
        Mix::Plain => {
            caps.group_operations = random.between(2, 4) as usize;
            2 * LONG_QUEUE
        }
        // With fewer clients, more transactions commit, and each version lasts longer.
        Mix::Transactions | Mix::AllLevels => [4, 8][(seed / 6 % 2) as usize],
    };
    let clients = per_region * usize::from(profile.regions);
    if seed % 5 == 4 {
        // A row then evicts some IDs before their copies arrive.
        caps.strong_sessions = clients / 2;
    }
    if profile.move_us == 0 {
        profile.load_us = ROWS_US * if queues.mix == Mix::Plain { 3 } else { 6 };
    }
    if let Some(settings) = &mut setup.transactions {
        (settings.queues, settings.clients) = (Some(queues), clients);
        (settings.is_bank, settings.keyspaces) = (false, 2);
        settings.record_ttl = Duration::from_millis(RECORD_TTL_MS);
        if queues.is_calm {
            settings.faults = Default::default();
        }
    }
    if queues.has_ties {
        ties::add(&mut setup);
    }
    setup.has_copies = true;
    setup
}

#[derive(Debug)]
struct Client {
    sdk: Sdk,
    /// `None` for the half of the clients that have no session.
    context: Option<Context>,
    /// The highest version of each row in the session's replies.
    seen: BTreeMap<Row, Bytes>,
}

#[derive(Clone, Debug)]
enum Body {
    Plain(Row, Box<Request>),
    Transaction(Vec<Item>, RequestId, Context),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Status {
    Open,
    /// The request has its result. A transaction that has committed writes has their ID.
    Done(Option<TransactionId>),
    /// The request has had no effect.
    Rejected,
    Unknown,
}

/// One request of a client, with all of its calls.
#[derive(Debug)]
struct ClientRequest {
    client: usize,
    body: Body,
    first_node: NodeId,
    began_us: u64,
    /// The number of the client's calls. A copy has the next number.
    calls: u32,
    status: Status,
}

/// Whether a node treats a transaction's call as a possible retry. Every fifth request stands for an HTTP or unary gRPC request, whose
/// calls have no attempt number. The other requests stand for those of an SDK, which numbers its calls.
fn may_be_retry(call: CallId) -> bool {
    call.number > 1 || call.request.is_multiple_of(5)
}

/// The clients of a run with queues, and their history.
#[derive(Debug)]
pub(super) struct Queues {
    settings: Settings,
    random: Random,
    /// Two rows for each period of [`ROWS_US`].
    rows: Vec<Row>,
    clients: Vec<Client>,
    sessions: u64,
    /// A request's position is its number.
    requests: Vec<ClientRequest>,
    /// The number of each client's open request.
    open: BTreeMap<usize, usize>,
    /// The plain calls without a reply, by operation number.
    pending: BTreeMap<u64, CallId>,
    /// The newest version of each row in a reply, on which conditions are based.
    latest: BTreeMap<Row, Observed>,
    /// A state of each row that a client has read, and can merge again.
    saved: BTreeMap<Row, State>,
    history: History,
    violations: Vec<String>,
}

impl Queues {
    /// Returns `None` if the run has no queues.
    pub(super) fn new(seed: u64, settings: &super::Settings, world: &World) -> Option<Queues> {
        let queues = settings.queues?;
        let names = Workload::new(seed, settings, world.shards());
        let client = |number: usize| Client {
            sdk: Sdk::new(FIRST_SESSION + number as u64),
            context: (number % 2 == 1).then(Context::new),
            seen: BTreeMap::new(),
        };
        let keys = 0..2 * world.profile.load_us.div_ceil(ROWS_US);
        Some(Queues {
            settings: queues,
            random: Random::new(seed ^ 0x9e0e5),
            rows: keys.map(|it| names.row(it)).collect(),
            clients: (0..settings.clients).map(client).collect(),
            sessions: settings.clients as u64,
            requests: Vec::new(),
            open: BTreeMap::new(),
            pending: BTreeMap::new(),
            latest: BTreeMap::new(),
            saved: BTreeMap::new(),
            history: History::default(),
            violations: Vec::new(),
        })
    }

    pub(super) fn on_event(&mut self, world: &mut World, event: ClientEvent) {
        match event {
            ClientEvent::Act(client) => self.act(world, client),
            ClientEvent::Reply(call, result) => self.transacted(world, call, &result),
            ClientEvent::Timeout(call) if self.awaits(call) => self.retry(world, call.request),
            _ => {}
        }
    }

    /// The transaction that a coordinator evaluates for a request.
    pub(super) fn transaction(&self, number: usize) -> Operation {
        let items = match &self.requests[number].body {
            Body::Transaction(items, ..) => items.clone(),
            Body::Plain(..) => Vec::new(),
        };
        Operation {
            body: None,
            action: None,
            items,
        }
    }

    /// Describes a request that has not ended.
    pub(super) fn unfinished(&self) -> Option<String> {
        let request = &self.requests[*self.open.values().next()?];
        Some(format!("a client still waits for {request:?}"))
    }

    fn act(&mut self, world: &mut World, client: usize) {
        if world.now_us >= world.profile.load_us {
            return;
        }
        let left_us = ROWS_US - world.now_us % ROWS_US;
        if self.settings.has_ties && left_us <= GATHERING_US {
            return world.schedule(left_us, Scheduled::Client(ClientEvent::Act(client)));
        }
        let regions: Vec<&Vec<NodeId>> = world.topology().regions.values().collect();
        // Most clients of a region use its first node, so that the queues at a node are long.
        let nodes = regions[client / 2 % regions.len()];
        let node = nodes[self.random.first_or_any(nodes.len()).unwrap_or(0)];
        let body = self.draw(world, client, node);
        if let Body::Plain(row, _) = &body {
            let is_long = regions
                .iter()
                .all(|nodes| self.queued(row, nodes) >= LONG_QUEUE);
            world.census.counts.add_if(Case::LongQueue, is_long);
        }
        self.start(world, client, node, body);
    }

    /// The number of open requests for a row that began at these nodes.
    fn queued(&self, row: &Row, nodes: &[NodeId]) -> usize {
        let open = self.open.values().map(|it| &self.requests[*it]);
        open.filter(|it| nodes.contains(&it.first_node))
            .filter(|it| matches!(&it.body, Body::Plain(other, _) if other == row))
            .count()
    }

    fn start(&mut self, world: &mut World, client: usize, node: NodeId, body: Body) -> usize {
        let locked = &world.invariants.transactions.locked_versions[self.history.locks.len()..];
        let locks = locked
            .iter()
            .map(|(row, etag)| (row.clone(), etag.clone(), world.now_us));
        self.history.locks.extend(locks);
        let number = self.requests.len();
        self.open.insert(client, number);
        self.requests.push(ClientRequest {
            client,
            body,
            first_node: node,
            began_us: world.now_us,
            calls: 0,
            status: Status::Open,
        });
        self.call(world, number, node);
        number
    }

    fn call(&mut self, world: &mut World, number: usize, node: NodeId) {
        let request = &mut self.requests[number];
        request.calls += 1;
        let id = CallId {
            request: number,
            number: request.calls,
        };
        let longest_us = match request.body {
            Body::Plain(..) => PATIENCE_US,
            Body::Transaction(..) => CALL_DEADLINE_US + LINK_BROKEN_US,
        };
        match &request.body {
            Body::Plain(_, plain) => {
                let mut plain = Request::clone(plain);
                plain.retry_of = (id.number > 1).then_some((request.first_node, plain.level));
                if id.number == CALLS_MAX {
                    plain.deadline = Duration::ZERO;
                }
                self.pending.insert(world.send_request(node, plain), id);
            }
            Body::Transaction(..) => self.send_transaction(world, id, node, CLIENT_US),
        }
        let is_down = world.nodes.get(&node).is_none_or(|it| it.replica.is_none());
        let may_hurry = !self.settings.is_calm && world.now_us < world.profile.load_us;
        // The retry of an impatient client competes with its earlier call.
        let patience_us = match is_down || (may_hurry && self.random.chance(30)) {
            true => CLIENT_US + self.random.below(2 * LINK_BROKEN_US),
            false => longest_us,
        };
        world.schedule(patience_us, Scheduled::Client(ClientEvent::Timeout(id)));
    }

    fn send_transaction(&self, world: &mut World, id: CallId, node: NodeId, delay_us: u64) {
        let Body::Transaction(items, request_id, context) = &self.requests[id.request].body else {
            return;
        };
        let mut call = Call::new(
            items.iter().map(Item::target).collect(),
            Duration::from_micros(CALL_DEADLINE_US),
        );
        (call.request_id, call.may_be_retry) = (Some(*request_id), may_be_retry(id));
        (call.context, call.digests) = (context.clone(), Item::sum_of_digests(items));
        call.needs_etags = id.request.is_multiple_of(2);
        world.schedule_at_host(delay_us, node, HostEvent::Call(id, call));
    }

    /// Whether the client still waits for this call.
    fn awaits(&self, call: CallId) -> bool {
        let request = &self.requests[call.request];
        request.status == Status::Open && request.calls == call.number
    }

    fn any_node(&mut self, world: &World) -> NodeId {
        let nodes: Vec<NodeId> = world.topology().nodes().collect();
        self.random.pick(&nodes).copied().unwrap_or(NodeId(0))
    }

    /// Handles a call whose outcome is unknown.
    fn retry(&mut self, world: &mut World, number: usize) {
        let request = &self.requests[number];
        let is_safe = match &request.body {
            Body::Plain(_, plain) => plain.request_id.is_some() && plain.level == Level::Strong,
            Body::Transaction(..) => true,
        };
        if is_safe && request.calls < CALLS_MAX {
            let node = self.any_node(world);
            self.call(world, number, node);
        } else {
            self.end(world, number, Status::Unknown, false);
        }
    }

    /// Ends a request, and schedules the client's next request. `has_waited` says whether a quorum has answered.
    fn end(&mut self, world: &mut World, number: usize, status: Status, has_waited: bool) {
        let request = &mut self.requests[number];
        request.status = status;
        self.open.remove(&request.client);
        let longest_us = if has_waited { THINK_US.0 } else { THINK_US.1 };
        let think_us = CLIENT_US + self.random.below(longest_us);
        world.schedule(
            think_us,
            Scheduled::Client(ClientEvent::Act(request.client)),
        );
    }

    /// Checks the history of a finished run, and returns the violations.
    pub(super) fn check(mut self, world: &mut World) -> Vec<String> {
        self.add_unacknowledged_writes(world);
        // After rebalancing or a data loss, the simulator can count an intent as chosen that was not.
        if world.profile.move_us > 0 || world.drawn.lost_data {
            self.history.locks.clear();
        }
        for row in &self.rows {
            for change in world.replies.logged_changes(row) {
                self.history.note_logged(change);
            }
        }
        let describe = |number: usize| format!("request {number}: {:?}", self.requests[number]);
        let found = self.history.check(&describe, &mut world.census.counts);
        self.violations.extend(found);
        self.violations
    }
}

/// Reads every row in the healed cluster (Q9). The reads are part of the history, so they also reveal a lost write.
pub(super) fn finish(world: &mut World) {
    let nodes: Vec<NodeId> = world.topology().nodes().collect();
    let rows = with_queues(world, |it, _| it.rows.clone()).unwrap_or_default();
    for (row, node) in rows.into_iter().zip(nodes.into_iter().cycle()) {
        let get = Request::new(Command::Get(row.clone()), Level::Strong, Duration::ZERO);
        let body = Body::Plain(row, Box::new(get));
        let is_read = (0..CALLS_MAX).any(|_| {
            let number = with_queues(world, |it, world| it.start(world, 0, node, body.clone()));
            let status = |world: &mut World| {
                with_queues(world, |it, _| Some(it.requests[number?].status)).flatten()
            };
            while status(world) == Some(Status::Open) {
                world.run_until(world.now_us + THINK_US.0);
            }
            status(world) == Some(Status::Done(None))
        });
        if !is_read {
            let text = format!("Q9: node {} fails in the healed cluster: {body:?}", node.0);
            with_queues(world, |it, _| it.violations.push(text));
        }
    }
}

/// Calls `change` if the run has queues. It must not run the event loop.
pub(super) fn with_queues<T>(
    world: &mut World,
    change: impl FnOnce(&mut Queues, &mut World) -> T,
) -> Option<T> {
    world.with_transactions(|it, world| Some(change(it.queues.as_mut()?, world)))?
}
