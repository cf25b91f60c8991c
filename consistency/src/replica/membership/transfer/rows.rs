//! Copies a shard's rows to a replica that needs truncated log entries: a new replica, one that lost data, or one that
//! is far behind.
//!
//! A log drops entries when all replicas have them, or when it exceeds its retention limits. The rows still contain the
//! effect of those entries. A replica that requests dropped entries therefore receives all rows, page by page, and
//! merges them into its own. Rows are CRDTs, so the merge preserves anything else that the replica has or receives in
//! the meantime.
//!
//! Each page reports how far its sender has applied each log. After the last page, the receiver counts each log as
//! applied up to the lowest position that any page reported, and continues with entries from there. Until then, the
//! pages do not advance its log positions, so no peer relies on a partial copy. The receiver stores its progress with
//! each page, and resumes after a restart.
//!
//! The receiver takes pages from one peer for as long as that peer sends them, because another peer might be behind in
//! exactly the log that is needed. It continues to request entries from the other peers.
//!
//! The rows of one partition key are sent in one page if they fit, so that a concurrent read does not see part of an
//! atomic write (`eventual/atomic.rs`).
//!
//! A replica's `retired` watermark is the time up to which it has collected tombstones (`maintenance/tombstones.rs`).
//! Each page carries the sender's watermark. A row that is older than that and is missing from the page was deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::effect::Note;
use crate::key::{NodeId, Row, ShardId};
use crate::layout;
use crate::limits::{TRANSFER_ROW_BYTES, TRANSFER_ROWS_MS};
use crate::message::{End, Message, Prefix, Snapshot};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::record::Record;
use crate::version::{Ballot, Origin, Seq};

use crate::replica::Replica;
use crate::replica::indexes::has_unchecked_value;
use crate::replica::listing::decode_row;
use crate::replica::peer::PullPurpose;
use crate::replica::shard::{LogState, RowCopy, Shard};
use crate::replica::step::Step;
use crate::replica::stored::{range_after, read_named, read_page};

impl RowCopy {
    /// Lowers each position in `self.ends` to the position in `ends`, which a page's sender has applied. Removes the logs that `ends` does
    /// not list.
    fn meet(&mut self, ends: &[End]) {
        let theirs = ends_of(ends);
        self.ends.retain(|origin, end| {
            let other = theirs.get(origin);
            *end = other.map_or(*end, |other| (*end).min(*other));
            other.is_some()
        });
    }
}

/// An upper bound that no real log approaches. A higher position from a peer is invalid, and could overflow with the next entry.
const SEQ_MAX: Seq = Seq::MAX / 2;

fn ends_of(ends: &[End]) -> BTreeMap<Origin, (Seq, Hlc)> {
    let ends = ends.iter().filter(|end| end.seq < SEQ_MAX);
    ends.map(|end| (end.origin, (end.seq, end.hlc))).collect()
}

/// Whether this replica has no row in the page's key range, and the page has no duplicate rows.
fn holds_none(step: &Step<'_>, page: &Snapshot) -> bool {
    let (Some((first, _)), Some((last, _))) = (page.rows.first(), page.rows.last()) else {
        return true;
    };
    let Some((behind, _)) = range_after(page.shard, last.as_bytes()) else {
        return false;
    };
    let mut is_empty = true;
    let scanned = step.scan(Family::Data, first.as_bytes(), &behind, &mut |_, _| {
        is_empty = false;
        ControlFlow::Break(())
    });
    scanned.is_ok()
        && is_empty
        && page
            .rows
            .is_sorted_by(|a, b| a.0.as_bytes() < b.0.as_bytes())
}

/// Sending rows.
impl Replica {
    /// Handles a peer's request for the data that it lacks in a shard. Sends log entries if the logs still have all of them, and otherwise
    /// the rows after the key `after`.
    pub(crate) fn on_pull(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        shard: ShardId,
        have: &[Prefix],
        retired: Option<Hlc>,
        after: Option<Bytes>,
    ) {
        let Some(held) = self.shards.get(&shard) else {
            return;
        };
        let have: BTreeMap<Origin, Seq> = have.iter().map(|p| (p.origin, p.seq)).collect();
        let lacks = |(origin, log): (&Origin, &LogState)| {
            have.get(origin).copied().unwrap_or(0) < log.dropped
        };
        let needs_rows =
            held.logs.iter().any(lacks) || retired.is_some_and(|it| it < held.watermarks.retired);
        if let Some(after) = after.clone().filter(|_| needs_rows) {
            return self.send_page_of_rows(step, from, shard, after);
        }
        match (self.entries_beyond(step, shard, &have), after) {
            (Err(damage), _) => drop(self.handle_damage(step, damage)),
            // Send rows if requested entries are missing from the store although the log positions list them. This happens if the store was
            // rolled back to log positions from before the entries were truncated.
            (Ok((runs, _)), Some(after)) if runs.iter().any(|it| it.entries.is_empty()) => {
                self.send_page_of_rows(step, from, shard, after)
            }
            (Ok((runs, more)), _) => self.send_entries(step, from, shard, runs, more),
        }
    }

