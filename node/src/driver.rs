//! The driver: runs the core, and executes its effects on the disk and the network.
//!
//! The core ([`Replica`]) is a state machine without I/O that holds all shards of a node. One call of
//! [`Replica::handle`], a *step*, takes an event and returns effects: writes, messages and replies. The driver is the
//! node's only caller of that function. Async tasks reach the driver through a [`DriverHandle`].
//!
//! # Group commit
//!
//! A *group* collects the effects of consecutive steps. Its writes go to the store as one atomic batch with one sync.
//! Three stages form a pipeline:
//!
//! - The *driver thread* steps the core and fills the open group.
//! - The *apply* stage writes one group at a time to the store, which is then synced.
//! - The *release* stage sends the messages and replies of each durable group.
//!
//! The *commit threads* share the last two stages and the syncs.
//!
//! The open group grows while the previous group is being synced, so a slow disk leads to larger groups instead of more
//! syncs. Only a light load with votes overlaps the syncs of several groups (`driver/pipeline.rs`). A write that is not yet durable is
//! *pending*. Each step reads the store with the pending writes laid over it, so the core always sees its own writes.
//!
//! A batch has one write for each record, however many of its steps wrote that record. The log positions and the *store
//! sequence*, a counter that increases as the node writes, change in nearly every step. The core therefore encodes them
//! only once for each group.
//!
//! # When replies and messages leave
//!
//! The core's memory is ahead of the disk, so the driver must hold back anything that a crash could make untrue. The
//! core decides what may leave immediately (`consistency/src/durability.rs`), and the simulator runs the same
//! rules. Everything else leaves in order, after the sync of its group, including messages from the node to itself. A
//! vote also waits for the *sequence file*, a copy of the store sequence outside the store, which lets the next startup
//! detect a store that lost its newest writes ([`crate::store::sequence`]). That file is normally synced concurrently
//! with the store.
//!
//! For example, on a single-node cluster, three eventual requests arrive while group 7 is being synced:
//!
//! 1. `put a = 1` adds its writes and its reply to group 8.
//! 2. `get a` reads the pending write, so its reply also waits in group 8. An earlier reply could show a value that a
//!    crash then loses.
//! 3. `get b` reads only durable data and is answered immediately.
//!
//! When group 7 is durable, a commit thread syncs group 8 and then sends the first two replies.
//!
//! # Prefetching
//!
//! A step reads the store synchronously, so a read from the disk would delay every request, vote and heartbeat. The driver
//! therefore asks the core which records an event will read. If some are not in memory, the event waits outside the core
//! while a pool of threads loads them, and the driver handles other events.
//!
//! - An event whose records are cached is stepped immediately, unless an earlier event for the same key is waiting. A
//!   peer's log entries and heartbeats also keep their order.
//! - A waiting request counts against the limits of its caller. It can be cancelled, and it fails with `applied NO` at
//!   its deadline, at shutdown and after a disk failure.
//! - Scans, peers' requests for log entries, shard transfers, repair and the search for tombstones load one page at a
//!   time in the same way. Change streams, backups and digests read snapshots on other threads.
//! - While reads take less time than a handoff to the pool, the driver thread itself makes the reads for requests and
//!   votes.
//! - A step also reads any record that was not predicted or that the pool failed to read. Predictions therefore affect
//!   only latency, and all read errors take the same path. [`ReadStats`] counts the reads on the driver thread.
//!
//! # Disk failures
//!
//! - While free space is below the *reserve*, the space that the node tries to keep free, the node forwards or rejects the writes
//!   that add data (`driver/shortage.rs`).
//! - A batch that is rejected for lack of space, or any failed sync, ends the replica's *life*: the period since the
//!   replica was last opened from the store. The replica in memory is ahead of the store, so the driver discards it
//!   together with all pending writes. Waiting writes fail with `applied NO` if no part of them can have reached the
//!   store or a peer, and with `applied MAYBE` otherwise. The node writes and sends nothing more, so its peers see it
//!   fall silent.
//! - Eventual reads continue from the store. They add nothing to a session token, because the values that they return
//!   may not survive.
//! - The driver probes a full disk every [`DISK_FULL_RETRY`](crate::limits::DISK_FULL_RETRY). When there is space, it
//!   opens a new replica from the store under a new *start number*, a number that increases with every startup, as
//!   after a restart.
//! - A failed read also ends the life, and no effect of its step is executed. The core treats such a failure as damaged
//!   data, so those effects could make the node stop voting. If the system was only short of file descriptors or
//!   memory, the driver retries as for a full disk.
//! - Any other failure lasts until the node is restarted, because the disk's contents are unknown after a failed sync.
//!
//! # Reading order
//!
//! 1. This file: starting and stopping the driver, and its handle.
//! 2. `driver/mailbox.rs`: the queues of events that wait for the driver thread. `driver/window.rs` limits the running strong requests.
//! 3. `driver/caller.rs`: fair shares of capacity for each caller.
//! 4. `driver/turns.rs`: the loop of the driver thread.
//! 5. `driver/group.rs`: the contents of a group.
//! 6. `driver/pipeline.rs`: the commit threads.
//! 7. `driver/failure.rs`: the errors for open requests after a disk failure.
//! 8. `driver/tips.rs`: durable positions for change streams.
//! 9. `driver/wanted.rs`: cancellation of long scans.
//! 10. `driver/clock.rs`: the time that the core sees.
//! 11. `driver/prefetch.rs`: events that wait for their records.
//! 12. `driver/shortage.rs`: what a node accepts while its disk is nearly full.
//! 13. `driver/intents.rs`: the locks of transactions, and the queue for their recovery.
//! 14. `driver/indexes.rs`: the calls that concern secondary indexes.
//! 15. `driver/jump_log.rs`: the log lines about a jump of the clocks.
//! 16. `driver/barriers.rs`: the writes from before a unique index, and the rows that arrive without its check.
//! 17. `driver/budget.rs`, `driver/reply.rs`: the memory budget for requests and replies, and the charge for the result of a read.

