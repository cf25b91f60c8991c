//! Extra runs for code paths that no matrix cell reaches: shard epoch changes, which fault plans do not cause, and clocks that are further
//! off than a plan allows.

use hansa_consistency::mutants::Rules;

use crate::sim::focus::Focus;
use crate::sim::scenario::Scenario;
use crate::sim::{self, CLOCK_OUTAGE_SEEDS, Run};

/// The number of runs with random faults, which advance shard epochs.
const CHAOS: u64 = 40;
/// The number of runs in which one clock exceeds the skew bound, alternately ahead and behind.
const CLOCKS: u64 = 4;
/// The total number of runs.
pub(super) const COUNT: u64 = CHAOS + CLOCKS + CLOCK_OUTAGE_SEEDS.len() as u64;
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
        Some(number @ CLOCKS..) => {
            let seed = CLOCK_OUTAGE_SEEDS[(number - CLOCKS) as usize];
            let run =
                sim::run_with_report(seed, Rules::default(), None, Some(Focus::Outages), |_| {}).0;
            (format!("sim --focus outages --seed {seed}"), run)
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
