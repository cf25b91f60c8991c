//! The properties of uploads. A put is identified by its value, which is the time at which the site wrote it.
//!
//! The checks allow the known limits in `docs/operate/edge-sites.md`:
//!
//! - A deleted row can return with the repeat of a page that the hub had not finished.
//! - The rows of a page can be written twice if its grant is withdrawn before the hub has finished it.
//! - After a restore, a deleted row can return if its page was not acknowledged, or if the site cannot identify the predecessor.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::site_rows::Written;
use hansa_consistency::sites::{Content, Page};
use hansa_consistency::value::State;

use super::hub::{CLOCK_LAG, Handler};
use super::world::{World, key_of};

/// A site's write must beat the writes of others that are older by more than this.
const WINS_AFTER: u64 = CLOCK_LAG + 2;

/// Stands for the hub in the place of a directory's ID.
const HUB: u64 = 0;

fn put_of(value: &Bytes) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

fn puts_of(page: &Page) -> impl Iterator<Item = u64> {
    page.rows.iter().filter_map(|it| match &it.content {
        Some(Content::Value(value)) => put_of(value),
        _ => None,
    })
}

/// What the hub's keyspaces have received. A backup includes it.
#[derive(Clone, Default)]
pub(super) struct Arrivals {
    puts: BTreeSet<u64>,
    /// When the page of each put was recorded as applied.
    applied_ms: BTreeMap<u64, u64>,
    /// The puts that were applied before the time to which the keyspaces were restored.
    restored: BTreeSet<u64>,
    /// The totals of each directory and counter.
    totals: BTreeMap<(u64, u8), (u64, u64)>,
}

impl Arrivals {
    pub(super) fn restore_to(&mut self, to_ms: u64) {
        self.applied_ms.retain(|_, it| *it < to_ms);
        self.restored = self.applied_ms.keys().copied().collect();
    }
}

#[derive(Default)]
pub(super) struct Checker {
    /// Whether the trial builds its pages itself, and abandons some. Only its final value is checked.
    pub(super) is_race: bool,
    /// The directories, in the order in which the hub admitted them.
    admitted: Vec<u64>,
    applied_pages: BTreeSet<u64>,
    /// The pages that were denied before they were applied, and whose rows may therefore be sent in another page.
    denied_pages: BTreeSet<u64>,
    /// For each directory, the newest page that was merged, and the pages that its sender had stored.
    newest_merged: BTreeMap<u64, (u64, BTreeSet<u64>)>,
    /// The timestamp of each put, by the page that has carried it.
    versions: BTreeMap<u64, BTreeMap<u64, Hlc>>,
    /// The newest put that has arrived from each directory for each key.
    newest_put: BTreeMap<(u64, u8), u64>,
    /// The time of the newest write to each key by each directory, and by the hub.
    written_at: BTreeMap<(u64, u8), u64>,
    /// The keys to which a repeat has brought back a value.
    revived: BTreeSet<u8>,
    /// The puts that may take effect again after a restore: all up to a time, and some others.
    may_return_until: u64,
    may_return: BTreeSet<u64>,
}

impl Checker {
    pub(super) fn is_applied(&self, page: u64) -> bool {
        self.applied_pages.contains(&page)
    }

    pub(super) fn note_hub_write(&mut self, key: u8, now: u64) {
        self.written_at.insert((HUB, key), now);
    }
}

impl World {
    pub(super) fn on_denial(&mut self, handler: &Handler) {
        let page = handler.call.request.page.id;
        self.note(format_args!("the hub denies page {page}"));
        if !handler.is_late_repeat {
            self.checker.denied_pages.insert(page);
        }
    }

    /// A request has written the site's record. `applied_ms` is set if it has finished its page.
    pub(super) fn on_record(&mut self, handler: &Handler, applied_ms: Option<u64>) {
        let request = &handler.call.request;
        if self.checker.admitted.last() != Some(&request.site_id) {
            self.require(
                !self.checker.admitted.contains(&request.site_id),
                "a replaced directory returned",
            );
            self.checker.admitted.push(request.site_id);
        }
        if let Some(ms) = applied_ms {
            self.checker.applied_pages.insert(request.page.id);
            for put in puts_of(&request.page) {
                self.hub.data.arrivals.applied_ms.entry(put).or_insert(ms);
            }
        }
    }

    /// A request has merged a row.
    pub(super) fn on_merge(&mut self, handler: &Handler, key: u8, state: &State, changes: bool) {
        if self.checker.is_race {
            return;
        }
        let (call, awaits_restore) = (&handler.call, self.hub.identity.awaits_restore());
        let (directory, page) = (call.request.site_id, &call.request.page);
        self.require(
            !awaits_restore,
            "the site uploaded into a keyspace that awaits its restore",
        );
        self.require(
            !handler.is_late_repeat,
            "the hub merged a page that it had already applied",
        );
        let newest = self.checker.newest_merged.get(&directory);
        if newest.is_none_or(|it| call.history.contains(&it.0)) {
            self.checker
                .newest_merged
                .insert(directory, (page.id, call.history.clone()));
        } else {
            let is_earlier = newest.is_some_and(|it| it.1.contains(&page.id));
            self.require(
                is_earlier,
                "the hub merged pages of two copies of a directory",
            );
        }
        let Some(stamp) = state.stamp() else {
            let totals = self
                .hub
                .data
                .arrivals
                .totals
                .entry((directory, key))
                .or_default();
            for row in page.rows.iter().filter(|it| it.key[0] == key) {
                if let Some(Content::Counter(it)) = &row.content {
                    *totals = (totals.0.max(it.increments), totals.1.max(it.decrements));
                }
            }
            return;
        };
        let written_at = self.checker.written_at.entry((directory, key)).or_default();
        *written_at = stamp.hlc.ms().max(*written_at);
        if let Some(put) = state.bytes().and_then(put_of) {
            self.check_put(handler, key, put, stamp.hlc, changes);
        }
    }

