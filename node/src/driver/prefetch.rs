//! Prefetching: an event waits here until the records that its step reads are in memory. A *step* passes one event to the *core*, the
//! replication state machine, on the driver thread. A *pool* of other threads reads the records, so that the step does not wait for the
//! disk.
//!
//! A *forwarded* request is a client request that another node has passed to this node.
//!
//! Events that must be stepped in the order of their arrival, such as the requests for one key, share a *lane*. The
//! core predicts the reads of each event. If the cache holds all of them, and no earlier event of the same lane is
//! waiting, the driver steps the event immediately. Otherwise the event gets a *ticket*, and passes through these
//! stages:
//!
//! 1. Its missing reads join a queue. [`Prefetch::dispatch`] passes them to the pool.
//! 2. [`Prefetch::collect`] puts the results in the cache, which holds them for the event.
//! 3. When the event is the first of its lane, [`Prefetch::next_ready`] repeats the prediction. If records are still
//!    missing, the event returns to stage 1.
//!
//! An event that is not yet the first of its lane already loads individual records, but not key ranges, so the reads of one lane overlap.
//!
//! # Reading order
//!
//! 1. `prefetch/order.rs`: the lanes and the queues.
//! 2. `prefetch/cache.rs`: the records in memory, and why they are never stale.
//! 3. `prefetch/meter.rs`: when the store is fast enough to be read without the pool.
//! 4. `prefetch/pool.rs`: the threads.
//! 5. `prefetch/uncommitted.rs`: the log entries that wait for their commit.

mod cache;
mod meter;
mod order;
mod pool;
mod uncommitted;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::OpId;
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::port::{Family, Write};
use hansa_consistency::replica::Replica;
use hansa_consistency::request::Request;
use hansa_consistency::task::BackgroundTask;

use self::cache::{Cache, CachedView};
use self::order::{Lane, Source};
use self::pool::{Completion, LoadId, Pool, Read};
use super::mailbox::{Mailbox, ReplySender};
use super::{Caller, ReadStats, now};
use crate::limits::{
    FORWARDS_OVERTAKING_MAX, PREFETCH_AHEAD_BYTES_MAX, PREFETCH_EVENT_BYTES_MAX,
    PREFETCH_SCANS_MAX, PREFETCH_THREADS_MAX,
};
use crate::store::overlay::Pending;
use crate::store::{Store, View};

pub(super) use self::meter::Meter;

/// The approximate size of a prefetched record without its key and value, in bytes.
const RECORD_BYTES: usize = 128;

/// An event that may read the store.
#[derive(Debug)]
#[allow(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation for each message"
)]
pub(super) enum Work {
    Request {
        caller: Caller,
        id: OpId,
        request: Box<Request>,
        reply_to: ReplySender,
    },
    Message {
        envelope: Envelope,
        /// The capacity that the message takes in the mailbox.
        room: u32,
    },
    Task(BackgroundTask),
}

/// Identifies a waiting event. Tickets increase in the order of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Ticket(u64);

/// An event that waits for reads, or for an earlier event.
struct Waiting {
    work: Work,
    since: Duration,
    lane: Option<Lane>,
    /// A second lane, in which the event only waits for earlier events. The event leaves this lane as soon as it reaches the front, so it
    /// does not delay the later events of this lane.
    gate: Option<Lane>,
    /// If the event is a forwarded request, its position in the arrival order of all forwarded requests.
    forward: Option<u64>,
    /// The reads that have not started, and the queue in which the event waits to start them.
    reads: VecDeque<Read>,
    queue: Option<Source>,
    /// The number of the event's reads that are running on the pool.
    loading: usize,
    /// The size of the records that were loaded for the event.
    bytes: usize,
}

/// A read on the pool.
struct Load {
    read: Read,
    waiters: Vec<Ticket>,
    /// Whether the read's duration counts toward the store's measured speed. Background scans do not count.
    is_measured: bool,
}

