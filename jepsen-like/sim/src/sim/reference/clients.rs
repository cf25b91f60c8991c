//! Executes operations. Each client has a session, a node, a queue of operations and at most one operation in flight.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::mutants::Rules;
use hansa_consistency::record::RequestId;
use hansa_consistency::request::clear::Deletion;
use hansa_consistency::request::{Applied, Command, Level, Reason, Refusal, Reply, Request};
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::random::Random;

use super::batch::{self, Neighbors};
use super::call::{Call, NO_REQUEST, OPEN_US};
use super::clearing::Clearing;
use super::history::History;
use super::paging::Paging;
use super::retry::Retry;
use super::update::Update;
use crate::sim::options::{Chances, decorate};
use crate::sim::sdk::{Sdk, update_session};
use crate::sim::world::{PATIENCE_US, World};

pub(super) const CLIENTS: usize = 4;

/// The errors for invalid requests. The workload sends only valid requests.
const UNEXPECTED_ERRORS: [Reason; 5] = [
    Reason::WrongType,
    Reason::LevelNotSupported,
    Reason::StrongOnly,
    Reason::Invalid,
    Reason::Overflow,
];

/// The options of all requests. Only writes to registers get a time to live.
const CHANCES: Chances = Chances {
    request_id: 600,
    ack_regions: 80,
    ttl: 0,
    ttl_ms: (1_000, 9_000),
    keeps_ttl: 0,
    staleness: 200,
    deadline: 80,
};
const TTL_PERMILLE: u64 = 300;
/// The share of writes with a request ID whose client acts as if it had missed the reply, in permille.
const MISSED_PERMILLE: u64 = 300;

/// Whether an error shows a fault. A client cannot know that another node's clock was ahead, or that rebalancing has removed a region.
fn is_unexpected(world: &World, refusal: &Refusal) -> bool {
    let is_excused = refusal.reason == Reason::IssuedAhead
        || (world.profile.move_us > 0 && refusal.message.contains("ack_regions"));
    UNEXPECTED_ERRORS.contains(&refusal.reason.for_clients()) && !is_excused
}

#[derive(Debug)]
pub(super) enum Operation {
    Get(usize),
    Write(Update),
    List(Box<Paging>),
    Clear(Box<Clearing>),
}

/// An operation in a client's queue.
pub(super) struct Planned {
    pub(super) operation: Operation,
    pub(super) level: Level,
    /// Whether the client first switches to a random node.
    pub(super) hops: bool,
}

/// An operation in flight.
struct Pending {
    operation: Operation,
    call: Call,
    /// The requests without an answer, by number. A clear's deletions have their plan.
    requests: BTreeMap<u64, (Call, Option<Deletion>)>,
    /// When the client stops waiting for those answers.
    due_us: u64,
    has_failed: bool,
    retry: Retry,
    /// For a batch, the neighbors that its node had when the batch was sent.
    neighbors: Option<Neighbors>,
}

impl Pending {
    fn send(&mut self, world: &mut World, request: Request, deletion: Option<Deletion>) {
        let call = Call {
            request: world.send_request(self.call.node, request),
            invoked_us: world.now_us,
            ..self.call
        };
        self.requests.insert(call.request, (call, deletion));
        self.due_us = world.now_us + PATIENCE_US;
    }
}

struct Client {
    node: Option<NodeId>,
    session: Context,
    sdk: Sdk,
    queue: VecDeque<Planned>,
    pending: Option<Pending>,
}

impl Client {
    fn new(index: usize) -> Client {
        Client {
            node: None,
            session: Context::new(),
            sdk: Sdk::new(index as u64 + 1),
            queue: VecDeque::new(),
            pending: None,
        }
    }

    fn request(
        &mut self,
        world: &World,
        command: Command,
        level: Level,
        mut chances: Chances,
    ) -> Request {
        if world.profile.regions < 3 {
            chances.ack_regions = 0;
        }
        let request = Request {
            context: self.session.clone(),
            ..Request::new(command, level, Duration::ZERO)
        };
        decorate(request, chances, &mut self.sdk, world.now_us)
    }
}

pub(super) struct Clients<'a> {
    pub(super) history: History<'a>,
    clients: Vec<Client>,
    /// The request IDs of each batch write since the last check.
    batches: Vec<Vec<RequestId>>,
    phase: u32,
    rules: Rules,
    random: Random,
}

