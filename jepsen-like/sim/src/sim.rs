//! The deterministic simulator: runs the real core in virtual time, with simulated disks, clocks and network.
//!
//! The [`World`] holds the nodes, the clients and a queue of future events. It repeatedly advances time to the next event and executes it.
//! A *profile* sets the cluster size, the load and the fault rates. It is drawn from the seed, and a *shape* can steer it toward a rare
//! situation. A *focus* adapts it further, for example to many shards. Faults are either drawn during the run, or follow the plan of a
//! *scenario*.
//!
//! # Phases of a run
//!
//! 1. Clients send operations while faults are injected. Protocol invariants are checked throughout.
//! 2. All faults heal. The replicas must converge within 60 virtual seconds, or five times as long with small batches.
//! 3. The simulator finishes the change stream readers, tests repair, records the final reads, and checks liveness and
//!    clean-up.
//! 4. The history is adjusted for anomalies that the guarantees allow, such as unreplicated writes on a destroyed disk.
//!    It then goes to the same checkers as a history of real processes.
//!
//! A panic, including a failed assertion in the core, counts as a violation. A run must depend only on its inputs, so
//! simulator code must not use wall time or unseeded randomness. [`Run::trace`] is a fingerprint for comparing two
//! runs.
//!
//! # Reading order
//!
//! The simulation:
//!
//! - [`world`]: the event loop.
//! - [`node`], [`disk`] and [`network`]: a replica and its environment.
//! - `sim/links.rs`: links with a rate and a finite buffer, which run flow control, and their checks.
//! - `sim/clients.rs` and [`several`]: single-key and multi-key client operations.
//! - `sim/sdk.rs` and `sim/options.rs`: the behavior that all clients share with the SDKs, and the options of their requests.
//! - [`profile`], [`focus`], [`sizes`] and [`scenario`]: the parameters of a run.
//! - `sim/caps.rs`: small caps on queues and tables.
//! - `sim/outages.rs` and `sim/backup_shapes.rs`: the runs with one long fault, and the runs for backups.
//! - `sim/sequences.rs`: the runs with a fixed sequence of faults and requests, and their checks.
//! - `sim/ties.rs`: the runs with equal clocks, distances and arrival times.
//! - `sim/rare.rs`: the rare cases that the runs with queues, ties and thin links must reach.
//! - [`faults`] and [`random_faults`]: executing faults, and choosing them at random.
//!
//! Checks in addition to the history checkers:
//!
//! - [`invariants`]: protocol invariants that clients cannot observe.
//! - `sim/world/clocks.rs`: cluster time runs steadily, and calendar time follows the majority.
//! - `sim/wire.rs`: the messages that nodes send follow the protocol's rules, across restarts.
//! - `sim/early_messages.rs`: messages that leave before a sync depend on nothing that a crash can lose.
//! - `sim/replies.rs`: each receipt is true of the disks, and each token covers everything that its reply depends on.
//! - `sim/predictions.rs`: a step reads only the records that were predicted for it.
//! - `sim/fences.rs`: fencing numbers rise, and failed conditions report current values.
//! - [`readers`]: the guarantees of change streams and continuous backups.
//! - `sim/progress.rs`: a feature works whenever its rule of availability holds.
//! - `sim/rejections.rs`: no replica stores a value whose error said that nothing was applied.
//! - `sim/outcomes.rs`: a request ID keeps its first definite outcome.
//! - `sim/transactions/queues.rs`: long queues of every command on one row have a serial order and the right results.
//! - [`liveness`]: operations succeed after healing.
//! - [`repair`]: damaged rows are repaired, and replicas that differ in many places end with the merge of their rows.
//! - `sim/loss/reports.rs`: lost writes are reported to sessions and change streams.
//! - `sim/loss/renewals.rs`: a node that returns from an eviction reports a loss exactly if it had one.
//! - `sim/stores.rs`: stores match the state in memory, and contain nothing that their nodes should not hold.
//! - `sim/summaries.rs`: digests, totals, minima and lists agree with the state that they summarize.
//! - `sim/shares.rs`: quotas are spread evenly among regions.
//! - `sim/reference.rs`: values, expiry, clears and listings match a model of the documented rules.
//! - `sim/transactions.rs`: transactions are atomic and strictly serializable, and are recovered. Unique indexes have no duplicates.
//! - `sim/indexes.rs`: index entries equal the rows, and index queries and scans keep the guarantees of their levels.
//! - `sim/sites.rs`: edge sites upload and download correctly. These runs do not use the [`World`].
//! - `sim/unrecoverable.rs`: unrecoverable shards are reported.
//! - `sim/mutants.rs`: deliberate bugs that the checks must detect.
//!
//! Adjustments to the history:
//!
//! - [`loss`]: writes lost with a disk.
//! - [`late_writes`]: writes of an evicted region.
//! - [`forgotten`]: versions that restart after tombstone collection.

