//! Tests of the disk that keeps only synced data: its durability rules and its faults. `end_to_end/node_on_disk/` tests a real
//! node on it.
//!
//! If this machine does not permit FUSE file systems, the tests print `not run:` and the reason.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::disk_support::{Bench, bench_with};
use crate::say::say;
use hansa_jepsen_check::nemesis::{Data, Disk as Fault, Refused};
use hansa_jepsen_cluster::disk::{Entries, Settings};

/// Mounts a disk with the default settings, or prints the reason and returns `None`.
fn bench() -> Option<Bench> {
    bench_with(Settings::default())
}

fn sync_dir(path: &Path) {
    File::open(path).unwrap().sync_all().unwrap();
}

/// A file whose bytes and name are durable.
fn write_synced(path: &Path, bytes: &[u8]) -> File {
    let mut file = File::options()
        .create(true)
        .truncate(true)
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    file.write_all(bytes).unwrap();
    file.sync_all().unwrap();
    file
}

fn cut(bench: &Bench) -> String {
    bench.disk.act_data(Data::DropUnsynced).unwrap()
}

fn names(path: &Path) -> Vec<String> {
    let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string().unwrap();
    let mut names: Vec<String> = fs::read_dir(path).unwrap().map(name).collect();
    names.sort();
    names
}

#[test]
fn power_cut_keeps_only_synced_data() {
    let Some(bench) = bench() else { return };
    let file = write_synced(&bench.at("kept"), b"synced ");
    file.write_at(b"S", 0).unwrap();
    file.write_at(b"and not synced", 7).unwrap();
    fs::write(bench.at("never"), "synced").unwrap();
    assert_eq!(
        fs::read(bench.at("kept")).unwrap(),
        b"Synced and not synced"
    );
    drop(file);
    rustix::fs::syncfs(File::open(bench.path()).unwrap()).unwrap();
    let before = bench.disk.counters();
    assert_eq!((before.writes, before.bytes, before.syncs), (4, 28, 1));
    cut(&bench);
    assert_eq!(names(bench.path()), ["kept"]);
    assert_eq!(fs::read(bench.at("kept")).unwrap(), b"synced ");
    assert_eq!(bench.disk.counters().lost, 21 + 6);

    // The size also needs a sync, so an unsynced truncation is undone.
    let file = write_synced(&bench.at("kept"), &[7; 10_000]);
    file.set_len(5).unwrap();
    file.write_at(b"x", 9000).unwrap();
    cut(&bench);
    assert_eq!(fs::read(bench.at("kept")).unwrap(), [7; 10_000]);
    drop(file);
    let file = File::options().write(true).open(bench.at("kept")).unwrap();
    file.set_len(5).unwrap();
    file.sync_data().unwrap();
    cut(&bench);
    assert_eq!(fs::read(bench.at("kept")).unwrap(), [7; 5]);
}

#[test]
fn a_synchronous_write_is_durable_and_a_direct_write_is_not() {
    let Some(bench) = bench() else { return };
    for (name, flag) in [
        ("dsync", rustix::fs::OFlags::DSYNC),
        ("sync", rustix::fs::OFlags::SYNC),
    ] {
        let mut options = OpenOptions::new();
        options
            .create(true)
            .write(true)
            .custom_flags(flag.bits() as i32);
        let mut file = options.open(bench.at(name)).unwrap();
        file.write_all(b"at once").unwrap();
        drop(file);
        cut(&bench);
        assert_eq!(fs::read(bench.at(name)).unwrap(), b"at once", "{name}");
    }
    write_synced(&bench.at("direct"), &[1; 4096]);
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .custom_flags(rustix::fs::OFlags::DIRECT.bits() as i32);
    let file = options.open(bench.at("direct")).unwrap();
    file.write_at(&[2; 4096], 0).unwrap();
    assert_eq!(fs::read(bench.at("direct")).unwrap(), [2; 4096]);
    cut(&bench);
    assert_eq!(fs::read(bench.at("direct")).unwrap(), [1; 4096]);
}

