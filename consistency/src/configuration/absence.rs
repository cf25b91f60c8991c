//! The configuration's record of absent nodes, and the conditions under which a move can continue without them.
//!
//! A *move* is a rebalancing, which proceeds in stages. An *absent* node is an unresponsive node that a move continues without, and that
//! catches up later. A move can skip a node only if the topology change does not affect the node's region, and the other nodes still form
//! the necessary quorums. `docs/internals/decisions/0031-a-move-does-without-who-is-absent.md` gives the reasons.

use std::collections::{BTreeMap, BTreeSet};

use super::placement::Replicas;
use super::{Moves, deciders};
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, ShardId};
use crate::quorum::Voters;
use crate::topology::{Topology, ValueType};

/// The nodes that moves are skipping or have skipped.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Absences {
    /// The nodes for which the current stage does not wait.
    pub absent: BTreeSet<NodeId>,
    /// The nodes that missed a stage and are not known to have caught up, each with the last stage that it completed.
    pub missed: BTreeMap<NodeId, u64>,
    /// The nodes that every node in `missed` has in its own, older topology. A node accepts messages only from nodes in its topology,
    /// so one of these nodes must stay in the cluster to send it the later configuration versions.
    pub known: BTreeSet<NodeId>,
}

impl Moves {
    /// The move state for a new `version` that restarts the current stage without the `absent` nodes. Returns `None` if
    /// the move to the topology `to` needs one of those nodes.
    pub fn without(&self, to: &Topology, absent: &BTreeSet<NodeId>, version: u64) -> Option<Moves> {
        let under_way = self.under_way.as_ref()?;
        let is_present = |node| !absent.contains(&node) && !self.gives_up(node);
        let is_unchanged = |node: &NodeId| {
            let region = to.region_of(*node);
            let [old, new] = [&*under_way.from, to].map(|it| it.regions.get(&region?));
            old.is_some() && old == new
        };
        let mut known = self.known_to_absent().into_iter();
        let can_catch_up = known.any(|it| to.has(it) && is_present(it));
        let may_move = |shard| self.moves_without(shard, [&under_way.from, to], absent);
        let is_enough = can_catch_up && deciders(to).reached(is_present);
        (is_enough && absent.iter().all(is_unchanged) && to.shards().all(may_move)).then(|| {
            let mut moves = self.clone();
            (moves.absences.absent, moves.since) = (absent.clone(), version);
            moves
        })
    }

    /// Whether a shard can move from its replicas in the first topology to those in the second while some nodes are
    /// absent.
    fn moves_without(
        &self,
        shard: ShardId,
        topologies: [&Topology; 2],
        absent: &BTreeSet<NodeId>,
    ) -> bool {
        let [old, new] = topologies.map(|it| Replicas::of(it, shard));
        let keeps_role = |node: &NodeId| {
            let region = topologies[1].region_of(*node);
            let role = |Replicas { all, voting }: &Replicas| {
                [all, voting].map(|it| it.regions().get(&region?).cloned())
            };
            role(&old) == role(&new)
        };
        let has_absent = |replicas: &Voters| replicas.nodes().any(|it| absent.contains(&it));
        // A quota shard cannot move while a voter is absent. A quota is a bounded counter, of which each replica may spend a *share*. The
        // absent voter still uses the old placement, so it could inherit a former replica's share, although the new placement gives that
        // share to another node.
        let keyspace = topologies[1].keyspace(shard.keyspace);
        let may_take_shares =
            keyspace.is_some_and(|it| it.value_type == ValueType::Quota) && has_absent(&old.voting);
        // A shard cannot move with both an absent and a force-removed replica. The absent replica may have log entries of the removed node,
        // and could deliver them after sessions have stopped waiting for that node's writes.
        let may_hide_entries = has_absent(&old.all) && old.all.nodes().any(|it| self.gives_up(it));
        let is_present = |node| !absent.contains(&node) && !self.gives_up(node);
        old == new
            || (absent.iter().all(keeps_role)
                && !(may_take_shares || may_hide_entries)
                && old.voting.reached(is_present)
                && new.voting.reached(is_present))
    }

    fn known_to_absent(&self) -> BTreeSet<NodeId> {
        match self
            .under_way
            .as_ref()
            .filter(|_| self.absences.missed.is_empty())
        {
            Some(under_way) => under_way.from.nodes().collect(),
            None => self.absences.known.clone(),
        }
    }

    /// A copy of the absences in which `nodes` are the only nodes that have missed stages.
    pub(crate) fn missed_by(&self, nodes: impl Iterator<Item = NodeId>) -> Absences {
        let missed: BTreeMap<NodeId, u64> = nodes.map(|it| (it, self.done_by(it))).collect();
        Absences {
            absent: self.absences.absent.clone(),
            known: match missed.is_empty() {
                true => BTreeSet::new(),
                false => self.known_to_absent(),
            },
            missed,
        }
    }

    /// The newest stage that a node is known to have completed. A stage is identified by the configuration version that started it.
    pub fn done_by(&self, node: NodeId) -> u64 {
        let missed = self.absences.missed.get(&node);
        missed.copied().unwrap_or(self.done)
    }

    /// Whether the current stage skips a node, because the node is absent or force-removed.
    pub(crate) fn does_without(&self, node: NodeId) -> bool {
        self.absences.absent.contains(&node) || self.gives_up(node)
    }
}

impl Encode for Absences {
    fn encode(&self, out: &mut Encoder) {
        for nodes in [&self.absent, &self.known] {
            out.list(nodes.iter().map(|node| u64::from(node.0)));
        }
        out.list(
            self.missed
                .iter()
                .map(|(node, it)| (u64::from(node.0), *it)),
        );
    }
    fn decode(input: &mut Decoder) -> Decoded<Absences> {
        let node = |number| u16::try_from(number).ok().map(NodeId);
        let mut nodes = || {
            let numbers = super::numbers(input.list("nodes")?, "node")?;
            Decoded::Ok(numbers.into_iter().map(NodeId).collect())
        };
        Ok(Absences {
            absent: nodes()?,
            known: nodes()?,
            missed: BTreeMap::from_iter(input.map("nodes", node)?),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Absences);
