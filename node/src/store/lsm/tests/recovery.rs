//! Tests of the journal's format, and of recovery after crashes and damage.

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::record::{Change, Entry, Record};
use hansa_consistency::session::Context;
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Stamp, Tag};

use super::*;
use crate::provider::tests::in_file;
use crate::store::keyring::Rotation;
use crate::store::lsm::segment::{FIRST_FRAME, SECTOR, SegmentId};
use crate::store::salvage::SalvageReader;

/// The log entry and the rows of an atomic write of ten values of 1,000 bytes.
fn atomic_write() -> Vec<Write> {
    let (hlc, chosen) = (Hlc::from_ms(1), Ballot::ZERO);
    let stamp = Stamp {
        strong_version: 0,
        hlc,
        tag: Tag::Strong(chosen, 0),
    };
    let change = |number: u8| Change {
        row: Row::new(KeyspaceId(0), 1, b"key", &[number], None).unwrap(),
        state: State::register(stamp, Some(noise(number.into(), 1000))),
        chosen,
    };
    let entry = Entry {
        hlc,
        deps: Context::new(),
        request: None,
        changes: (0..10).map(change).collect(),
        extension: Bytes::new(),
    };
    let rows = entry.changes.iter().map(|it| {
        let record = Record {
            state: it.state.clone(),
            deps: Context::new(),
            touched: Context::new(),
            chosen,
            retired: false,
        };
        put(Family::Data, it.row.as_bytes().clone(), record.to_record())
    });
    rows.chain([put(Family::Log, "entry", entry.to_record())])
        .collect()
}

fn assert_has(store: &LsmStore, writes: &[Write]) {
    for write in writes {
        assert_eq!(
            contents(store, write.family).get(&write.key),
            write.value.as_ref()
        );
    }
}

fn keyring(dir: &Path) -> Arc<Keyring> {
    let keys = Keyring::open(dir, &in_file(&dir.join("provider")), [KeyspaceId(0)]).unwrap();
    keys.complete(false).unwrap();
    keys
}

#[test]
fn rows_are_recovered_and_salvaged_from_the_only_copy_in_their_log_entry() {
    for is_encrypted in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let keys = is_encrypted.then(|| keyring(dir.path()));
        commit(
            &open_with(dir.path(), keys.as_ref()).unwrap(),
            &atomic_write(),
        );
        let journal = fs::read(segment_path(&dir, 1)).unwrap();
        let (journal, value) = (segment::used(&journal), noise(9, 1000));
        assert!(journal.len() < 11_500, "{}", journal.len());
        assert_eq!(
            journal.windows(32).filter(|it| **it == value[..32]).count(),
            usize::from(!is_encrypted)
        );
        assert_has(
            &open_with(dir.path(), keys.as_ref()).unwrap(),
            &atomic_write(),
        );

        fs::remove_file(checkpoint::path(&db_of(dir.path()))).unwrap();
        let mut reader = SalvageReader::open(dir.path(), keys.as_deref()).unwrap();
        for row in atomic_write().into_iter().take(10) {
            assert_eq!(
                reader.next(Family::Data).unwrap(),
                Some((row.key, row.value.unwrap()))
            );
        }
        assert!(reader.finish().unwrap().problems[0].contains("checkpoint is missing"));
    }
}

#[test]
fn key_rotation_covers_retained_and_unflushed_segments() {
    let dir = tempfile::tempdir().unwrap();
    let keys = keyring(dir.path());
    let store = open_with(dir.path(), Some(&keys)).unwrap();
    let large = [put(Family::Log, "large", noise(0, 2 << 20))];
    commit(&store, &large);
    store.db.flush().unwrap();
    commit(&store, &atomic_write());
    keys.rotate(Rotation::Plain).unwrap();
    store.maintain().unwrap();
    drop(store);
    let without_keys = open(dir.path());
    assert_has(&without_keys, &[&large[..], &atomic_write()].concat());
}

/// A closed store with three synced batches, the content of its segment, and the positions of the frames.
fn three_batches(bytes: usize) -> (TempDir, SegmentId, Vec<u8>, Vec<usize>) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    (0..3).for_each(|it| {
        commit(
            &store,
            &[put(Family::Data, vec![it], noise(it.into(), bytes))],
        )
    });
    let id = lock(&store.db.journal).id;
    let content = segment::used(&fs::read(segment_path(&dir, 1)).unwrap()).to_vec();
    let starts = id
        .frames(&content)
        .unwrap()
        .iter()
        .map(|it| it.at)
        .collect();
    (dir, id, content, starts)
}

