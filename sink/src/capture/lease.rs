//! The right to write an archive. A process has it for as long as it keeps creating the next catalog.

use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use futures::TryStreamExt as _;
use hansa_backup::encryption::{Key, wrapped};
use object_store::path::Path;
use object_store::{ObjectStoreExt as _, PutMode};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, Survey};
use super::{Job, Selection};
use crate::archive::storage::Storage;
use crate::archive::{Catalog, layout};
use crate::health::{BackupGauges, Dependency};
use crate::store::is_outage;

/// A standby takes over after this many intervals without a commit.
const MISSED_COMMITS: u32 = 3;

/// How often a standby reads the catalog in each interval.
const POLLS_PER_INTERVAL: u32 = 2;

/// The number of catalogs that are kept. A listing that runs during a commit then always finds a recent catalog.
const CATALOGS_KEPT: u64 = 8;

pub(super) struct Lease {
    /// The last committed catalog, with the changes for the next commit.
    pub(super) catalog: Catalog,
    pub(super) key: Arc<Key>,
}

/// Rejects a cluster that the archive does not belong to.
pub(super) fn check_cluster(catalog: &Catalog, survey: &Survey) -> anyhow::Result<()> {
    ensure!(
        catalog.cluster_id == survey.cluster_id,
        "the location contains a backup of cluster `{}`, but the endpoints lead to cluster `{}`: set `to` to a new location",
        catalog.cluster_id,
        survey.cluster_id
    );
    Ok(())
}

impl Lease {
    /// Waits as a standby until this process has committed the first catalog of a new term.
    pub(super) async fn acquire<C: Cluster>(job: &Job<C>) -> anyhow::Result<(Lease, Survey)> {
        let (health, every) = (&job.health, job.settings.every);
        health.set_backup(BackupGauges::default());
        let mut key: Option<(u64, Arc<Key>)> = None;
        let mut last_change: Option<(u64, Instant)> = None;
        loop {
            // A process that cannot reach the cluster must not take over.
            let survey = health.wait_out(
                Dependency::Cluster,
                |_: &anyhow::Error| true,
                || job.cluster.survey(),
            );
            let survey = survey.await?;
            let stored = health.wait_out(Dependency::Destination, is_outage, || {
                find_catalog(&job.storage)
            });
            let catalog = match stored.await? {
                Some(catalog) => catalog,
                None => new_catalog(job, &survey).await?,
            };
            check_cluster(&catalog, &survey)?;
            job.publish(&catalog, &Selection::new(&job.settings, &survey), false);
            // A standby with the wrong key must fail now, not when it is needed.
            let unwrapped = match key.take() {
                Some((archive, known)) if archive == catalog.id => known,
                _ => unwrap_key(job, &catalog).await?,
            };
            key = Some((catalog.id, Arc::clone(&unwrapped)));

            if last_change.is_none() && catalog.sequence > 0 {
                health.log("standing by until no other instance is writing the backup");
            }
            let unchanged = last_change.filter(|(sequence, _)| *sequence == catalog.sequence);
            let since = unchanged.map_or_else(Instant::now, |(_, since)| since);
            last_change = Some((catalog.sequence, since));
            if catalog.sequence == 0 || since.elapsed() >= every * MISSED_COMMITS {
                let mut lease = Lease {
                    catalog,
                    key: unwrapped,
                };
                if lease.begin_term(job).await? {
                    return Ok((lease, survey));
                }
            }
            sleep(every / POLLS_PER_INTERVAL).await;
        }
    }

    async fn begin_term<C>(&mut self, job: &Job<C>) -> anyhow::Result<bool> {
        self.catalog.term = self.catalog.sequence + 1;
        self.catalog.writer = fastrand::u64(..);
        if !self.commit(job).await? {
            return Ok(false);
        }
        // Some S3-compatible servers ignore the condition of a write, so this checks that they reject the same file again.
        let (path, bytes) = self.file()?;
        let attempt = || create(&job.storage, &path, bytes.clone());
        let is_created = job
            .health
            .wait_out(Dependency::Destination, is_outage, attempt)
            .await?;
        if is_created && is_newest(job, self.catalog.sequence).await? {
            bail!(
                "the store ignores conditional writes (`If-None-Match`), so two instances could damage the backup: use a \
                 store that supports them"
            );
        }
        Ok(!is_created)
    }

