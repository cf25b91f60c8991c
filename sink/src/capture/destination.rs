//! Writes to the directory or bucket of an archive.
//!
//! # A full disk
//!
//! Files may be deleted only after a commit, and a commit needs space. A local archive therefore has a *reserve*: a file that only
//! occupies space. Segments and full backups are written only while the reserve exists. A commit that finds the disk full deletes the
//! reserve, and if that is not enough, old catalogs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{ObjectStoreExt as _, PutMode};
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::archive::layout;
use crate::archive::storage::Storage;
use crate::health::{Dependency, Health};
use crate::store::{is_disk_full, is_outage};

const RESERVE_BYTES_MIN: u64 = 1 << 20;

/// The reserve has space for at least this many catalogs.
const RESERVED_CATALOGS: u64 = 4;

/// The number of catalogs that remain even on a full disk, so that one of them can be damaged.
const CATALOGS_KEPT_MIN: usize = 2;

pub(super) struct Destination {
    pub(super) storage: Storage,
    /// The interface for uploads in parts, if the archive is in a bucket.
    pub(super) multipart: Option<Arc<dyn MultipartStore>>,
    pub(super) health: Arc<Health>,
    /// Writes of data share this lock. Holding it exclusively keeps them from taking the space of the reserve.
    space: RwLock<()>,
    reserve_bytes: AtomicU64,
}

/// Whether a write may succeed later, if it is repeated.
pub(super) fn is_temporary(error: &anyhow::Error) -> bool {
    is_outage(error) || is_disk_full(error)
}

pub(super) fn cannot_write(path: &Path, error: object_store::Error) -> anyhow::Error {
    let error = anyhow::Error::from(error).context(format!("cannot write {path}"));
    match is_disk_full(&error) {
        true => error.context("the backup's disk is full (add space, or lower `keep`)"),
        false => error,
    }
}

impl Destination {
    pub(super) fn new(
        storage: Storage,
        multipart: Option<Arc<dyn MultipartStore>>,
        health: Arc<Health>,
    ) -> Destination {
        Destination {
            storage,
            multipart,
            health,
            space: RwLock::new(()),
            reserve_bytes: AtomicU64::new(RESERVE_BYTES_MIN),
        }
    }

    /// Writes a file of data, and repeats the attempt for as long as `waits_for` accepts its error. Every attempt sends the same bytes,
    /// so a delayed attempt does no harm.
    pub(super) async fn put(
        &self,
        path: &Path,
        bytes: Bytes,
        waits_for: fn(&anyhow::Error) -> bool,
    ) -> anyhow::Result<()> {
        let attempt = || self.try_put(path, bytes.clone());
        self.health
            .wait_out(Dependency::Destination, waits_for, attempt)
            .await
    }

    async fn try_put(&self, path: &Path, bytes: Bytes) -> anyhow::Result<()> {
        let _space = self.claim_space().await?;
        match self.storage.objects.put(path, bytes.into()).await {
            Ok(_) => Ok(()),
            Err(error) => Err(cannot_write(path, error)),
        }
    }

    /// Makes sure that the reserve exists. Data may be written while the result is held.
    pub(super) async fn claim_space(&self) -> anyhow::Result<RwLockReadGuard<'_, ()>> {
        let shared = self.space.read().await;
        let Some(folder) = &self.storage.folder else {
            return Ok(shared);
        };
        let path = Path::from(layout::RESERVE);
        let size = self.reserve_bytes.load(Ordering::Relaxed);
        if self.has_file(&path, size).await {
            return Ok(shared);
        }
        drop(shared);
        let exclusive = self.space.write().await;
        if !self.has_file(&path, size).await {
            // This partial file exists only if a process was killed while it wrote the reserve.
            let _ = std::fs::remove_file(folder.join(format!("{path}#1")));
            // A file system can compress zeros to nothing.
            let mut noise = vec![0_u8; size as usize];
            fastrand::Rng::new().fill(&mut noise);
            let outcome = self.storage.objects.put(&path, noise.into()).await;
            outcome.map_err(|error| cannot_write(&path, error))?;
        }
        Ok(exclusive.downgrade())
    }

    async fn has_file(&self, path: &Path, size_min: u64) -> bool {
        let file = self.storage.objects.head(path).await;
        file.is_ok_and(|it| it.size >= size_min)
    }

    /// Creates a catalog or a request, even on a full disk. Returns `false` if the file exists.
    pub(super) async fn create(&self, path: &Path, bytes: Bytes) -> anyhow::Result<bool> {
        let needed = (bytes.len() as u64 * RESERVED_CATALOGS).next_power_of_two();
        self.reserve_bytes.fetch_max(needed, Ordering::Relaxed);
        let mut outcome = self.try_create(path, bytes.clone()).await;
        if !outcome.as_ref().is_err_and(is_disk_full) {
            return outcome;
        }
        let _exclusive = self.space.write().await;
        let mut sequences = self.storage.list_catalogs(0).await?.sequences;
        sequences.truncate(sequences.len().saturating_sub(CATALOGS_KEPT_MIN));
        let mut expendable = vec![Path::from(layout::RESERVE)];
        expendable.extend(sequences.into_iter().map(layout::catalog));
        for file in expendable {
            self.delete(&file).await?;
            outcome = self.try_create(path, bytes.clone()).await;
            if !outcome.as_ref().is_err_and(is_disk_full) {
                break;
            }
        }
        outcome
    }

    async fn try_create(&self, path: &Path, bytes: Bytes) -> anyhow::Result<bool> {
        match self
            .storage
            .objects
            .put_opts(path, bytes.into(), PutMode::Create.into())
            .await
        {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(cannot_write(path, error)),
        }
    }

    /// Deletes a file if it exists.
    pub(super) async fn delete(&self, path: &Path) -> anyhow::Result<()> {
        match self.storage.objects.delete(path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(anyhow::Error::from(error).context(format!("cannot delete {path}"))),
        }
    }
}