#[test]
fn a_rename_needs_a_sync_and_is_atomic() {
    let Some(bench) = bench() else { return };
    write_synced(&bench.at("settings"), b"old");
    write_synced(&bench.at("settings.new"), b"new");
    fs::rename(bench.at("settings.new"), bench.at("settings")).unwrap();
    assert_eq!(fs::read(bench.at("settings")).unwrap(), b"new");
    cut(&bench);
    assert_eq!(fs::read(bench.at("settings")).unwrap(), b"old");
    assert_eq!(fs::read(bench.at("settings.new")).unwrap(), b"new");

    fs::rename(bench.at("settings.new"), bench.at("settings")).unwrap();
    sync_dir(bench.path());
    cut(&bench);
    assert_eq!(names(bench.path()), ["settings"]);
    assert_eq!(fs::read(bench.at("settings")).unwrap(), b"new");

    // For a rename between directories, a sync of either is enough. The file always ends up in exactly one of them.
    for side in ["from", "to"] {
        fs::create_dir_all(bench.at("from")).unwrap();
        fs::create_dir_all(bench.at("to")).unwrap();
        write_synced(&bench.at("from/file"), b"moved");
        fs::rename(bench.at("from/file"), bench.at("to/file")).unwrap();
        sync_dir(&bench.at(side));
        cut(&bench);
        assert_eq!(fs::read(bench.at("to/file")).unwrap(), b"moved", "{side}");
        assert_eq!(names(&bench.at("from")), [""; 0], "{side}");
        fs::remove_dir_all(bench.at("to")).unwrap();
    }
}

#[test]
fn a_removal_needs_a_sync_and_an_open_file_outlives_it() {
    let Some(bench) = bench() else { return };
    let file = write_synced(&bench.at("file"), b"bytes");
    fs::remove_file(bench.at("file")).unwrap();
    let mut bytes = [0; 5];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"bytes");
    cut(&bench);
    assert_eq!(fs::read(bench.at("file")).unwrap(), b"bytes");
    let stale = file.sync_all().unwrap_err();
    assert_eq!(stale.kind(), ErrorKind::StaleNetworkFileHandle, "{stale}");
    fs::remove_file(bench.at("file")).unwrap();
    sync_dir(bench.path());
    cut(&bench);
    assert_eq!(names(bench.path()), [""; 0]);

    fs::create_dir_all(bench.at("a/b")).unwrap();
    let file = write_synced(&bench.at("a/b/file"), b"deep");
    drop(file);
    fs::remove_dir_all(bench.at("a")).unwrap();
    cut(&bench);
    assert_eq!(fs::read(bench.at("a/b/file")).unwrap(), b"deep");
    assert!(fs::remove_dir(bench.at("a")).is_err(), "it is not empty");
    fs::remove_dir_all(bench.at("a")).unwrap();
    sync_dir(bench.path());
    cut(&bench);
    assert_eq!(names(bench.path()), [""; 0]);
}

#[test]
fn the_strict_disk_keeps_a_name_only_after_a_directory_sync() {
    let settings = Settings {
        entries: Entries::WithDirectory,
        lying: false,
    };
    let Some(bench) = bench_with(settings) else {
        return;
    };
    write_synced(&bench.at("file"), b"bytes");
    cut(&bench);
    assert_eq!(names(bench.path()), [""; 0]);
    fs::create_dir(bench.at("dir")).unwrap();
    write_synced(&bench.at("dir/file"), b"bytes");
    sync_dir(&bench.at("dir"));
    cut(&bench);
    assert_eq!(names(bench.path()), [""; 0], "the directory has no name");
    fs::create_dir(bench.at("dir")).unwrap();
    write_synced(&bench.at("dir/file"), b"bytes");
    sync_dir(&bench.at("dir"));
    sync_dir(bench.path());
    cut(&bench);
    assert_eq!(fs::read(bench.at("dir/file")).unwrap(), b"bytes");
}

#[test]
fn a_torn_write_keeps_whole_sectors_of_unsynced_data() {
    const SECTOR: usize = 512;
    let Some(bench) = bench() else { return };
    let (mut nothing, mut prefixes, mut gaps, mut out_of_order) = (0, 0, 0, 0);
    for round in 0..60 {
        let path = bench.at(&format!("file-{round}"));
        let file = write_synced(&path, &[1; 2 * SECTOR]);
        file.write_at(&[2; SECTOR], 0).unwrap();
        file.write_at(&[3; 10 * SECTOR], 2 * SECTOR as u64).unwrap();
        drop(file);
        let done = bench.disk.act_data(Data::Tear).unwrap();
        let bytes = fs::read(&path).unwrap();
        assert_eq!(bytes.len() % SECTOR, 0);
        let sectors: Vec<u8> = bytes.chunks(SECTOR).map(|sector| sector[0]).collect();
        for (sector, byte) in bytes.chunks(SECTOR).zip(&sectors) {
            assert!(sector.iter().all(|it| it == byte), "{done}");
        }
        assert_eq!(sectors[1], 1, "{done}");
        let there = sectors.iter().filter(|it| **it == 3).count();
        assert!(there <= 10, "{done}");
        out_of_order += usize::from(there > 0 && sectors[0] == 1);
        match (there, sectors[2..].contains(&0)) {
            (0, _) => nothing += 1,
            (_, true) => gaps += 1,
            (_, false) => prefixes += 1,
        }
        fs::remove_file(&path).unwrap();
        sync_dir(bench.path());
    }
    assert!(
        nothing > 5 && prefixes > 5 && gaps > 5 && out_of_order > 5,
        "{nothing} with nothing, {prefixes} prefixes, {gaps} with gaps, {out_of_order} out of order"
    );
    let none = bench.disk.act_data(Data::Tear).unwrap();
    assert!(none.contains("no unsynced write"), "{none}");
}

