//! A user-space (FUSE) file system that emulates power cuts and disk faults.
//!
//! Killing a process does not lose its unsynced writes, because the kernel still has them. To emulate a power cut,
//! mount this file system with [`Disk::mount`], start a database on it, kill the database, and call [`Disk::act_data`]
//! to discard the unsynced data. Threads of the calling process serve the file system.
//!
//! # Durability rules
//!
//! - A file's contents and size are durable after `fsync` or `fdatasync` of the file, or after a write with `O_SYNC` or
//!   `O_DSYNC`. `close`, `sync_file_range`, `sync` and `syncfs` have no effect.
//! - A created, removed or renamed name is durable after `fsync` of its directory. A rename is atomic, even between
//!   directories, and the changes that it depends on become durable with it. Undoing a rename restores the file that it
//!   replaced.
//! - As on ext4, syncing a file also makes its name and parent directories durable: `fsync` or `fdatasync` for a new
//!   file, and `fsync` for a renamed file. POSIX does not promise this, so [`Entries::WithDirectory`] disables it.
//!   Syncing a file never makes its removal durable.
//! - Dirty pages are never written back automatically, except in a torn write. An unsynced file that was renamed over
//!   another file is empty after a power cut, although ext4 tries to avoid this (`auto_da_alloc`). A real disk can
//!   produce every state that this file system produces.
//! - Permissions, owners and times are durable immediately.
//!
//! # Faults
//!
//! - A *torn write* is a power cut during write-back. Each file independently keeps either any subset of its changed
//!   512-byte sectors, or its first few unsynced changes and some sectors of the next write (a prefix, or all but a
//!   few). Gaps contain zeros. Only the first 4 MiB of a file's unsynced writes can survive.
//! - A *lost tail* is a power cut that also loses the data synced in the last 1000 ms or less, like a drive that
//!   acknowledges writes from its cache. Files in the top directory are exempt, as if they were on another drive.
//!   Durable names remain, so a file that was created within the lost period exists but is empty.
//! - A *failed sync* returns EIO and marks the dirty 4 KiB pages as clean, as Linux does. Later syncs succeed and make
//!   the file's size durable, but skip those pages unless they are written again. Every other open handle of the file
//!   also gets the error once, on its next sync. After a failed directory sync, the directory's names remain unsynced.
//! - A *full disk* limits the capacity to the current usage, counted as file sizes in whole pages. Removing a file
//!   frees space, and creating a file or directory needs one page.
//!
//! # Supported operations
//!
//! The file system supports files, directories, `flock` and record locks (through the kernel), `mmap` for reading and
//! for writing with `msync`, and `O_DIRECT` (which does not sync). It does not support hard or symbolic links, special
//! files, `fallocate` or extended attributes.
//!
//! The kernel's write-back cache is off, so the file system sees every `write` immediately. The kernel caches pages for
//! reading. Inode numbers change whenever a fault changes the data, so stale pages are not reused. If a process is
//! still running at that time, its handles return ESTALE, except for pages that the kernel has cached.
//!
//! # Performance
//!
//! Writing and syncing 200 bytes takes 24 to 68 us, compared with 2.3 to 4.3 ms on the underlying ext4 (two busy cores,
//! n = 300, four runs), because a sync does not reach the underlying disk. [`nemesis::Disk::Slow`] adds a realistic
//! delay. Without it, a fault rarely falls between a write and its sync.
//!
//! # Reading order
//!
//! The files are in `disk/`:
//!
//! - `content.rs`: the visible and durable contents of one file.
//! - `tree.rs`: the visible and durable directory tree.
//! - `state.rs`: the disk's state and active faults.
//! - `server.rs`: the FUSE request handlers.
//! - `damage.rs`: corruption of stored data.
//! - `late.rs`: delayed replies for slow syncs.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use fuser::{BackgroundSession, Config, Errno, MountOption, Session};
use hansa_jepsen_check::nemesis::{self, Refused};

mod content;
mod damage;
mod late;
mod server;
mod state;
#[cfg(test)]
mod tests;
mod tree;

use late::DelayQueue;
use server::Server;
use state::{SharedState, State};
use tree::{Owner, Tree};

/// When the name of a synced file becomes durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Entries {
    /// When the file is synced, as on ext4.
    #[default]
    WithFile,
    /// When the directory is synced, which is all that POSIX promises.
    WithDirectory,
}

/// The settings of a disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    /// When names are durable.
    pub entries: Entries,
    /// Whether syncs report success without doing anything. Tests use this to verify that a check can fail.
    pub lying: bool,
}

/// The statistics of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Writes.
    pub writes: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Syncs of files and directories that succeeded.
    pub syncs: u64,
    /// The bytes lost in the last power cut, counted in whole pages.
    pub lost: u64,
    /// Whether the last power cut tore a write.
    pub torn: bool,
}

/// A mounted disk, which only this user's processes can access. Dropping it unmounts it. If this process is killed, the mount
/// remains and every access fails with ENOTCONN until `umount` is run.
pub struct Disk {
    shared: SharedState,
    backing: PathBuf,
    at: PathBuf,
    session: Option<BackgroundSession>,
}

impl Disk {
    /// Mounts an empty disk at `at`. The data is stored in `backing`, an empty or new directory that the caller must remove
    /// afterward. `seed` determines all random choices.
    ///
    /// # Errors
    /// Returns [`Refused::NotHere`] if this machine does not permit the mount, and [`Refused::Failed`] if a directory is not
    /// empty or cannot be used.
    pub fn mount(backing: &Path, at: &Path, seed: u64) -> Result<Disk, Refused> {
        Disk::mount_with(backing, at, seed, Settings::default())
    }

