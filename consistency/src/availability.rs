//! The rules for when a feature must work, derived from the replicas that a request needs.
//!
//! The rules are a specification: no replica consults them. The harness checks progress against them, the manual's table of
//! available features is generated from them, and `hansa tune --what-if` applies them to an assumed outage.

use std::time::Duration;

use crate::quorum::majority;

/// The longest time without progress while a feature's requirement is met.
pub const STALL_MAX: Duration = Duration::from_secs(15);

/// The longest time without progress after all faults have ended.
pub const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// The replicas of one shard in one region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCount {
    /// The number of replicas.
    pub all: usize,
    /// The number of replicas that work, and that the client's region can reach.
    pub up: usize,
}

impl ReplicaCount {
    /// Whether a majority of the replicas is up.
    pub fn has_majority(&self) -> bool {
        self.up >= majority(self.all)
    }

    /// Whether the replicas that are down could have acknowledged a write without the others.
    pub fn is_majority_down(&self) -> bool {
        self.all - self.up >= majority(self.all)
    }
}

/// The replicas of one shard, as seen from the client's region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// The voting replicas in the client's region. The count is zero if that region does not vote on the shard.
    pub local: ReplicaCount,
    /// The replicas in each region that votes on the shard, including the client's region.
    pub voters: Vec<ReplicaCount>,
}

/// The replicas that a request needs. A region is *intact* if a majority of its replicas is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Requirement {
    /// No replica of the cluster.
    Nothing,
    /// One replica in any region.
    Replica,
    /// One intact region.
    AnyRegion,
    /// The client's own region is intact.
    OwnRegion,
    /// Two intact regions.
    TwoRegions,
    /// A majority of the regions is intact.
    Quorum,
    /// All regions are intact.
    EveryRegion,
}

impl Requirement {
    /// Whether these replicas suffice.
    pub fn is_met(self, reach: &Reach) -> bool {
        let intact = reach.voters.iter().filter(|it| it.has_majority()).count();
        match self {
            Requirement::Nothing => true,
            Requirement::Replica => reach.voters.iter().any(|it| it.up > 0),
            Requirement::AnyRegion => intact >= 1,
            Requirement::OwnRegion => reach.local.has_majority(),
            Requirement::TwoRegions => intact >= 2,
            Requirement::Quorum => intact >= majority(reach.voters.len()),
            Requirement::EveryRegion => intact == reach.voters.len(),
        }
    }
}

/// A kind of request or background work whose availability is specified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Feature {
    /// A read or scan at `eventual`.
    EventualRead,
    /// A write at `eventual`.
    EventualWrite,
    /// A write that waits for a second region.
    ReplicatedWrite,
    /// A request at `session`. It also needs the writes that its session has really seen or made.
    Session,
    /// A read at `bounded`, which must know that no region has older writes.
    BoundedRead,
    /// A request at `regional`.
    Regional,
    /// A request at `strong`.
    Strong,
    /// A request at `strong` or a transaction in a session. It also needs the writes that its session has really seen or made.
    StrongInSession,
    /// Acquiring and releasing a lock.
    Lock,
    /// A transaction across keys.
    Transaction,
    /// An index query at `eventual`.
    IndexQuery,
    /// A write under a unique index.
    UniqueWrite,
    /// The delivery of a new write by an `eventual` change stream.
    Stream,
    /// The delivery of a new write by a `stable` change stream, which promises that every region has the write.
    StableStream,
    /// The delivery of a new write to a named consumer, whose position is stored at `strong`.
    Consumer,
    /// The delivery of a new write by `hansa-sink`, which is a consumer.
    Sink,
    /// Adding a new write to a continuous backup.
    ContinuousBackup,
    /// An eventually consistent read of a DynamoDB table.
    TableRead,
    /// A write, consistent read or transaction on a DynamoDB table.
    TableWrite,
    /// The delivery of a new write by the stream of a DynamoDB table, which must work wherever the table accepts writes.
    TableStream,
    /// The deletion of an expired DynamoDB item.
    TableExpiry,
    /// A read or write at an edge site.
    SiteRequest,
    /// The download of a new write from the hub to an edge site.
    SiteLink,
    /// The upload of an edge site's write, which the hub applies with strong operations.
    SiteUpload,
}

impl Feature {
    /// The replicas that the feature needs in principle. An implementation that needs more has a fault.
    pub fn requirement(self) -> Requirement {
        match self {
            Feature::SiteRequest => Requirement::Nothing,
            Feature::EventualRead | Feature::IndexQuery | Feature::TableRead => {
                Requirement::Replica
            }
            Feature::EventualWrite | Feature::Session | Feature::Stream | Feature::SiteLink => {
                Requirement::AnyRegion
            }
            Feature::Regional => Requirement::OwnRegion,
            Feature::ReplicatedWrite => Requirement::TwoRegions,
            Feature::Strong
            | Feature::StrongInSession
            | Feature::Lock
            | Feature::Transaction
            | Feature::UniqueWrite
            | Feature::Consumer
            | Feature::Sink
            | Feature::ContinuousBackup
            | Feature::TableWrite
            | Feature::TableExpiry
            | Feature::SiteUpload => Requirement::Quorum,
            Feature::TableStream => Feature::TableWrite.requirement(),
            Feature::BoundedRead | Feature::StableStream => Requirement::EveryRegion,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Requirement::*;
    use super::*;

    /// Returns the requirements that are met if these numbers of three replicas are up. The first region is the client's.
    fn met(up: &[usize]) -> Vec<Requirement> {
        let voters: Vec<_> = up.iter().map(|&up| ReplicaCount { all: 3, up }).collect();
        let local = voters[0];
        let reach = Reach { local, voters };
        let all = [
            Replica,
            AnyRegion,
            OwnRegion,
            TwoRegions,
            Quorum,
            EveryRegion,
        ];
        all.into_iter().filter(|it| it.is_met(&reach)).collect()
    }

    #[test]
    fn requirements_count_regions_with_a_majority_of_replicas() {
        assert_eq!(met(&[2, 2, 2]).len(), 6);
        assert_eq!(met(&[1, 2, 3]), [Replica, AnyRegion, TwoRegions, Quorum]);
        assert_eq!(met(&[3, 0, 0]), [Replica, AnyRegion, OwnRegion]);
        assert_eq!(met(&[1, 1, 1]), [Replica]);
        assert_eq!(met(&[0, 0, 0]), []);
        assert_eq!(met(&[0, 0, 2, 2]), [Replica, AnyRegion, TwoRegions]);
    }

    #[test]
    fn half_of_the_replicas_is_a_majority_on_neither_side() {
        let half = ReplicaCount { all: 2, up: 1 };
        assert!(!half.has_majority() && !half.is_majority_down());
        assert!(!ReplicaCount::default().has_majority());
    }
}
