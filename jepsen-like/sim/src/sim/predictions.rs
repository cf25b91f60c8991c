//! Checks that a step reads only the records that the core has predicted for it.
//!
//! The real driver loads the predicted records before it takes a step. A read that was not predicted gives the right result, but makes
//! the whole node wait for the disk. [`is_excused`] lists the reads that are known and accepted to do so.
//! `predictions/listings.rs` adds those of index queries and scans.

mod listings;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use hansa_consistency::clock::Now;
use hansa_consistency::effect::Effect;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Order};
use hansa_consistency::layout;
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::port::{Damaged, Family, Prefetched, Prefetcher, Reader, ScanRange, Write};
use hansa_consistency::replica::Replica;

use self::listings::Listings;
use super::disk::Disk;

/// Whether a step for this request, message or task may read records of this family without a prediction.
fn is_excused(event: &str, family: Family) -> bool {
    match (event, family) {
        // Recording a conflict reads the newest records of the conflict log, which were written recently.
        (_, Family::Ledger) => true,
        // A roster applies the ends of logs. A heartbeat can carry a roster.
        ("roster", _) | ("heartbeat", Family::Log | Family::Data) => true,
        // A new configuration or a seal is rare. It restarts the operations in progress, or applies the end of a log.
        ("chain" | "seal", _) => true,
        // These predictions only estimate where the step stops, and which shards or rows it reaches.
        ("pull" | "collect_task" | "move_task", _) => true,
        _ => false,
    }
}

/// The keys that one prediction has loaded, whether or not they have a record.
#[derive(Clone, Debug, Default)]
struct Loaded {
    keys: BTreeSet<(Family, Bytes)>,
    ranges: Vec<ScanRange>,
}

impl Loaded {
    fn contains(&self, key: &(Family, Bytes)) -> bool {
        let covers = |it: &ScanRange| {
            it.family == key.0 && it.from <= key.1 && it.to.as_ref().is_none_or(|to| key.1 < *to)
        };
        self.keys.contains(key) || self.ranges.iter().any(covers)
    }
}

/// The node that forwarded a request, if any, and the number of the request.
type RequestKey = (Option<NodeId>, u64);

/// The predictions of one node.
#[derive(Debug, Default)]
pub(super) struct Predictions {
    step: Loaded,
    /// The records of the requests that have no reply yet. Any later step can resume such a request.
    open_requests: BTreeMap<RequestKey, Loaded>,
    /// The request that the current step starts, if any.
    started: Option<RequestKey>,
    listings: Listings,
    /// The first read of the current step that was not predicted.
    missed: RefCell<Option<String>>,
    violation: Option<String>,
}

impl Predictions {
    /// Predicts a step, and returns the reader that checks it. Returns `None` if the step is not checked, because it runs timers.
    pub(super) fn predict<'a>(
        &'a mut self,
        replica: &Replica,
        now: Now,
        event: &Event,
        disk: &'a Disk,
        is_timer_due: bool,
    ) -> Option<CheckedReader<'a>> {
        self.listings.begin_step(replica, now, event);
        let mut loader = Loader {
            disk,
            loaded: Loaded::default(),
        };
        let name = match event {
            Event::Request { id, request } => {
                replica.predict_request(now, request, &mut loader);
                self.started = Some((None, id.0));
                request.command.name()
            }
            Event::Received(envelope) => {
                replica.predict_message(now, &envelope.message, &mut loader);
                if let Message::Forward { id, .. } = &envelope.message {
                    self.started = Some((Some(envelope.from), *id));
                }
                envelope.message.name()
            }
            Event::Task(task) => {
                replica.predict_task(now, task, &mut loader);
                task.name()
            }
            Event::Cancelled { id } => {
                self.open_requests.remove(&(None, id.0));
                return None;
            }
            Event::Started => {
                self.open_requests.clear();
                return None;
            }
            _ => return None,
        };
        self.open_requests
            .extend(self.started.map(|it| (it, loader.loaded.clone())));
        self.step = loader.loaded;
        (!is_timer_due).then_some(CheckedReader {
            predictions: self,
            disk,
            event: name,
        })
    }

    /// Ends a step. Two kinds of step are excused. One answers an earlier request, because a scan that waited may reach other rows by
    /// now. The other adopts a new shard epoch, which is rare and restarts all operations on the shard.
    pub(super) fn observe(&mut self, effects: &[Effect]) {
        let (started, mut missed) = (self.started.take(), self.missed.take());
        for effect in effects {
            let request = match effect {
                Effect::Reply { id, .. } => (None, id.0),
                Effect::Send {
                    to,
                    envelope:
                        Envelope {
                            message: Message::Forwarded { id, .. },
                            ..
                        },
                } => (Some(*to), *id),
                Effect::Persist(writes) => {
                    let is_epoch =
                        |it: &Write| it.family == Family::Meta && it.key.starts_with(layout::EPOCH);
                    missed = missed.filter(|_| !writes.iter().any(is_epoch));
                    continue;
                }
                _ => continue,
            };
            self.open_requests.remove(&request);
            missed = missed.filter(|_| started == Some(request));
        }
        self.violation = self.violation.take().or(missed);
    }

    /// The first read that was not predicted.
    pub(super) fn violation(&self) -> Option<String> {
        self.violation.clone()
    }
}

