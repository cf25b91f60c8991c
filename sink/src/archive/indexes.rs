//! The definitions of the cluster's secondary indexes, which are saved with each version of the topology.

use hansa_client::admin::IndexInfo;
use prost::Message as _;

use super::Archive;

/// Follows the `TopologyReply` in a topology's file. The two messages have no tag in common, so each decoder skips the other message, and
/// earlier releases can still read the file.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SavedIndexes {
    /// The indexes, without their progress.
    #[prost(message, repeated, tag = "10000")]
    pub(crate) indexes: Vec<IndexInfo>,
    /// Whether the backup could not list the indexes.
    #[prost(bool, tag = "10001")]
    pub(crate) is_unknown: bool,
}

impl SavedIndexes {
    /// Keeps only the definitions, because every change of the contents is saved as a new version.
    pub(crate) fn of(listed: Vec<IndexInfo>) -> SavedIndexes {
        let definition = |it: IndexInfo| IndexInfo {
            keyspace: it.keyspace,
            name: it.name,
            spec: it.spec,
            ..IndexInfo::default()
        };
        let indexes = listed.into_iter().map(definition).collect();
        SavedIndexes {
            indexes,
            is_unknown: false,
        }
    }

    pub(crate) fn unknown() -> SavedIndexes {
        SavedIndexes {
            indexes: Vec::new(),
            is_unknown: true,
        }
    }
}

impl Archive {
    pub(crate) async fn indexes_at(&self, time_ms: u64) -> anyhow::Result<SavedIndexes> {
        let bytes = self.read_topology(time_ms).await?;
        Ok(SavedIndexes::decode(bytes.as_slice())?)
    }
}