    /// Sends a page of a shard's rows, starting after the key `after`.
    fn send_page_of_rows(&mut self, step: &mut Step<'_>, to: NodeId, shard: ShardId, after: Bytes) {
        let room = self.retention.page_bytes;
        let (records, more) = match read_page(step, Family::Data, shard, &after, room, true) {
            Ok(page) => page,
            Err(damage) => {
                self.handle_damage(step, damage);
                return;
            }
        };
        let row = |(key, record)| Some((Row::from_bytes(key)?, record));
        let rows = records.into_iter().filter_map(row).collect();
        let held = self.shards.get(&shard);
        let ends = held.map_or_else(Vec::new, Shard::applied_ends);
        let retired = held.map_or(Hlc::ZERO, |held| held.watermarks.retired);
        let page = Snapshot {
            shard,
            after,
            rows,
            ends,
            more,
            retired,
        };
        self.send(step, to, Message::Snapshot(page));
    }
}

/// Receiving rows.
impl Replica {
    /// Loads the progress of unfinished copies at startup.
    pub(crate) fn restore_copies(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        read_named::<RowCopy>(reader, layout::SNAPSHOT, |key, progress| {
            let held = layout::snapshot_of(key).and_then(|shard| self.shards.get_mut(&shard));
            if let Some(held) = held {
                held.copy = Some(progress);
            }
        })
    }

    /// The key after which this peer's next page of a shard should start. `None` if another peer is sending the pages.
    pub(crate) fn page_wanted(
        &self,
        step: &Step<'_>,
        shard: ShardId,
        peer: NodeId,
    ) -> Option<Bytes> {
        let progress = self.shards.get(&shard).and_then(|held| held.copy.as_ref());
        let Some(progress) = progress else {
            return Some(Bytes::new());
        };
        let now = step.now.monotonic;
        let patience = Duration::from_millis(TRANSFER_ROWS_MS);
        let other = progress.from.filter(|(from, at)| {
            let answers = self.peers.get(from).is_some_and(|peer| peer.reachable(now));
            *from != peer && answers && now < *at + patience
        });
        other.is_none().then(|| progress.after.clone())
    }

    /// Handles a page of rows from a peer.
    pub(crate) fn on_page_of_rows(&mut self, step: &mut Step<'_>, from: NodeId, page: Snapshot) {
        let shard = page.shard;
        let rows = page.rows.iter();
        let bytes = rows.map(|(row, record)| row.as_bytes().len() + record.len());
        self.note_copied(step.now.monotonic, shard, bytes.sum());
        // A pull that timed out and was repeated gets two replies. If the second reply ended the pull of the next page, that page would
        // also be requested twice, and so would every page after it.
        if self.is_repeated_page(from, &page)
            && let Some(peer) = self.peers.get_mut(&from)
        {
            return peer.extend_pulls(step.now.monotonic);
        }
        let requested = self
            .peers
            .get_mut(&from)
            .and_then(|peer| peer.end_pull(shard, step.now.monotonic));
        // A response to a pull that has timed out is still valid.
        let purpose = requested.unwrap_or(PullPurpose::Repair);
        let Some(held) = self.shards.get(&shard) else {
            return;
        };
        let expected = held.copy.as_ref().map(|progress| &progress.after);
        if expected.unwrap_or(&Bytes::new()) != &page.after || page.retired < held.watermarks.gone {
            // Ignore the page. Either another peer's page arrived first, or the sender read this page while it still had data that was
            // garbage-collected here.
            return;
        }
        let news = page.retired > held.watermarks.retired;
        let mut progress = match held.copy.clone() {
            Some(progress) => progress,
            None => {
                step.note(Note::SnapshotBegun);
                RowCopy {
                    from: None,
                    after: Bytes::new(),
                    ends: ends_of(&page.ends),
                    retired: page.retired,
                }
            }
        };
        progress.meet(&page.ends);
        progress.from = Some((from, step.now.monotonic));
        progress.retired = progress.retired.min(page.retired);
        let unfinished = news.then(|| self.delete_forgotten(step, &page)).flatten();
        if unfinished.as_ref() == Some(&page.after) || !self.join_page(step, &page) {
            // The page could not be merged, because of unreadable local rows, a newer format, or damage in transit. An immediate retry
            // would not help.
            return step.note(Note::DamageMet);
        }
        if let Some((last, _)) = page.rows.last() {
            progress.after = last.as_bytes().clone();
        }
        if page.more || unfinished.is_some() {
            // If `delete_forgotten` stopped early, request the next page from the key that it reached. Some rows are then sent again, which
            // is safe because merging is idempotent.
            progress.after = unfinished.unwrap_or(progress.after);
            step.store(Family::Meta, layout::snapshot(shard), &progress);
            self.keep_progress(shard, progress);
            return self.pull(step, from, shard, purpose);
        }
        step.note(Note::SnapshotTaken);
        self.forget_copy(step, shard);
        self.adopt_retired(step, shard, progress.retired);
        let before = self.applied_in(shard);
        self.reach_ends(step, shard, &progress.ends);
        self.progressed(step, shard);
        // Pull from the same peer again only if the copy advanced a log position. Otherwise, repeating it would not help, so try the other
        // peers.
        match self.applied_in(shard) > before {
            true => self.pull(step, from, shard, purpose),
            false => self.pull_from_other_peers(step, shard),
        }
    }

