//! Shows that the runs of a focus reach each cap: some run changes when only that cap is lowered.

use std::ops::ControlFlow;
use std::thread;

use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::replica::BatchSizes;
use hansa_jepsen_sim::sim::caps::{Cap, OF_LOAD, OF_REPAIR};
use hansa_jepsen_sim::sim::focus::{Focus, Setup};
use hansa_jepsen_sim::sim::profile::Shape;
use hansa_jepsen_sim::sim::repair::differences;
use hansa_jepsen_sim::sim::world::World;
use hansa_jepsen_sim::sim::{CONVERGED_WITHIN_US, converge};

/// The seeds that are tried for each cap. The search ends at the first seed that reaches the cap.
const SEEDS: u64 = 30;

/// Simulated clients mark every retry at another node, so they do not depend on this table. A test of the core crosses it.
const WITHOUT_EFFECT: &str = "foreign_request_ids";

/// The setup of a focus with production values for these caps, and the same setup with the lowest value for one of them.
fn setups(mut setup: Setup, all: &[Cap], cap: &Cap) -> [Setup; 2] {
    for other in all {
        *(other.value)(&mut setup.sizes.batches) = *(other.value)(&mut BatchSizes::default());
    }
    // Only evicted answers reach the table of sessions.
    if cap.name == "recent_sessions" {
        setup.sizes.batches.caps.recent_answers = 1;
    }
    let mut lowered = setup.clone();
    *(cap.value)(&mut lowered.sizes.batches) = cap.small[0];
    [setup, lowered]
}

fn start(seed: u64, setup: Setup) -> World {
    let mut world = World::new(seed, setup.profile, Rules::default(), setup.sizes);
    world.cancel_in_any_seed(seed);
    world
}

/// A shape of the focus that reaches a cap quickly, and the distance between the seeds that suit it.
fn shape_for(cap: &Cap) -> (Shape, u64) {
    match cap.name {
        "uncommitted_entries" | "uncommitted_bytes" => (Shape::Neighbours, 1),
        "served_forwards" | "session_pulls" => (Shape::Torn, 1),
        "recent_answers" | "recent_sessions" => (Shape::Away, 1),
        "pulls" | "lagging_shards" | "conflict_log_bytes" => (Shape::Away, 1),
        "early_messages" => (Shape::Moving, 1),
        "reserved_ballots" | "early_pushes" => (Shape::Wide, 1),
        // Every sixth seed of this shape writes quotas.
        "spread_queue" => (Shape::Types, 6),
        _ => (Shape::Contended, 1),
    }
}

/// The trace, and the size of the conflict logs, on which no message depends.
fn observe(world: &World) -> (u64, usize) {
    let mut records = 0;
    for node in world.nodes.values() {
        let mut count = |_: &[u8], _| {
            records += 1;
            ControlFlow::Continue(())
        };
        node.disk
            .scan(Family::Ledger, &[], None, &mut count)
            .unwrap();
    }
    (world.trace(), records)
}

/// A run that is observed after each second. It advances only as far as the observations require.
struct ObservedRun {
    world: World,
    observations: Vec<(u64, usize)>,
}

impl ObservedRun {
    fn new(seed: u64, setup: Setup) -> ObservedRun {
        ObservedRun {
            world: start(seed, setup),
            observations: Vec::new(),
        }
    }

    /// The observation at the end of a second. The first second has the number 1.
    fn after(&mut self, second: u64) -> (u64, usize) {
        for next in self.observations.len() as u64 + 1..=second {
            self.world.run_until(next * 1_000_000);
            self.observations.push(observe(&self.world));
        }
        self.observations[second as usize - 1]
    }
}

/// The names of the caps that no seed reaches. All these caps must have the same shape, because they share the runs with
/// production values.
fn missed_caps(mut caps: Vec<&Cap>) -> Vec<&'static str> {
    let (shape, distance) = shape_for(caps[0]);
    for seed in (1..=SEEDS).map(|it| it * distance) {
        let setup = Focus::Caps.setup(seed, Some(shape));
        let seconds = setup.profile.load_us / 1_000_000 + 4;
        let mut usual_runs: Vec<(BatchSizes, ObservedRun)> = Vec::new();
        caps.retain(|cap| {
            let [usual, lowered] = setups(setup.clone(), OF_LOAD, cap);
            let batches = usual.sizes.batches;
            let known = usual_runs.iter().position(|it| it.0 == batches);
            let index = known.unwrap_or_else(|| {
                usual_runs.push((batches, ObservedRun::new(seed, usual)));
                usual_runs.len() - 1
            });
            let usual = &mut usual_runs[index].1;
            let mut lowered = ObservedRun::new(seed, lowered);
            (1..=seconds).all(|second| usual.after(second) == lowered.after(second))
        });
    }
    caps.iter().map(|it| it.name).collect()
}

#[test]
fn caps_focus_reaches_every_cap_of_the_load() {
    let mut groups: Vec<Vec<&Cap>> = Vec::new();
    for cap in OF_LOAD.iter().filter(|it| it.name != WITHOUT_EFFECT) {
        let shape = shape_for(cap);
        match groups.iter().position(|it| shape_for(it[0]) == shape) {
            Some(index) => groups[index].push(cap),
            None => groups.push(vec![cap]),
        }
    }
    let missed: Vec<&str> = thread::scope(|scope| {
        let searches: Vec<_> = groups
            .into_iter()
            .map(|caps| scope.spawn(move || missed_caps(caps)))
            .collect();
        let searches = searches.into_iter();
        searches.flat_map(|it| it.join().unwrap()).collect()
    });
    assert!(missed.is_empty(), "no run reaches {missed:?}");
}

/// The trace of a short run that ends with the check of differences, which must pass.
fn trace_of_repair(seed: u64, mut setup: Setup) -> u64 {
    setup.profile.load_us = 4_000_000;
    let mut world = start(seed, setup);
    let versions = differences::run_load(&mut world);
    world.run_until(world.now_us + 4_000_000);
    world.heal();
    world.run_until(world.now_us + 1_000_000);
    converge(&mut world, CONVERGED_WITHIN_US);
    assert_eq!(
        differences::check(&mut world, &versions, seed),
        None,
        "seed {seed}"
    );
    world.trace()
}

#[test]
fn differences_focus_reaches_every_cap_of_repair() {
    let is_reached = |cap: &Cap| {
        (1..=SEEDS).any(|seed| {
            let setup = Focus::Differences.setup(seed, Some(Shape::Wide));
            let [usual, lowered] = setups(setup, OF_REPAIR, cap);
            trace_of_repair(seed, usual) != trace_of_repair(seed, lowered)
        })
    };
    let missed: Vec<&str> = OF_REPAIR
        .iter()
        .filter(|it| !is_reached(it))
        .map(|it| it.name)
        .collect();
    assert!(missed.is_empty(), "no run reaches {missed:?}");
}
