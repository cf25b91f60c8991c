//! Gives a new cluster the encryption keys of data subjects: from the backup's key store, or with `--keys-from` from a running cluster.
//!
//! The keys are copied as they are now, never as they were at the restored time, so an erased subject stays erased. The command
//! holds them only in memory.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use hansa_backup::selection::KEYS_TYPE;
use hansa_backup::subjects::{KeyShard, majority_responds};
use hansa_client::admin::ShardPage;

use super::calls::{Caller, find_nodes};
use super::job::Job;
use super::record::RecordStore;
use super::source::check_location;
use crate::archive::catalog::{Incarnations, share_a_node};
use crate::archive::{Archive, ArchiveLocation, Catalog};
use crate::connect::ConnectionOptions;
use crate::nodes::Nodes;

#[derive(clap::Args)]
pub(super) struct KeyOptions {
    /// Location of the saved keys of data subjects [default: `keys_to` of the backup]
    #[arg(long, value_name = "LOCATION", conflicts_with = "keys_from")]
    saved_keys: Option<ArchiveLocation>,
    /// Copy the encryption keys of data subjects from the running cluster with these nodes (comma-separated), instead of using the
    /// saved keys
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    keys_from: Vec<String>,
    /// Certificate directory for the --keys-from cluster [default: the same as for the target cluster]
    #[arg(long, value_name = "DIR", requires = "keys_from")]
    keys_certs: Option<PathBuf>,
    /// ID of the --keys-from cluster, if an earlier restore moved the keys there [default: the cluster ID in the backup]
    #[arg(long, value_name = "ID", requires = "keys_from")]
    keys_cluster: Option<String>,
}

/// The erasable keyspaces whose restore begins now. A resumed restore got its keys before it wrote its record.
fn needing_keys(jobs: &[Job]) -> Vec<&Job> {
    let needs_keys = |job: &&Job| !job.is_resumed && !job.source.encrypted_by.is_empty();
    jobs.iter().filter(needs_keys).collect()
}

impl KeyOptions {
    /// Whether the target cluster gets its keys from the key store.
    pub(super) fn uses_saved_keys(&self, catalog: &Catalog, target: &Nodes) -> bool {
        self.keys_from.is_empty() && target.cluster_id != catalog.cluster_id
    }

