use xxhash_rust::xxh3::xxh3_64;

use super::*;

const BACKUP: u64 = 0x0123_4567_89ab_cdef;

fn page(bytes: &'static [u8], rows: u32, staleness_ms: Option<u64>) -> ShardPage {
    ShardPage {
        page: bytes.into(),
        check: xxh3_64(bytes),
        rows,
        staleness_ms,
        last: false,
        undecided: None,
    }
}

/// Writes a shard file with two pages, and returns its description.
fn written(dir: &Path) -> Note {
    let mut writer = Writer::create(dir, "carts-0003.rows".to_owned(), BACKUP).unwrap();
    writer.add(&page(b"the first page", 2, Some(7))).unwrap();
    writer.add(&page(b"the second", 1, None)).unwrap();
    assert!(
        !dir.join("carts-0003.rows").exists(),
        "it has its name too early"
    );
    writer.finish().unwrap()
}

fn read(dir: &Path) -> Result<Note, String> {
    Reader::open(dir, "carts-0003.rows", BACKUP)?.note()
}

#[test]
fn shard_file_round_trips_page_by_page() {
    let dir = tempfile::tempdir().unwrap();
    let note = written(dir.path());
    assert_eq!((note.rows, note.staleness_ms), (3, Some(7)));
    assert_eq!(read(dir.path()), Ok(note));
    let mut reader = Reader::open(dir.path(), "carts-0003.rows", BACKUP).unwrap();
    let first = reader.next().unwrap().unwrap();
    assert_eq!((&first.page[..], first.rows), (&b"the first page"[..], 2));
    assert_eq!(first.check, xxh3_64(b"the first page"));
    assert_eq!(reader.next().unwrap().unwrap().page, b"the second");
    assert_eq!(reader.next(), Ok(None));
}

#[test]
fn reader_detects_every_corrupt_byte_and_every_truncation() {
    let dir = tempfile::tempdir().unwrap();
    written(dir.path());
    let path = dir.path().join("carts-0003.rows");
    let whole = fs::read(&path).unwrap();
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        fs::write(&path, damaged).unwrap();
        assert!(read(dir.path()).is_err(), "byte {at}");
        fs::write(&path, &whole[..at]).unwrap();
        assert!(read(dir.path()).is_err(), "cut at {at}");
    }
    fs::write(&path, [&whole[..], b"more"].concat()).unwrap();
    assert_eq!(
        read(dir.path()),
        Err("the file trailer is damaged".to_owned())
    );
    let second = whole.windows(10).position(|it| it == b"the second");
    let mut damaged = whole.clone();
    damaged[second.unwrap()] ^= 1;
    fs::write(&path, damaged).unwrap();
    assert_eq!(read(dir.path()), Err("page 2 is damaged".to_owned()));
    fs::remove_file(&path).unwrap();
    assert_eq!(read(dir.path()), Err("the file is missing".to_owned()));
}

#[test]
fn reader_rejects_a_shard_of_another_backup() {
    let dir = tempfile::tempdir().unwrap();
    written(dir.path());
    let other = Reader::open(dir.path(), "carts-0003.rows", BACKUP + 1);
    assert_eq!(other.err().unwrap(), "the file belongs to another backup");
}

#[test]
fn damaged_plan_or_manifest_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let mut carts = Keyspace::default();
    (carts.name, carts.value_type, carts.shards) = ("carts".to_owned(), "set".to_owned(), 2);
    let nodes = [("only".to_owned(), 7)].into();
    let mut plan = Plan::new("home".to_owned(), nodes, vec![carts]);
    plan.id = u64::MAX;
    let files = plan.shards().iter().map(Shard::file).collect::<Vec<_>>();
    assert_eq!(files, ["carts-0000.rows", "carts-0001.rows"]);
    let manifest = Manifest::new(plan, vec![written(dir.path())]);
    let read = || read_text::<Manifest>(dir.path(), MANIFEST);
    assert_eq!(read(), Ok(None));
    write_text(dir.path(), MANIFEST, manifest.plan.format(), &manifest).unwrap();
    assert_eq!(read(), Ok(Some(manifest)));
    let path = dir.path().join(MANIFEST);
    let whole = fs::read(&path).unwrap();
    for at in 0..whole.len() - 1 {
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        fs::write(&path, damaged).unwrap();
        assert!(read().is_err(), "byte {at}");
        fs::write(&path, &whole[..at]).unwrap();
        assert!(read().is_err(), "cut at {at}");
    }
    let newer = String::from_utf8(whole)
        .unwrap()
        .replace("format 1", "format 3");
    fs::write(&path, newer).unwrap();
    assert!(read().unwrap_err().contains("use a newer version"));
}
