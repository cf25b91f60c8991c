//! Registers the rows that this replica has queued, because they got a value without a transaction
//! (`consistency/src/replica/indexes/unchecked.rs`).
//!
//! A duplicate must be followed by a check that starts after the row's registration, because a running check may have passed the row. No
//! check starts while a node reports queued rows. So every round that begins while this queue has rows also covers all rows that join the
//! queue before it is empty again. A *run* lasts until then, and restarts only the check that existed at its beginning. Replicas that find
//! a duplicate at about the same time replace the same round, so the check usually restarts once.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use hansa_consistency::index::{IndexId, UniqueIndex};
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::{Answer, Command, Level, Reason, Request};
use tokio::time::{Instant, sleep};

use super::{PAGE_WITHIN, RETRY_AFTER};
use crate::driver::QueuedRow;
use crate::failure::Failure;
use crate::lock::lock;
use crate::service::Service;
use crate::service::indexes::AppliedCatalog;

/// The rows in one page, which are registered concurrently.
const PAGE_ROWS: usize = 128;

/// The shortest time between two log lines about one keyspace.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The round of each index's check at the beginning of a run.
type Rounds = BTreeMap<IndexId, u32>;

impl AppliedCatalog {
    fn rounds(&self) -> Rounds {
        let all = self.catalog.definitions();
        all.filter_map(|it| Some((it.own_id(), it.unique?.round)))
            .collect()
    }
}

impl Service {
    /// Empties the queues of all keyspaces concurrently, until the driver ends.
    pub(super) async fn check_queued_rows(&self) {
        let (mut driver, mut runs) = (self.driver.clone(), FuturesUnordered::new());
        let queues = &self.indexes.unique.queues;
        loop {
            tokio::select! {
                has_status = driver.next_status() => {
                    if !has_status {
                        return;
                    }
                    for keyspace in driver.unchecked_rows().into_keys() {
                        if let Entry::Vacant(entry) = lock(queues).entry(keyspace) {
                            entry.insert(Instant::now());
                            runs.push(self.empty_queue(keyspace));
                        }
                    }
                }
                Some(keyspace) = runs.next() => {
                    lock(queues).remove(&keyspace);
                }
            }
        }
    }

    /// Performs one run, and returns its keyspace.
    async fn empty_queue(&self, keyspace: KeyspaceId) -> KeyspaceId {
        let (mut rounds, mut log_at) = (None, Instant::now());
        loop {
            let failure = match self.check_queued_page(keyspace, &mut rounds).await {
                Ok(true) => continue,
                Ok(false) => return keyspace,
                Err(failure) => failure,
            };
            if log_at <= Instant::now() {
                log_at = Instant::now() + FAILURE_LOG_INTERVAL;
                tracing::warn!(
                    keyspace = self.names().keyspace_name(keyspace),
                    reason = failure.reason,
                    why = failure.message,
                    "cannot check the rows that have arrived for a unique index; retrying"
                );
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Checks the oldest rows, and removes them from the queue. Returns whether the queue certainly has further rows.
    async fn check_queued_page(
        &self,
        keyspace: KeyspaceId,
        rounds: &mut Option<Rounds>,
    ) -> Result<bool, Failure> {
        // The snapshot must include the removal of the previous page.
        if !self.driver.flush().await || !self.driver.accepts_proposals() {
            let message = "this node's disk is full or has failed";
            return Err(Failure::rejected(Reason::StoreFailed, message));
        }
        let page = self.driver.queued_rows(keyspace, PAGE_ROWS + 1).await;
        let mut page = page.map_err(|it| Failure::from_refusal(self.names().cluster(), it))?;
        let has_more = page.len() > PAGE_ROWS;
        page.truncate(PAGE_ROWS);
        // The core may have queued these rows for an index that this node has not applied yet.
        self.await_catalog_of_core(PAGE_WITHIN).await?;
        let (applied, deadline) = (self.applied_catalog(), self.after(PAGE_WITHIN));
        let rounds = rounds.get_or_insert_with(|| applied.rounds());

        let registrations = page
            .iter()
            .map(|it| self.register_queued(&applied, it, deadline));
        let results = join_all(registrations).await;
        let violated: BTreeSet<IndexId> = results.iter().flatten().flatten().copied().collect();
        for id in violated {
            self.restart_check(id, rounds.get(&id).copied()).await?;
        }
        let checked = results.iter().take_while(|it| it.is_ok()).count();
        if let Some(last) = page[..checked].last() {
            self.driver.confirm_checked_rows(keyspace, last.number);
        }
        let failure = results.into_iter().find_map(Result::err);
        failure.map_or(Ok(has_more), Err)
    }

    /// Returns the indexes in which the row is a duplicate. After a drop or a purge, no index covers the row.
    async fn register_queued(
        &self,
        applied: &AppliedCatalog,
        queued: &QueuedRow,
        deadline: Duration,
    ) -> Result<Vec<IndexId>, Failure> {
        let (row, mut violated) = (&queued.row, Vec::new());
        let covering: Vec<&UniqueIndex> = applied.covering(row).collect();
        if covering.is_empty() {
            return Ok(violated);
        }
        // The read makes a quorum accept the queued value. If it is forwarded, its context makes the other node wait for that value.
        let get = || Request::new(Command::Get(row.clone()), Level::Strong, deadline);
        let context = queued.writes.clone();
        let reply = match self.execute(Request { context, ..get() }).await {
            // The cluster has declared some of these writes lost. If it gets them after all, its replicas queue the row again.
            Err(failure) if failure.has_reason(Reason::SessionLost) => self.execute(get()).await,
            result => result,
        };
        let Answer::Read {
            found, expires_at, ..
        } = reply?.answer
        else {
            return Err(Failure::internal("internal error: a read returned no row"));
        };
        for index in covering {
            let registered = self.register_found(index, row, &found, expires_at, deadline);
            if !registered.await? {
                violated.push(index.index.id);
            }
        }
        Ok(violated)
    }
}
