//! Finds new record rows in the native change stream, and offers them to `append.rs`.
//!
//! Each slice of a keyspace has one *follower* for all of its streams, or one in each region if the keyspace is regional. Every node
//! watches the slice's lease, and takes it when it has run out. The lease only saves work, so a wrong clock cannot damage a stream.
//!
//! The lease also stores the follower's cursor. If the change history no longer has the entries after that cursor, or has lost some, the
//! follower searches the record rows themselves while it keeps following new writes.

use std::collections::VecDeque;
use std::time::Duration;

use hansa_consistency::request::Reason;
use hansa_consistency::transaction::Observed;
use hansa_node::endpoint::{FailureKind, InternalPage, LocalNode};
use hansa_proto::v1::ChangesRequest;
use hansa_proto::v1::changes_request::From;
use tokio::time::{Instant, sleep, sleep_until};

use super::append::{Remainder, append};
use super::order::Found;
use super::rows::{
    Lease, Progress, RECORD_PREFIX, ROWS_LAST, RecordId, Search, Shard, decode_row, encode, slices,
};
use super::store::{self, NodeStore};
use crate::error::{Error, Result};
use crate::native::Swap;

const RENEW_EVERY: Duration = Duration::from_secs(2);

/// The time without a renewal after which the holder stops, and another node of a voting region takes the lease.
const LEASE_LASTS: Duration = Duration::from_secs(6);

/// How much longer a node waits if its region does not vote, because its appends take two round trips.
const OUTSIDER_DELAY: Duration = Duration::from_secs(3);

/// How often a node looks at a lease.
const WATCH_EVERY: Duration = Duration::from_millis(400);

/// The shortest time between two appends to a shard, in which further records can gather.
const ROUND_MIN: Duration = Duration::from_millis(100);

/// The longest wait for a new record, and the wait while some records must be offered again.
const IDLE_WAIT_MS: u32 = 1000;
const BUSY_WAIT_MS: u32 = 200;

/// The records in memory above which a follower reads no new writes.
const WAITING_MAX: usize = 50_000;

/// A round reads further pages of changes until it has this many records, or has read for this long.
const ROUND_RECORDS: usize = 2000;
const ROUND_READS_FOR: Duration = Duration::from_millis(300);

/// The predecessors of one item that a round reads by name. A search finds a longer series faster, and needs few such reads.
const PREDECESSORS_MAX: usize = 1000;
const PREDECESSORS_IN_SEARCH_MAX: usize = 8;

/// The age above which a stored cursor is read beside the new writes, so that those do not wait for the whole backlog.
const BACKLOG_MS: u64 = 60_000;

/// How long a record that waits for its item's row holds back the stored progress. The row may have been lost with a disk.
const HOLDS_PROGRESS_MS: u64 = 60_000;

/// Takes the lease of a slice whenever its holder has stopped.
pub(crate) async fn watch_lease(node: LocalNode, keyspace: String, shard: Shard) {
    let store = NodeStore { node, keyspace };
    let (began_ms, mut reported) = (store.node.now_ms(), None);
    loop {
        if let Err(error) = take_turn(&store, shard, began_ms).await {
            // These errors follow from an outage or from the topology, which have their own reports.
            let is_expected = error.is_temporary()
                || error.reason == FailureKind::Residency
                || error.has_reason(Reason::UnknownKeyspace);
            if !is_expected && reported.replace(error.reason) != Some(error.reason) {
                tracing::warn!(
                    keyspace = store.keyspace,
                    error = error.message,
                    "cannot append to the streams of DynamoDB tables; retrying"
                );
            }
        }
        sleep(WATCH_EVERY.mul_f64(0.5 + rand::random::<f64>())).await;
    }
}

