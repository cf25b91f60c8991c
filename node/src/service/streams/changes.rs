//! `Kv.Changes`: returns the changes after a cursor, and waits if there are none yet.
//!
//! The request carries the reader's whole position, so a node keeps no state per reader and any node can serve the next
//! request. The core reads changes from the replication logs ([`hansa_consistency::changes`]). A call reads only up to
//! a *tip*, a position up to which the logs are complete and durable (`driver/tips.rs`), so it never returns a change
//! that a crash could undo. Calls for the same keyspace share a *feed*, which reads each log entry once and caches the latest pages
//! (`feed.rs`).
//!
//! The *stable time* is the time up to which every region has all writes. A stream at level `stable` returns only the changes up to that
//! time.
//!
//! # Reading order
//!
//! 1. `changes/wire.rs`: parsing the request and building the reply.
//! 2. This file: reading and waiting on the local node. `changes/disk.rs` ends the wait if the disk cannot store new changes.
//! 3. `changes/gather.rs`: fetching from other nodes the shards that this node cannot serve. `changes/cut_off.rs` uses it if the
//!    stable time has stopped at this node.
//! 4. `changes/stalled.rs`: detecting readers that do not advance.
//! 5. `changes/log.rs`: `Admin.ReadLog`, which reads the same stream for continuous backups.
//! 6. `changes/anywhere.rs`: reading from other regions, for the DynamoDB API.
//! 7. `changes/endpoint.rs`: streams that the node reads for an endpoint, such as those of its internal rows.

mod anywhere;
mod cut_off;
mod disk;
mod endpoint;
mod gather;
mod log;
mod stalled;
mod wire;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::changes::{ChangesError, Cursor, Filter, Kind, Page, RowChange, meet};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, Row, ShardId};
use hansa_consistency::replica::Resolved;
use hansa_consistency::request::{Command, Found, Level, Reason, Refusal};
use hansa_consistency::session::Context;
use hansa_proto::v1;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::disk::DISK_CHECKED_EVERY;
use self::wire::ReplyOptions;
pub(in crate::service) use self::wire::allow_for_waiting;
use crate::driver::{ChangeSource, Tip, plain};
use crate::failure::Failure;
use crate::feed::{Feed, FeedKind, Feeds};
use crate::limits::{
    CHANGES_CALLS_MAX, CHANGES_COVERED_WITHIN, CHANGES_READS_MAX, CHANGES_REPLY_MARGIN,
    GATHERED_CALLS_MAX,
};
use crate::service::Service;
use crate::service::kv::TransportTimeout;
use crate::wire::ServedPage;

/// The state that all change stream calls on one node share.
pub(crate) struct ChangeStreams {
    feeds: Feeds,
    calls: Semaphore,
    /// Limits the calls that gather changes from other nodes concurrently.
    gatherings: Semaphore,
    /// Limits the calls that read from the store concurrently.
    reads: Arc<Semaphore>,
    /// Notified when the node stops accepting clients.
    pub(crate) closing: Notify,
}

impl Default for ChangeStreams {
    fn default() -> ChangeStreams {
        ChangeStreams {
            feeds: Feeds::default(),
            calls: Semaphore::new(CHANGES_CALLS_MAX),
            gatherings: Semaphore::new(GATHERED_CALLS_MAX),
            reads: Arc::new(Semaphore::new(CHANGES_READS_MAX)),
            closing: Notify::new(),
        }
    }
}

/// The position at which a call starts to read.
#[derive(Clone)]
enum Start {
    Now,
    Rows,
    Time(Hlc),
    Cursor(Cursor),
}

/// A validated request for changes.
#[derive(Clone)]
struct ChangesQuery {
    start: Start,
    filter: Filter,
    current_only: bool,
    /// Whether to return the changes in the form in which they were logged, as `Admin.ReadLog` does for continuous backups.
    is_log: bool,
    /// The timestamps of the cursor in the request.
    passed: Context,
    arrived: Instant,
    /// Whether the call has waited for the stable time, here or at other nodes.
    has_waited: bool,
    /// The deadlines: for a change to arrive, for this node to catch up with the cursor, for the stable time, and for the whole call.
    waits_until: Instant,
    covered_by: Instant,
    stable_by: Instant,
    deadline: Instant,
}

