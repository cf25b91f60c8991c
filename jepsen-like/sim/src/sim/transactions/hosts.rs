//! Runs coordinators and recoveries on the simulated nodes. Such a *process* pauses and dies with its node.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, OpId, Row};
use hansa_consistency::replica::inspection;
use hansa_consistency::request::{Command, Reason, Refusal, Reply, Request};
use hansa_consistency::session::Context;
use hansa_consistency::transaction::{
    Abandoned, AttemptIds, Call, Group, IntentStep, KeptClaims, ManualMember, ManualQueue, Next,
    Observed, Process, TransactionId,
};

use super::ledger::Member;
use super::report::Count;
use super::{CallId, ClientEvent, HostEvent, Receiver, Transactions};
use crate::sim::world::{CLIENT_US, Scheduled, World};

/// The processes on all nodes.
#[derive(Debug, Default)]
pub(super) struct Hosts {
    processes: BTreeMap<u64, Hosted>,
    started: u64,
    /// The calls that have no reply yet, with their records and tokens, by their numbers in the queues. Calls and processes share one sequence
    /// of numbers.
    calls: BTreeMap<u64, (CallId, Option<Row>, Context)>,
    queues: BTreeMap<Host, ManualQueue>,
    /// The sources of attempt IDs that no group is using.
    free_ids: BTreeMap<Host, Vec<AttemptIds>>,
    kept_claims: BTreeMap<Host, KeptClaims>,
}

/// A node between one startup and the next crash. The clock distinguishes it from a later node with the same number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Host {
    pub(super) node: NodeId,
    life: u64,
    greeted: Hlc,
}

impl Host {
    pub(super) fn of(world: &World, node: NodeId) -> Option<Host> {
        let running = world.nodes.get(&node).filter(|it| it.replica.is_some())?;
        Some(Host {
            node,
            life: running.life,
            greeted: running.greeted,
        })
    }

    pub(super) fn is_running(self, world: &World) -> bool {
        Host::of(world, self.node) == Some(self)
    }
}

#[derive(Clone, Copy, Debug)]
enum Role {
    Coordinator,
    Recovery(TransactionId),
}

#[derive(Debug)]
struct Hosted {
    host: Host,
    role: Role,
    process: Process,
    /// The members of a coordinator's latest attempt in order.
    members: Vec<Member>,
    /// The results of the current round so far.
    results: Vec<Option<Result<Reply, Refusal>>>,
}

/// The row of a call's record, unless the call is regional. This does not use the core's function.
fn record_of(call: &Call) -> Option<Row> {
    let id = call.request_id.filter(|_| call.region.is_none())?;
    let lowest = call.targets.iter().map(|it| &it.row).min()?;
    let name = [
        &b"\0transaction"[..],
        &id.session.to_be_bytes(),
        &id.seq.to_be_bytes(),
    ];
    Some(Row::internal(lowest.shard(), &name.concat()))
}

impl Hosts {
    fn queue(&mut self, world: &World, host: Host) -> ManualQueue {
        let new = || ManualQueue::new(world.rules());
        self.queues.entry(host).or_insert_with(new).clone()
    }

    /// Describes a process that has not ended.
    pub(super) fn unfinished(&self, world: &World) -> Option<String> {
        let running = self
            .processes
            .values()
            .find(|it| it.host.is_running(world))?;
        Some(format!(
            "node {} still runs {:?}",
            running.host.node.0, running.role
        ))
    }
}

impl Transactions {
    pub(super) fn run_host_event(&mut self, world: &mut World, node: NodeId, event: HostEvent) {
        let Some(host) = Host::of(world, node) else {
            return;
        };
        match event {
            HostEvent::Step(number, request) => {
                let id = OpId(number);
                world.deliver(node, Event::Request { id, request });
            }
            HostEvent::Resume(process) => self.resume(world, process),
            HostEvent::Call(id, call) => self.enqueue(world, host, id, call),
            HostEvent::Recover(attempt) => {
                let is_same = |it: &Hosted| {
                    it.host == host && matches!(it.role, Role::Recovery(id) if id == attempt.id)
                };
                if self.hosts.processes.values().any(is_same) {
                    return;
                }
                let role = Role::Recovery(attempt.id);
                let process = Process::recover(attempt, self.random.below(u64::MAX), world.rules());
                self.spawn(world, host, role, process);
            }
        }
    }

