//! The outcomes of batch writes. They contain errors, and the error of a batch contains them.

use std::fmt;

use super::{Applied, Error, ErrorKind};
use crate::etag::Etag;
use crate::reply::Receipt;

/// The reply to [`batch_write`](crate::Client::batch_write). It has failed items only in
/// [`Error::batch`], or with [`allow_failures`](crate::Call::allow_failures).
#[derive(Clone, Debug)]
#[non_exhaustive]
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

    /// Turns a batch with a failed item into an error that carries the results.
    pub(crate) fn require_all(self) -> Result<BatchWritten, Error> {
        match self.summarize_failures() {
            None => Ok(self),
            Some(mut error) => {
                error.0.batch = Some(FailedBatch(self));
                Err(error)
            }
        }
    }

    fn summarize_failures(&self) -> Option<Error> {
        let (index, first) = self.failures().next()?;
        let (all, failed) = (self.results.len(), self.failures().count());
        let is_rejected = |(_, error): (usize, &Error)| error.applied() == Applied::No;
        // The other kinds promise that nothing was applied, so a caller could send the batch again.
        let (kind, applied) = match failed == all && self.failures().all(is_rejected) {
            true => (first.kind(), Applied::No),
            false => (ErrorKind::Indeterminate, Applied::Maybe),
        };
        let message = format!(
            "{failed} of {all} items failed and {} succeeded, so retry only the failed items in \
             `Error::batch`; the first is items[{index}]: {}",
            all - failed,
            first.message()
        );
        let delays = self.failures().filter_map(|(_, error)| error.retry_after());
        let error = Error::new(kind, applied, first.reason(), message)
            .with_field(format!("items[{index}]"))
            .with_retry_after(delays.max())
            .at(first.endpoint(), self.receipt.attempts);
        Some(error)
    }
}

/// The results that the error of a batch carries.
#[derive(Clone)]
pub(super) struct FailedBatch(BatchWritten);

impl fmt::Debug for FailedBatch {
    /// Omits the results, because errors end up in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FailedBatch").finish_non_exhaustive()
    }
}

impl Error {
    /// For a [`batch_write`](crate::Client::batch_write) with failed items, returns the result of
    /// every item. Returns `None` if the call failed as a whole, and for other calls.
    ///
    /// Such an error has the reason of the first failed item. It reports [`Applied::No`] only if
    /// every item does, and otherwise has the kind [`Indeterminate`](ErrorKind::Indeterminate). To
    /// retry an item, use the [`unfinished`](Error::unfinished) of that item's error.
    pub fn batch(&self) -> Option<&BatchWritten> {
        self.0.batch.as_ref().map(|it| &it.0)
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
