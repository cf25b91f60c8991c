//! Tests of frozen views: their contents, and the memory and the files that they keep.

use std::time::Duration;

use hansa_consistency::key::KeyspaceId;

use super::*;
use crate::store::lsm::frozen::COPY_BYTES_MAX;
use crate::store::lsm::manifest::tree_path;

fn shard(index: u16) -> ShardId {
    let keyspace = KeyspaceId(1);
    ShardId { keyspace, index }
}

fn key(index: u16, name: &str) -> Bytes {
    [&shard(index).prefix()[..], name.as_bytes()]
        .concat()
        .into()
}

/// Writes to a shard. `None` deletes a key.
fn write(store: &LsmStore, family: Family, index: u16, rows: &[(&str, Option<Bytes>)]) {
    let write = |(name, value): &(&str, Option<Bytes>)| Write {
        family,
        key: key(index, name),
        value: value.clone(),
    };
    let writes: Vec<Write> = rows.iter().map(write).collect();
    store.apply(&RawBatch::unencoded(&writes)).unwrap();
}

fn text(value: &'static str) -> Option<Bytes> {
    Some(Bytes::from_static(value.as_bytes()))
}

fn freeze(store: &LsmStore, may_flush: bool) -> Box<dyn RawView> {
    store.freeze(&(shard(1)..=shard(1)), may_flush).unwrap()
}

/// The records of shard 1. Gets and a descending scan must agree with them.
fn rows(view: &dyn RawView, family: Family) -> Vec<(Bytes, Option<Bytes>)> {
    let (from, to) = (shard(1).prefix(), shard(2).prefix());
    let [ascending, mut descending] = [Order::Ascending, Order::Descending].map(|order| {
        let mut found = Vec::new();
        let mut visit = |key: &[u8], value: Bytes| {
            assert!(view.get(family, key).unwrap().as_ref() == Some(&value));
            found.push((Bytes::copy_from_slice(key), Some(value)));
            ControlFlow::Continue(())
        };
        view.scan(family, &from, Some(&to[..]), order, &mut visit)
            .unwrap();
        found
    });
    descending.reverse();
    assert!(ascending == descending);
    ascending
}

fn table_files(store: &LsmStore) -> usize {
    let folder = tree_path(&store.db.path, Family::Data).join("tables");
    fs::read_dir(folder).unwrap().count()
}

#[test]
fn a_frozen_view_shows_its_moment_after_later_writes_and_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let old = ["a", "b", "c", "d"].map(|it| (it, text("old")));
    for index in 0..3 {
        write(&store, Family::Data, index, &old);
    }
    store.db.flush().unwrap();
    write(
        &store,
        Family::Data,
        1,
        &[("a", text("table")), ("b", None)],
    );
    store.db.flush().unwrap();
    write(
        &store,
        Family::Data,
        1,
        &[("c", None), ("e", text("first"))],
    );
    write(&store, Family::Data, 1, &[("e", text("buffer"))]);
    write(&store, Family::Data, 2, &[("e", text("other shard"))]);
    write(&store, Family::Slot, 1, &[("a", text("vote"))]);

    let view = freeze(&store, true);
    assert!(!lock(&store.db.journal).is_empty(), "no flush was needed");
    let later = [("a", None), ("b", text("new")), ("e", text("new"))];
    write(&store, Family::Data, 1, &later);
    write(&store, Family::Slot, 1, &later);
    store.maintain().unwrap();

    let expected = [("a", "table"), ("d", "old"), ("e", "buffer")];
    let expected = expected.map(|(name, value)| (key(1, name), text(value)));
    assert_eq!(rows(&*view, Family::Data), expected);
    assert_eq!(rows(&*view, Family::Slot), [(key(1, "a"), text("vote"))]);
    for deleted in ["b", "c"] {
        assert_eq!(view.get(Family::Data, &key(1, deleted)).unwrap(), None);
    }
    assert!(view.get(Family::Data, &key(2, "a")).is_err());
    assert!(view.get(Family::Log, &key(1, "a")).is_err());
}

#[test]
fn a_frozen_view_includes_the_buffers_that_wait_for_a_flush() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    write(&store, Family::Data, 1, &[("a", text("sealed"))]);
    std::thread::scope(|scope| {
        let no_flush = store.db.tree(Family::Data).get_flush_lock();
        scope.spawn(|| store.db.flush().unwrap());
        while lock(&store.db.work).is_flushed() {
            std::thread::yield_now();
        }
        write(&store, Family::Data, 1, &[("b", text("active"))]);
        let view = freeze(&store, true);
        drop(no_flush);
        let expected = [(key(1, "a"), text("sealed")), (key(1, "b"), text("active"))];
        assert_eq!(rows(&*view, Family::Data), expected);
    });
}

#[test]
fn a_frozen_view_keeps_no_write_buffer_and_no_later_table() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    write(&store, Family::Data, 1, &[("a", text("table"))]);
    store.db.flush().unwrap();
    write(&store, Family::Data, 1, &[("b", text("buffer"))]);

    let view = freeze(&store, true);
    for round in 0..3 {
        let value = Some(noise(round, 100_000));
        write(&store, Family::Data, 1, &[("a", value)]);
        store.maintain().unwrap();
    }
    // No compaction is running after this one, because a whole compaction excludes the others and leaves them no work.
    store.db.compact_whole(Family::Data).unwrap();
    assert_eq!(lock(&store.db.buffers).buffer_bytes(), 0);
    assert_eq!(table_files(&store), 2);
    let expected = [(key(1, "a"), text("table")), (key(1, "b"), text("buffer"))];
    assert_eq!(rows(&*view, Family::Data), expected);

    // An erasure must not end while the view has a file with overwritten values.
    assert!(!store.db.await_frozen_views(Duration::ZERO));
    drop(view);
    assert!(store.db.await_frozen_views(Duration::ZERO));
    assert_eq!(table_files(&store), 1);
}

#[test]
fn freezing_flushes_large_buffers_unless_the_disk_must_not_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let value = Some(Bytes::from(vec![7; COPY_BYTES_MAX as usize]));
    write(&store, Family::Data, 1, &[("a", value.clone())]);
    for may_flush in [false, true] {
        let view = freeze(&store, may_flush);
        assert_eq!(table_files(&store), usize::from(may_flush));
        assert!(rows(&*view, Family::Data) == [(key(1, "a"), value.clone())]);
    }
}

#[cfg(debug_assertions)]
#[test]
#[should_panic(expected = "a snapshot was held")]
fn a_snapshot_that_outlives_many_write_buffers_fails_an_assertion() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let snapshot = store.snapshot().unwrap();
    let filled = &store.db.filled_buffers;
    filled.fetch_add(read::OUTLIVED_BUFFERS_MAX + 1, Ordering::Relaxed);
    drop(snapshot);
}
