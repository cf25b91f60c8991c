//! The queues in which events wait for the *driver*, the thread that passes events to the replica one at a time. Each queued item is called
//! *mail*.
//!
//! Each *caller* (a user or a client connection) has its own queue of requests, and the driver serves the queues in turn. A caller may use
//! at most half of the request capacity that the other callers leave free. Further requests are rejected immediately. One caller's backlog
//! therefore neither delays other callers nor causes their requests to be rejected.
//!
//! The steps that finish or recover a transaction go before other requests, because rows stay locked while those steps wait.
//!
//! While the node cannot keep up, new strong requests wait until running ones have finished (`window.rs`). A request is *excess* if it has
//! waited for half of its time, and its caller's queue has not been empty for longer than its whole time. It is rejected, so that the
//! requests that start have time to finish. A burst is not rejected, because its queue is not older than its requests.
//!
//! Peer messages go before requests, because they finish work that has begun. They have a separate queue with its own byte limit. When it
//! is full, the task that reads from the peer waits, which slows the sender down. Other events need no limit, because their causes bound
//! their number. For example, each request is cancelled at most once.
//!
//! After the driver has taken a request or message, it may first have to load records from disk (a *prefetch*). The request or message
//! counts against the same limits during that wait.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::event::Event;
use hansa_consistency::key::OpId;
use hansa_consistency::message::Envelope;
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Applied, Command, Level, Reason, Refusal, Request};
use tokio::sync::{Semaphore, oneshot};

use super::barriers::BarrierQuery;
use super::caller::{Caller, Shares};
use super::clock::boottime;
use super::failure::Failure;
pub(super) use super::reply::ReplySender;
use super::tips::{ChangeSource, Demand, NewestTip};
use super::window::Window;
use crate::limits::{MAILBOX_EVENT_BYTES, OVERLOAD_AFTER, OVERLOAD_TURN_MAX, STRONG_WINDOW_POLL};
use crate::lock::lock;

/// A waiting request.
#[derive(Debug)]
struct Queued {
    id: OpId,
    /// The requests are large, so they are boxed to keep moves cheap.
    request: Box<Request>,
    reply_to: ReplySender,
    /// `None` for a part of an admitted transaction or batch, which has limits of its own and is neither held back nor rejected.
    arrived: Option<Duration>,
}

impl Queued {
    fn needs_window(&self) -> bool {
        self.arrived.is_some() && self.request.level == Level::Strong
    }

    /// Whether to reject the request. Its caller has had waiting requests for the time `backlog`.
    fn is_excess(&self, now: Duration, backlog: Duration) -> bool {
        self.arrived.is_some_and(|arrived| {
            let time = self.request.deadline.saturating_sub(arrived);
            backlog > time.max(OVERLOAD_AFTER) && now > arrived + time / 2
        })
    }
}

/// The waiting requests of one caller.
#[derive(Debug)]
struct RequestQueue {
    /// Ordered by ID.
    waiting: VecDeque<Queued>,
    /// The value of [`Inner::worked`] since which the queue has not been empty.
    since: Duration,
}

/// The most empty queues that are kept. Each keeps its capacity, which is a few hundred kilobytes at most.
const SPARE_QUEUES_MAX: usize = 16;

/// The finishing steps that the driver takes for each other request. Strict priority would let one caller's large transactions delay
/// the requests of all other callers.
const FINISHING_PER_STARTING: usize = 7;

/// One in this many items of an iteration is reserved for client requests, so that a backlog of peer messages cannot starve them.
const ITEMS_PER_REQUEST: usize = 8;

/// One item of work for the driver.
#[derive(Debug)]
pub(super) enum Mail {
    /// A client request.
    Request {
        caller: Caller,
        id: OpId,
        request: Box<Request>,
        reply_to: ReplySender,
    },
    /// A message from a peer.
    Received {
        envelope: Envelope,
        /// The mailbox capacity that the message occupies until the driver calls [`Mailbox::free_room`].
        room: u32,
    },
    /// Any other event, which is passed to the replica unchanged.
    Event(Event),
    /// A subscription to the tips of a keyspace: the positions up to which its change streams may read (`tips.rs`).
    Listen(
        ChangeSource,
        std::sync::Arc<Demand>,
        tokio::sync::watch::Sender<NewestTip>,
    ),
    /// A request for a tip as soon as this region's resolved timestamp has reached the time.
    TipWanted(ChangeSource, hansa_consistency::clock::Hlc),
    /// A group commit could not be made durable.
    Failed(Failure),
    /// The sender is notified when the effects of all earlier events have been carried out.
    Flush(oneshot::Sender<()>),
    /// A request for the replica's progress in barriers (`barriers.rs`).
    Barriers(BarrierQuery),
    /// Stops the driver after all acknowledged writes are durable.
    Stop,
}

