//! Tests against databases that `fjall` itself writes and reads.

use std::collections::BTreeMap;

use bytes::Bytes;
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions};
use tempfile::TempDir;

use super::*;
use crate::store::directory::{db_of, set_layout};
use crate::store::lsm::segment::SECTOR;
use crate::store::lsm::tests::{
    commit, contents, copy, copy_missing, edit, files, noise, open, put, rejection,
};
use crate::store::record;

/// Opens a database as version 0.1.0 does, and returns it with its family `Log`.
fn open_old(dir: &Path) -> (Database, Keyspace) {
    let db = Database::builder(db_of(dir))
        .journal_compression(CompressionType::Lz4)
        .open()
        .unwrap();
    let all = Family::ALL.map(|it| {
        db.keyspace(it.name(), KeyspaceCreateOptions::default)
            .unwrap()
    });
    (db, all[Family::Log as usize].clone())
}

fn insert_old(log: &Keyspace, key: &str, value: &[u8]) {
    log.insert(
        key,
        &record::wrap(None, 1, Family::Log, key.as_bytes(), value)[..],
    )
    .unwrap();
}

fn contents_old(dir: &Path) -> BTreeMap<Bytes, Bytes> {
    assert_eq!(layout(&db_of(dir)).unwrap(), Layout::Original);
    let (_db, log) = open_old(dir);
    let pairs = log.iter().map(|it| it.into_inner().unwrap());
    pairs
        .map(|(key, it)| {
            (
                key.to_vec().into(),
                record::unwrap(None, Family::Log, &key, it.to_vec().into()).unwrap(),
            )
        })
        .collect()
}

/// A database with a table and a journal, and its records.
fn old_store() -> (TempDir, BTreeMap<Bytes, Bytes>) {
    let dir = tempfile::tempdir().unwrap();
    let (db, log) = open_old(dir.path());
    for key in ["changed", "deleted", "kept"] {
        insert_old(&log, key, &noise(0, 3000));
    }
    log.rotate_memtable_and_wait().unwrap();
    insert_old(&log, "changed", &[7; 10_000]);
    log.remove("deleted").unwrap();
    insert_old(&log, "last", &noise(1, 3000));
    drop((log, db));
    set_layout(&db_of(dir.path()), Layout::Original).unwrap();
    let records = contents_old(dir.path());
    assert_eq!(records.len(), 3);
    (dir, records)
}

#[test]
fn a_converted_store_keeps_its_records_and_its_later_writes() {
    let (dir, mut expected) = old_store();
    let store = open(dir.path());
    assert_eq!(contents(&store, Family::Log), expected);
    commit(&store, &[put(Family::Log, "changed", noise(2, 2000))]);
    expected.insert("changed".into(), noise(2, 2000));
    drop(store);
    assert_eq!(layout(&db_of(dir.path())).unwrap(), Layout::Segments);
    assert_eq!(contents(&open(dir.path()), Family::Log), expected);
}

#[test]
fn a_conversion_survives_a_kill_on_either_side_of_its_commit_point() {
    let (old, expected) = old_store();
    let both = copy(old.path());
    drop(open(both.path()));
    assert!(!db_of(both.path()).join("0.jnl").exists());
    copy_missing(old.path(), both.path());
    let cases = [
        (Layout::Original, ["", "checkpoint", "journal"]),
        (Layout::Segments, ["", "version", "keyspaces/0/current"]),
    ];
    for (layout, missing) in cases
        .into_iter()
        .flat_map(|(layout, all)| all.map(|it| (layout, it)))
    {
        let dir = copy(both.path());
        set_layout(&db_of(dir.path()), layout).unwrap();
        if !missing.is_empty() {
            remove(&db_of(dir.path()).join(missing)).unwrap();
        }
        if layout == Layout::Original {
            assert_eq!(contents_old(copy(dir.path()).path()), expected, "{missing}");
        }
        assert_eq!(
            contents(&open(dir.path()), Family::Log),
            expected,
            "{missing}"
        );
    }
}

#[test]
fn an_upgrade_drops_a_torn_batch_and_rejects_a_damaged_journal() {
    let (old, mut expected) = old_store();
    let changed = |change: &dyn Fn(&mut Vec<u8>, usize)| {
        let dir = copy(old.path());
        edit(&journal::path(&db_of(dir.path()), 0), |it| {
            let at = (segment::used(it).len() - 2000).next_multiple_of(SECTOR);
            change(it, at);
        });
        dir
    };
    expected.pop_last();
    for dir in [
        changed(&|it, at| it[at..][..SECTOR].fill(0)),
        changed(&|it, at| it.truncate(at)),
    ] {
        assert_eq!(contents(&open(dir.path()), Family::Log), expected);
    }
    for dir in [
        changed(&|it, at| it[at] ^= 1),
        changed(&|it, _| it[SECTOR..][..SECTOR].fill(0)),
    ] {
        let before = files(dir.path());
        assert!(rejection(dir.path()).contains("0.jnl is damaged"));
        assert!(files(dir.path()) == before);
    }
}

#[test]
fn an_upgrade_names_the_disk_space_that_it_lacks() {
    check_space(80 << 20, 101 << 20).unwrap();
    let error =
        StoreError::io("migrating the store")(check_space(80 << 20, 100 << 20).unwrap_err());
    assert!(
        !error.condemns() && error.to_string().contains("needs 101 MiB"),
        "{error}"
    );
}
