//! Emulates snapshots for `sled`. Each snapshot saves the values that later batches overwrite, and lays them over the
//! engine's current state.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Family, Write};

use super::descending::{Descending, Item};
use super::{SledState, failure, item_key};
use crate::lock::lock;
use crate::store::raw::{FROZEN_FAMILIES, RawView, ShardRange, Visit, guarded};
use crate::store::{Engine, StoreError};

/// The most pairs that a scan reads while it holds the lock that blocks batches, so that it does not delay a batch for long.
const PAGE_PAIRS_MAX: usize = 256;

/// The approximate limit on the bytes of values that a scan reads while it holds the lock.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Old values by key; `None` where there was no value.
type OldValues = BTreeMap<Bytes, Option<Bytes>>;

/// The old values that one snapshot has saved, by family.
#[derive(Default)]
pub(super) struct Overwritten {
    values: [Mutex<OldValues>; Family::ALL.len()],
    /// The shards of a frozen view, which saves no other values.
    only: Option<ShardRange>,
}

impl Overwritten {
    pub(super) fn of_shards(shards: ShardRange) -> Overwritten {
        Overwritten {
            only: Some(shards),
            ..Overwritten::default()
        }
    }

    fn is_needed(&self, write: &Write) -> bool {
        let shards = self.only.as_ref();
        shards.is_none_or(|it| FROZEN_FAMILIES.contains(&write.family) && it.contains(&write.key))
    }

    fn of(&self, family: Family) -> MutexGuard<'_, OldValues> {
        lock(&self.values[family as usize])
    }

    /// Saves the values that `writes` are about to overwrite, which it reads through `current`.
    pub(super) fn keep(
        &self,
        writes: &[Write],
        current: impl Fn(Family, &[u8]) -> Result<Option<Bytes>, StoreError>,
    ) -> Result<(), StoreError> {
        for write in writes.iter().filter(|it| self.is_needed(it)) {
            if let Entry::Vacant(entry) = self.of(write.family).entry(write.key.clone()) {
                entry.insert(current(write.family, &write.key)?);
            }
        }
        Ok(())
    }
}

pub(super) struct SledView {
    shared: Arc<SledState>,
    overwritten: Arc<Overwritten>,
}

/// A page of a scan, and the key after which the scan continues if there may be more.
#[derive(Default)]
struct SnapshotPage {
    pairs: Vec<(Bytes, Bytes)>,
    last: Option<Bytes>,
}

impl SledView {
    pub(super) fn new(shared: Arc<SledState>, overwritten: Arc<Overwritten>) -> SledView {
        SledView {
            shared,
            overwritten,
        }
    }

    /// Reads the first page of a scan: the engine's current pairs, with the saved values for keys that were overwritten.
    fn page(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
    ) -> Result<SnapshotPage, StoreError> {
        let _hold = self.shared.hold();
        let (mut page, mut bytes) = (SnapshotPage::default(), 0);
        let range = (
            Bound::Included(from),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );
        let overwritten = self.overwritten.of(family);
        let mut old = order
            .arrange(overwritten.range::<[u8], _>(range))
            .peekable();
        let (db, start) = (self.shared.db()?, item_key(family, from));
        let end = to.map_or_else(|| vec![family as u8 + 1], |to| item_key(family, to));
        let items: Box<dyn Iterator<Item = sled::Result<Item>>> = match order.is_descending() {
            true => Box::new(Descending::new(db, start, end)),
            false => Box::new(db.range(start..end)),
        };
        for item in items {
            let (key, item) = item.map_err(|error| failure("reading a record", error))?;
            let key = Bytes::copy_from_slice(&key[1..]);
            while let Some((old_key, value)) =
                old.next_if(|(old_key, _)| order.precedes(old_key, &key))
            {
                page.push(old_key, value.as_ref());
            }
            if let Some((_, value)) = old.next_if(|(old_key, _)| **old_key == key) {
                page.push(&key, value.as_ref());
            } else {
                let value = self.shared.value(family, &key, &item)?;
                bytes += value.len();
                page.push(&key, Some(&value));
            }
            if page.pairs.len() >= PAGE_PAIRS_MAX || bytes >= PAGE_BYTES_MAX {
                page.last = Some(key);
                return Ok(page);
            }
        }
        for (old_key, value) in old {
            page.push(old_key, value.as_ref());
        }
        Ok(page)
    }
}

impl SnapshotPage {
    fn push(&mut self, key: &Bytes, value: Option<&Bytes>) {
        if let Some(value) = value {
            self.pairs.push((key.clone(), value.clone()));
        }
    }
}

impl RawView for SledView {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        guarded(Engine::Sled, || {
            let _hold = self.shared.hold();
            match self.overwritten.of(family).get(key) {
                Some(old) => Ok(old.clone()),
                None => self.shared.current(family, key),
            }
        })
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let (mut from, mut to) = (from.to_vec(), to.map(<[u8]>::to_vec));
        loop {
            let page = guarded(Engine::Sled, || {
                self.page(family, &from, to.as_deref(), order)
            })?;
            for (key, value) in page.pairs {
                if visit(&key, value) == ControlFlow::Break(()) {
                    return Ok(());
                }
            }
            match page.last {
                None => return Ok(()),
                Some(last) if order.is_descending() => to = Some(last.to_vec()),
                Some(last) => from = [&last[..], &[0]].concat(),
            }
        }
    }
}
