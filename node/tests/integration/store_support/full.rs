//! Conformance cases for a full disk.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use hansa_consistency::port::{Family, Write};
use hansa_node::store::{Engine, Options, Store, StoreError};

use super::groups::noise;
use super::mounts::Small;
use super::{OPTIONS, open, put, say};

/// More batches than fit on any of the file systems here.
const BATCHES_MAX: u64 = 2000;

/// Batch `n`: 128 KiB in each family.
fn batch(n: u64) -> Vec<Write> {
    let value = noise(n, 128 << 10);
    Family::ALL
        .into_iter()
        .map(|family| put(family, format!("{n:05}"), &value))
        .collect()
}

/// Writes batches until one is rejected. Returns its number and the error.
fn fill(store: &dyn Store, first: u64) -> (u64, StoreError) {
    for n in first..BATCHES_MAX {
        if let Err(error) = store.apply(&batch(n)).and_then(|()| store.sync()) {
            return (n, error);
        }
    }
    panic!("the disk did not run full");
}

/// Whether batch `n` is stored. Panics if only part of it is stored.
fn look(store: &dyn Store, n: u64) -> Result<bool, StoreError> {
    let key = format!("{n:05}");
    let mut found = Vec::new();
    for family in Family::ALL {
        found.push(store.get(family, key.as_bytes())?);
    }
    let value = noise(n, 128 << 10);
    let whole = found
        .iter()
        .all(|found| found.as_deref() == Some(&value[..]));
    assert!(
        whole || found.iter().all(Option::is_none),
        "batch {n} is torn"
    );
    Ok(whole)
}

fn there(store: &dyn Store, n: u64) -> bool {
    look(store, n).unwrap()
}

/// Checks that batch `n` is stored. Only [`Engine::Sled`] may instead fail to read for lack of space.
fn check_on_full_disk(store: &dyn Store, n: u64) {
    match look(store, n) {
        Ok(there) => assert!(there, "batch {n} is gone"),
        Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::StorageFull => {
            assert_eq!(store.engine(), Engine::Sled);
        }
        Err(error) => panic!("batch {n}: {error}"),
    }
}

fn ballast(path: &Path, mebibytes: usize) {
    fs::write(path, vec![1; mebibytes << 20]).unwrap();
}

/// The usual case: the store rejects writes when the free space falls to its configured reserve, before the engine runs out of space. Reads
/// and syncs still work, and the store accepts writes again once there is space.
pub(crate) fn with_reserve(engine: Engine) {
    let disk = Small::new(256);
    let options = Options {
        reserve_bytes: 64 << 20,
        ..OPTIONS
    };
    let extra = disk.path().join("ballast");
    ballast(&extra, 64);
    let dir = disk.path().join("store");
    let store = open(engine, &dir, options).unwrap();
    let (refused, error) = fill(&*store, 0);
    assert!(matches!(error, StoreError::Full { .. }), "{error}");
    assert!(refused > 10, "only {refused} batches fit");
    for n in 0..refused {
        assert!(there(&*store, n));
    }
    assert!(!there(&*store, refused));
    store.sync().expect("a full disk does not poison");

    fs::remove_file(extra).unwrap();
    store.apply(&batch(refused)).expect("there is space again");
    store.sync().unwrap();
    drop(store);
    let store = open(engine, &dir, options).unwrap();
    for n in 0..=refused {
        assert!(there(&*store, n));
    }
}

/// Without a reserve of free disk space, the engine itself runs out of space. The store may then reject all writes until it is reopened,
/// and reads may fail (`sled` writes when it reads). But no read returns wrong data, and all synced data survives.
pub(crate) fn without_reserve(engine: Engine) {
    let disk = Small::new(160);
    let options = Options {
        reserve_bytes: 0,
        ..OPTIONS
    };
    let extra = disk.path().join("ballast");
    ballast(&extra, 64);
    let dir = disk.path().join("store");
    let store = open(engine, &dir, options).unwrap();
    let (refused, error) = fill(&*store, 0);
    say(&format!(
        "store {engine}: out of space in batch {refused}: {error}"
    ));
    for n in 0..refused {
        check_on_full_disk(&*store, n);
    }
    drop(store);
    fs::remove_file(extra).unwrap();
    let store = open(engine, &dir, options).unwrap();
    for n in 0..refused {
        assert!(there(&*store, n), "batch {n} of {refused} was synced");
    }
    there(&*store, refused);
    store.apply(&batch(refused)).unwrap();
    store.sync().unwrap();
}

const MIB: u64 = 1 << 20;

const RESERVED: Options = Options {
    reserve_bytes: 64 * MIB,
    ..OPTIONS
};

fn free_bytes(disk: &Small) -> u64 {
    let status = rustix::fs::statvfs(disk.path()).unwrap();
    status.f_bavail * status.f_frsize
}

