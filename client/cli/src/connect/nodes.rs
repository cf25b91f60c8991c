//! Discovers all nodes of a cluster from a few endpoints, and fails over between them.
//!
//! An *endpoint* is a node address that the user has given. The *topology* is the cluster's own list of its regions,
//! nodes and keyspaces. A keyspace with a *residency* restriction may be stored and read only in certain regions.
//!
//! Nodes store different shards if a keyspace is limited to some regions, or if a region has several nodes. A node
//! rejects a request immediately if it does not store the shard. Trying the nodes in turn therefore costs one round
//! trip per node, and does not require a shard map.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_client::admin::{KeyspaceInfo, RegionInfo, Standing, StatusReply};
use hansa_client::{Admin, Error, ErrorKind, FoundNode};
use hansa_node::settings::{Names, TopologySpec};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::described::described;
use super::options::ConnectionOptions;
use crate::terminal::exit::Failure;

/// How many times a request is tried on every node before it fails.
const ROUNDS_MAX: usize = 4;

/// The pause between two rounds, unless the error specifies one.
const PAUSE: Duration = Duration::from_millis(500);

/// The responding nodes, starting with the endpoints from the command line.
pub(crate) struct ReachableNodes {
    found: Vec<FoundNode>,
    /// The allowed regions of each keyspace that has a residency restriction.
    homes: BTreeMap<String, Vec<String>>,
}

/// Each node's reply, by node name.
pub(crate) type RepliesByNode<T> = BTreeMap<String, Result<T, Error>>;

/// The description of a cluster, built from the nodes' replies.
pub(crate) struct ClusterInfo {
    pub(crate) id: String,
    /// The status of each responding node.
    pub(crate) statuses: Vec<StatusReply>,
    pub(crate) regions: Vec<RegionInfo>,
    pub(crate) keyspaces: Vec<KeyspaceInfo>,
    /// The topology in the structure of a topology file.
    pub(crate) described: TopologySpec,
    /// The nodes of the topology that did not answer, by name.
    pub(crate) silent: Vec<String>,
    /// The regions of the endpoints that the user gave. Residency checks assume that the command runs in one of these regions.
    pub(crate) near: Vec<String>,
}

/// Orders the nodes for a failover. The nodes that lag in replication, or do not count toward quorums, come last. Otherwise the regions
/// `near` come first, because pages from another region would cross a link outside its flow control.
fn failover_rank(status: &StatusReply, near: &[String]) -> (bool, bool) {
    let is_behind = status.peers.iter().any(|peer| peer.shards_behind > 0);
    let may_lack_writes = is_behind || status.standing() != Standing::Voting;
    (may_lack_writes, !near.contains(&status.region))
}

impl ReachableNodes {
    /// Connects to the endpoints, and then to the other nodes in their topology.
    pub(crate) async fn find(
        reach: &ConnectionOptions,
    ) -> Result<(ReachableNodes, ClusterInfo), Failure> {
        let urls: Vec<String> = reach
            .endpoints
            .iter()
            .map(|text| reach.endpoint(text).1)
            .collect();
        if urls.is_empty() {
            return Err(Failure::local(
                "no endpoint was given; specify one with --endpoint",
            ));
        }
        let mut found = reach.base_builder().find_nodes(&urls, &[], None).await?;
        if let Some(other) = found.foreign.first() {
            return Err(Failure::local(format!(
                "the endpoints belong to different clusters, `{}` and `{}`; specify the \
                 endpoints of one cluster only",
                found.cluster_id, other.status.cluster_id
            )));
        }
        let near = found
            .nodes
            .iter()
            .map(|it| it.status.region.clone())
            .collect();
        let topology = found.add_others().await?;
        let (id, mut found) = (found.cluster_id, found.nodes);
        let nodes = topology.regions.iter().flat_map(|region| &region.nodes);
        let silent = nodes.filter(|node| found.iter().all(|it| it.status.node != node.name));
        let cluster = ClusterInfo {
            id,
            near,
            statuses: found.iter().map(|it| it.status.clone()).collect(),
            silent: silent.map(|node| node.name.clone()).collect(),
            described: described(&topology),
            regions: topology.regions,
            keyspaces: topology.keyspaces,
        };
        found.sort_by_key(|it| failover_rank(&it.status, &cluster.near));
        let restricted = cluster.keyspaces.iter().filter(|it| it.restricted);
        let homes = restricted
            .map(|it| (it.name.clone(), it.regions.clone()))
            .collect();
        Ok((ReachableNodes { found, homes }, cluster))
    }

