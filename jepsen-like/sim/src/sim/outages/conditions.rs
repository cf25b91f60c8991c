//! The cases in which every feature must follow its rule: each condition, with one and three replicas, under each load.

use std::ops::Range;

use hansa_jepsen_check::nemesis::{Action, Clock, Data, Disk, NodeIndex, Wire};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::Workload;

use super::{BEGINS_US, HEALS_AFTER_US, LOAD_US, Outage, SIZE, adapt};
use crate::sim::focus::Setup;
use crate::sim::network::{CUT, DELAY_MS_MAX};
use crate::sim::profile::{Faults, Profile, WHOLE_HISTORY};
use crate::sim::progress::{PROCESSOR_MIN, SYNC_MS_MAX};
use crate::sim::sizes::Sizes;
use crate::sim::{indexes, transactions};

/// The time at which all faults heal, in microseconds of run time.
const ENDS_US: u64 = LOAD_US + HEALS_AFTER_US;
/// The time between two steps of a condition, in microseconds.
const STEP_US: u64 = 400_000;
/// The duration of the load in a run with an eviction, whose outage starts only between two rebalancings, in microseconds.
const EVICTION_LOAD_US: u64 = 30_000_000;
/// The lead of a wrong clock.
const FAST: Clock = Clock::Offset(3_600_000);

/// A fault. Unless stated otherwise, it affects the first region.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::sim) enum Condition {
    /// With one replica, the region has a second node that keeps writing.
    NodeDown,
    /// Like `NodeDown`, in every region.
    ZoneDown,
    RegionDown,
    RegionCut,
    SlowLink,
    RestartsDuringCut,
    LostDisk,
    FullDisk,
    MinorityOfFastClocks,
    MajorityOfFastClocks,
    /// The topology keeps changing.
    Rebalancing,
    /// A random region is cut off and evicted, while the topology keeps changing.
    Eviction,
    /// One node has a slow CPU and a slow disk.
    HeavyNeighbor,
    /// Two of three replicas are down.
    MajorityDown,
    /// One of three replicas reaches only its own region.
    NodeCutFromRegions,
    /// All nodes stop, and one starts first with a fast clock, which is then corrected. Only the probes write, whatever the load, because
    /// a node that accepts a write alone with a fast clock is rightly rejected.
    EarlyStartWithFastClock,
    /// The clocks of two regions are ahead for four seconds.
    BriefJumpOfMajority,
    /// All nodes start with fast clocks, which puts the cluster in the future. The clocks are corrected, and the nodes restart in turn.
    RestartsInFuture,
}

const WITH_ANY_REPLICAS: [Condition; 13] = [
    Condition::NodeDown,
    Condition::RegionCut,
    Condition::RestartsDuringCut,
    Condition::LostDisk,
    Condition::RegionDown,
    Condition::ZoneDown,
    Condition::SlowLink,
    Condition::FullDisk,
    Condition::MinorityOfFastClocks,
    Condition::MajorityOfFastClocks,
    Condition::Rebalancing,
    Condition::Eviction,
    Condition::HeavyNeighbor,
];
const WITH_THREE_REPLICAS: [Condition; 2] =
    [Condition::MajorityDown, Condition::NodeCutFromRegions];
const WITH_CORRECTED_CLOCKS: [Condition; 3] = [
    Condition::EarlyStartWithFastClock,
    Condition::BriefJumpOfMajority,
    Condition::RestartsInFuture,
];

/// The clients that run in addition to the probes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::sim) enum Load {
    Levels,
    Transactions,
    Regional,
    Indexes,
    Unique,
}

const LOADS: [Load; 5] = [
    Load::Levels,
    Load::Transactions,
    Load::Regional,
    Load::Indexes,
    Load::Unique,
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::sim) struct Case {
    condition: Condition,
    replicas: usize,
    load: Load,
}

impl Case {
    pub(in crate::sim) const fn new(condition: Condition, replicas: usize, load: Load) -> Case {
        Case {
            condition,
            replicas,
            load,
        }
    }

