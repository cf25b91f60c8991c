//! The errors that unanswered requests receive when a group cannot be made durable. A *group* is one batch of writes that share a disk sync
//! (group commit). Groups are numbered in order.

use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::request::{Applied, Reason, Refusal, Reply};

use super::mailbox::ReplySender;
use crate::mutant::{DiskMutant, DiskRules};

/// A disk failure. It ends the replica's current *life*, which began when the replica was last opened. The failed group and all
/// later groups of that life fail together, because each group builds on the previous group.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    /// The number of the life that this failure ends.
    pub(super) life: u64,
    /// The first group that is known not to have reached the store, if any. No later group has reached the store either.
    pub(super) unapplied_from: Option<u64>,
    pub(super) trouble: DiskTrouble,
    /// The message of the underlying error.
    pub(super) cause: Arc<str>,
}

/// The kind of a disk failure, which determines how long the failure lasts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DiskTrouble {
    /// A batch was rejected for lack of space. Lasts until there is space.
    Full,
    /// A read failed for lack of file descriptors, memory or space. Lasts until reads work again.
    Short,
    /// A sync, write or read failed for another reason. Lasts until the node is restarted.
    Failed,
}

impl Failure {
    /// Whether the node can recover without a restart.
    pub(super) fn may_pass(&self) -> bool {
        self.trouble != DiskTrouble::Failed
    }

    /// The error for a request that this failure prevents.
    pub(super) fn refusal(&self, applied: Applied) -> Refusal {
        let what = match self.trouble {
            DiskTrouble::Full => {
                "is full, so the node serves only eventual reads until space is freed"
            }
            DiskTrouble::Short => {
                "is temporarily unreadable because the system is out of file descriptors, memory or disk space"
            }
            DiskTrouble::Failed => {
                "failed, so the node does not accept writes or vote until it is restarted"
            }
        };
        let then = match applied {
            Applied::No => "try another node",
            Applied::Maybe => {
                "the request may have been applied: read the key to check, or retry with the same request id"
            }
        };
        Refusal {
            applied,
            ..Refusal::not_applied(
                Reason::StoreFailed,
                format!("this node's disk {what}; {then}"),
            )
        }
    }
}

/// A request whose caller is waiting for the outcome.
#[derive(Debug)]
pub(super) struct OpenRequest {
    pub(super) reply_to: ReplySender,
    /// The number of the group that was collecting writes when the replica received the request.
    pub(super) group: u64,
    /// Whether the request only reads.
    pub(super) read: bool,
}

impl OpenRequest {
    /// Sends the outcome. A caller that has stopped waiting is ignored.
    pub(super) fn answer(self, result: Result<Reply, Refusal>) {
        let _ = self.reply_to.send(result);
    }

    /// Sends the caller an error that states whether the request may have been applied. `leaked` is the newest group whose writes may have
    /// been sent to a peer before they were durable.
    pub(super) fn fail(self, failure: &Failure, leaked: u64) {
        let untouched = failure
            .unapplied_from
            .is_some_and(|from| self.group >= from && self.group > leaked);
        let rules = DiskRules::of_process();
        let said = rules.broken(DiskMutant::FailureSaysNotApplied);
        let applied = match self.read || untouched || said {
            true => Applied::No,
            false => Applied::Maybe,
        };
        self.answer(Err(failure.refusal(applied)));
    }

    /// Like [`OpenRequest::fail`], for a request whose `result` was waiting for a sync. If `result` is an error that says "not
    /// applied", the caller gets the disk error instead, also with "not applied".
    pub(super) fn fail_with(self, result: Result<Reply, Refusal>, failure: &Failure, leaked: u64) {
        match result {
            Err(refusal) if refusal.applied == Applied::No => self.answer(Err(Refusal {
                etag: Bytes::new(),
                ..failure.refusal(Applied::No)
            })),
            _ => self.fail(failure, leaked),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    fn applied(unapplied_from: Option<u64>, group: u64, leaked: u64, read: bool) -> Applied {
        let (reply_to, mut outcome) = oneshot::channel();
        let failure = Failure {
            life: 0,
            unapplied_from,
            trouble: DiskTrouble::Full,
            cause: "a test".into(),
        };
        OpenRequest {
            reply_to: reply_to.into(),
            group,
            read,
        }
        .fail(&failure, leaked);
        outcome.try_recv().unwrap().unwrap_err().applied
    }

    #[test]
    fn a_write_fails_as_not_applied_only_if_its_group_was_rejected_and_nothing_was_sent() {
        assert_eq!(applied(Some(7), 7, 0, false), Applied::No);
        assert_eq!(applied(Some(7), 9, 8, false), Applied::No);
        assert_eq!(applied(Some(7), 6, 0, false), Applied::Maybe);
        assert_eq!(applied(Some(7), 8, 8, false), Applied::Maybe);
        assert_eq!(applied(None, 7, 0, false), Applied::Maybe);
        assert_eq!(applied(None, 7, 0, true), Applied::No);
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn a_write_that_reached_a_peer_is_misreported_as_not_applied_if_the_mutant_is_enabled() {
        use crate::mutant::breaking;
        let mutant = DiskMutant::FailureSaysNotApplied;
        let said = breaking(mutant, || applied(None, 7, 8, false));
        assert_eq!(said, Applied::No);
    }
}
