//! The work of a node outside its replica: it applies the catalog, checks the indexes, and registers its queue of unchecked rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::configuration::{Change, Configuration, Proposal};
use hansa_consistency::durability::DiskProgress as _;
use hansa_consistency::event::Event;
use hansa_consistency::index::{
    BarrierGoal, BarrierReport, IndexList, awaited_nodes, unchecked_rows,
};
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::request::Reason;

use super::Creation;
use super::catalog::{Catalog, Check, configuration_of, holders};
use super::operations::Kind;
use crate::sim::node::Node;
use crate::sim::transactions::hosts::Host;
use crate::sim::transactions::report::Count;
use crate::sim::transactions::unique::KEYSPACE;
use crate::sim::world::World;

/// The chance per tick that a check gets the report of a reachable holder.
const POLL_PERMILLE: u64 = 500;
/// The most queued rows that a node registers at once.
const QUEUED_ROWS_MAX: usize = 8;
/// How long a node tries to get a proposal decided.
const PROPOSED_FOR: Duration = Duration::from_secs(3);
/// The shortest time between two proposals of a node, in microseconds.
const PROPOSE_EVERY_US: u64 = 400_000;

/// Concurrent registrations, each of which is repeated until it has a result.
#[derive(Debug, Default)]
struct Registrations {
    /// The numbers of the operations.
    open: Vec<usize>,
    /// The number of duplicates in each index that has any.
    duplicates: BTreeMap<u32, u64>,
}

/// One round of the check of an index on one node.
#[derive(Debug, Default)]
pub(super) struct RunningCheck {
    /// The number of the index.
    index: u32,
    round: u32,
    /// The latest report of each holder.
    reports: BTreeMap<NodeId, BarrierReport>,
    /// The reasons for which the barrier has waited.
    waits: BTreeSet<Count>,
    has_barrier_ended: bool,
    /// The operation that reads the next page.
    scan: Option<usize>,
    registrations: Registrations,
}

/// The first rows of a node's queue.
#[derive(Debug)]
pub(super) struct QueuedRows {
    /// The number of the last row in the queue.
    last: u64,
    registrations: Registrations,
    /// The newest catalog at the time when the registrations ended.
    outdated: Option<Catalog>,
}

/// A node's report, if all of its writes are durable.
fn durable_report(node: &Node) -> Option<BarrierReport> {
    let replica = node.replica.as_ref();
    let replica = replica.filter(|_| node.is_idle() && !node.paused)?;
    replica.barrier_report(KEYSPACE)
}

impl Creation {
    pub(super) fn run_node(&mut self, world: &mut World, host: Host) {
        let node = &world.nodes[&host.node];
        let Some(known) = configuration_of(node).cloned() else {
            return;
        };
        if durable_report(node).is_some_and(|it| it.missing_writers.is_empty()) {
            world.barriers.note_all_weak_writes(host.node, &known);
        }
        if self.applied.get(&host) != Some(&known)
            && self.random.chance(self.settings.apply_permille)
        {
            self.apply(world, host, known.clone());
        }
        let Some(applied) = self.applied.get(&host).cloned() else {
            return;
        };
        let catalog = Catalog::of(&applied);
        let is_running = |index: u32, round: u32| {
            catalog.check(index) == Some(Check::running(round))
                && holders(&applied).first() == Some(&host.node)
        };
        self.checks
            .retain(|key, it| key.0 != host || is_running(it.index, it.round));
        for (&index, check) in catalog
            .checks
            .iter()
            .filter(|it| is_running(*it.0, it.1.round))
        {
            let mut running = self.checks.remove(&(host, index)).unwrap_or_default();
            (running.index, running.round) = (index, check.round);
            self.advance_check(world, host, &applied, &mut running);
            let is_complete = running.has_barrier_ended
                && running.scan.is_none()
                && running.registrations.open.is_empty();
            let current = Catalog::of(&known);
            if is_complete && current.check(index) == Some(*check) {
                let ended = Check {
                    duplicates: Some(running.registrations.duplicates.values().sum()),
                    ..*check
                };
                self.propose(world, host, current.set_check(index, ended));
            }
            self.checks.insert((host, index), running);
        }
        self.advance_queue(world, host, &known);
    }

    fn apply(&mut self, world: &mut World, host: Host, known: Arc<Configuration>) {
        let indexes = Catalog::of(&known).indexes(world.shards());
        let list = IndexList {
            version: known.version,
            indexes: indexes.into_iter().map(|it| it.index).collect(),
            secret: (self.random.below(u64::MAX), self.random.below(u64::MAX)),
        };
        self.applied.insert(host, known);
        world.deliver(host.node, Event::Indexes(Arc::new(list)));
    }

    /// Proposes a change of the configuration that a node's replica has, unless the node has just made a proposal.
    pub(super) fn propose(&mut self, world: &mut World, host: Host, change: Change) {
        let next_us = self.next_proposal_us.entry(host.node).or_default();
        if world.now_us < *next_us {
            return;
        }
        *next_us = world.now_us + PROPOSE_EVERY_US;
        let node = &world.nodes[&host.node];
        let proposal = Proposal {
            after: configuration_of(node).map_or(0, |it| it.version),
            change,
            deadline: node.now(world.now_us).monotonic + PROPOSED_FOR,
        };
        world.deliver(host.node, Event::Propose(proposal));
    }

    fn advance_check(
        &mut self,
        world: &mut World,
        host: Host,
        applied: &Configuration,
        check: &mut RunningCheck,
    ) {
        if !check.has_barrier_ended && self.poll_barrier(world, host, applied, check) {
            check.has_barrier_ended = true;
            let (invariants, now_us) = (&world.invariants, world.now_us);
            world.barriers.note_end(check.index, invariants, now_us);
            check.scan = Some(self.start(world, host, Kind::Scan(0, None)));
        }
        if let Some(number) = check.scan {
            check.scan = self.advance_scan(world, host, number, check);
        }
        self.advance_registrations(world, host, &mut check.registrations);
    }

