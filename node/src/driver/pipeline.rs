//! The two commit threads, which make groups durable and then send their replies and messages. A *group* is one batch of writes with one
//! sync (group commit), together with the *outputs*, such as replies and messages, that wait for that sync.
//!
//! A group passes two *stages*. Each stage takes one group at a time, in order:
//!
//! ```text
//! driver: fill group 3 | commit: apply and sync group 2 | release: sequence file, sends, replies of group 1
//! ```
//!
//! Either thread runs either stage. The thread that has committed a group also releases it, unless the other thread is
//! still releasing an earlier group. A reply therefore does not wait for a further thread to wake, and the second
//! thread runs only while both stages have work.
//!
//! The *sequence file* holds a copy of the store sequence, a counter in the store that increases as the node writes. A startup that finds
//! the store's counter below the copy concludes that the store was truncated. The file must be written before a Paxos vote leaves the node.
//!
//! The file is written after the batch with that value is on stable storage, while the next batch is being synced. If the file were written
//! concurrently with that batch, a power cut could keep the file and lose the batch. Every later startup would then treat the store as
//! truncated, although it had lost nothing on which a vote depended.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

use hansa_consistency::gap::Gap;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::port::{Family, Write};
use hansa_consistency::unstable::index::IndexProgress;
use hansa_consistency::unstable::{Envelope, Event, Reason, Refusal};

use super::failure::{DiskTrouble, Failure};
use super::group::{Group, Output, bytes_of};
use super::mailbox::{Mail, Mailbox};
use super::{GroupStats, Observer, PeerSender};
use crate::limits::{GROUPS_IN_FLIGHT_MAX, SEQUENCE_SYNC_INTERVAL};
use crate::lock::lock;
use crate::mutant::{DiskMutant, DiskRules};
use crate::store::sequence::SequenceFile;
use crate::store::{Store, StoreError, View};

/// The progress of groups through the pipeline. The numbers only increase.
#[derive(Debug, Default)]
pub(super) struct GroupProgress {
    /// The newest group that has left the commit stage, durable or failed.
    pub(super) committed: AtomicU64,
    /// The newest group that is durable.
    pub(super) durable: AtomicU64,
    /// The newest group whose outputs have all been sent or failed.
    pub(super) released: AtomicU64,
    /// The value that was last written to the sequence file.
    pub(super) sequence: AtomicU64,
    /// The newest group whose writes may have been sent to a peer before they were durable.
    pub(super) leaked: AtomicU64,
    /// Set when the driver is dropped without being stopped. No further effects are executed.
    pub(super) abandoned: AtomicBool,
    /// Set when a commit thread has panicked or the driver was abandoned. No further group is handled.
    pub(super) broken: AtomicBool,
    /// The shards that the replica could not recover after a data loss. The driver updates them just before it publishes each status.
    pub(super) unrecoverable: Mutex<Vec<ShardId>>,
    /// The time ranges in which the replica may have lost writes. The driver updates them together with `unrecoverable`.
    pub(super) gaps: Mutex<Vec<Gap>>,
    /// The state of each index. The driver updates it together with `unrecoverable`.
    pub(super) indexes: Mutex<Vec<IndexProgress>>,
    /// The replica's reports about the locks of transactions.
    pub(super) intents: super::intents::IntentReports,
    /// The most recent failure that ended a *life* of the replica: the period from opening the replica until a disk failure.
    failure: Mutex<Option<Failure>>,
}

impl GroupProgress {
    /// Records a failure, unless that life of the replica has already failed. Returns the first failure of that life.
    fn fail(&self, failure: Failure, mailbox: &Mailbox) -> Failure {
        let mut slot = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        match &*slot {
            Some(first) if first.life >= failure.life => first.clone(),
            _ => {
                *slot = Some(failure.clone());
                mailbox.put(Mail::Failed(failure.clone()));
                failure
            }
        }
    }

    /// The failure that ended this life of the replica, if any.
    fn failure_of(&self, life: u64) -> Option<Failure> {
        let slot = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        slot.clone().filter(|failure| failure.life == life)
    }

