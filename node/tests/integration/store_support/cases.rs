//! Conformance cases without injected faults.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Family, Write};
use hansa_node::store::{Engine, KEY_BYTES_MAX, Store, StoreError, VALUE_BYTES_MAX, View};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use super::groups::noise;
use super::{OPTIONS, delete, open, pairs, put, verify_all};

/// An empty store and its directory.
pub(crate) struct Bench {
    pub(crate) store: Arc<dyn Store>,
    _dir: TempDir,
}

impl Bench {
    pub(crate) fn new(engine: Engine) -> Bench {
        let dir = tempfile::tempdir().unwrap();
        Bench {
            store: open(engine, dir.path(), OPTIONS).unwrap(),
            _dir: dir,
        }
    }
}

/// The keys of a range. A descending scan must return the same pairs in reverse.
fn keys(view: &dyn View, from: &[u8], to: Option<&[u8]>) -> Vec<Vec<u8>> {
    let pairs = pairs(view, Family::Data, from, to);
    let mut expected = pairs.iter().rev();
    view.scan_each_ordered(
        Family::Data,
        from,
        to,
        Order::Descending,
        &mut |key, value| {
            assert_eq!(Some(&(key.to_vec(), value.unwrap())), expected.next());
            ControlFlow::Continue(())
        },
    )
    .unwrap();
    assert_eq!(expected.next(), None);
    pairs.into_iter().map(|(key, _)| key).collect()
}

pub(crate) fn forgotten(bench: &Bench) {
    let store = &*bench.store;
    let names: Vec<[u8; 4]> = (0..2000u32).map(u32::to_be_bytes).collect();
    let write = |family| names.iter().map(move |name| put(family, name, [7; 100]));
    let batch: Vec<Write> = write(Family::Log).chain(write(Family::Data)).collect();
    store.apply(&batch).unwrap();
    store.sync().unwrap();
    // Declare that these entries will never be read again. Extend the range in a second call, as a node does when it truncates a log.
    for end in [500, 1500] {
        let (from, to) = (Bytes::copy_from_slice(&names[10]), names[end]);
        store.forget(Family::Log, from, Bytes::copy_from_slice(&to));
    }
    store.maintain().unwrap();
    let left = |family| {
        let mut left = Vec::new();
        let visit = &mut |key: &[u8], _| {
            left.push(key.to_vec());
            ControlFlow::Continue(())
        };
        store.scan(family, &[], None, visit).unwrap();
        left
    };
    assert_eq!(left(Family::Data).len(), names.len());
    let log = left(Family::Log);
    let kept = names[..10].iter().chain(&names[1500..]);
    assert!(kept.clone().all(|name| log.contains(&name.to_vec())));
    // Every engine but `sled` must have dropped the entries that were passed to `forget`.
    if store.engine() != Engine::Sled {
        assert_eq!(log.len(), kept.count());
    }
}

pub(crate) fn order(bench: &Bench) {
    let store = &*bench.store;
    let mut sorted: Vec<Vec<u8>> = (0..600u32)
        .map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()[..1 + n as usize % 4].to_vec())
        .chain([vec![0], vec![0, 0], vec![0xff; 40], vec![0xff]])
        // Add keys with runs of `ff`, on which the backward iterator of `sled` fails. Also add keys that differ only by trailing zeros. No
        // key lies between two such neighbors, which is the hard case for the replacement iterator in `sled/descending.rs`, which bisects
        // the key space.
        .chain(
            (0..600u32).map(|n| vec![0x41, (n / 25) as u8, 0xff, 0xff, 0xff, 0xff, (n % 25) as u8]),
        )
        .chain((0..100).map(|zeros| [vec![0x42], vec![0; zeros]].concat()))
        .collect();
    let batch: Vec<Write> = sorted
        .iter()
        .map(|key| put(Family::Data, key, key))
        .collect();
    // Write to the adjacent families, to detect a scan that leaves its own family.
    store
        .apply(&[
            put(Family::Meta, [0xff; 50], "m"),
            put(Family::Slot, [0], "s"),
        ])
        .unwrap();
    store.apply(&batch).unwrap();
    sorted.sort();
    sorted.dedup();
    assert_eq!(keys(store, &[], None), sorted);

    let bounds: [&[u8]; 7] = [
        &[],
        &[0],
        &[0, 0],
        &[0x40],
        &[0x80, 0],
        &[0xff],
        &[0xff; 41],
    ];
    for from in bounds {
        for to in bounds.into_iter().map(Some).chain([None]) {
            let inside = |key: &&Vec<u8>| key[..] >= *from && to.is_none_or(|to| key[..] < *to);
            let expected: Vec<Vec<u8>> = sorted.iter().filter(inside).cloned().collect();
            assert_eq!(keys(store, from, to), expected, "{from:?}..{to:?}");
        }
    }
    let mut visited = 0;
    store
        .scan(Family::Data, &[], None, &mut |_, _| {
            visited += 1;
            if visited == 3 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })
        .unwrap();
    assert_eq!(visited, 3);
}

