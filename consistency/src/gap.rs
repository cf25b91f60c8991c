//! Gaps: time ranges in which a region may have lost acknowledged writes, because its only replica lost its disk.
//!
//! `replica/membership/rejoin/lost/gaps.rs` records gaps and checks sessions against them.

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::limits::GAPS_MAX;

/// A time in which a region acknowledged writes that are nowhere any more: the disk of its only replica is gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct Gap {
    /// Everything up to this is held by somebody.
    pub from: Hlc,
    /// The region wrote nothing after this and before it told of the loss.
    pub to: Hlc,
}

impl Gap {
    /// Whether what was written at a moment may be lost.
    pub fn holds(&self, hlc: Hlc) -> bool {
        self.from < hlc && hlc < self.to
    }

    /// Adds it to earlier ones. Of too many the two oldest become one: who saw nothing between them is told of a loss all the same.
    pub fn add_to(self, gaps: &mut Vec<Gap>) {
        gaps.push(self);
        if gaps.len() > GAPS_MAX {
            let oldest = gaps.remove(0);
            gaps[0].from = oldest.from;
        }
    }
}

impl Encode for Gap {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.from);
        out.put(&self.to);
    }
    fn decode(input: &mut Decoder) -> Decoded<Gap> {
        Ok(Gap {
            from: input.get()?,
            to: input.get()?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Gap);
