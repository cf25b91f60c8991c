//! The driver: runs the core, and executes its effects on the disk and the network.
//!
//! The core ([`Replica`]) is a state machine without I/O that holds all shards of a node. One call of
//! [`Replica::step`], a *step*, takes an event and returns effects: writes, messages and replies. The driver is the
//! node's only caller of that function. Async tasks reach the driver through a [`DriverHandle`].
//!
//! # Group commit
//!
//! A *group* collects the effects of consecutive steps. Its writes go to the store as one atomic batch with one sync.
//! Three stages form a pipeline:
//!
//! - The *driver thread* steps the core and fills the open group.
//! - The *commit* stage applies and syncs one group at a time.
//! - The *release* stage sends the messages and replies of each durable group.
//!
//! Two *commit threads* share the last two stages.
//!
//! The open group grows while the previous group is being synced, so a slow disk leads to larger groups instead of more
//! syncs. A write that is not yet durable is *pending*. Each step reads the store with the pending writes laid over it,
//! so the core always sees its own writes.
//!
//! A batch has one write for each record, however many of its steps wrote that record. The log positions and the store
//! sequence change in nearly every step, so the core encodes them only once for each group
//! ([`Replica::take_bookkeeping`]).
//!
//! # When replies and messages leave
//!
//! The core's memory is ahead of the disk. The driver must therefore hold back anything that a crash could make untrue:
//!
//! - A reply leaves immediately if the core marks it as not needing to wait, as for an eventual read, and its step read
//!   no pending write.
//! - Any other reply, and any message, may leave immediately only if its step wrote nothing and read no pending write.
//!   The reply also requires that no group is in flight. The message requires that the state that it reports is durable
//!   (`driver/claim.rs`). A message that the node only relays for another node is exempt from the condition on its
//!   step.
//! - A message of the strong register names the newest write that it depends on. It also leaves immediately, whatever its step wrote,
//!   if the sequence file has reached that write ([`Envelope::may_leave_early`]).
//! - Everything else leaves in order, after the sync of its group. Messages from the node to itself follow the same
//!   rules.
//! - A vote also waits until the sequence file holds its group's *store sequence*, a counter that increases as the node
//!   writes. That file lets the next startup detect a store that lost its newest writes ([`crate::store::sequence`]).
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
//! - Scans, pulls, shard transfers, repair and the search for tombstones load one page at a time in the same way. Change
//!   streams, backups and digests read snapshots on other threads.
//! - While reads take less time than a handoff to the pool, the driver reads for requests and votes itself.
//! - A step also reads any record that was not predicted or that the pool failed to read. Predictions therefore affect
//!   only latency, and all read errors take the same path. [`ReadStats`] counts the reads on the driver thread.
//!
//! # Disk failures
//!
//! - A batch that is rejected for lack of space, or any failed sync, ends the replica's *life*. The replica in memory
//!   is ahead of the store, so the driver discards it together with all pending writes. Waiting writes fail with
//!   `applied NO` if no part of them can have reached the store or a peer, and with `applied MAYBE` otherwise. The node
//!   writes and sends nothing more, so its peers see it fall silent.
//! - Eventual reads continue from the store. They add nothing to a session token, because the values that they return
//!   may not survive.
//! - The driver probes a full disk every [`DISK_FULL_RETRY`](crate::limits::DISK_FULL_RETRY). When there is space, it
//!   opens a new replica from the store under a new start number, as after a restart.
//! - A failed read also ends the life, and no effect of its step is executed. The core cannot distinguish such a
//!   failure from damaged data, which would cost the node its vote. If the system was only short of file descriptors or
//!   memory, the driver retries as for a full disk.
//! - Any other failure lasts until the node is restarted, because the disk's contents are unknown after a failed sync.
//!
//! # Reading order
//!
//! 1. This file: starting and stopping the driver, and its handle.
//! 2. `driver/mailbox.rs`: the queues of events that wait for the driver thread.
//! 3. `driver/caller.rs`: fair shares of capacity for each caller.
//! 4. `driver/turns.rs`: the loop of the driver thread.
//! 5. `driver/group.rs`: the contents of a group.
//! 6. `driver/claim.rs`: the state that must be durable before each kind of message leaves.
//! 7. `driver/pipeline.rs`: the commit and release stages.
//! 8. `driver/failure.rs`: the errors for open requests after a disk failure.
//! 9. `driver/tips.rs`: durable positions for change streams.
//! 10. `driver/wanted.rs`: cancellation of long scans.
//! 11. `driver/clock.rs`: the time that the core sees.
//! 12. `driver/prefetch.rs`: events that wait for their records.

