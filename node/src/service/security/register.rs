//! The *register* of the access rules: one row in [`KeyspaceId::SYSTEM`], written at level strong. Every node polls the register and keeps
//! the newest version on its disk.

use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason};
use tokio::time::{MissedTickBehavior, interval};

use crate::access::rules::Rules;
use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::{ACCESS_CHANGE_ATTEMPTS, ACCESS_OUTDATED_READS, DEFAULT_LEVELS_INTERVAL};
use crate::service::Service;
use crate::wire;

/// The register's key.
const KEY: &str = "access";

impl Service {
    /// Polls for a newer version until the future is dropped.
    pub(in crate::service) async fn poll_rules(self: Arc<Service>) {
        let mut ticks = interval(DEFAULT_LEVELS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut older) = (None, 0);
        loop {
            ticks.tick().await;
            let looked = match self
                .read_rules(Level::Eventual, DEFAULT_LEVELS_INTERVAL)
                .await
            {
                // The register is older than this node's copy. Usually the latest change has not yet reached the replica that was read.
                // If this keeps happening, the replicas may have lost the change, so write it back.
                Ok((found, _)) if found.version < self.applied_rules_version() => {
                    older += 1;
                    match older % ACCESS_OUTDATED_READS {
                        0 => self.change_rules(Ok).await.map(drop),
                        _ => Ok(()),
                    }
                }
                Ok((found, _)) => {
                    older = 0;
                    // A replica with a new disk may have no rules or outdated rules, so a node without rules must read from a majority.
                    if found.version > 0 && !self.lacks_rules() {
                        self.take_rules(found).await;
                    }
                    Ok(())
                }
                Err(failure) => Err(failure),
            };
            // Polls keep failing while the replicas of the register are down, so do not log the same error twice in a row.
            if let Err(Failure { message, .. }) = looked
                && last.as_ref() != Some(&message)
            {
                tracing::debug!(message, "cannot refresh the access rules; retrying");
                last = Some(message);
            }
        }
    }

    /// The version that is in effect on this node.
    fn applied_rules_version(&self) -> u64 {
        self.security.access.version().unwrap_or(0)
    }

    /// The rules that are in effect on this node. May block on the disk.
    pub(super) fn applied_rules(&self) -> Rules {
        self.security.access.rules().unwrap_or_default()
    }

    /// Replaces the newest version with the result of `change`. Other nodes apply the result shortly afterwards.
    pub(super) async fn change_rules(
        self: &Arc<Service>,
        change: impl Fn(Rules) -> Result<Rules, Failure>,
    ) -> Result<Rules, Failure> {
        let within = wire::budget(0, None)?;
        for _ in 0..ACCESS_CHANGE_ATTEMPTS {
            let (found, expect) = self.read_rules(Level::Strong, within).await?;
            let stored = found.version;
            // Start from the newer of the two versions, because nodes ignore a version that is older than their own.
            let next = change(match self.applied_rules_version() > stored {
                true => self.blocking(Service::applied_rules).await?,
                false => found,
            })?;
            if next.version != stored {
                let write = Command::CompareAndSet(row(KEY)?, expect, Some(next.to_json().into()));
                match self
                    .execute(plain(write, Level::Strong, 0, self.after(within)))
                    .await
                {
                    // Another request changed the rules concurrently.
                    Err(failure) if failure.has_reason(Reason::ConditionFailed) => continue,
                    written => drop(written?),
                }
            }
            self.take_rules(next.clone()).await;
            return Ok(next);
        }
        let message = "the access rules keep being changed by concurrent requests; nothing was changed, so try again";
        Err(Failure::rejected(Reason::Overloaded, message))
    }

    /// Reads the rules. Also returns the condition for a compare-and-set that replaces them.
    pub(super) async fn read_rules(
        &self,
        level: Level,
        within: Duration,
    ) -> Result<(Rules, Expect), Failure> {
        self.read_system_row(KEY, level, within, Rules::from_json)
            .await
    }

    /// Reads a row of the system keyspace, and the condition that it is unchanged. An absent row has the default value.
    pub(in crate::service) async fn read_system_row<T: Default>(
        &self,
        key: &str,
        level: Level,
        within: Duration,
        decode: fn(&[u8]) -> Result<T, String>,
    ) -> Result<(T, Expect), Failure> {
        let read = plain(Command::Get(row(key)?), level, 0, self.after(within));
        match self.execute(read).await?.answer {
            Answer::Read {
                found: Found::Value(value),
                etag,
                ..
            } => {
                let invalid = |why| Failure::internal(format!("cannot decode `{key}`: {why}"));
                Ok((decode(&value).map_err(invalid)?, Expect::Etag(etag)))
            }
            _ => Ok((T::default(), Expect::Absent)),
        }
    }

    /// Applies these rules unless the node has newer ones. Returns `false` if they could not be saved to disk, which the next poll retries.
    pub(super) async fn take_rules(self: &Arc<Service>, rules: Rules) -> bool {
        let taken = self
            .blocking(move |it| it.security.access.take(&rules))
            .await;
        if let Ok(Err(error)) = &taken {
            tracing::warn!(%error, "cannot save the access rules to disk; after a restart, this node may briefly use older rules");
        }
        matches!(taken, Ok(Ok(())))
    }
}

fn row(key: &str) -> Result<Row, Failure> {
    let row = Row::new(KeyspaceId::SYSTEM, 1, key.as_bytes(), b"", None);
    row.map_err(|error| Failure::internal(error.to_string()))
}
