//! A simulated run described by a workload, its consistency levels and a fault plan.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_jepsen_check::nemesis::{Action, Clock, Layout, Nemesis, Plan, Planned, Wire};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Levels, Workload};
use serde::{Deserialize, Serialize};

use super::faults::PLAN_BEGINS_US;
use super::network::Weather;
use super::profile::{Faults, Profile};

/// An interval between random faults that is so long that none occur.
const NEVER_US: u64 = 1 << 50;
/// The maximum wall clock skew without faults, in milliseconds. Planned clock jumps use the rest of the allowed bound.
const SKEW_MS: u64 = 5;

/// All inputs of a run. With the same code, the same scenario always gives the same run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    /// The seed for all choices that the plan does not specify.
    pub seed: u64,
    /// The cluster.
    pub layout: Layout,
    /// The clients' workload.
    pub workload: Workload,
    /// The consistency levels.
    pub levels: Levels,
    /// Clients.
    pub processes: u64,
    /// The duration of the load from the start of the plan, in milliseconds.
    pub load_ms: u64,
    /// The faults, in order of time.
    pub planned: Vec<Planned>,
}

/// The parameters from which a scenario is drawn.
#[derive(Clone, Debug, PartialEq)]
pub struct Choice {
    /// The clients' workload.
    pub workload: Workload,
    /// The consistency levels.
    pub levels: Levels,
    /// The kinds of fault to combine.
    pub nemeses: Vec<Nemesis>,
    /// How long clients act, milliseconds.
    pub load_ms: u64,
}

impl Choice {
    /// Draws the scenario of a seed.
    #[must_use]
    pub fn draw(&self, seed: u64) -> Scenario {
        let names: Vec<String> = self.nemeses.iter().map(|it| it.name()).collect();
        let text = format!(
            "{seed} {} {} {}",
            self.workload.name(),
            self.levels.name(),
            names.join(",")
        );
        let mut random = Random::new(xxhash_rust::xxh3::xxh3_64(text.as_bytes()));
        let layout = self.layout(&mut random);
        let load = Duration::from_millis(self.load_ms);
        let plan = Plan::new(layout, &self.nemeses, load, &mut random);
        Scenario {
            seed: random.below(u64::MAX),
            layout,
            workload: self.workload,
            levels: self.levels,
            processes: random.between(4, 7),
            load_ms: self.load_ms,
            planned: plan.planned().to_vec(),
        }
    }

    /// Returns the smallest layout in which the faults are meaningful. Some runs get several nodes per region.
    fn layout(&self, random: &mut Random) -> Layout {
        let needed = self.nemeses.iter().map(|it| it.regions_min()).max();
        let (regions, nodes_per_region) = match needed {
            Some(regions @ 4..) => (regions, 1),
            _ if random.chance(200) => (3, 3),
            _ => (3, 1),
        };
        Layout {
            regions,
            nodes_per_region,
        }
    }
}

impl Scenario {
    /// Returns a scenario in which a node restarts with its clock off by `off_ms`, which is more than a plan allows. The node is
    /// isolated, so no peer can correct it. The clients run all workloads.
    #[must_use]
    pub fn clock_off(seed: u64, off_ms: i64) -> Scenario {
        let planned = |at_ms, action| Planned {
            at: Duration::from_millis(at_ms),
            action,
            of: Nemesis::ClockJump,
            begins: false,
        };
        let wires = |at_ms, wire| {
            let ways = [(0, 1), (0, 2), (1, 0), (2, 0)];
            ways.map(|(from, to)| planned(at_ms, Action::Wire(from, to, wire)))
        };
        let mut faults = wires(1_000, Wire::Blackhole).to_vec();
        faults[0].begins = true;
        faults.extend([
            planned(1_100, Action::Kill(0)),
            planned(1_100, Action::Clock(0, Clock::Offset(off_ms))),
            planned(1_200, Action::Start(0)),
        ]);
        faults.extend(wires(4_000, Wire::Open));
        faults.push(planned(7_500, Action::Clock(0, Clock::True)));
        Scenario {
            seed,
            layout: Layout {
                regions: 3,
                nodes_per_region: 1,
            },
            workload: Workload::All,
            levels: Levels::Mixed,
            processes: 6,
            load_ms: 8_000,
            planned: faults,
        }
    }

    /// Groups the planned actions by fault, ordered by each fault's start.
    #[must_use]
    pub fn faults(&self) -> Vec<Vec<Planned>> {
        let mut faults: Vec<Vec<Planned>> = Vec::new();
        let mut newest: BTreeMap<Nemesis, usize> = BTreeMap::new();
        for planned in &self.planned {
            match newest.get(&planned.of).filter(|_| !planned.begins) {
                Some(place) => faults[*place].push(*planned),
                None => {
                    newest.insert(planned.of, faults.len());
                    faults.push(vec![*planned]);
                }
            }
        }
        faults
    }

    /// The same run with these faults instead.
    #[must_use]
    pub fn with_faults(&self, faults: &[Vec<Planned>]) -> Scenario {
        let mut planned = faults.concat();
        planned.sort_by_key(|it| it.at);
        Scenario {
            planned,
            ..self.clone()
        }
    }

    /// Returns the run's profile, which has no random faults.
    #[must_use]
    pub fn profile(&self) -> Profile {
        let mut random = Random::new(self.seed ^ 0x5eed);
        Profile {
            regions: self.layout.regions as u8,
            replicas: self.layout.nodes_per_region as u16,
            processes: self.processes,
            load_us: PLAN_BEGINS_US + self.load_ms * 1000,
            think_us: random.between(40, 200) * 1000,
            hop: random.between(0, 400),
            recipe: self.workload.recipe(),
            mix: self.levels.mix(),
            weather: Weather {
                loss: 0,
                duplication: 0,
                reordering: 20,
            },
            skew_ms: SKEW_MS,
            fault_every_us: NEVER_US,
            faults: Faults {
                one_way: 0,
                isolate: 0,
                heal: 0,
                crash: 0,
                lost_tail: 0,
                wiped: 0,
                drop: 0,
                clock: 0,
                epoch: 0,
                pause: 0,
                astray: 0,
            },
            whole_trace: false,
            ..Profile::drawn(&mut random)
        }
    }
}
