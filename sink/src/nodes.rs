//! Finds the nodes of a cluster from a few endpoints, for the administrative calls of backups and restores.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anyhow::{anyhow, ensure};
use futures::future::join_all;
use hansa_client::admin::{KeyspaceInfo, Standing, StatusReply, TopologyReply};
use hansa_client::{Admin, Builder, Error};

use crate::connect::ConnectionOptions;

/// A node that has responded.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) admin: Admin,
    pub(crate) status: StatusReply,
    url: String,
}

impl Node {
    /// The number of regions that the node reaches, including its own.
    pub(crate) fn reached_regions(&self) -> usize {
        let peers = self.status.peers.iter().filter(|it| it.reachable);
        let regions = peers.map(|it| &it.region).chain([&self.status.region]);
        regions.collect::<BTreeSet<_>>().len()
    }
}

/// A cluster as it was at one moment.
#[derive(Clone)]
pub(crate) struct Nodes {
    pub(crate) cluster_id: String,
    pub(crate) topology: TopologyReply,
    /// The nodes that have responded. Voting nodes come first, among them those on the larger side of a partition, and then the nearest.
    pub(crate) responding: Vec<Node>,
    /// The region of this process if it is configured, and otherwise the regions of the endpoints.
    pub(crate) near: Vec<String>,
}

impl Nodes {
    /// Contacts the endpoints, and then the other nodes of their topology.
    pub(crate) async fn find(connection: &ConnectionOptions) -> anyhow::Result<Nodes> {
        Nodes::find_again(connection, &[]).await
    }

    /// Like [`Nodes::find`], but reuses the connections to known nodes, and succeeds if only those nodes respond.
    pub(crate) async fn find_again(
        connection: &ConnectionOptions,
        known: &[Node],
    ) -> anyhow::Result<Nodes> {
        let (builder, endpoints) = (connection.builder()?, connection.urls());
        let mut urls = endpoints.clone();
        for node in known {
            if !urls.contains(&node.url) {
                urls.push(node.url.clone());
            }
        }
        let (mut found, error) = greet_all(&builder, &urls, known).await;
        let Some(first) = found.first() else {
            let problem = match error.as_ref().map(|it| it.reason()) {
                Some("ACCESS_DENIED" | "UNAUTHENTICATED") => {
                    "the user may not read the status of the nodes"
                }
                _ => "cannot reach any node",
            };
            let error = error.map_or_else(|| anyhow!("no endpoint was given"), anyhow::Error::from);
            return Err(error.context(problem));
        };
        let cluster_id = first.status.cluster_id.clone();
        let mut near = Vec::new();
        for node in found.iter().filter(|it| endpoints.contains(&it.url)) {
            ensure!(
                node.status.cluster_id == cluster_id,
                "the endpoints belong to different clusters, `{cluster_id}` and `{}`: list the endpoints of one cluster only",
                node.status.cluster_id
            );
            near.push(node.status.region.clone());
        }
        if let Some(region) = &connection.region {
            near = vec![region.clone()];
        }

        let mut newest = first;
        for node in found.iter().filter(|it| it.status.cluster_id == cluster_id) {
            if node.status.configuration_version > newest.status.configuration_version {
                newest = node;
            }
        }
        let topology = newest.admin.topology().await?;
        let mut others = Vec::new();
        for node in topology.regions.iter().flat_map(|it| &it.nodes) {
            let url = connection.url(&node.client_address);
            if !urls.contains(&url) && found.iter().all(|it| it.status.node != node.name) {
                others.push(url);
            }
        }
        found.extend(greet_all(&builder, &others, &[]).await.0);

        // Seen from here, an address in the topology may lead to another cluster.
        let mut names = BTreeSet::new();
        found.retain(|it| {
            it.status.cluster_id == cluster_id
                && !it.status.removed
                && names.insert(it.status.node.clone())
        });
        found.sort_by_key(|it| {
            (
                it.status.standing() != Standing::Voting,
                !it.status.strong_available,
                Reverse(it.reached_regions()),
                !near.contains(&it.status.region),
            )
        });
        Ok(Nodes {
            cluster_id,
            topology,
            responding: found,
            near,
        })
    }

    pub(crate) fn keyspace(&self, name: &str) -> Option<&KeyspaceInfo> {
        self.topology.keyspaces.iter().find(|it| it.name == name)
    }

    /// The nodes that may handle the rows of a keyspace. A node of an evicted region is omitted, because its rows are outdated.
    pub(crate) fn within(&self, keyspace: &str) -> Vec<&Node> {
        let restricted = self.keyspace(keyspace).filter(|it| it.restricted);
        let peers = self.responding.iter().flat_map(|it| &it.status.peers);
        let evicted: BTreeSet<&str> = peers
            .filter(|it| it.evicted)
            .map(|it| it.node.as_str())
            .collect();
        let is_usable = |status: &StatusReply| {
            restricted.is_none_or(|it| it.regions.contains(&status.region))
                && !status.witness
                && !evicted.contains(status.node.as_str())
        };
        self.responding
            .iter()
            .filter(|it| is_usable(&it.status))
            .collect()
    }
}

/// Contacts all URLs at once. Returns the nodes that respond, in the same order, and the first error.
async fn greet_all(
    builder: &Builder,
    urls: &[String],
    known: &[Node],
) -> (Vec<Node>, Option<Error>) {
    let mut calls = Vec::new();
    for url in urls {
        calls.push(greet(builder, url, known.iter().find(|it| it.url == *url)));
    }
    let (mut found, mut failed) = (Vec::new(), None);
    for outcome in join_all(calls).await {
        match outcome {
            Ok(node) => found.push(node),
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    (found, failed)
}

async fn greet(builder: &Builder, url: &str, known: Option<&Node>) -> Result<Node, Error> {
    if let Some(node) = known
        && let Ok(status) = node.admin.status().await
    {
        return Ok(Node {
            status,
            ..node.clone()
        });
    }
    // A new connection also picks up renewed certificates.
    let admin = builder.connect_admin(url).await?;
    let status = admin.status().await?;
    Ok(Node {
        admin,
        status,
        url: url.to_owned(),
    })
}
