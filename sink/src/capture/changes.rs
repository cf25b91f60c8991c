//! Copies the next changes of one keyspace into a segment.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hansa_backup::encryption::Key;
use hansa_client::admin::{LostWrites, ReadLogReply};
use object_store::path::Path;
use tokio::time::Instant;

use super::Job;
use super::cluster::{Cluster, LogError};
use super::destination::is_temporary;
use crate::archive::coverage::{Missing, RegionTimes};
use crate::archive::segment::{self, SEGMENT_BYTES};

/// The position of a chain, and the place of its next segment.
pub(super) struct Position {
    pub(super) cursor: String,
    /// The missing regions whose changes may be skipped if no node accepts the cursor.
    pub(super) skippable: RegionTimes,
    pub(super) archive: u64,
    pub(super) path: Path,
    pub(super) key: Arc<Key>,
}

/// How far one call has read.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) cursor: String,
    pub(super) through_ms: u64,
    pub(super) regions: RegionTimes,
    /// The earliest time of the changes, if the nodes report it.
    pub(super) earliest_ms: Option<u64>,
    /// The start of the latest transaction in the changes, or 0.
    pub(super) last_transaction_ms: u64,
    /// The number of changes in the segment. No segment was written if this is 0.
    pub(super) changes: usize,
    /// Whether the stream may have more changes already.
    pub(super) more: bool,
    pub(super) waits_for: Vec<String>,
    pub(super) lost: Vec<LostWrites>,
    /// The regions whose changes were skipped.
    pub(super) skipped: Vec<Missing>,
}

/// Counts a segment as being written, until this is dropped.
struct Storing<'a>(&'a AtomicUsize);

impl<'a> Storing<'a> {
    fn new(count: &'a AtomicUsize) -> Storing<'a> {
        count.fetch_add(1, Ordering::Relaxed);
        Storing(count)
    }
}

impl Drop for Storing<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn region_times(reply: &ReadLogReply) -> RegionTimes {
    let regions = reply.regions.iter();
    let times = regions.map(|it| (it.region.clone(), it.through_ms));
    times.collect()
}

/// Returns the position at which a new chain starts.
pub(super) async fn begin<C: Cluster>(job: &Job<C>, keyspace: &str) -> Result<Batch, LogError> {
    let reply = job.cluster.read_log(keyspace, "").await?;
    Ok(Batch {
        regions: region_times(&reply),
        cursor: reply.cursor,
        through_ms: reply.through_ms,
        ..Batch::default()
    })
}

/// Returns the page after the changes of the missing regions, and the regions whose changes were skipped. Returns `None` if the cursor was
/// rejected for a reason that skipping cannot remove.
async fn read_after_missing<C: Cluster>(
    cluster: &C,
    keyspace: &str,
    cursor: &str,
    missing: &RegionTimes,
) -> Result<Option<(ReadLogReply, Vec<Missing>)>, LogError> {
    let Some(missing_ms) = missing.values().copied().max() else {
        return Ok(None);
    };
    let position = cluster.read_log(keyspace, "").await?;
    let mut skipped = Vec::new();
    for (region, time_ms) in region_times(&position) {
        if let Some(since_ms) = missing.get(&region).copied().filter(|it| *it < time_ms) {
            skipped.push(Missing { region, since_ms });
        }
    }
    let next = cluster.skip_regions(cursor, &position, missing_ms);
    let Some(next) = next.filter(|_| !skipped.is_empty()) else {
        return Ok(None);
    };
    Ok(Some((cluster.read_log(keyspace, &next).await?, skipped)))
}

/// Reads changes until the stream has no more or the segment is full, and stores them.
///
/// The outer error ends the term, because the segment may have been written, and a term writes each path only once.
pub(super) async fn copy<C: Cluster>(
    job: &Job<C>,
    keyspace: &str,
    position: Position,
) -> anyhow::Result<Result<Batch, LogError>> {
    let mut batch = Batch {
        cursor: position.cursor,
        ..Batch::default()
    };
    let (mut pages, mut bytes) = (Vec::new(), 0);
    let deadline = Instant::now() + job.settings.every;
    loop {
        let reply = match job.cluster.read_log(keyspace, &batch.cursor).await {
            Ok(reply) => reply,
            // The earlier pages are kept. The next call reports the error if it persists.
            Err(_) if batch.more => break,
            Err(rejected @ LogError::CursorRejected(_)) => {
                let missing = &position.skippable;
                let read = read_after_missing(&job.cluster, keyspace, &batch.cursor, missing).await;
                match read {
                    Ok(Some((reply, skipped))) => {
                        batch.skipped = skipped;
                        reply
                    }
                    Ok(None) => return Ok(Err(rejected)),
                    Err(error) => return Ok(Err(error)),
                }
            }
            Err(error) => return Ok(Err(error)),
        };
        batch.more = reply.more && reply.cursor != batch.cursor;
        batch.regions = region_times(&reply);
        if reply.earliest_ms > 0 {
            let known_ms = batch.earliest_ms.unwrap_or(u64::MAX);
            batch.earliest_ms = Some(known_ms.min(reply.earliest_ms));
        }
        batch.cursor = reply.cursor;
        batch.through_ms = batch.through_ms.max(reply.through_ms);
        batch.waits_for = reply.waits_for;
        batch.lost.extend(reply.lost);
        batch.last_transaction_ms = batch.last_transaction_ms.max(reply.last_transaction_ms);
        if let Some(page) = reply.changes.filter(|it| it.rows > 0) {
            batch.changes += page.rows as usize;
            bytes += page.page.len();
            pages.push(page);
        }
        if !batch.more || bytes >= SEGMENT_BYTES || Instant::now() >= deadline {
            break;
        }
    }
    if !pages.is_empty() {
        let path = &position.path;
        let file = segment::encode(
            position.archive,
            path,
            &position.key,
            batch.through_ms,
            pages,
        )?;
        let _storing = Storing::new(&job.storing_segments);
        job.destination.put(path, file, is_temporary).await?;
    }
    Ok(Ok(batch))
}