    /// Adds a call to the queue of its node.
    fn enqueue(&mut self, world: &mut World, host: Host, id: CallId, mut call: Call) {
        let node = &world.nodes[&host.node];
        let Some(replica) = &node.replica else { return };
        call.deadline += node.now(world.now_us).monotonic;
        call.describe(inspection::topology(replica));
        call.measure_link(&replica.status(node.now(world.now_us)));
        if id.request.is_multiple_of(3) || call.function.is_some() {
            call.kept_claims = Some(self.hosts.kept_claims.entry(host).or_default().clone());
        }
        self.hosts.started += 1;
        let number = self.hosts.started;
        self.hosts
            .calls
            .insert(number, (id, record_of(&call), call.context.clone()));
        // Without a spare voter, each lost message or step costs a timeout. The calls of a burst then get too few rounds for their turns.
        let is_slowed = self.settings.burst_every_us.is_some() && !world.has_all_nodes(host.node);
        let is_hurried = is_slowed || self.is_hurried(world);
        world.monitor_transaction(number, host.node, &call, is_hurried);
        let queue = self.hosts.queue(world, host);
        let group = match &self.regional {
            Some(regional) => queue.push(number, call, regional.evaluator(id.request)),
            None => {
                let operation = match (&self.creation, &self.queues) {
                    (Some(creation), _) => creation.transaction(id.request),
                    (_, Some(queues)) => queues.transaction(id.request),
                    (None, None) => self.requests[id.request].operation.clone(),
                };
                let evaluator = move |values: &[Observed]| operation.evaluate(values);
                queue.push(number, call, evaluator)
            }
        };
        if let Some(group) = group {
            self.coordinate(world, host, group);
        }
    }

    /// Starts the groups whose rows have become free.
    fn start_waiting_groups(&mut self, world: &mut World, host: Host) {
        for group in self.hosts.queue(world, host).start() {
            self.coordinate(world, host, group);
        }
    }

    fn coordinate(&mut self, world: &mut World, host: Host, group: Group<ManualMember>) {
        let ids = self.hosts.free_ids.entry(host).or_default().pop();
        let (queue, seed) = (self.hosts.queue(world, host), self.random.below(u64::MAX));
        let process = queue.coordinate(group, ids.unwrap_or_default(), seed);
        self.spawn(world, host, Role::Coordinator, process);
    }

    fn spawn(&mut self, world: &mut World, host: Host, role: Role, process: Process) {
        let hosted = Hosted {
            host,
            role,
            process,
            members: Vec::new(),
            results: Vec::new(),
        };
        self.hosts.started += 1;
        self.hosts.processes.insert(self.hosts.started, hosted);
        self.resume(world, self.hosts.started);
    }

    /// Runs a process until it waits or ends.
    fn resume(&mut self, world: &mut World, number: u64) {
        let mut members = Vec::new();
        while let Some(hosted) = self.hosts.processes.get_mut(&number)
            && hosted.host.is_running(world)
        {
            let host = hosted.host;
            let now = world.nodes[&host.node].now(world.now_us).monotonic;
            let results = hosted.results.drain(..).flatten().collect();
            match hosted.process.resume(now, results) {
                Next::Send(requests) => {
                    hosted.results = vec![None; requests.len()];
                    if !members.is_empty() {
                        hosted.members = members;
                    }
                    let (role, members) = (hosted.role, hosted.members.clone());
                    self.observe_round(world, host.node, role, &members, &requests);
                    return self.send_round(world, number, host, requests);
                }
                Next::Sleep(time) => {
                    let event = HostEvent::Resume(number);
                    return world.schedule_at_host(time.as_micros() as u64, host.node, event);
                }
                Next::Attempt(member, id) => {
                    let (CallId { request, .. }, record, token) = self.hosts.calls[&member].clone();
                    members.push(Member {
                        request,
                        id,
                        record,
                        token,
                    });
                }
                Next::Reply(member, result) => {
                    let failed = Result::as_ref(&result).err();
                    world.monitor_transaction_reply(member, failed.map(|it| &it.refusal));
                    let Some((call, ..)) = self.hosts.calls.remove(&member) else {
                        self.violations
                            .push(format!("T3: a call got a second reply: {result:?}"));
                        continue;
                    };
                    world.schedule(
                        CLIENT_US,
                        Scheduled::Client(ClientEvent::Reply(call, result)),
                    );
                }
                Next::Released(ids) => {
                    self.hosts.free_ids.entry(host).or_default().push(ids);
                    self.start_waiting_groups(world, host);
                }
                Next::Done => drop(self.hosts.processes.remove(&number)),
            }
        }
    }

