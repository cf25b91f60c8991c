//! The rows of a cache, and the rules for serving a read from them. The tests are in `rows/tests.rs`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::time::Instant;

use super::Cached;
use crate::error::Error;
use crate::etag::Etag;
use crate::key::Key;
use crate::reply::{Change, ChangeKind, ChangePage, Found, Value};

/// The most memory that a cache uses, in bytes. A larger keyspace does not belong in every client.
const CACHE_BYTES_MAX: usize = 256 << 20;

/// The memory that a map uses for one row. A B-tree node may be slightly less than half full.
const ROW_BYTES: usize = size_of::<(Key, Found)>() * 5 / 2;

/// The memory that a byte string uses besides its contents: the allocator's overhead and a reference count.
const ALLOCATION_BYTES: usize = 56;

/// How long the etags of absent rows are kept. Nodes collect tombstones without reporting a change, which makes the etag empty.
const ABSENT_KEPT_FOR: Duration = Duration::from_secs(60);

/// A reading of the servers' clocks.
#[derive(Clone, Copy)]
pub(super) struct ServerClock {
    /// The time that a node reported.
    pub(super) time: SystemTime,
    /// A moment before the node read its clock.
    pub(super) requested_at: Instant,
}

/// A copy of a keyspace.
///
/// All byte strings are copies. The ones in a reply are slices of a receive buffer, and would keep the whole buffer alive.
#[derive(Default)]
pub(super) struct CachedRows {
    /// Every row that exists. A counter whose total has overflowed has no value, and neither has a register whose value is withheld.
    present: BTreeMap<Key, Found>,
    /// Some deleted, expired or unwritten rows, as a node returns them: with an etag, and with the value 0 for a deleted counter.
    /// The initial scan omits such rows, so all others must be read from a node.
    absent: BTreeMap<Key, Found>,
    /// When `absent` is cleared next.
    absent_until: Option<Instant>,
    /// When the latest deletion or expiration arrived.
    last_removal: Option<Instant>,
    /// `absent` reflects every removal since this moment. `None` during the initial scan.
    removals_since: Option<Instant>,
    /// Rows for which a superseded version has arrived, with its arrival time. The newer version may not have arrived yet.
    replaced: BTreeMap<Key, Instant>,
    /// The memory used by the three maps.
    bytes: usize,
    /// The copy includes every write that was acknowledged before this moment.
    complete_until: Option<Instant>,
    clock: Option<ServerClock>,
    /// Whether the rows are counters. `None` until a value has been seen.
    holds_counters: Option<bool>,
    /// The error that ended the change stream.
    ended: Option<Error>,
}

fn allocation_size(bytes: &Bytes) -> usize {
    match bytes.len() {
        0 => 0,
        length => length + ALLOCATION_BYTES,
    }
}

fn key_size(key: &Key) -> usize {
    ROW_BYTES + allocation_size(&key.partition) + allocation_size(&key.sort)
}

fn row_size(key: &Key, found: &Found) -> usize {
    let value = match &found.value {
        Some(Value::Bytes(bytes)) => allocation_size(bytes),
        Some(Value::Siblings(values)) => {
            let contents: usize = values.iter().map(allocation_size).sum();
            ALLOCATION_BYTES + size_of_val(values.as_slice()) + contents
        }
        Some(Value::Total(_) | Value::Member) | None => 0,
    };
    key_size(key) + allocation_size(&found.etag.0) + value
}

