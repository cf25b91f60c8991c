//! The keys and values of a data set.
//!
//! Rows are numbered in load order. Each run of [`PARTITION_ROWS`] rows shares a partition key, so that it can be
//! scanned. The partition key is a hash, so the load does not arrive in key order, which would spare both storage
//! engines most of their work.

use std::cell::Cell;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::bench::keys;

/// Rows in one partition, which is also the longest scan of YCSB's workload E.
pub(crate) const PARTITION_ROWS: u64 = 100;
/// The length of a partition key and a sort key together.
const KEY_BYTES: u64 = 18;
/// Values repeat after this many bytes, which is far more than a storage engine compresses at once.
const POOL_BYTES_MAX: u64 = 32 << 20;

/// Returns the size of the keys and values of a data set.
pub(super) fn stored_bytes(rows: u64, value_bytes: usize) -> u64 {
    rows * (KEY_BYTES + value_bytes as u64)
}

pub(in crate::bench) fn partition_key(row: u64) -> String {
    format!("{:016x}", xxh3_64(&(row / PARTITION_ROWS).to_le_bytes()))
}

pub(in crate::bench) fn sort_key(row: u64) -> String {
    format!("{:02}", row % PARTITION_ROWS)
}

/// A data set.
pub(super) struct Rows {
    /// The number of rows that the load writes.
    pub(super) count: u64,
    pub(super) value_bytes: usize,
    /// Random bytes. Each value is a slice of them, and so costs the generator no CPU time.
    pool: Bytes,
    next_new_row: Cell<u64>,
}

impl Rows {
    /// Both arguments must be at least 1.
    pub(super) fn new(count: u64, value_bytes: usize) -> Rows {
        let period = (count * value_bytes as u64).min(POOL_BYTES_MAX);
        Rows {
            count,
            value_bytes,
            pool: keys::value(0, period as usize + value_bytes),
            next_new_row: Cell::new(count),
        }
    }

    /// Returns an incompressible value.
    pub(super) fn value(&self, row: u64) -> Bytes {
        let period = (self.pool.len() - self.value_bytes) as u64;
        let start = (row * self.value_bytes as u64 % period) as usize;
        self.pool.slice(start..start + self.value_bytes)
    }

    /// Returns a row that has not been written yet.
    pub(super) fn new_row(&self) -> u64 {
        self.next_new_row.replace(self.next_new_row.get() + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn keys_are_distinct_and_partitions_arrive_out_of_order() {
        let key = |row| partition_key(row) + &sort_key(row);
        let keys: Vec<String> = (0..2000).map(key).collect();
        assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), 2000);
        assert!(keys.iter().all(|key| key.len() as u64 == KEY_BYTES));
        assert!(keys[..100].is_sorted() && !keys.is_sorted());
    }

    #[test]
    fn neighboring_values_share_no_bytes_that_a_compressor_could_use() {
        let rows = Rows::new(100, 100);
        let all: Vec<u8> = (0..100).flat_map(|row| rows.value(row)).collect();
        assert_eq!(all.len(), 10_000);
        let distinct: BTreeSet<&[u8]> = all.windows(6).collect();
        assert_eq!(distinct.len(), all.windows(6).count());
        assert_eq!([rows.new_row(), rows.new_row()], [100, 101]);
        assert_eq!(rows.value(12_345).len(), 100);
    }
}
