//! Divides the node's cache between the block cache and the write buffers, and derives the engine's options from them.
//!
//! A full write buffer becomes a *run* of sorted tables in level 0. A compaction merges all runs of level 0 into the next
//! level, which it rewrites completely. Large buffers and many runs per compaction therefore reduce the bytes written.
//! `docs/internals/decisions/0035-compaction-is-leveled-and-lazy.md` accounts for those bytes.
//!
//! All column families share one budget for their write buffers, and are flushed together.

use std::path::Path;

use hansa_consistency::port::Family;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::{
    BlockSizePolicy, BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry,
    PartitioningPolicy, PinningPolicy, RestartIntervalPolicy,
};
use lsm_tree::{CompressionType, Config};
use rustix::process::{Resource, getrlimit};

use crate::disk::DiskSpace;

const MIB: u64 = 1 << 20;

/// The smallest budget of the write buffers, in bytes.
const BUFFER_BYTES_MIN: u64 = 12 * MIB;

/// The largest budget, in bytes. A tree splits a flush at 64 MiB, and would count the second table as a run.
const BUFFER_BYTES_MAX: u64 = 60 * MIB;

/// The budget of the write buffers is the cache divided by this number.
const CACHE_DIVISOR: u64 = 4;

/// Under a heavy load, each family has an active buffer and one that is being flushed.
const BUFFERS_IN_MEMORY: u64 = 2;

/// The write buffers may take this many bytes before their memory is subtracted from the `cache` setting. This allowance is part of the 256
/// MiB that a node may use in addition to its cache. It covers the smallest buffers, which can take more than a small cache has.
const BUFFER_MEMORY_UNCHARGED: u64 = 48 * MIB;

/// [`block_capacity`] subtracts allocation overhead only from the block cache's memory above this many bytes.
const BLOCK_CACHE_BYTES_BASE: u64 = 16 * MIB;

/// The fewest runs that a compaction of level 0 waits for.
const RUNS_MIN: u64 = 4;

/// The most runs that a compaction of level 0 waits for. It leaves room for the flushes during that compaction.
const RUNS_MAX: u64 = 18;

/// Level 0 of one family may take the disk's size divided by this number, so that compactions fit on a small disk.
const DISK_DIVISOR: u64 = 40;

/// The size of the tables that compactions write, in bytes. The engine limits the level below level 0 to this size times the number of runs
/// that starts a compaction. With the largest buffers, that limit is a little less than a full level 0, so one compaction of level 0 fills
/// the level. The next compaction then starts a new level instead of rewriting the output of the first.
pub(super) const TABLE_BYTES: u64 = 48 * MIB;

/// Whether filter blocks are partitioned, in level 0 and below it. A read probes every run of level 0, so those filters
/// stay whole and pinned. A partition takes 4 KiB, so it fits into the block cache however many shards that cache has.
const FILTERS_PARTITIONED: [bool; 2] = [false, true];

/// The sizes with which a store is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Tuning {
    pub(super) block_cache_bytes: u64,
    /// The budget of the write buffers: the size of a segment of the journal that starts a flush.
    pub(super) buffer_bytes: u64,
    /// The memory of all active write buffers together that starts a flush. It exceeds the budget by a third, which is about what the
    /// index and the allocator add to rows of 1 kB.
    pub(super) buffer_memory_bytes: u64,
    /// The number of runs in level 0 that starts a compaction of the rows or the logs.
    runs: u64,
}

impl Tuning {
    /// Computes the sizes for a database in the directory `db`.
    pub(super) fn of(db: &Path, cache_bytes: u64) -> Tuning {
        let disk = DiskSpace::of(db).ok();
        Tuning::new(cache_bytes, disk.and_then(|it| it.total_bytes))
    }

    pub(super) fn new(cache_bytes: u64, disk_bytes: Option<u64>) -> Tuning {
        let level_bytes = disk_bytes.unwrap_or(u64::MAX) / DISK_DIVISOR;
        let wanted = (cache_bytes / CACHE_DIVISOR).min(level_bytes / RUNS_MIN);
        let buffer_bytes = wanted.clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX) / MIB * MIB;
        // Each run keeps its filter in memory, so allow more runs only with larger buffers, which imply a larger cache.
        let runs = (buffer_bytes / (3 * MIB)).min(level_bytes / buffer_bytes);
        let buffer_memory_bytes = buffer_bytes + buffer_bytes / 3;
        let charged =
            (BUFFERS_IN_MEMORY * buffer_memory_bytes).saturating_sub(BUFFER_MEMORY_UNCHARGED);
        Tuning {
            block_cache_bytes: block_capacity(cache_bytes - charged),
            buffer_bytes,
            buffer_memory_bytes,
            runs: runs.clamp(RUNS_MIN, RUNS_MAX),
        }
    }

    fn runs_of(self, family: Family) -> u8 {
        match family {
            Family::Data | Family::Log => self.runs as u8,
            Family::Slot | Family::Meta | Family::Ledger => RUNS_MIN as u8,
        }
    }

    /// About the most bytes that one compaction of level 0 writes.
    pub(super) fn compaction_bytes(self, family: Family) -> u64 {
        u64::from(self.runs_of(family)) * (self.buffer_bytes + TABLE_BYTES)
    }

    pub(super) fn strategy(self, family: Family) -> Leveled {
        Leveled::default()
            .with_l0_threshold(self.runs_of(family))
            .with_table_target_size(TABLE_BYTES)
    }
}

/// Sets the options of a family's tables. Each list has one value per level, and its last value applies to all deeper levels.
///
/// Pinning applies only to blocks that are not partitioned: the filters of level 0, and the filters and indexes in tables of earlier
/// releases. Such a block can be too large for the block cache, and every read would then load it again.
pub(super) fn configure(config: Config, family: Family) -> Config {
    let filters = [
        BloomConstructionPolicy::FalsePositiveRate(0.0001),
        BloomConstructionPolicy::BitsPerKey(10.0),
    ];
    config
        .data_block_size_policy(BlockSizePolicy::all(block_bytes(family)))
        .data_block_restart_interval_policy(RestartIntervalPolicy::new([10, 16]))
        .data_block_compression_policy(CompressionPolicy::new([
            CompressionType::None,
            CompressionType::None,
            CompressionType::Lz4,
        ]))
        .index_block_compression_policy(CompressionPolicy::all(CompressionType::None))
        .filter_policy(FilterPolicy::new(filters.map(FilterPolicyEntry::Bloom)))
        .filter_block_partitioning_policy(PartitioningPolicy::new(FILTERS_PARTITIONED))
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::all(true))
}

/// The capacity of a block cache that may use `memory_bytes`.
///
/// The engine counts only the contents of the blocks. A block is slightly larger than 4 KiB, which jemalloc rounds up to 5 KiB, and
/// the cache's index adds to that. A full cache therefore takes about a third more memory than its capacity.
fn block_capacity(memory_bytes: u64) -> u64 {
    memory_bytes - memory_bytes.saturating_sub(BLOCK_CACHE_BYTES_BASE) / 4
}

/// The size of a data block, which is the unit of a disk read. Logs are read in long sequential scans, so larger blocks save reads.
pub(super) fn block_bytes(family: Family) -> u32 {
    match family {
        Family::Log => 32 << 10,
        Family::Data | Family::Slot | Family::Meta | Family::Ledger => 4 << 10,
    }
}

/// The number of tables and segments that stay open: an eighth of the process's limit on open files, within bounds.
pub(super) fn open_files() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit / 8).clamp(256, 4096) as usize
}
