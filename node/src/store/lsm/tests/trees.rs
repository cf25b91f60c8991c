//! Tests of the engine's sizes and options (*tuning*), of reclaiming space, and of the periodic cleanup (*housekeeping*). Reclaiming
//! compacts a small column family as a whole. It *drains* a large family, by merging a few tables at a time into the last level.

use std::time::Duration;

use lsm_tree::compaction::Leveled;

use super::*;
use crate::store::lsm::filter::CLOSING_GRACE;
use crate::store::lsm::manifest::tree_path;

/// The size of the tables in the tests of draining, which keeps their stores small.
const SMALL_TABLE_BYTES: u64 = 16 << 10;

/// The largest family that the tests of draining compact as a whole, in bytes. Only the family of rows is larger, so only it is drained.
const SMALL_FAMILY_BYTES: u64 = 256 << 10;

const ROWS: u32 = 3000;

fn key(row: u32) -> Bytes {
    Bytes::copy_from_slice(&row.to_be_bytes())
}

/// 400 bytes that do not compress.
fn value(row: u32, round: u64) -> Bytes {
    noise(u64::from(row) << 8 | round, 400)
}

/// Writes these rows and flushes them into a new table. `round` selects their values, and `None` deletes them.
fn write_table(
    store: &LsmStore,
    family: Family,
    rows: impl Iterator<Item = u32>,
    round: Option<u64>,
) {
    let write = |row| Write {
        family,
        key: key(row),
        value: round.map(|round| value(row, round)),
    };
    let writes: Vec<Write> = rows.map(write).collect();
    store.apply(&RawBatch::unencoded(&writes)).unwrap();
    store.db.flush().unwrap();
}

/// The sizes of the table files of a family, including replaced tables.
fn table_files(store: &LsmStore, family: Family) -> Vec<u64> {
    let folder = tree_path(&store.db.path, family).join("tables");
    let files = fs::read_dir(folder).unwrap();
    let sizes = files.filter_map(|it| Some(it.ok()?.metadata().ok()?.len()));
    sizes.collect()
}

/// Opens a store whose reserve is larger than any disk.
fn open_on_full_disk(dir: &Path) -> LsmStore {
    drop(open(dir));
    let options = Options {
        reserve_bytes: 1 << 60,
        ..OPTIONS
    };
    LsmStore::open(&db_of(dir), options, None).unwrap()
}

/// A store whose rows are in small tables of the last level.
fn store_of_small_tables(path: &Path, family: Family) -> LsmStore {
    let store = open(path);
    write_table(&store, family, 0..ROWS, Some(0));
    let tree = store.db.tree(family);
    tree.major_compact(SMALL_TABLE_BYTES, 0).unwrap();
    store.db.release().unwrap();
    store
}

#[test]
fn tuning_subtracts_large_write_buffers_and_allocation_overhead_from_the_block_cache() {
    let sizes = |cache: u64, disk: Option<u64>| {
        let tuning = Tuning::new(cache * MIB, disk.map(|it| it * MIB));
        (tuning.block_cache_bytes / MIB, tuning.buffer_bytes / MIB)
    };
    assert_eq!(sizes(4, None), (4, 12));
    assert_eq!(sizes(16, None), (16, 12));
    assert_eq!(sizes(128, None), (72, 32));
    assert_eq!(sizes(256, None), (112, 60));
    assert_eq!(sizes(512, None), (304, 60));
    assert_eq!(sizes(8192, None), (6064, 60));
    assert_eq!(sizes(8192, Some(512)), (6148, 12), "a small disk");
    for cache in 4..1024 {
        let tuning = Tuning::new(cache * MIB, None);
        let memory = tuning.block_cache_bytes + 2 * tuning.buffer_memory_bytes;
        assert!(memory <= (cache + 48) * MIB, "{cache} MiB");
    }
}

