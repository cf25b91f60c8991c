//! The history of the cluster's settings: its topology, which includes the default levels and the indexes, and its access rules.
//!
//! Each *version* is a file in the format of a segment, and the catalog lists the versions. The rules are encrypted like rows. The topology
//! is not, so that a new cluster can be deployed without the key.

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use hansa_backup::encryption::Key;
use hansa_client::admin::{KeyspaceInfo, ShardPage, TopologyReply};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::segment::{self, Segment};
use super::{Archive, Catalog, layout};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Topology,
    Rules,
}

impl Kind {
    pub(crate) const ALL: [Kind; 2] = [Kind::Topology, Kind::Rules];

    pub(super) fn directory(self) -> &'static str {
        match self {
            Kind::Topology => "topology",
            Kind::Rules => "access",
        }
    }
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Version {
    /// The time at which the backup saw these settings.
    pub(crate) since_ms: u64,
    /// Increases by one with each version of a kind.
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// The cluster's own count of changes. A node that reports a lower number is behind.
    pub(crate) number: u64,
    /// The checksum of a topology. It is 0 for rules, whose contents must not show in the catalog.
    pub(crate) check: u64,
    /// Whether the backup's user was not allowed to read the rules. Such a version has no file.
    pub(crate) is_denied: bool,
}

impl Version {
    pub(crate) fn has_same_contents(&self, other: &Version) -> bool {
        (self.number, self.check, self.is_denied) == (other.number, other.check, other.is_denied)
    }
}

/// Returns the contents of a version's file in the archive with this ID.
pub(crate) fn encode(
    archive: u64,
    kind: Kind,
    version: &Version,
    key: &Key,
    contents: Bytes,
) -> anyhow::Result<Bytes> {
    let page = ShardPage {
        check: xxh3_64(&contents),
        page: contents,
        ..ShardPage::default()
    };
    let path = layout::settings(kind, version);
    segment::encode(archive, &path, key, version.since_ms, vec![page])
}

/// Restricts the earlier settings of a keyspace if the keyspace was restricted later. A restore must not lift a restriction.
pub(crate) fn keep_restriction(earlier: &mut KeyspaceInfo, later: &KeyspaceInfo) {
    if later.restricted && !earlier.restricted {
        earlier.restricted = true;
        earlier.regions.clone_from(&later.regions);
        earlier.read_only.clone_from(&later.read_only);
    }
}

impl Catalog {
    /// Oldest first.
    pub(crate) fn versions(&self, kind: Kind) -> &[Version] {
        match kind {
            Kind::Topology => &self.topologies,
            Kind::Rules => &self.rules,
        }
    }

    pub(crate) fn versions_mut(&mut self, kind: Kind) -> &mut Vec<Version> {
        match kind {
            Kind::Topology => &mut self.topologies,
            Kind::Rules => &mut self.rules,
        }
    }

    /// The version that applies at a time. The oldest version also applies to earlier times.
    pub(crate) fn version_at(&self, kind: Kind, time_ms: u64) -> Option<&Version> {
        let versions = self.versions(kind);
        let found = versions.iter().rfind(|it| it.since_ms <= time_ms);
        found.or(versions.first())
    }
}

impl Archive {
    /// The contents of the topology's file for a time.
    pub(super) async fn read_topology(&self, time_ms: u64) -> anyhow::Result<Vec<u8>> {
        let version = self.catalog.version_at(Kind::Topology, time_ms).context(
            "the backup does not contain the topology, because this version of hansa-sink has not written it yet: deploy a cluster \
             from your own topology file, and run `hansa-sink restore` for each keyspace",
        )?;
        let plain = Key::default();
        self.read_settings(Kind::Topology, version, &plain).await
    }

    /// The topology at a time, with the restrictions of residency that were added later.
    pub(crate) async fn topology_at(&self, time_ms: u64) -> anyhow::Result<TopologyReply> {
        let bytes = self.read_topology(time_ms).await?;
        let mut topology = TopologyReply::decode(bytes.as_slice())?;
        for keyspace in &mut topology.keyspaces {
            if let Some(chain) = self.catalog.chains_of(&keyspace.name).pop() {
                keep_restriction(keyspace, &chain.info()?);
            }
        }
        Ok(topology)
    }

    /// The access rules at a time, as JSON.
    pub(crate) async fn rules_at(&self, time_ms: u64) -> anyhow::Result<String> {
        let version = self.catalog.version_at(Kind::Rules, time_ms);
        let version = version.filter(|it| !it.is_denied).with_context(|| {
            format!(
                "the backup lacks the access rules of {}, because its user could not read them",
                self.catalog.calendar.format(time_ms)
            )
        })?;
        let key = self.key()?;
        let bytes = self.read_settings(Kind::Rules, version, &key).await?;
        Ok(String::from_utf8(bytes)?)
    }

    /// Reads a version. If its file is damaged, reads another version with the same contents.
    async fn read_settings(
        &self,
        kind: Kind,
        version: &Version,
        key: &Key,
    ) -> anyhow::Result<Vec<u8>> {
        let error = match self.read_version(kind, version, key).await {
            Ok(bytes) => return Ok(bytes),
            Err(error) => error,
        };
        for other in self.catalog.versions(kind) {
            if other != version
                && other.has_same_contents(version)
                && let Ok(bytes) = self.read_version(kind, other, key).await
            {
                let path = layout::settings(kind, other);
                note!("warning: {error:#}; using the copy in {path}");
                return Ok(bytes);
            }
        }
        Err(error)
    }

    async fn read_version(
        &self,
        kind: Kind,
        version: &Version,
        key: &Key,
    ) -> anyhow::Result<Vec<u8>> {
        let path = layout::settings(kind, version);
        let file = Segment::read(&self.storage, self.catalog.id, &path).await;
        let page = file.with_context(|| path.to_string())?.pages.pop();
        let page = page.with_context(|| format!("{path}: the file is empty"))?;
        let page = key.decrypt(path.as_ref(), page);
        Ok(page.map_err(|why| anyhow!("{path}: {why}"))?.page)
    }
}
