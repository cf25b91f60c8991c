//! Decides when a running node may *heal*: restart, discard its damaged shards, and copy them from its peers (`open/heal.rs`).
//!
//! The node then recovers as after a data loss. It cannot vote until every other replica has responded, and if too many replicas
//! lose their votes at once, none can recover. The node therefore makes its peers verify their files, and waits for these
//! conditions:
//!
//! - Every peer that shares a shard with the node is voting, and has no damage other than damaged rows.
//! - Each shard that the node discards is intact on one of these peers.
//! - The node's disk has space for the copies that healing makes.
//!
//! Two damaged nodes must not heal at the same time. Each announces its intent in its report before it queries its peers, so at
//! least one of them sees the other's intent. A node that sees such an intent withdraws for a random time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::topology::Topology;
use hansa_proto::v1;

use crate::lock::lock;
use crate::service::Service;
use crate::service::base::reports::ReportParts;
use crate::settings::Names;

/// The mean time between two attempts.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// The state of this node's wait for its turn to heal.
#[derive(Default)]
pub(super) struct HealingWait(Mutex<LastAttempt>);

#[derive(Default)]
struct LastAttempt {
    is_announced: bool,
    /// Describes what prevented the last attempt.
    awaited: Vec<String>,
}

impl HealingWait {
    pub(super) fn awaited(&self) -> Vec<String> {
        lock(&self.0).awaited.clone()
    }
}

fn number(shard: ShardId) -> u32 {
    u32::from_be_bytes(shard.prefix())
}

/// Whether a node would need a peer in order to recover. During rebalancing, it may need any peer.
fn needs(names: &Names, node: NodeId, peer: NodeId) -> bool {
    let topology = names.topology();
    let is_shared = |shard: ShardId| {
        let replicas = topology.replicas(shard);
        [node, peer]
            .iter()
            .all(|it| replicas.values().any(|nodes| nodes.contains(it)))
    };
    names.under_way().is_some() || topology.shards().any(is_shared)
}

/// Describes the peers that prevent a node from discarding these shards.
fn obstacles(
    topology: &Topology,
    shards: &BTreeSet<ShardId>,
    reports: &BTreeMap<NodeId, v1::NodeReport>,
) -> Vec<String> {
    let lacks_needed_rows = |node: &NodeId| {
        let lacks = |node: NodeId, shard: &ShardId| {
            let files = reports.get(&node).map(|it| it.files.as_ref());
            files.is_none_or(|it| it.is_some_and(|it| it.damaged_shards.contains(&number(*shard))))
        };
        let has_no_source = |shard: &ShardId| {
            let voters = topology.voters(*shard);
            voters.contains(*node) && voters.nodes().all(|it| lacks(it, shard))
        };
        shards.iter().any(has_no_source)
    };
    let obstacle = |(node, report): (&NodeId, &v1::NodeReport)| {
        let votes = |it: &v1::StatusReply| {
            it.standing() == v1::Standing::Voting && it.disk_trouble.is_empty()
        };
        let why = match &report.files {
            _ if !report.status.as_ref().is_some_and(votes) => "",
            Some(files) if files.votes_at_risk || lacks_needed_rows(node) => {
                ", which is damaged too"
            }
            Some(files) if files.healing || !files.verified => "",
            _ => return None,
        };
        Some(format!("{}{why}", report.node))
    };
    reports.iter().filter_map(obstacle).collect()
}

impl Service {
    /// Reports the state of this node's files to a peer. Makes the background verification (`scrub.rs`) check the files unless it has
    /// recently done so.
    pub(crate) fn file_check(&self) -> v1::FileCheck {
        let verdict = self.metrics.verification.recent_verdict();
        let damaged = verdict.iter().flat_map(|it| &it.damaged_rows);
        v1::FileCheck {
            verified: verdict.is_some(),
            healing: lock(&self.admin.healing.0).is_announced,
            votes_at_risk: verdict.as_ref().is_some_and(|it| it.has_other_damage),
            damaged_shards: damaged.copied().map(number).collect(),
        }
    }

    /// Returns whether this node may discard these shards and heal now. After `true`, the node must restart, because its intent stays
    /// announced and keeps its peers from healing. Before it returns `false`, the call sleeps until the next attempt is due.
    pub(crate) async fn try_to_take_healing_turn(
        &self,
        shards: &BTreeSet<ShardId>,
        has_room: bool,
    ) -> bool {
        let awaited = match (has_room, shards.is_empty()) {
            (false, _) => vec!["free disk space".to_owned()],
            (true, true) => Vec::new(),
            (true, false) => {
                lock(&self.admin.healing.0).is_announced = true;
                let (names, status) = (self.names(), self.driver.status());
                let needed = status
                    .peers
                    .iter()
                    .filter(|it| !it.evicted && needs(&names, self.node, it.node));
                let (nodes, calls): (Vec<_>, Vec<_>) = needed
                    .map(|it| (it.node, self.peer_report(it, ReportParts::Files)))
                    .unzip();
                obstacles(
                    names.topology(),
                    shards,
                    &nodes.into_iter().zip(join_all(calls).await).collect(),
                )
            }
        };
        let is_announced = awaited.is_empty();
        *lock(&self.admin.healing.0) = LastAttempt {
            is_announced,
            awaited,
        };
        if !is_announced {
            tokio::time::sleep(RETRY_AFTER.mul_f64(0.5 + rand::random::<f64>())).await;
        }
        is_announced
    }
}
