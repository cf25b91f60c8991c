//! Translates between the dates that users state and the cluster times that an archive stores.
//!
//! The *lead* is how far cluster time is ahead of calendar time. It is zero unless clocks are or were wrong. The nodes reduce a lead at a
//! fixed rate, so one reading predicts all later readings until clocks are set or cluster time steps ahead. A *period* is a stretch of
//! readings that follow one prediction. With right clocks, an archive has one period, and dates equal cluster times.
//!
//! The clocks changed at an unknown moment between two periods, so the dates in between cannot be translated. Neither can a date that the
//! clocks showed twice. Users then state a cluster time instead.
//!
//! While the cluster ignores a jump of its clocks, cluster time continues the earlier calendar, and is therefore also accepted as a date.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::clock::format_time;

/// The start of a time that is a cluster time instead of a date.
pub(crate) const CLUSTER_PREFIX: &str = "cluster:";

/// Cluster time approaches calendar time by 1 ms in this many. This and [`JUMP_MS`] define the meaning of stored periods.
const SLEW: i64 = 100;

/// Cluster time does not approach a calendar time that is more than this far ahead. It steps there later.
pub(super) const JUMP_MS: i64 = 60_000;

/// A reading may differ from the prediction by this much. The nodes tolerate the same difference between their clocks.
const NOISE_MS: i64 = 500;

/// A change of the lead by up to this much is treated as drift, and leaves no unknown dates between two periods.
const DRIFT_MS: i64 = 2 * NOISE_MS;

/// Clocks that return to their earlier time within this long were wrong in between.
const EXCURSION_MAX_MS: u64 = 3_600_000;

/// The two times of a node at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) cluster_ms: u64,
    pub(crate) lead_ms: i64,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
struct Period {
    /// The cluster times of the first and the last reading.
    from_ms: u64,
    to_ms: u64,
    /// The lead at `from_ms`.
    lead_ms: i64,
    /// How far cluster time stepped ahead between the previous period and this period.
    skipped_ms: u64,
}

/// The result of looking up a date.
#[derive(PartialEq, Debug)]
pub(crate) enum Lookup {
    /// The cluster time of the date.
    Found(u64),
    /// The date is before the first reading.
    Unrecorded,
    /// The date may mean any of these cluster times. The list is empty if the clocks skipped the date.
    Uncertain(Vec<u64>),
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
pub(crate) struct Calendar {
    /// Oldest first.
    periods: Vec<Period>,
}

impl Period {
    fn lead_at(&self, cluster_ms: u64) -> i64 {
        let elapsed_ms = cluster_ms.saturating_sub(self.from_ms) as i64;
        match self.lead_ms {
            lead_ms if lead_ms < -JUMP_MS => lead_ms,
            lead_ms if lead_ms < 0 => (lead_ms + elapsed_ms / (SLEW + 1)).min(0),
            lead_ms => (lead_ms - elapsed_ms / (SLEW - 1)).max(0),
        }
    }

    fn date_ms(&self, cluster_ms: u64) -> u64 {
        cluster_ms.saturating_add_signed(-self.lead_at(cluster_ms))
    }

    /// The last cluster time whose date is not after `date_ms`.
    fn cluster_ms(&self, date_ms: u64) -> u64 {
        // A timestamp has 48 bits of milliseconds.
        let bits = (0..48).rev().map(|it| 1_u64 << it);
        bits.fold(0, |found, bit| match self.date_ms(found | bit) <= date_ms {
            true => found | bit,
            false => found,
        })
    }

