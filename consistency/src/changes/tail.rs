//! The page cache of a *feed*. A feed reads a keyspace's changes once for all readers at a node.
//!
//! A region's *resolved timestamp* is the time up to which this node has applied all of that region's writes. A *tip* is a set of
//! resolved timestamps, together with a store that holds all writes up to them. A feed reads from one tip to the next and caches the
//! latest pages in a [`Tail`]. The node and the simulator both run a feed with these steps for each tip:
//!
//! 1. Get the cursor from [`Tail::position`]. If there is none, [restart](Tail::restart) at the new tip.
//! 2. Get a page from [`Cursor::skip_to`], and [add](Tail::add) it.
//! 3. If there is no such page, [read](super::read) and add pages with [`Filter::all`] up to the tip. If a read fails, restart.
//!
//! A reader whose cursor is at the start of a cached page gets its changes from [`Tail::cached`], with the same result as if it had read
//! at each tip itself. Any other reader reads the store up to the feed's tip, and can use the tail from then on.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::{Cursor, Ends, Filter, Page, RowChange};
use crate::mutants::Mutant;
use crate::replica::Resolved;
use crate::session::Context;

/// The latest pages of a feed, without gaps between them. A feed reads a keyspace's changes once for all readers at a node. `T` is the
/// type of a tip, which contains resolved timestamps.
#[derive(Debug)]
pub struct Tail<T> {
    /// The last tip that the pages have reached. Some pages may be beyond it, on the way to the next tip.
    tip: Option<Arc<T>>,
    /// The timestamps at which the next page begins.
    end: Context,
    /// Each page with the timestamps at which it begins, oldest first.
    pages: VecDeque<(Context, Arc<Page>)>,
    bytes: usize,
    bytes_max: usize,
    pages_max: usize,
}

/// The cached pages after a cursor. The value holds its own references to them, so a reader can filter them without borrowing the
/// `Tail`.
#[derive(Debug)]
pub struct CachedPages {
    from: Cursor,
    pages: Vec<Arc<Page>>,
    /// Whether the tail has further pages.
    more: bool,
}

fn size(page: &Page) -> usize {
    page.changes.iter().map(RowChange::size).sum()
}

/// Maps a cursor's timestamps to a number that increases from page to page, for a binary search of the cached pages.
fn rank(times: &Context) -> u128 {
    let clocks = times.iter();
    let clocks = clocks.map(|(region, it)| u128::from(it.0) + u128::from(times.lowest(region).0));
    clocks.sum::<u128>() + u128::from(times.stage())
}

impl Filter {
    /// Creates a filter that selects all rows of the shards that the node reads.
    pub fn all(resolved: &Resolved) -> Filter {
        Filter {
            shards: resolved.shards.clone(),
            prefix: Bytes::new(),
        }
    }
}

impl Cursor {
    /// Returns an empty page up to the resolved timestamps, without reading the store. Returns `None` if an entry or an expiry lies in
    /// between. The cursor must [not be ahead of the resolved timestamps](Cursor::is_covered), and must not be scanning existing rows.
    pub fn skip_to(&self, resolved: &Resolved, ends: Option<&Ends>) -> Option<Page> {
        let next_end = ends.and_then(|it| it.next_after(self.times.newest()));
        let passes_end = next_end.is_some_and(|it| it <= resolved.times.newest());
        (!passes_end && !resolved.has_news(&self.times)).then(|| self.without_news(resolved))
    }
}

impl<T: AsRef<Resolved>> Tail<T> {
    /// Creates a tail without a tip. It caches at most this many pages, including empty pages, and this many bytes of changes.
    pub fn new(pages_max: usize, bytes_max: usize) -> Tail<T> {
        Tail {
            tip: None,
            end: Context::new(),
            pages: VecDeque::new(),
            bytes: 0,
            bytes_max,
            pages_max,
        }
    }

    /// The last tip that the pages have reached.
    pub fn tip(&self) -> Option<&Arc<T>> {
        self.tip.as_ref()
    }

