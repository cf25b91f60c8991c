//! The retry of a write that has a request ID.
//!
//! A client retries once if the outcome is unknown. Some clients also act as if they had missed the reply. The model uses only the first
//! result, so it notices a write that takes effect twice.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::NodeId;
use hansa_consistency::request::{Answer, Applied, Reason, Refusal, Reply, Request};

use super::batch;

/// The answer to a write, or the etag with which its condition has failed. Nodes remember both for retries.
type Outcome = Result<Answer, Bytes>;

fn outcome_of(result: &Result<Reply, Refusal>) -> Option<Outcome> {
    match result {
        Ok(reply) => Some(Ok(reply.answer.clone())),
        Err(it) => (it.reason == Reason::ConditionFailed).then(|| Err(it.etag.clone())),
    }
}

#[derive(Debug)]
pub(super) struct Retry {
    /// `None` if the operation has no request ID, or its first attempt has ended.
    request: Option<Request>,
    misses_reply: bool,
    pub(super) is_sent: bool,
    /// The outcome of the first attempt, if it is known.
    first: Option<Outcome>,
}

impl Retry {
    /// Prepares the retry of a request that goes to `node`.
    pub(super) fn new(first: &Request, node: NodeId, misses_reply: bool) -> Retry {
        let request = first.request_id.is_some().then(|| Request {
            retry_of: Some((node, first.level)),
            deadline: Duration::ZERO,
            ..first.clone()
        });
        Retry {
            request,
            misses_reply,
            is_sent: false,
            first: None,
        }
    }

    /// Takes the result of the first attempt, and returns the retry to send, if any.
    pub(super) fn start(&mut self, result: &Result<Reply, Refusal>) -> Option<Request> {
        let request = self.request.take()?;
        self.first = outcome_of(result);
        let is_unknown = result
            .as_ref()
            .is_err_and(|it| it.applied == Applied::Maybe);
        self.is_sent = is_unknown || (self.misses_reply && self.first.is_some());
        match self.is_sent && !request.item_sessions.is_empty() {
            true => self.repeat_batch(request),
            false => self.is_sent.then_some(request),
        }
    }

    /// Repeats half of the acknowledged batches as a whole, without marking them as retries. Otherwise retries the last put alone.
    fn repeat_batch(&mut self, request: Request) -> Option<Request> {
        if let Some(Ok(Answer::Page { rows, .. })) = &self.first {
            if request.request_id?.seq.is_multiple_of(2) {
                return Some(Request {
                    retry_of: None,
                    ..request
                });
            }
            let etag = rows.last()?.etag.clone();
            self.first = Some(Ok(Answer::Written { etag, total: 0 }));
        }
        batch::last_put(request)
    }

    /// Describes a result of the retry that contradicts the first attempt.
    pub(super) fn contradiction(&self, result: &Result<Reply, Refusal>) -> Option<String> {
        let (first, second) = (self.first.as_ref()?, outcome_of(result)?);
        (*first != second).then(|| format!("a retry returns {second:?} instead of {first:?}"))
    }
}
