//! Records of evicted regions, as stored in the configuration and sent in heartbeats.
//!
//! An operator evicts a region that is down for a long time, so that tombstone collection can continue without it. The
//! region's nodes must then replace their stores. `replica/membership/rejoin/stores.rs` implements this.

use std::collections::BTreeMap;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, RegionId};

/// A region was given up for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Eviction {
    /// Which one.
    pub region: RegionId,
    /// When. What its nodes stored before they heard of it is outdated.
    pub at: Hlc,
    /// Everything that the region had written up to this is known to others. Later than `at` when all its nodes began anew and
    /// have merged in what was written there late.
    pub known: Hlc,
}

/// Whose stores count no more, and whose do again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Evictions {
    /// The newest eviction of each region that has had one.
    pub regions: BTreeMap<RegionId, Eviction>,
    /// The eviction after which each node's store began.
    pub renewed: BTreeMap<NodeId, Hlc>,
}

impl Evictions {
    /// Whether this eviction of a region is among them, or a later one.
    pub fn has(&self, eviction: &Eviction) -> bool {
        let held = self.regions.get(&eviction.region);
        held.is_some_and(|it| it.at >= eviction.at)
    }

    /// The eviction after which a node's store began; zero for none.
    pub fn renewed(&self, node: NodeId) -> Hlc {
        self.renewed.get(&node).copied().unwrap_or(Hlc::ZERO)
    }

    /// These, with what others have newer.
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

/// After which eviction of its region a node's store began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renewed {
    /// Which node.
    pub node: NodeId,
    /// That of this moment.
    pub at: Hlc,
    /// If the node says it of itself: the late writes of its previous store are merged in. If another node says it: this store
    /// is outdated, and every replica holds all entries that the sender has of it.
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