pub(crate) fn last_write_counts(bench: &Bench) {
    let store = &*bench.store;
    store
        .apply(&[
            put(Family::Data, "a", "1"),
            delete(Family::Data, "a"),
            put(Family::Data, "a", "2"),
            put(Family::Data, "b", "1"),
            delete(Family::Data, "b"),
            put(Family::Log, "b", "other family"),
        ])
        .unwrap();
    assert_eq!(store.get(Family::Data, b"a").unwrap().unwrap(), "2");
    assert_eq!(store.get(Family::Data, b"b").unwrap(), None);
    assert_eq!(
        store.get(Family::Log, b"b").unwrap().unwrap(),
        "other family"
    );
    assert_eq!(store.get(Family::Meta, b"b").unwrap(), None);
    store
        .apply(&[
            delete(Family::Data, "a"),
            delete(Family::Data, "never there"),
        ])
        .unwrap();
    assert_eq!(store.get(Family::Data, b"a").unwrap(), None);
}

/// While batches are applied, every snapshot must show the same number in all records.
pub(crate) fn atomic_for_readers(bench: &Bench) {
    let store = &*bench.store;
    let write = |n: u32| -> Vec<Write> {
        let number = n.to_be_bytes();
        let long = number.repeat(5000);
        Family::ALL
            .into_iter()
            .flat_map(|family| [put(family, "a", number), put(family, "z", &long)])
            .collect()
    };
    store.apply(&write(0)).unwrap();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in 1..150 {
                store.apply(&write(n)).unwrap();
            }
            done.store(true, Ordering::Release);
        });
        let mut rounds = 0;
        while !done.load(Ordering::Acquire) || rounds == 0 {
            rounds += 1;
            let snapshot = store.snapshot().unwrap();
            let first = snapshot.get(Family::Log, b"z").unwrap().unwrap().slice(..4);
            for family in Family::ALL {
                assert_eq!(snapshot.get(family, b"a").unwrap().unwrap(), first);
                for (_, value) in pairs(&*snapshot, family, &[], None) {
                    assert!(value.chunks(4).all(|number| *number == first[..]));
                }
            }
            // Even without a snapshot, a single value is never torn.
            let now = store.get(Family::Data, b"z").unwrap().unwrap();
            assert!(now.chunks(4).all(|number| *number == now[..4]));
        }
    });
}

pub(crate) fn snapshot_isolation(bench: &Bench) {
    let store = &*bench.store;
    let key = |n: u32| format!("{n:04}");
    let large = noise(1, 100_000);
    let batch: Vec<Write> = (0..1000)
        .map(|n| put(Family::Data, key(n), key(n)))
        .collect();
    store.apply(&batch).unwrap();
    store.apply(&[put(Family::Data, "0500", &large)]).unwrap();
    let before = pairs(store, Family::Data, &[], None);
    let snapshot = store.snapshot().unwrap();

    let changes: Vec<Write> = (0..1000)
        .map(|n| match n % 4 {
            0 => delete(Family::Data, key(n)),
            1 => put(Family::Data, key(n), "changed"),
            2 => put(Family::Data, format!("{n:04}+"), "new"),
            _ => put(Family::Log, key(n), "elsewhere"),
        })
        .collect();
    store.apply(&changes).unwrap();
    let later = store.snapshot().unwrap();
    store
        .apply(&[put(Family::Data, "0001", "changed again")])
        .unwrap();
    store.sync().unwrap();

    assert_eq!(pairs(&*snapshot, Family::Data, &[], None), before);
    let part = pairs(&*snapshot, Family::Data, b"0400", Some(b"0600"));
    assert_eq!(part, before[400..600]);
    assert_eq!(keys(&*snapshot, &[], None).len(), before.len());
    assert_eq!(snapshot.get(Family::Data, b"0500").unwrap().unwrap(), large);
    assert_eq!(snapshot.get(Family::Data, b"0002+").unwrap(), None);
    assert_eq!(snapshot.get(Family::Log, b"0003").unwrap(), None);
    assert_eq!(
        later.get(Family::Data, b"0001").unwrap().unwrap(),
        "changed"
    );
    drop(snapshot);
    assert_eq!(later.get(Family::Data, b"0500").unwrap(), None);
    assert_eq!(
        store.get(Family::Data, b"0001").unwrap().unwrap(),
        "changed again"
    );
    assert_eq!(pairs(store, Family::Data, &[], None).len(), 1000);
}

