//! Builds the answers and errors that all consistency levels share.

use bytes::Bytes;

use crate::clock::{ClockAhead, Hlc};
use crate::key::KeyspaceId;
use crate::limits::BUNDLE_BYTES_MAX;
use crate::request::{Answer, Found, Reason, Refusal, Reply};
use crate::session::Context;
use crate::topology::Topology;
use crate::value::{Overflow, State, Unwritable};

/// The error message for a retry whose level differs from that of the first attempt.
pub(crate) const OTHER_LEVEL: &str =
    "a retry must use the same consistency level as the first attempt";

/// The name by which the clients of a keyspace know `Level::Strong`.
pub(crate) fn strong_level_name(topology: &Topology, keyspace: KeyspaceId) -> &'static str {
    match topology.is_regional(keyspace) {
        true => "regional",
        false => "strong",
    }
}

/// The answer to a read of a row in this state, with expiry evaluated at the time `at`.
pub(crate) fn answer_at(state: Option<&State>, at: Hlc) -> Result<Answer, Refusal> {
    let shown = state.filter(|state| !state.is_expired(at));
    let found = match shown {
        // A read of a deleted counter returns 0, although scans omit the counter.
        Some(State::Counter(counter)) => counter.total().map(Found::Total),
        _ => found(shown),
    };
    Ok(Answer::Read {
        found: found.map_err(overflow)?,
        etag: state.map_or_else(Bytes::new, |state| state.etag_of_read(at)),
        expires_at: shown.map_or(Hlc::ZERO, State::expires_at),
    })
}

/// The value that listings and change streams show for a state that has not expired.
pub(crate) fn found(state: Option<&State>) -> Result<Found, Overflow> {
    Ok(match state {
        None => Found::Nothing,
        Some(State::Register(_)) => match state.and_then(State::bytes) {
            Some(bytes) => Found::Value(bytes.clone()),
            None => Found::Nothing,
        },
        Some(State::Counter(counter)) if counter.is_deleted() => Found::Nothing,
        Some(state @ (State::Counter(_) | State::Quota(_) | State::Distinct(_))) => {
            Found::Total(state.total()?)
        }
        Some(state @ State::Element(_)) if state.present() => Found::Member,
        Some(State::Element(_)) => Found::Nothing,
        Some(State::Siblings(siblings)) if siblings.is_empty() => Found::Nothing,
        Some(State::Siblings(siblings)) => Found::Siblings(siblings.values()),
    })
}

/// The session token of a result.
pub(crate) fn context_of(result: &mut Result<Reply, Refusal>) -> &mut Context {
    match result {
        Ok(reply) => &mut reply.context,
        Err(refusal) => &mut refusal.context,
    }
}

/// The error for a request ID whose issue time is in the future.
pub(crate) fn from_the_future(ahead: &ClockAhead) -> Refusal {
    Refusal::not_applied(
        Reason::IssuedAhead,
        format!(
            "the request id's `issued` field contains {ahead}; set it to the server clock from a recent reply"
        ),
    )
}

/// The error for a counter overflow.
pub(crate) fn overflow(error: Overflow) -> Refusal {
    Refusal::not_applied(Reason::Overflow, error.to_string())
}

/// The error for a write that a multi-value register rejects.
pub(crate) fn unwritable(error: Unwritable) -> Refusal {
    let reason = match error {
        Unwritable::TooMany => Reason::TooManySiblings,
        Unwritable::FalseContext => Reason::Invalid,
    };
    Refusal::not_applied(reason, error.to_string())
}

/// The error for a write that would exceed the size limit of a *bundle*, a group of registers that is stored as one row.
pub(crate) fn bundle_full() -> Refusal {
    let message = format!(
        "the names and values in this bundle would exceed the limit of {BUNDLE_BYTES_MAX} bytes; delete some registers \
         first, or split the data across several keys"
    );
    Refusal::not_applied(Reason::BundleFull, message)
}

pub(crate) fn unknown(why: &str) -> Refusal {
    Refusal::maybe_applied(Reason::UnknownOutcome, why)
}