    /// Checks that the keys for these jobs are available. Without a key, a node would leave out a row as erased.
    pub(super) fn check(
        &self,
        catalog: &Catalog,
        jobs: &[Job],
        target: &Nodes,
    ) -> anyhow::Result<()> {
        for job in needing_keys(jobs) {
            let (name, keys) = (&job.source.name, &job.source.encrypted_by);
            let holder = target.keyspace(keys).filter(|it| it.r#type == KEYS_TYPE);
            let holder = holder.with_context(|| {
                format!(
                    "`{name}` needs the keyspace `{keys}` of type keys; declare it in the topology \
                     with which you deploy the cluster"
                )
            })?;
            if self.uses_saved_keys(catalog, target) {
                let keys_ms = job.point.chain.keys_ms.with_context(|| {
                    format!(
                        "the values in `{name}` are encrypted with the keys of data subjects, and the \
                         backup has not saved those keys, because it has no `keys_to`; use \
                         --keys-from to name a running cluster that has the keys"
                    )
                })?;
                ensure!(
                    job.point.time_ms <= keys_ms,
                    "the backup has saved the keys of the data subjects in `{name}` only up to {}; \
                     choose an earlier time, or use --keys-from to name a running cluster that has \
                     the keys",
                    catalog.calendar.format(keys_ms)
                );
                check_location(holder, target)?;
            } else if self.keys_from.is_empty() {
                ensure!(
                    has_original_node(catalog, target),
                    "cluster `{}` has the ID in the backup, but no responding node has its original \
                     disk, so it may lack the keys of data subjects; restore into a cluster with a new \
                     ID, or name this cluster in --keys-from if it has the keys",
                    target.cluster_id
                );
            }
        }
        Ok(())
    }

    /// Gives the target cluster the keys for these jobs.
    pub(super) async fn provide(
        &self,
        archive: &Archive,
        jobs: &[Job],
        connection: &ConnectionOptions,
        target: &Nodes,
    ) -> anyhow::Result<()> {
        let (catalog, jobs) = (archive.catalog(), needing_keys(jobs));
        let keyspaces: BTreeSet<&String> = jobs.iter().map(|it| &it.source.encrypted_by).collect();
        for keyspace in keyspaces {
            if self.uses_saved_keys(catalog, target) {
                let loaded = self.load_saved(archive, keyspace, target).await;
                loaded.with_context(|| format!("cannot restore the keys in `{keyspace}`"))?;
            } else if !self.keys_from.is_empty() {
                let copied = self.copy(keyspace, &catalog.cluster_id, connection, target);
                copied.await?;
            }
        }
        Ok(())
    }

    async fn load_saved(
        &self,
        archive: &Archive,
        keyspace: &str,
        target: &Nodes,
    ) -> anyhow::Result<()> {
        if has_saved_keys(archive.catalog(), keyspace, target).await? {
            note!(
                "{keyspace}: keeping the keys of an earlier restore, because loading them again could \
                 reverse an erasure; subjects that were created since then count as erased"
            );
            return Ok(());
        }
        let saved = archive.catalog().keys.get(keyspace);
        let shards = saved.context("the backup has not saved them")?.shards;
        let (store, key) = (archive.key_store(self.saved_keys.as_ref())?, archive.key()?);
        let (mut listing, caller) = (store.list().await?, Caller::new(target, keyspace)?);
        note!("{keyspace}: loading the saved keys of data subjects");
        for shard in 0..shards {
            let pages = store.read(&mut listing, keyspace, shard, &key).await;
            let pages = pages.with_context(|| format!("shard {shard} in `keys_to`"))?;
            merge(&caller, keyspace, pages).await?;
        }
        note!(
            "warning: erasures in cluster `{}` do not reach these saved keys; delete them once the \
             cluster has its own backup, unless cluster `{}` is still being backed up",
            target.cluster_id,
            archive.catalog().cluster_id
        );
        Ok(())
    }

    /// Copies the keys in `keyspace` with which cluster `backup_of` encrypted values.
    async fn copy(
        &self,
        keyspace: &str,
        backup_of: &str,
        connection: &ConnectionOptions,
        target: &Nodes,
    ) -> anyhow::Result<()> {
        let keeps_credentials = self.keys_certs.is_none();
        let source = ConnectionOptions {
            endpoints: self.keys_from.clone(),
            region: None,
            certs: self.keys_certs.clone().or(connection.certs.clone()),
            user: connection.user.clone(),
            token_file: connection.token_file.clone().filter(|_| keeps_credentials),
        };
        let source = find_nodes(&source).await.context("--keys-from")?;
        let (found, meant) = (
            &source.cluster_id,
            self.keys_cluster.as_deref().unwrap_or(backup_of),
        );
        ensure!(
            found == meant,
            "--keys-from points to cluster `{found}`, not to `{meant}`; if an earlier restore \
             copied the keys to that cluster, add --keys-cluster {found}"
        );
        if *found == target.cluster_id {
            return Ok(());
        }
        let (shards, caller) = (
            shards_of(&source, keyspace)?,
            Caller::new(target, keyspace)?,
        );
        note!("copying the keys in `{keyspace}` from cluster `{found}`");
        for shard in 0..shards {
            let pages = read_shard(&source, keyspace, shard).await;
            let pages =
                pages.with_context(|| format!("cannot read shard {shard} of `{keyspace}`"))?;
            merge(&caller, keyspace, pages).await?;
        }
        Ok(())
    }
}

/// Whether a cluster with the archive's ID still has its data. An archive of version 0.2.0 does not know the nodes.
fn has_original_node(catalog: &Catalog, target: &Nodes) -> bool {
    let statuses = target.responding.iter().map(|it| &it.status);
    let responding: Incarnations = statuses
        .map(|it| (it.node.clone(), it.incarnation))
        .collect();
    catalog.nodes.is_empty() || share_a_node(&catalog.nodes, &responding)
}

/// Whether a restore from this archive has already given the cluster the keys in `keyspace`.
async fn has_saved_keys(catalog: &Catalog, keyspace: &str, target: &Nodes) -> anyhow::Result<bool> {
    for info in &target.topology.keyspaces {
        if info.encrypted_by == keyspace {
            let mut store = RecordStore::new(Caller::new(target, &info.name)?, &info.name);
            let basis = store.inspect().await?.0.and_then(|it| it.basis);
            if basis.is_some_and(|it| it.archive == catalog.id) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

async fn merge(caller: &Caller, keyspace: &str, pages: Vec<ShardPage>) -> anyhow::Result<()> {
    for page in pages.into_iter().filter(|it| it.rows > 0) {
        let request = (keyspace.to_owned(), page);
        let merged = caller.call(request, |node, (keyspace, page)| async move {
            node.merge_page(&keyspace, page.page, page.check).await
        });
        merged.await?;
    }
    Ok(())
}

/// The number of shards. Fails unless a majority of the home regions responds, because only a majority has every key and erasure.
fn shards_of(source: &Nodes, keyspace: &str) -> anyhow::Result<u32> {
    let info = source.keyspace(keyspace);
    let info = info.with_context(|| format!("--keys-from: there is no keyspace `{keyspace}`"))?;
    let responds = |name: &str| source.responding.iter().any(|it| it.status.node == name);
    ensure!(
        majority_responds(info, &source.topology.regions, responds),
        "--keys-from: some keys of `{keyspace}` may be missing, because too few nodes in {} are \
         responding; start those nodes, or run `hansa admin recover` on that cluster",
        info.regions.join(", ")
    );
    Ok(info.shards)
}

/// Joins the rows of all responding replicas.
async fn read_shard(source: &Nodes, keyspace: &str, shard: u32) -> anyhow::Result<Vec<ShardPage>> {
    let mut keys = KeyShard::default();
    for node in source.within(keyspace) {
        let mut pages = match node.admin.read_keys(keyspace, shard).await {
            Err(error) if error.reason() == "NOT_HERE" => continue,
            pages => pages?,
        };
        while let Some(page) = pages.next().await? {
            keys.add(page);
        }
    }
    Ok(keys.finish()?)
}