/// The result of one read of the feed.
enum FeedRead {
    Page(Page, Arc<Tip>),
    /// This node has not caught up with the cursor yet.
    Behind(Cursor, Arc<Tip>),
    /// The feed is starting or restarting.
    NoTip,
    /// The stable time is unknown, because the node is waiting for these nodes.
    NoStableTime(Vec<NodeId>),
    /// The feed is scanning for the expirations after the cursor.
    AwaitsEnds,
}

/// The outcome of reading the store.
enum StoreRead {
    Page(Box<Page>),
    /// No index of expiry times covers the cursor. The caller must call [`Feed::find_ends_after`], and read again later.
    OutsideWindow,
}

impl Service {
    pub(crate) async fn changes(
        &self,
        request: v1::ChangesRequest,
        within: TransportTimeout,
    ) -> Result<v1::ChangesReply, Failure> {
        let (reply_options, mut served) = self.changed_rows(&request, within).await?;
        served.staleness =
            self.with_download_lag(reply_options.source.0, &request, served.staleness);
        self.changes_reply(&reply_options, served)
    }

    /// Like `changes`, but returns the core's page and the text of its cursor. If the page has moved the request's cursor back, the third
    /// value is the cursor from which the page was read. Otherwise it is empty.
    pub(in crate::service) async fn page_of_changes(
        &self,
        request: &v1::ChangesRequest,
    ) -> Result<(ServedPage, String, String), Failure> {
        let (reply_options, served) = self.changed_rows(request, None).await?;
        let (end, mut rewound) = (&served.page.cursor, String::new());
        if served.page.again
            && let Start::Cursor(start) = self.parse_changes_request(request, None)?.1.start
        {
            let times = meet(&[&end.times, &start.times], |_| true);
            rewound = self.cursor_text(&reply_options, &Cursor { times, ..start });
        }
        let cursor = self.cursor_text(&reply_options, end);
        Ok((served, cursor, rewound))
    }

    /// The timestamps of the cursor from which a request starts. Empty if it has no cursor.
    pub(in crate::service) fn cursor_times(
        &self,
        request: &v1::ChangesRequest,
    ) -> Result<Context, Failure> {
        Ok(self.parse_changes_request(request, None)?.1.passed)
    }

    async fn changed_rows(
        &self,
        request: &v1::ChangesRequest,
        within: TransportTimeout,
    ) -> Result<(ReplyOptions, ServedPage), Failure> {
        let (reply_options, wanted) = self.parse_changes_request(request, within)?;
        if wanted.start.reads_rows() {
            self.check_can_list_rows(reply_options.source.0)?;
        }
        // Box the large futures of `gather`, so that they do not enlarge the future of every waiting call.
        let served = match reply_options.source.1.is_stable() {
            true => Box::pin(self.read_stable(request, &reply_options, &wanted)).await,
            false => self.read_here(&reply_options, wanted.clone()).await,
        };
        let served = match served {
            Err(failure) if is_specific_to_node(&failure) => {
                Box::pin(self.gather(request, &reply_options, &wanted, failure)).await
            }
            served => served,
        };
        self.count_if_stalled(&reply_options, &wanted.start, &served);
        let served = served?;
        let told = served.page.changes.len();
        self.metrics.streams.changes_sent.inc_by(told as u64);
        Ok((reply_options, served))
    }