#[test]
fn each_file_is_torn_independently() {
    let Some(bench) = bench() else { return };
    let mut seen = std::collections::BTreeSet::new();
    for round in 0..60 {
        let paths = ["one", "two"].map(|name| bench.at(&format!("{name}-{round}")));
        for path in &paths {
            let file = write_synced(path, b"");
            file.write_at(b"first", 0).unwrap();
            file.write_at(b"second", 5).unwrap();
        }
        bench.disk.act_data(Data::Tear).unwrap();
        seen.insert(paths.map(|path| fs::read(path).unwrap()));
    }
    // Each file keeps no write, the first write or both. A write within one sector is atomic.
    assert!(seen.len() > 6, "{seen:?}");
    let short = |bytes: &Vec<u8>| [&b""[..], b"first", b"firstsecond"].contains(&&bytes[..]);
    assert!(seen.iter().flatten().all(short), "{seen:?}");
}

#[test]
fn a_lost_tail_drops_only_recent_syncs_in_subdirectories() {
    let Some(bench) = bench() else { return };
    fs::create_dir(bench.at("store")).unwrap();
    let paths = [bench.at("sequence"), bench.at("store/log")];
    let files = paths.clone().map(|path| write_synced(&path, b"old"));
    sync_dir(&bench.at("store"));
    sync_dir(bench.path());
    std::thread::sleep(Duration::from_millis(600));
    for file in &files {
        file.write_at(b"new", 0).unwrap();
        file.sync_data().unwrap();
    }
    drop(files);
    bench.disk.power_off();
    // The tail is measured back from the time of the power cut.
    std::thread::sleep(Duration::from_millis(600));
    let done = bench.disk.act_data(Data::LoseTail(500)).unwrap();
    let left = paths.map(|path| fs::read(path).unwrap());
    assert_eq!(left, [b"new", b"old"], "{done}");
}

#[test]
fn later_syncs_do_not_restore_data_that_a_failed_sync_dropped() {
    let Some(bench) = bench() else { return };
    let file = write_synced(&bench.at("file"), &[1; 8192]);
    file.write_at(&[2; 100], 0).unwrap();
    file.write_at(&[2; 100], 8192).unwrap();
    bench.disk.act_disk(Fault::FailSyncs);
    let error = file.sync_data().unwrap_err();
    assert_eq!(
        error.raw_os_error(),
        Some(rustix::io::Errno::IO.raw_os_error())
    );
    assert!(File::open(bench.path()).unwrap().sync_all().is_err());
    bench.disk.act_disk(Fault::Healthy);
    file.write_at(&[3; 100], 4096).unwrap();
    file.sync_all().unwrap();
    let mut seen = [0; 8292];
    file.read_exact_at(&mut seen, 0).unwrap();
    assert_eq!(
        (seen[0], seen[4096], seen[8192]),
        (2, 3, 2),
        "the cache still has it"
    );
    cut(&bench);
    let bytes = fs::read(bench.at("file")).unwrap();
    assert_eq!((bytes[0], bytes[4096], bytes[4196]), (1, 3, 1));
    assert_eq!(
        bytes[8192..],
        [0; 100],
        "a size is synced, the page in it never"
    );
}

