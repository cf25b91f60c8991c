//! A voter's report on a range of rows, for a strong scan.
//!
//! The report must name every row whose accepted value may be newer than its state, even if the voter has no such row yet. Those rows are
//! known in memory (`recovery.rs`, `intents.rs`), except after a restart. Until the background scan has passed a shard, the voter reads the
//! range's slots itself, or abstains if they are too many.
//!
//! In an index, any unfinished write can move its row into the range. The report omits an unsettled row only if the query selects
//! neither its accepted value nor a value of its intents. That is not enough if the vote has replaced one that the row does not show yet,
//! because that vote may be the last chosen one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::index::IndexQuery;
use crate::key::{KeyRange, NodeId, Order, Row, ShardId, key_prefix};
use crate::layout;
use crate::message::Message;
use crate::message::range::{
    Omission, RangeObstacle, RangeQuery, RangeReport, RangeRequest, RowReport, RowStatus,
};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::register::acceptor::Accepted;
use crate::register::in_row::VoteInRow;
use crate::replica::Replica;
use crate::replica::dead_runs::{RunFinder, RunKind};
use crate::replica::listing::{ListedRow, Listing};
use crate::replica::step::{Step, damaged};
use crate::transaction::Intent;
use crate::value::State;
use crate::version::Ballot;

/// The slots that one report may still read.
struct SlotBudget {
    records: usize,
    bytes: usize,
}

/// The digest by which a report identifies a row's state.
pub(super) fn digest_of(record: &Record) -> u64 {
    record.state.digest() as u64
}

impl Replica {
    /// Sends a report to the serving replica. That replica passes its own rows in the range as `own`, so that it does not list them again.
    pub(crate) fn on_read_range(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        request: &RangeRequest,
        own: Option<&[ListedRow]>,
    ) {
        if !request
            .query
            .shards()
            .iter()
            .all(|it| self.votes_for(step.now.monotonic, *it, from))
        {
            return;
        }
        if !request
            .query
            .shards()
            .iter()
            .all(|it| self.strong.unsettled.is_complete(*it))
        {
            self.hasten_slot_scan(step.now.monotonic);
        }
        match self.report_range(step, request, own) {
            Ok((report, runs)) => {
                self.remember_runs(RunKind::Chosen, runs);
                self.send(step, from, Message::RangeReport(report));
            }
            Err(damage) => drop(self.handle_damage(step, damage)),
        }
    }

    /// Returns the report, and the runs of the dead rows that it omits.
    pub(crate) fn report_range(
        &self,
        step: &Step<'_>,
        request: &RangeRequest,
        own: Option<&[ListedRow]>,
    ) -> Result<(RangeReport, RunFinder), Damaged> {
        let mut query = request.query.clone();
        let mut report = self.empty_report(request.round, &mut query);
        if report.shards.is_empty() {
            return Ok((report, RunFinder::default()));
        }
        report.shards.sort_unstable();
        let (listing, runs) = match own {
            Some(_) => (Listing::default(), RunFinder::default()),
            None => self.list_reported(step, &query, &request.omission)?,
        };
        let unsettled = match self.unsettled_rows(step, &query.until(listing.next.as_ref()))? {
            Ok(rows) => rows,
            Err(obstacle) => {
                (report.shards, report.obstacle) = (Vec::new(), Some(obstacle));
                return Ok((report, runs));
            }
        };
        let mut rows: BTreeMap<Row, (u64, RowStatus)> = unsettled
            .into_iter()
            .map(|it| (it, (0, RowStatus::Unsettled)))
            .collect();
        let is_covered = |it: &&ListedRow| report.shards.binary_search(&it.row.shard()).is_ok();
        for listed in own
            .into_iter()
            .flatten()
            .filter(is_covered)
            .chain(&listing.rows)
        {
            // The slot is exact, whereas the list in memory keeps a row whose entry arrived before its accept request.
            let status = self.status_of(step, &listed.row, Some(&listed.record))?;
            let digest = if status == RowStatus::Unsettled {
                0
            } else {
                digest_of(&listed.record)
            };
            rows.insert(listed.row.clone(), (digest, status));
        }
        report.rows = rows
            .into_iter()
            .map(|(row, (digest, status))| RowReport {
                row,
                digest,
                status,
            })
            .collect();
        report.next = listing.next;
        report.omitted = Some(runs.context()).filter(|it| !it.is_empty());
        Ok((report, runs))
    }

