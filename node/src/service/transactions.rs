//! Transactions across keys. The protocol is in the core (`consistency/src/transaction.rs`), and this directory runs it.
//!
//! `Service::run_transaction` takes rows and a function of their values. A transaction passes three limits before its first step:
//!
//! 1. *Admission* rejects it if its caller already has too many transactions.
//! 2. It waits for *capacity*, and holds that until its cleanup has ended. Slow cleanups therefore slow down new transactions.
//! 3. It waits in the core's *queue* while another group of its lane writes one of its rows, and usually joins that group.
//!
//! The values that a group reads are charged to the memory budget (`driver/budget/group.rs`).
//!
//! Each group runs in its own task, so a client that disconnects does not leave rows locked. Its steps are exempt from the callers' limits.
//! If a unique index is created or dropped meanwhile, the transaction runs again under the new catalog.
//!
//! # Reading order
//!
//! 1. `transactions/items.rs`: `Kv.Transact`. `transactions/atomic.rs` converts a strong atomic write to that call.
//! 2. This file: running a transaction.
//! 3. `transactions/admission.rs` and `transactions/capacity.rs`: the first two limits.
//! 4. `transactions/host.rs`: the protocol's access to the node, and recovery.
//! 5. `transactions/member.rs`: encrypted rows, errors of the function, and the reply.
//! 6. `transactions/forwarding.rs`: running a transaction on another node.
//! 7. `transactions/purge.rs`: waiting for transactions before a keyspace is purged.

mod admission;
mod atomic;
mod capacity;
mod forwarding;
mod host;
mod items;
mod member;
mod purge;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hansa_consistency::key::{ClusterId, KeyspaceId};
use hansa_consistency::replica::Owners;
use hansa_consistency::request::{Command, Reason};
use hansa_consistency::transaction::{
    self, AttemptIds, Call, Committed, Group, Host as _, KeptClaims, Observed, Queue, Queued,
    Verdict,
};
use hansa_proto::v1;
use tokio::time::{Instant, timeout_at};

use self::admission::Admission;
use self::capacity::Capacity;
use self::host::NodeHost;
use self::member::{Accepted, NodeMember};
use super::Service;
use crate::driver::{Caller, GroupMemory};
use crate::failure::Failure;
use crate::limits::TRANSACTION_UNIT_BYTES;
use crate::lock::lock;
use crate::settings::Names;

/// A transaction stops waiting this long before its deadline, or halfway if that is later. If it started at the last moment, its outcome
/// would be unknown.
const TIME_TO_COMMIT: Duration = Duration::from_secs(1);

/// How long after its deadline a transaction still waits for its group, whose steps end by the latest deadline of any member.
const REPLY_GRACE: Duration = Duration::from_millis(100);

/// The part of a [`Service`] that coordinates transactions.
#[derive(Default)]
pub(super) struct TransactionState {
    admission: Admission,
    queue: Queue<NodeMember>,
    kept_claims: KeptClaims,
    owners: Mutex<Owners>,
    /// The moving average of the time that the cleanups of committed transactions take.
    cleanup_time: Mutex<Duration>,
    capacity: Capacity,
    /// The sources of attempt IDs that no group is using.
    idle_ids: Mutex<Vec<AttemptIds>>,
}

impl Service {
    /// Runs a transaction whose rows the caller has validated and authorized. `bytes` is the size of its keys and values.
    ///
    /// `evaluate` may run several times, and its error ends the call. Values are never encrypted in `evaluate` or in the result.
    pub(crate) async fn run_transaction(
        self: &Arc<Service>,
        mut call: Call,
        bytes: usize,
        mut evaluate: impl FnMut(&[Observed]) -> Result<Verdict, Failure> + Send + 'static,
    ) -> Result<Committed, Failure> {
        let inspect_types = self.type_inspector(&call);
        let evaluate = move |values: &[Observed]| evaluate(values).inspect(&inspect_types);
        let accepted = self.accept_transaction(&mut call, bytes, evaluate).await;
        let accepted =
            accepted.inspect_err(|it| self.metrics.transactions.count_call(it.reason))?;
        call.cleanup_time = *lock(&self.transactions.cleanup_time);
        loop {
            let planned = Arc::new(call.clone());
            let result = self.run_in_group(planned, &accepted).await;
            if !result.as_ref().is_err_and(Failure::is_outdated_plan) {
                return result;
            } else if !self.await_replanning(call.catalog, call.deadline).await {
                return result.inspect_err(|it| self.metrics.transactions.count_call(it.reason));
            }
            self.plan_transaction(&mut call);
        }
    }

    /// Queues a call, and waits for its reply.
    async fn run_in_group(
        self: &Arc<Service>,
        call: Arc<Call>,
        accepted: &Arc<Accepted>,
    ) -> Result<Committed, Failure> {
        let (member, mut reply) = NodeMember::new(self, Arc::clone(&call), Arc::clone(accepted));
        let ticket = match self.transactions.queue.push(member) {
            Queued::Started(group) => {
                self.spawn_group(group);
                None
            }
            Queued::Waiting(ticket) => Some(ticket),
        };
        let left = call.deadline.saturating_sub(self.driver.monotonic());
        // A full group returns members to the queue, so a call can still be there at its deadline.
        for limit in [self.start_by(&call), Instant::now() + left + REPLY_GRACE] {
            if let Ok(result) = timeout_at(limit, &mut reply).await {
                let message = "internal error: the transaction's task ended without a result";
                return result.unwrap_or_else(|_| Err(Failure::internal(message)));
            }
            if let Some((_, index)) = ticket.and_then(|it| self.transactions.queue.cancel(it)) {
                self.start_waiting_groups();
                let counts = &self.metrics.transactions;
                counts.count_call(Reason::Contended.name());
                return Err(contended(&call, index));
            }
        }
        let cluster = self.names().cluster();
        Err(Failure::from_refusal(cluster, call.timed_out()))
    }

