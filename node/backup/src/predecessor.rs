//! The *restore record* of a keyspace that replaces a lost one, its *predecessor*.
//!
//! Edge sites and readers of change streams rely on the record's time: they assume that the keyspace has every write up to it. A time that
//! is too early only causes repeated work, so an unknown time is recorded as 0.

use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;
use hansa_proto::v1::KeyspaceRestore;

use crate::earlier::SavedRestore;
use crate::format::Manifest;

/// The warning for a cluster that cannot store the record.
pub const NOT_RECORDED: &str = "the cluster cannot record the restore while a region of a new cluster is down, so edge sites and readers \
                                of change streams will not learn of it yet. Start all nodes, and then run the same command again to \
                                record the restore. Do not run `hansa site resume` instead";

/// The cause of a `QUORUM_UNREACHABLE` for the cluster's first configuration change. A record can be that change, which needs all regions,
/// while the rows need only a majority.
pub const FIRST_CONFIGURATION: &str = "FIRST_CONFIGURATION";

/// The cause of a `DAMAGED` for a shard that is lost. Other damaged shards can be salvaged.
pub const KEYSPACE_LOST: &str = "KEYSPACE_LOST";

/// The record for a restore into a keyspace whose current record is `existing`. A resumed restore keeps its ID. `saved` has the
/// predecessor's own restores.
///
/// Returns `None` if a restore has finished, because further rows are then ordinary changes.
pub fn next_record(
    existing: Option<&KeyspaceRestore>,
    cluster: &str,
    keyspace: &str,
    to_ms: u64,
    saved: &[SavedRestore],
) -> Option<KeyspaceRestore> {
    // `hansa site resume` records the ID 0, and restores nothing.
    match existing.filter(|it| it.id != 0) {
        Some(it) if it.finished_ms > 0 => None,
        Some(it) if (&*it.cluster, &*it.keyspace, it.to_ms) == (cluster, keyspace, to_ms) => {
            Some(it.clone())
        }
        _ => Some(KeyspaceRestore {
            id: rand::random(),
            cluster: cluster.to_owned(),
            keyspace: keyspace.to_owned(),
            to_ms,
            finished_ms: 0,
            earlier: saved.iter().map(SavedRestore::to_wire).collect(),
            is_merge: false,
        }),
    }
}

/// The cluster time up to which a single backup has all writes of a keyspace, in Unix milliseconds.
pub fn complete_ms(manifest: &Manifest, keyspace: &str) -> u64 {
    let started_ms = manifest.plan.started_ms.unwrap_or(0);
    let files = manifest.plan.shards().into_iter().zip(&manifest.files);
    let own = files.filter(|(shard, _)| shard.keyspace == keyspace);
    let staleness = own.map(|(_, note)| note.staleness_ms.unwrap_or(u64::MAX));
    started_ms
        .saturating_sub(staleness.max().unwrap_or(0))
        .saturating_sub(CLOCK_AHEAD_MAX_MS)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use hansa_proto::v1::KeyspaceInfo;

    use super::*;
    use crate::format::{Keyspace, Note, Plan};

    #[test]
    fn resumed_restore_keeps_its_id_and_a_repeated_one_records_nothing() {
        let mut record = next_record(None, "old", "orders", 70, &[]).unwrap();
        let resumed = next_record(Some(&record), "old", "orders", 70, &[]);
        assert_eq!(resumed.as_ref(), Some(&record));
        let other = next_record(Some(&record), "old", "orders", 60, &[]).unwrap();
        assert_ne!(other.id, record.id);
        record.finished_ms = 90;
        assert_eq!(next_record(Some(&record), "old", "orders", 60, &[]), None);
        assert_eq!(next_record(Some(&record), "older", "orders", 60, &[]), None);
        record.id = 0;
        assert!(next_record(Some(&record), "older", "orders", 60, &[]).is_some());
    }

    #[test]
    fn record_carries_the_restores_of_its_predecessor() {
        let mut keyspace = KeyspaceInfo::default();
        for (cluster, to_ms) in [("a", 10), ("b", 20), ("c", 30)] {
            let saved = SavedRestore::all_of(&keyspace);
            keyspace.restore = next_record(None, cluster, "orders", to_ms, &saved);
        }
        let earlier = keyspace.restore.take().unwrap().earlier;
        let chain: Vec<_> = earlier.iter().map(|it| (&*it.cluster, it.to_ms)).collect();
        assert_eq!(chain, [("b", 20), ("a", 10)]);

        keyspace.restore = Some(KeyspaceRestore::default());
        assert!(SavedRestore::all_of(&keyspace).is_empty());
    }

    #[test]
    fn backup_is_complete_up_to_its_start_minus_the_worst_staleness() {
        let keyspace = |name: &str| Keyspace {
            name: name.to_owned(),
            shards: 2,
            ..Keyspace::default()
        };
        let note = |staleness_ms| Note {
            staleness_ms,
            ..Note::default()
        };
        let keyspaces = ["known", "unknown"].map(keyspace).to_vec();
        let plan = Plan::new("old".to_owned(), BTreeMap::new(), keyspaces);
        let files = [Some(10), Some(3000), Some(0), None].map(note).to_vec();
        let mut manifest = Manifest::new(plan, files);
        assert_eq!(complete_ms(&manifest, "known"), 0);
        manifest.plan.started_ms = Some(10_000);
        assert_eq!(complete_ms(&manifest, "known"), 7000 - CLOCK_AHEAD_MAX_MS);
        assert_eq!(complete_ms(&manifest, "unknown"), 0);
    }
}
