//! The records that the driver can read without the store: recently used records, and those loaded for waiting events. An event waits until
//! its records are loaded, and the driver then passes it to the replica in a *step*. A *prediction* asks the replica which records that
//! step will read.
//!
//! A *pin* keeps one record in memory for the events that wait for it. A *page* does the same for a key range, and
//! belongs to one event.
//!
//! # Why a prefetched value is never stale
//!
//! A step first reads the *pending* writes, which are not yet durable, then this cache, and then the store. A write
//! leaves the pending writes only after the store has applied it, and [`Cache::written`] sees it at that moment.
//!
//! A pin or page exists before its read starts. Each write that the read may miss is therefore either still pending, and hides the result,
//! or has been passed to [`Cache::written`], which gives it priority over the result. Deleting a shard or a keyspace consists of such
//! writes. Only log entries disappear without a write ([`Store::forget`](crate::store::Store::forget)), and the cache may keep returning
//! those entries, because the store may also keep returning them after that call.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Mutex;
use std::time::Instant;

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Family, Prefetched, Prefetcher, ScanRange, Write};

use super::Ticket;
use super::meter::Meter;
use super::pool::{LoadId, Outcome, RangeEnd, Read};
use super::uncommitted::Uncommitted;
use crate::lock::lock;
use crate::store::overlay::Pending;
use crate::store::warm::Warm;
use crate::store::{StoreError, View, VisitEach};

/// The most pages that one event may load. Without the limit, an event could wait forever if each new prediction asked for a different
/// range.
const EVENT_PAGES_MAX: usize = 32;

struct Pin {
    holders: usize,
    state: PinState,
}

enum PinState {
    Loading(LoadId),
    Loaded(Option<Bytes>),
    /// The read failed. The event's step will read the record from the store itself.
    Failed,
}

type Pins = [HashMap<Bytes, Pin>; Family::ALL.len()];

struct Page {
    family: Family,
    from: Bytes,
    /// The first key that the page does not cover, or `None` for the end of the family.
    end: Option<Bytes>,
    /// The direction of the scan. If the scan stops early, the page shrinks to the keys that were read: an ascending scan lowers `end`, and
    /// a descending scan raises `from`.
    order: Order,
    /// Set until the read has ended. Until then, `records` holds only the writes to this range since the page was created.
    load: Option<LoadId>,
    /// Whether the read stopped at a limit, so that a further page can continue it.
    has_more: bool,
    /// The page's records by key. `None` marks a deleted record.
    records: BTreeMap<Bytes, Option<Bytes>>,
}

impl Page {
    fn spans(&self, family: Family, key: &[u8]) -> bool {
        self.family == family
            && self.from[..] <= *key
            && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Whether a scan of this range can start in the page.
    fn starts(&self, family: Family, from: &[u8], to: Option<&[u8]>, order: Order) -> bool {
        if !order.is_descending() {
            return self.spans(family, from);
        }
        let reaches = |end: &[u8]| to.is_some_and(|to| to <= end);
        self.family == family
            && to.is_none_or(|to| self.from[..] < *to)
            && self.end.as_deref().is_none_or(reaches)
    }

    /// Whether the page was requested for this scan.
    fn is_for(&self, range: &ScanRange) -> bool {
        let has_same_start = match self.order.is_descending() {
            true => self.end == range.to,
            false => self.from == range.from,
        };
        self.family == range.family && self.order == range.order && has_same_start
    }

    /// Adds the result of the read, except for the records that were written in the meantime.
    fn fill(&mut self, loaded: Vec<(Bytes, Bytes)>, end: RangeEnd) {
        if end != RangeEnd::Complete && self.order.is_descending() {
            // A read without any record leaves the page empty.
            let last = loaded.last().map(|(key, _)| key.clone());
            let covered = last.unwrap_or_else(|| self.end.get_or_insert_default().clone());
            self.records.retain(|key, _| *key >= covered);
            self.from = covered;
        } else if end != RangeEnd::Complete {
            let after_last = loaded.last().map(|(key, _)| [&key[..], &[0]].concat());
            let covered = after_last.map_or_else(|| self.from.clone(), Bytes::from);
            self.records.retain(|key, _| *key < covered);
            self.end = Some(covered);
        }
        let loaded = loaded.into_iter().map(|(key, value)| (key, Some(value)));
        let written = std::mem::replace(&mut self.records, loaded.collect());
        self.records.extend(written);
        (self.load, self.has_more) = (None, end == RangeEnd::Limit);
    }
}

/// The loaded page that covers a key.
fn covering<'a>(pages: &'a [Page], family: Family, key: &[u8]) -> Option<&'a Page> {
    let mut pages = pages.iter();
    pages.find(|page| page.load.is_none() && page.spans(family, key))
}

