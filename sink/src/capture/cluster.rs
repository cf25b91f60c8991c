//! The calls that a backup makes to the cluster, with failover between nodes. Tests replace the cluster with a model.

mod keys;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use hansa_client::admin::{
    AccessReply, KeyspaceInfo, ReadLogReply, ShardPage, ShardPages, Standing, TopologyReply,
};
use hansa_client::{Error, ErrorKind};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::ClusterId;
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;

use super::choice::Choice;
use super::cursors;
use crate::archive::Chain;
use crate::archive::calendar::Reading;
use crate::archive::catalog::{Incarnations, Reach};
use crate::archive::indexes::SavedIndexes;
use crate::connect::ConnectionOptions;
use crate::health::Health;
use crate::lock::lock;
use crate::nodes::{Node, Nodes, reached_regions};

/// The timeout for a page of changes. It exceeds the node's own deadline, so that the node can report why it is late.
const LOG_TIMEOUT: Duration = Duration::from_secs(8);

/// The timeout for a page of a shard. A node reads only a few shards at once, and queues further calls.
const SHARD_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of nodes in one region whose pages of changes are compared. One node can be far behind the rest of its region.
const REPLIES_PER_REGION: usize = 2;

/// The state of the cluster at one moment.
#[derive(Clone, Default)]
pub(super) struct Survey {
    pub(super) cluster_id: String,
    /// The earliest clock of any responding node. One clock that jumps ahead therefore cannot make backups expire.
    pub(super) clock_ms: u64,
    /// From a node that reaches a quorum. `None` if there is no such node.
    pub(super) reading: Option<Reading>,
    pub(super) topology: TopologyReply,
    /// The incarnation of each responding node.
    pub(super) incarnations: Incarnations,
    /// The responding nodes that vote.
    pub(super) voters: BTreeSet<String>,
    /// For each responding node, the peers that it reaches and sees vote.
    pub(super) voting_peers: BTreeMap<String, Vec<String>>,
    pub(super) reach: Reach,
    /// See [`Nodes::near`].
    pub(super) near: Vec<String>,
}

/// The reason why no node returned changes.
pub(super) enum LogError {
    /// A node can never serve the cursor, and no other responding node may be able to. The text explains the resulting gap.
    CursorRejected(&'static str),
    Unavailable(anyhow::Error),
}

/// The error when nodes respond, but none of them has every change that a cursor has passed.
#[derive(Debug)]
pub(super) struct NodesBehind;

impl fmt::Display for NodesBehind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("waiting for a node that has all saved changes")
    }
}

/// One shard as one replica held it at one moment.
pub(super) struct Snapshot {
    /// The snapshot contains no change after this time.
    pub(super) complete_ms: u64,
    /// The keyspace's definition at the node, after the snapshot was taken.
    pub(super) keyspace: Option<KeyspaceInfo>,
    /// The node's name and its incarnation, after the snapshot was taken.
    pub(super) node: String,
    pub(super) incarnation: u32,
    pub(super) pages: BoxStream<'static, anyhow::Result<ShardPage>>,
}

/// One shard of the keys of data subjects.
pub(super) struct KeyRows {
    /// Each row once, including tombstones.
    pub(super) pages: Vec<ShardPage>,
    /// The nodes whose rows were joined.
    pub(super) replicas: Incarnations,
}

pub(super) trait Cluster: Send + Sync + 'static {
    fn survey(&self) -> impl Future<Output = anyhow::Result<Survey>> + Send;

    /// Returns one page of changes. An empty cursor returns the current position.
    fn read_log(
        &self,
        keyspace: &str,
        cursor: &str,
    ) -> impl Future<Output = Result<ReadLogReply, LogError>> + Send;

    /// See [`cursors::skip_regions`].
    fn skip_regions(
        &self,
        cursor: &str,
        position: &ReadLogReply,
        missing_ms: u64,
    ) -> Option<String>;

    /// Starts to read a shard from a replica that has every change that the chain's cursor has passed. Each attempt prefers another node.
    fn read_shard(
        &self,
        chain: &Chain,
        shard: u32,
        attempt: usize,
    ) -> impl Future<Output = anyhow::Result<Snapshot>> + Send;

    /// If no node lists the indexes, returns the previous list, so that a temporary failure does not look like a drop.
    fn read_indexes(&self) -> impl Future<Output = SavedIndexes> + Send;

    /// Returns `None` if the backup's user may not read the access rules.
    fn read_rules(&self) -> impl Future<Output = anyhow::Result<Option<AccessReply>>> + Send;

    /// Reads a shard of a keyspace of type `keys`, only from these nodes. The result reflects every key that was created or erased before
    /// the call.
    fn read_keys(
        &self,
        keyspace: &KeyspaceInfo,
        shard: u32,
        known: &Incarnations,
    ) -> impl Future<Output = anyhow::Result<KeyRows>> + Send;
}

