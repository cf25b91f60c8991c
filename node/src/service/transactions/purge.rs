//! Delays the purge of a keyspace until its transactions have ended.
//!
//! A purge deletes the keyspace's intents and transaction records. Recovery would then abort a committed transaction in its other
//! keyspaces. The purging node therefore tells all reachable nodes to reject new transactions in the keyspace, and waits until none of
//! them has a transaction or an intent there. A quorum stores every intent that matters, so unreachable nodes can be skipped.

use std::time::Duration;

use futures_util::future::join_all;
use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::replica::Standing;
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use hansa_proto::v1::peer_client::PeerClient;
use tokio::time::{sleep, timeout};

use crate::failure::Failure;
use crate::limits::{APPLY_WITHIN, STATUS_INTERVAL};
use crate::service::Service;
use crate::settings::Names;

/// How long a purge waits. This covers the recovery of a transaction whose coordinator has just failed.
const QUIESCE_WITHIN: Duration = Duration::from_secs(5);

/// How long a node rejects transactions after a purge was announced. This covers the configuration change and its way to all nodes.
const CLOSED_FOR: Duration = APPLY_WITHIN.saturating_mul(2);

/// Whether the topology has the keyspace, and says that it is purged.
pub(super) fn is_purged(names: &Names, id: KeyspaceId) -> bool {
    names
        .topology()
        .keyspace(id)
        .is_some_and(|it| it.regions.is_empty())
}

impl Service {
    /// Waits for the transactions in the keyspaces that the change from `names` to `next` purges.
    pub(in crate::service) async fn quiesce_for_purge(
        &self,
        names: &Names,
        next: &Names,
    ) -> Result<(), Failure> {
        let purged: Vec<KeyspaceId> = names
            .topology()
            .unpurged_keyspaces()
            .filter(|id| is_purged(next, *id))
            .collect();
        let quiet = async {
            // A coordinator can leave an intent on a node that has already answered, so confirm the result with a second round.
            while self.quiesce_cluster(names, &purged).await
                || self.quiesce_cluster(names, &purged).await
            {
                sleep(STATUS_INTERVAL).await;
            }
        };
        if purged.is_empty() || timeout(QUIESCE_WITHIN, quiet).await.is_ok() {
            return Ok(());
        }
        // Only a purge can end the transactions of a lost keyspace.
        if purged
            .iter()
            .any(|id| self.is_lost_or_without_quorum(names, *id))
        {
            tracing::warn!(
                "purging an unavailable keyspace; its unfinished transactions may be applied only in part in other keyspaces"
            );
            return Ok(());
        }
        let message = "a keyspace to purge still has unfinished transactions, or a node did not report them in time; nothing was \
                       changed, so try again. If this persists, run `hansa check`";
        Err(Failure::rejected(Reason::Contended, message))
    }

    /// Calls [`Service::quiesce`] on all reachable nodes, and returns whether any of them may be busy.
    async fn quiesce_cluster(&self, names: &Names, keyspaces: &[KeyspaceId]) -> bool {
        let request = v1::PeerQuiesceRequest {
            cluster_id: names.cluster_id().to_owned(),
            node: names.node_name(self.node).to_owned(),
            keyspaces: keyspaces.iter().map(|it| it.0.into()).collect(),
        };
        let status = self.driver.status();
        let calls: Vec<_> = status
            .peers
            .iter()
            .filter(|it| it.reachable)
            .map(|it| self.quiesce_peer(it.node, request.clone()))
            .collect();
        let (is_busy, peers) = tokio::join!(self.quiesce(keyspaces), join_all(calls));
        is_busy || peers.contains(&true)
    }

    async fn quiesce_peer(&self, peer: NodeId, request: v1::PeerQuiesceRequest) -> bool {
        let Some(channel) = self.neighbours().get(peer) else {
            return true;
        };
        match timeout(
            QUIESCE_WITHIN / 2,
            PeerClient::new(channel).quiesce(request),
        )
        .await
        {
            Ok(Ok(reply)) => reply.into_inner().busy,
            Ok(Err(_)) | Err(_) => true,
        }
    }

    /// Briefly rejects new transactions in these keyspaces. Returns whether this node still has a transaction or an intent in them.
    pub(crate) async fn quiesce(&self, keyspaces: &[KeyspaceId]) -> bool {
        let mut is_busy = false;
        for id in keyspaces {
            is_busy |= self.transactions.admission.close(*id, CLOSED_FOR);
        }
        // A node that does not vote cannot remove its intents, and a purge may be the only way to free its disk.
        if is_busy || !self.driver.accepts_proposals() {
            return is_busy;
        }
        let is_current = self.driver.flush().await;
        let held = self.driver.intents().held();
        !is_current
            || keyspaces
                .iter()
                .any(|id| held.get(id).is_some_and(|it| *it > 0))
    }

    fn is_lost_or_without_quorum(&self, names: &Names, keyspace: KeyspaceId) -> bool {
        let (status, topology) = (self.driver.status(), names.topology());
        let peers = status.peers.iter();
        let mut reports = peers
            .clone()
            .filter_map(|it| self.heard().of(it.node))
            .chain([self.known()]);
        let voting = peers
            .filter(|it| it.reachable && it.votes)
            .map(|it| it.node);
        let voting: Vec<NodeId> = voting
            .chain((status.standing == Standing::Voting).then_some(self.node))
            .collect();
        let mut shards = 0..topology.keyspace(keyspace).map_or(0, |it| it.shards);
        reports.any(|it| it.lost_keyspaces.contains(&keyspace.0.into()))
            || shards.any(|index| {
                !topology
                    .voters(ShardId { keyspace, index })
                    .reached(|node| voting.contains(&node))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspace_that_the_node_has_not_learned_of_is_not_purged() {
        let names = crate::residency::tests::names();
        assert!(!is_purged(&names, KeyspaceId(0)) && !is_purged(&names, KeyspaceId(9)));
    }
}
