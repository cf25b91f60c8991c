//! The rules for copying the encryption keys of data subjects between running clusters. A *data subject* is a partition key whose values
//! are encrypted with their own key, and an *erasure* deletes that key. Backups of rows never contain these keys. The *home regions* are the
//! regions that store the keys.

use hansa_consistency::codec::DecodeError;
use hansa_consistency::quorum::majority;
use hansa_proto::v1::{KeyspaceInfo, RegionInfo, ShardPage};
use xxhash_rust::xxh3::xxh3_64;

use crate::page::joined;
use crate::undecided::Accepted;

/// Whether all nodes respond in a majority of the keyspace's regions. Only such a set of nodes is certain to have every key and to know of
/// every erasure.
pub fn majority_responds(
    keyspace: &KeyspaceInfo,
    regions: &[RegionInfo],
    responds: impl Fn(&str) -> bool,
) -> bool {
    let homes = regions
        .iter()
        .filter(|it| keyspace.regions.contains(&it.name));
    let whole = homes.filter(|it| it.nodes.iter().all(|node| responds(&node.name)));
    whole.count() >= majority(keyspace.regions.len())
}

/// The reason why the keys of a shard cannot be copied.
#[derive(Debug, thiserror::Error)]
pub enum KeyShardError {
    /// A page does not match its checksum.
    #[error("a page was damaged in transit (checksum mismatch); run the command again")]
    Damaged,
    /// No replica sent a page.
    #[error("no node that stores this shard is responding")]
    NoReplica,
    /// A page cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Collects one shard of keys from all of its responding replicas. A single replica may lack a new key, or still have an erased key.
#[derive(Default, Debug)]
pub struct KeyShard {
    pages: Vec<ShardPage>,
    accepted: Accepted,
}

impl KeyShard {
    /// Adds a page from any replica.
    pub fn add(&mut self, page: ShardPage) {
        self.pages.extend(self.accepted.hold_back(page));
    }

    /// Returns pages that contain each row once.
    ///
    /// # Errors
    /// If no replica sent a page, or if a page is damaged.
    pub fn finish(mut self) -> Result<Vec<ShardPage>, KeyShardError> {
        // Even a replica without rows sends a page, so having no pages means that no replica responded.
        if self.pages.is_empty() {
            return Err(KeyShardError::NoReplica);
        }
        self.pages.extend(self.accepted.pages());
        // Verify the checksums here. The joined pages get new checksums, so the receiving node could not detect earlier damage.
        if self.pages.iter().any(|it| xxh3_64(&it.page) != it.check) {
            return Err(KeyShardError::Damaged);
        }
        Ok(joined(&self.pages)?)
    }
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::NodeInfo;

    use super::*;

    #[test]
    fn damaged_or_missing_pages_are_rejected() {
        let finish = |pages: &[ShardPage]| {
            let mut shard = KeyShard::default();
            for page in pages {
                shard.add(page.clone());
            }
            shard.finish()
        };
        assert!(matches!(finish(&[]), Err(KeyShardError::NoReplica)));
        let mut pages = joined(&[]).unwrap();
        assert_eq!(finish(&pages).unwrap(), pages);
        pages[0].check ^= 1;
        assert!(matches!(finish(&pages), Err(KeyShardError::Damaged)));
    }

    #[test]
    fn majority_counts_only_home_regions_in_which_all_nodes_respond() {
        let region = |name: &str| RegionInfo {
            name: name.to_owned(),
            nodes: Vec::from([1, 2].map(|number| NodeInfo {
                name: format!("{name}{number}"),
                ..NodeInfo::default()
            })),
            ..RegionInfo::default()
        };
        let regions = ["a", "b", "c", "d"].map(region);
        let keyspace = KeyspaceInfo {
            regions: Vec::from(["a", "b", "c"].map(str::to_owned)),
            ..KeyspaceInfo::default()
        };
        let without =
            |silent: &[&str]| majority_responds(&keyspace, &regions, |it| !silent.contains(&it));
        assert!(without(&["a1", "a2", "d1"]));
        assert!(!without(&["a1", "b2"]));
    }
}
