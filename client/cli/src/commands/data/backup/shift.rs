//! Decides how far `hansa backup restore` moves the times in a backup back, if they are ahead of the cluster's time.
//!
//! A repeated restore must use the same *shift*, even if the backup is no longer ahead by then. With a smaller shift, its rows would replace
//! the writes that were made since the first restore. The cluster therefore stores the shift in each keyspace, before the first row.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use hansa_backup::encryption::Key;
use hansa_backup::page::newest_write_ms;
use hansa_client::admin::RestoreProgressRequest;
use hansa_client::{Admin, Bytes, Error};
use hansa_consistency::clock::Hlc;
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;
use tokio::time::sleep;

use super::files::{Plan, Reader};
use crate::connect::nodes::{ClusterInfo, ReachableNodes};
use crate::terminal::exit::{Failure, RESTORE};

/// How long the nodes of a new cluster may take to agree on a stored format that can hold a shift.
const SETTLES_WITHIN: Duration = Duration::from_secs(15);

const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The shift in milliseconds of each keyspace that has one.
pub(super) type Shifts = BTreeMap<String, u64>;

/// Returns the shifts of an earlier restore of this backup, and stores new shifts if the backup is ahead.
pub(super) async fn decide(
    directory: &Path,
    plan: &Plan,
    key: &Key,
    nodes: &ReachableNodes,
    cluster: &ClusterInfo,
) -> Result<Shifts, Failure> {
    let mut shifts = Shifts::new();
    // A cluster's time never goes back, unless the cluster has lost the store from which the backup was salvaged.
    if plan.cluster_id == cluster.id && plan.incarnations.is_empty() {
        return Ok(shifts);
    }
    let newest_ms = newest_ms(directory, plan, key)?;
    let ahead_ms = ahead_ms(newest_ms, plan, nodes).await?;
    // Nodes that do not report a lead cannot store a shift.
    if cluster.statuses.iter().any(|it| it.time_lead_ms.is_none()) {
        return match ahead_ms {
            None => Ok(shifts),
            Some(ahead_ms) => Err(Failure::local(format!(
                "the backup is {ahead_ms} ms ahead of the time of cluster `{}`; nothing was restored. Upgrade all nodes to version 0.4.0 \
                 or later, and run the command again",
                cluster.id
            ))),
        };
    }
    for keyspace in &plan.keyspaces {
        let request = RestoreProgressRequest {
            keyspace: keyspace.name.clone(),
            previous: Bytes::new(),
            next: ahead_ms.map_or_else(Bytes::new, |it| it.to_be_bytes().to_vec().into()),
            backup_id: Some(plan.id),
        };
        let record = exchange(nodes, &request).await?;
        if let Some(bytes) = record.first_chunk() {
            shifts.insert(keyspace.name.clone(), u64::from_be_bytes(*bytes));
        }
    }
    Ok(shifts)
}

/// The time of the latest write in the backup.
fn newest_ms(directory: &Path, plan: &Plan, key: &Key) -> Result<u64, Failure> {
    let mut newest_ms = 0;
    for shard in plan.shards() {
        let file = shard.file();
        let damaged = |what: String| {
            let path = directory.join(&file);
            Failure::local(format!("{}: {what}; nothing was restored", path.display()))
        };
        let mut pages = Reader::open(directory, &file, plan.id).map_err(damaged)?;
        while let Some(page) = pages.next().map_err(damaged)? {
            let page = key.decrypt(&file, page).map_err(damaged)?;
            let written_ms = newest_write_ms(&page.page.into());
            newest_ms = newest_ms.max(written_ms.map_err(|it| damaged(it.to_string()))?);
        }
    }
    Ok(newest_ms)
}

/// How far this time is ahead of the cluster's time, or `None` if the cluster accepts it.
async fn ahead_ms(
    time_ms: u64,
    plan: &Plan,
    nodes: &ReachableNodes,
) -> Result<Option<u64>, Failure> {
    let Some(keyspace) = plan.keyspaces.first() else {
        return Ok(None);
    };
    let mut failover = nodes.failover(&keyspace.name)?;
    let status = failover.run(Admin::status).await.map_err(failed)?;
    let ahead_ms = time_ms.saturating_sub(Hlc(status.server_hlc).ms());
    Ok((ahead_ms > CLOCK_AHEAD_MAX_MS).then_some(ahead_ms))
}

/// Returns the stored record, which is empty if there is none.
async fn exchange(
    nodes: &ReachableNodes,
    request: &RestoreProgressRequest,
) -> Result<Bytes, Failure> {
    let (mut failover, began) = (nodes.failover(&request.keyspace)?, Instant::now());
    loop {
        let reply = failover.run(|node| node.restore_progress(request.clone()));
        let error = match reply.await {
            Ok(reply) => return Ok(reply.record),
            Err(error) => error,
        };
        let lacks_format = error.reason() == "NOT_SERVED";
        if lacks_format && request.next.is_empty() {
            // A cluster that does not write the format yet cannot have a record.
            return Ok(Bytes::new());
        }
        if !lacks_format || began.elapsed() >= SETTLES_WITHIN {
            return Err(failed(error));
        }
        sleep(RETRY_AFTER).await;
    }
}

fn failed(error: Error) -> Failure {
    Failure::Call(error, RESTORE.to_owned())
}
