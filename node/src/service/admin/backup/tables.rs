//! Restores the catalog of the DynamoDB API (`hansa_backup::tables`).
//!
//! Nodes and deployment tools write to the catalog of a new cluster before a restore can begin. Only items therefore count as its data.
//!
//! A table's name leads to a random *generation*, under which its items are stored. An ordinary merge could let a new, empty table win, and
//! hide the restored items. While the catalog replaces a lost one, a restored definition therefore overwrites an empty table.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use hansa_backup::tables::{CATALOG, DELETED, SETTINGS, TABLE, Table, VERSION, is_node_state};
use hansa_consistency::key::{KeyspaceId, Row, ShardId, key_prefix};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Command, Level};
use hansa_proto::v1::RestoreCounts;
use tokio::sync::Semaphore;

use super::restore::SHARDS_AT_ONCE;
use super::{Merging, SavedRow};
use crate::driver::plain;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::base::merge::partly_applied;
use crate::wire::Target;

/// The kind of a row of the catalog.
fn kind_of(row: &Row) -> Bytes {
    row.parts().map(|it| it.partition).unwrap_or_default()
}

/// The number of tables that are searched for items concurrently.
const TABLES_AT_ONCE: usize = 8;

fn table_of(saved: &SavedRow) -> Option<Table> {
    Table::parse(saved.state.bytes()?).filter(|_| kind_of(&saved.row) == TABLE)
}

fn name_taken(table: &Table) -> Failure {
    let name = &table.name;
    let message = format!(
        "the cluster already has a DynamoDB table `{name}` with items, which would hide the table `{name}` of the backup; copy the \
         items that you need, delete that table, and run the restore again"
    );
    Failure::invalid("page", message)
}

impl Service {
    /// Fails if one of these rows defines a table whose name belongs to another table with items.
    pub(super) async fn check_tables(
        &self,
        to: &Merging<'_>,
        rows: &[SavedRow],
    ) -> Result<(), Failure> {
        if !self.is_table_catalog(to.target.id) {
            return Ok(());
        }
        let saved: Vec<Table> = rows.iter().filter_map(table_of).collect();
        for table in self
            .list_tables(to.target, Level::Eventual, to.deadline)
            .await?
        {
            let is_rival = saved
                .iter()
                .any(|it| it.name == table.name && it.generation != table.generation);
            if is_rival && self.has_items(&table, Level::Eventual, to.deadline).await? {
                return Err(name_taken(&table));
            }
        }
        Ok(())
    }

    /// Fills a catalog that replaces a lost one. The nodes edit restored rows at once, so each row is verified as it is written.
    pub(super) async fn fill_catalog(
        &self,
        to: &Merging<'_>,
        rows: &[SavedRow],
    ) -> Result<RestoreCounts, Failure> {
        let (searches, mut counts) = (Semaphore::new(TABLES_AT_ONCE), RestoreCounts::default());
        let outcomes = join_all(
            rows.iter()
                .map(|it| self.fill_catalog_row(to, it, &searches)),
        )
        .await;
        // Make the nodes reload the tables, even if only some rows were written.
        if rows.iter().any(|it| kind_of(&it.row) == TABLE) {
            let raised = self.put_catalog_row(to, VERSION, b"", Bytes::from_static(b"null"));
            raised.await.map_err(partly_applied)?;
        }
        for (saved, outcome) in rows.iter().zip(outcomes) {
            counts.replaced_tables += u64::from(outcome.map_err(partly_applied)?);
            counts.visible += u64::from(saved.state.bytes().is_some());
        }
        Ok(counts)
    }

    /// Returns whether the row has replaced another table.
    async fn fill_catalog_row(
        &self,
        to: &Merging<'_>,
        saved: &SavedRow,
        searches: &Semaphore,
    ) -> Result<bool, Failure> {
        let kind = kind_of(&saved.row);
        if kind != TABLE && kind != SETTINGS {
            return self.merge_saved(to, saved).await.map(|()| false);
        }
        let mut current = self.read_register(&saved.row, to.deadline).await?;
        let table = table_of(saved);
        let is_same_table = |value: &Bytes| {
            let generations = Table::parse(value)
                .map(|it| it.generation)
                .zip(table.as_ref());
            generations.is_some_and(|(current, saved)| current == saved.generation)
        };
        // A tombstone from the backup must not delete a table that was created here.
        if current.is_empty() || is_same_table(&current) {
            self.merge_saved(to, saved).await?;
            current = self.read_register(&saved.row, to.deadline).await?;
        }
        let value = saved.state.bytes();
        let Some(value) = value.filter(|it| **it != current && !is_same_table(&current)) else {
            return Ok(false);
        };
        let replaced = Table::parse(&current);
        if let Some(replaced) = &replaced {
            let _turn = searches.acquire().await;
            if self.has_items(replaced, Level::Strong, to.deadline).await? {
                return Err(name_taken(replaced));
            }
        }
        let expect = match current.is_empty() {
            true => Expect::Absent,
            false => Expect::Value(current.clone()),
        };
        let swap = Command::CompareAndSet(saved.row.clone(), expect, Some(value.clone()));
        self.execute(plain(swap, Level::Strong, 0, to.deadline))
            .await?;
        let Some(replaced) = replaced else {
            return Ok(false);
        };
        // The nodes then drop the indexes of the replaced table.
        let (definition, now_ms) = (String::from_utf8_lossy(&current), self.hlc().ms());
        let deleted = format!(r#"{{"table":{definition},"deleted_ms":{now_ms}}}"#);
        self.put_catalog_row(to, DELETED, replaced.generation.as_bytes(), deleted.into())
            .await?;
        Ok(true)
    }

    async fn put_catalog_row(
        &self,
        to: &Merging<'_>,
        kind: &[u8],
        name: &[u8],
        value: Bytes,
    ) -> Result<(), Failure> {
        let put = Command::Put(to.target.any_row(kind, name, None)?, value);
        self.execute(plain(put, Level::Strong, 0, to.deadline))
            .await
            .map(drop)
    }

    pub(super) fn is_table_catalog(&self, keyspace: KeyspaceId) -> bool {
        self.names().keyspace_name(keyspace) == CATALOG
    }

    /// Whether this is a row that the nodes write for themselves.
    pub(super) fn is_node_state(&self, row: &Row) -> bool {
        self.is_table_catalog(row.shard().keyspace) && is_node_state(&kind_of(row))
    }

    /// The name of the catalog's first table that has items.
    pub(super) async fn table_with_items(
        &self,
        catalog: Target,
        deadline: Duration,
    ) -> Result<Option<String>, Failure> {
        for table in self.list_tables(catalog, Level::Eventual, deadline).await? {
            if self.has_items(&table, Level::Eventual, deadline).await? {
                return Ok(Some(table.name));
            }
        }
        Ok(None)
    }

    async fn has_items(
        &self,
        table: &Table,
        level: Level,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        if self.names().keyspace(&table.keyspace).is_none() {
            return Ok(false);
        }
        let (target, start) = (self.target(&table.keyspace)?, table.item_prefix());
        let indexes: Vec<u16> = (0..target.policy.shards).collect();
        for some in indexes.chunks(SHARDS_AT_ONCE) {
            let mut scans = Vec::new();
            for index in some {
                let shard = ShardId {
                    keyspace: target.id,
                    index: *index,
                };
                let prefix = key_prefix(shard, start.as_bytes());
                scans.push(self.values_under(target.id, prefix, 1, level, deadline));
            }
            if try_join_all(scans).await?.iter().any(|it| !it.is_empty()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