/// Why the mailbox rejected a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MailboxError {
    /// The caller has too many waiting requests.
    Full,
    /// The driver has ended, or is about to.
    Closed,
}

/// The approximate memory that a waiting request uses, in bytes.
fn weight(request: &Request) -> usize {
    MAILBOX_EVENT_BYTES + weight_of(&request.command)
}

/// The size of a command's keys and values, in bytes.
fn weight_of(command: &Command) -> usize {
    let row = command.row();
    let payload = match command {
        Command::Put(_, bytes) | Command::AddItem(_, bytes) => bytes.len(),
        Command::CompareAndSet(_, expected, value) => {
            let expected = match expected {
                Expect::Absent => 0,
                Expect::Etag(bytes) | Expect::Value(bytes) => bytes.len(),
            };
            expected + value.as_ref().map_or(0, Bytes::len)
        }
        Command::Scan(scan) => scan.range.start().len() + scan.range.end().len(),
        Command::QueryIndex(query) => {
            let selection = &query.selection;
            selection.matched.len() + selection.range.start().len() + selection.range.end().len()
        }
        Command::Replace(_, _, value) => value.as_ref().map_or(0, Bytes::len),
        Command::Merge(_, _, state) => state.size(),
        Command::Alter(_, alteration) => alteration.size(),
        Command::Atomic(_, changes) => changes.iter().map(weight_of).sum(),
        Command::Intent(_, step) => step.size(),
        Command::Copy(_, copy) => copy.size(),
        Command::Get(_)
        | Command::GetState(_)
        | Command::Delete(_)
        | Command::Touch(_)
        | Command::Increment(..)
        | Command::AddElement(_)
        | Command::RemoveElement(_) => 0,
    };
    row.map_or(0, |row| row.as_bytes().len()) + payload
}

/// The queue between the node's tasks and the driver's thread.
#[derive(Debug)]
pub(super) struct Mailbox {
    inner: Mutex<Inner>,
    woken: Condvar,
    /// The free capacity for peer messages, in bytes.
    room: Semaphore,
    room_max: u32,
}

#[derive(Debug)]
struct Inner {
    /// All mail other than client requests. It is taken first.
    mail: VecDeque<Mail>,
    /// The steps that finish or recover a transaction.
    finishing: CallerQueues,
    /// The strong requests that start only while the window is open.
    paced: CallerQueues,
    /// All other requests.
    starting: CallerQueues,
    /// Whether `paced` goes before `starting` for the next request. They take turns.
    is_paced_first: bool,
    window: Window,
    /// The time for which the driver has been able to take requests. It excludes stalls.
    worked: Duration,
    /// The time of the driver's last iteration.
    taken_at: Duration,
    /// The time since which the driver has not emptied the mailbox.
    backlog_since: Option<Instant>,
    /// The bytes of each caller's waiting requests.
    shares: Shares,
    poked: bool,
    /// Whether the end of the next commit wakes the driver.
    awaits_commit: bool,
    /// Whether the driver is waiting and has not been woken yet.
    is_asleep: bool,
    /// Whether new mail is rejected. Queued mail can still be taken.
    closed: bool,
    /// Whether to deliver `Stop` after all other mail.
    stopping: bool,
}

/// A queue of requests for each caller. The callers take turns.
#[derive(Debug, Default)]
struct CallerQueues {
    requests: BTreeMap<Caller, RequestQueue>,
    /// Empty queues for reuse. The driver empties a queue in most iterations, and the caller's next request would allocate another.
    spare: Vec<VecDeque<Queued>>,
    /// The callers that have waiting requests, in round-robin order.
    turns: VecDeque<Caller>,
}

impl CallerQueues {
    fn push(&mut self, caller: Caller, queued: Queued, worked: Duration) {
        let queue = self.requests.entry(caller).or_insert_with(|| RequestQueue {
            waiting: self.spare.pop().unwrap_or_default(),
            since: worked,
        });
        let waiting = &mut queue.waiting;
        if waiting.is_empty() {
            self.turns.push_back(caller);
        }
        // Another thread may have queued a later ID first.
        let position = match waiting.back() {
            Some(last) if last.id > queued.id => waiting.partition_point(|it| it.id < queued.id),
            _ => waiting.len(),
        };
        waiting.insert(position, queued);
    }

