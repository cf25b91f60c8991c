//! The protections that the cluster provides for a keyspace's tables: encryption at rest and a continuous backup. The node decides both
//! from the reports of its peers.
//!
//! A node that has restarted has no report of a peer that is down. The catalog therefore records the names of the nodes that encrypt.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hansa_node::endpoint::LocalNode;
use hansa_proto::v1::Level;
use tokio::time::sleep;

use crate::catalog::rows::{self, Kind, address};
use crate::error::Result;
use crate::native::{Native, at};

/// The interval at which the record of the encrypting nodes is compared with their reports.
const RECORD_EVERY: Duration = Duration::from_secs(2);

/// The time after startup in which a node may not know of a running backup. A backup reads every 10 seconds, and peers report every 5.
const LEARNS_WITHIN: Duration = Duration::from_secs(15);

/// The pause of a request that waits for a backup, and the time that the request keeps for its remaining work.
const POLL_EVERY: Duration = Duration::from_millis(100);
const TIME_RESERVE: Duration = Duration::from_secs(3);

pub(crate) struct ClusterProtection {
    node: LocalNode,
    /// Whether every protection counts as provided, as in `hansa dev` and the demo. This is never stored, so that a restore cannot bring
    /// it into another cluster.
    pub(crate) is_pretended: bool,
    started: Instant,
}

impl ClusterProtection {
    pub(crate) fn new(node: LocalNode, is_pretended: bool) -> ClusterProtection {
        ClusterProtection {
            node,
            is_pretended,
            started: Instant::now(),
        }
    }

    /// Says why the keyspace is not encrypted, and how to change that. It needs no quorum.
    pub(crate) async fn encryption_problem(
        &self,
        native: &Native,
        keyspace: &str,
    ) -> Result<Option<String>> {
        let problem =
            |recorded: &BTreeSet<String>| self.node.encryption_problem(keyspace, recorded);
        if self.is_pretended || problem(&BTreeSet::new()).is_none() {
            return Ok(None);
        }
        Ok(problem(&recorded_nodes(native).await?))
    }

    /// The whole days for which a backup keeps the keyspace restorable, which can be 0. The error says how to start a backup.
    pub(crate) fn recovery_days(&self, keyspace: &str) -> std::result::Result<i64, String> {
        match self.is_pretended {
            true => Ok(i64::MAX),
            false => self.node.recovery_days(keyspace).map(i64::from),
        }
    }

    /// Whether the node has started too recently to know of every running backup.
    pub(crate) fn is_learning(&self) -> bool {
        self.started.elapsed() < LEARNS_WITHIN
    }

    /// Waits for the report of a backup that has just begun to read the keyspace, for as long as the request can afford.
    pub(crate) async fn await_backup(&self, native: &Native, keyspace: &str) {
        while self.recovery_days(keyspace).is_err() && native.time_left() > TIME_RESERVE {
            sleep(POLL_EVERY).await;
        }
    }
}

async fn recorded_nodes(native: &Native) -> Result<BTreeSet<String>> {
    let cluster = native.node.cluster();
    let recorded = rows::read(native, Kind::Encryption, &cluster, Level::Eventual).await?;
    Ok(recorded.unwrap_or_default())
}

/// Keeps the record of the encrypting nodes current, until the future is dropped. A cluster without encryption gets no writes from this.
pub(crate) async fn record_encrypting_nodes(node: LocalNode) {
    loop {
        sleep(RECORD_EVERY).await;
        if node.check_serving().is_ok()
            && node.keyspace(rows::KEYSPACE).is_ok()
            && let Err(error) = update_record(&node).await
        {
            tracing::debug!(
                error = error.message,
                "cannot record the encrypting nodes for the DynamoDB API; retrying"
            );
        }
    }
}

async fn update_record(node: &LocalNode) -> Result<()> {
    let native = Native::new(node);
    let local = recorded_nodes(&native).await?;
    if node.encrypting_nodes(&local) == local {
        return Ok(());
    }
    let row = address(Kind::Encryption, &node.cluster());
    let (version, _) = native.get(&row, at(Level::Strong)).await?;
    let recorded: BTreeSet<String> = match version.value.as_deref() {
        Some(json) => rows::decode(json)?,
        None => BTreeSet::new(),
    };
    let encrypting = node.encrypting_nodes(&recorded);
    if encrypting != recorded {
        // If another node has written first, the next round compares again.
        let value = Some(rows::encode(&encrypting)?);
        native.swap(&row, &version, value, Duration::ZERO).await?;
    }
    Ok(())
}
