//! Divides the node's cache between the block cache and the write buffers, and derives the engine's options from them.
//!
//! A full write buffer becomes a *run* of sorted tables in level 0. A compaction merges all runs of level 0 into the next
//! level, which it rewrites completely. Large buffers and many runs per compaction therefore reduce the bytes written.
//! `docs/internals/decisions/0035-compaction-is-leveled-and-lazy.md` accounts for those bytes.
//!
//! The engine stores a keyspace's options when it creates the keyspace, and has no call that changes them.
//! [`Tuning::store_options`] therefore rewrites them in the engine's catalog before the database opens. Every release of
//! Hansa accepts the rewritten options.
//!
//! Only two column families have large write buffers: `Data`, which holds the *rows*, and `Log`, which holds the replication *logs*.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use fjall::KeyspaceCreateOptions;
use fjall::compaction::Leveled;
use fjall::config::{BlockSizePolicy, PartitioningPolicy, PinningPolicy};
use hansa_consistency::port::Family;
use lsm_tree::{AbstractTree as _, Guard as _, SeqNo, SequenceNumberCounter};
use rustix::process::{Resource, getrlimit};

use crate::disk::DiskSpace;

const MIB: u64 = 1 << 20;

/// The smallest write buffer of the rows and of the logs, in bytes.
const BUFFER_BYTES_MIN: u64 = 8 * MIB;

/// The largest write buffer, in bytes. The engine splits a flush at 64 MiB, and would count the second table as a run.
const BUFFER_BYTES_MAX: u64 = 60 * MIB;

/// The memory that the write buffers of the rows and logs take under a heavy load, as a multiple of one buffer's size.
///
/// Each of the two families has an active buffer and one that is being flushed. A compaction also keeps the buffer that was
/// active at its start in memory until it ends (`merge_tables` in `lsm-tree`), and the allocator rounds up the size of each record.
const BUFFERS_IN_MEMORY: u64 = 7;

/// The write buffers may take this many bytes before their memory is subtracted from the `cache` setting. This allowance is part of the 256
/// MiB that a node may use in addition to its cache.
const BUFFER_MEMORY_UNCHARGED: u64 = 160 * MIB;

/// [`block_capacity`] subtracts allocation overhead only from the block cache's memory above this many bytes.
const BLOCK_CACHE_BYTES_BASE: u64 = 16 * MIB;

/// The fewest runs that a compaction of level 0 waits for.
const RUNS_MIN: u64 = 4;

/// The most runs that a compaction of level 0 waits for. The engine slows writes down from 20 runs, and stops them at 30.
const RUNS_MAX: u64 = 18;

/// Level 0 of one family may take the disk's size divided by this number, so that compactions fit on a small disk.
const DISK_DIVISOR: u64 = 40;

/// The size of the tables that compactions write, in bytes. The engine limits the level below level 0 to this size times the number of runs
/// that starts a compaction. With the largest buffers, that limit is a little less than a full level 0, so one compaction of level 0 fills
/// the level. The next compaction then starts a new level instead of rewriting the output of the first.
pub(super) const TABLE_BYTES: u64 = 48 * MIB;

/// The smallest limit on the journals' size that the engine accepts, in bytes.
const JOURNALS_BYTES_MIN: u64 = 64 * MIB;

/// Whether filter blocks are partitioned, in level 0 and below it. A read probes every run of level 0, so those filters
/// stay whole and pinned. A partition takes 4 KiB, so it fits into the block cache however many shards that cache has.
const FILTERS_PARTITIONED: [bool; 2] = [false, true];

