//! Extra runs for code paths that no matrix cell reaches: shard epoch changes, which fault plans do not cause, and a
//! node whose clock is further off than a plan allows, so that its peers must reject its timestamps.

use hansa_consistency::mutants::Rules;

use crate::sim::scenario::Scenario;
use crate::sim::{self, Run};

/// Runs of the drawn chaos, in which epochs rise.
const CHAOS: u64 = 40;
/// Runs in which one clock is beyond the bound, in both directions in turn.
const CLOCKS: u64 = 4;
/// All of them.
pub(super) const COUNT: u64 = CHAOS + CLOCKS;
/// How far that clock is off, milliseconds.
const OFF_MS: i64 = 3_000;

/// The run at a place, and its name.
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
