//! Reads and writes the rows of the table into which an export is imported.
//!
//! Every write of an item is conditional, so repeating it is safe, and a delayed attempt cannot replace a later write.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hansa_client::{
    Applied, BatchItem, Bytes, Call, Client, Consistency, Error, ErrorKind, Etag, Found, Got, Key,
};
use hansa_dynamodb::admin::{CATALOG_KEYSPACE, ImportTarget, table_key};
use tokio::time::sleep;

use super::last_import::LastImport;
use crate::terminal::exit::Failure;

/// A batch ends at this many changes or bytes. A node runs four such batches at once, so it is busy while one of them waits for a region.
pub(super) const BATCH_CHANGES: usize = 256;
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// The node's limits for the keys of a batch read and of a page.
const READ_KEYS_MAX: usize = 100;
const PAGE_KEYS_MAX: u32 = 1000;

/// If this many items at the start of a batch are absent, the others are written without being read first.
const SAMPLE_CHANGES: usize = 4;

const CALL_WITHIN: Duration = Duration::from_secs(30);

/// A call or a batch fails if it has made no progress for this long.
const STALLED_AFTER: Duration = Duration::from_secs(45);
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The value that a row should have. `None` deletes the row.
#[derive(Clone)]
pub(super) struct Change {
    pub(super) key: Key,
    pub(super) value: Option<Bytes>,
}

/// The state of a row, compared with its change.
enum Stored {
    Equal,
    Absent,
    Different(Etag),
}

/// The outcomes of changes.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) imported: u64,
    pub(super) deleted: u64,
    /// The items that were not written because they existed, including those that an attempt with an unknown outcome has written.
    pub(super) kept: u64,
    /// The kept items that differ from the export.
    pub(super) differing: u64,
}

pub(super) struct Table {
    client: Client,
    pub(super) name: String,
    pub(super) target: Arc<ImportTarget>,
}

/// A scan of the keys of a table's items.
pub(super) struct KeyScan {
    table: Arc<Table>,
    /// `None` after the last page.
    token: Option<Bytes>,
}

impl Change {
    fn compare(&self, row: Found) -> Stored {
        if row.bytes() == self.value.as_ref() {
            Stored::Equal
        } else if row.bytes().is_none() {
            Stored::Absent
        } else {
            Stored::Different(row.etag)
        }
    }

    fn to_item(&self, stored: &Stored) -> BatchItem {
        let item = match &self.value {
            Some(value) => BatchItem::put(self.key.clone(), value.clone()),
            None => BatchItem::delete(self.key.clone()),
        };
        match stored {
            Stored::Different(etag) => item.if_etag(etag.clone()),
            Stored::Equal | Stored::Absent => item.if_absent(),
        }
    }
}

impl Counts {
    pub(super) fn include(&mut self, other: &Counts) {
        self.imported += other.imported;
        self.deleted += other.deleted;
        self.kept += other.kept;
        self.differing += other.differing;
    }
}

fn is_temporary(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Overloaded | ErrorKind::Unavailable | ErrorKind::Unreachable
    ) || error.applied() == Applied::Maybe
}

/// Repeats a call after temporary errors.
async fn retrying<R: 'static>(call: Call<R>) -> Result<R, Error> {
    let (call, began) = (call.deadline(CALL_WITHIN), Instant::now());
    loop {
        let attempt = call.clone();
        match attempt.await {
            Err(error) if is_temporary(&error) && began.elapsed() < STALLED_AFTER => {}
            result => return result,
        }
        sleep(RETRY_AFTER).await;
    }
}

fn read_definition(client: &Client, name: &str) -> Call<Got> {
    let call = client.get(CATALOG_KEYSPACE, table_key(name));
    call.level(Consistency::Strong)
}

fn target_of(definition: Result<Got, Error>, name: &str) -> Result<ImportTarget, Failure> {
    let missing = || {
        Failure::local(format!(
            "table {name:?} does not exist; run `hansa dynamodb init`, and create the table with `aws dynamodb create-table`"
        ))
    };
    let stored = match definition {
        Err(error) if error.reason() == "UNKNOWN_KEYSPACE" => return Err(missing()),
        read => read?,
    };
    ImportTarget::new(stored.bytes().ok_or_else(missing)?).map_err(Failure::local)
}

impl Table {
    pub(super) async fn open(client: Client, name: &str) -> Result<Table, Failure> {
        let target = target_of(read_definition(&client, name).await, name)?;
        Ok(Table {
            client,
            name: name.to_owned(),
            target: Arc::new(target),
        })
    }

    /// Fails if the table was deleted or moved, or has got a stream.
    pub(super) async fn check_definition(&self) -> Result<(), Failure> {
        let definition = retrying(read_definition(&self.client, &self.name)).await;
        let now = target_of(definition, &self.name)?;
        if now.id() != self.target.id() || now.keyspace() != self.keyspace() {
            return Err(Failure::local(
                "the table was created again or became regional during the import",
            ));
        }
        Ok(())
    }

    fn keyspace(&self) -> &str {
        self.target.keyspace()
    }

    fn level(&self) -> Consistency {
        if self.target.is_regional() {
            Consistency::REGIONAL
        } else {
            Consistency::Strong
        }
    }

    /// The row is under the table's prefix, so it is removed with the table.
    fn last_import_key(&self) -> Key {
        Key::from(format!("{}.import", self.target.id()))
    }

