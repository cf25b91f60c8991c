//! Feeds: shared readers for change streams, so that each log entry is read and decoded once for all waiting calls.
//!
//! A keyspace has a feed while calls wait for its changes. The feed receives [tips](crate::driver::Tip) from the driver, which are the
//! positions up to which changes may be read. It reads from one tip to the next and caches the latest pages. The logic that decides what to
//! read, and what a call can take from the cache, is in the `hansa-consistency` crate ([`Tail`]), so that the simulator tests it. This file
//! adds the tasks, locks and wakeups. A call that cannot use the cache reads the store itself, so a slow reader does not delay other
//! readers.
//!
//! Calls that request expiry events (*ends*) use a separate feed, which tracks the rows that have a time to live. The internal
//! rows of endpoints also have a feed of their own, so a client's call never gets a page that contains them.

mod ends;
mod waiters;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLockReadGuard};
use std::time::Instant;

use bytes::Bytes;
use hansa_consistency::changes::{CachedPages, ChangesError, Cursor, Ends, Filter, Page, Tail};
use hansa_consistency::replica::Resolved;
use hansa_consistency::request::{Reason, Refusal};
use hansa_consistency::session::Context;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};
use tokio::task::JoinError;

use self::ends::FeedEnds;
use self::waiters::{Waiter, Waiters};
use crate::driver::{ChangeSource, Demand, DriverHandle, NewestTip, Tip};
use crate::limits::{
    FEED_LINGER, FEED_PAGES_MAX, FEED_SNAPSHOT_PAGES_MAX, FEED_TAIL_BYTES, PAGE_BYTES_MAX,
};
use crate::lock::lock;

/// The events that a feed reports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FeedKind {
    /// The changes to the rows of clients.
    Changes,
    /// The changes and expirations of those rows.
    WithEnds,
    /// The changes to the internal rows of endpoints.
    EndpointRows,
}

/// Identifies a feed: its keyspace and level, and its kind.
type FeedKey = (ChangeSource, FeedKind);

/// The feeds of a node.
#[derive(Default)]
pub(crate) struct Feeds(Arc<Mutex<BTreeMap<FeedKey, Arc<Feed>>>>);

/// The changes of one keyspace at one level.
pub(crate) struct Feed {
    kind: FeedKind,
    state: Mutex<FeedState>,
    /// The pending expirations, if this feed reports them.
    ends: Option<FeedEnds>,
    /// Whether a call has used the feed since the last tip.
    was_used: AtomicBool,
    /// Notified at every tip.
    pub(crate) moved: Notify,
    /// The prefixes of the open calls. The driver defers the tips of other writes.
    pub(crate) demand: Arc<Demand>,
}

struct FeedState {
    tail: Tail<Tip>,
    /// The error that the driver or the feed reported instead of a tip, if any.
    refusal: Option<Refusal>,
    waiters: Waiters,
}

/// The result of reading toward a tip.
enum Progress {
    Reached,
    /// More pages remain.
    Behind,
    /// The cached pages cannot be continued.
    Interrupted,
}

impl AsRef<Resolved> for Tip {
    fn as_ref(&self) -> &Resolved {
        &self.resolved
    }
}

impl Feeds {
    /// Returns a keyspace's feed of one kind. The feed is started if necessary, and stops some time after its
    /// last user has dropped it.
    pub(crate) fn of(&self, (source, kind): FeedKey, driver: &DriverHandle) -> Arc<Feed> {
        let start = || {
            let feed = Arc::new(Feed {
                kind,
                state: Mutex::new(FeedState {
                    tail: Tail::new(FEED_PAGES_MAX, FEED_TAIL_BYTES),
                    refusal: None,
                    waiters: Waiters::default(),
                }),
                ends: (kind == FeedKind::WithEnds).then(FeedEnds::default),
                was_used: AtomicBool::new(false),
                moved: Notify::new(),
                demand: match kind {
                    FeedKind::EndpointRows => Arc::new(Demand::permanent()),
                    FeedKind::Changes | FeedKind::WithEnds => Arc::default(),
                },
            });
            let all = Feeds(Arc::clone(&self.0));
            tokio::spawn(all.keep((source, kind), Arc::clone(&feed), driver.clone()));
            feed
        };
        let feed = Arc::clone(lock(&self.0).entry((source, kind)).or_insert_with(start));
        feed.was_used.store(true, Ordering::Relaxed);
        feed
    }