    /// Consecutive turns reach every case of the lasting faults, and then every case with corrected clocks. In both groups, the numbers of
    /// clusters and of loads have no common factor.
    pub(super) fn in_turn(turn: u64) -> Case {
        let any = WITH_ANY_REPLICAS
            .into_iter()
            .flat_map(|it| [(it, 1), (it, SIZE)]);
        let lasting: Vec<_> = any
            .chain(WITH_THREE_REPLICAS.map(|it| (it, SIZE)))
            .collect();
        let corrected = [1, SIZE].map(|replicas| WITH_CORRECTED_CLOCKS.map(|it| (it, replicas)));
        let corrected = corrected.concat();
        let turn = turn as usize % ((lasting.len() + corrected.len()) * LOADS.len());
        let (condition, replicas) = match turn.checked_sub(lasting.len() * LOADS.len()) {
            None => lasting[turn % lasting.len()],
            Some(later) => corrected[later % corrected.len()],
        };
        Case::new(condition, replicas, LOADS[turn % LOADS.len()])
    }

    pub(in crate::sim) fn setup(self, mut profile: Profile, random: &mut Random) -> Setup {
        adapt(&mut profile);
        let evicts = self.condition == Condition::Eviction;
        let moves = evicts || self.condition == Condition::Rebalancing;
        profile.move_us = if moves { 400_000 } else { 0 };
        (profile.absences, profile.evicts) = (evicts, evicts);
        profile.seals = moves && self.replicas > 1;
        // The checkers of this workload ignore the rows of the probes.
        profile.recipe = Workload::Register.recipe();
        // With this weight, a load avoids the settings that a step of cluster time would defeat.
        profile.faults.astray = u64::from(self.condition == Condition::RestartsInFuture);
        let has_clients = self.condition != Condition::EarlyStartWithFastClock;
        let load = if has_clients { self.load } else { Load::Levels };
        let mut setup = match load {
            Load::Levels => Setup::from(profile),
            Load::Transactions => transactions::setup(profile, random),
            Load::Regional => transactions::setup_regional(profile, random),
            Load::Indexes => indexes::setup(profile, random),
            Load::Unique => transactions::setup_unique(profile, random),
        };
        setup.transactions = setup.transactions.map(transactions::Settings::for_outage);
        setup.indexes = setup.indexes.map(indexes::Settings::for_outage);
        (setup.sizes, setup.interrupts) = (Sizes::default(), false);
        setup.outage = self.outage(moves);
        let profile = &mut setup.profile;
        (profile.replicas, profile.faults) = (self.replicas as u16, Faults::default());
        profile.load_us = if evicts { EVICTION_LOAD_US } else { LOAD_US };
        (profile.retention.history, profile.whole_trace) = (WHOLE_HISTORY, false);
        if !has_clients {
            profile.processes = 0;
        }
        setup
    }

    fn outage(self, moves: bool) -> Outage {
        let actions = self.actions();
        let steps = actions.iter().map(|it| it.0).filter(|it| *it < ENDS_US);
        Outage {
            probes_from_us: Some(steps.max().unwrap_or(BEGINS_US) + STEP_US),
            actions,
            sparse_regions: match (self.condition, self.replicas) {
                (Condition::NodeDown, 1) => 1,
                (Condition::ZoneDown, 1) => SIZE,
                _ => 0,
            },
            has_read_only_region: false,
            has_strong_only_keyspace: false,
            limits_loss: moves || self.condition == Condition::LostDisk,
            excludes_readers: matches!(self.load, Load::Regional | Load::Indexes),
        }
    }

    /// The nodes of these regions, without the further nodes of sparse regions.
    fn nodes(self, regions: Range<usize>) -> Range<NodeIndex> {
        regions.start * self.replicas..regions.end * self.replicas
    }