    /// Whether the pages of this peer have already taken the copy past the start of this page.
    fn is_repeated_page(&self, from: NodeId, page: &Snapshot) -> bool {
        let copy = self.shards.get(&page.shard).and_then(|it| it.copy.as_ref());
        copy.is_some_and(|it| {
            page.after < it.after && it.from.is_some_and(|(last, _)| last == from)
        })
    }

    /// Merges the rows of a page into the local rows. Returns whether all of them could be decoded.
    fn join_page(&mut self, step: &mut Step<'_>, page: &Snapshot) -> bool {
        // A new replica has none of these rows. One range scan then replaces a lookup for each row.
        let is_new = holds_none(step, page);
        for (row, encoded) in &page.rows {
            let Ok(record) = Record::from_record(encoded) else {
                return false;
            };
            if self.may_be_forgotten(row, &record, page.retired) {
                continue;
            }
            // The sender may have got the value before it knew a unique index. The check of an index makes all earlier rows chosen, so a
            // new replica queues few rows.
            let is_unchecked =
                has_unchecked_value(&record) && (!is_new || record.chosen == Ballot::ZERO);
            let changed = match is_new {
                true => Ok(self.join_to(step, row, None, record, Some(encoded), page.retired)),
                false => self.join_row(step, row, record, page.retired),
            };
            match changed {
                Ok(true) if is_unchecked => self.queue_unchecked_row(step, row),
                Ok(_) => {}
                // The local row is damaged. `maintenance/repair` restores it.
                Err(damage) => {
                    self.handle_damage(step, damage);
                }
            }
        }
        true
    }

    /// Whether the copy in progress has already covered a row's key, and its senders had applied all writes up to `written`. If so, a write
    /// from that time must not be applied again: the row may have been deleted and its tombstone collected, and no later page would remove
    /// the row.
    pub(crate) fn copy_has_settled(&self, row: &Row, written: Hlc) -> bool {
        let copy = self
            .shards
            .get(&row.shard())
            .and_then(|it| it.copy.as_ref());
        copy.is_some_and(|it| written <= it.retired && *row.as_bytes() <= it.after)
    }

    /// Ends the copy in progress if log entries have delivered everything that it would bring. The pages can name entries that were lost
    /// with their sender's disk. No peer offers those, but their writer's closed timestamp passes them.
    pub(crate) fn end_needless_copy(&mut self, step: &mut Step<'_>, shard: ShardId) {
        // A recovering or new replica must also learn the sender's `retired` watermark, which entries do not carry. Without that watermark,
        // the replica would never start voting.
        let awaits_pages = (self.is_lost() || self.is_learner(shard))
            && self.page_wanted(step, shard, self.me.node).is_none();
        let needless = self.shards.get(&shard).is_some_and(|held| {
            let reached = |(origin, (seq, hlc)): (&Origin, &(Seq, Hlc))| {
                let is_passed = || self.resolved_in(shard, held, &[origin.node]) >= *hlc;
                held.has(*origin, *seq) || (origin.node != self.me.node && is_passed())
            };
            held.copy.as_ref().is_some_and(|it| {
                it.ends.iter().all(reached)
                    && !(awaits_pages && it.retired > held.watermarks.retired)
            })
        });
        if needless {
            self.forget_copy(step, shard);
        }
    }

