//! Decides which keyspaces `restore-cluster` fills, and which time `latest` means for all of them together.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use anyhow::{anyhow, bail, ensure};
use hansa_backup::format::Keyspace;
use hansa_backup::selection::KEYS_TYPE;
use hansa_client::admin::{KeyspaceInfo, TopologyReply};

use crate::archive::settings::Kind;
use crate::archive::{Archive, Catalog, RestorePoint};

/// If some keyspaces would take `latest` back by more than this, the operator must choose between them and the newer rows of the others.
const LATEST_BEHIND_MAX_MS: u64 = 300_000;

pub(super) struct Selector<'a> {
    pub(super) without: &'a [String],
    /// Whether erasable keyspaces depend on the saved keys of data subjects.
    pub(super) needs_keys: bool,
}

#[derive(Default)]
pub(super) struct Selection {
    pub(super) restored: Vec<(KeyspaceInfo, RestorePoint)>,
    /// The keyspaces that stay empty, each with the reason.
    pub(super) left_out: Vec<(String, &'static str)>,
}

impl Selector<'_> {
    pub(super) fn is_skipped(&self, info: &KeyspaceInfo) -> bool {
        !self.without.is_empty() && Keyspace::of(info).is_among(self.without)
    }

    /// Whether the restore must fail if this keyspace cannot be restored.
    fn is_required(&self, catalog: &Catalog, info: &KeyspaceInfo) -> bool {
        let policy = catalog.policy.as_ref();
        !self.is_skipped(info)
            && !catalog.chains_of(&info.name).is_empty()
            && policy.is_none_or(|it| it.selects(&Keyspace::of(info)))
    }

    pub(super) fn required(&self, catalog: &Catalog, topology: &TopologyReply) -> Vec<String> {
        let keyspaces = topology.keyspaces.iter();
        let required = keyspaces.filter(|it| self.is_required(catalog, it));
        required.map(|it| it.name.clone()).collect()
    }

    pub(super) fn ranges(&self, catalog: &Catalog, name: &str) -> Vec<RangeInclusive<u64>> {
        match self.needs_keys {
            true => catalog.ranges_with_keys(name),
            false => catalog.ranges(name),
        }
    }

    /// The required keyspaces that cannot be restored to a time.
    fn lacking(&self, catalog: &Catalog, topology: &TopologyReply, time_ms: u64) -> Vec<String> {
        let mut names = self.required(catalog, topology);
        names.retain(|name| {
            let ranges = self.ranges(catalog, name);
            !ranges.iter().any(|it| it.contains(&time_ms))
        });
        names
    }

    /// The newest time at which every required keyspace that existed is restorable.
    pub(super) async fn latest(&self, archive: &Archive) -> anyhow::Result<u64> {
        let catalog = archive.catalog();
        let mut candidates: BTreeSet<u64> = BTreeSet::new();
        for name in catalog.keyspaces() {
            candidates.extend(self.ranges(catalog, name).iter().map(|it| *it.end()));
        }
        let Some(newest_ms) = candidates.last().copied() else {
            bail!(
                "the backup has no restorable time yet; `hansa-sink backup list` shows its state"
            );
        };
        // A keyspace that was created shortly before the loss has no full backup, so the time before its creation also counts.
        let changes = catalog.topologies.iter();
        candidates.extend(changes.map(|it| it.since_ms.saturating_sub(1)));
        let oldest_ms = newest_ms.saturating_sub(LATEST_BEHIND_MAX_MS);
        let mut topology = archive.topology_at(newest_ms).await?;
        let (newest, mut version) = (
            topology.clone(),
            catalog.version_at(Kind::Topology, newest_ms),
        );
        for time_ms in candidates.range(oldest_ms..=newest_ms).rev().copied() {
            let applies = catalog.version_at(Kind::Topology, time_ms);
            if applies != version {
                (topology, version) = (archive.topology_at(time_ms).await?, applies);
            }
            if self.lacking(catalog, &topology, time_ms).is_empty() {
                for name in self.required(catalog, &newest) {
                    if topology.keyspaces.iter().all(|it| it.name != name) {
                        note!(
                            "warning: keyspace `{name}` is too new to be restorable, so `latest` is before its creation"
                        );
                    }
                }
                return Ok(time_ms);
            }
        }
        let mut behind = self.required(catalog, &newest);
        behind.retain(|name| {
            let last = self.ranges(catalog, name).pop();
            last.is_none_or(|it| *it.end() < oldest_ms)
        });
        if behind.is_empty() {
            behind = self.lacking(catalog, &newest, newest_ms);
        }
        bail!(
            "the backup reaches {}, but not for `{}`; skip those keyspaces with --without, or choose an earlier time from \
             `hansa-sink backup list`",
            catalog.calendar.format(newest_ms),
            behind.join("`, `")
        )
    }

