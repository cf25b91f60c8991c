//! Rejects topology changes that would damage DynamoDB tables. Only `DeleteTable` removes a table, and it honors deletion protection.
//!
//! The check reads the API's catalog (`hansa_backup::tables`), so this node need not serve that API.

use std::time::Duration;

use bytes::Bytes;
use hansa_backup::tables::{CATALOG, TABLE, Table};
use hansa_consistency::key::{KeyspaceId, prefix_end, sort_prefix};
use hansa_consistency::limits::{DEADLINE_DEFAULT_MS, SCAN_ROWS_MAX};
use hansa_consistency::request::{Answer, Command, Found, Level, Scan};

use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::TOPOLOGY_PROBLEMS_MAX;
use crate::service::Service;
use crate::settings::Names;
use crate::wire::Target;

impl Service {
    /// Rejects a change that drops a keyspace with tables or their definitions, or that makes it unfit for tables.
    pub(super) async fn check_tables_stay_intact(
        &self,
        names: &Names,
        next: &Names,
    ) -> Result<(), Failure> {
        // A lost keyspace has no tables left to protect, and must be dropped to end the loss.
        let lost = self.lost_on_members(names);
        let mut harms = names.table_harms(next);
        harms.retain(|(id, _)| lost.iter().all(|(_, it)| it != id));
        let Some((catalog, ..)) = names.keyspace(CATALOG).filter(|_| !harms.is_empty()) else {
            return Ok(());
        };
        let deadline = self.after(Duration::from_millis(DEADLINE_DEFAULT_MS));
        let tables = self.list_tables(self.target(CATALOG)?, Level::Strong, deadline);
        let tables = tables.await.map_err(|mut failure| {
            failure.message = format!(
                "this node cannot check whether the change affects DynamoDB tables: {}. Nothing was changed; try again",
                failure.message
            );
            failure
        })?;
        for (id, harm) in harms {
            let keyspace = names.keyspace_name(id);
            let held = tables.iter();
            let held = held.filter(|it| id == catalog || it.keyspace == keyspace);
            let held: Vec<&str> = held.map(|it| it.name.as_str()).collect();
            if !held.is_empty() {
                return Err(Failure::change_refused(format!(
                    "keyspace `{keyspace}` is used by {} DynamoDB tables ({}), and after this change it {harm}; nothing was changed. \
                     Use the DynamoDB API, where DeleteTable deletes a table and UpdateTimeToLive lets its items expire",
                    held.len(),
                    held[..held.len().min(TOPOLOGY_PROBLEMS_MAX)].join(", ")
                )));
            }
        }
        Ok(())
    }

    pub(in crate::service) async fn list_tables(
        &self,
        catalog: Target,
        level: Level,
        deadline: Duration,
    ) -> Result<Vec<Table>, Failure> {
        let prefix = sort_prefix(catalog.id, catalog.policy.shards, TABLE, b"");
        let values = self.values_under(catalog.id, prefix, usize::MAX, level, deadline);
        Ok(values
            .await?
            .iter()
            .filter_map(|it| Table::parse(it))
            .collect())
    }

    /// Reads the registers whose storage keys start with `prefix`, until it has `wanted` values.
    pub(in crate::service) async fn values_under(
        &self,
        keyspace: KeyspaceId,
        prefix: Bytes,
        wanted: usize,
        level: Level,
        deadline: Duration,
    ) -> Result<Vec<Bytes>, Failure> {
        let end =
            prefix_end(&prefix).ok_or_else(|| Failure::internal("a key prefix has no end"))?;
        let (mut values, mut position) = (Vec::new(), Some(prefix));
        while let Some(from) = position
            .take()
            .filter(|it| *it < end && values.len() < wanted)
        {
            let scan = Scan::ascending(keyspace, from, end.clone(), wanted.min(SCAN_ROWS_MAX));
            let reply = self.execute(plain(Command::Scan(scan), level, 0, deadline));
            let Answer::Page { rows, next } = reply.await?.answer else {
                return Err(Failure::internal("a scan returned no page"));
            };
            for row in rows {
                if let Found::Value(value) = row.found {
                    values.push(value);
                }
            }
            position = next;
        }
        Ok(values)
    }
}
