//! Reports lost writes to each session that may have seen one, exactly once.
//!
//! A [`Gap`] is a time range in which a region may have lost writes. A session token's *loss mark* is the end of the
//! newest gap against which the session was checked. A session may have seen a lost write in two cases:
//!
//! * Its token's timestamp for the region is inside the gap.
//! * That timestamp is past the start of the gap, and the token's loss mark is before the end of the gap. The token then
//!   passed the gap unchecked, either at a node that did not know of the gap yet, or in a merge with a newer token.
//!
//! Only the node that receives a client's request sees the loss mark. It checks the mark again when it replies, because it may have learned
//! of a gap in the meantime. That check also covers forwarded requests: the cluster configuration lists the gaps, and a node does not
//! process a peer's reply before it has that peer's configuration version.
//!
//! One mark stands for all earlier gaps, because gaps enter the configuration in the order of their ends
//! (`membership/rejoin/lost/gaps.rs`).

use crate::clock::Hlc;
use crate::gap::Gap;
use crate::request::{Reason, Refusal, Reply, Request};
use crate::session::Context;

use crate::replica::Replica;
use crate::replica::pending::Job;
use crate::replica::replies::context_of;

const LOST: &str = "recent writes that this session may have seen were lost in a disk failure, an eviction or a forced removal; \
                    read any data that you depend on again. This error is reported once, and the session remains usable";

/// The error that reports a loss. The session continues with `context`.
pub(super) fn session_lost(context: Context) -> Refusal {
    Refusal {
        context,
        ..Refusal::not_applied(Reason::SessionLost, LOST)
    }
}

impl Replica {
    /// The error for a job whose session may have seen a lost write and has not been notified.
    pub(crate) fn unreported_loss(&self, job: &Job) -> Option<Refusal> {
        let context = &job.request.context;
        let was_passed = |(node, gap): (_, &Gap)| {
            let region = self.topology.region_of(node);
            job.loss_mark.is_some_and(|it| it < gap.to)
                && region.is_some_and(|it| context.get(it) > gap.from)
        };
        let beyond = self.beyond_gaps(context);
        let beyond = beyond.or_else(|| self.gaps().any(was_passed).then(|| context.clone()));
        beyond.map(session_lost)
    }

    /// Sets the loss mark of a reply to a client. A read fails instead if its session has an unreported loss. A write keeps its outcome,
    /// because it may have been applied. The write's reply then has the old mark, so the session's next request reports the loss. Returns
    /// whether a read failed.
    pub(crate) fn mark_losses(&self, job: &Job, result: &mut Result<Reply, Refusal>) -> bool {
        let is_session_lost =
            |it: &Result<Reply, Refusal>| matches!(it, Err(it) if it.reason == Reason::SessionLost);
        let is_reported = is_session_lost(result);
        let mut mark = self.newest_gap_end().max(job.loss_mark.unwrap_or_default());
        if let Some(refusal) = self.unreported_loss(job) {
            if is_reported {
                context_of(result).join(&refusal.context);
            } else if result.is_ok() && job.request.command.is_read() {
                *result = Err(refusal);
            } else {
                mark = job.loss_mark.unwrap_or(Hlc::ZERO);
            }
        }
        let context = context_of(result);
        if !context.is_empty() {
            context.set_loss_mark(Some(mark));
        }
        !is_reported && is_session_lost(result)
    }

    /// Advances a reply's session token past the gaps, because the returned row can depend on a lost write. Does
    /// nothing if the request's own token is inside a gap, because that loss must be reported.
    pub(crate) fn forget_lost_causes(
        &self,
        request: &Request,
        result: &mut Result<Reply, Refusal>,
    ) {
        let context = context_of(result);
        if let Some(beyond) = self.beyond_gaps(context)
            && self.beyond_gaps(&request.context).is_none()
        {
            *context = beyond;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_lost_names_every_cause_of_a_gap() {
        let message = session_lost(Context::new()).message;
        for cause in ["disk", "eviction", "forced removal"] {
            assert!(message.contains(cause), "{message}");
        }
    }
}
