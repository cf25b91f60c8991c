//! The stored form of restore records.
//!
//! The records are a field of the catalog (`indexes/catalog.rs`), so they are part of the cluster's configuration, but not of its topology.
//! No topology file or rollback affects them. A record names its keyspace by number, so a new keyspace with the same name does not inherit it.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::sites::{EarlierRestore, recorded_chain};
use hansa_proto::v1;
use serde::{Deserialize, Serialize};

use crate::settings::Names;

/// The ID that `hansa site resume` records. No rows were restored.
pub(in crate::service) const RESUMED: u64 = 0;

/// The losses and restores of keyspaces, by their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(in crate::service) struct RestoreRecords {
    /// The first restore of each keyspace that has finished, or else the newest.
    newest: BTreeMap<u16, RestoreRecord>,
    /// The keyspaces that were lost. They stay listed after their purge.
    lost: BTreeSet<u16>,
    /// The keyspaces whose voters did not confirm their data before the last attempt to purge them. That attempt may have been rejected.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unconfirmed: BTreeSet<u16>,
}

/// The fields of `KeyspaceRestore`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::service) struct RestoreRecord {
    pub(in crate::service) id: u64,
    pub(in crate::service) cluster: String,
    pub(in crate::service) keyspace: String,
    pub(in crate::service) to_ms: u64,
    pub(in crate::service) finished_ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<StoredEarlierRestore>,
    /// Versions before 0.5.0 remove this field when they change the catalog.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::service) is_merge: bool,
}

/// The fields of `EarlierRestore`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct StoredEarlierRestore {
    cluster: String,
    keyspace: String,
    to_ms: u64,
    finished_ms: u64,
}

/// A keyspace that a restored keyspace continues, directly or through other restores.
#[derive(Clone, Copy)]
pub(in crate::service) struct Predecessor<'a> {
    pub(in crate::service) cluster: &'a str,
    pub(in crate::service) keyspace: &'a str,
    /// Its later writes may be missing.
    pub(in crate::service) to_ms: u64,
    /// An earlier position of its cluster belongs to the keyspace that it has replaced there.
    pub(in crate::service) since_ms: u64,
}

impl RestoreRecord {
    pub(in crate::service) fn new(restore: v1::KeyspaceRestore, finished_ms: u64) -> RestoreRecord {
        let requested = restore.earlier.into_iter().map(|it| EarlierRestore {
            cluster: it.cluster,
            keyspace: it.keyspace,
            to_ms: it.to_ms,
            finished_ms: it.finished_ms,
        });
        let recorded = recorded_chain(restore.to_ms, requested.collect());
        let stored = recorded.into_iter().map(|it| StoredEarlierRestore {
            cluster: it.cluster,
            keyspace: it.keyspace,
            to_ms: it.to_ms,
            finished_ms: it.finished_ms,
        });
        RestoreRecord {
            id: restore.id,
            cluster: restore.cluster,
            keyspace: restore.keyspace,
            to_ms: restore.to_ms,
            finished_ms,
            earlier: stored.collect(),
            is_merge: restore.is_merge,
        }
    }

    pub(in crate::service) fn to_wire(&self) -> v1::KeyspaceRestore {
        let earlier = self.earlier.iter().map(|it| v1::EarlierRestore {
            cluster: it.cluster.clone(),
            keyspace: it.keyspace.clone(),
            to_ms: it.to_ms,
            finished_ms: it.finished_ms,
        });
        v1::KeyspaceRestore {
            id: self.id,
            cluster: self.cluster.clone(),
            keyspace: self.keyspace.clone(),
            to_ms: self.to_ms,
            finished_ms: self.finished_ms,
            earlier: earlier.collect(),
            is_merge: self.is_merge,
        }
    }

    /// The predecessor and its own predecessors, newest first.
    pub(in crate::service) fn predecessors(&self) -> Vec<Predecessor<'_>> {
        let mut all = Vec::new();
        let mut current = Predecessor {
            cluster: &self.cluster,
            keyspace: &self.keyspace,
            to_ms: self.to_ms,
            since_ms: 0,
        };
        for restore in &self.earlier {
            current.since_ms = match restore.finished_ms {
                _ if restore.cluster != current.cluster => 0,
                0 => u64::MAX,
                ms => ms,
            };
            all.push(current);
            current = Predecessor {
                cluster: &restore.cluster,
                keyspace: &restore.keyspace,
                to_ms: restore.to_ms,
                since_ms: 0,
            };
        }
        all.push(current);
        all
    }
}

impl RestoreRecords {
    pub(in crate::service) fn is_empty(&self) -> bool {
        self.newest.is_empty() && self.lost.is_empty() && self.unconfirmed.is_empty()
    }

    pub(in crate::service) fn was_lost(&self, keyspace: KeyspaceId) -> bool {
        self.lost.contains(&keyspace.0) || self.unconfirmed.contains(&keyspace.0)
    }

