//! The configuration: the versioned cluster metadata that all nodes agree on.
//!
//! A [`Configuration`] contains the topology, the progress of rebalancing, the evicted regions, the default consistency
//! levels and the time ranges of lost writes. This module defines the data, its encoding and the rules for valid
//! changes. It has no protocol state. `replica/membership/reconfigure.rs` explains the protocol with a worked example.
//!
//! # Terms
//!
//! - The *topology* describes the cluster's regions, nodes and keyspaces.
//! - An operator *evicts* a region that is down for a long time, so that tombstone collection can continue without it.
//! - The *stored format* is the version of the on-disk layout and the peer protocol.
//! - The versions form a *chain*: the [`deciders`] (configuration voters) of each version choose the next one, using [`Chain`] messages.
//! - A configuration is *applied* once an operator has applied a topology. Until then, each node uses its own topology
//!   file.
//! - A [`Move`] is a rebalancing from one topology to the next. It has three [`Stage`]s.
//! - A node is *given up* if an operator has force-removed it, and *absent* if a move continues without it until it
//!   returns.
//!
//! # Invariants
//!
//! - Stored data refers to nodes and keyspaces by number, so a later topology must keep each node number in its region
//!   and each keyspace's type and shard count ([`may_follow`]).
//! - At most one move is in progress. It can be rolled back only before [`Stage::Moved`], and only if no node was given
//!   up.
//! - The roles of replicas depend only on the topology and the [`Moves`], so nodes with the same applied version compute the same
//!   [`Placement`].
//!
//! # Reading order
//!
//! 1. This file: the configuration, proposed changes and messages.
//! 2. `configuration/moves.rs`: starting, advancing and rolling back a move.
//! 3. `configuration/placement.rs`: the role of each replica in each stage.
//! 4. `configuration/absence.rs`: the conditions under which a move can continue without a node.
//! 5. `configuration/stranded.rs`: changes that would prevent a node from ever voting again.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::eviction::{Eviction, Evictions};
use crate::gap::Gap;
use crate::key::{ClusterId, KeyspaceId, NodeId, RegionId};
use crate::limits::DECIDERS_PER_REGION;
use crate::quorum::Voters;
use crate::topology::{Keyspace, Mixing, Topology, ValueType, spread};
use crate::version::Ballot;

mod absence;
mod moves;
mod placement;
mod stranded;

pub use absence::Absences;
pub use moves::{Move, MoveRefused, Moves, Stage, purges, same_places};
pub use placement::{Placement, RegionSets};

/// A flag in the encoded version, set once a shard has moved. The encoding then has the nodes that have left the cluster and the [`Moves`]
/// after the `description` field.
const HAS_MOVES: u64 = 1 << 63;

/// A flag in the encoded version, set if [`Absences`] follow the moves.
const HAS_ABSENCES: u64 = 1 << 62;

/// A flag in the encoded version, set if the encoding ends with evictions, default levels and the time ranges of lost writes.
const HAS_SETTINGS: u64 = 1 << 61;

/// Set in the encoded number of a region that is read-only for a keyspace.
const READ_ONLY: u64 = 1 << 8;

/// Set in the encoded value type of a regional keyspace.
const REGIONAL: u8 = 1 << 7;

/// The stored format that version 0.5.0 introduces. It is the oldest format in which a node runs.
pub const FORMAT_6: u8 = 6;

/// The stored format that version 0.6.0 introduces.
pub const FORMAT_7: u8 = 7;

/// The ID under which a node's store votes on configurations. A store that may have lost a vote takes a new ID.
pub type StoreName = u64;

/// One version of the configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Configuration {
    /// The version number, starting at 1.
    pub version: u64,
    /// The regions, nodes and keyspaces after any move in progress has finished. It is in effect only if the
    /// configuration [is applied](Configuration::is_applied).
    pub topology: Arc<Topology>,
    /// For each configuration voter, the ID of its store. Only that store may vote on the next version.
    pub stores: BTreeMap<NodeId, StoreName>,
    /// The same topology with its names and addresses. The core does not read it. Empty while nodes use their topology
    /// files.
    pub description: Bytes,
    /// The progress of rebalancing.
    pub moves: Moves,
    /// The evicted regions.
    pub evictions: Evictions,
    /// The default consistency levels for requests that do not specify one. The core does not read them.
    pub default_levels: Bytes,
    /// The time ranges in which each node may have lost writes, oldest first.
    pub gaps: BTreeMap<NodeId, Vec<Gap>>,
}

