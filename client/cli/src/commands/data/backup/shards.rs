//! Processes several shards concurrently and reports the progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hansa_client::Applied;
use hansa_client::admin::{MergePageRequest, RestoreCounts};
use tokio::task::JoinSet;
use tokio::time::interval;

use super::files::StoredPage;
use super::size;
use crate::connect::nodes::FailoverRequest;
use crate::terminal::exit::{Failure, RESTORE};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::progress::{PERIOD, ProgressBar};

/// How many shards are processed concurrently. It matches the number of backup and restore calls that a node serves at once. The
/// command keeps one or two *pages* (batches of rows) in memory for each of these shards.
const AT_ONCE: usize = 4;

/// The progress of a backup or a restore.
#[derive(Debug)]
pub(super) struct Progress {
    doing: &'static str,
    /// The name of the operation, which selects the advice to print if it ends early.
    what: &'static str,
    all: usize,
    pub(super) shards: AtomicU64,
    pub(super) rows: AtomicU64,
    pub(super) bytes: AtomicU64,
}

impl Progress {
    /// `what` is one of [`BACKUP`](crate::terminal::exit::BACKUP) and [`RESTORE`].
    pub(super) fn new(doing: &'static str, what: &'static str, all: usize) -> Arc<Progress> {
        Arc::new(Progress {
            doing,
            what,
            all,
            shards: AtomicU64::new(0),
            rows: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        })
    }

    pub(super) fn add(&self, rows: u64, bytes: u64) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn show(&self, bar: &ProgressBar) {
        let count = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let (shards, rows) = (count(&self.shards), count(&self.rows));
        let (doing, all, bytes) = (self.doing, self.all, size(count(&self.bytes)));
        bar.show(shards, all as u64, || {
            format!("{doing} {shards} of {all} shards, {rows} rows, {bytes}")
        });
    }
}

/// Runs `work` for every shard, a few at a time. The first failure or signal cancels the work in progress.
pub(super) async fn each<W>(progress: &Progress, work: impl Fn(usize) -> W) -> Result<(), Failure>
where
    W: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let bar = ProgressBar::new();
    let mut shards = 0..progress.all;
    let mut running = JoinSet::new();
    let mut ticks = interval(PERIOD);
    let mut interrupt = Interrupt::new()?;
    loop {
        while running.len() < AT_ONCE
            && let Some(shard) = shards.next()
        {
            running.spawn(work(shard));
        }
        tokio::select! {
            done = running.join_next() => match done {
                None => return Ok(()),
                Some(Ok(Ok(()))) => {
                    progress.shards.fetch_add(1, Ordering::Relaxed);
                }
                Some(Ok(Err(failure))) => return Err(failure),
                Some(Err(error)) => return Err(Failure::local(format!("an internal task failed while processing a shard: {error}"))),
            },
            _ = ticks.tick() => progress.show(&bar),
            () = interrupt.received() => return Err(Failure::Interrupted(Applied::No, progress.what)),
        }
    }
}

/// Restores one page (a batch of rows), by sending it to the first node that accepts it. The node need not hold the page's rows,
/// because it forwards them to their replicas.
pub(super) async fn merge(
    failover: &mut FailoverRequest<'_>,
    keyspace: &str,
    page: StoredPage,
) -> Result<RestoreCounts, Failure> {
    if page.rows == 0 {
        return Ok(RestoreCounts::default());
    }
    let request = MergePageRequest {
        keyspace: keyspace.to_owned(),
        page: page.page.into(),
        check: page.check,
        check_only: false,
    };
    let merged = failover
        .run(|node| node.restore_page(request.clone()))
        .await;
    merged
        .map(|it| it.counts.unwrap_or_default())
        .map_err(|error| Failure::Call(error, RESTORE.to_owned()))
}