    /// Whether all groups before `open` are durable and released. A failed group is released too, possibly before the driver has
    /// read the failure from its mailbox.
    pub(super) fn has_completed_before(&self, open: &Group) -> bool {
        // Read `released` first, because a failure is recorded before its group is released.
        self.released.load(Ordering::Acquire) + 1 == open.number
            && self.failure_of(open.life).is_none()
    }

    pub(super) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }

    fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Acquire)
    }
}

/// The state that the driver thread shares with both stages.
#[derive(Clone)]
pub(super) struct PipelineShared {
    pub(super) node: NodeId,
    pub(super) store: Arc<dyn Store>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) progress: Arc<GroupProgress>,
    pub(super) outbound: Arc<dyn PeerSender>,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) rules: DiskRules,
}

/// The commit and release stages. Dropping the pipeline lets its threads end after the queued groups.
pub(super) struct Pipeline {
    stages: Arc<Stages>,
    threads: Vec<JoinHandle<()>>,
}

/// A group that has left the commit stage. If it has positions for change streams to publish (`tips.rs`), it comes with a snapshot
/// taken right after its commit.
type Committed = (Group, Option<Result<Arc<dyn View>, Refusal>>);

struct Stages {
    shared: PipelineShared,
    queues: Mutex<Queues>,
    has_work: Condvar,
}

struct Queues {
    to_commit: VecDeque<Group>,
    is_committing: bool,
    to_release: VecDeque<Committed>,
    /// `None` while a thread runs the release stage.
    releaser: Option<Releaser>,
    /// Whether the driver has handed over its last group.
    is_closed: bool,
}

impl Queues {
    /// Whether a thread can start on the next commit. Commits pause while too many groups wait for the release stage, which bounds the
    /// memory if that stage hangs.
    fn can_commit(&self) -> bool {
        !self.is_committing
            && !self.to_commit.is_empty()
            && self.to_release.len() <= GROUPS_IN_FLIGHT_MAX
    }
}

impl Pipeline {
    /// Starts both threads. `newest` is the current store sequence, which must be durable.
    pub(super) fn start(
        shared: &PipelineShared,
        sequence: SequenceFile,
        newest: u64,
    ) -> io::Result<Pipeline> {
        shared
            .progress
            .sequence
            .store(sequence.current(), Ordering::Release);
        let mut releaser = Releaser {
            shared: shared.clone(),
            file: sequence,
            newest,
            write_at: None,
        };
        releaser.catch_up_when_due();
        let queues = Queues {
            to_commit: VecDeque::new(),
            is_committing: false,
            to_release: VecDeque::new(),
            releaser: Some(releaser),
            is_closed: false,
        };
        let mut pipeline = Pipeline {
            stages: Arc::new(Stages {
                shared: shared.clone(),
                queues: Mutex::new(queues),
                has_work: Condvar::new(),
            }),
            threads: Vec::new(),
        };
        for _ in 0..2 {
            let stages = Arc::clone(&pipeline.stages);
            let thread = std::thread::Builder::new().name("hansa-commit".to_owned());
            pipeline.threads.push(thread.spawn(move || stages.run())?);
        }
        Ok(pipeline)
    }

    /// Queues a group without blocking. Returns the group as an error if the threads have ended early.
    pub(super) fn hand_over(&self, group: Group) -> Result<(), Box<Group>> {
        let mut queues = lock(&self.stages.queues);
        if self.stages.shared.progress.is_broken() {
            return Err(Box::new(group));
        }
        queues.to_commit.push_back(group);
        self.stages.offer_commit(queues);
        Ok(())
    }

    /// Returns when every group that was handed over is durable and released.
    pub(super) fn finish(mut self) {
        self.close();
        for thread in self.threads.drain(..) {
            // A panic was printed when it happened, and the requests that waited for that thread have failed.
            let _ = thread.join();
        }
        let releaser = lock(&self.stages.queues).releaser.take();
        if let Some(mut releaser) = releaser
            && !self.stages.shared.progress.is_abandoned()
            && releaser.write_sequence().is_err()
        {
            tracing::warn!("cannot update the store sequence file during shutdown");
        }
    }

    fn close(&self) {
        lock(&self.stages.queues).is_closed = true;
        self.stages.has_work.notify_all();
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.close();
    }
}

/// Marks the pipeline as broken if a commit thread ends early, and drops the queued groups so that no request waits for them.
struct BreakOnEarlyExit<'a>(&'a Stages);

