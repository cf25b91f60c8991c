//! Reads the catalog of the DynamoDB API (`hansa_backup::tables`), so that a topology file need not list the keyspaces of tables.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hansa_backup::tables::{CATALOG, TABLE, Table};
use hansa_consistency::key::{KeyspaceId, prefix_end, sort_prefix};
use hansa_consistency::limits::{DEADLINE_DEFAULT_MS, SCAN_ROWS_MAX};
use hansa_consistency::request::{Found, Level};
use hansa_consistency::unstable::{Answer, Command, Scan};

use crate::driver::plain;
use crate::failure::Failure;
use crate::service::Service;
use crate::wire::Target;

impl Service {
    /// The keyspaces of all tables, and the catalog unless there is no table. This node need not serve the DynamoDB API.
    pub(super) async fn keyspaces_of_tables(&self) -> Result<BTreeSet<String>, Failure> {
        if self.names().keyspace(CATALOG).is_none() {
            return Ok(BTreeSet::new());
        }
        let deadline = self.after(Duration::from_millis(DEADLINE_DEFAULT_MS));
        let tables = self.list_tables(self.target(CATALOG)?, Level::Strong, deadline);
        let used = |it: Table| [CATALOG.to_owned(), it.keyspace];
        Ok(tables.await?.into_iter().flat_map(used).collect())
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