/// The waiting events and their reads. Only the driver thread uses it.
pub(super) struct Prefetch {
    mailbox: Arc<Mailbox>,
    pool: Pool,
    cache: Cache,
    meter: Meter,
    next_ticket: Ticket,
    waiting: BTreeMap<Ticket, Waiting>,
    /// The event that [`Prefetch::next_ready`] returned last, whose records are held until its step has ended.
    current: Option<Ticket>,
    /// Events that may have become ready.
    candidates: VecDeque<Ticket>,
    lanes: BTreeMap<Lane, BTreeSet<Ticket>>,
    requests: BTreeMap<OpId, Ticket>,
    deadlines: BTreeSet<(Duration, Ticket)>,
    /// The number of forwarded requests that have arrived. `forwards` holds those that are still waiting, by their position in the arrival
    /// order.
    forward_count: u64,
    forwards: BTreeMap<u64, Ticket>,
    queues: BTreeMap<Source, BTreeSet<Ticket>>,
    /// The queue that was served last.
    served: Source,
    next_load: LoadId,
    loads: BTreeMap<LoadId, Load>,
    /// The size of the records that were loaded for all waiting events.
    bytes: usize,
}

/// Admitting events, and deciding the order in which they are stepped.
impl Prefetch {
    pub(super) fn start(
        store: Arc<dyn Store>,
        mailbox: Arc<Mailbox>,
        meter: Meter,
    ) -> io::Result<Prefetch> {
        Ok(Prefetch {
            pool: Pool::start(store, Arc::clone(&mailbox))?,
            mailbox,
            cache: Cache::default(),
            meter,
            next_ticket: Ticket::default(),
            waiting: BTreeMap::new(),
            current: None,
            candidates: VecDeque::new(),
            lanes: BTreeMap::new(),
            requests: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            forward_count: 0,
            forwards: BTreeMap::new(),
            queues: BTreeMap::new(),
            served: Source::Node,
            next_load: LoadId(0),
            loads: BTreeMap::new(),
            bytes: 0,
        })
    }

    /// Returns `work` if the driver can step it now. Otherwise keeps it as a waiting event.
    pub(super) fn admit(
        &mut self,
        work: Work,
        replica: &Replica,
        pending: &Pending,
    ) -> Option<Work> {
        self.forward_count += u64::from(work.is_forward());
        let forward = work.is_forward().then_some(self.forward_count);
        let (mut lane, mut gate, mut is_first) = (None, None, true);
        if !self.waiting.is_empty() {
            lane = work.lane();
            if let Some(Lane::Bulk(peer, _)) = &lane {
                gate = Some(Lane::Peer(*peer)).filter(|it| self.lanes.contains_key(it));
            }
            let is_behind = lane.as_ref().is_some_and(|it| self.lanes.contains_key(it));
            if is_behind && matches!(work, Work::Task(_)) {
                // The same background task is already waiting, so drop this duplicate.
                return None;
            }
            is_first = !is_behind && gate.is_none() && self.may_overtake(forward);
        }
        let (cache, meter) = (&mut self.cache, &self.meter);
        let reads = predict(cache, meter, pending, replica, &work, None, is_first);
        if is_first && reads.is_empty() {
            return Some(work);
        }
        let ticket = self.next_ticket;
        self.next_ticket.0 += 1;
        let lane = lane.or_else(|| work.lane());
        for lane in lane.iter().chain(&gate) {
            self.lanes.entry(lane.clone()).or_default().insert(ticket);
        }
        self.forwards.extend(forward.map(|it| (it, ticket)));
        if let Work::Request {
            caller,
            id,
            request,
            ..
        } = &work
        {
            self.mailbox.charge(*caller, request);
            self.requests.insert(*id, ticket);
            self.deadlines.insert((request.deadline, ticket));
        }
        let waiting = Waiting {
            work,
            since: now().monotonic,
            lane,
            gate,
            forward,
            reads: reads.into(),
            queue: None,
            loading: 0,
            bytes: 0,
        };
        self.waiting.insert(ticket, waiting);
        self.advance(ticket);
        None
    }

