//! `hansa backup restore --keys-from`: copies the encryption keys of data subjects from one running cluster to another.
//! The command holds the keys only in memory.
//!
//! The keys of erased subjects no longer exist, so their values in a backup remain unreadable.

use std::collections::BTreeSet;

use hansa_backup::page::joined;
use hansa_backup::undecided::Accepted;
use hansa_client::admin::ShardPage;
use xxhash_rust::xxh3::xxh3_64;

use super::args::RestoreArgs;
use super::files::Plan;
use super::shards::merge;
use crate::connect::context::find_token;
use crate::connect::nodes::{ClusterInfo, FailoverRequest, ReachableNodes};
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Failure, RESTORE};

/// Copies these keyspaces of type `keys`, unless the cluster that has them is this one.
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
             those keys are never backed up; nothing was restored. Use --keys-from to name a \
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
        let mut taker = to.errand(keyspace)?;
        for shard in 0..there.keyspace(keyspace)?.shards {
            copy(&from, &mut taker, keyspace, shard).await?;
        }
    }
    Ok(())
}

/// Only a majority of the homes is sure to have every key.
fn check_majority(there: &ClusterInfo, keyspace: &str) -> Result<(), Failure> {
    let homes = &there.keyspace(keyspace)?.regions;
    let regions = there.regions.iter().filter(|it| homes.contains(&it.name));
    let whole = regions.filter(|it| {
        it.nodes
            .iter()
            .all(|node| !there.silent.contains(&node.name))
    });
    if whole.count() * 2 > homes.len() {
        return Ok(());
    }
    Err(Failure::Node(format!(
        "some keys of `{keyspace}` may be missing because these nodes are not responding: {}; \
         nothing was restored. Start those nodes, or run `hansa admin recover` on the source \
         cluster",
        there.silent.join(", ")
    )))
}

/// Copies what all replicas of a shard have together that answer: one alone may lack a new key, or have an erased one.
async fn copy(
    from: &ReachableNodes,
    taker: &mut FailoverRequest<'_>,
    keyspace: &str,
    shard: u32,
) -> Result<(), Failure> {
    let failed = |error| Failure::Call(error, RESTORE.to_owned());
    let (mut all, mut accepted) = (Vec::new(), Accepted::default());
    for node in from.within(keyspace) {
        let mut pages = match node.read_keys(keyspace, shard).await {
            Err(error) if error.reason() == "NOT_HERE" => continue,
            pages => pages.map_err(failed)?,
        };
        while let Some(page) = pages.next().await.map_err(failed)? {
            all.extend(accepted.hold_back(page));
        }
    }
    let lacking = |why: String| {
        Failure::Node(format!(
            "--keys-from: cannot copy shard {shard} of `{keyspace}`: {why}"
        ))
    };
    // A replica without rows gives a last page, too.
    if all.is_empty() {
        return Err(lacking(
            "no node that stores this shard is responding".to_owned(),
        ));
    }
    all.extend(accepted.pages());
    for it in joined_if_whole(&all).map_err(lacking)? {
        merge(taker, keyspace, it.into()).await?;
    }
    Ok(())
}

/// Joined pages have new checksums: the node that takes them could not tell that one was damaged before.
fn joined_if_whole(pages: &[ShardPage]) -> Result<Vec<ShardPage>, String> {
    if pages.iter().any(|it| xxh3_64(&it.page) != it.check) {
        return Err(
            "a page was damaged in transit (checksum mismatch); run the command again".to_owned(),
        );
    }
    joined(pages).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_page_gets_no_new_checksum() {
        let mut pages = joined(&[]).unwrap();
        assert_eq!(joined_if_whole(&pages).unwrap(), pages);
        pages[0].check ^= 1;
        assert!(joined_if_whole(&pages).unwrap_err().contains("damaged"));
    }
}