pub(super) struct LiveCluster {
    connection: ConnectionOptions,
    /// The retention window, which the nodes report as the recovery period of DynamoDB tables.
    keep: Duration,
    health: Arc<Health>,
    /// The result of the last successful survey.
    nodes: Mutex<Option<Arc<Nodes>>>,
    /// The result of the last successful listing of indexes.
    indexes: Mutex<Option<SavedIndexes>>,
}

impl LiveCluster {
    pub(super) fn new(
        connection: ConnectionOptions,
        keep: Duration,
        health: Arc<Health>,
    ) -> LiveCluster {
        LiveCluster {
            connection,
            keep,
            health,
            nodes: Mutex::default(),
            indexes: Mutex::default(),
        }
    }

    fn nodes(&self) -> Option<Arc<Nodes>> {
        lock(&self.nodes).clone()
    }

    fn within(&self, keyspace: &str) -> Vec<Node> {
        let nodes = self.nodes();
        let nodes = nodes.iter().flat_map(|it| it.within(keyspace));
        nodes.cloned().collect()
    }
}

/// Keeps the most informative error of several nodes.
#[derive(Default)]
struct Failures {
    error: Option<Error>,
    /// Whether one of the nodes may be able to serve the call later.
    is_temporary: bool,
}

impl Failures {
    fn add(&mut self, error: Error) {
        let is_permanent = matches!(
            error.kind(),
            ErrorKind::Invalid | ErrorKind::Denied | ErrorKind::Corrupt
        );
        self.is_temporary |= !is_permanent && error.reason() != "NOT_HERE";
        if self
            .error
            .as_ref()
            .is_none_or(|it| it.reason() == "NOT_HERE")
        {
            self.error = Some(error);
        }
    }

    fn into_error(self) -> anyhow::Error {
        match self.error {
            None => anyhow!("no up-to-date node that stores the keyspace is responding"),
            Some(error) => error.into(),
        }
    }
}

impl Cluster for LiveCluster {
    async fn survey(&self) -> anyhow::Result<Survey> {
        let known = self
            .nodes()
            .map(|it| it.responding.clone())
            .unwrap_or_default();
        let nodes = Nodes::find_again(&self.connection, &known).await?;
        let statuses = || nodes.responding.iter().map(|it| &it.status);
        let clock_ms = statuses().map(|it| Hlc(it.server_hlc).ms()).min();
        let reading = statuses().filter(|it| it.strong_available).find_map(|it| {
            it.time_lead_ms.map(|lead_ms| Reading {
                cluster_ms: Hlc(it.server_hlc).ms(),
                lead_ms,
            })
        });
        let regions = nodes.responding.iter().map(reached_regions).max();
        let (mut voters, mut voting_peers) = (BTreeSet::new(), BTreeMap::new());
        for status in statuses() {
            if status.standing() == Standing::Voting {
                voters.insert(status.node.clone());
            }
            let peers = status.peers.iter().filter(|it| it.reachable && it.votes);
            let peers: Vec<String> = peers.map(|it| it.node.clone()).collect();
            voting_peers.insert(status.node.clone(), peers);
        }
        let survey = Survey {
            cluster_id: nodes.cluster_id.clone(),
            clock_ms: clock_ms
                .context("only nodes that were removed from the cluster are responding")?,
            reading,
            topology: nodes.topology.clone(),
            incarnations: statuses()
                .map(|it| (it.node.clone(), it.incarnation))
                .collect(),
            voters,
            voting_peers,
            reach: Reach {
                has_quorum: statuses().any(|it| it.strong_available),
                regions: regions.unwrap_or(0),
            },
            near: nodes.near.clone(),
        };
        *lock(&self.nodes) = Some(Arc::new(nodes));
        Ok(survey)
    }

    async fn read_log(&self, keyspace: &str, cursor: &str) -> Result<ReadLogReply, LogError> {
        let (mut failures, mut rejected) = (Failures::default(), None);
        let keep = self.health.protects(keyspace).then_some(self.keep);
        let mut choice = Choice::default();
        let mut replies: BTreeMap<String, usize> = BTreeMap::new();
        for node in self.within(keyspace) {
            let of_region = replies.entry(node.status.region.clone()).or_default();
            if *of_region == REPLIES_PER_REGION {
                continue;
            }
            let admin = node.admin.waiting_at_least(LOG_TIMEOUT);
            match admin.read_log(keyspace, cursor, keep).await {
                Ok(reply) => {
                    *of_region += 1;
                    if choice.offer(cursor, &node.status, reply) {
                        break;
                    }
                }
                Err(error) => match error.reason() {
                    "CURSOR_TOO_OLD" => {
                        rejected = Some(
                            "the backup fell further behind than the cluster's change history reaches",
                        )
                    }
                    "CURSOR_INVALID" => {
                        rejected = Some("the keyspace was dropped and created again")
                    }
                    _ => failures.add(error),
                },
            }
        }
        choice.into_reply().ok_or_else(|| match rejected {
            Some(reason) if !failures.is_temporary => LogError::CursorRejected(reason),
            _ => LogError::Unavailable(failures.into_error()),
        })
    }

