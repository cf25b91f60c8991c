//! Makes unchecked rows the owners of their unique values, and counts the duplicates among them.
//!
//! The check of a whole index runs on one node, which holds the keyspace and is therefore allowed to read it. Registering a row twice does
//! no harm, so the check simply starts again after a restart.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use hansa_consistency::key::{Row, ShardId, key_prefix, prefix_end};
use hansa_consistency::request::{Found, Level, ScannedRow};
use hansa_consistency::unstable::index::{IndexId, UniqueIndex};
use hansa_consistency::unstable::transaction::{Call, Target, Verdict};
use hansa_consistency::unstable::{Answer, Command, Reason, Request, Scan};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
use crate::limits::{APPLY_WITHIN, STATUS_INTERVAL};
use crate::lock::lock;
use crate::service::Edge;
use crate::service::indexes::catalog::Definition;
use crate::service::indexes::progress::{holders, unconfirmed};

/// The rows in one page, which are registered concurrently.
const PAGE_ROWS: usize = 256;

/// The time limit of one page.
const PAGE_WITHIN: Duration = Duration::from_secs(20);

/// The pause after a failed step.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The progress of a check. It stays valid while the catalog has the same round.
#[derive(Clone)]
pub(super) struct Check {
    id: IndexId,
    round: u32,
    shard: u16,
    /// The storage key at which the shard's next page starts, or `None` for its first page.
    from: Option<Bytes>,
    rows: u64,
    duplicates: u64,
}

impl Check {
    fn new(id: IndexId, round: u32) -> Check {
        Check {
            id,
            round,
            shard: 0,
            from: None,
            rows: 0,
            duplicates: 0,
        }
    }
}

impl Edge {
    pub(in crate::service::indexes) fn checked_rows(&self, id: IndexId) -> u64 {
        let checks = lock(&self.indexes.unique.checks);
        checks.get(&id).map_or(0, |it| it.rows)
    }

    /// Runs this node's checks until the future is dropped.
    pub(crate) async fn check_unique_indexes(self: &Arc<Edge>) {
        let mut configuration = self.watch_configuration();
        let checks = &self.indexes.unique.checks;
        loop {
            let due = self.due_checks();
            lock(checks).retain(|_, it| due.contains(&(it.id, it.round)));
            let mut has_advanced = false;
            for &(id, round) in &due {
                let running = lock(checks).get(&id).cloned();
                if running.is_none() && !self.is_enforced_everywhere(id).await {
                    continue;
                }
                let mut check = running.unwrap_or_else(|| Check::new(id, round));
                match self.advance_check(&mut check).await {
                    Ok(()) => has_advanced = true,
                    Err(failure) => tracing::warn!(
                        keyspace = self.names().keyspace_name(check.id.keyspace),
                        reason = failure.reason,
                        why = failure.message,
                        "cannot check a unique index for duplicates; retrying"
                    ),
                }
                lock(checks).insert(id, check);
            }
            if due.is_empty() {
                // The sender belongs to `self`, so it is never dropped.
                let _ = configuration.changed().await;
            } else if !has_advanced {
                let has_failed = !lock(checks).is_empty();
                sleep(if has_failed {
                    RETRY_AFTER
                } else {
                    STATUS_INTERVAL
                })
                .await;
            }
        }
    }

    /// The indexes that this node must check, with their rounds.
    fn due_checks(&self) -> Vec<(IndexId, u32)> {
        let (names, applied) = (self.names(), self.applied_catalog());
        let due = |index: &Definition| {
            let id = IndexId {
                keyspace: index.keyspace(),
                number: index.number,
            };
            // The index of a purged keyspace is not in effect.
            applied.unique_index(id)?;
            let nodes = holders(&names, id.keyspace).into_keys();
            let checker = nodes.min_by_key(|it| names.is_witness(names.region_of(*it)))?;
            (checker == self.node).then_some((id, index.unique?.round))
        };
        let all = applied.catalog.definitions();
        all.filter(|it| it.is_checking()).filter_map(due).collect()
    }

    async fn is_enforced_everywhere(&self, id: IndexId) -> bool {
        let names = self.names();
        let progress = self
            .cluster_progress(&names, Instant::now() + APPLY_WITHIN)
            .await;
        let key = (id.keyspace.0.into(), id.number);
        unconfirmed(&names, &progress, key, |it| it.enforced)
            .next()
            .is_none()
    }