    /// The actions, each with its time. Healing opens the wires and starts the nodes, so only the other faults need an action that ends them.
    fn actions(self) -> Vec<(u64, Action)> {
        let at = |step: u64, action: Action| (BEGINS_US + step * STEP_US, action);
        let kill = |node: NodeIndex| at(0, Action::Kill(node));
        let separate = |nodes: Range<NodeIndex>, wire: Wire| -> Vec<(u64, Action)> {
            let pairs = nodes.flat_map(|a| self.nodes(1..SIZE).flat_map(move |b| [(a, b), (b, a)]));
            pairs
                .map(|(from, to)| at(0, Action::Wire(from, to, wire)))
                .collect()
        };
        let during = |begin: Action, end: Action| [at(0, begin), (ENDS_US, end)];
        let fast =
            |node: NodeIndex| during(Action::Clock(node, FAST), Action::Clock(node, Clock::True));
        let disk = |fault: Disk| during(Action::Disk(0, fault), Action::Disk(0, Disk::Healthy));
        let region = self.nodes(0..1);
        match self.condition {
            Condition::NodeDown => vec![kill(0)],
            // The further nodes of the sparse regions come last.
            Condition::ZoneDown if self.replicas == 1 => (SIZE..2 * SIZE).map(kill).collect(),
            Condition::ZoneDown => (0..SIZE).map(|it| kill(it * self.replicas)).collect(),
            Condition::RegionDown => region.map(kill).collect(),
            Condition::MajorityDown => vec![kill(1), kill(2)],
            Condition::RegionCut => separate(region, CUT),
            Condition::NodeCutFromRegions => separate(0..1, CUT),
            Condition::SlowLink => separate(region, Wire::Delay(DELAY_MS_MAX)),
            Condition::RestartsDuringCut => {
                let mut actions = separate(region.clone(), CUT);
                for node in region {
                    let step = 1 + 2 * node as u64;
                    actions.extend([
                        at(step, Action::Kill(node)),
                        at(step + 1, Action::Start(node)),
                    ]);
                }
                actions
            }
            Condition::LostDisk => vec![
                kill(0),
                at(0, Action::Data(0, Data::Wipe)),
                at(1, Action::Start(0)),
            ],
            Condition::FullDisk => disk(Disk::Full).into(),
            Condition::MinorityOfFastClocks => region.flat_map(fast).collect(),
            Condition::MajorityOfFastClocks => self.nodes(0..2).flat_map(fast).collect(),
            Condition::HeavyNeighbor => {
                let processor = during(
                    Action::Processor(0, PROCESSOR_MIN),
                    Action::Processor(0, 100),
                );
                [processor, disk(Disk::Slow(SYNC_MS_MAX))].concat()
            }
            Condition::EarlyStartWithFastClock => {
                let all = self.nodes(0..SIZE);
                let mut actions: Vec<_> = all.clone().map(|it| at(0, Action::Stop(it))).collect();
                actions.extend([
                    at(0, Action::Clock(0, FAST)),
                    at(1, Action::Start(0)),
                    at(7, Action::Clock(0, Clock::True)),
                ]);
                actions.extend(all.skip(1).map(|it| at(9, Action::Start(it))));
                actions
            }
            Condition::BriefJumpOfMajority => {
                let jump = |node: NodeIndex| {
                    [
                        at(0, Action::Clock(node, FAST)),
                        at(10, Action::Clock(node, Clock::True)),
                    ]
                };
                self.nodes(0..2).flat_map(jump).collect()
            }
            Condition::RestartsInFuture => {
                let restarts = |node: NodeIndex| {
                    let step = 6 + (node * SIZE / self.replicas) as u64;
                    [
                        at(0, Action::Stop(node)),
                        at(0, Action::Clock(node, FAST)),
                        at(1, Action::Start(node)),
                        at(5, Action::Clock(node, Clock::True)),
                        at(step, Action::Stop(node)),
                        at(step + 1, Action::Start(node)),
                    ]
                };
                self.nodes(0..SIZE).flat_map(restarts).collect()
            }
            // The profile causes these conditions.
            Condition::Rebalancing | Condition::Eviction => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::sim::outages::{CLOCK_OUTAGE_SEEDS, turn_of};

    #[test]
    fn outages_reach_every_case_before_they_repeat_one() {
        let with_both = WITH_ANY_REPLICAS.len() + WITH_CORRECTED_CLOCKS.len();
        let count = (2 * with_both + WITH_THREE_REPLICAS.len()) * LOADS.len();
        let cases: BTreeSet<Case> = (0..count as u64).map(Case::in_turn).collect();
        assert_eq!(cases.len(), count);
    }

    #[test]
    fn outages_have_a_seed_for_each_condition_with_corrected_clocks() {
        assert!(CLOCK_OUTAGE_SEEDS.iter().all(|it| !it.is_multiple_of(3)));
        let conditions = CLOCK_OUTAGE_SEEDS.map(|it| Case::in_turn(turn_of(it)).condition);
        assert_eq!(conditions, WITH_CORRECTED_CLOCKS);
    }
}