/// Runs `work`, and returns the lowest free space in the meantime.
fn lowest_free_bytes(disk: &Small, work: impl FnOnce() + Send) -> u64 {
    std::thread::scope(|scope| {
        let (work, mut lowest) = (scope.spawn(work), u64::MAX);
        while !work.is_finished() {
            lowest = lowest.min(free_bytes(disk));
            std::thread::sleep(Duration::from_millis(1));
        }
        lowest
    })
}

/// A key that makes every flush overlap all earlier tables, as the shards of a keyspace do.
fn spread_key(n: u64) -> String {
    format!("{:02}/{n:06}", n % 64)
}

/// The writer never syncs or pauses, so it is faster than compaction. Nothing calls `housekeep` in between.
pub(crate) fn with_fast_writer() {
    let disk = Small::new(500);
    let store = open(Engine::Fjall, &disk.path().join("store"), RESERVED).unwrap();
    let (value, mut rows) = (noise(1, 200 << 10), 0);
    let write = |n| store.apply(&[put(Family::Data, spread_key(n), &value)]);
    let lowest = lowest_free_bytes(&disk, || {
        // The store may accept more after each compaction.
        for _ in 0..3 {
            while write(rows).is_ok() {
                rows += 1;
            }
            let reclaimed = store.reclaim(&mut || true);
            assert!(
                matches!(reclaimed, Ok(true) | Err(StoreError::Full { .. })),
                "{reclaimed:?}"
            );
        }
    });
    assert!(
        lowest >= RESERVED.reserve_bytes,
        "{} MiB were free",
        lowest / MIB
    );
    assert!(rows > 600, "only {rows} rows fit");

    for n in 1..rows {
        let delete = Write {
            value: None,
            ..put(Family::Data, spread_key(n), b"")
        };
        store.apply_in_reserve(&[delete]).unwrap();
    }
    assert!(store.reclaim(&mut || true).unwrap());
    write(rows).expect("the deletes have made room");
    let kept = store.get(Family::Data, spread_key(0).as_bytes()).unwrap();
    assert_eq!(kept.as_deref(), Some(&value[..]));
}

/// The engine compresses the last level when it compacts a whole family, but not when it merges level 0 into it.
pub(crate) fn with_growing_compaction() {
    let disk = Small::new(500);
    let store = open(Engine::Fjall, &disk.path().join("store"), RESERVED).unwrap();
    let value = vec![7; 100 << 10];
    let write = |n| store.apply_in_reserve(&[put(Family::Data, spread_key(n), &value)]);
    (0..1500).for_each(|n| write(n).unwrap());
    store.maintain().unwrap();
    // The input of the next compaction has about 50 MiB and fits, but its output has about 200 MiB.
    let extra = disk.path().join("ballast");
    ballast(&extra, (free_bytes(&disk) / MIB - 240) as usize);

    let lowest = lowest_free_bytes(&disk, || {
        (1500..2050).for_each(|n| write(n).unwrap());
        let deadline = Instant::now() + Duration::from_secs(60);
        // After the compaction has failed, the store reports what it needs, and has the space back that the compaction had taken.
        while store
            .shortage()
            .is_none_or(|(free, needed)| free < 160 * MIB || needed < 240 * MIB)
        {
            assert!(Instant::now() < deadline, "{:?}", store.shortage());
            store.housekeep().unwrap();
            std::thread::yield_now();
        }
    });
    assert!(
        (RESERVED.reserve_bytes - MIB..100 * MIB).contains(&lowest),
        "{} MiB were free",
        lowest / MIB
    );
    assert!(store.reclaim(&mut || true).unwrap());
    store.apply(&batch(0)).expect("the compressed copy fits");
    for n in 0..2050 {
        let stored = store.get(Family::Data, spread_key(n).as_bytes()).unwrap();
        assert_eq!(stored.as_deref(), Some(&value[..]));
    }
}

/// The upper levels are not compressed, so the disk has no space for a copy of them.
pub(crate) fn with_compressible_values() {
    let disk = Small::new(500);
    let store = open(Engine::Fjall, &disk.path().join("store"), RESERVED).unwrap();
    let value = vec![7; 100 << 10];
    let write = |n| store.apply(&[put(Family::Data, spread_key(n), &value)]);
    (0..1000).for_each(|n| write(n).unwrap());
    let extra = disk.path().join("ballast");
    ballast(&extra, (free_bytes(&disk) / MIB - 80) as usize);
    assert!(matches!(write(1000), Err(StoreError::Full { .. })));
    // A compaction that has started earlier can still hold its claim.
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(error) = store.reclaim(&mut || true) {
        assert!(Instant::now() < deadline, "{error}");
    }
    write(1000).expect("the compression has made room");
}
