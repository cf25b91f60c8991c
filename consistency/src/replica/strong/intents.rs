//! Tracks the intents that an acceptor holds, and reports those that their transactions (`transaction.rs`) have abandoned.
//!
//! Recoveries of the same attempt compete for its rows, so the acceptors try to run only one. They wait in the order of their node IDs. If
//! an acceptor has seen a recent ballot on one of the attempt's rows when its wait ends, another node is working on the attempt. The
//! acceptor then waits again, twice as long, as it does after a recovery of its own.
//!
//! An acceptor cannot see the purpose of a ballot. Other requests and earlier attempts also use the attempt's rows, but rarely its deciding
//! record. The ballots of any other row therefore stop counting once a request has waited for that row. They also stop counting after one
//! yield, if this node stores the record's shard.
//!
//! An acceptor outside the quorum can miss the step that removes an intent. If its row shows that a later ballot was chosen, it first
//! *refreshes* its slot with a strong read. It starts a recovery only if the slot still has the intent after that.
//!
//! The list of held intents exists only in memory. After a restart, the scan of the slots in `recovery.rs` rebuilds it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::effect::Effect;
use crate::key::{KeyRange, KeyspaceId, NodeId, RegionId, Row, ShardId};
use crate::limits::transactions::{FINISH_UNITS, INTENT_SEARCH_MS, INTENT_UNITS};
use crate::register::StrongValue;
use crate::request::{Answer, Command};
use crate::transaction::{Abandoned, Intent, IntentAnswer, IntentStep, TimeUnit, TransactionId};
use crate::version::Ballot;

use crate::replica::step::Step;
use crate::replica::strong::recovery::only_reads;
use crate::replica::summaries::{StoredRows, SummaryAudit};
use crate::replica::{Replica, Timer};

/// How long a refresh can delay a recovery.
const REFRESH_WITHIN: Duration = Duration::from_secs(1);

/// The time up to which an intent's timeout doubles. It bounds the delay after a long outage has ended.
const DOUBLED_MAX: Duration = TimeUnit::MIN.times(32);

/// How often in a row the first voter leaves an attempt to another node.
const YIELDS_MAX: u32 = 2;

/// The intents in this acceptor's slots.
#[derive(Debug, Default)]
pub(crate) struct HeldIntents {
    rows: BTreeMap<Row, Vec<HeldIntent>>,
    /// For a row with intents, the regions to which this node has delegated it. The last one has executed the latest batch.
    delegates: BTreeMap<Row, Vec<RegionId>>,
    has_timer: bool,
}

#[derive(Clone, Debug)]
struct HeldIntent {
    id: TransactionId,
    record: Row,
    timeout: Duration,
    unit: TimeUnit,
    /// When the current wait began.
    since: Duration,
    is_first_wait: bool,
    /// How many of the latest waits have ended without a recovery, because another node was working on the attempt.
    yields: u32,
    /// The time of the row's latest ballot that counted as work on the attempt, or zero.
    active_at: Duration,
    /// Whether the row's ballots count as work on the attempt. They do not while other requests use the row or wait for it.
    /// Only the deciding record's ballots can count again after that.
    counts_ballots: bool,
    /// Whether other requests wait for the row.
    is_contended: bool,
    /// When the wait for a refresh ends, if one has begun since the last report.
    refresh_ends: Option<Duration>,
}

impl HeldIntent {
    fn note_ballot(&mut self, now: Duration) {
        if self.counts_ballots {
            self.active_at = now;
        }
    }

    /// The length of the current wait, if `ahead` voters go first.
    fn wait(&self, ahead: u32) -> Duration {
        self.timeout + self.unit.extension(INTENT_UNITS) + self.unit.times(ahead)
    }

    /// Whether the attempt is left to a node that last worked on it at `active_at`. That node may never finish, so the voters still join
    /// it, one at a time.
    fn should_yield(&self, now: Duration, active_at: Duration, ahead: u32) -> bool {
        active_at + self.wait(0) / 2 > now && self.yields < YIELDS_MAX + ahead
    }

    fn wait_again(&mut self, now: Duration, has_yielded: bool) {
        self.timeout = self.timeout.max(DOUBLED_MAX.min(self.timeout * 2));
        self.yields = if has_yielded { self.yields + 1 } else { 0 };
        (self.since, self.is_first_wait, self.refresh_ends) = (now, false, None);
    }
}

