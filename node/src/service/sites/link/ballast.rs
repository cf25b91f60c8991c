//! The *ballast*: a file that holds disk space for a site's uploads.
//!
//! A site must store a page before it sends the page, and the store writes nothing below half of its reserve. If another program fills the
//! disk, the site deletes the ballast and can upload again. It keeps the file during an outage, or that program could take the space first.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use tokio::time::sleep;

use super::Link;
use crate::disk::DiskSpace;
use crate::limits::GROUP_BYTES_MAX;
use crate::store::{Options, untouchable};

/// The name of the file in the data directory.
const FILE: &str = "ballast";

/// How often the site checks its free disk space.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Deletes the ballast if an upload needs its space, or creates the ballast if the disk has ample space.
fn adjust(dir: &Path, has_uploads: bool, is_online: bool) -> io::Result<()> {
    let (path, reserve) = (dir.join(FILE), Options::default().reserve_bytes);
    // The size is below the reserve, so on a disk without any free space, applications cannot use the ballast's space.
    let (size, free) = (reserve / 8 * 7, DiskSpace::of(dir)?.free_bytes);
    let allocated = fs::metadata(&path).map_or(0, |it| it.blocks() * 512);
    if allocated > 0 && is_online && free < untouchable(reserve) + GROUP_BYTES_MAX as u64 {
        fs::remove_file(&path)?;
        tracing::warn!("the disk is full; deleted the ballast file, so that uploads can continue");
    } else if allocated < size && has_uploads && free > size + 2 * reserve {
        fallocate(File::create(&path)?, FallocateFlags::empty(), 0, size)?;
    }
    Ok(())
}

impl Link {
    /// Maintains the ballast until the future is dropped.
    pub(super) async fn keep_ballast(&self) {
        let mut has_failed = false;
        loop {
            sleep(CHECK_EVERY).await;
            let has_uploads = !self.view().backlogs.is_empty();
            let is_online = self.connection.contact().error.is_none();
            let dir = self.data_dir.clone();
            let adjusted =
                tokio::task::spawn_blocking(move || adjust(&dir, has_uploads, is_online));
            let error = adjusted.await.unwrap_or_else(|it| Err(it.into())).err();
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                tracing::warn!(%error, "cannot maintain the ballast file, so a full disk may stop uploads");
            }
            has_failed = error.is_some();
        }
    }
}
