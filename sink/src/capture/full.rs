//! Takes a full backup of one keyspace, in the format of `hansa backup create`.
//!
//! A restore reads only the segments after the chain's cursor at the start of the backup. Each shard therefore comes from a replica that has
//! every change that this cursor has passed. If no replica has them, the backup starts from the chain's anchor instead.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::future::try_join;
use futures::stream::FuturesOrdered;
use hansa_backup::encryption::Key;
use hansa_backup::format::{MANIFEST, Manifest, Note, PLAN, Plan, Shard, TextFormat};
use hansa_backup::selection::is_readable_from;
use hansa_client::admin::KeyspaceInfo;
use object_store::path::Path;
use tokio::time::{sleep, timeout};

use super::Job;
use super::cluster::{Cluster, NodesBehind};
use super::pieces::{Piece, Pieces};
use super::upload::Upload;
use crate::archive::catalog::Incarnations;
use crate::archive::{Chain, Full, layout};
use crate::backoff::Backoff;
use crate::store::{is_disk_full, is_outage};

/// The number of shards that one full backup reads at once.
const SHARDS_AT_ONCE: usize = 2;

/// How often a shard is tried before the whole backup fails. The attempts span more than a minute, which outlasts a node's restart.
const SHARD_ATTEMPTS: usize = 10;

/// A shard is tried this often at the cursor before the backup uses the anchor, which makes a restore replay more changes.
const CURSOR_ATTEMPTS: usize = 2;

/// The rest of a shard is spooled once a part has taken this long. A read that waits also delays the other calls to its node.
const SPOOL_AFTER: Duration = Duration::from_secs(5);

/// A full backup that is being written.
pub(super) struct FullBackup<C> {
    pub(super) job: Arc<Job<C>>,
    /// The chain as it was at the start of the backup.
    pub(super) chain: Chain,
    /// The same chain at its anchor, and whether the backup has fallen back to it. A shard that has the cursor also has the anchor.
    pub(super) anchored: Chain,
    pub(super) uses_anchor: AtomicBool,
    pub(super) full: Full,
    pub(super) key: Arc<Key>,
    /// The key as the provider wrapped it.
    pub(super) wrapped_key: Option<String>,
    /// The nodes that were known to belong to the archive's cluster at the start of the backup.
    pub(super) nodes: Incarnations,
}

impl<C: Cluster> FullBackup<C> {
    /// Writes all files, and returns the completed entry for the catalog.
    pub(super) async fn take(self) -> anyhow::Result<Full> {
        let (survey, keyspace) = (self.job.cluster.survey().await?, &self.chain.keyspace);
        let near = survey.near;
        let keyspaces = &survey.topology.keyspaces;
        self.check_keyspace(keyspaces.iter().find(|it| it.name == keyspace.name), &near)?;
        let mut plan = Plan::new(
            survey.cluster_id,
            survey.incarnations,
            vec![keyspace.clone()],
        );
        plan.key.clone_from(&self.wrapped_key);
        let format = plan.format();
        let text = TextFormat::backup().encode(format, &plan)?;
        self.put(PLAN, text).await?;

        let (mut notes, mut complete_ms) = (Vec::new(), self.chain.through_ms);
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
        self.put(MANIFEST, text).await?;
        Ok(Full {
            plan_id: manifest.plan.id,
            complete_ms,
            rows: manifest.rows(),
            bytes: manifest.bytes(),
            ..self.full.starting_at(self.start())
        })
    }

    /// The chain at the position that every shard must have.
    fn start(&self) -> &Chain {
        match self.uses_anchor.load(Ordering::Relaxed) {
            true => &self.anchored,
            false => &self.chain,
        }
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

    /// Waits out an outage, but not a full disk. The backup then fails, and leaves its space to the changes.
    async fn put(&self, file: &str, text: String) -> anyhow::Result<()> {
        let (destination, path) = (&self.job.destination, self.path(file));
        destination.put(&path, text.into(), is_outage).await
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
            let mut upload = Upload::new(&self.job.destination, self.path(&shard.file()));
            let error = match self.copy(&shard, plan_id, near, attempt, &mut upload).await {
                // This is not retried with other contents, because a failed request may still create the file.
                Ok((rest, note, complete_ms)) => {
                    let outcome = upload.finish(rest).await;
                    if outcome.is_err() {
                        upload.abort().await;
                    }
                    return outcome.map(|()| (note, complete_ms));
                }
                Err(error) => error.context(format!("cannot save shard {}", shard.index)),
            };
            upload.abort().await;
            attempt += 1;
            if attempt == SHARD_ATTEMPTS || is_disk_full(&error) {
                return Err(error);
            }
            if attempt >= CURSOR_ATTEMPTS
                && error.is::<NodesBehind>()
                && !self.uses_anchor.swap(true, Ordering::Relaxed)
            {
                self.job.health.log(&format!(
                    "keyspace `{}`: no node has all saved changes, so the full backup starts from an earlier position",
                    shard.keyspace
                ));
                continue;
            }
            self.job.health.warn(&format!(
                "keyspace `{}`: retrying after an error: {error:#}",
                shard.keyspace
            ));
            sleep(backoff.next_delay()).await;
        }
    }

    /// Reads a shard from one node, and uploads all but the end of its file. Returns that end, the note, and the snapshot's time.
    async fn copy(
        &self,
        shard: &Shard,
        plan_id: u64,
        near: &[String],
        attempt: usize,
        upload: &mut Upload<'_>,
    ) -> anyhow::Result<(Bytes, Note, u64)> {
        let snapshot = self
            .job
            .cluster
            .read_shard(self.start(), shard.index, attempt)
            .await?;
        self.check_keyspace(snapshot.keyspace.as_ref(), near)?;
        let known = self.nodes.get(&snapshot.node);
        ensure!(
            known.is_none_or(|it| *it == snapshot.incarnation),
            "node {} has lost its data",
            snapshot.node
        );
        let key = Arc::clone(&self.key);
        let mut pieces = Pieces::new(snapshot.pages, key, shard.file(), plan_id)?;
        loop {
            let part = match pieces.next().await? {
                Piece::Part(part) => part,
                Piece::End(rest, note) => return Ok((rest, note, snapshot.complete_ms)),
            };
            let mut sending = pin!(upload.send(part));
            let outcome = timeout(SPOOL_AFTER, sending.as_mut()).await;
            match outcome {
                Ok(sent) => sent?,
                Err(_) => {
                    try_join(sending, pieces.spool_rest(&self.job.health)).await?;
                }
            }
        }
    }
}
