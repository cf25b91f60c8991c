//! Chooses the duration of each round's load, shortening it if too few rounds would otherwise fit into the run.

use std::time::Duration;

use super::Options;

/// The initial estimate of a round's overhead: healing, final reads, checking, and its share of the cluster's startup.
const INITIAL_OVERHEAD: Duration = Duration::from_secs(2);
/// A load is shortened by at most this factor.
const SHORTEST: u32 = 4;
/// Aim for this percentage of extra rounds, because later rounds may take longer than earlier ones.
const SPARE_PERCENT: u32 = 10;

/// Chooses the duration of each load.
///
/// Before each round, the remaining time is divided by the remaining rounds, and the average overhead so far is
/// subtracted. A slower machine therefore gets shorter loads instead of fewer rounds, and no check is skipped.
#[derive(Clone, Debug)]
pub(super) struct Pace {
    round: Duration,
    time: Duration,
    aim: u32,
    done: u32,
    loads: Duration,
}

impl Pace {
    pub(super) fn new(options: &Options) -> Pace {
        let wanted = options.rounds;
        Pace {
            round: options.round,
            time: options.time,
            aim: wanted + (wanted * SPARE_PERCENT).div_ceil(100),
            done: 0,
            loads: Duration::ZERO,
        }
    }

    /// Returns the load duration for a round that begins `elapsed` after the start of the run.
    pub(super) fn load(&self, elapsed: Duration) -> Duration {
        let Some(missing) = self.aim.checked_sub(self.done).filter(|it| *it > 0) else {
            return self.round;
        };
        let beside = match self.done {
            0 => INITIAL_OVERHEAD,
            done => elapsed.saturating_sub(self.loads) / done,
        };
        let each = self.time.saturating_sub(elapsed) / missing;
        let load = each.saturating_sub(beside);
        load.clamp(self.round / SHORTEST, self.round)
    }

    /// Records a finished round and the duration of its load.
    pub(super) fn played(&mut self, load: Duration) {
        self.done += 1;
        self.loads += load;
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::options;
    use super::*;

    /// Simulates a run of 300 s. Each round has `beside` seconds of overhead, and every sixth round adds `start` seconds.
    /// Returns the number of rounds, and the shortest and longest load.
    fn rounds(beside: f64, start: f64, wanted: u32) -> (u32, f64, f64) {
        let options = Options {
            time: Duration::from_secs(300),
            round: Duration::from_secs(8),
            rounds: wanted,
            ..options(std::path::Path::new("nowhere"))
        };
        let mut pace = Pace::new(&options);
        let (mut elapsed, mut loads) = (Duration::ZERO, Vec::new());
        while elapsed < options.time {
            if loads.len() % 6 == 0 {
                elapsed += Duration::from_secs_f64(start);
            }
            let load = pace.load(elapsed);
            elapsed += load + Duration::from_secs_f64(beside);
            pace.played(load);
            loads.push(load.as_secs_f64());
        }
        let shortest = loads.iter().copied().fold(f64::MAX, f64::min);
        (
            loads.len() as u32,
            shortest,
            loads.iter().copied().fold(0.0, f64::max),
        )
    }

    #[test]
    fn thirty_rounds_fit_on_slower_machines_too() {
        for (beside, start) in [(0.5, 3.0), (1.5, 4.0), (3.0, 8.0), (5.0, 10.0), (6.0, 6.0)] {
            let (count, shortest, longest) = rounds(beside, start, 30);
            assert!(count >= 30, "{beside} s and {start} s: {count}");
            assert!(shortest >= 2.0 && longest <= 8.0, "{shortest} to {longest}");
        }
        let (_, shortest, _) = rounds(0.5, 1.0, 30);
        assert!(
            shortest > 7.0,
            "a fast machine has no reason for short loads: {shortest}"
        );
    }

    #[test]
    fn loads_keep_their_full_duration_without_a_target_number_of_rounds() {
        let (count, shortest, longest) = rounds(6.0, 6.0, 0);
        assert!(count < 30, "{count}");
        assert!((shortest - 8.0).abs() < 1e-9 && (longest - 8.0).abs() < 1e-9);
    }
}
