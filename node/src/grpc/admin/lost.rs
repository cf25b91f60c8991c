//! Reports keyspaces that lost their only voting replica: in the status, in errors and in the log.

use std::collections::BTreeMap;

use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::replica::KEYSPACE_LOST;
use hansa_consistency::request::Refusal;
use hansa_proto::v1;

use crate::grpc::Edge;
use crate::settings::Names;

/// Returns the steps that make a lost keyspace available again.
fn advice(names: &Names, id: KeyspaceId) -> String {
    let name = names.keyspace_name(id);
    if names.dropped().any(|(dropped, _)| dropped == name) {
        return format!("The keyspace is dropped: run `hansa topology apply --purge {name}`");
    }
    let is_part = names
        .keyspace_names(id)
        .is_some_and(|it| it.part_of.is_some());
    let has_parts = names.keyspaces().iter().any(|it| it.part_of == Some(id));
    if id == KeyspaceId(0) || names.holds_keys(id) || is_part || has_parts {
        return "This keyspace cannot be dropped, so restore its backup into a new cluster with a \
                different cluster ID"
            .to_owned();
    }
    format!(
        "Export any rows that you still need, run `hansa topology apply --set \
         keyspaces.{name}=none --purge {name}`, create the keyspace again, and restore it from a \
         backup"
    )
}

/// Describes the keyspaces of the unrecoverable shards of a node.
fn describe(names: &Names, node: NodeId, shards: &[ShardId]) -> Vec<v1::LostKeyspace> {
    let mut counts: BTreeMap<KeyspaceId, u32> = BTreeMap::new();
    for shard in shards {
        // The system shard is lost together with the first shard of the first keyspace.
        if shard.keyspace != KeyspaceId::SYSTEM {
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

impl Edge {
    /// The keyspaces that this node could not recover after a data loss.
    pub(super) fn lost_keyspaces(&self) -> Vec<v1::LostKeyspace> {
        let shards = self.driver.unrecoverable_shards();
        describe(&self.names(), self.node, &shards)
    }

    /// Adds the keyspace's name and the advice to a refusal that reports a lost keyspace. The core does not know names.
    pub(in crate::grpc) fn name_lost_keyspace(
        &self,
        keyspace: KeyspaceId,
        mut refusal: Refusal,
    ) -> Refusal {
        if refusal.message == KEYSPACE_LOST && keyspace != KeyspaceId::SYSTEM {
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

    /// Logs each lost keyspace when the node finds the loss, and again after each restart. Returns when the driver ends.
    pub(in crate::grpc) async fn log_lost_keyspaces(&self) {
        let mut driver = self.driver.clone();
        let mut logged: Vec<v1::LostKeyspace> = Vec::new();
        loop {
            let lost = self.lost_keyspaces();
            for it in lost.iter().filter(|it| !logged.contains(*it)) {
                tracing::error!(keyspace = %it.keyspace, "{}", it.message);
            }
            logged = lost;
            if !driver.next_status().await {
                return;
            }
        }
    }
}
