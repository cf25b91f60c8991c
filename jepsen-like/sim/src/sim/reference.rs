//! Runs that compare every value type, expiry, clears and listings with a reference model of the documented rules.
//!
//! Replicas that agree can still agree on a wrong value. These runs have the usual nodes, network and faults, but their own clients.
//! The model sees only requests and replies, and does not use the core's merge functions.
//!
//! A run consists of *phases*. In a phase, clients in different regions write the same rows at the same moments. The faults then pause
//! until the replicas have converged, so every later operation has seen those writes. An *audit* follows, which reads rows and pages
//! through listings in both directions. Rebalancing does not pause, so a run with rebalancing has one phase until all faults heal.
//!
//! No disk loses data and no clock jumps, because the model does not excuse either.
//!
//! # Reading order
//!
//! | File in `reference/` | Contents |
//! | --- | --- |
//! | `names.rs`, `query.rs` | The rows of a run, and ranges of them |
//! | `call.rs` | The time and place of a request, and the writes that it has seen |
//! | `history.rs` | The recorded writes, reads and listings |
//! | `model.rs`, `model/` | The results that each type permits |
//! | `checker.rs` | The comparison of the history with the model |
//! | `workload.rs` | The choice of operations |
//! | `clients.rs` | Sessions, options, nodes and timeouts |
//! | `retry.rs` | The retries of writes |
//! | `update.rs`, `batch.rs`, `paging.rs`, `clearing.rs` | The requests of writes, batch writes, listings and clears |

mod batch;
mod call;
mod checker;
mod clearing;
mod clients;
mod history;
mod model;
mod names;
mod paging;
mod query;
mod retry;
#[cfg(test)]
mod tests;
mod update;
mod workload;

use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::replica::Retention;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::random::Random;

pub use self::checker::{Comparison, Counts};
use self::clients::Clients;
use self::history::History;
pub use self::names::Kind;
use self::names::{EXPIRING_TYPES, Names, keyspace_of};
pub use self::query::Part;
use self::workload::Workload;
use super::focus::{Focus, Setup};
use super::options::Coverage;
use super::profile::Profile;
use super::world::{PATIENCE_US, World};
use super::{CONVERGED_WITHIN_US, Reports, Run, repair};

/// Consecutive seeds cycle through these types. The length is prime, so each type meets each shape.
const TYPES: [ValueType; 11] = [
    ValueType::Register,
    ValueType::Counter,
    ValueType::Set,
    ValueType::Map,
    ValueType::Multi,
    ValueType::Quota,
    ValueType::Distinct,
    ValueType::Bundle,
    ValueType::Map,
    ValueType::Counter,
    ValueType::Multi,
];

/// The time until which faults are injected, in microseconds.
const LOAD_US: u64 = 20_000_000;
/// The number of phases after all faults have healed.
const HEALED_PHASES: u64 = 3;
/// The time for convergence before the faults have healed, in microseconds. If it passes, the phase continues.
const PAUSE_US_MAX: u64 = 12_000_000;
/// The interval at which to check for convergence, in microseconds.
const POLL_US: u64 = 400_000;
/// The time in which expired rows must leave all disks, in microseconds.
const RECLAIMED_WITHIN_US: u64 = 120_000_000;

/// Adapts a profile to these runs.
pub(super) fn setup(mut profile: Profile, random: &mut Random) -> Setup {
    profile.processes = 0;
    // With this recipe, the topology has a keyspace of every type.
    profile.recipe = hansa_jepsen_check::workload::Workload::Map.recipe();
    (profile.configure_us, profile.adds_keyspaces) = (0, false);
    profile.load_us = LOAD_US;
    profile.migrates = false;
    profile.evicts = false;
    profile.whole_trace = false;
    profile.skew_ms = profile.skew_ms.min(100);
    // Faults pause between phases, but not during rebalancing, whose stages need every node.
    profile.fault_every_us = match profile.move_us {
        0 => profile.fault_every_us.clamp(400_000, 1_000_000),
        _ => profile.fault_every_us.max(1_500_000),
    };
    let faults = &mut profile.faults;
    (faults.lost_tail, faults.wiped) = (0, 0);
    (faults.clock, faults.astray) = (0, 0);
    profile.retention.deleted = match random.chance(400) {
        true => Duration::from_millis(1),
        false => Retention::default().deleted,
    };
    let mut setup = Setup::from(profile);
    // With few shards, partition keys that are prefixes of each other are neighbors in the store.
    setup.sizes.shards = random.between(1, 2) as u16;
    setup
}