    async fn read_here(
        &self,
        reply_options: &ReplyOptions,
        mut wanted: ChangesQuery,
    ) -> Result<ServedPage, Failure> {
        let _call = self.streams.changes.calls.try_acquire().map_err(|_| {
            let why = format!(
                "this node is already serving the maximum of {CHANGES_CALLS_MAX} change stream \
                 calls; retry later or send the request to another node"
            );
            Failure::rejected(Reason::Overloaded, why)
        })?;
        // Without a reachable peer there are no heartbeats, so an idle replica does not read its clock. Make it read the clock, because
        // otherwise the stable time would not advance. An endpoint also needs a cursor that advances.
        let is_of_endpoint = reply_options.feed == FeedKind::EndpointRows;
        if (reply_options.source.1.is_stable() || is_of_endpoint) && !self.has_reachable_peer() {
            self.driver.resolve_now();
        }
        let feed = self.feed(reply_options);
        let _waiting = (!is_of_endpoint).then(|| self.metrics.streams.follower());
        // A strong read waits for a timestamp, which a write to any row can advance.
        let interest = feed.demand.follow(match reply_options.strong_read {
            Some(_) => Bytes::new(),
            None => wanted.filter.prefix.clone(),
        });
        // A call that only renews its wait does not need the present position.
        let is_renewal = wanted.start.cursor().is_some_and(|it| it.place.is_none())
            && wanted.waits_until > Instant::now();
        if interest.has_changes || !is_renewal {
            self.await_deferred_writes(&feed, reply_options.source, wanted.covered_by)
                .await;
        }
        if matches!(wanted.start, Start::Rows) && reply_options.source.1.is_eventual() {
            self.await_recent_writes(&feed, reply_options.source, wanted.covered_by)
                .await;
        }
        let (page, tip) = match &reply_options.strong_read {
            Some(row) => Box::pin(self.strong_row(&feed, &mut wanted, row)).await?,
            None => self.next_page(&feed, &mut wanted).await?,
        };
        Ok(self.served(reply_options, page, &tip))
    }

    /// Waits until the feed has the writes that this region has acknowledged so far, or until `until`. Otherwise a listing of the existing
    /// rows could end without a row that its reader has just written, and the row would follow as a change.
    async fn await_recent_writes(&self, feed: &Feed, source: ChangeSource, until: Instant) {
        let arrived = self.driver.now();
        let time = Hlc::from_ms(arrived.wall_ms);
        let is_recent = |tip: &Tip| {
            tip.is_after(arrived.monotonic) && tip.resolved.has_local_writes_until(time)
        };
        self.driver.resolve_now();
        self.driver.request_tip(source, time);
        feed.await_tip(is_recent, until).await;
    }

    /// Waits until the feed has the writes whose tips the driver has deferred so far, or until `until`. A new call may follow those rows.
    async fn await_deferred_writes(&self, feed: &Feed, source: ChangeSource, until: Instant) {
        let deferred_at = feed.demand.deferred_at();
        let is_recent = |tip: &Tip| tip.is_after(deferred_at);
        if !deferred_at.is_zero() && !feed.has_tip(is_recent) {
            self.driver.request_tip(source, Hlc::ZERO);
            feed.await_tip(is_recent, until).await;
        }
    }

    fn has_reachable_peer(&self) -> bool {
        self.driver.status().peers.iter().any(|it| it.reachable)
    }

    fn feed(&self, reply_options: &ReplyOptions) -> Arc<Feed> {
        let feeds = &self.streams.changes.feeds;
        feeds.of((reply_options.source, reply_options.feed), &self.driver)
    }

    fn served(&self, reply_options: &ReplyOptions, mut page: Page, tip: &Tip) -> ServedPage {
        page.expire(crate::service::now(&self.driver));
        for change in page.changes.iter_mut().filter(|_| reply_options.keys_only) {
            change.found = Found::Nothing;
        }
        ServedPage {
            page,
            staleness: tip.staleness(self.driver.now()),
            waits_for: tip.resolved.waits_for.clone(),
        }
    }