    /// Takes the next waiting event that the driver can step. The driver calls [`Prefetch::stepped`] afterwards.
    pub(super) fn next_ready(&mut self, replica: &Replica, pending: &Pending) -> Option<Work> {
        while let Some(ticket) = self.candidates.pop_front() {
            let is_first = self.is_first(ticket);
            let Some(waiting) = self.waiting.get_mut(&ticket) else {
                continue;
            };
            if !is_first || waiting.loading > 0 || !waiting.reads.is_empty() {
                continue;
            }
            if waiting.bytes < PREFETCH_EVENT_BYTES_MAX {
                let (cache, meter, work) = (&mut self.cache, &self.meter, &waiting.work);
                let reads = predict(cache, meter, pending, replica, work, Some(ticket), true);
                waiting.reads = reads.into();
            }
            if !waiting.reads.is_empty() {
                self.advance(ticket);
                continue;
            }
            // The `deadline` of a forwarded request is the remaining duration and not a point in time, so subtract the time that it has
            // waited.
            if let Work::Message { envelope, .. } = &mut waiting.work
                && let Message::Forward { request, .. } = &mut envelope.message
            {
                let waited = now().monotonic.saturating_sub(waiting.since);
                request.deadline = request.deadline.saturating_sub(waited);
            }
            self.current = Some(ticket);
            return self.remove(ticket);
        }
        None
    }

    /// Releases the records of the event that [`Prefetch::next_ready`] returned.
    pub(super) fn stepped(&mut self) {
        if let Some(ticket) = self.current.take() {
            self.cache.release(ticket);
        }
    }

    /// Whether [`Prefetch::next_ready`] may return an event.
    pub(super) fn may_be_ready(&self) -> bool {
        !self.candidates.is_empty()
    }

    /// Removes a waiting request.
    pub(super) fn cancel(&mut self, id: OpId) -> Option<Work> {
        let ticket = *self.requests.get(&id)?;
        self.cache.release(ticket);
        self.remove(ticket)
    }

    /// The earliest deadline of a waiting request.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes a request whose deadline has passed.
    pub(super) fn next_expired(&mut self) -> Option<Work> {
        let first = self.deadlines.first().copied();
        let (_, ticket) = first.filter(|(deadline, _)| *deadline <= now().monotonic)?;
        self.cache.release(ticket);
        self.remove(ticket)
    }

    /// Removes all waiting events, and empties the cache. The results of the reads in flight are discarded.
    pub(super) fn clear(&mut self) -> Vec<Work> {
        let tickets: Vec<Ticket> = self.waiting.keys().copied().collect();
        let removed = tickets.into_iter().filter_map(|it| self.remove(it));
        let removed = removed.collect();
        self.candidates.clear();
        self.cache = Cache::default();
        removed
    }

    /// The number of waiting requests, including forwarded ones.
    pub(super) fn waiting_requests(&self) -> usize {
        self.requests.len() + self.forwards.len()
    }

    /// Returns a *barrier*: a ticket that is later than the tickets of all events so far.
    pub(super) fn barrier(&self) -> Ticket {
        self.next_ticket
    }

    /// Whether no event that arrived before the barrier is still waiting.
    pub(super) fn has_passed(&self, barrier: Ticket) -> bool {
        self.waiting.keys().next().is_none_or(|it| *it >= barrier)
    }

    /// Whether no other event must be stepped before this one.
    fn is_first(&self, ticket: Ticket) -> bool {
        self.waiting.get(&ticket).is_some_and(|waiting| {
            let lane = waiting.lane.as_ref().and_then(|it| self.lanes.get(it));
            waiting.gate.is_none()
                && lane.is_none_or(|it| it.first() == Some(&ticket))
                && self.may_overtake(waiting.forward)
        })
    }

    /// Whether the forwarded request at this position may be stepped now. It must be fewer than `FORWARDS_OVERTAKING_MAX` positions after
    /// the oldest waiting forwarded request. Always `true` for other events.
    fn may_overtake(&self, forward: Option<u64>) -> bool {
        let positions = forward.zip(self.forwards.keys().next());
        positions.is_none_or(|(position, oldest)| position < oldest + FORWARDS_OVERTAKING_MAX)
    }

