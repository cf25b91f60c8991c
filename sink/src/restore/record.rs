//! The record that a restore keeps in its target keyspace, so that it can be resumed from any machine.

use anyhow::{Context as _, ensure};
use hansa_client::Bytes;
use hansa_client::admin::{RestoreProgressReply, RestoreProgressRequest};
use serde::{Deserialize, Serialize};

use super::basis::Basis;
use super::calls::Caller;
use crate::clock::format_time;

/// The keyspace and time that are being restored.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct Goal {
    pub(super) cluster_id: String,
    pub(super) keyspace: String,
    pub(super) time_ms: u64,
}

/// The numbers of rows that held a value at the restored time.
#[derive(Serialize, Deserialize, Clone, Copy, Default, Debug)]
pub(super) struct Counts {
    pub(super) restored: u64,
    pub(super) erased: u64,
    pub(super) expired: u64,
    /// The restored rows that have lost to a client's write.
    #[serde(default)]
    pub(super) superseded: u64,
    /// The restored rows that the nodes have not read back.
    #[serde(default)]
    pub(super) unverified: u64,
}

#[derive(Serialize, Deserialize, Clone, Debug)]
pub(super) struct Record {
    pub(super) goal: Goal,
    /// The time as the user wrote it. A command with the same text resumes an unfinished restore at the same instant.
    pub(super) requested: String,
    /// All rows up to this key have been written. Empty at the start and at the end.
    pub(super) position: Vec<u8>,
    /// The rows up to the position.
    pub(super) counts: Counts,
    pub(super) is_complete: bool,
    /// `None` in a record of version 0.2.0.
    #[serde(default)]
    pub(super) basis: Option<Basis>,
    /// Whether the user has accepted partial transactions that the files have or may have.
    #[serde(default)]
    pub(super) is_partial: bool,
    /// The goal's time as an argument of a command. `None` in a record of version 0.3.0 or earlier.
    #[serde(default)]
    pub(super) time: Option<String>,
    /// How far the times in the rows are moved back, because they are ahead of the target cluster's time. `None` until that is decided.
    #[serde(default)]
    pub(super) shift_ms: Option<u64>,
}

impl Record {
    /// Fails if this record of the keyspace `name` belongs to another restore.
    pub(super) fn check_goal(&self, name: &str, goal: &Goal) -> anyhow::Result<()> {
        let other = &self.goal;
        let (state, advice) = match self.is_complete {
            true => ("a", ""),
            false => ("an unfinished", ", or pass that time to resume the restore"),
        };
        ensure!(
            other == goal,
            "keyspace `{name}` already holds {state} restore of `{}` of cluster `{}` to {}; use \
             `restore --into` to name a new keyspace{advice}",
            other.keyspace,
            other.cluster_id,
            self.time
                .clone()
                .unwrap_or_else(|| format_time(other.time_ms))
        );
        Ok(())
    }
}

/// The record of one target keyspace.
pub(super) struct RecordStore {
    pub(super) caller: Caller,
    keyspace: String,
    /// The bytes that were last seen in the cluster.
    stored: Bytes,
}

impl RecordStore {
    pub(super) fn new(caller: Caller, keyspace: &str) -> RecordStore {
        RecordStore {
            caller,
            keyspace: keyspace.to_owned(),
            stored: Bytes::new(),
        }
    }

    /// Returns `None` if the keyspace is empty. Fails if it has rows that no restore wrote.
    pub(super) async fn read(&mut self) -> anyhow::Result<Option<Record>> {
        self.exchange_if_unused(Bytes::new()).await
    }

    /// Returns the record, and whether the keyspace has rows that no restore wrote.
    pub(super) async fn inspect(&mut self) -> anyhow::Result<(Option<Record>, bool)> {
        self.exchange(Bytes::new()).await
    }

    /// Saves the record, unless another command has saved progress toward the same goal since the last call. Returns the stored record.
    pub(super) async fn save(&mut self, record: &Record) -> anyhow::Result<Record> {
        let next = Bytes::from(serde_json::to_vec(record)?);
        loop {
            let stored = self.exchange_if_unused(next.clone()).await?;
            let stored = stored.with_context(|| {
                format!(
                    "keyspace `{}` was replaced during the restore",
                    self.keyspace
                )
            })?;
            stored.check_goal(&self.keyspace, &record.goal)?;
            if stored.is_complete || !record.is_complete {
                return Ok(stored);
            }
        }
    }

    async fn exchange_if_unused(&mut self, next: Bytes) -> anyhow::Result<Option<Record>> {
        let (record, is_in_use) = self.exchange(next).await?;
        ensure!(
            !is_in_use,
            "keyspace `{0}` already contains data, which includes deleted rows; use `restore --into` to name a new keyspace. If the \
             keyspace replaces a lost one, you can instead stop its clients, discard its data with `hansa topology apply --set \
             keyspaces.{0}=none --purge {0}`, create it again, and repeat the restore. If it is the original keyspace, use \
             `hansa-sink undo` to put rows back in place",
            self.keyspace
        );
        Ok(record)
    }

    async fn exchange(&mut self, next: Bytes) -> anyhow::Result<(Option<Record>, bool)> {
        let name = &self.keyspace;
        let request = RestoreProgressRequest {
            keyspace: name.clone(),
            previous: self.stored.clone(),
            next,
            backup_id: None,
        };
        let reply = self.caller.call(request, |node, request| async move {
            node.restore_progress(request).await
        });
        let RestoreProgressReply {
            record,
            is_in_use,
            table_with_items,
        } = reply.await?;
        ensure!(
            table_with_items.is_empty(),
            "the DynamoDB table `{table_with_items}` already has items, so the tables cannot be restored into `{name}`; restore into \
             a new cluster before its applications write, or use `hansa-sink undo` in the original cluster"
        );
        self.stored = record;
        if self.stored.is_empty() {
            return Ok((None, is_in_use));
        }
        let record: Record = serde_json::from_slice(&self.stored).with_context(|| {
            format!("keyspace `{name}` holds a restore by another version of hansa-sink")
        })?;
        Ok((Some(record), is_in_use))
    }
}
