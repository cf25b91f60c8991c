//! Snapshots of parked changes: how the consumer's register refers to one, and when one may be deleted.
//!
//! A consumer *parks* the changes of failing keys: it copies them into a *snapshot*, so that its position can move past them. Each
//! *slice* (a subset of the keyspace's shards) has its own snapshot, stored as rows called *chunks*. The consumer's *register* is the row
//! that holds its positions. A snapshot is immutable. Its writer stores a [`Manifest`], then the chunks, and only then refers to the
//! snapshot in the consumer's register. The compare-and-set on that register therefore commits the snapshot and the position together.
//!
//! The register and the manifests can be stored outside the regions of the consumer's keyspace, so they contain no keys or values.

use hansa_consistency::key::{KeyspaceId, ShardId};
use serde::{Deserialize, Serialize};

use super::Stored;

/// A reference to the snapshot that holds a slice's parked changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Parked {
    /// A random number that names the snapshot's rows.
    pub(crate) id: u64,
    /// The ID of the consumer's keyspace, and the index of the shard in that keyspace that stores the rows.
    pub(crate) keyspace: u16,
    pub(crate) shard: u16,
    /// The number of rows that hold the changes.
    pub(crate) chunks: u32,
    /// When the oldest of the changes was written, in Unix milliseconds.
    pub(crate) oldest_ms: u64,
}

impl Parked {
    pub(crate) fn shard_id(&self) -> ShardId {
        ShardId {
            keyspace: KeyspaceId(self.keyspace),
            index: self.shard,
        }
    }
}

/// Describes a snapshot, so that any node in the keyspace's regions can find and delete the snapshot after it has become garbage.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) consumer: String,
    /// The consumer's [`Stored::run`] when the snapshot was written. It changes when the consumer is rewound.
    pub(crate) run: u64,
    pub(crate) slice: u32,
    /// The node that wrote the snapshot, and the Unix time in milliseconds at which it started writing.
    pub(crate) node: String,
    pub(crate) written_ms: u64,
    /// The snapshot's number among those of its slice.
    pub(crate) sequence: u64,
    pub(crate) parked: Parked,
}

/// Whether a consumer needs a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Usage {
    /// The register refers to the snapshot, or the snapshot's writer can still commit it.
    Needed,
    /// The writer has finished with the snapshot, and the register will not refer to it again.
    Superseded,
    /// The writer can no longer commit the snapshot, but may still be writing chunks.
    Abandoned,
}

impl Manifest {
    /// Classifies the snapshot. The caller may delete the snapshot based on the result only if `consumer` comes from a strong read that
    /// started after the manifest was read.
    pub(crate) fn usage(&self, consumer: Option<&Stored>) -> Usage {
        let same_run = consumer.filter(|it| it.run == self.run);
        let Some(slice) = same_run.and_then(|it| it.slices.get(self.slice as usize)) else {
            return Usage::Abandoned;
        };
        if slice.progress.parked.as_ref() == Some(&self.parked) {
            Usage::Needed
        } else if slice.holder.as_ref() != Some(&self.node) {
            Usage::Abandoned
        } else if self.sequence <= slice.progress.parked_sequence {
            Usage::Superseded
        } else {
            Usage::Needed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::streams::consumers::state::{ResumePoint, Spec};

    #[test]
    fn parked_snapshot_is_kept_while_it_is_referenced_or_can_be_committed() {
        let spec = Spec {
            slices: 1,
            ..Spec::default()
        };
        let mut stored = Stored::new(spec, &ResumePoint::Time(0), 5, 0);
        stored.renew("a", 0);
        let manifest = Manifest {
            consumer: "mails".into(),
            run: 5,
            slice: 0,
            node: "a".into(),
            written_ms: 0,
            sequence: 1,
            parked: Parked {
                id: 9,
                keyspace: 1,
                shard: 0,
                chunks: 1,
                oldest_ms: 0,
            },
        };
        let text = serde_json::to_vec(&manifest).unwrap();
        assert_eq!(serde_json::from_slice::<Manifest>(&text).unwrap(), manifest);
        assert_eq!(manifest.usage(None), Usage::Abandoned);
        assert_eq!(manifest.usage(Some(&stored)), Usage::Needed);

        let mut deposed = stored.clone();
        deposed.leave("a");
        assert_eq!(manifest.usage(Some(&deposed)), Usage::Abandoned);

        let mut progress = stored.slices[0].progress.clone();
        progress.parked_sequence = 1;
        let mut finished = stored.clone();
        finished.save("a", 0, progress.clone(), false);
        assert_eq!(manifest.usage(Some(&finished)), Usage::Superseded);

        progress.parked = Some(manifest.parked.clone());
        stored.save("a", 0, progress, false);
        stored.leave("a");
        assert_eq!(manifest.usage(Some(&stored)), Usage::Needed);
        stored.rewind(&ResumePoint::Time(0), 6, 0);
        assert_eq!(stored.slices[0].progress.parked, None);
        assert_eq!(manifest.usage(Some(&stored)), Usage::Abandoned);
    }
}