    /// Returns the first page that has something to report, or an empty page when the wait is over.
    async fn next_page(
        &self,
        feed: &Arc<Feed>,
        wanted: &mut ChangesQuery,
    ) -> Result<(Page, Arc<Tip>), Failure> {
        loop {
            // Subscribe before reading, so that no notification is missed.
            let (moved, waiter) = (feed.moved.notified(), feed.wait_for(&wanted.filter.prefix));
            let closing = self.streams.changes.closing.notified();
            self.check_accepts_clients()?;
            let (now, look) = (Instant::now(), self.look(feed, wanted).await?);
            wanted.has_waited |= matches!(look, FeedRead::NoStableTime(_));
            let advances = match &look {
                FeedRead::Page(page, _) => {
                    page.has_news() || page.more || wanted.start.reads_rows()
                }
                FeedRead::Behind(..)
                | FeedRead::NoTip
                | FeedRead::NoStableTime(_)
                | FeedRead::AwaitsEnds => false,
            };
            if !advances {
                self.check_stores_changes(&wanted.filter)?;
            }
            // A write to any row can bring this node up to the cursor.
            let _interest =
                matches!(look, FeedRead::Behind(..)).then(|| feed.demand.follow(Bytes::new()));
            let (bell, until) = match look {
                FeedRead::NoStableTime(nodes) if now >= wanted.stable_by => {
                    return Err(self.no_stable_time(&nodes));
                }
                FeedRead::NoStableTime(_) => (moved, wanted.stable_by),
                FeedRead::NoTip | FeedRead::AwaitsEnds if now >= wanted.deadline => {
                    return Err(late());
                }
                FeedRead::NoTip | FeedRead::AwaitsEnds => (moved, wanted.deadline),
                FeedRead::Behind(cursor, tip) if !tip.resolved.is_stable => {
                    wanted.start = Start::Cursor(cursor);
                    (moved, wanted.covered_by)
                }
                FeedRead::Behind(cursor, tip) if now >= wanted.waits_until => {
                    return Ok((Page::empty(cursor), tip));
                }
                FeedRead::Behind(..) => (moved, wanted.waits_until),
                FeedRead::Page(_, tip)
                    if wanted.has_waited && matches!(wanted.start, Start::Now) =>
                {
                    // Return the cursor before reading. After a failed read, another node would start at its own current time.
                    let waited = wanted.arrived.elapsed();
                    let cursor = Cursor::before_wait(&tip.resolved, self.driver.now(), waited);
                    let page = Page {
                        more: true,
                        ..Page::empty(cursor)
                    };
                    return Ok((page, tip));
                }
                FeedRead::Page(mut page, tip) => {
                    page.changes.retain(|it| it.current || !wanted.current_only);
                    let has_read_rows = wanted.start.reads_rows();
                    if page.has_news() || has_read_rows || now >= wanted.waits_until {
                        return Ok((page, tip));
                    }
                    wanted.start = Start::Cursor(page.cursor);
                    (
                        waiter.changed(),
                        if page.more { now } else { wanted.waits_until },
                    )
                }
            };
            let (mut bell, mut closing) = (pin!(bell), pin!(closing));
            loop {
                let check_at = until.min(Instant::now() + DISK_CHECKED_EVERY);
                tokio::select! {
                    () = &mut bell => break,
                    () = &mut closing => break,
                    () = sleep_until(check_at) => {}
                }
                if check_at == until || self.check_stores_changes(&wanted.filter).is_err() {
                    break;
                }
            }
            // Skip the changes to other rows without reading them, or every waiting call would cost time for every write.
            if let Start::Cursor(cursor) = &mut wanted.start
                && cursor.place.is_none()
                && !wanted.is_log
                && let Some(times) = waiter.quiet_until(&cursor.times)
            {
                cursor.times = times;
            }
        }
    }

    /// Reads a row at level strong. The returned cursor is after the log entry of that version, so the stream never continues with
    /// an older version.
    async fn strong_row(
        &self,
        feed: &Arc<Feed>,
        wanted: &mut ChangesQuery,
        row: &Row,
    ) -> Result<(Page, Arc<Tip>), Failure> {
        (wanted.start, wanted.waits_until) = (Start::Now, Instant::now());
        let (mut page, tip) = self.next_page(feed, wanted).await?;
        // The strong read can wait for other regions, so it must not keep the tip's snapshot.
        let resolved = tip.resolved.clone();
        drop(tip);
        let deadline = self.after(wanted.deadline.saturating_duration_since(Instant::now()));
        let read = self.execute(plain(Command::Get(row.clone()), Level::Strong, 0, deadline));
        let read = read.await?;
        let mut shown = RowChange::from_read(row, read.answer, &resolved);
        let tip = loop {
            let moved = feed.moved.notified();
            wanted.start = Start::Cursor(page.cursor);
            let (next, tip) = self.next_page(feed, wanted).await?;
            page = next;
            // Etags sort in the order of their versions, and a touch changes only the expiry.
            let newer = page.changes.drain(..).filter(|it| it.row == *row);
            shown = newer
                .chain(shown)
                .max_by(|a, b| (&a.etag, a.expires_at).cmp(&(&b.etag, b.expires_at)));
            if page.cursor.has_told(&read.context) {
                break tip;
            }
            if !page.more {
                timeout_at(wanted.deadline, moved)
                    .await
                    .map_err(|_| late())?;
            }
        };
        let shown = shown.filter(|it| it.kind == Kind::Put);
        page.changes.extend(shown.map(|it| RowChange {
            kind: Kind::Row,
            ..it
        }));
        page.seen.join(&read.context);
        Ok((page, tip))
    }