    /// Records prepares and decisions, and plans hasty recoveries.
    fn observe_round(
        &mut self,
        world: &mut World,
        host: NodeId,
        role: Role,
        members: &[Member],
        requests: &[Request],
    ) {
        let mut is_recovered = None;
        for request in requests {
            match (role, &request.command) {
                (Role::Coordinator, Command::Intent(row, IntentStep::Prepare(prepare)))
                    if !prepare.is_recall() =>
                {
                    world.invariants.transactions.sent(members, row, prepare);
                    // Only the first write to a row can depend on the stored value.
                    let first = prepare
                        .versions
                        .first()
                        .map_or(prepare.owner.tag, |it| it.tag);
                    if let Some(member) = members.iter().find(|it| it.id == first.id) {
                        self.observe_unique_prepare(world, member.request, row, prepare);
                    }
                    let chance = self.settings.faults.hasty_recovery;
                    if *is_recovered.get_or_insert_with(|| self.strikes(world, chance))
                        && self.random.chance(1500 / requests.len() as u64)
                    {
                        let attempt = Abandoned {
                            id: prepare.owner.tag.id,
                            record: prepare.owner.record.clone(),
                            rows: vec![row.clone()],
                            timeout: Duration::from_millis(prepare.owner.timeout_ms.into()),
                        };
                        let (delay_us, node) = match self.settings.is_regional {
                            true => (
                                self.delay_us() / 300,
                                self.node_in(world, world.nodes[&host].region)
                                    .unwrap_or(host),
                            ),
                            false => (self.delay_us() / 3, self.any_node(world)),
                        };
                        world.schedule_at_host(delay_us, node, HostEvent::Recover(attempt));
                    }
                }
                (Role::Recovery(_), Command::Intent(_, IntentStep::Decide { commit, .. })) => {
                    self.counts.add(if *commit {
                        Count::RecoveryCommitted
                    } else {
                        Count::RecoveryAborted
                    });
                }
                _ => {}
            }
        }
    }

    fn send_round(
        &mut self,
        world: &mut World,
        process: u64,
        host: Host,
        mut requests: Vec<Request>,
    ) {
        let faults = self.settings.faults;
        let is_abandoned = self.strikes(world, faults.abandon);
        if is_abandoned {
            self.hosts.processes.remove(&process);
            requests.retain(|_| self.random.chance(700));
        }
        for (position, request) in requests.into_iter().enumerate() {
            let mut number = world.next_operation();
            self.pending
                .insert(number, Receiver::Step(process, position));
            let mut stalls = self.strikes(world, faults.stall);
            // A forwarded step ends like this if its connection breaks.
            if !request.command.is_read() && self.strikes(world, faults.unknown_outcome) {
                let error = Refusal::maybe_applied(
                    Reason::DeadlineExceeded,
                    "the simulator dropped the reply",
                );
                world.schedule(
                    self.delay_us() / 10,
                    Scheduled::Answer(number, Box::new(Err(error))),
                );
                if self.random.chance(250) {
                    continue;
                }
                (number, stalls) = (world.next_operation(), self.random.chance(500));
            }
            let delay_us = if stalls { self.delay_us() } else { 0 };
            world.schedule_at_host(delay_us, host.node, HostEvent::Step(number, request));
        }
        if is_abandoned {
            self.start_waiting_groups(world, host);
        }
    }

    pub(super) fn step_answered(
        &mut self,
        world: &mut World,
        process: u64,
        position: usize,
        result: Result<Reply, Refusal>,
    ) {
        let Some(hosted) = self.hosts.processes.get_mut(&process) else {
            return;
        };
        hosted.results[position] = Some(result);
        if hosted.results.iter().all(Option::is_some) {
            world.schedule_at_host(0, hosted.host.node, HostEvent::Resume(process));
        }
    }
}
