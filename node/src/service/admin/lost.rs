//! Reports keyspaces that lost their only voting replica: in the status, in errors, in a metric and in the log. Also rejects
//! topology changes that would move such a keyspace.

use std::collections::BTreeMap;

use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::unstable::{Reason, Refusal};
use hansa_proto::v1;

use crate::failure::Failure;
use crate::service::Edge;
use crate::settings::Names;

/// Returns the steps that make a lost keyspace available again.
fn advice(names: &Names, id: KeyspaceId) -> String {
    let name = names.keyspace_name(id);
    if names.dropped().any(|(dropped, _)| dropped == name) {
        return format!(
            "The keyspace is dropped. Salvage any rows that you still need, and then run `hansa topology apply --purge {name}`"
        );
    }
    let is_part = names
        .keyspace_names(id)
        .is_some_and(|it| it.part_of.is_some());
    let has_parts = names.keyspaces().iter().any(|it| it.part_of == Some(id));
    // A cluster of one node cannot drop the keyspace, because it has also lost the only vote on topology changes.
    let is_alone = names.members().count() == 1;
    if is_alone || id == KeyspaceId(0) || names.holds_keys(id) || is_part || has_parts {
        return "This keyspace cannot be dropped, so restore its backup into a new cluster with a \
                different cluster ID"
            .to_owned();
    }
    format!(
        "Save any rows that survived with `hansa backup create DIR {name} --skip-lost` or `hansa salvage`, because they may be newer \
         than your backup. Then run `hansa topology apply --set keyspaces.{name}=none --purge {name}`, create the keyspace again, and \
         restore it from the backups"
    )
}

/// Describes the keyspaces of the unrecoverable shards of a node.
fn describe(names: &Names, node: NodeId, shards: &[ShardId]) -> Vec<v1::LostKeyspace> {
    let mut counts: BTreeMap<KeyspaceId, u32> = BTreeMap::new();
    for shard in shards {
        // Do not report the system keyspace, which holds the cluster's own settings, separately: its shard is lost together with the
        // first shard of the first keyspace.
        // A keyspace that is not in the node's topology file is described once the node has adopted the cluster's configuration.
        if shard.keyspace != KeyspaceId::SYSTEM && names.keyspace_names(shard.keyspace).is_some() {
            *counts.entry(shard.keyspace).or_default() += 1;
        }
    }
    let lost = |(id, shards): (KeyspaceId, u32)| {
        let keyspace = names.keyspace_name(id);
        let all = names.topology().keyspace(id).map_or(0, |it| it.shards);
        v1::LostKeyspace {
            keyspace: keyspace.to_owned(),
            shards,
            message: format!(
                "keyspace {keyspace} is lost: {} lost its data and was the only voting replica of \
                 {shards} of the keyspace's {all} shards. {}",
                names.node_name(node),
                advice(names, id)
            ),
        }
    };
    counts.into_iter().map(lost).collect()
}

/// Whether the change from `names` to `next` starts to move a shard of `keyspace` whose only voter is `node`.
fn moves_lost_shard(names: &Names, next: &Names, node: NodeId, keyspace: KeyspaceId) -> bool {
    // Reject nothing while rebalancing is in progress, because it must remain free to finish or to be rolled back.
    if names.under_way().is_some() {
        return false;
    }
    let (old, new) = (names.topology(), next.topology());
    let is_moved = |shard: ShardId| {
        let (voters, replicas) = (old.voters(shard), new.replicas(shard));
        // If `replicas` is empty, the change permanently deletes (purges) the keyspace, which does not count as a move.
        voters.nodes().eq([node])
            && !replicas.is_empty()
            && (replicas != old.replicas(shard) || new.voters(shard) != voters)
    };
    let count = old.keyspace(keyspace).map_or(0, |it| it.shards);
    (0..count).any(|index| is_moved(ShardId { keyspace, index }))
}

impl Edge {
    /// Rejects a change that would move a lost shard, because its rebalancing could never finish.
    pub(in crate::service) fn reject_move_of_lost_keyspace(
        &self,
        names: &Names,
        next: &Names,
    ) -> Result<(), Failure> {
        for (node, _) in names.members() {
            let known = match node == self.node {
                true => self.known(),
                false => self.heard().of(node).unwrap_or_default(),
            };
            let moved = known
                .lost_keyspaces
                .iter()
                .filter_map(|it| u16::try_from(*it).ok().map(KeyspaceId))
                .filter(|it| *it != KeyspaceId::SYSTEM)
                .find(|it| moves_lost_shard(names, next, node, *it));
            if let Some(keyspace) = moved {
                return Err(Failure::change_refused(format!(
                    "this change would move shards of keyspace {}, which were lost with the data of \
                     {}; nothing was changed. Resolve the loss first. {}",
                    names.keyspace_name(keyspace),
                    names.node_name(node),
                    advice(names, keyspace)
                )));
            }
        }
        Ok(())
    }