mod barriers;
pub(crate) mod budget;
mod caller;
mod clock;
mod failure;
mod group;
mod indexes;
mod intents;
mod jump_log;
mod mailbox;
mod pipeline;
mod prefetch;
mod reply;
mod shortage;
mod tips;
mod turns;
mod wanted;
mod window;

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fmt, io};

use hansa_consistency::clock::{Now, TimeStatus};
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::{Configuration, Proposal};
use hansa_consistency::effect::Note;
use hansa_consistency::event::Event;
use hansa_consistency::eviction::Eviction;
use hansa_consistency::flow::LinkReport;
use hansa_consistency::gap::Gap;
use hansa_consistency::key::{NodeId, OpId, RegionId, ShardId};
use hansa_consistency::layout;
use hansa_consistency::limits::OPEN_REQUESTS_MAX;
use hansa_consistency::message::Envelope;
use hansa_consistency::port::{Damaged, Family, Reader};
use hansa_consistency::replica::{Config, Opened, Replica, Status, digest};
use hansa_consistency::request::{Applied, Command, Level, Reason, Refusal, Reply, Request};
use tokio::sync::{oneshot, watch};

use self::intents::IntentReports;
use self::mailbox::{Mail, Mailbox, MailboxError};
use self::pipeline::{GroupProgress, Pipeline, PipelineShared};
use self::prefetch::{Meter, Prefetch};
use self::reply::ReplySender;
use self::turns::DriverLoop;
use crate::limits::{
    DEADLINE_GRACE, DISK_SILENT_MAX, MAILBOX_PEER_BYTES_MAX, MAILBOX_REQUEST_BYTES_MAX,
};
use crate::lock::lock;
use crate::mutant::DiskRules;
use crate::store::overlay::{Overlay, Pending};
use crate::store::sequence::SequenceFile;
use crate::store::{Store, StoreError, View};

pub(crate) use self::barriers::{BarrierReports, QueuedRow, listed_unique_indexes};
pub(crate) use self::budget::{
    Awaited, Behind, Budget, BudgetPart, Charge, GroupMemory, Holder, ReadAhead, RemotePlace,
    RemotePlaces, RequestMemory, StallWatch, Transfer, Transfers,
};
pub(crate) use self::caller::Caller;
pub(crate) use self::caller::Shares;
pub(crate) use self::clock::now;
pub(crate) use self::tips::{ChangeSource, Demand, NewestTip, Tip};

/// How often to check whether a snapshot has become durable.
const DURABLE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Sends messages to other nodes.
pub(crate) trait PeerSender: Send + Sync + 'static {
    /// Queues a message for a peer without blocking. It may drop the message, because the core tolerates loss.
    fn send(&self, to: NodeId, envelope: Envelope);
}