mod backup_shapes;
pub mod caps;
pub(crate) mod clients;
pub mod disk;
mod early_messages;
pub mod faults;
mod fences;
pub mod focus;
pub mod forgotten;
pub mod indexes;
pub mod invariants;
pub mod late_writes;
mod links;
pub mod liveness;
pub mod loss;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod network;
pub mod node;
mod omitted;
pub mod options;
mod outages;
mod outcomes;
mod predictions;
pub mod profile;
pub mod progress;
pub mod random_faults;
pub(crate) mod rare;
pub mod readers;
pub mod reference;
mod rejections;
pub mod repair;
pub mod replies;
pub mod scenario;
mod sdk;
mod sequences;
mod session_shapes;
pub mod several;
mod shares;
mod sites;
pub mod sizes;
mod stores;
mod summaries;
mod ties;
pub mod transactions;
mod unrecoverable;
mod wire;
pub mod world;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use hansa_consistency::effect::Note;
use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::checker::{self, Verdict};
use hansa_jepsen_check::history::History;
use hansa_jepsen_check::nemesis::{Nemesis, Planned};

use focus::{Focus, Setup};
use profile::{Profile, Shape};
use scenario::Scenario;
use sizes::Sizes;
use world::{Upgrade, World};

pub use outages::CLOCK_OUTAGE_SEEDS;

/// How long after healing all replicas must be equal, virtual microseconds.
pub const CONVERGED_WITHIN_US: u64 = 60_000_000;

/// The time in which a node reaches its peers again after a crash or a partition, in virtual microseconds. After a partition, this takes
/// up to two heartbeat intervals and a round trip: the node sends a heartbeat, and the peer's next heartbeat echoes it.
const RECONNECTED_WITHIN_US: u64 = 3_000_000;

/// The outcome of one seed.
#[derive(Debug)]
pub struct Run {
    /// The seed.
    pub seed: u64,
    /// The recorded operations and faults.
    pub history: History,
    /// A fingerprint of the whole run: equal for equal seeds and code.
    pub trace: u64,
    /// Virtual time that passed, microseconds.
    pub virtual_us: u64,
    /// Steps taken by all replicas.
    pub steps: u64,
    /// Rare paths that were taken, with their counts.
    pub notes: BTreeMap<Note, u64>,
    /// Kinds of planned faults that could not be carried out, and why.
    pub refused: BTreeMap<Nemesis, String>,
    /// The violated properties, each with an explanation.
    pub violations: Vec<(String, String)>,
}

/// The results of a run's additional clients and checks. All are empty after a panic.
#[derive(Debug, Default)]
pub struct Reports {
    /// `None` if the run has no transactions.
    pub transactions: Option<transactions::Report>,
    /// `None` if the run has no indexes.
    pub indexes: Option<indexes::Counts>,
    /// The number of comparisons of each summary.
    pub summaries: BTreeMap<&'static str, u64>,
    /// The comparisons of tokens and receipts. Runs with the reference model do not return them.
    pub replies: replies::Counts,
    /// The combinations of options that the requests had.
    pub coverage: options::Coverage,
    rare: rare::Counts,
    /// The causes of the expected stalls that have occurred.
    expected_failures: BTreeSet<&'static str>,
}

