//! The errors of a call, and whether they leave its outcome unknown.

use std::collections::BTreeSet;

use super::Participant;
use crate::key::Row;
use crate::request::{Applied, Reason, Refusal};
use crate::transaction::{Call, Failed, FailedItem};

/// Failed items that an error message names. The message must fit into the trailers of a gRPC call.
const NAMED_ITEMS_MAX: usize = 5;

const DEADLINE_PASSED: &str = "the deadline passed before the transaction completed";

/// The error of a call that gives up while its outcome is still known.
pub(super) fn out_of_time() -> Refusal {
    let message = "other requests kept changing or locking rows of the transaction until too little time was left; retry, allow more time, \
                   or spread the writes over more keys";
    Refusal::not_applied(Reason::Contended, message)
}

impl<M> Participant<M> {
    /// The reply for a call that ends without an outcome. `contended` has the rows that stopped the last round.
    pub(super) fn failure(&self, mut refusal: Refusal, contended: &BTreeSet<Row>) -> Failed {
        if refusal.reason == Reason::QuorumUnreachable {
            // The replica's message recommends a weaker level, which a transaction does not have.
            refusal.message = "this node cannot reach a majority of the replicas of every row in the transaction; try another \
                               region, or retry when the replicas are reachable"
                .to_owned();
        } else if refusal.reason == Reason::DeadlineExceeded {
            // The replica's advice about retries applies to one step, and not to the transaction.
            refusal.message = DEADLINE_PASSED.to_owned();
        }
        let refusal = self.call.error(refusal, self.is_in_doubt, self.is_retry());
        let (reason, targets) = (refusal.reason, self.call.targets.iter().enumerate());
        let items = targets
            .filter(|it| reason == Reason::Contended && contended.contains(&it.1.row))
            .map(|(index, _)| FailedItem {
                index,
                reason,
                current: None,
            })
            .collect();
        Failed { refusal, items }
    }
}

impl Call {
    /// The error for a call that ran out of time while it waited for the target at `index`, before it sent any step.
    pub fn contended(&self, index: usize) -> Refusal {
        let row = match self.targets.len() {
            1 => "the row".to_owned(),
            _ => format!("the row of items[{index}]"),
        };
        let message = format!(
            "earlier transactions kept {row} busy for too long; retry, allow more time, or spread the writes over \
             more keys"
        );
        let refusal = Refusal::not_applied(Reason::Contended, message);
        self.error(refusal, false, self.may_be_retry)
    }

    /// The error for a call whose group is still running at the call's deadline.
    pub fn timed_out(&self) -> Refusal {
        let refusal = Refusal::not_applied(Reason::DeadlineExceeded, DEADLINE_PASSED);
        self.error(refusal, true, self.may_be_retry)
    }

    /// The error for a verdict with these failed targets. A failed condition takes precedence, because it may guard the other items.
    pub(super) fn verdict_error(
        &self,
        failed: &[(usize, Reason)],
        violated: Option<&str>,
    ) -> Refusal {
        let reasons = failed.iter().map(|it| it.1);
        let reason = reasons
            .min_by_key(|it| *it != Reason::ConditionFailed)
            .unwrap_or(Reason::ConditionFailed);
        let mut rest = failed.iter().filter(|it| it.1 == reason);
        let named = rest.by_ref().take(NAMED_ITEMS_MAX);
        let named: Vec<String> = named.map(|it| format!("items[{}]", it.0)).collect();
        let items = match rest.count() {
            _ if self.targets.len() == 1 => String::new(),
            0 => format!(" for {}", named.join(", ")),
            more => format!(" for {} and {more} more", named.join(", ")),
        };
        let index = violated.map_or("a unique index".to_owned(), |it| {
            format!("the unique index `{it}`")
        });
        let duplicate = format!("another row has the same value in {index}");
        let (problem, fix) = match reason {
            Reason::ConditionFailed => (
                "the condition was not met",
                "base the next attempt on the current values",
            ),
            Reason::WrongType => (
                "the value is not a 64-bit decimal integer",
                "use `add` and `at_least` only on such values",
            ),
            Reason::NotUnique => (duplicate.as_str(), "use another value"),
            Reason::Overflow => ("the sum would overflow 64 bits", "add a smaller amount"),
            _ => (
                "the change does not fit the current value",
                "correct the request",
            ),
        };
        Refusal::not_applied(
            reason,
            format!("{problem}{items}, so nothing was written; {fix}"),
        )
    }

    /// Sets whether the transaction may have committed. Like the error of any other write, the result describes only this call, so that the
    /// client can try another node. However, the locks that stopped a retry may be those of its earlier call.
    fn error(&self, mut refusal: Refusal, has_doubts: bool, is_retry: bool) -> Refusal {
        if !self.may_write() {
            refusal.applied = Applied::No;
        } else if has_doubts || (is_retry && refusal.reason == Reason::Contended) {
            refusal.applied = Applied::Maybe;
            if refusal.reason != Reason::UnknownOutcome {
                refusal.message = doubt_message(&refusal.message);
            }
        }
        refusal
    }
}

/// The error message of a call that has stopped for this `cause`, and may have committed.
pub fn doubt_message(cause: &str) -> String {
    format!(
        "the transaction may have committed; retry with the same request ID, or read its rows to check. This call stopped because: {cause}"
    )
}

/// The error of a step that cannot commit the transaction, even if the step has taken effect.
pub(super) fn not_applied(refusal: Refusal) -> Refusal {
    Refusal {
        applied: Applied::No,
        ..refusal
    }
}

pub(super) fn too_old() -> Refusal {
    let message = "the request ID is older than the records of transactions, so the transaction may already have been applied; read its \
                   rows to check. For a new transaction, use the server clock from a recent reply";
    Refusal::maybe_applied(Reason::UnknownOutcome, message)
}
