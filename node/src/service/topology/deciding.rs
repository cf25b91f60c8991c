//! Proposes a configuration change to the core and waits for the next version. A node proposes one change at a time,
//! and waits at most [`APPLY_WITHIN`].

use std::sync::Arc;

use hansa_consistency::configuration::{Change, Configuration, FORMAT_CONFIGURED, Proposal};
use hansa_consistency::request::{Applied, Reason};
use tokio::sync::{MutexGuard, watch};
use tokio::time::{Instant, timeout_at};

use crate::failure::Failure;
use crate::limits::APPLY_WITHIN;
use crate::service::Edge;
use crate::settings::Names;

/// Nothing else is proposed at this node while it is held.
pub(crate) struct ChangeTurn<'a> {
    edge: &'a Edge,
    versions: watch::Receiver<Option<Arc<Configuration>>>,
    deadline: Instant,
    _held: MutexGuard<'a, ()>,
}

impl ChangeTurn<'_> {
    /// The version that the node goes by.
    pub(crate) fn newest(&self) -> Option<Arc<Configuration>> {
        self.edge.configuration()
    }

    /// Proposes a change of this version, and returns when the node goes by a later one, which may have another change.
    pub(super) async fn propose(&mut self, after: u64, change: Change) -> Result<(), Failure> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.edge.driver.propose(Proposal {
            after,
            change,
            deadline: self.edge.after(left),
        });
        self.version_after(after).await
    }

    /// Returns when the node goes by a later version than this.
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

impl Edge {
    /// The newest version that this node goes by; `None` before the first.
    pub(crate) fn configuration(&self) -> Option<Arc<Configuration>> {
        self.topology.configuration.borrow().clone()
    }

    /// Goes by a newer version, whose names are in force already.
    pub(crate) async fn follow(self: &Arc<Edge>, newest: Arc<Configuration>) {
        self.take_decided_levels(&newest).await;
        self.topology.configuration.send_replace(Some(newest));
    }

    /// Waits for the changes that this node was asked for before.
    pub(super) async fn turn_to_change(&self) -> Result<ChangeTurn<'_>, Failure> {
        let deadline = Instant::now() + APPLY_WITHIN;
        let busy = |_| {
            let message = "this node is busy with other configuration changes; nothing was \
                           changed, so try again";
            Failure::refused(Reason::Overloaded, message)
        };
        let held = timeout_at(deadline, self.topology.change_turn.lock()).await;
        Ok(ChangeTurn {
            edge: self,
            versions: self.topology.configuration.subscribe(),
            deadline,
            _held: held.map_err(busy)?,
        })
    }

    /// Refuses at once what can not be decided now.
    pub(super) fn may_decide(&self) -> Result<(), Failure> {
        let (status, names) = (self.driver.status(), self.names());
        if status.moves.is_removed || self.is_joining() {
            return Err(Failure::refused(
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
            return Err(Failure::refused(Reason::QuorumUnreachable, message));
        }
        match status.may_configure {
            true => Ok(()),
            false => Err(Failure::change_refused(self.not_upgraded(&names))),
        }
    }

    /// Says which nodes keep the cluster at a format without configurations.
    fn not_upgraded(&self, names: &Names) -> String {
        let greeting = self.greeting();
        let reads = |node| greeting.iter().any(|it| it.reads(node, FORMAT_CONFIGURED));
        let behind = names.members().filter(|(node, _)| !reads(*node));
        let behind: Vec<&str> = behind.map(|(node, _)| names.node_name(node)).collect();
        if behind.is_empty() {
            return "the last node has only just been upgraded, and the cluster does not accept \
                 configuration changes yet; try again"
                .to_owned();
        }
        format!(
            "configuration changes require stored format {FORMAT_CONFIGURED}, but these nodes \
             have not reported that they support it: {}; upgrade and start them, and do not set \
             `format_max` to a lower format",
            behind.join(", ")
        )
    }
}

/// Of a change that may have been made.
pub(crate) fn undecided(reason: Reason, why: &str) -> Failure {
    let message = format!(
        "{why}, so the outcome is unknown; check the current configuration or repeat the request"
    );
    let mut failure = Failure::refused(reason, message);
    failure.applied = Applied::Maybe;
    failure
}
