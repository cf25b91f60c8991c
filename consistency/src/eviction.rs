//! What is said of a region that was evicted: see `replica/membership/eviction.rs`.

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

/// After which eviction of its region a node's store began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renewed {
    /// Which node.
    pub node: NodeId,
    /// That of this moment.
    pub at: Hlc,
    /// What the store before this one held of late writes is merged in. Said by the node itself only.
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
