//! Which nodes have which role for one shard. The roles differ only while it moves:
//!
//! | stage | get entries | may have written | vote | serve clients |
//! | --- | --- | --- | --- | --- |
//! | learning | old and new | old | old | old |
//! | joint | old and new | old and new | a quorum of each | old |
//! | moved | old and new | old and new | new | new |
//!
//! A new replica counts as a writer one stage before it writes: by then every node waits for its word.

use super::{Moves, Stage};
use crate::key::{NodeId, RegionId, ShardId};
use crate::quorum::Voters;
use crate::roster::ReplicaSet;
use crate::topology::Topology;

/// The replicas of a shard.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Placement {
    old: Voters,
    new: Voters,
    /// Both together, with joint quorums.
    both: Voters,
    regions: Vec<RegionSets>,
    /// `None` where old and new are the same.
    stage: Option<Stage>,
}

/// The replica sets of a shard in one region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RegionSets {
    /// The one that there is; none where the shard is on its way to the region.
    pub old: Option<ReplicaSet>,
    /// The one that a move leads to, if that is another.
    pub new: Option<ReplicaSet>,
    /// Whether the new one commits nothing before the old one is sealed. Otherwise no node is in both.
    pub needs_seal: bool,
}

impl RegionSets {
    fn of(region: RegionId, [old, new]: [&Voters; 2], moves: &Moves) -> RegionSets {
        let [before, after] = moves.generations_of(region);
        let [old, new] = [(old, before), (new, after)].map(|(voters, generation)| {
            let nodes = voters.regions().get(&region)?.clone();
            Some(ReplicaSet { generation, nodes })
        });
        // Nobody is left to seal a set that is given up, and nothing is taken from it.
        let is_moved = moves
            .under_way
            .as_ref()
            .is_some_and(|it| it.stage == Stage::Moved);
        let is_gone = |set: &ReplicaSet| is_moved && set.nodes.iter().all(|it| moves.gives_up(*it));
        RegionSets {
            needs_seal: before != after && old.as_ref().is_some_and(|it| !is_gone(it)),
            new: new.filter(|it| Some(it) != old.as_ref()),
            old,
        }
    }

    /// Those that there are, the old one first.
    pub fn iter(&self) -> impl Iterator<Item = &ReplicaSet> {
        self.old.iter().chain(&self.new)
    }
}

impl Placement {
    /// That of a shard of a topology, to which a move may be under way.
    pub fn of(topology: &Topology, moves: &Moves, shard: ShardId) -> Placement {
        let under_way = moves.under_way.as_ref();
        let new = Voters::new(topology.replicas(shard));
        let old = under_way.map_or_else(|| new.clone(), |it| Voters::new(it.from.replicas(shard)));
        let both = match old == new {
            true => new.clone(),
            false => Voters::joint(&old, &new),
        };
        let sets = |region: &RegionId| RegionSets::of(*region, [&old, &new], moves);
        let regions: Vec<RegionSets> = both.regions().keys().map(sets).collect();
        let changes = old != new || regions.iter().any(|it| it.new.is_some());
        Placement {
            stage: under_way.filter(|_| changes).map(|it| it.stage),
            old,
            new,
            both,
            regions,
        }
    }

    /// The same where new sets do not wait for a seal. Only a mutant calls it.
    pub(crate) fn without_seals(&self) -> Placement {
        let mut placement = self.clone();
        for sets in &mut placement.regions {
            sets.needs_seal &= self.stage != Some(Stage::Moved);
        }
        placement
    }

    /// The same with the quorums of the old replicas alone, or of the new. Only mutants call it.
    pub(crate) fn with_one_quorum(&self, old: bool) -> Placement {
        let one = if old { &self.old } else { &self.new };
        Placement {
            both: self.both.with_quorums_of(one),
            ..self.clone()
        }
    }

    /// How far the shard has moved; `None` where it stays.
    pub fn stage(&self) -> Option<Stage> {
        self.stage
    }

    /// Who gets entries.
    pub fn holders(&self) -> &Voters {
        &self.both
    }

    /// Whose entries a session may have seen.
    pub fn writers(&self) -> &Voters {
        match self.stage {
            Some(Stage::Learning) => &self.old,
            _ => &self.both,
        }
    }

    /// Whose quorum decides strong operations.
    pub fn voters(&self) -> &Voters {
        match self.stage {
            Some(Stage::Joint) => &self.both,
            _ => self.servers(),
        }
    }

    /// Who serves clients. A quorum of these knows everything that was decided.
    pub fn servers(&self) -> &Voters {
        match self.stage {
            Some(Stage::Learning | Stage::Joint) => &self.old,
            Some(Stage::Moved) | None => &self.new,
        }
    }

    /// Who holds the shard when the move has ended.
    pub fn target(&self) -> &Voters {
        &self.new
    }

    /// Whether a node is new here, and may lack anything.
    pub fn is_learner(&self, node: NodeId) -> bool {
        self.stage.is_some_and(|it| it < Stage::Moved)
            && self.new.contains(node)
            && !self.old.contains(node)
    }

    /// The replica sets of all regions.
    pub fn sets(&self) -> impl Iterator<Item = &ReplicaSet> {
        self.regions.iter().flat_map(RegionSets::iter)
    }

    /// Those of a node's region; none for who holds nothing.
    pub fn sets_near(&self, node: NodeId) -> Option<&RegionSets> {
        let has = |sets: &&RegionSets| sets.iter().any(|it| it.has(node));
        self.regions.iter().find(has)
    }

    /// Those that a node is in.
    pub fn sets_with(&self, node: NodeId) -> impl Iterator<Item = &ReplicaSet> {
        self.sets().filter(move |it| it.has(node))
    }
}