    fn skip_regions(
        &self,
        cursor: &str,
        position: &ReadLogReply,
        missing_ms: u64,
    ) -> Option<String> {
        let cluster = ClusterId::of(&self.nodes()?.cluster_id);
        cursors::skip_regions(cluster, cursor, position, missing_ms)
    }

    async fn read_shard(
        &self,
        chain: &Chain,
        shard: u32,
        attempt: usize,
    ) -> anyhow::Result<Snapshot> {
        let (mut nodes, mut failures) = (self.within(&chain.keyspace.name), Failures::default());
        let first = attempt.checked_rem(nodes.len()).unwrap_or(0);
        nodes.rotate_left(first);
        let surveyed = self.nodes().context("no node is responding")?;
        let (cluster, mut is_behind) = (ClusterId::of(&surveyed.cluster_id), false);
        for node in nodes {
            match snapshot(&node, cluster, chain, shard).await {
                Ok(Some(snapshot)) => return Ok(snapshot),
                Ok(None) => is_behind = true,
                Err(error) => failures.add(error),
            }
        }
        let error = failures.into_error();
        Err(match is_behind {
            true => error.context(NodesBehind),
            false => error,
        })
    }

    async fn read_indexes(&self) -> SavedIndexes {
        let nodes = self.nodes().map(|it| it.responding.clone());
        let mut listed = None;
        for node in nodes.unwrap_or_default() {
            if let Ok(indexes) = node.admin.list_indexes().await {
                listed = Some(SavedIndexes::of(indexes));
                break;
            }
        }
        let mut last = lock(&self.indexes);
        *last = listed.or(last.take());
        last.clone().unwrap_or_else(SavedIndexes::unknown)
    }

    async fn read_rules(&self) -> anyhow::Result<Option<AccessReply>> {
        let nodes = self.nodes().context("no node is responding")?;
        let mut failure = anyhow!("no node is responding");
        for node in &nodes.responding {
            match node.admin.access(false).await {
                Ok(reply) => return Ok(Some(reply)),
                Err(error) if error.reason() == "ACCESS_DENIED" => return Ok(None),
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }

    async fn read_keys(
        &self,
        keyspace: &KeyspaceInfo,
        shard: u32,
        known: &Incarnations,
    ) -> anyhow::Result<KeyRows> {
        let nodes = self.nodes().context("no node is responding")?;
        keys::read(&nodes, keyspace, shard, known).await
    }
}

/// Whether a node has every change that the chain's cursor has passed. These reads store nothing, so they must not count as a backup.
async fn has_cursor(node: &Node, cluster: ClusterId, chain: &Chain) -> Result<bool, Error> {
    let keyspace = chain.keyspace.name.as_str();
    let admin = node.admin.waiting_at_least(LOG_TIMEOUT);
    // The position usually suffices. A read from the cursor would also return a page of changes for each shard.
    let position = admin.read_log(keyspace, "", None).await?;
    if cursors::is_reached(cluster, &chain.cursor, &position) {
        return Ok(true);
    }
    match admin.read_log(keyspace, &chain.cursor, None).await {
        Ok(reply) => Ok(reply.has_cursor),
        Err(error) if error.reason() != "CURSOR_TOO_OLD" => Err(error),
        // The full backup has outlasted the change history.
        Err(_) => Ok(is_beyond(&position, chain)),
    }
}

/// Whether a node's current position is after the chain's cursor in every region. The same millisecond does not prove that.
pub(super) fn is_beyond(position: &ReadLogReply, chain: &Chain) -> bool {
    if chain.regions.is_empty() {
        return position.through_ms > chain.through_ms;
    }
    chain.regions.iter().all(|(name, time_ms)| {
        let region = position.regions.iter().find(|it| it.region == *name);
        region.map_or(position.through_ms, |it| it.through_ms) > *time_ms
    })
}

/// Returns `None` if the node may lack a change that the chain's cursor has passed.
async fn snapshot(
    node: &Node,
    cluster: ClusterId,
    chain: &Chain,
    shard: u32,
) -> Result<Option<Snapshot>, Error> {
    if !has_cursor(node, cluster, chain).await? {
        return Ok(None);
    }
    let keyspace = chain.keyspace.name.as_str();
    let admin = node.admin.waiting_at_least(SHARD_TIMEOUT);
    let pages = admin.read_shard(keyspace, shard).await?;
    // The node took its snapshot before it responded. It accepts no entry that is further ahead of its clock than this bound.
    let status = node.admin.status().await?;
    let mut keyspaces = node.admin.topology().await?.keyspaces.into_iter();
    Ok(Some(Snapshot {
        keyspace: keyspaces.find(|it| it.name == keyspace),
        complete_ms: Hlc(status.server_hlc).ms() + CLOCK_AHEAD_MAX_MS,
        node: status.node,
        incarnation: status.incarnation,
        pages: stream::try_unfold(pages, next_page).boxed(),
    }))
}

async fn next_page(mut pages: ShardPages) -> anyhow::Result<Option<(ShardPage, ShardPages)>> {
    let page = pages.next().await?;
    Ok(page.map(|it| (it, pages)))
}
