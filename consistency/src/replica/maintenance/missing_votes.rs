//! Lets tombstone collection (`tombstones.rs`) remove an internal row on which one of the voters has never voted.
//!
//! Each transaction leaves an internal row, whose value only a quorum may have accepted. The other voters usually cannot accept that value
//! later, because their *watermark*, the upper bound of their dropped slots, has passed its ballot. A new proposal for each row would be
//! too slow.
//!
//! Such a voter instead raises its watermark as if it had accepted and dropped the value. It does so in the agree phase, before any voter
//! drops its slot. Its row shows the value's ballot and strong version. The value's request IDs are older than
//! `Replica::request_time_bound`, because otherwise the voters that have the value do not retire the row.

use crate::clock::Hlc;
use crate::key::Row;
use crate::layout;
use crate::port::Family;
use crate::record::Record;
use crate::register::Watermark;
use crate::tombstone::{Collect, Tombstone};
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::step::Step;

impl Replica {
    /// The chosen ballot of an internal row for which this voter has stored neither a promise nor a value.
    pub(super) fn missing_vote(
        &self,
        step: &Step<'_>,
        row: &Row,
        record: &Record,
    ) -> Option<Ballot> {
        let is_absent = |part| matches!(step.get(Family::Slot, &layout::slot(row, part)), Ok(None));
        let is_missing = row.is_internal()
            && !record.retired
            && record.chosen > Ballot::ZERO
            && is_absent(layout::ACCEPTED)
            && is_absent(layout::PROMISED);
        is_missing.then_some(record.chosen)
    }

    /// A collection retires an internal row only if all of the row's request IDs were issued before this time.
    pub(super) fn request_time_bound(&self, request: &Collect) -> Hlc {
        let age_ms = u64::try_from(self.retention.deleted.as_millis()).unwrap_or(u64::MAX);
        Hlc::from_ms(request.moment.ms().saturating_sub(age_ms))
    }

    /// Raises the shard's watermark above the values of this collection that this voter has missed.
    pub(super) fn cover_missing_votes(&mut self, step: &mut Step<'_>, request: &Collect) {
        let Some(mut watermarks) = self.shards.get(&request.shard).map(|held| held.watermarks)
        else {
            return;
        };
        for Tombstone { row, accepted, .. } in request.rows.iter().filter(|it| it.row.is_internal())
        {
            if let Ok(Some(record)) = self.record(step, row)
                && self.missing_vote(step, row, &record) == Some(*accepted)
            {
                watermarks.slots.raise(&Watermark {
                    ballot: *accepted,
                    strong_version: record.state.strong_version(),
                    issued: self.request_time_bound(request),
                });
            }
        }
        self.keep_watermarks(step, request.shard, watermarks);
    }
}
