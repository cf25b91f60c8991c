//! Runs with secondary indexes and strong scans (`--focus indexes`).
//!
//! The run has all faults and checks of its shape. Its own clients write JSON values to a register keyspace and a map keyspace, and list
//! them in small pages, while indexes are created and dropped. Violations have the property `indexes`.
//!
//! | Invariant | Statement | File |
//! | --- | --- | --- |
//! | I1 | After every step, each row before the backfill position has its entry. | `entries.rs` |
//! | I2 | After every step, each entry belongs to a row and an index, unless a sweep has yet to pass it. | `entries.rs` |
//! | I3 | A page is sorted, stays within its range and limit, and has only written values that match. Its token advances. | `query.rs` |
//! | I4 | No read of a session shows a row in an older state than the session has written or seen. | `checker.rs` |
//! | I5 | No strong read or clear shows a row in an older state than an earlier strong operation. | `checker.rs` |
//! | I6 | A bounded read reflects the writes that are older than its bound. | `checker.rs` |
//! | I7 | After healing, all backfills and sweeps end, and every query equals a filtered scan in every region. | `end.rs` |
//! | I8 | The stored removal context covers each write that hides a value from an index. | `removals.rs` |
//! | I9 | The token of a page covers the write or the expiry that has replaced each value that the page omits. | `omissions.rs` |
//!
//! # Reading order
//!
//! 1. `setup.rs`: the parameters of a run.
//! 2. `oracle.rs`: the definitions and values, and the entries that they must produce.
//! 3. `catalog.rs`: creates and drops indexes. `damage.rs`: damages rows and entries.
//! 4. `clients.rs`: the workload. `history.rs`: its record.
//! 5. The files in the table, and `report.rs`, which counts the events that the runs must reach.

mod catalog;
mod checker;
mod clients;
mod damage;
mod end;
mod entries;
mod history;
mod omissions;
mod oracle;
mod query;
mod removals;
mod report;
mod setup;

use std::collections::BTreeMap;

use hansa_consistency::configuration::{Change, Proposal};
use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_consistency::request::{Refusal, Reply};
use hansa_consistency::task::BackgroundTask;
use hansa_jepsen_check::random::Random;

use self::catalog::Catalog;
use self::clients::{Client, Pending};
pub(super) use self::end::{finish, report};
use self::entries::EntryChecks;
use self::history::History;
use self::omissions::StoredValues;
use self::oracle::Oracle;
use self::removals::RemovalChecks;
pub use self::report::{Count, Counts};
pub(super) use self::setup::{SHAPES, Settings, setup};
use super::node::Node;
use super::world::{Scheduled, World};

/// The shortest and the longest time between two turns of the catalog, the damage and the scrub, in microseconds.
const TICK_US: (u64, u64) = (50_000, 400_000);

/// The indexes, clients and checks of a run.
#[derive(Debug)]
pub(super) struct Indexes {
    settings: Settings,
    random: Random,
    oracle: Oracle,
    catalog: Catalog,
    clients: Vec<Client>,
    /// The requests without a reply, by operation number.
    pending: BTreeMap<u64, Pending>,
    history: History,
    entry_checks: EntryChecks,
    removal_checks: RemovalChecks,
    stored_values: StoredValues,
    counts: Counts,
    violations: Vec<String>,
}

/// A scheduled event of a run with indexes.
#[derive(Debug)]
pub(crate) enum IndexEvent {
    /// The client with this number starts its next operation.
    Act(usize),
    /// A client stops waiting for the request with this number.
    Timeout(u64),
    /// The catalog, the damage and the scrub take a turn.
    Tick,
}