impl HeldIntents {
    /// Records that this acceptor has promised a ballot for a row.
    pub(super) fn note_promise(&mut self, row: &Row, now: Duration) {
        for intent in self.rows.get_mut(row).into_iter().flatten() {
            intent.note_ballot(now);
        }
    }

    /// For each attempt with an intent that is older than its timeout, the latest time at which a node seemed to work on it.
    fn overdue_attempts(&self, now: Duration) -> BTreeMap<TransactionId, Duration> {
        let intents = || self.rows.values().flatten();
        let overdue = intents().filter(|it| now >= it.since + it.timeout);
        let mut latest: BTreeMap<_, _> = overdue.map(|it| (it.id, Duration::ZERO)).collect();
        if latest.is_empty() {
            return latest;
        }
        for intent in intents() {
            if let Some(known) = latest.get_mut(&intent.id) {
                *known = intent.active_at.max(*known);
            }
        }
        latest
    }

    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.rows.retain(|row, _| row.shard() != shard);
        self.delegates.retain(|row, _| row.shard() != shard);
    }

    /// The region that has this row's intents, besides the local region. If the step that removes them went to another region, they would
    /// remain in the first one until they time out.
    pub(super) fn delegate_of(&self, row: &Row) -> Option<RegionId> {
        self.delegates.get(row)?.last().copied()
    }

    /// Records the region that has executed a batch with this result, and all regions that were tried for the batch. If the result has no
    /// intents, returns the other regions that may still have some.
    pub(super) fn note_delegate(
        &mut self,
        row: &Row,
        region: RegionId,
        tried: &[RegionId],
        value: &StrongValue,
    ) -> Vec<RegionId> {
        let earlier = self.delegates.remove(row);
        if earlier.is_none() && !value.has_intents() {
            return Vec::new();
        }
        let mut regions = earlier.unwrap_or_default();
        regions.extend_from_slice(tried);
        regions.retain(|it| *it != region);
        regions.sort_unstable();
        regions.dedup();
        if !value.has_intents() {
            return regions;
        }
        regions.push(region);
        self.delegates.insert(row.clone(), regions);
        Vec::new()
    }

    /// The latest time at which an intent's finish can start, if other requests use its row or wait for it, and its attempt has not been
    /// reported. `is_proposed` is whether this node is proposing the row.
    pub(super) fn finish_by_if_contended(
        &self,
        row: &Row,
        id: TransactionId,
        is_proposed: bool,
    ) -> Option<Duration> {
        let intents = self.rows.get(row)?;
        let held = intents.iter().find(|it| it.id == id)?;
        let is_followed = is_proposed || intents.last().is_some_and(|it| it.id != id);
        let finish_by = held.since + held.wait(0).saturating_sub(held.unit.times(FINISH_UNITS));
        ((held.is_contended || is_followed) && held.is_first_wait).then_some(finish_by)
    }

    pub(super) fn has_row(&self, row: &Row) -> bool {
        self.rows.contains_key(row)
    }

    /// The rows in a range that have intents.
    pub(super) fn rows_in(&self, range: &KeyRange) -> impl Iterator<Item = &Row> {
        self.rows.range(range.rows()).map(|(row, _)| row)
    }
}

impl Replica {
    /// The number of intents that this node holds in each keyspace.
    pub fn intents(&self) -> BTreeMap<KeyspaceId, usize> {
        let mut counts = BTreeMap::new();
        for (row, intents) in &self.strong.intents.rows {
            *counts.entry(row.shard().keyspace).or_default() += intents.len();
        }
        counts
    }

    /// Compares the list of held intents with the stored slots.
    pub(crate) fn audit_intents(&self, stored: &StoredRows, audit: &mut SummaryAudit) {
        let listed = &self.strong.intents.rows;
        let known = listed.keys().filter(|it| self.tracks_slots(it.shard()));
        let locked = stored.accepted.iter().filter(|(row, accepted)| {
            accepted.value.has_intents() && self.has_scanned_slots(row.shard())
        });
        for row in known.chain(locked.map(|(row, _)| row)) {
            let held = listed.get(row).into_iter().flatten();
            let held: Vec<TransactionId> = held.map(|it| it.id).collect();
            let slot = stored.accepted.get(row).into_iter();
            let in_slot = slot.flat_map(|it| it.value.intents());
            let in_slot: Vec<TransactionId> = in_slot.map(|it| it.owner.tag.id).collect();
            audit.compare("intents", row, held, in_slot);
        }
    }

