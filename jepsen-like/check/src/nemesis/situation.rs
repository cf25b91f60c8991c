//! Derives from the active faults which regions are connected, and which must stay available.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Action, Clock, Disk, Layout, Nemesis, NodeIndex, Planned, Wire, Wiring};
use crate::history::events::{FaultEvent, Phase};

/// The availability that a region must provide under the active faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The region's nodes are healthy, and it is cut off from all other regions in both directions. It must serve
    /// eventual operations.
    Isolated,
    /// The region's nodes are healthy, and it belongs to a fully connected majority. It must serve strong and eventual
    /// operations.
    Majority,
    /// Another fault affects the region. It must be correct, but need not be available.
    Impaired,
}

/// The time that a node may take to recover after a restart, or after a disk or clock fault ends.
pub const RECOVERS_WITHIN: Duration = Duration::from_secs(4);

/// The reason why a node is unhealthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Ended,
    Paused,
    Slow,
    Clock,
    Disk,
}

/// The active faults.
#[derive(Clone, Debug)]
pub struct Situation {
    layout: Layout,
    wires: Wiring,
    /// The active faults of each node. They are tracked separately, because one may end while another continues.
    ailing: BTreeMap<NodeIndex, BTreeSet<Cause>>,
    /// The time at which each node restarted or its disk was repaired. Recovery is not immediate.
    mended: BTreeMap<NodeIndex, Duration>,
    /// Nodes whose disk may have lost data. They need not be available for the rest of the run.
    spoilt: BTreeSet<NodeIndex>,
}

impl Situation {
    /// Without faults.
    #[must_use]
    pub fn new(layout: Layout) -> Situation {
        Situation {
            layout,
            wires: Wiring::default(),
            ailing: BTreeMap::new(),
            mended: BTreeMap::new(),
            spoilt: BTreeSet::new(),
        }
    }

    /// Records an action that is executed at time `at` of the run.
    pub fn apply(&mut self, action: &Action, at: Duration) {
        self.mended.retain(|_, since| *since + RECOVERS_WITHIN > at);
        match *action {
            Action::Wire(from, to, wire) => {
                self.wires.set(from, to, wire);
            }
            Action::HealWires => self.wires = Wiring::default(),
            Action::Start(node) => {
                // Ending a process also ends its pause.
                self.ends(node, Cause::Paused);
                self.ends(node, Cause::Ended);
                self.mended.insert(node, at);
            }
            Action::Disk(node, Disk::Healthy) => {
                self.ends(node, Cause::Disk);
                self.mended.insert(node, at);
            }
            Action::Resume(node) => self.ends(node, Cause::Paused),
            Action::Processor(node, 100) => self.ends(node, Cause::Slow),
            // Real time must first pass the timestamps that the node issued while its clock was ahead.
            Action::Clock(node, Clock::True) => {
                self.ends(node, Cause::Clock);
                self.mended.insert(node, at);
            }
            Action::Kill(node) | Action::Stop(node) => self.begins(node, Cause::Ended),
            Action::Pause(node) => self.begins(node, Cause::Paused),
            Action::Processor(node, _) => self.begins(node, Cause::Slow),
            Action::Clock(node, _) => self.begins(node, Cause::Clock),
            Action::Disk(node, _) => self.begins(node, Cause::Disk),
            Action::Data(node, data) if data.destroys() => {
                self.spoilt.insert(node);
            }
            Action::AwaitVote(_) | Action::Data(..) | Action::Program(..) | Action::RenewCerts => {}
            // After a topology change, the majority and the serving nodes are unknown here.
            Action::Topology(..) => self.spoilt.extend(0..self.layout.nodes()),
            Action::Clone(node) => {
                self.spoilt.insert(node);
            }
        }
    }

    fn begins(&mut self, node: NodeIndex, cause: Cause) {
        self.ailing.entry(node).or_default().insert(cause);
    }

    fn ends(&mut self, node: NodeIndex, cause: Cause) {
        if let Some(causes) = self.ailing.get_mut(&node) {
            causes.remove(&cause);
            if causes.is_empty() {
                self.ailing.remove(&node);
            }
        }
    }

    /// Clears all faults except data loss.
    pub fn heal(&mut self) {
        self.wires = Wiring::default();
        self.ailing.clear();
        self.mended.clear();
    }

    /// The availability that each region must provide now.
    #[must_use]
    pub fn standings(&self) -> Vec<Standing> {
        let regions = 0..self.layout.regions;
        let connected = |a: usize, b: usize| self.wire(a, b) == Some(Wire::Open);
        let group = |of: usize| {
            let near = regions
                .clone()
                .filter(|other| *other == of || connected(of, *other));
            let near: Vec<usize> = near.filter(|region| self.is_whole(*region)).collect();
            let pairs = near
                .iter()
                .all(|a| near.iter().all(|b| a == b || connected(*a, *b)));
            (near.len(), pairs)
        };
        let cut = |a: usize, b: usize| self.wire(a, b) == Some(Wire::Blackhole);
        let standing = |region: usize| {
            if !self.is_whole(region) {
                return Standing::Impaired;
            }
            let mut others = regions.clone().filter(|other| *other != region);
            let (near, pairs) = group(region);
            match near * 2 > self.layout.regions && pairs {
                true => Standing::Majority,
                false if others.all(|other| cut(region, other)) => Standing::Isolated,
                false => Standing::Impaired,
            }
        };
        regions.clone().map(standing).collect()
    }

