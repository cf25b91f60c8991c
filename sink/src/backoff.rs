//! Exponential backoff with jitter.

use std::time::Duration;

/// The default upper bound of the first delay.
const FIRST: Duration = Duration::from_millis(500);

/// The default upper bound of all delays, and so the longest time that a sink takes to notice the end of an outage.
pub(crate) const LONGEST: Duration = Duration::from_secs(30);

/// The delays between the attempts of one operation.
pub(crate) struct Backoff {
    bound: Duration,
    longest: Duration,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff::new(FIRST, LONGEST)
    }
}

impl Backoff {
    pub(crate) const fn new(first: Duration, longest: Duration) -> Backoff {
        Backoff {
            bound: first,
            longest,
        }
    }

    /// Returns a random delay in the upper half of the current bound, and doubles the bound. The randomness keeps sinks that
    /// failed together from retrying together.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let delay = self.bound.mul_f64(0.5 + fastrand::f64() / 2.0);
        self.bound = (self.bound * 2).min(self.longest);
        delay
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_have_jitter() {
        let (mut backoff, mut longest) = (Backoff::default(), BTreeSet::new());
        for ms in [500, 1000, 2000, 4000, 8000, 16_000] {
            let bound = Duration::from_millis(ms);
            assert!((bound / 2..=bound).contains(&backoff.next_delay()));
        }
        for _ in 0..100 {
            longest.insert(backoff.next_delay());
        }
        assert!(longest.len() > 1);
        assert!(
            longest
                .iter()
                .all(|it| (LONGEST / 2..=LONGEST).contains(it))
        );
    }
}