/// Receives reports from the driver, for metrics. The methods run on the driver's threads and must not block.
pub(crate) trait Observer: Send + Sync + 'static {
    /// The core reported a rare event.
    fn note(&self, note: Note);
    /// A group became durable.
    fn group(&self, group: &GroupStats);
    /// The sequence file was synced.
    fn sequence_synced(&self, took: Duration);
    /// The node's condition changed.
    fn condition(&self, condition: &Condition);
    /// Reports the reads of the store since the last call.
    fn reads(&self, _reads: &ReadStats) {}
}

/// Counts of the reads that the driver's cache could not serve. A scan counts as one read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReadStats {
    /// Reads on the prefetch pool.
    pub(crate) prefetched: u64,
    /// Reads on the driver thread.
    pub(crate) direct: u64,
    /// Reads on the driver thread that took so long that they probably waited for the disk.
    pub(crate) blocking: u64,
}

/// Statistics of one committed group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GroupStats {
    /// The number of steps that added a write or an output to the group.
    pub(crate) events: usize,
    /// The number of records that the group changed. Several writes to one record count once.
    pub(crate) writes: usize,
    /// The total size of the keys and values of those records.
    pub(crate) bytes: usize,
    /// The time to apply and sync the batch.
    pub(crate) took: Duration,
}

/// Whether the node accepts writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    /// The disk works and accepts writes.
    Serving,
    /// The disk is full. The node rejects writes that add data. If even its reserve runs out, it serves only eventual reads.
    DiskFull,
    /// The disk failed. The node serves only eventual reads until it is restarted. If the cause is a shortage of file descriptors or
    /// memory, the node recovers when the shortage ends.
    DiskFailed(Arc<str>),
    /// The node's region was *evicted*: the cluster has continued to collect tombstones without it, so the store is outdated. The node is
    /// about to restart with an empty store.
    Outdated(Eviction),
}

/// Returns a new start number for the node. The number is durable when the function returns.
pub(crate) type NextStart = Box<dyn FnMut() -> io::Result<u64> + Send>;

/// The arguments of [`spawn`].
pub(crate) struct DriverParts {
    /// A replica that was just opened on `store` and has not yet received `Event::Started`.
    pub(crate) replica: Replica,
    /// The replica's configuration, used to reopen the replica after a full disk.
    pub(crate) config: Config,
    /// The values from the identity file (`identity.rs`) with which the replica was opened: the start number, the data loss flag, and the
    /// *incarnation*, which identifies the node as a writer until it loses data.
    pub(crate) opened: Opened,
    /// The replica's store. All of its contents must be durable.
    pub(crate) store: Arc<dyn Store>,
    /// The file that holds the store sequence. It must not be ahead of the store.
    pub(crate) sequence: SequenceFile,
    /// Supplies the new start number when the replica is reopened after a disk failure.
    pub(crate) next_start: NextStart,
    /// Sends the messages to peers.
    pub(crate) outbound: Arc<dyn PeerSender>,
    /// Receives reports for metrics.
    pub(crate) observer: Arc<dyn Observer>,
}

/// A running driver. Dropping it without [`Driver::stop`] acts like killing the process: pending writes are lost, and the replies and
/// messages that wait for them are not sent.
pub(crate) struct Driver {
    handle: DriverHandle,
    progress: Arc<GroupProgress>,
    thread: Option<JoinHandle<()>>,
}

/// The driver did not stop in time because the disk hangs. Its threads still hold the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the node did not shut down in time because the disk is not responding")]
pub struct Stuck;

/// Starts the driver's threads, and sends `Event::Started` to the replica.
///
/// # Errors
/// The operating system cannot create a thread.
pub(crate) fn spawn(parts: DriverParts) -> io::Result<Driver> {
    let meter = Meter::new(parts.replica.store_sequence() > 0);
    start_with(parts, DiskRules::of_process(), meter)
}

