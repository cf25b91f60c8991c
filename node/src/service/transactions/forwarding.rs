//! Runs a `Kv.Transact` on the node that the core's [`Owners`] choose, and serves such a call from another node.
//!
//! The first node authorizes and audits the call. The owner runs it under the same cluster configuration, and never forwards it again.
//!
//! [`Owners`]: hansa_consistency::replica::Owners

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::replica::Forward;
use hansa_consistency::request::{Applied, Reason};
use hansa_consistency::transaction::{Call, doubt_message};
use hansa_proto::v1;
use hansa_proto::v1::peer_client::PeerClient;
use hansa_proto::v1::peer_transact_reply::Outcome;
use tokio::time::timeout;
use tonic::Code;

use super::items::ParsedTransaction;
use crate::driver::Caller;
use crate::failure::Failure;
use crate::limits::{FORWARDED_TRANSACTION_BYTES_MAX, MESSAGE_BYTES_MAX};
use crate::lock::lock;
use crate::service::Service;
use crate::settings::Names;

/// The errors of an owner that has only waited too long for the rows.
const WAITED: [Reason; 2] = [Reason::Contended, Reason::DeadlineExceeded];

/// The result of running a call on one node: the reply to the client, or else another node must run the call. The error says whether
/// the first node may still commit it.
type Run = Result<Result<v1::TransactReply, Failure>, Applied>;

/// Whether another node may run a call, as far as its keyspaces and its size go.
pub(super) fn may_leave(names: &Names, parsed: &ParsedTransaction) -> bool {
    // The values of encrypted rows are still plain here.
    let is_free = |id: KeyspaceId| {
        !names.topology().is_regional(id)
            && names.keys_of(id).is_none()
            && names.keyspace_names(id).is_some_and(|it| !it.restricted)
    };
    let (call, has_peers) = (&parsed.call, names.members().nth(1).is_some());
    has_peers
        && call.request_id.is_some()
        && call.may_write()
        && parsed.bytes <= FORWARDED_TRANSACTION_BYTES_MAX
        && call
            .targets
            .iter()
            .all(|it| is_free(it.row.shard().keyspace))
}

impl Service {
    /// Runs a call that [may leave](may_leave) this node. `parsed` is the content of `request`.
    pub(super) async fn run_here_or_elsewhere(
        self: &Arc<Service>,
        names: &Names,
        mut parsed: ParsedTransaction,
        mut request: v1::TransactRequest,
    ) -> Result<v1::TransactReply, Failure> {
        let (mut is_in_doubt, mut may_move) = (false, true);
        let result = loop {
            let is_disk_slow = self.metrics.syncs_are_slow();
            let forward = self.choose_owner(names, &mut parsed.call, is_disk_slow);
            let run = match forward {
                Some(it) => {
                    self.forward_transaction(names, &parsed.call, it, request.clone())
                        .await
                }
                None => {
                    // A call leaves once if the disk becomes slow while the call waits for its next attempt.
                    let watches_disk = std::mem::take(&mut may_move) && !is_disk_slow;
                    self.run_until_disk_is_slow(parsed.clone(), watches_disk)
                        .await
                }
            };
            let applied = match run {
                Ok(result) => break result,
                Err(applied) => applied,
            };
            if applied != Applied::No {
                (is_in_doubt, parsed.call.may_be_retry) = (true, true);
                let id = request
                    .options
                    .as_mut()
                    .and_then(|it| it.request_id.as_mut());
                if let Some(id) = id.filter(|it| it.attempt == 0) {
                    (id.attempt, id.first_node) = (1, names.node_name(self.node).to_owned());
                }
            }
        };
        result.map_err(|mut failure| {
            // Only the failure of an item is recorded, and so stops the earlier attempt.
            let is_recorded = is_item_failure(failure.reason, failure.failed_items());
            if is_in_doubt && !is_recorded && failure.applied == Applied::No {
                (failure.applied, failure.message) =
                    (Applied::Maybe, doubt_message(&failure.message));
            }
            failure
        })
    }

    async fn run_until_disk_is_slow(
        self: &Arc<Service>,
        parsed: ParsedTransaction,
        watches_disk: bool,
    ) -> Run {
        let (metrics, has_left) = (Arc::clone(&self.metrics), Arc::new(AtomicBool::new(false)));
        let leaves = Arc::clone(&has_left);
        let result = self.run_items(parsed, Vec::new(), move || {
            if watches_disk && metrics.syncs_are_slow() {
                leaves.store(true, Ordering::Relaxed);
                return Err(not_here());
            }
            Ok(())
        });
        match result.await {
            Err(failure) if has_left.load(Ordering::Relaxed) => Err(failure.applied),
            result => Ok(result),
        }
    }

    /// Decides whether another node runs a call now.
    fn choose_owner(&self, names: &Names, call: &mut Call, is_disk_slow: bool) -> Option<Forward> {
        let (now, mut owners) = (self.driver.monotonic(), lock(&self.transactions.owners));
        if owners.is_idle(now) && !is_disk_slow {
            return None;
        }
        let status = self.driver.status();
        call.describe(names.topology());
        call.measure_link(&status);
        let forward = owners.choose(call, &status, is_disk_slow, now);
        if forward.is_none() {
            owners.note_local_call(call, self.node);
        }
        forward
    }

