//! The commit threads, which make groups durable and then send their replies and messages. A *group* is one batch of writes with one
//! sync (group commit), together with the *outputs*, such as replies and messages, that wait for that sync.
//!
//! A group is applied (`pipeline/apply.rs`), synced and released (`pipeline/release.rs`). The *apply stage* and the *release stage* each
//! take one group at a time, in order. A group is *committed* when its syncs and those of all earlier groups have ended.
//!
//! ```text
//! driver: fill group 3 | apply and sync group 2 | release: sends and replies of group 1
//! ```
//!
//! Any thread does any of this work. The thread that commits a group also releases it, unless another thread is still releasing an
//! earlier group. A reply therefore does not wait for a further thread to wake.
//!
//! A Paxos vote also waits for the *sequence file*, which reveals a truncated store (`store/sequence.rs`). The apply stage writes a copy of
//! the batch to that file, and a second thread syncs the file during the store's sync. If the store provides no copy, the release stage
//! writes the file after the store's sync. Otherwise a power cut could keep the file and lose the batch, and every later startup would
//! treat the store as truncated.
//!
//! A group is normally applied after the previous group is committed. On a slow disk, a small group starts earlier if all batches that are
//! being synced have copies. Its own copy extends their *chain*:
//!
//! ```text
//! group 1: apply | sync the store and the file | release
//! group 2:           apply | sync the store and the file | release
//! ```
//!
//! The first batch after a chain *confirms* it: the file records that the copied batches are durable. Startup therefore never repairs a
//! store that has also lost a later, acknowledged batch.

mod apply;
mod release;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

use hansa_consistency::clock::TimeStatus;
use hansa_consistency::gap::Gap;
use hansa_consistency::index::IndexProgress;
use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::request::Refusal;

use self::apply::{Applier, BatchSyncs, is_small};
use self::release::Releaser;
use super::failure::{DiskTrouble, Failure};
use super::group::CommitGroup;
use super::mailbox::{Mail, Mailbox};
use super::{GroupStats, Observer, PeerSender};
use crate::limits::{GROUPS_IN_FLIGHT_MAX, SYNCS_IN_FLIGHT_MAX};
use crate::lock::lock;
use crate::mutant::{DiskMutant, DiskRules};
use crate::store::sequence::{FileSync, SequenceError, SequenceFile};
use crate::store::{Store, StoreError, View};

/// The progress of groups through the pipeline. The numbers only increase.
#[derive(Debug, Default)]
pub(super) struct GroupProgress {
    /// The newest group that is committed, whether it is durable or has failed.
    pub(super) committed: AtomicU64,
    /// The newest group that is durable.
    pub(super) durable: AtomicU64,
    /// The newest group whose outputs have all been sent or failed.
    pub(super) released: AtomicU64,
    /// The store sequence up to which both the store and the sequence file are durable.
    pub(super) sequence: AtomicU64,
    /// The newest group whose writes may have been sent to a peer before they were durable.
    pub(super) leaked: AtomicU64,
    /// The newest timestamp that the replica had at its latest reply, or that `DriverHandle::next_hlc` has returned.
    pub(super) hlc: AtomicU64,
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
    /// The number of rows that unique indexes have yet to check, by keyspace. The driver updates it together with `unrecoverable`.
    pub(super) unchecked: Mutex<BTreeMap<KeyspaceId, u64>>,
    /// How cluster time relates to calendar time. The driver updates it together with `unrecoverable`.
    pub(super) time: Mutex<TimeStatus>,
    /// Whether the replica has the quorums of its regional shards. The driver updates it together with `unrecoverable`.
    pub(super) is_regional_available: AtomicBool,
    /// The replica's reports about the locks of transactions.
    pub(super) intents: super::intents::IntentReports,
    /// The most recent failure that ended a *life* of the replica: the period from opening the replica until a disk failure.
    failure: Mutex<Option<Failure>>,
}

impl GroupProgress {
    /// Records a failure, unless that life of the replica has already failed. Returns the first failure of that life.
    fn fail(&self, failure: Failure, mailbox: &Mailbox) -> Failure {
        let mut slot = lock(&self.failure);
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
        let slot = lock(&self.failure);
        slot.clone().filter(|failure| failure.life == life)
    }

