//! Repeatable random numbers for loads and delays.

/// A linear congruential generator, whose field is the seed.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    /// The next number. Only its high bits are evenly distributed.
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        self.0
    }

    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        (self.next() >> 33) % limit
    }
}
