//! The seeded random number generator of the harness. The same seed always gives the same sequence of choices.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// A seeded generator.
#[derive(Debug)]
pub struct Random(StdRng);

impl Random {
    /// The generator of a seed.
    #[must_use]
    pub fn new(seed: u64) -> Random {
        Random(StdRng::seed_from_u64(seed))
    }

    /// A number below `bound`; 0 when `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        match bound {
            0 => 0,
            bound => self.0.random_range(0..bound),
        }
    }

    /// A number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low) + 1)
    }

    /// Returns `true` with this probability.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// Picks an index below `len`: either the first or a uniformly random index, with equal probability. `None` if
    /// `len` is 0.
    pub fn first_or_any(&mut self, len: usize) -> Option<usize> {
        if len == 0 {
            return None;
        }
        Some(match self.chance(500) {
            true => 0,
            false => self.below(len as u64) as usize,
        })
    }

    /// Picks a random item.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.below(items.len() as u64) as usize)
    }
}