#[test]
fn every_flipped_bit_of_a_segment_is_damage() {
    let (_dir, id, mut content, _) = three_batches(200);
    for bit in 0..content.len() * 8 {
        content[bit / 8] ^= 1 << (bit % 8);
        assert!(id.frames(&content).is_err(), "bit {bit}");
        content[bit / 8] ^= 1 << (bit % 8);
    }
}

#[test]
fn a_power_cut_may_lose_any_sectors_of_several_unsynced_frames() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut ends = Vec::new();
    for number in 0..4_u8 {
        apply(
            &store,
            &[put(Family::Data, vec![number], noise(number.into(), 700))],
        );
        ends.push(lock(&store.db.journal).len() as usize);
        if number == 0 {
            store.sync().unwrap();
        }
    }
    let (id, synced, end) = (lock(&store.db.journal).id, ends[0], ends[3]);
    let content = fs::read(segment_path(&dir, 1)).unwrap()[..end].to_vec();
    let sectors = synced / SECTOR..end.div_ceil(SECTOR);
    for missing in 1..(1_u32 << sectors.len()) {
        let (mut torn, mut first_gap) = (content.clone(), end);
        for (bit, sector) in sectors.clone().enumerate() {
            if missing & (1 << bit) != 0 {
                let from = synced.max(sector * SECTOR);
                torn[from..end.min((sector + 1) * SECTOR)].fill(0);
                first_gap = first_gap.min(from);
            }
        }
        let intact = ends.iter().filter(|it| **it <= first_gap).count();
        assert_eq!(
            id.frames(&torn).map(|it| it.len()),
            Ok(intact),
            "{missing:b}"
        );
    }
}

#[test]
fn a_missing_sector_is_a_torn_write_only_in_the_last_frame() {
    // With the first size, the header of the last frame crosses a sector boundary.
    for (bytes, crosses) in [(1492, true), (1300, false)] {
        let (_dir, id, content, starts) = three_batches(bytes);
        assert_eq!(starts[2] % SECTOR > SECTOR - segment::FRAME_HEAD, crosses);
        let sectors: Vec<usize> = (starts[2] / SECTOR..content.len().div_ceil(SECTOR)).collect();
        for missing in 1..1 << sectors.len() {
            let mut torn = content.clone();
            for (_, sector) in sectors
                .iter()
                .enumerate()
                .filter(|it| missing >> it.0 & 1 == 1)
            {
                torn[starts[2].max(sector * SECTOR)..content.len().min((sector + 1) * SECTOR)]
                    .fill(0);
            }
            assert_eq!(id.frames(&torn).map(|it| it.len()), Ok(2), "{missing:b}");
        }
        for len in starts[2]..content.len() {
            assert_eq!(
                id.frames(&content[..len]).map(|it| it.len()),
                Ok(2),
                "{len}"
            );
        }
        for sector in 0..starts[2] / SECTOR {
            let mut damaged = content.clone();
            damaged[sector * SECTOR..][..SECTOR].fill(0);
            assert!(id.frames(&damaged).is_err(), "sector {sector}");
        }
    }
}

#[test]
fn recovery_discards_a_torn_frame_and_keeps_a_damaged_segment_unchanged() {
    let (dir, _, _, starts) = three_batches(3000);
    edit(&segment_path(&dir, 1), |it| {
        it[starts[2].next_multiple_of(SECTOR)..][..SECTOR].fill(0)
    });
    commit(&open(dir.path()), &[put(Family::Data, vec![9], "short")]);
    assert_eq!(
        contents(&open(dir.path()), Family::Data)
            .into_keys()
            .flatten()
            .collect::<Vec<_>>(),
        [0, 1, 9]
    );
    edit(&segment_path(&dir, 1), |it| it[starts[1] + 100] ^= 1);
    let before = files(dir.path());
    assert!(rejection(dir.path()).contains(&format!(
        "1.jnl is damaged at or shortly after byte {}",
        starts[1]
    )));
    assert!(files(dir.path()) == before);
}

#[test]
fn recovery_distinguishes_an_interrupted_rotation_from_lost_files() {
    let (dir, _, unsealed, _) = three_batches(100);
    let store = open(dir.path());
    // Rotate only the journal, as if the process had been killed before the flush.
    lock(&store.db.journal).rotate(&store.db.path).unwrap();
    commit(&store, &[put(Family::Data, "later", "value")]);
    drop(store);
    assert_eq!(
        contents(&open(copy(dir.path()).path()), Family::Data).len(),
        4
    );
    for number in [1, 2] {
        let dir = copy(dir.path());
        fs::remove_file(segment_path(&dir, number)).unwrap();
        assert!(rejection(dir.path()).contains(&format!("{number}.jnl is missing")));
    }
    fs::write(segment_path(&dir, 1), unsealed).unwrap();
    assert!(rejection(dir.path()).contains("1.jnl is damaged"));
    edit(&segment_path(&dir, 2), |it| it.truncate(FIRST_FRAME));
    open(dir.path()).db.flush().unwrap();
    assert_eq!(contents(&open(dir.path()), Family::Data).len(), 3);
}

