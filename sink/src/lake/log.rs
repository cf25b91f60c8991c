//! The transaction log of a Delta table. Each version is one file of JSON lines, named with a 20-digit number. See
//! "Delta Log Entries" in the Delta Transaction Log Protocol.

use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use uuid::Uuid;

use super::columns;
use crate::follow::milliseconds;

const LOG: &str = "_delta_log";

/// How far a table has come; stands in a commit as `commitInfo.hansa`.
#[derive(Serialize, Deserialize)]
pub(super) struct StreamPosition {
    pub(super) keyspace: String,
    pub(super) key_prefix: String,
    pub(super) cursor: String,
    /// The number of changes in the table.
    pub(super) position: i64,
}

pub(super) struct DeltaTable {
    store: Arc<dyn ObjectStore>,
    /// The version that the next commit gets.
    next: u64,
}

fn entry(version: u64) -> Path {
    Path::from(format!("{LOG}/{version:020}.json"))
}

impl DeltaTable {
    pub(super) fn new(store: Arc<dyn ObjectStore>) -> DeltaTable {
        DeltaTable { store, next: 0 }
    }

    /// Reads the log anew; `None` where there is no table yet. Commits of other programs, which compact files, are passed over.
    pub(super) async fn newest_mark(&mut self) -> anyhow::Result<Option<StreamPosition>> {
        let listed = self
            .store
            .list_with_delimiter(Some(&LOG.into()))
            .await
            .context("cannot list the table's transaction log")?;
        let names = listed
            .objects
            .iter()
            .filter_map(|it| it.location.filename());
        let mut versions: Vec<u32> = names
            .filter_map(|it| it.strip_suffix(".json")?.parse().ok())
            .collect();
        versions.sort_unstable();
        self.next = versions.last().map_or(0, |&it| u64::from(it) + 1);
        for &version in versions.iter().rev() {
            let path = entry(version.into());
            let damaged = || {
                format!(
                    "{path} is corrupt: restore it from a backup, or set `to` to a new location"
                )
            };
            let bytes = self.store.get(&path).await?.bytes().await?;
            for action in serde_json::Deserializer::from_slice(&bytes).into_iter::<Json>() {
                if let Some(mark) = action.with_context(damaged)?.pointer("/commitInfo/hansa") {
                    return StreamPosition::deserialize(mark)
                        .map(Some)
                        .with_context(damaged);
                }
            }
        }
        ensure!(
            listed.objects.is_empty(),
            "the location already contains a table with no commit from hansa-sink: set `to` to a \
             new location"
        );
        Ok(None)
    }

    /// Stores a file under a name that nobody else takes, and gives the action that adds it to the table.
    pub(super) async fn write(&self, day: &str, file: Vec<u8>) -> anyhow::Result<Json> {
        let (path, size) = (
            format!("day={day}/{:020}-{}.parquet", self.next, Uuid::new_v4()),
            file.len(),
        );
        self.store
            .put(&Path::from(&*path), file.into())
            .await
            .context("cannot write a data file; the table was not changed")?;
        Ok(json!({"add": {
            "path": path, "partitionValues": {"day": day}, "size": size,
            "modificationTime": milliseconds(SystemTime::now()), "dataChange": true,
        }}))
    }

    /// Makes the next version, if it is absent. False when it is there: the log has to be read anew then.
    pub(super) async fn commit(
        &mut self,
        files: Vec<Json>,
        mark: &StreamPosition,
    ) -> anyhow::Result<bool> {
        let now = milliseconds(SystemTime::now());
        let mut actions = vec![
            json!({"commitInfo": {"timestamp": now, "operation": "STREAMING UPDATE", "hansa": mark}}),
        ];
        if self.next == 0 {
            actions.push(json!({"protocol": {"minReaderVersion": 1, "minWriterVersion": 2}}));
            actions.push(json!({"metaData": {
                "id": Uuid::new_v4().to_string(), "format": {"provider": "parquet", "options": {}},
                "schemaString": columns::delta_schema().to_string(), "partitionColumns": ["day"],
                "configuration": {}, "createdTime": now,
            }}));
        }
        actions.extend(files);
        let lines: String = actions.iter().map(|it| format!("{it}\n")).collect();
        match self
            .store
            .put_opts(&entry(self.next), lines.into(), PutMode::Create.into())
            .await
        {
            Ok(_) => {
                self.next += 1;
                Ok(true)
            }
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(error).context(
                "the commit may or may not have succeeded; restart the sink to resume from \
                     the last successful commit",
            ),
        }
    }
}