    async fn keep(self, name: FeedKey, feed: Arc<Feed>, driver: DriverHandle) {
        let mut tips = driver.listen(name.0, Arc::clone(&feed.demand));
        let mut used_at = Instant::now();
        while tips.changed().await.is_ok() {
            let newest = tips.borrow_and_update().clone();
            let stops = match newest {
                Some(Ok(tip)) => feed.advance(tip, &tips, &driver).await.err(),
                other => {
                    feed.restart(other);
                    None
                }
            };
            if let Some(why) = stops {
                // A scan for expirations failed, and each further attempt would read all rows again. Reject calls for a while, and then
                // let a later call start a new feed.
                feed.restart(Some(Err(why)));
                drop(tips);
                tokio::time::sleep(FEED_LINGER).await;
                lock(&self.0).remove(&name);
                return;
            }
            if let Some(ends) = &feed.ends {
                ends.free_unused();
            }
            let mut all = lock(&self.0);
            // The map and this task each hold one reference, so a count above 2 means that a call is still using the feed.
            if feed.was_used.swap(false, Ordering::Relaxed) || Arc::strong_count(&feed) > 2 {
                used_at = Instant::now();
            } else if used_at.elapsed() > FEED_LINGER {
                all.remove(&name);
                return;
            }
        }
        let why = "this node is shutting down; send the request to another node";
        feed.restart(Some(Err(Refusal::not_applied(Reason::ShuttingDown, why))));
    }
}

/// Runs a read of the store on a separate thread.
async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Refusal> {
    tokio::task::spawn_blocking(read).await.map_err(task_failed)
}

/// The error for a task that has panicked or was cancelled while it read the store.
fn task_failed(error: JoinError) -> Refusal {
    Refusal::not_applied(Reason::StoreFailed, error.to_string())
}

impl Feed {
    /// Returns the newest tip, and the cached pages after a cursor if the cursor can use the cache.
    pub(crate) fn look(&self, cursor: Option<&Cursor>) -> (NewestTip, Option<CachedPages>) {
        let state = lock(&self.state);
        let tip = state.tail.tip().filter(|it| it.has_logs).cloned().map(Ok);
        let cached = cursor.and_then(|it| state.tail.cached(it, PAGE_BYTES_MAX / 2));
        (tip.or_else(|| state.refusal.clone().map(Err)), cached)
    }

    /// Whether the feed has a tip that meets a condition, or an error instead of a tip.
    pub(crate) fn has_tip(&self, condition: impl Fn(&Tip) -> bool) -> bool {
        let newest = self.look(None).0;
        newest.is_some_and(|tip| tip.map_or(true, |it| condition(&it)))
    }

    /// Waits until [`Feed::has_tip`] holds, or until `until`.
    pub(crate) async fn await_tip(
        &self,
        condition: impl Fn(&Tip) -> bool,
        until: tokio::time::Instant,
    ) {
        loop {
            let moved = self.moved.notified();
            if self.has_tip(&condition) || tokio::time::timeout_at(until, moved).await.is_err() {
                return;
            }
        }
    }

