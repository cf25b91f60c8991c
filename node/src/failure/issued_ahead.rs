//! Chooses the error for a request ID whose clock value a replica rejects as too far ahead.
//!
//! The core calls that request invalid. But the value may be right and the replica's time briefly behind, for example after a late first
//! heartbeat. Transactions and the DynamoDB API also create their own IDs, which a client cannot correct. The error is therefore
//! temporary, unless the client's own ID is far ahead of the node that it called. SDKs then replace the clock value.

use hansa_consistency::clock::{ClockAhead, Hlc};
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;
use hansa_consistency::request::{Applied, Reason, Refusal};

use super::Failure;

const CLOCKS_APART: &str = "a replica's clock is behind the timestamp of this request; retry, and run `hansa check` if the error persists";

/// An SDK compares its ID with the clock value in the error, which is read later. This margin keeps the ID too far ahead until then, in
/// milliseconds.
const REPLY_MARGIN_MS: u64 = 100;

/// Makes the core's error for such a clock value temporary, unless a transaction may have committed. Returns other errors unchanged.
pub(super) fn as_temporary(refusal: Refusal) -> Refusal {
    if refusal.reason != Reason::IssuedAhead || refusal.applied != Applied::No {
        return refusal;
    }
    Refusal {
        reason: Reason::ClockOutOfBounds,
        message: CLOCKS_APART.to_owned(),
        ..refusal
    }
}

impl Failure {
    /// Makes that error `INVALID` again if the client's value `issued` is far ahead of `clock`, which is the clock of this node.
    pub(crate) fn blame_client_if_ahead(self, issued: Hlc, clock: Hlc) -> Failure {
        let ahead_ms = issued.ms().saturating_sub(clock.ms());
        if self.internal_cause != Some(Reason::IssuedAhead)
            || self.applied != Applied::No
            || ahead_ms <= CLOCK_AHEAD_MAX_MS + REPLY_MARGIN_MS
        {
            return self;
        }
        let ahead = ClockAhead { ahead_ms };
        let message = format!(
            "the request id's `issued` field contains {ahead}; set it to the server clock from a recent reply"
        );
        Failure::invalid("options.request_id.issued_hlc", message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_is_behind_causes_a_temporary_error() {
        let reason = |reason, issued_ms| {
            let failure = Failure::rejected(reason, "text");
            let failure =
                failure.blame_client_if_ahead(Hlc::from_ms(issued_ms), Hlc::from_ms(1000));
            failure.reason
        };
        assert_eq!(reason(Reason::IssuedAhead, 900), "CLOCK_OUT_OF_BOUNDS");
        assert_eq!(reason(Reason::IssuedAhead, 1500), "CLOCK_OUT_OF_BOUNDS");
        assert_eq!(reason(Reason::IssuedAhead, 2000), "INVALID");
        assert_eq!(reason(Reason::Invalid, 900), "INVALID");
    }
}
