//! The order in which a call tries the endpoints.
//!
//! The home region comes first. Endpoints are then ordered by measured round-trip time, and finally by their order in
//! the builder. An endpoint that failed recently moves to the end but is not excluded, because a wrong guess about its
//! health must not fail a call. Standby endpoints come between the healthy and the failed endpoints.

use std::time::Duration;

/// The properties of an endpoint that determine its rank.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Candidate {
    /// Position in the builder.
    pub(crate) index: usize,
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

/// Returns the candidates' indices in the order in which to try them.
pub(crate) fn order(mut candidates: Vec<Candidate>) -> Vec<usize> {
    candidates.sort_by_key(|c| {
        let round_trip = c.round_trip.unwrap_or(ROUND_TRIP_UNKNOWN);
        (c.down, c.standby, !c.home, round_trip, c.index)
    });
    candidates.into_iter().map(|c| c.index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(index: usize, home: bool, ms: Option<u64>, down: bool) -> Candidate {
        Candidate {
            index,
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
}
