//! Decides whether a failed attempt may be retried, and at which endpoints. A call must never take effect twice.
//!
//! * A read may be retried anywhere.
//! * A write that the server rejected with `applied: no` had no effect, so a retry is safe.
//! * A write whose connection broke may have been applied. At level strong, every node recognizes the duplicate by its
//!   request ID. At other levels, only the original node does, and the client retries only idempotent operations.
//! * A write without a request ID cannot be recognized, so it is not retried once it may have been applied.
//! * A compare-and-set or an increment is never retried automatically in another region once it may have been applied.

/// How safe a request is to repeat after its outcome became unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RetrySafety {
    /// Changes nothing.
    Read,
    /// Put, delete, add or remove at level strong: deduplicated everywhere by the request id.
    StrongIdempotent,
    /// Compare-and-set or increment at level strong: deduplicated too, but kept in one region.
    StrongOnce,
    /// Put, delete, add or remove at another level: only the node that took it knows it again. So is
    /// every write that the caller itself repeats there.
    LocalIdempotent,
    /// Increment at another level, or a write without a request id: never by itself.
    Once,
}

/// How an attempt ended without a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AttemptFailure {
    /// Never left this process.
    NotSent,
    /// Was sent; the connection broke before the answer.
    Broken,
    /// Was refused, nothing applied, and another node may do better.
    RejectedByNode,
    /// Was refused, nothing applied, and the same node may do better in a moment; another one if it
    /// does not.
    RejectedTemporarily,
    /// Was refused, nothing applied, and the user has to wait: other nodes are not there to get round its rate.
    Limited,
    /// Was rejected for its credentials, nothing applied, and a new connection may have newer ones.
    Unauthenticated,
    /// Was refused for good.
    RejectedPermanently,
}

impl AttemptFailure {
    /// What a refusal that applied nothing allows, by its stable reason.
    ///
    /// `QUORUM_UNREACHABLE` and `SESSION_UNAVAILABLE` are for good: the caller chose the level and
    /// the region, and is told at once that they do not go together now.
    pub(crate) fn refused(reason: &str) -> AttemptFailure {
        match reason {
            "OVERLOADED" => AttemptFailure::RejectedTemporarily,
            "RATE_LIMITED" => AttemptFailure::Limited,
            "ACCESS_UNKNOWN"
            | "KEY_UNREACHABLE"
            | "RESIDENCY"
            | "NOT_HERE"
            | "AWAITING_READMISSION"
            | "BACKLOG_FULL"
            | "CLOCK_OUT_OF_BOUNDS"
            | "CURSOR_TOO_OLD"
            | "DAMAGED"
            | "STORE_FAILED"
            | "SHUTTING_DOWN" => AttemptFailure::RejectedByNode,
            _ => AttemptFailure::RejectedPermanently,
        }
    }
}

/// Where the next attempt may go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RetryTarget {
    /// Any endpoint, another one first.
    Anywhere,
    /// Endpoints of the region of the first attempt that was sent.
    SameRegion,
    /// The node of the first attempt that was sent.
    SameNode,
    /// Nowhere.
    GiveUp,
}

/// Where to go after an attempt `ended`. `unknown` says that this attempt or an earlier one may have
/// been applied.
pub(crate) fn next(safety: RetrySafety, ended: AttemptFailure, unknown: bool) -> RetryTarget {
    if ended == AttemptFailure::RejectedPermanently {
        return RetryTarget::GiveUp;
    }
    if !unknown {
        return RetryTarget::Anywhere;
    }
    match safety {
        RetrySafety::Read | RetrySafety::StrongIdempotent => RetryTarget::Anywhere,
        RetrySafety::StrongOnce => RetryTarget::SameRegion,
        RetrySafety::LocalIdempotent => RetryTarget::SameNode,
        RetrySafety::Once => RetryTarget::GiveUp,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_write_goes_on_only_where_it_is_known_again() {
        let places = [
            (RetrySafety::Read, RetryTarget::Anywhere),
            (RetrySafety::StrongIdempotent, RetryTarget::Anywhere),
            (RetrySafety::StrongOnce, RetryTarget::SameRegion),
            (RetrySafety::LocalIdempotent, RetryTarget::SameNode),
            (RetrySafety::Once, RetryTarget::GiveUp),
        ];
        for (safety, place) in places {
            assert_eq!(
                next(safety, AttemptFailure::Broken, true),
                place,
                "{safety:?}"
            );
            // A later attempt that was not sent or refused does not forget the broken one.
            assert_eq!(
                next(safety, AttemptFailure::NotSent, true),
                place,
                "{safety:?}"
            );
            assert_eq!(
                next(safety, AttemptFailure::RejectedTemporarily, true),
                place,
                "{safety:?}"
            );
        }
    }

    #[test]
    fn what_left_nothing_behind_may_go_anywhere() {
        for ended in [
            AttemptFailure::NotSent,
            AttemptFailure::RejectedByNode,
            AttemptFailure::RejectedTemporarily,
        ] {
            assert_eq!(next(RetrySafety::Once, ended, false), RetryTarget::Anywhere);
        }
    }

    #[test]
    fn a_missing_quorum_is_told_at_once() {
        let ended = AttemptFailure::refused("QUORUM_UNREACHABLE");
        assert_eq!(next(RetrySafety::Read, ended, false), RetryTarget::GiveUp);
    }
}
