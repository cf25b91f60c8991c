use super::*;

fn flip(path: &Path, at: u64) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
}

#[test]
fn reopening_returns_the_highest_number_written() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sequence");
    assert!(matches!(
        SequenceFile::open(&path),
        Err(SequenceError::Missing)
    ));
    let mut file = SequenceFile::create(&path, 3).unwrap();
    for sequence in [4, 5, 90, u64::MAX] {
        file.write(sequence).unwrap();
        let read = SequenceFile::open(&path).unwrap();
        assert_eq!(read.current(), sequence);
    }
    assert!(matches!(
        file.write(90),
        Err(SequenceError::NotAbove { asked: 90, .. })
    ));
}

#[test]
fn a_torn_write_leaves_the_previous_number() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sequence");
    for byte in 0..RECORD_BYTES as u64 {
        let mut file = SequenceFile::create(&path, 0).unwrap();
        for sequence in 1..=3 {
            file.write(sequence).unwrap();
        }
        // 1 and 3 went to one slot, and 2 to the other. Damage the newest slot.
        let newest = (1 - file.next_slot) * SLOT_BYTES;
        flip(&path, newest as u64 + byte);
        let mut read = SequenceFile::open(&path).unwrap();
        assert_eq!(read.current(), 2, "byte {byte}");
        // The next write replaces the torn slot, not the intact slot.
        read.write(7).unwrap();
        let read = SequenceFile::open(&path).unwrap();
        assert_eq!(read.current(), 7);
    }
}

#[test]
fn two_damaged_slots_are_distinguished_from_a_missing_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sequence");
    drop(SequenceFile::create(&path, 9).unwrap());
    flip(&path, 10);
    flip(&path, 4096 + 10);
    assert!(matches!(
        SequenceFile::open(&path),
        Err(SequenceError::Damaged)
    ));
    fs::write(&path, "").unwrap();
    assert!(matches!(
        SequenceFile::open(&path),
        Err(SequenceError::Damaged)
    ));
}

#[test]
fn a_newer_sequence_format_is_reported_as_newer() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sequence");
    let mut record = encode(5);
    record[8] = FORMAT + 1;
    let sum = xxh3_64(&record[..17]);
    record[17..].copy_from_slice(&sum.to_le_bytes());
    fs::write(&path, record).unwrap();
    assert!(matches!(
        SequenceFile::open(&path),
        Err(SequenceError::NewerFormat { found: 2, known: 1 })
    ));
}

#[test]
fn a_failed_write_rejects_all_later_writes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sequence");
    let mut file = SequenceFile::create(&path, 1).unwrap();
    // A read-only descriptor simulates a failing disk.
    file.file = File::open(&path).unwrap();
    assert!(matches!(file.write(2), Err(SequenceError::Io { .. })));
    file.file = File::options().write(true).open(&path).unwrap();
    assert!(matches!(file.write(2), Err(SequenceError::Poisoned)));
    assert_eq!(SequenceFile::open(&path).unwrap().current(), 1);
}

fn created(sequence: u64) -> (tempfile::TempDir, PathBuf, SequenceFile) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("sequence");
    let file = SequenceFile::create(&path, sequence).unwrap();
    (dir, path, file)
}

fn contains(path: &Path, text: &[u8]) -> bool {
    let bytes = fs::read(path).unwrap();
    bytes.windows(text.len()).any(|it| it == text)
}

#[test]
fn only_the_newest_copy_is_redone_and_only_until_a_plain_slot_reaches_it() {
    let (_dir, path, mut file) = created(1);
    // The trailing zeros must not be mistaken for the unused part of the slot.
    let longest = vec![0; file.record_bytes_max().unwrap()];
    for (sequence, record) in [(2, &b"first"[..]), (3, &longest[..]), (4, &b"third"[..])] {
        file.write_copy(sequence - 1, sequence, record).unwrap();
        let read = SequenceFile::open(&path).unwrap();
        assert_eq!((read.plain, read.current()), (sequence - 1, sequence));
        assert_eq!(read.records_to_redo().unwrap(), [record]);
    }
    file.catch_up(4).unwrap();
    let read = SequenceFile::open(&path).unwrap();
    assert!(read.records_to_redo().unwrap().is_empty());
}

#[test]
fn destroying_every_byte_that_a_sync_changes_leaves_the_previous_sequence() {
    let (dir, path, mut file) = created(1);
    let torn_path = dir.path().join("torn");
    // Each step gives the durable store sequence, and the sequence of a copy.
    let steps = [
        (1, Some(2)),
        (2, Some(3)),
        (4, Some(5)),
        (4, None),
        (5, None),
        (5, None),
        (5, Some(6)),
        (7, None),
        (7, Some(8)),
    ];
    for (durable, copied) in steps {
        let (before, previous) = (fs::read(&path).unwrap(), file.current());
        match copied {
            Some(sequence) => assert_eq!(
                file.write_copy(durable, sequence, b"batch").unwrap(),
                sequence
            ),
            None => file.catch_up(durable).unwrap(),
        }
        let pairs = before.into_iter().zip(fs::read(&path).unwrap());
        let torn: Vec<u8> = pairs
            .map(|(old, new)| if old == new { old } else { 0xaa })
            .collect();
        fs::write(&torn_path, torn).unwrap();
        let read = SequenceFile::open(&torn_path).unwrap();
        assert_eq!(read.current(), previous, "{durable} {copied:?}");
    }
}

