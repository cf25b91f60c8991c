//! Takes a full backup of one keyspace, in the format of `hansa backup create`.
//!
//! The chain's cursor is a position at level `stable`, so every replica has already stored the changes up to it. A shard
//! that is read afterwards contains those changes, whichever replica it comes from.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::stream::FuturesOrdered;
use hansa_backup::encryption::Key;
use hansa_backup::format::{MANIFEST, Manifest, Note, PLAN, Plan, Shard, ShardEncoder, TextFormat};
use hansa_backup::selection::is_readable_from;
use hansa_client::admin::KeyspaceInfo;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStoreExt as _};

use super::Job;
use super::cluster::Cluster;
use crate::archive::{Chain, Full, layout};
use crate::backoff::Backoff;

/// The number of shards that one full backup reads at once.
const SHARDS_AT_ONCE: usize = 2;

/// How often a shard is tried before the whole backup fails. The attempts span more than a minute, which outlasts a node's restart.
const SHARD_ATTEMPTS: usize = 10;

/// The size of the first parts of an upload. S3 requires at least 5 MiB.
const PART_BYTES: usize = 8 << 20;

/// The part size doubles after this many parts. The 10,000 parts that S3 allows then hold about 500 GB.
const PARTS_PER_SIZE: usize = 2000;

/// A full backup that is being written.
pub(super) struct FullBackup<C> {
    pub(super) job: Arc<Job<C>>,
    pub(super) chain: Chain,
    pub(super) full: Full,
    pub(super) key: Arc<Key>,
    /// The key as the provider wrapped it.
    pub(super) wrapped_key: Option<String>,
}

impl<C: Cluster> FullBackup<C> {
    /// Writes all files, and returns the completed entry for the catalog.
    pub(super) async fn take(self) -> anyhow::Result<Full> {
        let (survey, keyspace) = (self.job.cluster.survey().await?, &self.chain.keyspace);
        let near = survey.near;
        self.check_keyspace(
            survey.keyspaces.iter().find(|it| it.name == keyspace.name),
            &near,
        )?;
        let mut plan = Plan::new(
            survey.cluster_id,
            survey.incarnations,
            vec![keyspace.clone()],
        );
        plan.key.clone_from(&self.wrapped_key);
        let format = plan.format();
        let text = TextFormat::backup().encode(format, &plan)?;
        self.job.put(&self.path(PLAN), text.into()).await?;

        let (mut notes, mut complete_ms) = (Vec::new(), self.full.started_ms);
        let (mut shards, mut running) = (plan.shards().into_iter(), FuturesOrdered::new());
        loop {
            while running.len() < SHARDS_AT_ONCE
                && let Some(shard) = shards.next()
            {
                running.push_back(self.save(shard, plan.id, &near));
            }
            let Some((note, shard_complete_ms)) = running.try_next().await? else {
                break;
            };
            notes.push(note);
            complete_ms = complete_ms.max(shard_complete_ms);
        }

        let manifest = Manifest::new(plan, notes);
        let text = TextFormat::backup().encode(format, &manifest)?;
        self.job.put(&self.path(MANIFEST), text.into()).await?;
        Ok(Full {
            plan_id: manifest.plan.id,
            complete_ms,
            rows: manifest.rows(),
            bytes: manifest.bytes(),
            ..self.full.clone()
        })
    }

    /// Shards are read by the keyspace's name, and the keyspace can be replaced or restricted at any time.
    fn check_keyspace(
        &self,
        current: Option<&KeyspaceInfo>,
        near: &[String],
    ) -> anyhow::Result<()> {
        let expected = &self.chain.keyspace;
        let current =
            current.filter(|it| it.shards == expected.shards && it.r#type == expected.value_type);
        let current = current.context("the keyspace was dropped")?;
        ensure!(
            is_readable_from(current, near),
            "the keyspace is now restricted to other regions"
        );
        Ok(())
    }

    fn path(&self, file: &str) -> Path {
        layout::full_file(&self.chain, &self.full, file)
    }

    /// Saves one shard. Returns its note, and the time after which it contains no change.
    async fn save(
        &self,
        shard: Shard,
        plan_id: u64,
        near: &[String],
    ) -> anyhow::Result<(Note, u64)> {
        let (mut backoff, mut attempt) = (Backoff::default(), 0);
        loop {
            let mut upload = Upload {
                path: self.path(&shard.file()),
                multipart: None,
                parts: 0,
            };
            let error = match self.copy(&shard, plan_id, near, attempt, &mut upload).await {
                // This is not retried with other contents, because a failed request may still create the file.
                Ok((rest, note, complete_ms)) => {
                    upload.finish(&self.job, rest).await?;
                    return Ok((note, complete_ms));
                }
                Err(error) => error.context(format!("cannot save shard {}", shard.index)),
            };
            upload.abort().await;
            attempt += 1;
            if attempt == SHARD_ATTEMPTS {
                return Err(error);
            }
            self.job.health.warn(&format!(
                "keyspace `{}`: retrying after an error: {error:#}",
                shard.keyspace
            ));
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Reads a shard from one node, and uploads all but the end of its file. Returns that end, the note, and the snapshot's time.
    async fn copy(
        &self,
        shard: &Shard,
        plan_id: u64,
        near: &[String],
        attempt: usize,
        upload: &mut Upload,
    ) -> anyhow::Result<(Vec<u8>, Note, u64)> {
        let mut snapshot = self
            .job
            .cluster
            .read_shard(&shard.keyspace, shard.index, self.full.started_ms, attempt)
            .await?;
        self.check_keyspace(snapshot.keyspace.as_ref(), near)?;
        let file = shard.file();
        let mut encoder = ShardEncoder::new(Vec::new(), file.clone(), plan_id)?;
        while let Some(page) = snapshot.pages.try_next().await? {
            encoder.add(&self.key.encrypt(&file, &page))?;
            upload.send_full_part(&self.job, encoder.output()).await?;
        }
        let (rest, note) = encoder.finish()?;
        Ok((rest, note, snapshot.complete_ms))
    }
}

/// Uploads one file in parts. A small file takes a single request.
struct Upload {
    path: Path,
    multipart: Option<Box<dyn MultipartUpload>>,
    parts: usize,
}

impl Upload {
    /// Sends the beginning of the buffer if it fills a part.
    async fn send_full_part<C>(
        &mut self,
        job: &Job<C>,
        buffer: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        let size = PART_BYTES << (self.parts / PARTS_PER_SIZE).min(4);
        if buffer.len() <= size {
            return Ok(());
        }
        let rest = buffer.split_off(size);
        let part = std::mem::replace(buffer, rest);
        let multipart = match self.multipart.take() {
            Some(multipart) => multipart,
            None => job.storage.objects.put_multipart(&self.path).await?,
        };
        self.multipart
            .insert(multipart)
            .put_part(part.into())
            .await?;
        self.parts += 1;
        Ok(())
    }

    async fn finish<C>(mut self, job: &Job<C>, rest: Vec<u8>) -> anyhow::Result<()> {
        let Some(multipart) = &mut self.multipart else {
            return job.put(&self.path, Bytes::from(rest)).await;
        };
        let outcome = match multipart.put_part(rest.into()).await {
            Ok(()) => multipart.complete().await.map(drop),
            Err(error) => Err(error),
        };
        if outcome.is_err() {
            self.abort().await;
        }
        outcome.with_context(|| format!("cannot write {}", self.path))
    }

    async fn abort(&mut self) {
        if let Some(mut multipart) = self.multipart.take() {
            // The store may be unavailable. A bucket's lifecycle rule then removes the parts.
            let _ = multipart.abort().await;
        }
    }
}
