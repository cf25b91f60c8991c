//! The configuration's record of a move (rebalancing), and the rules for starting, advancing and rolling back a move.
//!
//! All shards of a topology change pass through the three [`Stage`]s together. A stage ends when every node has completed it, except for
//! two kinds of nodes. An *absent* node is unreachable, and catches up when it returns (`absence.rs`). A *force-removed* node is one that
//! an operator has declared permanently gone. Only one change can move data at a time.
//!
//! A *replica set* is the replicas of a shard in one region. Its *generation* is a configuration version that distinguishes it from the
//! region's earlier sets. The generation is 0 at first. When a move changes a set of several replicas, the region's new sets get the
//! version that started the move.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;

use super::{Absences, deciders, may_follow};
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, NodeId, RegionId};
use crate::limits::COPY_BYTES_PER_SECOND;
use crate::quorum::is_majority;
use crate::topology::{Keyspace, Topology};

/// The stage of a move.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stage {
    /// New replicas copy rows and logs. They do not count toward quorums.
    Learning,
    /// A strong operation needs quorums of both the old and the new replicas. The new replicas copy the Paxos votes (promises and accepted
    /// values) of the old replicas.
    Joint,
    /// The new replicas vote and serve clients. They fetch the last entries of the old replicas.
    Moved,
}

impl Stage {
    const ALL: [Stage; 3] = [Stage::Learning, Stage::Joint, Stage::Moved];

    /// The name of the stage in status output and in the documentation.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Learning => "learning",
            Stage::Joint => "joint",
            Stage::Moved => "moved",
        }
    }
}

/// A move in progress. Its target is the topology of its configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    /// The topology before the move, plus any keyspaces that were added since. Its list of former nodes is empty.
    pub from: Arc<Topology>,
    /// The configuration version that started the move.
    pub begun: u64,
    /// The current stage.
    pub stage: Stage,
    /// The force-removed nodes. The move does not wait for them, and accepts no more data from them.
    pub given_up: BTreeSet<NodeId>,
    /// The regions in which the move changes a replica set that has, or will have, more than one node. Their new
    /// replica sets have the generation `begun`.
    pub sealing: BTreeSet<RegionId>,
    /// The maximum rate at which each node copies data in the `learning` stage, in bytes per second.
    pub max_rate: NonZeroU64,
}

impl Move {
    fn begin(before: &Topology, next: &Topology, version: u64) -> Result<Move, MoveRefused> {
        let mut from = with_keyspaces_of(before, next)?;
        from.former.clear();
        Ok(Move {
            sealing: regions_to_seal(&from, next),
            from: Arc::new(from),
            begun: version,
            stage: Stage::Learning,
            given_up: BTreeSet::new(),
            max_rate: COPY_BYTES_PER_SECOND,
        })
    }

    /// Extends the move to the keyspaces that `next` adds. Fails if that would change the regions in `sealing`, or if a
    /// shard could start on a force-removed node.
    fn with_keyspaces_of(&self, next: &Topology) -> Result<Move, MoveRefused> {
        let from = Arc::new(with_keyspaces_of(&self.from, next)?);
        let fits = self.given_up.is_empty() && regions_to_seal(&from, next) == self.sealing;
        let wider = Move {
            from,
            ..self.clone()
        };
        fits.then_some(wider).ok_or(MoveRefused::UnderWay)
    }

    /// Whether the move can be rolled back. It cannot after a force-removal, because the removed node would count toward quorums again.
    /// In the meantime, a node that lost data may have recovered its votes without consulting the removed node.
    fn may_roll_back(&self) -> bool {
        self.stage < Stage::Moved && self.given_up.is_empty()
    }
}

/// The rebalancing state in a configuration. It has the default value before the first move.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Moves {
    /// The move in progress.
    pub under_way: Option<Move>,
    /// The last version that changed the role of any replica. It identifies the current stage.
    pub since: u64,
    /// The newest stage that has ended, identified by the version that started it. Every node has completed it, except for the nodes
    /// that missed it.
    pub done: u64,
    /// For each region, the last version in which one of its nodes was force-removed.
    pub losses: BTreeMap<RegionId, u64>,
    /// The generation of each region's replica sets before the move in progress. A region that is not listed has
    /// generation 0.
    pub generations: BTreeMap<RegionId, u64>,
    /// The nodes that moves are skipping or have skipped.
    pub absences: Absences,
}

