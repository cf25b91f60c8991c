//! Scans and index queries at level `strong`.
//!
//! The result equals a strong read of every row that could be in the page, but usually takes only one round trip:
//!
//! 1. The serving replica lists one page of its own rows, and sends the range of that page to the voters.
//! 2. Each voter reports a digest of every row that it has in the range. It also reports its *unsettled* rows there, whose accepted value
//!    may be newer than the row, or has intents (`ranges/report.rs`).
//! 3. Once a quorum has reported, a row is *confirmed* if all reports agree with the local row, none calls it unsettled, and one proves
//!    that its state is chosen. These are the conditions under which a strong read returns after one round (`register/reader.rs`).
//! 4. The replica reads all other reported or local rows at level `strong`, and merges the results into the page.
//!
//! A quorum has accepted every completed strong write, so one of the reporting voters has that write in its row, or reports the row as
//! unsettled. Each row is therefore linearizable, and so is the absence of a row. The page is not a snapshot.
//!
//! The replicas leave out the deleted and expired rows whose state is known to be chosen (`ranges/omission.rs`).
//!
//! The protocol compares rows, and not log positions. A voter's rows can be ahead of its positions after a row copy or a repair. A lagging
//! replica also need not catch up before it serves the page.

mod omission;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::index::{Index, IndexPage, IndexedRow};
use crate::key::{NodeId, Row, ShardId};
use crate::message::Message;
use crate::message::range::{
    Omission, RangeObstacle, RangeQuery, RangeReport, RangeRequest, RowReport, RowStatus,
};
use crate::mutants::Mutant;
use crate::quorum::Tally;
use crate::replica::dead_runs::RunKind;
use crate::replica::internal_events::InternalEvent;
use crate::replica::listing::{ListedRow, Listing};
use crate::replica::pending::{FinishedPart, JobId};
use crate::replica::replies::strong_level_name;
use crate::replica::step::Step;
use crate::replica::strong::reach::Timeout;
use crate::replica::strong::reach::UNREACHABLE;
use crate::replica::{Replica, Timer};
use crate::request::{
    Answer, Command, Found, Level, Path, Reason, Receipt, Refusal, Reply, Request, ScannedRow,
};
use crate::session::Context;

use self::report::digest_of;

/// The strong scans in progress.
#[derive(Debug, Default)]
pub(super) struct RangeReads {
    /// The scans that wait for reports.
    rounds: BTreeMap<JobId, Round>,
    /// The job of each round.
    jobs: BTreeMap<u64, JobId>,
    /// The scans that wait for the strong reads of their unconfirmed rows.
    pages: BTreeMap<JobId, Page>,
}

#[derive(Debug)]
struct Round {
    number: u64,
    query: RangeQuery,
    /// The definition, for an index query.
    index: Option<Index>,
    own: Listing,
    /// Covers the dead rows that `own` omits.
    omitted: Context,
    /// Covers the rows that had left the index when `own` was listed. The index may be dropped before the round ends.
    removals: Context,
    /// The time at which the round evaluates expiry. The request advances the clocks of the voters to it.
    moment: Hlc,
    reports: BTreeMap<NodeId, RangeReport>,
    timeout: Timeout,
    /// The time of the round's timer, which busy links postpone.
    until: Duration,
}

#[derive(Debug)]
struct Page {
    query: RangeQuery,
    index: Option<Index>,
    rows: Vec<IndexedRow>,
    next: Option<Bytes>,
    context: Context,
    receipt: Receipt,
    /// The rows whose strong reads have not started.
    unread: Vec<Row>,
    /// The number of running reads, and the most round trips that one of the current group has taken.
    running: usize,
    round_trips: u8,
}

impl RangeReads {
    pub(super) fn forget(&mut self, id: JobId) {
        self.take_round(id);
        self.pages.remove(&id);
    }

    fn take_round(&mut self, id: JobId) -> Option<Round> {
        let round = self.rounds.remove(&id)?;
        self.jobs.remove(&round.number);
        Some(round)
    }
}

