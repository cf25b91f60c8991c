//! Checks the files of a restore, and falls back to an older full backup if a newer one is damaged.
//!
//! The chain has all segments after its oldest full backup, so every full backup that was complete at a time gives the state at that time.
//! A damaged segment has no such replacement.

use std::collections::BTreeSet;

use anyhow::Context as _;

use super::{Archive, RestorePoint, ShardReader, layout};
use crate::store::is_outage;

impl Archive {
    /// Checks every file that [`Archive::rows`] and [`Archive::changes`] would read, and moves the point to an older full backup if
    /// necessary. Needs no key.
    pub(crate) async fn check(&self, point: &mut RestorePoint) -> anyhow::Result<()> {
        let shards: BTreeSet<u32> = (0..point.chain.keyspace.shards).collect();
        self.choose_intact_full(point, &shards).await?;
        let mut segments = self.segments(point, point.time_ms)?;
        while segments.next().await?.is_some() {}
        Ok(())
    }

    /// Moves the point to the newest full backup in which these shards are intact. Returns whether the point has moved.
    pub(crate) async fn choose_intact_full(
        &self,
        point: &mut RestorePoint,
        shards: &BTreeSet<u32>,
    ) -> anyhow::Result<bool> {
        let first = point.full.id;
        while let Err(error) = self.check_full(point, shards).await {
            let mut fulls = point.chain.fulls.iter();
            let older = fulls.rfind(|it| it.id < point.full.id && it.complete_ms <= point.time_ms);
            let Some(older) = older.filter(|_| !is_outage(&error)).cloned() else {
                return Err(error);
            };
            note!(
                "warning: {error:#}; using the older full backup of {}",
                self.catalog.calendar.format(older.complete_ms)
            );
            let period = older.started_ms..=point.full.complete_ms;
            let mut losses = point.chain.lost_writes.iter();
            if losses.any(|it| period.contains(&it.to_ms)) {
                note!(
                    "warning: the cluster has lost writes since that full backup, so the result can contain those writes"
                );
            }
            point.full = older;
        }
        Ok(point.full.id != first)
    }

    async fn check_full(&self, point: &RestorePoint, shards: &BTreeSet<u32>) -> anyhow::Result<()> {
        let manifest = self.manifest(point).await?;
        for (index, note) in (0_u32..).zip(&manifest.files) {
            if shards.contains(&index) {
                let path = layout::full_file(&point.chain, &point.full, &note.file);
                let shard = ShardReader::new(&self.storage, path.clone(), note, manifest.plan.id);
                shard.check().await.with_context(|| path.to_string())?;
            }
        }
        Ok(())
    }
}
