//! Extra runs for code paths that no matrix cell reaches: shard epoch changes, which fault plans do not cause, and a
//! node whose clock is further off than a plan allows, so that its peers must reject its timestamps.

use hansa_consistency::mutants::Rules;

use crate::sim::scenario::Scenario;
use crate::sim::{self, Run};

/// The number of runs with random faults, which advance shard epochs.
const CHAOS: u64 = 40;
/// The number of runs in which one clock exceeds the skew bound, alternately ahead and behind.
const CLOCKS: u64 = 4;
/// The total number of runs.
pub(super) const COUNT: u64 = CHAOS + CLOCKS;
/// The offset of the faulty clock, in milliseconds.
const OFF_MS: i64 = 3_000;

/// Executes the run with this index, and returns its name and result.
pub(super) fn run(place: u64) -> (String, Run) {
    match place.checked_sub(CHAOS) {
        None => {
            let seed = place + 1;
            let run = sim::run(seed, Rules::default());
            (format!("sim --seed {seed}"), run)
        }
        Some(number) => {
            let off_ms = if number % 2 == 0 { OFF_MS } else { -OFF_MS };
            let run = sim::run_scenario(
                &Scenario::clock_off(number, off_ms),
                Rules::default(),
                |_| {},
            );
            (format!("a clock off by {off_ms} ms, {number}"), run)
        }
    }
}
