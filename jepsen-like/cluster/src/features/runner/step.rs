//! The operations on a cluster, and the steps that combine them.

use std::fmt;
use std::time::Duration;

use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::random::Random;

use crate::cluster::Version;
use crate::features::LAYOUT;

/// The usual duration of a fault. It exceeds the time in which the nodes detect a fault and recover an abandoned transaction.
const FAULT_TIME: Duration = Duration::from_secs(4);

/// Nodes use a clock that is wrong by less than 500 ms, and replace a worse clock with the time of the other nodes.
const CLOCK_OFFSETS_MS: [i64; 4] = [-400, 400, -3_600_000, 3_600_000];

/// A fault or a change. A fault lasts until its step ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::features) enum Op {
    Kill(NodeIndex),
    KillAll,
    /// Pauses a node with SIGSTOP, so that it neither responds nor closes its connections.
    Pause(NodeIndex),
    /// Stops a node with SIGTERM, and restarts it at once.
    Restart(NodeIndex),
    /// Restarts these nodes with another version, one at a time, as in the manual's rolling upgrade.
    Deploy(Version, Vec<NodeIndex>),
    /// Kills the running nodes of a region, and restarts them at once.
    Crash(usize),
    /// Kills a node, and restarts it at once with an empty disk.
    LoseDisk(NodeIndex),
    FillDisk(NodeIndex),
    /// Cuts a region off from the other regions.
    Cut(usize),
    /// Delays the links between a region and the other regions.
    SlowLinks(usize),
    /// Limits the bandwidth between all regions. Another user in this region sends more eventual writes than the links carry.
    ThinLinks(usize),
    /// Limits the bandwidth in the same way. Another user in this region sends three times as much in large strong writes.
    Overload(usize),
    Clocks {
        region: usize,
        offset_ms: i64,
    },
    /// Cuts a region off, and evicts it.
    Evict(usize),
    /// Another user sends large transactions to a region, as fast as it can.
    Neighbor(usize),
    /// Starts to remove the last node of every region, in one change. The removed nodes become spares.
    ScaleIn,
    /// Starts to add all spares, with empty disks.
    ScaleOut,
    /// Starts to replace the node of each of these regions by the region's spare.
    Replace(Vec<usize>),
    /// Sends these requests to the topology nemesis. The step ends by restoring the original topology.
    Topology(Vec<(NodeIndex, u8)>),
    /// An operation that the workload defines.
    Own(&'static str),
}

impl Op {
    /// Whether the operation starts a move, which its step must finish.
    pub(in crate::features) fn moves_shards(&self) -> bool {
        matches!(self, Op::ScaleIn | Op::ScaleOut | Op::Replace(_))
    }

    /// Whether the operation keeps the links between regions full, although nothing has failed.
    pub(in crate::features) fn fills_links(&self) -> bool {
        matches!(self, Op::ThinLinks(_) | Op::Overload(_))
    }
}

/// Operations that begin in order, and are then in effect together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::features) struct Step {
    pub(in crate::features) ops: Vec<Op>,
    /// The operations last for this time, and then until the workloads have made progress.
    pub(in crate::features) hold: Duration,
    /// The load continues for at least this time after the operations have ended.
    pub(in crate::features) aftermath: Duration,
}

impl Step {
    pub(in crate::features) fn of(ops: impl Into<Vec<Op>>) -> Step {
        Step {
            ops: ops.into(),
            hold: FAULT_TIME,
            aftermath: Duration::ZERO,
        }
    }

    /// Returns a step that has only an operation of the workload.
    pub(in crate::features) fn own(name: &'static str) -> Step {
        Step::of([Op::Own(name)]).lasting(Duration::ZERO)
    }

    pub(in crate::features) fn lasting(self, hold: Duration) -> Step {
        Step { hold, ..self }
    }

    /// Returns the nodes whose disks the step destroys.
    pub(in crate::features) fn lost_disks(&self) -> impl Iterator<Item = NodeIndex> {
        self.ops.iter().filter_map(|op| match op {
            Op::LoseDisk(node) => Some(*node),
            _ => None,
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.ops.iter().map(|op| match op {
            Op::Own(name) => (*name).to_owned(),
            other => format!("{other:?}"),
        });
        f.write_str(&Vec::from_iter(names).join(" + "))
    }
}

/// Returns a random node of the usual cluster.
pub(in crate::features) fn node(random: &mut Random) -> NodeIndex {
    random.below(LAYOUT.nodes() as u64) as usize
}

/// Returns a random kill or cut.
pub(in crate::features) fn fault(random: &mut Random) -> Op {
    let node = node(random);
    match random.chance(500) {
        true => Op::Kill(node),
        false => Op::Cut(LAYOUT.region_of(node)),
    }
}

/// Returns the steps that scale in and out again, each with a fault during the move.
pub(in crate::features) fn scaling(first: Op, second: Op) -> [Step; 2] {
    [
        Step::of([Op::ScaleIn, first]),
        Step::of([Op::ScaleOut, second]),
    ]
}

/// Returns random steps for the usual cluster, which needs clocks of its own. A pair of scaling steps counts as one.
pub(in crate::features) fn random_steps(seed: u64, count: usize) -> Vec<Step> {
    let (random, mut steps) = (&mut Random::new(seed), Vec::new());
    for _ in 0..count {
        let op = match random.below(12) {
            0 => Op::LoseDisk(node(random)),
            1 => Op::KillAll,
            2 | 3 => Op::Pause(node(random)),
            4 | 5 => {
                steps.extend(scaling(fault(random), fault(random)));
                continue;
            }
            6 | 7 => Op::Clocks {
                region: LAYOUT.region_of(node(random)),
                offset_ms: CLOCK_OFFSETS_MS[random.below(CLOCK_OFFSETS_MS.len() as u64) as usize],
            },
            _ => fault(random),
        };
        steps.push(Step::of([op]));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_steps_depend_on_the_seed_and_add_removed_nodes_in_the_next_step() {
        let steps = random_steps(3, 100);
        assert_eq!(steps, random_steps(3, 100));
        assert_ne!(steps, random_steps(4, 100));
        assert!(steps.iter().any(|it| it.ops[0] == Op::ScaleIn));
        for pair in steps.windows(2) {
            assert_eq!(
                pair[0].ops[0] == Op::ScaleIn,
                pair[1].ops[0] == Op::ScaleOut
            );
        }
    }
}
