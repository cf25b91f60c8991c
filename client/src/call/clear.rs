//! Runs a clear, which sends requests until the server reports that no rows remain.

use bytes::Bytes;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::{Call, RequestIdPolicy};
use crate::error::{Applied, Error, ErrorKind};
use crate::reply::Cleared;
use crate::wire::{self, CallSummary};

/// A reply that is not decoded yet.
type RawReply = (ReplyBody, CallSummary);

impl Call<Cleared> {
    /// Limits the clear to the set or map with this sort key, which may be empty.
    ///
    /// For set and map keyspaces only. Without a sort key, the clear deletes the rows of all sort
    /// keys.
    pub fn sort(mut self, sort: impl Into<Bytes>) -> Call<Cleared> {
        if let RequestBody::Clear(request) = &mut self.body {
            request.sort = Some(sort.into());
        }
        self
    }
}

impl<R> Call<R> {
    pub(super) async fn run_clear(self) -> Result<R, Error> {
        let raw = self.clone().decoded_by(|body, about| Some((body, about)));
        let cleared = clear_all_pages(raw).await;
        let reply = cleared.and_then(|(body, about)| self.reply(body, about));
        reply.map_err(|error| self.name_in(error))
    }
}

/// Returns the last reply, with the number of rows that all requests have deleted.
async fn clear_all_pages(mut call: Call<RawReply>) -> Result<RawReply, Error> {
    call.naming = RequestIdPolicy::Without;
    let mut deleted = 0;
    loop {
        let reply = call.clone().run().await;
        let (mut body, about) = reply.map_err(|error| after_progress(error, deleted))?;
        if let ReplyBody::Clear(page) = &mut body {
            deleted += page.deleted;
            page.deleted = deleted;
            if !page.next_page_token.is_empty() {
                wire::set_page_token(&mut call.body, page.next_page_token.clone());
                continue;
            }
        }
        return Ok((body, about));
    }
}

/// The error of a whole clear, whose earlier requests have deleted this many rows.
fn after_progress(error: Error, deleted: u64) -> Error {
    let message = match deleted {
        0 if error.applied() == Applied::No => return error,
        0 => error.message().to_owned(),
        _ => format!(
            "earlier requests of this clear deleted {deleted} rows, so repeat the clear to delete \
             the remaining rows; the last request failed: {}",
            error.message()
        ),
    };
    let kind = ErrorKind::Indeterminate;
    Error::new(kind, Applied::Maybe, error.reason(), message)
        .with_retry_after(error.retry_after())
        .at(error.endpoint(), error.attempts())
}