mod caller;
mod claim;
mod clock;
mod failure;
mod group;
mod mailbox;
mod pipeline;
mod prefetch;
mod tips;
mod turns;
mod wanted;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fmt, io};

use hansa_consistency::clock::Now;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::{Configuration, Proposal};
use hansa_consistency::effect::Note;
use hansa_consistency::event::Event;
use hansa_consistency::eviction::Eviction;
use hansa_consistency::key::{NodeId, OpId, RegionId, ShardId};
use hansa_consistency::layout;
use hansa_consistency::limits::OPEN_REQUESTS_MAX;
use hansa_consistency::message::Envelope;
use hansa_consistency::port::Family;
use hansa_consistency::replica::{Config, Opened, Replica, Status, digest};
use hansa_consistency::request::{Applied, Command, Level, Reason, Refusal, Reply, Request};
use tokio::sync::{oneshot, watch};

use self::caller::Shares;
use self::mailbox::{Mail, Mailbox, MailboxError};
use self::pipeline::{GroupProgress, Pipeline, PipelineShared};
use self::prefetch::{Meter, Prefetch};
use self::turns::Turns;
use crate::limits::{DISK_SILENT_MAX, MAILBOX_PEER_BYTES_MAX, MAILBOX_REQUEST_BYTES_MAX};
use crate::mutant::DiskRules;
use crate::store::overlay::{Overlay, Pending};
use crate::store::sequence::SequenceFile;
use crate::store::{Store, StoreError, View};

pub use self::caller::Caller;
pub use self::clock::now;
pub(crate) use self::tips::{ChangeSource, NewestTip, Tip};

/// How often it is looked whether a snapshot is durable.
const DURABLE_LOOK: Duration = Duration::from_millis(5);

/// Where messages to other nodes go.
pub trait Outbound: Send + Sync + 'static {
    /// Takes a message for a peer, without blocking. May drop it: the core tolerates loss.
    fn send(&self, to: NodeId, envelope: Envelope);
}

/// Who is told what the driver does, for metrics. Called from the driver's threads: must not block.
pub trait Observer: Send + Sync + 'static {
    /// Something rare happened in the core.
    fn note(&self, note: Note);
    /// A group became durable.
    fn group(&self, group: &GroupStats);
    /// The small sequence file was synced.
    fn sequence_synced(&self, took: Duration);
    /// The node's condition changed.
    fn condition(&self, condition: &Condition);
    /// Reports the reads of the store since the last call.
    fn reads(&self, _reads: &ReadStats) {}
}

/// Counts of the reads that the driver's cache could not serve. A scan counts as one read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct ReadStats {
    /// Reads on the prefetch pool.
    pub prefetched: u64,
    /// Reads on the driver thread.
    pub direct: u64,
    /// Reads on the driver thread that took so long that they probably waited for the disk.
    pub blocking: u64,
}

/// What one group was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupStats {
    /// Steps that left something in it.
    pub events: usize,
    /// Records that it changed. Several writes to one record count once.
    pub writes: usize,
    /// Bytes of keys and values in them.
    pub bytes: usize,
    /// How long its batch and its sync took together.
    pub took: Duration,
}

/// Whether the node takes writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// As far as the disk is concerned.
    Serving,
    /// The disk is full: eventual reads only, until there is space.
    DiskFull,
    /// The disk failed: eventual reads only, until the node is restarted, or for as long as the system is
    /// short of files or memory.
    DiskFailed(Arc<str>),
    /// The region was evicted and the store is outdated: the node is about to begin anew with an empty one.
    Outdated(Eviction),
}

/// Gives the number of a fresh start of the node, durable when it returns.
pub type NextStart = Box<dyn FnMut() -> io::Result<u64> + Send>;

/// What a driver is started with.
pub struct Parts {
    /// A replica just opened over `store`, not yet told that it started.
    pub replica: Replica,
    /// How it was opened, to open it again after a full disk.
    pub config: Config,
    /// With what it was opened.
    pub opened: Opened,
    /// Its store, in which everything is durable.
    pub store: Arc<dyn Store>,
    /// The small file with the store sequence; not ahead of the store.
    pub sequence: SequenceFile,
    /// Called before the replica is opened again.
    pub next_start: NextStart,
    /// Where messages go.
    pub outbound: Arc<dyn Outbound>,
    /// Who counts.
    pub observer: Arc<dyn Observer>,
}

