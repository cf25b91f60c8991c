//! The end of a run: waits for all recoveries, commits in every region (T5), and compares the final values with the commits (T2, T3).

use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::layout;
use hansa_consistency::port::Family;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::replica::Standing;
use hansa_consistency::request::Reason;
use hansa_consistency::transaction::{Intent, TRANSACTION_ITEMS_MAX};
use hansa_jepsen_check::transactions::{Access, BankWorkload, Body, History, Outcome, Transaction};

use super::clients::{ClientRequest, Method};
use super::regional::{self, Kind, Status};
use super::report::Count;
use super::setup::collects_early;
use super::unique::Unique;
use super::workload::Operation;
use super::{Ledger, Report, Transactions, creation, queues};
use crate::sim::node::Node;
use crate::sim::stores::{await_cleanup, find_record};
use crate::sim::world::World;

/// The time in which a healed cluster must complete all attempts, in microseconds.
const QUIET_US: u64 = 30_000_000;
/// The interval between two checks for the end of a request or of all attempts, in microseconds.
const POLL_US: u64 = 200_000;
/// The number of request IDs with which a final transaction is tried, if they become too old.
const FINAL_REQUESTS_MAX: u32 = 3;
/// The time after which memos and short-lived records have expired on every clock, in microseconds.
const EXPIRED_US: u64 = 3_000_000;

/// Completes the transactions of a healed cluster, and reads the final values.
pub(in crate::sim) fn finish(world: &mut World) {
    // If too many nodes have lost data, there may be no quorum. The liveness check reports any other node that does not vote.
    let statuses = world.statuses();
    let all_vote = statuses.iter().all(|it| it.standing == Standing::Voting);
    creation::finish(world, all_vote);
    if !all_vote || !await_quiet(world) {
        return;
    }
    match world.transactions.as_ref().map(|it| it.settings) {
        Some(settings) if settings.is_regional => finish_regional(world),
        Some(settings) if settings.creates_index() => check_attempts(world),
        Some(settings) if settings.queues.is_some() => {
            queues::finish(world);
            check_attempts(world);
        }
        _ => finish_global(world),
    }
    // The repair test erases rows, and needs an idle cluster. If a row is erased while it is being collected, its slot stays, and the other
    // replicas keep its tombstone. The last check of the run reports a clean-up that does not end.
    if world.profile.move_us == 0 && collects_early(&world.profile) {
        world.run_until(world.now_us + EXPIRED_US);
        await_cleanup(world);
    }
}

/// Checks the final rows of a regional keyspace, and that each region can still commit.
fn finish_regional(world: &mut World) {
    crate::sim::converge(world, world.now_us + QUIET_US);
    world.with_transactions(|it, world| it.regional.as_mut().map(|it| it.check_final_rows(world)));
    let rows = world
        .transactions
        .as_ref()
        .map_or(0, |it| it.settings.keys as usize);
    for region in Vec::from_iter(world.topology().voting_regions(regional::KEYSPACE)) {
        let last = |world: &World| {
            world
                .transactions
                .as_ref()?
                .regional
                .as_ref()?
                .operations
                .last()
                .cloned()
        };
        // The first request can report a lost session. The deleted rows are only checked, so that their tombstones remain.
        let commits = (0..FINAL_REQUESTS_MAX).any(|_| {
            world.with_transactions(|it, world| {
                it.start_in_region(
                    world,
                    0,
                    region,
                    Kind::Transact(rows / 2),
                    (0..rows).collect(),
                )
            });
            await_quiet(world) && last(world).is_some_and(|it| it.status == Status::Done)
        });
        if !commits {
            let text = format!(
                "R4: a transaction failed in the healed cluster: {:?}",
                last(world)
            );
            world.with_transactions(|it, _| it.violations.push(text));
        }
    }
}

fn finish_global(world: &mut World) {
    let nodes: Vec<NodeId> = world
        .topology()
        .regions
        .values()
        .filter_map(|it| it.last().copied())
        .collect();
    // The final writes could repair a wrong owner row.
    if let Some(audit) = world.with_transactions(|it, _| it.audit()).flatten() {
        demand(world, nodes[0], |_| audit.clone());
    }
    for node in &nodes {
        demand(world, *node, Transactions::final_write);
    }
    for read in world
        .with_transactions(|it, _| it.final_reads())
        .unwrap_or_default()
    {
        if let Some(number) = demand(world, nodes[0], |_| read.clone()) {
            world.with_transactions(|it, world| {
                it.check_final_values(&world.invariants.transactions, number)
            });
        }
    }
    check_attempts(world);
}