impl Configuration {
    /// The placeholder for the time before the first version is decided, when each node reads `topology` from its topology file.
    pub fn of_files(topology: Arc<Topology>) -> Configuration {
        Configuration {
            version: 0,
            topology,
            stores: BTreeMap::new(),
            description: Bytes::new(),
            moves: Moves::default(),
            evictions: Evictions::default(),
            default_levels: Bytes::new(),
            gaps: BTreeMap::new(),
        }
    }

    /// Whether this topology replaces the nodes' topology files.
    pub fn is_applied(&self) -> bool {
        !self.description.is_empty()
    }

    /// The topology that a node uses to open its store at startup. The store may not contain this configuration version yet. During a move,
    /// this is the old topology if the node was part of it, because the node may have voted in those shards. With the new topology, a
    /// leaving node would have no shards, and would skip the startup check for data loss.
    pub fn opening_topology(&self, node: NodeId) -> &Arc<Topology> {
        let from = self.moves.under_way.as_ref().map(|it| &it.from);
        from.filter(|it| it.has(node)).unwrap_or(&self.topology)
    }
}

/// A proposed change for the next version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposal {
    /// The version on which the proposal is based, or 0 for the first version. The proposal is abandoned if another
    /// successor is chosen.
    pub after: u64,
    /// The proposed change.
    pub change: Change,
    /// The monotonic time after which the proposal is not retried. A proposal that was accepted by then may still be
    /// chosen.
    pub deadline: Duration,
}

/// How a version differs from the one before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Another topology is applied.
    Topology {
        /// The new topology.
        topology: Arc<Topology>,
        /// The new [`Configuration::description`]. It must not be empty, because an empty description means that no topology was applied.
        description: Bytes,
        /// The leaving nodes to force-remove. The move does not wait for them.
        given_up: BTreeSet<NodeId>,
        /// The new [`Move::max_rate`], or `None` to keep the current rate.
        max_rate: Option<NonZeroU64>,
    },
    /// The default levels change.
    DefaultLevels(Bytes),
    /// A region is evicted.
    Evict(Eviction),
    /// A node has lost its unreplicated writes from this time range.
    Gap(NodeId, Gap),
}

/// The messages that decide and distribute configuration versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Chain {
    /// This version is chosen.
    Chosen(Arc<Configuration>),
    /// Asks a voter to promise a ballot.
    Prepare {
        /// The version to be decided.
        version: u64,
        /// The ballot, which identifies the attempt in every response.
        ballot: Ballot,
    },
    /// The voter has promised the ballot.
    Promised {
        /// The ballot promised.
        ballot: Ballot,
        /// The ID of the sender's store.
        store: StoreName,
        /// The ballot and configuration that the sender has accepted for the same version, if any.
        accepted: Option<(Ballot, Arc<Configuration>)>,
    },
    /// Asks a voter to accept a configuration as the next version.
    Accept {
        /// The ballot of the proposal.
        ballot: Ballot,
        /// The proposed configuration.
        next: Arc<Configuration>,
    },
    /// The voter has accepted the proposal.
    Accepted {
        /// The ballot.
        ballot: Ballot,
    },
    /// The voter rejected the ballot, because it has promised a higher one.
    Refused {
        /// The rejected ballot.
        ballot: Ballot,
    },
}

impl Chain {
    /// Whether the message is a promise or an acceptance, which its sender must honor even after a crash.
    pub fn is_vote(&self) -> bool {
        matches!(self, Chain::Promised { .. } | Chain::Accepted { .. })
    }
}

/// The configuration voters of a topology, which decide the next version: the lowest-numbered nodes of each region,
/// spread over its zones.
pub fn deciders(topology: &Topology) -> Voters {
    let first = |(region, nodes): (&RegionId, &Vec<NodeId>)| {
        (*region, spread(nodes, DECIDERS_PER_REGION, |node| node))
    };
    Voters::new(topology.regions.iter().map(first).collect())
}

