//! Which nodes have which role for one shard. The roles differ only while it moves:
//!
//! | stage | get entries | may have written | vote | serve clients |
//! | --- | --- | --- | --- | --- |
//! | learning | old and new | old | old | old |
//! | joint | old and new | old and new | a quorum of each | old |
//! | moved | old and new | old and new | new | new |
//!
//! A new replica counts as a writer one stage before it writes: by then every node waits for its word.

use super::{Move, Stage};
use crate::key::{NodeId, ShardId};
use crate::quorum::Voters;
use crate::topology::Topology;

/// The replicas of a shard.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Placement {
    old: Voters,
    new: Voters,
    /// Both together, with joint quorums.
    both: Voters,
    /// `None` where old and new are the same.
    stage: Option<Stage>,
}

impl Placement {
    /// That of a shard of a topology, to which a move may be under way.
    pub fn of(topology: &Topology, under_way: Option<&Move>, shard: ShardId) -> Placement {
        let new = Voters::new(topology.replicas(shard));
        let old = under_way.map(|it| (Voters::new(it.from.replicas(shard)), it.stage));
        match old.filter(|(old, _)| *old != new) {
            Some((old, stage)) => Placement {
                both: Voters::joint(&old, &new),
                stage: Some(stage),
                old,
                new,
            },
            None => Placement {
                old: new.clone(),
                both: new.clone(),
                stage: None,
                new,
            },
        }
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

    /// The sets of replicas that commit logs together, each within a region. Some are named twice.
    pub fn sets(&self) -> impl Iterator<Item = &Vec<NodeId>> {
        let new = self.stage.map(|_| self.new.regions().values());
        self.old.regions().values().chain(new.into_iter().flatten())
    }

    /// The one of those that a node is in; none for who holds nothing.
    pub fn set_of(&self, node: NodeId) -> &[NodeId] {
        let set = self.sets().find(|nodes| nodes.contains(&node));
        set.map_or(&[], |nodes| nodes)
    }
}
