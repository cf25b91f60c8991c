//! Predicts the reads of a step, so that the caller can load the records before it takes the step.
//!
//! A prediction changes nothing, and a step never depends on it. If a prediction omits a record, the step waits for the
//! disk. If it names too many records, the caller reads them in vain.
//!
//! Some reads depend on others. For example, a log entry names the rows that applying it reads. The caller therefore
//! repeats a prediction after each load, until no record is missing.
//!
//! The timers that scan the store would otherwise run in the step of an unrelated event. A step returns them as
//! [`BackgroundTask`]s, which the caller prefetches and runs separately.

use bytes::Bytes;

use crate::clock::Now;
use crate::codec::Encode;
use crate::key::{Row, ShardId, partition_prefix, prefix_end};
use crate::layout;
use crate::limits::{COLLECT_ROW_BYTES, TRANSFER_PAGE_BYTES, TRANSFER_ROW_BYTES};
use crate::message::range::{Omission, RangeQuery, RangeRequest};
use crate::message::{
    Fetch, History, Message, Need, Prefix, Repair, Run, Snapshot, Transfer, Votes,
};
use crate::mutants::Mutant;
use crate::port::{Family, Prefetched, Prefetcher, ScanRange};
use crate::record::{Change, Entry, Record};
use crate::register::acceptor::Accepted;
use crate::register::in_row::VoteInRow;
use crate::request::{Command, Level, Request, Scan};
use crate::task::{BackgroundTask, TaskKind};
use crate::version::{Origin, Seq};

use super::prefetch_reader::PrefetchReader;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::stored::range_after;

/// Ranges that are predicted for one step of a background task. Each range costs a round of loading, and a step passes many ranges
/// only if they are nearly empty.
const TASK_RANGES_MAX: usize = 16;

/// Bytes of one range whose scan has no limit of its own in bytes. The limit bounds the caller's memory.
const RANGE_BYTES_MAX: usize = 4 << 20;

/// Records that are requested first for a voter's report on a range, whose size is unknown. It exceeds the default size of a page.
const RANGE_RECORDS_FIRST: usize = 128;

impl Replica {
    /// Requests the records that this node reads to serve a request.
    pub fn predict_request(&self, now: Now, request: &Request, reads: &mut dyn Prefetcher) {
        let now = self.predicted_time(now.monotonic);
        let is_query = matches!(request.command, Command::QueryIndex(_));
        // A request whose token has a later stage waits here for a newer configuration, which may assign the shard to this node.
        let is_early =
            request.level != Level::Eventual && request.context.stage() > self.moves().since;
        if is_query || is_early || self.shards.contains_key(&request.command.shard()) {
            self.prefetch_served_request(now, request, reads);
        }
    }

    /// The records that a request reads if this node serves it.
    fn prefetch_served_request(&self, now: Now, request: &Request, reads: &mut dyn Prefetcher) {
        if self.rules.broken(Mutant::RequestNotPredicted) {
            return;
        }
        match &request.command {
            Command::QueryIndex(query) => {
                match self.local_part(request, query) {
                    Some(part) if request.level == Level::Strong => {
                        self.prefetch_range(now, &RangeQuery::Index(part), reads);
                    }
                    Some(part) => {
                        let reader = self.listing_reader(part.limit, reads);
                        // The step reports a damaged record.
                        let _ = self.list_local_entries(&Step::new(now, &reader), request, &part);
                    }
                    None => {}
                }
            }
            Command::Scan(scan) if request.level == Level::Strong => {
                self.prefetch_range(now, &RangeQuery::Scan(scan.clone()), reads);
            }
            Command::Scan(scan) => self.prefetch_scan(now, request, scan, reads),
            command => {
                if let Some(dot) = self.entry_to_ship_again(request) {
                    reads.get(
                        Family::Log,
                        &layout::entry(command.shard(), dot.origin, dot.seq),
                    );
                }
                for row in command.parts().iter().filter_map(Command::row) {
                    match request.level {
                        Level::Strong => self.prefetch_register(row, reads),
                        _ if command.is_read() => prefetch_row(row, reads),
                        _ => self.prefetch_changed_row(row, false, reads),
                    }
                }
            }
        }
    }

