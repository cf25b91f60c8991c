//! Gives bounds, an order and a limit to some scans of one partition key.

use serde_json::json;

use super::{Generator, ROWS};
use crate::history::range::ScanRange;
use crate::history::{Datum, Op};
use crate::random::Random;

impl Generator {
    /// Sets whether some scans have a range. Enable this only if the engine executes ranges.
    #[must_use]
    pub fn with_ranges(mut self, enabled: bool) -> Generator {
        self.scans_ranges = enabled;
        self
    }

    /// The range for an operation, if it gets one. It has its own random numbers, so ranges do not change the other operations.
    pub(super) fn range_for(&self, op: Op, key: &str) -> Option<Datum> {
        if !self.scans_ranges || op != Op::Scan || !key.ends_with('/') {
            return None;
        }
        let random = &mut Random::new(self.made);
        if random.chance(400) {
            return None;
        }
        let mut range = ScanRange {
            descending: random.chance(750),
            limit: random.chance(300).then(|| random.between(1, 3) as usize),
            ..ScanRange::default()
        };
        // Each bound cuts off at most half of the rows, so that many scans still need a second page.
        let half = ROWS.len() / 2;
        let lower = Some(ROWS[random.below(half as u64) as usize].to_owned());
        let upper = Some(ROWS[half + random.below(half as u64) as usize].to_owned());
        match random.below(4) {
            0 => range.gte = lower,
            1 => range.gt = lower,
            _ => {}
        }
        match random.below(4) {
            0 => range.lte = upper,
            1 => range.lt = upper,
            _ => {}
        }
        Some(Datum::Json(json!(range)))
    }
}
