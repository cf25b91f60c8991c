//! Transactions across keys. The protocol is in the core (`consistency/src/unstable/transaction.rs`), and this directory runs it.
//!
//! `Edge::run_transaction` takes rows and a function of their values. A transaction passes three limits before its first step:
//!
//! 1. *Admission* rejects it if its caller already has too many transactions. The values that it reads later also count.
//! 2. It waits for the *latches* of the rows that it writes, and holds them until its reply.
//! 3. It waits for *capacity*, and holds that until its cleanup has ended. Slow cleanups therefore slow down new transactions.
//!
//! It then runs in its own task, so a client that disconnects does not leave rows locked. Its steps are exempt from the caller's limits.
//! If a unique index is created or dropped meanwhile, the task runs the transaction again under the new catalog.
//!
//! # Reading order
//!
//! 1. `transactions/items.rs`: `Kv.Transact`.
//! 2. This file: running a transaction.
//! 3. `transactions/admission.rs` and `transactions/latches.rs`: the first two limits.
//! 4. `transactions/host.rs`: the protocol's access to the node, and recovery.
//! 5. `transactions/evaluator.rs`: encrypted rows, and errors of the function.
//! 6. `transactions/purge.rs`: waiting for transactions before a keyspace is purged.

mod admission;
mod evaluator;
mod host;
mod items;
mod latches;
mod purge;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use hansa_consistency::configuration::FORMAT_4;
use hansa_consistency::key::{ClusterId, KeyspaceId};
use hansa_consistency::unstable::transaction::{
    self, AttemptIds, Call, Cleanup, Committed, KeptClaims, Observed, Verdict,
};
use hansa_consistency::unstable::{Command, Reason};
use hansa_proto::v1;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use self::admission::{Admission, Admitted};
use self::evaluator::NodeEvaluator;
use self::host::NodeHost;
use self::latches::{Latched, Latches};
use super::Edge;
use crate::driver::Caller;
use crate::failure::Failure;
use crate::limits::{TRANSACTION_UNIT_BYTES, TRANSACTION_UNITS_RUNNING_MAX};
use crate::lock::lock;
use crate::settings::Names;

/// A transaction stops waiting this long before its deadline, or halfway if that is later. If it started at the last moment, its outcome
/// would be unknown.
const TIME_TO_COMMIT: Duration = Duration::from_secs(1);

/// The part of an [`Edge`] that coordinates transactions.
pub(super) struct TransactionState {
    admission: Admission,
    latches: Latches,
    kept_claims: KeptClaims,
    /// The moving average of the time that the cleanups of committed transactions take.
    cleanup_time: Mutex<Duration>,
    capacity: Arc<Semaphore>,
    /// The sources of attempt IDs that no transaction is using.
    idle_ids: Mutex<Vec<AttemptIds>>,
}

impl Default for TransactionState {
    fn default() -> TransactionState {
        TransactionState {
            admission: Admission::default(),
            latches: Latches::default(),
            kept_claims: KeptClaims::default(),
            cleanup_time: Mutex::default(),
            capacity: Arc::new(Semaphore::new(TRANSACTION_UNITS_RUNNING_MAX)),
            idle_ids: Mutex::default(),
        }
    }
}

impl Edge {
    /// Runs a transaction whose rows the caller has validated and authorized. `bytes` is the size of its keys and values.
    ///
    /// `evaluate` may run several times, and its error ends the call. Values are never encrypted in `evaluate` or in the result.
    pub(crate) async fn run_transaction(
        self: &Arc<Edge>,
        mut call: Call,
        bytes: usize,
        mut evaluate: impl FnMut(&[Observed]) -> Result<Verdict, Failure> + Send + 'static,
    ) -> Result<Committed, Failure> {
        let caller = Caller::current();
        let started = self.start_transaction(caller, &mut call, bytes).await;
        let (mut admitted, latched, capacity) =
            started.inspect_err(|it| self.metrics.transactions.count_call(it.reason, 0))?;
        call.cleanup_time = *lock(&self.transactions.cleanup_time);
        let (edge, (reply_to, reply)) = (Arc::clone(self), oneshot::channel());
        tokio::spawn(async move {
            let host = NodeHost {
                edge: &edge,
                caller,
            };
            let mut ids = lock(&edge.transactions.idle_ids).pop().unwrap_or_default();
            let mut attempts = 0;
            let (result, cleanup) = loop {
                let within_limits = |values: &[Observed]| {
                    admitted.hold_values(
                        size_of_values(values, call.read_bytes_max)? / TRANSACTION_UNIT_BYTES,
                    )?;
                    evaluate(values)
                };
                let mut evaluator = NodeEvaluator::new(&edge, &call, &reply_to, within_limits);
                let ended = transaction::transact(&host, &call, &mut ids, &mut evaluator).await;
                let result = evaluator.into_result(ended.result, ended.attempts);
                attempts += ended.attempts;
                if !result.as_ref().is_err_and(Failure::is_outdated_plan) {
                    break (result, ended.cleanup);
                }
                // The next attempt must not meet the locks of this attempt. If they cannot be removed, recovery removes them.
                let is_unlocked = ended.cleanup.run(&host).await.is_ok();
                if !is_unlocked || !edge.await_replanning(call.catalog, call.deadline).await {
                    break (result, Cleanup::default());
                }
                edge.plan_transaction(&mut call);
            };
            let outcome = match &result {
                Ok(committed) if committed.replayed => "replayed",
                Ok(_) => "committed",
                Err(failure) => failure.reason,
            };
            edge.metrics.transactions.count_call(outcome, attempts);
            drop(latched);
            let (is_measured, replied) = (result.is_ok() && attempts > 0, Instant::now());
            // An error means that the client has stopped waiting.
            if reply_to.send(result).is_err() && call.needs_etags {
                // A later attempt from the same source would replace the outcome that the client's retry looks up.
                ids = AttemptIds::default();
            }
            if let Err(refusal) = cleanup.run(&host).await {
                tracing::debug!(
                    reason = refusal.reason.name(),
                    "cannot unlock the rows of a transaction; leaving them to recovery"
                );
            } else if is_measured {
                let mut average = lock(&edge.transactions.cleanup_time);
                *average = (*average * 3 + replied.elapsed()) / 4;
            }
            lock(&edge.transactions.idle_ids).push(ids);
            drop((admitted, capacity));
        });
        let ended =
            |_| Failure::internal("internal error: the transaction's task ended without a result");
        reply.await.map_err(ended)?
    }

