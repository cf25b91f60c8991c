//! Checks the DynamoDB tables of a restore. A table's definition is in the catalog, and its items are in another keyspace.

use std::path::Path;

use hansa_backup::encryption::Key;
use hansa_backup::page::rows;
use hansa_backup::tables::{CATALOG, TABLE, Table};
use hansa_client::admin::MergePageRequest;

use super::files::{Plan, Reader};
use super::records::Records;
use crate::connect::nodes::{ClusterInfo, ReachableNodes};
use crate::terminal::exit::{Failure, RESTORE};
use crate::terminal::output::note;

/// The pages of a backup's catalog that define tables. A catalog has at most a few thousand tables.
#[derive(Default)]
pub(super) struct SavedTables {
    pages: Vec<MergePageRequest>,
    tables: Vec<Table>,
}

impl SavedTables {
    /// `plan` is the plan of the whole backup. A damaged catalog only causes a warning, because a restore that includes it has already
    /// failed.
    pub(super) fn read(directory: &Path, plan: &Plan, key: &Key) -> SavedTables {
        let mut saved = SavedTables::default();
        for shard in plan.shards().iter().filter(|it| it.keyspace == CATALOG) {
            let file = shard.file();
            if let Err(what) = saved.add_file(directory, &file, plan.id, key) {
                note(format!(
                    "warning: cannot check the DynamoDB tables: {file}: {what}"
                ));
            }
        }
        saved
    }

    fn add_file(
        &mut self,
        directory: &Path,
        file: &str,
        backup: u64,
        key: &Key,
    ) -> Result<(), String> {
        let mut pages = Reader::open(directory, file, backup)?;
        while let Some(page) = pages.next()? {
            let page = key.decrypt(file, page)?;
            let request = MergePageRequest {
                keyspace: CATALOG.to_owned(),
                page: page.page.into(),
                check: page.check,
                check_only: true,
            };
            let (_, rows) = rows(&request.page).map_err(|error| error.to_string())?;
            let known = self.tables.len();
            for (_, state) in rows.iter().filter(|(row, _)| row.partition == TABLE) {
                self.tables
                    .extend(state.bytes().and_then(|it| Table::parse(it)));
            }
            if self.tables.len() > known {
                self.pages.push(request);
            }
        }
        Ok(())
    }

    /// Fails if a table of the cluster has items, and would hide a table of the backup.
    pub(super) async fn check_names(
        &self,
        records: &Records,
        nodes: &ReachableNodes,
    ) -> Result<(), Failure> {
        if !records.has(CATALOG) || self.tables.is_empty() {
            return Ok(());
        }
        let mut failover = nodes.failover(CATALOG)?;
        for request in &self.pages {
            let checked = failover.run(|node| node.restore_page(request.clone()));
            checked
                .await
                .map_err(|error| Failure::Call(error, RESTORE.to_owned()))?;
        }
        Ok(())
    }

    /// Describes the tables of which a restore into a new cluster brings only the definition or only the items.
    pub(super) fn problems(&self, plan: &Plan, cluster: &ClusterInfo) -> Vec<String> {
        if plan.cluster_id == cluster.id {
            return Vec::new();
        }
        let is_selected = |name: &str| plan.keyspaces.iter().any(|it| it.name == name);
        let was_restored = |name: &str| cluster.keyspace(name).is_ok_and(|it| it.restore.is_some());
        self.halves(is_selected, was_restored)
    }

    fn halves(
        &self,
        is_selected: impl Fn(&str) -> bool,
        was_restored: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        for Table { name, keyspace, .. } in &self.tables {
            let keyspace = keyspace.as_str();
            for (present, absent, what) in [
                (CATALOG, keyspace, "items"),
                (keyspace, CATALOG, "definition"),
            ] {
                if is_selected(present) && !is_selected(absent) && !was_restored(absent) {
                    problems.push(format!("the DynamoDB table `{name}` lacks its {what}; also restore keyspace `{absent}`"));
                }
            }
        }
        problems.sort();
        problems.dedup();
        problems
    }
}

#[cfg(test)]
mod tests {
    use hansa_backup::tables::SETTINGS;
    use hansa_dynamodb::admin::{CATALOG_KEYSPACE, settings_key, table_key};

    use super::*;

    #[test]
    fn backups_and_the_endpoint_name_the_same_rows() {
        assert_eq!(CATALOG, CATALOG_KEYSPACE);
        assert_eq!(TABLE, table_key("").0.as_bytes());
        assert_eq!(SETTINGS, settings_key().as_bytes());
    }

    #[test]
    fn table_needs_both_of_its_keyspaces() {
        let table = Table::parse(br#"{"name":"Orders","keyspace":"items","generation":"1"}"#);
        let saved = SavedTables {
            tables: vec![table.unwrap()],
            ..SavedTables::default()
        };
        assert!(saved.halves(|_| true, |_| false).is_empty());
        assert!(saved.halves(|it| it == "other", |_| false).is_empty());
        assert!(
            saved
                .halves(|it| it == CATALOG, |it| it == "items")
                .is_empty()
        );
        assert!(saved.halves(|it| it == CATALOG, |_| false)[0].contains("lacks its items"));
        assert!(saved.halves(|it| it == "items", |_| false)[0].contains("lacks its definition"));
    }
}