    /// Builds the history event for the current state; `names` are the region names. The event describes the whole
    /// cluster, and the last action only labels it.
    #[must_use]
    pub fn event(&self, names: &[String], planned: Option<&Planned>, ended: bool) -> FaultEvent {
        let standings = self.standings();
        let of = |standing: Standing| -> Vec<String> {
            let all = names.iter().zip(&standings);
            all.filter(|(_, it)| **it == standing)
                .map(|(name, _)| name.clone())
                .collect()
        };
        let connected = of(Standing::Majority);
        FaultEvent {
            nemesis: planned.map_or(Nemesis::Calm, |it| it.of).name(),
            phase: match planned {
                _ if ended => Phase::End,
                Some(it) if !it.begins => Phase::Act,
                _ => Phase::Begin,
            },
            action: planned.map(|it| it.action.to_string()),
            isolated: Some(of(Standing::Isolated)),
            majority: Some(!connected.is_empty()),
            connected,
            impaired: of(Standing::Impaired),
        }
    }

    /// Whether a region's nodes and the links between them are healthy.
    fn is_whole(&self, region: usize) -> bool {
        let well = |node: NodeIndex| {
            let ails = self.ailing.contains_key(&node) || self.mended.contains_key(&node);
            !ails && !self.spoilt.contains(&node)
        };
        let mut nodes = self.layout.nodes_of(region);
        let inside = self.wires.faulty().any(|(from, to)| {
            self.layout.region_of(from) == region && self.layout.region_of(to) == region
        });
        !inside && nodes.all(well)
    }

    /// The common state of all links between two regions; `None` if they differ.
    fn wire(&self, a: usize, b: usize) -> Option<Wire> {
        let (layout, wires) = (self.layout, &self.wires);
        let one_way = |a: usize, b: usize| {
            let pairs = layout
                .nodes_of(a)
                .flat_map(move |from| layout.nodes_of(b).map(move |to| (from, to)));
            pairs.map(|(from, to)| wires.get(from, to))
        };
        let mut all = one_way(a, b).chain(one_way(b, a));
        let first = all.next()?;
        all.all(|wire| wire == first).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Data;
    use super::*;

    const LAYOUT: Layout = Layout {
        regions: 3,
        nodes_per_region: 1,
    };

    fn after(actions: &[Action]) -> Vec<Standing> {
        let mut situation = Situation::new(LAYOUT);
        for action in actions {
            situation.apply(action, Duration::ZERO);
        }
        situation.standings()
    }

    fn isolate(node: NodeIndex) -> Vec<Action> {
        let others = (0..3).filter(|other| *other != node);
        let both = others.flat_map(|other| [(node, other), (other, node)]);
        both.map(|(from, to)| Action::Wire(from, to, Wire::Blackhole))
            .collect()
    }

    #[test]
    fn a_disconnected_region_is_isolated_and_the_others_are_a_majority() {
        use Standing::{Isolated, Majority};
        assert_eq!(after(&[]), [Majority; 3]);
        assert_eq!(after(&isolate(1)), [Majority, Isolated, Majority]);
        let mut healed = isolate(1);
        healed.push(Action::HealWires);
        assert_eq!(after(&healed), [Majority; 3]);
    }

    #[test]
    fn node_faults_end_independently_and_recovery_takes_time() {
        use Standing::{Impaired, Majority};
        let both = [
            Action::Kill(0),
            Action::Disk(0, Disk::Full),
            Action::Disk(0, Disk::Healthy),
        ];
        assert_eq!(after(&both)[0], Impaired, "it does not run");
        let mut situation = Situation::new(LAYOUT);
        let second = Duration::from_secs;
        situation.apply(&Action::Kill(0), second(1));
        situation.apply(&Action::Start(0), second(2));
        assert_eq!(situation.standings()[0], Impaired, "just started");
        situation.apply(&Action::HealWires, second(6));
        assert_eq!(situation.standings(), [Majority; 3]);
    }

    #[test]
    fn one_way_partition_or_dead_node_impairs_a_region() {
        use Standing::{Impaired, Majority};
        let one_way = Action::Wire(0, 1, Wire::Blackhole);
        assert_eq!(
            after(&[one_way])[2],
            Impaired,
            "0 and 1 do not hear each other"
        );
        assert_eq!(after(&[Action::Kill(0)]), [Impaired, Majority, Majority]);
        let mut alone = isolate(2);
        alone.push(Action::Kill(0));
        assert_eq!(after(&alone)[1], Impaired);
        let wiped = [
            Action::Kill(0),
            Action::Data(0, Data::Wipe),
            Action::Start(0),
        ];
        assert_eq!(after(&wiped), [Impaired, Majority, Majority]);
    }
}
