//! Compares the replica's summaries with the state that they summarize. Only tests call this code, because it reads the whole store.
//!
//! A *summary* is a total, a minimum or a list that steps update incrementally. A wrong summary rarely gives a client a wrong answer at
//! once. It delays background work, misleads operators, or does harm after the next fault. `audit.rs` compares the records that a restart
//! loads, and the digests of log positions.
//!
//! | Summary | Recomputed from | File |
//! | --- | --- | --- |
//! | `status` | The shards' logs | This file |
//! | `log sizes`, `log times` | The stored entries | This file |
//! | `uncommitted entries` | The entries of each shard, and their stored records | This file |
//! | `open requests` | The requests in progress | This file |
//! | `uncommitted totals` | The uncommitted changes of counters and quotas | `own_entries.rs` |
//! | `partial confirmation` | The answers to the startup check, and the stored witnesses | `membership/rejoin/partial.rs` |
//! | `shard lists` | The shards' placements and logs | `tally.rs` |
//! | `index progress`, `index markers` | The stored records, and the markers | `indexes.rs` |
//! | `history` | The stored marks of each log | `logs/history.rs` |
//! | `waiting requests` | The conditions of the requests | `sessions/waiters.rs` |
//! | `request ID tables` | The entries of the cached tables | `stored_votes.rs` |
//! | `unsettled rows` | The stored slots and rows | `strong/recovery.rs` |
//! | `intents` | The stored slots | `strong/intents.rs` |
//! | `conflict log` | The stored conflicts | `maintenance/conflicts.rs` |
//! | `tombstone times` | The stored rows | `maintenance/deleted.rs` |
//! | `dead runs` | The stored rows | `dead_runs.rs` |
//! | `empty slots` | The stored slots and rows | `maintenance/empty_slots.rs` |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Now;
use crate::codec::Encode;
use crate::key::{KeyspaceId, Row, ShardId, is_index_entry};
use crate::layout;
use crate::limits::DELETED_MS;
use crate::port::{Damaged, Family, Reader};
use crate::record::{Entry, Record};
use crate::register::acceptor::Accepted;
use crate::register::in_row::VoteInRow;
use crate::version::{Dot, Origin, Seq};

use super::listing::decode_row;
use super::pending::JobId;
use super::shard::{Uncommitted, Watermarks};
use super::step::damaged;
use super::{Replica, Timer};

/// The results of comparing summaries with the state that they summarize.
#[derive(Debug, Default)]
pub struct SummaryAudit {
    comparisons: BTreeMap<&'static str, u64>,
    fault: Option<String>,
}

impl SummaryAudit {
    /// The number of comparisons of each summary. A comparison of two empty values does not count.
    pub fn comparisons(&self) -> &BTreeMap<&'static str, u64> {
        &self.comparisons
    }

    /// Takes the description of the first comparison that has failed.
    pub fn take_fault(&mut self) -> Option<String> {
        self.fault.take()
    }

    /// Records one comparison. Calls `describe` only if the comparison has failed.
    pub fn require(
        &mut self,
        summary: &'static str,
        holds: bool,
        describe: impl FnOnce() -> String,
    ) {
        *self.comparisons.entry(summary).or_default() += 1;
        if !holds && self.fault.is_none() {
            self.fault = Some(format!("{summary}: {}", describe()));
        }
    }

    /// Requires the value that the replica keeps to equal the recomputed value.
    pub(crate) fn compare<T: Default + PartialEq + Debug>(
        &mut self,
        summary: &'static str,
        subject: impl Debug,
        kept: T,
        recomputed: T,
    ) {
        if kept != T::default() || recomputed != T::default() {
            self.require(summary, kept == recomputed, || {
                format!("{subject:?} is {kept:?}, but the recomputed value is {recomputed:?}")
            });
        }
    }
}

/// The decoded rows and accepted values of a store.
#[derive(Debug, Default)]
pub(crate) struct StoredRows {
    pub(crate) records: BTreeMap<Row, Record>,
    pub(crate) accepted: BTreeMap<Row, Accepted>,
    /// The rows to which their vote refers, and whether they have its ballot and state.
    references: Vec<(Row, bool)>,
}