    /// How far cluster time has stepped ahead between the last reading and `next`.
    fn step_until(&self, next: Reading, passed_ms: Option<u64>) -> u64 {
        let (elapsed_ms, lead_ms) = (next.cluster_ms - self.to_ms, self.lead_at(next.cluster_ms));
        let rise_ms = next.lead_ms - lead_ms;
        let rise_ms = (rise_ms > DRIFT_MS).then_some(rise_ms.unsigned_abs());
        let Some(passed_ms) = passed_ms else {
            // Cluster time was behind, and has advanced far enough to have caught up with a step.
            let step_ms = rise_ms.filter(|it| lead_ms < 0 && *it <= elapsed_ms);
            return step_ms.unwrap_or(0);
        };
        let excess_ms = elapsed_ms.saturating_sub(passed_ms + passed_ms / SLEW.unsigned_abs());
        let is_step =
            excess_ms > JUMP_MS.unsigned_abs() || rise_ms.is_some_and(|it| excess_ms > it / 2);
        if is_step { excess_ms } else { 0 }
    }
}

impl Calendar {
    /// Records a reading. At most `passed_ms` have passed since the previous reading, if that is known.
    pub(crate) fn record(&mut self, reading: Reading, passed_ms: Option<u64>) {
        let Reading {
            cluster_ms,
            lead_ms,
        } = reading;
        let mut skipped_ms = 0;
        if let Some(last) = self.periods.last().copied() {
            if cluster_ms < last.to_ms {
                return;
            }
            skipped_ms = last.step_until(reading, passed_ms);
            let change_ms = (lead_ms - last.lead_at(cluster_ms)).abs();
            if skipped_ms == 0 && change_ms > DRIFT_MS {
                self.drop_excursion(reading, change_ms);
            }
        }
        if let Some(last) = self.periods.last_mut().filter(|_| skipped_ms == 0) {
            let change_ms = (lead_ms - last.lead_at(cluster_ms)).abs();
            if change_ms <= DRIFT_MS {
                last.to_ms = cluster_ms;
            }
            if change_ms <= NOISE_MS {
                return;
            }
        }
        self.periods.push(Period {
            from_ms: cluster_ms,
            to_ms: cluster_ms,
            lead_ms: if lead_ms.abs() > NOISE_MS { lead_ms } else { 0 },
            skipped_ms,
        });
    }

    /// Removes the latest periods if the reading, which changes the lead by `change_ms`, shows that their clocks were wrong.
    fn drop_excursion(&mut self, reading: Reading, change_ms: i64) {
        for index in (1..self.periods.len()).rev() {
            let (earlier, period) = (self.periods[index - 1], self.periods[index]);
            let length_ms = reading.cluster_ms - period.from_ms;
            if period.skipped_ms > 0 || length_ms > EXCURSION_MAX_MS {
                return;
            }
            // Cluster time has moved toward the wrong clocks in the meantime.
            let tolerance_ms = (length_ms as i64 / SLEW + DRIFT_MS).min(change_ms / 2);
            if (reading.lead_ms - earlier.lead_at(reading.cluster_ms)).abs() <= tolerance_ms {
                self.periods.truncate(index);
                return;
            }
        }
    }

    /// Removes the periods that ended before this cluster time.
    pub(crate) fn expire(&mut self, oldest_ms: u64) {
        let first = self.periods.iter().rposition(|it| it.from_ms <= oldest_ms);
        self.periods.drain(..first.unwrap_or(0));
    }

    pub(super) fn first_reading(&self) -> Option<Reading> {
        self.periods.first().map(|it| Reading {
            cluster_ms: it.from_ms,
            lead_ms: it.lead_ms,
        })
    }

    /// The date of a cluster time. A time before the first reading is returned unchanged.
    pub(crate) fn date_ms(&self, cluster_ms: u64) -> u64 {
        if self.is_in_ignored_jump(cluster_ms) {
            return cluster_ms;
        }
        let period = self.periods.iter().rfind(|it| it.from_ms <= cluster_ms);
        period.map_or(cluster_ms, |it| it.date_ms(cluster_ms))
    }