    /// Whether all groups before `open` are durable and released. A failed group is released too, possibly before the driver has
    /// read the failure from its mailbox.
    pub(super) fn has_completed_before(&self, open: &CommitGroup) -> bool {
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

/// The state that the driver thread shares with the commit threads.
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

/// The commit threads. Dropping the pipeline lets its threads end after the queued groups.
pub(super) struct Pipeline {
    stages: Arc<Stages>,
    threads: Vec<JoinHandle<()>>,
}

/// A group that has left the apply stage.
struct AppliedGroup {
    group: CommitGroup,
    /// The snapshot for the positions that change streams may read (`tips.rs`). It ends with the group's batch, so all of it is durable
    /// when the group is released.
    view: Option<Result<Arc<dyn View>, Refusal>>,
    has_copy: bool,
    /// Whether the batch was applied during a chain but is not part of it. The release stage must then confirm the chain.
    must_confirm: bool,
    /// The sequence that the group's own sync of the sequence file has made durable, or 0.
    file_sequence: u64,
}

/// An applied group that is not committed yet.
struct SyncingGroup {
    applied: AppliedGroup,
    syncs_left: usize,
}

/// The identity of a group that is being synced.
#[derive(Clone, Copy)]
struct GroupId {
    number: u64,
    life: u64,
}

struct Stages {
    shared: PipelineShared,
    applier: Mutex<Applier>,
    queues: Mutex<Queues>,
    has_work: Condvar,
    /// Wakes the *spare* threads, which only overlapping syncs need. They sleep while no chain is open, so that a fast disk keeps using the
    /// same two threads and their caches.
    needs_spares: Condvar,
}

struct Queues {
    to_apply: VecDeque<CommitGroup>,
    is_applying: bool,
    /// [`Applier::is_chain_open`], as of the last applied group.
    is_chain_open: bool,
    syncing: VecDeque<SyncingGroup>,
    /// The syncs of the sequence file that wait for a thread.
    file_syncs: VecDeque<(GroupId, FileSync)>,
    /// The store sequence of the newest durable group.
    durable_sequence: u64,
    to_release: VecDeque<AppliedGroup>,
    /// `None` while a thread runs the release stage.
    releaser: Option<Releaser>,
    /// Whether the driver has handed over its last group.
    is_closed: bool,
}

impl Queues {
    /// Whether a thread can apply the next group. Groups wait while too many others wait for the release stage, which bounds the memory
    /// if that stage hangs.
    fn can_apply(&self) -> bool {
        let may_start = |group: &CommitGroup| self.syncing.is_empty() || self.can_overlap(group);
        !self.is_applying
            && self.to_apply.front().is_some_and(may_start)
            && self.to_release.len() <= GROUPS_IN_FLIGHT_MAX
    }

    fn can_overlap(&self, group: &CommitGroup) -> bool {
        self.is_chain_open && self.syncing.len() < SYNCS_IN_FLIGHT_MAX && is_small(group)
    }
}

impl Pipeline {
    /// Starts the threads. `newest` is the current store sequence, which must be durable.
    pub(super) fn start(
        shared: &PipelineShared,
        sequence: SequenceFile,
        newest: u64,
    ) -> io::Result<Pipeline> {
        let file = Arc::new(Mutex::new(sequence));
        let queues = Queues {
            to_apply: VecDeque::new(),
            is_applying: false,
            is_chain_open: false,
            syncing: VecDeque::new(),
            file_syncs: VecDeque::new(),
            durable_sequence: newest,
            to_release: VecDeque::new(),
            releaser: Some(Releaser::new(shared.clone(), Arc::clone(&file), newest)),
            is_closed: false,
        };
        let mut pipeline = Pipeline {
            stages: Arc::new(Stages {
                shared: shared.clone(),
                applier: Mutex::new(Applier::new(shared.clone(), file)),
                queues: Mutex::new(queues),
                has_work: Condvar::new(),
                needs_spares: Condvar::new(),
            }),
            threads: Vec::new(),
        };
        // A group needs one thread for the store and one for the sequence file.
        for number in 0..2 * SYNCS_IN_FLIGHT_MAX {
            let (stages, is_spare) = (Arc::clone(&pipeline.stages), number >= 2);
            let thread = std::thread::Builder::new().name("hansa-commit".to_owned());
            pipeline
                .threads
                .push(thread.spawn(move || stages.run(is_spare))?);
        }
        Ok(pipeline)
    }

    /// Whether a group would start now, although earlier groups are being synced. If that changes, [`Mailbox::report_commit`] is called.
    pub(super) fn can_overlap(&self, group: &CommitGroup) -> bool {
        let queues = lock(&self.stages.queues);
        !queues.is_applying && queues.to_apply.is_empty() && queues.can_overlap(group)
    }

    /// Queues a group without blocking. Returns the group as an error if the threads have ended early.
    pub(super) fn hand_over(&self, group: CommitGroup) -> Result<(), Box<CommitGroup>> {
        let mut queues = lock(&self.stages.queues);
        if self.stages.shared.progress.is_broken() {
            return Err(Box::new(group));
        }
        queues.to_apply.push_back(group);
        self.stages.offer_work(queues);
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
            && releaser.settle().is_err()
        {
            tracing::warn!("cannot update the store sequence file during shutdown");
        }
    }

    fn close(&self) {
        lock(&self.stages.queues).is_closed = true;
        self.stages.has_work.notify_all();
        self.stages.needs_spares.notify_all();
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
            queues.to_apply.clear();
            queues.syncing.clear();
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
    fn run(&self, is_spare: bool) {
        let _exit = BreakOnEarlyExit(self);
        let mut queues = lock(&self.queues);
        while !self.shared.progress.is_broken() && !self.shared.progress.is_abandoned() {
            // The apply stage may be waiting for the file's lock, and must get it before the second sync of a wipe. The release of that
            // group checks the timer again.
            let releaser = queues.releaser.as_ref().filter(|_| !queues.is_applying);
            let write_at = releaser.and_then(Releaser::write_at);
            let left = write_at.map(|it| it.saturating_duration_since(Instant::now()));
            let can_release = !queues.to_release.is_empty() || left.is_some_and(|it| it.is_zero());
            if let Some((id, sync)) = queues.file_syncs.pop_front() {
                self.offer_work(queues);
                queues = self.sync_file(id, sync);
            } else if can_release && let Some(mut releaser) = queues.releaser.take() {
                let committed = queues.to_release.pop_front();
                self.offer_work(queues);
                if let Some(committed) = committed {
                    releaser.release(committed);
                }
                releaser.catch_up_when_due();
                queues = lock(&self.queues);
                queues.releaser = Some(releaser);
            } else if queues.can_apply()
                && let Some(group) = queues.to_apply.pop_front()
            {
                queues.is_applying = true;
                let durable = queues.syncing.is_empty().then_some(queues.durable_sequence);
                drop(queues);
                queues = self.apply_and_sync(group, durable);
            } else if queues.is_closed {
                return;
            } else if is_spare && !queues.is_chain_open {
                if left.is_some() {
                    // The other threads may be waiting without this timeout.
                    self.has_work.notify_one();
                }
                let waited = self.needs_spares.wait(queues);
                queues = waited.unwrap_or_else(PoisonError::into_inner);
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

    /// Applies a group, and syncs the store. Like the other syncs, it returns with the queues locked, so that this thread releases the
    /// groups that it has committed.
    fn apply_and_sync(&self, group: CommitGroup, durable: Option<u64>) -> MutexGuard<'_, Queues> {
        let id = GroupId {
            number: group.number,
            life: group.life,
        };
        let mut applier = lock(&self.applier);
        let (applied, syncs) = applier.apply(group, durable);
        let is_chain_open = applier.is_chain_open();
        drop(applier);

        let mut queues = lock(&self.queues);
        queues.is_applying = false;
        // The earlier groups were dropped, so committing this group could report them as durable.
        if self.shared.progress.is_broken() {
            return queues;
        }
        let was_chain_open = std::mem::replace(&mut queues.is_chain_open, is_chain_open);
        if is_chain_open {
            if !was_chain_open {
                self.needs_spares.notify_all();
            }
            self.shared.mailbox.report_commit();
        }
        let syncs_left = syncs
            .as_ref()
            .map_or(0, |it| 1 + usize::from(it.file.is_some()));
        queues.syncing.push_back(SyncingGroup {
            applied,
            syncs_left,
        });
        let Some(BatchSyncs { begun, stats, file }) = syncs else {
            self.commit_synced(&mut queues);
            return queues;
        };
        queues.file_syncs.extend(file.map(|it| (id, it)));
        self.offer_work(queues);
        self.sync_store(id, begun, stats)
    }

    fn sync_store(&self, id: GroupId, begun: Instant, stats: GroupStats) -> MutexGuard<'_, Queues> {
        let rules = self.shared.rules;
        let is_skipped = rules.broken(DiskMutant::SyncSkipped)
            || (rules.broken(DiskMutant::SyncSkippedAtTimes) && id.number.is_multiple_of(4));
        let synced = match is_skipped {
            true => Ok(()),
            false => self.shared.store.sync(),
        };
        let took = begun.elapsed();
        let mut queues = lock(&self.queues);
        let is_synced = synced.is_ok();
        if is_synced && rules.broken(DiskMutant::LaterSyncTrusted) {
            let syncing = queues.syncing.iter_mut();
            for earlier in syncing.filter(|it| it.applied.group.number < id.number) {
                earlier.syncs_left = 0;
            }
        }
        let outcome = synced.map_err(|it| store_failure(id.life, id.number, &it));
        self.end_sync(&mut queues, id, outcome.map(|()| 0));
        if is_synced {
            self.shared.observer.group(&GroupStats { took, ..stats });
        }
        queues
    }

    fn sync_file(&self, id: GroupId, sync: FileSync) -> MutexGuard<'_, Queues> {
        let begun = Instant::now();
        let outcome = sync.run().map_err(|it| file_failure(id.life, &it));
        let took = begun.elapsed();
        if self.shared.rules.broken(DiskMutant::CopyCountsAsSync)
            && let Ok(sequence) = &outcome
        {
            self.shared
                .progress
                .sequence
                .store(*sequence, Ordering::Release);
        }
        let mut queues = lock(&self.queues);
        let is_synced = outcome.is_ok();
        self.end_sync(&mut queues, id, outcome);
        if is_synced {
            self.shared.observer.sequence_synced(took);
        }
        queues
    }

    /// Records the end of one of a group's syncs. A success has the sequence that the sync made durable in the sequence file, or 0.
    fn end_sync(&self, queues: &mut Queues, id: GroupId, outcome: Result<u64, Failure>) {
        let mut syncing = queues.syncing.iter_mut();
        // The group is gone if the pipeline has broken.
        let Some(SyncingGroup {
            applied,
            syncs_left,
        }) = syncing.find(|it| it.applied.group.number == id.number)
        else {
            return;
        };
        *syncs_left = syncs_left.saturating_sub(1);
        match outcome {
            Ok(sequence) => applied.file_sequence = applied.file_sequence.max(sequence),
            Err(failure) => {
                applied.group.failed.get_or_insert(failure);
                queues.is_chain_open = false;
            }
        }
        self.commit_synced(queues);
    }

    /// Commits the oldest groups whose syncs have ended. A group fails if an earlier group has failed, even if its own syncs succeeded:
    /// the journal is valid only up to its first missing batch.
    fn commit_synced(&self, queues: &mut Queues) {
        let (progress, mailbox) = (&self.shared.progress, &self.shared.mailbox);
        while queues.syncing.front().is_some_and(|it| it.syncs_left == 0)
            && let Some(SyncingGroup { mut applied, .. }) = queues.syncing.pop_front()
        {
            let group = &mut applied.group;
            group.failed = match group.failed.take() {
                Some(failure) => Some(progress.fail(failure, mailbox)),
                None => progress.failure_of(group.life),
            };
            if group.failed.is_none() {
                queues.durable_sequence = queues
                    .durable_sequence
                    .max(group.sequence.sequence().unwrap_or(0));
                progress.durable.store(group.number, Ordering::Release);
            }
            progress.committed.store(group.number, Ordering::Release);
            queues.to_release.push_back(applied);
            mailbox.report_commit();
        }
    }

    /// Unlocks the queues, and wakes an idle thread if there is work for it.
    fn offer_work(&self, queues: MutexGuard<'_, Queues>) {
        let can_release = queues.releaser.is_some() && !queues.to_release.is_empty();
        let has_work = can_release || !queues.file_syncs.is_empty() || queues.can_apply();
        drop(queues);
        if has_work {
            self.has_work.notify_one();
        }
    }
}

/// Whether the outputs of a group wait for the sequence file.
fn needs_file(shared: &PipelineShared, group: &CommitGroup) -> bool {
    group.sequence.needs_file() && !shared.rules.broken(DiskMutant::SequenceNotSynced)
}

fn store_failure(life: u64, number: u64, error: &StoreError) -> Failure {
    let full = matches!(error, StoreError::Full { .. });
    Failure {
        life,
        unapplied_from: full.then_some(number),
        trouble: match full {
            true => DiskTrouble::Full,
            false => DiskTrouble::Failed,
        },
        cause: error.to_string().into(),
    }
}

fn file_failure(life: u64, error: &SequenceError) -> Failure {
    Failure {
        life,
        unapplied_from: None,
        trouble: DiskTrouble::Failed,
        cause: error.to_string().into(),
    }
}
