//! Keeps a run within its time limit and within the free disk space.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

use super::plan::{Database, Plan};
use super::rows::stored_bytes;

/// The disk space that a run leaves free. A fast load writes this much in a few seconds.
const RESERVE_BYTES: u64 = 512 << 20;
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The size and the free space of a file system.
struct Disk {
    total_bytes: u64,
    free_bytes: u64,
}

impl Disk {
    fn of(folder: &Path) -> Result<Disk> {
        let status = rustix::fs::statvfs(folder)
            .with_context(|| format!("cannot read the free space of {}", folder.display()))?;
        Ok(Disk {
            total_bytes: status.f_blocks * status.f_frsize,
            free_bytes: status.f_bavail * status.f_frsize,
        })
    }
}

/// Fails unless the disk has room for one more copy of a data set.
pub(super) fn check_space(plan: &Plan, database: Database, rows: u64) -> Result<()> {
    let disk = Disk::of(&plan.folder)?;
    let data = stored_bytes(rows, plan.value_bytes);
    let history = match (database, plan.history_mib) {
        (Database::Mongodb, _) => 0,
        (Database::Hansa, Some(mib)) => data.min(mib << 20),
        // The default of the node's `history_bytes` setting.
        (Database::Hansa, None) => data.min(disk.total_bytes / 10),
    };
    // A quarter more covers indexes, journals and files that are being compacted.
    let needed = data + data / 4 + history + RESERVE_BYTES;
    ensure!(
        disk.free_bytes >= needed,
        "{rows} rows in {} need about {:.1} GB, but {} has {:.1} GB free: lower --rows or --history-mib, or choose \
         another --dir",
        database.name(),
        needed as f64 / 1e9,
        plan.folder.display(),
        disk.free_bytes as f64 / 1e9,
    );
    Ok(())
}

/// Cancels work when the time is up, the disk is nearly full, or the process receives SIGINT or SIGTERM.
pub(super) struct Limits {
    folder: PathBuf,
    deadline: Instant,
    interrupt: Signal,
    terminate: Signal,
    interrupted: bool,
}

impl Limits {
    pub(super) fn new(folder: &Path, within: Duration) -> Result<Limits> {
        Ok(Limits {
            folder: folder.to_owned(),
            deadline: Instant::now() + within,
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            interrupted: false,
        })
    }

    /// Runs `work` until it finishes or a limit is reached. If a limit has been reached already, `work` does not start.
    pub(super) async fn run(&mut self, work: impl Future<Output = Result<()>>) -> Result<()> {
        tokio::select! {
            biased;
            reached = self.watch() => reached,
            outcome = work => outcome,
        }
    }

    /// Returns only with an error.
    async fn watch(&mut self) -> Result<()> {
        loop {
            ensure!(!self.interrupted, "the run was interrupted");
            ensure!(
                Instant::now() < self.deadline,
                "the time limit (--within) was reached"
            );
            ensure!(
                Disk::of(&self.folder)?.free_bytes >= RESERVE_BYTES,
                "the disk is nearly full"
            );
            self.interrupted = tokio::select! {
                _ = self.interrupt.recv() => true,
                _ = self.terminate.recv() => true,
                () = sleep(CHECK_EVERY) => false,
            };
        }
    }
}