#[test]
fn tuning_partitions_the_filters_and_indexes_of_compacted_tables() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for round in 0..2 {
        write_table(&store, Family::Data, 0..100, Some(round));
    }
    let tree = store.db.tree(Family::Data);
    let strategy = Leveled::default().with_l0_threshold(1);
    tree.compact(Arc::new(strategy), 0).unwrap();
    let version = tree.current_version();
    assert_eq!(version.table_count(), 1);
    for table in version.iter_tables() {
        assert!(table.regions.filter_tli.is_some() && table.regions.index.is_some());
    }
}

#[test]
fn reclaim_drains_a_large_family_in_small_steps_and_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let store = store_of_small_tables(dir.path(), Family::Data);
    let on_disk = || table_files(&store, Family::Data).iter().sum::<u64>();
    let live = store.db.tree(Family::Data).disk_space();
    // Two overlapping runs, which the drain merges into small tables. The first and the last row stay as they are.
    write_table(
        &store,
        Family::Data,
        (1..ROWS - 1).filter(|it| it % 2 == 1),
        Some(1),
    );
    write_table(
        &store,
        Family::Data,
        (1..ROWS - 1).filter(|it| it % 4 == 2),
        None,
    );
    let before = on_disk();
    let drain = |steps: usize| {
        let mut left = steps;
        let mut proceed = || {
            assert!(on_disk() < before + live / 4, "a step kept too many files");
            left -= 1;
            left > 0
        };
        let drained = store
            .db
            .reclaim_space(SMALL_FAMILY_BYTES, SMALL_TABLE_BYTES, &mut proceed);
        drained.unwrap()
    };
    assert!(!drain(10));
    assert!(on_disk() > live, "the first call stopped early");
    assert!(drain(usize::MAX));
    assert!(on_disk() < live * 9 / 10, "{} of {live} bytes", on_disk());
    for row in 0..ROWS {
        let expected = match row % 4 {
            _ if row == ROWS - 1 => Some(value(row, 0)),
            0 => Some(value(row, 0)),
            2 => None,
            _ => Some(value(row, 1)),
        };
        assert_eq!(store.get(Family::Data, &key(row)).unwrap(), expected);
    }
}

#[test]
fn reclaim_takes_larger_steps_for_a_table_of_deletions() {
    let dir = tempfile::tempdir().unwrap();
    let store = store_of_small_tables(dir.path(), Family::Data);
    // Write one table of deletions that overlaps more than 50 tables of the last level, which is more than a normal step merges.
    write_table(&store, Family::Data, 1..ROWS - 1, None);
    let drained = store
        .db
        .reclaim_space(SMALL_FAMILY_BYTES, SMALL_TABLE_BYTES, &mut || true);
    assert!(drained.unwrap());
    assert_eq!(store.db.tree(Family::Data).approximate_len(), 2);
}

#[test]
fn reclaim_writes_no_table_without_free_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    (0..2).for_each(|round| write_table(&store, Family::Data, 0..10, Some(round)));
    drop(store);
    let store = open_on_full_disk(dir.path());
    apply(&store, &[put(Family::Data, "unflushed", "value")]);
    let before = table_files(&store, Family::Data);
    let outcome = store.reclaim(&mut || true);
    assert!(matches!(outcome, Err(StoreError::Full { .. })));
    assert_eq!(table_files(&store, Family::Data), before);
}

#[test]
fn a_compaction_without_disk_space_does_not_block_writes_until_level_0_is_at_its_limit() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_on_full_disk(dir.path());
    let are_deletes_stopped = || {
        let thresholds = store.thresholds().unwrap();
        thresholds.deletes == thresholds.data
    };
    for round in 0..4 * workers::HALT_RUNS {
        assert!(!are_deletes_stopped());
        write_table(&store, Family::Data, 0..2, Some(round as u64));
        store.db.wait_for_workers(workers::HALT_RUNS).unwrap();
    }
    assert!(are_deletes_stopped());
    store.check_failure().unwrap();
    drop(store);

    let store = open(dir.path());
    store.db.wait_for_workers(workers::HALT_RUNS).unwrap();
    let last = value(1, 4 * workers::HALT_RUNS as u64 - 1);
    assert_eq!(store.get(Family::Data, &key(1)).unwrap(), Some(last));
}

