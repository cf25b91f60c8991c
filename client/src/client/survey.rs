//! Finds the nodes of a cluster from a few addresses, for Hansa's tools, which call each node separately.
//!
//! [`Builder::find_nodes`] contacts the addresses. A tool that needs all nodes then calls [`FoundNodes::add_others`].

use std::cmp::Reverse;
use std::net::SocketAddr;

use tokio::task::JoinSet;

use super::Builder;
use crate::admin::{Admin, NodeInfo, Standing, StatusReply, TopologyReply};
use crate::error::{Error, ErrorKind};
use crate::version;

/// A node that has responded.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FoundNode {
    /// The URL at which the node has responded.
    pub url: String,
    /// The connection to the node.
    pub admin: Admin,
    /// The node's response.
    pub status: StatusReply,
}

/// The result of [`Builder::find_nodes`].
#[derive(Debug)]
#[non_exhaustive]
pub struct FoundNodes {
    /// The ID of the cluster.
    pub cluster_id: String,
    /// The cluster's nodes, in the order of their URLs. A node that has responded at two URLs appears twice.
    pub nodes: Vec<FoundNode>,
    /// The nodes of other clusters.
    pub foreign: Vec<FoundNode>,
    /// All URLs that were contacted, with or without success.
    contacted: Vec<String>,
    builder: Builder,
}

impl Builder {
    /// Contacts the URLs and the `known` nodes concurrently, with the settings of [`Builder::connect_admin`]. It reuses the connections
    /// of the known nodes. Without a `cluster_id`, the first URL that responds determines the cluster.
    ///
    /// # Errors
    ///
    /// If no node responds, returns the first error, and prefers an error that a node has sent. A node before version 0.5.0 counts as not
    /// responding.
    #[doc(hidden)]
    pub async fn find_nodes(
        &self,
        urls: &[String],
        known: &[FoundNode],
        cluster_id: Option<&str>,
    ) -> Result<FoundNodes, Error> {
        let mut contacted = Vec::new();
        for url in urls.iter().chain(known.iter().map(|it| &it.url)) {
            if !contacted.contains(url) {
                contacted.push(url.clone());
            }
        }
        let (responding, error) = contact_all(self, &contacted, known).await;
        let Some(first) = responding.first() else {
            return Err(error
                .unwrap_or_else(|| Error::invalid("no endpoint was given: specify at least one")));
        };
        let mut found = FoundNodes {
            cluster_id: cluster_id.unwrap_or(&first.status.cluster_id).to_owned(),
            nodes: Vec::new(),
            foreign: Vec::new(),
            contacted,
            builder: self.clone(),
        };
        found.add(responding);
        Ok(found)
    }
}

impl FoundNodes {
    /// The first node that has the newest configuration, and preferably votes. `None` if only other clusters have responded.
    pub fn newest(&self) -> Option<&FoundNode> {
        self.nodes.iter().min_by_key(|it| {
            let is_voting = it.status.standing() == Standing::Voting;
            Reverse((it.status.configuration_version, is_voting))
        })
    }

    /// Reads the topology from the [newest](FoundNodes::newest) node, and contacts its nodes that were not contacted yet. Seen from
    /// this machine, the address of such a node may lead to another cluster.
    ///
    /// # Errors
    ///
    /// Fails if only other clusters have responded, or if the topology cannot be read.
    pub async fn add_others(&mut self) -> Result<TopologyReply, Error> {
        let Some(newest) = self.newest() else {
            return Err(Error::invalid(format!(
                "no node of cluster `{}` has responded: check the endpoints",
                self.cluster_id
            )));
        };
        let (topology, url) = (newest.admin.topology().await?, newest.url.clone());
        let listed = self.other_urls(&topology, |it| Some(it.client_address.clone()));
        self.contact(listed).await;
        let internal = self.other_urls(&topology, |it| internal_address(it, &url));
        self.contact(internal).await;
        Ok(topology)
    }

    async fn contact(&mut self, urls: Vec<String>) {
        let (responding, _) = contact_all(&self.builder, &urls, &[]).await;
        self.contacted.extend(urls);
        self.add(responding);
    }