    /// Gets the reports of some holders, and returns whether the barrier has ended.
    fn poll_barrier(
        &mut self,
        world: &mut World,
        host: Host,
        applied: &Configuration,
        check: &mut RunningCheck,
    ) -> bool {
        let (holders, me) = (holders(applied), host.node);
        for &holder in &holders {
            let is_reachable = holder == me
                || (world.network.is_usable(me, holder) && world.network.is_usable(holder, me));
            if !is_reachable || !self.random.chance(POLL_PERMILLE) {
                continue;
            }
            let Some(report) = world.nodes.get(&holder).and_then(durable_report) else {
                continue;
            };
            let waits = [
                (Count::AwaitedWeakWrites, !report.missing_writers.is_empty()),
                (Count::AwaitedSettling, !report.is_settled),
            ];
            for (wait, applies) in waits {
                if applies && report.version >= applied.version && check.waits.insert(wait) {
                    world.barriers.counts.add(wait);
                }
            }
            check.reports.insert(holder, report);
        }
        awaited_nodes(applied, holders, &check.reports, BarrierGoal::AllWrites).is_empty()
    }

    /// Registers the rows of a page that has arrived. Returns the operation that reads the next page, if any.
    fn advance_scan(
        &mut self,
        world: &mut World,
        host: Host,
        number: usize,
        check: &mut RunningCheck,
    ) -> Option<usize> {
        let operation = &self.operations[number];
        let (kind, result) = (operation.kind.clone(), operation.result(world.now_us));
        let shard = match (result, &kind) {
            (None, _) => return Some(number),
            (Some(Ok(())), Kind::Scan(shard, _)) => *shard,
            _ => return Some(self.start(world, host, kind)),
        };
        let (found, next) = (operation.found.clone(), operation.next.clone());
        for (row, value) in found {
            let first = Kind::FirstRegistration(check.index, row, value);
            let first = self.start(world, host, first);
            check.registrations.open.push(first);
        }
        let shard = shard + u16::from(next.is_none());
        (shard < world.shards()).then(|| self.start(world, host, Kind::Scan(shard, next)))
    }

    fn advance_registrations(&mut self, world: &mut World, host: Host, all: &mut Registrations) {
        for number in std::mem::take(&mut all.open) {
            let operation = &self.operations[number];
            let again = match (operation.result(world.now_us), operation.kind.clone()) {
                (None, _) => {
                    all.open.push(number);
                    continue;
                }
                (Some(Ok(())), _) => {
                    world.barriers.counts.add(Count::Registered);
                    continue;
                }
                (Some(Err(Reason::NotUnique)), Kind::Registration(index, _)) => {
                    *all.duplicates.entry(index).or_default() += 1;
                    continue;
                }
                (Some(Err(Reason::ConditionFailed)), Kind::FirstRegistration(index, row, _)) => {
                    Kind::Registration(index, row)
                }
                (Some(Err(_)), kind) => kind,
            };
            all.open.push(self.start(world, host, again));
        }
    }

    fn advance_queue(&mut self, world: &mut World, host: Host, known: &Configuration) {
        let queued = self.queued.remove(&host);
        let Some(mut queued) = queued.or_else(|| self.register_queued_rows(world, host)) else {
            return;
        };
        self.advance_registrations(world, host, &mut queued.registrations);
        let mut is_done = queued.registrations.open.is_empty();
        if is_done && !queued.registrations.duplicates.is_empty() {
            // The node's own catalog can be behind, and a round that it has not learned of may already have passed the row.
            let newest = || world.barriers.catalog.clone();
            let (outdated, current) = (
                queued.outdated.get_or_insert_with(newest),
                Catalog::of(known),
            );
            let unrestarted = queued.registrations.duplicates.keys().find_map(|&index| {
                let (round, last) = (current.check(index)?.round, outdated.check(index)?.round);
                (round <= last).then_some((index, round, last))
            });
            is_done = unrestarted.is_none();
            match unrestarted {
                None => world.barriers.counts.add(Count::DuplicateNoticed),
                Some((index, round, last)) if round == last => {
                    let restart = current.set_check(index, Check::running(round + 1));
                    self.propose(world, host, restart);
                }
                Some(_) => {}
            }
        }
        if is_done {
            let (keyspace, last) = (KEYSPACE, queued.last);
            world.deliver(host.node, Event::RowsChecked { keyspace, last });
        } else {
            self.queued.insert(host, queued);
        }
    }

    /// Starts to register the first rows of a node's queue, unless the queue is empty or damaged.
    fn register_queued_rows(&mut self, world: &mut World, host: Host) -> Option<QueuedRows> {
        let node = &world.nodes[&host.node];
        // The replica may have queued rows for an index that the node has not applied yet.
        if configuration_of(node) != self.applied.get(&host) {
            return None;
        }
        let queued = unchecked_rows(&node.disk, KEYSPACE, QUEUED_ROWS_MAX).ok()?;
        let last = queued.last()?.number;
        let rows: BTreeSet<Row> = queued.into_iter().map(|it| it.row).collect();
        let mut registrations = Registrations::default();
        for row in rows {
            world.barriers.counts.add(Count::QueuedRow);
            for index in self.applied_catalog(host).numbers() {
                let number = self.start(world, host, Kind::Registration(index, row.clone()));
                registrations.open.push(number);
            }
        }
        Some(QueuedRows {
            last,
            registrations,
            outdated: None,
        })
    }
}
