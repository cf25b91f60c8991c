//! Creates and drops unique indexes during the run (`--focus unique-creation`), while eventual writes and strong writes are in flight.
//!
//! The keyspace starts with mixed writes. An operator makes it `strong_only`, and adds an index to a catalog in the configuration. The
//! nodes apply that catalog, wait for the *barrier* (`consistency/src/index/barrier.rs`), and check the rows, as real nodes do. In half of
//! the runs, the operator then creates and drops further indexes, without waiting for their checks. Violations have the property `unique_creation`.
//!
//! | Invariant | Statement | File |
//! | --- | --- | --- |
//! | B1 | After a holder has reported that it lacks no weak write, it stores no further weak write. | `monitor.rs` |
//! | B2 | An acceptor reports that it is settled only if its votes from before the barrier are chosen or replaced. | `monitor.rs` |
//! | B3 | After a barrier has ended, no plain strong write is chosen for the first time, until all indexes are dropped. | `monitor.rs` |
//! | B4 | A write has no effect if it failed as not applied, or was planned with other indexes than its replica knew. | `monitor.rs` |
//! | B5 | After a check has ended without duplicates, no transaction reads a value in two rows, until that index is dropped. | `monitor.rs` |
//! | B6 | While its node knows of duplicates, a write does not take a value that another row keeps. | `monitor.rs` |
//! | B7 | After healing, all checks end and all queues become empty. Each index reports duplicates, or no replica has any. | `end.rs` |
//! | B8 | The final rows include every acknowledged strong write. | `end.rs` |
//!
//! B1, B5 and B6 excuse the weak writes that can *bypass* a barrier, and B7 requires that their duplicates are noticed:
//!
//! - The writer had known that the keyspace is `strong_only`, and has forgotten it in a data loss.
//! - The writer was evicted or force-removed while another holder lacked the write, or the write was merged as a late write.
//!
//! # Reading order
//!
//! 1. This file: the parameters, and the *tick* in which all actors take their turns.
//! 2. `catalog.rs`: the indexes and their states in the configuration.
//! 3. `operations.rs`: planning and sending requests.
//! 4. `workload.rs`: the clients, and the faults that are aimed at the barrier.
//! 5. `operator.rs`: creating and dropping indexes, and removing duplicates.
//! 6. `nodes.rs`: the work of each node.
//! 7. The files in the table.

mod catalog;
mod end;
mod monitor;
mod nodes;
mod operations;
mod operator;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;

use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::{NodeId, Row};
use hansa_jepsen_check::random::Random;

pub(in crate::sim) use self::catalog::listed_indexes;
pub(super) use self::end::finish;
pub(in crate::sim) use self::monitor::BarrierMonitor;
use self::nodes::{QueuedRows, RunningCheck};
use self::operations::Operation;
use self::operator::Operator;
use self::workload::AimedFaults;
use super::ClientEvent;
use super::hosts::Host;
use super::unique::KEYSPACE;
use crate::sim::profile::Profile;
use crate::sim::world::{Scheduled, World};

/// The time of the first tick, and the range of the time between two ticks, in microseconds.
const FIRST_TICK_US: u64 = 400_000;
const TICK_US: (u64, u64) = (20_000, 120_000);

/// The time by which the load is longer for each further change of the catalog, in microseconds.
pub(super) const CHANGE_US: u64 = 2_000_000;

/// The parameters of the creation. Times are in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// The time at which one node is busy with writes, and its region may be cut off.
    cut_us: u64,
    /// The duration of that partition, if the run has it.
    partition_us: Option<u64>,
    /// The times from which the operator proposes `strong_only` and the index.
    strong_only_us: u64,
    index_us: u64,
    /// The number of creations and drops after the first creation. One more creation follows if they leave no index.
    pub(super) further_changes: u32,
    /// The chance that a client writes in a tick.
    write_permille: u64,
    /// The share of writes without the index that use a common value.
    collision_permille: u64,
    /// The chance that a node applies its replica's configuration in a tick.
    apply_permille: u64,
    /// Whether an isolated node starts with an empty disk once the index is ready.
    wipes: bool,
}

