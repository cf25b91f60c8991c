//! Fixtures for the disk tests.

use std::path::{Path, PathBuf};

use hansa_jepsen_cluster::disk::{self, Disk, Settings};
use tempfile::TempDir;

use crate::say::say;

/// A mounted disk and the temporary directory that contains it.
pub(crate) struct Bench {
    // Declared before the directory, so that it is unmounted first.
    pub(crate) disk: Disk,
    pub(crate) home: TempDir,
}

impl Bench {
    /// The mount point.
    pub(crate) fn path(&self) -> &Path {
        self.disk.path()
    }

    pub(crate) fn at(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }
}

/// Mounts a disk, or prints the reason and returns `None`.
pub(crate) fn bench_with(settings: Settings) -> Option<Bench> {
    if let Err(reason) = disk::possible() {
        // The test runner names each thread after its test.
        let thread = std::thread::current();
        let case = thread.name().unwrap().rsplit("::").next().unwrap();
        say(&format!("not run: disk {case}: {reason}"));
        return None;
    }
    let home = tempfile::tempdir().unwrap();
    let (backing, at) = (home.path().join("backing"), home.path().join("at"));
    let disk = Disk::mount_with(&backing, &at, 7, settings).unwrap();
    Some(Bench { disk, home })
}