fn start_with(mut parts: DriverParts, rules: DiskRules, meter: Meter) -> io::Result<Driver> {
    parts.replica.read_catalogs_with(listed_unique_indexes);
    let mailbox = Mailbox::new(MAILBOX_REQUEST_BYTES_MAX, MAILBOX_PEER_BYTES_MAX);
    let mailbox = Arc::new(mailbox);
    let progress = Arc::<GroupProgress>::default();
    *lock(&progress.time) = parts.replica.time_status();
    *lock(&progress.indexes) = parts.replica.index_progress();
    *lock(&progress.unchecked) = parts.replica.unchecked_rows();
    let shared = PipelineShared {
        node: parts.config.node,
        store: Arc::clone(&parts.store),
        mailbox: Arc::clone(&mailbox),
        progress: Arc::clone(&progress),
        outbound: parts.outbound,
        observer: parts.observer,
        rules,
    };
    let (status, status_seen) = watch::channel(Arc::new(parts.replica.status(now())));
    let (condition, condition_seen) = watch::channel(Condition::Serving);
    let handle = DriverHandle {
        mailbox: Arc::clone(&mailbox),
        store: Arc::downgrade(&parts.store),
        progress: Arc::clone(&progress),
        next_id: Arc::default(),
        open: Arc::new(Mutex::new(Shares::of(OPEN_REQUESTS_MAX))),
        status: status_seen,
        condition: condition_seen,
    };
    let prefetch = Prefetch::start(Arc::clone(&parts.store), Arc::clone(&mailbox), meter)?;
    let pipeline = Pipeline::start(&shared, parts.sequence, parts.replica.store_sequence())?;
    let driver_loop = DriverLoop::new(
        turns::ReplicaOrigin {
            replica: parts.replica,
            config: parts.config,
            opened: parts.opened,
            next_start: parts.next_start,
        },
        shared,
        pipeline,
        prefetch,
        status,
        condition,
    );
    let thread = std::thread::Builder::new()
        .name("hansa-driver".to_owned())
        .spawn(move || {
            // Close the mailbox however the loop ends, even by a panic, so that no request waits forever.
            let _close = CloseAtEnd(mailbox);
            driver_loop.run();
        })?;
    Ok(Driver {
        handle,
        progress,
        thread: Some(thread),
    })
}

struct CloseAtEnd(Arc<Mailbox>);

impl Drop for CloseAtEnd {
    fn drop(&mut self) {
        drop(self.0.close());
    }
}

impl Driver {
    /// Returns a handle for sending requests and events to the driver.
    pub(crate) fn handle(&self) -> DriverHandle {
        self.handle.clone()
    }

    /// Stops the driver: rejects open requests, makes all acknowledged writes durable, and ends the threads.
    ///
    /// # Errors
    /// [`Stuck`] if stopping takes longer than `within`. Acknowledged writes are durable even then.
    pub(crate) async fn stop(mut self, within: Duration) -> Result<(), Stuck> {
        self.handle.mailbox.stop();
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        let ended = tokio::time::timeout(within, self.handle.ended()).await;
        ended.map_err(|_| Stuck)?;
        // The thread has finished its work, so this does not block for long.
        let _ = thread.join();
        Ok(())
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.progress.abandoned.store(true, Ordering::Release);
            self.handle.mailbox.stop();
            let _ = thread.join();
        }
    }
}

/// A handle through which any task can send requests and events to the driver.
#[derive(Clone)]
pub(crate) struct DriverHandle {
    mailbox: Arc<Mailbox>,
    /// Weak, so that the store closes when the driver ends, even if handles remain.
    store: Weak<dyn Store>,
    progress: Arc<GroupProgress>,
    next_id: Arc<AtomicU64>,
    /// The number of open requests of each caller. The callers share the replica's limit of `OPEN_REQUESTS_MAX`.
    open: Arc<Mutex<Shares>>,
    status: watch::Receiver<Arc<Status>>,
    condition: watch::Receiver<Condition>,
}

/// An open request. Dropping the guard before the request has an outcome cancels the request.
struct RequestGuard<'a> {
    handle: &'a DriverHandle,
    caller: Caller,
    /// The ID of the request to cancel on drop, or `None` if there is nothing to cancel.
    id: Option<OpId>,
}

impl<'a> RequestGuard<'a> {
    /// Returns `None` if the caller already has too many open requests.
    fn open(handle: &'a DriverHandle, caller: Caller) -> Option<RequestGuard<'a>> {
        let granted = handle.shares().take(caller, 1);
        // Create the guard only if the request was counted, because dropping the guard decrements the caller's count.
        granted.then(|| RequestGuard {
            handle,
            caller,
            id: None,
        })
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.handle.shares().give_back(self.caller, 1);
        if let Some(id) = self.id {
            self.handle.mailbox.cancel(self.caller, id);
        }
    }
}

impl DriverHandle {
    /// Locks the counts of open requests. A poisoned lock is ignored, because the counts are valid at every moment.
    fn shares(&self) -> MutexGuard<'_, Shares> {
        lock(&self.open)
    }

