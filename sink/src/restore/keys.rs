//! `--keys-from`: copies the encryption keys of data subjects from one running cluster to another.
//!
//! The keys are copied as they are now, never as they were at the restored time, so an erased subject stays erased. The command
//! holds them only in memory.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use hansa_backup::subjects::{KeyShard, majority_responds};
use hansa_client::admin::ShardPage;

use super::calls::{Caller, find_nodes};
use crate::connect::ConnectionOptions;
use crate::nodes::Nodes;

#[derive(clap::Args)]
pub(super) struct KeyOptions {
    /// Copy the encryption keys of data subjects from the running cluster with these nodes (comma-separated); backups never
    /// contain these keys
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    keys_from: Vec<String>,
    /// Certificate directory for the --keys-from cluster [default: the same as for the target cluster]
    #[arg(long, value_name = "DIR", requires = "keys_from")]
    keys_certs: Option<PathBuf>,
    /// ID of the --keys-from cluster, if an earlier restore moved the keys there [default: the cluster ID in the backup]
    #[arg(long, value_name = "ID", requires = "keys_from")]
    keys_cluster: Option<String>,
}

impl KeyOptions {
    /// Makes sure that the target cluster has the keys in `keyspace` with which cluster `backup_of` encrypted values.
    pub(super) async fn provide(
        &self,
        keyspace: &str,
        backup_of: &str,
        connection: &ConnectionOptions,
        target: &Nodes,
    ) -> anyhow::Result<()> {
        if self.keys_from.is_empty() {
            ensure!(
                target.cluster_id == backup_of,
                "the backup contains values that are encrypted with the keys of data subjects, \
                 and those keys are never backed up; use --keys-from to name a running cluster \
                 that has the keys"
            );
            return Ok(());
        }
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
        eprintln!("copying the keys in `{keyspace}` from cluster `{found}`");
        for shard in 0..shards {
            let pages = read_shard(&source, keyspace, shard).await;
            let pages =
                pages.with_context(|| format!("cannot read shard {shard} of `{keyspace}`"))?;
            for page in pages.into_iter().filter(|it| it.rows > 0) {
                let request = (keyspace.to_owned(), page);
                let merged = caller.call(request, |node, (keyspace, page)| async move {
                    node.merge_page(&keyspace, page.page, page.check).await
                });
                merged.await?;
            }
        }
        Ok(())
    }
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
