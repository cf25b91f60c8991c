//! Conformance cases for processes that are killed, and for disks that lose their power or fail.
//!
//! The workload is a series of numbered *groups*, each of which is one batch of writes (`groups.rs`).

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use hansa_consistency::port::Family;
use hansa_node::store::{Engine, StoreError};
use rand::RngExt;

use super::disk::Ext4;
use super::{OPTIONS, groups, open, put, say};

const ACCIDENTS: u32 = 20;

/// The environment variable that passes the engine, the first group and the directory to the writer process.
const TASK: &str = "HANSA_STORE_WRITER";

/// Writes groups one after the other, and acknowledges each on the error stream once it is synced.
pub(crate) fn writer_process() {
    let Ok(task) = std::env::var(TASK) else {
        return;
    };
    let mut parts = task.splitn(3, ' ');
    let engine: Engine = parts.next().unwrap().parse().unwrap();
    let first: u64 = parts.next().unwrap().parse().unwrap();
    let dir = Path::new(parts.next().unwrap());
    let store = open(engine, dir, OPTIONS).unwrap();
    for n in first.. {
        store.apply(&groups::group(n)).unwrap();
        store.sync().unwrap();
        say(&format!("acknowledged {n}"));
    }
}

/// A running writer. Killed when dropped.
struct Writer {
    process: Child,
    /// The lines of the writer's error stream.
    lines: Receiver<String>,
    acknowledged: Option<u64>,
}

impl Writer {
    fn start(engine: Engine, dir: &Path, first: u64) -> Writer {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "store_conformance::writer_process",
                "--nocapture",
            ])
            .env(TASK, format!("{engine} {first} {}", dir.display()))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let errors = BufReader::new(process.stderr.take().unwrap());
        let (sender, lines) = mpsc::channel();
        // The thread ends when the process exits or the `Writer` is dropped.
        std::thread::spawn(move || {
            for line in errors.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Writer {
            process,
            lines,
            acknowledged: first.checked_sub(1),
        }
    }

    /// Processes a line, and returns whether it was an acknowledgement.
    fn take(&mut self, line: &str) -> bool {
        let number = line.strip_prefix("acknowledged ");
        if let Some(n) = number {
            self.acknowledged = Some(n.parse().unwrap());
        }
        number.is_some()
    }

    /// Waits for some acknowledgements and a random delay, so that the fault can hit at any point.
    fn run_for_a_while(&mut self) {
        let mut rng = rand::rng();
        let mut wanted = rng.random_range(2..30);
        while wanted > 0 {
            let line = self.lines.recv().expect("the writer goes on");
            match self.take(&line) {
                true => wanted -= 1,
                false => say(&format!("writer: {line}")),
            }
        }
        // This sleep only randomizes the moment of the fault.
        std::thread::sleep(Duration::from_micros(rng.random_range(0..20_000)));
    }

    /// The last group that the writer has acknowledged so far.
    fn acknowledged(&mut self) -> Option<u64> {
        while let Ok(line) = self.lines.try_recv() {
            self.take(&line);
        }
        self.acknowledged
    }

    /// Kills the writer with SIGKILL, and returns the last group that it acknowledged.
    fn kill(mut self) -> Option<u64> {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        while let Ok(line) = self.lines.recv() {
            self.take(&line);
        }
        self.acknowledged
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Injects faults into one store, and checks the store after each fault. `accident` ends the writer, and returns
/// the last group that it acknowledged.
fn accidents(engine: Engine, what: &str, dir: &Path, accident: impl Fn(Writer) -> Option<u64>) {
    let mut last = None;
    for round in 1..=ACCIDENTS {
        let mut writer = Writer::start(engine, dir, last.map_or(0, |last: u64| last + 1));
        writer.run_for_a_while();
        let acknowledged = accident(writer);
        let at = |error: &dyn std::fmt::Display| {
            format!("{engine}, {what} {round} after {acknowledged:?}: {error}")
        };
        let store = open(engine, dir, OPTIONS)
            .map_err(|error| at(&error))
            .unwrap();
        let found = groups::check(&*store, acknowledged);
        last = found.map_err(|error| at(&error)).unwrap();
    }
    let groups = last.map_or(0, |last| last + 1);
    say(&format!(
        "store {engine}: {ACCIDENTS} {what}s, {groups} groups, none lost, none torn"
    ));
}

pub(crate) fn kills(engine: Engine) {
    let dir = tempfile::tempdir().unwrap();
    accidents(engine, "kill", dir.path(), Writer::kill);
}

/// Cuts the power repeatedly, and checks that no acknowledged group is lost. Only acknowledgements from before the cut count. A sync that
/// is in progress when `ext4` shuts down can report success without having written anything: `fdatasync` on an ordinary file did so in 18
/// of 60 cuts. After a real power cut, that sync would never return.
pub(crate) fn power_cuts(engine: Engine) {
    let disk = Ext4::new(1024);
    let dir = disk.path().join("store");
    accidents(engine, "power cut", &dir, |mut writer| {
        let acknowledged = writer.acknowledged();
        disk.cut();
        writer.kill();
        disk.restore();
        acknowledged
    });
}

/// The disk fails under an open store. The sync fails, all further writes are rejected, and the synced data is
/// intact when the store is reopened.
pub(crate) fn failed_sync(engine: Engine) {
    let disk = Ext4::new(256);
    let dir = disk.path().join("store");
    let store = open(engine, &dir, OPTIONS).unwrap();
    store.apply(&groups::group(0)).unwrap();
    store.sync().unwrap();
    let file = std::fs::File::open(dir.join("current/db/db"));
    disk.cut();
    // The engine may already reject the batch. If it does not, the sync must fail.
    let applied = store.apply(&[put(Family::Data, "late", "x")]);
    let synced = store.sync();
    assert!(
        synced.is_err(),
        "{engine}: a sync succeeded on a dead disk after {applied:?}"
    );
    for _ in 0..3 {
        let refused = store.apply(&[put(Family::Data, "later", "x")]);
        assert!(
            matches!(refused, Err(StoreError::Poisoned { .. })),
            "{refused:?}"
        );
        assert!(matches!(store.sync(), Err(StoreError::Poisoned { .. })));
    }
    assert!(store.stats().poisoned);
    assert_eq!(store.get(Family::Data, b"later").unwrap(), None);
    // Reads continue. Only a large log entry is not in memory, and so needs the dead disk.
    for write in groups::group(0) {
        let is_on_disk = write.family == Family::Log && write.value.as_ref().unwrap().len() > 4096;
        match store.get(write.family, &write.key) {
            Err(StoreError::Io { .. }) if is_on_disk => {}
            read => assert_eq!(read.unwrap(), write.value),
        }
    }
    drop(store);
    if engine == Engine::Sled {
        // Wait for the lock of sled's file. A thread of sled's pool may still hold the file open, which prevents unmounting the disk.
        let mut wait = Command::new("flock");
        wait.args(["-w", "60", "0"]).stdin(file.unwrap());
        assert!(wait.status().unwrap().success());
    }

    disk.restore();
    let store = open(engine, &dir, OPTIONS).unwrap();
    assert_eq!(groups::check(&*store, Some(0)), Ok(Some(0)));
    store.apply(&groups::group(1)).unwrap();
    store.sync().unwrap();
}
