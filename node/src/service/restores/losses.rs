//! Asks the voters of a keyspace whether it is lost, right before its purge. Their periodic reports may be several seconds old.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_proto::v1;

use crate::service::Service;
use crate::service::base::reports::{ReportParts, standing};
use crate::settings::Names;

/// The voters of each shard of a keyspace.
fn voters_by_shard(names: &Names, keyspace: KeyspaceId) -> Vec<Vec<NodeId>> {
    let topology = names.topology();
    let count = topology.keyspace(keyspace).map_or(0, |it| it.shards);
    let voters = |index| {
        let voters = topology.voters(ShardId { keyspace, index });
        voters.nodes().collect::<Vec<_>>()
    };
    (0..count).map(voters).collect()
}

/// Whether a node reports the keyspace as lost, or a shard has no voter that confirms its data. A node that does not vote yet may still
/// find a loss.
fn may_be_lost(
    keyspace: &str,
    shards: &[Vec<NodeId>],
    statuses: &BTreeMap<NodeId, v1::StatusReply>,
) -> bool {
    let votes = |node: &NodeId| {
        let status = statuses.get(node);
        status.is_some_and(|it| it.standing() == v1::Standing::Voting)
    };
    let mut reported = statuses.values().flat_map(|it| &it.lost_keyspaces);
    reported.any(|it| it.keyspace == keyspace) || shards.iter().any(|it| !it.iter().any(votes))
}

impl Service {
    /// Returns for each keyspace among `purge` whether it is lost, or its voters do not confirm the opposite.
    pub(super) async fn check_for_losses(
        &self,
        names: &Names,
        purge: &[String],
    ) -> BTreeMap<KeyspaceId, bool> {
        let mut keyspaces = Vec::new();
        for id in names.topology().unpurged_keyspaces() {
            if purge.iter().any(|it| it == names.keyspace_name(id)) {
                keyspaces.push((id, voters_by_shard(names, id)));
            }
        }
        let voters: BTreeSet<NodeId> = keyspaces.iter().flat_map(|it| it.1.concat()).collect();
        let calls: Vec<_> = voters.iter().map(|it| self.current_status(*it)).collect();
        let replies = voters.iter().zip(join_all(calls).await);
        let statuses: BTreeMap<NodeId, v1::StatusReply> = replies
            .filter_map(|(node, status)| Some((*node, status?)))
            .collect();
        keyspaces
            .into_iter()
            .map(|(id, shards)| (id, may_be_lost(names.keyspace_name(id), &shards, &statuses)))
            .collect()
    }

    /// Returns a status with at least the node's state and its lost keyspaces, or `None` if the node does not respond.
    async fn current_status(&self, node: NodeId) -> Option<v1::StatusReply> {
        let status = self.driver.status();
        if node == self.node {
            return Some(v1::StatusReply {
                standing: standing(&status.standing).into(),
                lost_keyspaces: self.lost_keyspaces(),
                ..v1::StatusReply::default()
            });
        }
        let peer = status.peers.iter().find(|it| it.node == node)?;
        self.peer_report(peer, ReportParts::Usual).await.status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspace_counts_as_lost_unless_a_voter_of_each_shard_confirms_its_data() {
        let status = |standing: v1::Standing| v1::StatusReply {
            standing: standing.into(),
            ..v1::StatusReply::default()
        };
        let [voting, asking, silent] = [0, 1, 2].map(NodeId);
        let mut reporting = status(v1::Standing::Voting);
        reporting.lost_keyspaces.push(v1::LostKeyspace {
            keyspace: "stock".to_owned(),
            ..v1::LostKeyspace::default()
        });
        let statuses =
            BTreeMap::from([(voting, reporting), (asking, status(v1::Standing::Asking))]);
        for (keyspace, shards, expected) in [
            ("orders", vec![vec![voting]], false),
            ("orders", vec![vec![voting, silent]], false),
            ("stock", vec![vec![voting]], true),
            ("orders", vec![vec![voting], vec![silent]], true),
            ("orders", vec![vec![asking]], true),
        ] {
            assert_eq!(
                may_be_lost(keyspace, &shards, &statuses),
                expected,
                "{keyspace} {shards:?}"
            );
        }
    }
}
