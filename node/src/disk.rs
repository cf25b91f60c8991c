//! The size and the free space of a file system.

use std::io;
use std::path::Path;

/// The space of one file system.
pub(crate) struct DiskSpace {
    /// `None` if the file system does not report a size.
    pub(crate) total_bytes: Option<u64>,
    /// The space that this process may still use.
    pub(crate) free_bytes: u64,
}

impl DiskSpace {
    /// Queries the file system that contains `path`. The call blocks if the disk hangs.
    pub(crate) fn of(path: &Path) -> io::Result<DiskSpace> {
        let disk = rustix::fs::statvfs(path)?;
        Ok(DiskSpace {
            total_bytes: Some(disk.f_blocks.saturating_mul(disk.f_frsize)).filter(|it| *it > 0),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }
}
