//! Counts and describes the rows that an index omits although they seem to have its fields.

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

#[derive(Clone, Copy)]
enum Cause {
    InvalidJson,
    WrongType,
}

/// The rows that are omitted for one cause.
pub(super) struct OmittedRows {
    cause: Cause,
    pub(super) count: u64,
    /// The partition keys and sort keys of some rows.
    samples: Vec<(Vec<u8>, Vec<u8>)>,
}

impl OmittedRows {
    /// The rows of each cause.
    pub(super) fn of(nodes: &[IndexVerification]) -> [OmittedRows; 2] {
        [Cause::InvalidJson, Cause::WrongType].map(|cause| {
            let (mut count, mut samples) = (0, Vec::new());
            for it in nodes {
                let (rows, keys, sorts) = match cause {
                    Cause::InvalidJson => (
                        it.invalid_json,
                        &it.invalid_json_keys,
                        &it.invalid_json_sorts,
                    ),
                    Cause::WrongType => (it.wrong_type, &it.wrong_type_keys, &it.wrong_type_sorts),
                };
                count += rows;
                samples.extend(
                    keys.iter()
                        .zip(sorts)
                        .map(|(key, sort)| (key.to_vec(), sort.to_vec())),
                );
            }
            samples.truncate(SAMPLES_MAX);
            OmittedRows {
                cause,
                count,
                samples,
            }
        })
    }

    /// The name of the count in JSON output.
    pub(super) fn field(&self) -> &'static str {
        match self.cause {
            Cause::InvalidJson => "invalid_json",
            Cause::WrongType => "wrong_type",
        }
    }

    /// Whether the index rejects writes of such rows.
    fn is_rejected_by(&self, index: &IndexInfo) -> bool {
        index.spec.as_ref().is_some_and(|it| match self.cause {
            Cause::InvalidJson => it.require_json,
            Cause::WrongType => it.require_types,
        })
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
        let (rows, is, has) = match self.count {
            0 => return None,
            1 => ("1 row".to_owned(), "is", "has"),
            count => (format!("{count} rows"), "are", "have"),
        };
        let spec = index.spec.clone().unwrap_or_default();
        let consequence = match spec.unique {
            true => "Queries omit such rows, and their values are not checked for uniqueness",
            false => "Queries omit such rows",
        };
        let mut text = match self.cause {
            Cause::InvalidJson => format!(
                "{rows} {is} not valid JSON, for example because of NaN or Infinity. {consequence}. Rewrite or delete them"
            ),
            Cause::WrongType => format!(
                "{rows} {has} a field of another type than the index declares, such as a JSON number in a `string` field, or a field \
                 that is too long. {consequence}. Replace the index with one of the right types, or rewrite the rows"
            ),
        };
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
        if spec.unique && !self.is_rejected_by(index) {
            let command = SavedIndex::of(index).command();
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
        bar.show(0, 0, || {
            "searching the rows for invalid JSON and wrong types".to_owned()
        });
    }
}

/// Counts the omitted rows of an index. A failure is only a warning, because the index exists.
pub(super) async fn count(client: &Client, output: Output, index: &IndexInfo) -> [OmittedRows; 2] {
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
            "warning: not all rows were searched for invalid JSON and wrong types ({error}); repeat the search with `hansa index verify`"
        ));
    }
    OmittedRows::of(&nodes)
}