    /// Requests the records that this node reads to handle a message.
    pub fn predict_message(&self, now: Now, message: &Message, reads: &mut dyn Prefetcher) {
        let now = self.predicted_time(now.monotonic);
        match message {
            Message::Relayed(envelope) | Message::Returned(envelope) => {
                self.predict_message(now, &envelope.message, reads)
            }
            // The sender's configuration assigns the shard to this node. If that configuration is newer, the message waits for it.
            Message::Forward { request, .. } => self.prefetch_served_request(now, request, reads),
            Message::Append(append) => {
                self.prefetch_logged(append.shard, append.run.origin, append.committed, reads);
                self.prefetch_run(append.shard, &append.run, reads);
            }
            Message::Entries { shard, runs, .. } => {
                for run in runs {
                    self.prefetch_run(*shard, run, reads);
                }
            }
            Message::Committed {
                shard, origin, seq, ..
            } => self.prefetch_logged(*shard, *origin, *seq, reads),
            Message::Acknowledge {
                shard, origin, seq, ..
            } => self.prefetch_uncommitted(*shard, *origin, *seq, reads),
            // The peer's positions in this node's logs count as acknowledgements.
            Message::ExchangeReply { vectors } => {
                for (shard, prefixes) in vectors {
                    for prefix in prefixes {
                        self.prefetch_uncommitted(*shard, prefix.origin, prefix.seq, reads);
                    }
                }
            }
            // The answer that completes the startup check commits the entries of earlier runs.
            Message::StartAnswer { .. } if !self.votes() => {
                for (shard, origin) in self.logs.uncommitted().logs() {
                    self.prefetch_uncommitted(shard, origin, Seq::MAX, reads);
                }
            }
            Message::Pull {
                shard,
                have,
                after,
                retired,
            } => {
                let Some(held) = self.shards.get(shard) else {
                    return;
                };
                let mut logs = held.logs.iter();
                let needs_rows = logs
                    .any(|(origin, log)| Prefix::position(have, *origin) < log.dropped)
                    || retired.is_some_and(|it| it < held.watermarks.retired);
                match after {
                    Some(after) if needs_rows => self.prefetch_sent_rows(*shard, after, reads),
                    _ => self.prefetch_sent_entries(*shard, have, reads),
                }
            }
            Message::Snapshot(page) => {
                self.prefetch_received_rows(page, reads);
                if self.is_regional(page.shard) {
                    for (row, _) in &page.rows {
                        self.prefetch_register(row, reads);
                    }
                }
                // The last page commits this node's entries that the sender has applied.
                if let Some(held) = self.shards.get(&page.shard).filter(|_| !page.more) {
                    for origin in held.logs.keys() {
                        self.prefetch_uncommitted(page.shard, *origin, Seq::MAX, reads);
                    }
                }
            }
            Message::Transfer(Transfer::Fetch(fetch)) => self.prefetch_fetch(fetch, reads),
            Message::Transfer(Transfer::Page(page)) => {
                for vote in &page.votes {
                    self.prefetch_register(&vote.row, reads);
                }
                if page.remains.is_some() && self.keeps_roster(page.shard) {
                    self.prefetch_unapplied(reads);
                }
            }
            Message::History(History::Request(shard, request))
                if self.shards.contains_key(shard) =>
            {
                self.prefetch_history(*shard, request, reads);
            }
            Message::Collect(collect) => {
                for tombstone in &collect.rows {
                    self.prefetch_register(&tombstone.row, reads);
                }
            }
            Message::Collected(it, _) => self.prefetch_collection(Some(it.round), reads),
            Message::Repair(Repair::Rows { rows, .. }) => {
                for (row, _) in rows {
                    self.prefetch_changed_row(row, false, reads);
                    self.prefetch_regional_vote(row, reads);
                }
            }
            Message::Repair(Repair::Fetched { rows, .. }) => {
                for (row, _) in rows {
                    self.prefetch_register(row, reads);
                }
            }
            Message::Repair(Repair::Fetch { rows }) => {
                for row in rows {
                    prefetch_row(row, reads);
                }
            }
            Message::ReadRange(request) => {
                let reader = self.listing_reader(RANGE_RECORDS_FIRST, reads);
                // The step reports a damaged record.
                let _ = self.report_range(&Step::new(now, &reader), request, None);
            }
            Message::RangeReport(report) => {
                for row in self.doubted_by(report) {
                    self.prefetch_register(row, reads);
                }
            }
            Message::AskShare { row, .. } => prefetch_row(row, reads),
            other => {
                let row = other.register_row();
                if let Some(row) = row.filter(|it| self.shards.contains_key(&it.shard())) {
                    self.prefetch_register(row, reads);
                }
            }
        }
    }

