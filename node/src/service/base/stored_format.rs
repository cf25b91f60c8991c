//! Distinguishes a cluster that writes an older *stored format* from a node that does not know the cluster's format.
//!
//! A node with an empty store writes the oldest format until it hears from a peer (`greeting.rs`). It must not reject a request
//! permanently or serve it with weaker guarantees for that reason, because the other nodes can probably serve the request.

use std::sync::{Arc, Weak};
use std::time::Duration;

use hansa_consistency::configuration::FORMAT_5;
use hansa_consistency::replica::Standing;
use hansa_consistency::unstable::Reason;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::greeting::Greeting;
use crate::limits::MEET_WITHIN;
use crate::service::Edge;

const UNKNOWN: &str = "this node cannot confirm that the cluster writes the stored format that the request needs, so nothing was \
    applied; try another node, or retry when this node has reached its peers. A new or upgraded cluster switches formats when all of its \
    nodes are running";

impl Edge {
    /// Returns the node's handshake state, or `None` if the peer port is not being served.
    pub(crate) fn greeting(&self) -> Option<Arc<Greeting>> {
        self.base.greeting.get().and_then(Weak::upgrade)
    }

    /// Sets the node's handshake state. Only the first call has an effect.
    pub(crate) fn set_greeting(&self, greeting: &Arc<Greeting>) {
        self.base.greeting.get_or_init(|| Arc::downgrade(greeting));
    }

    /// Whether this node knows that the cluster writes format 5 or a newer one. If so, a request that is submitted afterward finds this
    /// node's core in that format. Use it to choose an encoding. To reject a request, use [`Edge::await_format`], because `false` can also
    /// mean that this node does not know the format.
    pub(crate) fn writes_format_5(&self) -> bool {
        self.greeting().is_some_and(|it| it.writes_format_5())
    }

    /// Whether the cluster writes this format or a newer one. Fails with a temporary error if this node does not know.
    pub(in crate::service) fn writes_format(&self, format: u8) -> Result<bool, Failure> {
        // A node that serves no peer port cannot switch formats.
        let greeting = self.greeting();
        let known = greeting.map_or(Some(false), |it| it.cluster_writes(format));
        // Without a quorum, this node may have missed the switch.
        let has_quorum = || {
            let status = self.driver.status();
            status.standing == Standing::Voting && status.strong_available
        };
        known
            .filter(|writes| *writes || has_quorum())
            .ok_or_else(|| Failure::rejected(Reason::NotHere, UNKNOWN))
    }

    /// Like [`Edge::writes_format`], but a node that has just started waits for its peers, for at most half of the time until `deadline`.
    pub(in crate::service) async fn await_format(
        &self,
        format: u8,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        if let Ok(writes) = self.writes_format(format) {
            return Ok(writes);
        }
        let patience = deadline.saturating_sub(self.driver.monotonic()) / 2;
        let patience = patience.min(MEET_WITHIN.saturating_sub(self.started.elapsed()));
        let learned = async {
            let mut driver = self.driver.clone();
            while self.writes_format(format).is_err() && driver.next_status().await {}
        };
        // Box this future, so that it does not enlarge the future of every request.
        let _ = Box::pin(timeout(patience, learned)).await;
        self.writes_format(format)
    }

    /// Rejects `keep_ttl` unless all nodes understand it.
    pub(in crate::service) async fn require_keep_ttl_format(
        &self,
        deadline: Duration,
    ) -> Result<(), Failure> {
        if self.await_format(FORMAT_5, deadline).await? {
            return Ok(());
        }
        let message = "this option requires stored format 5, so nothing was applied; upgrade and start every node of this \
            cluster, and remove the setting `format_max`";
        Err(Failure::invalid("keep_ttl", message))
    }
}