    /// Takes the oldest request of the next caller in round-robin order. The caller's excess requests before it move to `rejected`.
    fn pop(
        &mut self,
        now: Duration,
        worked: Duration,
        shares: &mut Shares,
        rejected: &mut Vec<ReplySender>,
    ) -> Option<(Caller, Queued)> {
        loop {
            let caller = self.turns.pop_front()?;
            let queue = self.requests.get_mut(&caller)?;
            let queued = queue.waiting.pop_front()?;
            let is_excess = queued.is_excess(now, worked.saturating_sub(queue.since));
            if queue.waiting.is_empty() {
                let emptied = self.requests.remove(&caller);
                self.spare.extend(emptied.map(|it| it.waiting));
                self.spare.truncate(SPARE_QUEUES_MAX);
            } else if is_excess {
                self.turns.push_front(caller);
            } else {
                self.turns.push_back(caller);
            }
            shares.give_back(caller, weight(&queued.request));
            if !is_excess {
                return Some((caller, queued));
            }
            rejected.push(queued.reply_to);
        }
    }

    /// Removes a queued request, and returns whether it was found.
    fn withdraw(&mut self, caller: Caller, id: OpId, shares: &mut Shares) -> bool {
        let Some(RequestQueue { waiting, .. }) = self.requests.get_mut(&caller) else {
            return false;
        };
        let position = waiting.binary_search_by_key(&id, |it| it.id).ok();
        let Some(queued) = position.and_then(|it| waiting.remove(it)) else {
            return false;
        };
        if waiting.is_empty() {
            self.requests.remove(&caller);
            self.turns.retain(|it| *it != caller);
        }
        shares.give_back(caller, weight(&queued.request));
        true
    }
}

impl Inner {
    fn is_empty(&self) -> bool {
        self.paced.turns.is_empty() && !self.has_ready()
    }

    /// Whether the driver can take an item now.
    fn has_ready(&self) -> bool {
        !self.mail.is_empty()
            || !self.finishing.turns.is_empty()
            || !self.starting.turns.is_empty()
            || (!self.paced.turns.is_empty() && self.window.is_open())
            || self.stopping
    }

    fn enqueue(&mut self, caller: Caller, queued: Queued) {
        let is_pacing = self.window.is_limited() || !self.paced.turns.is_empty();
        let queues = if queued.request.command.ends_transaction() {
            &mut self.finishing
        } else if is_pacing && queued.needs_window() {
            &mut self.paced
        } else {
            &mut self.starting
        };
        queues.push(caller, queued, self.worked);
    }

    /// Takes the next request. `taken` is the number of requests that the driver has already taken in this iteration.
    fn next_request(
        &mut self,
        taken: usize,
        now: Duration,
        rejected: &mut Vec<ReplySender>,
    ) -> Option<Mail> {
        let paced = self.window.is_open().then_some(&mut self.paced);
        let mut order = [Some(&mut self.finishing), Some(&mut self.starting), paced];
        let is_starting_turn = taken % (FINISHING_PER_STARTING + 1) == FINISHING_PER_STARTING;
        if self.is_paced_first {
            order.swap(1, 2);
        }
        if is_starting_turn {
            order.rotate_left(1);
        }
        let mut order = order.into_iter().flatten();
        let (caller, mut queued) =
            order.find_map(|it| it.pop(now, self.worked, &mut self.shares, rejected))?;
        if !queued.request.command.ends_transaction() {
            self.is_paced_first = !self.is_paced_first;
        }
        if queued.needs_window() {
            queued.reply_to.count_as(self.window.start());
        }
        Some(Mail::Request {
            caller,
            id: queued.id,
            request: queued.request,
            reply_to: queued.reply_to,
        })
    }

    /// Moves up to `max` items into `into`, and returns the reply channels of the requests to reject.
    fn take(&mut self, into: &mut VecDeque<Mail>, max: usize, now: Duration) -> Vec<ReplySender> {
        let passed = now.saturating_sub(std::mem::replace(&mut self.taken_at, now));
        if max > 0 {
            self.worked += passed.min(OVERLOAD_TURN_MAX);
        }
        let (end, mut rejected) = (into.len().saturating_add(max), Vec::new());
        let first = self.mail.len().min(max - max / ITEMS_PER_REQUEST);
        into.extend(self.mail.drain(..first));
        let before = into.len();
        while into.len() < end
            && let Some(request) = self.next_request(into.len() - before, now, &mut rejected)
        {
            into.push_back(request);
        }
        let rest = self.mail.len().min(end - into.len());
        into.extend(self.mail.drain(..rest));
        self.window.observe(now, self.mail.is_empty());
        if into.len() < end && self.stopping {
            self.stopping = false;
            into.push_back(Mail::Stop);
        }
        if self.is_empty() {
            self.backlog_since = None;
        }
        rejected
    }

    /// Removes a queued request, and returns whether it was found.
    fn withdraw(&mut self, caller: Caller, id: OpId) -> bool {
        self.starting.withdraw(caller, id, &mut self.shares)
            || self.paced.withdraw(caller, id, &mut self.shares)
            || self.finishing.withdraw(caller, id, &mut self.shares)
    }
}

