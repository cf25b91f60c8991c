//! A map of rows for the tables that outlive a request. A count alone does not bound their memory, because a storage key can have 12 KiB.

use std::collections::BTreeMap;
use std::ops::Deref;

use super::Row;
use crate::limits::TABLE_KEY_BYTES;

/// An ordered map that counts the bytes of its keys. Its user checks [`RowMap::is_full`], and decides which rows to evict or omit.
#[derive(Clone, Debug)]
pub(crate) struct RowMap<V> {
    rows: BTreeMap<Row, V>,
    key_bytes: usize,
}

impl<V> Default for RowMap<V> {
    fn default() -> RowMap<V> {
        RowMap {
            rows: BTreeMap::new(),
            key_bytes: 0,
        }
    }
}

impl<V> Deref for RowMap<V> {
    type Target = BTreeMap<Row, V>;

    fn deref(&self) -> &BTreeMap<Row, V> {
        &self.rows
    }
}

impl<V> RowMap<V> {
    /// Whether the map has `most` rows, or as many bytes of keys as `most` keys of [`TABLE_KEY_BYTES`]. A map that is not full has capacity
    /// for one more key of any length.
    pub(crate) fn is_full(&self, most: usize) -> bool {
        self.rows.len() >= most || self.key_bytes >= most.saturating_mul(TABLE_KEY_BYTES)
    }

    /// Sets a row's value. The map stores its own copy of a new key.
    pub(crate) fn insert(&mut self, row: &Row, value: V) {
        if let Some(known) = self.rows.get_mut(row) {
            *known = value;
            return;
        }
        self.key_bytes += row.as_bytes().len();
        self.rows.insert(row.detached(), value);
    }

    pub(crate) fn get_mut(&mut self, row: &Row) -> Option<&mut V> {
        self.rows.get_mut(row)
    }

    pub(crate) fn remove(&mut self, row: &Row) -> Option<V> {
        let value = self.rows.remove(row)?;
        self.key_bytes -= row.as_bytes().len();
        Some(value)
    }

    pub(crate) fn retain(&mut self, mut is_kept: impl FnMut(&Row, &V) -> bool) {
        self.rows.retain(|row, value| {
            let stays = is_kept(row, value);
            if !stays {
                self.key_bytes -= row.as_bytes().len();
            }
            stays
        });
    }
}

#[cfg(test)]
impl Row {
    /// A row whose storage key has `bytes` bytes, which must be at least 16.
    pub(crate) fn numbered(number: usize, bytes: usize) -> Row {
        let key = format!("{number:0width$}", width = bytes - 8);
        Row::new(super::KeyspaceId(0), 1, key.as_bytes(), b"", None).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn filled(most: usize, key_bytes: usize) -> RowMap<usize> {
        let mut map = RowMap::default();
        while !map.is_full(most) {
            let number = map.len();
            map.insert(&Row::numbered(number, key_bytes), number);
        }
        map
    }

    #[test]
    fn row_map_is_full_by_count_or_by_bytes() {
        assert_eq!(filled(64, 16).len(), 64);
        assert_eq!(filled(64, TABLE_KEY_BYTES).len(), 64);
        assert_eq!(filled(64, 8 * TABLE_KEY_BYTES).len(), 8);
        assert_eq!(filled(1, 4096).len(), 1);
    }

    #[test]
    fn row_map_counts_each_key_once_until_it_is_removed() {
        let (mut map, first) = (filled(4, 100), Row::numbered(0, 100));
        map.insert(&first, 9);
        assert_eq!(map.key_bytes, 400);
        assert_eq!(map.remove(&first), Some(9));
        assert_eq!(map.remove(&first), None);
        assert_eq!(map.key_bytes, 300);
        map.retain(|_, number| *number == 2);
        assert_eq!((map.len(), map.key_bytes), (1, 100));
    }

    #[test]
    fn row_map_does_not_keep_the_buffer_of_a_key_allocated() {
        let mut message = Row::numbered(0, 16).as_bytes().to_vec();
        message.resize(1000, 0);
        let (message, mut map) = (Bytes::from(message), RowMap::default());
        map.insert(&Row::from_bytes(message.slice(..16)).unwrap(), 1);
        assert!(message.is_unique());
        assert_eq!(map.get(&Row::numbered(0, 16)), Some(&1));
    }
}
