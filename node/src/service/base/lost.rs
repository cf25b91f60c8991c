//! Reports keyspaces that lost their only voting replica: in the status, in errors, in a metric and in the log.

use std::collections::BTreeMap;

use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::request::{Reason, Refusal};
use hansa_proto::v1;

use crate::service::Service;
use crate::settings::Names;

/// Returns the steps that make a lost keyspace available again.
pub(in crate::service) fn advice(names: &Names, id: KeyspaceId) -> String {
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

impl Service {
    /// The keyspaces that this node could not recover after a data loss.
    pub(in crate::service) fn lost_keyspaces(&self) -> Vec<v1::LostKeyspace> {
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
    use crate::settings::TopologySpec;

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
}
