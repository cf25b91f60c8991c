//! The order in which a call tries the endpoints.
//!
//! The home region comes first. Endpoints are then ordered by measured round-trip time, and finally by their order in
//! the builder. An endpoint that failed recently moves to the end but is not excluded, because a wrong guess about its
//! health must not fail a call. Standby endpoints come between the healthy and the failed endpoints.
//!
//! If several regions are about equally near, the builder's order selects the region. Otherwise the noise of the measurement would
//! send each new client to another region, where it misses the previous client's writes. Within a region, the measurement still
//! decides, so that not all clients use the first node.

use std::time::Duration;

/// The properties of an endpoint that determine its rank.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Candidate {
    /// Position in the builder.
    pub(crate) index: usize,
    /// `None` until it is configured or reported.
    pub(crate) region: Option<String>,
    /// In the client's home region.
    pub(crate) home: bool,
    /// Measured round trip; `None` before the first connection.
    pub(crate) round_trip: Option<Duration>,
    /// Whether the endpoint failed recently.
    pub(crate) down: bool,
    /// Its node may not have its data yet, or has left the cluster.
    pub(crate) standby: bool,
}

/// The round-trip time assumed for an endpoint that has not been measured: that of a distant region.
const ROUND_TRIP_UNKNOWN: Duration = Duration::from_millis(200);

/// Round-trip times that differ by at most this much count as equal. It exceeds the usual noise of a handshake, and is small
/// compared with the distance between most regions.
const EQUALLY_NEAR: Duration = Duration::from_millis(10);

impl Candidate {
    /// The sort key, if the round trip were longer by `more`.
    fn rank(&self, more: Duration) -> (bool, bool, bool, Duration) {
        let round_trip = self.round_trip.unwrap_or(ROUND_TRIP_UNKNOWN);
        (self.down, self.standby, !self.home, round_trip + more)
    }
}

/// Returns the candidates' indices in the order in which to try them.
pub(crate) fn order(mut candidates: Vec<Candidate>) -> Vec<usize> {
    candidates.sort_by_key(|c| (c.rank(Duration::ZERO), c.index));
    let limit = candidates.first().map(|c| c.rank(EQUALLY_NEAR));
    let count = candidates.partition_point(|c| Some(c.rank(Duration::ZERO)) <= limit);
    let nearest = &mut candidates[..count];
    let first_listed = nearest.iter().min_by_key(|c| c.index);
    let region = first_listed.and_then(|c| c.region.clone());
    nearest.sort_by_key(|c| c.region != region);
    candidates.into_iter().map(|c| c.index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(index: usize, home: bool, ms: Option<u64>, down: bool) -> Candidate {
        Candidate {
            index,
            region: None,
            home,
            round_trip: ms.map(Duration::from_millis),
            down,
            standby: false,
        }
    }

    #[test]
    fn endpoints_are_ordered_by_health_then_home_then_round_trip_then_position() {
        let candidates = vec![
            candidate(0, false, Some(90), false),
            candidate(1, false, Some(3), false),
            candidate(2, true, Some(150), false),
            candidate(3, true, None, true),
            candidate(4, false, None, false),
            candidate(5, false, None, false),
            Candidate {
                standby: true,
                ..candidate(6, true, Some(1), false)
            },
        ];
        assert_eq!(order(candidates), [2, 1, 0, 4, 5, 6, 3]);
    }

    #[test]
    fn the_first_listed_of_the_equally_near_regions_is_chosen_and_then_its_nearest_node() {
        let order_of = |endpoints: &[(&str, u64)]| {
            let located = |(index, (region, ms)): (usize, &(&str, u64))| Candidate {
                region: Some((*region).to_owned()),
                ..candidate(index, false, Some(*ms), false)
            };
            order(endpoints.iter().enumerate().map(located).collect())
        };
        assert_eq!(order_of(&[("us", 4), ("eu", 1), ("ap", 2)]), [0, 1, 2]);
        assert_eq!(order_of(&[("us", 90), ("eu", 3), ("ap", 1)]), [1, 2, 0]);
        assert_eq!(order_of(&[("us", 4), ("eu", 1), ("us", 2)]), [2, 0, 1]);
        assert!(order_of(&[]).is_empty());
    }
}