/// A running driver. Dropped without [`Driver::stop`] it ends as if the process had been killed: what is not
/// yet durable is not made durable, and what waits for it is not said.
pub struct Driver {
    handle: DriverHandle,
    progress: Arc<GroupProgress>,
    thread: Option<JoinHandle<()>>,
}

/// The driver did not end in time: the disk hangs. Its threads still hold the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the node did not shut down in time because the disk is not responding")]
pub struct Stuck;

/// Starts the driver's threads, and tells the replica that it started.
///
/// # Errors
/// The system refused a thread.
pub fn start(parts: Parts) -> io::Result<Driver> {
    let meter = Meter::new(parts.replica.store_sequence() > 0);
    start_with(parts, DiskRules::of_process(), meter)
}

fn start_with(parts: Parts, rules: DiskRules, meter: Meter) -> io::Result<Driver> {
    let mailbox = Mailbox::new(MAILBOX_REQUEST_BYTES_MAX, MAILBOX_PEER_BYTES_MAX);
    let mailbox = Arc::new(mailbox);
    let progress = Arc::<GroupProgress>::default();
    let around = PipelineShared {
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
    let pipeline = Pipeline::start(&around, parts.sequence, parts.replica.store_sequence())?;
    let turns = Turns::new(
        turns::ReplicaOrigin {
            replica: parts.replica,
            config: parts.config,
            opened: parts.opened,
            next_start: parts.next_start,
        },
        around,
        pipeline,
        prefetch,
        status,
        condition,
    );
    let thread = std::thread::Builder::new()
        .name("hansa-driver".to_owned())
        .spawn(move || {
            // Whatever ends the loop, a panic included: nobody may wait for an answer that never comes.
            let _close = CloseAtEnd(mailbox);
            turns.run();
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
    /// A handle for whoever asks and tells the driver things.
    pub fn handle(&self) -> DriverHandle {
        self.handle.clone()
    }

    /// Ends the driver: refuses what is open, makes everything acknowledged durable, and ends the threads.
    ///
    /// # Errors
    /// [`Stuck`] when that takes longer than `within`. What was acknowledged is durable even then.
    pub async fn stop(mut self, within: Duration) -> Result<(), Stuck> {
        self.handle.mailbox.stop();
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        let ended = tokio::time::timeout(within, self.handle.ended()).await;
        ended.map_err(|_| Stuck)?;
        // The thread is past its last statement: this does not block for long.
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

/// The way to the driver, for any task.
#[derive(Clone)]
pub struct DriverHandle {
    mailbox: Arc<Mailbox>,
    /// The store is closed when the driver has ended, however many handles are left.
    store: Weak<dyn Store>,
    progress: Arc<GroupProgress>,
    next_id: Arc<AtomicU64>,
    /// Requests without an outcome: the replica holds only so many open.
    open: Arc<Mutex<Shares>>,
    status: watch::Receiver<Arc<Status>>,
    condition: watch::Receiver<Condition>,
}

/// An open request. Dropped before it has an outcome it tells the driver that nobody waits for it any more.
struct RequestGuard<'a> {
    handle: &'a DriverHandle,
    caller: Caller,
    /// `None` when there is nothing to cancel.
    id: Option<OpId>,
}

impl<'a> RequestGuard<'a> {
    /// `None` when this caller has too many open already.
    fn open(handle: &'a DriverHandle, caller: Caller) -> Option<RequestGuard<'a>> {
        let granted = handle.shares().take(caller, 1);
        // Made only when it was granted: its end gives it back.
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
    /// A panic elsewhere leaves the counts whole.
    fn shares(&self) -> MutexGuard<'_, Shares> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the replica. A reply to a write means that what its level promises is durable. Dropping the
    /// future cancels the request: what was begun may still take effect.
    ///
    /// # Errors
    /// The core's refusal; [`Reason::Overloaded`] at once when too many requests of this [`Caller`] wait,
    /// [`Reason::StoreFailed`] when the disk is full or has failed, [`Reason::ShuttingDown`] when the node stops.
    pub async fn request(&self, request: Request) -> Result<Reply, Refusal> {
        let full = || {
            Refusal::not_applied(
                Reason::Overloaded,
                "too many requests from this connection are queued on this node; retry later",
            )
        };
        let caller = Caller::current();
        let mut asked = RequestGuard::open(self, caller).ok_or_else(full)?;
        let id = OpId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let read = request.command.is_read();
        let (answerer, outcome) = oneshot::channel();
        self.mailbox
            .request(caller, id, request, answerer)
            .map_err(|refused| match refused {
                MailboxError::Full => full(),
                MailboxError::Closed => stopping(Applied::No),
            })?;
        asked.id = Some(id);
        let outcome = outcome.await;
        asked.id = None;
        outcome.unwrap_or_else(|_| {
            Err(stopping(match read {
                true => Applied::No,
                false => Applied::Maybe,
            }))
        })
    }

    /// Hands in a message of a peer, `bytes` long on the wire. Waits while too much waits for the driver, so that
    /// the sender is slowed down.
    pub async fn received(&self, envelope: Envelope, bytes: usize) {
        self.mailbox.received(envelope, bytes).await;
    }

    /// A stream to a peer stands.
    pub fn link_up(&self, node: NodeId) {
        self.mailbox.put(Mail::Event(Event::LinkUp(node)));
    }

    /// The stream to a peer broke.
    pub fn link_down(&self, node: NodeId) {
        self.mailbox.put(Mail::Event(Event::LinkDown(node)));
    }

    /// Makes the replica reject requests that peers forward from now on.
    pub(crate) fn begin_shutdown(&self) {
        self.mailbox.put(Mail::BeginShutdown);
    }

    /// Waits until the driver has handled all earlier events and peer messages, has sent the resulting replies and messages, and
    /// has published its status. Returns `false` if the driver ended or the disk failed first. The caller bounds the time.
    pub(crate) async fn flush(&self) -> bool {
        let (done, flushed) = oneshot::channel();
        self.mailbox.put(Mail::Flush(done));
        flushed.await.is_ok()
    }

    /// All rows are to be compared with those of every peer now; what differs is made equal or only counted.
    pub fn repair(&self, mend: bool) {
        self.mailbox.put(Mail::Event(Event::Repair { mend }));
    }

    /// Makes the replica fetch a row from a peer, because its stored record is damaged.
    pub(crate) fn report_damaged_row(&self, row: hansa_consistency::key::Row) {
        self.mailbox.put(Mail::DamagedRow(row));
    }

    /// A region will not be back soon. Nothing happens if the core does not agree.
    pub fn evict(&self, region: RegionId) {
        self.mailbox.put(Mail::Event(Event::Evict(region)));
    }

    /// Nothing that was written in an outdated store has to be merged in any more.
    pub fn late_merged(&self) {
        self.mailbox.put(Mail::Event(Event::LateMerged));
    }

    /// Every node reads this format.
    pub(crate) fn format(&self, format: u8) {
        self.mailbox.put(Mail::Event(Event::Format(format)));
    }

    /// The next configuration is wanted. The status tells what is decided.
    pub(crate) fn propose(&self, proposal: Proposal) {
        self.mailbox.put(Mail::Event(Event::Propose(proposal)));
    }

    /// The replica was opened with the topology of this configuration, which its store may lack.
    pub(crate) fn configured(&self, chosen: Arc<Configuration>) {
        self.mailbox.put(Mail::Event(Event::Configuration(chosen)));
    }

    /// Every tip of a keyspace from now on, until the receiver is dropped or the driver ends.
    pub(crate) fn listen(&self, source: ChangeSource) -> watch::Receiver<NewestTip> {
        let (to, tips) = watch::channel(None);
        self.mailbox.put(Mail::Listen(source, to));
        tips
    }

    /// A listener waits for a moment that has come: an idle replica does not read its clock by itself.
    pub(crate) fn resolve_now(&self) {
        self.mailbox.put(Mail::Event(Event::Listening(true)));
    }

    /// Returns when the store is outdated.
    pub async fn outdated(&self) -> Eviction {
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

    /// What the replica last said of itself: at most about [`STATUS_INTERVAL`](crate::limits::STATUS_INTERVAL) old.
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&self.status.borrow())
    }

    /// The shards that the replica could not recover after a data loss. At least as recent as [`Self::status`].
    pub(crate) fn unrecoverable_shards(&self) -> Vec<ShardId> {
        crate::lock::lock(&self.progress.unrecoverable).clone()
    }

    /// Returns when a newer status than the last one seen through this handle is there, or the driver has ended.
    pub async fn status_changed(&mut self) {
        self.next_status().await;
    }

    /// As [`Self::status_changed`]; `false` when the driver has ended.
    pub(crate) async fn next_status(&mut self) -> bool {
        self.status.changed().await.is_ok()
    }

    /// Whether the node takes writes, as far as its disk is concerned.
    pub fn condition(&self) -> Condition {
        self.condition.borrow().clone()
    }

    /// Returns when the driver has ended, for whatever reason.
    pub async fn ended(&self) {
        let mut condition = self.condition.clone();
        while condition.changed().await.is_ok() {}
    }

    /// The digest of the eventual view of one shard, of a moment since the call. Reads the whole shard, on a thread of its own.
    /// Dropping the future ends that after the row it is at.
    ///
    /// # Errors
    /// [`Reason::Damaged`] when a record of the shard is damaged, [`Reason::StoreFailed`] when the shard can not
    /// be read for another cause, [`Reason::ShuttingDown`].
    pub async fn digest(&self, shard: ShardId) -> Result<u128, Refusal> {
        let store = self.store.upgrade().ok_or_else(|| stopping(Applied::No))?;
        let waiting = Arc::new(());
        let by = Arc::downgrade(&waiting);
        let refusal = |reason| {
            move |error: &dyn fmt::Display| Refusal::not_applied(reason, error.to_string())
        };
        let read = move || {
            let failed = refusal(Reason::StoreFailed);
            let view = store.snapshot().map_err(|error| failed(&error))?;
            let nothing = Pending::default();
            let overlay = Overlay::new(&*view, &nothing);
            let reader = &overlay;
            digest(&wanted::CancellableReader { reader, by }, shard).map_err(
                |damaged| match overlay.take_failure() {
                    Some(error) => failed(&error),
                    None => refusal(Reason::Damaged)(&damaged),
                },
            )
        };
        let result = match tokio::task::spawn_blocking(read).await {
            Ok(result) => result,
            Err(error) => Err(refusal(Reason::StoreFailed)(&error)),
        };
        drop(waiting);
        result
    }

    /// The store as it was at a moment since the call, for long reads: on threads of their own, and only for as long as
    /// somebody waits for them. All that it shows is durable, so that no crash takes back what was read. While the node
    /// writes, this takes about [`SEQUENCE_SYNC_INTERVAL`](crate::limits::SEQUENCE_SYNC_INTERVAL).
    ///
    /// # Errors
    /// [`Reason::StoreFailed`] when the store can not be read or the disk does not answer, [`Reason::ShuttingDown`].
    pub async fn view(&self) -> Result<Box<dyn View>, Refusal> {
        let store = self.store.upgrade().ok_or_else(|| stopping(Applied::No))?;
        let failed = |error: &dyn fmt::Display| {
            let message = format!("{error}; try another node");
            Refusal::not_applied(Reason::StoreFailed, message)
        };
        let read = move || {
            let view = store.snapshot()?;
            let sequence = view.get(Family::Meta, layout::SEQUENCE)?;
            Ok::<_, StoreError>((view, sequence))
        };
        let read = tokio::task::spawn_blocking(read).await;
        let (view, sequence) = read
            .map_err(|error| failed(&error))?
            .map_err(|error| failed(&error))?;
        let shown = sequence.map_or(Ok(0), |record| u64::from_record(&record));
        let shown = shown.map_err(|error| failed(&error))?;
        let begun = Instant::now();
        // The small file is never ahead of what is durable, and nobody tells when it is written.
        while self.progress.sequence.load(Ordering::Acquire) < shown {
            if begun.elapsed() > DISK_SILENT_MAX {
                return Err(failed(&"the disk is not responding"));
            }
            tokio::time::sleep(DURABLE_LOOK).await;
        }
        Ok(view)
    }

    /// The time as the node sees it: what a request's deadline is measured on, and what names a moment is compared with.
    pub fn now(&self) -> Now {
        self.status.borrow().time(now())
    }

    /// The monotonic part of [`Self::now`], which is cheaper to read alone.
    pub(crate) fn monotonic(&self) -> Duration {
        clock::boottime()
    }
}

/// A request without a session or a name of its own.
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

/// The refusal of a request that meets the end of the driver.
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
