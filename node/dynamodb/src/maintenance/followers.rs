//! Starts and stops the followers of the keyspaces whose tables have streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hansa_node::endpoint::LocalNode;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::catalog::{Catalog, Listing};
use crate::streams::follower::watch_lease;
use crate::streams::rows::{ROWS_LAST, Shard, slices};
use crate::table::{Stream, Table};

const LOOK_EVERY: Duration = Duration::from_millis(200);

/// How long a follower outlasts the last stream of its keyspace, so that a new stream need not wait for the lease.
const LINGERS: Duration = Duration::from_secs(30);

/// Runs the followers that this node's tables need, until the future is dropped.
pub(crate) async fn run(node: LocalNode, catalog: Arc<Catalog>) {
    let (mut tasks, mut listing) = (JoinSet::new(), Listing::default());
    // The task of each slice, and the last time at which a table needed it.
    let mut slices: BTreeMap<(String, Shard), (AbortHandle, Instant)> = BTreeMap::new();
    loop {
        sleep(LOOK_EVERY).await;
        let is_serving = node.check_serving().is_ok();
        let tables = match is_serving {
            true => catalog.probable_tables(&mut listing).await,
            false => Vec::new(),
        };
        for (keyspace, shard) in needed_slices(&node, &tables) {
            let slice = slices.entry((keyspace.clone(), shard)).or_insert_with(|| {
                (
                    tasks.spawn(watch_lease(node.clone(), keyspace, shard)),
                    Instant::now(),
                )
            });
            slice.1 = Instant::now();
        }
        let is_unused = |needed_at: Instant| !is_serving || needed_at.elapsed() > LINGERS;
        for (_, (task, _)) in slices.extract_if(.., |_, it| is_unused(it.1)) {
            task.abort();
        }
        while tasks.try_join_next().is_some() {}
    }
}

fn needed_slices(node: &LocalNode, tables: &[Arc<Table>]) -> Vec<(String, Shard)> {
    let (mut needed, region) = (Vec::new(), node.region());
    let expired_ms = node.now_ms().saturating_sub(ROWS_LAST.as_millis() as u64);
    let has_pages = |it: &Stream| {
        it.paged_from_ms.is_some() && it.closed_ms.is_none_or(|closed| closed > expired_ms)
    };
    let with_streams = tables.iter().filter(|it| it.streams.iter().any(has_pages));
    for keyspace in BTreeSet::from_iter(with_streams.map(|it| &it.keyspace)) {
        let facts = node.keyspace(keyspace).ok();
        let Some(facts) = facts.filter(|it| !it.is_regional || it.voters.contains(&region)) else {
            continue;
        };
        let region = node.region_number(&region).filter(|_| facts.is_regional);
        let shards = (0..slices(facts.shards) as u8).map(|slice| Shard { region, slice });
        needed.extend(shards.map(|it| (keyspace.clone(), it)));
    }
    needed
}