impl StoredRows {
    fn load(reader: &dyn Reader) -> Result<StoredRows, Damaged> {
        let mut stored = StoredRows::default();
        visit_family(reader, Family::Data, |key, value| {
            if !is_index_entry(key) {
                let (row, record) = decode_row(key, &value)?;
                stored.records.insert(row, record);
            }
            Ok(())
        })?;
        visit_family(reader, Family::Slot, |key, value| {
            if let Some((row, layout::ACCEPTED)) = layout::slot_row(key) {
                let accepted = match VoteInRow::of_record(&value) {
                    Some(reference) => {
                        let record = stored.records.get(&row);
                        let is_in_row = record.is_some_and(|it| {
                            reference.refers_to(&it.state)
                                && Accepted::ballot_of_slot_record(&value) == Ok(it.chosen)
                        });
                        stored.references.push((row.clone(), is_in_row));
                        reference.decode_with(record.map(|it| it.state.clone()))
                    }
                    None => Accepted::from_slot_record(&value),
                };
                let accepted = accepted.map_err(|it| damaged(Family::Slot, &it))?;
                stored.accepted.insert(row, accepted);
            }
            Ok(())
        })?;
        Ok(stored)
    }
}

/// Passes every record of a column family to `visit`, until it fails.
pub(crate) fn visit_family(
    reader: &dyn Reader,
    family: Family,
    mut visit: impl FnMut(&[u8], Bytes) -> Result<(), Damaged>,
) -> Result<(), Damaged> {
    let mut result = Ok(());
    reader.scan(family, &[], None, &mut |key, value| {
        result = visit(key, value);
        match result {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    })?;
    result
}

impl Replica {
    /// Recomputes the summaries, and records the comparisons in `audit`. `reader` must show the writes of all steps.
    ///
    /// `knows_rows` must be `false` if a row or a slot has been damaged or changed without this replica since its startup. The summaries
    /// of rows and slots are then skipped.
    ///
    /// # Errors
    /// [`Damaged`] if a record is damaged.
    pub fn audit_summaries(
        &self,
        now: Now,
        reader: &dyn Reader,
        knows_rows: bool,
        audit: &mut SummaryAudit,
    ) -> Result<(), Damaged> {
        // A removed node keeps the records of shards that it no longer holds.
        if self.is_removed() {
            return Ok(());
        }
        self.audit_status(now, audit);
        self.audit_log_sizes(reader, audit)?;
        self.audit_log_times(reader, audit)?;
        self.audit_uncommitted(reader, audit)?;
        self.audit_open_requests(audit);
        self.audit_confirmation(now.monotonic, reader, audit)?;
        self.audit_shard_lists(audit);
        self.indexes.audit(reader, audit)?;
        self.audit_history(reader, audit)?;
        self.audit_waiters(audit);
        self.audit_table_cache(audit);
        self.audit_conflict_log(reader, audit)?;
        if knows_rows {
            let stored = StoredRows::load(reader)?;
            for (row, is_in_row) in &stored.references {
                let holds = *is_in_row || !self.tracks_slots(row.shard());
                audit.require("votes in rows", holds, || {
                    format!("{row:?} differs from its vote")
                });
            }
            self.audit_unsettled(&stored, audit);
            self.audit_intents(&stored, audit);
            self.audit_tombstone_times(&stored, audit);
            self.audit_empty_slots(&stored, audit);
            self.audit_dead_runs(&stored, audit);
        }
        Ok(())
    }

    /// Whether this node votes on a shard. Other replicas may stop tracking their slots.
    pub(crate) fn tracks_slots(&self, shard: ShardId) -> bool {
        let held = self.shards.get(&shard);
        self.votes() && held.is_some_and(|it| it.voters().contains(self.me.node))
    }

    /// Whether tombstone collection may have changed a shard. A copy of rows can then remove a row, or reset its chosen ballot, before the
    /// row's slot is dropped.
    pub(crate) fn may_have_collected(&self, shard: ShardId) -> bool {
        let held = self.shards.get(&shard);
        self.retention.deleted < Duration::from_millis(DELETED_MS)
            || held.is_some_and(|it| it.watermarks != Watermarks::default())
    }

    fn audit_status(&self, now: Now, audit: &mut SummaryAudit) {
        let status = self.status(now);
        let logs = self.shards.values().flat_map(|it| it.logs.values());
        let applied: Seq = logs.map(|it| it.applied).sum();
        audit.compare("status", "entries_applied", status.entries_applied, applied);
        let shards = self.shards.values();
        let uncommitted: usize = shards.map(|it| it.uncommitted.iter().count()).sum();
        audit.compare(
            "status",
            "entries_uncommitted",
            status.entries_uncommitted,
            uncommitted,
        );
        let shards = self.shards.keys();
        let shards = shards.filter(|it| it.keyspace != KeyspaceId::SYSTEM);
        audit.compare("status", "shards", status.shards, shards.count());
    }

    /// The size of a log is an estimate once some of its entries have been removed. It is exact before that, and when the log is empty.
    fn audit_log_sizes(
        &self,
        reader: &dyn Reader,
        audit: &mut SummaryAudit,
    ) -> Result<(), Damaged> {
        let mut stored: BTreeMap<(ShardId, Origin), (Seq, u64)> = BTreeMap::new();
        visit_family(reader, Family::Log, |key, entry| {
            if let Some((shard, origin, _)) = layout::entry_of(key) {
                let sums = stored.entry((shard, origin)).or_default();
                *sums = (sums.0 + 1, sums.1 + entry.len() as u64);
            }
            Ok(())
        })?;
        for (shard, held) in &self.shards {
            for (origin, log) in &held.logs {
                // After a data loss, startup shortens the node's earlier logs without knowing the size of the missing entries.
                let is_own = origin.node == self.me.node;
                if log.logged == 0 || (is_own && self.logs.fresh_origin() != Some(origin)) {
                    continue;
                }
                audit.require("log sizes", (log.bytes == 0) == (log.held() == 0), || {
                    format!(
                        "the size of {origin:?} in {shard:?} does not match its entries: {log:?}"
                    )
                });
                // Only the replicas in a writer's region remove uncommitted entries.
                let is_uncut = !self.is_near(origin.node)
                    || (self.moves().since == 0 && self.committers(*shard).is_none());
                // A store that was rolled back may lack entries that it had deleted.
                if let Some((entries, bytes)) = stored.get(&(*shard, *origin))
                    && is_uncut
                    && log.dropped == 0
                    && *entries == log.logged
                {
                    audit.compare("log sizes", (shard, origin), log.bytes, *bytes);
                }
            }
        }
        Ok(())
    }

    /// Each log keeps the timestamp of its last applied entry.
    fn audit_log_times(
        &self,
        reader: &dyn Reader,
        audit: &mut SummaryAudit,
    ) -> Result<(), Damaged> {
        for (shard, held) in &self.shards {
            for (origin, log) in held.logs.iter().filter(|it| it.1.applied > it.1.dropped) {
                let key = layout::entry(*shard, *origin, log.applied);
                if let Some(record) = reader.get(Family::Log, &key)? {
                    let entry =
                        Entry::from_record(&record).map_err(|it| damaged(Family::Log, &it))?;
                    audit.compare("log times", (shard, origin), log.hlc, entry.hlc);
                }
            }
        }
        Ok(())
    }

    fn audit_uncommitted(
        &self,
        reader: &dyn Reader,
        audit: &mut SummaryAudit,
    ) -> Result<(), Damaged> {
        const NAME: &str = "uncommitted entries";
        let mut recomputed = Uncommitted::default();
        for (shard, held) in &self.shards {
            held.uncommitted.audit_totals(audit);
            for (origin, own) in held.uncommitted.iter() {
                let dot = Dot {
                    origin,
                    seq: own.seq,
                };
                recomputed.insert(own.entry.first_hlc(), *shard, dot, own.record.len());
                // A seal can remove or replace the stored entries of a node that has not resumed its term yet.
                if self.votes() && self.may_commit(*shard) && own.seq <= held.logged(origin) {
                    let stored =
                        reader.get(Family::Log, &layout::entry(*shard, origin, own.seq))?;
                    audit.compare(NAME, (shard, dot), Some(&own.record), stored.as_ref());
                }
            }
        }
        audit.compare(
            NAME,
            "the list",
            self.logs.uncommitted().clone(),
            recomputed,
        );
        Ok(())
    }

    /// A request without a deadline timer would count as open forever.
    fn audit_open_requests(&self, audit: &mut SummaryAudit) {
        let deadlines = self.timers.iter().filter_map(|(_, timer)| match timer {
            Timer::Deadline(id) => Some(*id),
            _ => None,
        });
        let deadlines: BTreeSet<JobId> = deadlines.collect();
        for (id, job) in &self.jobs {
            audit.require("open requests", deadlines.contains(id), || {
                format!("{job:?} has no deadline timer")
            });
        }
        for (operation, id) in &self.clients {
            audit.require("open requests", self.jobs.contains_key(id), || {
                format!("{operation:?} is listed, but has ended")
            });
        }
    }
}
