//! Completes the changes that take several steps. A definition states what remains to be done, and every step is idempotent, so any node
//! can continue after a failure.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_node::endpoint::Query;
use hansa_proto::v1::{Level, ScanRequest};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Catalog;
use super::rows::{self, Kind, REGIONAL_KEYSPACE, Settings};
use crate::error::{Error, Result, index_error};
use crate::limits::{REQUEST_WITHIN, SWITCH_TO_PAGES_AFTER};
use crate::native::{Native, PAGE_ROWS_MAX, at};
use crate::streams::rows::{Shard, StreamId, slices};
use crate::streams::store;
use crate::table::{Index, Status, Table};

/// The pauses while an index is being built, and after an error.
const POLL_EVERY: Duration = Duration::from_millis(200);
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// A deleted table whose rows and native indexes may remain.
#[derive(Serialize, Deserialize)]
pub(crate) struct DeletedTable {
    pub(crate) table: Table,
    pub(crate) deleted_ms: u64,
}

impl Table {
    /// Whether the table has a stream from stored format 4 whose switch to pages is not scheduled yet.
    fn has_logged_stream(&self) -> bool {
        self.enabled_stream()
            .is_some_and(|it| it.paged_from_ms.is_none())
    }

    /// Whether a strong table has neither items nor stream records.
    pub(crate) async fn is_empty(&self, native: &Native) -> Result<bool> {
        let slices = slices(native.node.keyspace(&self.keyspace)?.shards) as u8;
        for stream in self.streams.iter().filter(|it| it.paged_from_ms.is_some()) {
            for slice in 0..slices {
                let tail = StreamId::of(self, stream).tail(Shard {
                    region: None,
                    slice,
                });
                if store::read(native, &self.keyspace, tail, true)
                    .await?
                    .value
                    .is_some()
                {
                    return Ok(false);
                }
            }
        }
        let scan = Query::Scan(ScanRequest {
            keyspace: self.keyspace.clone(),
            key_prefix: self.row_prefix().into(),
            ..Default::default()
        });
        let mut token = Bytes::new();
        loop {
            let page = native
                .page(&scan, token, PAGE_ROWS_MAX, at(Level::Strong))
                .await?;
            if !page.rows.is_empty() || page.next.is_empty() {
                return Ok(page.rows.is_empty());
            }
            token = page.next;
        }
    }
}

impl Catalog {
    /// Starts to complete the table's changes in the background, unless there are none or this node is already completing them.
    pub(crate) fn complete(self: &Arc<Catalog>, table: &Table) {
        let has_work = table.is_changing()
            || table.has_logged_stream()
            || !self.missing_indexes(table).is_empty()
            || table.without_future_times(self.node.now_ms()).is_some();
        if !has_work
            || !self
                .completing
                .send_if_modified(|it| it.insert(table.generation.clone()))
        {
            return;
        }
        let (catalog, name, generation) = (
            Arc::clone(self),
            table.name.clone(),
            table.generation.clone(),
        );
        tokio::spawn(async move {
            let mut reported = None;
            loop {
                match catalog.step(&name, &generation).await {
                    Ok(true) => break,
                    Ok(false) => sleep(POLL_EVERY).await,
                    Err(Error {
                        message, reason, ..
                    }) => {
                        if reported.replace(reason) != Some(reason) {
                            tracing::warn!(
                                table = name,
                                error = message,
                                "cannot complete the change of a DynamoDB table; retrying"
                            );
                        }
                        sleep(RETRY_AFTER).await;
                    }
                }
            }
            catalog
                .completing
                .send_if_modified(|it| it.remove(&generation));
        });
    }

    /// Like [`Self::complete`], but also waits.
    pub(crate) async fn await_completion(self: &Arc<Catalog>, table: &Table) {
        // A task that is about to end may not have seen this change, so start again after it.
        let mut completing = self.completing.subscribe();
        let is_running = completing.borrow().contains(&table.generation);
        for _ in 0..=usize::from(is_running) {
            self.complete(table);
            // This fails only if the sender is dropped.
            let _ = completing
                .wait_for(|it| !table.is_changing() || !it.contains(&table.generation))
                .await;
        }
    }