impl Settings {
    pub(super) fn draw(profile: &Profile, random: &mut Random) -> Settings {
        // A node that starts with a wrong clock must reach its peers, and runs with absences cut their own links.
        let may_cut = profile.faults.astray == 0 && !profile.absences && profile.regions > 2;
        let cut_us = match profile.absences {
            true => random.between(3_000_000, 14_000_000),
            false => random.between(1_500_000, 2_500_000),
        };
        let strong_only_us = cut_us + random.below(800_000);
        let partition_us = random.between(1_200_000, 3_000_000);
        Settings {
            cut_us,
            partition_us: (may_cut && random.chance(750)).then_some(partition_us),
            strong_only_us,
            index_us: strong_only_us + random.below(700_000),
            write_permille: if profile.absences { 150 } else { 250 },
            collision_permille: random.pick(&[50, 200, 500]).copied().unwrap_or(0),
            apply_permille: random.between(100, 700),
            // In other runs, the node gets the configuration at startup or from its region.
            wipes: may_cut && profile.move_us == 0 && profile.replicas == 1 && random.chance(400),
            further_changes: random.pick(&[0, 0, 0, 2, 3, 4]).copied().unwrap_or(0),
        }
    }
}

/// The clients, the operator, and the state that nodes have outside their replicas.
#[derive(Debug)]
pub(super) struct Creation {
    settings: Settings,
    random: Random,
    rows: Vec<Row>,
    /// All operations so far. An operation's position is its number.
    operations: Vec<Operation>,
    /// The operation of each request without a reply, by the number of the request.
    pending: BTreeMap<u64, usize>,
    faults: AimedFaults,
    operator: Operator,
    /// The configuration with which each node plans its writes.
    applied: BTreeMap<Host, Arc<Configuration>>,
    /// The running checks, by their nodes and the numbers of their indexes.
    checks: BTreeMap<(Host, u32), RunningCheck>,
    queued: BTreeMap<Host, QueuedRows>,
    /// The earliest time of each node's next proposal, in microseconds.
    next_proposal_us: BTreeMap<NodeId, u64>,
    is_stopped: bool,
}

impl Creation {
    /// Schedules the first tick, and enables the monitor.
    pub(super) fn begin(world: &mut World, seed: u64, settings: Settings) -> Creation {
        let shards = world.shards();
        let row = |it: usize| Row::new(KEYSPACE, shards, format!("u{it}").as_bytes(), b"", None);
        let rows: Vec<Row> = (0..workload::ROWS).flat_map(row).collect();
        world.barriers.rows.clone_from(&rows);
        world.schedule(FIRST_TICK_US, Scheduled::Client(ClientEvent::Tick));
        Creation {
            settings,
            random: Random::new(seed ^ 0xba22),
            rows,
            operations: Vec::new(),
            pending: BTreeMap::new(),
            faults: AimedFaults::default(),
            operator: Operator::default(),
            applied: BTreeMap::new(),
            checks: BTreeMap::new(),
            queued: BTreeMap::new(),
            next_proposal_us: BTreeMap::new(),
            is_stopped: false,
        }
    }

    pub(super) fn tick(&mut self, world: &mut World) {
        if self.is_stopped {
            return;
        }
        let pause_us = self.random.between(TICK_US.0, TICK_US.1);
        world.schedule(pause_us, Scheduled::Client(ClientEvent::Tick));
        self.applied.retain(|host, _| host.is_running(world));
        self.checks.retain(|(host, _), _| host.is_running(world));
        self.queued.retain(|host, _| host.is_running(world));
        let awake = world.nodes.values().filter(|it| !it.paused);
        let hosts: Vec<Host> = awake.filter_map(|it| Host::of(world, it.id)).collect();
        for host in &hosts {
            self.run_node(world, *host);
        }
        self.replan_or_expire(world);
        self.run_operator(world, &hosts);
        if world.now_us < world.profile.load_us {
            self.run_clients(world, &hosts);
            self.aim_faults(world, &hosts);
        }
    }
}
