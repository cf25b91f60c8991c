//! Feeds: shared readers for change streams, so that each log entry is read and decoded once for all waiting calls.
//!
//! A keyspace has a feed while calls wait for its changes. The feed reads from one [tip](crate::driver::Tip) to the
//! next and caches the latest pages, its *tail*. A call whose cursor is at the start of a cached page takes its changes
//! from the tail, with the same result as if it had read at each tip itself. Any other call reads the store up to the
//! feed's tip and can use the tail from then on. A slow reader therefore does not delay other readers.
//!
//! Calls that request expiry events (*ends*) use a separate feed, which tracks the rows that have a time to live.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Instant;

use bytes::Bytes;
use hansa_consistency::changes::{ChangesError, Cursor, Ends, Filter, Page, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{Row, partition_prefix};
use hansa_consistency::request::{Reason, Refusal};
use hansa_consistency::session::Context;
use tokio::sync::Notify;

use crate::driver::{ChangeSource, DriverHandle, NewestTip, Tip};
use crate::limits::{FEED_BELLS, FEED_LINGER, FEED_PAGES_MAX, FEED_TAIL_BYTES, PAGE_BYTES_MAX};
use crate::lock::lock;

/// What tells feeds apart: their source, and whether they tell ends.
type FeedKey = (ChangeSource, bool);

/// The feeds of a node.
#[derive(Default)]
pub(crate) struct Feeds(Arc<Mutex<BTreeMap<FeedKey, Arc<Feed>>>>);

/// The changes of one keyspace at one level.
pub(crate) struct Feed {
    tail: Mutex<Tail>,
    /// At least those of the tail's tip, where they are told.
    ends: Option<RwLock<Ends>>,
    /// Whether a call has come since the last tip.
    was_asked: AtomicBool,
    /// Rung at every tip.
    pub(crate) moved: Notify,
    /// Rung at a change: the first at any, each other one at those of some partition keys.
    bells: Vec<Notify>,
}

#[derive(Default)]
struct Tail {
    /// The last tip that pages have reached; some may lie behind it, on the way to the next.
    tip: NewestTip,
    /// Each with the times at which it begins: those at which the one before ends.
    pages: VecDeque<(Context, Arc<Page>)>,
    bytes: usize,
}

fn size(page: &Page) -> usize {
    page.changes.iter().map(RowChange::size).sum()
}

/// Rises from page to page.
fn rank(times: &Context) -> u128 {
    let clocks = times.iter().map(|(_, it)| u128::from(it.0));
    clocks.sum::<u128>() + u128::from(times.stage())
}

impl Feeds {
    /// The feed of a keyspace, with ends or without. It is started if there is none, and ends some time after the last one has let go of it.
    pub(crate) fn of(
        &self,
        (source, ends): (ChangeSource, bool),
        driver: &DriverHandle,
    ) -> Arc<Feed> {
        let start = || {
            let feed = Arc::new(Feed {
                tail: Mutex::default(),
                ends: ends.then(RwLock::default),
                was_asked: AtomicBool::new(false),
                moved: Notify::new(),
                bells: (0..=FEED_BELLS).map(|_| Notify::new()).collect(),
            });
            let all = Feeds(Arc::clone(&self.0));
            tokio::spawn(all.keep((source, ends), Arc::clone(&feed), driver.clone()));
            feed
        };
        let feed = Arc::clone(lock(&self.0).entry((source, ends)).or_insert_with(start));
        feed.was_asked.store(true, Ordering::Relaxed);
        feed
    }

    async fn keep(self, name: (ChangeSource, bool), feed: Arc<Feed>, driver: DriverHandle) {
        let (mut tips, mut used_at) = (driver.listen(name.0), Instant::now());
        while tips.changed().await.is_ok() {
            let newest = tips.borrow_and_update().clone();
            let stops = match newest {
                Some(Ok(tip)) => feed.go_to(tip, &driver).await.err(),
                other => {
                    feed.begin_anew(other);
                    None
                }
            };
            if let Some(why) = stops {
                // All rows would be read again at each tip: calls are refused for a while, and a later one begins another feed.
                feed.begin_anew(Some(Err(why)));
                drop(tips);
                tokio::time::sleep(FEED_LINGER).await;
                lock(&self.0).remove(&name);
                return;
            }
            let mut all = lock(&self.0);
            // One is the table's, one this task's.
            if feed.was_asked.swap(false, Ordering::Relaxed) || Arc::strong_count(&feed) > 2 {
                used_at = Instant::now();
            } else if used_at.elapsed() > FEED_LINGER {
                all.remove(&name);
                return;
            }
        }
        let why = "this node is shutting down; send the request to another node";
        feed.begin_anew(Some(Err(Refusal::not_applied(Reason::ShuttingDown, why))));
    }
}

/// Why there are no ends.
fn refusal(error: &ChangesError) -> Refusal {
    match error {
        ChangesError::TooManyEnds => Refusal::not_applied(
            Reason::Invalid,
            format!("cannot report expirations: {error}; follow the changes without `ends`"),
        ),
        _ => Refusal::not_applied(
            Reason::Damaged,
            format!("{error}; send the request to another node"),
        ),
    }
}

impl Feed {
    /// The newest tip, and the pages from a cursor on, as many as make a reply: none at the tip, `None` where no page begins there.
    pub(crate) fn look(&self, cursor: Option<&Cursor>) -> (NewestTip, Option<Vec<Arc<Page>>>) {
        let tail = lock(&self.tail);
        let times = cursor.filter(|it| it.place.is_none()).map(|it| &it.times);
        (tail.tip.clone(), times.and_then(|it| tail.pages_from(it)))
    }

    /// What is rung when rows of this one's partition key may have changed; without one, any rows.
    pub(crate) fn bell(&self, key: Option<&Row>) -> &Notify {
        let partition = key.and_then(|it| partition_prefix(it.as_bytes()));
        let place = |it| 1 + xxhash_rust::xxh3::xxh3_64(it) as usize % FEED_BELLS;
        &self.bells[partition.map_or(0, place)]
    }

    /// One page from the store. May wait for the disk.
    pub(crate) fn read(&self, tip: &Tip, from: (&Cursor, &Filter)) -> Result<Page, ChangesError> {
        let ends = self
            .ends
            .as_ref()
            .map(|it| it.read().unwrap_or_else(PoisonError::into_inner));
        tip.read(from, ends.as_deref())
    }

    /// The first end behind some times.
    fn next_end(&self, times: &Context) -> Option<Hlc> {
        let ends = self
            .ends
            .as_ref()?
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        ends.next_after(times.newest())
    }

    /// Reads from the last tip to this one. Where that does not go, it begins there, and each call finds out for itself why.
    async fn go_to(self: &Arc<Feed>, tip: Arc<Tip>, driver: &DriverHandle) -> Result<(), Refusal> {
        let (last, resolved) = (
            lock(&self.tail).tip.clone().and_then(Result::ok),
            &tip.resolved,
        );
        let last = last.filter(|it| it.resolved.shards == resolved.shards);
        let from = last
            .map(|it| Cursor::now(&it.resolved))
            .filter(|it| it.is_covered(resolved));
        let end = from.as_ref().and_then(|it| self.next_end(&it.times));
        let passes_end = end.is_some_and(|it| it <= resolved.times.newest());
        if !passes_end && end.is_some_and(|it| it.ms() < driver.now().wall_ms) {
            driver.resolve_now();
        }
        if let Some(from) = from
            .as_ref()
            .filter(|it| !passes_end && !resolved.has_news(&it.times))
        {
            self.add(&tip, from.times.clone(), from.without_news(resolved));
            return Ok(());
        }
        let (feed, waits) = (Arc::clone(self), Arc::new(()));
        let by = Arc::downgrade(&waits);
        let read = move || match from.is_some_and(|it| feed.read_from(it, &tip).is_ok()) {
            true => Ok(()),
            false => feed.begin_at(tip, by).map_err(|it| refusal(&it)),
        };
        let read = tokio::task::spawn_blocking(read).await;
        read.map_err(|it| Refusal::not_applied(Reason::StoreFailed, it.to_string()))?
    }

    /// Adds all changes from a cursor to a tip.
    fn read_from(&self, mut from: Cursor, tip: &Arc<Tip>) -> Result<(), ChangesError> {
        let all = Filter {
            shards: tip.resolved.shards.clone(),
            prefix: Bytes::new(),
        };
        loop {
            let page = self.read(tip, (&from, &all))?;
            if let Some(ends) = &self.ends {
                let mut ends = ends.write().unwrap_or_else(PoisonError::into_inner);
                ends.follow(&page.changes, &tip.resolved)?;
            }
            let (before, more) = (std::mem::replace(&mut from, page.cursor.clone()), page.more);
            self.add(tip, before.times, page);
            if !more {
                return Ok(());
            }
        }
    }

    fn begin_at(&self, tip: Arc<Tip>, by: Weak<()>) -> Result<(), ChangesError> {
        if let Some(ends) = &self.ends {
            let found = tip.find_ends(by)?;
            *ends.write().unwrap_or_else(PoisonError::into_inner) = found;
        }
        self.begin_anew(Some(Ok(tip)));
        Ok(())
    }

    /// Adds a page on the way to a tip, and wakes who waits for it.
    fn add(&self, tip: &Arc<Tip>, from: Context, page: Page) {
        let page = Arc::new(page);
        let mut tail = lock(&self.tail);
        let previous = tail.tip.as_ref().and_then(|it| it.as_ref().ok());
        // Requests that wait on a shard without a quorum must fail now, not at the end of their wait.
        let quorums_changed = previous
            .is_some_and(|it| it.resolved.without_quorum() != tip.resolved.without_quorum());
        tail.add(tip, from, &page);
        drop(tail);
        self.moved.notify_waiters();
        if quorums_changed || !page.lost.is_empty() {
            self.bells.iter().for_each(Notify::notify_waiters);
        } else if !page.changes.is_empty() {
            self.bell(None).notify_waiters();
            let rows = page.changes.iter().map(|it| &it.row);
            rows.for_each(|it| self.bell(Some(it)).notify_waiters());
        }
    }

    fn begin_anew(&self, tip: NewestTip) {
        *lock(&self.tail) = Tail {
            tip,
            ..Tail::default()
        };
        self.moved.notify_waiters();
        self.bells.iter().for_each(Notify::notify_waiters);
    }
}

impl Tail {
    fn add(&mut self, tip: &Arc<Tip>, from: Context, page: &Arc<Page>) {
        if !page.more {
            self.tip = Some(Ok(Arc::clone(tip)));
        }
        if from != page.cursor.times {
            self.bytes += size(page);
            self.pages.push_back((from, Arc::clone(page)));
        }
        while self.bytes > FEED_TAIL_BYTES || self.pages.len() > FEED_PAGES_MAX {
            self.bytes -= self.pages.pop_front().map_or(0, |it| size(&it.1));
        }
    }

    fn pages_from(&self, times: &Context) -> Option<Vec<Arc<Page>>> {
        let tip = &self.tip.as_ref()?.as_ref().ok()?.resolved.times;
        if self.pages.back().map_or(tip, |it| &it.1.cursor.times) == times {
            return Some(Vec::new());
        }
        let first = self.pages.partition_point(|it| rank(&it.0) < rank(times));
        self.pages.get(first).filter(|it| it.0 == *times)?;
        let mut room = PAGE_BYTES_MAX / 2;
        let fits = |page: &Arc<Page>| {
            let fits = room > 0;
            room = room.saturating_sub(size(page));
            fits
        };
        let pages = self.pages.range(first..).map(|it| Arc::clone(&it.1));
        Some(pages.take_while(fits).collect())
    }
}
