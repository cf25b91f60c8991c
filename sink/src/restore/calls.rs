//! Sends batches of rows to the nodes that may receive them, and retries at other nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use hansa_client::admin::ArchivedRow;
use hansa_client::{Admin, Bytes, Error, ErrorKind};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::RowParts;
use hansa_consistency::limits::SCAN_ROWS_MAX;
use hansa_consistency::value::State;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use crate::connect::ConnectionOptions;
use crate::nodes::Nodes;

/// The timeout of one call, which writes a whole batch in a majority of regions.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a call is retried. This is enough for a node to restart.
const RETRY_FOR: Duration = Duration::from_secs(120);

/// How long the nodes may take to learn of a new keyspace.
pub(super) const SETTLES_WITHIN: Duration = Duration::from_secs(15);

pub(super) const RETRY_AFTER: Duration = Duration::from_millis(250);

/// A batch ends at this size in bytes. One more row of the largest size still fits in a request.
const BATCH_BYTES: usize = 1 << 20;

/// How often the endpoints are contacted. The SDK's connect timeout is short, and a busy node can miss it.
const FIND_ATTEMPTS: u32 = 5;

pub(super) async fn find_nodes(connection: &ConnectionOptions) -> anyhow::Result<Nodes> {
    let is_temporary = |it: &Error| patience_with(it) == RETRY_FOR;
    for _ in 1..FIND_ATTEMPTS {
        match Nodes::find(connection).await {
            Err(error) if error.downcast_ref::<Error>().is_some_and(is_temporary) => {}
            outcome => return outcome,
        }
        sleep(RETRY_AFTER).await;
    }
    Nodes::find(connection).await
}

/// The nodes to which the rows of one keyspace may be sent.
#[derive(Clone)]
pub(super) struct Caller {
    nodes: Arc<[Admin]>,
    /// The index of the node to try first.
    preferred: Arc<AtomicUsize>,
}

fn patience_with(error: &Error) -> Duration {
    match (error.reason(), error.kind()) {
        ("UNKNOWN_KEYSPACE", _) => SETTLES_WITHIN,
        (
            _,
            ErrorKind::Overloaded
            | ErrorKind::Unavailable
            | ErrorKind::Indeterminate
            | ErrorKind::Unreachable,
        ) => RETRY_FOR,
        _ => Duration::ZERO,
    }
}

impl Caller {
    /// Uses the nodes that may see both the keyspace's rows and the keys of its subjects.
    pub(super) fn new(nodes: &Nodes, keyspace: &str) -> anyhow::Result<Caller> {
        let info = nodes.keyspace(keyspace);
        let info = info.with_context(|| format!("the cluster has no keyspace `{keyspace}`"))?;
        let homes = nodes.keyspace(&info.encrypted_by).map(|it| &it.regions);
        let mut usable = nodes.within(keyspace);
        usable.retain(|node| homes.is_none_or(|it| it.contains(&node.status.region)));
        ensure!(
            !usable.is_empty(),
            "no node that may serve keyspace `{keyspace}` is responding; start a node in {}",
            homes.unwrap_or(&info.regions).join(", ")
        );
        let admins = usable.iter().map(|node| &node.admin);
        Ok(Caller {
            nodes: admins.map(|it| it.waiting_at_least(CALL_TIMEOUT)).collect(),
            preferred: Arc::default(),
        })
    }

    /// Uses all nodes that serve clients, for a call that carries no rows.
    pub(super) fn any(nodes: &Nodes) -> anyhow::Result<Caller> {
        let serving = nodes.responding.iter().filter(|it| !it.status.witness);
        let admins = serving.map(|it| it.admin.waiting_at_least(CALL_TIMEOUT));
        let admins: Arc<[Admin]> = admins.collect();
        ensure!(
            !admins.is_empty(),
            "no node that serves clients is responding"
        );
        Ok(Caller {
            nodes: admins,
            preferred: Arc::default(),
        })
    }

    /// The cluster's present time, by which its rows expire.
    pub(super) async fn cluster_ms(&self) -> Result<u64, Error> {
        let status = self.call((), |node, ()| async move { node.status().await });
        Ok(Hlc(status.await?.server_hlc).ms())
    }

    /// Makes an idempotent call. After a temporary error, it tries the next node.
    pub(super) async fn call<R: Clone, T, F>(
        &self,
        request: R,
        send: impl Fn(Admin, R) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (began, mut has_warned) = (Instant::now(), false);
        let mut longest = Duration::ZERO;
        loop {
            let index = self.preferred.load(Ordering::Relaxed);
            let error = match send(self.nodes[index].clone(), request.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            // A node that is cut off never learns of a new keyspace. Its error must not end the wait for the other nodes.
            let patience = patience_with(&error);
            longest = longest.max(patience);
            if patience.is_zero() || began.elapsed() >= longest {
                return Err(error);
            }
            if !has_warned && began.elapsed() >= SETTLES_WITHIN {
                note!("warning: {error}; retrying");
                has_warned = true;
            }
            let next = (index + 1) % self.nodes.len();
            self.preferred.store(next, Ordering::Relaxed);
            sleep(error.retry_after().unwrap_or(RETRY_AFTER)).await;
        }
    }
}

/// A row for a request. It copies the name, because a slice of a page would keep the whole page in memory.
pub(super) fn archived_row(name: &RowParts, state: Option<&State>) -> ArchivedRow {
    ArchivedRow {
        key: Bytes::copy_from_slice(&name.partition),
        sort: Bytes::copy_from_slice(&name.sort),
        element: name.element.as_deref().map(Bytes::copy_from_slice),
        state: state.map(State::to_record).unwrap_or_default(),
        ..ArchivedRow::default()
    }
}

/// The rows of one request.
#[derive(Default)]
pub(super) struct Batch {
    rows: Vec<ArchivedRow>,
    bytes: usize,
}

impl Batch {
    pub(super) fn push(&mut self, row: ArchivedRow) {
        self.bytes += row.encoded_len();
        self.rows.push(row);
    }

    pub(super) fn is_full(&self) -> bool {
        self.rows.len() >= SCAN_ROWS_MAX || self.bytes >= BATCH_BYTES
    }

    pub(super) fn take(&mut self) -> Vec<ArchivedRow> {
        std::mem::take(self).rows
    }
}