    pub(super) fn select(
        &self,
        catalog: &Catalog,
        topology: &TopologyReply,
        time_ms: u64,
    ) -> anyhow::Result<Selection> {
        for name in self.without {
            ensure!(
                topology.keyspaces.iter().any(|it| it.name == *name)
                    || !catalog.chains_of(name).is_empty(),
                "--without: the backup has no keyspace `{name}`"
            );
        }
        let mut selection = Selection::default();
        for info in &topology.keyspaces {
            let name = &info.name;
            if info.r#type == KEYS_TYPE {
                continue;
            }
            if self.is_skipped(info) {
                let reason = "--without names it";
                selection.left_out.push((name.clone(), reason));
                continue;
            }
            match catalog.point(name, time_ms) {
                Ok(point) => selection.restored.push((info.clone(), point)),
                Err(error) if self.is_required(catalog, info) => {
                    return Err(anyhow!("{error}; to skip it, add --without {name}"));
                }
                Err(_) => {
                    let reason = "the backup does not cover it";
                    selection.left_out.push((name.clone(), reason));
                }
            }
        }
        ensure!(
            !selection.restored.is_empty(),
            "no keyspace can be restored to {}; `hansa-sink backup list` shows the restorable times",
            catalog.calendar.format(time_ms)
        );
        Ok(selection)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hansa_backup::encryption::Key;
    use object_store::memory::InMemory;
    use object_store::{ObjectStore, ObjectStoreExt as _};
    use prost::Message as _;

    use super::*;
    use crate::archive::settings::{self, Version};
    use crate::archive::storage::Storage;
    use crate::archive::{Chain, Full, layout};

    fn keyspace(name: &str) -> KeyspaceInfo {
        KeyspaceInfo {
            name: name.to_owned(),
            ..KeyspaceInfo::default()
        }
    }

    /// Each topology has a time and keyspaces. Each chain has a keyspace and the first and the last restorable time. Times are in seconds.
    async fn build(topologies: &[(u64, &str)], chains: &[(&str, u64, u64)]) -> Archive {
        let objects: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let mut catalog = Catalog::new("home".to_owned(), None);
        for (index, &(since_s, names)) in (0_u64..).zip(topologies) {
            let version = Version {
                since_ms: since_s * 1000,
                index,
                number: index,
                ..Version::default()
            };
            let topology = TopologyReply {
                keyspaces: names.split(' ').map(keyspace).collect(),
                ..TopologyReply::default()
            };
            let (kind, contents) = (Kind::Topology, topology.encode_to_vec().into());
            let file = settings::encode(catalog.id, kind, &version, &Key::default(), contents);
            let path = layout::settings(kind, &version);
            objects.put(&path, file.unwrap().into()).await.unwrap();
            catalog.topologies.push(version);
        }
        for &(name, from_s, to_s) in chains {
            let mut chain = Chain::new(catalog.take_id());
            chain.define(&keyspace(name));
            chain.through_ms = to_s * 1000;
            chain.fulls.push(Full {
                complete_ms: from_s * 1000,
                ..Full::default()
            });
            catalog.chains.push(chain);
        }
        let (path, text) = (layout::catalog(0), catalog.encode().unwrap());
        objects.put(&path, text.into()).await.unwrap();
        let storage = Storage {
            objects,
            folder: None,
        };
        Archive::load(storage).await.unwrap()
    }

    fn selector(without: &[String]) -> Selector<'_> {
        Selector {
            without,
            needs_keys: true,
        }
    }

    #[tokio::test]
    async fn latest_is_the_newest_time_of_all_keyspaces_that_existed() {
        let chains = [("a", 10, 1000), ("b", 10, 998), ("dropped", 10, 500)];
        let archive = build(&[(1, "a b dropped"), (505, "a b other")], &chains).await;
        let all = selector(&[]);
        assert_eq!(all.latest(&archive).await.unwrap(), 998_000);
        for (time_ms, restored, left_out) in [(998_000, 2, 1), (500_000, 3, 0)] {
            let topology = archive.topology_at(time_ms).await.unwrap();
            let selection = all.select(archive.catalog(), &topology, time_ms).unwrap();
            assert_eq!(selection.restored.len(), restored);
            assert_eq!(selection.left_out.len(), left_out);
        }
        let topology = archive.topology_at(502_000).await.unwrap();
        let error = all.select(archive.catalog(), &topology, 502_000).err();
        assert!(error.unwrap().to_string().contains("--without dropped"));
    }

    #[tokio::test]
    async fn keyspace_that_is_not_restorable_takes_latest_back_only_a_little() {
        let chains = [("a", 10, 1000), ("new", 2000, 1000)];
        let archive = build(&[(1, "a"), (990, "a new")], &chains).await;
        assert_eq!(selector(&[]).latest(&archive).await.unwrap(), 989_999);

        let archive = build(&[(1, "a stuck")], &[("a", 10, 1000), ("stuck", 10, 20)]).await;
        let error = selector(&[]).latest(&archive).await.unwrap_err();
        assert!(error.to_string().contains("not for `stuck`"), "{error}");
        let without = ["stuck".to_owned()];
        let latest = selector(&without).latest(&archive).await;
        assert_eq!(latest.unwrap(), 1_000_000);
    }
}