/// Follows the slice if its lease is free. This node has watched the lease since `began_ms`.
async fn take_turn(store: &NodeStore, shard: Shard, began_ms: u64) -> Result<()> {
    let row = store::read(&store.native(), &store.keyspace, shard.lease(), false).await?;
    let lease: Option<Lease> = decode_row(row.value.as_ref())?;
    let facts = store.node.keyspace(&store.keyspace)?;
    let mut free_ms = lease
        .as_ref()
        .map_or(0, |it| it.renewed_ms + LEASE_LASTS.as_millis() as u64);
    if !facts.voters.contains(&store.node.region()) {
        free_ms = free_ms.max(began_ms) + OUTSIDER_DELAY.as_millis() as u64;
    }
    if store.node.now_ms() < free_ms {
        return Ok(());
    }
    let progress = resumed(lease.map(|it| it.progress), store.node.now_ms());
    let follower = Follower {
        store,
        shard,
        slices: slices(facts.shards),
        lease: row,
        saved: progress.clone(),
        latest: progress,
        reads: VecDeque::new(),
        next_read: 0,
        waiting: Vec::new(),
    };
    follower.run().await
}

/// The point from which a new follower reads.
fn resumed(stored: Option<Progress>, now_ms: u64) -> Progress {
    let mut progress = stored.unwrap_or_default();
    if progress.search.is_none() && progress.newest_ms + BACKLOG_MS < now_ms {
        progress.search = Some(progress.cursor.take().map_or(Search::Start, Search::From));
    }
    progress
}

struct Follower<'a> {
    store: &'a NodeStore,
    shard: Shard,
    slices: u32,
    /// The version of the lease that this follower has taken over or written.
    lease: Observed,
    /// The progress after the last read whose records need no further work, and after the last read of all.
    saved: Progress,
    latest: Progress,
    /// The reads between those two, each with its number.
    reads: VecDeque<(u64, Progress)>,
    next_read: u64,
    waiting: Vec<Found>,
}