    fn forget_copy(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let held = self.shards.get_mut(&shard);
        if held.and_then(|held| held.copy.take()).is_some() {
            step.delete(Family::Meta, layout::snapshot(shard));
        }
    }

    fn keep_progress(&mut self, shard: ShardId, progress: RowCopy) {
        if let Some(held) = self.shards.get_mut(&shard) {
            held.copy = Some(progress);
            // A late page can start a copy that no further page continues. Log truncation ends such a copy, which would otherwise block
            // tombstone collection.
            self.tally.note_copy(shard);
        }
    }

    /// Deletes the local rows in a page's key range that the sender has deleted and garbage-collected. There may be millions of such rows
    /// between two rows of the page, so the scan can stop early. It then returns the last key that it examined.
    fn delete_forgotten(&mut self, step: &mut Step<'_>, page: &Snapshot) -> Option<Bytes> {
        let (from, end) = range_after(page.shard, &page.after)?;
        let last = page.rows.last().filter(|_| page.more);
        let to = last.map_or(end, |(row, _)| row.as_bytes().clone());
        let held: BTreeSet<&Bytes> = page.rows.iter().map(|(row, _)| row.as_bytes()).collect();
        let mut room = held.len()
            + self
                .retention
                .page_bytes
                .div_ceil(TRANSFER_ROW_BYTES)
                .max(1);
        let (mut forgotten, mut last_key, mut is_unfinished) = (Vec::new(), None, false);
        let scanned = step.scan(Family::Data, &from, &to, &mut |key, value| {
            if room == 0 {
                is_unfinished = true;
                return ControlFlow::Break(());
            }
            room -= 1;
            let key = last_key.insert(Bytes::copy_from_slice(key)).clone();
            if !held.contains(&key)
                && let Ok((row, record)) = decode_row(&key, &value)
                && record.touched.newest() <= page.retired
            {
                let mut replaced = self.replaced_row(&row, Some(&record));
                if self.rules.broken(Mutant::ForgottenRowKeepsEntry) {
                    replaced.indexed = Default::default();
                }
                forgotten.push((row, replaced));
            }
            ControlFlow::Continue(())
        });
        if let Err(damage) = scanned {
            // A damaged row ends the scan. Report the scan as unfinished, because more rows to delete may follow that row.
            is_unfinished = true;
            last_key = last_key.max(Some(page.after.clone().max(damage.key.clone())));
            self.handle_damage(step, damage);
        }
        for (row, replaced) in forgotten {
            self.store_row(step, &row, replaced, None);
        }
        last_key.filter(|_| is_unfinished)
    }

    /// Adopts the senders' `retired` watermark after a complete copy.
    fn adopt_retired(&mut self, step: &mut Step<'_>, shard: ShardId, retired: Hlc) {
        if let Some(mut watermarks) = self.shards.get(&shard).map(|held| held.watermarks) {
            watermarks.retired = watermarks.retired.max(retired);
            self.keep_watermarks(step, shard, watermarks);
        }
    }

    /// Advances each log to the copied position after a complete copy.
    fn reach_ends(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        ends: &BTreeMap<Origin, (Seq, Hlc)>,
    ) {
        for (origin, (seq, hlc)) in ends {
            let log = self
                .shards
                .get(&shard)
                .and_then(|held| held.logs.get(origin));
            let log = log.copied().unwrap_or_default();
            if log.applied >= *seq {
                continue;
            }
            if origin.node == self.me.node {
                if log.logged < *seq {
                    self.on_unknown_own_entries(step, shard, *origin);
                }
                // Other replicas have applied more of this node's log than it knew, so those entries are committed.
                match self.may_be_void(shard, *origin) {
                    true => drop(self.drop_uncommitted(shard, *origin, *seq)),
                    false => self.commit_own(step, shard, *origin, (*seq).min(log.logged)),
                }
            }
            let Some(held) = self.shards.get_mut(&shard) else {
                return;
            };
            let log = held.logs.entry(*origin).or_default();
            if log.applied < *seq {
                log.applied = *seq;
                log.logged = log.logged.max(*seq);
                log.hlc = log.hlc.max(*hlc);
                self.begin_history(step, shard, *origin, (*seq, *hlc));
                self.membership.moving.history.reset(shard);
                if self.is_lost() {
                    self.plan_history_recovery(step, shard);
                }
                self.drop_entries(step, shard, *origin, *seq);
                self.acknowledge(step, shard, *origin);
            }
            let _ = self.merge_clock(*hlc);
        }
    }
}