/// Looks a record up in the pins and in the pages of one event.
fn find(pins: &Pins, pages: &[Page], family: Family, key: &[u8]) -> Option<Option<Bytes>> {
    if let Some(PinState::Loaded(value)) = pins[family as usize].get(key).map(|pin| &pin.state) {
        return Some(value.clone());
    }
    covering(pages, family, key).map(|page| page.records.get(key).cloned().flatten())
}

#[derive(Default)]
pub(super) struct Cache {
    warm: Warm,
    uncommitted: Uncommitted,
    pins: Pins,
    /// The keys that each event has pinned.
    pinned: BTreeMap<Ticket, Vec<(Family, Bytes)>>,
    pages: BTreeMap<Ticket, Vec<Page>>,
}

impl Cache {
    /// Records a write that the store has applied and that is no longer pending.
    pub(super) fn written(&mut self, family: Family, key: &[u8], value: Option<Bytes>) {
        if let Some(pin) = self.pins[family as usize].get_mut(key) {
            pin.state = PinState::Loaded(value.clone());
        }
        for page in self.pages.values_mut().flatten() {
            if page.spans(family, key) {
                let key = Bytes::copy_from_slice(key);
                page.records.insert(key, value.clone());
            }
        }
        match family {
            Family::Log => self.uncommitted.written(key, value.as_ref()),
            _ => self.warm.written(family, key, value),
        }
    }

    /// Keeps the log entries among these writes, which must become pending before the next step.
    pub(super) fn keep_entries(&mut self, writes: &[Write]) {
        for write in writes.iter().filter(|it| it.family == Family::Log) {
            if let Some(entry) = &write.value {
                self.uncommitted.insert(write.key.clone(), entry.clone());
            }
        }
    }

    /// Creates a pin or page that keeps the result of `read` in memory for an event. Returns the ID of the *load* (the background read)
    /// that the event must wait for, if any. `fresh` is an unused ID. If the function returns `fresh`, no such load is running yet, and the
    /// caller must start it.
    pub(super) fn hold(&mut self, ticket: Ticket, read: &Read, fresh: LoadId) -> Option<LoadId> {
        match read {
            Read::Record(family, key) => {
                let pinned = self.pinned.entry(ticket).or_default();
                pinned.push((*family, key.clone()));
                let warm = &mut self.warm;
                let pin = self.pins[*family as usize].entry(key.clone());
                let pin = pin.or_insert_with(|| Pin {
                    holders: 0,
                    state: warm
                        .get(*family, key)
                        .map_or(PinState::Loading(fresh), PinState::Loaded),
                });
                pin.holders += 1;
                match pin.state {
                    PinState::Loading(id) => Some(id),
                    PinState::Loaded(_) | PinState::Failed => None,
                }
            }
            Read::Range(range) => {
                self.pages.entry(ticket).or_default().push(Page {
                    family: range.family,
                    from: range.from.clone(),
                    end: range.to.clone(),
                    order: range.order,
                    load: Some(fresh),
                    has_more: false,
                    records: BTreeMap::new(),
                });
                Some(fresh)
            }
        }
    }