    /// Whether this cluster time falls into a jump that the cluster was still ignoring at the last reading.
    fn is_in_ignored_jump(&self, cluster_ms: u64) -> bool {
        let is_ignored = |it: &&Period| it.lead_ms < -JUMP_MS && it.skipped_ms == 0;
        let count = self.periods.iter().rev().take_while(is_ignored).count();
        let (before, jump) = self.periods.split_at(self.periods.len() - count);
        let (Some(first), Some(last)) = (jump.first(), jump.last()) else {
            return false;
        };
        let from_ms = match before.last() {
            None => first.from_ms,
            // Cluster time was not the date before the jump either.
            Some(it) if it.lead_at(it.to_ms).abs() > DRIFT_MS => return false,
            Some(it) => it.to_ms + 1,
        };
        // The cluster has continued since the last reading. Its clocks showed a later date than this end even then.
        (from_ms..=last.to_ms + JUMP_MS.unsigned_abs()).contains(&cluster_ms)
    }

    /// Formats a cluster time as an argument that selects exactly that time. This is its date whenever possible.
    pub(crate) fn format(&self, cluster_ms: u64) -> String {
        let date_ms = self.date_ms(cluster_ms);
        match self.look_up(date_ms) {
            Lookup::Found(found_ms) if found_ms == cluster_ms => format_time(date_ms),
            Lookup::Unrecorded => format_time(date_ms),
            _ => format_cluster_time(cluster_ms),
        }
    }

    /// The earliest cluster time that a date on the clocks of this period can mean.
    fn earliest_ms(&self, index: usize) -> u64 {
        let period = &self.periods[index];
        let (Some(previous), Some(last)) = (self.periods[..index].last(), self.periods.last())
        else {
            return period.from_ms;
        };
        // After clocks were corrected, a user may state the true date of an earlier moment instead of the date that they showed.
        let is_correction = period.skipped_ms == 0
            && period.lead_ms - previous.lead_at(period.from_ms) > JUMP_MS
            && period.lead_at(last.from_ms) - last.lead_ms <= JUMP_MS;
        match is_correction {
            true => previous.from_ms,
            false => previous.to_ms + period.skipped_ms,
        }
    }

    pub(crate) fn look_up(&self, date_ms: u64) -> Lookup {
        if self.is_in_ignored_jump(date_ms) {
            return Lookup::Found(date_ms);
        }
        let (mut candidates, mut certain) = (Vec::new(), None);
        for (index, period) in self.periods.iter().enumerate() {
            let (cluster_ms, next) = (period.cluster_ms(date_ms), self.periods.get(index + 1));
            let to_ms = next.map_or(u64::MAX, |_| period.to_ms);
            let latest_ms = next.map_or(u64::MAX, |it| it.from_ms - it.skipped_ms);
            if (period.from_ms..=to_ms).contains(&cluster_ms) {
                certain.get_or_insert(cluster_ms);
            }
            if (self.earliest_ms(index)..=latest_ms).contains(&cluster_ms) {
                candidates.push(cluster_ms);
            }
        }
        let is_alone = |found_ms: &u64| {
            let mut distances = candidates.iter().map(|it| it.abs_diff(*found_ms));
            distances.all(|it| it <= DRIFT_MS.unsigned_abs())
        };
        let is_early = self.periods.first().is_none_or(|it| date_ms < it.from_ms);
        match certain.filter(is_alone) {
            Some(found_ms) => Lookup::Found(found_ms),
            None if candidates.is_empty() && is_early => Lookup::Unrecorded,
            None => Lookup::Uncertain(candidates),
        }
    }

    /// Like [`Calendar::look_up`], for a date that was computed from the present time. Earlier clocks may also have shown that date.
    pub(crate) fn look_up_recent(&self, date_ms: u64) -> Lookup {
        match self.periods.last() {
            Some(last) if last.cluster_ms(date_ms) >= last.from_ms => {
                Lookup::Found(last.cluster_ms(date_ms))
            }
            _ => self.look_up(date_ms),
        }
    }
}

pub(crate) fn format_cluster_time(cluster_ms: u64) -> String {
    format!("{CLUSTER_PREFIX}{}", format_time(cluster_ms))
}
