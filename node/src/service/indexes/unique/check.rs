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
use crate::service::indexes::progress::{holders, unconfirmed};

/// The rows in one page, which are registered concurrently.
const PAGE_ROWS: usize = 256;

/// The time limit of one page.
const PAGE_WITHIN: Duration = Duration::from_secs(20);

/// The pause after a failed step.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The position of a check. It stays valid while the catalog has the same round.
struct Check {
    id: IndexId,
    round: u32,
    shard: u16,
    /// The storage key at which the shard's next page starts, or `None` for its first page.
    from: Option<Bytes>,
    duplicates: u64,
}

impl Edge {
    pub(in crate::service::indexes) fn checked_rows(&self, id: IndexId) -> u64 {
        lock(&self.indexes.unique.checked_rows)
            .get(&id)
            .copied()
            .unwrap_or(0)
    }

    /// Runs this node's checks until the future is dropped.
    pub(crate) async fn check_unique_indexes(self: &Arc<Edge>) {
        let mut configuration = self.watch_configuration();
        let mut checks: Vec<Check> = Vec::new();
        loop {
            let due = self.due_checks();
            checks.retain(|it| due.contains(&(it.id, it.round)));
            lock(&self.indexes.unique.checked_rows)
                .retain(|id, _| checks.iter().any(|it| it.id == *id));
            for &(id, round) in &due {
                if checks.iter().all(|it| it.id != id) && self.is_enforced_everywhere(id).await {
                    checks.push(Check {
                        id,
                        round,
                        shard: 0,
                        from: None,
                        duplicates: 0,
                    });
                }
            }
            let mut has_advanced = false;
            for check in &mut checks {
                match self.advance_check(check).await {
                    Ok(()) => has_advanced = true,
                    Err(failure) => tracing::warn!(
                        keyspace = self.names().keyspace_name(check.id.keyspace),
                        reason = failure.reason,
                        why = failure.message,
                        "cannot check a unique index for duplicates; retrying"
                    ),
                }
            }
            if due.is_empty() {
                // The sender belongs to `self`, so it is never dropped.
                let _ = configuration.changed().await;
            } else if !has_advanced {
                sleep(if checks.is_empty() {
                    STATUS_INTERVAL
                } else {
                    RETRY_AFTER
                })
                .await;
            }
        }
    }

    /// The indexes that this node must check, with their rounds.
    fn due_checks(&self) -> Vec<(IndexId, u32)> {
        let (names, applied) = (self.names(), self.applied_catalog());
        let due = |id: IndexId| {
            let unique = applied
                .catalog
                .uniqueness(id.number)
                .filter(|it| it.duplicates.is_none())?;
            let nodes = holders(&names, id.keyspace).into_keys();
            let checker = nodes.min_by_key(|it| names.is_witness(names.region_of(*it)))?;
            (checker == self.node).then_some((id, unique.round))
        };
        let all = applied.unique.values().flatten();
        all.filter_map(|it| due(it.index.index.id)).collect()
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
        *lock(&self.indexes.unique.checked_rows)
            .entry(check.id)
            .or_default() += rows.len() as u64;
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
    async fn register(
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
        let unique = applied
            .unique
            .get(&row.shard().keyspace)
            .into_iter()
            .flatten();
        for index in unique.map(|it| &it.index).filter(|it| it.covers(&row)) {
            if !self.register(index, row.clone(), deadline).await? {
                self.restart_check(index.index.id.number).await?;
            }
        }
        Ok(())
    }

    async fn restart_check(&self, number: u32) -> Result<(), Failure> {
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