#[test]
fn a_failed_sync_is_reported_once_to_each_open_file() {
    let Some(bench) = bench() else { return };
    let file = write_synced(&bench.at("file"), b"old");
    let other = File::open(bench.at("file")).unwrap();
    bench.disk.act_disk(Fault::FailSync);
    file.sync_data().unwrap();
    file.write_at(b"new", 0).unwrap();
    assert!(file.sync_data().is_err(), "the first with something to do");
    let late = File::open(bench.at("file")).unwrap();
    assert!(other.sync_data().is_err());
    for file in [&file, &other, &late] {
        file.sync_data().unwrap();
    }
    file.write_at(b"NEW", 3).unwrap();
    assert!(bench.disk.fail_write_back_of("ile"));
    file.sync_data().unwrap();
    assert!(other.sync_data().is_err() && late.sync_data().is_err());
    assert!(!bench.disk.fail_write_back_of("file"), "it is all clean");
    cut(&bench);
    assert_eq!(fs::read(bench.at("file")).unwrap(), b"old\0\0\0");
}

#[test]
fn a_full_disk_rejects_writes_until_space_is_freed() {
    let Some(bench) = bench() else { return };
    let file = write_synced(&bench.at("file"), &[1; 8192]);
    fs::write(bench.at("ballast"), [0; 8192]).unwrap();
    bench.disk.act_disk(Fault::Full);
    let full = |error: io::Error| assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    full(file.write_at(&[2; 10], 8192).unwrap_err());
    full(file.set_len(20_000).unwrap_err());
    full(File::create(bench.at("another")).unwrap_err());
    full(fs::create_dir(bench.at("directory")).unwrap_err());
    file.write_at(&[2; 10], 0).unwrap();
    file.sync_all().unwrap();
    assert_eq!(rustix::fs::statvfs(bench.path()).unwrap().f_bavail, 0);
    fs::remove_file(bench.at("ballast")).unwrap();
    file.write_at(&[2; 10], 8192).unwrap();
    full(
        file.write_at(&[2; 10], 12_288)
            .map(|_| ())
            .and_then(|()| file.write_at(&[2; 10], 16_384))
            .unwrap_err(),
    );
    bench.disk.act_disk(Fault::Healthy);
    file.write_at(&[2; 10], 16_384).unwrap();
    fs::write(bench.at("another"), "fits").unwrap();
}

#[test]
fn a_slow_sync_does_not_block_other_operations() {
    const SLOW: Duration = Duration::from_millis(1500);
    let Some(bench) = bench() else { return };
    let file = File::create(bench.at("slow")).unwrap();
    file.write_at(b"slow", 0).unwrap();
    bench.disk.act_disk(Fault::Slow(SLOW.as_millis() as u64));
    let (sender, receiver) = mpsc::channel();
    let syncing = std::thread::spawn(move || {
        let begin = Instant::now();
        sender.send(()).unwrap();
        file.sync_all().unwrap();
        begin.elapsed()
    });
    receiver.recv().unwrap();
    let begin = Instant::now();
    let mut others = 0;
    while !syncing.is_finished() {
        fs::write(bench.at("other"), format!("{others}")).unwrap();
        assert_eq!(
            fs::read(bench.at("other")).unwrap(),
            format!("{others}").as_bytes()
        );
        others += 1;
    }
    let took = syncing.join().unwrap();
    assert!(took >= SLOW && begin.elapsed() < 10 * SLOW, "{took:?}");
    assert!(others > 20, "{others} writes and reads meanwhile");

    // If the power cut comes before the sync finishes, the data is lost.
    let file = write_at_once(&bench, "cut");
    file.write_at(b"late", 0).unwrap();
    bench.disk.act_disk(Fault::Slow(SLOW.as_millis() as u64));
    let syncing = std::thread::spawn(move || file.sync_all());
    std::thread::sleep(SLOW / 5);
    cut(&bench);
    assert!(syncing.join().unwrap().is_err());
    assert_eq!(fs::read(bench.at("cut")).unwrap(), b"once");
}

fn write_at_once(bench: &Bench, name: &str) -> File {
    bench.disk.act_disk(Fault::Healthy);
    write_synced(&bench.at(name), b"once")
}

