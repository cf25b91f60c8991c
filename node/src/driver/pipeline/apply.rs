//! The apply stage, which writes a group's batch to the store, and a copy or a confirmation to the sequence file. It syncs neither.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use hansa_consistency::port::Write;
use hansa_consistency::request::{Reason, Refusal};

use super::{AppliedGroup, PipelineShared, file_failure, needs_file, store_failure};
use crate::driver::GroupStats;
use crate::driver::failure::Failure;
use crate::driver::group::{CommitGroup, Output, bytes_of};
use crate::limits::{OVERLAP_EVENTS_MAX, OVERLAP_GROUPS_AFTER_VOTE};
use crate::lock::lock;
use crate::mutant::DiskMutant;
use crate::store::View;
use crate::store::sequence::{FileSync, SequenceFile};

/// The syncs that an applied batch needs.
pub(super) struct BatchSyncs {
    /// When the stage began to apply the batch.
    pub(super) begun: Instant,
    /// The statistics without the time of the sync.
    pub(super) stats: GroupStats,
    pub(super) file: Option<FileSync>,
}

/// The state of the apply stage.
pub(super) struct Applier {
    shared: PipelineShared,
    file: Arc<Mutex<SequenceFile>>,
    /// The size limit of the copy of a batch, or `None` if the sequence file cannot hold copies.
    record_bytes_max: Option<usize>,
    /// The size of the copies in the chain that ends with the last batch. `None` if that batch has no copy.
    chain_bytes: Option<usize>,
    is_chain_open: bool,
    batches_since_vote: usize,
}

/// Whether a group is small enough to overlap with other groups.
pub(super) fn is_small(group: &CommitGroup) -> bool {
    group.events <= OVERLAP_EVENTS_MAX && !group.is_full()
}

impl Applier {
    pub(super) fn new(shared: PipelineShared, file: Arc<Mutex<SequenceFile>>) -> Applier {
        let record_bytes_max = lock(&file).record_bytes_max();
        Applier {
            shared,
            file,
            record_bytes_max,
            chain_bytes: None,
            is_chain_open: false,
            batches_since_vote: usize::MAX,
        }
    }

    /// Whether the next batch may be applied before the earlier batches are durable.
    pub(super) fn is_chain_open(&self) -> bool {
        self.is_chain_open
    }

    /// Applies the group's batch, if it has one. `durable` is the store sequence before the batch if all earlier groups are committed.
    /// It is `None` if the group continues a chain.
    pub(super) fn apply(
        &mut self,
        mut group: CommitGroup,
        durable: Option<u64>,
    ) -> (AppliedGroup, Option<BatchSyncs>) {
        group.failed = self.shared.progress.failure_of(group.life);
        let batch = group.batch.take().filter(|_| group.failed.is_none());
        let mut applied = AppliedGroup {
            group,
            view: None,
            has_copy: false,
            must_confirm: false,
            file_sequence: 0,
        };
        let mut syncs = None;
        if let Some(batch) = batch {
            match self.write(&mut applied, &batch, durable) {
                Ok(needed) => syncs = Some(needed),
                Err(failure) => applied.group.failed = Some(failure),
            }
        }
        let outputs = &mut applied.group.outputs;
        let is_tip = |output: &Output| matches!(output, Output::Tip(_));
        applied.view = outputs.iter().any(is_tip).then(|| self.snapshot());
        if self.shared.rules.broken(DiskMutant::TipBeforeSync)
            && let Some(view) = &applied.view
        {
            for output in outputs.extract_if(.., |it| is_tip(it)) {
                if let Output::Tip(due) = output {
                    due.publish(view);
                }
            }
        }
        (applied, syncs)
    }

    fn write(
        &mut self,
        applied: &mut AppliedGroup,
        batch: &[Write],
        durable: Option<u64>,
    ) -> Result<BatchSyncs, Failure> {
        let begun = Instant::now();
        self.is_chain_open = false;
        let group = &applied.group;
        let written = self.shared.store.apply_in_reserve(batch);
        written.map_err(|it| store_failure(group.life, group.number, &it))?;

        let has_votes = needs_file(&self.shared, group);
        self.batches_since_vote = match has_votes {
            true => 0,
            false => self.batches_since_vote.saturating_add(1),
        };
        let invites_overlap = self.batches_since_vote <= OVERLAP_GROUPS_AFTER_VOTE
            && is_small(group)
            && self.shared.store.should_overlap_syncs();
        let wants_copy = has_votes || invites_overlap || durable.is_none();
        let copy = wants_copy.then(|| self.copy_of(group)).flatten();
        let earlier_bytes = self.chain_bytes.take();
        let file = match (&copy, durable) {
            (Some((sequence, record)), Some(durable)) => {
                lock(&self.file).begin_chain(durable, *sequence, record)
            }
            (Some((sequence, record)), None) => lock(&self.file).extend_chain(*sequence, record),
            // For a vote, the release stage writes the file after the store's sync, which also confirms the chain.
            (None, Some(durable)) if earlier_bytes.is_some() && !has_votes => {
                lock(&self.file).confirm_chain(durable)
            }
            (None, _) => Ok(None),
        };
        let file = file.map_err(|it| file_failure(group.life, &it))?;

        if let Some((_, record)) = copy.filter(|_| file.is_some()) {
            let continued = earlier_bytes.filter(|_| durable.is_none());
            let bytes = continued.unwrap_or(0) + record.len();
            self.chain_bytes = Some(bytes);
            // The other half of the slot is for the next copy, whose size is not known yet.
            let has_room = self.record_bytes_max.is_some_and(|it| bytes <= it / 2);
            self.is_chain_open = invites_overlap && has_room;
        }
        applied.has_copy = self.chain_bytes.is_some();
        applied.must_confirm = durable.is_none() && !applied.has_copy;
        let stats = GroupStats {
            events: applied.group.events,
            writes: batch.len(),
            bytes: bytes_of(batch),
            took: begun.elapsed(),
        };
        Ok(BatchSyncs { begun, stats, file })
    }

    /// The store sequence and the copy of the batch that has just been applied.
    fn copy_of(&self, group: &CommitGroup) -> Option<(u64, Bytes)> {
        let sequence = group.sequence.sequence()?;
        let record = self.shared.store.redo_record(self.record_bytes_max?)?;
        Some((sequence, record))
    }

    fn snapshot(&self) -> Result<Arc<dyn View>, Refusal> {
        let failed =
            |it| Refusal::not_applied(Reason::StoreFailed, format!("{it}; try another node"));
        self.shared.store.snapshot().map(Arc::from).map_err(failed)
    }
}