/// Whether `next` may follow `before`: the node and keyspace numbers in stored data must keep their meaning.
pub fn may_follow(before: &Topology, next: &Topology) -> bool {
    let stays = |(before, next): (&Keyspace, &Keyspace)| {
        (before.value_type, before.shards) == (next.value_type, next.shards)
            && before.regions.is_empty() <= next.regions.is_empty()
    };
    let mut known = before.nodes().chain(before.former.keys().copied());
    let is_held = |keyspace: &Keyspace| {
        let known = |region| next.regions.contains_key(region);
        keyspace.shards > 0 && keyspace.replicas > 0 && keyspace.regions.iter().all(known)
    };
    let is_voted_on = |(id, _): &(KeyspaceId, RegionId)| {
        next.voting_regions(*id).next().is_some()
            || next.keyspace(*id).is_some_and(|it| it.regions.is_empty())
    };
    let keeps_quorum = |id| next.is_purged(id) || before.is_regional(id) == next.is_regional(id);
    before.cluster == next.cluster
        && before.unpurged_keyspaces().all(keeps_quorum)
        && next.read_only.iter().all(is_voted_on)
        && known.all(|node| before.region_of(node) == next.region_of(node))
        && before.keyspaces.len() <= next.keyspaces.len()
        && before.keyspaces.iter().zip(&next.keyspaces).all(stays)
        && before.system.is_some() <= next.system.is_some()
        && before.system.iter().zip(&next.system).all(stays)
        && next.keyspaces.iter().chain(&next.system).all(is_held)
}

fn numbers<T: TryFrom<u64>>(numbers: Vec<u64>, what: &'static str) -> Decoded<Vec<T>> {
    let small = |number| T::try_from(number).map_err(|_| DecodeError::Malformed { what });
    numbers.into_iter().map(small).collect()
}

/// A keyspace and its read-only regions, which are encoded as flags.
struct Placed(Keyspace, Vec<RegionId>);

