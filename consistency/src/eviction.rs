//! Records of evicted regions, as stored in the configuration and sent in heartbeats.
//!
//! An operator evicts a region that is down for a long time, so that tombstone collection can continue without it. The region's nodes must
//! then replace their stores. `replica/membership/rejoin/stores.rs` implements this.
//!
//! A *late write* is a write that the evicted region acknowledged and that no other region received. When the region returns, each of its
//! nodes merges the late writes from its outdated store.

use std::collections::BTreeMap;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, RegionId};

/// The eviction of a region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Eviction {
    /// The evicted region.
    pub region: RegionId,
    /// The time of the eviction. Data that the region's nodes stored before they learned of it is outdated.
    pub at: Hlc,
    /// Other regions have all of the region's writes up to this time. It is later than `at` once all of the region's
    /// nodes have replaced their stores and merged their late writes.
    pub known: Hlc,
}

/// The evicted regions, and the nodes that have replaced their outdated stores.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Evictions {
    /// The newest eviction of each region that has had one.
    pub regions: BTreeMap<RegionId, Eviction>,
    /// For each node that has replaced its store, the time of the eviction that caused the replacement.
    pub renewed: BTreeMap<NodeId, Hlc>,
}

impl Evictions {
    /// Whether this eviction, or a later eviction of the same region, is recorded.
    pub fn has(&self, eviction: &Eviction) -> bool {
        let held = self.regions.get(&eviction.region);
        held.is_some_and(|it| it.at >= eviction.at)
    }

    /// The time of the eviction that caused a node to replace its store, or zero if there was none.
    pub fn renewed(&self, node: NodeId) -> Hlc {
        self.renewed.get(&node).copied().unwrap_or(Hlc::ZERO)
    }

    /// Merges two sets of records, and keeps the newer record for each region and node.
    #[must_use]
    pub fn joined(mut self, other: &Evictions) -> Evictions {
        for eviction in other.regions.values() {
            let held = self.regions.entry(eviction.region).or_insert(*eviction);
            if (held.at, held.known) < (eviction.at, eviction.known) {
                *held = *eviction;
            }
        }
        for (node, at) in &other.renewed {
            if self.renewed(*node) < *at {
                self.renewed.insert(*node, *at);
            }
        }
        self
    }
}

impl Encode for Evictions {
    fn encode(&self, out: &mut Encoder) {
        out.list(self.regions.values().copied());
        let renewed = self.renewed.iter();
        out.list(renewed.map(|(node, at)| (u64::from(node.0), *at)));
    }
    fn decode(input: &mut Decoder) -> Decoded<Evictions> {
        let regions: Vec<Eviction> = input.list("evictions")?;
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(Evictions {
            regions: regions.into_iter().map(|it| (it.region, it)).collect(),
            renewed: BTreeMap::from_iter(input.map("stores after evictions", node)?),
        })
    }
}

/// A report, sent in heartbeats, that a node's store was created after an eviction of its region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renewed {
    /// The node.
    pub node: NodeId,
    /// The time of the eviction.
    pub at: Hlc,
    /// The meaning depends on the sender:
    ///
    /// - If `node` is the sender: whether it has merged the late writes of its previous store.
    /// - Otherwise: whether the store of `node` is outdated, and every replica has all of the entries that the sender
    ///   has from that store.
    pub merged: bool,
}

impl Encode for Renewed {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.node.0.into());
        out.put(&self.at);
        out.bool(self.merged);
    }
    fn decode(input: &mut Decoder) -> Decoded<Renewed> {
        Ok(Renewed {
            node: NodeId(input.small("node")?),
            at: input.get()?,
            merged: input.bool("merged")?,
        })
    }
}

impl Encode for Eviction {
    fn encode(&self, out: &mut Encoder) {
        out.u8(self.region.0);
        out.put(&self.at);
        out.put(&self.known);
    }
    fn decode(input: &mut Decoder) -> Decoded<Eviction> {
        Ok(Eviction {
            region: RegionId(input.u8("region")?),
            at: input.get()?,
            known: input.get()?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Evictions, Renewed, Eviction);