    /// Subscribes to the changes of the rows whose storage key has this prefix after the bytes of the shard.
    pub(crate) fn wait_for(&self, prefix: &Bytes) -> Subscription<'_> {
        let waiter = lock(&self.state).waiters.add(prefix);
        Subscription { feed: self, waiter }
    }

    /// Reads one page from the store. May block on the disk.
    pub(crate) fn read(&self, tip: &Tip, from: (&Cursor, &Filter)) -> Result<Page, ChangesError> {
        match &self.ends {
            Some(ends) => ends.read(tip, from),
            None => tip.read(from, None),
        }
    }

    /// Searches in the background for the expirations after a cursor, because [`Feed::read`] has failed with
    /// [`ChangesError::TooManyEnds`]. The caller must read again when [`Feed::moved`] is notified.
    pub(crate) fn find_ends_after(
        &self,
        tip: &Arc<Tip>,
        cursor: &Cursor,
        driver: &DriverHandle,
    ) -> Result<(), Refusal> {
        if let Some(ends) = &self.ends
            && ends.find_after(tip, cursor, driver)?
        {
            self.moved.notify_waiters();
        }
        Ok(())
    }

    fn ends(&self) -> Option<RwLockReadGuard<'_, Ends>> {
        self.ends.as_ref().map(FeedEnds::current)
    }

    fn position(&self, tip: &Tip) -> Option<Cursor> {
        lock(&self.state).tail.position(&tip.resolved)
    }

    /// Whether some value's expiry time has passed on the wall clock, but is still later than the timestamps up to which `tip` allows
    /// reading.
    fn awaits_expiry(&self, tip: &Tip, wall_ms: u64) -> bool {
        let ends = self.ends();
        let next = ends.and_then(|it| it.next_after(tip.resolved.times.newest()));
        next.is_some_and(|it| it.ms() < wall_ms)
    }

    /// Moves the feed toward a new tip, and renews its index of expiry times when necessary.
    async fn advance(
        self: &Arc<Feed>,
        tip: Arc<Tip>,
        tips: &watch::Receiver<NewestTip>,
        driver: &DriverHandle,
    ) -> Result<(), Refusal> {
        let Some(ends) = &self.ends else {
            return self.go_to(tip, tips, driver).await;
        };
        ends.finish_renewal()?;
        self.go_to(tip, tips, driver).await?;
        let reached = lock(&self.state).tail.tip().cloned();
        if let Some(reached) = reached {
            ends.begin_renewal(&reached, driver);
        }
        Ok(())
    }

    /// Reads and caches the changes between the previous tip and `tip`. If that is not possible, the feed restarts at `tip`, and calls with
    /// older cursors read the store themselves.
    async fn go_to(
        self: &Arc<Feed>,
        mut tip: Arc<Tip>,
        tips: &watch::Receiver<NewestTip>,
        driver: &DriverHandle,
    ) -> Result<(), Refusal> {
        if self.awaits_expiry(&tip, driver.now().wall_ms) {
            driver.resolve_now();
        }
        let from = self.position(&tip);
        if let Some(page) = from.and_then(|it| it.skip_to(&tip.resolved, self.ends().as_deref())) {
            self.add(&tip, page);
            return Ok(());
        }
        loop {
            let (feed, next) = (Arc::clone(self), Arc::clone(&tip));
            match blocking(move || feed.read_to(&next)).await? {
                Ok(Progress::Reached) => return Ok(()),
                Ok(Progress::Behind) => {}
                Err(ChangesError::TooManyEnds) if self.pause_at_horizon(&tip) => return Ok(()),
                Ok(Progress::Interrupted) | Err(_) => return self.begin_at(tip, driver).await,
            }
            let newest = tips.borrow().clone();
            if let Some(Ok(newest)) = newest {
                self.renew_snapshots(&mut tip, &newest);
            }
        }
    }

    /// Gives calls a copy of `tip` that ends at the feed's position, if that position is the end of the index of expiry times. Returns
    /// whether it is. The feed continues from there when the index has been renewed.
    ///
    /// A restart would discard the cached pages and the renewal. If scans are slower than expirations, the feed would also never reach
    /// a tip, and no call could read.
    fn pause_at_horizon(&self, tip: &Tip) -> bool {
        let Some(position) = self.position(tip) else {
            return false;
        };
        let paused = tip.between(&position.times, &position.times, PAGE_BYTES_MAX);
        let is_exhausted = self
            .ends()
            .is_some_and(|it| it.is_exhausted(&paused.resolved));
        if is_exhausted {
            self.add(&paused, Page::empty(position));
        }
        is_exhausted
    }

    /// Moves the last tip that the feed has reached, and the tip that it is reading toward, to the snapshot of `newest`. Their own snapshots
    /// would keep all later writes in memory until the feed has caught up.
    fn renew_snapshots(&self, target: &mut Arc<Tip>, newest: &Tip) {
        let Some(renewed) = target.with_snapshot_of(newest) else {
            return;
        };
        let Some(position) = self.position(&renewed) else {
            return;
        };
        *target = renewed;
        let reached = lock(&self.state).tail.tip().cloned();
        if let Some(reached) = reached.and_then(|it| it.with_snapshot_of(newest)) {
            // An empty page at the current position replaces only the tail's tip.
            self.add(&reached, Page::empty(position));
        }
    }

    /// Adds the changes up to a tip, but no more than [`FEED_SNAPSHOT_PAGES_MAX`] pages.
    fn read_to(&self, tip: &Arc<Tip>) -> Result<Progress, ChangesError> {
        let mut all = Filter::all(&tip.resolved);
        if self.kind == FeedKind::EndpointRows {
            all = all.for_endpoint_rows();
        }
        for _ in 0..FEED_SNAPSHOT_PAGES_MAX {
            let Some(from) = self.position(tip) else {
                return Ok(Progress::Interrupted);
            };
            let page = tip.read((&from, &all), self.ends().as_deref())?;
            if let Some(ends) = &self.ends {
                ends.current_mut().follow_page(&page, &tip.resolved);
            }
            let more = page.more;
            self.add(tip, page);
            if !more {
                return Ok(Progress::Reached);
            }
        }
        Ok(Progress::Behind)
    }

    async fn begin_at(&self, mut tip: Arc<Tip>, driver: &DriverHandle) -> Result<(), Refusal> {
        if let Some(ends) = &self.ends {
            // The search reads all rows, so neither this tip nor the previous tip may keep its snapshot. Calls wait for the next tip.
            self.restart(None);
            tip = ends.begin_at(tip, driver).await?;
        }
        self.restart(Some(Ok(tip)));
        Ok(())
    }

    /// Caches the next page of the changes up to `tip`, and wakes the calls that wait for those changes.
    fn add(&self, tip: &Arc<Tip>, page: Page) {
        let page = Arc::new(page);
        let mut state = lock(&self.state);
        let wakes_all = state.tail.add(tip, &page);
        state.waiters.pass(&page, wakes_all);
        drop(state);
        self.moved.notify_waiters();
    }

    fn restart(&self, tip: NewestTip) {
        let mut state = lock(&self.state);
        state.refusal = tip.clone().and_then(Result::err);
        state.tail.restart(tip.and_then(Result::ok));
        let end = state.tail.tip().map(|it| it.resolved.times.clone());
        state.waiters.restart(end.unwrap_or_default());
        drop(state);
        self.moved.notify_waiters();
    }
}

/// A call's wait for the changes under one prefix.
pub(crate) struct Subscription<'a> {
    feed: &'a Feed,
    waiter: Arc<Waiter>,
}

impl Subscription<'_> {
    /// Completes when a change may have arrived since the subscription began.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.waiter.bell.notified()
    }

    /// The timestamps up to which the feed has seen no change under the prefix after `cursor`, if they are known.
    pub(crate) fn quiet_until(&self, cursor: &Context) -> Option<Context> {
        lock(&self.feed.state)
            .waiters
            .quiet_until(&self.waiter, cursor)
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        lock(&self.feed.state).waiters.remove(&self.waiter);
    }
}
