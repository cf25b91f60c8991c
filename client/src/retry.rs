//! Decides whether a failed attempt may be retried, and at which endpoints. A call must never take effect twice.
//!
//! * A read may be retried anywhere.
//! * A write that the server rejected with `applied: no` had no effect, so a retry is safe.
//! * A write whose connection broke may have been applied. At level strong, every node recognizes the duplicate by its
//!   request ID. At other levels, only the original node does.
//! * A write without a request ID cannot be recognized, so it is not retried once it may have been applied.

/// How safe a request is to repeat after its outcome became unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RetrySafety {
    /// Changes nothing.
    Read,
    /// A write at level strong: deduplicated everywhere by the request ID.
    Strong,
    /// A write at another level: only the node that received it can deduplicate it.
    Local,
    /// A write without a request ID: never retried once it may have been applied.
    Once,
}

/// How an attempt ended without a result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AttemptFailure {
    /// The request was never sent.
    NotSent,
    /// The request was sent, and the connection broke before the reply.
    Broken,
    /// Rejected with nothing applied. Another node may succeed.
    RejectedByNode,
    /// Rejected with nothing applied. The same node may succeed shortly; if it does not, the call tries another node.
    RejectedTemporarily,
    /// Rejected by the user's rate limit, with nothing applied. The call must wait instead of evading the limit at
    /// another node.
    Limited,
    /// Rejected for its credentials, with nothing applied. A new connection may have newer credentials.
    Unauthenticated,
    /// Rejected with an error that is not retried.
    RejectedPermanently,
}

impl AttemptFailure {
    /// Classifies an error that applied nothing by its stable reason.
    ///
    /// `SESSION_UNAVAILABLE` is not retried. The caller chose the level and the region, and learns immediately that this
    /// combination is unavailable. `execute/failover.rs` handles `QUORUM_UNREACHABLE`.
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
            | "INDEX_BUILDING"
            | "STORE_FAILED"
            | "SHUTTING_DOWN" => AttemptFailure::RejectedByNode,
            _ => AttemptFailure::RejectedPermanently,
        }
    }
}

/// Where the next attempt may go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RetryTarget {
    /// Any endpoint, starting with a different one.
    Anywhere,
    /// The node of the first attempt that was sent.
    SameNode,
    /// The call is not retried.
    GiveUp,
}

/// Returns where to retry after a failed attempt. `unknown` is true if this attempt or an earlier one may have been
/// applied.
pub(crate) fn next(safety: RetrySafety, ended: AttemptFailure, unknown: bool) -> RetryTarget {
    if ended == AttemptFailure::RejectedPermanently {
        return RetryTarget::GiveUp;
    }
    if !unknown {
        return RetryTarget::Anywhere;
    }
    match safety {
        RetrySafety::Read | RetrySafety::Strong => RetryTarget::Anywhere,
        RetrySafety::Local => RetryTarget::SameNode,
        RetrySafety::Once => RetryTarget::GiveUp,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_write_is_retried_only_where_it_is_deduplicated() {
        let places = [
            (RetrySafety::Read, RetryTarget::Anywhere),
            (RetrySafety::Strong, RetryTarget::Anywhere),
            (RetrySafety::Local, RetryTarget::SameNode),
            (RetrySafety::Once, RetryTarget::GiveUp),
        ];
        for (safety, place) in places {
            assert_eq!(
                next(safety, AttemptFailure::Broken, true),
                place,
                "{safety:?}"
            );
            // A later attempt that was unsent or rejected does not resolve the outcome of the broken attempt.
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
    fn an_attempt_that_applied_nothing_may_be_retried_anywhere() {
        for ended in [
            AttemptFailure::NotSent,
            AttemptFailure::RejectedByNode,
            AttemptFailure::RejectedTemporarily,
        ] {
            assert_eq!(next(RetrySafety::Once, ended, false), RetryTarget::Anywhere);
        }
    }
}
