//! Tries to commit a plan: prepares its rows and records, and then publishes the values or removes the intents.
//!
//! An attempt has the group's own deciding record if it has several members, or if its keyspaces have different voters. That record is in
//! the keyspace with the most voting regions. Rows with other voters are *narrow*. They are prepared first, so the prepare of the
//! deciding record proves theirs, and recovery can decide without them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Coordinator;
use super::plan::{Plan, PlannedRow};
use crate::clock::Hlc;
use crate::key::{KeyspaceId, RegionId, Row};
use crate::limits::indexes::INTENT_MS_PER_OWNER;
use crate::limits::transactions::{
    HOT_INTENT_UNITS, INTENT_BYTES_PER_MS, INTENT_TIMEOUT_MS_MAX, INTENT_UNITS,
};
use crate::request::{Applied, Refusal};
use crate::transaction::completion::Unfinished;
use crate::transaction::record::TransactionRecord;
use crate::transaction::{
    Abandoned, Host, IntentAnswer, Member, Priority, TimeUnit, TransactionId,
};

/// The result of a prepare.
pub(super) type Answered = Result<IntentAnswer, Refusal>;

/// A row that an attempt prepares.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// The row at this position of the plan.
    Row(usize),
    /// The record of the member at this position.
    Record(usize),
    /// The group's own deciding record.
    OwnRecord,
}

/// One try to commit a plan.
pub(super) struct Attempt {
    pub(super) id: TransactionId,
    pub(super) priority: Priority,
    pub(super) timeout: Duration,
    pub(super) deciding: TransactionRecord,
    /// The rows to prepare: the narrow ones, the others, and finally the deciding record.
    pub(super) parts: Vec<(Part, Row)>,
    /// The number of narrow rows.
    pub(super) narrow: usize,
    /// For each member and keyspace, the number of rows that the member writes there. Change streams omit internal rows, so a restore
    /// must not expect them.
    pub(super) written: BTreeMap<(usize, KeyspaceId), u16>,
}

impl Attempt {
    pub(super) fn has_own_record(&self) -> bool {
        self.parts.last().is_some_and(|it| it.0 == Part::OwnRecord)
    }

    /// The rows other than the deciding record.
    pub(super) fn rows(&self) -> impl Iterator<Item = Row> + Clone {
        let others = &self.parts[..self.parts.len() - 1];
        others.iter().map(|it| it.1.clone())
    }

    pub(super) fn abandoned(&self, rows: Vec<Row>) -> Abandoned {
        Abandoned {
            id: self.id,
            record: self.deciding.row.clone(),
            rows,
            timeout: self.timeout,
        }
    }
}

