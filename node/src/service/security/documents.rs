//! *Documents* are versioned cluster-wide settings: the access rules and, in a cluster that still writes storage format 1, the keyspaces'
//! default consistency levels. Each document is one register in [`KeyspaceId::SYSTEM`], written at level strong. Every node polls the
//! register and keeps the newest version on its disk.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason};
use tokio::time::{MissedTickBehavior, interval};

use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::{DEFAULT_LEVEL_ROUNDS, DEFAULT_LEVELS_INTERVAL, DEFAULT_LEVELS_OLDER};
use crate::service::Service;
use crate::wire;

/// A versioned cluster-wide setting. Its default value is version 0, the state before the first change.
pub(crate) trait Document: Clone + Default + Send + Sync + 'static {
    /// The register's key.
    const KEY: &str;

    fn version(&self) -> u64;

    fn decode(bytes: &[u8]) -> Result<Self, String>;

    fn encode(&self) -> Bytes;

    /// The version that is in effect on the node.
    fn applied(service: &Service) -> u64;

    /// The document that is in effect on the node. May block on the disk.
    fn known(service: &Service) -> Self;

    /// Applies this document and saves it to disk, unless the node has a newer version.
    fn take(&self, service: &Service) -> io::Result<()>;

    /// Whether the node may apply this document after reading it from a single replica.
    fn accepts_single_replica_read(&self, _: &Service) -> bool {
        true
    }
}

impl Service {
    /// Polls for a newer version until the future is dropped.
    pub(in crate::service) async fn poll_document<D: Document>(self: Arc<Service>) {
        let mut ticks = interval(DEFAULT_LEVELS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut older) = (None, 0);
        loop {
            ticks.tick().await;
            let looked = match self
                .document::<D>(Level::Eventual, DEFAULT_LEVELS_INTERVAL)
                .await
            {
                // The register is older than this node's copy. Usually the latest change has not yet reached the replica that was read.
                // If this keeps happening, the replicas may have lost the change, so write it back.
                Ok((found, _)) if found.version() < D::applied(&self) => {
                    older += 1;
                    match older % DEFAULT_LEVELS_OLDER {
                        0 => self.write_back::<D>().await,
                        _ => Ok(()),
                    }
                }
                Ok((found, _)) => {
                    older = 0;
                    if found.accepts_single_replica_read(&self) {
                        self.take_over(found).await;
                    }
                    Ok(())
                }
                Err(failure) => Err(failure),
            };
            // Polls keep failing while the replicas of the register are down, so do not log the same error twice in a row.
            if let Err(Failure { message, .. }) = looked
                && last.as_ref() != Some(&message)
            {
                tracing::debug!(
                    message,
                    document = D::KEY,
                    "cannot refresh a cluster-wide setting; retrying"
                );
                last = Some(message);
            }
        }
    }

    /// Restores the register from this node's copy, in case all replicas of the register lost their disks.
    pub(crate) async fn write_back<D: Document>(self: &Arc<Service>) -> Result<(), Failure> {
        self.change_document::<D>(Ok).await.map(drop)
    }

    /// Replaces the newest version with the result of `change`. Other nodes apply the result shortly afterwards.
    pub(in crate::service) async fn change_document<D: Document>(
        self: &Arc<Service>,
        change: impl Fn(D) -> Result<D, Failure>,
    ) -> Result<D, Failure> {
        let within = wire::budget(0, None)?;
        for _ in 0..DEFAULT_LEVEL_ROUNDS {
            let (found, expect) = self.document::<D>(Level::Strong, within).await?;
            let stored = found.version();
            // Start from the newer of the two versions, because nodes ignore a version that is older than their own.
            let next = change(match D::applied(self) > stored {
                true => self.blocking(D::known).await?,
                false => found,
            })?;
            if next.version() != stored {
                let write = Command::CompareAndSet(row::<D>()?, expect, Some(next.encode()));
                match self
                    .execute(plain(write, Level::Strong, 0, self.after(within)))
                    .await
                {
                    // Another request changed the document concurrently.
                    Err(failure) if failure.has_reason(Reason::ConditionFailed) => continue,
                    written => drop(written?),
                }
            }
            self.take_over(next.clone()).await;
            return Ok(next);
        }
        let message = format!(
            "`{}` keeps being changed by concurrent requests; nothing was changed, so try again",
            D::KEY
        );
        Err(Failure::rejected(Reason::Overloaded, message))
    }

    /// Reads the document. Also returns the condition for a compare-and-set that replaces it.
    pub(crate) async fn document<D: Document>(
        &self,
        level: Level,
        within: Duration,
    ) -> Result<(D, Expect), Failure> {
        let read = plain(Command::Get(row::<D>()?), level, 0, self.after(within));
        match self.execute(read).await?.answer {
            Answer::Read {
                found: Found::Value(value),
                etag,
                ..
            } => {
                let found = D::decode(&value).map_err(|why| {
                    Failure::internal(format!("cannot decode `{}`: {why}", D::KEY))
                })?;
                Ok((found, Expect::Etag(etag)))
            }
            _ => Ok((D::default(), Expect::Absent)),
        }
    }

    /// Applies a document. Returns `false` if it could not be saved to disk, which the next poll retries.
    pub(in crate::service) async fn take_over<D: Document>(
        self: &Arc<Service>,
        document: D,
    ) -> bool {
        let taken = self.blocking(move |service| document.take(service)).await;
        if let Ok(Err(error)) = &taken {
            tracing::warn!(%error, document = D::KEY, "cannot save the latest version of a \
                 cluster-wide setting to disk; after a restart, this node may briefly use an \
                 older version");
        }
        matches!(taken, Ok(Ok(())))
    }
}

fn row<D: Document>() -> Result<Row, Failure> {
    let row = Row::new(KeyspaceId::SYSTEM, 1, D::KEY.as_bytes(), b"", None);
    row.map_err(|error| Failure::internal(error.to_string()))
}