    /// Requests the records that a background task reads.
    pub fn predict_task(&self, now: Now, task: &BackgroundTask, reads: &mut dyn Prefetcher) {
        let now = self.predicted_time(now.monotonic);
        match &task.0 {
            TaskKind::Collect => {
                if !self.awaits_collection_replies(now.monotonic) {
                    self.prefetch_collection(None, reads);
                    self.prefetch_tombstone_search(now, reads);
                }
                self.prefetch_empty_slot_search(now, reads);
            }
            TaskKind::Index { may_backfill } => {
                let records = self.batches.index_rows;
                let reader =
                    PrefetchReader::new(reads, records..=records, self.batches.index_bytes);
                self.predict_index_pass(&Step::new(now, &reader), *may_backfill);
            }
            TaskKind::Move => {
                let ranges = self.next_deletions().take(TASK_RANGES_MAX);
                let records = self.batches.shard_deletion_records;
                prefetch_ranges(ranges, records, RANGE_BYTES_MAX, reads, |_, _| {});
            }
            TaskKind::Repair => {
                let (records, bytes) = (
                    self.batches.repair_rows,
                    self.batches.caps.repair_step_bytes,
                );
                let ranges = self.next_repaired_shards().take(TASK_RANGES_MAX);
                let ranges = ranges.map(|(shard, after)| (Family::Data, shard, after));
                prefetch_ranges(ranges, records, bytes, reads, |_, _| {});
            }
            TaskKind::Slots(from) => {
                let (records, bytes) = (self.batches.scanned_slots, RANGE_BYTES_MAX);
                let range = ScanRange::new(Family::Slot, from.clone(), None, records, bytes);
                for (row, stored) in accepted_rows(range, reads) {
                    if VoteInRow::of_record(&stored).is_none() {
                        self.prefetch_changed_row(&row, false, reads);
                    } else if self.votes_alone(&row) {
                        self.prefetch_register(&row, reads);
                    }
                }
            }
        }
    }

    /// A row and its acceptor state.
    fn prefetch_register(&self, row: &Row, reads: &mut dyn Prefetcher) {
        prefetch_row(row, reads);
        reads.get(Family::Slot, &layout::slot(row, layout::PROMISED));
        if let Some(record) = reads.get(Family::Slot, &layout::slot(row, layout::ACCEPTED)) {
            self.prefetch_request_ids(row, &record, reads);
        }
    }

    /// The rows that an entry changes.
    fn prefetch_changes(&self, entry: &Entry, reads: &mut dyn Prefetcher) {
        for Change { row, state, .. } in &entry.changes {
            self.prefetch_changed_row(row, self.may_bring_voted_state(state), reads);
        }
    }

    /// The accepted value that a copied regional row is compared with.
    fn prefetch_regional_vote(&self, row: &Row, reads: &mut dyn Prefetcher) {
        if self.is_regional(row.shard()) {
            self.prefetch_register(row, reads);
        }
    }

