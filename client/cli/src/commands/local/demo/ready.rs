//! Waits until the cluster is ready: every node *votes* (counts toward quorums), accepts writes and reaches all its
//! peers.

use std::time::Duration;

use anyhow::{Result, bail};
use hansa_client::admin::{Standing, StatusReply};
use hansa_client::{Admin, Certs};
use tokio::time::{Instant, sleep};

use super::files::Files;
use super::launcher::Launcher;
use super::ports::Ports;
use super::shape::Shape;

/// How long the cluster may take to become ready. It normally takes about a second, but longer on a busy machine.
pub(crate) const READY_WITHIN: Duration = Duration::from_secs(30);

/// The timeout of a request to one node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The polling interval. The nodes do not announce that they are ready.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The nodes' addresses, and the credentials that the demo uses for them.
#[derive(Clone, Debug)]
pub(crate) struct Nodes {
    pub(crate) ports: Ports,
    /// Present in a secure demo.
    pub(crate) certs: Option<Certs>,
}

impl Nodes {
    pub(crate) fn url(&self, node: usize) -> String {
        let scheme = if self.certs.is_some() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{}", self.ports.client(node))
    }

    /// A node's status, or `None` if the node does not respond.
    pub(crate) async fn status(&self, node: usize) -> Option<StatusReply> {
        self.admin(node).await?.status().await.ok()
    }

    /// A connection to a node's admin service; `None` when it does not answer.
    pub(crate) async fn admin(&self, node: usize) -> Option<Admin> {
        let url = self.url(node);
        let admin = Admin::connect_with(&url, self.certs.as_ref(), REQUEST_TIMEOUT).await;
        admin.ok()
    }
}

/// Whether a node votes, accepts writes and reaches all its peers.
pub(crate) fn is_ready(status: &StatusReply) -> bool {
    status.standing == i32::from(Standing::Voting)
        && status.writable
        && status.strong_available
        && status.peers.iter().all(|peer| peer.reachable && peer.votes)
}

/// Waits until all nodes are ready.
///
/// # Errors
/// If a node exits, or if not all nodes are ready within 30 s. The error includes the cause and the last lines of a log.
pub(crate) async fn wait(
    shape: &Shape,
    nodes: &Nodes,
    files: &Files,
    launcher: &mut Launcher,
) -> Result<()> {
    let give_up = Instant::now() + READY_WITHIN;
    for node in 0..shape.nodes() {
        loop {
            if let Some((name, how)) = launcher.ended().into_iter().next() {
                bail!(
                    "{name} exited during startup ({how}); its log ends with:{}",
                    files.log_end(&name)
                );
            }
            let status = nodes.status(node).await;
            if status.as_ref().is_some_and(is_ready) {
                break;
            }
            if Instant::now() >= give_up {
                let name = shape.node_name(node);
                let why = explain(status.as_ref());
                bail!(
                    "{name} is not ready after 30 s: {why}; its log ends with:{}",
                    files.log_end(&name)
                );
            }
            sleep(LOOK_EVERY).await;
        }
    }
    Ok(())
}

/// Explains why a node is not ready.
pub(crate) fn explain(status: Option<&StatusReply>) -> String {
    let Some(status) = status else {
        return "it is not responding".to_owned();
    };
    let missing: Vec<&str> = status
        .peers
        .iter()
        .filter(|peer| !peer.reachable || !peer.votes)
        .map(|peer| peer.node.as_str())
        .collect();
    match (status.standing == i32::from(Standing::Voting), &missing[..]) {
        (false, _) => "it is not voting yet".to_owned(),
        (true, []) => "it is not accepting writes or cannot reach a quorum".to_owned(),
        (true, missing) => format!(
            "these peers are unreachable or not voting: {}",
            missing.join(", ")
        ),
    }
}