#[test]
fn a_torn_copy_is_ignored_and_wiped_at_startup() {
    // These bytes are in the checksum, the sequence, the length and the record.
    for byte in [0, 8, 16, 19, 20] {
        let (_dir, path, mut file) = created(1);
        file.write_copy(1, 2, b"a secret").unwrap();
        let slot = COPIES_AT + file.newest_copy() * copy::SLOT_BYTES;
        flip(&path, slot as u64 + byte);
        let mut read = SequenceFile::open(&path).unwrap();
        assert_eq!(read.current(), 1);
        assert!(read.records_to_redo().unwrap().is_empty());
        read.reset_copies().unwrap();
        assert!(!contains(&path, b"secret"));
    }
}

/// Writes a chain with a copy for each sequence, and then syncs all copies.
fn write_chain(file: &mut SequenceFile, sequences: [u64; 3]) {
    let [first, later @ ..] = sequences;
    let mut syncs = vec![file.begin_chain(first - 1, first, &[first as u8; 100])];
    syncs.extend(later.map(|it| file.extend_chain(it, &[it as u8; 100])));
    for (sync, sequence) in syncs.into_iter().zip(sequences) {
        assert_eq!(sync.unwrap().unwrap().run().unwrap(), sequence);
    }
}

#[test]
fn a_chain_ends_before_the_first_copy_that_a_power_cut_lost() {
    const COPY_BYTES: usize = 120;
    let (dir, path, mut file) = created(1);
    write_chain(&mut file, [2, 3, 4]);
    write_chain(&mut file, [5, 6, 7]);
    let before = fs::read(&path).unwrap();
    // This chain overwrites the first chain, whose copies have the same positions.
    write_chain(&mut file, [8, 9, 10]);
    let slot = COPIES_AT + file.newest_copy() * copy::SLOT_BYTES;
    for (lost, expected) in [(0, &[5, 6, 7][..]), (1, &[8][..]), (2, &[8, 9][..])] {
        let mut torn = fs::read(&path).unwrap();
        let bytes = slot + lost * COPY_BYTES..slot + (lost + 1) * COPY_BYTES;
        torn[bytes.clone()].copy_from_slice(&before[bytes]);
        // The power cut also loses the plain slot, which would confirm the second chain.
        torn[..COPIES_AT].copy_from_slice(&before[..COPIES_AT]);
        fs::write(dir.path().join("torn"), torn).unwrap();
        let read = SequenceFile::open(&dir.path().join("torn")).unwrap();
        let records = read.records_to_redo().unwrap();
        let redone: Vec<u64> = records.iter().map(|it| u64::from(it[0])).collect();
        assert_eq!(redone, expected);
        assert_eq!(Some(&read.current()), expected.last());
    }
}

#[test]
fn a_chain_is_not_extended_beyond_its_slot_or_after_its_confirmation() {
    let (_dir, path, mut file) = created(1);
    let longest = vec![1; file.record_bytes_max().unwrap()];
    file.write_copy(1, 2, b"a secret").unwrap();
    assert!(file.extend_chain(3, &longest).unwrap().is_none());
    assert!(file.extend_chain(3, b"another secret").unwrap().is_some());
    file.catch_up(3).unwrap();
    assert!(file.extend_chain(4, b"short").unwrap().is_none());
    file.catch_up(3).unwrap();
    assert!(!contains(&path, b"secret"));
}

#[test]
fn later_writes_of_either_kind_remove_a_copy() {
    let (_dir, path, mut file) = created(1);
    file.write_copy(1, 2, b"a long record with a secret")
        .unwrap();
    assert!(contains(&path, b"secret"));
    file.write_copy(2, 3, b"short").unwrap();
    file.write_copy(3, 4, b"short").unwrap();
    assert!(!contains(&path, b"secret"));
    file.write(5).unwrap();
    assert!(!file.is_settled(5));
    file.write(6).unwrap();
    assert!(file.is_settled(6) && !contains(&path, b"short"));
}

#[test]
fn a_file_of_an_earlier_version_grows_if_the_disk_has_space() {
    let (_dir, path, file) = created(7);
    file.file.set_len(COPIES_AT as u64).unwrap();
    let mut file = SequenceFile::open(&path).unwrap();
    assert_eq!((file.current(), file.record_bytes_max()), (7, None));

    let full = File::options().write(true).open("/dev/full").unwrap();
    let real = std::mem::replace(&mut file.file, full);
    file.reset_copies().unwrap();
    assert_eq!(file.record_bytes_max(), None);
    file.file = real;
    file.write(8).unwrap();

    file.reset_copies().unwrap();
    let read = SequenceFile::open(&path).unwrap();
    assert_eq!(read.current(), 8);
    assert!(file.record_bytes_max().is_some() && read.record_bytes_max().is_some());
}