    fn start_waiting_groups(self: &Arc<Service>) {
        for group in self.transactions.queue.start() {
            self.spawn_group(group);
        }
    }

    fn spawn_group(self: &Arc<Service>, group: Group<NodeMember>) {
        let caller = group.first().map_or(Caller::NODE, NodeMember::caller);
        let service = Arc::clone(self);
        tokio::spawn(async move {
            let (state, host) = (
                &service.transactions,
                NodeHost {
                    service: &service,
                    caller,
                },
            );
            let mut ids = lock(&state.idle_ids).pop().unwrap_or_default();
            let ended = GroupMemory::new(service.budget(), caller)
                .scope(transaction::coordinate(&host, group, &mut ids))
                .await;
            if !ended.lost_turns.rows.is_empty() {
                let status = service.driver.status();
                lock(&state.owners).note_lost_turns(&ended.lost_turns, &status, host.now());
            }
            service.start_waiting_groups();
            let (is_measured, replied) = (ended.cleanup.follows_commit(), Instant::now());
            if let Err(refusal) = ended.cleanup.run(&host).await {
                tracing::debug!(
                    reason = refusal.reason.name(),
                    "cannot unlock the rows of a transaction; leaving them to recovery"
                );
            } else if is_measured {
                let mut average = lock(&state.cleanup_time);
                *average = (*average * 3 + replied.elapsed()) / 4;
            }
            lock(&state.idle_ids).push(ids);
            drop(ended.members);
        });
    }

    /// The time at which a call stops waiting for other transactions.
    fn start_by(&self, call: &Call) -> Instant {
        let left = call.deadline.saturating_sub(self.driver.monotonic());
        Instant::now() + left.saturating_sub(TIME_TO_COMMIT.min(left / 2))
    }

    /// Checks that this node may run the transaction, completes its call, and waits for capacity.
    async fn accept_transaction(
        &self,
        call: &mut Call,
        bytes: usize,
        evaluate: impl FnMut(&[Observed]) -> Result<Verdict, Failure> + Send + 'static,
    ) -> Result<Arc<Accepted>, Failure> {
        self.check_joined()?;
        let mut keyspaces: Vec<KeyspaceId> = call
            .targets
            .iter()
            .map(|it| it.row.shard().keyspace)
            .collect();
        keyspaces.sort_unstable();
        keyspaces.dedup();
        let names = self.names();
        call.is_restricted = check_residency(&names, &keyspaces)?;
        let is_regional = |it: &KeyspaceId| names.topology().is_regional(*it);
        call.region = keyspaces.iter().any(is_regional).then(|| self.region());
        if call.region.is_some() && !keyspaces.iter().all(is_regional) {
            return Err(Failure::level_not_supported(
                "a transaction cannot combine regional keyspaces with other keyspaces; split the transaction",
            ));
        }
        self.check_transaction_at_site(&keyspaces, call.deadline)
            .await?;
        call.describe(names.topology());
        call.measure_link(&self.driver.status());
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
        let caller = Caller::current();
        let admitted = state.admission.admit(caller, units, keyspaces)?;
        self.await_session(caller, call).await?;
        let running = state.capacity.acquire(caller, units, self.start_by(call));
        Ok(Accepted::new(caller, admitted, running.await?, evaluate))
    }

    /// Waits until this region has the writes of the session that the call needs. Otherwise a group would wait for them, with all of its members.
    async fn await_session(&self, caller: Caller, call: &Call) -> Result<(), Failure> {
        if call.context.is_empty() || call.region.is_some() || !call.may_write() {
            return Ok(());
        }
        let rows = call.targets.iter().map(|it| (it.row.shard(), &it.row));
        let rows = BTreeMap::from_iter(rows).into_values();
        let requests = rows.map(|it| call.local_read(it)).collect();
        let results = NodeHost {
            service: self,
            caller,
        }
        .send(requests)
        .await;
        match results.into_iter().find_map(Result::err) {
            Some(refusal) => Err(Failure::from_refusal(self.names().cluster(), refusal)),
            None => Ok(()),
        }
    }

    /// Whether a transaction or its cleanup is running.
    pub(crate) fn has_transactions(&self) -> bool {
        !self.transactions.capacity.is_idle()
    }
}

/// The error for a transaction that is still waiting in the queue for the target at `index`.
fn contended(call: &Call, index: usize) -> Failure {
    let item = v1::FailedItem {
        index: index as u32,
        reason: Reason::Contended.name().to_owned(),
        current: None,
    };
    Failure::from_refusal(ClusterId(0), call.contended(index)).with_failed_items(vec![item])
}

/// The transaction's record lists all keys, and can be stored in any of its keyspaces. A restricted keyspace can therefore be combined
/// only with keyspaces in the same regions. Returns whether there is such a keyspace.
fn check_residency(names: &Names, keyspaces: &[KeyspaceId]) -> Result<bool, Failure> {
    let is_restricted = |id: KeyspaceId| names.keyspace_names(id).is_some_and(|it| it.restricted);
    let Some(restricted) = keyspaces.iter().copied().find(|it| is_restricted(*it)) else {
        return Ok(false);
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
        None => Ok(true),
    }
}
