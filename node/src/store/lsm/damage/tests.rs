//! Tests of finding and replacing a table that is damaged in each of its sections.

use std::os::unix::fs::FileExt as _;
use std::process::Command;

use bytes::Bytes;
use hansa_consistency::port::Write;
use tempfile::TempDir;

use super::*;
use crate::store::directory::db_of;
use crate::store::{Engine, Options, Store, open};

const ROWS: u32 = 400;

fn key(row: u32) -> Bytes {
    Bytes::copy_from_slice(&row.to_be_bytes())
}

fn opened(dir: &Path) -> std::sync::Arc<dyn Store> {
    open(Engine::Fjall, dir, Options::default()).unwrap()
}

/// A closed store whose rows are in one table, and the path of that table.
fn store() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(dir.path());
    let write = |row| Write {
        family: Family::Data,
        key: key(row),
        value: Some(vec![row as u8; 200].into()),
    };
    store
        .apply(&(0..ROWS).map(write).collect::<Vec<_>>())
        .unwrap();
    store.sync().unwrap();
    // Compact the rows into a table. This call also deletes the journal, from which the engine would recover the damaged rows.
    store.erase_deleted().unwrap();
    drop(store);
    let manifest = Manifest::read(&db_of(dir.path()), Family::Data).unwrap();
    let mut paths = manifest.tables().map(|it| manifest.table_path(it.id));
    let first_key = |path: &Path| {
        TableReader::open(path)
            .unwrap()
            .next_record()
            .unwrap()
            .unwrap()
            .key
            .user_key
    };
    let path = paths.find(|it| first_key(it)[..] == key(0)).unwrap();
    (dir, path)
}

fn damaged_tables(db: &Path) -> Vec<DamagedTable> {
    find(db, &mut |_| ControlFlow::Continue(()))
        .unwrap()
        .unwrap()
}

#[test]
fn a_flipped_bit_is_found_in_every_section_and_loses_only_the_rows_of_its_block() {
    let (intact, path) = store();
    let archive = sfa::Reader::new(&path).unwrap();
    let sections = archive.toc().iter().filter(|it| it.len() > 0);
    let mut places: Vec<(&[u8], u64)> = sections
        .flat_map(|it| [(it.name(), it.pos()), (it.name(), it.pos() + it.len() / 2)])
        .collect();
    let len = fs::metadata(&path).unwrap().len();
    places.extend([(&b"contents"[..], len - 60), (b"trailer", len - 20)]);
    assert!(places.len() > 10, "{places:?}");
    for (section, at) in places {
        let (dir, name) = (tempfile::tempdir().unwrap(), section.escape_ascii());
        let copied = Command::new("cp")
            .arg("-R")
            .arg(intact.path().join("."))
            .arg(dir.path())
            .status();
        assert!(copied.unwrap().success());
        let path = dir.path().join(path.strip_prefix(intact.path()).unwrap());
        let (db, file) = (
            db_of(dir.path()),
            File::options().read(true).write(true).open(&path).unwrap(),
        );
        assert_eq!(damaged_tables(&db), []);
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 1], at).unwrap();
        let [table] = &damaged_tables(&db)[..] else {
            panic!("{name}: the damage was not found");
        };
        assert_eq!(table.lost.len(), usize::from(section == b"data"), "{name}");
        replace(&db, table, &dir.path().join("aside")).unwrap();
        assert_eq!(damaged_tables(&db), [], "{name}");
        let store = opened(dir.path());
        let missing: Vec<Bytes> = (0..ROWS)
            .map(key)
            .filter(|it| store.get(Family::Data, it).unwrap().is_none())
            .collect();
        assert_eq!(missing.is_empty(), table.lost.is_empty(), "{name}");
        assert!(missing.len() < ROWS as usize / 4, "{name}");
        let covers = |it: &LostRange, key| {
            it.from.as_ref().is_none_or(|it| it <= key) && it.to.as_ref().is_none_or(|it| it >= key)
        };
        assert!(
            missing.iter().all(|key| covers(&table.lost[0], key)),
            "{name}"
        );
    }
}