fn copy(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn copy_key(key: &Key) -> Key {
    Key {
        partition: copy(&key.partition),
        sort: copy(&key.sort),
    }
}

fn copy_value(value: &Value) -> Value {
    match value {
        Value::Bytes(bytes) => Value::Bytes(copy(bytes)),
        Value::Siblings(values) => Value::Siblings(values.iter().map(copy).collect()),
        Value::Total(_) | Value::Member => value.clone(),
    }
}

impl CachedRows {
    /// Applies a page that was requested at `clock.requested_at` and arrived at `now`.
    pub(super) fn apply_page(
        &mut self,
        page: &ChangePage,
        clock: ServerClock,
        now: Instant,
    ) -> Result<(), Error> {
        if page.reset {
            *self = CachedRows::default();
        }
        if page.again {
            // This node lacks writes that the copy has, and may deliver older versions.
            self.complete_until = None;
        }
        self.clock = Some(clock);
        if self.absent_until.is_some_and(|until| until <= now) {
            self.forget_absent();
        }
        for change in &page.changes {
            self.apply(change, now)?;
        }
        if !page.more {
            self.removals_since.get_or_insert(now);
        }
        let staleness = page.receipt.staleness;
        if let Some(moment) = staleness.and_then(|it| clock.requested_at.checked_sub(it)) {
            self.confirm(moment);
        }
        Ok(())
    }

    fn apply(&mut self, change: &Change, now: Instant) -> Result<(), Error> {
        if change.element.is_some() || change.field.is_some() || !change.registers.is_empty() {
            return Err(Error::invalid(
                "a cache supports only register, counter and multi keyspaces: use `watch` for \
                 sets, maps and bundles",
            ));
        }
        let key = &change.key;
        self.note_type(change.value.as_ref());
        if self.replaced.remove(key).is_some() {
            self.bytes -= key_size(key);
        }
        if !change.current {
            self.bytes += key_size(key);
            self.replaced.insert(copy_key(key), now);
            return self.enforce_limit();
        }
        if let Some(before) = self.present.remove(key).or_else(|| self.absent.remove(key)) {
            self.bytes -= row_size(key, &before);
        }
        if matches!(change.kind, ChangeKind::Put | ChangeKind::Row) {
            let found = Found {
                value: change.value.as_ref().map(copy_value),
                etag: Etag(copy(&change.etag.0)),
                expires_at: change.expires_at,
            };
            self.bytes += row_size(key, &found);
            self.present.insert(copy_key(key), found);
        } else {
            self.last_removal = Some(now);
            match self.holds_counters {
                Some(is_counter) => {
                    let value = is_counter.then_some(Value::Total(0));
                    self.insert_absent(key, value, &change.etag, now);
                }
                // The removal cannot be recorded, because its value depends on the type.
                None => self.forget_absent(),
            }
        }
        self.enforce_limit()
    }

    fn note_type(&mut self, value: Option<&Value>) {
        if let Some(value) = value {
            self.holds_counters = Some(matches!(value, Value::Total(_)));
        }
    }

    fn insert_absent(&mut self, key: &Key, value: Option<Value>, etag: &Etag, now: Instant) {
        let found = Found {
            value,
            etag: Etag(copy(&etag.0)),
            expires_at: None,
        };
        self.bytes += row_size(key, &found);
        self.absent.insert(copy_key(key), found);
        self.absent_until.get_or_insert(now + ABSENT_KEPT_FOR);
    }

    fn forget_absent(&mut self) {
        for (key, found) in std::mem::take(&mut self.absent) {
            self.bytes -= row_size(&key, &found);
        }
        self.absent_until = None;
        if self.removals_since.is_some() {
            self.removals_since = self.removals_since.max(self.last_removal);
        }
    }

    /// Absent rows can be read again, so they never make a cache fail.
    fn forget_absent_if_full(&mut self) {
        if self.bytes > CACHE_BYTES_MAX {
            self.forget_absent();
        }
    }

    fn enforce_limit(&mut self) -> Result<(), Error> {
        self.forget_absent_if_full();
        match self.bytes <= CACHE_BYTES_MAX {
            true => Ok(()),
            false => Err(Error::invalid(format!(
                "the keyspace exceeds the cache limit of {CACHE_BYTES_MAX} bytes: read it without \
                 a cache"
            ))),
        }
    }

    fn confirm(&mut self, moment: Instant) {
        self.complete_until = Some(moment);
        for (key, _) in self.replaced.extract_if(.., |_, at| *at <= moment) {
            self.bytes -= key_size(&key);
        }
    }

    /// Records a node's reply for a row that the stream does not list. The read included every write acknowledged before `as_of`.
    pub(super) fn remember_read(&mut self, key: &Key, found: &Found, as_of: Instant, now: Instant) {
        self.note_type(found.value.as_ref());
        if !matches!(found.value, None | Some(Value::Total(0))) {
            return;
        }
        // An older read may have missed a removal that the stream will not deliver again.
        let is_recent = self.removals_since.is_some_and(|since| since <= as_of);
        if is_recent && !self.present.contains_key(key) && !self.absent.contains_key(key) {
            self.insert_absent(key, found.value.clone(), &found.etag, now);
            self.forget_absent_if_full();
        }
    }

    /// Frees the rows, and makes all later reads fail.
    pub(super) fn end(&mut self, error: Error) {
        *self = CachedRows {
            ended: Some(error),
            ..CachedRows::default()
        };
    }

    /// Returns the staleness of the copy of a row, if it is at most `within`.
    fn staleness(
        &self,
        key: &Key,
        now: Instant,
        within: Duration,
    ) -> Result<Option<Duration>, Error> {
        if let Some(error) = &self.ended {
            return Err(error.clone());
        }
        let age = self
            .complete_until
            .map(|it| now.saturating_duration_since(it));
        Ok(age.filter(|it| *it <= within && !self.replaced.contains_key(key)))
    }

    /// Whether a node might treat a value as expired by now. The client's wall clock is not used, because it may be wrong.
    fn may_have_expired(&self, found: &Found, now: Instant) -> bool {
        found.expires_at.is_some_and(|expires_at| {
            self.clock.is_none_or(|clock| {
                expires_at <= clock.time + now.saturating_duration_since(clock.requested_at)
            })
        })
    }

    /// Returns a row as a node would, or `None` if a node must be asked.
    pub(super) fn get(
        &self,
        key: &Key,
        now: Instant,
        within: Duration,
    ) -> Result<Option<Cached>, Error> {
        let staleness = self.staleness(key, now, within)?;
        let found = match self.present.get(key) {
            Some(found) if found.value.is_none() || self.may_have_expired(found, now) => None,
            Some(found) => Some(found),
            None => self.absent.get(key),
        };
        Ok(staleness.zip(found).map(|(staleness, found)| Cached {
            found: found.clone(),
            staleness,
            from_memory: true,
        }))
    }

    /// Whether the copy shows that a row has no value, even if its etag is unknown. An unlisted counter may have been deleted, and
    /// then has the value 0.
    pub(super) fn is_absent(
        &self,
        key: &Key,
        now: Instant,
        within: Duration,
    ) -> Result<bool, Error> {
        let is_fresh = self.staleness(key, now, within)?.is_some();
        Ok(is_fresh && self.holds_counters == Some(false) && !self.present.contains_key(key))
    }
}

#[cfg(test)]
mod tests;
