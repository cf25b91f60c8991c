//! A cache of the recently read or written rows of the eventual view, in their stored form.
//!
//! Every write first reads its row, on every node. In the engine's tables, that read follows about twenty pointers,
//! most of which miss the CPU cache. Without this cache, it takes a seventh of the time of a durable write.
//!
//! The cache has two generations. A row that is used goes into the young generation. When the young generation is full,
//! it replaces the old generation, which evicts the rows that were not used since the previous replacement.

use std::cell::RefCell;
use std::collections::HashMap;

use bytes::Bytes;
use hansa_consistency::port::Family;

use crate::limits::WARM_ROWS_BYTES_MAX;

/// What a row takes beside its key and value, bytes, about.
const ROW_BYTES: usize = 160;

/// Keys are copies: the ones that come in may be parts of whole network buffers.
type Rows = HashMap<Box<[u8]>, Bytes>;

/// The rows. Belongs to whoever alone writes the store, and is thrown away when it is not sure what the store holds.
#[derive(Debug, Default)]
pub(crate) struct Warm(RefCell<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: Rows,
    old: Rows,
    /// Of the young ones.
    bytes: usize,
}

impl Warm {
    /// The row, if it is known.
    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Option<Bytes> {
        if family != Family::Data {
            return None;
        }
        let mut rows = self.0.borrow_mut();
        if let Some(value) = rows.young.get(key) {
            return Some(value.clone());
        }
        let (key, value) = rows.old.remove_entry(key)?;
        rows.insert(key, value.clone());
        Some(value)
    }

    /// The store holds this under the key from now on.
    pub(crate) fn put(&self, family: Family, key: &[u8], value: Option<Bytes>) {
        if family != Family::Data {
            return;
        }
        let mut rows = self.0.borrow_mut();
        rows.old.remove(key);
        match (rows.young.get_mut(key), value) {
            (Some(known), Some(value)) => {
                let before = std::mem::replace(known, value.clone());
                rows.bytes = rows.bytes + value.len() - before.len();
            }
            (None, Some(value)) => rows.insert(key.into(), value),
            (Some(_), None) => {
                let before = rows.young.remove(key).map_or(0, |value| value.len());
                rows.bytes -= before + key.len() + ROW_BYTES;
            }
            (None, None) => {}
        }
    }
}

impl Generations {
    fn insert(&mut self, key: Box<[u8]>, value: Bytes) {
        self.bytes += key.len() + value.len() + ROW_BYTES;
        self.young.insert(key, value);
        if self.bytes > WARM_ROWS_BYTES_MAX / 2 {
            self.old = std::mem::take(&mut self.young);
            self.bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(bytes: usize) -> Option<Bytes> {
        Some(vec![7; bytes].into())
    }

    #[test]
    fn the_newest_value_is_known_and_a_deleted_one_is_not() {
        let warm = Warm::default();
        for bytes in [3, 9, 1] {
            warm.put(Family::Data, b"a", value(bytes));
            assert_eq!(warm.get(Family::Data, b"a"), value(bytes));
        }
        assert_eq!(warm.get(Family::Slot, b"a"), None);
        warm.put(Family::Data, b"a", None);
        assert_eq!(warm.get(Family::Data, b"a"), None);
        assert_eq!(warm.0.borrow().bytes, 0);
    }

    #[test]
    fn what_is_used_stays_and_the_rest_is_forgotten_within_the_bound() {
        let warm = Warm::default();
        let rows = 3 * WARM_ROWS_BYTES_MAX / 1000;
        for number in 0..rows {
            warm.put(Family::Data, &number.to_be_bytes(), value(1000));
            assert_eq!(warm.get(Family::Data, &0_usize.to_be_bytes()), value(1000));
            let rows = warm.0.borrow();
            assert!((rows.young.len() + rows.old.len()) * 1000 <= WARM_ROWS_BYTES_MAX);
        }
        assert_eq!(warm.get(Family::Data, &1_usize.to_be_bytes()), None);
    }

    /// A row of the old generation that is written anew must not come back from there.
    #[test]
    fn an_old_value_never_comes_back() {
        let warm = Warm::default();
        warm.put(Family::Data, b"a", value(1));
        warm.put(Family::Data, b"b", value(WARM_ROWS_BYTES_MAX));
        assert_eq!(warm.0.borrow().old.len(), 2);
        warm.put(Family::Data, b"a", value(2));
        assert_eq!(warm.get(Family::Data, b"a"), value(2));
        warm.put(Family::Data, b"b", None);
        assert_eq!(warm.get(Family::Data, b"b"), None);
    }
}