    /// Records losses, and returns whether anything has changed. A `reported` loss is final. `checked` says for each keyspace of a purge
    /// whether it may be lost, and replaces the result of an earlier attempt.
    pub(in crate::service) fn record_losses(
        &mut self,
        reported: &BTreeSet<KeyspaceId>,
        checked: &BTreeMap<KeyspaceId, bool>,
    ) -> bool {
        let mut is_change = false;
        for id in reported {
            is_change |= self.lost.insert(id.0);
        }
        for (id, may_be_lost) in checked {
            is_change |= match *may_be_lost && !self.lost.contains(&id.0) {
                true => self.unconfirmed.insert(id.0),
                false => self.unconfirmed.remove(&id.0),
            };
        }
        is_change
    }

    pub(in crate::service) fn get(&self, keyspace: KeyspaceId) -> Option<&RestoreRecord> {
        self.newest.get(&keyspace.0)
    }

    /// The records, without those of dropped keyspaces.
    pub(in crate::service) fn of_existing_keyspaces<'a>(
        &'a self,
        names: &'a Names,
    ) -> impl Iterator<Item = &'a RestoreRecord> {
        names.named_keyspaces().filter_map(|(id, _)| self.get(id))
    }

    /// Records the start or the end of a restore, and returns whether anything has changed. The record of a finished restore is permanent,
    /// because readers identify the keyspace by it. The rows of a later restore are ordinary changes.
    pub(in crate::service) fn set(&mut self, keyspace: KeyspaceId, new: &RestoreRecord) -> bool {
        let is_final =
            |it: &RestoreRecord| it.finished_ms > 0 && (it.id != RESUMED || new.id == RESUMED);
        let is_known = self
            .get(keyspace)
            .is_some_and(|it| it == new || is_final(it));
        if !is_known {
            self.newest.insert(keyspace.0, new.clone());
        }
        !is_known
    }

    /// Removes the record of the restore `id` unless it has finished, and returns whether it did.
    pub(in crate::service) fn abandon(&mut self, keyspace: KeyspaceId, id: u64) -> bool {
        let is_open = self
            .get(keyspace)
            .is_some_and(|it| it.id == id && it.finished_ms == 0);
        is_open && self.newest.remove(&keyspace.0).is_some()
    }

    pub(in crate::service) fn retain(&mut self, is_kept: impl Fn(KeyspaceId) -> bool) {
        self.newest.retain(|id, _| is_kept(KeyspaceId(*id)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_purge_attempt_decides_whether_a_keyspace_was_lost_unless_a_loss_was_reported() {
        let (mut records, keyspace) = (RestoreRecords::default(), KeyspaceId(3));
        for (is_reported, may_be_lost, is_change, was_lost) in [
            (false, Some(false), false, false),
            (false, Some(true), true, true),
            (false, Some(true), false, true),
            (false, None, false, true),
            (false, Some(false), true, false),
            (true, None, true, true),
            (false, Some(false), false, true),
        ] {
            let reported: BTreeSet<_> = is_reported.then_some(keyspace).into_iter().collect();
            let checked: BTreeMap<_, _> =
                may_be_lost.map(|it| (keyspace, it)).into_iter().collect();
            assert_eq!(records.record_losses(&reported, &checked), is_change);
            records = serde_json::from_slice(&serde_json::to_vec(&records).unwrap()).unwrap();
            assert_eq!(records.was_lost(keyspace), was_lost);
            assert_eq!(records.is_empty(), !was_lost);
        }
    }

    #[test]
    fn the_first_finished_restore_is_permanent() {
        let record = |id, finished_ms| RestoreRecord {
            id,
            cluster: "old".to_owned(),
            keyspace: "orders".to_owned(),
            to_ms: 5,
            finished_ms,
            earlier: vec![StoredEarlierRestore {
                cluster: "older".to_owned(),
                keyspace: "orders".to_owned(),
                to_ms: 2,
                finished_ms: 3,
            }],
            is_merge: id == 1,
        };
        let (mut records, keyspace) = (RestoreRecords::default(), KeyspaceId(3));
        for (new, is_change, expected) in [
            (record(RESUMED, 5), true, record(RESUMED, 5)),
            (record(RESUMED, 6), false, record(RESUMED, 5)),
            (record(u64::MAX, 0), true, record(u64::MAX, 0)),
            (record(1, 0), true, record(1, 0)),
            (record(1, 0), false, record(1, 0)),
            (record(1, 7), true, record(1, 7)),
            (record(1, 8), false, record(1, 7)),
            (record(1, 0), false, record(1, 7)),
            (record(2, 0), false, record(1, 7)),
            (record(2, 9), false, record(1, 7)),
        ] {
            assert_eq!(records.set(keyspace, &new), is_change);
            records = serde_json::from_slice(&serde_json::to_vec(&records).unwrap()).unwrap();
            assert_eq!(records.get(keyspace), Some(&expected));
        }
    }
}