impl Round {
    fn has_vote(&self, node: NodeId, shard: ShardId) -> bool {
        self.reports.get(&node).is_some_and(|it| covers(it, shard))
    }
}

/// Whether a report counts as a vote for a shard.
fn covers(report: &RangeReport, shard: ShardId) -> bool {
    report.shards.binary_search(&shard).is_ok()
}

impl Replica {
    /// Starts a round for a scan, or for the part of an index query. This replica must serve all of its shards.
    pub(crate) fn serve_strong_range(&mut self, step: &mut Step<'_>, id: JobId) {
        let now = step.now.monotonic;
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let Some(query) = RangeQuery::of(&job.request.command) else {
            return;
        };
        job.has_earlier_reads = true;
        let (seen, attempts, shards) = (
            job.request.context.newest(),
            job.round_trips,
            query.shards(),
        );
        if !shards.iter().all(|it| self.voters_reachable(now, *it)) {
            return self.refuse(step, id, Reason::QuorumUnreachable, UNREACHABLE);
        }
        if let Err(refusal) = self.advance_clock(seen) {
            return self.finish(step, id, Err(refusal));
        }
        let moment = self.clock.read(step.now);
        let (own, runs) = match self.list_strong(step, &query, self.batches.listed_bytes, moment) {
            Ok(listed) => listed,
            Err(damage) => {
                let refusal = self.handle_damage(step, damage);
                return self.finish(step, id, Err(refusal));
            }
        };
        let omitted = runs.context();
        self.remember_runs(RunKind::Chosen, runs);
        let dead = own
            .rows
            .iter()
            .filter(|it| !it.record.state.is_found(moment));
        let omission = Omission {
            moment,
            except: dead.map(|it| it.row.clone()).collect(),
        };
        let timeouts = shards
            .iter()
            .map(|it| self.attempt_timeout(now, *it, attempts.into()));
        let timeout = Timeout::new(now, timeouts.max().unwrap_or_default());
        let request = RangeRequest {
            round: self.fresh_round(),
            query: query.until(own.next.as_ref()),
            omission,
        };
        let (index, removals) = match &query {
            RangeQuery::Scan(_) => (None, Context::new()),
            RangeQuery::Index(it) => (
                self.indexes.get(it.index).map(|it| it.index.clone()),
                self.removals_before(it, own.next.as_ref()),
            ),
        };
        let round = Round {
            number: request.round,
            query,
            index,
            own,
            omitted,
            removals,
            moment,
            reports: BTreeMap::new(),
            timeout,
            until: timeout.ends,
        };
        self.set_timer(timeout.ends, Timer::Range(id));
        self.request_reports(step, &shards, &request, &round.own.rows);
        self.strong.ranges.forget(id);
        self.strong.ranges.jobs.insert(round.number, id);
        self.strong.ranges.rounds.insert(id, round);
    }

    /// Sends a request to every voter of these shards. `own` has this replica's rows in the range.
    fn request_reports(
        &mut self,
        step: &mut Step<'_>,
        shards: &[ShardId],
        request: &RangeRequest,
        own: &[ListedRow],
    ) {
        let held = shards.iter().filter_map(|it| self.shards.get(it));
        let voters: BTreeSet<NodeId> = held.flat_map(|it| it.voters().nodes()).collect();
        for node in voters {
            match node == self.me.node {
                true => self.on_read_range(step, node, request, Some(own)),
                false => self.send(step, node, Message::ReadRange(Box::new(request.clone()))),
            }
        }
    }

