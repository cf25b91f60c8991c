//! Finds the nodes of a cluster from a few endpoints, for the administrative calls of backups and restores.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anyhow::bail;
pub(crate) use hansa_client::FoundNode as Node;
use hansa_client::admin::{KeyspaceInfo, Standing, StatusReply, TopologyReply};

use crate::connect::ConnectionOptions;

/// The number of regions that a node reaches, including its own.
pub(crate) fn reached_regions(node: &Node) -> usize {
    let peers = node.status.peers.iter().filter(|it| it.reachable);
    let regions = peers.map(|it| &it.region).chain([&node.status.region]);
    regions.collect::<BTreeSet<_>>().len()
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
        let found = builder.find_nodes(&endpoints, known, None).await;
        let mut found = found.map_err(|error| {
            let problem = match error.reason() {
                "ACCESS_DENIED" | "UNAUTHENTICATED" => {
                    "the user may not read the status of the nodes"
                }
                _ => "cannot reach any node",
            };
            anyhow::Error::from(error).context(problem)
        })?;
        if let Some(other) = found.foreign.iter().find(|it| endpoints.contains(&it.url)) {
            bail!(
                "the endpoints belong to different clusters, `{}` and `{}`: list the endpoints of one cluster only",
                found.cluster_id,
                other.status.cluster_id
            );
        }
        let near: Vec<String> = match &connection.region {
            Some(region) => vec![region.clone()],
            None => {
                let given = found.nodes.iter().filter(|it| endpoints.contains(&it.url));
                given.map(|it| it.status.region.clone()).collect()
            }
        };
        let topology = found.add_others().await?;
        let (cluster_id, mut found) = (found.cluster_id, found.nodes);
        let mut names = BTreeSet::new();
        found.retain(|it| !it.status.removed && names.insert(it.status.node.clone()));
        found.sort_by_key(|it| {
            (
                it.status.standing() != Standing::Voting,
                !it.status.strong_available,
                Reverse(reached_regions(it)),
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
