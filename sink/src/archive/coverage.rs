//! How far the changes of a chain reach, in each region.
//!
//! A time is *complete* if the chain has the writes of all regions up to that time. A region is *missing* if its time is far behind that of
//! the newest region. The times that the other regions have reached are then restorable, but *incomplete*.
//!
//! A region's changes normally arrive when it returns. If the cluster cannot supply them, the chain has a *hole*: the times stay incomplete
//! until the end of the next full backup, which contains the region's rows.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::calendar::Calendar;
use super::{Chain, RestorePoint};
use crate::clock::format_time;

/// A region is missing if it is further behind the newest region than this. The loss of one of three replicas delays it for less.
const MISSING_AFTER_MS: u64 = 6_000;

/// For each region that writes a keyspace, the time up to which its writes were read.
pub(crate) type RegionTimes = BTreeMap<String, u64>;

/// A region whose latest writes a restore may lack.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Missing {
    pub(crate) region: String,
    /// The backup has the region's writes up to this time. 0 if it is unknown.
    pub(crate) since_ms: u64,
}

/// Writes of one region that the segments will never contain at their own time.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Hole {
    pub(crate) missing: Missing,
    /// The full backups with this ID or a higher ID began after the hole.
    pub(crate) filled_from: u64,
}

impl Missing {
    /// The same region with a date instead of a cluster time, for output.
    pub(crate) fn dated(&self, calendar: &Calendar) -> Missing {
        Missing {
            region: self.region.clone(),
            since_ms: calendar.date_ms(self.since_ms),
        }
    }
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

    /// The regions in which the cursor is before this time.
    pub(crate) fn regions_before(&self, time_ms: u64) -> RegionTimes {
        let mut behind = self.regions.clone();
        behind.retain(|_, it| *it < time_ms);
        behind
    }

    /// The holes that a restore to this time is in, if it starts from the full backup with this ID.
    fn holes_at(&self, full: u64, time_ms: u64) -> impl Iterator<Item = &Missing> {
        let unfilled = self.holes.iter().filter(move |it| full < it.filled_from);
        unfilled
            .map(|it| &it.missing)
            .filter(move |it| it.since_ms < time_ms)
    }

    /// The ID of the newest full backup that was complete at this time, or 0.
    fn full_at(&self, time_ms: u64) -> u64 {
        let full = self.fulls.iter().rfind(|it| it.complete_ms <= time_ms);
        full.map_or(0, |it| it.id)
    }

    /// The regions whose writes up to this time the chain may lack.
    pub(crate) fn missing_at(&self, time_ms: u64) -> Vec<Missing> {
        self.missing_from(self.full_at(time_ms), time_ms)
    }

    /// Like [`Chain::missing_at`], for a restore that starts from the full backup with this ID.
    pub(crate) fn missing_from(&self, full: u64, time_ms: u64) -> Vec<Missing> {
        let mut times = self.regions_before(time_ms);
        for hole in self.holes_at(full, time_ms) {
            let since_ms = times.entry(hole.region.clone()).or_insert(u64::MAX);
            *since_ms = hole.since_ms.min(*since_ms);
        }
        let missing = times.into_iter();
        missing
            .map(|(region, since_ms)| Missing { region, since_ms })
            .collect()
    }

    /// The last complete time that is not after `time_ms`.
    pub(crate) fn last_complete_ms(&self, time_ms: u64) -> u64 {
        let mut time_ms = time_ms.min(self.through_ms);
        while let Some(hole) = self.holes_at(self.full_at(time_ms), time_ms).next() {
            time_ms = hole.since_ms;
        }
        time_ms
    }

    /// The time from which a full backup fills a hole. `None` until that full backup has finished.
    pub(crate) fn filled_ms(&self, hole: &Hole) -> Option<u64> {
        let full = self.fulls.iter().find(|it| it.id >= hole.filled_from);
        full.map(|it| it.complete_ms)
    }

    /// Makes a full backup due, because the earlier ones and the segments no longer give the cluster's state. `next_id` is the ID of the
    /// catalog's next chain or full backup.
    pub(crate) fn outdate_fulls(&mut self, next_id: u64) {
        self.outdated_before = next_id;
        // The new full backup must not start from an earlier position.
        (self.anchor, self.next_anchor) = (None, None);
    }

    /// Records that the segments lack some writes of a region, and makes a full backup due.
    pub(crate) fn add_hole(&mut self, missing: Missing, next_id: u64) {
        self.outdate_fulls(next_id);
        self.holes.push(Hole {
            missing,
            filled_from: next_id,
        });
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
        let merged = regions.iter().map(|(region, time_ms)| {
            let known_ms = self.regions.get(region).copied().unwrap_or(0);
            (region.clone(), known_ms.max(*time_ms))
        });
        self.regions = merged.collect();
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
        self.chain.missing_from(self.full.id, self.time_ms)
    }

    /// The time up to which the point's full backup and the later segments have the writes of all regions.
    pub(crate) fn complete_ms(&self) -> u64 {
        let holes = self.chain.holes_at(self.full.id, u64::MAX);
        holes.fold(self.chain.through_ms, |time_ms, it| {
            time_ms.min(it.since_ms)
        })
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
            (vec![100, 104, 106], 100, ""),
            (vec![100, 105, 107], 105, "a"),
            (vec![100, 120, 200], 200, "a b"),
            (vec![196, 201, 201], 200, "a"),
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
    fn hole_keeps_times_incomplete_until_a_later_full_backup() {
        let full = |id: u64, complete_ms: u64| crate::archive::Full {
            id,
            complete_ms,
            ..Default::default()
        };
        let hole = Missing {
            region: "c".to_owned(),
            since_ms: 100_000,
        };
        let mut chain = Chain::new(1);
        chain.fulls = vec![full(2, 50_000), full(3, 150_000)];
        advance(&mut chain, &[300, 300, 300]);
        chain.add_hole(hole.clone(), 4);
        assert_eq!(chain.last_complete_ms(u64::MAX), 100_000);

        chain.fulls.push(full(4, 250_000));
        for (time_ms, count) in [(100_000, 0), (100_001, 1), (249_999, 1), (250_000, 0)] {
            assert_eq!(chain.missing_at(time_ms).len(), count, "{time_ms}");
        }
        assert_eq!(chain.last_complete_ms(u64::MAX), 300_000);
        assert_eq!(chain.last_complete_ms(249_999), 100_000);
        // A restore falls back to an older full backup if the newest is damaged.
        assert_eq!(chain.missing_from(3, 300_000), [hole]);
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