impl<H: Host, M: Member> Coordinator<'_, H, M> {
    /// Runs one attempt, and returns whether it is known to have committed. Otherwise the plan no longer matches the members.
    pub(super) async fn attempt(&mut self, plan: &mut Plan) -> Result<bool, Refusal> {
        let attempt = self.begin_attempt(plan);
        let answers = self.send_prepares(&attempt, plan).await;
        self.attempts += 1;
        self.contended.clear();
        self.turns.clear();
        for ((part, row), answer) in attempt.parts.iter().zip(&answers) {
            let (mut etag, mut expiry) = (Bytes::new(), None);
            if let Part::Row(at) = *part {
                plan.rows[at].etag = answer.as_ref().map(IntentAnswer::etag).unwrap_or_default();
                (etag, expiry) = (plan.rows[at].read_etag(), plan.rows[at].read_expiry());
            }
            if *answer == Ok(IntentAnswer::Stale) {
                self.reader.outdated.insert((row.clone(), etag, expiry));
            }
        }
        if answers.iter().any(|it| self.is_rejection(it)) {
            return self.abort(&attempt, plan, answers).await.map(|()| false);
        }
        self.has_doubts = true;
        for (participant, evaluation) in self.members.iter_mut().zip(&plan.evaluations) {
            participant.is_in_doubt |= evaluation.id.is_some();
        }
        let whole = attempt.abandoned(attempt.rows().collect());
        self.cleanup.attempt = Some((whole.clone(), Unfinished::InDoubt));
        let errors = attempt.parts.iter().zip(answers);
        let errors: Vec<_> = errors
            .filter_map(|(it, answer)| Some((it.0, answer.err()?)))
            .collect();
        if !errors.is_empty() {
            return self.resolve_doubt(&attempt, &whole, plan, errors).await;
        }
        // Other rows can have inherited claims, or those of members that have left.
        self.forget_claims(&attempt.parts.iter().map(|it| &it.1).collect());
        self.publish(whole, plan).await.map(|()| true)
    }

    /// Records that these rows no longer have the group's claims.
    pub(super) fn forget_claims(&mut self, rows: &BTreeSet<&Row>) {
        self.cleanup.claims.take_if(|claims| {
            claims.rows.retain(|it| !rows.contains(it));
            claims.rows.is_empty()
        });
    }

    /// Chooses the IDs, the deciding record and the order of the prepares.
    fn begin_attempt(&mut self, plan: &mut Plan) -> Attempt {
        let started = self.start_time();
        let id = self.next_id(started);
        plan.attempt = Some(id);
        let rows = plan.rows.iter().enumerate();
        let mut parts: Vec<_> = rows
            .map(|(at, it)| (Part::Row(at), it.row.clone()))
            .collect();
        let own_record = self.own_record(plan, started);
        for (member, evaluation) in plan.evaluations.iter_mut().enumerate() {
            let has_outcome = evaluation.has_writes() || evaluation.must_record;
            evaluation.id = match own_record {
                None => Some(id),
                Some(_) => has_outcome.then(|| self.next_id(started)),
            };
            let participant = &mut self.members[member];
            participant.issued.get_or_insert(started);
            participant.member.note_attempt(evaluation.id.unwrap_or(id));
            // No retry could find the record of a call without a request ID.
            let has_record = has_outcome && participant.call.recorded_id().is_some();
            if own_record.is_none() || has_record {
                parts.push((Part::Record(member), participant.record.row.clone()));
            }
        }
        parts.extend(
            own_record
                .iter()
                .map(|it| (Part::OwnRecord, it.row.clone())),
        );
        let deciding = own_record.unwrap_or_else(|| self.members[0].record.clone());
        let voters = self.voters();
        let of = |row: &Row| voters.get(&row.shard().keyspace);
        let is_narrow = |row: &Row| of(row) != of(&deciding.row);
        parts.sort_by_key(|it| !is_narrow(&it.1));
        let narrow = parts.partition_point(|it| is_narrow(&it.1));
        let mut written = BTreeMap::new();
        for planned in plan.rows.iter().filter(|it| !it.row.is_internal()) {
            for write in &planned.writes {
                *written
                    .entry((write.member, planned.row.shard().keyspace))
                    .or_default() += 1;
            }
        }
        let hot = TimeUnit::MIN.times(u32::from(self.takes_turns()) * HOT_INTENT_UNITS);
        Attempt {
            id,
            priority: self.priority(started),
            timeout: self.intent_timeout(plan).max(hot),
            deciding,
            parts,
            narrow,
            written,
        }
    }

    /// The voting regions of the members' keyspaces. It is empty if all rows must be prepared at once.
    fn voters(&self) -> BTreeMap<KeyspaceId, BTreeSet<RegionId>> {
        let calls = self.members.iter().map(|it| &it.call);
        let calls = calls.filter(|it| it.region.is_none());
        let keyspaces = calls.flat_map(|it| &it.keyspaces);
        keyspaces.map(|(id, it)| (*id, it.voters.clone())).collect()
    }

    /// The group's own deciding record, unless the only member's record can hold the decision.
    fn own_record(&mut self, plan: &Plan, started: Hlc) -> Option<TransactionRecord> {
        // Only the same deciding record keeps an attempt from committing after an attempt that is in doubt.
        if !self.has_doubts {
            let voters = self.voters();
            let is_needed =
                self.members.len() > 1 || voters.values().min() != voters.values().max();
            let width = |it: &&PlannedRow| voters.get(&it.row.shard().keyspace).map(BTreeSet::len);
            let widest = plan
                .rows
                .iter()
                .rev()
                .max_by_key(width)
                .filter(|_| is_needed);
            let host = self.reader.steps.host;
            self.own_record = match (widest.map(|it| it.row.shard()), self.own_record.take()) {
                (None, _) => None,
                (Some(shard), Some(known)) if known.0.row.shard() == shard => Some(known),
                (Some(shard), _) => {
                    let record =
                        TransactionRecord::of_group(shard, host.random(), host.random() as u32);
                    Some((record, started))
                }
            };
        }
        self.own_record.as_ref().map(|it| it.0.clone())
    }

    /// Recovery aborts an attempt whose prepares are still in flight. A large attempt therefore gets more time.
    fn intent_timeout(&self, plan: &Plan) -> Duration {
        let read = plan
            .rows
            .iter()
            .filter_map(|it| it.read.as_ref()?.value.as_ref());
        let bytes = plan.written_bytes + read.map(Bytes::len).sum::<usize>();
        let members = self.members.iter().zip(&plan.evaluations);
        let added_rows: usize = members
            .map(|(it, own)| own.values.len() - it.call.targets.len())
            .sum();
        let extra_ms = bytes as u64 / INTENT_BYTES_PER_MS + added_rows as u64 * INTENT_MS_PER_OWNER;
        let usual = TimeUnit::MIN.times(INTENT_UNITS) + Duration::from_millis(extra_ms);
        let cleanups = self.members.iter().map(|it| it.call.cleanup_time * 3 / 2);
        let timeout = cleanups.fold(usual, Duration::max);
        timeout.min(Duration::from_millis(INTENT_TIMEOUT_MS_MAX))
    }

    /// Whether a prepare has failed and can never succeed.
    fn is_rejection(&self, answer: &Answered) -> bool {
        match answer {
            Ok(answer) => !matches!(answer, IntentAnswer::Prepared(_)),
            Err(error) => error.applied == Applied::No,
        }
    }

    async fn publish(&mut self, attempt: Abandoned, plan: &Plan) -> Result<(), Refusal> {
        let written = plan.rows.iter().filter(|it| !it.writes.is_empty());
        let (rows, etags): (Vec<_>, Vec<_>) =
            written.map(|it| (it.row.clone(), it.etag.clone())).unzip();
        self.steps().publish(attempt.id, &rows, &etags).await?;
        let published = Unfinished::Published(self.steps().summary.context.clone());
        self.cleanup.attempt = Some((attempt, published));
        Ok(())
    }

    /// Claims rows with prepares that cannot succeed, to learn whether an intent or an older claim is ahead of the group. An error leaves
    /// that open, and the next attempt reports it.
    pub(super) async fn probe(&mut self, rows: Vec<Row>) {
        if self.steps().summary.hlc == Hlc::ZERO {
            // Any reply has the node's clock.
            let call = Arc::clone(&self.members[0].call);
            self.reader.read(&[(&rows[0], &call)]).await;
        }
        let id = self.next_id(self.start_time());
        let answers = self.recall(id, &rows).await;
        self.contended.clear();
        for (row, answer) in rows.into_iter().zip(answers) {
            if let Ok(answer) = answer {
                self.note_answer(&row, &answer);
            }
        }
    }
}