impl Drop for BreakOnEarlyExit<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() || self.0.shared.progress.is_abandoned() {
            let mut queues = lock(&self.0.queues);
            self.0.shared.progress.broken.store(true, Ordering::Release);
            queues.to_commit.clear();
            queues.to_release.clear();
            self.0.has_work.notify_all();
            drop(queues);
            // The driver may be waiting for a commit that will never end.
            self.0.shared.mailbox.poke();
        }
    }
}

impl Stages {
    /// The loop of a commit thread. One thread alone can finish all work, so a thread ends as soon as the pipeline is closed and it
    /// finds nothing to do.
    fn run(&self) {
        let _exit = BreakOnEarlyExit(self);
        let mut queues = lock(&self.queues);
        while !self.shared.progress.is_broken() && !self.shared.progress.is_abandoned() {
            let write_at = queues.releaser.as_ref().and_then(|it| it.write_at);
            let left = write_at.map(|it| it.saturating_duration_since(Instant::now()));
            let can_release = !queues.to_release.is_empty() || left.is_some_and(|it| it.is_zero());
            if can_release && let Some(mut releaser) = queues.releaser.take() {
                let committed = queues.to_release.pop_front();
                self.offer_commit(queues);
                if let Some(committed) = committed {
                    releaser.release(committed);
                }
                releaser.catch_up_when_due();
                queues = lock(&self.queues);
                queues.releaser = Some(releaser);
            } else if queues.can_commit()
                && let Some(group) = queues.to_commit.pop_front()
            {
                queues.is_committing = true;
                drop(queues);
                let committed = commit(&self.shared, group);
                queues = lock(&self.queues);
                queues.is_committing = false;
                queues.to_release.push_back(committed);
            } else if queues.is_closed {
                return;
            } else if let Some(left) = left {
                let waited = self.has_work.wait_timeout(queues, left);
                queues = waited.unwrap_or_else(PoisonError::into_inner).0;
            } else {
                queues = self
                    .has_work
                    .wait(queues)
                    .unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    /// Unlocks the queues, and wakes an idle thread if the next commit can start.
    fn offer_commit(&self, queues: MutexGuard<'_, Queues>) {
        let can_commit = queues.can_commit();
        drop(queues);
        if can_commit {
            self.has_work.notify_one();
        }
    }
}

/// The commit stage: applies the group's batch to the store, and syncs the store.
fn commit(shared: &PipelineShared, mut group: Group) -> Committed {
    let progress = &shared.progress;
    group.failed = progress.failure_of(group.life);
    if let Some(batch) = group.batch.take()
        && group.failed.is_none()
    {
        group.failed = match make_durable(shared, &mut group, &batch) {
            Ok(()) => None,
            Err(error) => Some(progress.fail(failure(&group, &error), &shared.mailbox)),
        };
    }
    if group.failed.is_none() {
        progress.durable.store(group.number, Ordering::Release);
    }
    let has_tips = group.outputs.iter().any(|it| matches!(it, Output::Tip(_)));
    let view = has_tips.then(|| snapshot(shared));
    progress.committed.store(group.number, Ordering::Release);
    shared.mailbox.report_commit();
    (group, view)
}

fn snapshot(shared: &PipelineShared) -> Result<Arc<dyn View>, Refusal> {
    let failed = |it| Refusal::not_applied(Reason::StoreFailed, format!("{it}; try another node"));
    shared.store.snapshot().map(Arc::from).map_err(failed)
}

fn make_durable(
    shared: &PipelineShared,
    group: &mut Group,
    batch: &[Write],
) -> Result<(), StoreError> {
    let begun = Instant::now();
    shared.store.apply_in_reserve(batch)?;
    if shared.rules.broken(DiskMutant::TipBeforeSync) {
        for output in group
            .outputs
            .extract_if(.., |it| matches!(it, Output::Tip(_)))
        {
            if let Output::Tip(due) = output {
                due.publish(&snapshot(shared));
            }
        }
    }
    let at_times = shared.rules.broken(DiskMutant::SyncSkippedAtTimes);
    let fourth = group.number.is_multiple_of(4);
    let skipped = shared.rules.broken(DiskMutant::SyncSkipped) || (at_times && fourth);
    if !skipped {
        shared.store.sync()?;
    }
    shared.observer.group(&GroupStats {
        events: group.events,
        writes: batch.len(),
        bytes: bytes_of(batch),
        took: begun.elapsed(),
    });
    Ok(())
}

fn failure(group: &Group, error: &StoreError) -> Failure {
    let full = matches!(error, StoreError::Full { .. });
    Failure {
        life: group.life,
        unapplied_from: full.then_some(group.number),
        trouble: match full {
            true => DiskTrouble::Full,
            false => DiskTrouble::Failed,
        },
        cause: error.to_string().into(),
    }
}

/// The release stage: sends the replies and messages that waited for a group.
struct Releaser {
    shared: PipelineShared,
    file: SequenceFile,
    /// The newest store sequence that is durable in the store.
    newest: u64,
    /// The time at which the sequence file will be written, even if no vote needs it. `None` while the file is up to date.
    write_at: Option<Instant>,
}

impl Releaser {
    /// Writes the sequence file once it has been behind the store for [`SEQUENCE_SYNC_INTERVAL`].
    fn catch_up_when_due(&mut self) {
        if self.newest <= self.file.current() {
            self.write_at = None;
            return;
        }
        let now = Instant::now();
        if *self.write_at.get_or_insert(now + SEQUENCE_SYNC_INTERVAL) <= now {
            // If this fails, the file only stays behind. The next vote retries the write and reports the failure.
            let _ = self.write_sequence();
            self.write_at = None;
        }
    }

    fn release(&mut self, (mut group, view): Committed) {
        let number = group.number;
        // If the replica's current life has already failed, for example in the release of an earlier group, fail this group too, even
        // if it is durable.
        let failed_before = || self.shared.progress.failure_of(group.life);
        group.failed = group.failed.take().or_else(failed_before);
        if group.failed.is_none() {
            self.newest = self.newest.max(group.sequence.sequence().unwrap_or(0));
            if group.sequence.needs_file()
                && !self.shared.rules.broken(DiskMutant::SequenceNotSynced)
            {
                let written = self.write_sequence();
                let shared = &self.shared;
                group.failed = written.err().map(|cause| {
                    let failure = Failure {
                        life: group.life,
                        unapplied_from: None,
                        trouble: DiskTrouble::Failed,
                        cause,
                    };
                    shared.progress.fail(failure, &shared.mailbox)
                });
            }
        }
        let mut to_self = Vec::new();
        match group.failed.take() {
            None => self.send_outputs((group, view), &mut to_self),
            Some(failure) => {
                let leaked = self.shared.progress.leaked.load(Ordering::Acquire);
                group.fail(&failure, leaked);
            }
        }
        self.shared
            .progress
            .released
            .store(number, Ordering::Release);
        // Deliver the node's messages to itself only now that the driver counts the group as durable. If the driver handled them earlier,
        // their replies would have to wait for another group.
        for envelope in to_self {
            self.shared
                .mailbox
                .put(Mail::Event(Event::Received(envelope)));
        }
    }

    /// Writes the newest durable store sequence to the sequence file.
    fn write_sequence(&mut self) -> Result<(), Arc<str>> {
        if self.newest <= self.file.current() {
            return Ok(());
        }
        let begun = Instant::now();
        let written = self.file.write(self.newest);
        written.map_err(|error| Arc::from(error.to_string()))?;
        let progress = &self.shared.progress;
        progress.sequence.store(self.newest, Ordering::Release);
        self.shared.observer.sequence_synced(begun.elapsed());
        Ok(())
    }

    fn send_outputs(&self, (group, view): Committed, to_self: &mut Vec<Envelope>) {
        for output in group.outputs {
            match output {
                Output::Send { to, envelope } if to == self.shared.node => to_self.push(envelope),
                Output::Send { to, envelope } => self.shared.outbound.send(to, envelope),
                Output::Reply { open, result } => open.answer(result),
                Output::Tip(due) => {
                    if let Some(view) = &view {
                        due.publish(view);
                    }
                }
                Output::Flushed(done) => {
                    // The task may have stopped waiting.
                    let _ = done.send(());
                }
                Output::Forget { from, to } => self.shared.store.forget(Family::Log, from, to),
            }
        }
    }
}