    /// Stores the result of a load. Discards the result if a newer write has replaced it. Also discards it if its pin or page
    /// was released, because the cache may then have missed writes during the load.
    pub(super) fn loaded(&mut self, id: LoadId, read: &Read, outcome: Outcome) {
        match read {
            Read::Record(family, key) => {
                let pin = self.pins[*family as usize].get_mut(key);
                let awaits =
                    |pin: &&mut Pin| matches!(pin.state, PinState::Loading(it) if it == id);
                let Some(pin) = pin.filter(awaits) else {
                    return;
                };
                pin.state = match outcome {
                    Outcome::Record(value) => {
                        self.warm.put(*family, key, value.clone());
                        PinState::Loaded(value)
                    }
                    Outcome::Range(..) | Outcome::Failed => PinState::Failed,
                };
            }
            Read::Range(_) => {
                let mut pages = self.pages.values_mut().flatten();
                match (pages.find(|page| page.load == Some(id)), outcome) {
                    (Some(page), Outcome::Range(records, end)) => page.fill(records, end),
                    (Some(page), _) => page.fill(Vec::new(), RangeEnd::Failed),
                    (None, _) => {}
                }
            }
        }
    }

    /// Releases the pins and pages of an event.
    pub(super) fn release(&mut self, ticket: Ticket) {
        self.pages.remove(&ticket);
        for (family, key) in self.pinned.remove(&ticket).into_iter().flatten() {
            let pins = &mut self.pins[family as usize];
            if let Some(pin) = pins.get_mut(&key) {
                pin.holders -= 1;
                if pin.holders == 0 {
                    pins.remove(&key);
                }
            }
        }
    }

    pub(super) fn has_pages(&self, ticket: Ticket) -> bool {
        self.pages.contains_key(&ticket)
    }

    /// The number of events that have pages.
    pub(super) fn page_holders(&self) -> usize {
        self.pages.len()
    }

    /// Prepares a prediction for an event. It reports missing records if `records` is set, and missing ranges if `ranges` is set.
    pub(super) fn plan<'a>(
        &'a mut self,
        pending: &'a Pending,
        ticket: Option<Ticket>,
        records: bool,
        ranges: bool,
    ) -> Plan<'a> {
        Plan {
            pending,
            uncommitted: &self.uncommitted,
            warm: &mut self.warm,
            pins: &self.pins,
            pages: pages_of(&self.pages, ticket),
            records,
            ranges,
            missing: Vec::new(),
        }
    }

    /// Returns the view through which the step of an event reads: the cache first, and then `store`.
    pub(super) fn view<'a>(
        &'a mut self,
        store: &'a dyn View,
        meter: &'a mut Meter,
        ticket: Option<Ticket>,
    ) -> CachedView<'a> {
        CachedView {
            store,
            pins: &self.pins,
            pages: pages_of(&self.pages, ticket),
            state: Mutex::new(ViewState {
                warm: &mut self.warm,
                uncommitted: &mut self.uncommitted,
                meter,
            }),
        }
    }
}

fn pages_of(pages: &BTreeMap<Ticket, Vec<Page>>, ticket: Option<Ticket>) -> &[Page] {
    let pages = ticket.and_then(|ticket| pages.get(&ticket));
    pages.map(Vec::as_slice).unwrap_or_default()
}

/// Collects the predicted reads of one step that the cache cannot serve.
pub(super) struct Plan<'a> {
    pending: &'a Pending,
    uncommitted: &'a Uncommitted,
    warm: &'a mut Warm,
    pins: &'a Pins,
    pages: &'a [Page],
    records: bool,
    ranges: bool,
    pub(super) missing: Vec<Read>,
}

