//! Tests of the startup check for a store that is too large to be verified completely at every startup.

use std::os::unix::fs::FileExt as _;

use super::*;
use crate::open::check::{SMALL_STORE_BYTES, mark_suspect};
use crate::provider::tests::in_file;

const VALUE_BYTES: usize = 1 << 20;

/// Fills the store's tables with rows that cannot be compressed.
fn fill(node: &mut Node) {
    write(node);
    let mut value = vec![0_u8; VALUE_BYTES];
    rand::fill(&mut value[..]);
    value[0] = FORMAT;
    let value = Bytes::from(value);
    for number in 0..=SMALL_STORE_BYTES / VALUE_BYTES as u64 {
        let row = Row::new(KeyspaceId(0), 1, &number.to_be_bytes(), b"", None).unwrap();
        let write = Write {
            family: Family::Data,
            key: row.as_bytes().clone(),
            value: Some(value.clone()),
        };
        node.store.apply(&[write]).unwrap();
    }
    node.store.sync().unwrap();
    node.store.maintain().unwrap();
    assert!(node.store.table_bytes() > SMALL_STORE_BYTES);
}

fn start(fixture: &Fixture, provider: Option<&Provider>) -> Result<Node, OpenError> {
    open_with(
        fixture.plan(),
        provider,
        Verification::Auto,
        &Healing::Never,
        &AtomicBool::new(false),
    )
}

/// Flips a bit in the middle of the table that holds the rows.
fn flip_bit(fixture: &Fixture) {
    let tables = files_under(&fixture.path("store/current/db/keyspaces"));
    let size = |path: &PathBuf| fs::metadata(path).unwrap().len();
    // Damage every large table, because the files of tables that compaction has replaced may still exist next to the live table.
    for table in tables.iter().filter(|it| size(it) > VALUE_BYTES as u64) {
        let file = File::options().read(true).write(true).open(table).unwrap();
        let (at, mut byte) = (size(table) / 2, [0]);
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 1], at).unwrap();
    }
}

#[test]
fn startup_verifies_all_rows_only_if_requested_or_if_damage_is_suspected_or_known() {
    let fixture = Fixture::new();
    fill(&mut fixture.open().unwrap());
    assert!(!start(&fixture, None).unwrap().is_verified);
    mark_suspect(fixture.dir.path()).unwrap();
    assert!(start(&fixture, None).unwrap().is_verified);
    File::create(fixture.path("store/failed")).unwrap();
    assert!(start(&fixture, None).unwrap().is_verified);

    flip_bit(&fixture);
    assert!(!start(&fixture, None).unwrap().is_verified);
    // `Fixture::open` requests a full verification, which finds the damage and creates the marker file `suspect`. That file makes the
    // second startup verify everything too, so it also fails.
    for text in [refusal(fixture.open()), refusal(start(&fixture, None))] {
        assert!(text.contains("hansa serve --rebuild"), "{text}");
    }

    // A rebuild finds the damage without the marker too.
    fs::remove_file(fixture.path("suspect")).unwrap();
    let plan = Plan {
        rebuild: true,
        ..fixture.plan()
    };
    let rebuilt = open_with(
        plan,
        None,
        Verification::Auto,
        &Healing::Never,
        &AtomicBool::new(false),
    )
    .unwrap();
    assert!(rebuilt.opened.lost && !fixture.path("suspect").exists());
}

#[test]
fn a_partial_startup_check_detects_a_truncated_store() {
    let fixture = Fixture::new();
    fill(&mut fixture.open().unwrap());
    let mut sequence = SequenceFile::open(&fixture.path("sequence")).unwrap();
    sequence.write(sequence.current() + 1).unwrap();
    assert!(refusal(start(&fixture, None)).contains("was acknowledged"));
}

#[test]
fn a_data_key_is_discarded_only_after_all_records_were_read() {
    let fixture = Fixture::new();
    let provider = in_file(&fixture.path("region.key"));
    let key_count = |node: &Node| node.keys.as_ref().unwrap().overview().keys.len();
    let mut node = start(&fixture, Some(&provider)).unwrap();
    fill(&mut node);
    let current = key_count(&node);
    node.keys.as_ref().unwrap().rotate(Rotation::All).unwrap();
    drop(node);

    let node = start(&fixture, Some(&provider)).unwrap();
    assert_eq!((node.is_verified, key_count(&node)), (false, 2 * current));
    node.keys.as_ref().unwrap().rewrite(&*node.store).unwrap();
    drop(node);

    let node = start(&fixture, Some(&provider)).unwrap();
    assert!(node.is_verified);
    drop(node);
    assert!(start(&fixture, None).is_err() && fixture.path("keys").exists());
}
