//! An earlier position of a chain, from which a full backup starts if no node has the chain's cursor.
//!
//! The cursor can pass writes that only one region has. If that region is lost, no other node ever has the cursor. The *anchor* is old enough
//! to have reached every region, and the segments after it supply the rest.

use serde::{Deserialize, Serialize};

use super::coverage::RegionTimes;
use super::{Chain, Full};

/// The time within which a write reaches every region, except during an outage.
const REPLICATED_WITHIN_MS: u64 = 15_000;

/// The fields of a [`Chain`] at an earlier moment.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct Anchor {
    cursor: String,
    through_ms: u64,
    regions: RegionTimes,
    pub(crate) next_segment: u64,
}

impl Anchor {
    fn newest_ms(&self) -> u64 {
        let times = self.regions.values().copied();
        times.fold(self.through_ms, u64::max)
    }
}

impl Chain {
    /// Updates the anchor after the chain has advanced. The first position is the anchor until a later one is old enough.
    pub(crate) fn advance_anchor(&mut self) {
        let position = Anchor {
            cursor: self.cursor.clone(),
            through_ms: self.through_ms,
            regions: self.regions.clone(),
            next_segment: self.next_segment,
        };
        if self.anchor.is_none() {
            self.anchor = Some(position.clone());
        }
        // During a partition, the age of a position does not show that the other side has it.
        if position.newest_ms() > self.through_ms + REPLICATED_WITHIN_MS {
            self.next_anchor = None;
            return;
        }
        let through_ms = self.through_ms;
        let is_old = |it: &mut Anchor| it.newest_ms() + REPLICATED_WITHIN_MS <= through_ms;
        if let Some(anchor) = self.next_anchor.take_if(is_old) {
            self.anchor = Some(anchor);
        }
        self.next_anchor.get_or_insert(position);
    }

    /// Drops an anchor that would make the archive grow for as long as a region is away. If even the oldest full backup has started from a
    /// cursor of that outage, the remaining nodes do not need the anchor.
    pub(crate) fn release_anchor(&mut self) {
        let Some(oldest) = self.fulls.first() else {
            return;
        };
        let is_of_outage = oldest.passed_ms > self.through_ms + REPLICATED_WITHIN_MS;
        let is_earlier = |it: &Anchor| it.next_segment < oldest.first_segment;
        if is_of_outage && self.anchor.as_ref().is_some_and(is_earlier) {
            (self.anchor, self.next_anchor) = (None, None);
        }
    }

    /// The chain with the position of its anchor, if it has one.
    pub(crate) fn at_anchor(&self) -> Chain {
        let mut chain = self.clone();
        if let Some(anchor) = chain.anchor.take() {
            chain.cursor = anchor.cursor;
            chain.through_ms = anchor.through_ms;
            chain.regions = anchor.regions;
            chain.next_segment = anchor.next_segment;
        }
        chain
    }
}

impl Full {
    /// This full backup, if it starts at the chain's position.
    pub(crate) fn starting_at(&self, chain: &Chain) -> Full {
        Full {
            started_ms: chain.through_ms,
            // A cursor can be in the middle of the millisecond after a region's time.
            passed_ms: chain.newest_region_ms().map_or(0, |it| it + 1),
            first_segment: chain.next_segment,
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anchor_never_passes_the_start_of_a_partition() {
        let mut chain = Chain::new(1);
        for (a_s, b_s, anchor_s) in [
            (100, 100, 100),
            (115, 115, 100),
            (130, 130, 115),
            // The backup reads from `b`, which is cut off at 140.
            (140, 145, 115),
            (140, 200, 115),
            // The region `b` is lost, and the backup catches up in `a`.
            (195, 200, 115),
            (210, 200, 115),
            (300, 200, 115),
            // The region returns.
            (310, 310, 115),
            (325, 325, 310),
        ] {
            let times = [("a".to_owned(), a_s * 1000), ("b".to_owned(), b_s * 1000)];
            let through_ms = u64::min(a_s, b_s) * 1000;
            chain.advance(through_ms, &RegionTimes::from(times), None);
            chain.advance_anchor();
            assert_eq!(chain.at_anchor().through_ms, anchor_s * 1000, "{a_s}");
        }
    }
}
