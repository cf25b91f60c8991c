//! The wait of a node that has no data. Until the wait ends, the node serves no clients and has no links.
//!
//! A node cannot tell from its own disk whether its cluster is new. If it served with only its topology file, it could form a quorum with
//! other empty nodes next to a running cluster. So it waits for a peer's configuration, and restarts with it (`topology/offer.rs`).
//! The writes that such a quorum acknowledges never reach the cluster, so their safety depends on this wait. The simulator does not run it,
//! because the wait comes before the choice of a topology. `client/cli/tests/integration/empty_nodes.rs` tests it.
//!
//! Handshakes with the same file and no configuration also end the wait, in two cases:
//!
//! - Every other node of the file has sent one. No node of the file then knows another topology, so the cluster counts as new.
//! - One comes from a peer that is not waiting. That peer has stored data under this file, or has ended its own wait by one of these
//!   rules. So the file's cluster already exists, and this node does not found a second one.
//!
//! The first case is wrong if the cluster has outgrown the file, and all nodes of the file have lost their disks. Two rules prevent it:
//!
//! - A node that has recorded that its file is outdated (`members.rs`) accepts only a configuration.
//! - A new machine lacks that record. So a node that other machines can reach first gives their nodes the time to reconnect.
//!
//! If the machines are new and also cut off, nothing distinguishes them from a new cluster. `topology/offer.rs` ends that case.
//!
//! Neither case applies to the empty nodes that are added to a cluster. They all wait, so they cannot release each other. Their file also
//! lists an existing node, which sends a configuration or the digest of its older file, and cannot start with the new file alone because
//! its data has another layout. A waiting node marks its handshake as such.
//!
//! The core needs no rule for these cases. Its startup check still detects a lost disk, and `topology/offer.rs` still handles a
//! configuration that the peer had missed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use hansa_consistency::key::NodeId;

use crate::identity::{clear_waiting, mark_waiting};
use crate::limits::{NEW_CLUSTER_AFTER, RECONNECT_PAUSE_MAX};
use crate::lock::lock;
use crate::service::Service;
use crate::settings::Names;

/// What a node waits for at startup.
pub(crate) enum Awaited {
    /// The node has data, so it does not wait.
    Nothing,
    /// A configuration, or the other nodes of its topology file.
    Peers {
        /// Whether nodes on other machines can connect, so that they must be given the time to do so.
        is_on_network: bool,
    },
    /// A configuration, because the node's file does not describe a whole cluster.
    Configuration {
        /// Why, and what to do.
        advice: String,
    },
}

/// The state of the wait.
pub(in crate::service) struct JoinWait {
    /// The data directory.
    dir: PathBuf,
    awaited: Awaited,
    is_waiting: AtomicBool,
    /// The nodes whose handshake is still missing. The local node is one of them until [`NEW_CLUSTER_AFTER`] has passed, if that applies.
    missing: Mutex<BTreeSet<NodeId>>,
}

impl JoinWait {
    pub(in crate::service) fn new(
        dir: &Path,
        names: &Names,
        me: NodeId,
        awaited: Awaited,
    ) -> JoinWait {
        let mut missing: BTreeSet<NodeId> = names.members().map(|(node, _)| node).collect();
        let is_waiting = match awaited {
            Awaited::Nothing => false,
            Awaited::Peers { is_on_network } => {
                missing.retain(|it| is_on_network || *it != me);
                !missing.is_empty()
            }
            Awaited::Configuration { .. } => true,
        };
        if is_waiting && let Err(error) = mark_waiting(dir) {
            tracing::warn!(%error, "cannot record that this node waits to join; it will need an empty data directory to start with \
                another topology file");
        }
        JoinWait {
            dir: dir.to_owned(),
            awaited,
            is_waiting: AtomicBool::new(is_waiting),
            missing: Mutex::new(missing),
        }
    }
}

impl Service {
    /// Whether this node is waiting until it has joined a cluster.
    pub(crate) fn is_joining(&self) -> bool {
        self.join_wait.is_waiting.load(Ordering::Acquire)
    }

    /// Whether this node connects to its peers. A joining node does so only if they may be waiting for its handshake.
    pub(crate) fn dials_peers(&self) -> bool {
        !matches!(self.join_wait.awaited, Awaited::Configuration { .. })
    }

    /// Lets the nodes of the file form a new cluster once a running cluster has had the time to connect.
    pub(in crate::service) async fn allow_new_cluster_later(&self) {
        let mut pause = NEW_CLUSTER_AFTER;
        while self.is_joining() && self.dials_peers() {
            tokio::time::sleep(std::mem::replace(&mut pause, RECONNECT_PAUSE_MAX)).await;
            self.note_same_file(self.node, true);
        }
    }

    /// Records the handshake of an authenticated peer that has this node's topology file and no configuration.
    pub(crate) fn note_same_file(&self, peer: NodeId, is_peer_waiting: bool) {
        if !self.dials_peers() {
            return;
        }
        let mut missing = lock(&self.join_wait.missing);
        missing.remove(&peer);
        if !self.is_joining() || (is_peer_waiting && !missing.is_empty()) {
            return;
        }
        // This blocks for one sync, once in the life of a data directory. After a failure, the next call tries again.
        if let Err(error) = clear_waiting(&self.join_wait.dir) {
            tracing::error!(%error, "cannot remove the file `waiting` from the data directory, so this node keeps waiting to join");
            return;
        }
        if let Some(greeting) = self.greeting() {
            greeting.start_negotiating();
        }
        self.join_wait.is_waiting.store(false, Ordering::Release);
        tracing::info!(
            "the cluster runs with this node's topology file, so the node stops waiting to join"
        );
    }

    /// Explains what a joining node waits for. `None` for any other node.
    pub(crate) fn join_obstacle(&self) -> Option<String> {
        if !self.is_joining() {
            return None;
        }
        let (names, missing) = (self.names(), lock(&self.join_wait.missing));
        let others = missing.iter().filter(|it| **it != self.node);
        let others: Vec<&str> = others.map(|it| names.node_name(*it)).collect();
        let advice = match &self.join_wait.awaited {
            Awaited::Configuration { advice } => advice.clone(),
            _ if others.is_empty() => format!(
                "it forms a new cluster unless a running cluster connects within {} s of its startup",
                NEW_CLUSTER_AFTER.as_secs()
            ),
            _ => format!(
                "add it to a running cluster with `hansa topology apply`. To form a new cluster, start these nodes with the same \
                 topology file, and let them reach this node: {}",
                others.join(", ")
            ),
        };
        Some(format!(
            "the node has no data and waits to join a cluster; {advice}"
        ))
    }
}