    /// Records the intents of a row's accepted value.
    pub(crate) fn note_intents(&mut self, now: Duration, row: &Row, value: &StrongValue) {
        let before = self.strong.intents.rows.remove(row).unwrap_or_default();
        if !value.has_intents() {
            self.strong.intents.delegates.remove(row);
            return;
        }
        let held = |Intent { owner, .. }: &Intent| {
            let known = before.iter().find(|it| it.id == owner.tag.id);
            let mut held = known.cloned().unwrap_or_else(|| HeldIntent {
                id: owner.tag.id,
                record: owner.record.clone(),
                timeout: Duration::from_millis(owner.timeout_ms.into()),
                unit: self.time_unit(now, row.shard()),
                since: now,
                is_first_wait: true,
                yields: 0,
                active_at: Duration::ZERO,
                counts_ballots: true,
                is_contended: false,
                refresh_ends: None,
            });
            held.counts_ballots = !value.has_claims()
                && ((held.counts_ballots && value.has_pending_write()) || *row == owner.record);
            held.is_contended = value.has_claims();
            if held.is_contended {
                // The latest promise was probably for the request that now waits.
                held.active_at = Duration::ZERO;
            }
            held.note_ballot(now);
            held
        };
        let held: Vec<HeldIntent> = value.intents().iter().map(held).collect();
        self.strong.intents.rows.insert(row.clone(), held);
        self.schedule_intent_search(now);
    }

    fn schedule_intent_search(&mut self, now: Duration) {
        let intents = &mut self.strong.intents;
        if !intents.has_timer && !intents.rows.is_empty() {
            intents.has_timer = true;
            self.set_timer(
                now + Duration::from_millis(INTENT_SEARCH_MS),
                Timer::Intents,
            );
        }
    }

    /// Asks the caller to recover the attempts whose intents have timed out.
    pub(crate) fn report_abandoned_intents(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        let activity = self.strong.intents.overdue_attempts(now);
        let mut attempts: BTreeMap<TransactionId, Abandoned> = BTreeMap::new();
        let mut rows = std::mem::take(&mut self.strong.intents.rows);
        // The voters recover the intents that a replica accepted before it became read-only.
        let held = rows.len();
        rows.retain(|row, _| {
            self.shards
                .get(&row.shard())
                .is_some_and(|it| !only_reads(it, self.me.node))
        });
        if rows.len() < held {
            self.strong.distrust_unsettled();
        }
        let delegates = &mut self.strong.intents.delegates;
        if delegates.len() > rows.len() {
            delegates.retain(|row, _| rows.contains_key(row));
        }
        let mut outdated: Vec<Row> = Vec::new();
        for (row, intents) in &mut rows {
            let ahead = || self.voters_ahead(now, row.shard());
            let is_due = |it: &HeldIntent| {
                now >= (it.since + it.wait(0)).max(it.refresh_ends.unwrap_or_default())
                    && now >= it.since + it.wait(ahead())
            };
            let may_recover = || {
                self.votes_in(now, row.shard())
                    && self.serves(row.shard())
                    && self.quorum_reachable(now, row.shard())
            };
            for intent in intents.iter_mut().filter(|it| is_due(it) && may_recover()) {
                let active_at = activity.get(&intent.id).copied().unwrap_or_default();
                if intent.refresh_ends.is_none() && intent.should_yield(now, active_at, ahead()) {
                    intent.wait_again(now, true);
                    if *row != intent.record && self.shards.contains_key(&intent.record.shard()) {
                        intent.counts_ballots = false;
                    }
                    continue;
                }
                if attempts.len() + outdated.len() >= self.batches.recovered_rows
                    && !attempts.contains_key(&intent.id)
                    && outdated.last() != Some(row)
                {
                    continue;
                }
                if intent.refresh_ends.is_none() && self.has_outdated_slot(step, row) {
                    intent.refresh_ends = Some(now + REFRESH_WITHIN);
                    if outdated.last() != Some(row) {
                        outdated.push(row.clone());
                    }
                    continue;
                }
                let attempt = attempts.entry(intent.id).or_insert_with(|| Abandoned {
                    id: intent.id,
                    record: intent.record.clone(),
                    rows: Vec::new(),
                    timeout: intent.timeout,
                });
                attempt.rows.push(row.clone());
                intent.wait_again(now, false);
            }
        }
        (self.strong.intents.rows, self.strong.intents.has_timer) = (rows, false);
        for attempt in attempts.into_values() {
            step.push_effect(Effect::Recover(attempt));
        }
        for row in outdated {
            let job = self.open_own_read(step, &row);
            self.begin_read(step, job, row);
        }
        self.schedule_intent_search(now);
    }

