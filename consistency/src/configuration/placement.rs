//! The role of each replica of one shard. During a *move* (a rebalancing), the roles of the old and new replicas depend on the stage:
//!
//! | Stage | Receive entries | Count as writers | Vote | Serve clients |
//! | --- | --- | --- | --- | --- |
//! | `learning` | old and new | old | old | old |
//! | `joint` | old and new | old and new | a quorum of each | old |
//! | `moved` | old and new | old and new | new | new |
//!
//! The *writers* are the replicas whose logs may contain writes to the shard.
//!
//! If a region has several replicas, the replicas that vote there also *commit* the region's log entries: an entry is committed once a
//! majority of them has stored it.
//!
//! A new replica counts as a writer one stage before it serves writes. By the time it serves them, every node includes it in the
//! region's *closed timestamp*, the time up to which a node has all of that region's writes.
//!
//! A replica in a read-only region receives entries and serves reads below the `strong` level. It is neither a writer
//! nor a voter, so making a region writable or read-only requires a move.
//!
//! In a regional keyspace, the table applies to each region separately.

#[cfg(feature = "mutants")]
mod mutants;

use super::{Moves, Stage};
use crate::key::{NodeId, RegionId, ShardId};
use crate::quorum::{Committers, ReplicaSet, Voters};
use crate::topology::Topology;

/// The replicas of a shard.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Placement {
    old: Replicas,
    new: Replicas,
    /// The old and new replicas together, with joint quorums.
    both: Replicas,
    regions: Vec<RegionSets>,
    /// `None` if the old and new replicas are the same.
    stage: Option<Stage>,
    /// In a regional keyspace, the roles within the region of the node that uses this placement.
    regional: Option<RegionalRoles>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct RegionalRoles {
    voters: Voters,
    servers: Voters,
}

/// The replicas of a shard in one topology.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Replicas {
    pub(super) all: Voters,
    /// The replicas outside read-only regions.
    pub(super) voting: Voters,
}

impl Replicas {
    pub(super) fn of(topology: &Topology, shard: ShardId) -> Replicas {
        let all = Voters::new(topology.replicas(shard));
        let voting = match topology.read_only.is_empty() {
            true => all.clone(),
            false => all.within(topology.voting_regions(shard.keyspace)),
        };
        Replicas { all, voting }
    }

    fn and(&self, new: &Replicas) -> Replicas {
        let both = |old: &Voters, new: &Voters| match old == new {
            true => new.clone(),
            false => Voters::joint(old, new),
        };
        Replicas {
            all: both(&self.all, &new.all),
            voting: both(&self.voting, &new.voting),
        }
    }
}

/// The replica sets of a shard in one region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RegionSets {
    /// The current set, or `None` if the shard is moving into the region.
    pub old: Option<ReplicaSet>,
    /// The set after the move, if it differs from the current set.
    pub new: Option<ReplicaSet>,
    /// The nodes that commit the entries of both sets. `None` if each set is a single node, which commits its own
    /// entries.
    pub committers: Option<Committers>,
}

impl RegionSets {
    fn of(region: RegionId, [old, new]: [&Voters; 2], moves: &Moves) -> RegionSets {
        let [before, after] = moves.generations_of(region);
        let [old, new] = [(old, before), (new, after)].map(|(voters, generation)| {
            let nodes = voters.regions().get(&region)?.clone();
            Some(ReplicaSet { generation, nodes })
        });
        let stage = moves.under_way.as_ref().map(|it| it.stage);
        // If an operator has force-removed all nodes of a set, the set takes no part in commits.
        let is_gone = |set: &ReplicaSet| set.nodes.iter().all(|it| moves.gives_up(*it));
        let committing = match (&old, &new, stage) {
            (Some(old), Some(new), Some(Stage::Joint)) if !is_gone(old) => vec![old, new],
            (_, Some(new), Some(Stage::Joint | Stage::Moved)) => vec![new],
            _ => old.iter().chain(&new).take(1).collect(),
        };
        let are_several = old.iter().chain(&new).any(|it| it.nodes.len() > 1);
        let committing = committing.into_iter().map(|it| it.nodes.clone());
        RegionSets {
            committers: are_several.then(|| Committers::new(committing)),
            new: new.filter(|it| Some(it) != old.as_ref()),
            old,
        }
    }

    /// The sets that exist, starting with the old set.
    pub fn iter(&self) -> impl Iterator<Item = &ReplicaSet> {
        self.old.iter().chain(&self.new)
    }
}

