//! Tests of the segments that are retained for their log entries.

use std::time::Duration;

use super::*;
use crate::store::damage::DamagedTable;

/// The entries of the busy log 0 in one segment. The quiet log 1 has one entry in each segment.
const ENTRIES: u64 = 1100;

fn key(log: u8, seq: u64) -> Bytes {
    [&[log][..], &seq.to_be_bytes()].concat().into()
}

fn entry(log: u8, seq: u64) -> Write {
    put(
        Family::Log,
        key(log, seq),
        noise(seq << 8 | u64::from(log), 1000),
    )
}

/// A store with three retained segments.
fn filled() -> (TempDir, LsmStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for round in 0..3 {
        let busy = (0..ENTRIES).map(|it| entry(0, round * ENTRIES + it));
        commit(&store, &busy.chain([entry(1, round)]).collect::<Vec<_>>());
        store.db.flush().unwrap();
    }
    (dir, store)
}

/// Runs housekeeping until the checkpoint retains exactly these segments.
fn await_retained(store: &LsmStore, numbers: &[u32]) {
    let began = Instant::now();
    while !lock(&store.db.checkpoint).retained.keys().eq(numbers) {
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "{:?}",
            lock(&store.db.checkpoint)
        );
        store.housekeep().unwrap();
        std::thread::yield_now();
    }
}

fn segment_files(store: &LsmStore) -> Vec<u32> {
    assert!(store.db.release_within(Duration::from_secs(60)).unwrap());
    segment::numbers(&segment::directory(&store.db.path)).unwrap()
}

#[test]
fn expired_segments_are_deleted_without_copying_and_stay_readable_in_a_snapshot() {
    let (dir, store) = filled();
    let (snapshot, mut expected) = (store.snapshot().unwrap(), contents(&store, Family::Log));
    let next_table = store.db.tree(Family::Log).next_table_id();
    assert!(
        store.db.tree(Family::Log).disk_space() < MIB / 5,
        "the tables hold only pointers"
    );
    store.forget(Family::Log, key(1, 0), key(1, 2));
    store.forget(Family::Log, key(0, 0), key(0, 2 * ENTRIES));
    await_retained(&store, &[3]);
    assert_eq!(store.db.tree(Family::Log).next_table_id(), next_table);
    assert!(contents_of(&*snapshot, None, Family::Log) == expected);
    drop(snapshot);
    assert_eq!(segment_files(&store), [3, 4]);
    drop(store);
    expected.retain(|it, _| (key(0, 2 * ENTRIES)..key(1, 0)).contains(it) || *it == key(1, 2));
    assert!(contents(&open(dir.path()), Family::Log) == expected);
}

#[test]
fn a_quiet_log_does_not_keep_segments_whose_other_entries_are_forgotten_or_deleted() {
    for is_deleted in [false, true] {
        let (dir, store) = filled();
        commit(&store, &[put(Family::Log, key(1, 1), "replaced")]);
        let expected = contents(&store, Family::Log).split_off(&key(1, 0));
        let delete = |seq| Write {
            value: None,
            ..entry(0, seq)
        };
        match is_deleted {
            true => commit(&store, &(0..3 * ENTRIES).map(delete).collect::<Vec<_>>()),
            false => store.forget(Family::Log, key(0, 0), key(0, u64::MAX)),
        }
        await_retained(&store, &[]);
        assert_eq!(segment_files(&store), [4]);
        // The journal is short, so closing does not flush.
        drop(store);
        assert_eq!(contents(&open(dir.path()), Family::Log), expected);
    }
}

#[test]
fn a_slow_peer_keeps_a_bounded_number_of_partly_expired_segments() {
    let dir = tempfile::tempdir().unwrap();
    let (store, value) = (open(dir.path()), noise(0, 10 << 20));
    for seq in 0..4 {
        let kept = value.slice(..(1 << 20) + 50_000 * seq as usize);
        commit(
            &store,
            &[
                put(Family::Log, key(0, seq), value.clone()),
                put(Family::Log, key(1, seq), kept),
            ],
        );
        store.db.flush().unwrap();
    }
    store.forget(Family::Log, key(0, 0), key(0, u64::MAX));
    await_retained(&store, &[3, 4]);
    assert_eq!(contents(&store, Family::Log).split_off(&key(1, 0)).len(), 4);
}

