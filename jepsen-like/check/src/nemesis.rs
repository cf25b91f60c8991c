//! Fault definitions that the simulator and the tests of real processes share.
//!
//! A [`Nemesis`] is a kind of fault, such as a partition or a killed process. A [`Plan`] turns kinds of fault into
//! timed [`Action`]s. The same inputs and seed always give the same plan. An engine executes each action or returns
//! [`Refused`] with a reason, and the verdict lists the faults that were not injected.
//!
//! The kinds come from Jepsen's combined nemesis, `FoundationDB`'s swizzle, `TigerBeetle`'s storage faults and
//! `LazyFS`'s lost and torn writes.
//!
//! Read this file first, and then:
//!
//! - `nemesis/plan.rs`: schedules the actions.
//! - `nemesis/wiring.rs`: tracks the active fault on each direction of each link.
//! - `nemesis/situation.rs`: derives which regions are connected and must stay available.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::random::Random;

mod plan;
mod situation;
#[cfg(test)]
mod tests;
mod wiring;

pub use plan::{Plan, Planned};
pub use situation::{RECOVERS_WITHIN, Situation, Standing};
pub use wiring::Wiring;

/// A node by its position: region after region, in the order of the topology.
pub type NodeIndex = usize;

/// How a cluster is laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// Regions; at least one.
    pub regions: usize,
    /// Nodes in each; at least one.
    pub nodes_per_region: usize,
}

impl Layout {
    /// All nodes.
    #[must_use]
    pub fn nodes(self) -> usize {
        self.regions * self.nodes_per_region
    }

    /// The region of a node.
    #[must_use]
    pub fn region_of(self, node: NodeIndex) -> usize {
        node / self.nodes_per_region
    }

    /// The nodes of a region.
    pub fn nodes_of(self, region: usize) -> std::ops::Range<NodeIndex> {
        region * self.nodes_per_region..(region + 1) * self.nodes_per_region
    }
}

/// A kind of fault.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Nemesis {
    /// Inject no faults; use this as a baseline.
    Calm,
    /// Split the cluster into two halves that cannot communicate.
    FullPartition,
    /// Block the traffic between two nodes in one direction.
    OneWayPartition,
    /// Disconnect two nodes from each other, but not from the other nodes.
    PartialPartition,
    /// Split the cluster into two halves, with one node connected to both.
    BridgePartition,
    /// Connect each node only to its two neighbors in a ring.
    RingPartition,
    /// Disconnect one region from all other regions.
    RegionIsolation,
    /// Create and heal a partition several times per second.
    Flapping,
    /// Disconnect nodes one by one, then reconnect them in a different order.
    Swizzle,
    /// Add a long delay to messages.
    Delay,
    /// Add a varying delay to messages, and reorder them if the network allows it.
    Jitter,
    /// Drop messages.
    Loss,
    /// Deliver messages twice.
    Duplication,
    /// Reset connections in the middle of a message.
    Reset,
    /// Leave a connection open but silently discard everything sent on it.
    HalfOpen,
    /// Limit links to a few kilobytes per second.
    SlowDrip,
    /// Kill a process with SIGKILL and restart it.
    Kill,
    /// Suspend a process and resume it.
    Pause,
    /// Stop a process gracefully and restart it.
    Restart,
    /// Restart all processes, one after another.
    RollingRestart,
    /// Limit a process to 5% of its CPU time.
    SlowCpu,
    /// Make a wall clock jump.
    ClockJump,
    /// Make a wall clock run too fast or too slow.
    ClockDrift,
    /// Stop a wall clock.
    ClockFreeze,
    /// Kill a process and discard all data that it has not synced.
    PowerCut,
    /// Cut the power, but keep a different part of the unsynced data in each file.
    TornWrite,
    /// Make a disk sync fail.
    FailedSync,
    /// Make a disk run out of space.
    DiskFull,
    /// Make every disk sync slow.
    SlowDisk,
    /// Flip a bit in a stored file.
    BitFlip,
    /// Overwrite a stored block with a block from another location.
    MisdirectedBlock,
    /// Cut the power and also discard the most recently synced data.
    LostTail,
    /// Restart a node with an empty disk.
    WipedNode,
    /// Restart a node with an old copy of its disk.
    OldCopy,
    /// Start a second process on a copy of a node's disk.
    ClonedNode,
    /// Remove and re-add nodes, regions and replicas, with two competing changes at a time; not included in `all`.
    Topology,
    /// Upgrade and downgrade nodes one by one.
    Upgrade,
    /// Renew all certificates and reset connections, so that new connections use the new certificates.
    Certificates,
}

