//! Merges *late writes* back into the cluster: writes that this node's region acknowledged, and that only an old store may have.
//!
//! A node of an evicted region restarts with an empty store and sets its old store aside (`open/renewal.rs`). A node that heals itself
//! keeps the rows of its damaged shards in the same way (`open/heal.rs`). Once the node votes again, this module merges the old
//! store's rows that may contain late writes, as if it restored a backup. Merging a row that the cluster already has changes nothing.
//!
//! The old store of an evicted node stays on disk until an operator deletes it. The store that a healing node has kept is
//! deleted after the merge.
//!
//! A region is *evicted* when an operator decides to collect tombstones without it, because it has been down for a long time. Its stores
//! may then hold rows that the other regions have deleted, so they cannot be used again.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::gap::Gap;
use hansa_consistency::key::{ClusterId, RegionId, Row, is_index_entry};
use hansa_consistency::limits::{DEADLINE_MAX_MS, SCAN_ROWS_MAX};
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::replica::Standing;
use hansa_consistency::request::{Command, Level, Refusal};
use hansa_consistency::value::State;
use tokio::task::spawn_blocking;

use crate::driver::plain;
use crate::limits::{
    LATE_ROWS_AT_ONCE, LATE_ROWS_LOOKED, LATE_ROWS_RETRY, LATE_STORE_RETRY, PAGE_BYTES_MAX,
    STATUS_INTERVAL,
};
use crate::open::heal::report::DAMAGED;
use crate::open::renewal::{LATE, MERGED, Renewal, old_stores};
use crate::service::Service;
use crate::service::request::endpoint::MERGED_ROW_PREFIX;
use crate::store::directory::{replace_file, sync_names};
use crate::store::keyring::Keyring;
use crate::store::{self, Engine, Options, Store, StoreError};

/// Merges the late writes from the old stores of one node.
pub(crate) struct LateRowMerger {
    pub(crate) dir: PathBuf,
    pub(crate) engine: Engine,
    pub(crate) keys: Option<Arc<Keyring>>,
    pub(crate) cluster: ClusterId,
    pub(crate) region: RegionId,
    pub(crate) service: Arc<Service>,
}

/// The file next to an old store that holds the key at which the merge resumes.
const PROGRESS: &str = "progress";

/// The numbers of merged and rejected rows of one store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct MergeOutcome {
    merged: u64,
    refused: u64,
}

/// A bounded batch of late rows from one store.
#[derive(Default)]
struct LateRowPage {
    rows: Vec<(Row, State)>,
    bytes: usize,
    looked: usize,
    /// The number of records that cannot be read.
    damaged: u64,
    /// The key at which the next page starts.
    next: Option<Bytes>,
}

impl LateRowMerger {
    /// Merges the old stores one at a time, logs the results, and notifies the replica when all are done. Waits while the node does
    /// not accept writes. If the node stops first, the merge resumes after the restart.
    pub(crate) async fn merge_all(self) {
        while let Err(error) = self.try_to_merge_all().await {
            tracing::error!(%error, "cannot merge the writes that only an old store of this node has; retrying");
            tokio::time::sleep(LATE_STORE_RETRY).await;
        }
        self.service.driver.late_merged();
    }

    async fn try_to_merge_all(&self) -> Result<(), StoreError> {
        let stores = old_stores(&self.dir).map_err(StoreError::io("looking for old stores"))?;
        for aside in stores {
            if aside
                .file_name()
                .is_some_and(|it| it.to_string_lossy().starts_with(DAMAGED))
            {
                self.merge_after_healing(&aside).await?;
                continue;
            }
            let from = match Renewal::read(&aside.join(LATE)).map_err(StoreError::io("reading"))? {
                Some(Ok(renewal)) => renewal.eviction.known,
                // The file that says up to which time the other regions have this region's writes is missing or damaged, so merge
                // everything that the region ever wrote.
                Some(Err(_)) | None => Hlc::ZERO,
            };
            let MergeOutcome { merged, refused } = self
                .merge(
                    &aside,
                    &[Gap {
                        from,
                        to: Hlc(u64::MAX),
                    }],
                )
                .await?;
            mark_merged(&aside)?;
            let store = aside.display();
            match refused {
                0 => tracing::info!(
                    %store,
                    merged,
                    "merged all late writes (writes that this region accepted while it was evicted); you can delete the \
                     old store"
                ),
                _ => tracing::error!(
                    %store,
                    merged,
                    refused,
                    "some late writes (writes that this region accepted while it was evicted) are damaged or were \
                     rejected; they exist only in the old store"
                ),
            }
        }
        Ok(())
    }

