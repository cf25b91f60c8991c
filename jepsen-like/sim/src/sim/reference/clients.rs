//! Executes operations. Each client has a session, a node, a queue of operations and at most one operation in flight.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::{Applied, Level};
use hansa_consistency::session::Context;
use hansa_consistency::unstable::clear::Deletion;
use hansa_consistency::unstable::{Command, Reason, Refusal, Reply, Request};
use hansa_jepsen_check::random::Random;

use super::call::{Call, NO_REQUEST, OPEN_US};
use super::clearing::Clearing;
use super::history::History;
use super::paging::Paging;
use super::update::Update;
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

#[derive(Default)]
struct Client {
    node: Option<NodeId>,
    session: Context,
    queue: VecDeque<Planned>,
    pending: Option<Pending>,
}

impl Client {
    fn request(&self, command: Command, level: Level) -> Request {
        Request {
            context: self.session.clone(),
            ..Request::new(command, level, Duration::ZERO)
        }
    }
}

pub(super) struct Clients<'a> {
    pub(super) history: History<'a>,
    clients: Vec<Client>,
    phase: u32,
    rules: Rules,
    random: Random,
}

impl<'a> Clients<'a> {
    pub(super) fn new(history: History<'a>, rules: Rules, seed: u64) -> Clients<'a> {
        Clients {
            history,
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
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

    /// Starts the next phase. All clients must be idle, and all replicas must have all writes.
    pub(super) fn end_phase(&mut self, now_us: u64) {
        self.history.close_writes(now_us);
        self.phase += 1;
        // A new session does not wait for other regions, so its first writes are concurrent with theirs.
        self.clients.fill_with(Client::default);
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
        let (client, names) = (&self.clients[index], self.history.names);
        let (mut operation, level) = (planned.operation, planned.level);
        let get = |row: usize| client.request(Command::Get(names.rows[row].clone()), level);
        let request = match &mut operation {
            Operation::Get(row) => Some(get(*row)),
            Operation::Write(update) => update.command(names).map(|command| Request {
                ttl: update.ttl,
                ..client.request(command, level)
            }),
            Operation::List(paging) => paging.command().map(|it| client.request(it, level)),
            // A clear ignores the command of its template.
            Operation::Clear(clearing) => clearing.start(get(0), self.rules, &mut self.history),
        };
        let Some(request) = request else {
            return;
        };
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
        match result {
            Ok(reply) => {
                client.session.join(&reply.context);
                (call.completed_us, call.is_acknowledged) = (world.now_us, true);
                call.timestamp = (call.level != Level::Strong).then_some(reply.hlc);
            }
            Err(refusal) => {
                pending.has_failed = true;
                if refusal.applied == Applied::No {
                    call.completed_us = world.now_us;
                }
                if UNEXPECTED_ERRORS.contains(&refusal.reason) {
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
        self.continue_or_end(world, pending);
    }

    /// Requests the next page of an operation whose requests have all succeeded, or ends the operation.
    fn continue_or_end(&mut self, world: &mut World, mut pending: Pending) {
        let (client, level) = (&mut self.clients[pending.call.client], pending.call.level);
        let next = match &pending.operation {
            _ if pending.has_failed || !pending.requests.is_empty() => None,
            Operation::List(paging) => paging.command().map(|it| client.request(it, level)),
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