    fn file(&self) -> anyhow::Result<(Path, Bytes)> {
        Ok((
            layout::catalog(self.catalog.sequence),
            self.catalog.encode()?.into(),
        ))
    }

    /// Stores the catalog under the next sequence number. Returns `false` if another process has taken over.
    pub(super) async fn commit<C>(&mut self, job: &Job<C>) -> anyhow::Result<bool> {
        self.catalog.sequence += 1;
        let (sequence, (path, bytes)) = (self.catalog.sequence, self.file()?);
        let attempt = || create_or_recognize(&job.storage, &path, bytes.clone());
        if !job
            .health
            .wait_out(Dependency::Destination, is_outage, attempt)
            .await?
        {
            return Ok(false);
        }
        // A process that was paused for long finds its next sequence number free again, because old catalogs are deleted.
        let sequences = stored_sequences(job).await?;
        if sequences.last().is_some_and(|it| *it > sequence) {
            return Ok(false);
        }
        if sequence > 1 && !sequences.contains(&(sequence - 1)) {
            job.storage.objects.delete(&path).await?;
            bail!(
                "the backup was deleted while it was being written: restore its files, or set `to` to a new location"
            );
        }
        for old in sequences {
            if old + CATALOGS_KEPT > sequence {
                break;
            }
            match job.storage.objects.delete(&layout::catalog(old)).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => {
                    job.health
                        .warn(&format!("cannot delete an old catalog: {error}"));
                    break;
                }
            }
        }
        Ok(true)
    }
}

async fn stored_sequences<C>(job: &Job<C>) -> anyhow::Result<Vec<u64>> {
    let attempt = || job.storage.catalog_sequences();
    job.health
        .wait_out(Dependency::Destination, is_outage, attempt)
        .await
}

async fn is_newest<C>(job: &Job<C>, sequence: u64) -> anyhow::Result<bool> {
    Ok(stored_sequences(job).await?.last() == Some(&sequence))
}

/// Creates a file. Returns `false` if the file exists.
async fn create(storage: &Storage, path: &Path, bytes: Bytes) -> anyhow::Result<bool> {
    match storage
        .objects
        .put_opts(path, bytes.into(), PutMode::Create.into())
        .await
    {
        Ok(_) => Ok(true),
        Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
        Err(error) => Err(anyhow::Error::from(error).context(format!("cannot write {path}"))),
    }
}

/// Like [`create`], but also returns `true` if an earlier attempt whose reply was lost has created the file.
async fn create_or_recognize(storage: &Storage, path: &Path, bytes: Bytes) -> anyhow::Result<bool> {
    if create(storage, path, bytes.clone()).await? {
        return Ok(true);
    }
    match storage.read_text(path).await {
        Ok(stored) => Ok(stored == bytes),
        Err(error) if is_outage(&error) => Err(error),
        // The file is not this process's catalog. As a standby, the process reports it if it is damaged.
        Err(_) => Ok(false),
    }
}

/// Returns the newest catalog, or `None` if a new archive can be created.
async fn find_catalog(storage: &Storage) -> anyhow::Result<Option<Catalog>> {
    if let Some(catalog) = storage.newest_catalog().await? {
        return Ok(Some(catalog));
    }
    let mut files = storage.objects.list(Some(&Path::from(layout::KEYSPACES)));
    if files.try_next().await?.is_none() {
        return Ok(None);
    }
    // A new archive would delete these files as garbage. Another process may just have created them, though.
    let catalog = storage.newest_catalog().await?.context(
        "the location contains backup files but no catalog: restore the directory `catalog`, or set `to` to a new location",
    )?;
    Ok(Some(catalog))
}

async fn new_catalog<C>(job: &Job<C>, survey: &Survey) -> anyhow::Result<Catalog> {
    let provider = job.settings.provider.clone();
    let key = spawn_blocking(move || provider.as_ref().map(wrapped).transpose()).await?;
    Ok(Catalog::new(
        survey.cluster_id.clone(),
        key.map_err(anyhow::Error::msg)?,
    ))
}

async fn unwrap_key<C>(job: &Job<C>, catalog: &Catalog) -> anyhow::Result<Arc<Key>> {
    let (catalog, provider) = (catalog.clone(), job.settings.provider.clone());
    let key = spawn_blocking(move || catalog.unwrap_key(provider.as_ref(), "`encrypt_with`"));
    Ok(Arc::new(key.await??))
}
