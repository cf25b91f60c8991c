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
