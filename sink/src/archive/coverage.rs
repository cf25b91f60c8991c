//! How far the changes of a chain reach, in each region.
//!
//! A time is *complete* if the chain has the writes of all regions up to that time. A region is *missing* if its time is far behind that of
//! the newest region. The times that the other regions have reached are then restorable, but *incomplete*.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Chain, RestorePoint};
use crate::clock::format_time;

/// A region is missing if it is further behind the newest region than this. A restart or the loss of one replica delays it for less.
pub(super) const MISSING_AFTER_MS: u64 = 15_000;

/// For each region that writes a keyspace, the time up to which its writes were read.
pub(crate) type RegionTimes = BTreeMap<String, u64>;

/// A region whose latest writes a restore may lack.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Missing {
    pub(crate) region: String,
    /// The backup has the region's writes up to this time. 0 if it is unknown.
    pub(crate) since_ms: u64,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (region, since) = (&self.region, format_time(self.since_ms));
        match self.since_ms {
            0 => write!(f, "any write of region {region} may be missing"),
            _ => write!(
                f,
                "the writes of region {region} after {since} may be missing"
            ),
        }
    }
}

impl Chain {
    /// The newest time that the changes reach, complete or not.
    pub(crate) fn end_ms(&self) -> u64 {
        self.through_ms.max(self.reached_ms)
    }

    /// The time of the newest region, or `None` if the nodes do not report regions.
    pub(crate) fn newest_region_ms(&self) -> Option<u64> {
        self.regions.values().copied().max()
    }

    /// The regions whose writes up to this time the chain may lack.
    pub(crate) fn missing_at(&self, time_ms: u64) -> Vec<Missing> {
        let behind = self.regions.iter().filter(|it| *it.1 < time_ms);
        let missing = behind.map(|(region, since_ms)| Missing {
            region: region.clone(),
            since_ms: *since_ms,
        });
        missing.collect()
    }

    /// Records how far a read of the stream has come, and the earliest time of its changes. No time moves back.
    pub(crate) fn advance(
        &mut self,
        through_ms: u64,
        regions: &RegionTimes,
        earliest_ms: Option<u64>,
    ) {
        if let Some(earliest_ms) = earliest_ms {
            let late_ms = (self.through_ms + 1).saturating_sub(earliest_ms);
            self.late_ms = self.late_ms.max(late_ms);
        }
        self.through_ms = self.through_ms.max(through_ms);
        // A node of version 0.2.0 reports no regions.
        if !regions.is_empty() {
            let merged = regions.iter().map(|(region, time_ms)| {
                let known_ms = self.regions.get(region).copied().unwrap_or(0);
                (region.clone(), known_ms.max(*time_ms))
            });
            self.regions = merged.collect();
        }
        for time_ms in self.regions.values_mut() {
            *time_ms = self.through_ms.max(*time_ms);
        }
        let newest_ms = self.newest_region_ms().unwrap_or(0);
        let times = self.regions.values().copied();
        let (present, missing): (Vec<u64>, Vec<u64>) =
            times.partition(|it| *it + MISSING_AFTER_MS >= newest_ms);
        if !missing.is_empty() {
            let reached_ms = present.into_iter().min().unwrap_or(0);
            self.reached_ms = self.reached_ms.max(reached_ms);
        }
    }
}

impl RestorePoint {
    pub(crate) fn missing(&self) -> Vec<Missing> {
        self.chain.missing_at(self.time_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Advances a chain to these times of the regions `a`, `b` and `c`, in seconds.
    fn advance(chain: &mut Chain, seconds: &[u64]) {
        let times = seconds.iter().map(|it| it * 1000);
        let names = ["a", "b", "c"].map(str::to_owned);
        let regions: RegionTimes = names.into_iter().zip(times).collect();
        chain.advance(*regions.values().min().unwrap(), &regions, None);
    }

    #[test]
    fn chain_continues_without_a_missing_region_and_never_moves_back() {
        let mut chain = Chain::new(1);
        for (seconds, end_s, expected) in [
            (vec![100, 101, 102], 100, ""),
            (vec![100, 113, 115], 100, ""),
            (vec![100, 114, 116], 114, "a"),
            (vec![100, 120, 200], 200, "a b"),
            (vec![190, 201, 201], 200, "a"),
            (vec![0, 201, 201], 200, "a"),
            (vec![202, 202, 203], 202, ""),
            (vec![300, 300, 203], 300, "c"),
            // The region `c` was removed.
            (vec![301, 301], 301, ""),
        ] {
            advance(&mut chain, &seconds);
            let missing = chain.missing_at(chain.end_ms());
            let names: Vec<&str> = missing.iter().map(|it| it.region.as_str()).collect();
            assert_eq!(chain.end_ms(), end_s * 1000, "{seconds:?}");
            assert_eq!(names.join(" "), expected, "{seconds:?}");
            assert!(chain.missing_at(chain.through_ms).is_empty());
        }
    }

    #[test]
    fn reply_without_regions_completes_all_regions() {
        let mut chain = Chain::new(1);
        advance(&mut chain, &[100, 200, 200]);
        chain.advance(150_000, &RegionTimes::new(), None);
        assert_eq!(chain.missing_at(200_000)[0].since_ms, 150_000);
        chain.advance(210_000, &RegionTimes::new(), None);
        assert!(chain.missing_at(210_000).is_empty());
    }

    #[test]
    fn chain_keeps_the_greatest_lateness() {
        let mut chain = Chain::new(1);
        chain.through_ms = 1000;
        for (earliest_ms, late_ms) in [(1001, 0), (1000, 1), (400, 601), (900, 601)] {
            chain.advance(1000, &RegionTimes::new(), Some(earliest_ms));
            assert_eq!(chain.late_ms, late_ms);
        }
    }
}