pub(crate) fn visitor_may_write(bench: &Bench) {
    let store = &*bench.store;
    let batch: Vec<Write> = (0..700)
        .map(|n| put(Family::Log, format!("{n:03}"), "x"))
        .collect();
    store.apply(&batch).unwrap();
    let mut visited = 0;
    store
        .scan(Family::Log, &[], None, &mut |key, _| {
            visited += 1;
            let behind = [key, b"+"].concat();
            store
                .apply(&[delete(Family::Log, key), put(Family::Log, behind, "y")])
                .unwrap();
            ControlFlow::Continue(())
        })
        .unwrap();
    assert_eq!(visited, 700, "a scan is of one moment");
    let after = pairs(store, Family::Log, &[], None);
    assert!(
        after.len() == 700
            && after
                .iter()
                .all(|(key, value)| key.ends_with(b"+") && value == "y")
    );
}

pub(crate) fn sizes(bench: &Bench) {
    let store = &*bench.store;
    let sizes = [0, 1, 7167, 7168, 7169, 14_336, 100_000, 1 << 20, 3 << 20];
    for (n, size) in sizes.into_iter().enumerate() {
        // Overwrite the key `same` with ever longer values, and below with a short value, to detect leftovers of a longer value.
        for key in ["same".to_owned(), format!("key {n}")] {
            store
                .apply(&[put(Family::Data, &key, noise(n as u64, size))])
                .unwrap();
            let value = store.get(Family::Data, key.as_bytes()).unwrap().unwrap();
            assert!(value == noise(n as u64, size), "{size} bytes");
        }
    }
    store.apply(&[put(Family::Data, "same", "short")]).unwrap();
    assert_eq!(pairs(store, Family::Data, b"same", None).len(), 1);
    assert_eq!(store.get(Family::Data, b"same").unwrap().unwrap(), "short");

    // Write long keys that differ only at their end, and more of them than fit in one B-tree node.
    let long = |n: usize| [&vec![b'k'; KEY_BYTES_MAX - 4], format!("{n:04}").as_bytes()].concat();
    for n in 0..400 {
        store
            .apply(&[put(Family::Slot, long(n), format!("{n}"))])
            .unwrap();
    }
    store.sync().unwrap();
    let found = pairs(store, Family::Slot, &[], None);
    assert!(
        found
            .iter()
            .enumerate()
            .all(|(n, (key, value))| *key == long(n) && value == &n.to_string())
    );
    assert_eq!(found.len(), 400);

    let too_long = store.apply(&[put(Family::Data, vec![1; KEY_BYTES_MAX + 1], "")]);
    assert!(
        matches!(too_long, Err(StoreError::KeyLength { bytes, .. }) if bytes == KEY_BYTES_MAX + 1)
    );
    let empty = store.apply(&[put(Family::Data, "", "")]);
    assert!(matches!(empty, Err(StoreError::KeyLength { bytes: 0, .. })));
    let too_long = store.apply(&[put(Family::Data, "v", vec![0; VALUE_BYTES_MAX + 1])]);
    assert!(matches!(too_long, Err(StoreError::ValueTooLong { .. })));
    assert_eq!(store.get(Family::Data, b"").unwrap(), None);
    assert_eq!(
        store
            .get(Family::Data, &vec![1; KEY_BYTES_MAX + 1])
            .unwrap(),
        None
    );
    assert_eq!(store.get(Family::Data, b"v").unwrap(), None);
    store.sync().expect("a refused write harms nothing");
}

pub(crate) fn random_batches(bench: &Bench) {
    let store = &*bench.store;
    let mut rng = StdRng::seed_from_u64(11);
    let mut model: BTreeMap<(Family, Vec<u8>), Vec<u8>> = BTreeMap::new();
    for round in 0..150 {
        let batch: Vec<Write> = (0..rng.random_range(1..20))
            .map(|_| {
                let family = Family::ALL[rng.random_range(0..Family::ALL.len())];
                let key = vec![rng.random_range(0..4u8); rng.random_range(1..6)];
                if rng.random_bool(0.3) {
                    model.remove(&(family, key.clone()));
                    delete(family, key)
                } else {
                    let value = noise(round, 1 << rng.random_range(0..15));
                    model.insert((family, key.clone()), value.clone());
                    put(family, key, value)
                }
            })
            .collect();
        store.apply(&batch).unwrap();
        if round % 10 == 0 {
            store.sync().unwrap();
        }
        if round % 50 == 49 {
            store.maintain().unwrap();
        }
    }
    for family in Family::ALL {
        let expected: Vec<(Vec<u8>, Bytes)> = model
            .iter()
            .filter(|((of, _), _)| *of == family)
            .map(|((_, key), value)| (key.clone(), value.clone().into()))
            .collect();
        assert!(pairs(store, family, &[], None) == expected, "{family:?}");
    }
    let counts = verify_all(store).unwrap();
    assert_eq!(counts.records.iter().sum::<u64>(), model.len() as u64);
}