    /// Sends a request to the replica. A reply to a write means that the write is as durable as its level promises. Dropping the
    /// future cancels the request, but a write that has begun may still take effect.
    ///
    /// # Errors
    /// The core's error, or one of these: [`Reason::Overloaded`] if this [`Caller`] has too many waiting requests,
    /// [`Reason::StoreFailed`] if the disk is full or has failed, and [`Reason::ShuttingDown`] if the node is stopping.
    pub(crate) async fn submit(&self, request: Request) -> Result<Reply, Refusal> {
        let full = || {
            Refusal::not_applied(
                Reason::Overloaded,
                "too many requests from this connection are queued on this node; retry later",
            )
        };
        let caller = Caller::current();
        let mut guard = RequestGuard::open(self, caller).ok_or_else(full)?;
        let id = OpId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let read = request.command.is_read();
        let (sender, outcome) = oneshot::channel();
        let memory = read.then(RequestMemory::current).flatten();
        let reply_to = ReplySender::for_request(sender, memory);
        self.mailbox
            .request(caller, id, request, reply_to)
            .map_err(|refused| match refused {
                MailboxError::Full => full(),
                MailboxError::Closed => stopping(Applied::No),
            })?;
        guard.id = Some(id);
        let outcome = outcome.await;
        guard.id = None;
        outcome.unwrap_or_else(|_| {
            Err(stopping(match read {
                true => Applied::No,
                false => Applied::Maybe,
            }))
        })
    }

    /// Sends the requests of an admitted transaction or batch together, and returns their results in order. They count against the caller's
    /// share, but are never rejected for exceeding it. A request fails shortly after its deadline even if the driver does not reply.
    pub(crate) async fn submit_admitted(
        &self,
        caller: Caller,
        requests: Vec<Request>,
    ) -> Vec<Result<Reply, Refusal>> {
        let count = requests.len();
        let (mut mail, mut open) = (Vec::with_capacity(count), Vec::with_capacity(count));
        self.shares().charge(caller, count);
        let group = GroupMemory::current();
        for request in requests {
            let id = OpId(self.next_id.fetch_add(1, Ordering::Relaxed));
            let guard = RequestGuard {
                handle: self,
                caller,
                id: Some(id),
            };
            let applied = if request.command.is_read() {
                Applied::No
            } else {
                Applied::Maybe
            };
            let (reply_to, outcome) = oneshot::channel();
            open.push((guard, outcome, applied, request.deadline + DEADLINE_GRACE));
            let reply_to = ReplySender::for_step(reply_to, group.as_ref(), &request.command);
            mail.push((id, Box::new(request), reply_to));
        }
        self.mailbox.admitted_requests(caller, mail);
        let mut results = Vec::with_capacity(count);
        // The last request usually ends last, so the others need no timer and do not wake this task.
        for (mut guard, mut outcome, applied, deadline) in open.into_iter().rev() {
            if !outcome.is_empty() {
                guard.id.take();
                results.push(
                    outcome
                        .try_recv()
                        .unwrap_or_else(|_| Err(stopping(applied))),
                );
                continue;
            }
            let left = deadline.saturating_sub(self.monotonic());
            results.push(match tokio::time::timeout(left, outcome).await {
                Ok(outcome) => {
                    guard.id.take();
                    outcome.unwrap_or_else(|_| Err(stopping(applied)))
                }
                Err(_) => {
                    let message = "the deadline passed because this node is responding very slowly; use another node";
                    Err(Refusal { applied, ..Refusal::not_applied(Reason::DeadlineExceeded, message) })
                }
            });
        }
        results.reverse();
        results
    }

    /// For how long the driver has had waiting events without a break.
    pub(crate) fn backlog(&self) -> Duration {
        self.mailbox.backlog()
    }

    pub(crate) fn intents(&self) -> &IntentReports {
        &self.progress.intents
    }

    /// Whether the disk allows the replica to accept the values that its peers propose.
    pub(crate) fn accepts_proposals(&self) -> bool {
        let shortage = self.store.upgrade().and_then(|it| it.shortage());
        match self.condition() {
            Condition::Serving => true,
            Condition::DiskFull => shortage.is_some_and(|it| !shortage::is_severe(it)),
            Condition::DiskFailed(_) | Condition::Outdated(_) => false,
        }
    }

    /// Queues a peer's message whose encoded size is `bytes`. Waits while the queue is full, which slows the sender down.
    pub(crate) async fn deliver(&self, envelope: Envelope, bytes: usize) {
        self.mailbox.received(envelope, bytes).await;
    }

    /// Like [`Self::deliver`], for several messages whose total encoded size is `bytes`.
    pub(crate) async fn deliver_all(&self, envelopes: Vec<Envelope>, bytes: usize) {
        self.mailbox.received_all(envelopes, bytes).await;
    }