    /// The URLs of the nodes that have not responded yet.
    fn other_urls(
        &self,
        topology: &TopologyReply,
        address_of: impl Fn(&NodeInfo) -> Option<String>,
    ) -> Vec<String> {
        let scheme = match self.builder.certs {
            Some(_) => "https",
            None => "http",
        };
        let listed = topology.regions.iter().flat_map(|it| &it.nodes);
        listed
            .filter(|node| self.nodes.iter().all(|it| it.status.node != node.name))
            .filter_map(address_of)
            .map(|address| match address.contains("://") {
                true => address,
                false => format!("{scheme}://{address}"),
            })
            .filter(|url| !self.contacted.contains(url))
            .collect()
    }

    fn add(&mut self, responding: Vec<FoundNode>) {
        for node in responding {
            match node.status.cluster_id == self.cluster_id {
                true => self.nodes.push(node),
                false => self.foreign.push(node),
            }
        }
    }
}

/// The likely client address of a node within its container network, given the URL at which another node has responded.
///
/// A client address on loopback, together with a peer address that is not, means that the container's port is published on its host, as
/// with Docker Compose. Other containers reach the node at its peer host, where all nodes use the same client port. The caller must check
/// which node responds.
#[doc(hidden)]
pub fn internal_address(node: &NodeInfo, responding_url: &str) -> Option<String> {
    let is_loopback = |address: &str| {
        let parsed = address.parse::<SocketAddr>();
        address.starts_with("localhost:") || parsed.is_ok_and(|it| it.ip().is_loopback())
    };
    let (host, _) = node.peer_address.rsplit_once(':')?;
    let (_, port) = responding_url.trim_end_matches('/').rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    (is_loopback(&node.client_address) && !is_loopback(&node.peer_address))
        .then(|| format!("{host}:{port}"))
}

/// Contacts all URLs concurrently. Returns the nodes that respond, in the same order, and the most informative error.
async fn contact_all(
    builder: &Builder,
    urls: &[String],
    known: &[FoundNode],
) -> (Vec<FoundNode>, Option<Error>) {
    let mut calls = JoinSet::new();
    for (index, url) in urls.iter().enumerate() {
        let known = known.iter().find(|it| it.url == *url).cloned();
        let call = contact(builder.clone(), url.clone(), known);
        calls.spawn(async move { (index, call.await) });
    }
    let mut outcomes = calls.join_all().await;
    outcomes.sort_by_key(|(index, _)| *index);
    let (mut responding, mut errors) = (Vec::new(), Vec::new());
    for (_, outcome) in outcomes {
        match outcome {
            Ok(node) => responding.push(node),
            Err(error) => errors.push(error),
        }
    }
    let is_unreachable = |it: &Error| it.kind() == ErrorKind::Unreachable;
    (responding, errors.into_iter().min_by_key(is_unreachable))
}

async fn contact(
    builder: Builder,
    url: String,
    known: Option<FoundNode>,
) -> Result<FoundNode, Error> {
    if let Some(mut node) = known
        && let Ok(status) = node.admin.status().await
    {
        node.status = status;
        return Ok(node);
    }
    // A new connection also picks up renewed certificates.
    let admin = builder.connect_admin(&url).await?;
    let status = admin.status().await?;
    version::check(&url, &status.version).map_err(|error| error.at(&url, 1))?;
    Ok(FoundNode { url, admin, status })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_whose_port_is_published_on_loopback_has_an_internal_address() {
        for (peer, client, expected) in [
            ("eu:7201", "127.0.0.1:7102", Some("eu:7101")),
            ("[fd00::2]:7201", "localhost:7102", Some("[fd00::2]:7101")),
            ("127.0.0.1:7202", "127.0.0.1:7102", None),
            ("eu:7201", "eu.example:7102", None),
        ] {
            let node = NodeInfo {
                peer_address: peer.to_owned(),
                client_address: client.to_owned(),
                ..NodeInfo::default()
            };
            let address = internal_address(&node, "https://127.0.0.1:7101");
            assert_eq!(address.as_deref(), expected, "{peer} {client}");
        }
    }
}
