//! Estimates the disk space that a compaction would free.
//!
//! A deletion or a small write can replace a large value, so the bytes written say little about that space. The store therefore
//! samples the keys that it writes, and later looks up the size of the values that they replaced. While it is idle, it also measures the
//! *forgotten* ranges, which `Store::forget` has allowed compaction to drop. The lookups and measurements happen in `Store::housekeep`,
//! about once a second, and not on the thread that commits writes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::Family;
use lsm_tree::AbstractTree as _;
use lsm_tree::table::filter::standard_bloom::Builder;

use super::batch::{Update, record_bytes};
use super::{Db, read_failure};
use crate::lock::lock;
use crate::store::StoreError;

/// The most keys that are looked up in one call of `Store::housekeep`.
const SAMPLES_MAX: usize = 64;

/// The most bytes of forgotten records that are read in one call of `Store::housekeep`.
const MEASURED_BYTES_MAX: u64 = 32 << 20;

/// With more writes than this since the last call of `Store::housekeep`, the store is not idle.
const IDLE_WRITES_MAX: u64 = 256;

struct Sample {
    family: Family,
    key: Vec<u8>,
    /// The size of the new value.
    bytes: usize,
    /// The write's sequence number. The replaced value has a lower number.
    seqno: u64,
}

/// A random sample of the writes since the last call of `Store::housekeep`. It holds about one in `2^halvings` writes.
#[derive(Default)]
pub(super) struct Samples {
    writes: u64,
    halvings: u32,
    taken: Vec<Sample>,
}

impl Samples {
    pub(super) fn offer(&mut self, update: &Update, seqno: u64) {
        let family = update.family;
        if family == Family::Meta {
            return;
        }
        self.writes += 1;
        // Sample pseudo-randomly instead of at a fixed interval, because batches repeat the same families in the same order.
        let random = self.writes.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        if random.leading_zeros() < self.halvings {
            return;
        }
        let key = update.key.to_vec();
        let bytes = update
            .value
            .as_ref()
            .map_or(0, |it| record_bytes(family, it));
        self.taken.push(Sample {
            family,
            key,
            bytes,
            seqno,
        });
        if self.taken.len() > SAMPLES_MAX {
            self.taken.retain(|_| rand::random());
            self.halvings += 1;
        }
    }
}

/// The progress of measuring the forgotten ranges in the column family `Log`. Maps the start of each range to the key up to which its
/// records have been added to the estimate.
pub(super) type Measured = BTreeMap<Bytes, Bytes>;

impl Db {
    /// Adds the records that have become garbage since the last call to the estimate.
    pub(super) fn estimate_garbage(&self) -> Result<(), StoreError> {
        let samples = std::mem::take(&mut *lock(&self.samples));
        for sample in &samples.taken {
            let freed = self.replaced_bytes(sample)?.saturating_sub(sample.bytes) as u64;
            self.garbage_bytes
                .fetch_add(freed << samples.halvings, Ordering::Relaxed);
        }
        match samples.writes <= IDLE_WRITES_MAX {
            true => self.measure_forgotten(),
            false => Ok(()),
        }
    }

    /// The size of the value that the sampled write has replaced, or 0 if no table holds an earlier value of its key.
    fn replaced_bytes(&self, sample: &Sample) -> Result<usize, StoreError> {
        let version = self.tree(sample.family).current_version();
        let (key, hash) = (&sample.key[..], Builder::get_hash(&sample.key));
        for table in version.iter_tables() {
            if table.metadata.key_range.contains_key(key) {
                let found = table.get(key, sample.seqno, hash);
                if let Some(found) = found.map_err(|it| read_failure(sample.family, it))? {
                    return Ok(record_bytes(sample.family, &found.value));
                }
            }
        }
        Ok(0)
    }

    fn measure_forgotten(&self) -> Result<(), StoreError> {
        let (mut measured, mut bytes) = (lock(&self.measured), 0);
        for (start, end) in self.droppable.forgotten[Family::Log as usize].ranges() {
            let from = measured.entry(start.clone()).or_insert(start);
            if *from >= end {
                continue;
            }
            let snapshot = self.snapshots.newest();
            let records = self.range(&snapshot, Family::Log, from, Some(&end), Order::Ascending);
            *from = end;
            for record in records {
                let (key, value) = record?;
                self.garbage_bytes
                    .fetch_add(value.len() as u64, Ordering::Relaxed);
                bytes += (key.len() + value.len()) as u64;
                if bytes >= MEASURED_BYTES_MAX {
                    *from = [&key[..], &[0]].concat().into();
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