thread_local! {
    /// Where and why this thread panicked last.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Suppresses panic output. A panic in a run is instead reported as a violation of its seed, with its location.
pub fn quiet_panics() {
    std::panic::set_hook(Box::new(|panic| {
        PANIC.set(Some(panic.to_string()));
    }));
}

/// Runs one seed under the given rules, with the shape that the seed selects.
#[must_use]
pub fn run(seed: u64, rules: Rules) -> Run {
    run_with_report(seed, rules, None, None, |_| {}).0
}

/// Runs one seed, and also returns the results of the run's additional clients. `shape` overrides the shape that the seed selects, and
/// `adjust` then changes the profile.
pub fn run_with_report(
    seed: u64,
    rules: Rules,
    shape: Option<Shape>,
    focus: Option<Focus>,
    adjust: impl Fn(&mut Profile),
) -> (Run, Reports) {
    run_setup(seed, rules, focus, setup_of(seed, shape, focus, adjust))
}

/// Like [`run_with_report`] without a mutant, but some seeds start in the previous stored format. The searches for mutants and the tests with
/// chosen seeds need the rules of the newest format throughout.
pub(crate) fn run_with_upgrades(
    seed: u64,
    shape: Option<Shape>,
    focus: Option<Focus>,
    adjust: impl Fn(&mut Profile),
) -> (Run, Reports) {
    let mut setup = setup_of(seed, shape, focus, adjust);
    setup.upgrade = Upgrade::draw(seed, &setup.profile);
    run_setup(seed, Rules::default(), focus, setup)
}

fn setup_of(
    seed: u64,
    shape: Option<Shape>,
    focus: Option<Focus>,
    adjust: impl Fn(&mut Profile),
) -> Setup {
    let mut setup = match focus {
        Some(focus) => focus.setup(seed, shape),
        None => Setup::from(Profile::of(seed, shape)),
    };
    adjust(&mut setup.profile);
    setup
}

/// Runs one seed with a finished setup.
fn run_setup(seed: u64, rules: Rules, focus: Option<Focus>, mut setup: Setup) -> (Run, Reports) {
    setup.profile.readers &= !setup.outage.excludes_readers;
    let mut reports = Reports::default();
    let run = guarded(seed, || {
        if focus == Some(Focus::Sites) {
            return sites::simulate(seed, rules);
        }
        let run;
        (run, reports) = match focus.filter(|it| it.uses_reference_model()) {
            Some(focus) => reference::simulate(seed, focus, setup, rules),
            None => simulate(seed, setup, rules, &[]),
        };
        run
    });
    (run, reports)
}

/// Runs a scenario, after `disk` has adjusted its profile.
#[must_use]
pub fn run_scenario(scenario: &Scenario, rules: Rules, disk: impl Fn(&mut Profile)) -> Run {
    let mut profile = scenario.profile();
    disk(&mut profile);
    let seed = scenario.seed;
    guarded(seed, || {
        simulate(seed, profile.into(), rules, &scenario.planned).0
    })
}

/// Executes a run, and turns a panic into a violation.
fn guarded(seed: u64, run: impl FnOnce() -> Run) -> Run {
    let outcome = catch_unwind(AssertUnwindSafe(run));
    outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
        let text = PANIC.take().or(text);
        Run {
            seed,
            history: History::default(),
            trace: 0,
            virtual_us: 0,
            steps: 0,
            notes: BTreeMap::new(),
            refused: BTreeMap::new(),
            violations: vec![("assertion".into(), text.unwrap_or_default())],
        }
    })
}

