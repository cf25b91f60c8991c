//! The restores that a keyspace has gone through, as its backup saves them.

use hansa_proto::v1::{EarlierRestore, KeyspaceInfo};
use serde::{Deserialize, Serialize};

/// A restore that a keyspace had gone through before its backup. It has the fields of `EarlierRestore`.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct SavedRestore {
    cluster: String,
    keyspace: String,
    to_ms: u64,
    finished_ms: u64,
}

impl SavedRestore {
    /// The restores of a keyspace, newest first.
    pub fn all_of(keyspace: &KeyspaceInfo) -> Vec<SavedRestore> {
        // `hansa site resume` records the ID 0, and restores nothing.
        let Some(record) = keyspace.restore.as_ref().filter(|it| it.id != 0) else {
            return Vec::new();
        };
        let mut all = vec![SavedRestore {
            cluster: record.cluster.clone(),
            keyspace: record.keyspace.clone(),
            to_ms: record.to_ms,
            finished_ms: record.finished_ms,
        }];
        all.extend(record.earlier.iter().map(|it| SavedRestore {
            cluster: it.cluster.clone(),
            keyspace: it.keyspace.clone(),
            to_ms: it.to_ms,
            finished_ms: it.finished_ms,
        }));
        all
    }

    pub(crate) fn to_wire(&self) -> EarlierRestore {
        EarlierRestore {
            cluster: self.cluster.clone(),
            keyspace: self.keyspace.clone(),
            to_ms: self.to_ms,
            finished_ms: self.finished_ms,
        }
    }
}
