//! Runs the coordinators and recoveries of transactions on the cluster's nodes. A *step* is one request that such a process sends to its
//! replica. A test can stall single steps.
//!
//! By default, each call has a queue of its own, so that the calls of one node compete like those of different nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, OpId, Row};
use hansa_consistency::replica::inspection;
use hansa_consistency::request::{Reason, Refusal, Reply, Request};
use hansa_consistency::transaction::{
    Abandoned, AttemptIds, Call, Committed, Failed, Item, KeptClaims, ManualQueue, Next, Observed,
    Process, TransactionId, evaluate,
};

use super::cluster::Cluster;
use super::render;

/// The processes of all nodes.
#[derive(Default)]
pub(crate) struct Processes {
    running: BTreeMap<OpId, Running>,
    /// The process that waits for each step.
    awaited: BTreeMap<OpId, OpId>,
    /// The IDs that each node reuses for its next call.
    ids: BTreeMap<NodeId, AttemptIds>,
    kept_claims: BTreeMap<NodeId, KeptClaims>,
    /// Whether new calls enter the queue of their node, as on a real node.
    pub(crate) uses_queues: bool,
    queues: BTreeMap<NodeId, ManualQueue>,
    /// The items of the calls that have no reply yet.
    items: BTreeMap<OpId, Vec<Item>>,
    /// The replies of the calls that have ended.
    pub(crate) replies: BTreeMap<OpId, Result<Committed, Failed>>,
    /// The number of attempts in which each call has taken part.
    pub(crate) attempts: BTreeMap<OpId, usize>,
    /// The etags that each call has written, or found when a condition failed.
    pub(crate) etags: BTreeMap<OpId, Vec<Bytes>>,
    pub(super) stalls: Vec<StepPattern>,
    pub(super) stalled: Vec<Step>,
    /// The nodes that ignore abandoned intents.
    pub(super) without_recovery: BTreeSet<NodeId>,
    /// The number of recoveries that have started.
    pub(crate) recoveries: usize,
    /// The formatted results of the calls that have ended.
    pub(super) results: BTreeMap<OpId, String>,
}

struct Running {
    node: NodeId,
    process: Process,
    recovers: Option<TransactionId>,
    /// The results of the current steps, in the order of sending.
    results: BTreeMap<OpId, Option<Result<Reply, Refusal>>>,
    wake: Option<Duration>,
}

#[derive(Clone)]
pub(super) struct Step {
    pub(super) node: NodeId,
    pub(super) id: OpId,
    pub(super) request: Request,
}

/// Selects steps by their name, node and row.
#[derive(PartialEq)]
pub(super) struct StepPattern {
    pub(super) name: String,
    pub(super) node: NodeId,
    pub(super) rows: Rows,
}

#[derive(PartialEq)]
pub(super) enum Rows {
    All,
    Records,
    One(Row),
}

impl StepPattern {
    pub(super) fn matches(&self, step: &Step) -> bool {
        let command = &step.request.command;
        let has_row = match &self.rows {
            Rows::All => true,
            Rows::Records => command.row().is_some_and(Row::is_internal),
            Rows::One(row) => command.row() == Some(row),
        };
        has_row && self.node == step.node && self.name == command.name()
    }
}

impl Processes {
    pub(super) fn next_wake(&self) -> Option<Duration> {
        self.running.values().filter_map(|it| it.wake).min()
    }

    /// Passes a result to the process that waits for it. Returns the result if no process does.
    pub(super) fn answer(
        &mut self,
        now: Duration,
        step: OpId,
        result: Result<Reply, Refusal>,
    ) -> Option<Result<Reply, Refusal>> {
        let Some(running) = self
            .awaited
            .remove(&step)
            .and_then(|it| self.running.get_mut(&it))
        else {
            return Some(result);
        };
        running.results.insert(step, Some(result));
        running.wake = running.results.values().all(Option::is_some).then_some(now);
        None
    }

    /// Reports an unknown outcome to the process that waits for a step.
    pub(super) fn time_out(&mut self, now: Duration, step: OpId) {
        let refusal = Refusal::maybe_applied(Reason::UnknownOutcome, "the step timed out");
        self.answer(now, step, Err(refusal));
    }

    pub(super) fn crash(&mut self, node: NodeId) {
        self.running.retain(|_, it| it.node != node);
        self.stalls.retain(|it| it.node != node);
        self.stalled.retain(|it| it.node != node);
        self.ids.remove(&node);
        self.queues.remove(&node);
        self.kept_claims.remove(&node);
    }
}

