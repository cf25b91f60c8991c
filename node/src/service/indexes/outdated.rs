//! Keeps a node from relying on an outdated catalog.
//!
//! | Use of the catalog | Requirement |
//! | --- | --- |
//! | Reporting that an index does not exist | The node has the catalog of a majority of regions. |
//! | Listing indexes | The node has a catalog, and has not lost data. Backups of an isolated region depend on this listing. |
//! | A strong write of a register | The node knows every unique index that it has reported as enforced, also with an earlier store. |
//!
//! The core processes a peer's message only if it knows the peer's configuration version. The catalog of that version takes effect later,
//! when `ConfigurationFollower` finds it in the driver's status.

use std::sync::atomic::Ordering;
use std::time::Duration;

use hansa_consistency::key::Row;
use hansa_consistency::replica::{PeerStatus, Standing, Status};
use hansa_consistency::request::Level;
use hansa_consistency::topology::ValueType;
use hansa_consistency::unstable::{Command, Reason, Request};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::service::Edge;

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

impl Edge {
    /// Whether the catalog in effect is at least as new as the catalog in `status`.
    fn has_catalog_of(&self, status: &Status) -> bool {
        let applied = self.applied_catalog();
        let newest = status.configuration.as_ref();
        newest.is_none_or(|it| it.version <= applied.version || it.default_levels == applied.source)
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

    /// Records that this node may have had a newer catalog before its startup or its data loss.
    pub(crate) fn distrust_catalog(&self) {
        self.indexes.is_distrusted.store(true, Ordering::Release);
    }

    /// Decides whether to trust the catalog, after the node has applied the configuration in `status`.
    pub(crate) fn review_catalog(&self, status: &Status) {
        // A confirmed store has its own configuration, and a readmitted node has learned the newest version.
        let is_confirmed = status.standing == Standing::Voting && status.configuration.is_some();
        if status.standing == Standing::Lost {
            self.distrust_catalog();
        } else if (is_confirmed || has_heard_majority(status)) && self.has_catalog_of(status) {
            self.indexes.is_distrusted.store(false, Ordering::Release);
        }
    }

    /// Whether a strong write of this row must first call [`Edge::catch_up_catalog`]. The keyspace may have become `strong_only` in a
    /// configuration that this node has forgotten, so only its type matters.
    pub(in crate::service) fn may_miss_unique_index(&self, row: &Row) -> bool {
        self.indexes.is_distrusted.load(Ordering::Acquire) && {
            let names = self.names();
            let keyspace = names.topology().keyspace(row.shard().keyspace);
            keyspace.is_some_and(|it| it.value_type == ValueType::Register)
        }
    }

    /// Waits until this node has the catalog of a quorum of the row's replicas. If a unique index is ready, all of those replicas know it.
    pub(in crate::service) async fn catch_up_catalog(
        &self,
        row: &Row,
        deadline: Duration,
    ) -> Result<(), Failure> {
        // If this node cannot serve strong requests, the read fails with the error that the write would get.
        let read = Request::new(Command::Get(row.clone()), Level::Strong, deadline);
        self.submit(read).await?;
        let applied = async {
            if !self.driver.flush().await {
                return false;
            }
            let (status, mut versions) = (self.driver.status(), self.watch_configuration());
            let has_catalog = versions.wait_for(|_| self.has_catalog_of(&status));
            has_catalog.await.is_ok()
        };
        // Leave time for the client to try another node.
        let patience = deadline.saturating_sub(self.driver.monotonic()) / 2;
        match timeout(patience, applied).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(not_applied_yet()),
        }
    }
}
