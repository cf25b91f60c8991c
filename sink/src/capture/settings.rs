//! Saves the topology with its indexes, and the access rules, when they have changed. `archive/settings.rs` defines their history.

use std::sync::Arc;

use bytes::Bytes;
use hansa_backup::encryption::Key;
use hansa_client::admin::TopologyReply;
use prost::Message as _;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::Job;
use super::cluster::Cluster;
use super::destination::is_temporary;
use crate::archive::layout;
use crate::archive::settings::{self, Kind, Version};

/// One comparison of the cluster's settings with their newest versions in the archive.
pub(super) struct SettingsCopy<C> {
    pub(super) job: Arc<Job<C>>,
    pub(super) key: Arc<Key>,
    pub(super) archive: u64,
    pub(super) term: u64,
    pub(super) last_topology: Option<Version>,
    pub(super) last_rules: Option<Version>,
    /// The topology and the clock of a survey, and the moment at which that survey began.
    pub(super) topology: TopologyReply,
    pub(super) clock_ms: u64,
    pub(super) surveyed_at: Instant,
    /// Whether to save unchanged settings too, so that one damaged file does not lose them.
    pub(super) is_refresh: bool,
    pub(super) reads_rules: bool,
}

impl<C: Cluster> SettingsCopy<C> {
    /// Returns the new versions, whose files are durable. An error ends the term, because a term writes each path only once.
    pub(super) async fn run(self) -> anyhow::Result<Vec<(Kind, Version)>> {
        // The other fields describe the responding node or a rebalancing.
        let topology = TopologyReply {
            cluster_id: self.topology.cluster_id.clone(),
            epoch: self.topology.epoch,
            regions: self.topology.regions.clone(),
            keyspaces: self.topology.keyspaces.clone(),
            ..TopologyReply::default()
        };
        let indexes = self.job.cluster.read_indexes().await;
        if indexes.is_unknown {
            let problem = "no node has listed the indexes, so their definitions are not saved yet";
            self.job.health.warn(problem);
        }
        let contents = Bytes::from([topology.encode_to_vec(), indexes.encode_to_vec()].concat());
        let seen = Version {
            number: self.topology.epoch + self.topology.default_levels_version,
            check: xxh3_64(&contents),
            ..self.next_version(self.last_topology)
        };
        let mut versions = Vec::new();
        if self.is_due(self.last_topology, &seen) {
            let plain = Key::default();
            self.write(Kind::Topology, &seen, &plain, contents).await?;
            versions.push((Kind::Topology, seen));
        }
        if self.reads_rules
            && let Some(version) = self.copy_rules().await?
        {
            versions.push((Kind::Rules, version));
        }
        Ok(versions)
    }

    async fn copy_rules(&self) -> anyhow::Result<Option<Version>> {
        let last = self.last_rules;
        match self.job.cluster.read_rules().await {
            Ok(Some(reply)) => {
                let seen = Version {
                    number: reply.version,
                    ..self.next_version(last)
                };
                if !self.is_due(last, &seen) {
                    return Ok(None);
                }
                let contents = Bytes::from(reply.rules);
                self.write(Kind::Rules, &seen, &self.key, contents).await?;
                Ok(Some(seen))
            }
            Ok(None) if last.is_some_and(|it| it.is_denied) => Ok(None),
            Ok(None) => Ok(Some(Version {
                number: last.map_or(0, |it| it.number),
                is_denied: true,
                ..self.next_version(last)
            })),
            Err(error) => {
                self.job.health.warn(&format!(
                    "cannot read the access rules, so a change of them is not saved yet: {error:#}"
                ));
                Ok(None)
            }
        }
    }

    /// A version is dated after it was read, so that a restore to a time before a change never gets the changed settings.
    fn next_version(&self, last: Option<Version>) -> Version {
        Version {
            since_ms: self.clock_ms + self.surveyed_at.elapsed().as_millis() as u64,
            index: last.map_or(0, |it| it.index + 1),
            term: self.term,
            ..Version::default()
        }
    }

    fn is_due(&self, last: Option<Version>, seen: &Version) -> bool {
        last.is_none_or(|last| {
            seen.number >= last.number && (self.is_refresh || !seen.has_same_contents(&last))
        })
    }

    async fn write(
        &self,
        kind: Kind,
        version: &Version,
        key: &Key,
        contents: Bytes,
    ) -> anyhow::Result<()> {
        let file = settings::encode(self.archive, kind, version, key, contents)?;
        let path = layout::settings(kind, version);
        self.job.destination.put(&path, file, is_temporary).await
    }
}