    /// A report without rows, which lists the shards for which this node can vote. Limits an index query to those shards.
    fn empty_report(&self, round: u64, query: &mut RangeQuery) -> RangeReport {
        let mut report = RangeReport {
            round,
            keyspace: query.keyspace(),
            shards: query.shards(),
            rows: Vec::new(),
            next: None,
            obstacle: None,
            omitted: None,
        };
        let votes_on = |shard: &ShardId| {
            self.shards
                .get(shard)
                .is_some_and(|it| it.voters().contains(self.me.node))
        };
        report
            .shards
            .retain(|it| it.keyspace == report.keyspace && votes_on(it));
        if let RangeQuery::Index(query) = query {
            let voted = report.shards.len();
            report
                .shards
                .retain(|it| self.has_complete_index(query.index, *it));
            report.obstacle = (report.shards.len() < voted).then_some(RangeObstacle::IndexBuilding);
            let complete = report.shards.len();
            report.shards.retain(|it| !self.has_damaged_row(*it));
            if report.shards.len() < complete {
                report.obstacle = Some(RangeObstacle::Damaged);
            }
            query.shards.clone_from(&report.shards);
        }
        report
    }

    /// Lists the rows that this voter reports to another replica.
    fn list_reported(
        &self,
        step: &Step<'_>,
        query: &RangeQuery,
        omission: &Omission,
    ) -> Result<(Listing, RunFinder), Damaged> {
        // The same rows can be larger here than on the serving replica, and the report should still reach the end of its page.
        let bytes_max = 2 * self.batches.listed_bytes;
        let (mut listing, runs) = self.list_strong(step, query, bytes_max, omission.moment)?;
        for row in &omission.except {
            if let Some(record) = self.record(step, row)?.filter(|it| !it.retired) {
                listing.rows.push(ListedRow {
                    position: row.as_bytes().clone(),
                    row: row.clone(),
                    record,
                });
            }
        }
        Ok((listing, runs))
    }

    pub(super) fn status_of(
        &self,
        step: &Step<'_>,
        row: &Row,
        record: Option<&Record>,
    ) -> Result<RowStatus, Damaged> {
        let Some(stored) = step.get(Family::Slot, &layout::slot(row, layout::ACCEPTED))? else {
            return Ok(RowStatus::Settled);
        };
        if let Some(reference) = VoteInRow::of_record(&stored) {
            return Ok(match record {
                Some(it) if reference.refers_to(&it.state) => RowStatus::Chosen,
                // The row is damaged, which its strong read reports.
                _ => RowStatus::Unsettled,
            });
        }
        let Accepted { ballot, value } =
            Accepted::from_slot_record(&stored).map_err(|it| damaged(Family::Slot, &it))?;
        let chosen = record.map_or(Ballot::ZERO, |it| it.chosen);
        let is_locked = value.has_intents();
        let is_ahead = value.state.is_some()
            && ballot > chosen
            && !self.rules.broken(Mutant::StrongScanIgnoresUnsettled);
        Ok(match record {
            _ if is_locked || is_ahead => RowStatus::Unsettled,
            Some(record) if ballot == chosen && !value.lacks(&record.state) => RowStatus::Chosen,
            _ => RowStatus::Settled,
        })
    }

    /// The unsettled rows that a query may select.
    fn unsettled_rows(
        &self,
        step: &Step<'_>,
        query: &RangeQuery,
    ) -> Result<Result<BTreeSet<Row>, RangeObstacle>, Damaged> {
        let mut budget = SlotBudget {
            records: self.batches.range_slots,
            bytes: self.batches.range_slot_bytes,
        };
        let mut rows = BTreeSet::new();
        for shard in query.shards() {
            let range = self.candidates(query, shard);
            if !self.rules.broken(Mutant::StrongScanIgnoresUnsettled) {
                rows.extend(
                    self.strong
                        .unsettled
                        .rows_in(&range)
                        .take(2 * self.batches.reported_rows)
                        .cloned(),
                );
            }
            rows.extend(
                self.strong
                    .intents
                    .rows_in(&range)
                    .take(2 * self.batches.reported_rows)
                    .cloned(),
            );
            if rows.len() > self.batches.reported_rows {
                return Ok(Err(RangeObstacle::Busy));
            }
            if self.strong.unsettled.is_complete(shard) {
                continue;
            }
            let Some(voted) = rows_with_slots(step, &range, &mut budget)? else {
                return Ok(Err(RangeObstacle::Restarted));
            };
            for row in voted {
                let record = self.record(step, &row)?;
                if self.status_of(step, &row, record.as_ref())? == RowStatus::Unsettled {
                    rows.insert(row);
                }
            }
        }
        if let RangeQuery::Index(query) = query {
            rows.retain(|row| self.may_enter(step, query, row, &mut budget));
        }
        let bytes: usize = rows.iter().map(|it| it.as_bytes().len()).sum();
        Ok((bytes <= self.batches.reported_bytes)
            .then_some(rows)
            .ok_or(RangeObstacle::Busy))
    }