    /// Reports that a connection to a peer was established.
    pub(crate) fn link_up(&self, node: NodeId) {
        self.mailbox.put(Mail::Event(Event::LinkUp(node)));
    }

    /// Reports that the connection to a peer was lost.
    pub(crate) fn link_down(&self, node: NodeId) {
        self.mailbox.put(Mail::Event(Event::LinkDown(node)));
    }

    /// Reports the progress of a busy link to or from a peer.
    pub(crate) fn link_busy(&self, node: NodeId, report: LinkReport) {
        self.mailbox.put(Mail::Event(Event::LinkBusy(node, report)));
    }

    /// From now on, makes the replica reject the client requests that peers forward to it.
    pub(crate) fn begin_shutdown(&self) {
        self.mailbox.put(Mail::Event(Event::BeginShutdown));
    }

    /// Waits until the driver has handled all earlier events and peer messages, has sent the resulting replies and messages, and has
    /// published its status. Returns `false` if the driver ended or the disk failed first. This call has no timeout of its own.
    pub(crate) async fn flush(&self) -> bool {
        let (done, flushed) = oneshot::channel();
        self.mailbox.put(Mail::Flush(done));
        flushed.await.is_ok()
    }

    /// Starts to compare all rows with every peer. Differences are repaired if `mend` is set, and otherwise only counted.
    pub(crate) fn repair(&self, mend: bool) {
        self.mailbox.put(Mail::Event(Event::Repair { mend }));
    }

    /// Makes the replica fetch a row from a peer, because its stored record is damaged.
    pub(crate) fn report_damaged_row(&self, row: hansa_consistency::key::Row) {
        self.mailbox.put(Mail::Event(Event::DamagedRow(row)));
    }

    /// Asks the core to evict a region that will not return soon, so that tombstone collection continues without that region. Nothing
    /// happens if the core rejects the eviction.
    pub(crate) fn evict(&self, region: RegionId) {
        self.mailbox.put(Mail::Event(Event::Evict(region)));
    }

    /// Reports that the node has merged all *late writes* (`late.rs`): the writes that remained only in its old stores when its region was
    /// evicted.
    pub(crate) fn late_merged(&self) {
        self.mailbox.put(Mail::Event(Event::LateMerged));
    }

    /// Reports that every node can read this *stored format*, a version of the on-disk records and the peer protocol.
    pub(crate) fn format(&self, format: u8) {
        self.mailbox.put(Mail::Event(Event::Format(format)));
    }

    /// Proposes the next version of the *configuration*, the cluster metadata that all nodes agree on. The status shows which configuration
    /// was decided.
    pub(crate) fn propose(&self, proposal: Proposal) {
        self.mailbox.put(Mail::Event(Event::Propose(proposal)));
    }

    /// Passes a decided configuration to the replica, whose store may not have it yet.
    pub(crate) fn configured(&self, chosen: Arc<Configuration>) {
        self.mailbox.put(Mail::Event(Event::Configuration(chosen)));
    }

    /// Subscribes to the *tips* of a keyspace: the positions up to which its change streams may read. The subscription lasts
    /// until the receiver is dropped or the driver ends.
    pub(crate) fn listen(
        &self,
        source: ChangeSource,
        demand: Arc<Demand>,
    ) -> watch::Receiver<NewestTip> {
        let (to, tips) = watch::channel(None);
        self.mailbox.put(Mail::Listen(source, demand, to));
        tips
    }

    /// Makes the replica read its clock, which an idle replica would not do. The replica can then advance the timestamps up to which change
    /// streams may read. Call this when a change stream waits for a time that has now passed, such as the expiry of a row.
    pub(crate) fn resolve_now(&self) {
        self.mailbox.put(Mail::Event(Event::Listening(true)));
    }

    /// Makes the driver publish a tip as soon as this region's resolved timestamp has reached `time`, even if no row has changed.
    pub(crate) fn request_tip(&self, source: ChangeSource, time: hansa_consistency::clock::Hlc) {
        self.mailbox.put(Mail::TipWanted(source, time));
    }

