//! What becomes of a record when the engine merges its files: a forgotten one is left out, one under an old data key is encrypted
//! anew. The engine shows every version of a record but no deletion, and a replaced value keeps its place among the versions
//! (`lsm-tree`, `compaction/stream.rs`): so nothing that is written meanwhile is overwritten.

use std::sync::Arc;

use bytes::Bytes;
use fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};
use hansa_consistency::port::Family;

use crate::store::forgotten::Forgotten;
use crate::store::keyring::Keyring;
use crate::store::record;

/// The filter of one family. Each compaction gets a copy, and goes through keys in their order.
#[derive(Clone)]
pub(super) struct Filter {
    family: Family,
    forgotten: Arc<Forgotten>,
    keys: Option<Arc<Keyring>>,
    /// Where the forgotten range ends in which the last key lay.
    end: Option<Bytes>,
}

impl Filter {
    pub(super) fn new(
        family: Family,
        forgotten: Arc<Forgotten>,
        keys: Option<Arc<Keyring>>,
    ) -> Filter {
        Filter {
            family,
            forgotten,
            keys,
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
        let key = &item.key()[..];
        if self.end.as_ref().is_none_or(|end| key >= &end[..]) {
            self.end = self.forgotten.end_at(key);
        }
        Ok(match (&self.end, &self.keys) {
            // An older record may come to light under the key. Nobody looks.
            (Some(_), _) => Verdict::Destroy,
            (None, Some(keys)) => match record::rewrap(keys, self.family, key, &item.value()?) {
                Some(record) => Verdict::ReplaceValue(record[..].into()),
                None => Verdict::Keep,
            },
            (None, None) => Verdict::Keep,
        })
    }
}