    /// Merges the writes that may have been lost when healing discarded damaged shards, from the copy of those shards in `aside`. It
    /// first waits until the node has recovered and votes again, because only then are the time ranges of those writes (*gaps*) known.
    async fn merge_after_healing(&self, aside: &Path) -> Result<(), StoreError> {
        self.until_writable().await;
        let gaps = self.service.driver.own_gaps();
        // The operator may have deleted the directory.
        if !aside.join(LATE).exists() {
            return Ok(());
        }
        let outcome = match gaps.is_empty() {
            true => Ok(MergeOutcome::default()),
            false => self.merge(aside, &gaps).await,
        };
        let store = aside.join("store");
        match outcome {
            Ok(MergeOutcome { merged, refused: 0 }) => {
                tracing::info!(merged, "the node has recovered from damaged files");
                mark_merged(aside)?;
                let _ = spawn_blocking(move || std::fs::remove_dir_all(store)).await;
                return Ok(());
            }
            Ok(MergeOutcome { refused, .. }) => {
                tracing::error!(store = %store.display(), refused, "some rows of the damaged store cannot be merged; they exist only there");
            }
            Err(error) if error.condemns() => {
                tracing::error!(%error, "cannot read the damaged store; writes that no peer had received are lost");
            }
            Err(error) => return Err(error),
        }
        mark_merged(aside)
    }

    /// Merges those rows of one store that this region last changed during one of the `gaps`, the time ranges in which the cluster may
    /// lack this region's writes.
    ///
    /// The progress is saved next to the store, so that few rows are merged twice. A second merge could restore a row that has
    /// since been deleted and whose tombstone has been collected.
    async fn merge(&self, aside: &Path, gaps: &[Gap]) -> Result<MergeOutcome, StoreError> {
        let (engine, path) = (self.engine, aside.join("store"));
        let keys = self.keys.clone();
        let opened = move || store::open_with(engine, &path, Options::default(), keys.as_ref());
        let store = spawn_blocking(opened).await.map_err(ended)??;
        let mut outcome = MergeOutcome::default();
        let progress = aside.join(PROGRESS);
        let mut after = match std::fs::read(&progress) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Bytes::new()),
            read => Some(read.map_err(StoreError::io("reading"))?.into()),
        };
        while let Some(from) = after.take() {
            let (store, region, gaps) = (Arc::clone(&store), self.region, gaps.to_vec());
            let late =
                move |record: &Record| gaps.iter().any(|it| it.holds(record.touched.get(region)));
            let page = move || late_rows(&*store, &from, late);
            let page = spawn_blocking(page).await.map_err(ended)??;
            outcome.refused += page.damaged;
            self.merge_rows(page.rows, &mut outcome).await;
            if let Some(next) = &page.next {
                replace_file(&progress, next).map_err(StoreError::io("writing"))?;
            }
            after = page.next;
        }
        Ok(outcome)
    }

    async fn merge_rows(&self, rows: Vec<(Row, State)>, outcome: &mut MergeOutcome) {
        let merge = |(row, state)| self.merge_row(row, state);
        let merging = futures_util::stream::iter(rows).map(merge);
        let mut merging = merging.buffer_unordered(LATE_ROWS_AT_ONCE);
        while let Some(merged) = merging.next().await {
            match merged {
                Ok(()) => outcome.merged += 1,
                Err(refusal) => {
                    tracing::warn!(
                        reason = refusal.reason.name(),
                        "a late write from the old store was rejected"
                    );
                    outcome.refused += 1;
                }
            }
        }
    }

    /// Merges one row, and retries temporary errors indefinitely.
    pub(crate) async fn merge_row(&self, row: Row, state: State) -> Result<(), Refusal> {
        loop {
            self.until_writable().await;
            let deadline = self.service.driver.monotonic() + Duration::from_millis(DEADLINE_MAX_MS);
            let merge = Command::Merge(row.clone(), self.cluster, state.clone());
            // If the keyspace has a unique index, each replica queues the row for a check.
            let submitted = self
                .service
                .driver
                .submit(plain(merge, Level::Eventual, 0, deadline));
            match submitted.await {
                Err(refusal) if refusal.reason.may_pass_for_merge() => {}
                Err(refusal) => return Err(refusal),
                Ok(_) => return Ok(()),
            }
            tokio::time::sleep(LATE_ROWS_RETRY).await;
        }
    }

    async fn until_writable(&self) {
        while self.service.driver.status().standing != Standing::Voting {
            tokio::time::sleep(STATUS_INTERVAL).await;
        }
    }
}