    async fn look(&self, feed: &Arc<Feed>, wanted: &ChangesQuery) -> Result<FeedRead, Failure> {
        let (newest, cached) = feed.look(wanted.start.cursor().filter(|_| !wanted.is_log));
        let Some(tip) = newest else {
            return Ok(FeedRead::NoTip);
        };
        let mut tip = tip.map_err(|it| self.stream_failure(&wanted.filter, it))?;
        if wanted.is_log {
            tip = tip.for_backup(&wanted.passed);
        }
        let (resolved, filter) = (&tip.resolved, &wanted.filter);
        if filter
            .shards
            .iter()
            .any(|it| resolved.shards.binary_search(it).is_err())
        {
            let why = "this node does not have all of the requested shards; send the request to \
                       another node";
            return Err(Failure::rejected(Reason::NotHere, why));
        }
        if resolved.is_strong {
            self.check_strong_stream(resolved, filter)?;
        }
        let cursor = match &wanted.start {
            // Wait until the stable time is known. A stream that started earlier would deliver the whole history.
            Start::Now | Start::Rows | Start::Time(_)
                if resolved.is_stable && resolved.times.is_empty() =>
            {
                return Ok(FeedRead::NoStableTime(resolved.waits_for.clone()));
            }
            Start::Now => return Ok(FeedRead::Page(Page::empty(Cursor::now(resolved)), tip)),
            Start::Rows => Cursor::rows(resolved),
            Start::Time(moment) => Cursor::at(resolved, *moment),
            Start::Cursor(cursor) => match cursor.predates_store(resolved) {
                Some(oldest) => return Err(self.too_old(oldest, resolved.awaits_history())),
                None => cursor.clone(),
            },
        };
        if let Some(cached) = cached {
            return Ok(FeedRead::Page(cached.page(filter), tip));
        }
        if !cursor.is_covered(resolved)
            && (resolved.is_stable || Instant::now() < wanted.covered_by)
        {
            return Ok(FeedRead::Behind(cursor, tip));
        }
        let page = self.read_store(Arc::clone(feed), Arc::clone(&tip), cursor.clone(), wanted);
        let page = timeout_at(wanted.deadline, page)
            .await
            .map_err(|_| late())??;
        let StoreRead::Page(page) = page else {
            feed.find_ends_after(&tip, &cursor, &self.driver)
                .map_err(|it| self.stream_failure(filter, it))?;
            return Ok(FeedRead::AwaitsEnds);
        };
        Ok(FeedRead::Page(*page, tip))
    }

    /// Converts an error that the feed reports instead of a tip. If the error says that the keyspace has lost its only voting replica,
    /// adds the keyspace's name and the recovery advice.
    fn stream_failure(&self, filter: &Filter, refusal: Refusal) -> Failure {
        let refusal = match filter.shards.first() {
            Some(shard) => self.name_lost_keyspace(shard.keyspace, refusal),
            None => refusal,
        };
        Failure::from_refusal(self.names().cluster(), refusal)
    }

    /// Rejects a request at level strong if this node could miss new strong writes. An empty page would wrongly tell the reader that
    /// nothing has changed.
    fn check_strong_stream(&self, resolved: &Resolved, filter: &Filter) -> Result<(), Failure> {
        let is_requested = |it: &ShardId| filter.shards.binary_search(it).is_ok();
        if resolved.without_quorum().iter().any(is_requested) {
            let why = "this node cannot reach a quorum, so it may be missing strong writes and \
                       the last delivered version may be out of date; resume from the same \
                       cursor in another region";
            return Err(Failure::rejected(Reason::QuorumUnreachable, why));
        }
        if !self.disk_answers() {
            let why = "this node's disk is not responding, so it may be missing strong writes; \
                       resume from the same cursor at another node";
            return Err(Failure::rejected(Reason::StoreFailed, why));
        }
        Ok(())
    }

