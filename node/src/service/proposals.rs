//! Proposes a configuration change to the core and waits for the next version. A node proposes one change at a time,
//! and waits at most [`APPLY_WITHIN`].
//!
//! The *configuration* is the versioned cluster metadata, such as the topology, that all nodes agree on. The *core* (the crate
//! `hansa-consistency`) runs the consensus on each version. `indexes/` and `topology/` build the changes.
//!
//! Indexes and default levels share one field of the configuration, so a change of either must know the newest levels:
//!
//! - `proposals/levels.rs`: reading the default levels.
//! - `proposals/migration.rs`: the default levels of stored format 1.

pub(super) mod levels;
mod migration;

use std::sync::Arc;

use hansa_backup::predecessor::FIRST_CONFIGURATION;
use hansa_consistency::configuration::{Change, Configuration, Proposal};
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::Status;
use hansa_consistency::request::{Applied, Reason};
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, timeout_at};

use crate::failure::Failure;
use crate::limits::{APPLY_WITHIN, STATUS_INTERVAL, VOTERS_START_WITHIN};
use crate::service::Service;

/// The part of a [`Service`] that tracks the configuration and orders its changes.
#[derive(Default)]
pub(super) struct ProposalState {
    /// The newest configuration whose topology, default levels and indexes this node has applied.
    configuration: watch::Sender<Option<Arc<Configuration>>>,
    /// Held while a configuration change is proposed, because the core accepts one proposal at a time.
    change_turn: Mutex<()>,
}

/// The exclusive right to propose configuration changes on this node.
pub(crate) struct ChangeTurn<'a> {
    service: &'a Service,
    versions: watch::Receiver<Option<Arc<Configuration>>>,
    deadline: Instant,
    _held: MutexGuard<'a, ()>,
}

impl ChangeTurn<'_> {
    /// The configuration that is in effect on this node.
    pub(crate) fn newest(&self) -> Option<Arc<Configuration>> {
        self.service.configuration()
    }

    /// Proposes a change on top of version `after`, and returns when a later version is in effect. That version may contain another
    /// node's change instead of this one.
    pub(super) async fn propose(&mut self, after: u64, change: Change) -> Result<(), Failure> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.service.driver.propose(Proposal {
            after,
            change,
            deadline: self.service.after(left),
        });
        self.version_after(after).await
    }

    /// Returns when a version later than `version` is in effect on the node.
    pub(super) async fn version_after(&mut self, version: u64) -> Result<(), Failure> {
        let is_later = |it: &Option<Arc<Configuration>>| it.iter().any(|it| it.version > version);
        match timeout_at(self.deadline, self.versions.wait_for(is_later)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(undecided(
                Reason::QuorumUnreachable,
                "a majority of regions did not confirm the change in time",
            )),
        }
    }
}

impl Service {
    /// The configuration that is in effect on this node, or `None` if the node has none yet.
    pub(crate) fn configuration(&self) -> Option<Arc<Configuration>> {
        self.proposals.configuration.borrow().clone()
    }

    /// A receiver that is notified whenever a configuration has taken effect.
    pub(crate) fn watch_configuration(&self) -> watch::Receiver<Option<Arc<Configuration>>> {
        self.proposals.configuration.subscribe()
    }

    /// Announces that a configuration has taken effect on this node.
    pub(super) fn publish_configuration(&self, newest: Arc<Configuration>) {
        self.proposals.configuration.send_replace(Some(newest));
    }

    /// Takes the exclusive right to propose changes. Waits until the change requests that this node received earlier have finished.
    pub(super) async fn lock_for_change(&self) -> Result<ChangeTurn<'_>, Failure> {
        let deadline = Instant::now() + APPLY_WITHIN;
        let busy = |_| {
            let message = "this node is busy with other configuration changes; nothing was \
                           changed, so try again";
            Failure::rejected(Reason::Overloaded, message)
        };
        self.wait_for_starting_voters().await;
        let held = timeout_at(deadline, self.proposals.change_turn.lock()).await;
        Ok(ChangeTurn {
            service: self,
            versions: self.proposals.configuration.subscribe(),
            deadline,
            _held: held.map_err(busy)?,
        })
    }

    /// Waits briefly for voters that are probably starting. A new cluster serves strong requests with a majority, a moment before this node
    /// hears that all nodes vote.
    async fn wait_for_starting_voters(&self) {
        let deadline = Instant::now() + VOTERS_START_WITHIN;
        let is_starting = |status: &Status, node: &NodeId| {
            let mut peers = status.peers.iter();
            self.started.elapsed() < VOTERS_START_WITHIN
                || peers.any(|it| it.node == *node && it.reachable)
        };
        loop {
            let status = self.driver.status();
            let mut missed = status.deciders_missed.iter();
            if !missed.any(|it| is_starting(&status, it)) || Instant::now() >= deadline {
                return;
            }
            tokio::time::sleep(STATUS_INTERVAL).await;
        }
    }

    /// Fails at once if a configuration change cannot be decided now.
    pub(super) fn check_can_configure(&self) -> Result<(), Failure> {
        let (status, names) = (self.driver.status(), self.names());
        if status.moves.is_removed || self.is_joining() {
            return Err(Failure::rejected(
                Reason::QuorumUnreachable,
                "this node is not a member of the cluster; send the request to another node",
            ));
        }
        if !status.deciders_missed.is_empty() {
            let missed = status.deciders_missed.iter();
            let missed: Vec<&str> = missed.map(|it| names.node_name(*it)).collect();
            let needed = match status.configuration {
                None => "the first configuration requires votes from all regions",
                Some(_) => "a configuration change requires votes from a majority of regions",
            };
            let message = format!(
                "{needed}, but these nodes are not voting: {}; start them or restore the network \
                 connection to them",
                missed.join(", ")
            );
            let failure = Failure::rejected(Reason::QuorumUnreachable, message);
            return Err(match status.configuration {
                None => failure.with_cause(FIRST_CONFIGURATION),
                Some(_) => failure,
            });
        }
        Ok(())
    }
}

/// The error for a change whose outcome is unknown.
pub(crate) fn undecided(reason: Reason, why: &str) -> Failure {
    let message = format!(
        "{why}, so the outcome is unknown; check the current configuration or repeat the request"
    );
    let mut failure = Failure::rejected(reason, message);
    failure.applied = Applied::Maybe;
    failure
}
