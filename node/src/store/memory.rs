//! An in-memory engine for tests, with one ordered map per family. It keeps nothing across a restart.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::Family;

use super::StoreError;
use super::raw::{RawBatch, RawStore, RawView, Visit};

/// One map for each column family. The maps are copy-on-write: a snapshot shares them, and the next batch copies the maps that it changes.
type Maps = [Arc<BTreeMap<Bytes, Bytes>>; Family::ALL.len()];

/// Maps behind a lock. Synced data lasts only as long as the process.
#[derive(Debug, Default)]
pub(super) struct MemoryStore {
    maps: RwLock<Maps>,
}

impl MemoryStore {
    /// Takes a snapshot of the maps. Lock poisoning is ignored, because nothing panics while the lock is held.
    fn view(&self) -> MemoryView {
        let maps = self.maps.read().unwrap_or_else(PoisonError::into_inner);
        MemoryView(maps.clone())
    }
}

impl RawView for MemoryStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let maps = self.maps.read().unwrap_or_else(PoisonError::into_inner);
        Ok(maps[family as usize].get(key).cloned())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.view().scan(family, from, to, order, visit)
    }
}

impl RawStore for MemoryStore {
    fn snapshot(&self) -> Result<Box<dyn RawView>, StoreError> {
        Ok(Box::new(self.view()))
    }

    fn apply(&self, batch: &RawBatch<'_>) -> Result<(), StoreError> {
        let mut maps = self.maps.write().unwrap_or_else(PoisonError::into_inner);
        for write in batch.to_writes() {
            let map = Arc::make_mut(&mut maps[write.family as usize]);
            match write.value {
                Some(value) => map.insert(write.key, value),
                None => map.remove(&write.key),
            };
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn forget(&self, family: Family, from: Bytes, to: Bytes) {
        let mut maps = self.maps.write().unwrap_or_else(PoisonError::into_inner);
        let map = Arc::make_mut(&mut maps[family as usize]);
        let keys: Vec<Bytes> = map.range(from..to).map(|(key, _)| key.clone()).collect();
        for key in keys {
            map.remove(&key);
        }
    }

    fn maintain(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn memory_bytes(&self) -> Option<u64> {
        None
    }
}

struct MemoryView(Maps);

impl RawView for MemoryView {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.0[family as usize].get(key).cloned())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let to = to.map_or(Bound::Unbounded, Bound::Excluded);
        let pairs = self.0[family as usize].range::<[u8], _>((Bound::Included(from), to));
        for (key, value) in order.arrange(pairs) {
            if visit(key, value.clone()) == ControlFlow::Break(()) {
                break;
            }
        }
        Ok(())
    }
}
