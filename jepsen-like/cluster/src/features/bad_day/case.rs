//! The conditions of a bad day, and the cases that combine them.

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::ValueEnum;
use hansa_jepsen_check::nemesis::Layout;
use hansa_jepsen_check::random::Random;

use crate::features::REGIONS;
use crate::features::runner::{Op, Step};
use crate::features::streams::plan::EXCLUDED_REGION;

/// The numbers of replicas in each region.
pub(crate) const REPLICAS: [usize; 2] = [1, 3];

/// Progress counts only from this time after a fault, when the nodes have detected the fault.
const HOLD: Duration = Duration::from_secs(5);

/// The same time for a load that fills the links. Queues need a while to grow until heartbeats and requests time out in them.
const FULL_LINKS_HOLD: Duration = Duration::from_secs(15);

/// The error of wrong clocks. It exceeds every lease and time to live of the workloads.
const CLOCK_ERROR_MS: i64 = 24 * 3600 * 1000;

/// The time for which the test continues after a majority's clocks are corrected. The nodes' times can drift apart slowly.
const CLOCK_AFTERMATH: Duration = Duration::from_secs(40);

/// In a pair, the conditions begin in this order, because the first ones need a healthy cluster, and a cut must replace a bandwidth limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Condition {
    Rebalancing,
    ThinLink,
    Overload,
    Eviction,
    HeavyNeighbor,
    RestartsInCut,
    LostDisk,
    FullDisk,
    MinorityClocks,
    MajorityClocks,
    SlowLink,
    RegionCut,
    ZoneDown,
    NodeDown,
    RegionDown,
}

impl Condition {
    /// Whether both conditions can be in effect together.
    fn combines_with(self, other: Condition) -> bool {
        use Condition::{
            Eviction, MajorityClocks, MinorityClocks, Overload, Rebalancing, SlowLink, ThinLink,
        };
        let is_between = |a, b| [(a, b), (b, a)].contains(&(self, other));
        // A wire has only one fault at a time.
        let both_change_wires = [self, other]
            .iter()
            .all(|it| matches!(it, ThinLink | Overload | SlowLink));
        self != other
            && !both_change_wires
            && !is_between(Rebalancing, Eviction)
            && !is_between(MinorityClocks, MajorityClocks)
    }

    /// Whether a case can choose the region that the condition strikes.
    fn has_region(self) -> bool {
        !matches!(self, Condition::Rebalancing | Condition::Eviction)
    }

