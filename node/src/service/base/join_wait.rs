//! The wait of a node that has no data and the setting `join`. Until the wait ends, the node serves no clients and has no links.
//!
//! A node cannot tell from its own disk whether its cluster is new. If it served with only its topology file, it could form a quorum with
//! other empty nodes next to a running cluster. So it waits for a peer's configuration, and restarts with it (`topology/offer.rs`).
//! The writes that such a quorum acknowledges never reach the cluster, so their safety depends on this wait. The simulator does not run it,
//! because the wait comes before the choice of a topology. `client/cli/tests/integration/empty_nodes.rs` tests it.
//!
//! With `join = "auto"`, handshakes with the same file and no configuration also end the wait, in two cases:
//!
//! - Every other node of the file has sent one. No node of the file then knows another topology, so the cluster counts as new. This is
//!   wrong only if the cluster has outgrown the file, and all nodes of the file have lost their disks. `topology/offer.rs` ends that case.
//! - One comes from a peer that is not waiting. That peer has stored data under this file, has ended its own wait by one of these rules,
//!   or was started without `join`, by which the operator declares that the file describes the cluster. So the file's cluster already
//!   exists, and this node does not found a second one.
//!
//! Neither case applies to the empty nodes that are added to a cluster. They all wait, so they cannot release each other. Their file also
//! lists an existing node, which sends a configuration or the digest of its older file, and cannot start with the new file alone because
//! its data has another layout. A waiting node marks its handshake as such, and waiting nodes of versions before 0.5.0 do not dial.
//!
//! The node then continues as if it had started at that moment without `join`. So the core needs no rule for these cases. Its startup check
//! still detects a lost disk, and `topology/offer.rs` still handles a configuration that the peer had missed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use hansa_consistency::key::NodeId;

use crate::identity::{clear_waiting, mark_waiting};
use crate::lock::lock;
use crate::service::Service;
use crate::settings::Names;

const WAITS_TO_JOIN: &str = "the node has no data and waits to join a cluster";

/// The state of the wait.
pub(in crate::service) struct JoinWait {
    /// The data directory.
    dir: PathBuf,
    is_waiting: AtomicBool,
    /// The nodes whose handshake is still missing. `None` if only a configuration ends the wait.
    missing: Option<Mutex<BTreeSet<NodeId>>>,
}

impl JoinWait {
    pub(in crate::service) fn new(
        dir: &Path,
        names: &Names,
        me: NodeId,
        is_joining: bool,
        may_form_cluster: bool,
    ) -> JoinWait {
        let members = names.members().map(|(node, _)| node);
        let others: BTreeSet<NodeId> = members.filter(|it| *it != me).collect();
        let forms_alone = may_form_cluster && others.is_empty();
        let is_waiting = is_joining && !forms_alone;
        if is_waiting && let Err(error) = mark_waiting(dir) {
            tracing::warn!(%error, "cannot record that this node waits to join; it will need an empty data directory to start with \
                another topology file");
        }
        JoinWait {
            dir: dir.to_owned(),
            is_waiting: AtomicBool::new(is_waiting),
            missing: may_form_cluster.then(|| Mutex::new(others)),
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
        !self.is_joining() || self.join_wait.missing.is_some()
    }

    /// Records the handshake of an authenticated peer that has this node's topology file and no configuration.
    pub(crate) fn note_same_file(&self, peer: NodeId, is_peer_waiting: bool) {
        let Some(missing) = &self.join_wait.missing else {
            return;
        };
        let mut missing = lock(missing);
        missing.remove(&peer);
        if !self.is_joining() || (is_peer_waiting && !missing.is_empty()) {
            return;
        }
        // This blocks for one sync, once in the life of a data directory. After a failure, the next handshake tries again.
        if let Err(error) = clear_waiting(&self.join_wait.dir) {
            tracing::error!(%error, "cannot remove the file `waiting` from the data directory, so this node keeps waiting to join");
            return;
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
        let Some(missing) = &self.join_wait.missing else {
            return Some(format!(
                "{WAITS_TO_JOIN}, because `join` (HANSA_JOIN) is set; add it to a running cluster with `hansa topology apply`. If the \
                 cluster is new, or has never applied a topology, restart the node with `join` set to `auto`"
            ));
        };
        let names = self.names();
        let missing: Vec<&str> = lock(missing)
            .iter()
            .map(|it| names.node_name(*it))
            .collect();
        Some(format!(
            "{WAITS_TO_JOIN}, because `join` (HANSA_JOIN) is `auto`; add it to a running cluster with `hansa topology apply`. To form a \
             new cluster, start these nodes with the same topology file, and let them reach this node: {}",
            missing.join(", ")
        ))
    }
}