impl Placement {
    /// The placement of a shard. During a move, `topology` is the target topology.
    pub fn of(topology: &Topology, moves: &Moves, shard: ShardId) -> Placement {
        let under_way = moves.under_way.as_ref();
        let new = Replicas::of(topology, shard);
        let old = under_way.map_or_else(|| new.clone(), |it| Replicas::of(&it.from, shard));
        let both = old.and(&new);
        let sets = |region: &RegionId| RegionSets::of(*region, [&old.all, &new.all], moves);
        let regions: Vec<RegionSets> = both.all.regions().keys().map(sets).collect();
        let changes = old != new || regions.iter().any(|it| it.new.is_some());
        Placement {
            stage: under_way.filter(|_| changes).map(|it| it.stage),
            old,
            new,
            both,
            regions,
            regional: None,
        }
    }

    /// Like [`Placement::of`], but a regional keyspace has only the voters in the region of `node`.
    pub fn seen_by(node: NodeId, topology: &Topology, moves: &Moves, shard: ShardId) -> Placement {
        let mut placement = Placement::of(topology, moves, shard);
        if topology.is_regional(shard.keyspace) {
            let near = |all: &Voters| all.within(topology.region_of(node).into_iter());
            let (servers, new) = (near(placement.servers()), near(&placement.new.voting));
            // A region that gains or loses the shard has no votes to hand over.
            let changes =
                servers != new && !servers.regions().is_empty() && !new.regions().is_empty();
            let voters = match placement.stage {
                Some(Stage::Joint) if changes => Voters::joint(&servers, &new),
                _ => servers.clone(),
            };
            placement.regional = Some(RegionalRoles { voters, servers });
        }
        placement
    }

    /// The stage of the shard's move, or `None` if the shard does not move.
    pub fn stage(&self) -> Option<Stage> {
        self.stage
    }

    /// Whether the move changes the shard's replicas or voters.
    pub(crate) fn has_other_replicas(&self) -> bool {
        self.old != self.new
    }

    /// The replicas that receive log entries.
    pub fn holders(&self) -> &Voters {
        &self.both.all
    }

    /// The replicas that count as writers. A client's session may depend on log entries from any of them.
    pub fn writers(&self) -> &Voters {
        match self.stage {
            Some(Stage::Learning) => &self.old.voting,
            _ => &self.both.voting,
        }
    }

    /// The replicas that vote on strong operations.
    pub fn voters(&self) -> &Voters {
        self.regional
            .as_ref()
            .map_or(self.all_voters(), |it| &it.voters)
    }

    /// The replicas that serve strong operations.
    pub(crate) fn coordinators(&self) -> &Voters {
        self.regional
            .as_ref()
            .map_or(self.servers(), |it| &it.servers)
    }

    /// The voters of all regions, also in a regional keyspace.
    pub(crate) fn all_voters(&self) -> &Voters {
        match self.stage {
            Some(Stage::Joint) => &self.both.voting,
            _ => self.servers(),
        }
    }

    /// The replicas that serve writes. Any quorum of them knows every chosen value, unless the keyspace is regional.
    pub fn servers(&self) -> &Voters {
        &self.serving().voting
    }

    /// The replicas that serve reads at levels weaker than `strong`: [`Placement::servers`], and the replicas in
    /// read-only regions.
    pub fn readers(&self) -> &Voters {
        &self.serving().all
    }

    fn serving(&self) -> &Replicas {
        match self.stage {
            Some(Stage::Learning | Stage::Joint) => &self.old,
            Some(Stage::Moved) | None => &self.new,
        }
    }

    /// The replicas that hold the shard after the move.
    pub fn target(&self) -> &Voters {
        &self.new.all
    }

    /// Whether a node must copy the Paxos votes (promises and accepted values) of the other replicas in this stage.
    pub(crate) fn takes_votes(&self, node: NodeId) -> bool {
        self.voters().is_joint() && self.new.voting.contains(node)
    }

    /// Whether a node is a new replica that may still lack data.
    pub fn is_learner(&self, node: NodeId) -> bool {
        self.stage.is_some_and(|it| it < Stage::Moved)
            && self.new.all.contains(node)
            && !self.old.all.contains(node)
    }

    /// The replica sets of all regions.
    pub fn sets(&self) -> impl Iterator<Item = &ReplicaSet> {
        self.regions.iter().flat_map(RegionSets::iter)
    }

    /// The replica sets in a node's region, or `None` if the node does not hold the shard.
    pub(crate) fn sets_near(&self, node: NodeId) -> Option<&RegionSets> {
        let has = |sets: &&RegionSets| sets.iter().any(|it| it.has(node));
        self.regions.iter().find(has)
    }

    /// The nodes that commit a node's entries, or `None` if the node commits them alone.
    pub fn committers(&self, node: NodeId) -> Option<&Committers> {
        self.sets_near(node)?.committers.as_ref()
    }
}