/// Loads the records of a prediction, as the driver's pool does.
struct Loader<'a> {
    disk: &'a Disk,
    loaded: Loaded,
}

impl Prefetcher for Loader<'_> {
    fn get(&mut self, family: Family, key: &Bytes) -> Option<Bytes> {
        self.loaded.keys.insert((family, key.clone()));
        self.disk.get(family, key).ok().flatten()
    }

    fn scan(&mut self, range: ScanRange, visit: &mut dyn FnMut(&Bytes, &Bytes)) -> Prefetched {
        let (mut records, mut bytes, mut end) = (0, 0, Prefetched::Complete);
        let mut each = |key: &[u8], value: Bytes| {
            let key = Bytes::copy_from_slice(key);
            visit(&key, &value);
            if records >= range.records || bytes >= range.bytes {
                end = Prefetched::Until(match range.order.is_descending() {
                    true => key,
                    false => Order::Descending.position_of(&key),
                });
                return ControlFlow::Break(());
            }
            records += 1;
            bytes += value.len();
            ControlFlow::Continue(())
        };
        let (from, to) = (&range.from, range.to.as_deref());
        let scanned = self
            .disk
            .scan_ordered(range.family, from, to, range.order, &mut each);
        let mut covered = range.clone();
        match &end {
            Prefetched::Until(next) if range.order.is_descending() => covered.from = next.clone(),
            Prefetched::Until(next) => covered.to = Some(next.clone()),
            _ => {}
        }
        self.loaded.ranges.push(covered);
        scanned.map_or(Prefetched::Missing, |()| end)
    }
}

/// A node's disk, during a step whose reads are checked.
pub(super) struct CheckedReader<'a> {
    predictions: &'a Predictions,
    disk: &'a Disk,
    /// The name of the step's request or message.
    event: &'static str,
}

impl CheckedReader<'_> {
    fn check(&self, family: Family, key: &[u8]) {
        let key = (family, Bytes::copy_from_slice(key));
        let Predictions {
            step,
            open_requests,
            listings,
            missed,
            ..
        } = self.predictions;
        let is_in_memory = step.contains(&key)
            || open_requests.values().any(|it| it.contains(&key))
            || self.disk.is_unsynced(family, key.1.clone());
        // A prediction cannot follow a damaged record.
        if !is_in_memory
            && !self.disk.is_damaged()
            && !is_excused(self.event, family)
            && !listings.excuses(self.disk, family, &key.1)
        {
            let text = format!(
                "a step for `{}` read {key:?}, which was not predicted",
                self.event
            );
            missed.borrow_mut().get_or_insert(text);
        }
    }
}

impl Reader for CheckedReader<'_> {
    fn depend_on(&self, family: Family, from: &[u8], to: &[u8]) {
        self.disk.depend_on(family, from, to);
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        self.check(family, key);
        self.disk.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        self.scan_ordered(family, from, to, Order::Ascending, visit)
    }

    fn scan_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        self.disk
            .scan_ordered(family, from, to, order, &mut |key, value| {
                self.check(family, key);
                visit(key, value)
            })
    }
}