/// Runs one seed with a result of [`setup`]. The last record of the run's history has the numbers of comparisons.
pub(super) fn simulate(seed: u64, focus: Focus, setup: Setup, rules: Rules) -> (Run, Reports) {
    let (run, _, coverage) = play(seed, focus, setup, rules);
    let reports = Reports {
        coverage,
        ..Reports::default()
    };
    (run, reports)
}

/// Like `simulate`, but returns the numbers of comparisons.
pub fn simulate_and_count(seed: u64, focus: Focus, setup: Setup, rules: Rules) -> (Run, Counts) {
    let (run, counts, _) = play(seed, focus, setup, rules);
    (run, counts)
}

fn play(seed: u64, focus: Focus, setup: Setup, rules: Rules) -> (Run, Counts, Coverage) {
    let mut random = Random::new(seed ^ 0x11fe);
    let (types, has_ttl) = match focus {
        Focus::Lifetimes => ([ValueType::Counter, ValueType::Set], true),
        _ => (draw_types(seed, &mut random), random.chance(600)),
    };
    let ttl = has_ttl.then(|| draw_ttl(&mut random));
    let later_ttl = random.chance(400).then(|| draw_ttl(&mut random));
    let names = Names::draw(&types, setup.sizes.shards, &mut random);
    let collects = setup.profile.retention.deleted < Retention::default().deleted;

    let mut world = World::new(seed, setup.profile, rules, setup.sizes);
    world.upgrade = setup.upgrade;
    world.set_ttl(&expiring_keyspaces(), ttl);
    // A run loses data at most once, so this keeps rebalancing from force-removing a node with its writes.
    world.drawn.lost_data = true;
    let mut phases = Phases {
        world,
        clients: Clients::new(History::new(&names, ttl, collects), rules, seed),
        workload: Workload::new(&names, seed),
        random,
    };
    phases.run_with_faults();
    let outcome = phases.run_healed(later_ttl);
    let (mut world, history) = (phases.world, phases.clients.history);

    let (mismatches, counts) = checker::check(&history);
    world.note_drawn(format!("comparisons with the reference model: {counts:?}"));
    let mut violations = Vec::new();
    let mut report = |property: &str, text: String| violations.push((property.to_owned(), text));
    for text in mismatches.into_iter().take(3) {
        report("reference", text);
    }
    if let Err(text) = outcome {
        report("converges", text);
    } else if collects
        && has_ttl
        && let Some(text) = await_reclamation(&mut world)
    {
        report("cleanup", text);
    }
    world.check_stores();
    for text in world.progress.violations.iter().take(3) {
        report("progress", text.clone());
    }
    if let Some(text) = world.rejections.violation.take() {
        report("rejections", text);
    }
    for text in world.observer.violations() {
        report("wire", text.clone());
    }
    for (property, text) in &world.replies.violations {
        report(property, text.clone());
    }
    for text in world.failures.iter().chain(world.invariants.violations()) {
        report("invariant", text.clone());
    }
    if let Some((property, text)) = world.store_violation.take() {
        report(property, text);
    }
    let run = Run {
        seed,
        trace: world.trace(),
        virtual_us: world.now_us,
        steps: world.steps(),
        notes: world.notes,
        refused: world.faults.refused,
        history: world.history,
        violations,
    };
    (run, counts, world.coverage)
}

/// Selects two different types. The second type can expire.
fn draw_types(seed: u64, random: &mut Random) -> [ValueType; 2] {
    let first = TYPES[(seed % TYPES.len() as u64) as usize];
    let mut others = EXPIRING_TYPES.to_vec();
    others.retain(|it| *it != first);
    [first, others[random.below(others.len() as u64) as usize]]
}

/// Draws a time to live that is much longer than the model's allowance for clock errors.
fn draw_ttl(random: &mut Random) -> Duration {
    Duration::from_millis(random.between(3_500, 9_000))
}

fn expiring_keyspaces() -> [KeyspaceId; 4] {
    EXPIRING_TYPES.map(keyspace_of)
}

/// Waits until no disk has a row that can expire. Describes a row that remains.
fn await_reclamation(world: &mut World) -> Option<String> {
    let (deadline, keyspaces) = (world.now_us + RECLAIMED_WITHIN_US, expiring_keyspaces());
    loop {
        let text = world.nodes.values().find_map(|node| {
            node.disk.records().into_iter().find_map(|(key, record)| {
                let row = Row::from_bytes(key)?;
                let describe = || format!("node {} still stores {row:?}: {record:?}", node.id.0);
                keyspaces.contains(&row.shard().keyspace).then(describe)
            })
        })?;
        if world.now_us >= deadline {
            return Some(text);
        }
        world.run_until(world.now_us + 2_000_000);
    }
}