fn mark_merged(aside: &Path) -> Result<(), StoreError> {
    let done = std::fs::rename(aside.join(LATE), aside.join(MERGED));
    done.and_then(|()| sync_names(aside))
        .map_err(StoreError::io("finishing"))
}

fn ended(error: tokio::task::JoinError) -> StoreError {
    StoreError::io("reading an old store")(error.into())
}

/// Reads a page of the rows for which `late` returns true, starting at the key `from`.
fn late_rows(
    store: &dyn Store,
    from: &[u8],
    late: impl Fn(&Record) -> bool,
) -> Result<LateRowPage, StoreError> {
    let mut page = LateRowPage::default();
    store.scan_each(Family::Data, from, None, &mut |key, stored| {
        page.looked += 1;
        let is_full = page.rows.len() >= SCAN_ROWS_MAX || page.bytes >= PAGE_BYTES_MAX;
        if is_full || page.looked > LATE_ROWS_LOOKED {
            page.next = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        if is_index_entry(key) {
            return ControlFlow::Continue(());
        }
        let row = Row::from_bytes(Bytes::copy_from_slice(key));
        let size = stored.as_ref().map_or(0, Bytes::len);
        let record = stored.ok().and_then(|it| Record::from_record(&it).ok());
        match (row, record) {
            (Some(row), Some(record)) => {
                let is_merged = |name: Bytes| name.starts_with(MERGED_ROW_PREFIX);
                if late(&record)
                    && (!row.is_internal() || row.endpoint_name().is_some_and(is_merged))
                {
                    page.rows.push((row, record.state));
                    page.bytes += size;
                }
            }
            _ => page.damaged += 1,
        }
        ControlFlow::Continue(())
    })?;
    Ok(page)
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::{KeyspaceId, NodeId};
    use hansa_consistency::port::Write;
    use hansa_consistency::session::Context;
    use hansa_consistency::version::{Ballot, Dot, Origin, Stamp, Tag};

    use super::*;

    /// A record that a region wrote at this time.
    fn touched(hlc: u64) -> Bytes {
        let origin = Origin {
            node: NodeId(0),
            incarnation: 1,
        };
        let stamp = Stamp {
            strong_version: 0,
            hlc: Hlc(hlc),
            tag: Tag::Entry(Dot { origin, seq: 1 }),
        };
        let mut touched = Context::new();
        touched.raise(RegionId(0), Hlc(hlc));
        let record = Record {
            state: State::register(stamp, Some(Bytes::from_static(b"value"))),
            deps: Context::new(),
            touched,
            chosen: Ballot::ZERO,
            retired: false,
        };
        record.to_record()
    }

    #[test]
    fn late_rows_are_read_in_pages_and_damaged_rows_are_counted() {
        let store = store::open(Engine::Memory, "".as_ref(), Options::default()).unwrap();
        let row = |at: usize| {
            let key = format!("{at:05}");
            let row = Row::new(KeyspaceId(0), 1, key.as_bytes(), b"", None).unwrap();
            row.as_bytes().clone()
        };
        let late = SCAN_ROWS_MAX + 10;
        let write = |at: usize| Write {
            family: Family::Data,
            key: row(at),
            value: Some(match at {
                0 => Bytes::from_static(b"no record"),
                _ => touched(if at <= late { 9 } else { 3 }),
            }),
        };
        let mut writes: Vec<Write> = (0..2 * late).map(write).collect();
        writes.push(Write {
            family: Family::Data,
            key: Bytes::from_static(b"\0\0\xff\xffan index entry"),
            value: Some(Bytes::new()),
        });
        store.apply(&writes).unwrap();
        let (mut found, mut damaged, mut pages) = (0, 0, 0);
        let mut after = Some(Bytes::new());
        while let Some(from) = after {
            let is_late = |record: &Record| record.touched.get(RegionId(0)) > Hlc(5);
            let page = late_rows(&*store, &from, is_late).unwrap();
            found += page.rows.len();
            damaged += page.damaged;
            pages += 1;
            after = page.next;
        }
        assert_eq!((found, damaged, pages), (late, 1, 2));
    }
}
