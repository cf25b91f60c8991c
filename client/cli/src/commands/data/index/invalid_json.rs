//! Counts and describes the rows that an index omits because their values are not valid JSON.

use std::pin::pin;

use hansa_backup::indexes::SavedIndex;
use hansa_client::admin::{IndexInfo, IndexVerification};
use hansa_client::{Client, Error};
use serde_json::{Map, Value as Json};
use tokio::time::timeout;

use crate::terminal::output::{Output, put_bytes};
use crate::terminal::progress::{PERIOD, ProgressBar};
use crate::terminal::text::Encoding;

/// The most rows that are named.
const SAMPLES_MAX: usize = 10;

#[derive(Default)]
pub(super) struct InvalidRows {
    pub(super) count: u64,
    /// The partition keys and sort keys of some rows.
    samples: Vec<(Vec<u8>, Vec<u8>)>,
}

impl InvalidRows {
    pub(super) fn of(nodes: &[IndexVerification]) -> InvalidRows {
        let keys = nodes
            .iter()
            .flat_map(|it| it.invalid_json_keys.iter().zip(&it.invalid_json_sorts));
        let samples = keys.map(|(key, sort)| (key.to_vec(), sort.to_vec()));
        InvalidRows {
            count: nodes.iter().map(|it| it.invalid_json).sum(),
            samples: samples.take(SAMPLES_MAX).collect(),
        }
    }

    pub(super) fn samples_json(&self) -> Json {
        let mut rows = Vec::new();
        for (key, sort) in &self.samples {
            let mut row = Map::new();
            put_bytes(&mut row, "key", key);
            put_bytes(&mut row, "sort", sort);
            rows.push(Json::Object(row));
        }
        Json::Array(rows)
    }

    /// The number of rows, the consequence and the next steps. `None` if there are no such rows.
    pub(super) fn problem(&self, index: &IndexInfo) -> Option<String> {
        let rows = match self.count {
            0 => return None,
            1 => "1 row is".to_owned(),
            count => format!("{count} rows are"),
        };
        let spec = index.spec.clone().unwrap_or_default();
        let consequence = match spec.unique {
            true => "Queries omit such rows, and their values are not checked for uniqueness",
            false => "Queries omit such rows",
        };
        let mut text = format!(
            "{rows} not valid JSON, for example because of NaN or Infinity. {consequence}. Rewrite or delete them"
        );
        text += match self.samples.is_empty() {
            true => {
                "; to see their keys, use the permission `get` in a region that may read the keyspace"
            }
            false => ", starting with:",
        };
        for (key, sort) in &self.samples {
            text += &format!("\n  {}", Encoding::Raw.show(key));
            if !sort.is_empty() {
                text += &format!(" --sort {}", Encoding::Raw.show(sort));
            }
        }
        if spec.unique && !spec.require_json {
            let command = SavedIndex::of(index).command_requiring_json();
            text += &format!("\nTo reject such writes, run:\n  {command}");
        }
        Some(text)
    }
}

async fn search(client: &Client, index: &IndexInfo) -> Result<Vec<IndexVerification>, Error> {
    let bar = ProgressBar::new();
    let mut found = pin!(client.find_invalid_json(&index.keyspace, &index.name));
    loop {
        if let Ok(found) = timeout(PERIOD, found.as_mut()).await {
            return found;
        }
        bar.show(0, 0, || "searching the rows for invalid JSON".to_owned());
    }
}

/// Counts the rows of an index that has JSON fields. A failure is only a warning, because the index exists.
pub(super) async fn count(client: &Client, output: Output, index: &IndexInfo) -> InvalidRows {
    let spec = index.spec.clone().unwrap_or_default();
    let mut fields = spec.r#match.iter().chain(&spec.order);
    if !fields.any(|it| it.source.starts_with('/')) {
        return InvalidRows::default();
    }
    let (nodes, error) = match search(client, index).await {
        Ok(nodes) => {
            let failed = nodes.iter().find(|it| !it.error.is_empty());
            let error = failed.map(|it| it.error.clone());
            (nodes, error)
        }
        Err(error) => (Vec::new(), Some(error.reason().to_owned())),
    };
    if let Some(error) = error {
        output.remark(&format!(
            "warning: not all rows were searched for invalid JSON ({error}); repeat the search with `hansa index verify`"
        ));
    }
    InvalidRows::of(&nodes)
}