#[test]
fn a_flipped_bit_and_a_misdirected_block_are_visible_and_reported() {
    let Some(bench) = bench() else { return };
    let refused = bench.disk.act_data(Data::FlipBit).unwrap_err();
    assert!(matches!(refused, Refused::NotHere(_)), "{refused}");
    File::create(bench.at("empty")).unwrap().sync_all().unwrap();
    let original: Vec<u8> = (0..20_000).map(|at| (at / 4096 + 1) as u8).collect();
    write_synced(&bench.at("file"), &original);
    assert_eq!(fs::read(bench.at("file")).unwrap(), original, "and cached");
    for _ in 0..10 {
        let done = bench.disk.act_data(Data::FlipBit).unwrap();
        let now = fs::read(bench.at("file")).unwrap();
        let differing: Vec<usize> = (0..now.len())
            .filter(|at| now[*at] != original[*at])
            .collect();
        assert_eq!(differing.len(), 1, "{done}");
        assert_eq!((now[differing[0]] ^ original[differing[0]]).count_ones(), 1);
        assert!(
            done.contains(&format!("byte {} of file", differing[0])),
            "{done}"
        );
        write_synced(&bench.at("file"), &original);
    }
    for _ in 0..10 {
        let done = bench.disk.act_data(Data::Misdirect).unwrap();
        let now = fs::read(bench.at("file")).unwrap();
        assert_eq!(now.len(), original.len());
        let blocks = original.chunks(4096).zip(now.chunks(4096));
        let changed: Vec<_> = blocks.filter(|(old, new)| old != new).collect();
        assert_eq!(changed.len(), 1, "{done}");
        assert!(done.contains(" of file over byte "), "{done}");
        write_synced(&bench.at("file"), &original);
    }
}

#[test]
fn a_copy_is_saved_and_restored_and_a_wipe_leaves_nothing() {
    let Some(bench) = bench() else { return };
    let refused = bench.disk.act_data(Data::Restore).unwrap_err();
    assert!(matches!(refused, Refused::NotHere(_)), "{refused}");
    fs::create_dir_all(bench.at("a/b")).unwrap();
    fs::write(bench.at("a/b/file"), vec![5; 100_000]).unwrap();
    fs::write(bench.at("top"), "old").unwrap();
    bench.disk.act_data(Data::Keep).unwrap();
    fs::write(bench.at("top"), "newer").unwrap();
    fs::remove_dir_all(bench.at("a")).unwrap();
    fs::write(bench.at("late"), "x").unwrap();
    bench.disk.act_data(Data::Wipe).unwrap();
    assert_eq!(names(bench.path()), [""; 0]);
    for _ in 0..2 {
        bench.disk.act_data(Data::Restore).unwrap();
        cut(&bench);
        assert_eq!(names(bench.path()), ["a", "top"]);
        assert_eq!(fs::read(bench.at("top")).unwrap(), b"old");
        assert_eq!(fs::read(bench.at("a/b/file")).unwrap(), vec![5; 100_000]);
        write_synced(&bench.at("after"), b"it goes on");
        cut(&bench);
        assert_eq!(fs::read(bench.at("after")).unwrap(), b"it goes on");
    }
}

#[test]
fn disk_supports_memory_mapping_by_running_a_program() {
    let Some(bench) = bench() else { return };
    fs::copy("/bin/sh", bench.at("sh")).unwrap();
    fs::set_permissions(bench.at("sh"), fs::Permissions::from_mode(0o755)).unwrap();
    let status = Command::new(bench.at("sh")).args(["-c", "exit 7"]).status();
    assert_eq!(status.unwrap().code(), Some(7));
}

#[test]
fn a_busy_disk_can_be_unmounted() {
    let Some(bench) = bench() else { return };
    let file = write_synced(&bench.at("file"), b"bytes");
    let at = bench.path().to_owned();
    let Bench { disk, home } = bench;
    drop(disk);
    let mounts = fs::read_to_string("/proc/mounts").unwrap();
    assert!(!mounts.contains(at.to_str().unwrap()), "{mounts}");
    assert_eq!(names(&at), [""; 0]);
    let mut bytes = [0; 5];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(&bytes, b"bytes", "served until it is closed");
    drop((file, home));
}

#[test]
fn sync_cost_is_measured() {
    const SYNCS: u32 = 300;
    let Some(bench) = bench() else { return };
    let measure = |dir: &Path| {
        let file = File::create(dir.join("log")).unwrap();
        let begin = Instant::now();
        for n in 0..SYNCS {
            file.write_at(&[1; 200], u64::from(n) * 200).unwrap();
            file.sync_data().unwrap();
        }
        begin.elapsed() / SYNCS
    };
    let (below, here) = (measure(bench.home.path()), measure(bench.path()));
    let ratio = here.as_secs_f64() / below.as_secs_f64();
    say(&format!(
        "disk: 200 bytes written and synced in {here:?}, on the file system below in {below:?}: ratio {ratio:.2}"
    ));
    assert_eq!(bench.disk.counters().syncs, u64::from(SYNCS));
}