pub(crate) fn reopen(engine: Engine) {
    let dir = tempfile::tempdir().unwrap();
    for n in 0..6u32 {
        let store = open(engine, dir.path(), OPTIONS).unwrap();
        for family in Family::ALL {
            let found = pairs(&*store, family, &[], None);
            assert_eq!(found.len() as u32, n * 20, "{family:?}");
        }
        let batch: Vec<Write> = (0..20)
            .flat_map(|i| Family::ALL.map(|family| put(family, format!("{n}/{i}"), noise(1, 9000))))
            .collect();
        store.apply(&batch).unwrap();
        // Sync only in every second round, because a clean shutdown must keep the applied writes even without a sync.
        if n % 2 == 0 {
            store.sync().unwrap();
        }
        let again = open(engine, dir.path(), OPTIONS);
        assert!(matches!(again, Err(StoreError::InUse { .. })));
        // A snapshot keeps the directory locked, so the store cannot be reopened while it is being read.
        let snapshot = store.snapshot().unwrap();
        drop(store);
        assert!(matches!(
            open(engine, dir.path(), OPTIONS),
            Err(StoreError::InUse { .. })
        ));
        drop(snapshot);
    }
    let other = if engine == Engine::Sled {
        Engine::Fjall
    } else {
        Engine::Sled
    };
    let refused = open(other, dir.path(), OPTIONS);
    assert!(
        matches!(refused, Err(StoreError::WrongEngine { found, .. }) if found == engine.name())
    );
}

/// After many overwrites, the size on disk is at most three times the live data, plus the engine's fixed
/// files.
pub(crate) fn space_after_overwrite(engine: Engine) {
    const FIXED: u64 = 96 << 20;
    let dir = tempfile::tempdir().unwrap();
    let store = open(engine, dir.path(), OPTIONS).unwrap();
    let mut live = 0;
    for round in 0..12u64 {
        live = 0;
        for n in 0..48 {
            let value = noise(round * 100 + n, 256 << 10);
            live += value.len() as u64;
            store
                .apply(&[put(Family::Data, format!("{n}"), value)])
                .unwrap();
        }
        store.sync().unwrap();
    }
    store.maintain().unwrap();
    // Reopening the store deletes any remaining files that compaction has replaced.
    drop(store);
    let store = open(engine, dir.path(), OPTIONS).unwrap();
    let disk = store.stats().disk_bytes;
    assert!(
        disk > live,
        "{disk} bytes on disk for {live} live ones is too good to be true"
    );
    assert!(
        disk < 3 * live + FIXED,
        "{disk} bytes on disk for {live} live ones"
    );
    assert_eq!(verify_all(&*store).unwrap().records.iter().sum::<u64>(), 48);
}

/// Logs that grow continually and keep only their last entries take bounded space without explicit
/// maintenance.
pub(crate) fn space_of_logs() {
    const LOGS: u64 = 16;
    const ENTRIES: u64 = 1600;
    const KEPT: u64 = 64;
    const ENTRY_BYTES: usize = 16 << 10;
    let dir = tempfile::tempdir().unwrap();
    let store = open(Engine::Fjall, dir.path(), OPTIONS).unwrap();
    let name = |log: u64, seq: u64| Bytes::from(format!("{log:02}/{seq:08}"));
    for seq in 0..ENTRIES {
        let text = |log| noise(seq * LOGS + log, ENTRY_BYTES);
        let entries = (0..LOGS).map(|log| put(Family::Log, name(log, seq), text(log)));
        store.apply(&entries.collect::<Vec<_>>()).unwrap();
        if seq % KEPT == 0 && seq > KEPT {
            store.sync().unwrap();
            for log in 0..LOGS {
                store.forget(Family::Log, name(log, 0), name(log, seq - KEPT));
            }
        }
    }
    store.sync().unwrap();
    // Reopening the store deletes any remaining files that compaction has replaced.
    drop(store);
    let store = open(Engine::Fjall, dir.path(), OPTIONS).unwrap();
    let disk = store.stats().disk_bytes;
    let written = LOGS * ENTRIES * ENTRY_BYTES as u64;
    assert!(
        disk < written / 2,
        "{disk} bytes on disk of {written} written ones"
    );
}
