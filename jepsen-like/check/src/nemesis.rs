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
    #[value(alias = "membership")]
    #[serde(alias = "membership")]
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

    /// The regions below which it is no more than another kind, or nothing at all.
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

    /// Whether it needs disks of the nodes' own, that keep only what was synced.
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

    /// Whether it may cost a disk something that it had synced. A cluster is promised to survive that on one node,
    /// so a run has one victim.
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

/// What one direction between two nodes does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Wire {
    /// As the WAN is without faults.
    Open,
    /// Nothing comes out, nobody is told; what a connection holds comes out after the heal.
    Blackhole,
    /// Connections are reset, new ones too.
    Reset,
    /// What comes out is thrown away, the connection stays up and never recovers.
    HalfOpen,
    /// So much later, milliseconds.
    Delay(u64),
    /// Up to so much later, milliseconds.
    Jitter(u64),
    /// Lost, permille.
    Loss(u64),
    /// Twice, permille.
    Duplication(u64),
    /// At most so many bytes a second.
    Bandwidth(u64),
}

/// What a wall clock shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Clock {
    /// The time.
    True,
    /// The time and so many milliseconds.
    Offset(i64),
    /// So many permille of the seconds that pass.
    Rate(u64),
    /// Always the same.
    Frozen,
}

/// What a disk does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disk {
    /// What it should.
    Healthy,
    /// Syncs fail, and what they should have kept is gone at the next power cut.
    FailSyncs,
    /// One sync fails, and what it should have kept is gone at the next power cut. Later ones succeed, but for the first one
    /// through each other file that was open.
    FailSync,
    /// Writes fail: no space is left.
    Full,
    /// Every sync takes so many milliseconds longer.
    Slow(u64),
}

/// What happens to the data of a node that does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Data {
    /// What was not synced is gone.
    DropUnsynced,
    /// As [`Data::DropUnsynced`], and of what was not synced a part is there, of each file another.
    Tear,
    /// As [`Data::DropUnsynced`], and of what lies in directories below the top, what was synced in the last so many
    /// milliseconds is gone too: a drive that said yes and kept it in its cache. At most 1000.
    LoseTail(u64),
    /// One bit somewhere is another.
    FlipBit,
    /// One block somewhere is another block's.
    Misdirect,
    /// Everything is gone.
    Wipe,
    /// A copy is put aside.
    Keep,
    /// The copy is put back.
    Restore,
}

impl Data {
    /// Whether something that was synced may be gone.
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
    /// This one.
    Current,
    /// A stand-in for the next one, with a format of its own.
    Next,
}

/// One thing to do to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// One direction between two nodes changes.
    Wire(NodeIndex, NodeIndex, Wire),
    /// All directions are as without faults.
    HealWires,
    /// A process ends by SIGKILL; of its data nothing is lost.
    Kill(NodeIndex),
    /// A process is asked to end, and is waited for.
    Stop(NodeIndex),
    /// A process that ended is started; nothing where it runs.
    Start(NodeIndex),
    /// Nothing more is done until every other node has heard that this one votes.
    AwaitVote(NodeIndex),
    /// A process stands still.
    Pause(NodeIndex),
    /// It goes on.
    Resume(NodeIndex),
    /// A process gets so many percent of a processor; 100 for all it wants.
    Processor(NodeIndex, u8),
    /// A wall clock changes.
    Clock(NodeIndex, Clock),
    /// A disk changes.
    Disk(NodeIndex, Disk),
    /// The data of a node that does not run changes.
    Data(NodeIndex, Data),
    /// A node runs this version from its next start on.
    Program(NodeIndex, Program),
    /// A second process is started on a copy of a node's data, and has to be refused by the others or to end.
    Clone(NodeIndex),
    /// All nodes and users get new certificates.
    RenewCerts,
    /// The next step in changing the topology; of what may be done about this node, the number chooses one.
    Topology(NodeIndex, u8),
}

/// What an action did that was carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Something is otherwise than before.
    Changed,
    /// Nothing: all was so already, or there was nothing to do it to.
    Nothing,
}

impl Effect {
    /// [`Effect::Changed`] if so.
    #[must_use]
    pub fn if_changed(changed: bool) -> Effect {
        if changed {
            Effect::Changed
        } else {
            Effect::Nothing
        }
    }
}

/// Why an engine did not carry an action out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// This engine, or this machine, has no means for it; what would be needed.
    #[error("not possible here: {0}")]
    NotHere(String),
    /// It was tried and failed: the harness is broken, and the run with it.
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
