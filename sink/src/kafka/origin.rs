//! Keeps a sink from replacing a topic's rows with those of an unrelated keyspace of the same name.
//!
//! An empty cluster whose restore has not begun is such a keyspace, and pruning would remove every row. So each message carries its
//! *origin*, which is a cursor of its keyspace. A node accepts the cursors of its own keyspace, and recognizes those of the keyspace that it
//! was restored from.

use std::collections::HashSet;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use futures::future::join_all;
use hansa_client::{Cursor, Start};

use super::Kafka;
use crate::follow::{Restore, is_restored, is_too_old, is_unrelated};

impl Kafka {
    /// A cursor that contains no key.
    pub(super) async fn own_origin(&self) -> anyhow::Result<String> {
        let mut changes = self.source.follow_keys(&self.client, Start::Now);
        Ok(changes.next().await?.cursor.to_string())
    }

    /// Fails unless each origin is the sink's keyspace, or the keyspace that the finished `restore` has replaced, or the operator
    /// has accepted that restore.
    pub(super) async fn check_origins(
        &self,
        origins: HashSet<Arc<str>>,
        restore: Option<Restore>,
    ) -> anyhow::Result<()> {
        let mut probes = Vec::new();
        for origin in origins {
            probes.push(self.probe(Cursor::new(&*origin)));
        }
        let is_accepted = restore.is_some_and(|it| it.is_among(&self.source.accepted_restores));
        let advice = restore.map_or_else(
            || {
                "If the keyspace will be restored, start the sink again after the restore."
                    .to_owned()
            },
            Restore::advice,
        );
        for outcome in join_all(probes).await {
            match outcome {
                Err(error) if is_unrelated(&error) && is_accepted => {}
                Err(error) if is_unrelated(&error) => bail!(
                    "the topic contains rows of another cluster, or of an earlier keyspace with this \
                     name, so the sink did not change it. {advice} Otherwise, correct `endpoints`, \
                     use a new topic, or set `prune = false` to leave those rows in the topic"
                ),
                Err(error) if is_restored(&error) && restore.is_none() => bail!(
                    "the topic contains rows from before a restore of the keyspace, and the sink \
                     cannot confirm that the restore has finished, so it did not change the topic: \
                     finish the restore if it was abandoned, or give the sink's user the `status` \
                     permission, and start the sink again"
                ),
                Err(error) if is_too_old(&error) => {}
                outcome => outcome.context("cannot check where the topic's rows come from")?,
            }
        }
        Ok(())
    }

    async fn probe(&self, cursor: Cursor) -> anyhow::Result<()> {
        let mut changes = self.source.follow_keys(&self.client, Start::Cursor(cursor));
        changes.next().await.map(drop)
    }
}
