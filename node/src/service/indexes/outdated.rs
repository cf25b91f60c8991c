//! Keeps a node from relying on an outdated catalog.
//!
//! | Use of the catalog | Requirement |
//! | --- | --- |
//! | Reporting that an index does not exist | The node has the catalog of a majority of regions. |
//! | Listing indexes | The node has a catalog, and has not lost data. Backups of an isolated region depend on this listing. |
//! | A strong write of a register | None. The core rejects a write under an outdated catalog, and the node plans it again. |
//!
//! The core processes a peer's message only if it knows the peer's configuration version. The catalog of that version takes effect later,
//! when `ConfigurationFollower` finds it in the driver's status.

use std::time::Duration;

use futures_util::future::join_all;
use hansa_consistency::replica::{PeerStatus, Standing, Status};
use hansa_consistency::request::Reason;
use tokio::time::{Instant, sleep, timeout};

use crate::failure::Failure;
use crate::service::Service;
use crate::service::base::reports::ReportParts;

/// The pause before a write is planned again under the same catalog. A forwarded write can be rejected although its catalog is current.
const REPLAN_PAUSE: Duration = Duration::from_millis(20);

/// The longest wait for the peers to apply a new catalog. It passes only if a peer is very slow.
const PEERS_WITHIN: Duration = Duration::from_secs(2);

/// The pause between two requests for a peer's catalog version.
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the core has heard the configuration versions of a majority of regions.
fn has_heard_majority(status: &Status) -> bool {
    // The first version needs the votes of all regions, so one peer can confirm that this version does not exist yet.
    let is_voting = |it: &PeerStatus| it.reachable && it.votes;
    status.deciders_missed.is_empty()
        || (status.configuration.is_none() && status.peers.iter().any(is_voting))
}

fn outdated(cause: &str) -> Failure {
    let message = format!(
        "this node may not know all indexes, because {cause}; nothing was applied. Try another node, or retry later"
    );
    Failure::rejected(Reason::NotHere, message)
}

fn not_applied_yet() -> Failure {
    outdated("it has not applied the cluster's newest configuration yet")
}

impl Service {
    /// Whether the catalog in effect is at least as new as the catalog in `status`.
    fn has_catalog_of(&self, status: &Status) -> bool {
        let applied = self.applied_catalog();
        let newest = status.configuration.as_ref();
        let source = applied.configuration.as_ref();
        let source = source.map_or(&[][..], |it| &it.default_levels[..]);
        newest.is_none_or(|it| it.version <= applied.version || it.default_levels[..] == *source)
    }

    /// Fails with a temporary error if an index may exist that this node does not know.
    pub(in crate::service) fn check_catalog_is_newest(&self) -> Result<(), Failure> {
        let status = self.driver.status();
        if status.standing == Standing::Lost {
            Err(outdated("it is recovering lost data"))
        } else if !self.driver.accepts_proposals() {
            Err(outdated("its disk is full or has failed"))
        } else if !has_heard_majority(&status) {
            Err(outdated("it cannot reach a majority of regions"))
        } else if !self.has_catalog_of(&status) {
            Err(not_applied_yet())
        } else {
            Ok(())
        }
    }

    /// Fails with a temporary error if a listing could be empty only because this node has a new store.
    pub(super) fn check_has_catalog(&self) -> Result<(), Failure> {
        match self.applied_catalog().version > 0 && self.driver.status().standing != Standing::Lost
        {
            true => Ok(()),
            false => self.check_catalog_is_newest(),
        }
    }

    /// Waits until this node has applied the configuration version in the driver's status. The same catalog from an older version is not
    /// enough, because after a startup, the core's barriers have the version of the stored configuration.
    async fn await_version_of_status(&self) {
        let newest = self.driver.status().configuration.clone();
        self.await_catalog_version(newest.map_or(0, |it| it.version))
            .await;
    }

    async fn await_catalog_version(&self, version: u64) {
        let mut versions = self.watch_configuration();
        let applied = versions.wait_for(|_| self.applied_catalog().version >= version);
        // The sender belongs to `self`, so it is never dropped.
        let _ = applied.await;
    }

    /// Waits until this node has applied every configuration that the core knew at the time of the call.
    pub(super) async fn await_catalog_of_core(&self, within: Duration) -> Result<(), Failure> {
        let applied = async {
            let is_flushed = self.driver.flush().await;
            self.await_version_of_status().await;
            is_flushed
        };
        match timeout(within, applied).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(not_applied_yet()),
        }
    }

    /// Waits until a write whose catalog had the version `planned` can be planned again. Returns `false` if too little time is left.
    pub(in crate::service) async fn await_replanning(
        &self,
        planned: u64,
        deadline: Duration,
    ) -> bool {
        let caught_up = async {
            let _ = timeout(REPLAN_PAUSE, self.await_catalog_version(planned + 1)).await;
            self.await_version_of_status().await;
        };
        // Leave time for the write, or for the client to try another node.
        let patience = deadline.saturating_sub(self.driver.monotonic()) / 2;
        timeout(patience, caught_up).await.is_ok()
    }

    /// Waits until the peers that respond have applied this configuration version. Every quorum includes one of them, so the core then rejects a
    /// write that any node plans under an older catalog. Their listings also show the change.
    pub(in crate::service) async fn await_catalog_on_peers(&self, version: u64, deadline: Instant) {
        let status = self.driver.status();
        let peers = status.peers.iter();
        let waits = join_all(peers.map(|it| self.await_catalog_on(it, version)));
        let patience = deadline.saturating_duration_since(Instant::now()) / 2;
        // Uniqueness does not depend on this wait: the check for duplicates finds any write that a slow peer still admits.
        let _ = timeout(patience.min(PEERS_WITHIN), waits).await;
    }

    async fn await_catalog_on(&self, peer: &PeerStatus, version: u64) {
        loop {
            let report = self.peer_report(peer, ReportParts::Usual).await;
            if !report.error.is_empty() || report.catalog_version >= Some(version) {
                return;
            }
            sleep(PEER_POLL_INTERVAL).await;
        }
    }
}