impl Cluster {
    /// Starts a call. Its outcome has the returned ID.
    pub(crate) fn transact(&mut self, node: NodeId, mut call: Call, items: Vec<Item>) -> OpId {
        let (id, evaluated) = (self.fresh_op(), items.clone());
        let replica = self.machines[&node].replica.as_ref();
        let topology = replica.map_or(&self.topology, inspection::topology);
        call.describe(topology);
        if let Some(replica) = replica {
            call.measure_link(&replica.status(self.now_at(node)));
        }
        let (processes, rules) = (&mut self.processes, self.rules);
        if call.function.is_some() || items.iter().any(Item::is_optimistic) {
            call.kept_claims = Some(processes.kept_claims.entry(node).or_default().clone());
        }
        processes.items.insert(id, items);
        let new_queue = || ManualQueue::new(rules);
        let queue = match processes.uses_queues {
            true => processes
                .queues
                .entry(node)
                .or_insert_with(new_queue)
                .clone(),
            false => new_queue(),
        };
        let logic = move |values: &[Observed]| evaluate(&evaluated, values);
        if let Some(group) = queue.push(id.0, call, logic) {
            let ids = processes.ids.remove(&node).unwrap_or_default();
            self.spawn(id, node, queue.coordinate(group, ids, id.0));
        }
        self.run_until(self.now);
        id
    }

    /// Disconnects the client of a call. The cluster must use queues.
    pub(crate) fn cancel_transaction(&mut self, node: NodeId, call: OpId) {
        self.processes.queues[&node].cancel(call.0);
    }

    /// Starts the groups whose rows have become free.
    fn start_waiting_groups(&mut self, node: NodeId) {
        let Some(queue) = self.processes.queues.get(&node).cloned() else {
            return;
        };
        for group in queue.start() {
            let id = self.fresh_op();
            let ids = self.processes.ids.remove(&node).unwrap_or_default();
            self.spawn(id, node, queue.coordinate(group, ids, id.0));
        }
    }

    /// Starts a recovery, unless the node already runs one for this attempt.
    pub(super) fn recover(&mut self, node: NodeId, attempt: Abandoned) {
        let recovers = Some(attempt.id);
        let is_running = |it: &Running| it.node == node && it.recovers == recovers;
        if !self.processes.without_recovery.contains(&node)
            && !self.processes.running.values().any(is_running)
        {
            let id = self.fresh_op();
            self.processes.recoveries += 1;
            self.spawn(id, node, Process::recover(attempt, id.0, self.rules))
                .recovers = recovers;
        }
    }

    fn spawn(&mut self, id: OpId, node: NodeId, process: Process) -> &mut Running {
        self.processes.running.entry(id).or_insert(Running {
            node,
            process,
            recovers: None,
            results: BTreeMap::new(),
            wake: Some(self.now),
        })
    }

    /// Resumes one process that is due, and returns whether there was one.
    pub(super) fn resume_process(&mut self) -> bool {
        let now = self.now;
        let mut running = self.processes.running.iter();
        let Some((&id, _)) = running.find(|it| it.1.wake.is_some_and(|at| at <= now)) else {
            return false;
        };
        while self.advance_process(id) {}
        true
    }

    /// Carries out the next action of a process, and returns whether the process must continue before any other event.
    fn advance_process(&mut self, id: OpId) -> bool {
        let (now, processes) = (self.now, &mut self.processes);
        let running = processes.running.get_mut(&id).expect("a process");
        let (node, results) = (running.node, std::mem::take(&mut running.results));
        let results = results.into_values().flatten().collect();
        match running.process.resume(now, results) {
            Next::Send(requests) => self.send_steps(id, node, requests),
            Next::Sleep(time) => running.wake = Some(now + time),
            Next::Attempt(call, _) => {
                *processes.attempts.entry(OpId(call)).or_default() += 1;
                return true;
            }
            Next::Reply(call, result) => {
                self.end_call(OpId(call), *result);
                return true;
            }
            Next::Released(ids) => {
                processes.ids.insert(node, ids);
                self.start_waiting_groups(node);
            }
            Next::Done => drop(processes.running.remove(&id)),
        }
        false
    }

    fn end_call(&mut self, id: OpId, result: Result<Committed, Failed>) {
        let processes = &mut self.processes;
        let items = processes.items.remove(&id).expect("one reply to each call");
        let etags = match &result {
            Ok(it) => (0..items.len()).map(|at| it.etag(at)).collect(),
            Err(it) => it
                .items
                .iter()
                .filter_map(|it| Some(it.current.clone()?.etag))
                .collect(),
        };
        processes.etags.insert(id, etags);
        processes
            .results
            .insert(id, render::transaction(&items, &result));
        processes.replies.insert(id, result.clone());
        let result = result.map(|it| it.reply).map_err(|it| it.refusal);
        self.outcomes.insert(id, (self.now, result));
    }

    fn send_steps(&mut self, process: OpId, node: NodeId, requests: Vec<Request>) {
        let ids: Vec<OpId> = requests.iter().map(|_| self.fresh_op()).collect();
        let running = self.processes.running.get_mut(&process).expect("a process");
        (running.wake, running.results) = (None, ids.iter().map(|it| (*it, None)).collect());
        for (id, request) in ids.into_iter().zip(requests) {
            self.processes.awaited.insert(id, process);
            let step = Step { node, id, request };
            match self.processes.stalls.iter().any(|it| it.matches(&step)) {
                true => self.processes.stalled.push(step),
                false => self.send_step(step),
            }
        }
    }

    pub(super) fn send_step(&mut self, Step { node, id, request }: Step) {
        self.feed(node, Event::Request { id, request });
    }
}
