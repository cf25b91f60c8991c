//! The compaction filter, which drops *forgotten* records and re-encrypts records that use an old encryption key. A record is forgotten if
//! `Store::forget` has declared that its key will never be read again.
//!
//! The engine passes every version of a record to the filter, except deletions. A replaced value keeps its position
//! among the versions (see `compaction::stream` in `lsm-tree`), so the filter never overwrites a concurrent write.
//!
//! The filter also ends a long compaction when the store closes, because the engine would wait for it.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};
use hansa_consistency::port::Family;

use super::markers;
use crate::store::forgotten::Forgotten;
use crate::store::keyring::Keyring;
use crate::store::record;

/// How long compactions may continue after the store has begun to close.
pub(super) const CLOSING_GRACE: Duration = Duration::from_secs(2);

/// The filter of one family. Each compaction gets a copy, and passes it the keys in order.
#[derive(Clone)]
pub(super) struct Filter {
    family: Family,
    forgotten: Arc<Forgotten>,
    keys: Option<Arc<Keyring>>,
    /// When the store began to close.
    closing: Arc<OnceLock<Instant>>,
    /// The end of the forgotten range that contains the previous key.
    end: Option<Bytes>,
}

impl Filter {
    pub(super) fn new(
        family: Family,
        forgotten: Arc<Forgotten>,
        keys: Option<Arc<Keyring>>,
        closing: Arc<OnceLock<Instant>>,
    ) -> Filter {
        Filter {
            family,
            forgotten,
            keys,
            closing,
            end: None,
        }
    }
}

impl Factory for Filter {
    fn name(&self) -> &'static str {
        "hansa"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        if self
            .closing
            .get()
            .is_some_and(|it| it.elapsed() >= CLOSING_GRACE)
        {
            // Returning an error cancels the compaction. The input tables stay in use, and the next startup deletes the unfinished output.
            tracing::info!(
                "cancelling a compaction for shutdown; the storage engine logs this as an error, but no data is affected"
            );
            return Err(io::Error::other("cancelled for shutdown").into());
        }
        let key = &item.key()[..];
        if self.end.as_ref().is_none_or(|end| key >= &end[..]) {
            self.end = self.forgotten.end_at(key);
        }
        Ok(match (&self.end, &self.keys) {
            // Dropping the record may uncover an older record of the key. That is harmless, because forgotten keys are never read.
            (Some(_), _) => Verdict::Destroy,
            (None, _) if markers::is_marker(key) => Verdict::Keep,
            (None, Some(keys)) => match record::rewrap(keys, self.family, key, &item.value()?) {
                Some(record) => Verdict::ReplaceValue(record[..].into()),
                None => Verdict::Keep,
            },
            (None, None) => Verdict::Keep,
        })
    }
}