    /// The indexes that have no native index, because they are new, or because their table was restored.
    fn missing_indexes<'a>(&self, table: &'a Table) -> Vec<&'a Index> {
        let is_missing = |it: &&Index| {
            self.node
                .index_names(&table.keyspace, &it.native_name)
                .is_ok_and(|it| it.is_empty())
        };
        table.live_indexes().filter(is_missing).collect()
    }

    /// Does all steps that are possible now. Returns whether nothing remains.
    async fn step(&self, name: &str, generation: &str) -> Result<bool> {
        let (table, version) = self.read(&Native::new(&self.node), name).await?;
        let Some(table) = table.filter(|it| it.generation == generation) else {
            return Ok(true);
        };
        if matches!(table.status, Status::Updating | Status::Deleting) {
            self.announce().await?;
        }
        let corrected = table.without_future_times(self.node.now_ms());
        let mut next = corrected.unwrap_or_else(|| Table::clone(&table));
        if table.status == Status::Deleting {
            let (native, deleted) = (
                Native::new(&self.node),
                DeletedTable {
                    table: next,
                    deleted_ms: self.node.now_ms(),
                },
            );
            rows::write(&native, Kind::Deleted, generation, &deleted, Duration::ZERO).await?;
            return self.replace(&native, name, &version, None).await;
        }
        if table.is_moving {
            self.finish_move(&mut next).await?;
            // The next step builds the indexes in the new keyspace.
            self.replace(&Native::new(&self.node), name, &version, Some(&next))
                .await?;
            return Ok(false);
        }
        self.advance_indexes(&mut next).await?;
        for stream in next.streams.iter_mut().filter(|it| !it.is_enabled) {
            // Writes that began before the announcement can still commit.
            stream
                .closed_ms
                .get_or_insert(self.node.now_ms() + REQUEST_WITHIN.as_millis() as u64);
        }
        if next.status == Status::Updating
            || next.indexes.iter().all(|it| it.status == Status::Active)
        {
            next.status = Status::Active;
        }
        if next.status == Status::Active
            && next.has_logged_stream()
            && let Some(stream) = next.streams.last_mut()
        {
            stream.paged_from_ms =
                Some(self.node.now_ms() + SWITCH_TO_PAGES_AFTER.as_millis() as u64);
            next.status = Status::Updating;
        }
        let is_stored = next == *table
            || self
                .replace(&Native::new(&self.node), name, &version, Some(&next))
                .await?;
        Ok(is_stored && !next.is_changing())
    }

    /// Moves a table whose writes are paused to the regional keyspace. If a write has preceded the pause, cancels the move instead.
    async fn finish_move(&self, table: &mut Table) -> Result<()> {
        // Writes that began before the announcement can still be acknowledged.
        sleep(REQUEST_WITHIN).await;
        table.is_moving = false;
        if !table.is_empty(&Native::new(&self.node)).await? {
            tracing::warn!(
                table = table.name,
                "a DynamoDB table got an item before it could become regional; it stays strong, without the new replicas"
            );
            table.replicas.clear();
            table.replica_settings.clear();
            return Ok(());
        }
        let old = self
            .node
            .index_names(&table.keyspace, &table.index_prefix())?;
        if !old.is_empty() {
            self.node
                .change_indexes(&table.keyspace, &[], &old, REQUEST_WITHIN)
                .await?;
        }
        (table.keyspace, table.is_regional) = (REGIONAL_KEYSPACE.to_owned(), true);
        for index in table
            .indexes
            .iter_mut()
            .filter(|it| it.status == Status::Active)
        {
            index.status = Status::Creating;
        }
        Ok(())
    }

    async fn allows_plain_index_keys(&self, level: Level) -> Result<bool> {
        let native = Native::new(&self.node);
        let settings = rows::read::<Settings>(&native, Kind::Settings, "", level).await?;
        Ok(settings.is_some_and(|it| it.plain_index_keys))
    }

    /// Extends `hansa dynamodb init --plain-index-keys` to the indexes that were created before that command.
    pub(crate) async fn accept_plain_index_keys(&self) -> Result<()> {
        let mut selectors = Vec::new();
        for table in self.known_tables() {
            if !table.indexes.is_empty() {
                selectors.push((table.keyspace.clone(), table.index_prefix()));
            }
        }
        if !selectors.is_empty() && self.allows_plain_index_keys(Level::Eventual).await? {
            self.node
                .accept_unencrypted_indexes(&selectors, REQUEST_WITHIN)
                .await?;
        }
        Ok(())
    }

    async fn advance_indexes(&self, table: &mut Table) -> Result<()> {
        let missing = self.missing_indexes(table);
        let is_plain = !missing.is_empty() && self.allows_plain_index_keys(Level::Strong).await?;
        let created: Vec<_> = missing
            .into_iter()
            .map(|it| table.native_index(it, is_plain))
            .collect();
        let dropped: Vec<_> = table
            .indexes
            .extract_if(.., |it| it.status == Status::Deleting)
            .map(|it| it.native_name)
            .collect();
        if !created.is_empty() || !dropped.is_empty() {
            self.node
                .change_indexes(&table.keyspace, &created, &dropped, REQUEST_WITHIN)
                .await
                .map_err(index_error)?;
        }
        for index in table
            .indexes
            .iter_mut()
            .filter(|it| it.status == Status::Creating)
        {
            if self
                .node
                .is_index_ready(&table.keyspace, &index.native_name, REQUEST_WITHIN)
                .await?
            {
                index.status = Status::Active;
            }
        }
        Ok(())
    }
}