    /// Counts a voter's report.
    pub(crate) fn on_range_report(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        mut report: RangeReport,
    ) {
        let ranges = &mut self.strong.ranges;
        let Some(&id) = ranges.jobs.get(&report.round) else {
            return;
        };
        report.shards.sort_unstable();
        report.rows.sort_unstable_by(|a, b| a.row.cmp(&b.row));
        if let Some(round) = ranges.rounds.get_mut(&id) {
            round.reports.entry(from).or_insert(report);
        }
        let Some(round) = self.strong.ranges.rounds.get(&id) else {
            return;
        };
        let has_quorums = |counts: &dyn Fn(NodeId, ShardId) -> bool| {
            let has_quorum = |shard: ShardId| {
                self.shards
                    .get(&shard)
                    .is_some_and(|it| it.voters().reached(|node| counts(node, shard)))
            };
            round.query.shards().into_iter().all(has_quorum)
        };
        if has_quorums(&|node, shard| round.has_vote(node, shard))
            || self.rules.broken(Mutant::StrongScanQuorumOne)
        {
            return self.compare_reports(step, id);
        }
        let may_vote = |node, shard| {
            round.has_vote(node, shard)
                || (!round.reports.contains_key(&node)
                    && self.is_voter_up(step.now.monotonic, shard, node))
        };
        if let Some(obstacle) = round
            .reports
            .values()
            .find_map(|it| it.obstacle)
            .filter(|_| !has_quorums(&may_vote))
            && let Some(job) = self.jobs.get(&id)
        {
            let strong = strong_level_name(&self.topology, job.request.command.shard().keyspace);
            self.finish(step, id, Err(obstructed(obstacle, strong)));
        }
    }

    /// Keeps the confirmed rows of a round, and starts to read the others.
    fn compare_reports(&mut self, step: &mut Step<'_>, id: JobId) {
        let (Some(mut round), Some(job)) = (self.strong.ranges.take_round(id), self.jobs.get(&id))
        else {
            return;
        };
        self.timers.remove(&(round.until, Timer::Range(id)));
        let Listing {
            rows: own,
            mut next,
            ..
        } = std::mem::take(&mut round.own);
        let (range, order, _) = round.query.extent();
        next = round
            .reports
            .values()
            .fold(next, |next, it| order.earliest(next, it.next.clone()));
        let passed = range.passed(order, next.as_ref());
        let reported = round.reports.values().flat_map(|it| &it.rows);
        let mut unread: BTreeSet<&Row> = reported.map(|it| &it.row).collect();
        if self.rules.broken(Mutant::StrongScanListsOwnRows) {
            unread.clear();
        }
        let (mut rows, mut context, mut doubted) =
            (Vec::new(), job.request.context.clone(), Vec::new());
        for listed in own {
            let is_reported = unread.remove(&listed.row);
            if self.is_confirmed(step, &round, &listed) {
                rows.extend(self.show_listed(listed, round.moment, &mut context));
            } else if passed.contains(&listed.position) || (is_reported && round.index.is_some()) {
                // In an index, a row beyond the page may have moved into it.
                doubted.push(listed.row);
            }
        }
        let may_be_in_page = |row: &&Row| round.index.is_some() || passed.contains(row.as_bytes());
        for row in unread.into_iter().filter(may_be_in_page) {
            match self.confirm_omitted(step, &round, row) {
                Some(run) => context.join(&run.value.context),
                None => doubted.push(row.clone()),
            }
        }
        let omitted = round.reports.values().flat_map(|it| &it.omitted);
        for seen in omitted.chain([&round.omitted]) {
            context.join(seen);
        }
        context.join(&round.removals);
        let votes = Tally::from_iter(round.reports.keys().copied());
        let shard = job.request.command.shard();
        let mut receipt = self.strong_receipt(
            shard,
            &votes,
            job.round_trips.saturating_add(1),
            Path::Proven,
        );
        receipt.durable_regions.clear();
        let (query, index) = (round.query, round.index);
        let page = Page {
            query,
            index,
            rows,
            next,
            context,
            receipt,
            unread: doubted,
            running: 0,
            round_trips: 0,
        };
        self.continue_page(step, id, page);
    }

    /// Whether the reports prove that a strong read would have returned this local row.
    fn is_confirmed(&self, step: &Step<'_>, round: &Round, listed: &ListedRow) -> bool {
        let record = &listed.record;
        // Another client may have seen the row as expired, although a quorum has not reached that time yet (`read.rs`).
        let has_just_expired = record.state.is_expired(self.clock.moment(step.now))
            && !record.state.is_expired(round.moment);
        if has_just_expired {
            return false;
        }
        self.is_chosen_in(round.reports.values(), listed)
    }