    fn no_stable_time(&self, waits_for: &[NodeId]) -> Failure {
        let names = self.names();
        let nodes: Vec<&str> = waits_for.iter().map(|it| names.node_name(*it)).collect();
        if nodes.is_empty() {
            return late();
        }
        let why = format!(
            "this node cannot determine the stable time until it hears from {}; retry later or \
             read at level eventual",
            nodes.join(", ")
        );
        Failure::rejected(Reason::TooStale, why)
    }

    /// The error for a cursor from before the time `oldest`. It is temporary if the node `awaits_history` from another replica.
    fn too_old(&self, oldest: Hlc, awaits_history: bool) -> Failure {
        if awaits_history {
            return Failure::history_arriving();
        }
        let ago = Duration::from_millis(self.driver.now().wall_ms.saturating_sub(oldest.ms()));
        Failure::cursor_too_old(oldest.ms() + 1, ago)
    }

    /// Reads one page on a separate thread.
    async fn read_store(
        &self,
        feed: Arc<Feed>,
        tip: Arc<Tip>,
        cursor: Cursor,
        wanted: &ChangesQuery,
    ) -> Result<StoreRead, Failure> {
        let (filter, is_log) = (wanted.filter.clone(), wanted.is_log);
        let awaits_history = tip.resolved.awaits_history();
        let turn = Arc::clone(&self.streams.changes.reads)
            .acquire_owned()
            .await;
        let read = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            match is_log {
                true => tip.read_log((&cursor, &filter)),
                false => feed.read(&tip, (&cursor, &filter)),
            }
        });
        match read.await.map_err(|it| Failure::internal(it.to_string()))? {
            Ok(page) => Ok(StoreRead::Page(Box::new(page))),
            Err(ChangesError::TooManyEnds) => Ok(StoreRead::OutsideWindow),
            Err(ChangesError::TooOld { oldest }) => Err(self.too_old(oldest, awaits_history)),
            Err(damage) => Err(Failure::rejected(
                Reason::Damaged,
                format!("{damage}; send the request to another node"),
            )),
        }
    }
}

impl Start {
    fn cursor(&self) -> Option<&Cursor> {
        match self {
            Start::Cursor(cursor) => Some(cursor),
            Start::Now | Start::Rows | Start::Time(_) => None,
        }
    }

    /// Whether the page lists existing rows. Such a page is returned at once even if it is empty, so that the reader learns that
    /// the listing has ended.
    fn reads_rows(&self) -> bool {
        matches!(self, Start::Rows) || self.cursor().is_some_and(|it| it.place.is_some())
    }
}

impl ChangesQuery {
    fn new(start: Start, filter: Filter, wait: Duration, budget: Duration) -> ChangesQuery {
        let now = Instant::now();
        // Reserve time to read and decrypt the changes that arrive at the end of the wait.
        let most = budget - budget / 8;
        ChangesQuery {
            passed: start
                .cursor()
                .map(|it| it.times.clone())
                .unwrap_or_default(),
            arrived: now,
            has_waited: false,
            start,
            filter,
            current_only: false,
            is_log: false,
            waits_until: now + wait.min(most),
            covered_by: now + CHANGES_COVERED_WITHIN.min(most),
            stable_by: now + most.max(budget.saturating_sub(CHANGES_REPLY_MARGIN)),
            deadline: now + budget,
        }
    }
}

/// Whether another replica may be able to serve a request that failed at this node.
fn is_specific_to_node(failure: &Failure) -> bool {
    let reasons = [
        Reason::NotHere,
        Reason::AwaitingReadmission,
        Reason::Damaged,
        Reason::StoreFailed,
    ];
    failure.is_cursor_too_old()
        || failure.is_history_arriving()
        || reasons.into_iter().any(|it| failure.has_reason(it))
}

pub(crate) fn late() -> Failure {
    Failure::late(hansa_consistency::request::Applied::No)
}