/// The reason why a topology change was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveRefused {
    /// The topology renumbers nodes or keyspaces, or changes a keyspace's type or shard count.
    Unrelated,
    /// Another move is in progress.
    UnderWay,
    /// The move cannot be rolled back, because the new replicas already serve clients or nodes were force-removed.
    TooLateToGoBack,
    /// The change both purges a keyspace (deletes its data) and moves data.
    Purges,
    /// The change adds a keyspace whose voting regions are all still joining.
    OnlyInNewRegions,
    /// The change force-removes this node, but the node is still in the topology.
    Stays(NodeId),
    /// The force-removed nodes may be the only ones that know a chosen value, or are needed to decide the next version.
    NoQuorumLeft,
    /// The remaining replicas in a region would be a minority, and could not commit their pending entries.
    MinorityLeft,
}

/// Whether both topologies have the same nodes in the same zones, and place their common keyspaces on the same nodes in the same roles.
/// Keyspaces that have no regions in `other`, because they were purged, are ignored.
pub fn same_places(one: &Topology, other: &Topology) -> bool {
    let same = |(id, (a, b)): (KeyspaceId, (&Keyspace, &Keyspace))| {
        let vote_alike = one.voting_regions(id).eq(other.voting_regions(id));
        b.regions.is_empty() || (vote_alike && (&a.regions, a.replicas) == (&b.regions, b.replicas))
    };
    let both = one.keyspaces.iter().zip(&other.keyspaces);
    one.regions == other.regions && (0..).map(KeyspaceId).zip(both).all(same)
}

/// Whether `next` *purges* a keyspace, which leaves it without regions and deletes its data. A purge is not a move: each node deletes the
/// shards when it learns of the change.
pub fn purges(before: &Topology, next: &Topology) -> bool {
    let mut both = before.keyspaces.iter().zip(&next.keyspaces);
    both.any(|(before, next)| next.regions.is_empty() && !before.regions.is_empty())
}

impl Moves {
    /// The move state for a new `version` that changes the topology from `before` to `next` and force-removes the nodes
    /// in `given_up`. A change that restores the placement from before the current move rolls that move back.
    ///
    /// # Errors
    /// [`MoveRefused`] if the change is not allowed.
    pub fn followed_by(
        &self,
        (before, next): (&Topology, &Topology),
        given_up: &BTreeSet<NodeId>,
        version: u64,
    ) -> Result<Moves, MoveRefused> {
        if !may_follow(before, next) {
            return Err(MoveRefused::Unrelated);
        }
        let mut moves = self.clone();
        let (adds, purges) = (
            next.keyspaces.len() > before.keyspaces.len(),
            purges(before, next),
        );
        match (&self.under_way, same_places(before, next)) {
            (Some(it), true) if adds && !purges => {
                (moves.under_way, moves.since) = (Some(it.with_keyspaces_of(next)?), version);
                // Reject new keyspaces that need an absent node. The move might wait for that node's region for a long
                // time, with no way to roll back.
                let absent = &self.absences.absent;
                if !absent.is_empty() && moves.without(next, absent, version).is_none() {
                    return Err(MoveRefused::UnderWay);
                }
            }
            (Some(_), _) if adds || purges => return Err(MoveRefused::UnderWay),
            (_, true) => {}
            (None, false) if purges => return Err(MoveRefused::Purges),
            (None, false) => {
                (moves.under_way, moves.since) =
                    (Some(Move::begin(before, next, version)?), version);
            }
            (Some(it), false) if !same_places(&it.from, next) => return Err(MoveRefused::UnderWay),
            (Some(it), false) if !it.may_roll_back() => {
                return Err(MoveRefused::TooLateToGoBack);
            }
            (Some(_), false) => (moves.under_way, moves.since) = (None, version),
        }
        debug_assert!(
            match (&self.under_way, &moves.under_way) {
                (Some(old), Some(new)) => (old.begun, old.stage) == (new.begun, new.stage),
                (Some(old), None) => old.may_roll_back(),
                (None, new) => new.as_ref().is_none_or(|it| it.stage == Stage::Learning),
            },
            "a topology change can only start, keep or roll back a move"
        );
        moves.force_remove(next, given_up, version)?;
        if moves.since != self.since {
            // The stage restarts, so wait for the absent nodes again. After this change, the other nodes may no longer form the quorums
            // without them.
            moves.absences.absent.clear();
        }
        Ok(moves)
    }

