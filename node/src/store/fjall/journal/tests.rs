use bytes::Bytes;
use fjall::{CompressionType, Database, KeyspaceCreateOptions};
use hansa_consistency::port::{Family, Write};
use tempfile::TempDir;

use xxhash_rust::xxh3::xxh3_64;

use super::check::{JournalTail, SECTOR, tail, used};
use super::*;
use crate::store::Engine;
use crate::store::{Options, open};

/// Makes the engine write a journal of batches with two values each. Also returns the offset of each batch.
fn journal(compression: CompressionType, values: &[&[u8]]) -> (TempDir, PathBuf, Vec<usize>) {
    let dir = tempfile::tempdir().unwrap();
    let db = Database::builder(dir.path()).journal_compression(compression);
    let db = db.open().unwrap();
    let tree = db.keyspace("data", KeyspaceCreateOptions::default).unwrap();
    let path = dir.path().join("0.jnl");
    let length = || used(&fs::read(&path).unwrap()).len();
    let mut begins = Vec::new();
    for (number, value) in values.iter().enumerate() {
        begins.push(length());
        let mut batch = db.batch();
        batch.insert(&tree, format!("a{number}"), *value);
        batch.insert(&tree, format!("b{number}"), *value);
        batch.remove(&tree, "c");
        batch.commit().unwrap();
    }
    drop((tree, db));
    // Remove the zeros with which the engine has preallocated the file.
    cut(&path, length() as u64).unwrap();
    (dir, path, begins)
}

fn noise(len: usize) -> Vec<u8> {
    let bytes = (1_u64..).flat_map(|number| xxh3_64(&number.to_le_bytes()).to_le_bytes());
    bytes.map(|byte| byte | 1).take(len).collect()
}

#[test]
fn journals_written_by_the_engine_parse_as_intact_with_and_without_compression() {
    let (long, text) = (noise(10_000), "ten thousand ".repeat(1000));
    let values: [&[u8]; 4] = [b"short", &long, text.as_bytes(), b""];
    for compression in [CompressionType::None, CompressionType::Lz4] {
        let (_dir, path, _) = journal(compression, &values);
        assert_eq!(tail(&fs::read(path).unwrap()), JournalTail::Whole);
    }
}

/// Zeroes each sector of the last batch in turn. After `drop_torn`, the engine must open the journal and keep the earlier batches.
#[test]
fn a_last_batch_that_lacks_a_sector_is_dropped() {
    let long = noise(3000);
    let (dir, path, begins) = journal(CompressionType::None, &[&long, &long, &long]);
    let whole = fs::read(&path).unwrap();
    let last = begins[2];
    for sector in last.div_ceil(SECTOR)..(last + 6000) / SECTOR {
        let mut torn = whole.clone();
        torn[sector * SECTOR..][..SECTOR].fill(0);
        assert_eq!(tail(&torn), JournalTail::Torn(last), "sector {sector}");
        fs::write(&path, &torn).unwrap();
        assert!(drop_torn(dir.path()).unwrap());
        let db = Database::builder(dir.path()).open().unwrap();
        let tree = db.keyspace("data", KeyspaceCreateOptions::default).unwrap();
        assert_eq!(tree.get("b1").unwrap().unwrap(), long);
        assert!(tree.get("a2").unwrap().is_none());
    }
}

#[test]
fn a_complete_batch_with_changed_bytes_is_damaged() {
    let long = noise(3000);
    let (dir, path, begins) = journal(CompressionType::None, &[&long, &long, &long]);
    let whole = fs::read(&path).unwrap();
    for (batch, begin) in begins.iter().enumerate() {
        let mut flipped = whole.clone();
        flipped[begin + 2000] ^= 1;
        assert_eq!(
            tail(&flipped),
            JournalTail::Damaged(*begin),
            "batch {batch}"
        );
        let mut lost = whole.clone();
        lost[(begin + 1000).next_multiple_of(SECTOR)..][..SECTOR].fill(0);
        let expected = match batch {
            2 => JournalTail::Torn(*begin),
            // Another batch follows, so this batch was acknowledged.
            _ => JournalTail::Damaged(*begin),
        };
        assert_eq!(tail(&lost), expected, "batch {batch}");
    }
    let mut flipped = whole;
    flipped[begins[1] + 2000] ^= 1;
    fs::write(&path, &flipped).unwrap();
    let text = drop_torn(dir.path()).unwrap_err().to_string();
    let place = format!("0.jnl is damaged at or shortly after byte {}", begins[1]);
    assert!(text.contains(&place), "{text}");
    assert_eq!(fs::read(&path).unwrap(), flipped, "nothing was changed");
}

/// Closing the store must empty a long journal without losing a record. Writes that are made afterwards must still override the existing
/// records when the next startup replays the journal.
#[test]
fn a_long_journal_is_emptied_when_the_store_closes() {
    let dir = tempfile::tempdir().unwrap();
    let store = || open(Engine::Fjall, dir.path(), Options::default()).unwrap();
    let journal = dir.path().join("current/db/0.jnl");
    let long = Bytes::from(noise(1 << 20));
    let write = |key: &'static str, value: Option<&Bytes>| Write {
        family: Family::Data,
        key: key.into(),
        value: value.cloned(),
    };
    let first = store();
    first
        .apply(&[write("kept", Some(&long)), write("deleted", Some(&long))])
        .unwrap();
    for _ in 0..4 {
        first.apply(&[write("changed", Some(&long))]).unwrap();
    }
    first.apply(&[write("deleted", None)]).unwrap();
    drop(first);
    assert_eq!(fs::metadata(&journal).unwrap().len(), 0);

    let second = store();
    let new = Bytes::from_static(b"new");
    second
        .apply(&[write("changed", Some(&new)), write("made", Some(&new))])
        .unwrap();
    drop(second);
    assert_ne!(
        fs::metadata(&journal).unwrap().len(),
        0,
        "a short one stays"
    );

    let third = store();
    let get = |key: &str| third.get(Family::Data, key.as_bytes()).unwrap();
    assert_eq!(get("kept"), Some(long));
    assert_eq!(get("deleted"), None);
    assert_eq!(
        [get("changed"), get("made")],
        [Some(new.clone()), Some(new)]
    );
}

/// The engine checks a journal by compressing its values again, and version 0.1.0 wrote compressed journals. A compressor with
/// different output would make intact journals look damaged.
#[test]
fn the_compressor_output_matches_journals_of_the_first_release() {
    let rows: String = (0..2000)
        .map(|n| format!("{{\"id\":{n},\"town\":\"Lyon\"}}"))
        .collect();
    let mixed = [noise(5000), vec![0; 70_000], noise(9000)].concat();
    let values = [vec![0; 4096], noise(10_000), rows.into_bytes(), mixed];
    let sums = values.map(|value| xxh3_64(&lz4_flex::compress(&value)));
    let held = [
        0xf515_e5a9_e2e2_242b,
        0x681c_5925_3b0c_728b,
        0x14bd_4d98_cea9_94f1,
        0xb146_178d_c8c2_2b34,
    ];
    assert_eq!(sums, held);
}
