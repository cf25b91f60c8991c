//! The release stage, which sends the replies and messages that waited for a group.
//!
//! The stage writes the sequence file for a vote that has no copy. Without votes, it *settles* the file after [`SEQUENCE_SYNC_INTERVAL`]:
//! it records the newest store sequence, and wipes the copies of batches. Each write for a vote restarts that interval and removes older
//! chains itself, so a steady stream of votes waits for no additional sync.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use hansa_consistency::event::Event;
use hansa_consistency::message::Envelope;
use hansa_consistency::port::Family;

use super::{AppliedGroup, PipelineShared, file_failure, needs_file};
use crate::driver::group::Output;
use crate::driver::mailbox::Mail;
use crate::limits::SEQUENCE_SYNC_INTERVAL;
use crate::lock::lock;
use crate::store::sequence::{SequenceError, SequenceFile};

/// The state of the release stage.
pub(super) struct Releaser {
    shared: PipelineShared,
    file: Arc<Mutex<SequenceFile>>,
    /// The newest store sequence that is known to be durable in the sequence file.
    file_sequence: u64,
    /// The newest store sequence that is durable in the store.
    newest: u64,
    write_at: Option<Instant>,
}

impl Releaser {
    /// `newest` is the current store sequence, which must be durable.
    pub(super) fn new(
        shared: PipelineShared,
        file: Arc<Mutex<SequenceFile>>,
        newest: u64,
    ) -> Releaser {
        let file_sequence = lock(&file).current();
        let mut releaser = Releaser {
            shared,
            file,
            file_sequence,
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
        if self.is_settled() {
            self.write_at = None;
            return;
        }
        let now = Instant::now();
        if *self.write_at.get_or_insert(now + SEQUENCE_SYNC_INTERVAL) <= now {
            // A group that is syncing the file restarts the interval when it is released.
            let is_in_use = !lock(&self.file).is_synced();
            // If the write fails, the file only stays behind. The next vote retries the write and reports the failure.
            if is_in_use || self.write(SequenceFile::catch_up).is_err() || self.is_settled() {
                self.write_at = None;
            }
        }
    }

    /// Settles the sequence file now. The copy of a batch whose sync failed remains, because the next startup needs it.
    pub(super) fn settle(&mut self) -> Result<(), SequenceError> {
        while !self.is_settled() {
            self.write(SequenceFile::catch_up)?;
        }
        Ok(())
    }

    fn is_settled(&self) -> bool {
        lock(&self.file).is_settled(self.newest)
    }

    /// Sends the outputs of a group, or fails them.
    pub(super) fn release(&mut self, mut applied: AppliedGroup) {
        let group = &mut applied.group;
        let number = group.number;
        if applied.has_copy {
            self.write_at = None;
        }
        if group.failed.is_none() {
            self.newest = self.newest.max(group.sequence.sequence().unwrap_or(0));
            self.file_sequence = self.file_sequence.max(applied.file_sequence);
            self.publish_sequence();
            // If the replica's current life has already failed, for example in the release of an earlier group, fail this group too,
            // although it is durable. The exception is a full disk that has rejected only a later group.
            let failure = self.shared.progress.failure_of(group.life);
            group.failed = failure.filter(|it| it.unapplied_from.is_none_or(|from| from <= number));
        }
        let lacks_file = needs_file(&self.shared, group) && self.file_sequence < self.newest;
        if group.failed.is_none() && (lacks_file || applied.must_confirm) {
            self.write_at = None;
            if let Err(error) = self.write(SequenceFile::cover) {
                let failure = file_failure(group.life, &error);
                group.failed = Some(self.shared.progress.fail(failure, &self.shared.mailbox));
            }
        }
        let mut to_self = Vec::new();
        match group.failed.take() {
            None => self.send_outputs(applied, &mut to_self),
            Some(failure) => {
                let leaked = self.shared.progress.leaked.load(Ordering::Acquire);
                applied.group.fail(&failure, leaked);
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

    /// Writes the newest durable store sequence to the sequence file, with a method that returns after its sync.
    fn write(
        &mut self,
        method: fn(&mut SequenceFile, u64) -> Result<(), SequenceError>,
    ) -> Result<(), SequenceError> {
        let begun = Instant::now();
        let mut file = lock(&self.file);
        method(&mut file, self.newest)?;
        self.file_sequence = file.current();
        drop(file);
        self.publish_sequence();
        self.shared.observer.sequence_synced(begun.elapsed());
        Ok(())
    }

    /// Publishes the store sequence that is durable in both the store and the file. Either can be ahead of the other.
    fn publish_sequence(&self) {
        let synced = self.file_sequence.min(self.newest);
        self.shared
            .progress
            .sequence
            .store(synced, Ordering::Release);
    }

    fn send_outputs(&self, applied: AppliedGroup, to_self: &mut Vec<Envelope>) {
        for output in applied.group.outputs {
            match output {
                Output::Send { to, envelope } if to == self.shared.node => to_self.push(envelope),
                Output::Send { to, envelope } => self.shared.outbound.send(to, envelope),
                Output::Reply { open, result } => open.answer(result),
                Output::Tip(due) => {
                    if let Some(view) = &applied.view {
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