    /// Whether a row shows that a later ballot was chosen than this acceptor has accepted. If a record is damaged, the recovery reports it.
    fn has_outdated_slot(&self, step: &Step<'_>, row: &Row) -> bool {
        match (self.record(step, row), self.load_accepted(step, row)) {
            (Ok(Some(record)), Ok(Some(accepted))) => record.chosen > accepted.ballot,
            _ => false,
        }
    }

    /// Accepts the chosen value that a strong read has found, if the row's slot is being refreshed.
    pub(super) fn refresh_slot(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        ballot: Ballot,
        value: &Arc<StrongValue>,
    ) {
        let held = self.strong.intents.rows.get(row);
        if held.is_some_and(|all| all.iter().any(|it| it.refresh_ends.is_some())) {
            self.accept_chosen_intents(step, row, ballot, value);
        }
    }

    /// The number of reachable voters with lower IDs, which start a recovery before this node.
    fn voters_ahead(&self, now: Duration, shard: ShardId) -> u32 {
        let is_ahead = |node: &NodeId| *node < self.me.node && self.is_voter_up(now, shard, *node);
        let held = self.shards.get(&shard);
        held.map_or(0, |it| it.voters().nodes().filter(is_ahead).count() as u32)
    }

    /// Lets this node's acceptor accept a value with intents that another node has got chosen, as if that node's request had reached it.
    /// The next publish step then needs no round trip, and finished intents do not time out here.
    pub(crate) fn accept_chosen_intents(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        ballot: Ballot,
        value: &Arc<StrongValue>,
    ) {
        let now = step.now.monotonic;
        let is_voter = || {
            self.votes_in(now, row.shard())
                && self
                    .shards
                    .get(&row.shard())
                    .is_some_and(|it| it.voters().contains(self.me.node))
        };
        if (value.has_intents() || self.strong.intents.rows.contains_key(row))
            && is_voter()
            && let Ok(mut slot) = self.load_slot(step, row)
            && slot.accept(ballot, value, self.rules) == Ok(true)
        {
            self.store_accepted(step, row, ballot, value);
        }
    }
}

/// The step of a transaction that a command contains.
pub(super) fn step_of(command: &Command) -> Option<&IntentStep> {
    match command {
        Command::Intent(_, step) => Some(step),
        _ => None,
    }
}

/// Reports whether a value has the intent that a step is about.
pub(super) fn step_answer(step: &IntentStep, value: &StrongValue) -> Answer {
    let intent = match step {
        IntentStep::Inspect(id) | IntentStep::Publish(id, _) | IntentStep::Decide { id, .. } => {
            value.intent(*id)
        }
        IntentStep::Read
        | IntentStep::Prepare(_)
        | IntentStep::Finish { .. }
        | IntentStep::Settle { .. }
        | IntentStep::Withdraw(_)
        | IntentStep::RejectRetries(_)
        | IntentStep::Claim(_) => None,
    };
    Answer::Intent(
        intent.map_or(IntentAnswer::Absent, |it| IntentAnswer::Held {
            committed: it.committed,
            etag: it.etag(),
            rows: match step {
                IntentStep::Inspect(_) => it.owner.rows.clone(),
                _ => Vec::new(),
            },
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_intents_forget_the_delegates_of_a_deleted_shard() {
        let row = |keyspace| Row::new(KeyspaceId(keyspace), 1, b"key", b"", None).unwrap();
        let mut intents = HeldIntents::default();
        for keyspace in [0, 1] {
            intents.delegates.insert(row(keyspace), vec![RegionId(2)]);
        }
        intents.forget(row(0).shard());
        assert_eq!(intents.delegate_of(&row(0)), None);
        assert_eq!(intents.delegate_of(&row(1)), Some(RegionId(2)));
    }
}