    /// Whether all reports on a local row's shard agree with the row, and one of them proves that its state is chosen.
    fn is_chosen_in<'a>(
        &self,
        reports: impl Iterator<Item = &'a RangeReport>,
        listed: &ListedRow,
    ) -> bool {
        let (row, digest) = (&listed.row, digest_of(&listed.record));
        let mut is_chosen = false;
        for report in reports.filter(|it| covers(it, row.shard())) {
            let theirs = report
                .rows
                .binary_search_by(|it| it.row.cmp(row))
                .ok()
                .map(|at| &report.rows[at]);
            let agrees = |it: &&RowReport| it.status != RowStatus::Unsettled && it.digest == digest;
            match theirs.filter(agrees) {
                Some(theirs) => is_chosen |= theirs.status == RowStatus::Chosen,
                None if self.rules.broken(Mutant::StrongScanIgnoresDifference) => {}
                None => return false,
            }
        }
        is_chosen
    }

    /// The rows whose strong reads may start when this report arrives.
    pub(crate) fn doubted_by<'a>(&'a self, report: &'a RangeReport) -> Vec<&'a Row> {
        let ranges = &self.strong.ranges;
        let Some(round) = ranges
            .jobs
            .get(&report.round)
            .and_then(|id| ranges.rounds.get(id))
        else {
            return Vec::new();
        };
        let reports = || round.reports.values().chain([report]);
        let reported = reports().flat_map(|it| &it.rows);
        let mut doubted: BTreeSet<&Row> = reported.map(|it| &it.row).collect();
        for listed in &round.own.rows {
            // Only the step knows whether a row has just expired.
            let may_expire = listed.record.state.expires_at() != Hlc::ZERO;
            match !may_expire && self.is_chosen_in(reports(), listed) {
                true => doubted.remove(&listed.row),
                false => doubted.insert(&listed.row),
            };
        }
        doubted.into_iter().collect()
    }

    /// Starts the next group of strong reads, or replies if no row is left.
    fn continue_page(&mut self, step: &mut Step<'_>, id: JobId, mut page: Page) {
        let Some(deadline) = self.jobs.get(&id).map(|it| it.request.deadline) else {
            return;
        };
        if page.unread.is_empty() {
            let reply = self.page_reply(step, page);
            return self.finish(step, id, Ok(reply));
        }
        page.running = page.unread.len().min(self.batches.range_reads);
        for row in page.unread.drain(..page.running) {
            let request = Request::new(Command::Get(row), Level::Strong, deadline);
            let part = self.open_part(id, request);
            step.emit(InternalEvent::Ready(part));
        }
        self.strong.ranges.pages.insert(id, page);
    }

    /// Adds the result of a strong read to its page.
    pub(crate) fn on_range_row(&mut self, step: &mut Step<'_>, finished: FinishedPart) {
        let id = finished.whole;
        let (Some(mut page), Command::Get(row)) =
            (self.strong.ranges.pages.remove(&id), finished.command)
        else {
            return;
        };
        let reply = match finished.result {
            Ok(reply) => reply,
            Err(refusal) => return self.finish(step, id, Err(refusal)),
        };
        page.context.join(&reply.context);
        page.receipt.join(&reply.receipt);
        page.round_trips = page.round_trips.max(reply.receipt.wan_round_trips);
        if let Answer::Read {
            found,
            etag,
            expires_at,
        } = reply.answer
            && let Some(position) = page.position_of(&row, &found)
        {
            let row = ScannedRow {
                row,
                found,
                etag,
                expires_at,
            };
            page.rows.push(IndexedRow { position, row });
        }
        page.running -= 1;
        if page.running > 0 {
            self.strong.ranges.pages.insert(id, page);
            return;
        }
        let trips = &mut page.receipt.wan_round_trips;
        *trips = trips.saturating_add(std::mem::take(&mut page.round_trips));
        self.continue_page(step, id, page);
    }

    fn page_reply(&mut self, step: &Step<'_>, page: Page) -> Reply {
        let (range, order, limit) = page.query.extent();
        let result = IndexPage::assemble(
            page.query.keyspace(),
            page.rows,
            page.next,
            range,
            order,
            limit,
        );
        let answer = match page.query {
            RangeQuery::Index(_) => Answer::IndexPage(result),
            RangeQuery::Scan(_) => Answer::Page {
                rows: result.rows.into_iter().map(|it| it.row).collect(),
                next: result.next,
            },
        };
        Reply {
            answer,
            level: Level::Strong,
            context: page.context,
            hlc: self.reply_hlc(step),
            receipt: page.receipt,
        }
    }

    pub(crate) fn on_range_timer(&mut self, step: &mut Step<'_>, id: JobId) {
        let Some(round) = self.strong.ranges.rounds.get(&id) else {
            return;
        };
        let ends = self.timeout_ends(step.now.monotonic, round.timeout, &round.query.shards());
        if ends <= step.now.monotonic {
            return self.restart_range(step, id);
        }
        if let Some(round) = self.strong.ranges.rounds.get_mut(&id) {
            round.until = ends;
        }
        self.set_timer(ends, Timer::Range(id));
    }

    /// Restarts all rounds, because the voters have changed.
    pub(super) fn restart_ranges(&mut self, step: &mut Step<'_>) {
        self.dead_runs.clear(RunKind::Chosen);
        for id in Vec::from_iter(self.strong.ranges.rounds.keys().copied()) {
            self.restart_range(step, id);
        }
    }

    fn restart_range(&mut self, step: &mut Step<'_>, id: JobId) {
        self.strong.ranges.take_round(id);
        if let Some(job) = self.jobs.get_mut(&id) {
            job.round_trips = job.round_trips.saturating_add(1);
            step.emit(InternalEvent::Ready(id));
        }
    }

    /// Fails the rounds whose quorum is unreachable.
    pub(super) fn refuse_unreachable_ranges(&mut self, step: &mut Step<'_>) {
        let is_stuck = |round: &Round| {
            !round
                .query
                .shards()
                .iter()
                .all(|it| self.voters_reachable(step.now.monotonic, *it))
        };
        let stuck = self
            .strong
            .ranges
            .rounds
            .iter()
            .filter(|(_, it)| is_stuck(it));
        for id in Vec::from_iter(stuck.map(|(id, _)| *id)) {
            step.note(Note::QuorumLost);
            self.refuse(step, id, Reason::QuorumUnreachable, UNREACHABLE);
        }
    }
}

