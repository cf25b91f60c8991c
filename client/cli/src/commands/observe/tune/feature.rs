//! The things that an outage can affect, and how badly.

use clap::ValueEnum;

use super::operation::{Level, Operation};

/// Ordered by severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Outcome {
    /// Background work waits for the nodes.
    Delayed,
    /// The result depends on timing.
    AtRisk,
    Unavailable,
    /// The data is gone, unless the disks return.
    Lost,
}

impl Outcome {
    pub(super) fn name(self) -> &'static str {
        match self {
            Outcome::Delayed => "delayed",
            Outcome::AtRisk => "at-risk",
            Outcome::Unavailable => "unavailable",
            Outcome::Lost => "lost",
        }
    }
}

pub(super) fn unless(works: bool) -> Option<Outcome> {
    (!works).then_some(Outcome::Unavailable)
}

pub(super) fn at_risk(may_fail: bool) -> Option<Outcome> {
    may_fail.then_some(Outcome::AtRisk)
}

// The report prints these comments as its legend.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Feature {
    /// No copy of the rows, or of their encryption keys, is left. Only the disks or a backup can bring them back
    Data,
    /// No copy of the consumers and their positions is left
    SystemData,
    /// Writes that no other region has received yet are lost, unless the disks return
    RecentWrites,
    EventualReads,
    EventualWrites,
    SessionReads,
    SessionWrites,
    StrongReads,
    /// Locks and streams at level strong need the same replicas
    StrongWrites,
    RegionalReads,
    RegionalWrites,
    Transactions,
    /// Session and strong requests wait if their session has seen the last writes of a lost node
    SessionTokens,
    /// Bounded reads fail once the outage is longer than their bound
    BoundedReads,
    /// The first write of a subject and erasures fail, because they write an encryption key
    SubjectKeys,
    /// The shares of the lost nodes cannot be spent. All other shares can
    QuotaShares,
    /// Change streams, watches and consumers cannot read the keyspace, because a shard has no reachable replica in any region
    Streams,
    /// Streams receive no further changes from a region that has lost some of its nodes. With one replica per region,
    /// eventual consumers and streams with `order_by_key` continue
    StreamDelivery,
    /// Streams and consumers at level stable stop advancing
    StableStreams,
    /// Consumers cannot pull changes or save their positions
    Consumers,
    /// `hansa backup create` fails
    Backups,
    /// A continuous backup stops if every region lacks a majority of some shard. Otherwise it marks its times as incomplete
    ContinuousBackups,
    /// The topology, indexes and default levels cannot be changed
    TopologyChanges,
    /// Access rules and tokens cannot be changed or revoked
    AccessChanges,
    /// Moving shards may have to wait until the nodes return or are removed
    Rebalancing,
    /// Deleted and expired rows keep their disk space
    TombstoneCollection,
}

impl Feature {
    pub(super) fn of(operation: Operation) -> Feature {
        match operation {
            Operation::Read(Level::Eventual) => Feature::EventualReads,
            Operation::Write(Level::Eventual) => Feature::EventualWrites,
            Operation::Read(Level::Session) => Feature::SessionReads,
            Operation::Write(Level::Session) => Feature::SessionWrites,
            Operation::Read(Level::Strong) => Feature::StrongReads,
            Operation::Write(Level::Strong) => Feature::StrongWrites,
            Operation::Read(Level::Regional) => Feature::RegionalReads,
            Operation::Write(Level::Regional) => Feature::RegionalWrites,
            Operation::Transaction => Feature::Transactions,
        }
    }

    pub(super) fn name(self) -> String {
        self.to_possible_value()
            .map(|it| it.get_name().to_owned())
            .unwrap_or_default()
    }

    pub(super) fn explanation(self) -> Option<String> {
        Some(self.to_possible_value()?.get_help()?.to_string())
    }
}