#[test]
fn housekeeping_drops_tables_of_truncated_log_entries_without_reading_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = store_of_small_tables(dir.path(), Family::Log);
    write_table(&store, Family::Log, ROWS..ROWS + 1, Some(0));
    let log = store.db.tree(Family::Log);
    let (before, next_table) = (log.disk_space(), log.next_table_id());
    store.forget(Family::Log, key(100), key(ROWS - 100));
    // Housekeeping skips a tree during a compaction, such as the move of the last table to its level.
    let deadline = Instant::now() + Duration::from_secs(60);
    while log.disk_space() >= before / 5 {
        assert!(Instant::now() < deadline, "no table was dropped");
        store.housekeep().unwrap();
    }
    assert_eq!(log.next_table_id(), next_table, "no table was written");
    for row in (0..100).chain(ROWS - 100..=ROWS) {
        assert_eq!(
            store.get(Family::Log, &key(row)).unwrap(),
            Some(value(row, 0))
        );
    }
}

#[test]
fn a_flush_raises_the_headroom_by_the_size_of_its_table() {
    let dir = tempfile::tempdir().unwrap();
    let raw = open(dir.path());
    let needed = || raw.thresholds().unwrap().data;
    let before = needed();
    write_table(&raw, Family::Data, 0..ROWS, Some(0));
    assert_eq!(Some(needed() - before), raw.table_bytes());
}

#[test]
fn closing_cancels_a_long_compaction_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    write_table(&store, Family::Data, 0..100, Some(0));
    store.sync().unwrap();
    store
        .db
        .droppable
        .closing
        .get_or_init(|| Instant::now() - CLOSING_GRACE);
    assert!(store.maintain().is_err());
    assert_eq!(table_files(&store, Family::Data).len(), 1);
    drop(store);
    let store = open(dir.path());
    assert_eq!(
        store.get(Family::Data, &key(99)).unwrap(),
        Some(value(99, 0))
    );
    store.maintain().unwrap();
}

#[test]
fn writes_that_wait_for_level_0_start_its_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let tree = store.db.tree(Family::Data);
    for _ in 0..workers::HALT_RUNS {
        let write = Write {
            family: Family::Data,
            key: key(0),
            value: Some(value(0, 0)),
        };
        store.apply(&RawBatch::unencoded(&[write])).unwrap();
        // This flush bypasses the engine's threads, so they do not look for a compaction.
        lock(&store.db.buffers).seal(&[Family::Data]);
        store.db.flush_tree(Family::Data).unwrap();
    }
    assert_eq!(tree.l0_run_count(), workers::HALT_RUNS);
    store.db.wait_for_workers(workers::HALT_RUNS).unwrap();
    assert_eq!(tree.l0_run_count(), 0);
    assert_eq!(store.get(Family::Data, &key(0)).unwrap(), Some(value(0, 0)));
}

#[test]
fn a_manifest_that_omits_its_tables_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    write_table(&store, Family::Slot, 0..10, Some(0));
    let folder = tree_path(&store.db.path, Family::Slot);
    drop(store);
    drop(open(dir.path()));

    let current = fs::read(folder.join("current")).unwrap();
    let number = u64::from_le_bytes(current[..8].try_into().unwrap());
    let path = folder.join(format!("v{number}"));
    let mut bytes = fs::read(&path).unwrap();
    let parts = sfa::Reader::new(&path).unwrap();
    let tables = parts.toc().section(b"tables").unwrap();
    // Make the manifest list no tables: keep its number of levels, and set each level's number of runs to zero.
    let at = usize::try_from(tables.pos()).unwrap();
    bytes[at + 1..at + 8].fill(0);
    fs::write(&path, bytes).unwrap();
    let damage = rejection(dir.path());
    assert!(damage.contains("checksum"), "{damage}");
}
