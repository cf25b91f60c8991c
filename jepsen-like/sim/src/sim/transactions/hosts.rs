//! Runs coordinators and recoveries on the simulated nodes. Such a *process* pauses and dies with its node.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, OpId};
use hansa_consistency::unstable::transaction::{
    Abandoned, AttemptIds, IntentStep, KeptClaims, Next, Observed, Process, TransactionId,
};
use hansa_consistency::unstable::{Command, Event, Reason, Refusal, Reply, Request};

use super::report::Count;
use super::{CallId, ClientEvent, HostEvent, Receiver, Transactions};
use crate::sim::world::{CLIENT_US, Scheduled, World};

/// The processes on all nodes.
#[derive(Debug, Default)]
pub(super) struct Hosts {
    processes: BTreeMap<u64, Hosted>,
    started: u64,
    /// The sources of attempt IDs that no call is using.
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
    Coordinator(CallId),
    Recovery(TransactionId),
}

#[derive(Debug)]
struct Hosted {
    host: Host,
    role: Role,
    process: Process,
    /// The results of the current round so far.
    results: Vec<Option<Result<Reply, Refusal>>>,
}

impl Hosts {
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
        let seed = self.random.below(u64::MAX);
        let (role, process) = match event {
            HostEvent::Step(number, request) => {
                return world.deliver(
                    node,
                    Event::Request {
                        id: OpId(number),
                        request,
                    },
                );
            }
            HostEvent::Resume(process) => return self.resume(world, process),
            HostEvent::Call(id, mut call) => {
                call.deadline += world.nodes[&node].now(world.now_us).monotonic;
                world.monitor_transaction(self.hosts.started + 1, node, &call);
                if id.request.is_multiple_of(3) {
                    call.kept_claims =
                        Some(self.hosts.kept_claims.entry(host).or_default().clone());
                }
                let ids = self
                    .hosts
                    .free_ids
                    .entry(host)
                    .or_default()
                    .pop()
                    .unwrap_or_default();
                let process = match &self.regional {
                    Some(regional) => Process::transact(
                        call,
                        ids,
                        regional.evaluator(id.request),
                        seed,
                        world.rules(),
                    ),
                    None => {
                        let operation = match &self.creation {
                            Some(creation) => creation.transaction(id.request),
                            None => self.requests[id.request].operation.clone(),
                        };
                        let evaluator = move |values: &[Observed]| operation.evaluate(values);
                        Process::transact(call, ids, evaluator, seed, world.rules())
                    }
                };
                (Role::Coordinator(id), process)
            }
            HostEvent::Recover(attempt) => {
                let is_same = |it: &Hosted| {
                    it.host == host && matches!(it.role, Role::Recovery(id) if id == attempt.id)
                };
                if self.hosts.processes.values().any(is_same) {
                    return;
                }
                (
                    Role::Recovery(attempt.id),
                    Process::recover(attempt, seed, world.rules()),
                )
            }
        };
        self.hosts.started += 1;
        let results = Vec::new();
        self.hosts.processes.insert(
            self.hosts.started,
            Hosted {
                host,
                role,
                process,
                results,
            },
        );
        self.resume(world, self.hosts.started);
    }

    fn resume(&mut self, world: &mut World, number: u64) {
        let Some(hosted) = self
            .hosts
            .processes
            .get_mut(&number)
            .filter(|it| it.host.is_running(world))
        else {
            return;
        };
        let (host, role) = (hosted.host, hosted.role);
        let now = world.nodes[&host.node].now(world.now_us).monotonic;
        let results = hosted.results.drain(..).flatten().collect();
        match hosted.process.resume(now, results) {
            Next::Send(requests) => {
                hosted.results = vec![None; requests.len()];
                self.observe_round(world, host.node, role, &requests);
                self.send_round(world, number, host.node, requests);
            }
            Next::Sleep(time) => world.schedule_at_host(
                time.as_micros() as u64,
                host.node,
                HostEvent::Resume(number),
            ),
            Next::Reply(result, ids) => {
                let failed = Result::as_ref(&result).err();
                world.monitor_transaction_reply(number, failed.map(|it| &it.refusal));
                self.hosts.free_ids.entry(host).or_default().push(ids);
                if let Role::Coordinator(call) = role {
                    world.schedule(
                        CLIENT_US,
                        Scheduled::Client(ClientEvent::Reply(call, result)),
                    );
                }
                self.resume(world, number);
            }
            Next::Done => drop(self.hosts.processes.remove(&number)),
        }
    }

    /// Records prepares and decisions, and plans hasty recoveries.
    fn observe_round(&mut self, world: &mut World, host: NodeId, role: Role, requests: &[Request]) {
        let mut is_recovered = None;
        for request in requests {
            match (role, &request.command) {
                (Role::Coordinator(call), Command::Intent(row, IntentStep::Prepare(prepare)))
                    if !prepare.is_recall() =>
                {
                    world
                        .invariants
                        .transactions
                        .sent(call.request, row, prepare);
                    self.observe_unique_prepare(world, call.request, row, prepare);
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
        node: NodeId,
        mut requests: Vec<Request>,
    ) {
        let faults = self.settings.faults;
        if self.strikes(world, faults.abandon) {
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
            world.schedule_at_host(delay_us, node, HostEvent::Step(number, request));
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