    /// The reader for the prediction of a listing. Its first request is for `first` records.
    fn listing_reader<'a>(
        &self,
        first: usize,
        reads: &'a mut dyn Prefetcher,
    ) -> PrefetchReader<'a> {
        let most = self.batches.listed_rows;
        PrefetchReader::new(
            reads,
            first.clamp(1, most)..=most,
            self.batches.listed_bytes,
        )
    }

    /// A page of a client's scan. The prediction reads the page as the step will, from the records that are in memory.
    fn prefetch_scan(&self, now: Now, request: &Request, scan: &Scan, reads: &mut dyn Prefetcher) {
        let reader = self.listing_reader(scan.limit, reads);
        // The step reports a damaged record.
        let _ = self.read_page(&Step::new(now, &reader), request, scan);
    }

    /// A page of a listing at level `strong`. This node also reports on that page as a voter.
    fn prefetch_range(&self, now: Now, query: &RangeQuery, reads: &mut dyn Prefetcher) {
        let reader = self.listing_reader(query.extent().2, reads);
        let step = Step::new(now, &reader);
        let (bytes_max, at) = (self.batches.listed_bytes, self.clock.moment(now));
        let listed = match query {
            RangeQuery::Scan(_) => self.list_strong(&step, query, bytes_max, at),
            RangeQuery::Index(it) => self.list_strong_entries(&step, it, bytes_max, at),
        };
        // The step reports a damaged record.
        if let Ok((listing, _)) = listed
            && !reader.has_missed()
        {
            let query = query.until(listing.next.as_ref());
            let request = RangeRequest {
                round: 0,
                query,
                omission: Omission::default(),
            };
            let _ = self.report_range(&step, &request, Some(&listing.rows));
        }
    }

    /// The rows of the received entries that are not applied yet.
    fn prefetch_run(&self, shard: ShardId, run: &Run, reads: &mut dyn Prefetcher) {
        let Some(held) = self.shards.get(&shard) else {
            return;
        };
        let next = held.applied(run.origin).saturating_add(1);
        let known = usize::try_from(next.saturating_sub(run.first)).unwrap_or(usize::MAX);
        for record in run.entries.iter().skip(known) {
            if let Ok(entry) = Entry::from_record(record) {
                self.prefetch_changes(&entry, reads);
            }
        }
    }

    /// The logged entries up to `committed` that are not applied yet, and their rows.
    fn prefetch_logged(
        &self,
        shard: ShardId,
        origin: Origin,
        committed: Seq,
        reads: &mut dyn Prefetcher,
    ) {
        let Some(log) = self.shards.get(&shard).and_then(|it| it.logs.get(&origin)) else {
            return;
        };
        for seq in log.applied + 1..=committed.min(log.logged) {
            let record = reads.get(Family::Log, &layout::entry(shard, origin, seq));
            if let Some(entry) = record.and_then(|it| Entry::from_record(&it).ok()) {
                self.prefetch_changes(&entry, reads);
            }
        }
    }

    /// The unapplied entries of all shards, and their rows. A new roster (`roster.rs`) can commit any of these entries.
    fn prefetch_unapplied(&self, reads: &mut dyn Prefetcher) {
        for (shard, held) in &self.shards {
            for origin in held.logs.keys() {
                self.prefetch_logged(*shard, *origin, Seq::MAX, reads);
            }
        }
    }

    /// The rows of this node's uncommitted entries up to `upto`. The entries themselves are in memory.
    fn prefetch_uncommitted(
        &self,
        shard: ShardId,
        origin: Origin,
        upto: Seq,
        reads: &mut dyn Prefetcher,
    ) {
        if let Some(held) = self.shards.get(&shard) {
            for (_, entry) in held.uncommitted.range((origin, 0)..=(origin, upto)) {
                self.prefetch_changes(entry, reads);
            }
        }
    }

    /// The entries that answer a pull.
    fn prefetch_sent_entries(&self, shard: ShardId, have: &[Prefix], reads: &mut dyn Prefetcher) {
        let (bytes, mut estimate) = (self.batches.pull_bytes, 0);
        for (origin, log) in self.shards.get(&shard).into_iter().flat_map(|it| &it.logs) {
            let has = Prefix::position(have, *origin);
            if has < log.dropped || has >= log.applied || estimate >= bytes as u64 {
                continue;
            }
            estimate += log.bytes_of(log.applied - has);
            // The range has no end within the log, because the log may grow before the step.
            let from = layout::entry(shard, *origin, has + 1);
            let to = Some(layout::entry(shard, *origin, Seq::MAX));
            let range = ScanRange::new(Family::Log, from, to, usize::MAX, bytes);
            reads.scan(range, &mut |_, _| {});
        }
    }

    /// The page of rows that answers a pull. Such a page may grow to twice its size to keep the rows of one partition key together.
    fn prefetch_sent_rows(&self, shard: ShardId, after: &Bytes, reads: &mut dyn Prefetcher) {
        let bytes = self.retention.page_bytes;
        let Some(range) = shard_range(Family::Data, shard, after, usize::MAX, bytes) else {
            return;
        };
        let (mut before_last, mut last) = (Vec::new(), Vec::new());
        let prefetched = reads.scan(range, &mut |key, _| {
            std::mem::swap(&mut before_last, &mut last);
            last.clear();
            last.extend_from_slice(key);
        });
        let is_split =
            !last.is_empty() && partition_prefix(&before_last) == partition_prefix(&last);
        if let Prefetched::Until(next) = prefetched
            && is_split
            && let Some(end) = partition_prefix(&last).and_then(prefix_end)
        {
            let rest = ScanRange::new(Family::Data, next, Some(end), usize::MAX, bytes);
            reads.scan(rest, &mut |_, _| {});
        }
    }

    /// The local rows that a received page is merged with, or that it shows to be deleted.
    fn prefetch_received_rows(&self, page: &Snapshot, reads: &mut dyn Prefetcher) {
        let records = page.rows.len() + self.retention.page_bytes.div_ceil(TRANSFER_ROW_BYTES);
        let range = shard_range(
            Family::Data,
            page.shard,
            &page.after,
            records,
            RANGE_BYTES_MAX,
        );
        let Some(mut range) = range.filter(|_| self.shards.contains_key(&page.shard)) else {
            return;
        };
        if let Some((last, _)) = page.rows.last().filter(|_| page.more) {
            range.to = range_after(page.shard, last.as_bytes()).map(|(behind, _)| behind);
        }
        let mut voted = Vec::new();
        let prefetched = reads.scan(range, &mut |key, stored| {
            if self.stored_row_may_hold_vote(stored) {
                voted.extend(Row::from_bytes(key.clone()));
            }
        });
        for row in voted {
            self.prefetch_reference(&row, reads);
        }
        if let Prefetched::Until(next) = prefetched {
            for (row, _) in page.rows.iter().filter(|(row, _)| *row.as_bytes() >= next) {
                self.prefetch_changed_row(row, false, reads);
            }
        }
    }

    /// A page of votes, for a peer that takes over a shard.
    fn prefetch_fetch(&self, fetch: &Fetch, reads: &mut dyn Prefetcher) {
        let Some(held) = self.shards.get(&fetch.shard) else {
            return;
        };
        let bytes = self.retention.page_bytes.min(TRANSFER_PAGE_BYTES);
        // In a region that uses rosters, the last page also returns the requester's unapplied entries.
        if let Need::Votes(rejoin) = &fetch.need
            && self.keeps_roster(fetch.shard)
        {
            for (origin, log) in &held.logs {
                let has = Prefix::position(&rejoin.logs, *origin);
                if (log.applied..log.logged).contains(&has) {
                    let from = layout::entry(fetch.shard, *origin, has + 1);
                    let to = Some(layout::entry(fetch.shard, *origin, Seq::MAX));
                    let range = ScanRange::new(Family::Log, from, to, usize::MAX, bytes);
                    reads.scan(range, &mut |_, _| {});
                }
            }
        }
        let range = shard_range(Family::Slot, fetch.shard, &fetch.after, usize::MAX, bytes);
        if let Some(range) = range.filter(|_| fetch.votes != Votes::None) {
            let mut referenced_bytes = 0;
            for (row, record) in accepted_rows(range, reads) {
                if fetch.votes != Votes::Ballots {
                    self.prefetch_request_ids(&row, &record, reads);
                }
                if VoteInRow::of_record(&record).is_some() {
                    // The page ends with the referenced row that fills it. A row that is not loaded yet counts with the least size.
                    let stored = reads.get(Family::Data, row.as_bytes());
                    let record = stored.and_then(|it| Record::from_record(&it).ok());
                    let least = self.batches.caps.least_referenced_bytes;
                    referenced_bytes += record.map_or(least, |it| it.state.size());
                    if referenced_bytes > bytes {
                        break;
                    }
                } else if fetch.votes == Votes::BareValues {
                    prefetch_row(&row, reads);
                }
            }
        }
    }

    /// The rows of a tombstone collection that this replica leads. See `collected_rows`.
    fn prefetch_collection(&self, round: Option<u64>, reads: &mut dyn Prefetcher) {
        for row in self.collected_rows(round) {
            self.prefetch_register(row, reads);
        }
    }

    /// The next slots that the search for empty slots passes, and the rows of those that have no state.
    fn prefetch_empty_slot_search(&self, now: Now, reads: &mut dyn Prefetcher) {
        let bytes = self.batches.tombstone_search_bytes;
        let records = bytes.div_ceil(COLLECT_ROW_BYTES);
        let next = self.next_empty_slot_search(now);
        let Some(range) = next
            .and_then(|(shard, after)| shard_range(Family::Slot, shard, &after, records, bytes))
        else {
            return;
        };
        for (row, record) in accepted_rows(range, reads) {
            if Accepted::from_slot_record(&record).is_ok_and(|it| it.value.state.is_none()) {
                self.prefetch_register(&row, reads);
            }
        }
    }

    /// The next rows that the search for tombstones passes, and the slots of the tombstones among them.
    fn prefetch_tombstone_search(&self, now: Now, reads: &mut dyn Prefetcher) {
        let shards = self.next_tombstone_search(now);
        let ranges = shards.into_iter().take(TASK_RANGES_MAX);
        let ranges = ranges.map(|(shard, after)| (Family::Data, shard, after));
        let before = now.oldest_kept(self.retention.deleted);
        let mut tombstones = Vec::new();
        let bytes = self.batches.tombstone_search_bytes;
        let records = bytes.div_ceil(COLLECT_ROW_BYTES);
        prefetch_ranges(ranges, records, bytes, reads, |key, value| {
            let ends = Record::from_record(value).ok().and_then(|it| it.ends());
            if ends.is_some_and(|since| since < before) {
                tombstones.extend(Row::from_bytes(key.clone()));
            }
        });
        for row in tombstones {
            self.prefetch_register(&row, reads);
        }
    }
}