    /// Checks that this node may run the transaction, adds its unique indexes, and waits for its turn.
    async fn start_transaction(
        &self,
        caller: Caller,
        call: &mut Call,
        bytes: usize,
    ) -> Result<(Admitted, Latched, OwnedSemaphorePermit), Failure> {
        self.check_joined()?;
        let mut keyspaces: Vec<KeyspaceId> = call
            .targets
            .iter()
            .map(|it| it.row.shard().keyspace)
            .collect();
        keyspaces.sort_unstable();
        keyspaces.dedup();
        let names = self.names();
        check_residency(&names, &keyspaces)?;
        let is_regional = |it: &KeyspaceId| names.topology().is_regional(*it);
        call.region = keyspaces.iter().any(is_regional).then(|| self.region());
        if call.region.is_some() && !keyspaces.iter().all(is_regional) {
            return Err(Failure::level_not_supported(
                "a transaction cannot combine regional keyspaces with other keyspaces; split the transaction",
            ));
        }
        self.check_transaction_at_site(&keyspaces, call.deadline)
            .await?;
        // If the format is known to be older, the core rejects the first step.
        self.await_format(FORMAT_4, call.deadline).await?;
        self.plan_transaction(call);
        for target in &call.targets {
            self.hot_keys().note(&Command::Get(target.row.clone()));
        }
        let state = &self.transactions;
        // The transaction's record counts as one row, and so does the owner row of each unique value.
        let owners = call.targets.iter().map(|target| {
            let covering = call.unique.iter().filter(|it| it.covers(&target.row));
            covering.count()
        });
        let rows = call.targets.len() + 1 + owners.sum::<usize>();
        let units = rows + bytes / TRANSACTION_UNIT_BYTES;
        let admitted = state.admission.admit(caller, units, keyspaces)?;
        let left = call.deadline.saturating_sub(self.driver.monotonic());
        let start_by = Instant::now() + left.saturating_sub(TIME_TO_COMMIT.min(left / 2));
        let latched = state
            .latches
            .acquire(&call.targets, start_by)
            .await
            .map_err(|index| contended(call, index))?;
        let capacity = Arc::clone(&state.capacity).acquire_many_owned(units as u32);
        match timeout_at(start_by, capacity).await {
            Ok(Ok(capacity)) => Ok((admitted, latched, capacity)),
            _ => Err(admission::overloaded()),
        }
    }

    /// Whether a transaction or its cleanup is running.
    pub(crate) fn has_transactions(&self) -> bool {
        self.transactions.capacity.available_permits() < TRANSACTION_UNITS_RUNNING_MAX
    }
}

/// Returns the size of the values that a transaction has read, unless it exceeds the limit.
fn size_of_values(values: &[Observed], limit: usize) -> Result<usize, Failure> {
    let bytes = Observed::total_bytes(values);
    if bytes > limit {
        let message = format!(
            "the rows with a condition, `add`, `read` or a unique index hold {bytes} bytes, but a transaction can read at most {limit}, \
             so nothing was written; use fewer or smaller rows"
        );
        return Err(Failure::invalid("items", message));
    }
    Ok(bytes)
}

/// The error for a transaction that did not get the latch of the target at `index`.
fn contended(call: &Call, index: usize) -> Failure {
    let item = v1::FailedItem {
        index: index as u32,
        reason: Reason::Contended.name().to_owned(),
        current: None,
    };
    Failure::from_refusal(ClusterId(0), call.contended(index)).with_failed_items(vec![item])
}

/// The transaction's record lists all keys, and can be stored in any of its keyspaces. A restricted keyspace can therefore be combined
/// only with keyspaces in the same regions.
fn check_residency(names: &Names, keyspaces: &[KeyspaceId]) -> Result<(), Failure> {
    let is_restricted = |id: KeyspaceId| names.keyspace_names(id).is_some_and(|it| it.restricted);
    let Some(restricted) = keyspaces.iter().copied().find(|it| is_restricted(*it)) else {
        return Ok(());
    };
    // During a rebalancing, a keyspace is also stored in its previous regions.
    let regions = |id: KeyspaceId| {
        let before = names.under_way().and_then(|it| it.from.keyspace(id));
        let mut regions = names.holders(id).to_vec();
        regions.extend(before.iter().flat_map(|it| &it.regions));
        regions.sort_unstable();
        regions.dedup();
        regions
    };
    let allowed = regions(restricted);
    match keyspaces.iter().find(|it| regions(**it) != allowed) {
        Some(other) => Err(Failure::mixed_residency(
            names.keyspace_name(restricted),
            names.keyspace_name(*other),
        )),
        None => Ok(()),
    }
}