#[test]
fn recovery_repeats_a_flush_without_a_checkpoint_and_rejects_a_tree_that_is_behind_its_checkpoint()
{
    let (before, ..) = three_batches(100);
    let after = copy(before.path());
    open(after.path()).db.flush().unwrap();
    let with_tree_of = |base: &TempDir, other: &TempDir| {
        let dir = copy(base.path());
        let tree = |dir: &TempDir| manifest::tree_path(&db_of(dir.path()), Family::Data);
        fs::remove_dir_all(tree(&dir)).unwrap();
        copy_missing(&tree(other), &tree(&dir));
        dir
    };
    assert_eq!(
        contents(&open(with_tree_of(&before, &after).path()), Family::Data).len(),
        3
    );
    assert!(rejection(with_tree_of(&after, &before).path()).contains("is outdated"));
}

#[test]
fn a_redo_record_applies_only_directly_after_its_previous_batch() {
    let (dir, _, _, starts) = three_batches(100);
    let (without, shorter, other) = (copy(dir.path()), copy(dir.path()), three_batches(100).0);
    edit(&segment_path(&shorter, 1), |it| it.truncate(starts[2]));
    let store = open(dir.path());
    apply(&store, &atomic_write());
    assert_eq!(store.redo_record(10_000), None);
    let record = store.redo_record(20_000).unwrap();
    apply(&store, &atomic_write());
    let second = store.redo_record(20_000).unwrap();
    store.sync().unwrap();
    assert_eq!(store.redo_record(20_000), None, "the batch is synced");
    for store in [store, open(shorter.path()), open(other.path())] {
        assert!(!store.redo(&record).unwrap());
    }
    // A flush does not change which batch is next.
    open(without.path()).db.flush().unwrap();
    let store = open(without.path());
    assert!(!store.redo(&second).unwrap());
    assert!(store.redo(&record).unwrap() && !store.redo(&record).unwrap());
    assert!(store.redo(&second).unwrap());
    assert_has(&store, &atomic_write());
    drop(store);
    assert_has(&open(without.path()), &atomic_write());
}

#[test]
fn a_batch_has_no_redo_record_while_an_earlier_batch_is_neither_synced_nor_copied() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let write = || apply(&store, &[put(Family::Data, "key", "value")]);
    for copies_before in 0..3 {
        for _ in 0..copies_before {
            write();
            assert!(store.redo_record(1000).is_some());
        }
        // Maintenance applies this batch, without a sync or a copy.
        write();
        for _ in 0..2 {
            write();
            assert_eq!(store.redo_record(1000), None);
        }
        store.sync().unwrap();
    }
}

#[test]
fn closing_flushes_only_a_long_journal() {
    let dir = tempfile::tempdir().unwrap();
    for (bytes, is_flushed) in [(2 << 20, true), (100, false)] {
        let write = [put(Family::Data, "key", noise(0, bytes))];
        apply(&open(dir.path()), &write);
        let store = open(dir.path());
        assert_eq!(lock(&store.db.journal).is_empty(), is_flushed);
        assert_has(&store, &write);
    }
}

#[test]
fn damage_that_a_read_finds_in_the_newest_segment_costs_no_row() {
    let (dir, writes) = (tempfile::tempdir().unwrap(), atomic_write());
    let store = open(dir.path());
    commit(&store, &writes);
    edit(&segment_path(&dir, 1), |it| it[5000] ^= 1);
    assert!(store.get(Family::Log, b"entry").unwrap_err().condemns());
    assert!(store.take_suspicion());
    store.housekeep().unwrap();
    assert!(store.take_suspicion());
    drop(store);
    assert_has(&open(dir.path()), &writes[..10]);
}

#[test]
fn a_foreign_file_among_the_tables_is_named_and_is_not_damage() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    fs::write(db_of(dir.path()).join("keyspaces/2/tables/.nfs001"), "").unwrap();
    let error = open_with(dir.path(), None).err().unwrap();
    assert!(
        !error.condemns() && error.to_string().contains(".nfs001 is not"),
        "{error}"
    );
}

#[test]
fn closing_saves_the_rows_of_a_segment_that_another_program_has_deleted() {
    let (dir, writes) = (
        tempfile::tempdir().unwrap(),
        [put(Family::Data, "key", "value")],
    );
    let store = open(dir.path());
    commit(&store, &writes);
    fs::remove_file(segment_path(&dir, 1)).unwrap();
    drop(store);
    assert_has(&open(dir.path()), &writes);
}
