//! One pass over the keys of data subjects, which makes the key store (`archive/keys.rs`) equal to the cluster.
//!
//! The nodes collect the tombstone of an erased key after a few minutes, so a pass must treat every absent key as erased. It therefore
//! reads only from nodes that are known to belong to the archive's cluster, and checks that they have not lost the shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::future::join_all;
use hansa_backup::encryption::Key;
use hansa_backup::page::{self, PageBuilder};
use hansa_client::admin::{KeyspaceInfo, ShardPage};
use xxhash_rust::xxh3::Xxh3;

use super::Job;
use super::cluster::Cluster;
use crate::archive::catalog::{Incarnations, share_a_node};
use crate::archive::keys::{KeyFile, KeyListing, KeyStore, SavedKeys};

/// The number of shards that a pass holds in memory. A node also serves this many at once.
const SHARDS_AT_ONCE: usize = 4;

/// The checksum of the keys in each file that this term has written and not replaced.
pub(super) type Written = BTreeMap<KeyFile, u64>;

pub(super) struct KeyPass<C> {
    pub(super) job: Arc<Job<C>>,
    pub(super) store: KeyStore,
    pub(super) key: Arc<Key>,
    pub(super) term: u64,
    pub(super) pass: u64,
    /// The keyspaces of type `keys` to save, and those that this process may read.
    pub(super) names: BTreeSet<String>,
    pub(super) readable: Vec<KeyspaceInfo>,
    /// These two fields come from the catalog.
    pub(super) nodes: Incarnations,
    pub(super) saved: BTreeMap<String, SavedKeys>,
    pub(super) written: Written,
}

#[derive(Default)]
pub(super) struct PassReport {
    pub(super) written: Written,
    /// The keyspaces of which every shard was saved.
    pub(super) saved: BTreeMap<String, SavedKeys>,
    /// The first error.
    pub(super) error: Option<anyhow::Error>,
}

/// A shard whose newest file has the current keys.
struct SavedShard {
    file: KeyFile,
    check: u64,
    replicas: Incarnations,
}

impl<C: Cluster> KeyPass<C> {
    pub(super) async fn run(self) -> PassReport {
        let mut report = PassReport::default();
        let listing = match self.open().await {
            Ok(listing) => listing,
            Err(error) => {
                report.error = Some(error);
                return report;
            }
        };
        for name in &self.names {
            match self.save_keyspace(name, &listing, &mut report).await {
                Ok(saved) => {
                    report.saved.insert(name.clone(), saved);
                }
                Err(error) => {
                    report.error.get_or_insert(error);
                }
            }
        }
        report
    }

    async fn open(&self) -> anyhow::Result<KeyListing> {
        let listing = self.store.list().await.context("cannot list `keys_to`")?;
        ensure!(
            !listing.has_other_archive,
            "`keys_to` contains the keys of another backup: give each backup its own location"
        );
        self.store.check_unversioned().await?;
        Ok(listing)
    }

    /// Continues after a shard has failed, so that the erasures in the other shards take effect.
    async fn save_keyspace(
        &self,
        name: &str,
        listing: &KeyListing,
        report: &mut PassReport,
    ) -> anyhow::Result<SavedKeys> {
        let info = self.readable.iter().find(|it| it.name == name);
        let info = info.with_context(|| {
            format!("this instance is not located in a home region of `{name}`: run it there")
        })?;
        let (mut replicas, mut first_error) = (Incarnations::new(), None);
        for first in (0..info.shards).step_by(SHARDS_AT_ONCE) {
            let shards = first..info.shards.min(first + SHARDS_AT_ONCE as u32);
            let mut saves = Vec::new();
            for shard in shards {
                saves.push(self.save_shard(info, shard, listing));
            }
            for (shard, outcome) in (first..).zip(join_all(saves).await) {
                match outcome {
                    Ok(saved) => {
                        report.written.insert(saved.file, saved.check);
                        replicas.extend(saved.replicas);
                    }
                    Err(error) if first_error.is_none() => {
                        first_error = Some(error.context(format!("shard {shard} of `{name}`")));
                    }
                    Err(_) => {}
                }
            }
        }
        let deleted = self.store.delete_partial_files(name, self.term);
        deleted.context("cannot delete the partial files in `keys_to`")?;
        match first_error {
            Some(error) => Err(error),
            None => Ok(SavedKeys {
                shards: info.shards,
                replicas,
            }),
        }
    }

