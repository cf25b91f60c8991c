//! Finds the nodes of a cluster from a few addresses, for Hansa's tools, which call each node separately.
//!
//! [`Builder::find_nodes`] contacts the addresses. A tool that needs all nodes then calls [`FoundNodes::add_others`].

use std::cmp::Reverse;

use tokio::task::JoinSet;

use super::Builder;
use crate::admin::{Admin, Standing, StatusReply, TopologyReply};
use crate::error::{Error, ErrorKind};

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
    /// If no node responds, returns the first error, and prefers an error that a node has sent.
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
        let topology = newest.admin.topology().await?;
        let urls = self.other_urls(&topology);
        let (responding, _) = contact_all(&self.builder, &urls, &[]).await;
        self.contacted.extend(urls);
        self.add(responding);
        Ok(topology)
    }

    fn other_urls(&self, topology: &TopologyReply) -> Vec<String> {
        let scheme = match self.builder.certs {
            Some(_) => "https",
            None => "http",
        };
        let listed = topology.regions.iter().flat_map(|it| &it.nodes);
        listed
            .filter(|node| self.nodes.iter().all(|it| it.status.node != node.name))
            .map(|node| match node.client_address.contains("://") {
                true => node.client_address.clone(),
                false => format!("{scheme}://{}", node.client_address),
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
    Ok(FoundNode { url, admin, status })
}