impl Encode for Placed {
    fn encode(&self, out: &mut Encoder) {
        let Placed(keyspace, read_only) = self;
        let mark = |region| READ_ONLY * u64::from(read_only.contains(region));
        out.u8(keyspace.value_type as u8 | (REGIONAL * u8::from(keyspace.is_regional)));
        out.list(keyspace.regions.iter().map(|it| u64::from(it.0) | mark(it)));
        out.number(keyspace.replicas.into());
        out.number(keyspace.shards.into());
        out.bool(keyspace.mixing == Mixing::StrongOnly);
        out.option(keyspace.ttl.map(|ttl| ttl.as_millis() as u64).as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Placed> {
        let what = "keyspace type";
        let first = input.u8(what)?;
        let value_type = ValueType::ALL.get(usize::from(first & !REGIONAL));
        let marked: Vec<u64> = input.list("regions")?;
        let regions = numbers(marked.iter().map(|it| it & !READ_ONLY).collect(), "region")?;
        let read_only = marked.iter().zip(&regions);
        let read_only = read_only.filter(|(marked, _)| *marked & READ_ONLY != 0);
        let read_only = read_only.map(|(_, region)| RegionId(*region)).collect();
        let keyspace = Keyspace {
            value_type: *value_type.ok_or(DecodeError::Malformed { what })?,
            regions: regions.into_iter().map(RegionId).collect(),
            replicas: input.small("replicas")?,
            shards: input.small("shards")?,
            mixing: match input.bool("mixing")? {
                true => Mixing::StrongOnly,
                false => Mixing::StrongWins,
            },
            ttl: input.option()?.map(Duration::from_millis),
            is_regional: first & REGIONAL != 0,
        };
        Ok(Placed(keyspace, read_only))
    }
}

impl Encode for Topology {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.cluster.0);
        out.number(self.regions.len() as u64);
        for (region, nodes) in &self.regions {
            out.u8(region.0);
            out.list(nodes.iter().map(|node| u64::from(node.0)));
        }
        out.list(self.keyspaces.iter().enumerate().map(|(at, keyspace)| {
            let id = KeyspaceId(at as u16);
            let all_regions = (id, RegionId(0))..=(id, RegionId(u8::MAX));
            let read_only = self.read_only.range(all_regions);
            Placed(keyspace.clone(), read_only.map(|it| it.1).collect())
        }));
        let system = self.system.clone().map(|it| Placed(it, Vec::new()));
        out.option(system.as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Topology> {
        let cluster = ClusterId(input.number("cluster")?);
        let mut regions = BTreeMap::new();
        for _ in 0..input.small::<u8>("regions")? {
            let region = RegionId(input.u8("region")?);
            let nodes = numbers(input.list("nodes")?, "node")?;
            regions.insert(region, nodes.into_iter().map(NodeId).collect());
        }
        let keyspaces: Vec<Placed> = input.list("keyspaces")?;
        let numbered = (0..=u16::MAX).map(KeyspaceId).zip(&keyspaces);
        let read_only = numbered.flat_map(|(id, it)| it.1.iter().map(move |region| (id, *region)));
        Ok(Topology {
            cluster,
            regions,
            read_only: read_only.collect(),
            keyspaces: keyspaces.into_iter().map(|it| it.0).collect(),
            system: input.option::<Placed>()?.map(|it| it.0),
            former: BTreeMap::new(),
        })
    }
}

impl Encode for Configuration {
    fn encode(&self, out: &mut Encoder) {
        let has_moves = self.moves != Moves::default();
        let has_absences = self.moves.absences != Absences::default();
        let has_settings = self.evictions != Evictions::default()
            || !self.default_levels.is_empty()
            || !self.gaps.is_empty();
        let marks = (HAS_MOVES * u64::from(has_moves))
            | (HAS_ABSENCES * u64::from(has_absences))
            | (HAS_SETTINGS * u64::from(has_settings));
        out.number(self.version | marks);
        out.put(self.topology.as_ref());
        let stores = self.stores.iter();
        out.list(stores.map(|(node, store)| (u64::from(node.0), *store)));
        out.bytes(&self.description);
        if has_moves {
            let former = self.topology.former.iter();
            out.list(former.map(|(node, region)| (u64::from(node.0), u64::from(region.0))));
            out.put(&self.moves);
        }
        if has_absences {
            out.put(&self.moves.absences);
        }
        if has_settings {
            out.put(&self.evictions);
            out.bytes(&self.default_levels);
            let gaps = self.gaps.iter();
            let gaps = gaps.flat_map(|(node, all)| all.iter().map(|it| (u64::from(node.0), *it)));
            out.list(gaps.collect::<Vec<_>>().into_iter());
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Configuration> {
        let node = |number| u16::try_from(number).ok().map(NodeId);
        let version = input.number("configuration version")?;
        let mut topology: Topology = input.get()?;
        let stores = BTreeMap::from_iter(input.map("stores", node)?);
        let (description, mut moves) = (input.bytes("description")?, Moves::default());
        if version & HAS_MOVES != 0 {
            let (nodes, regions): (Vec<_>, Vec<_>) = input
                .map::<_, u64>("former nodes", node)?
                .into_iter()
                .unzip();
            let regions = numbers(regions, "region")?.into_iter().map(RegionId);
            topology.former = nodes.into_iter().zip(regions).collect();
            moves = input.get()?;
        }
        if version & HAS_ABSENCES != 0 {
            moves.absences = input.get()?;
        }
        let (mut evictions, mut default_levels) = Default::default();
        let mut gaps = BTreeMap::<NodeId, Vec<Gap>>::new();
        if version & HAS_SETTINGS != 0 {
            (evictions, default_levels) = input.get()?;
            for (number, gap) in input.list::<(u64, Gap)>("gaps")? {
                let of = node(number).ok_or(DecodeError::Malformed { what: "gaps" })?;
                gaps.entry(of).or_default().push(gap);
            }
        }
        Ok(Configuration {
            gaps,
            evictions,
            default_levels,
            version: version & !(HAS_MOVES | HAS_ABSENCES | HAS_SETTINGS),
            topology: Arc::new(topology),
            stores,
            description,
            moves,
        })
    }
}

impl Encode for Arc<Configuration> {
    fn encode(&self, out: &mut Encoder) {
        out.put(self.as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Arc<Configuration>> {
        input.get().map(Arc::new)
    }
}

impl Encode for Chain {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Chain::Chosen(chosen) => {
                out.u8(0);
                out.put(chosen);
            }
            Chain::Prepare { version, ballot } => {
                out.u8(1);
                out.number(*version);
                out.put(ballot);
            }
            Chain::Promised {
                ballot,
                store,
                accepted,
            } => {
                out.u8(2);
                out.put(ballot);
                out.number(*store);
                out.option(accepted.as_ref());
            }
            Chain::Accept { ballot, next } => {
                out.u8(3);
                out.put(ballot);
                out.put(next);
            }
            Chain::Accepted { ballot } => {
                out.u8(4);
                out.put(ballot);
            }
            Chain::Refused { ballot } => {
                out.u8(5);
                out.put(ballot);
            }
        }
    }

    fn decode(input: &mut Decoder) -> Decoded<Chain> {
        let what = "configuration message";
        Ok(match input.u8(what)? {
            0 => Chain::Chosen(input.get()?),
            1 => Chain::Prepare {
                version: input.number("configuration version")?,
                ballot: input.get()?,
            },
            2 => Chain::Promised {
                ballot: input.get()?,
                store: input.number("store")?,
                accepted: input.option()?,
            },
            3 => Chain::Accept {
                ballot: input.get()?,
                next: input.get()?,
            },
            4 => Chain::Accepted {
                ballot: input.get()?,
            },
            5 => Chain::Refused {
                ballot: input.get()?,
            },
            _ => return Err(DecodeError::Malformed { what }),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Topology, Configuration, Arc<Configuration>, Chain);

#[cfg(test)]
mod tests;