impl<'a> Clients<'a> {
    pub(super) fn new(history: History<'a>, rules: Rules, seed: u64) -> Clients<'a> {
        Clients {
            history,
            clients: (0..CLIENTS).map(Client::new).collect(),
            batches: Vec::new(),
            phase: 0,
            rules,
            random: Random::new(seed ^ 0xc11e),
        }
    }

    pub(super) fn is_idle(&self, index: usize) -> bool {
        let client = &self.clients[index];
        client.pending.is_none() && client.queue.is_empty()
    }

    pub(super) fn submit(&mut self, index: usize, planned: Planned) {
        self.clients[index].queue.push_back(planned);
    }

    /// Checks that the replicas have learned all request IDs of the batch writes.
    pub(super) fn check_batches(&mut self, world: &World) {
        for ids in self.batches.drain(..) {
            self.history
                .violations
                .extend(batch::find_hidden_put(world, &ids));
        }
    }

    /// Starts the next phase. All clients must be idle, and all replicas must have all writes.
    pub(super) fn end_phase(&mut self, now_us: u64) {
        self.history.close_writes(now_us);
        self.phase += 1;
        // A new session does not wait for other regions, so its first writes are concurrent with theirs.
        for client in &mut self.clients {
            (client.node, client.session) = (None, Context::new());
        }
    }

    /// Runs the world until all submitted operations have ended.
    pub(super) fn finish(&mut self, world: &mut World) {
        while !(0..CLIENTS).all(|it| self.is_idle(it)) {
            let until_us = world.now_us + 20_000;
            self.run_until(world, until_us);
        }
    }

    pub(super) fn run_until(&mut self, world: &mut World, until_us: u64) {
        loop {
            for index in 0..CLIENTS {
                self.time_out_if_due(world, index);
                while self.clients[index].pending.is_none()
                    && let Some(planned) = self.clients[index].queue.pop_front()
                {
                    self.start(world, index, planned);
                }
            }
            if world.now_us >= until_us {
                return;
            }
            let pending = self.clients.iter().filter_map(|it| it.pending.as_ref());
            let next_us = pending.map(|it| it.due_us).fold(until_us, u64::min);
            if let Some((number, result)) = world.next_answer(next_us) {
                self.on_answer(world, number, &result);
            }
        }
    }

    fn time_out_if_due(&mut self, world: &mut World, index: usize) {
        let pending = self.clients[index].pending.iter();
        let due = pending.filter(|it| it.due_us <= world.now_us);
        let numbers: Vec<u64> = due.flat_map(|it| it.requests.keys().copied()).collect();
        for number in numbers {
            let timeout = Refusal::maybe_applied(Reason::DeadlineExceeded, "no answer");
            self.on_answer(world, number, &Err(timeout));
        }
    }

    /// Selects a running node. A client that has no node prefers its home region, so that all regions have writers.
    fn choose_node(
        &mut self,
        world: &World,
        index: usize,
        hops: bool,
    ) -> Option<(NodeId, RegionId)> {
        let nodes = world.nodes.values();
        let running = nodes.filter(|it| it.replica.is_some() && !it.paused);
        let running: Vec<(NodeId, RegionId)> = running.map(|it| (it.id, it.region)).collect();
        let client = &mut self.clients[index];
        let home = RegionId(index as u8 % world.profile.regions);
        let mut preferred = running.clone();
        preferred.retain(|(id, region)| client.node.map_or(*region == home, |it| it == *id));
        let choices = match hops || preferred.is_empty() {
            true => running,
            false => preferred,
        };
        let chosen = self.random.pick(&choices).copied();
        client.node = chosen.map(|it| it.0);
        chosen
    }

    fn start(&mut self, world: &mut World, index: usize, planned: Planned) {
        let Some((node, region)) = self.choose_node(world, index, planned.hops) else {
            return;
        };
        let (client, names) = (&mut self.clients[index], self.history.names);
        client.sdk.connect(world.nodes.get(&node), world.now_us);
        let (mut operation, level) = (planned.operation, planned.level);
        let mut build =
            |command: Command, chances: Chances| client.request(world, command, level, chances);
        let request = match &mut operation {
            Operation::Get(row) => Some(build(Command::Get(names.rows[*row].clone()), CHANCES)),
            Operation::Write(update) => {
                let ttl = match names.all[update.changes[0].0].value_type {
                    // A touch needs a time to live if its keyspace has none.
                    _ if update.is_touch() && self.history.ttl.is_none() => 1000,
                    ValueType::Register | ValueType::Map => TTL_PERMILLE,
                    _ => 0,
                };
                let command = update.command(names);
                let mut request = command.map(|it| build(it, Chances { ttl, ..CHANCES }));
                if let Some(request) = request.as_mut().filter(|_| update.is_batch) {
                    batch::share_entry(request);
                    self.batches.push(batch::request_ids(request));
                }
                update.ttl = request.as_ref().and_then(|it| it.ttl);
                request
            }
            Operation::List(paging) => paging.command().map(|it| build(it, CHANCES)),
            Operation::Clear(clearing) => {
                // A clear ignores the command of its template, and rejects a request ID.
                let chances = Chances {
                    request_id: 0,
                    ..CHANCES
                };
                let template = build(Command::Delete(names.rows[0].clone()), chances);
                clearing.start(template, self.rules, &mut self.history)
            }
        };
        let Some(request) = request else {
            return;
        };
        let is_batch = matches!(&operation, Operation::Write(it) if it.is_batch);
        let writer = world.nodes.get(&node).filter(|_| is_batch);
        let neighbors = writer.and_then(|it| Neighbors::of(it, request.command.shard()));
        let mut pending = Pending {
            operation,
            call: Call {
                request: NO_REQUEST,
                client: index,
                node,
                region,
                level,
                phase: self.phase,
                invoked_us: world.now_us,
                completed_us: OPEN_US,
                is_acknowledged: false,
                timestamp: None,
            },
            requests: BTreeMap::new(),
            due_us: 0,
            has_failed: false,
            retry: Retry::new(&request, node, self.random.chance(MISSED_PERMILLE)),
            neighbors,
        };
        pending.send(world, request, None);
        self.clients[index].pending = Some(pending);
    }

    fn on_answer(&mut self, world: &mut World, number: u64, result: &Result<Reply, Refusal>) {
        let awaited = self.clients.iter_mut().find_map(|client| {
            let sent = client.pending.as_mut()?.requests.remove(&number)?;
            Some((client.pending.take()?, sent))
        });
        let Some((mut pending, (mut call, deletion))) = awaited else {
            return;
        };
        let (client, history) = (&mut self.clients[call.client], &mut self.history);
        let node = world.nodes.get(&call.node);
        client.sdk.note_result(node, world.now_us, result);
        // A node merges the tokens of a clear's requests. The model relies on the first reply to a write, so a retry must keep its token.
        if !pending.retry.is_sent && !matches!(pending.operation, Operation::Clear(_)) {
            update_session(&mut client.session, result);
        } else if let Ok(reply) = result {
            client.session.join(&reply.context);
        }
        if pending.retry.is_sent {
            if let Some(text) = pending.retry.contradiction(result) {
                history.violations.push(format!("{call}: {text}"));
            }
            return self.continue_or_end(world, pending);
        }
        match result {
            Ok(reply) => {
                (call.completed_us, call.is_acknowledged) = (world.now_us, true);
                call.timestamp = (call.level != Level::Strong).then_some(reply.hlc);
                if let Some((neighbors, writer)) = pending.neighbors.as_ref().zip(node)
                    && let Some(text) = neighbors.find_violation(writer)
                {
                    history.violations.push(format!("{call}: {text}"));
                }
            }
            Err(refusal) => {
                pending.has_failed = true;
                if refusal.applied == Applied::No {
                    call.completed_us = world.now_us;
                }
                if is_unexpected(world, refusal) {
                    let text = format!("{call}: {refusal:?} for {:?}", pending.operation);
                    history.violations.push(text);
                }
            }
        }
        let mut deletions = Vec::new();
        match (&mut pending.operation, result, deletion) {
            (Operation::Get(row), Ok(reply), _) => history.read(call, *row, &reply.answer),
            (Operation::Write(update), ..) => update.record(call, result, history),
            (Operation::List(paging), Ok(reply), _) => paging.record(call, &reply.answer, history),
            (Operation::Clear(clearing), _, Some(deletion)) => {
                clearing.record(call, &deletion, result, history);
            }
            (Operation::Clear(clearing), Ok(reply), None) => {
                deletions = clearing.plan(call, reply, history);
            }
            _ => {}
        }
        for deletion in deletions {
            pending.send(world, deletion.request.clone(), Some(deletion));
        }
        if let Some(request) = pending.retry.start(result) {
            pending.send(world, request, None);
        }
        self.continue_or_end(world, pending);
    }

    /// Requests the next page of an operation whose requests have all succeeded, or ends the operation.
    fn continue_or_end(&mut self, world: &mut World, mut pending: Pending) {
        let (client, level) = (&mut self.clients[pending.call.client], pending.call.level);
        let next = match &pending.operation {
            _ if pending.has_failed || !pending.requests.is_empty() => None,
            Operation::List(paging) => paging
                .command()
                .map(|it| client.request(world, it, level, CHANCES)),
            Operation::Clear(clearing) => clearing.next_listing(),
            Operation::Get(_) | Operation::Write(_) => None,
        };
        if let Some(request) = next {
            pending.send(world, request, None);
        }
        if !pending.requests.is_empty() {
            client.pending = Some(pending);
            return;
        }
        if pending.has_failed {
            client.node = None;
        }
        let call = Call {
            completed_us: world.now_us,
            is_acknowledged: !pending.has_failed,
            ..pending.call
        };
        match pending.operation {
            Operation::List(paging) => self.history.listings.push((call, paging.listing)),
            Operation::Clear(clearing) => {
                clearing.finish(call, pending.has_failed, &mut self.history);
            }
            Operation::Get(_) | Operation::Write(_) => {}
        }
    }
}
