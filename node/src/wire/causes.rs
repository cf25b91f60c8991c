//! Converts the *cause* of an error between nodes: the special case of its [reason](Reason::for_clients) that the receiver acts on.

use hansa_consistency::clock::Hlc;
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use hansa_proto::v1::PeerCause;
use hansa_proto::v1::peer_changes_reply::Outcome;

use crate::failure::Failure;

/// Each cause, with its value in the field `cause`.
const CAUSES: [(Reason, PeerCause); 4] = [
    (Reason::KeyspaceLost, PeerCause::KeyspaceLost),
    (Reason::IssuedAhead, PeerCause::IssuedAhead),
    (Reason::OutdatedPlan, PeerCause::OutdatedPlan),
    (Reason::HistoryArriving, PeerCause::HistoryArriving),
];

/// The value of the field `cause`.
pub(super) fn cause_to(reason: Reason) -> i32 {
    let known = CAUSES.iter().find(|it| it.0 == reason);
    known.map_or(PeerCause::Unspecified, |it| it.1).into()
}

/// Decodes the reason of an error. Returns `None` for an unknown name.
pub(super) fn reason_from(name: &str, cause: Option<i32>) -> Option<Reason> {
    let general = Reason::from_name(name)?;
    let mut candidates = CAUSES.iter().filter(|it| it.0.for_clients() == general);
    let found = candidates.find(|it| Some(it.1.into()) == cause);
    Some(found.map_or(general, |it| it.0))
}

/// Encodes the error for another node's request for changes. `server` is this node's hybrid clock.
pub(crate) fn encode_changes_error(failure: Failure, server: Hlc) -> v1::PeerChangesReply {
    // The receiver acts on no other cause.
    let cause = match failure.is_history_arriving() {
        true => PeerCause::HistoryArriving,
        false => PeerCause::Unspecified,
    };
    v1::PeerChangesReply {
        cause: Some(cause.into()),
        history_start_ms: failure.history_start_ms(),
        outcome: Some(Outcome::Refusal(failure.into_error(server))),
    }
}

/// Decodes the error of another node that was queried for changes. The parameters are the fields of its reply.
pub(crate) fn decode_changes_error(
    error: v1::Error,
    cause: Option<i32>,
    history_start_ms: Option<u64>,
) -> Failure {
    let reason = reason_from(&error.reason, cause);
    Failure::of_neighbour(error, reason, history_start_ms)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hansa_consistency::key::ClusterId;
    use hansa_consistency::request::Refusal;

    use super::*;
    use crate::wire::forward::{result_from, result_to};

    /// The error that a node receives for a request for changes.
    fn gathered(failure: Failure) -> Failure {
        let reply = encode_changes_error(failure, Hlc::ZERO);
        let Some(Outcome::Refusal(error)) = reply.outcome else {
            panic!("an error was encoded as a page");
        };
        decode_changes_error(error, reply.cause, reply.history_start_ms)
    }

    #[test]
    fn forwarded_error_keeps_its_cause() {
        for (cause, name) in [
            (Reason::KeyspaceLost, "DAMAGED"),
            (Reason::IssuedAhead, "CLOCK_OUT_OF_BOUNDS"),
            (Reason::OutdatedPlan, "NOT_HERE"),
            (Reason::HistoryArriving, "TOO_STALE"),
        ] {
            let sent = Refusal::not_applied(cause, "any message");
            let received = result_from(result_to(Err(sent.clone())));
            assert_eq!(received, Ok(Err(sent.clone())));
            let failure = Failure::from_refusal(ClusterId(0), sent);
            assert_eq!(failure.reason, name);
            assert_eq!(failure.is_outdated_plan(), cause == Reason::OutdatedPlan);
        }
    }

    #[test]
    fn cause_from_a_newer_node_is_ignored() {
        assert_eq!(reason_from("DAMAGED", Some(1000)), Some(Reason::Damaged));
    }

    #[test]
    fn error_of_a_request_for_changes_keeps_its_cause_and_the_start_of_the_history() {
        for sent in [
            Failure::history_arriving(),
            Failure::cursor_too_old(1234, Duration::ZERO),
            Failure::rejected(Reason::TooStale, "any message"),
        ] {
            assert_eq!(gathered(sent.clone()), sent);
        }
    }
}
