//! Runs a `Kv.Transact` on the node that the core's [`Owners`] choose, and serves such a call from another node.
//!
//! The first node authorizes and audits the call. The owner runs it under the same cluster configuration, and never forwards it again.
//!
//! [`Owners`]: hansa_consistency::transaction::Owners

use std::sync::Arc;

use hansa_consistency::key::NodeId;
use hansa_consistency::request::{Applied, Reason};
use hansa_consistency::transaction::{Call, Forward};
use hansa_proto::v1;
use hansa_proto::v1::peer_client::PeerClient;
use hansa_proto::v1::peer_transact_reply::Outcome;
use tokio::time::timeout;

use super::check_residency;
use crate::driver::Caller;
use crate::failure::Failure;
use crate::limits::{FORWARDED_TRANSACTION_BYTES_MAX, MESSAGE_BYTES_MAX};
use crate::lock::lock;
use crate::service::Service;
use crate::settings::Names;

/// The result of forwarding a call.
pub(super) enum Forwarded {
    Answered(Result<v1::TransactReply, Failure>),
    /// This node must run the call. The value says whether the owner may still commit it.
    Failed(Applied),
}

impl Service {
    /// Whether [`Service::choose_owner`] has anything to do.
    pub(super) fn may_forward(&self) -> bool {
        let is_idle = lock(&self.transactions.owners).is_idle(self.driver.monotonic());
        !is_idle || self.metrics.syncs_are_slow()
    }

    /// Decides whether another node runs a call whose keys and values have this size.
    pub(super) fn choose_owner(
        &self,
        names: &Names,
        call: &mut Call,
        bytes: usize,
    ) -> Option<Forward> {
        let (now, is_disk_slow) = (self.driver.monotonic(), self.metrics.syncs_are_slow());
        let status = self.driver.status();
        call.describe(names.topology());
        call.measure_link(&status);
        let keyspaces = Vec::from_iter(call.keyspaces.keys().copied());
        // The values of encrypted rows are still plain here.
        let must_stay = |id| names.topology().is_regional(id) || names.keys_of(id).is_some();
        let may_leave = bytes <= FORWARDED_TRANSACTION_BYTES_MAX
            && !keyspaces.iter().copied().any(must_stay)
            && matches!(check_residency(names, &keyspaces), Ok(false));
        let mut owners = lock(&self.transactions.owners);
        let forward = owners.choose(call, &status, is_disk_slow, now);
        let forward = forward.filter(|_| may_leave);
        if forward.is_none() {
            owners.note_local_call(call, self.node, now);
        }
        forward
    }

    /// Sends a call to its owner.
    pub(super) async fn forward_transaction(
        &self,
        names: &Names,
        call: &Call,
        forward: Forward,
        mut transaction: v1::TransactRequest,
    ) -> Forwarded {
        let Some(channel) = self.neighbours().get(forward.to) else {
            return Forwarded::Failed(Applied::No);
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
        let reply = timeout(forward.patience, client.transact(request)).await;
        let reply = reply
            .ok()
            .and_then(Result::ok)
            .map(tonic::Response::into_inner);
        let reply = reply.unwrap_or_default();
        let forwarded = match reply.outcome {
            Some(Outcome::Committed(it)) => {
                Forwarded::Answered(Ok(self.as_forwarded(names, forward.to, it)))
            }
            Some(Outcome::Error(error)) => of_error(error),
            None => Forwarded::Failed(Applied::Maybe),
        };
        let (now, mut owners) = (self.driver.monotonic(), lock(&self.transactions.owners));
        if matches!(forwarded, Forwarded::Failed(_)) {
            owners.note_failure(forward.to, now);
        } else if let Some((at, owner)) = forward.hot_target.zip(names.node(&reply.owner)) {
            owners.note_owner(&call.targets[at].row, owner, now);
        }
        forwarded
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
                let message = "this node does not run the transactions of other nodes now";
                return Err(Failure::rejected(Reason::NotHere, message));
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
            self.run_items(parsed, Vec::new()).await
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

/// Only the failure of an item is final. After any other error, the call may still succeed on this node.
fn of_error(error: v1::Error) -> Forwarded {
    if error.applied() != v1::Applied::No {
        return Forwarded::Failed(Applied::Maybe);
    }
    let reason = Reason::from_name(&error.reason).filter(|it| *it != Reason::Contended);
    let Some(reason) = reason.filter(|_| !error.failed_items.is_empty()) else {
        return Forwarded::Failed(Applied::No);
    };
    let mut failure =
        Failure::rejected(reason, error.message).with_failed_items(error.failed_items);
    failure.session_token = error.session_token[..].into();
    Forwarded::Answered(Err(failure))
}
