//! Decodes the replies to batch writes.

use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::{CallSummary, error, receipt};
use crate::error::Error;
use crate::error::batch::{BatchWritten, ItemWritten};
use crate::etag::Etag;

pub(crate) fn written(body: ReplyBody, about: CallSummary) -> Option<BatchWritten> {
    let ReplyBody::BatchWrite(reply) = body else {
        return None;
    };
    let results = reply
        .results
        .into_iter()
        .map(|it| item(it, &about))
        .collect();
    let receipt = receipt(reply.header, about)?;
    Some(BatchWritten { results, receipt })
}

fn item(result: v1::BatchWriteResult, about: &CallSummary) -> Result<ItemWritten, Error> {
    let Some(refusal) = result.error else {
        return Ok(ItemWritten {
            etag: Etag(result.etag),
            total: result.total,
            fence: (result.fence > 0).then_some(result.fence),
        });
    };
    let mut error = error(refusal, false).at("", about.attempts);
    // Only a strong item can fail a condition, whatever level the batch requested.
    if about.is_retry && !error.is_outcome(true) {
        error = error.after_unknown();
    }
    let mut named = about.named.clone();
    if let Some(named) = &mut named {
        named.id.session = result.request_session;
    }
    Err(error.of_write(named).in_call("batch_write", ""))
}

/// Whether a batch and its reply have different numbers of items.
pub(crate) fn is_incomplete(request: &RequestBody, reply: &ReplyBody) -> bool {
    match (request, reply) {
        (RequestBody::BatchWrite(request), ReplyBody::BatchWrite(reply)) => {
            request.items.len() != reply.results.len()
        }
        _ => false,
    }
}

/// Whether the reply has a failed item that this attempt or an earlier one may have applied.
pub(crate) fn has_unknown_item(reply: &ReplyBody, is_retry: bool) -> bool {
    let ReplyBody::BatchWrite(reply) = reply else {
        return false;
    };
    let mut errors = reply.results.iter().filter_map(|it| it.error.as_ref());
    errors.any(|it| is_retry || it.applied() != v1::Applied::No)
}