impl Nemesis {
    /// The name of [`Nemesis::Topology`] in the first release.
    #[allow(non_upper_case_globals, reason = "it replaces an enum variant")]
    pub const Membership: Nemesis = Nemesis::Topology;

    /// The product feature that this fault needs and Hansa lacks. Always `None`, because Hansa supports every kind of fault.
    #[must_use]
    pub fn lacks(self) -> Option<&'static str> {
        None
    }

    /// Its name on the command line and in reports.
    #[must_use]
    pub fn name(self) -> String {
        crate::workload::name_of(&self)
    }

    /// The minimum number of regions. With fewer, this fault has no effect or equals another kind.
    #[must_use]
    pub fn regions_min(self) -> usize {
        match self {
            Nemesis::RingPartition | Nemesis::BridgePartition => 5,
            _ => 2,
        }
    }

    /// Whether it needs wall clocks that can be changed.
    #[must_use]
    pub fn needs_clocks(self) -> bool {
        matches!(
            self,
            Nemesis::ClockJump | Nemesis::ClockDrift | Nemesis::ClockFreeze
        )
    }

    /// Whether it needs a separate disk for each node that can discard unsynced data.
    #[must_use]
    pub fn needs_disks(self) -> bool {
        matches!(
            self,
            Nemesis::PowerCut
                | Nemesis::TornWrite
                | Nemesis::FailedSync
                | Nemesis::DiskFull
                | Nemesis::SlowDisk
                | Nemesis::LostTail
        )
    }

    /// Whether it needs nodes with certificates.
    #[must_use]
    pub fn needs_certs(self) -> bool {
        self == Nemesis::Certificates
    }

    /// Whether it may destroy synced data. A cluster is guaranteed to survive that on one node, so a run has one
    /// victim.
    #[must_use]
    pub fn destroys(self) -> bool {
        matches!(
            self,
            Nemesis::BitFlip
                | Nemesis::MisdirectedBlock
                | Nemesis::LostTail
                | Nemesis::WipedNode
                | Nemesis::OldCopy
                | Nemesis::ClonedNode
        )
    }
}

/// The state of the link from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Wire {
    /// No fault.
    Open,
    /// Traffic is silently blocked. Data that a connection has buffered is delivered after the heal.
    Blackhole,
    /// Connections are reset, new ones too.
    Reset,
    /// Traffic is discarded. The connection stays open and never recovers.
    HalfOpen,
    /// An added delay, in milliseconds.
    Delay(u64),
    /// A random added delay of up to this many milliseconds.
    Jitter(u64),
    /// The loss rate, in permille.
    Loss(u64),
    /// The duplication rate, in permille.
    Duplication(u64),
    /// A bandwidth limit, in bytes per second.
    Bandwidth(u64),
}

/// The behavior of a wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Clock {
    /// The clock is correct.
    True,
    /// The clock is offset by this many milliseconds.
    Offset(i64),
    /// The clock runs at this rate, in permille of real time.
    Rate(u64),
    /// The clock is stopped.
    Frozen,
}

/// The behavior of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disk {
    /// No fault.
    Healthy,
    /// Syncs fail, and their data is lost at the next power cut.
    FailSyncs,
    /// One sync fails, and its data is lost at the next power cut. Later syncs succeed, except for the first sync through
    /// each other file that was open.
    FailSync,
    /// Writes fail: no space is left.
    Full,
    /// Every sync takes this many milliseconds longer.
    Slow(u64),
}

