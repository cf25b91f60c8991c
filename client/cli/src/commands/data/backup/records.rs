//! Decides which keyspaces of a restore may replace lost ones, and stores their restore records (`hansa_backup::predecessor`).

use std::collections::{BTreeMap, BTreeSet};

use hansa_backup::predecessor::{FIRST_CONFIGURATION, NOT_RECORDED, complete_ms, next_record};
use hansa_backup::tables::CATALOG;
use hansa_client::admin::{KeyspaceInfo, KeyspaceRestore, RestoreProgressRequest};

use super::files::{Manifest, Plan};
use crate::connect::nodes::{ClusterInfo, ReachableNodes};
use crate::terminal::exit::{Failure, RESTORE};
use crate::terminal::output::note;

/// The records of one restore.
pub(super) struct Records {
    by_keyspace: BTreeMap<String, KeyspaceRestore>,
    /// The keyspaces that are not those of the backup, even if an earlier restore has finished. A part has the name of its parent.
    pub(super) replacements: BTreeSet<String>,
    /// Those of the keyspaces and parts that are not known to have a complete backup of this predecessor.
    incomplete: BTreeSet<String>,
}

impl Records {
    /// `plan` has the keyspaces that are being restored.
    pub(super) async fn decide(
        manifest: &Manifest,
        plan: &Plan,
        nodes: &ReachableNodes,
        cluster: &ClusterInfo,
    ) -> Result<Records, Failure> {
        let (mut by_keyspace, mut replacements) = (BTreeMap::new(), BTreeSet::new());
        let mut incomplete = BTreeSet::new();
        for saved in &plan.keyspaces {
            let (name, target) = (&saved.name, cluster.keyspace(&saved.name)?);
            if plan.cluster_id == cluster.id && !was_lost(manifest, target, nodes).await? {
                continue;
            }
            replacements.insert(saved.whole().to_owned());
            let to_ms = complete_ms(manifest, name);
            let earlier = manifest
                .plan
                .restores
                .get(name)
                .cloned()
                .unwrap_or_default();
            let record = next_record(
                target.restore.as_ref(),
                &plan.cluster_id,
                name,
                to_ms,
                &earlier,
            );
            let existing = target.restore.as_ref();
            if record.is_some() || existing.is_some_and(|it| it.cluster != plan.cluster_id) {
                incomplete.insert(name.clone());
            }
            if let Some(mut record) = record {
                // The rows of an interrupted restore do not make its repetition a merge.
                record.is_merge = match existing.filter(|it| it.finished_ms == 0) {
                    Some(interrupted) => interrupted.is_merge,
                    None => is_in_use(name, nodes).await?,
                };
                by_keyspace.insert(name.clone(), record);
            }
        }
        Ok(Records {
            by_keyspace,
            replacements,
            incomplete,
        })
    }

    /// Whether this restore may fill the keyspace in place of a lost one.
    pub(super) fn has(&self, keyspace: &str) -> bool {
        self.incomplete.contains(keyspace)
    }

    /// Records the start of the restore. Returns whether the cluster can store the records.
    pub(super) async fn begin(
        &self,
        nodes: &ReachableNodes,
        cluster: &ClusterInfo,
    ) -> Result<bool, Failure> {
        match self.store(nodes, false).await {
            Err(Failure::Call(error, _))
                if !cluster.silent.is_empty() && error.has_cause(FIRST_CONFIGURATION) =>
            {
                note(format!("warning: {NOT_RECORDED}"));
                Ok(false)
            }
            outcome => outcome.map(|()| true),
        }
    }

    /// Records the end of the restore.
    pub(super) async fn finish(&self, nodes: &ReachableNodes) -> Result<(), Failure> {
        let stored = self.store(nodes, true).await;
        stored.map_err(|failure| Failure::Partly(Box::new(failure)))
    }

    async fn store(&self, nodes: &ReachableNodes, finished: bool) -> Result<(), Failure> {
        for (name, record) in &self.by_keyspace {
            let mut failover = nodes.failover(name)?;
            let stored = failover.run(|node| node.record_restore(name, record, finished));
            stored
                .await
                .map_err(|error| Failure::Call(error, RESTORE.to_owned()))?;
        }
        Ok(())
    }
}

/// Whether a keyspace of the backup's own cluster was purged and created again since the backup.
async fn was_lost(
    manifest: &Manifest,
    target: &KeyspaceInfo,
    nodes: &ReachableNodes,
) -> Result<bool, Failure> {
    let (plan, name) = (&manifest.plan, &target.name);
    if let (Some(saved), Some(current)) = (plan.keyspace_numbers.get(name), target.number) {
        return Ok(*saved != current);
    }
    // A salvaged backup or one of an earlier version has no numbers. The keyspace then counts as lost if a restore has begun, or if it
    // has neither rows nor tombstones although the backup does.
    if target
        .restore
        .as_ref()
        .is_some_and(|it| it.finished_ms == 0)
    {
        return Ok(true);
    }
    let mut files = plan.shards().into_iter().zip(&manifest.files);
    // The nodes do not report whether the catalog of tables has rows.
    if name == CATALOG || !files.any(|(shard, note)| shard.keyspace == *name && note.rows > 0) {
        return Ok(false);
    }
    Ok(!is_in_use(name, nodes).await?)
}

/// Whether a keyspace has rows or tombstones.
async fn is_in_use(name: &str, nodes: &ReachableNodes) -> Result<bool, Failure> {
    let request = RestoreProgressRequest {
        keyspace: name.to_owned(),
        ..RestoreProgressRequest::default()
    };
    let mut failover = nodes.failover(name)?;
    match failover
        .run(|node| node.restore_progress(request.clone()))
        .await
    {
        Ok(reply) => Ok(reply.is_in_use || !reply.record.is_empty()),
        Err(error) => Err(Failure::Call(error, RESTORE.to_owned())),
    }
}
