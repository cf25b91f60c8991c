//! The outcomes of batch writes. They contain errors, on which `reply.rs` must not depend.

use crate::error::Error;
use crate::etag::Etag;
use crate::reply::Receipt;

/// The reply to [`batch_write`](crate::Client::batch_write).
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use = "some items of the batch may have failed"]
pub struct BatchWritten {
    /// One result for each item, in order.
    ///
    /// An item that was [not applied](crate::Applied::No) can be sent again in a new batch. If it
    /// may have been applied, [repeat](crate::Call::repeat) it as a single write, with its error's
    /// [`unfinished`](Error::unfinished).
    pub results: Vec<Result<ItemWritten, Error>>,
    /// The combined receipt of the applied items. It has their weakest level, and the regions that
    /// have stored all of them.
    pub receipt: Receipt,
}

impl BatchWritten {
    /// Returns the position and the error of each failed item.
    pub fn failures(&self) -> impl Iterator<Item = (usize, &Error)> {
        let results = self.results.iter().enumerate();
        results.filter_map(|(index, result)| Some((index, result.as_ref().err()?)))
    }
}

/// The result of an applied item of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ItemWritten {
    /// The row's [version](crate::Written::etag) immediately after the write.
    pub etag: Etag,
    /// The counter's value on the serving replica immediately after the write.
    pub total: Option<i64>,
    /// The write's [fencing number](crate::Fenced), if it has one.
    pub fence: Option<u64>,
}