    /// Sends a call to its owner.
    async fn forward_transaction(
        &self,
        names: &Names,
        call: &Call,
        forward: Forward,
        mut transaction: v1::TransactRequest,
    ) -> Run {
        let owners = &self.transactions.owners;
        let fail = |applied| {
            lock(owners).note_failure(forward.to, self.driver.monotonic());
            Err(applied)
        };
        let Some(channel) = self.neighbours().get(forward.to) else {
            return fail(Applied::No);
        };
        // The owner ends its attempts in time for its reply to arrive.
        let deadline_ms = (forward.patience * 7 / 8).as_millis().max(1) as u32;
        transaction.options.get_or_insert_default().deadline_ms = deadline_ms;
        let request = v1::PeerTransactRequest {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(self.node).to_owned(),
            configuration_version: names.version(),
            caller: Caller::current().number(),
            hot_item: forward.hot_target.map(|it| it as u32),
            transaction: Some(transaction),
        };
        let mut client = PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let reply = match timeout(forward.patience, client.transact(request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) if status.code() == Code::Unimplemented => return fail(Applied::No),
            Ok(Err(_)) | Err(_) => return fail(Applied::Maybe),
        };
        let result = match reply.outcome {
            Some(Outcome::Committed(it)) => Ok(self.as_forwarded(names, forward.to, it)),
            Some(Outcome::Error(error)) => {
                let applied = match error.applied() {
                    v1::Applied::No => Applied::No,
                    _ => Applied::Maybe,
                };
                let is_final = is_item_failure(&error.reason, &error.failed_items);
                match Reason::from_name(&error.reason) {
                    Some(reason)
                        if is_final || (!forward.may_return && WAITED.contains(&reason)) =>
                    {
                        let mut failure = Failure::rejected(reason, error.message);
                        (failure.applied, failure.session_token) =
                            (applied, error.session_token[..].into());
                        Err(failure.with_failed_items(error.failed_items))
                    }
                    _ => return fail(applied),
                }
            }
            None => return fail(Applied::Maybe),
        };
        if let Some(at) = forward.hot_target {
            let (owner, now) = (names.node(&reply.owner), self.driver.monotonic());
            lock(owners).note_reply(&call.targets[at].row, owner, now);
        }
        Ok(result)
    }

    /// Turns an owner's reply into that of this node.
    fn as_forwarded(
        &self,
        names: &Names,
        owner: NodeId,
        mut reply: v1::TransactReply,
    ) -> v1::TransactReply {
        let header = reply.header.get_or_insert_default();
        header.server_hlc = self.hlc().0;
        let receipt = header.receipt.get_or_insert_default();
        let here = names.node_name(self.node).to_owned();
        receipt.forwarded_to = std::mem::replace(&mut receipt.served_by, here);
        receipt.served_in = names.region_name(self.region()).to_owned();
        receipt.wan_round_trips += u32::from(names.region_of(owner) != self.region());
        reply
    }

    /// Serves a call that the node `from` has forwarded.
    pub(crate) async fn transact_for_peer(
        self: &Arc<Service>,
        from: NodeId,
        request: v1::PeerTransactRequest,
    ) -> v1::PeerTransactReply {
        let (names, mut owner) = (self.names(), None);
        let served = async {
            if request.configuration_version != names.version()
                || self.is_stopping()
                || self.is_drained()
                || self.metrics.syncs_are_slow()
            {
                return Err(not_here());
            }
            let transaction = request.transaction.unwrap_or_default();
            let parsed = self.parse_transaction(&names, transaction, None)?;
            let hot = request
                .hot_item
                .and_then(|it| parsed.call.targets.get(it as usize));
            if let Some(hot) = hot {
                let (status, now) = (self.driver.status(), self.driver.monotonic());
                let mut owners = lock(&self.transactions.owners);
                owner = owners.note_forwarded_call(&hot.row, from, &status, now);
            }
            let run = self.run_until_disk_is_slow(parsed, true).await;
            run.unwrap_or_else(|applied| {
                let mut failure = not_here();
                failure.applied = applied;
                Err(failure)
            })
        };
        let outcome = match Caller::of_peer(from, request.caller).scope(served).await {
            Ok(reply) => Outcome::Committed(reply),
            Err(failure) => Outcome::Error(failure.into_error(self.hlc())),
        };
        v1::PeerTransactReply {
            owner: owner.map_or_else(String::new, |it| names.node_name(it).to_owned()),
            outcome: Some(outcome),
        }
    }
}

fn not_here() -> Failure {
    Failure::rejected(
        Reason::NotHere,
        "this node does not run the transaction now; try another node",
    )
}

/// Whether an error says that a condition or a change of an item has failed. No other node would get another result.
fn is_item_failure(reason: &str, items: &[v1::FailedItem]) -> bool {
    !items.is_empty() && reason != Reason::Contended.name()
}