    pub(super) async fn last_import(&self) -> Result<LastImport, Failure> {
        let call = self.client.get(self.keyspace(), self.last_import_key());
        let stored = retrying(call.level(self.level())).await?;
        match stored.bytes() {
            Some(json) => serde_json::from_slice(json).map_err(unconvertible),
            None => Ok(LastImport::default()),
        }
    }

    pub(super) async fn set_last_import(&self, last: &LastImport) -> Result<(), Failure> {
        let json = serde_json::to_vec(last).map_err(unconvertible)?;
        let call = self
            .client
            .put(self.keyspace(), self.last_import_key(), json);
        retrying(call.level(self.level())).await?;
        Ok(())
    }

    /// Makes the rows equal to the changes. Unless `replaces` is set, it keeps existing items.
    pub(super) async fn apply(
        &self,
        changes: Vec<Change>,
        replaces: bool,
    ) -> Result<Counts, Error> {
        // A failed condition costs the cluster more than a read, so only a batch that appears to be new is written without reading it.
        let appears_new = changes.iter().all(|it| it.value.is_some()) && {
            let sample = &changes[..changes.len().min(SAMPLE_CHANGES)];
            let sample = self.compare(sample).await?;
            sample.iter().all(|it| matches!(it.1, Stored::Absent))
        };
        let mut pending: Vec<(Change, Stored)> = match appears_new {
            true => changes.into_iter().map(|it| (it, Stored::Absent)).collect(),
            false => self.compare(&changes).await?,
        };
        let (mut counts, mut advanced_at) = (Counts::default(), Instant::now());
        loop {
            let mut writes = Vec::new();
            for (change, stored) in std::mem::take(&mut pending) {
                match stored {
                    Stored::Equal => counts.kept += u64::from(change.value.is_some()),
                    Stored::Different(_) if !replaces => {
                        counts.kept += 1;
                        counts.differing += 1;
                    }
                    stored => writes.push((change, stored)),
                }
            }
            if writes.is_empty() {
                return Ok(counts);
            }
            let results = self.write(&writes).await;
            let mut outdated = Vec::new();
            for ((change, stored), result) in writes.into_iter().zip(results) {
                match result {
                    Ok(()) => {
                        counts.imported += u64::from(change.value.is_some());
                        counts.deleted += u64::from(change.value.is_none());
                        advanced_at = Instant::now();
                    }
                    Err(error) if advanced_at.elapsed() > STALLED_AFTER => return Err(error),
                    Err(error) if error.reason() == "CONDITION_FAILED" => outdated.push(change),
                    Err(error) if is_temporary(&error) => pending.push((change, stored)),
                    Err(error) => return Err(error),
                }
            }
            if !pending.is_empty() {
                sleep(RETRY_AFTER).await;
            }
            let compared = self.compare(&outdated).await?;
            pending.extend(compared);
        }
    }

    async fn write(&self, writes: &[(Change, Stored)]) -> Vec<Result<(), Error>> {
        let items: Vec<_> = writes.iter().map(|it| it.0.to_item(&it.1)).collect();
        let call = self
            .client
            .batch_write(self.keyspace(), items)
            .allow_failures();
        match call.level(self.level()).deadline(CALL_WITHIN).await {
            Ok(batch) => batch.results.into_iter().map(|it| it.map(drop)).collect(),
            Err(error) => vec![Err(error); writes.len()],
        }
    }

    async fn compare(&self, changes: &[Change]) -> Result<Vec<(Change, Stored)>, Error> {
        let mut compared: Vec<(Change, Stored)> = Vec::with_capacity(changes.len());
        let mut at_once = READ_KEYS_MAX;
        while compared.len() < changes.len() {
            let rest = &changes[compared.len()..];
            let part = &rest[..rest.len().min(at_once)];
            let keys: Vec<Key> = part.iter().map(|it| it.key.clone()).collect();
            let call = self.client.batch_get(self.keyspace(), keys);
            match retrying(call.level(self.level())).await {
                Err(error) if error.reason() == "REPLY_TOO_LARGE" && part.len() > 1 => {
                    at_once = part.len() / 2;
                }
                read => {
                    for (change, row) in part.iter().zip(read?.rows) {
                        compared.push((change.clone(), change.compare(row)));
                    }
                }
            }
        }
        Ok(compared)
    }
}

fn unconvertible(error: serde_json::Error) -> Failure {
    Failure::local(format!(
        "cannot convert the record of the table's last import: {error}; use the version of `hansa` that made that import"
    ))
}

impl KeyScan {
    pub(super) fn new(table: &Arc<Table>) -> KeyScan {
        KeyScan {
            table: Arc::clone(table),
            token: Some(Bytes::new()),
        }
    }

    /// Returns at least one key, or `None` at the end of the table.
    pub(super) async fn next_keys(&mut self) -> Result<Option<Vec<Key>>, Error> {
        let table = &self.table;
        while let Some(token) = self.token.take() {
            let prefix = table.target.item_prefix();
            let call = table.client.scan_prefix(table.keyspace(), prefix);
            let call = call.keys_only().page_size(PAGE_KEYS_MAX).page_token(token);
            let page = retrying(call.level(table.level())).await?;
            if !page.next.is_empty() {
                self.token = Some(page.next);
            }
            if !page.rows.is_empty() {
                return Ok(Some(page.rows.into_iter().map(|it| it.key).collect()));
            }
        }
        Ok(None)
    }
}
