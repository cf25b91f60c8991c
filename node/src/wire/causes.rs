//! Converts the *cause* of an error between nodes: the special case of its [released reason](Reason::released) that the receiver acts on.
//!
//! Since version 0.5.0, a node sends the cause in a field. Older nodes omit that field, and recognize a cause by a sentence in the message.
//! This file has frozen copies of those sentences, so the messages that clients see can change without affecting a mixed cluster.

use hansa_consistency::clock::Hlc;
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use hansa_proto::v1::PeerCause;
use hansa_proto::v1::peer_changes_reply::Outcome;

use crate::failure::Failure;

/// The text that an older node looks for in a message.
#[derive(Clone, Copy)]
enum Sentence {
    Whole(&'static str),
    Start(&'static str),
    Part(&'static str),
}

impl Sentence {
    fn is_in(self, message: &str) -> bool {
        match self {
            Sentence::Whole(text) => message == text,
            Sentence::Start(text) => message.starts_with(text),
            Sentence::Part(text) => message.contains(text),
        }
    }
}

/// Each cause, with its value in the field and its sentence in version 0.4.0. Never edit a sentence.
const CAUSES: [(Reason, PeerCause, Sentence); 4] = [
    (
        Reason::KeyspaceLost,
        PeerCause::KeyspaceLost,
        Sentence::Whole(
            "the keyspace lost data that no other node can restore, because it had only one voting replica; nothing was applied. \
             Run `hansa check` for the steps that make the keyspace available again",
        ),
    ),
    (
        Reason::IssuedAhead,
        PeerCause::IssuedAhead,
        Sentence::Start("the request id's `issued` field contains"),
    ),
    (
        Reason::OutdatedPlan,
        PeerCause::OutdatedPlan,
        Sentence::Whole(
            "a unique index of the keyspace was created or dropped while this write was in progress, so nothing was applied; retry",
        ),
    ),
    (
        Reason::HistoryArriving,
        PeerCause::HistoryArriving,
        Sentence::Part("a replica is still copying the change history"),
    ),
];

/// The text before the start time of the change history, in a `CURSOR_TOO_OLD` message of version 0.4.0. Never edit it.
const BEFORE_HISTORY_START: &str = "(Unix time ";

/// The value of the field `cause`.
pub(super) fn cause_to(reason: Reason) -> i32 {
    let known = CAUSES.iter().find(|it| it.0 == reason);
    known.map_or(PeerCause::Unspecified, |it| it.1).into()
}

/// Returns a message in which an older node recognizes the cause.
pub(super) fn message_to(reason: Reason, message: String) -> String {
    let sentence = CAUSES.iter().find(|it| it.0 == reason).map(|it| it.2);
    match sentence.filter(|it| !it.is_in(&message)) {
        None => message,
        Some(Sentence::Whole(text)) => text.to_owned(),
        Some(Sentence::Start(text) | Sentence::Part(text)) => format!("{text}: {message}"),
    }
}

/// Decodes the reason of an error. The message counts only if the sender has omitted `cause`. Returns `None` for an unknown name.
pub(super) fn reason_from(name: &str, cause: Option<i32>, message: &str) -> Option<Reason> {
    let released = Reason::from_name(name)?;
    let mut candidates = CAUSES.iter().filter(|it| it.0.released() == released);
    let found = match cause {
        Some(cause) => candidates.find(|it| i32::from(it.1) == cause),
        None => candidates.find(|it| it.2.is_in(message)),
    };
    Some(found.map_or(released, |it| it.0))
}

/// Encodes the error for another node's request for changes. `server` is this node's hybrid clock.
pub(crate) fn encode_changes_error(failure: Failure, server: Hlc) -> v1::PeerChangesReply {
    // The receiver acts on no other cause.
    let cause = failure
        .is_history_arriving()
        .then_some(Reason::HistoryArriving);
    let history_start_ms = failure.history_start_ms();
    let mut error = failure.into_error(server);
    if let Some(cause) = cause {
        error.message = message_to(cause, error.message);
    }
    if let Some(ms) = history_start_ms.filter(|it| history_start_in(&error.message) != Some(*it)) {
        error.message = format!("{BEFORE_HISTORY_START}{ms} ms) {}", error.message);
    }
    v1::PeerChangesReply {
        outcome: Some(Outcome::Refusal(error)),
        cause: Some(cause.map_or(i32::from(PeerCause::Unspecified), cause_to)),
        history_start_ms,
    }
}

/// Decodes the error of another node that was queried for changes. The parameters are the fields of its reply.
pub(crate) fn decode_changes_error(
    error: v1::Error,
    cause: Option<i32>,
    history_start_ms: Option<u64>,
) -> Failure {
    let reason = reason_from(&error.reason, cause, &error.message);
    let history_start_ms = match cause {
        Some(_) => history_start_ms,
        None => history_start_in(&error.message),
    };
    Failure::of_neighbour(error, reason, history_start_ms)
}

/// Reads the start of the change history from a message, as an older node does.
fn history_start_in(message: &str) -> Option<u64> {
    let (_, rest) = message.split_once(BEFORE_HISTORY_START)?;
    rest.split_once(' ')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hansa_consistency::key::ClusterId;
    use hansa_consistency::request::{KEYSPACE_LOST, Refusal};
    use hansa_proto::v1::peer_forwarded::Result as WireResult;

    use super::*;
    use crate::wire::forward::{result_from, result_to};

    const REWORDED: &str = "another message";

    /// Returns the error that a node receives for a forwarded request, after `edit` has changed its wire form.
    fn forwarded(
        reason: Reason,
        message: &str,
        edit: impl FnOnce(&mut v1::ForwardedRefusal),
    ) -> Refusal {
        let sent = result_to(Err(Refusal::not_applied(reason, message)));
        let WireResult::Refusal(mut wire) = sent else {
            panic!("an error was encoded as a reply");
        };
        edit(&mut wire);
        result_from(WireResult::Refusal(wire)).unwrap().unwrap_err()
    }

    /// The three ways in which a node can receive an error for a request for changes: unchanged, with another message, and from a node
    /// that omits the new fields.
    fn gathered(failure: Failure) -> [Failure; 3] {
        let reply = encode_changes_error(failure, Hlc::ZERO);
        let Some(Outcome::Refusal(error)) = reply.outcome else {
            panic!("an error was encoded as a page");
        };
        let reworded = v1::Error {
            message: REWORDED.to_owned(),
            ..error.clone()
        };
        [
            decode_changes_error(error.clone(), reply.cause, reply.history_start_ms),
            decode_changes_error(reworded, reply.cause, reply.history_start_ms),
            decode_changes_error(error, None, None),
        ]
    }

    fn reworded(mut failure: Failure) -> Failure {
        REWORDED.clone_into(&mut failure.message);
        failure
    }

    #[test]
    fn forwarded_cause_survives_another_message_and_a_missing_field() {
        for (cause, name) in [
            (Reason::KeyspaceLost, "DAMAGED"),
            (Reason::IssuedAhead, "CLOCK_OUT_OF_BOUNDS"),
            (Reason::OutdatedPlan, "NOT_HERE"),
            (Reason::HistoryArriving, "TOO_STALE"),
        ] {
            for received in [
                forwarded(cause, REWORDED, |it| REWORDED.clone_into(&mut it.message)),
                forwarded(cause, REWORDED, |it| it.cause = None),
            ] {
                assert_eq!(received.reason, cause);
                let failure = Failure::from_refusal(ClusterId(0), received);
                assert_eq!(failure.reason, name);
                assert_eq!(failure.is_outdated_plan(), cause == Reason::OutdatedPlan);
            }
        }
    }

    #[test]
    fn message_decides_the_cause_only_if_the_field_is_missing() {
        let received =
            |cause| forwarded(Reason::Damaged, KEYSPACE_LOST, |it| it.cause = cause).reason;
        assert_eq!(received(None), Reason::KeyspaceLost);
        assert_eq!(received(Some(0)), Reason::Damaged);
        // A newer node can send a cause that this node does not know.
        assert_eq!(received(Some(1000)), Reason::Damaged);
        for reason in Reason::ALL {
            let received = forwarded(reason, REWORDED, |it| it.cause = None);
            assert_eq!(received, Refusal::not_applied(reason, REWORDED));
        }
    }

    #[test]
    fn arriving_history_survives_another_message_and_a_missing_field() {
        let arriving = Failure::history_arriving();
        assert_eq!(gathered(arriving.clone())[0], arriving);
        for sent in [reworded(arriving.clone()), arriving] {
            assert!(gathered(sent).iter().all(Failure::is_history_arriving));
        }
        let stale = Failure::rejected(Reason::TooStale, REWORDED);
        assert!(!gathered(stale).iter().any(Failure::is_history_arriving));
    }

    #[test]
    fn start_of_the_history_survives_another_message_and_a_missing_field() {
        let too_old = Failure::cursor_too_old(1234, Duration::ZERO);
        assert_eq!(gathered(too_old.clone())[0], too_old);
        for sent in [reworded(too_old.clone()), too_old] {
            for received in gathered(sent) {
                assert_eq!(received.history_start_ms(), Some(1234));
            }
        }
    }
}