    /// Waits until the node learns that its region was evicted, which makes its store outdated.
    pub(crate) async fn outdated(&self) -> Eviction {
        let mut condition = self.condition.clone();
        loop {
            if let Condition::Outdated(eviction) = *condition.borrow_and_update() {
                return eviction;
            }
            if condition.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The replica's latest status, which is at most about [`STATUS_INTERVAL`](crate::limits::STATUS_INTERVAL) old.
    pub(crate) fn status(&self) -> Arc<Status> {
        Arc::clone(&self.status.borrow())
    }

    /// The shards that the replica could not recover after a data loss. At least as recent as [`Self::status`].
    pub(crate) fn unrecoverable_shards(&self) -> Vec<ShardId> {
        lock(&self.progress.unrecoverable).clone()
    }

    /// Whether the replica has the quorums of its regional shards. At least as recent as [`Self::status`].
    pub(crate) fn is_regional_available(&self) -> bool {
        self.progress.is_regional_available.load(Ordering::Acquire)
    }

    /// The time ranges in which this node may have lost writes. At least as recent as [`Self::status`].
    pub(crate) fn own_gaps(&self) -> Vec<Gap> {
        lock(&self.progress.gaps).clone()
    }

    /// Waits for a status that this handle has not seen yet. Returns `false` if the driver has ended.
    pub(crate) async fn next_status(&mut self) -> bool {
        self.status.changed().await.is_ok()
    }

    /// The node's current condition, which shows whether its disk allows it to accept writes.
    pub(crate) fn condition(&self) -> Condition {
        self.condition.borrow().clone()
    }

    /// Describes the free and the required disk space. The text is appended to "the disk is full".
    pub(crate) fn shortage_figures(&self) -> String {
        let shortage = self.store.upgrade().and_then(|it| it.shortage());
        shortage.map(shortage::figures).unwrap_or_default()
    }

    /// Waits until the driver has ended, for any reason.
    pub(crate) async fn ended(&self) {
        let mut condition = self.condition.clone();
        while condition.changed().await.is_ok() {}
    }

    /// Computes the digest of one shard's rows as eventual reads see them.
    ///
    /// # Errors
    /// As for [`Self::read_snapshot`].
    pub(crate) async fn shard_digest(&self, shard: ShardId) -> Result<u128, Refusal> {
        let freeze = move |store: &dyn Store| store.freeze(&(shard..=shard));
        self.read_view(freeze, move |reader| digest(reader, shard))
            .await
    }

    /// Runs `read` on a separate thread, with a snapshot taken during the call. `read` must not read more than a page of bounded size.
    /// Dropping the future stops a scan after the current record.
    ///
    /// # Errors
    /// [`Reason::Damaged`] if a record is damaged, [`Reason::StoreFailed`] if the store cannot be read for another reason, and
    /// [`Reason::ShuttingDown`] if the driver has ended.
    async fn read_snapshot<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Reader) -> Result<T, Damaged> + Send + 'static,
    ) -> Result<T, Refusal> {
        self.read_view(|store| store.snapshot(), read).await
    }

