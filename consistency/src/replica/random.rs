//! A small random number generator (`SplitMix64`, Steele et al. 2014) for jitter and for *incarnations*, the random numbers that identify a
//! node as the writer of its logs. Its output is predictable, so it must not be used for secrets.

use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Random {
        Random(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Multiplies a duration by a random factor between 0.5 and 1.5.
    pub(crate) fn jitter(&mut self, around: Duration) -> Duration {
        let permille = 500 + self.next() % 1001;
        around * permille as u32 / 1000
    }
}
