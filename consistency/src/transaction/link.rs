//! The measure of a slow link, and the timeouts that grow with it. Only speed and fairness depend on this file.

use std::time::Duration;

use crate::limits::transactions::{
    CLAIM_MS, CLAIM_RENEWAL_TRIPS, CLAIM_TRIPS, INTENT_TIMEOUT_MS, INTENT_TIMEOUT_TRIPS,
    SLOW_TRIP_MS, SLOW_TRIP_MS_MAX,
};

const USUAL_CLAIM: Duration = Duration::from_millis(CLAIM_MS);

/// The time after which a claim without an extension is renewed.
pub(super) const USUAL_CLAIM_RENEWAL: Duration = Duration::from_millis(CLAIM_MS / 2);

/// The round trip to a quorum if it is too long for the fixed timeouts of transactions, and otherwise zero.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LinkDelay(Duration);

impl LinkDelay {
    pub(crate) fn new(round_trip: Duration) -> LinkDelay {
        match round_trip > Duration::from_millis(SLOW_TRIP_MS) {
            true => LinkDelay(round_trip.min(Duration::from_millis(SLOW_TRIP_MS_MAX))),
            false => LinkDelay::default(),
        }
    }

    pub(crate) fn is_slow(self) -> bool {
        !self.0.is_zero()
    }

    /// The time of this many round trips on a slow link, or zero on any other link.
    pub(super) fn trips(self, count: u32) -> Duration {
        self.0 * count
    }

    /// The further time that a live coordinator needs to remove its intents.
    pub(crate) fn intent_extension(self) -> Duration {
        let usual = Duration::from_millis(INTENT_TIMEOUT_MS);
        self.trips(INTENT_TIMEOUT_TRIPS).saturating_sub(usual)
    }

    /// The further time for which a claim lasts at most.
    pub(crate) fn longest_claim_extension(self) -> Duration {
        self.trips(CLAIM_TRIPS).saturating_sub(USUAL_CLAIM)
    }

    /// The further time for which a claim lasts. It ends at the request's deadline, because an abandoned claim blocks its row.
    pub(crate) fn claim_extension(self, until_deadline: Duration) -> Duration {
        let allowed = until_deadline.saturating_sub(USUAL_CLAIM);
        self.longest_claim_extension().min(allowed)
    }

    /// The time after which a waiting transaction renews its claims.
    pub(super) fn claim_renewal(self) -> Duration {
        self.trips(CLAIM_RENEWAL_TRIPS).max(USUAL_CLAIM_RENEWAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_extended_only_on_a_slow_link_and_only_until_the_deadline() {
        let ms = Duration::from_millis;
        let extension = |trip, left| LinkDelay::new(ms(trip)).claim_extension(ms(left));
        assert_eq!(extension(250, 60_000), ms(0));
        assert_eq!(extension(700, 60_000), ms(6400));
        assert_eq!(extension(700, 5000), ms(3000));
        assert_eq!(extension(700, 1000), ms(0));
        assert_eq!(extension(9000, 60_000), ms(10_000));
    }
}