    /// Removes an event from all indexes, and lets the events behind it move up. Does not release its records.
    fn remove(&mut self, ticket: Ticket) -> Option<Work> {
        let waiting = self.waiting.remove(&ticket)?;
        self.bytes -= waiting.bytes;
        if let Some(source) = waiting.queue {
            remove_ticket(&mut self.queues, &source, ticket);
        }
        for lane in waiting.lane.iter().chain(&waiting.gate) {
            self.leave(lane, ticket);
        }
        if let Some(position) = waiting.forward {
            self.forwards.remove(&position);
            if let Some(oldest) = self.forwards.keys().next().filter(|it| **it > position) {
                let freed = position + FORWARDS_OVERTAKING_MAX..oldest + FORWARDS_OVERTAKING_MAX;
                let freed = self.forwards.range(freed).map(|(_, ticket)| *ticket);
                self.candidates.extend(freed);
            }
        }
        if let Work::Request {
            caller,
            id,
            request,
            ..
        } = &waiting.work
        {
            self.mailbox.refund(*caller, request);
            self.requests.remove(id);
            self.deadlines.remove(&(request.deadline, ticket));
        }
        Some(waiting.work)
    }

    /// Removes an event from a lane. Events for which this lane is only a `gate` also leave it when they reach the front.
    fn leave(&mut self, lane: &Lane, ticket: Ticket) {
        remove_ticket(&mut self.lanes, lane, ticket);
        while let Some(first) = self.lanes.get(lane).and_then(BTreeSet::first).copied() {
            self.candidates.push_back(first);
            let waiting = self.waiting.get_mut(&first);
            let Some(waiting) = waiting.filter(|it| it.gate.as_ref() == Some(lane)) else {
                return;
            };
            waiting.gate = None;
            remove_ticket(&mut self.lanes, lane, first);
        }
    }
}

/// Starting and completing the reads of waiting events.
impl Prefetch {
    /// Puts an event in its queue if it has reads to start, or in `candidates` if all of its reads have ended.
    fn advance(&mut self, ticket: Ticket) {
        let Some(waiting) = self.waiting.get_mut(&ticket) else {
            return;
        };
        if waiting.reads.is_empty() {
            if waiting.loading == 0 {
                self.candidates.push_back(ticket);
            }
        } else if waiting.queue.is_none() {
            // Only a limited number of events may hold pages (loaded key ranges). An event that already holds some uses the `Node` queue,
            // which is exempt from that limit. Otherwise it could deadlock behind an event that is waiting for those pages to be released.
            let source = match self.cache.has_pages(ticket) {
                true => Source::Node,
                false => waiting.work.source(),
            };
            waiting.queue = Some(source);
            self.queues.entry(source).or_default().insert(ticket);
        }
    }

    /// Starts as many queued reads as the pool has threads for.
    ///
    /// While the driver cannot step, no event releases its records, so loading pauses at a memory limit. Loading pauses only if some event
    /// may be ready, because that event guarantees that the driver calls this function again as soon as it can step.
    pub(super) fn dispatch(&mut self, can_step: bool) {
        if !can_step && self.bytes >= PREFETCH_AHEAD_BYTES_MAX && self.may_be_ready() {
            return;
        }
        let mut started = Vec::new();
        while self.loads.len() < PREFETCH_THREADS_MAX
            && let Some((source, ticket)) = self.next_in_turn()
        {
            self.served = source;
            remove_ticket(&mut self.queues, &source, ticket);
            started.extend(self.start_read(ticket));
            self.advance(ticket);
        }
        if !started.is_empty() {
            self.pool.submit(started, self.loads.len());
        }
    }

    /// The number of reads that have started and have not been collected.
    #[cfg(test)]
    pub(super) fn reads_in_flight(&self) -> usize {
        self.loads.len()
    }

    /// Goes through the queues in round-robin order, and returns the next queue whose first event can start a read, with that event.
    fn next_in_turn(&self) -> Option<(Source, Ticket)> {
        let may_scan = self.cache.page_holders() < PREFETCH_SCANS_MAX;
        let later = (Bound::Excluded(self.served), Bound::Unbounded);
        let later = self.queues.range(later);
        let mut queues = later.chain(self.queues.range(..=self.served));
        queues.find_map(|(source, tickets)| {
            let ticket = *tickets.first()?;
            let read = self.waiting.get(&ticket)?.reads.front();
            let is_scan = matches!(read, Some(Read::Range(_)));
            (may_scan || !is_scan || *source == Source::Node).then_some((*source, ticket))
        })
    }

