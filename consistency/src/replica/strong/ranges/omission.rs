//! Leaves the deleted and expired rows whose state is known to be chosen out of a strong scan or index query. Decision 0062 gives the argument.
//!
//! The protocol treats such a row like a row that the replica does not have. Any other tombstone is listed and compared, because it may be
//! an eventual write that the scan has to absorb.

use crate::clock::Hlc;
use crate::index::IndexQuery;
use crate::key::Row;
use crate::message::range::{RangeQuery, RowStatus};
use crate::port::Damaged;
use crate::record::Record;
use crate::replica::Replica;
use crate::replica::dead_runs::{Run, RunFinder, RunKind};
use crate::replica::listing::Listing;
use crate::replica::step::Step;
use crate::request::Scan;

use super::Round;
use super::report::digest_of;

impl Replica {
    /// Lists a page of a strong query. Also returns the runs of the rows that it has omitted.
    pub(crate) fn list_strong(
        &self,
        step: &Step<'_>,
        query: &RangeQuery,
        bytes_max: usize,
        at: Hlc,
    ) -> Result<(Listing, RunFinder), Damaged> {
        match query {
            RangeQuery::Scan(scan) => self.list_omitting(step, scan, bytes_max, at),
            RangeQuery::Index(query) => {
                let (mut listing, runs) = self.list_strong_entries(step, query, bytes_max, at)?;
                self.drop_false_entries(query, &mut listing);
                Ok((listing, runs))
            }
        }
    }

    /// Makes the reads of [`Replica::list_strong`] for an index query, but does not parse the values.
    pub(crate) fn list_strong_entries(
        &self,
        step: &Step<'_>,
        query: &IndexQuery,
        bytes_max: usize,
        at: Hlc,
    ) -> Result<(Listing, RunFinder), Damaged> {
        let skips = Some(self.skips(RunKind::Chosen, at));
        self.list_entries(step, query, bytes_max, at, skips, |row, record| {
            Ok(record.retired || self.chosen_run_of(step, row, record, at)?.is_some())
        })
    }

    fn list_omitting(
        &self,
        step: &Step<'_>,
        scan: &Scan,
        bytes_max: usize,
        at: Hlc,
    ) -> Result<(Listing, RunFinder), Damaged> {
        // A restarted voter reads the slots of the whole page, so its page must stay short.
        let may_skip = self.strong.unsettled.is_complete(scan.shard());
        let skips = may_skip.then(|| self.skips(RunKind::Chosen, at));
        let mut listing = self.list_scan(step, scan, bytes_max, at, skips)?;
        let mut unlisted = std::mem::take(&mut listing.unlisted).into_iter().peekable();
        let mut omitted = RunFinder::default();
        for (index, listed) in std::mem::take(&mut listing.rows).into_iter().enumerate() {
            while let Some((_, run)) = unlisted.next_if(|it| it.0 == index) {
                omitted.pass(Some(&run));
            }
            let run = self.chosen_run_of(step, &listed.row, &listed.record, at)?;
            omitted.pass(run.as_ref());
            if run.is_none() {
                listing.rows.push(listed);
            }
        }
        unlisted.for_each(|(_, run)| omitted.pass(Some(&run)));
        Ok((listing, omitted))
    }

    /// The run that consists of one row, if the row is dead at the time `at` and its state is known to be chosen.
    fn chosen_run_of(
        &self,
        step: &Step<'_>,
        row: &Row,
        record: &Record,
        at: Hlc,
    ) -> Result<Option<Run>, Damaged> {
        let Some(run) = self.run_of(row, record, at) else {
            return Ok(None);
        };
        let is_chosen = record.is_chosen_write()
            || self.status_of(step, row, Some(record))? == RowStatus::Chosen;
        Ok(is_chosen.then_some(run))
    }

    /// Confirms a reported row that this replica has omitted, if every voter that lists the row has the same state. Such a voter only lacks
    /// the proof, for example because it missed the accept request.
    pub(super) fn confirm_omitted(&self, step: &Step<'_>, round: &Round, row: &Row) -> Option<Run> {
        // The strong read of the row reports a damaged record.
        let record = self.record(step, row).ok()??;
        let run = self
            .chosen_run_of(step, row, &record, round.moment)
            .ok()??;
        let digest = digest_of(&record);
        let mut listed = round.reports.values().filter_map(|report| {
            let at = report.rows.binary_search_by(|it| it.row.cmp(row)).ok()?;
            Some(&report.rows[at])
        });
        listed
            .all(|it| it.status != RowStatus::Unsettled && it.digest == digest)
            .then_some(run)
    }
}
