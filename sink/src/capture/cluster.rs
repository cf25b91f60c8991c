//! The calls that a backup makes to the cluster, with failover between nodes. Tests replace the cluster with a model.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use hansa_client::admin::{KeyspaceInfo, ReadLogReply, ShardPage, ShardPages};
use hansa_client::{Error, ErrorKind};
use hansa_consistency::clock::Hlc;
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;

use crate::connect::ConnectionOptions;
use crate::nodes::{Node, Nodes};

/// The timeout for a page of changes. It exceeds the node's own deadline, so that the node can report why it is late.
const LOG_TIMEOUT: Duration = Duration::from_secs(8);

/// The timeout for a page of a shard. A node reads only a few shards at once, and queues further calls.
const SHARD_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of the cluster at one moment.
#[derive(Clone, Default)]
pub(super) struct Survey {
    pub(super) cluster_id: String,
    /// The earliest clock of any responding node. One clock that jumps ahead therefore cannot make backups expire.
    pub(super) clock_ms: u64,
    pub(super) keyspaces: Vec<KeyspaceInfo>,
    /// The incarnation of each responding node.
    pub(super) incarnations: BTreeMap<String, u32>,
    /// Whether some responding node can reach a quorum.
    pub(super) has_quorum: bool,
    /// See [`Nodes::near`].
    pub(super) near: Vec<String>,
}

/// The reason why no node returned changes.
pub(super) enum LogError {
    /// A node can never serve the cursor, and no other responding node may be able to. The text explains the resulting gap.
    CursorRejected(&'static str),
    Unavailable(anyhow::Error),
}

/// One shard as one replica held it at one moment.
pub(super) struct Snapshot {
    /// The snapshot contains no change after this time.
    pub(super) complete_ms: u64,
    /// The keyspace's definition at the node, after the snapshot was taken.
    pub(super) keyspace: Option<KeyspaceInfo>,
    pub(super) pages: BoxStream<'static, anyhow::Result<ShardPage>>,
}

pub(super) trait Cluster: Send + Sync + 'static {
    fn survey(&self) -> impl Future<Output = anyhow::Result<Survey>> + Send;

    /// Returns one page of changes. An empty cursor returns the current position.
    fn read_log(
        &self,
        keyspace: &str,
        cursor: &str,
    ) -> impl Future<Output = Result<ReadLogReply, LogError>> + Send;

    /// Starts to read a shard from a replica that has every change up to the stable time `started_ms`. Each attempt prefers another node.
    fn read_shard(
        &self,
        keyspace: &str,
        shard: u32,
        started_ms: u64,
        attempt: usize,
    ) -> impl Future<Output = anyhow::Result<Snapshot>> + Send;
}

pub(super) struct LiveCluster {
    connection: ConnectionOptions,
    /// The result of the last successful survey.
    nodes: Mutex<Option<Arc<Nodes>>>,
}

impl LiveCluster {
    pub(super) fn new(connection: ConnectionOptions) -> LiveCluster {
        LiveCluster {
            connection,
            nodes: Mutex::default(),
        }
    }

    fn nodes(&self) -> Option<Arc<Nodes>> {
        self.nodes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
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
            Some(error) if error.reason() == "NOT_SERVED" => anyhow::Error::from(error)
                .context("the nodes do not support continuous backup: upgrade the cluster"),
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
        let survey = Survey {
            cluster_id: nodes.cluster_id.clone(),
            clock_ms: clock_ms
                .context("only nodes that were removed from the cluster are responding")?,
            keyspaces: nodes.topology.keyspaces.clone(),
            incarnations: statuses()
                .map(|it| (it.node.clone(), it.incarnation))
                .collect(),
            has_quorum: statuses().any(|it| it.strong_available),
            near: nodes.near.clone(),
        };
        *self.nodes.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(nodes));
        Ok(survey)
    }

    async fn read_log(&self, keyspace: &str, cursor: &str) -> Result<ReadLogReply, LogError> {
        let (mut failures, mut rejected) = (Failures::default(), None);
        let (mut stalled, mut stalled_regions) = (None, Vec::new());
        for node in self.within(keyspace) {
            if stalled_regions.contains(&node.status.region) {
                continue;
            }
            let admin = node.admin.waiting_at_least(LOG_TIMEOUT);
            match admin.read_log(keyspace, cursor).await {
                Ok(reply) if reply.cursor != cursor => return Ok(reply),
                // The cursor of an idle keyspace also advances, so this region is behind or is waiting for a replica.
                Ok(reply) => {
                    stalled = stalled.or(Some(reply));
                    stalled_regions.push(node.status.region);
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
        stalled.ok_or_else(|| match rejected {
            Some(reason) if !failures.is_temporary => LogError::CursorRejected(reason),
            _ => LogError::Unavailable(failures.into_error()),
        })
    }

    async fn read_shard(
        &self,
        keyspace: &str,
        shard: u32,
        started_ms: u64,
        attempt: usize,
    ) -> anyhow::Result<Snapshot> {
        let (mut nodes, mut failures) = (self.within(keyspace), Failures::default());
        let first = attempt.checked_rem(nodes.len()).unwrap_or(0);
        nodes.rotate_left(first);
        for node in nodes {
            match snapshot(&node, keyspace, shard, started_ms).await {
                Ok(Some(snapshot)) => return Ok(snapshot),
                Ok(None) => {}
                Err(error) => failures.add(error),
            }
        }
        Err(failures.into_error())
    }
}

/// Returns `None` if the node may lack changes up to `started_ms`.
async fn snapshot(
    node: &Node,
    keyspace: &str,
    shard: u32,
    started_ms: u64,
) -> Result<Option<Snapshot>, Error> {
    // A node without a quorum may have been evicted without knowing it, and the stable time then advances without it.
    if !node.status.strong_available {
        let admin = node.admin.waiting_at_least(LOG_TIMEOUT);
        if admin.read_log(keyspace, "").await?.through_ms < started_ms {
            return Ok(None);
        }
    }
    let admin = node.admin.waiting_at_least(SHARD_TIMEOUT);
    let pages = admin.read_shard(keyspace, shard).await?;
    // The node took its snapshot before it responded. It accepts no entry that is further ahead of its clock than this bound.
    let clock = Hlc(node.admin.status().await?.server_hlc);
    let mut keyspaces = node.admin.topology().await?.keyspaces.into_iter();
    Ok(Some(Snapshot {
        keyspace: keyspaces.find(|it| it.name == keyspace),
        complete_ms: clock.ms() + CLOCK_AHEAD_MAX_MS,
        pages: stream::try_unfold(pages, next_page).boxed(),
    }))
}

async fn next_page(mut pages: ShardPages) -> anyhow::Result<Option<(ShardPage, ShardPages)>> {
    let page = pages.next().await?;
    Ok(page.map(|it| (it, pages)))
}