/// Leads a world and its clients through the phases of a run.
struct Phases<'a> {
    world: World,
    clients: Clients<'a>,
    workload: Workload<'a>,
    random: Random,
}

impl Phases<'_> {
    fn run_with_faults(&mut self) {
        self.wait(700_000);
        while self.world.now_us < self.world.profile.load_us {
            self.write();
            if self.world.profile.move_us == 0 {
                let faults = std::mem::take(&mut self.world.profile.faults);
                self.world.open_wires();
                if self.end_phase(PAUSE_US_MAX) {
                    self.audit();
                }
                self.world.profile.faults = faults;
            }
        }
    }

    /// Heals all faults and runs the remaining phases. After the first of them, the keyspaces get `later_ttl`.
    fn run_healed(&mut self, later_ttl: Option<Duration>) -> Result<(), String> {
        self.world.heal();
        self.wait(1_000_000);
        self.converge_and_audit()?;
        for phase in 0..HEALED_PHASES {
            if let Some(ttl) = later_ttl.filter(|_| phase == 1) {
                self.change_ttl(ttl)?;
            }
            self.write();
            self.converge_and_audit()?;
            if let Some(ttl) = self.clients.history.ttl {
                let pause_us = self.random.below(ttl.as_micros() as u64 * 2 / 3);
                self.wait(pause_us);
                self.audit();
            }
        }
        Ok(())
    }

    fn converge_and_audit(&mut self) -> Result<(), String> {
        if !self.end_phase(CONVERGED_WITHIN_US) {
            let differences = repair::differences(&self.world);
            let statuses = self.world.statuses();
            return Err(format!("replicas differ:{differences}\n{statuses:?}"));
        }
        self.audit();
        Ok(())
    }

    /// Lets the clients write concurrently. Some of these periods are long enough for rows to expire during a fault.
    fn write(&mut self) {
        let bursts = match self.random.chance(150) {
            true => 45,
            false => self.random.between(6, 16),
        };
        for _ in 0..bursts {
            self.workload.burst(&mut self.clients, self.world.now_us);
            let pause_us = self.random.between(20_000, 200_000);
            self.wait(pause_us);
        }
        self.clients.finish(&mut self.world);
    }

    fn audit(&mut self) {
        self.workload.audit(&mut self.clients);
        self.clients.finish(&mut self.world);
    }

    fn wait(&mut self, duration_us: u64) {
        let until_us = self.world.now_us + duration_us;
        self.clients.run_until(&mut self.world, until_us);
    }

    /// Waits until every replica has every write, and then starts the next phase. Returns `false` if `limit_us` passes first.
    fn end_phase(&mut self, limit_us: u64) -> bool {
        // A node may still hold a request whose client has given up. The request's deadline passes only while the node runs.
        let quiet_us = match self.clients.history.has_open_writes() {
            true => PATIENCE_US,
            false => 0,
        };
        let deadline_us = self.world.now_us + limit_us + quiet_us;
        let mut running_since_us = self.world.now_us;
        while self.world.now_us < deadline_us {
            let mut nodes = self.world.nodes.values();
            let all_run = nodes.all(|it| it.replica.is_some() && !it.paused);
            self.wait(POLL_US);
            if !all_run {
                running_since_us = self.world.now_us;
            } else if self.world.now_us >= running_since_us + quiet_us && self.world.converged() {
                // The digests include unsynced rows, and do not show a missing add that was removed again.
                self.wait(POLL_US);
                self.clients.check_batches(&self.world);
                self.clients.end_phase(self.world.now_us);
                return true;
            }
        }
        false
    }

    /// Gives the keyspaces a new time to live. No client writes until all nodes use it.
    fn change_ttl(&mut self, ttl: Duration) -> Result<(), String> {
        let deadline_us = self.world.now_us + CONVERGED_WITHIN_US;
        while !self.world.propose_ttl(&expiring_keyspaces(), ttl) {
            if self.world.now_us >= deadline_us {
                let statuses = self.world.statuses();
                return Err(format!(
                    "some nodes lack the new time to live: {statuses:?}"
                ));
            }
            self.wait(1_000_000);
        }
        self.clients.history.ttl = Some(ttl);
        Ok(())
    }
}