    pub(crate) fn all(&self) -> Vec<&Admin> {
        self.found.iter().map(|it| &it.admin).collect()
    }

    /// The node with this name, if it has responded.
    pub(crate) fn named(&self, name: &str) -> Option<&Admin> {
        let node = self.found.iter().find(|it| it.status.node == name);
        node.map(|it| &it.admin)
    }

    /// The nodes that are allowed to see a keyspace's rows.
    pub(crate) fn within(&self, keyspace: &str) -> Vec<&Admin> {
        let may = |node: &&FoundNode| {
            self.homes
                .get(keyspace)
                .is_none_or(|it| it.contains(&node.status.region))
        };
        self.found.iter().filter(may).map(|it| &it.admin).collect()
    }

    /// Starts a request that fails over between the nodes that are allowed to see a keyspace's rows.
    pub(crate) fn failover(&self, keyspace: &str) -> Result<FailoverRequest<'_>, Failure> {
        let nodes = self.within(keyspace);
        match self.homes.get(keyspace).filter(|_| nodes.is_empty()) {
            Some(homes) => Err(Failure::Node(format!(
                "keyspace `{keyspace}` is restricted to {}, and no node there is responding; \
                 check that those nodes are running and reachable",
                homes.join(", ")
            ))),
            None => Ok(FailoverRequest {
                nodes,
                attempts: 0,
                last: None,
            }),
        }
    }

    /// Queries all nodes of the selected regions concurrently.
    pub(crate) async fn query<T, F>(
        &self,
        is_meant: impl Fn(&String) -> bool,
        query: impl Fn(Admin) -> F,
    ) -> RepliesByNode<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let mut queries = JoinSet::new();
        for FoundNode { admin, status, .. } in
            self.found.iter().filter(|it| is_meant(&it.status.region))
        {
            let (node, answer) = (status.node.clone(), query(admin.clone()));
            queries.spawn(async { (node, answer.await) });
        }
        queries.join_all().await.into_iter().collect()
    }
}

impl ClusterInfo {
    /// The status with the median time. A node that has just started may only guess the time.
    pub(crate) fn median_status(&self) -> &StatusReply {
        let mut statuses: Vec<&StatusReply> = self.statuses.iter().collect();
        statuses.sort_by_key(|it| it.server_hlc);
        statuses[(statuses.len() - 1) / 2]
    }

    /// Builds the table that maps the names of the cluster's regions, nodes and keyspaces to their numeric IDs.
    pub(crate) fn names(&self) -> Result<Names, Failure> {
        self.described.names().map_err(|it| {
            Failure::local(format!(
                "the topology reported by the cluster is invalid: {it}"
            ))
        })
    }

    /// Looks up a keyspace by name.
    pub(crate) fn keyspace(&self, name: &str) -> Result<&KeyspaceInfo, Failure> {
        let unknown = || {
            Failure::local(format!(
                "cluster `{}` has no keyspace `{name}`; `hansa keyspace list` shows the keyspaces",
                self.id
            ))
        };
        self.keyspaces
            .iter()
            .find(|it| it.name == name)
            .ok_or_else(unknown)
    }

