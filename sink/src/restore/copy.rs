//! Writes the rows of one keyspace, as they were at the restore point, to the target keyspace.

use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use hansa_backup::tables::REPLACED_WITHIN;
use hansa_client::admin::{RestoreRowsReply, RestoreRowsRequest};
use hansa_client::{Bytes, Error};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;
use hansa_consistency::value::State;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::calls::{Batch, archived_row};
use super::history::{History, sort_changes};
use super::progress::Progress;
use super::record::{Record, RecordStore};
use crate::archive::{Archive, RestorePoint};

/// As many as a node serves concurrently.
const BATCHES_IN_FLIGHT: usize = 4;

/// A resumed restore repeats about this much work.
const SAVE_EVERY: Duration = Duration::from_secs(1);

struct SentBatch {
    reply: JoinHandle<Result<RestoreRowsReply, Error>>,
    /// The last row that was read for the batch.
    last: Vec<u8>,
    /// The rows that were left out of the batch because they have expired.
    expired: u64,
    /// The deleted counters in the batch, which do not count as restored rows.
    deleted: u64,
}

/// Sends batches concurrently, and advances the record's position in their order.
struct Upload<'a> {
    target: &'a str,
    store: &'a mut RecordStore,
    record: &'a mut Record,
    batch: Batch,
    expired: u64,
    deleted: u64,
    sent: VecDeque<SentBatch>,
    saved_at: Instant,
    replaced_tables: u64,
}

impl Upload<'_> {
    async fn send(&mut self, last: &[u8]) -> anyhow::Result<()> {
        self.wait_until_at_most(BATCHES_IN_FLIGHT - 1).await?;
        let request = RestoreRowsRequest {
            keyspace: self.target.to_owned(),
            source_keyspace: self.record.goal.keyspace.clone(),
            time_ms: self.record.goal.time_ms,
            rows: self.batch.take(),
        };
        let caller = self.store.caller.clone();
        let reply = tokio::spawn(async move {
            let reply = caller.call(request, |node, request| async move {
                node.restore_rows(request).await
            });
            reply.await
        });
        self.sent.push_back(SentBatch {
            reply,
            last: last.to_vec(),
            expired: std::mem::take(&mut self.expired),
            deleted: std::mem::take(&mut self.deleted),
        });
        if self.saved_at.elapsed() >= SAVE_EVERY && !self.record.position.is_empty() {
            self.store.save(self.record).await?;
            self.saved_at = Instant::now();
        }
        Ok(())
    }

    async fn wait_until_at_most(&mut self, in_flight: usize) -> anyhow::Result<()> {
        while self.sent.len() > in_flight
            && let Some(oldest) = self.sent.pop_front()
        {
            let reply = oldest.reply.await??;
            let read_back = reply.counts.unwrap_or_default();
            // The position stays before this batch, so a resumed restore writes it again.
            ensure!(
                read_back.missing == 0,
                "{} rows were written but cannot be read",
                read_back.missing
            );
            self.replaced_tables += read_back.replaced_tables;
            let counts = &mut self.record.counts;
            counts.superseded += read_back.superseded;
            counts.unverified += read_back.unverified;
            counts.restored += u64::from(reply.restored).saturating_sub(oldest.deleted);
            counts.erased += u64::from(reply.erased);
            counts.expired += oldest.expired;
            self.record.position = oldest.last;
        }
        Ok(())
    }
}

/// Writes the rows after the record's position, and marks the record as complete.
pub(super) async fn copy_rows(
    archive: &Archive,
    point: &RestorePoint,
    temporary: &Path,
    target: &str,
    store: &mut RecordStore,
    record: &mut Record,
) -> anyhow::Result<()> {
    let done = Row::from_bytes(Bytes::from(record.position.clone()));
    let is_left = |key: &Row| done.as_ref().is_none_or(|done| key > done);
    let changes = sort_changes(archive, point, point.time_ms, temporary, |key, _| {
        is_left(key)
    });
    let changes = changes.await?;
    let first = done.as_ref().map_or(0, |it| u32::from(it.shard().index));
    let shards = point.chain.keyspace.shards;
    let mut history = History::open(archive, point, (first..shards).collect(), changes).await?;
    let shift_ms = record.shift_ms.unwrap_or(0);
    // The target's present time, in the time of the archive.
    let now_ms = store.caller.cluster_ms().await? + shift_ms;
    let mut upload = Upload {
        target,
        store,
        record,
        batch: Batch::default(),
        expired: 0,
        deleted: 0,
        sent: VecDeque::new(),
        saved_at: Instant::now(),
        replaced_tables: 0,
    };
    let (then, now) = (Hlc::from_ms(point.time_ms), Hlc::from_ms(now_ms));
    let mut progress = Progress::new(target);
    while let Some(row) = history.next_row().await? {
        match row.state().filter(|_| is_left(&row.key)) {
            Some(state) if state.is_found(now) => {
                let state = state.clone().shifted_back(shift_ms);
                upload.batch.push(archived_row(&row.name, Some(&state)));
            }
            Some(state) => {
                upload.expired += u64::from(state.is_found(then));
                // An edge site uploads its totals again, and only the record of their deletion cancels them.
                if let Some(deleted) = state.deleted_totals().filter(State::has_site_totals) {
                    upload.batch.push(archived_row(&row.name, Some(&deleted)));
                    upload.deleted += 1;
                }
            }
            None => {}
        }
        if upload.batch.is_full() {
            upload.send(row.key.as_bytes()).await?;
        }
        let (shard, rows) = (row.key.shard().index + 1, upload.record.counts.restored);
        progress.show(|| format!("restored {rows} rows, at shard {shard} of {shards}"));
    }
    // The empty position of the last batch keeps row keys out of the finished record.
    upload.send(&[]).await?;
    upload.wait_until_at_most(0).await?;
    if upload.replaced_tables > 0 {
        let count = upload.replaced_tables;
        note!(
            "{target}: replaced {count} empty DynamoDB tables; waiting until all nodes use the restored ones"
        );
        sleep(REPLACED_WITHIN).await;
    }
    upload.record.is_complete = true;
    upload.store.save(upload.record).await?;
    Ok(())
}