/// Checks T2 and T8 once all attempts have ended.
fn check_attempts(world: &mut World) {
    if await_quiet(world) {
        world.with_transactions(|it, world| {
            it.counts.add(Count::Finished);
            it.violations
                .extend(world.invariants.transactions.incomplete());
            // After rebalancing or a data loss, the simulator can count a value as chosen that was not.
            if world.profile.move_us == 0 && !world.drawn.lost_data {
                let ledger = &world.invariants.transactions;
                it.violations.extend(ledger.wrongly_aborted());
                it.violations.extend(ledger.unrecorded());
            }
        });
    }
}

/// Waits until no request, process or intent remains. Returns `false` after a violation.
fn await_quiet(world: &mut World) -> bool {
    let deadline_us = world.now_us + QUIET_US;
    while let Some(activity) = activity(world) {
        if world.now_us >= deadline_us {
            let text = format!(
                "T5: after {} quiet seconds, {activity}",
                QUIET_US / 1_000_000
            );
            world.with_transactions(|it, _| it.violations.push(text));
            return false;
        }
        world.run_until(world.now_us + POLL_US);
    }
    true
}

fn activity(world: &World) -> Option<String> {
    let transactions = world.transactions.as_ref()?;
    let open = transactions
        .requests
        .iter()
        .find(|it| it.complete_ns.is_none());
    let open = open.map(|it| format!("a client still waits for {}", it.note));
    let mut regional = transactions.regional.iter().flat_map(|it| &it.operations);
    let open = open.or_else(|| {
        Some(format!(
            "a client still waits for {:?}",
            regional.find(|it| it.status == Status::Open)?
        ))
    });
    let intent = |node: &Node| stored_intent(world, node, |_, _| true);
    open.or_else(|| transactions.queues.as_ref()?.unfinished())
        .or_else(|| transactions.hosts.unfinished(world))
        .or_else(|| world.nodes.values().find_map(intent))
}

/// Describes a matching intent on a voter's disk. The replicas' own counts would hide an intent that they have overlooked.
pub(super) fn stored_intent(
    world: &World,
    node: &Node,
    matches: impl Fn(&Row, &Intent) -> bool,
) -> Option<String> {
    find_record(&node.disk, Family::Slot, &[], |key, record| {
        let (row, _) = layout::slot_row(key).filter(|it| it.1 == layout::ACCEPTED)?;
        let accepted = Accepted::from_slot_record(record).ok()?;
        // A replica that has become read-only keeps its last votes, which lock nothing.
        let is_voter = || world.topology().voters(row.shard()).contains(node.id);
        let mut intents = accepted.value.intents().iter();
        let intent = intents.find(|it| matches(&row, it) && is_voter())?;
        Some(format!(
            "node {} still has an intent on {row:?}: {intent:?}",
            node.id.0
        ))
    })
}

/// Runs a transaction, and returns its request's number if it commits, fails a condition or finds a duplicate. Any
/// other result is a violation.
fn demand(
    world: &mut World,
    node: NodeId,
    operation: impl Fn(&mut Transactions) -> Operation,
) -> Option<usize> {
    let mut note = String::new();
    for _ in 0..FINAL_REQUESTS_MAX {
        let number = world.with_transactions(|it, world| {
            it.clients[0].node = node;
            let operation = operation(it);
            it.start(world, 0, operation, Method::Transact)
        })?;
        while world.transactions.as_ref()?.requests[number]
            .complete_ns
            .is_none()
        {
            world.run_until(world.now_us + POLL_US);
        }
        let request = &world.transactions.as_ref()?.requests[number];
        if request.is_evaluated {
            return Some(number);
        }
        note.clone_from(&request.note);
        // A collection makes the request IDs from before the retention too old. With a short retention, they include those of live calls.
        // Each call then repeats its attempts, so the last call can also end at its deadline.
        if !(collects_early(&world.profile) && note.contains(Reason::UnknownOutcome.name())) {
            break;
        }
    }
    let text = format!("T5: a transaction failed in the healed cluster: {note}");
    world.transactions.as_mut()?.violations.push(text);
    None
}

