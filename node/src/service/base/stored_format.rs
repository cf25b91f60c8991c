//! Distinguishes a cluster that writes an older *stored format* from a node that does not know the cluster's format.
//!
//! A node with an empty store writes the oldest format until it hears from a peer (`greeting.rs`). It must not reject a request
//! permanently or serve it with weaker guarantees for that reason, because the other nodes can probably serve the request.

use std::sync::{Arc, Weak};
use std::time::Duration;

use hansa_consistency::capability::Capability;
use hansa_consistency::replica::Standing;
use hansa_consistency::request::Reason;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::format::upgrade_needed;
use crate::greeting::Greeting;
use crate::limits::MEET_WITHIN;
use crate::service::Service;

const UNKNOWN: &str = "this node cannot confirm that the cluster writes the stored format that the request needs, so nothing was \
    applied; try another node, or retry when this node has reached its peers. A new or upgraded cluster switches formats when all of its \
    nodes are running";

impl Service {
    /// Returns the node's handshake state, or `None` if the peer port is not being served.
    pub(crate) fn greeting(&self) -> Option<Arc<Greeting>> {
        self.base.greeting.get().and_then(Weak::upgrade)
    }

    /// Sets the node's handshake state. Only the first call has an effect.
    pub(crate) fn set_greeting(&self, greeting: &Arc<Greeting>) {
        self.base.greeting.get_or_init(|| Arc::downgrade(greeting));
    }

    /// Whether this node knows that the cluster allows the capability. If so, a request that is submitted afterward finds this node's core
    /// in a format that allows it. Use this to choose an encoding. To reject a request, use [`Service::try_allows`], because `false` can
    /// also mean that this node does not know the format.
    pub(in crate::service) fn allows(&self, capability: Capability) -> bool {
        self.greeting().is_some_and(|it| it.allows(capability))
    }

    /// Whether the cluster allows a capability of format 3 or later. Fails with a temporary error if this node does not know.
    pub(in crate::service) fn try_allows(&self, capability: Capability) -> Result<bool, Failure> {
        // A node that serves no peer port cannot switch formats.
        let (greeting, format) = (self.greeting(), capability.first_format());
        let known = greeting.map_or(Some(false), |it| it.cluster_writes(format));
        // Without a quorum, this node may have missed the switch.
        let has_quorum = || {
            let status = self.driver.status();
            status.standing == Standing::Voting && status.strong_available
        };
        known
            .filter(|is_allowed| *is_allowed || has_quorum())
            .ok_or_else(|| Failure::rejected(Reason::NotHere, UNKNOWN))
    }

    /// Like [`Service::try_allows`], but a node that has just started waits for its peers, for at most half of the time until `deadline`.
    pub(in crate::service) async fn await_allows(
        &self,
        capability: Capability,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        if let Ok(is_allowed) = self.try_allows(capability) {
            return Ok(is_allowed);
        }
        let patience = deadline.saturating_sub(self.driver.monotonic()) / 2;
        let patience = patience.min(MEET_WITHIN.saturating_sub(self.started.elapsed()));
        let learned = async {
            let mut driver = self.driver.clone();
            while self.try_allows(capability).is_err() && driver.next_status().await {}
        };
        // Box this future, so that it does not enlarge the future of every request.
        let _ = Box::pin(timeout(patience, learned)).await;
        self.try_allows(capability)
    }

    /// Rejects a request as invalid unless the cluster allows the capability. Waits like [`Service::await_allows`].
    pub(in crate::service) async fn require_capability(
        &self,
        capability: Capability,
        deadline: Duration,
    ) -> Result<(), Failure> {
        if self.await_allows(capability, deadline).await? {
            return Ok(());
        }
        let message = upgrade_needed(capability);
        Err(match capability {
            Capability::KeepTtl => Failure::invalid("keep_ttl", message),
            _ => Failure::rejected(Reason::Invalid, message),
        })
    }
}