    fn force_remove(
        &mut self,
        next: &Topology,
        nodes: &BTreeSet<NodeId>,
        version: u64,
    ) -> Result<(), MoveRefused> {
        if let Some(node) = nodes.iter().find(|node| next.has(**node)) {
            return Err(MoveRefused::Stays(*node));
        }
        let Some(under_way) = &mut self.under_way else {
            return Ok(());
        };
        let from = under_way.from.clone();
        for node in nodes.iter().filter(|node| from.has(**node)) {
            if under_way.given_up.insert(*node) {
                // Restart the stage, because its progress so far may have relied on this node.
                self.since = version;
                let region = from.region_of(*node);
                self.losses.extend(region.map(|it| (it, version)));
            }
        }
        let stays = |node| !under_way.given_up.contains(&node);
        let is_stuck =
            |nodes: &Vec<NodeId>| nodes.iter().any(|it| stays(*it)) && !is_majority(nodes, stays);
        if !nodes.is_empty()
            && from
                .shards()
                .any(|it| from.replicas(it).values().any(is_stuck))
        {
            return Err(MoveRefused::MinorityLeft);
        }
        let has_quorum = |shard| from.voters(shard).reached(stays);
        let is_known = || under_way.stage == Stage::Moved || from.shards().all(has_quorum);
        // A quorum of the old topology's configuration voters must remain, because they also decide the end of the move.
        match nodes.is_empty() || (deciders(&from).reached(stays) && is_known()) {
            true => Ok(()),
            false => Err(MoveRefused::NoQuorumLeft),
        }
    }

    /// Sets the copy rate of the move in progress, if a rate is given.
    #[must_use]
    pub(crate) fn at_rate(mut self, max_rate: Option<NonZeroU64>) -> Moves {
        if let Some((under_way, max_rate)) = self.under_way.as_mut().zip(max_rate) {
            under_way.max_rate = max_rate;
        }
        self
    }

    /// The move state for a new `version` that follows when every node has completed the current stage.
    #[must_use]
    pub(crate) fn next_stage(&self, version: u64) -> Moves {
        let next = |it: &Move| {
            let stage = *Stage::ALL.get(it.stage as usize + 1)?;
            Some(Move {
                stage,
                ..it.clone()
            })
        };
        let mut moves = Moves {
            under_way: self.under_way.as_ref().and_then(next),
            since: version,
            done: self.since,
            absences: self.missed_by(self.absences.absent.iter().copied()),
            ..self.clone()
        };
        if let (Some(ended), None) = (&self.under_way, &moves.under_way) {
            moves.absences.absent.clear();
            let sealed = ended.sealing.iter();
            moves
                .generations
                .extend(sealed.map(|it| (*it, ended.begun)));
        }
        moves
    }

    /// The generations of a region's replica sets before and after the move in progress.
    pub(crate) fn generations_of(&self, region: RegionId) -> [u64; 2] {
        let old = self.generations.get(&region).copied().unwrap_or(0);
        let sealing = self
            .under_way
            .as_ref()
            .filter(|it| it.sealing.contains(&region));
        [old, sealing.map_or(old, |it| it.begun)]
    }

    /// Whether the move in progress has force-removed a node.
    pub fn gives_up(&self, node: NodeId) -> bool {
        let under_way = self.under_way.as_ref();
        under_way.is_some_and(|it| it.given_up.contains(&node))
    }
}