/// A change to the data of a stopped node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Data {
    /// Discard unsynced data.
    DropUnsynced,
    /// Like [`Data::DropUnsynced`], but keep a different part of the unsynced data in each file.
    Tear,
    /// Like [`Data::DropUnsynced`], but also discard the data in subdirectories that was synced within this many
    /// milliseconds (at most 1000). This models a drive that acknowledges syncs from its cache.
    LoseTail(u64),
    /// Flip one bit.
    FlipBit,
    /// Overwrite one block with another block.
    Misdirect,
    /// Delete all data.
    Wipe,
    /// Save a copy of the data.
    Keep,
    /// Restore the saved copy.
    Restore,
}

impl Data {
    /// Whether synced data may be lost.
    #[must_use]
    pub fn destroys(self) -> bool {
        matches!(
            self,
            Data::LoseTail(_) | Data::FlipBit | Data::Misdirect | Data::Wipe | Data::Restore
        )
    }
}

/// Which version of the program a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Program {
    /// The current version.
    Current,
    /// A stand-in for the next version, with its own format.
    Next,
}

/// One step of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Set the state of the link from the first node to the second.
    Wire(NodeIndex, NodeIndex, Wire),
    /// Heal all links.
    HealWires,
    /// Kill a process with SIGKILL, without losing its data.
    Kill(NodeIndex),
    /// Stop a process gracefully and wait for it to exit.
    Stop(NodeIndex),
    /// Start a process, unless it is running.
    Start(NodeIndex),
    /// Wait until every other node knows that this node votes.
    AwaitVote(NodeIndex),
    /// Suspend a process.
    Pause(NodeIndex),
    /// Resume a suspended process.
    Resume(NodeIndex),
    /// Limit a process to this percentage of a CPU; 100 removes the limit.
    Processor(NodeIndex, u8),
    /// Change the behavior of a wall clock.
    Clock(NodeIndex, Clock),
    /// Change the behavior of a disk.
    Disk(NodeIndex, Disk),
    /// Change the data of a stopped node.
    Data(NodeIndex, Data),
    /// Run this version after the node's next restart.
    Program(NodeIndex, Program),
    /// Start a second process on a copy of a node's data. It must exit, or the other nodes must reject it.
    Clone(NodeIndex),
    /// All nodes and users get new certificates.
    RenewCerts,
    /// Take the next step of a topology change. The number selects one of the steps that are possible for this node.
    Topology(NodeIndex, u8),
}

/// The effect of an executed action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The action changed the cluster.
    Changed,
    /// The action had no effect, because the state already held or there was no target.
    Nothing,
}

impl Effect {
    /// Returns [`Effect::Changed`] if `changed` is true.
    #[must_use]
    pub fn if_changed(changed: bool) -> Effect {
        if changed {
            Effect::Changed
        } else {
            Effect::Nothing
        }
    }
}

/// The reason why an engine did not execute an action.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// This engine or machine does not support the action. The string names the missing feature.
    #[error("not possible here: {0}")]
    NotHere(String),
    /// The action failed, which is a harness error and invalidates the run.
    #[error("failed: {0}")]
    Failed(String),
}

impl Action {
    /// Whether it ends a fault or a part of one.
    #[must_use]
    pub fn heals(&self) -> bool {
        matches!(
            self,
            Action::Wire(_, _, Wire::Open)
                | Action::HealWires
                | Action::Start(_)
                | Action::AwaitVote(_)
                | Action::Resume(_)
                | Action::Processor(_, 100)
                | Action::Clock(_, Clock::True)
                | Action::Disk(_, Disk::Healthy)
                | Action::Program(_, Program::Current)
        )
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{self:?}")
    }
}

/// Draws a duration, in whole milliseconds.
fn between(random: &mut Random, low_ms: u64, high_ms: u64) -> Duration {
    Duration::from_millis(random.between(low_ms, high_ms))
}
