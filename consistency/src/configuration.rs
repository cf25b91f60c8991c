//! The configuration: one numbered value that says what a cluster is like. Its next version is decided by the deciders of the
//! present one (`replica/membership/chain.rs`). Before the first version every node goes by its own topology file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{ClusterId, NodeId, RegionId};
use crate::limits::DECIDERS_PER_REGION;
use crate::quorum::Voters;
use crate::topology::{Keyspace, Mixing, Topology, ValueType};
use crate::version::Ballot;

/// The format from which on a cluster may have a configuration.
pub const FORMAT_CONFIGURED: u8 = 2;

/// The name that a store votes under. A store that may have forgotten a vote takes a new one.
pub type StoreName = u64;

/// One version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Configuration {
    /// Its place in the chain, from 1.
    pub version: u64,
    /// Who there is, and who holds what.
    pub topology: Arc<Topology>,
    /// The store with which each decider counts for the next version.
    pub stores: BTreeMap<NodeId, StoreName>,
    /// The same topology with its names and addresses. The core does not read it.
    pub description: Bytes,
}

/// What somebody wants of the next version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposal {
    /// The version that it follows; 0 for the first one. It is given up when another one has followed that.
    pub after: u64,
    /// As in [`Configuration`].
    pub topology: Arc<Topology>,
    /// As in [`Configuration`].
    pub description: Bytes,
    /// It is not begun again after this, on the monotonic clock. What was accepted by then is still decided.
    pub deadline: Duration,
}

/// What nodes say to each other about the configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Chain {
    /// This version is chosen.
    Chosen(Arc<Configuration>),
    /// Promise me this ballot.
    Prepare {
        /// For which version.
        version: u64,
        /// The ballot; it names the attempt in every answer.
        ballot: Ballot,
    },
    /// Promised.
    Promised {
        /// The ballot promised.
        ballot: Ballot,
        /// The sender's store.
        store: StoreName,
        /// What it has accepted for the same version.
        accepted: Option<(Ballot, Arc<Configuration>)>,
    },
    /// Accept this as the next version.
    Accept {
        /// Under this ballot.
        ballot: Ballot,
        /// The version.
        next: Arc<Configuration>,
    },
    /// Accepted.
    Accepted {
        /// The ballot.
        ballot: Ballot,
    },
    /// Refused: a higher ballot is promised.
    Refused {
        /// The ballot refused.
        ballot: Ballot,
    },
}

impl Chain {
    /// Whether it tells what its sender will not take back, whatever happens to it.
    pub fn is_vote(&self) -> bool {
        matches!(self, Chain::Promised { .. } | Chain::Accepted { .. })
    }
}

/// Who decides the version after one with this topology: the first nodes of each region.
pub fn deciders(topology: &Topology) -> Voters {
    let first = |(region, nodes): (&RegionId, &Vec<NodeId>)| {
        let nodes = nodes.iter().copied().take(DECIDERS_PER_REGION);
        (*region, nodes.collect())
    };
    Voters::new(topology.regions.iter().map(first).collect())
}

/// Whether a replica can go from one topology to the next while it serves: no shard moves, and keyspaces are only added.
pub fn may_follow(before: &Topology, next: &Topology) -> bool {
    let stays = |(before, next): (&Keyspace, &Keyspace)| {
        let place = |it: &Keyspace| (it.value_type, it.regions.clone(), it.replicas, it.shards);
        place(before) == place(next)
    };
    let is_held = |keyspace: &Keyspace| {
        let known = |region| next.regions.contains_key(region);
        keyspace.shards > 0 && keyspace.replicas > 0 && keyspace.regions.iter().all(known)
    };
    (before.cluster, &before.regions) == (next.cluster, &next.regions)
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

impl Encode for Keyspace {
    fn encode(&self, out: &mut Encoder) {
        out.u8(self.value_type as u8);
        out.list(self.regions.iter().map(|region| u64::from(region.0)));
        out.number(self.replicas.into());
        out.number(self.shards.into());
        out.bool(self.mixing == Mixing::StrongOnly);
        out.option(self.ttl.map(|ttl| ttl.as_millis() as u64).as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Keyspace> {
        let what = "type of a keyspace";
        let value_type = ValueType::ALL.get(usize::from(input.u8(what)?));
        let regions = numbers(input.list("regions")?, "region")?;
        Ok(Keyspace {
            value_type: *value_type.ok_or(DecodeError::Malformed { what })?,
            regions: regions.into_iter().map(RegionId).collect(),
            replicas: input.small("replicas")?,
            shards: input.small("shards")?,
            mixing: match input.bool("mixing")? {
                true => Mixing::StrongOnly,
                false => Mixing::StrongWins,
            },
            ttl: input.option()?.map(Duration::from_millis),
        })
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
        out.list(self.keyspaces.iter().cloned());
        out.option(self.system.as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Topology> {
        let cluster = ClusterId(input.number("cluster")?);
        let mut regions = BTreeMap::new();
        for _ in 0..input.small::<u8>("regions")? {
            let region = RegionId(input.u8("region")?);
            let nodes = numbers(input.list("nodes")?, "node")?;
            regions.insert(region, nodes.into_iter().map(NodeId).collect());
        }
        Ok(Topology {
            cluster,
            regions,
            keyspaces: input.list("keyspaces")?,
            system: input.option()?,
        })
    }
}

impl Encode for Configuration {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.version);
        out.put(self.topology.as_ref());
        let stores = self.stores.iter();
        out.list(stores.map(|(node, store)| (u64::from(node.0), *store)));
        out.bytes(&self.description);
    }
    fn decode(input: &mut Decoder) -> Decoded<Configuration> {
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(Configuration {
            version: input.number("configuration version")?,
            topology: Arc::new(input.get()?),
            stores: BTreeMap::from_iter(input.map("stores", node)?),
            description: input.bytes("description")?,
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
        let what = "message about the configuration";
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
mod tests;