/// Adds the new keyspaces of `next` to `before`. They start on the existing nodes, and move together with the other
/// keyspaces.
fn with_keyspaces_of(before: &Topology, next: &Topology) -> Result<Topology, MoveRefused> {
    let mut from = before.clone();
    let numbered = (0..).map(KeyspaceId).zip(&next.keyspaces);
    for (id, keyspace) in numbered.skip(before.keyspaces.len()) {
        let mut keyspace = keyspace.clone();
        keyspace
            .regions
            .retain(|it| before.regions.contains_key(it));
        // Until the move ends, limit the replication factor to the number of nodes that the keyspace's regions already have. Ignore regions
        // that will still have too few nodes after the move, such as a witness region, which only votes and serves no clients.
        let count = |topology: &Topology, region: &RegionId| {
            topology.regions.get(region).map_or(0, Vec::len)
        };
        let regions = keyspace.regions.iter();
        let full = regions.filter(|it| count(next, it) >= keyspace.replicas.into());
        let fewest = full
            .map(|it| count(before, it) as u16)
            .min()
            .unwrap_or(keyspace.replicas);
        keyspace.replicas = keyspace.replicas.min(fewest);
        let roles = keyspace.regions.iter().map(|it| (id, *it));
        from.read_only
            .extend(roles.filter(|it| next.read_only.contains(it)));
        from.keyspaces.push(keyspace);
        if from.voting_regions(id).next().is_none() {
            return Err(MoveRefused::OnlyInNewRegions);
        }
    }
    Ok(from)
}

/// The regions in which the change replaces, resizes or creates a set of several replicas.
///
/// A region must be able to decide where a failed replica's logs end. The older method is a *roster*, one list for the whole replica set,
/// which works only while the set keeps its nodes. The returned regions therefore switch to *seals*, which are separate decisions for each
/// writer.
fn regions_to_seal(before: &Topology, next: &Topology) -> BTreeSet<RegionId> {
    let mut regions = BTreeSet::new();
    for (old, new) in before.keyspaces.iter().zip(&next.keyspaces) {
        for region in &new.regions {
            let [old, new] = [(before, old), (next, new)].map(|(topology, keyspace)| {
                let nodes = topology
                    .regions
                    .get(region)
                    .filter(|_| keyspace.regions.contains(region));
                let nodes = nodes.map_or(&[][..], |it| it);
                (nodes.len().min(keyspace.replicas.into()), nodes)
            });
            if old != new && old.0.max(new.0) > 1 {
                regions.insert(*region);
            }
        }
    }
    regions
}

impl Encode for Move {
    fn encode(&self, out: &mut Encoder) {
        out.put(self.from.as_ref());
        out.number(self.begun);
        out.u8(self.stage as u8);
        out.list(self.given_up.iter().map(|node| u64::from(node.0)));
        out.list(self.sealing.iter().map(|region| u64::from(region.0)));
        out.number(self.max_rate.get());
    }
    fn decode(input: &mut Decoder) -> Decoded<Move> {
        let (from, begun) = (Arc::new(input.get()?), input.number("version")?);
        let what = "rebalancing stage";
        let stage = Stage::ALL.get(usize::from(input.u8(what)?));
        let given_up = super::numbers(input.list("nodes")?, "node")?;
        let sealing = super::numbers(input.list("regions")?, "region")?;
        let max_rate = NonZeroU64::new(input.number("rate")?);
        Ok(Move {
            max_rate: max_rate.ok_or(DecodeError::Malformed { what: "rate" })?,
            from,
            begun,
            stage: *stage.ok_or(DecodeError::Malformed { what })?,
            given_up: given_up.into_iter().map(NodeId).collect(),
            sealing: sealing.into_iter().map(RegionId).collect(),
        })
    }
}

/// Omits the absences. [`Configuration`](super::Configuration) encodes them separately, if there are any.
impl Encode for Moves {
    fn encode(&self, out: &mut Encoder) {
        out.option(self.under_way.as_ref());
        out.number(self.since);
        out.number(self.done);
        for versions in [&self.losses, &self.generations] {
            out.list(
                versions
                    .iter()
                    .map(|(region, it)| (u64::from(region.0), *it)),
            );
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Moves> {
        let region = |number| u8::try_from(number).ok().map(RegionId);
        Ok(Moves {
            under_way: input.option()?,
            since: input.number("version")?,
            done: input.number("version")?,
            losses: BTreeMap::from_iter(input.map("losses", region)?),
            generations: BTreeMap::from_iter(input.map("generations", region)?),
            absences: Absences::default(),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Move, Moves);