    async fn save_shard(
        &self,
        info: &KeyspaceInfo,
        shard: u32,
        listing: &KeyListing,
    ) -> anyhow::Result<SavedShard> {
        let mut files = listing.files(&info.name, shard);
        ensure!(
            files.last().is_none_or(|it| it.term <= self.term),
            "a later writer has saved these keys: if the backup was put back from a copy, set `keys_to` to a new location"
        );
        let read = self.job.cluster.read_keys(info, shard, &self.nodes).await?;
        let earlier = self.saved.get(&info.name);
        let has_new_replicas =
            earlier.is_some_and(|it| !share_a_node(&it.replicas, &read.replicas));
        if has_new_replicas && !files.is_empty() {
            self.check_not_lost(&info.name, shard, &read.pages).await?;
        }
        let (pages, check) = without_tombstones(&read.pages)?;
        let is_unchanged = |file: &mut KeyFile| self.written.get(&*file) == Some(&check);
        let file = match files.pop_if(is_unchanged) {
            Some(file) => file,
            None => {
                let file = KeyFile {
                    keyspace: info.name.clone(),
                    shard,
                    term: self.term,
                    pass: self.pass,
                };
                self.store.write(&file, &self.key, pages).await?;
                file
            }
        };
        for old in &files {
            self.store.delete(old).await?;
        }
        Ok(SavedShard {
            file,
            check,
            replicas: read.replicas,
        })
    }

    /// Checks that replicas from which no earlier pass has read have inherited the shard. They then have one of the saved keys, or a
    /// tombstone for each of them.
    async fn check_not_lost(
        &self,
        keyspace: &str,
        shard: u32,
        current: &[ShardPage],
    ) -> anyhow::Result<()> {
        let mut listing = self.store.list().await?;
        let saved = self.store.read(&mut listing, keyspace, shard, &self.key);
        let (saved, current) = (keys_in(&saved.await?)?, keys_in(current)?);
        let has_a_key = saved.iter().any(|it| current.get(it.0) == Some(it.1));
        let has_erased_all = saved.keys().all(|it| current.get(it) == Some(&None));
        ensure!(
            has_a_key || has_erased_all,
            "the nodes that stored these keys were replaced, and the new nodes have none of the saved keys, so the saved keys are \
             kept: if the keys were lost, run `hansa-sink restore-cluster`; otherwise set `keys_to` to a new location"
        );
        Ok(())
    }
}

/// The key of each subject in these pages, or `None` for a tombstone.
fn keys_in(pages: &[ShardPage]) -> anyhow::Result<BTreeMap<Bytes, Option<Bytes>>> {
    let mut keys = BTreeMap::new();
    for stored in pages {
        for (row, state) in page::rows(&stored.page)?.1 {
            keys.insert(row.partition, state.bytes().cloned());
        }
    }
    Ok(keys)
}

/// Returns the pages that remain, and their checksum. A tombstone would name an erased subject.
fn without_tombstones(pages: &[ShardPage]) -> anyhow::Result<(Vec<ShardPage>, u64)> {
    let (mut remaining, mut hash) = (Vec::new(), Xxh3::new());
    for stored in pages {
        let (cluster, rows) = page::rows(&stored.page)?;
        let mut builder = PageBuilder::new(cluster);
        for (row, state) in rows.iter().filter(|it| it.1.bytes().is_some()) {
            builder.put(row, state);
        }
        if !builder.is_empty() {
            let built = builder.finish();
            hash.update(&built.page);
            remaining.push(built);
        }
    }
    Ok((remaining, hash.digest()))
}