    /// Checks the next page, or stores the result after the last page.
    async fn advance_check(self: &Arc<Edge>, check: &mut Check) -> Result<(), Failure> {
        let applied = self.applied_catalog();
        let Some(index) = applied.unique_index(check.id).map(|it| &it.index) else {
            return Ok(());
        };
        if check.shard == index.shards {
            let (number, round, found) = (check.id.number, check.round, Some(check.duplicates));
            let ended = self.change_catalog(|it| Ok(it.set_check(number, round, found)));
            return ended.await.map(drop);
        }
        let shard = ShardId {
            keyspace: check.id.keyspace,
            index: check.shard,
        };
        let start = key_prefix(shard, &index.index.key_prefix);
        let end = prefix_end(&start).unwrap_or_default();
        let scan = Scan::ascending(
            shard.keyspace,
            check.from.clone().unwrap_or(start),
            end,
            PAGE_ROWS,
        );
        let deadline = self.after(PAGE_WITHIN);
        let page = self
            .execute(Request::new(Command::Scan(scan), Level::Strong, deadline))
            .await?;
        let Answer::Page { rows, next } = page.answer else {
            return Err(Failure::internal("internal error: a scan returned no page"));
        };
        let mut duplicates = 0;
        for is_unique in join_all(
            rows.iter()
                .map(|it| self.register_scanned(index, it, deadline)),
        )
        .await
        {
            duplicates += u64::from(!is_unique?);
        }
        check.rows += rows.len() as u64;
        check.duplicates += duplicates;
        check.shard += u16::from(next.is_none());
        check.from = next;
        Ok(())
    }

    /// Returns `false` if another row owns the value of this row.
    async fn register_scanned(
        &self,
        index: &UniqueIndex,
        scanned: &ScannedRow,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        let Found::Value(value) = &scanned.found else {
            return Ok(true);
        };
        let times = (self.hlc(), scanned.expires_at);
        let Some(request) = index.first_registration(&scanned.row, value, times, deadline) else {
            return Ok(true);
        };
        match self.execute(request).await {
            Err(failure) if failure.has_reason(Reason::ConditionFailed) => {
                self.register(index, scanned.row.clone(), deadline).await
            }
            result => result.map(|_| true),
        }
    }

    /// Makes a row the owner of its current value with a transaction. Returns `false` if another row owns that value.
    pub(in crate::service::indexes) async fn register(
        &self,
        index: &UniqueIndex,
        row: Row,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        let (reads, writes) = (true, false);
        let call = Call {
            unique: vec![index.clone()],
            registers_owners: true,
            ..Call::new(vec![Target { row, reads, writes }], deadline)
        };
        let edge = self.shared()?;
        match edge
            .run_transaction(call, 0, |_| Ok(Verdict::Commit(vec![None])))
            .await
        {
            Err(failure) if failure.has_reason(Reason::NotUnique) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Registers a row that a restore has merged. If the row is a duplicate, the whole index is checked again, because the restore may be
    /// about to change the other row.
    pub(crate) async fn register_restored_row(
        &self,
        row: Row,
        deadline: Duration,
    ) -> Result<(), Failure> {
        let applied = self.applied_catalog();
        let unique = applied.unique_indexes(row.shard().keyspace);
        for index in unique.filter(|it| it.covers(&row)) {
            if !self.register(index, row.clone(), deadline).await? {
                self.restart_check(index.index.id.number).await?;
            }
        }
        Ok(())
    }

    pub(in crate::service::indexes) async fn restart_check(
        &self,
        number: u32,
    ) -> Result<(), Failure> {
        let round = || {
            self.applied_catalog()
                .catalog
                .uniqueness(number)
                .map(|it| it.round)
        };
        let seen = round();
        let _turn = self.indexes.unique.restarting.lock().await;
        // A check that has started meanwhile also covers this row.
        let Some(seen) = seen.filter(|_| seen == round()) else {
            return Ok(());
        };
        let edge = self.shared()?;
        edge.change_catalog(|it| Ok(it.set_check(number, seen, None)))
            .await
            .map(drop)
    }
}