impl Mailbox {
    /// Creates a mailbox with these capacities for requests and for peer messages.
    pub(super) fn new(request_bytes_max: usize, peer_bytes_max: usize) -> Mailbox {
        let room_max = u32::try_from(peer_bytes_max).unwrap_or(u32::MAX);
        Mailbox {
            inner: Mutex::new(Inner {
                mail: VecDeque::new(),
                finishing: CallerQueues::default(),
                paced: CallerQueues::default(),
                starting: CallerQueues::default(),
                is_paced_first: false,
                window: Window::default(),
                worked: Duration::ZERO,
                taken_at: Duration::ZERO,
                backlog_since: None,
                shares: Shares::of(request_bytes_max),
                poked: false,
                awaits_commit: false,
                is_asleep: false,
                closed: false,
                stopping: false,
            }),
            woken: Condvar::new(),
            room: Semaphore::new(room_max as usize),
            room_max,
        }
    }

    /// Locks the queues. A poisoned lock is ignored, because each change of a queue is a single call that a panic cannot leave half done.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Wakes the driver only if it is waiting. A notification costs a system call even without a waiter
    /// (`sys/sync/condvar/futex.rs` in the standard library), and a busy node receives much mail between two waits.
    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        if inner.backlog_since.is_none() && !inner.is_empty() {
            inner.backlog_since = Some(Instant::now());
        }
        let was_asleep = std::mem::take(&mut inner.is_asleep);
        drop(inner);
        if was_asleep {
            self.woken.notify_one();
        }
    }

    /// For how long the mailbox has not been empty. No item has waited longer.
    pub(super) fn backlog(&self) -> Duration {
        let inner = self.lock();
        let since = inner.backlog_since.filter(|_| !inner.is_empty());
        since.map_or(Duration::ZERO, |it| it.elapsed())
    }

    /// Queues a request, or rejects it immediately.
    pub(super) fn request(
        &self,
        caller: Caller,
        id: OpId,
        request: Request,
        reply_to: ReplySender,
    ) -> Result<(), MailboxError> {
        let queued = Queued {
            id,
            request: Box::new(request),
            reply_to,
            arrived: Some(boottime()),
        };
        let mut inner = self.lock();
        if inner.closed {
            return Err(MailboxError::Closed);
        }
        if !inner.shares.take(caller, weight(&queued.request)) {
            return Err(MailboxError::Full);
        }
        inner.enqueue(caller, queued);
        self.wake(inner);
        Ok(())
    }

    /// Queues several requests, even if they exceed the caller's share.
    pub(super) fn admitted_requests(
        &self,
        caller: Caller,
        requests: Vec<(OpId, Box<Request>, ReplySender)>,
    ) {
        let mut inner = self.lock();
        for (id, request, reply_to) in requests {
            if inner.closed {
                let _ = reply_to.send(Err(super::stopping(Applied::No)));
            } else {
                inner.shares.charge(caller, weight(&request));
                let queued = Queued {
                    id,
                    request,
                    reply_to,
                    arrived: None,
                };
                inner.enqueue(caller, queued);
            }
        }
        self.wake(inner);
    }

    /// Counts a request against its caller's capacity again, because the driver has taken the request but it must wait for a prefetch.
    pub(super) fn charge(&self, caller: Caller, request: &Request) {
        self.lock().shares.charge(caller, weight(request));
    }

    /// Reverses [`Mailbox::charge`].
    pub(super) fn refund(&self, caller: Caller, request: &Request) {
        self.lock().shares.give_back(caller, weight(request));
    }

    /// Frees `room` bytes of capacity, which were occupied by peer messages that the driver has now handled.
    pub(super) fn free_room(&self, room: usize) {
        self.room.add_permits(room);
    }

    /// Cancels a request whose caller has stopped waiting.
    pub(super) fn cancel(&self, caller: Caller, id: OpId) {
        if !self.lock().withdraw(caller, id) {
            self.put(Mail::Event(Event::Cancelled { id }));
        }
    }

    /// Queues a peer message of size `bytes`, waiting for capacity. A message that is larger than the total capacity waits until all
    /// capacity is free, and then occupies all of it.
    pub(super) async fn received(&self, envelope: Envelope, bytes: usize) {
        let bytes = bytes.saturating_add(MAILBOX_EVENT_BYTES);
        let room = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.room_max);
        // An error means the semaphore is closed: the driver has ended, and the message is lost with it.
        if let Ok(permit) = self.room.acquire_many(room).await {
            permit.forget();
            self.put(Mail::Received { envelope, room });
        }
    }

    /// Like [`Mailbox::received`], for several messages whose total size is `bytes`. Each occupies an equal part of the capacity.
    pub(super) async fn received_all(&self, envelopes: Vec<Envelope>, bytes: usize) {
        let count = envelopes.len().max(1);
        let each =
            (bytes.div_ceil(count) + MAILBOX_EVENT_BYTES).min(self.room_max as usize / count);
        let Ok(permit) = self
            .room
            .acquire_many((each * envelopes.len()) as u32)
            .await
        else {
            return;
        };
        permit.forget();
        let mut inner = self.lock();
        if !inner.closed {
            let room = each as u32;
            let mail = envelopes.into_iter();
            inner
                .mail
                .extend(mail.map(|envelope| Mail::Received { envelope, room }));
            self.wake(inner);
        }
    }

    /// Queues mail that does not count against a limit.
    pub(super) fn put(&self, mail: Mail) {
        let mut inner = self.lock();
        if !inner.closed {
            inner.mail.push_back(mail);
            self.wake(inner);
        }
    }

    /// Rejects new mail, and makes the driver stop after it has taken the queued mail.
    pub(super) fn stop(&self) {
        let mut inner = self.lock();
        (inner.closed, inner.stopping) = (true, true);
        self.wake(inner);
    }

    /// Wakes the driver without mail, for example because a prefetch has ended.
    pub(super) fn poke(&self) {
        let mut inner = self.lock();
        inner.poked = true;
        self.wake(inner);
    }

    /// Makes the end of the next commit wake the driver. After this call, the driver must check whether a commit has just ended.
    pub(super) fn await_commit(&self) {
        self.lock().awaits_commit = true;
    }

    /// Reports the end of a commit, or that a group can overlap. This wakes the driver only if it has called [`Mailbox::await_commit`].
    pub(super) fn report_commit(&self) {
        let mut inner = self.lock();
        if std::mem::take(&mut inner.awaits_commit) {
            inner.poked = true;
            self.wake(inner);
        }
    }

    /// Moves up to `max` items into `into`, and rejects the excess requests that it meets.
    ///
    /// If no item is ready or `max` is 0, first waits for an item that it can take, or for a call of [`Mailbox::poke`].
    /// `patience` limits the wait, and `None` means no limit.
    pub(super) fn take(&self, into: &mut VecDeque<Mail>, max: usize, patience: Option<Duration>) {
        let mut inner = self.lock();
        // Nothing signals that the window has opened, so poll while requests wait for it.
        let is_polling = max > 0 && !inner.paced.turns.is_empty();
        let patience = match is_polling {
            true => Some(patience.unwrap_or(Duration::MAX).min(STRONG_WINDOW_POLL)),
            false => patience,
        };
        let idle = |inner: &mut Inner| {
            let has_nothing = inner.is_empty() || (is_polling && !inner.has_ready());
            inner.is_asleep = !inner.poked && (has_nothing || max == 0);
            inner.is_asleep
        };
        inner = match patience {
            Some(patience) => {
                let waited = self.woken.wait_timeout_while(inner, patience, idle);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
            None => {
                let waited = self.woken.wait_while(inner, idle);
                waited.unwrap_or_else(PoisonError::into_inner)
            }
        };
        (inner.poked, inner.is_asleep) = (false, false);
        let rejected = inner.take(into, max, boottime());
        drop(inner);
        for reply_to in rejected {
            let message = "this node cannot keep up with the requests of this user or connection, so this request was not applied; \
                           retry later, or send fewer requests";
            let _ = reply_to.send(Err(Refusal::not_applied(Reason::Overloaded, message)));
        }
    }

    /// Rejects new mail, discards the queued mail, and returns the reply channels of the queued requests.
    pub(super) fn close(&self) -> Vec<ReplySender> {
        self.room.close();
        let mut inner = self.lock();
        inner.closed = true;
        inner.mail.clear();
        let finishing = std::mem::take(&mut inner.finishing).requests.into_values();
        let starting = std::mem::take(&mut inner.starting).requests.into_values();
        let paced = std::mem::take(&mut inner.paced).requests.into_values();
        let queues = finishing.chain(starting).chain(paced);
        let requests = queues.flat_map(|it| it.waiting);
        requests.map(|it| it.reply_to).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hansa_consistency::clock::Hlc;
    use hansa_consistency::key::{ClusterId, KeyspaceId, NodeId, Row};
    use hansa_consistency::message::Message;
    use hansa_consistency::transaction::{IntentStep, TransactionId};

    use super::*;
    use crate::limits::{STRONG_WINDOW_INTERVAL, STRONG_WINDOW_MIN};

    const ROOM: usize = 16 * MAILBOX_EVENT_BYTES;

    fn link_up(node: u16) -> Mail {
        Mail::Event(Event::LinkUp(NodeId(node)))
    }

    #[test]
    fn mail_is_taken_in_order_and_in_bounded_batches() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        (0..5).for_each(|node| mailbox.put(link_up(node)));
        let mut taken = VecDeque::new();
        mailbox.take(&mut taken, 3, None);
        assert_eq!(taken.len(), 3);
        mailbox.take(&mut taken, 3, None);
        let nodes: Vec<_> = taken
            .iter()
            .map(|mail| match mail {
                Mail::Event(Event::LinkUp(node)) => node.0,
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(nodes, [0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_driver_without_capacity_is_woken_by_an_explicit_signal_but_not_by_mail() {
        let mailbox = Arc::new(Mailbox::new(ROOM, ROOM));
        mailbox.put(link_up(0));
        let mut taken = VecDeque::new();
        mailbox.take(&mut taken, 0, Some(Duration::from_millis(1)));
        assert!(taken.is_empty());
        let poker = Arc::clone(&mailbox);
        let poking = std::thread::spawn(move || poker.poke());
        mailbox.take(&mut taken, 0, None);
        assert!(taken.is_empty());
        poking.join().unwrap();
    }

    #[test]
    fn a_driver_without_capacity_can_still_be_woken_after_new_mail_has_arrived() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let until_asleep = || {
            while !mailbox.lock().is_asleep {
                std::thread::yield_now();
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(|| mailbox.take(&mut VecDeque::new(), 0, None));
            until_asleep();
            mailbox.put(link_up(0));
            until_asleep();
            mailbox.poke();
        });
        let inner = mailbox.lock();
        assert_eq!(
            (inner.is_asleep, inner.poked, inner.mail.len()),
            (false, false, 1)
        );
    }

    #[test]
    fn a_commit_wakes_the_driver_only_if_the_driver_is_waiting_for_a_commit() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let is_poked_by_commit = || {
            mailbox.report_commit();
            std::mem::take(&mut mailbox.lock().poked)
        };
        assert!(!is_poked_by_commit());
        mailbox.await_commit();
        assert!(is_poked_by_commit());
        assert!(!is_poked_by_commit());
    }

    #[test]
    fn a_closed_mailbox_accepts_no_mail() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        mailbox.put(link_up(0));
        ask(&mailbox, Caller::NODE, 1, 0).unwrap();
        assert_eq!(mailbox.close().len(), 1);
        mailbox.put(link_up(1));
        assert_eq!(ask(&mailbox, Caller::NODE, 2, 0), Err(MailboxError::Closed));
        assert_eq!(mailbox.close().len(), 0);
        assert!(mailbox.lock().is_empty());
    }

    #[test]
    fn stop_is_delivered_after_all_queued_mail() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        ask(&mailbox, Caller::NODE, 1, 0).unwrap();
        mailbox.stop();
        mailbox.put(link_up(1));
        let mut taken = VecDeque::new();
        mailbox.take(&mut taken, usize::MAX, None);
        assert!(matches!(taken[0], Mail::Request { .. }));
        assert!(matches!(taken[1], Mail::Stop));
        assert_eq!(taken.len(), 2);
    }

    fn ask(mailbox: &Mailbox, caller: Caller, id: u64, bytes: usize) -> Result<(), MailboxError> {
        let (reply_to, _) = oneshot::channel();
        mailbox.request(caller, OpId(id), put(bytes), reply_to.into())
    }

    /// Takes up to `max` items, and returns their request IDs. `None` stands for mail that is not a request.
    fn next(mailbox: &Mailbox, max: usize) -> Vec<Option<u64>> {
        let mut taken = VecDeque::new();
        mailbox.take(&mut taken, max, None);
        let number = |mail: Mail| match mail {
            Mail::Request { id, .. } => Some(id.0),
            _ => None,
        };
        taken.into_iter().map(number).collect()
    }

    #[test]
    fn callers_take_turns_and_do_not_delay_peer_events() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let (greedy, modest) = (Caller::fresh(), Caller::fresh());
        let full = (0..).find(|id| ask(&mailbox, greedy, *id, 0).is_err());
        assert_eq!(full, Some(8), "half of the room");
        ask(&mailbox, modest, 100, 0).unwrap();
        ask(&mailbox, modest, 101, 0).unwrap();
        (0..3).for_each(|node| mailbox.put(link_up(node)));
        assert_eq!(next(&mailbox, 5), [None, None, None, Some(0), Some(100)]);
        mailbox.cancel(greedy, OpId(1));
        assert_eq!(next(&mailbox, 3), [Some(2), Some(101), Some(3)]);
        // The driver has already taken this request, so cancelling it queues an event for the replica: the `None` below.
        mailbox.cancel(greedy, OpId(3));
        assert_eq!(next(&mailbox, 2), [None, Some(4)]);
    }

    #[test]
    fn peer_events_go_first_but_do_not_starve_requests() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        (0..4).for_each(|id| ask(&mailbox, Caller::NODE, id, 0).unwrap());
        (0..100).for_each(|node| mailbox.put(link_up(node)));
        assert_eq!(next(&mailbox, 16).iter().flatten().count(), 2);
    }

    const DEADLINE: Duration = Duration::from_secs(5);

    /// Queues a put with the default deadline, at a time that the test chooses.
    fn arrive(inner: &mut Inner, caller: Caller, id: u64, level: Level, now: Duration) {
        let queued = Queued {
            id: OpId(id),
            request: Box::new(Request::new(put(0).command, level, now + DEADLINE)),
            reply_to: ReplySender::from(oneshot::channel().0),
            arrived: Some(now),
        };
        inner.enqueue(caller, queued);
    }

    #[test]
    fn strong_requests_wait_for_running_ones_after_the_driver_has_fallen_behind() {
        let (mailbox, now) = (Mailbox::new(ROOM, ROOM), STRONG_WINDOW_INTERVAL);
        let (mut inner, mut running) = (mailbox.lock(), VecDeque::new());
        inner.window.observe(now, false);
        for id in 0..1000 {
            arrive(&mut inner, Caller::NODE, id, Level::Strong, now);
        }
        inner.take(&mut running, usize::MAX, now);
        assert_eq!(running.len(), STRONG_WINDOW_MIN);
        assert!(!inner.has_ready() && !inner.is_empty());

        // A weak request passes them, and another caller does not wait for the whole backlog.
        arrive(&mut inner, Caller::NODE, 1000, Level::Eventual, now);
        arrive(&mut inner, Caller::fresh(), 1001, Level::Strong, now);
        let mut taken = VecDeque::new();
        inner.take(&mut taken, usize::MAX, now);
        running.truncate(STRONG_WINDOW_MIN - 2);
        inner.take(&mut taken, usize::MAX, now);
        let ids = taken.iter().filter_map(|mail| match mail {
            Mail::Request { id, .. } => Some(id.0),
            _ => None,
        });
        assert_eq!(
            ids.collect::<Vec<_>>(),
            [1000, STRONG_WINDOW_MIN as u64, 1001]
        );
        drop(inner);
        assert_eq!(mailbox.close().len(), 1000 - STRONG_WINDOW_MIN - 1);
    }

    #[test]
    fn a_burst_is_not_rejected_even_after_a_stall() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let mut inner = mailbox.lock();
        for id in 0..300 {
            arrive(&mut inner, Caller::NODE, id, Level::Strong, Duration::ZERO);
        }
        for turn in 0..300 {
            let now = Duration::from_millis(1900 + 10 * turn);
            assert!(inner.take(&mut VecDeque::new(), 1, now).is_empty());
        }
        assert!(inner.is_empty());
    }

    #[test]
    fn a_lasting_overload_rejects_only_the_excess_of_its_caller() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let (greedy, modest) = (Caller::fresh(), Caller::fresh());
        let (mut inner, mut served_modest) = (mailbox.lock(), 0);
        // Six requests arrive for every two that the driver takes.
        for turn in 0..1500 {
            let now = Duration::from_millis(10 * turn);
            for (id, caller) in (6 * turn..).zip([modest, greedy, greedy, greedy, greedy, greedy]) {
                arrive(&mut inner, caller, id, Level::Strong, now);
            }
            let mut taken = VecDeque::new();
            let rejected = inner.take(&mut taken, 2, now);
            assert!(rejected.is_empty() || now > DEADLINE);
            assert_eq!(taken.len(), 2);
            for mail in taken {
                if let Mail::Request {
                    caller, request, ..
                } = mail
                {
                    served_modest += usize::from(caller == modest);
                    assert!(now <= DEADLINE || request.deadline >= now + DEADLINE / 2);
                }
            }
        }
        assert_eq!(served_modest, 1500);
    }

    #[test]
    fn finishing_steps_go_first_but_take_turns_and_do_not_starve_other_requests() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let (greedy, modest) = (Caller::fresh(), Caller::fresh());
        let finish = |id: u64| {
            let row = Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap();
            let attempt = TransactionId {
                started: Hlc(1),
                session: id,
                seq: 2,
            };
            let command = Command::Intent(row, IntentStep::Inspect(attempt));
            let request = Request::new(command, Level::Strong, Duration::ZERO);
            (
                OpId(id),
                Box::new(request),
                ReplySender::from(oneshot::channel().0),
            )
        };
        ask(&mailbox, greedy, 1, 0).unwrap();
        ask(&mailbox, greedy, 2, 0).unwrap();
        mailbox.admitted_requests(greedy, (10..19).map(finish).collect());
        mailbox.admitted_requests(modest, vec![finish(100)]);
        mailbox.cancel(greedy, OpId(11));
        let order = [10, 100, 12, 13, 14, 15, 16, 1, 17, 18, 2];
        assert_eq!(next(&mailbox, 20), order.map(Some));
    }

    #[test]
    fn a_backlog_lasts_until_the_driver_has_emptied_the_mailbox() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        mailbox.put(link_up(0));
        let since = mailbox.lock().backlog_since;
        ask(&mailbox, Caller::NODE, 1, 0).unwrap();
        next(&mailbox, 1);
        assert!(since.is_some());
        assert_eq!(mailbox.lock().backlog_since, since);
        next(&mailbox, 1);
        assert_eq!(mailbox.lock().backlog_since, None);
    }

    #[test]
    fn requests_that_arrive_out_of_order_can_be_cancelled() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        for id in [4, 1, 3, 2] {
            ask(&mailbox, Caller::NODE, id, 0).unwrap();
        }
        mailbox.cancel(Caller::NODE, OpId(3));
        assert_eq!(next(&mailbox, 4), [Some(1), Some(2), Some(4)]);
    }

    fn put(bytes: usize) -> Request {
        let row = Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap();
        Request::new(
            Command::Put(row, vec![0; bytes].into()),
            Level::Eventual,
            Duration::ZERO,
        )
    }

    #[test]
    fn requests_over_the_byte_limit_are_rejected_until_some_are_taken() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let half = ROOM / 2 - MAILBOX_EVENT_BYTES - 64;
        ask(&mailbox, Caller::NODE, 1, half).unwrap();
        assert_eq!(
            ask(&mailbox, Caller::NODE, 2, half),
            Err(MailboxError::Full)
        );
        assert_eq!(next(&mailbox, 1), [Some(1)]);
        ask(&mailbox, Caller::NODE, 3, half).unwrap();
    }

    #[test]
    fn a_request_that_waits_for_a_prefetch_still_counts_against_its_callers_limit() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let half = ROOM / 2 - MAILBOX_EVENT_BYTES - 64;
        mailbox.charge(Caller::NODE, &put(half));
        let refused = ask(&mailbox, Caller::NODE, 1, half);
        assert_eq!(refused, Err(MailboxError::Full));
        mailbox.refund(Caller::NODE, &put(half));
        ask(&mailbox, Caller::NODE, 2, half).unwrap();
    }

    #[tokio::test]
    async fn peer_messages_that_arrive_together_keep_their_order_and_free_all_of_their_capacity() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let numbered = |from: u16| Envelope::new(ClusterId(1), NodeId(from), Message::StartAsk);
        // The last frame exceeds the total capacity.
        for count in [0_u16, 3, 100] {
            let sent: Vec<Envelope> = (0..count).map(numbered).collect();
            mailbox.received_all(sent.clone(), 1000).await;
            assert_eq!(mailbox.room.available_permits() < ROOM, count > 0);
            let (mut taken, mut received) = (VecDeque::new(), Vec::new());
            mailbox.take(&mut taken, 1000, Some(Duration::ZERO));
            for mail in taken {
                if let Mail::Received { envelope, room } = mail {
                    mailbox.free_room(room as usize);
                    received.push(envelope);
                }
            }
            assert_eq!(received, sent);
            assert_eq!(mailbox.room.available_permits(), ROOM);
        }
    }

    #[tokio::test]
    async fn peer_messages_over_the_byte_limit_wait_until_some_are_handled() {
        let mailbox = Mailbox::new(ROOM, ROOM);
        let envelope = Envelope {
            cluster: ClusterId(1),
            from: NodeId(1),
            start: 1,
            incarnation: 1,
            store_sequence: 0,
            configuration: 0,
            hlc: Hlc::ZERO,
            clocks: None,
            marks_weak_writes: false,
            omitted: Vec::new(),
            also: Vec::new(),
            message: Message::StartAsk,
        };
        let handle_one = || {
            let mut taken = VecDeque::new();
            mailbox.take(&mut taken, 1, None);
            match taken.pop_front() {
                Some(Mail::Received { room, .. }) => mailbox.free_room(room as usize),
                other => panic!("{other:?}"),
            }
        };
        // A message that exceeds the total capacity is also admitted, but only into an empty queue.
        for (bytes, must_wait) in [(ROOM / 2, false), (ROOM * 2, true), (ROOM / 2, true)] {
            let next = mailbox.received(envelope.clone(), bytes);
            let mut next = std::pin::pin!(next);
            let patience = Duration::from_millis(20);
            let waits = tokio::time::timeout(patience, next.as_mut()).await.is_err();
            assert_eq!(waits, must_wait);
            if waits {
                handle_one();
                next.await;
            }
        }
        handle_one();
        assert_eq!(mailbox.room.available_permits(), ROOM);
    }
}