#[test]
fn reclaim_drains_only_the_segments_that_compress() {
    let (_dir, store) = filled();
    commit(&store, &[put(Family::Log, key(2, 0), vec![7; 4 << 20])]);
    let expected = contents(&store, Family::Log);
    assert!(store.reclaim(&mut || true).unwrap());
    assert_eq!(segment_files(&store), [1, 2, 3, 5]);
    assert!(store.db.tree(Family::Log).disk_space() < MIB / 2);
    assert!(contents(&store, Family::Log) == expected);
}

#[test]
fn erasure_removes_a_deleted_entry_from_its_segment() {
    let (dir, store) = filled();
    commit(
        &store,
        &[Write {
            value: None,
            ..entry(1, 1)
        }],
    );
    let expected = contents(&store, Family::Log);
    store.erase_deleted().unwrap().unwrap();
    assert!(contents(&store, Family::Log) == expected);
    let is_stored = |write: Write| {
        let value = write.value.unwrap();
        files(dir.path())
            .values()
            .any(|file| file.windows(16).any(|it| *it == value[500..516]))
    };
    assert_eq!(
        [is_stored(entry(1, 0)), is_stored(entry(1, 1))],
        [true, false]
    );
}

#[test]
fn draining_never_overrides_a_concurrent_write() {
    let (dir, store) = filled();
    let mut expected = contents(&store, Family::Log);
    std::thread::scope(|scope| {
        let draining = scope.spawn(|| store.db.drain_all().unwrap());
        let mut rng = StdRng::seed_from_u64(1);
        while !draining.is_finished() {
            let key = key(0, rng.random_range(0..3 * ENTRIES));
            expected.remove(&key);
            apply(
                &store,
                &[Write {
                    family: Family::Log,
                    key,
                    value: None,
                }],
            );
        }
    });
    assert!(contents(&store, Family::Log) == expected);
    drop(store);
    assert!(contents(&open(dir.path()), Family::Log) == expected);
}

fn damaged_files(dir: &TempDir) -> Vec<DamagedTable> {
    damage::find(&db_of(dir.path()), &mut |_| ControlFlow::Continue(()))
        .unwrap()
        .unwrap()
}

#[test]
fn a_damaged_segment_is_found_and_loses_only_its_unreadable_entries() {
    let (intact, store) = filled();
    let all = contents(&store, Family::Log);
    drop(store);
    assert_eq!(damaged_files(&intact), []);
    let len = fs::metadata(segment_path(&intact, 2)).unwrap().len() as usize;
    for (flipped, lost) in [
        (Some(500), 1),
        (Some(len - 20), 0),
        (None, ENTRIES as usize + 1),
    ] {
        let dir = copy(intact.path());
        match flipped {
            Some(at) => {
                edit(&segment_path(&dir, 2), |it| it[at] ^= 1);
                let store = open(dir.path());
                assert!(store.maintain().unwrap_err().condemns() && store.take_suspicion());
                assert_eq!(store.get(Family::Log, &key(0, ENTRIES)).is_err(), lost > 0);
            }
            None => {
                fs::remove_file(segment_path(&dir, 2)).unwrap();
                assert!(rejection(dir.path()).contains("2.jnl is missing"));
            }
        }
        let [found] = &damaged_files(&dir)[..] else {
            panic!("{flipped:?}: the damage was not found");
        };
        damage::replace(&db_of(dir.path()), found, &dir.path().join("aside")).unwrap();
        let mut expected = all.clone();
        expected.retain(|key, _| {
            !found
                .lost
                .iter()
                .any(|it| (it.from.as_ref()..=it.to.as_ref()).contains(&Some(key)))
        });
        assert_eq!(all.len() - expected.len(), lost);
        assert!(contents(&open(dir.path()), Family::Log) == expected);
        assert_eq!(damaged_files(&dir), []);
        assert_eq!(
            dir.path().join("aside/segment-2").exists(),
            flipped.is_some()
        );
    }
}