impl Prefetcher for Plan<'_> {
    fn get(&mut self, family: Family, key: &Bytes) -> Option<Bytes> {
        let known = self.pending.value(family, key);
        let known = known.or_else(|| match family {
            Family::Log => self.uncommitted.get(key).cloned().map(Some),
            _ => self.warm.get(family, key),
        });
        if let Some(value) = known.or_else(|| find(self.pins, self.pages, family, key)) {
            return value;
        }
        let pin = self.pins[family as usize].get(key);
        if self.records && !pin.is_some_and(|pin| matches!(pin.state, PinState::Failed)) {
            self.missing.push(Read::Record(family, key.clone()));
        }
        None
    }

    fn scan(&mut self, range: ScanRange, visit: &mut dyn FnMut(&Bytes, &Bytes)) -> Prefetched {
        if range.to.as_ref().is_some_and(|to| *to <= range.from) {
            return Prefetched::Complete;
        }
        let page = self.pages.iter().find(|page| page.is_for(&range));
        let Some(page) = page.filter(|page| page.load.is_none()) else {
            if self.ranges && self.pages.len() + self.missing.len() < EVENT_PAGES_MAX {
                self.missing.push(Read::Range(range));
            }
            return Prefetched::Missing;
        };
        for (key, value) in range.order.arrange(page.records.iter()) {
            if let Some(value) = value {
                visit(key, value);
            }
        }
        match &page.end {
            _ if page.has_more && page.order.is_descending() => {
                Prefetched::Until(page.from.clone())
            }
            Some(end) if page.has_more => Prefetched::Until(end.clone()),
            _ => Prefetched::Complete,
        }
    }
}

/// A view that reads from the cache first and then from the store. It measures the reads that reach the store.
pub(in crate::driver) struct CachedView<'a> {
    store: &'a dyn View,
    pins: &'a Pins,
    pages: &'a [Page],
    /// Only the driver thread takes this lock, which exists because a [`View`] must be `Sync`.
    state: Mutex<ViewState<'a>>,
}

struct ViewState<'a> {
    warm: &'a mut Warm,
    uncommitted: &'a mut Uncommitted,
    meter: &'a mut Meter,
}

