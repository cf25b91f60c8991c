//! The compaction filter, which drops *forgotten* records and re-encrypts records that use an old encryption key. A record is forgotten if
//! `Store::forget` has declared that its key will never be read again. The filter also drops pointers into expired segments.
//!
//! A tree passes every version of a record to the filter, except deletions. A replaced value keeps its position
//! among the versions (see `compaction::stream` in `lsm-tree`), so the filter never overwrites a concurrent write.
//!
//! The filter also ends a compaction when the store closes, or when the disk runs out of space.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::port::Family;
use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

use super::FAMILIES;
use super::batch::Pointer;
use super::checkpoint::Checkpoint;
use super::space::{CHECK_EVERY_BYTES, Space};
use crate::lock::lock;
use crate::store::forgotten::Forgotten;
use crate::store::keyring::Keyring;
use crate::store::record;

/// How long compactions may continue after the store has begun to close.
pub(super) const CLOSING_GRACE: Duration = Duration::from_secs(2);

/// The segments of the journal that a durable checkpoint lists.
#[derive(Default)]
pub(super) struct Segments {
    retained: BTreeSet<u32>,
    first_unflushed: u32,
}

impl Segments {
    pub(super) fn is_unflushed(&self, segment: u32) -> bool {
        segment >= self.first_unflushed
    }

    pub(super) fn has_expired(&self, pointer: Pointer) -> bool {
        !self.is_unflushed(pointer.segment) && !self.retained.contains(&pointer.segment)
    }
}

/// The state that the store shares with the filters.
#[derive(Default)]
pub(super) struct Droppable {
    pub(super) forgotten: [Forgotten; FAMILIES],
    segments: Mutex<Arc<Segments>>,
    /// When the store began to close.
    pub(super) closing: OnceLock<Instant>,
}

impl Droppable {
    pub(super) fn segments(&self) -> Arc<Segments> {
        Arc::clone(&lock(&self.segments))
    }

    pub(super) fn list_segments(&self, checkpoint: &Checkpoint) {
        let retained = checkpoint.retained.keys().copied().collect();
        *lock(&self.segments) = Arc::new(Segments {
            retained,
            first_unflushed: checkpoint.unflushed.number,
        });
    }
}

/// The filter of one family. Each compaction gets its own filter, and passes it the keys in order.
pub(super) struct Filter {
    family: Family,
    droppable: Arc<Droppable>,
    segments: Arc<Segments>,
    space: Arc<Space>,
    /// The bytes of the records since the last check of the free space.
    unchecked_bytes: u64,
    keys: Option<Arc<Keyring>>,
    /// The end of the forgotten range that contains the previous key.
    end: Option<Bytes>,
}

impl Filter {
    pub(super) fn new(
        family: Family,
        droppable: Arc<Droppable>,
        space: Arc<Space>,
        keys: Option<Arc<Keyring>>,
    ) -> Filter {
        Filter {
            family,
            segments: droppable.segments(),
            droppable,
            space,
            unchecked_bytes: 0,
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
        self.space.set_writing(self.family, true);
        Box::new(Filter::new(
            self.family,
            Arc::clone(&self.droppable),
            Arc::clone(&self.space),
            self.keys.clone(),
        ))
    }
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        if self
            .droppable
            .closing
            .get()
            .is_some_and(|it| it.elapsed() >= CLOSING_GRACE)
        {
            // Returning an error cancels the compaction. The input tables stay in use.
            tracing::info!(
                "cancelling a compaction for shutdown; the storage engine logs this as an error, but no data is affected"
            );
            return Err(io::Error::other("cancelled for shutdown").into());
        }
        let key = &item.key()[..];
        if self.end.as_ref().is_none_or(|end| key >= &end[..]) {
            self.end = self.droppable.forgotten[self.family as usize].end_at(key);
        }
        if self.end.is_some() {
            // Dropping the record may uncover an older record of the key. That is harmless, because forgotten keys are never read.
            return Ok(Verdict::Destroy);
        }
        let value = item.value()?;
        self.unchecked_bytes += (key.len() + value.len()) as u64;
        if self.unchecked_bytes >= CHECK_EVERY_BYTES {
            self.unchecked_bytes = 0;
            self.space.check_running(self.family)?;
        }
        Ok(match (Pointer::parse(self.family, &value), &self.keys) {
            (Some(pointer), _) if self.segments.has_expired(pointer) => Verdict::Remove,
            (None, Some(keys)) => match record::rewrap(keys, self.family, key, &value) {
                Some(record) => Verdict::ReplaceValue(record[..].into()),
                None => Verdict::Keep,
            },
            _ => Verdict::Keep,
        })
    }

    /// The tree calls this before it changes its manifest.
    fn finish(self: Box<Self>) {
        self.space.set_writing(self.family, false);
    }
}
