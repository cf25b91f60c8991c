//! Stores the restore record (`hansa_backup::predecessor`) of a target keyspace.

use anyhow::Context as _;
use hansa_backup::earlier::SavedRestore;
use hansa_backup::predecessor::{FIRST_CONFIGURATION, next_record};
use hansa_client::admin::{KeyspaceInfo, KeyspaceRestore};

use super::calls::Caller;
use super::record::{Goal, Record};
use crate::archive::coverage::Missing;
use crate::nodes::Nodes;

/// The time up to which a restore to `time_ms` has the writes of all regions.
fn complete_ms(time_ms: u64, missing: &[Missing]) -> u64 {
    missing.iter().map(|it| it.since_ms).fold(time_ms, u64::min)
}

fn existing<'a>(nodes: &'a Nodes, target: &str) -> Option<&'a KeyspaceRestore> {
    nodes.keyspace(target)?.restore.as_ref()
}

/// Whether the cluster lacks the record of a restore that has written all of its rows.
pub(super) fn is_unrecorded(nodes: &Nodes, target: &str, goal: &Goal) -> bool {
    accepts_late_record(existing(nodes, target), &goal.cluster_id)
}

/// A late record must not replace that of another restore. It replaces that of `hansa site resume`, which has the ID 0, in a new cluster,
/// because sinks still need it there.
fn accepts_late_record(existing: Option<&KeyspaceRestore>, source_cluster: &str) -> bool {
    existing.is_none_or(|it| it.id == 0 && it.cluster != source_cluster)
}

/// The record of a restore, unless an earlier restore of the same keyspace has finished.
pub(super) fn record_of(
    nodes: &Nodes,
    source: &KeyspaceInfo,
    target: &str,
    progress: &Record,
) -> Option<KeyspaceRestore> {
    let Goal {
        cluster_id,
        keyspace,
        time_ms,
    } = &progress.goal;
    let missing = progress.basis.as_ref().map(|it| it.missing.as_slice());
    let to_ms = complete_ms(*time_ms, missing.unwrap_or_default());
    let earlier = SavedRestore::all_of(source);
    next_record(
        existing(nodes, target),
        cluster_id,
        keyspace,
        to_ms,
        &earlier,
    )
}

/// Records the start of a restore. Returns false if the cluster cannot store records while a node is down.
pub(super) async fn begin(
    nodes: &Nodes,
    target: &str,
    restore: &KeyspaceRestore,
) -> anyhow::Result<bool> {
    let caller = Caller::any(nodes)?;
    let members: usize = nodes.topology.regions.iter().map(|it| it.nodes.len()).sum();
    let has_silent_node = nodes.responding.len() < members;
    let stored = caller.call((), |node, ()| async move {
        match node.record_restore(target, restore, false).await {
            Err(error) if has_silent_node && error.has_cause(FIRST_CONFIGURATION) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    });
    stored
        .await
        .with_context(|| format!("cannot record the start of the restore into `{target}`"))
}

/// The record of a command that was killed after it had saved its last progress.
pub(super) fn unfinished(nodes: &Nodes, target: &str, goal: &Goal) -> Option<KeyspaceRestore> {
    let is_own =
        |it: &&KeyspaceRestore| it.cluster == goal.cluster_id && it.keyspace == goal.keyspace;
    existing(nodes, target)
        .filter(is_own)
        .filter(|it| it.finished_ms == 0)
        .cloned()
}

/// Records the end of a restore.
pub(super) async fn finish(
    nodes: &Nodes,
    target: &str,
    restore: Option<KeyspaceRestore>,
) -> anyhow::Result<()> {
    let Some(restore) = restore else {
        return Ok(());
    };
    let caller = Caller::any(nodes)?;
    let stored = caller.call(restore, |node, restore| async move {
        node.record_restore(target, &restore, true).await
    });
    stored
        .await
        .context("cannot record the end of the restore")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_restore_adds_a_missing_record_but_replaces_no_other_restore() {
        let record = |id, cluster: &str| KeyspaceRestore {
            id,
            cluster: cluster.to_owned(),
            finished_ms: 9,
            ..KeyspaceRestore::default()
        };
        assert!(accepts_late_record(None, "old"));
        assert!(accepts_late_record(Some(&record(0, "new")), "old"));
        for kept in [record(7, "old"), record(7, "other"), record(0, "old")] {
            assert!(!accepts_late_record(Some(&kept), "old"), "{kept:?}");
        }
    }

    #[test]
    fn recorded_time_ends_where_the_first_region_is_missing() {
        let missing = [700, 400].map(|since_ms| Missing {
            region: "far".to_owned(),
            since_ms,
        });
        assert_eq!(complete_ms(900, &[]), 900);
        assert_eq!(complete_ms(900, &missing), 400);
    }
}
