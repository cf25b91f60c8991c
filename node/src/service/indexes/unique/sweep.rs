//! Deletes the owner rows of dropped unique indexes. The first replica of each shard finds them in its store.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::index::owner_range;
use hansa_consistency::key::Row;
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::request::{Command, Level, Request};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::limits::SWEEP_BYTES_MAX;
use crate::service::Service;
use crate::store::View;

/// The time between two sweeps. A node that learns late of a drop can write further owner rows until then.
const SWEEP_EVERY: Duration = Duration::from_secs(300);

/// The rows that are read at once.
const BATCH_ROWS: usize = 128;

/// The batches that are deleted concurrently.
const BATCHES_AT_ONCE: usize = 8;

/// The time limit of one batch.
const BATCH_WITHIN: Duration = Duration::from_secs(20);

/// The storage keys that a sweep has yet to examine.
type Ranges = Vec<Range<Bytes>>;

impl Service {
    /// Sweeps after each change of the configuration and periodically, until the future is dropped.
    pub(crate) async fn delete_stale_owner_rows(self: &Arc<Service>) {
        let mut configuration = self.watch_configuration();
        loop {
            if let Err(failure) = self.sweep_owner_rows().await {
                tracing::warn!(
                    reason = failure.reason,
                    why = failure.message,
                    "cannot delete the data of a dropped unique index; retrying later"
                );
            }
            let _ = timeout(SWEEP_EVERY, configuration.changed()).await;
        }
    }

    async fn sweep_owner_rows(self: &Arc<Service>) -> Result<(), Failure> {
        let mut batches = stream::try_unfold(self.stale_owner_ranges(), move |ranges| {
            self.read_owner_rows(ranges)
        })
        .map_ok(move |rows| self.delete_owner_rows(rows))
        .try_buffered(BATCHES_AT_ONCE)
        .boxed();
        while batches.try_next().await?.is_some() {}
        Ok(())
    }

    /// Returns the next batch and the remaining ranges.
    async fn read_owner_rows(
        self: &Arc<Service>,
        mut ranges: Ranges,
    ) -> Result<Option<(Vec<Row>, Ranges)>, Failure> {
        if ranges.is_empty() {
            return Ok(None);
        }
        let view = self.driver.durable_view().await;
        let view = view.map_err(|it| Failure::from_refusal(self.names().cluster(), it))?;
        let read = self.blocking(move |_| (next_batch(&*view, &mut ranges), ranges));
        let (batch, rest) = read.await?;
        Ok(Some((batch?, rest)))
    }

    async fn delete_owner_rows(&self, rows: Vec<Row>) -> Result<(), Failure> {
        let deadline = self.after(BATCH_WITHIN);
        let delete =
            |row| self.execute(Request::new(Command::Delete(row), Level::Strong, deadline));
        try_join_all(rows.into_iter().map(delete)).await?;
        Ok(())
    }

    fn stale_owner_ranges(&self) -> Ranges {
        let (names, mut ranges) = (self.names(), Vec::new());
        for (keyspace, numbers) in self.applied_catalog().catalog.dropped_numbers() {
            for (shard, placement) in names.placements(keyspace) {
                if placement.holders().nodes().next() == Some(self.node) {
                    ranges.push(owner_range(shard, numbers.clone()));
                }
            }
        }
        ranges
    }
}

/// Removes keys from the ranges until it has found a batch of rows that have a value, or has examined [`SWEEP_BYTES_MAX`].
fn next_batch(view: &dyn View, ranges: &mut Ranges) -> Result<Vec<Row>, Failure> {
    let (mut rows, mut examined) = (Vec::new(), 0);
    while rows.len() < BATCH_ROWS
        && examined < SWEEP_BYTES_MAX
        && let Some(range) = ranges.pop()
    {
        let scanned = view.scan(
            Family::Data,
            &range.start,
            Some(&range.end),
            &mut |key, stored| {
                let key = Bytes::copy_from_slice(key);
                if rows.len() == BATCH_ROWS || examined >= SWEEP_BYTES_MAX {
                    ranges.push(key..range.end.clone());
                    return ControlFlow::Break(());
                }
                examined += key.len() + stored.len();
                if Record::from_record(&stored).is_ok_and(|it| it.state.is_found(Hlc::ZERO)) {
                    rows.extend(Row::from_bytes(key));
                }
                ControlFlow::Continue(())
            },
        );
        scanned.map_err(|it| Failure::internal(it.to_string()))?;
    }
    Ok(rows)
}