    /// As [`Disk::mount`], with settings.
    ///
    /// # Errors
    /// As [`Disk::mount`].
    pub fn mount_with(
        backing: &Path,
        at: &Path,
        seed: u64,
        settings: Settings,
    ) -> Result<Disk, Refused> {
        for dir in [backing, at] {
            match damage::make_empty_dir(dir) {
                Ok(true) => {}
                Ok(false) => return Err(failed(dir, "is not empty: name an empty directory")),
                Err(error) => return Err(failed(dir, error)),
            }
        }
        let absolute = |dir: &Path| dir.canonicalize().map_err(|error| failed(dir, error));
        let (backing, at) = (absolute(backing)?, absolute(at)?);
        let owner = Owner {
            uid: rustix::process::getuid().as_raw(),
            gid: rustix::process::getgid().as_raw(),
            mode: 0o755,
        };
        let tree = Tree::new(&backing, settings.entries, owner);
        let shared = SharedState::new(State::new(tree, seed, settings));
        let late = DelayQueue::start().map_err(|error| failed(&at, error))?;
        let server = Server::new(shared.clone(), late, backing.clone());
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::FSName("hansa-disk".to_owned()),
            MountOption::DefaultPermissions,
        ];
        let session = Session::new(server, &at, &config).and_then(Session::spawn);
        let session = session.map_err(|error| {
            let at = at.display();
            Refused::NotHere(format!(
                "mounting a FUSE file system at {at}: {error}; needs /dev/fuse, and root or fusermount3"
            ))
        })?;
        Ok(Disk {
            shared,
            backing,
            at,
            session: Some(session),
        })
    }

    /// Returns the mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.at
    }

    /// Returns the statistics so far.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.shared.lock().counters
    }

    /// Injects a fault. Faults accumulate until [`nemesis::Disk::Healthy`] ends them all.
    pub fn act_disk(&self, disk: nemesis::Disk) {
        self.shared.lock().act_disk(disk);
    }

    /// Fails the write-back of unsynced data in files whose names end with `names`. The writer's handle counts as having seen
    /// the error, as if another thread had synced the same open file. Returns whether any data was affected.
    pub fn fail_write_back_of(&self, names: &str) -> bool {
        self.shared.lock().fail_write_back_of(names)
    }

    /// Cuts the power. Every request, including slow syncs in progress, fails with EIO until [`Disk::act_data`] decides which
    /// data survives. In contrast, the kernel completes the last sync of a process that is only killed.
    pub fn power_off(&self) {
        self.shared.lock().power_off();
    }

    /// Like [`Disk::power_off`], but only if a file has unsynced writes. Returns whether the power is off.
    pub fn power_off_if_unsynced(&self) -> bool {
        let mut state = self.shared.lock();
        let is_unsynced = state.has_unsynced_writes();
        if is_unsynced {
            state.power_off();
        }
        is_unsynced
    }

    /// Injects a fault into the data of a stopped node, and returns a description of the change.
    ///
    /// # Errors
    /// Returns [`Refused::NotHere`] if the disk has no data that this fault can affect, and [`Refused::Failed`] if the backing
    /// file system fails.
    pub fn act_data(&self, data: nemesis::Data) -> Result<String, Refused> {
        let done = self.shared.lock().act_data(data, &self.backing);
        match done {
            Ok(Some(done)) => Ok(done),
            Ok(None) => Err(Refused::NotHere(format!(
                "{data:?} needs data on the disk, and to restore a copy that was kept before"
            ))),
            Err(error) => Err(failed(&self.backing, in_words(error))),
        }
    }

    /// Unmounts the disk. If files are still open, the mount is detached immediately and served until they are closed.
    fn unmount(&mut self) {
        let Some(session) = self.session.take() else {
            return;
        };
        if session.umount_and_join().is_ok() {
            return;
        }
        for (program, flag) in [("umount", "-l"), ("fusermount3", "-uz")] {
            let mut command = Command::new(program);
            command.arg(flag).arg(&self.at).stderr(Stdio::null());
            if command.status().is_ok_and(|status| status.success()) {
                return;
            }
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.unmount();
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = out.debug_struct("Disk");
        out.field("at", &self.at).finish_non_exhaustive()
    }
}

/// Checks whether this machine permits mounting a disk. The trial mount runs once per process.
///
/// # Errors
/// Returns the reason why mounting is not possible.
pub fn possible() -> Result<(), String> {
    static TRIED: OnceLock<Result<(), String>> = OnceLock::new();
    TRIED.get_or_init(try_one).clone()
}

fn try_one() -> Result<(), String> {
    let dir = tempfile::tempdir().map_err(|error| format!("no temporary directory: {error}"))?;
    let at = dir.path().join("at");
    let disk =
        Disk::mount(&dir.path().join("backing"), &at, 0).map_err(|error| error.to_string())?;
    let written = std::fs::write(at.join("tried"), "tried");
    let read = written.and_then(|()| std::fs::read(at.join("tried")));
    drop(disk);
    match read {
        Ok(bytes) if bytes == b"tried" => Ok(()),
        Ok(_) => Err("a FUSE file system gives other bytes than were written".to_owned()),
        Err(error) => Err(format!(
            "a FUSE file system is mounted and does not work: {error}"
        )),
    }
}

fn failed(path: &Path, error: impl fmt::Display) -> Refused {
    Refused::Failed(format!("{}: {error}", path.display()))
}

fn in_words(error: Errno) -> std::io::Error {
    std::io::Error::from_raw_os_error(error.into())
}