/// The sizes with which a store is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Tuning {
    pub(super) block_cache_bytes: u64,
    /// The size of each of the two large write buffers, for the rows and for the logs.
    buffer_bytes: u64,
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
        let wanted = (cache_bytes / BUFFERS_IN_MEMORY).min(level_bytes / RUNS_MIN);
        let buffer_bytes = wanted.clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX) / MIB * MIB;
        // Each run keeps its filter in memory, so allow more runs only with larger buffers, which imply a larger cache.
        let runs = (buffer_bytes / (2 * MIB)).min(level_bytes / buffer_bytes);
        let charged = (BUFFERS_IN_MEMORY * buffer_bytes).saturating_sub(BUFFER_MEMORY_UNCHARGED);
        Tuning {
            block_cache_bytes: block_capacity(cache_bytes - charged),
            buffer_bytes,
            runs: runs.clamp(RUNS_MIN, RUNS_MAX),
        }
    }

    pub(super) fn has_large_buffers(self) -> bool {
        self.buffer_bytes > BUFFER_BYTES_MIN
    }

    fn write_buffer_bytes(self, family: Family) -> u64 {
        match family {
            Family::Data | Family::Log => self.buffer_bytes,
            Family::Slot => 4 * MIB,
            Family::Meta | Family::Ledger => MIB,
        }
    }

    fn runs_of(self, family: Family) -> u8 {
        match family {
            Family::Data | Family::Log => self.runs as u8,
            Family::Slot | Family::Meta | Family::Ledger => RUNS_MIN as u8,
        }
    }

    /// The size of the completed journals at which the engine flushes buffers early, in bytes. It bounds the recovery time
    /// after a crash. Journals and buffers do not fill up at the same moment, so the journals must hold twice the size of both
    /// large buffers.
    pub(super) fn journals_bytes(self) -> u64 {
        (4 * (self.buffer_bytes + 4 * MIB)).max(JOURNALS_BYTES_MIN)
    }

    /// About the most bytes that one compaction of level 0 writes.
    pub(super) fn compaction_bytes(self, family: Family) -> u64 {
        u64::from(self.runs_of(family)) * (self.write_buffer_bytes(family) + TABLE_BYTES)
    }

    /// The options of a new keyspace. Pinning applies only to blocks that are not partitioned: the filters of level 0, and
    /// the filters and indexes in tables of earlier releases. Such a block can be too large for the block cache, and every
    /// read would then load it again.
    pub(super) fn options(self, family: Family) -> KeyspaceCreateOptions {
        let strategy = Leveled::default()
            .with_l0_threshold(self.runs_of(family))
            .with_table_target_size(TABLE_BYTES);
        KeyspaceCreateOptions::default()
            .max_memtable_size(self.write_buffer_bytes(family))
            .compaction_strategy(Arc::new(strategy))
            .data_block_size_policy(BlockSizePolicy::all(block_bytes(family)))
            .filter_block_partitioning_policy(PartitioningPolicy::new(FILTERS_PARTITIONED))
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            .filter_block_pinning_policy(PinningPolicy::all(true))
            .index_block_pinning_policy(PinningPolicy::all(true))
    }

    /// The same options as the engine stores them (`keyspace/options.rs`). A policy is a count and one value for each level.
    fn encoded_options(self, family: Family) -> [(&'static str, Vec<u8>); 8] {
        let number = |value: u64| value.to_le_bytes().to_vec();
        let policy = |levels: &[bool]| -> Vec<u8> {
            let flags = levels.iter().copied().map(u8::from);
            std::iter::once(levels.len() as u8).chain(flags).collect()
        };
        [
            ("max_memtable_size", number(self.write_buffer_bytes(family))),
            ("leveled_l0_threshold", vec![self.runs_of(family)]),
            ("leveled_target_size", number(TABLE_BYTES)),
            (
                "data_block_size_policy",
                [&[1][..], &block_bytes(family).to_le_bytes()].concat(),
            ),
            (
                "filter_block_partitioning_policy",
                policy(&FILTERS_PARTITIONED),
            ),
            ("index_block_partitioning_policy", policy(&[true])),
            ("filter_block_pinning_policy", policy(&[true])),
            ("index_block_pinning_policy", policy(&[true])),
        ]
    }

    /// Writes these options to the existing keyspaces of the closed database in `db`. Returns whether any option changed. A crash leaves
    /// either all old options or all new options.
    ///
    /// The catalog is the tree with number 0. It maps `n | keyspace u64 BE` to a name, and `c | keyspace u64 BE | option` to a
    /// value (`meta_keyspace.rs`).
    pub(super) fn store_options(self, db: &Path) -> lsm_tree::Result<bool> {
        let path = db.join("keyspaces").join("0");
        if !path.join("current").try_exists()? {
            return Ok(false);
        }
        let seqno = SequenceNumberCounter::default();
        let visible = SequenceNumberCounter::default();
        let catalog = lsm_tree::Config::new(path, seqno.clone(), visible).open()?;
        let mut changes = BTreeMap::new();
        for entry in catalog.prefix("n", SeqNo::MAX, None) {
            let (key, name) = entry.into_inner()?;
            let mut families = Family::ALL.into_iter();
            let Some(family) = families.find(|it| it.name().as_bytes() == &name[..]) else {
                continue;
            };
            for (option, wanted) in self.encoded_options(family) {
                let key = [&b"c"[..], &key[1..], option.as_bytes()].concat();
                let stored = catalog.get(&key, SeqNo::MAX)?;
                // Change only the options that exist. A missing option is damage, which the engine reports when it opens the database.
                if stored.is_some_and(|it| it[..] != wanted[..]) {
                    changes.insert(key, wanted);
                }
            }
        }
        if changes.is_empty() {
            return Ok(false);
        }
        // Number the new values above all existing values, because a compaction keeps the value with the highest sequence number.
        seqno.fetch_max(catalog.get_highest_seqno().map_or(0, |it| it + 1));
        let mut ingestion = catalog.ingestion()?;
        for (key, value) in &changes {
            ingestion.write(&key[..], &value[..])?;
        }
        ingestion.finish()?;
        // Compact now to remove the old values, because the engine compacts its catalog only when it creates a keyspace.
        catalog.major_compact(TABLE_BYTES, SeqNo::MAX)?;
        Ok(true)
    }
}

/// The capacity of a block cache that may use `memory_bytes`.
///
/// The engine counts only the contents of the blocks. A block is slightly larger than 4 KiB, which jemalloc rounds up to 5 KiB, and
/// the cache's index adds to that. A full cache therefore takes about a third more memory than its capacity.
fn block_capacity(memory_bytes: u64) -> u64 {
    memory_bytes - memory_bytes.saturating_sub(BLOCK_CACHE_BYTES_BASE) / 4
}

/// The size of a data block, which is the unit of a disk read. Logs are read in long sequential scans, so larger blocks save reads.
fn block_bytes(family: Family) -> u32 {
    match family {
        Family::Log => 32 << 10,
        Family::Data | Family::Slot | Family::Meta | Family::Ledger => 4 << 10,
    }
}

/// The number of tables that stay open: an eighth of the process's limit on open files, within bounds.
pub(super) fn open_files() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit / 8).clamp(256, 4096) as usize
}
