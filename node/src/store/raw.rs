//! The interface of an engine adapter, which stores raw bytes. `store/checked.rs` adds size limits and checksums. It also *poisons* the
//! store after a failed write, so that all later writes are rejected.

use std::ops::{ControlFlow, RangeInclusive};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use hansa_consistency::key::{Order, ShardId};
use hansa_consistency::port::{Family, ScanRange, Write};

use super::{Engine, StoreError};

/// Records shorter than this are copied. An engine may return a slice of a whole block, and a small, long-lived value must not keep
/// that block in memory.
const COPY_BELOW: usize = 4096;

/// Converts a record from an engine to `Bytes`, and copies it if it is small.
pub(super) fn taken(record: impl AsRef<[u8]> + Send + 'static) -> Bytes {
    match record.as_ref() {
        short if short.len() < COPY_BELOW => Bytes::copy_from_slice(short),
        _ => Bytes::from_owner(record),
    }
}

/// Receives each pair of a raw scan.
pub(super) type Visit<'a> = dyn FnMut(&[u8], Bytes) -> ControlFlow<()> + 'a;

/// The free disk space that a batch must leave, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Thresholds {
    /// For [`Store::apply`](super::Store::apply).
    pub(super) data: u64,
    /// For [`Store::apply_in_reserve`](super::Store::apply_in_reserve).
    pub(super) deletes: u64,
}

/// Writes the stored form of a value, which belongs to a family and a key, into an empty buffer.
pub(super) type EncodeValue<'a> = dyn Fn(Family, &[u8], &[u8], &mut Vec<u8>) + 'a;

/// A batch as an engine gets it: the last write to each key, ordered by family and key.
///
/// The order lets consecutive insertions follow nearly the same path through the engine's index.
pub(super) struct RawBatch<'a> {
    writes: Vec<&'a Write>,
    encode: &'a EncodeValue<'a>,
}