    fn resolved(&self) -> Option<&Resolved> {
        self.tip.as_deref().map(T::as_ref)
    }

    /// Discards all pages, and continues from this tip.
    pub fn restart(&mut self, tip: Option<Arc<T>>) {
        self.tip = tip;
        let end = self.resolved().map(|it| it.times.clone());
        self.end = end.unwrap_or_default();
        self.pages.clear();
        self.bytes = 0;
    }

    /// The cursor from which the feed reads toward a new tip. Returns `None` if the cached pages cannot be continued, because the node
    /// now reads other shards or its resolved timestamps have moved back.
    pub fn position(&self, next: &Resolved) -> Option<Cursor> {
        let cursor = Cursor {
            times: self.end.clone(),
            place: None,
        };
        (self.resolved()?.shards == next.shards && cursor.is_covered(next)).then_some(cursor)
    }

    /// Adds the page that begins at [`Tail::position`] and leads toward `tip`.
    ///
    /// Returns `true` if all waiting readers must be woken, and `false` if only the readers of the changed rows must be woken.
    pub fn add(&mut self, tip: &Arc<T>, page: &Arc<Page>) -> bool {
        let next: &Resolved = T::as_ref(tip);
        // Wake all readers if the set of shards without a quorum changes. A request that waits on such a shard must fail now, not at
        // the end of its wait.
        let quorums_changed = self
            .resolved()
            .is_some_and(|it| it.without_quorum() != next.without_quorum());
        if !page.more {
            self.tip = Some(Arc::clone(tip));
        }
        let from = std::mem::replace(&mut self.end, page.cursor.times.clone());
        let is_dropped = page.more && next.rules.broken(Mutant::FeedDropsPartialPage);
        if from != self.end && !is_dropped {
            self.bytes += size(page);
            self.pages.push_back((from, Arc::clone(page)));
        }
        while (self.bytes > self.bytes_max || self.pages.len() > self.pages_max)
            && let Some((_, oldest)) = self.pages.pop_front()
        {
            self.bytes -= size(&oldest);
        }
        quorums_changed || !page.lost.is_empty()
    }

    /// Returns the pages after a cursor, until they exceed `budget` bytes. Returns `None` if the reader must read the store, because it
    /// is scanning existing rows or no page begins at its cursor.
    pub fn cached(&self, cursor: &Cursor, mut budget: usize) -> Option<CachedPages> {
        let resolved = self.resolved().filter(|_| cursor.place.is_none())?;
        let mut pages: Vec<Arc<Page>> = Vec::new();
        if cursor.times != self.end {
            let wanted = rank(&cursor.times);
            let first = self.pages.partition_point(|it| rank(&it.0) < wanted);
            let (from, _) = self.pages.get(first)?;
            if *from != cursor.times && !resolved.rules.broken(Mutant::FeedServesNearestPage) {
                return None;
            }
            for (_, page) in self.pages.range(first..) {
                pages.push(Arc::clone(page));
                budget = budget.saturating_sub(size(page));
                if budget == 0 {
                    break;
                }
            }
        }
        // Compare with the end, because the pages can be beyond the tip: on the way to the next tip, or after they have passed a late writer
        // for which the tip waits again. A reader that stopped at the tip would wait, and would not be woken for the pages after it.
        let reached = pages.last().map_or(&cursor.times, |it| &it.cursor.times);
        let more = match resolved.rules.broken(Mutant::FeedEndsAtTip) {
            true => !reached.covers(&resolved.times),
            false => *reached != self.end,
        };
        Some(CachedPages {
            from: cursor.clone(),
            pages,
            more,
        })
    }
}

impl CachedPages {
    /// Combines the pages into one page with the rows that pass a filter.
    pub fn page(self, filter: &Filter) -> Page {
        let mut page = Page::empty(self.from);
        self.pages.iter().for_each(|it| page.append(it, filter));
        page.more = self.more;
        page
    }
}