    /// Takes the next read of an event that has left its queue, and returns it for the pool. Returns `None` if the record is already
    /// loaded or being loaded, or if a memory limit forbids the read.
    fn start_read(&mut self, ticket: Ticket) -> Option<(LoadId, Read)> {
        let is_too_early = self.bytes >= PREFETCH_AHEAD_BYTES_MAX && !self.is_first(ticket);
        let waiting = self.waiting.get_mut(&ticket)?;
        waiting.queue = None;
        if is_too_early || waiting.bytes >= PREFETCH_EVENT_BYTES_MAX {
            waiting.reads.clear();
        }
        let read = waiting.reads.pop_front()?;
        let id = self.cache.hold(ticket, &read, self.next_load)?;
        waiting.loading += 1;
        if let Some(load) = self.loads.get_mut(&id) {
            load.waiters.push(ticket);
            return None;
        }
        self.next_load.0 += 1;
        let load = Load {
            is_measured: matches!(read, Read::Record(..)) || !waiting.work.is_background(),
            read: read.clone(),
            waiters: vec![ticket],
        };
        self.loads.insert(id, load);
        Some((id, read))
    }

    /// Takes the results of the reads that have ended.
    pub(super) fn collect(&mut self) {
        if self.loads.is_empty() {
            return;
        }
        for Completion { id, outcome, took } in self.pool.completions() {
            let Some(load) = self.loads.remove(&id) else {
                continue;
            };
            let (records, bytes) = outcome.size();
            let bytes = bytes + records * RECORD_BYTES;
            self.meter.stats.prefetched += 1;
            if load.is_measured {
                self.meter.measure(took, records);
            }
            self.cache.loaded(id, &load.read, outcome);
            for ticket in load.waiters {
                if let Some(waiting) = self.waiting.get_mut(&ticket) {
                    waiting.loading -= 1;
                    waiting.bytes += bytes;
                    self.bytes += bytes;
                    self.advance(ticket);
                }
            }
        }
    }

    /// Updates the cache with a write that the store has applied, and that the driver has dropped from its buffer of pending writes.
    pub(super) fn written(&mut self, family: Family, key: &[u8], value: Option<Bytes>) {
        self.cache.written(family, key, value);
    }

    /// Keeps the log entries among a step's writes in memory, because a later step will apply them.
    pub(super) fn keep_entries(&mut self, writes: &[Write]) {
        self.cache.keep_entries(writes);
    }

    /// Returns the view through which the next step reads: the cache first, and then `store`.
    pub(super) fn view<'a>(&'a mut self, store: &'a dyn View) -> CachedView<'a> {
        self.cache.view(store, &mut self.meter, self.current)
    }

    /// Takes the counts of reads since the last call.
    pub(super) fn take_stats(&mut self) -> ReadStats {
        std::mem::take(&mut self.meter.stats)
    }
}

/// The reads that the pool should make for an event. Ranges are read only for the first event of a lane, which bounds their memory.
fn predict(
    cache: &mut Cache,
    meter: &Meter,
    pending: &Pending,
    replica: &Replica,
    work: &Work,
    ticket: Option<Ticket>,
    is_first: bool,
) -> Vec<Read> {
    if !meter.is_slow() && !work.is_background() {
        return Vec::new();
    }
    let mut plan = cache.plan(pending, ticket, meter.is_slow(), is_first);
    let at = now();
    match work {
        Work::Request { request, .. } => replica.predict_request(at, request, &mut plan),
        Work::Message { envelope, .. } => {
            replica.predict_message(at, &envelope.message, &mut plan);
        }
        Work::Task(task) => replica.predict_task(at, task, &mut plan),
    }
    plan.missing
}

fn remove_ticket<K: Ord>(sets: &mut BTreeMap<K, BTreeSet<Ticket>>, key: &K, ticket: Ticket) {
    if let Some(set) = sets.get_mut(key) {
        set.remove(&ticket);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}