impl World {
    /// Adds the indexes and their clients. Call this before the run starts.
    pub(super) fn begin_indexes(&mut self, seed: u64, settings: Settings) {
        let mut random = Random::new(seed ^ 0x1de8);
        for client in 0..settings.clients {
            let start_us = random.between(300_000, 900_000);
            self.schedule(start_us, Scheduled::Indexes(IndexEvent::Act(client)));
        }
        self.schedule(TICK_US.1, Scheduled::Indexes(IndexEvent::Tick));
        self.plan_disk_fault(settings.disk_fault, &mut random);
        self.indexes = Some(Box::new(Indexes {
            oracle: Oracle::new(self.shards()),
            catalog: Catalog::new(&mut random),
            clients: (0..settings.clients).map(Client::new).collect(),
            pending: BTreeMap::new(),
            history: History::default(),
            entry_checks: EntryChecks::default(),
            removal_checks: RemovalChecks::new(&self.profile),
            stored_values: StoredValues::default(),
            counts: Counts::default(),
            violations: Vec::new(),
            settings,
            random,
        }));
    }

    /// Calls `change` if the run has indexes. It must not step a replica, because the checks would miss that step.
    fn with_indexes<T>(&mut self, change: impl FnOnce(&mut Indexes, &mut World) -> T) -> Option<T> {
        let mut indexes = self.indexes.take()?;
        let result = change(&mut indexes, self);
        self.indexes = Some(indexes);
        Some(result)
    }

    pub(super) fn on_index_event(&mut self, event: IndexEvent) {
        match event {
            IndexEvent::Act(client) => {
                self.with_indexes(|it, world| it.act(world, client));
            }
            IndexEvent::Timeout(number) => {
                self.with_indexes(|it, world| it.complete(world, number, None));
            }
            IndexEvent::Tick => {
                for (node, event) in self.with_indexes(Indexes::tick).unwrap_or_default() {
                    self.deliver(node, event);
                }
            }
        }
    }

    /// Handles a replica's reply if this module has sent the request.
    pub(super) fn index_request_answered(&mut self, number: u64, result: &Result<Reply, Refusal>) {
        self.with_indexes(|it, world| it.complete(world, number, Some(result)));
    }

    /// Sends the list of indexes to a replica that was just opened.
    pub(super) fn open_indexes(&mut self, node: NodeId) {
        let event = self.with_indexes(|it, _| it.catalog.at_startup(node, &mut it.random));
        if let Some(event) = event {
            self.deliver(node, event);
        }
    }
}

impl Indexes {
    /// Returns the events that nodes get in this turn.
    fn tick(&mut self, world: &mut World) -> Vec<(NodeId, Event)> {
        let pause_us = self.random.between(TICK_US.0, TICK_US.1);
        world.schedule(pause_us, Scheduled::Indexes(IndexEvent::Tick));
        let change_permille = self.settings.change_permille;
        if world.now_us < world.profile.load_us && self.random.chance(change_permille) {
            self.catalog.change(&mut self.random);
        }
        let mut events = self.catalog.spread(world, &mut self.random);
        events.extend(self.damage_and_scrub(world));
        events
    }

    /// Notes an event that a node is about to handle.
    pub(super) fn before_step(&mut self, event: &Event, now_us: u64) {
        self.removal_checks.before_step(event);
        let abandons_writes = match event {
            Event::Evict(_) => true,
            Event::Propose(Proposal {
                change: Change::Topology { given_up, .. },
                ..
            }) => !given_up.is_empty(),
            _ => false,
        };
        if abandons_writes {
            self.history.abandoned_us.get_or_insert(now_us);
        }
    }

    /// Records and checks the writes of a node's last step.
    pub(super) fn after_step(&mut self, node: &Node, now_us: u64) {
        self.history.note_step(node, now_us);
        self.stored_values.note_step(node, now_us);
        self.entry_checks.check_step(&self.oracle, node, now_us);
        self.removal_checks
            .check_step(&self.oracle, &self.history, node, now_us);
    }

    /// Notes that a node's disk may have lost synced data.
    pub(super) fn note_loss(&mut self, now_us: u64) {
        self.history.losses_us.push(now_us);
    }

    /// The additional delay of a background task. Without it, queries and crashes would rarely meet a backfill of so few rows.
    pub(super) fn task_delay_us(&mut self, task: &BackgroundTask) -> u64 {
        match task.name() {
            "index_task" => self.random.below(self.settings.pass_delay_us),
            _ => 0,
        }
    }
}