impl<'a> RawBatch<'a> {
    pub(super) fn new(writes: &'a [Write], encode: &'a EncodeValue<'a>) -> RawBatch<'a> {
        // Reverse the writes before the stable sort, so that the last write to each key comes first and `dedup_by` keeps it.
        let mut writes: Vec<&Write> = writes.iter().rev().collect();
        writes.sort_by_key(|&write| (write.family, &write.key));
        writes.dedup_by(|a, b| a.family == b.family && a.key == b.key);
        RawBatch { writes, encode }
    }

    /// A batch whose values are stored as they are.
    #[cfg(test)]
    pub(super) fn unencoded(writes: &'a [Write]) -> RawBatch<'a> {
        fn copy(_: Family, _: &[u8], value: &[u8], record: &mut Vec<u8>) {
            record.extend_from_slice(value);
        }
        RawBatch::new(writes, &copy)
    }

    /// One batch for each write, in reverse order. This breaks atomicity on purpose, for the injected bug `DiskMutant::BatchTorn`.
    pub(super) fn split(&self) -> impl Iterator<Item = RawBatch<'a>> {
        self.writes.iter().rev().map(|write| RawBatch {
            writes: vec![*write],
            encode: self.encode,
        })
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// The writes to one family, in the order of their keys.
    pub(super) fn of(&self, family: Family) -> &[&'a Write] {
        let rest = &self.writes[self.writes.partition_point(|it| it.family < family)..];
        &rest[..rest.partition_point(|it| it.family == family)]
    }

    /// Replaces the contents of `record` with the stored form that `value` has under the key of `write`.
    pub(super) fn encode(&self, write: &Write, value: &[u8], record: &mut Vec<u8>) {
        record.clear();
        (self.encode)(write.family, &write.key, value, record);
    }

    /// Visits each write with its stored value, or with `None` for a delete. All values are encoded in the same buffer.
    pub(super) fn for_each(&self, mut visit: impl FnMut(Family, &[u8], Option<&[u8]>)) {
        let mut record = Vec::new();
        for write in &self.writes {
            let Some(value) = &write.value else {
                visit(write.family, &write.key, None);
                continue;
            };
            self.encode(write, value, &mut record);
            visit(write.family, &write.key, Some(record.as_slice()));
        }
    }

    /// Copies of the writes, with their stored values.
    pub(super) fn to_writes(&self) -> Vec<Write> {
        let mut writes = Vec::with_capacity(self.writes.len());
        self.for_each(|family, key, value| {
            writes.push(Write {
                family,
                key: Bytes::copy_from_slice(key),
                value: value.map(Bytes::copy_from_slice),
            });
        });
        writes
    }
}

/// The families that a frozen view contains.
pub(super) const FROZEN_FAMILIES: [Family; 2] = [Family::Data, Family::Slot];

/// The keys of consecutive shards.
pub(super) struct ShardRange {
    start: [u8; 4],
    end: Option<[u8; 4]>,
}

impl ShardRange {
    pub(super) fn of(shards: &RangeInclusive<ShardId>) -> ShardRange {
        ShardRange {
            start: shards.start().prefix(),
            end: shards.end().end(),
        }
    }

    pub(super) fn start(&self) -> &[u8] {
        &self.start
    }

    /// The first key after the shards, if there is one.
    pub(super) fn end(&self) -> Option<&[u8]> {
        self.end.as_ref().map(|it| &it[..])
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.start() <= key && self.end().is_none_or(|end| key < end)
    }

    /// Whether the shards contain all keys with `from <= key < to`.
    pub(super) fn covers(&self, from: &[u8], to: Option<&[u8]>) -> bool {
        self.start() <= from && self.end().is_none_or(|end| to.is_some_and(|to| to <= end))
    }
}

/// Reads raw bytes. Callers pass keys within the size limits and `from < to`. `from` may be empty.
pub(super) trait RawView: Send + Sync {
    /// The bytes under `key`. The result does not keep a much larger buffer alive.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits the keys and values in a range, in the given order, as they were at one point in time. `visit` may call the store.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError>;
}

/// A raw engine.
pub(super) trait RawStore: RawView + 'static {
    /// Takes a snapshot.
    fn snapshot(&self) -> Result<Box<dyn RawView>, StoreError>;

    /// As [`Store::freeze`](super::Store::freeze). The engine must not write to the disk unless `may_flush` is set.
    fn freeze(
        &self,
        _shards: &RangeInclusive<ShardId>,
        _may_flush: bool,
    ) -> Result<Box<dyn RawView>, StoreError> {
        self.snapshot()
    }

    /// As [`Store::scan_page`](super::Store::scan_page). The range is not empty.
    fn scan_page(&self, range: &ScanRange, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let (from, to) = (&range.from[..], range.to.as_deref());
        self.scan(range.family, from, to, range.order, visit)
    }

    /// Applies a batch atomically. Its keys are within the size limits.
    fn apply(&self, batch: &RawBatch<'_>) -> Result<(), StoreError>;

    /// Makes all applied batches durable.
    fn sync(&self) -> Result<(), StoreError>;

    /// As [`Store::redo_record`](super::Store::redo_record).
    fn redo_record(&self, _bytes_max: usize) -> Option<Bytes> {
        None
    }

    /// As [`Store::should_overlap_syncs`](super::Store::should_overlap_syncs).
    fn should_overlap_syncs(&self) -> bool {
        false
    }

    /// As [`Store::redo`](super::Store::redo).
    fn redo(&self, _record: &[u8]) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Fails if the engine's background work has failed.
    fn check_failure(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// As [`Store::forget`](super::Store::forget); an engine may keep everything.
    fn forget(&self, _family: Family, _from: Bytes, _to: Bytes) {}

    /// As [`Store::begin_close`](super::Store::begin_close).
    fn begin_close(&self) {}

    /// As [`Store::garbage_bytes`](super::Store::garbage_bytes).
    fn garbage_bytes(&self) -> u64 {
        0
    }

    /// As [`Store::take_suspicion`](super::Store::take_suspicion).
    fn take_suspicion(&self) -> bool {
        false
    }

    /// As [`Store::maintain`](super::Store::maintain).
    fn maintain(&self) -> Result<(), StoreError>;

    /// As [`Store::reclaim`](super::Store::reclaim).
    fn reclaim(&self, _proceed: &mut dyn FnMut() -> bool) -> Result<bool, StoreError> {
        self.maintain().map(|()| true)
    }

    /// As [`Store::housekeep`](super::Store::housekeep).
    fn housekeep(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// The thresholds, if the engine needs more free space than the configured reserve. Called for every batch.
    fn thresholds(&self) -> Option<Thresholds> {
        None
    }

    /// As [`Store::erase_deleted`](super::Store::erase_deleted); `None` if the engine cannot do this.
    fn erase_deleted(&self) -> Option<Result<(), StoreError>> {
        None
    }

    /// The size of the files that compaction reads, or `None` if it reads all files.
    fn table_bytes(&self) -> Option<u64> {
        None
    }

    /// Bytes of caches and buffers, where known.
    fn memory_bytes(&self) -> Option<u64>;
}

/// Runs an engine call that may panic instead of failing, and turns the panic into an error.
///
/// This is unwind safe: a panic in a write poisons the store, and a panic in a read leaves none of the adapter's state half
/// changed. It requires unwinding, so the workspace must not use `panic = "abort"`.
pub(super) fn guarded<T>(
    engine: Engine,
    call: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        Err(StoreError::Broken {
            engine,
            what: format!("panic: {text}"),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_the_last_write_to_each_key_in_order() {
        let write = |family, key: &'static str, value: Option<&'static str>| Write {
            family,
            key: key.into(),
            value: value.map(Bytes::from),
        };
        let writes = [
            write(Family::Log, "a", Some("longer value")),
            write(Family::Data, "b", Some("first")),
            write(Family::Data, "a", Some("first")),
            write(Family::Data, "b", Some("second")),
            write(Family::Data, "a", None),
        ];
        let expected = [4, 3, 0].map(|position| writes[position].clone());
        assert_eq!(RawBatch::unencoded(&writes).to_writes(), expected);
    }

    #[test]
    fn a_panic_becomes_an_error_with_the_engine_name_and_the_message() {
        let formatted = guarded::<()>(Engine::Sled, || panic!("page {} is gone", 7));
        let text = formatted.unwrap_err().to_string();
        assert_eq!(text, "storage engine sled failed: panic: page 7 is gone");
        let plain = guarded::<()>(Engine::Fjall, || panic!("lock is poisoned"));
        assert!(plain.unwrap_err().to_string().ends_with("lock is poisoned"));
        assert_eq!(guarded(Engine::Sled, || Ok(1)).unwrap(), 1);
    }
}