    /// The nodes of the selected regions that did not respond successfully, each with the reason.
    pub(crate) fn missing<T>(
        &self,
        is_meant: impl Fn(&String) -> bool,
        answers: &RepliesByNode<T>,
    ) -> BTreeMap<String, String> {
        let nodes = self
            .regions
            .iter()
            .filter(|it| is_meant(&it.name))
            .flat_map(|it| &it.nodes);
        let why = |node: &String| match answers.get(node) {
            Some(Ok(_)) => None,
            Some(Err(error)) => Some(format!("{}: {}", error.reason(), error.message())),
            None => Some("the node is not responding".to_owned()),
        };
        nodes
            .filter_map(|it| Some((it.name.clone(), why(&it.name)?)))
            .collect()
    }

    /// Whether this cluster has the given ID, and at least one node still has the incarnation that `nodes` lists for it. An
    /// *incarnation* is a random number that a node replaces when it starts without its data, so the comparison detects a cluster that
    /// was rebuilt under an old ID.
    pub(crate) fn is(&self, id: &str, nodes: &BTreeMap<String, u32>) -> bool {
        let known = |status: &StatusReply| nodes.get(&status.node) == Some(&status.incarnation);
        self.id == id && self.statuses.iter().any(known)
    }

    /// The incarnation of each node that answered, by name.
    pub(crate) fn incarnations(&self) -> BTreeMap<String, u32> {
        let statuses = self.statuses.iter();
        let incarnation = |status: &StatusReply| (status.node.clone(), status.incarnation);
        statuses.map(incarnation).collect()
    }
}

/// A request that is tried on one node after another until it succeeds.
pub(crate) struct FailoverRequest<'a> {
    nodes: Vec<&'a Admin>,
    attempts: usize,
    /// The latest error. `NOT_HERE` only means that a node does not store the shard, so it never replaces an earlier error.
    last: Option<Error>,
}

impl<'a> FailoverRequest<'a> {
    /// The node to try next.
    pub(crate) fn node(&self) -> &'a Admin {
        self.nodes[self.attempts % self.nodes.len()]
    }

    /// Tries each node in turn until one succeeds. The next call starts with that node.
    pub(crate) async fn run<T, F>(&mut self, query: impl Fn(&'a Admin) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match query(self.node()).await {
                Ok(answer) => {
                    self.attempts %= self.nodes.len();
                    self.last = None;
                    return Ok(answer);
                }
                Err(error) => self.failed(error).await?,
            }
        }
    }

    /// Records that the current node failed, and waits until the next node may be tried. Returns an error if the failure is not
    /// retryable or no attempts are left.
    pub(crate) async fn failed(&mut self, error: Error) -> Result<(), Error> {
        let passes = matches!(
            error.kind(),
            ErrorKind::Unavailable
                | ErrorKind::Unreachable
                | ErrorKind::Overloaded
                | ErrorKind::Indeterminate
                | ErrorKind::Corrupt
        );
        self.attempts += 1;
        let pause = error.retry_after().unwrap_or(PAUSE);
        let last = match self.last.take() {
            Some(last) if error.reason() == "NOT_HERE" => last,
            _ => error,
        };
        if !passes || self.attempts >= ROUNDS_MAX * self.nodes.len() {
            return Err(last);
        }
        self.last = Some(last);
        if self.attempts.is_multiple_of(self.nodes.len()) {
            sleep(pause).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_stays_in_the_region_of_the_endpoints_while_its_nodes_vote() {
        let mut nodes = [
            ("eu-1", Standing::Lost),
            ("us-1", Standing::Voting),
            ("eu-2", Standing::Voting),
        ]
        .map(|(node, standing)| StatusReply {
            node: node.to_owned(),
            region: node[..2].to_owned(),
            standing: standing.into(),
            ..StatusReply::default()
        });
        nodes.sort_by_key(|it| failover_rank(it, &["eu".to_owned()]));
        assert_eq!(nodes.map(|it| it.node), ["eu-2", "us-1", "eu-1"]);
    }
}
