//! `hansa backup restore --keys-from`: copies the encryption keys of data subjects from one running cluster to another.
//! The command holds the keys only in memory.
//!
//! A *data subject* is a partition key whose values are encrypted with a key of their own. *Erasing* the subject
//! destroys that encryption key. The keys of erased subjects no longer exist, so their values in a backup remain
//! unreadable.

use std::collections::BTreeSet;

use hansa_backup::subjects::{KeyShard, majority_responds};

use super::args::RestoreArgs;
use super::files::Plan;
use super::shards::merge;
use crate::connect::context::find_token;
use crate::connect::nodes::{ClusterInfo, FailoverRequest, ReachableNodes};
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Failure, RESTORE};

/// Copies `keyspaces`, which hold encryption keys, from the `--keys-from` cluster to the target cluster. Copies nothing if both are the
/// same cluster.
pub(super) async fn copy_keys(
    reach: &ConnectionOptions,
    args: &RestoreArgs,
    plan: &Plan,
    keyspaces: &BTreeSet<&str>,
    to: &ReachableNodes,
    here: &ClusterInfo,
) -> Result<(), Failure> {
    let Some(url) = &args.keys_from else {
        return Err(Failure::local(
            "the backup contains values that are encrypted with the keys of data subjects, and \
             this backup does not contain those keys; nothing was restored. Use --keys-from to name a \
             running cluster that has the keys, or list only the unencrypted keyspaces on the \
             command line",
        ));
    };
    let mut reach = ConnectionOptions {
        endpoints: url.split(',').map(str::to_owned).collect(),
        ..reach.clone()
    };
    if args.keys_certs.is_some() {
        (reach.certs, reach.token) = (args.keys_certs.clone(), None);
        find_token(&mut reach)?;
    }
    let (from, there) = ReachableNodes::find(&reach).await?;
    let (meant, id) = (
        args.keys_cluster.as_ref().unwrap_or(&plan.cluster_id),
        &there.id,
    );
    if id != meant {
        return Err(Failure::local(format!(
            "--keys-from points to cluster `{id}`, not to `{meant}`; nothing was restored. If an \
             earlier restore copied the keys to that cluster, add --keys-cluster {id}"
        )));
    }
    for keyspace in keyspaces.iter().filter(|_| there.id != here.id) {
        if !plan.recovered {
            check_majority(&there, keyspace)?;
        }
        let mut taker = to.failover(keyspace)?;
        for shard in 0..there.keyspace(keyspace)?.shards {
            copy(&from, &mut taker, keyspace, shard).await?;
        }
    }
    Ok(())
}

/// Fails unless all nodes respond in a majority of the keyspace's regions. Keys are created and erased by majority quorums, so a
/// smaller set of regions could lack a key, or still have a key that was erased.
fn check_majority(there: &ClusterInfo, keyspace: &str) -> Result<(), Failure> {
    let responds = |node: &str| !there.silent.iter().any(|it| it == node);
    if majority_responds(there.keyspace(keyspace)?, &there.regions, responds) {
        return Ok(());
    }
    Err(Failure::Node(format!(
        "some keys of `{keyspace}` may be missing because these nodes are not responding: {}; \
         nothing was restored. Start those nodes, or run `hansa admin recover` on the source \
         cluster",
        there.silent.join(", ")
    )))
}

/// Reads a shard's keys from all responding replicas, merges them, and writes them to the target cluster.
async fn copy(
    from: &ReachableNodes,
    taker: &mut FailoverRequest<'_>,
    keyspace: &str,
    shard: u32,
) -> Result<(), Failure> {
    let failed = |error| Failure::Call(error, RESTORE.to_owned());
    let mut keys = KeyShard::default();
    for node in from.within(keyspace) {
        let mut pages = match node.read_keys(keyspace, shard).await {
            Err(error) if error.reason() == "NOT_HERE" => continue,
            pages => pages.map_err(failed)?,
        };
        while let Some(page) = pages.next().await.map_err(failed)? {
            keys.add(page);
        }
    }
    let pages = keys.finish().map_err(|why| {
        Failure::Node(format!(
            "--keys-from: cannot copy shard {shard} of `{keyspace}`: {why}"
        ))
    })?;
    for page in pages {
        merge(taker, keyspace, page.into()).await?;
    }
    Ok(())
}