    fn check_put(&mut self, handler: &Handler, key: u8, put: u64, hlc: Hlc, changes: bool) {
        let (checker, request) = (&mut self.checker, &handler.call.request);
        let versions = checker.versions.entry(put).or_default();
        let (is_first, page) = (versions.is_empty(), request.page.id);
        let is_same_version = *versions.entry(page).or_insert(hlc) == hlc;
        let keeps_time = versions.values().all(|it| *it == hlc);
        let pages = versions
            .keys()
            .filter(|it| !checker.denied_pages.contains(*it))
            .count();
        let newest = checker
            .newest_put
            .entry((request.site_id, key))
            .or_default();
        let is_in_order = !is_first || *newest < put;
        *newest = put.max(*newest);
        if changes && !is_first {
            checker.revived.insert(key);
        }
        let may_return = put <= checker.may_return_until || checker.may_return.contains(&put);
        self.require(is_same_version, "a repeat created a new version");
        if self.hub.identity.generation == 1 {
            self.require(is_in_order, "a write overtook an earlier write");
            self.require(pages <= 1, "an applied write was sent in another page");
        } else {
            let returns = changes && self.hub.data.arrivals.restored.contains(&put);
            self.require(keeps_time, "a write got a new timestamp after a restore");
            self.require(!returns || may_return, "a restored write took effect again");
        }
    }

    /// A request has merged or omitted every row of its page.
    pub(super) fn on_merged_page(&mut self, handler: &Handler) {
        if handler.call.generation == self.hub.identity.generation {
            self.hub
                .data
                .arrivals
                .puts
                .extend(puts_of(&handler.call.request.page));
        }
    }

    /// A lane is about to follow a restore. Decides which of the known limits apply.
    pub(super) fn on_followed_restore(&mut self, index: usize, keyspace: &str) {
        let is_replaced = self.sites[index].described.generation > 1;
        self.require(is_replaced, "the site started again after a merge");
        let (site, checker) = (&self.sites[index], &mut self.checker);
        let hub = site.described;
        let Some((lane, restore)) = site.outbox.lanes.get(keyspace).zip(hub.restore) else {
            return;
        };
        if let Some(pending) = site.last_sent.get(keyspace).filter(|_| lane.chunks > 0) {
            checker.may_return.extend(puts_of(pending));
        }
        let epochs = &lane.lineage.epochs;
        let predecessor = restore.cluster.to_string();
        let newest = epochs.iter().rfind(|it| it.cluster == predecessor);
        let is_identified =
            newest.is_some_and(|it| it.id == restore.source && it.since_ms <= restore.to_ms);
        if !is_identified {
            checker.may_return_until = self.now;
        }
    }

    /// Checks that each counter is the sum of the totals that have arrived.
    pub(super) fn check_counters(&mut self) {
        for key in 0..self.keys {
            let data = &self.hub.data;
            let arrived = data.arrivals.totals.iter().filter(|it| it.0.1 == key);
            let expected: i64 = arrived.map(|(_, it)| it.0 as i64 - it.1 as i64).sum();
            let is_right = data.counters.get(&key).map_or(Ok(0), State::total) == Ok(expected);
            self.require(is_right, format_args!("counter {key} is wrong at the hub"));
        }
    }

    /// Checks that the hub has all writes of a directory that it still accepts, unless the site warns that it may not.
    pub(super) fn check_uploads(&mut self, index: usize) {
        let site = self.sites[index].clone();
        let directory = site.outbox.site_id;
        let warns = site
            .outbox
            .lanes
            .values()
            .any(|it| !it.lineage.notice().is_empty());
        if warns {
            return;
        }
        for (key, totals) in &site.totals {
            let has_arrived = self.hub.data.arrivals.totals.get(&(directory, *key)) == Some(totals);
            self.require(
                has_arrived,
                format_args!("the hub lacks increments of counter {key}"),
            );
        }
        let mut last = BTreeMap::new();
        for write in &site.log {
            let Written::Register(value) = &write.written else {
                continue;
            };
            if let Some(put) = value.as_ref().and_then(put_of) {
                let has_arrived = self.hub.data.arrivals.puts.contains(&put);
                self.require(has_arrived, format_args!("the hub lacks the write {put}"));
            }
            last.insert(key_of(&write.row), (write.logged, value));
        }
        // A backup omits tombstones, so the times of the writes do not determine the values after a restore.
        if self.hub.identity.generation > 1 {
            return;
        }
        for (key, (logged, value)) in last {
            let others = self
                .checker
                .written_at
                .iter()
                .filter(|it| it.0.0 != directory && it.0.1 == key);
            let is_newest = others
                .map(|it| *it.1)
                .max()
                .is_none_or(|it| self.site_time(it + WINS_AFTER) < logged.ms());
            let may_differ = !is_newest || (value.is_none() && self.checker.revived.contains(&key));
            let is_right = may_differ || self.hub.value(key) == value.as_ref();
            self.require(
                is_right,
                format_args!("the hub lacks the site's last write to key {key}"),
            );
        }
    }
}