impl Follower<'_> {
    /// Runs until the lease is lost.
    async fn run(mut self) -> Result<()> {
        if !self.renew().await? {
            return Ok(());
        }
        let mut renewed = Instant::now();
        loop {
            let began = Instant::now();
            match self.round().await {
                Ok(()) if renewed.elapsed() < RENEW_EVERY => {}
                Ok(()) if self.renew().await? => renewed = Instant::now(),
                Ok(()) => return Ok(()),
                Err(error) if renewed.elapsed() >= LEASE_LASTS => return Err(error),
                Err(_) => {}
            }
            sleep_until(began + ROUND_MIN).await;
        }
    }

    /// Stores the progress. Returns false if another node has taken the lease.
    async fn renew(&mut self) -> Result<bool> {
        let NodeStore { node, keyspace } = self.store;
        let value = encode(&Lease {
            renewed_ms: node.now_ms(),
            progress: self.saved.clone(),
        })?;
        let row = self.shard.lease().in_keyspace(keyspace);
        let native = self.store.native();
        let swap = native.swap(&row, &self.lease, Some(value.clone()), ROWS_LAST);
        let Swap::Done(etag, _) = swap.await? else {
            return Ok(false);
        };
        (self.lease.value, self.lease.etag) = (Some(value), etag);
        Ok(true)
    }

    /// Reads new records, and appends as many as possible.
    async fn round(&mut self) -> Result<()> {
        let read = self.read_for_round().await;
        let offered = std::mem::take(&mut self.waiting);
        let predecessors = match self.latest.search {
            Some(_) => PREDECESSORS_IN_SEARCH_MAX,
            None => PREDECESSORS_MAX,
        };
        let Remainder {
            mut records,
            error,
            has_long_gap,
        } = append(self.store, self.shard, offered, predecessors).await;
        if has_long_gap {
            self.latest.search.get_or_insert(Search::Start);
        }
        let now_ms = self.store.node.now_ms();
        records.retain(|it| !it.id.may_have_expired(now_ms));
        let may_be_stuck = self.shard.region.is_some() && error.is_none() && !has_long_gap;
        let holds = |it: &&Found| !may_be_stuck || now_ms < it.found_ms + HOLDS_PROGRESS_MS;
        let unfinished = records.iter().filter(holds).map(|it| it.read).min();
        while let Some((_, progress)) = self
            .reads
            .pop_front_if(|it| unfinished.is_none_or(|first| it.0 < first))
        {
            self.saved = progress;
        }
        self.waiting = records;
        error.map_or(read, Err)
    }

    async fn read_for_round(&mut self) -> Result<()> {
        let wait_ms = match (&self.latest.search, self.waiting.is_empty()) {
            (Some(_), _) => 0,
            (None, true) if self.latest.cursor.is_some() => IDLE_WAIT_MS,
            (None, _) => BUSY_WAIT_MS,
        };
        let (before, mut has_more) = (self.waiting.len(), self.read(wait_ms).await?);
        let began = Instant::now();
        while has_more
            && self.waiting.len() < before + ROUND_RECORDS
            && began.elapsed() < ROUND_READS_FOR
        {
            has_more = self.read(0).await?;
        }
        Ok(())
    }

    /// Reads a page of new writes, and a page of the search if there is one. Returns whether more pages are available.
    async fn read(&mut self, wait_ms: u32) -> Result<bool> {
        let (mut times, mut has_more) = (None, false);
        if self.waiting.len() < WAITING_MAX || self.latest.cursor.is_none() {
            let from = self.latest.cursor.clone().map(From::Cursor);
            let Some(page) = self.changes(from, wait_ms).await? else {
                (self.latest.cursor, self.latest.search) = (None, Some(Search::Start));
                return Ok(true);
            };
            if page.has_losses {
                self.latest.search = Some(Search::Start);
            }
            self.latest.cursor = Some(page.cursor);
            (times, has_more) = (Some((page.oldest_ms, page.newest_ms)), page.more);
        }
        // The waiting records may need those of the search, so the search has a higher limit.
        if let Some(search) = self
            .latest
            .search
            .clone()
            .filter(|_| self.waiting.len() < 2 * WAITING_MAX)
        {
            let from = match search {
                Search::Start => From::Rows(true),
                Search::From(cursor) => From::Cursor(cursor),
            };
            self.latest.search = match self.changes(Some(from), 0).await? {
                Some(found) if !found.has_losses => {
                    found.more.then_some(Search::From(found.cursor))
                }
                _ => Some(Search::Start),
            };
            has_more |= self.latest.search.is_some();
        }
        if let Some(times) = times.filter(|_| self.latest.search.is_none()) {
            (self.latest.oldest_ms, self.latest.newest_ms) = times;
        }
        self.reads.push_back((self.next_read, self.latest.clone()));
        self.next_read += 1;
        Ok(has_more)
    }

    /// Reads a page, and moves its records to `waiting`. Returns `None` if the cursor cannot be used anymore.
    async fn changes(&mut self, from: Option<From>, wait_ms: u32) -> Result<Option<InternalPage>> {
        let NodeStore { node, keyspace } = self.store;
        let request = ChangesRequest {
            keyspace: keyspace.clone(),
            key_prefix: RECORD_PREFIX.into(),
            from,
            slice: self.shard.slice.into(),
            slices: self.slices,
            wait_ms,
            ..Default::default()
        };
        let mut page = match node.internal_changes(request).await {
            Err(it)
                if matches!(
                    it.kind(),
                    FailureKind::CursorTooOld | FailureKind::CursorInvalid
                ) =>
            {
                return Ok(None);
            }
            page => page?,
        };
        let now_ms = node.now_ms();
        for row in std::mem::take(&mut page.values) {
            let id = RecordId::of_name(&row.name)
                .ok_or_else(|| Error::internal("a stream's record row has an invalid name"))?;
            let is_foreign = self.shard.region.is_some() && !row.is_local;
            self.waiting.push(Found {
                read: self.next_read,
                visible_ms: if is_foreign { now_ms } else { row.logged_ms },
                ..store::found(row.shard, id, &row.value, &row.etag, now_ms)?
            });
        }
        Ok(Some(page))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_follower_searches_beside_new_writes_unless_its_cursor_is_recent() {
        let now_ms = 10 * BACKLOG_MS;
        let at = |newest_ms| Progress {
            cursor: Some("stored".to_owned()),
            newest_ms,
            ..Progress::default()
        };
        assert_eq!(resumed(Some(at(now_ms - 5000)), now_ms), at(now_ms - 5000));
        let old = resumed(Some(at(now_ms - 2 * BACKLOG_MS)), now_ms);
        let search = Some(Search::From("stored".to_owned()));
        assert_eq!((&old.cursor, &old.search), (&None, &search));
        assert_eq!(resumed(Some(old.clone()), now_ms), old);
        assert_eq!(resumed(None, now_ms).search, Some(Search::Start));
    }
}
