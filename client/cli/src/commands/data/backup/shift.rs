//! Decides how far `hansa backup restore` moves the times in a backup back, if they are ahead of the cluster's time.
//!
//! A repeated restore must use the same *shift*, even if the backup is no longer ahead by then. With a smaller shift, its rows would replace
//! the writes that were made since the first restore. The cluster therefore stores the shift in each keyspace, before the first row.

use std::collections::BTreeMap;
use std::path::Path;

use hansa_backup::encryption::Key;
use hansa_backup::page::newest_write_ms;
use hansa_client::admin::RestoreProgressRequest;
use hansa_client::{Admin, Bytes, Error};
use hansa_consistency::clock::Hlc;
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;

use super::files::{Plan, StoredPage};
use crate::connect::nodes::{ClusterInfo, ReachableNodes};
use crate::terminal::exit::{Failure, RESTORE};

/// The shift in milliseconds of each keyspace that has one.
pub(super) type Shifts = BTreeMap<String, u64>;

/// Finds the latest write in a backup, in the pages that the restore reads to verify the files.
pub(super) struct NewestWrite<'a> {
    directory: &'a Path,
    key: &'a Key,
    /// The time of the write, or the error of the first page that could not be decrypted or decoded.
    time_ms: Result<u64, String>,
}

impl<'a> NewestWrite<'a> {
    /// Returns `None` if the backup cannot be ahead of the cluster.
    pub(super) fn if_needed(
        directory: &'a Path,
        plan: &Plan,
        key: &'a Key,
        cluster: &ClusterInfo,
    ) -> Option<NewestWrite<'a>> {
        // A cluster's time never goes back, unless the cluster has lost the store from which the backup was salvaged.
        let may_be_ahead = plan.cluster_id != cluster.id || !plan.incarnations.is_empty();
        may_be_ahead.then_some(NewestWrite {
            directory,
            key,
            time_ms: Ok(0),
        })
    }

    /// The time of the latest write in Unix milliseconds, unless a page was unreadable.
    pub(super) fn time_ms(&self) -> Option<u64> {
        self.time_ms.as_ref().ok().copied()
    }

    pub(super) fn add(&mut self, file: &str, page: StoredPage) {
        let Ok(newest_ms) = self.time_ms else {
            return;
        };
        let page = self.key.decrypt(file, page);
        let written_ms =
            page.and_then(|it| newest_write_ms(&it.page.into()).map_err(|error| error.to_string()));
        self.time_ms = written_ms.map(|it| it.max(newest_ms)).map_err(|what| {
            let path = self.directory.join(file);
            format!("{}: {what}; nothing was restored", path.display())
        });
    }
}

/// Returns the shifts of an earlier restore of this backup, and stores new shifts if the backup is ahead.
pub(super) async fn decide(
    newest: Option<NewestWrite<'_>>,
    plan: &Plan,
    nodes: &ReachableNodes,
) -> Result<Shifts, Failure> {
    let mut shifts = Shifts::new();
    let Some(newest) = newest else {
        return Ok(shifts);
    };
    let newest_ms = newest.time_ms.map_err(Failure::local)?;
    let ahead_ms = ahead_ms(newest_ms, plan, nodes).await?;
    for keyspace in &plan.keyspaces {
        let request = RestoreProgressRequest {
            keyspace: keyspace.name.clone(),
            previous: Bytes::new(),
            next: ahead_ms.map_or_else(Bytes::new, |it| it.to_be_bytes().to_vec().into()),
            backup_id: Some(plan.id),
        };
        let mut failover = nodes.failover(&keyspace.name)?;
        let reply = failover.run(|node| node.restore_progress(request.clone()));
        if let Some(bytes) = reply.await.map_err(failed)?.record.first_chunk() {
            shifts.insert(keyspace.name.clone(), u64::from_be_bytes(*bytes));
        }
    }
    Ok(shifts)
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

fn failed(error: Error) -> Failure {
    Failure::Call(error, RESTORE.to_owned())
}
