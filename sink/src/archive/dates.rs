//! Finds the cluster time of a date in an archive, or explains why that is not possible.
//!
//! Up to version 0.3.0, the archive recorded no lead (`calendar.rs`), and cluster time followed every jump of the clocks. The dates of such
//! an archive equal its cluster times, unless there is evidence that the cluster was ahead.

use std::ops::Range;

use anyhow::{bail, ensure};

use super::Catalog;
use super::calendar::{CLUSTER_PREFIX, JUMP_MS, Lookup, format_cluster_time};
use crate::clock::format_time;

impl Catalog {
    /// The dates before the first reading at which cluster time may have been ahead. `now_ms` is the present date.
    pub(super) fn doubtful_dates(&self, now_ms: u64) -> Option<Range<u64>> {
        let (until_ms, ahead_at_ms) = match self.calendar.first_reading() {
            Some(first) => {
                let date_ms = self.calendar.date_ms(first.cluster_ms);
                let is_ahead = first.lead_ms > JUMP_MS;
                (first.cluster_ms, is_ahead.then_some(date_ms))
            }
            None => {
                let is_ahead = self.newest_ms() > now_ms + JUMP_MS.unsigned_abs();
                (u64::MAX, is_ahead.then_some(now_ms))
            }
        };
        let mut fulls = self.chains.iter().flat_map(|it| &it.fulls);
        if fulls.all(|it| it.complete_ms >= until_ms) {
            return None;
        }
        self.timeline.doubtful_dates(until_ms, ahead_at_ms)
    }

    /// The cluster time of a date. `is_relative` says whether the date was computed from `now_ms`, the present date.
    pub(crate) fn cluster_ms(
        &self,
        date_ms: u64,
        is_relative: bool,
        now_ms: u64,
    ) -> anyhow::Result<u64> {
        let found = match is_relative {
            true => self.calendar.look_up_recent(date_ms),
            false => self.calendar.look_up(date_ms),
        };
        let date = format_time(date_ms);
        match found {
            Lookup::Found(cluster_ms) => Ok(cluster_ms),
            Lookup::Unrecorded => {
                let doubtful = self.doubtful_dates(now_ms);
                ensure!(
                    doubtful.is_none_or(|it| !it.contains(&date_ms)),
                    "the backup cannot locate {date}, because the cluster's time may have been ahead of the calendar then, and versions \
                     up to 0.3.0 did not record the difference; use `latest`, or write `{CLUSTER_PREFIX}` before a time in the range \
                     that `hansa-sink backup list` shows"
                );
                Ok(date_ms)
            }
            Lookup::Uncertain(candidates) if candidates.is_empty() => bail!(
                "the backup cannot locate {date}, because the cluster was stopped at that time or its clocks skipped it; choose another \
                 time, use `latest`, or pass a cluster time, as in `{CLUSTER_PREFIX}{date}`"
            ),
            Lookup::Uncertain(candidates) => {
                let choices: Vec<String> =
                    candidates.into_iter().map(format_cluster_time).collect();
                bail!(
                    "{date} is ambiguous, because the cluster's clocks were changed; it may mean {}, so pass such a cluster time instead, \
                     or choose another time",
                    choices.join(" or ")
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::calendar::Reading;
    use crate::archive::timeline::Clocks;
    use crate::archive::{Chain, Full};

    const HOUR_MS: u64 = 3_600_000;

    /// An archive without readings. Each mark is an hour on the cluster's clock and an hour on the clock of the sink.
    fn catalog(marks: &[(u64, u64)], end_hour: u64) -> Catalog {
        let (mut catalog, mut chain) = (Catalog::new("home".to_owned(), None), Chain::new(1));
        chain.through_ms = end_hour * HOUR_MS;
        chain.fulls.push(Full::default());
        catalog.chains.push(chain);
        for (cluster, process) in marks {
            let now = Clocks {
                cluster_ms: cluster * HOUR_MS,
                process_ms: process * HOUR_MS,
            };
            catalog.timeline.advance(now, HOUR_MS, 32 * HOUR_MS);
        }
        catalog
    }

    /// The hours up to 5 that can be restored at hour 6.
    fn located_hours(catalog: &Catalog) -> Vec<u64> {
        let is_located = |hour: &u64| {
            let found = catalog.cluster_ms(hour * HOUR_MS, false, 6 * HOUR_MS);
            found.is_ok_and(|it| it == hour * HOUR_MS)
        };
        (1..=5).filter(is_located).collect()
    }

    #[test]
    fn archive_without_readings_rejects_the_dates_after_a_jump() {
        let located = |marks: &[(u64, u64)], end_hour| located_hours(&catalog(marks, end_hour));
        assert_eq!(located(&[(1, 1), (2, 2)], 6), [1, 2, 3, 4, 5]);
        // Only the end shows the jump.
        assert_eq!(located(&[(1, 1), (2, 2)], 30), [1, 2]);
        // The sink's clock has jumped too.
        assert_eq!(located(&[(1, 1), (26, 26), (27, 3)], 30), [1]);
        // The calendar has caught up.
        assert_eq!(located(&[(1, 1), (3, 2), (4, 4)], 6), [1, 4, 5]);
    }

    #[test]
    fn rejection_of_a_skipped_date_names_the_spelling_of_cluster_times() {
        let mut catalog = catalog(&[], 30);
        for hour in [1, 26] {
            let reading = Reading {
                cluster_ms: hour * HOUR_MS,
                lead_ms: 0,
            };
            catalog.calendar.record(reading, Some(1000));
        }
        let found = catalog.cluster_ms(12 * HOUR_MS, false, 30 * HOUR_MS);
        let error = found.unwrap_err().to_string();
        assert!(error.contains("`cluster:1970-01-01T12:00:00"), "{error}");
    }

    #[test]
    fn first_reading_reveals_an_earlier_jump() {
        let mut catalog = catalog(&[(1, 1), (2, 2)], 30);
        let reading = Reading {
            cluster_ms: 29 * HOUR_MS,
            lead_ms: 24 * HOUR_MS as i64,
        };
        catalog.calendar.record(reading, None);
        assert_eq!(located_hours(&catalog), [1, 2]);
        let found = catalog.cluster_ms(5 * HOUR_MS, false, 6 * HOUR_MS);
        assert_eq!(found.unwrap(), 29 * HOUR_MS);
    }
}