fn simulate(seed: u64, setup: Setup, rules: Rules, planned: &[Planned]) -> (Run, Reports) {
    let load_us = setup.profile.load_us;
    let mut world = World::create(
        seed,
        setup.profile,
        rules,
        setup.sizes,
        setup.transactions,
        setup.indexes,
        &setup.outage,
    );
    world.upgrade = setup.upgrade;
    if setup.interrupts {
        world.allow_interruptions(seed);
    }
    if setup.has_ties {
        world.force_ties(seed);
    }
    if setup.has_copies {
        world.send_copies(seed);
        world.census.sees_messages = true;
    }
    world.follow(planned);
    setup.outage.schedule(&mut world);
    // With planned faults, the checkers judge availability, and would count a cancelled operation as an outage.
    if planned.is_empty() {
        world.allow_cancellations(seed);
    }
    if setup.sizes.batches.caps != Sizes::default().batches.caps {
        world.cancel_in_any_seed(seed);
    }
    world.omit_small_values(seed, setup.differs);
    let versions = setup
        .differs
        .then(|| repair::differences::run_load(&mut world));
    setup.outage.run_probes(&mut world);
    let sequence = setup.sequence.map(|it| it.play(&mut world, seed));
    if let Some(load) = setup.bulk {
        load.play(&mut world, seed);
    }
    world.run_until(world.now_us.max(load_us + 4_000_000));
    world.heal();
    progress::probes::await_recovery(&mut world);
    let limit_us = setup.sizes.time_limit_us(CONVERGED_WITHIN_US);
    let mut deadline = world.now_us + limit_us;
    world.run_until(world.now_us + 1_000_000);
    let configured = world.notes.get(&Note::Configured).copied();
    converge(&mut world, deadline);
    // With pages of one row, a move and the recoveries before it can each take minutes.
    if !setup.sizes.is_default() && world.notes.get(&Note::Configured).copied() > configured {
        deadline += limit_us;
        converge(&mut world, deadline);
    }
    // A request for a partly retired row delays the row's next collection by the retention time of deletions. That time exceeds the limit
    // if only a jump of the clocks has made rows old enough to collect.
    if !world.converged() && world.differs_only_in_retired_rows() {
        deadline += world.profile.retention.deleted.as_micros() as u64;
        converge(&mut world, deadline);
    }
    if setup.interrupts {
        world.end_interruptions();
    }
    // Replicas can be equal while they still count each other as unreachable, and would then reject the final requests.
    if setup.interrupts || setup.transactions.is_some() || setup.indexes.is_some() {
        world.run_until(world.now_us + RECONNECTED_WITHIN_US);
        converge(&mut world, deadline);
    }
    if setup.transactions.is_some() && world.converged() {
        transactions::finish(&mut world);
        let deadline = world.now_us + limit_us;
        converge(&mut world, deadline);
    }
    if setup.indexes.is_some() && world.converged() {
        indexes::finish(&mut world);
        let deadline = world.now_us + limit_us;
        converge(&mut world, deadline);
    }
    let unrecovered = match !setup.sizes.is_default() && world.converged() {
        true => stores::await_recovery(&mut world),
        false => None,
    };
    let converged = world.converged();
    let untold = match converged {
        true => world.finish_readers(),
        false => Vec::new(),
    };
    // Tombstone collection continues while the readers finish, and the replicas differ during each collection.
    if converged {
        let deadline = world.now_us + limit_us;
        converge(&mut world, deadline);
    }
    // The repair test damages rows at any node, but after rebalancing not every node holds them. It also removes rows without
    // their index entries, so runs with indexes have their own damage. A row without a second replica cannot be repaired.
    let replicas = usize::from(world.profile.regions) * usize::from(world.profile.replicas);
    let has_indexes =
        setup.indexes.is_some() || setup.transactions.is_some_and(|it| it.creates_index());
    let has_sole_replicas = setup
        .transactions
        .is_some_and(|it| it.loses_narrow_region());
    let is_uniform = world.profile.move_us == 0
        && !has_indexes
        && !has_sole_replicas
        && world.nodes.len() == replicas;
    let unrepaired = match converged && is_uniform && !setup.differs {
        true => repair::demand(&mut world, seed),
        false => Vec::new(),
    };
    world.restore_request_caps();
    world.record_finals();
    let unanswered = match converged {
        true => liveness::demand(&mut world),
        false => Vec::new(),
    };
    let unreported = match converged {
        true => loss::reports::check(&mut world),
        false => Vec::new(),
    };
    finish_history(&mut world, seed);
    let leftover = match converged {
        true => stores::await_cleanup(&mut world),
        false => None,
    };
    if converged {
        world.await_agreed_time();
    }
    world.check_stores();
    let mut violations: Vec<(String, String)> = Vec::new();
    let named = |name: &str, text: &String| (name.to_owned(), text.clone());
    violations.extend(world.failures.iter().map(|f| named("opens", f)));
    violations.extend(
        world
            .invariants
            .violations()
            .iter()
            .map(|v| named("invariant", v)),
    );
    if !converged {
        let mut text = format!(
            "replicas were not equal {} s after everything had healed",
            limit_us / 1_000_000
        );
        for status in world.statuses() {
            text += &format!("\n{status:?}");
        }
        text += &repair::differences(&world);
        violations.push(("converges".into(), text));
    }
    violations.extend(untold.iter().take(3).map(|u| named("changes", u)));
    if let Some(Err(text)) = &sequence {
        violations.push(named("sequences", text));
    }
    violations.extend(unrepaired.iter().map(|u| named("repair", u)));
    violations.extend(unanswered.iter().take(3).map(|u| named("liveness", u)));
    let stalls = world.progress.violations.iter().take(3);
    violations.extend(stalls.map(|v| named("progress", v)));
    let applied = world.rejections.violation.iter();
    violations.extend(applied.map(|v| named("rejections", v)));
    let changed = world.outcomes.violation.iter();
    violations.extend(changed.map(|v| named("outcomes", v)));
    // The `receipts` checker assumes that all regions vote on every key. Runs with rebalancing or indexes check invariant Q1 instead.
    let fits = |(name, _): &(String, String)| is_uniform || name != "receipts";
    violations.extend(judge(&world.history).into_iter().filter(fits));
    let misreported = unreported.iter().chain(&world.renewals.violations);
    violations.extend(misreported.take(3).map(|u| named("losses", u)));
    violations.extend(
        world
            .store_violation
            .iter()
            .map(|(name, text)| named(name, text)),
    );
    violations.extend(unrecovered.iter().map(|text| named("recovery", text)));
    violations.extend(leftover.iter().map(|text| named("cleanup", text)));
    if converged {
        world.write_collected_rows();
    }
    violations.extend(
        world
            .fences
            .violations
            .iter()
            .take(3)
            .map(|v| named("fences", v)),
    );
    violations.extend(world.observer.violations().map(|v| named("wire", v)));
    let wrong_replies = world.replies.violations.iter();
    violations.extend(wrong_replies.map(|(name, text)| named(name, text)));
    let reports = Reports {
        replies: world.replies.counts.clone(),
        coverage: std::mem::take(&mut world.coverage),
        transactions: transactions::report(&mut world, &mut violations),
        indexes: indexes::report(&mut world, &mut violations),
        summaries: world.summaries.comparisons(),
        rare: world.rare_cases(),
        expected_failures: std::mem::take(&mut world.progress.expected),
    };
    // This check loses data, so it comes last.
    if let Some(versions) = versions.filter(|_| violations.is_empty()) {
        let unmerged = repair::differences::check(&mut world, &versions, seed);
        violations.extend(unmerged.iter().map(|text| named("differences", text)));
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
    (run, reports)
}

/// Runs the world until the replicas have converged, or until the deadline.
pub fn converge(world: &mut World, deadline_us: u64) {
    while world.now_us < deadline_us && !world.converged() {
        world.run_until(world.now_us + 1_000_000);
    }
}

/// Prepares a run's history for the checkers, by excusing the losses that the guarantees allow.
fn finish_history(world: &mut World, seed: u64) {
    // With more replicas, an acknowledged write is never stored on only one disk.
    if world.profile.replicas == 1 {
        world.losses.forgive(&world.nodes, &mut world.history);
    }
    world
        .late
        .excuse(&world.losses, &world.forgotten, &mut world.history);
    let logged = world.replies.weak_versions();
    world.forgotten.renumber_losers(&mut world.history, logged);
    world.forgotten.renumber(&mut world.history);
    let logged = world.replies.weak_versions();
    world.forgotten.renumber_logged(&mut world.history, logged);
    for record in &mut world.history.records {
        record.run = "sim".into();
        record.seed = seed;
    }
}

/// Runs all checkers on a history and returns their violations. An undecided check counts as a violation.
#[must_use]
pub fn judge(history: &History) -> Vec<(String, String)> {
    checker::check_all(history)
        .into_iter()
        .filter_map(|(name, verdict)| match verdict {
            Verdict::Ok => None,
            Verdict::Violation(violation) => Some((name.to_owned(), violation.render(history))),
            Verdict::Unknown { why } => Some((name.to_owned(), format!("undecided: {why}"))),
        })
        .collect()
}