    /// Whether an unsettled row may enter the result of an index query. That holds for all rows beyond the budget, and for damaged ones.
    fn may_enter(
        &self,
        step: &Step<'_>,
        query: &IndexQuery,
        row: &Row,
        budget: &mut SlotBudget,
    ) -> bool {
        let unsettled = &self.strong.unsettled;
        let Some(index) = self.indexes.get(query.index) else {
            return true;
        };
        if budget.records == 0 || budget.bytes == 0 || !unsettled.is_complete(row.shard()) {
            return true;
        }
        let key = layout::slot(row, layout::ACCEPTED);
        let (Ok(Some(stored)), Ok(record)) = (step.get(Family::Slot, &key), self.record(step, row))
        else {
            return true;
        };
        let size = record.as_ref().map_or(0, |it| it.state.size());
        budget.records -= 1;
        budget.bytes = budget.bytes.saturating_sub(stored.len() + size);
        let Ok(Accepted { value, .. }) = Accepted::from_slot_record(&stored) else {
            return true;
        };
        let chosen = record.as_ref().map_or(Ballot::ZERO, |it| it.chosen);
        let written = value.intents().iter().flat_map(Intent::states);
        let own = record.iter().map(|it| &it.state);
        let mut states = own.chain(&value.state).chain(written.map(|it| it.1));
        let is_selected = |state: &State| {
            let key = state.bytes().and_then(|it| index.index.key_of(row, it));
            // A merge of siblings can give a value that neither state has.
            state.stamp().is_none() || key.is_some_and(|it| it.matched == query.selection.matched)
        };
        let keeps_all = unsettled.has_lost_no_write(row, chosen)
            || self.rules.broken(Mutant::IndexQueryIgnoresReplacedVote);
        !keeps_all || states.any(is_selected)
    }

    /// The storage keys of all rows in a shard that a query may select. They exclude the internal rows.
    fn candidates(&self, query: &RangeQuery, shard: ShardId) -> KeyRange {
        let range = match query {
            RangeQuery::Scan(scan) => scan.range.clone(),
            RangeQuery::Index(query) => {
                let covered = self.indexes.get(query.index).map(|it| &it.index.key_prefix);
                let prefix = query.selection.partition.as_ref().or(covered);
                KeyRange::prefixed(key_prefix(shard, prefix.map_or(&[], |it| it)))
            }
        };
        range.remainder(Order::Ascending, shard.internal_rows_end())
    }
}

/// Returns all rows in a range that have an accepted value, and possibly some others. Returns `None` if the budget does not suffice.
fn rows_with_slots(
    step: &Step<'_>,
    range: &KeyRange,
    budget: &mut SlotBudget,
) -> Result<Option<Vec<Row>>, Damaged> {
    let (mut rows, mut is_complete) = (Vec::new(), true);
    step.scan(
        Family::Slot,
        range.start(),
        range.end(),
        &mut |key, value| {
            if budget.records == 0 || budget.bytes == 0 {
                is_complete = false;
                return ControlFlow::Break(());
            }
            budget.records -= 1;
            budget.bytes = budget.bytes.saturating_sub(value.len());
            if let Some((row, layout::ACCEPTED)) = layout::slot_row(key) {
                rows.push(row);
            }
            ControlFlow::Continue(())
        },
    )?;
    // A slot's key has one more byte than its row. If the row is a prefix of the range's end, the slot can lie beyond that end.
    let end: &Bytes = range.end();
    rows.extend((0..end.len()).filter_map(|length| Row::from_bytes(end.slice(..length))));
    rows.retain(|it| range.contains(it.as_bytes()));
    Ok(is_complete.then_some(rows))
}
