//! Gives the core's coordinator access to this node, and recovers the attempts that other coordinators have abandoned.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::{Command, Reason, Refusal, Reply, Request};
use hansa_consistency::transaction::{self, Abandoned, Host, IntentStep, Recovered};
use tokio::time::Instant;

use crate::driver::{Caller, GroupMemory};
use crate::failure::Failure;
use crate::limits::{RECOVERIES_RUNNING_MAX, TRANSACTION_GROUP_READ_BYTES_MAX};
use crate::service::Service;

/// The shortest time between two log lines about failed recoveries.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct NodeHost<'a> {
    pub(super) service: &'a Service,
    pub(super) caller: Caller,
}

impl NodeHost<'_> {
    /// Sends a round of reads. If the group's first values do not fit, it waits for memory for half of its time, and reads again. A
    /// discarded value becomes an error, for which the coordinator knows whether the transaction may have committed.
    async fn read(
        &self,
        memory: &GroupMemory,
        requests: Vec<Request>,
    ) -> Vec<Result<Reply, Refusal>> {
        let driver = &self.service.driver;
        let again = memory.begin_round().then(|| requests.clone());
        let mut results = driver.submit_admitted(self.caller, requests).await;
        if let Some(again) = again
            && let Some(bytes) = memory.shortfall()
            && bytes <= TRANSACTION_GROUP_READ_BYTES_MAX
        {
            results.clear();
            let deadline = again.iter().map(|it| it.deadline).min().unwrap_or_default();
            let patience = deadline.saturating_sub(driver.monotonic()) / 2;
            // Without the charge, the members whose values are small can still continue.
            memory.reserve(bytes, patience).await;
            results = driver.submit_admitted(self.caller, again).await;
        }
        results
    }
}

impl Host for NodeHost<'_> {
    async fn send(&self, requests: Vec<Request>) -> Vec<Result<Reply, Refusal>> {
        let keyspaces: Vec<KeyspaceId> = requests
            .iter()
            .map(|it| it.command.shard().keyspace)
            .collect();
        let (driver, capacity) = (&self.service.driver, &self.service.transactions.capacity);
        let is_decision =
            |it: &&Request| matches!(it.command, Command::Intent(_, IntentStep::Decide { .. }));
        let decision_sent = requests.first().filter(is_decision).map(|_| Instant::now());
        capacity.note_backlog(driver.backlog());
        let is_read = |it: &Request| GroupMemory::row_read_by(&it.command).is_some();
        let results = match GroupMemory::current().filter(|_| requests.iter().all(is_read)) {
            Some(memory) => self.read(&memory, requests).await,
            None => driver.submit_admitted(self.caller, requests).await,
        };
        capacity.note_backlog(driver.backlog());
        if let (Some(sent), [Ok(_)]) = (decision_sent, results.as_slice()) {
            capacity.note_decision(keyspaces[0], sent.elapsed());
        }
        let results = results.into_iter().zip(keyspaces);
        results
            .map(|(result, id)| result.map_err(|it| self.service.name_lost_keyspace(id, it)))
            .collect()
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn now(&self) -> Duration {
        self.service.driver.monotonic()
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn is_purged(&self, keyspace: KeyspaceId) -> bool {
        super::purge::is_purged(&self.service.names(), keyspace)
    }

    fn has_too_many_values(&self) -> bool {
        GroupMemory::current().is_some_and(|it| it.has_too_many_values())
    }

    fn release_values(&self) {
        if let Some(memory) = GroupMemory::current() {
            memory.release_values();
        }
    }
}

impl Service {
    /// Adds the likely cause to a `CONTENDED` error if one of the request's keyspaces has locks that waiting will not release.
    pub(in crate::service) fn explain_stuck_locks<'a>(
        &self,
        failure: &mut Failure,
        mut keyspaces: impl Iterator<Item = &'a KeyspaceId>,
    ) {
        if failure.has_reason(Reason::Contended)
            && keyspaces.any(|it| self.driver.intents().is_stuck(*it))
        {
            failure.message.push_str(
                ". This node cannot recover an interrupted transaction, whose rows stay locked until all of its keyspaces are available; \
                 run `hansa check`",
            );
        }
    }

    /// Recovers the attempts that the replica reports, until the future is dropped.
    pub(crate) async fn recover_transactions(&self) {
        let (mut running, mut log_at) = (FuturesUnordered::new(), Instant::now());
        loop {
            let has_capacity = running.len() < RECOVERIES_RUNNING_MAX && !self.is_stopping();
            tokio::select! {
                attempt = self.driver.intents().begin_recovery(), if has_capacity => running.push(self.recover_attempt(attempt)),
                Some(result) = running.next() => log_failure(result, &mut log_at),
                else => return,
            }
        }
    }

    async fn recover_attempt(&self, attempt: Abandoned) -> Result<Recovered, Refusal> {
        let host = NodeHost {
            service: self,
            caller: Caller::NODE,
        };
        let result = transaction::recover(&host, &attempt).await;
        self.driver
            .intents()
            .end_recovery(&attempt, result.is_err());
        self.metrics.transactions.count_recovery(match result {
            Ok(Recovered::Committed) => "committed",
            Ok(Recovered::Released) => "released",
            Err(_) => "failed",
        });
        result
    }
}

/// Logs a failed recovery, but not before `log_at`.
fn log_failure(result: Result<Recovered, Refusal>, log_at: &mut Instant) {
    if let Err(refusal) = result
        && *log_at <= Instant::now()
    {
        *log_at = Instant::now() + FAILURE_LOG_INTERVAL;
        tracing::warn!(
            reason = refusal.reason.name(),
            why = refusal.message,
            "cannot recover a transaction, so its rows stay locked; retrying"
        );
    }
}