fn prefetch_row(row: &Row, reads: &mut dyn Prefetcher) {
    reads.get(Family::Data, row.as_bytes());
}

/// Requests consecutive ranges of shards that share one limit. Each range starts after the given key.
fn prefetch_ranges(
    ranges: impl Iterator<Item = (Family, ShardId, Bytes)>,
    mut records: usize,
    mut bytes: usize,
    reads: &mut dyn Prefetcher,
    mut visit: impl FnMut(&Bytes, &Bytes),
) {
    for (family, shard, after) in ranges {
        let Some(range) = shard_range(family, shard, &after, records, bytes) else {
            continue;
        };
        let prefetched = reads.scan(range, &mut |key, value| {
            records = records.saturating_sub(1);
            bytes = bytes.saturating_sub(value.len());
            visit(key, value);
        });
        if prefetched != Prefetched::Complete {
            return;
        }
    }
}

/// Requests a range of slots, and returns the accepted values in it, each as its row and its record.
fn accepted_rows(range: ScanRange, reads: &mut dyn Prefetcher) -> Vec<(Row, Bytes)> {
    let mut rows = Vec::new();
    reads.scan(range, &mut |key, record| {
        if let Some((row, layout::ACCEPTED)) = layout::slot_row(key) {
            rows.push((row, record.clone()));
        }
    });
    rows
}

/// The records of a shard that follow the key `after`, or all of its records if `after` is empty.
fn shard_range(
    family: Family,
    shard: ShardId,
    after: &Bytes,
    records: usize,
    bytes: usize,
) -> Option<ScanRange> {
    let (from, to) = range_after(shard, after)?;
    Some(ScanRange::new(family, from, Some(to), records, bytes))
}
