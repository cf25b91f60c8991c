//! Gaps: time ranges in which a region may have lost acknowledged writes, because its only replica lost its disk.
//!
//! `replica/membership/rejoin/lost/gaps.rs` records gaps and checks sessions against them.

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::limits::GAPS_MAX;

/// A time range in which a region acknowledged writes that were lost with the disk of its only replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct Gap {
    /// The start of the range. Every write up to this time survives on some replica.
    pub from: Hlc,
    /// The end of the range. The region wrote nothing between this time and its report of the loss.
    pub to: Hlc,
}

impl Gap {
    /// Whether a write at this time may be lost.
    pub fn holds(&self, hlc: Hlc) -> bool {
        self.from < hlc && hlc < self.to
    }

    /// Appends this gap to the earlier gaps. If there are too many, the two oldest are merged. A session that saw only
    /// writes between those two is then also warned of a loss.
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