    /// The keyspaces that this node could not recover after a data loss.
    pub(super) fn lost_keyspaces(&self) -> Vec<v1::LostKeyspace> {
        let shards = self.driver.unrecoverable_shards();
        describe(&self.names(), self.node, &shards)
    }

    /// Adds the keyspace's name and the advice to an error that reports a lost keyspace. The core does not know names.
    pub(in crate::service) fn name_lost_keyspace(
        &self,
        keyspace: KeyspaceId,
        mut refusal: Refusal,
    ) -> Refusal {
        if refusal.reason == Reason::KeyspaceLost && keyspace != KeyspaceId::SYSTEM {
            let names = self.names();
            refusal.message = format!(
                "keyspace {} is lost, because its only voting replica lost its data; nothing was \
                 applied. {}",
                names.keyspace_name(keyspace),
                advice(&names, keyspace)
            );
        }
        refusal
    }

    /// Logs each lost keyspace when the node finds the loss, and again after each restart, and updates the metric.
    /// Returns when the driver ends.
    pub(in crate::service) async fn log_lost_keyspaces(&self) {
        let mut driver = self.driver.clone();
        let mut logged: Vec<v1::LostKeyspace> = Vec::new();
        loop {
            let lost = self.lost_keyspaces();
            for it in lost.iter().filter(|it| !logged.contains(*it)) {
                tracing::error!(keyspace = %it.keyspace, "{}", it.message);
            }
            self.metrics.lost_keyspaces.set(lost.len() as i64);
            logged = lost;
            if !driver.next_status().await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{Reuse, TopologySpec};

    const FILE: &str = r#"cluster_id = "c"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" }] },
                   { name = "us", nodes = [{ name = "b", peer_address = "b:1", client_address = "b:2" }] }]
        keyspaces = [{ name = "carts", type = "register" },
                     { name = "drafts", type = "register", regions = ["eu"] }]"#;

    #[test]
    fn only_a_cluster_with_another_node_is_advised_to_drop_the_keyspace() {
        let advice_for = |file: &str| {
            let names = TopologySpec::from_text("t".as_ref(), file)
                .unwrap()
                .names()
                .unwrap();
            advice(&names, KeyspaceId(1))
        };
        assert!(advice_for(FILE).contains("--purge drafts"));
        let second_region = FILE.lines().find(|it| it.contains("b:1")).unwrap();
        assert!(advice_for(&FILE.replace(second_region, "]")).contains("into a new cluster"));
    }

    #[test]
    fn a_keyspace_without_a_known_name_is_not_described() {
        let names = TopologySpec::from_text("t".as_ref(), FILE)
            .unwrap()
            .names()
            .unwrap();
        let shards = [1, 2].map(|it| ShardId {
            keyspace: KeyspaceId(it),
            index: 0,
        });
        let lost = describe(&names, NodeId(0), &shards);
        assert!(lost.iter().map(|it| &it.keyspace).eq(["drafts"]));
    }

    /// Whether a change is rejected after node `a` has lost the keyspace `drafts`.
    fn is_rejected(set: &str, purge: &[String]) -> bool {
        let file = TopologySpec::from_text("t".as_ref(), FILE).unwrap();
        let values: Vec<String> = set.split(' ').map(str::to_owned).collect();
        let (names, wanted) = (file.names().unwrap(), file.with_values(&values).unwrap());
        let (next, _) = names
            .applying(&wanted, purge, 0, &Reuse::default())
            .unwrap();
        moves_lost_shard(&names, &next, NodeId(0), KeyspaceId(1))
    }

    #[test]
    fn only_changes_that_move_a_lost_shard_are_rejected() {
        let joins = |region: &str| {
            format!("nodes.z.region={region} nodes.z.peer_address=z:1 nodes.z.client_address=z:2")
        };
        assert!(is_rejected(&joins("eu"), &[]));
        assert!(is_rejected("keyspaces.drafts.regions=eu,us", &[]));
        assert!(!is_rejected(&joins("us"), &[]));
        assert!(!is_rejected("keyspaces.drafts=none", &[]));
        assert!(!is_rejected(
            "keyspaces.drafts=none",
            &["drafts".to_owned()]
        ));
    }
}