impl View for CachedView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut state = lock(&self.state);
        let known = match family {
            Family::Log => state.uncommitted.take(key).map(Some),
            _ => state.warm.get(family, key),
        };
        if let Some(value) = known.or_else(|| find(self.pins, self.pages, family, key)) {
            return Ok(value);
        }
        let begun = Instant::now();
        let value = self.store.get(family, key)?;
        state.meter.on_driver_read(begun.elapsed(), 1);
        state.warm.put(family, key, value.clone());
        Ok(value)
    }

    fn scan_each_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut VisitEach<'_>,
    ) -> Result<(), StoreError> {
        let (mut from, mut to) = (from, to);
        loop {
            if to.is_some_and(|to| to <= from) {
                return Ok(());
            }
            let mut loaded = self.pages.iter().filter(|page| page.load.is_none());
            let Some(page) = loaded.find(|page| page.starts(family, from, to, order)) else {
                break;
            };
            let rest = (
                Bound::Included(from),
                to.map_or(Bound::Unbounded, Bound::Excluded),
            );
            for (key, value) in order.arrange(page.records.range::<[u8], _>(rest)) {
                if let Some(value) = value
                    && visit(key, Ok(value.clone())).is_break()
                {
                    return Ok(());
                }
            }
            match page.end.as_deref() {
                _ if order.is_descending() => to = Some(&page.from[..]),
                Some(end) => from = end,
                None => return Ok(()),
            }
        }
        let (begun, mut records) = (Instant::now(), 0);
        let mut counted = |key: &[u8], value: Result<Bytes, StoreError>| {
            records += 1;
            visit(key, value)
        };
        self.store
            .scan_each_ordered(family, from, to, order, &mut counted)?;
        let took = begun.elapsed();
        lock(&self.state).meter.on_driver_read(took, records);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::ops::ControlFlow;

    use hansa_consistency::port::Reader;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::store::overlay::Overlay;
    use crate::store::{Engine, Options, open};

    fn key(rng: &mut StdRng) -> Bytes {
        vec![rng.random_range(1..12_u8)].into()
    }

    fn order(rng: &mut StdRng) -> Order {
        [Order::Ascending, Order::Descending][rng.random_range(0..2)]
    }

    /// Executes a read in the same way as a prefetch thread. A range may end early at random, as after a limit or an error.
    fn execute(store: &dyn View, read: &Read, rng: &mut StdRng) -> Outcome {
        let range = match read {
            Read::Record(family, key) => return Outcome::Record(store.get(*family, key).unwrap()),
            Read::Range(range) => range,
        };
        let mut records = Vec::new();
        let mut visit = |key: &[u8], value: Bytes| {
            records.push((Bytes::copy_from_slice(key), value));
            ControlFlow::Continue(())
        };
        let to = range.to.as_deref();
        store
            .scan(range.family, &range.from, to, &mut visit)
            .unwrap();
        if range.order.is_descending() {
            records.reverse();
        }
        let end = [RangeEnd::Complete, RangeEnd::Limit, RangeEnd::Failed];
        let end = end[rng.random_range(0..end.len())];
        if end != RangeEnd::Complete {
            records.truncate(rng.random_range(0..4));
        }
        Outcome::Range(records, end)
    }

    /// Interleaves writes, commits, loads and releases at random, and compares every read with a model.
    #[test]
    fn a_step_reads_the_newest_values_in_every_order_of_loads_and_writes() {
        for seed in 0..120 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let family = [Family::Data, Family::Log][seed as usize % 2];
            let store = open(Engine::Memory, "".as_ref(), Options::default()).unwrap();
            let (mut cache, mut pending) = (Cache::default(), Pending::default());
            let mut model = BTreeMap::new();
            let (mut unapplied, mut applied) = (VecDeque::new(), 0);
            let (mut started, mut executed) = (VecDeque::new(), VecDeque::new());
            for round in 1..200_u64 {
                let ticket = Ticket(rng.random_range(0..3));
                match rng.random_range(0..9) {
                    0 | 1 => {
                        let value = rng.random_bool(0.7).then(|| round.to_string().into());
                        let key = key(rng);
                        let write = Write { family, key, value };
                        model.insert(write.key.clone(), write.value.clone());
                        if rng.random_bool(0.5) {
                            cache.keep_entries(std::slice::from_ref(&write));
                        }
                        pending.push(round, std::slice::from_ref(&write));
                        unapplied.push_back((round, write));
                    }
                    2 => {
                        for (group, write) in unapplied.drain(..) {
                            store.apply(&[write]).unwrap();
                            applied = group;
                        }
                    }
                    3 => pending.retire(applied, |family, key, value| {
                        cache.written(family, key, value);
                    }),
                    4 => {
                        let read = match rng.random_bool(0.5) {
                            true => Read::Record(family, key(rng)),
                            false => {
                                let to = rng.random_bool(0.5).then(|| vec![9_u8].into());
                                let from = vec![rng.random_range(0..9_u8)].into();
                                let range = ScanRange::new(family, from, to, 9, 999);
                                Read::Range(range.with_order(order(rng)))
                            }
                        };
                        if cache.hold(ticket, &read, LoadId(round)) == Some(LoadId(round)) {
                            started.push_back((LoadId(round), read));
                        }
                    }
                    5 => {
                        if let Some((id, read)) = started.pop_front() {
                            let outcome = execute(&*store, &read, rng);
                            executed.push_back((id, read, outcome));
                        }
                    }
                    6 => {
                        if let Some((id, read, outcome)) = executed.pop_front() {
                            cache.loaded(id, &read, outcome);
                        }
                    }
                    7 => cache.warm = Warm::default(),
                    _ => cache.release(ticket),
                }
                let mut meter = Meter::default();
                let view = cache.view(&*store, &mut meter, Some(ticket));
                let overlay = Overlay::new(&view, &pending);
                let from = key(rng);
                let value = overlay.get(family, &from).unwrap();
                assert_eq!(value, model.get(&from).cloned().flatten(), "seed {seed}");
                let mut scanned = Vec::new();
                let mut visit = |key: &[u8], value: Bytes| {
                    scanned.push((Bytes::copy_from_slice(key), value));
                    ControlFlow::Continue(())
                };
                let (to, order) = (rng.random_bool(0.5).then(|| key(rng)), order(rng));
                overlay
                    .scan_ordered(family, &from, to.as_deref(), order, &mut visit)
                    .unwrap();
                let expected = order.arrange(model.range(from..));
                let expected = expected.filter(|(key, _)| to.as_ref().is_none_or(|to| *key < to));
                let expected = expected.filter_map(|(key, it)| Some((key.clone(), it.clone()?)));
                assert_eq!(scanned, expected.collect::<Vec<_>>(), "seed {seed}");
            }
        }
    }
}