/// Ends a run's transactions, and adds their violations. Returns `None` if the run has queues, only regional transactions, or none.
pub(in crate::sim) fn report(
    world: &mut World,
    violations: &mut Vec<(String, String)>,
) -> Option<Report> {
    let (mut transactions, ledger) = (world.transactions.take()?, &world.invariants.transactions);
    if let Some(unique) = &transactions.unique {
        let found = unique.check(ledger, &transactions.requests, &mut transactions.counts);
        violations.extend(
            found
                .into_iter()
                .take(3)
                .map(|it| ("unique".to_owned(), it)),
        );
        transactions.counts.add(Count::UniqueRun);
    }
    if transactions.creation.is_some() {
        let found = world.barriers.all_violations().into_iter().take(3);
        violations.extend(found.map(|it| ("unique_creation".to_owned(), it)));
        transactions.counts.merge(&world.barriers.counts);
        transactions.counts.add(Count::CreationRun);
    }
    transactions.check_options(ledger, world.longest_jump());
    let mut history = History::default();
    for (number, request) in transactions.requests.into_iter().enumerate() {
        if request.outcome == Outcome::Fail && ledger.is_committed(number) {
            transactions.violations.push(format!(
                "T3: a transaction committed although its error said otherwise: {}",
                request.note
            ));
        }
        history
            .transactions
            .extend(request.operation.body.map(|body| Transaction {
                client: request.client as u64,
                invoke_ns: request.invoke_ns,
                complete_ns: request.complete_ns.unwrap_or(world.now_ns()),
                outcome: request.outcome,
                body,
                note: request.note,
            }));
    }
    for _ in transactions
        .workload
        .accounts()
        .filter(|it| world.forgotten.was_collected_since(it, 0))
    {
        transactions.counts.add(Count::AccountCollected);
    }
    let broken = ledger
        .violations
        .iter()
        .take(3)
        .chain(transactions.violations.iter().take(3));
    violations.extend(broken.map(|it| ("transactions".to_owned(), it.clone())));
    violations.extend(
        history
            .check()
            .iter()
            .map(|it| (it.kind.to_owned(), it.render(&history))),
    );
    if let Some(regional) = transactions.regional {
        violations.extend(
            regional
                .check()
                .into_iter()
                .take(3)
                .map(|it| ("regional".to_owned(), it)),
        );
        return None;
    }
    if let Some(queues) = transactions.queues {
        let found = queues.check(world).into_iter().take(3);
        violations.extend(found.map(|it| ("queues".to_owned(), it)));
        return None;
    }
    transactions.counts.add(Count::Run);
    Some(Report {
        history,
        counts: transactions.counts,
    })
}

impl Transactions {
    fn final_write(&mut self) -> Operation {
        if let Some(unique) = &self.unique {
            return unique.swap(&mut self.random);
        }
        let workload = &mut self.workload;
        match self.settings.is_bank {
            true if workload.is_open => workload.transfer(&mut self.random),
            true => workload.opening(),
            false => workload.append(),
        }
    }

    fn audit(&self) -> Option<Operation> {
        self.unique.as_ref().map(Unique::audit)
    }

    fn final_reads(&self) -> Vec<Operation> {
        if let Some(audit) = self.audit() {
            return vec![audit];
        }
        let workload = &self.workload;
        if self.settings.is_bank {
            return workload
                .is_open
                .then(|| workload.snapshot())
                .into_iter()
                .collect();
        }
        let reads: Vec<Access> = workload
            .lists
            .keys()
            .map(|key| Access {
                key,
                append: None,
                read: None,
            })
            .collect();
        reads
            .chunks(TRANSACTION_ITEMS_MAX)
            .map(|it| workload.on_lists(it.to_vec()))
            .collect()
    }

    /// Unlike the checkers of the history, this knows which transactions with an unknown outcome have committed.
    fn check_final_values(&mut self, ledger: &Ledger, read: usize) {
        let is_committed = |(number, _): &(usize, &ClientRequest)| ledger.is_committed(*number);
        let last = &self.requests[read].operation.body;
        let mut expected = vec![BankWorkload::OPENING_BALANCE; self.settings.keys as usize];
        for (_, request) in self.requests.iter().enumerate().filter(is_committed) {
            match (&request.operation.body, last) {
                (Some(Body::Transfer(transfer)), _) => {
                    expected[transfer.from as usize] -= transfer.amount;
                    expected[transfer.to as usize] += transfer.amount;
                }
                (Some(Body::Lists(accesses)), Some(Body::Lists(lists))) => {
                    self.violations.extend(accesses.iter().find_map(|Access { key, append, .. }| {
                        let (element, list) = ((*append)?, lists.iter().find(|it| it.key == *key)?.read.as_ref()?);
                        let text = || format!("T2: list {key} ends as {list:?}, without the committed element {element} ({})", request.note);
                        (!list.contains(&element)).then(text)
                    }));
                }
                _ => {}
            }
        }
        if let Some(Body::Snapshot { balances, .. }) = last
            && *balances != expected
        {
            self.violations.push(format!("T2: the final balances are {balances:?}, but the committed transfers give {expected:?}"));
        }
    }
}
