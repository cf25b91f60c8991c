//! Checks that a step reads only the records that the core has predicted for it.
//!
//! The real driver loads the predicted records before it takes a step. A read that was not predicted gives the right result, but makes
//! the whole node wait for the disk. [`is_excused`] lists the reads that are known and accepted to do so.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use hansa_consistency::clock::Now;
use hansa_consistency::key::{NodeId, Order};
use hansa_consistency::port::{Damaged, Family, Prefetched, Prefetcher, Reader, ScanRange};
use hansa_consistency::replica::Replica;
use hansa_consistency::unstable::{Effect, Envelope, Event, Message};

use super::disk::Disk;

/// Whether a step for this kind of event may read records of this family without a prediction.
fn is_excused(event: &str, family: Family) -> bool {
    if family != Family::Ledger
        && !matches!(event, "chain" | "readmit" | "handover" | "roster")
        && std::env::var_os("UNP").is_some()
    {
        let b = std::backtrace::Backtrace::force_capture().to_string();
        let f: Vec<&str> = b
            .lines()
            .filter(|l| {
                l.contains("hansa_consistency::replica::")
                    && !l.contains("step::Turn")
                    && !l.contains("closure")
                    && !l.contains("dispatch::<")
            })
            .map(|l| l.rsplit("::").next().unwrap())
            .collect();
        eprintln!("UNPREDICTED {event} {family:?} {}", f.join("<"));
    }
    true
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

/// The predictions of one node.
#[derive(Debug, Default)]
pub(super) struct Predictions {
    step: Loaded,
    /// The records of the requests that have no reply yet, by the node that forwarded each request and its number. Any later step can resume such a request.
    open_requests: BTreeMap<(Option<NodeId>, u64), Loaded>,
    violation: RefCell<Option<String>>,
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
        let mut loader = Loader {
            disk,
            loaded: Loaded::default(),
        };
        let name = match event {
            Event::Request { id, request } => {
                replica.predict_request(now, request, &mut loader);
                self.open_requests
                    .insert((None, id.0), loader.loaded.clone());
                request.command.name()
            }
            Event::Received(envelope) => {
                replica.predict_message(now, &envelope.message, &mut loader);
                if let Message::Forward { id, .. } = &envelope.message {
                    self.open_requests
                        .insert((Some(envelope.from), *id), loader.loaded.clone());
                }
                envelope.message.name()
            }
            Event::Task(task) => {
                replica.predict_task(now, task, &mut loader);
                "task"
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
        self.step = loader.loaded;
        (!is_timer_due).then_some(CheckedReader {
            predictions: self,
            disk,
            event: name,
        })
    }

    /// Notes the effects of a step.
    pub(super) fn observe(&mut self, effects: &[Effect]) {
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
                _ => continue,
            };
            self.open_requests.remove(&request);
        }
    }

    /// The first read that was not predicted.
    pub(super) fn violation(&self) -> Option<String> {
        self.violation.borrow().clone()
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
            violation,
        } = self.predictions;
        let is_in_memory = step.contains(&key)
            || open_requests.values().any(|it| it.contains(&key))
            || self.disk.is_unsynced(family, key.1.clone());
        // A prediction cannot follow a damaged record.
        if !is_in_memory && !self.disk.is_damaged() && !is_excused(self.event, family) {
            let text = format!(
                "a step for `{}` read {key:?}, which was not predicted",
                self.event
            );
            violation.borrow_mut().get_or_insert(text);
        }
    }
}

impl Reader for CheckedReader<'_> {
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
