//! The calls that wait for a feed's changes, indexed by the prefix that they follow.
//!
//! A change costs one lookup for each distinct prefix length, however many calls wait. A call that was not woken knows that none of the
//! changes concerned it, so it can move its cursor past them without reading them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hansa_consistency::changes::Page;
use hansa_consistency::session::Context;
use tokio::sync::Notify;

/// One waiting call. It is woken at most once.
pub(super) struct Waiter {
    pub(super) bell: Notify,
    id: u64,
    prefix: Bytes,
    /// The feed's position when the wait began.
    since: Context,
    /// The feed's position just before the page that woke the call.
    woken_at: OnceLock<Context>,
}

/// The waiting calls of a feed.
#[derive(Default)]
pub(super) struct Waiters {
    /// The calls by the length of their prefix, their prefix and their ID.
    all: BTreeMap<usize, HashMap<Bytes, HashMap<u64, Arc<Waiter>>>>,
    next_id: u64,
    /// The timestamps at which the feed's next page begins.
    position: Context,
}

fn covers(later: &Context, earlier: &Context) -> bool {
    later.stage() >= earlier.stage() && later.covers(earlier)
}

fn wake(waiters: HashMap<u64, Arc<Waiter>>, position: &Context) {
    for waiter in waiters.into_values() {
        waiter.woken_at.get_or_init(|| position.clone());
        waiter.bell.notify_one();
    }
}

impl Waiters {
    pub(super) fn add(&mut self, prefix: &Bytes) -> Arc<Waiter> {
        self.next_id += 1;
        let waiter = Arc::new(Waiter {
            bell: Notify::new(),
            id: self.next_id,
            prefix: prefix.clone(),
            since: self.position.clone(),
            woken_at: OnceLock::new(),
        });
        let of_length = self.all.entry(prefix.len()).or_default();
        of_length
            .entry(prefix.clone())
            .or_default()
            .insert(waiter.id, Arc::clone(&waiter));
        waiter
    }

    pub(super) fn remove(&mut self, waiter: &Waiter) {
        let Some(of_length) = self.all.get_mut(&waiter.prefix.len()) else {
            return;
        };
        if let Some(of_prefix) = of_length.get_mut(&waiter.prefix) {
            of_prefix.remove(&waiter.id);
            if of_prefix.is_empty() {
                of_length.remove(&waiter.prefix);
            }
        }
        if of_length.is_empty() {
            self.all.remove(&waiter.prefix.len());
        }
    }

    /// Advances past the feed's next page, and wakes the calls that follow one of its rows, or all calls.
    pub(super) fn pass(&mut self, page: &Page, wakes_all: bool) {
        if wakes_all {
            return self.restart(page.cursor.times.clone());
        }
        for change in &page.changes {
            let key = &change.row.as_bytes()[change.row.shard().prefix().len()..];
            for (length, of_length) in self.all.range_mut(..=key.len()) {
                if let Some(woken) = of_length.remove(&key[..*length]) {
                    wake(woken, &self.position);
                }
            }
        }
        self.position.clone_from(&page.cursor.times);
    }

    /// Wakes all calls, and continues at another position.
    pub(super) fn restart(&mut self, position: Context) {
        for woken in std::mem::take(&mut self.all)
            .into_values()
            .flat_map(HashMap::into_values)
        {
            wake(woken, &self.position);
        }
        self.position = position;
    }

    /// The timestamps up to which no change after `cursor` concerns the call. `None` if the wait does not cover the time since the cursor.
    pub(super) fn quiet_until(&self, waiter: &Waiter, cursor: &Context) -> Option<Context> {
        let until = waiter.woken_at.get().unwrap_or(&self.position);
        (covers(cursor, &waiter.since) && covers(until, cursor)).then(|| until.clone())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use hansa_consistency::changes::{Cursor, Kind, RowChange};
    use hansa_consistency::clock::Hlc;
    use hansa_consistency::key::{KeyspaceId, RegionId, Row};
    use hansa_consistency::request::Found;

    use super::*;

    fn at(time: u64) -> Context {
        Context::of(RegionId(0), Hlc(time))
    }

    fn page(key: &str, until: u64) -> Page {
        let mut page = Page::empty(Cursor {
            times: at(until),
            place: None,
        });
        page.changes.push(RowChange {
            kind: Kind::Delete,
            row: Row::new(KeyspaceId(0), 4, key.as_bytes(), b"", None).unwrap(),
            found: Found::Nothing,
            etag: Bytes::new(),
            current: true,
            expires_at: Hlc::ZERO,
            hlc: Hlc(until),
            region: None,
            logged: Hlc(until),
        });
        page
    }

    #[test]
    fn a_change_wakes_only_the_calls_whose_prefix_it_has_and_the_others_skip_it() {
        let mut waiters = Waiters::default();
        waiters.restart(at(10));
        let [all, shop, other] = ["", "shop-1/", "shop-2/"].map(|it| waiters.add(&Bytes::from(it)));
        waiters.pass(&page("x", 20), false);
        waiters.pass(&page("shop-1/a", 30), false);
        waiters.pass(&page("shop-1/b", 40), false);
        for (waiter, is_woken, until) in [(&all, true, 10), (&shop, true, 20), (&other, false, 40)]
        {
            assert_eq!(waiter.bell.notified().now_or_never().is_some(), is_woken);
            assert_eq!(waiters.quiet_until(waiter, &at(10)), Some(at(until)));
        }
        for waiter in [all, shop, other] {
            waiters.remove(&waiter);
        }
        assert!(waiters.all.is_empty());
    }

    #[test]
    fn a_call_skips_nothing_that_its_wait_does_not_cover() {
        let mut waiters = Waiters::default();
        waiters.restart(at(10));
        let waiter = waiters.add(&Bytes::from("a"));
        waiters.pass(&page("b", 20), false);
        assert_eq!(waiters.quiet_until(&waiter, &at(9)), None);
        assert_eq!(waiters.quiet_until(&waiter, &at(21)), None);
        waiters.restart(at(50));
        assert_eq!(waiters.quiet_until(&waiter, &at(10)), Some(at(20)));
    }
}
