//! Decides when a running node may give up damaged shards.
//!
//! The node then recovers as after a data loss. It cannot vote until every other replica has responded, and if too many replicas do
//! this at once, none can recover. The node therefore waits until all peers that share a shard with it are voting.
//!
//! Two damaged nodes exclude each other. Each announces its intent in its status before it queries its peers, and withdraws for a
//! random time if a peer has announced the same. At least one of two concurrent nodes sees the other's intent.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_proto::v1;

use crate::lock::lock;
use crate::service::Edge;
use crate::settings::Names;

/// The mean time between two attempts.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// The progress of the wait, as the node's status shows it.
#[derive(Default)]
pub(super) struct HealingTurn(Mutex<Turn>);

#[derive(Clone, Default)]
pub(super) struct Turn {
    pub(super) is_announced: bool,
    /// The names of the peers that were not ready at the last attempt.
    pub(super) awaited: Vec<String>,
}

impl HealingTurn {
    pub(super) fn get(&self) -> Turn {
        lock(&self.0).clone()
    }
}

fn is_ready(status: &v1::StatusReply) -> bool {
    status.standing() == v1::Standing::Voting && status.disk_trouble.is_empty() && !status.healing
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

impl Edge {
    /// Returns whether this node may give up shards now. If so, it must restart, because its peers wait for it. If not, the call
    /// returns when it is time for another attempt.
    pub(crate) async fn try_to_take_healing_turn(&self) -> bool {
        lock(&self.admin.healing.0).is_announced = true;
        let (names, status) = (self.names(), self.driver.status());
        let needed = status
            .peers
            .iter()
            .filter(|it| !it.evicted && needs(&names, self.node, it.node));
        // A node whose disk has failed has stopped its heartbeats, so it does not know which peers are reachable.
        let calls: Vec<_> = needed.map(|it| self.peer_report(it, true)).collect();
        let reports = join_all(calls).await.into_iter();
        let awaited: Vec<String> = reports
            .filter(|it| !it.status.as_ref().is_some_and(is_ready))
            .map(|it| it.node)
            .collect();
        let is_announced = awaited.is_empty();
        *lock(&self.admin.healing.0) = Turn {
            is_announced,
            awaited,
        };
        if !is_announced {
            tokio::time::sleep(RETRY_AFTER.mul_f64(0.5 + rand::random::<f64>())).await;
        }
        is_announced
    }
}