    /// Like [`Self::read_snapshot`], with the view that `open` returns.
    async fn read_view<T: Send + 'static>(
        &self,
        open: impl FnOnce(&dyn Store) -> Result<Box<dyn View>, StoreError> + Send + 'static,
        read: impl FnOnce(&dyn Reader) -> Result<T, Damaged> + Send + 'static,
    ) -> Result<T, Refusal> {
        let store = self.store.upgrade().ok_or_else(|| stopping(Applied::No))?;
        let waiting = Arc::new(());
        let by = Arc::downgrade(&waiting);
        let refusal = |reason| {
            move |error: &dyn fmt::Display| Refusal::not_applied(reason, error.to_string())
        };
        let read = move || {
            let failed = refusal(Reason::StoreFailed);
            let view = open(&*store).map_err(|error| failed(&error))?;
            let nothing = Pending::default();
            let overlay = Overlay::new(&*view, &nothing);
            let reader = &overlay;
            read(&wanted::CancellableReader { reader, by }).map_err(|damaged| {
                match overlay.take_failure() {
                    Some(error) => failed(&error),
                    None => refusal(Reason::Damaged)(&damaged),
                }
            })
        };
        let result = match tokio::task::spawn_blocking(read).await {
            Ok(result) => result,
            Err(error) => Err(refusal(Reason::StoreFailed)(&error)),
        };
        drop(waiting);
        result
    }

    /// Takes a snapshot of the store, to read one page of bounded size on a separate thread. Longer reads need
    /// [`Self::freeze_durably`]. All data in the snapshot is durable, so a crash cannot undo it. While the node writes, this call takes about
    /// [`SEQUENCE_SYNC_INTERVAL`](crate::limits::SEQUENCE_SYNC_INTERVAL).
    ///
    /// # Errors
    /// [`Reason::StoreFailed`] if the store cannot be read or the disk does not respond, and [`Reason::ShuttingDown`] if the driver
    /// has ended.
    pub(crate) async fn durable_view(&self) -> Result<Box<dyn View>, Refusal> {
        self.open_durably(|store| store.snapshot()).await
    }

    /// Like [`Self::durable_view`], but returns a frozen view of some shards (`Store::freeze`), which may be held for a long time.
    pub(crate) async fn freeze_durably(
        &self,
        shards: RangeInclusive<ShardId>,
    ) -> Result<Box<dyn View>, Refusal> {
        self.open_durably(move |store| store.freeze(&shards)).await
    }

    async fn open_durably(
        &self,
        open: impl FnOnce(&dyn Store) -> Result<Box<dyn View>, StoreError> + Send + 'static,
    ) -> Result<Box<dyn View>, Refusal> {
        let store = self.store.upgrade().ok_or_else(|| stopping(Applied::No))?;
        let failed = |error: &dyn fmt::Display| {
            let message = format!("{error}; try another node");
            Refusal::not_applied(Reason::StoreFailed, message)
        };
        let read = move || {
            let view = open(&*store)?;
            // This sequence is read later, so it covers every batch in the view.
            let sequence = store.get(Family::Meta, layout::SEQUENCE)?;
            Ok::<_, StoreError>((view, sequence))
        };
        let read = tokio::task::spawn_blocking(read).await;
        let (view, sequence) = read
            .map_err(|error| failed(&error))?
            .map_err(|error| failed(&error))?;
        let shown = sequence.map_or(Ok(0), |record| u64::from_record(&record));
        let shown = shown.map_err(|error| failed(&error))?;
        let begun = Instant::now();
        // The snapshot is durable once the pipeline has published its store sequence. That sends no notification, so poll.
        while self.progress.sequence.load(Ordering::Acquire) < shown {
            if begun.elapsed() > DISK_SILENT_MAX {
                return Err(failed(&"the disk is not responding"));
            }
            tokio::time::sleep(DURABLE_POLL_INTERVAL).await;
        }
        Ok(view)
    }

    /// The current *cluster time*, which runs steadily. Use it to measure durations and to compare with timestamps in requests.
    pub(crate) fn now(&self) -> Now {
        self.status.borrow().time(now())
    }

    /// Returns a hybrid clock value that is above `floor`, above the core's clock at its latest reply, and above all earlier results.
    /// The core does not adopt the value.
    pub(crate) fn next_hlc(&self, floor: u64) -> u64 {
        self.progress.hlc.fetch_max(floor, Ordering::AcqRel);
        self.progress.hlc.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// How cluster time relates to *calendar time*, which the clocks of a majority of regions show. At least as recent as [`Self::status`].
    pub(crate) fn time_status(&self) -> TimeStatus {
        *lock(&self.progress.time)
    }

    /// The current calendar time, in milliseconds since 1970. Use it for dates that users state. It can go back.
    pub(crate) fn calendar_ms(&self) -> u64 {
        let lead_ms = self.time_status().lead_ms;
        self.now().wall_ms.saturating_add_signed(-lead_ms)
    }

    /// The latest date that has certainly passed, in milliseconds since 1970. Use it before an irreversible action.
    pub(crate) fn passed_ms(&self) -> u64 {
        let unconfirmed_ms = self.time_status().unconfirmed_ms;
        self.now().wall_ms.saturating_sub(unconfirmed_ms)
    }

    /// Reports that an operator has confirmed this calendar time. [`Self::time_status`] shows whether the core has adopted it.
    pub(crate) fn confirm_time(&self, calendar_ms: u64) {
        self.mailbox
            .put(Mail::Event(Event::ConfirmTime(calendar_ms)));
    }

    /// The monotonic part of [`Self::now`], which is cheaper to read alone.
    pub(crate) fn monotonic(&self) -> Duration {
        clock::boottime()
    }
}

/// Builds a request without a session token or a request ID.
pub(crate) fn plain(
    command: Command,
    level: Level,
    ack_regions: u8,
    deadline: Duration,
) -> Request {
    Request {
        ack_regions,
        ..Request::new(command, level, deadline)
    }
}

/// The error for a request that is rejected or interrupted because the driver stops.
fn stopping(applied: Applied) -> Refusal {
    let message = match applied {
        Applied::No => "this node is shutting down and did not apply the request; try another node",
        Applied::Maybe => {
            "this node is shutting down and the request may have been applied; read the key on another node, or retry \
             with the same request id"
        }
    };
    Refusal {
        applied,
        ..Refusal::not_applied(Reason::ShuttingDown, message)
    }
}

#[cfg(test)]
mod tests;