impl Page {
    /// The position of a row with this value, or `None` if the query does not select it.
    fn position_of(&self, row: &Row, found: &Found) -> Option<Bytes> {
        match (&self.query, found) {
            (_, Found::Nothing) => None,
            (RangeQuery::Scan(_), _) => Some(row.as_bytes().clone()),
            (RangeQuery::Index(query), Found::Value(value)) => {
                let key = self.index.as_ref()?.key_of(row, value)?;
                (key.matched == query.selection.matched).then_some(key.position)
            }
            (RangeQuery::Index(_), _) => None,
        }
    }
}

/// `strong` is the keyspace's name for `Level::Strong`.
fn obstructed(obstacle: RangeObstacle, strong: &str) -> Refusal {
    let (reason, message) = match obstacle {
        RangeObstacle::IndexBuilding => (
            Reason::IndexBuilding,
            format!(
                "level {strong} needs the index in a majority of regions, and it is not complete there yet; retry later, or read at level session"
            ),
        ),
        RangeObstacle::Restarted => (
            Reason::Overloaded,
            "a replica has restarted, and is still searching for unfinished writes; retry later, narrow the range, or read at level session".to_owned(),
        ),
        RangeObstacle::Damaged => (
            Reason::Damaged,
            format!(
                "a row is damaged on a replica that level {strong} needs; retry later, or read at level session"
            ),
        ),
        RangeObstacle::Busy => (
            Reason::Overloaded,
            "too many writes that could change the result are in progress; retry later, narrow the range, or read at level session".to_owned(),
        ),
    };
    Refusal::not_applied(reason, message)
}
