//! The release stage, which writes the sequence file and sends the replies and messages that waited for a group.
//!
//! A vote makes the stage write the file immediately. Without votes, the stage *settles* the file after [`SEQUENCE_SYNC_INTERVAL`]: it
//! records the newest store sequence, and wipes the copies of batches. Each write for a vote restarts that interval and removes older
//! copies itself, so a steady stream of votes waits for no additional sync.

use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use hansa_consistency::port::Family;
use hansa_consistency::unstable::{Envelope, Event};

use super::{Committed, PipelineShared, needs_file};
use crate::driver::failure::{DiskTrouble, Failure};
use crate::driver::group::Output;
use crate::driver::mailbox::Mail;
use crate::limits::SEQUENCE_SYNC_INTERVAL;
use crate::mutant::DiskMutant;
use crate::store::sequence::{SequenceError, SequenceFile};

/// The copy of a batch that the commit stage is syncing.
pub(super) struct BatchCopy {
    /// The life of the replica that produced the batch.
    pub(super) life: u64,
    /// The store sequence after the batch.
    pub(super) sequence: u64,
    pub(super) record: Bytes,
}

/// The state of the release stage.
pub(super) struct Releaser {
    shared: PipelineShared,
    file: SequenceFile,
    /// The newest store sequence that is durable in the store.
    newest: u64,
    write_at: Option<Instant>,
}

impl Releaser {
    /// `newest` is the current store sequence, which must be durable.
    pub(super) fn new(shared: PipelineShared, file: SequenceFile, newest: u64) -> Releaser {
        let mut releaser = Releaser {
            shared,
            file,
            newest,
            write_at: None,
        };
        releaser.publish_sequence();
        releaser.catch_up_when_due();
        releaser
    }

    /// The time at which the sequence file will be written, even if no vote needs it. `None` while the file is settled.
    pub(super) fn write_at(&self) -> Option<Instant> {
        self.write_at
    }

    /// Writes the sequence file once it has been unsettled for [`SEQUENCE_SYNC_INTERVAL`]. Syncs at most once, so that a waiting group
    /// precedes the second sync that a wipe needs.
    pub(super) fn catch_up_when_due(&mut self) {
        if self.file.is_settled(self.newest) {
            self.write_at = None;
            return;
        }
        let now = Instant::now();
        if *self.write_at.get_or_insert(now + SEQUENCE_SYNC_INTERVAL) <= now {
            // If this fails, the file only stays behind. The next vote retries the write and reports the failure.
            let has_failed = self.catch_up().is_err();
            if has_failed || self.file.is_settled(self.newest) {
                self.write_at = None;
            }
        }
    }

    /// Settles the sequence file now. The copy of a batch whose sync failed remains, because the next startup needs it.
    pub(super) fn settle(&mut self) -> Result<(), SequenceError> {
        while !self.file.is_settled(self.newest) {
            self.catch_up()?;
        }
        Ok(())
    }

    /// Makes a copy durable in the sequence file. An error ends the replica's life, and so fails the copy's group.
    pub(super) fn write_copy(&mut self, copy: &BatchCopy) {
        if copy.sequence <= self.file.current() {
            return;
        }
        self.write_at = None;
        let begun = Instant::now();
        match self
            .file
            .write_copy(self.newest, copy.sequence, &copy.record)
        {
            Ok(()) => self.report_sync(begun),
            Err(error) => {
                self.fail(copy.life, &error);
            }
        }
    }

    /// Records in the file that the batch of the newest copy is durable. An error ends the replica's life.
    pub(super) fn confirm_copy(&mut self, life: u64) {
        if self.file.has_unconfirmed_copy()
            && let Err(error) = self.catch_up()
        {
            self.fail(life, &error);
        }
    }

    /// Sends the outputs of a group, or fails them.
    pub(super) fn release(&mut self, (mut group, view): Committed) {
        let number = group.number;
        if group.failed.is_none() {
            self.newest = self.newest.max(group.sequence.sequence().unwrap_or(0));
            self.publish_sequence();
            // If the replica's current life has already failed, for example in the release of an earlier group, fail this group too,
            // although it is durable.
            group.failed = self.shared.progress.failure_of(group.life);
        }
        if group.failed.is_none()
            && needs_file(&self.shared, &group)
            && self.file.current() < self.newest
        {
            self.write_at = None;
            if let Err(error) = self.catch_up() {
                group.failed = Some(self.fail(group.life, &error));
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
    fn catch_up(&mut self) -> Result<(), SequenceError> {
        let begun = Instant::now();
        self.file.catch_up(self.newest)?;
        self.report_sync(begun);
        Ok(())
    }

    fn report_sync(&self, begun: Instant) {
        self.publish_sequence();
        self.shared.observer.sequence_synced(begun.elapsed());
    }

    /// Publishes the store sequence that is durable in both the store and the file. Either can be ahead of the other.
    fn publish_sequence(&self) {
        let synced = match self.shared.rules.broken(DiskMutant::CopyCountsAsSync) {
            true => self.file.current(),
            false => self.file.current().min(self.newest),
        };
        self.shared
            .progress
            .sequence
            .store(synced, Ordering::Release);
    }

    fn fail(&self, life: u64, error: &SequenceError) -> Failure {
        let failure = Failure {
            life,
            unapplied_from: None,
            trouble: DiskTrouble::Failed,
            cause: error.to_string().into(),
        };
        self.shared.progress.fail(failure, &self.shared.mailbox)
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