    fn ops(self, layout: Layout, region: usize) -> Vec<Op> {
        let nodes = layout.nodes_of(region);
        let (first, last) = (nodes.start, nodes.end - 1);
        let clocks = |region| Op::Clocks {
            region,
            offset_ms: CLOCK_ERROR_MS,
        };
        match self {
            Condition::Rebalancing => vec![Op::ScaleIn],
            // The restricted keyspace would lose its majority with any other region.
            Condition::Eviction => vec![Op::Evict(EXCLUDED_REGION)],
            Condition::ThinLink => vec![Op::ThinLinks(region)],
            Condition::Overload => vec![Op::Overload(region)],
            Condition::HeavyNeighbor => vec![Op::Neighbor(region)],
            Condition::RestartsInCut => vec![Op::Cut(region), Op::Crash(region)],
            Condition::LostDisk => vec![Op::LoseDisk(last)],
            Condition::FullDisk => vec![Op::FillDisk(first)],
            Condition::MinorityClocks => vec![clocks(region)],
            Condition::MajorityClocks => vec![clocks(region), clocks((region + 2) % REGIONS)],
            Condition::SlowLink => vec![Op::SlowLinks(region)],
            Condition::RegionCut => vec![Op::Cut(region)],
            // A zone has one node. When a zone fails, nothing closes its connections.
            Condition::ZoneDown => vec![Op::Pause(first)],
            Condition::NodeDown => vec![Op::Kill(last)],
            Condition::RegionDown => nodes.map(Op::Kill).collect(),
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// One or two conditions, each with the region that it strikes, in the order in which they begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conditions(Vec<(Condition, usize)>);

impl Conditions {
    fn new(mut all: Vec<(Condition, usize)>) -> Conditions {
        all.sort_unstable();
        Conditions(all)
    }

    /// Parses the format of [`fmt::Display`].
    pub(crate) fn parse(text: &str) -> Result<Conditions> {
        let one = |text: &str| {
            let (name, region) = text.split_once('@').unwrap_or((text, "1"));
            let condition = Condition::from_str(name, false).map_err(|_| {
                let names =
                    Vec::from_iter(Condition::value_variants().iter().map(Condition::to_string));
                anyhow!(
                    "`{name}` is not a condition: use one of {}",
                    names.join(", ")
                )
            })?;
            let number = region.parse().ok().filter(|it| (1..=REGIONS).contains(it));
            let number = number.with_context(|| {
                format!("`{region}` is not a region: use a number from 1 to {REGIONS}")
            })?;
            ensure!(
                condition.has_region() || !text.contains('@'),
                "{condition} does not take a region: remove @{number}"
            );
            Ok((condition, number - 1))
        };
        let all = text.split('+').map(one).collect::<Result<Vec<_>>>()?;
        ensure!(all.len() <= 2, "too many conditions: give one or two");
        if let [(a, _), (b, _)] = all[..] {
            ensure!(
                a.combines_with(b),
                "{a} and {b} cannot be in effect together: choose another pair"
            );
        }
        Ok(Conditions::new(all))
    }

    /// Returns each condition alone, followed by `pairs` random pairs.
    pub(crate) fn all(random: &mut Random, pairs: usize) -> Vec<Conditions> {
        let each = Condition::value_variants();
        let mut all = Vec::from_iter(each.iter().map(|it| Conditions(vec![(*it, 0)])));
        while all.len() < each.len() + pairs {
            let [a, b] = [(); 2].map(|()| each[random.below(each.len() as u64) as usize]);
            let region = random.below(REGIONS as u64) as usize * usize::from(b.has_region());
            let pair = Conditions::new(vec![(a, 0), (b, region)]);
            if a.combines_with(b) && !all.contains(&pair) {
                all.push(pair);
            }
        }
        all
    }
}

impl fmt::Display for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.0.iter().map(|(condition, region)| match region {
            0 => condition.to_string(),
            _ => format!("{condition}@{}", region + 1),
        });
        f.write_str(&Vec::from_iter(names).join("+"))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Case {
    pub(crate) replicas: usize,
    pub(crate) conditions: Conditions,
}

/// The cluster that a case needs. Clocks and disks of their own slow the nodes down, so the other cases run without them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClusterKind {
    replicas: usize,
    pub(super) has_clocks: bool,
    pub(super) has_disks: bool,
}

impl Case {
    pub(super) fn has(&self, condition: Condition) -> bool {
        self.conditions.0.iter().any(|it| it.0 == condition)
    }

    pub(super) fn is_pair(&self) -> bool {
        self.conditions.0.len() > 1
    }

    /// One replica has two nodes in each region, as after a region's first growth.
    pub(super) fn layout(&self) -> Layout {
        Layout {
            regions: REGIONS,
            nodes_per_region: self.replicas.max(2),
        }
    }

    pub(super) fn cluster(&self) -> ClusterKind {
        ClusterKind {
            replicas: self.replicas,
            has_clocks: self.has(Condition::MinorityClocks) || self.has(Condition::MajorityClocks),
            has_disks: self.has(Condition::FullDisk),
        }
    }

    pub(super) fn folder(&self) -> String {
        format!("{}-{}", self.replicas, self.conditions)
    }

    pub(super) fn ops(&self) -> Vec<Op> {
        let all = self.conditions.0.iter();
        all.flat_map(|(it, region)| it.ops(self.layout(), *region))
            .collect()
    }

    /// Rebalancing has a second step, which adds the removed nodes again.
    pub(super) fn steps(&self) -> Vec<Step> {
        let step = Step::of(self.ops());
        let hold = match step.ops.iter().any(Op::fills_links) {
            true => FULL_LINKS_HOLD,
            false => HOLD,
        };
        let mut steps = vec![step.lasting(hold)];
        if self.has(Condition::Rebalancing) {
            let mut second = steps[0].clone();
            second.ops[0] = Op::ScaleOut;
            steps.push(second);
        }
        if self.has(Condition::MajorityClocks)
            && let Some(last) = steps.last_mut()
        {
            last.aftermath = CLOCK_AFTERMATH;
        }
        steps
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "--replicas {} --conditions {}",
            self.replicas, self.conditions
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_of_a_seed_can_be_replayed_by_name() {
        let all = Conditions::all(&mut Random::new(1), 100);
        assert_eq!(all.len(), 115);
        assert_eq!(all, Conditions::all(&mut Random::new(1), 100));
        assert_ne!(all, Conditions::all(&mut Random::new(2), 100));
        for conditions in all {
            assert_eq!(
                Conditions::parse(&conditions.to_string()).unwrap(),
                conditions
            );
        }
    }

    #[test]
    fn invalid_conditions_are_rejected_with_a_reason() {
        for (text, reason) in [
            ("", "not a condition"),
            ("node-dwn", "node-down"),
            ("node-down@0", "from 1 to 3"),
            ("node-down@4", "from 1 to 3"),
            ("node-down+node-down@2", "together"),
            ("eviction+rebalancing", "together"),
            ("thin-link+slow-link@2", "together"),
            ("eviction@1", "remove @1"),
            ("node-down+zone-down+slow-link", "one or two"),
        ] {
            let error = Conditions::parse(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
