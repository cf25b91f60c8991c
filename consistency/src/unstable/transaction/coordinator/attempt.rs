//! Tries to commit a plan: prepares its rows and records, and then publishes the values or removes the intents.
//!
//! An attempt has the group's own deciding record if it has several members, or if its keyspaces have different voters. That record is in
//! the keyspace with the most voting regions. Rows with other voters are *narrow*. They are prepared first, so the prepare of the
//! deciding record proves theirs, and recovery can decide without them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::errors::{not_applied, too_old};
use super::plan::{Plan, PlannedRow, PlannedWrite};
use super::{Coordinator, Participant};
use crate::clock::Hlc;
use crate::key::{KeyspaceId, RegionId, Row};
use crate::limits::indexes::INTENT_MS_PER_OWNER;
use crate::limits::transactions::{
    INTENT_BYTES_PER_MS, INTENT_MS_PER_MEMBER, INTENT_TIMEOUT_MS, INTENT_TIMEOUT_MS_HOT,
    INTENT_TIMEOUT_MS_MAX,
};
use crate::mutants::Mutant;
use crate::record::RequestId;
use crate::request::Applied;
use crate::session::Context;
use crate::unstable::transaction::completion::Unfinished;
use crate::unstable::transaction::record::TransactionRecord;
use crate::unstable::transaction::steps::intent_answer;
use crate::unstable::transaction::{
    Abandoned, Host, IntentAnswer, IntentStep, Member, NewVersion, Owner, Prepare, Priority,
    Recovered, Ticket, TransactionId, TransactionTag, Verdict,
};
use crate::unstable::{Reason, Refusal, Reply, Request};

/// Attempts with an unknown outcome after which a call fails.
const DOUBTS_MAX: u32 = 3;

/// The result of a prepare.
type Answered = Result<IntentAnswer, Refusal>;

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
struct Attempt {
    id: TransactionId,
    priority: Priority,
    timeout: Duration,
    /// How long the prepares of the narrow rows may take.
    narrow_limit: Duration,
    deciding: TransactionRecord,
    /// The rows to prepare: the narrow ones, the others, and finally the deciding record.
    parts: Vec<(Part, Row)>,
    /// The number of narrow rows.
    narrow: usize,
    /// For each member and keyspace, the number of rows that the member writes there. Change streams omit internal rows, so a restore
    /// must not expect them.
    written: BTreeMap<(usize, KeyspaceId), u16>,
}

impl Attempt {
    fn has_own_record(&self) -> bool {
        self.parts.last().is_some_and(|it| it.0 == Part::OwnRecord)
    }

    /// The rows other than the deciding record.
    fn rows(&self) -> impl Iterator<Item = Row> + Clone {
        let others = &self.parts[..self.parts.len() - 1];
        others.iter().map(|it| it.1.clone())
    }

    /// The list in the deciding record's intent.
    fn listed_rows(&self) -> Vec<Row> {
        let separator = (self.narrow > 0).then(|| self.deciding.row.clone());
        let wide = self.rows().skip(self.narrow).chain(separator);
        wide.chain(self.rows().take(self.narrow)).collect()
    }

    fn abandoned(&self, rows: Vec<Row>) -> Abandoned {
        Abandoned {
            id: self.id,
            record: self.deciding.row.clone(),
            rows,
            timeout: self.timeout,
        }
    }

    fn tag(&self, id: TransactionId, member: usize, row: &Row) -> TransactionTag {
        let rows = self.written.get(&(member, row.shard().keyspace));
        let rows = rows.copied().unwrap_or(0);
        TransactionTag { id, rows }
    }

    fn prepare(&self, row: &Row) -> Prepare {
        let is_deciding = *row == self.deciding.row;
        let owner = Owner {
            tag: self.tag(self.id, 0, row),
            record: self.deciding.row.clone(),
            timeout_ms: self.timeout.as_millis() as u32,
            rows: if is_deciding {
                self.listed_rows()
            } else {
                Vec::new()
            },
        };
        Prepare {
            owner,
            priority: self.priority,
            expect: None,
            write: None,
            versions: Vec::new(),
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
            let mut read = Bytes::new();
            if let Part::Row(at) = *part {
                plan.rows[at].etag = answer.as_ref().map(IntentAnswer::etag).unwrap_or_default();
                read = plan.rows[at].read_etag();
            }
            if *answer == Ok(IntentAnswer::Stale) {
                self.reader.outdated.insert((row.clone(), read));
            }
        }
        if answers.iter().any(|it| self.is_rejection(it)) {
            return self.abort(&attempt, plan, answers).await.map(|()| false);
        }
        self.doubts += 1;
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

    /// Records that successful prepares have removed the group's claims from these rows.
    fn forget_claims(&mut self, prepared: &BTreeSet<&Row>) {
        self.cleanup.claims.take_if(|claims| {
            claims.rows.retain(|it| !prepared.contains(it));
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
            let is_omitted = self.steps().broken(Mutant::MemberHasNoRecord);
            let participant = &mut self.members[member];
            participant.issued.get_or_insert(started);
            participant.member.note_attempt(evaluation.id.unwrap_or(id));
            // No retry could find the record of a call without a request ID.
            let has_record = has_outcome && participant.call.recorded_id().is_some() && !is_omitted;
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
        let timeout = self.intent_timeout(plan);
        let hot = Duration::from_millis(u64::from(self.takes_turns()) * INTENT_TIMEOUT_MS_HOT);
        Attempt {
            id,
            priority: self.priority(started),
            timeout: timeout.max(hot),
            narrow_limit: timeout,
            deciding,
            parts,
            narrow,
            written,
        }
    }

    /// The voting regions of the members' keyspaces. It is empty if all rows must be prepared at once.
    fn voters(&self) -> BTreeMap<KeyspaceId, BTreeSet<RegionId>> {
        let is_broken = self.reader.steps.broken(Mutant::RecoveryNeedsNarrowRows);
        let calls = self.members.iter().map(|it| &it.call);
        let calls = calls.filter(|it| it.has_format_5 && it.region.is_none() && !is_broken);
        let keyspaces = calls.flat_map(|it| &it.keyspaces);
        keyspaces.map(|(id, it)| (*id, it.voters.clone())).collect()
    }

    /// The group's own deciding record, unless the only member's record can hold the decision.
    fn own_record(&mut self, plan: &Plan, started: Hlc) -> Option<TransactionRecord> {
        // Only the same deciding record keeps an attempt from committing after an attempt that is in doubt.
        if self.doubts == 0 {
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

    /// Recovery aborts an attempt whose prepares are still in flight. A large attempt, or one that follows such an abort, gets more time.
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
        let extra_ms = bytes as u64 / INTENT_BYTES_PER_MS
            + added_rows as u64 * INTENT_MS_PER_OWNER
            + (self.members.len() as u64 - 1) * INTENT_MS_PER_MEMBER;
        let usual = Duration::from_millis(INTENT_TIMEOUT_MS + extra_ms);
        let steps = &self.reader.steps;
        let left = steps.deadline.saturating_sub(steps.host.now());
        let raised = (usual * 4u32.pow(self.doubts.min(DOUBTS_MAX))).min(left);
        let cleanups = self.members.iter().map(|it| it.call.cleanup_time * 3 / 2);
        let timeout = cleanups.fold(usual.max(raised), Duration::max);
        timeout.min(Duration::from_millis(INTENT_TIMEOUT_MS_MAX))
    }

    /// Returns the answers in the order of the parts. They end after the narrow rows if one of those is not known to be prepared.
    async fn send_prepares(&mut self, attempt: &Attempt, plan: &Plan) -> Vec<Answered> {
        let requests = attempt
            .parts
            .iter()
            .map(|(part, row)| self.request(attempt, plan, *part, row));
        let mut first: Vec<Request> = requests.collect();
        let mut rest = match self.steps().broken(Mutant::NarrowRowsPreparedLate) {
            true => Vec::new(),
            false => first.split_off(attempt.narrow),
        };
        let mut results = self.send_narrow(first, attempt.narrow_limit).await;
        let is_prepared = |it: &Result<Reply, Refusal>| {
            matches!(
                it.clone().and_then(intent_answer),
                Ok(IntentAnswer::Prepared(_))
            )
        };
        if results.iter().all(is_prepared) {
            let count = rest.len();
            rest.extend(self.withdrawals(attempt));
            results.extend(self.steps().send(rest).await.into_iter().take(count));
        } else if !rest.is_empty() {
            // Without its deciding record, the attempt can never commit.
            results = results
                .into_iter()
                .map(|it| it.map_err(not_applied))
                .collect();
        }
        self.steps().summary.receipt.durable_regions = durable_regions(&results);
        let mut answers: Vec<_> = results
            .into_iter()
            .map(|it| it.and_then(intent_answer))
            .collect();
        if self.steps().broken(Mutant::CommitWithoutRecord) && answers.len() == attempt.parts.len()
        {
            answers.pop();
        }
        answers
    }

    /// Sends the prepares of the narrow rows. A region that has just failed must not keep the other members, and the calls that wait for the
    /// group's rows, waiting until their deadlines. After `limit`, recovery would abort the attempt anyway.
    async fn send_narrow(
        &mut self,
        mut requests: Vec<Request>,
        limit: Duration,
    ) -> Vec<Result<Reply, Refusal>> {
        let steps = self.steps();
        let end = steps.host.now() + limit;
        if end >= steps.deadline || steps.broken(Mutant::NarrowRowsHoldGroup) {
            return steps.send(requests).await;
        }
        for request in &mut requests {
            request.deadline = end;
        }
        let mut results = steps.send(requests).await;
        for refusal in results.iter_mut().filter_map(|it| it.as_mut().err()) {
            if refusal.reason == Reason::DeadlineExceeded {
                refusal.reason = Reason::QuorumUnreachable;
                // This round says nothing about the duration of the next one.
                steps.round_time = Duration::ZERO;
            }
        }
        results
    }

    /// The steps that withdraw the group's claims on rows that the attempt does not use. Other groups would wait for a write there. The
    /// cleanup repeats them, so their results do not matter.
    fn withdrawals(&self, attempt: &Attempt) -> Vec<Request> {
        let claimed = self.cleanup.claims.iter().flat_map(|it| &it.rows);
        let is_unused = |row: &&Row| attempt.parts.iter().all(|it| it.1 != **row);
        let unused = claimed
            .filter(|it| self.awaited.contains(it))
            .filter(is_unused);
        let withdraw = IntentStep::Withdraw(attempt.priority);
        let steps = &self.reader.steps;
        unused
            .map(|it| steps.request(it, withdraw.clone()))
            .collect()
    }

    fn request(&self, attempt: &Attempt, plan: &Plan, part: Part, row: &Row) -> Request {
        let (mut prepare, mut request_id) = (attempt.prepare(row), attempt.id.request());
        let (mut context, mut ttl) = (Context::new(), None);
        let mut issued = None;
        match part {
            Part::Row(at) => {
                let planned = &plan.rows[at];
                prepare.expect = planned.read.as_ref().map(|it| it.etag.clone());
                #[cfg(feature = "mutants")]
                prepare.expect.take_if(|_| self.skips_check(plan, at));
                prepare.write = planned.writes.last().map(|it| it.write.value.clone());
                match &planned.writes[..] {
                    [only] if !attempt.has_own_record() && !only.write.keeps_ttl => {
                        ttl = only.write.ttl
                    }
                    _ => prepare.versions = new_versions(attempt, plan, planned),
                }
                context.clone_from(&self.members[planned.users[0]].call.context);
                for user in &planned.users[1..] {
                    context.join(&self.members[*user].call.context);
                    // One session's old mark and another's new position would report a loss. The reads have checked each session.
                    context.set_loss_mark(self.reader.steps.summary.context.loss_mark());
                }
            }
            Part::Record(member) => {
                let (participant, evaluation) = (&self.members[member], &plan.evaluations[member]);
                let id = evaluation.id.unwrap_or(attempt.id);
                prepare.expect = Some(participant.record_etag.clone());
                prepare.write = Some(Some(participant.record.encode(id, &evaluation.verdict)));
                (context, issued) = (participant.call.context.clone(), participant.issued);
                ttl = Some(participant.call.record_ttl);
            }
            Part::OwnRecord => {
                let outcome = attempt
                    .deciding
                    .encode(attempt.id, &Verdict::Commit(Vec::new()));
                (prepare.expect, prepare.write) = (Some(Bytes::new()), Some(Some(outcome)));
                issued = self.own_record.as_ref().map(|it| it.1);
                ttl = Some(self.members[0].call.record_ttl);
            }
        }
        let steps = &self.reader.steps;
        // Once a record has been collected, the shard's watermark rejects the time of its first use.
        if let Some(issued) = issued.filter(|_| !steps.broken(Mutant::RecordUsesAttemptTime)) {
            request_id = RequestId {
                issued,
                ..request_id
            };
        }
        Request {
            request_id: Some(request_id),
            ttl,
            context,
            catalog: self.members[0].call.catalog,
            ..steps.request(row, IntentStep::Prepare(Box::new(prepare)))
        }
    }

    /// Whether a prepare has failed and can never succeed.
    fn is_rejection(&self, answer: &Answered) -> bool {
        match answer {
            Ok(answer) => !matches!(answer, IntentAnswer::Prepared(_)),
            Err(error) => {
                error.applied == Applied::No
                    || self.reader.steps.broken(Mutant::UnknownCountsAsRejected)
            }
        }
    }

    async fn publish(&mut self, attempt: Abandoned, plan: &Plan) -> Result<(), Refusal> {
        if self.steps().broken(Mutant::ReplyBeforePublish) {
            return Ok(());
        }
        let written = plan.rows.iter().filter(|it| !it.writes.is_empty());
        let (rows, etags): (Vec<_>, Vec<_>) =
            written.map(|it| (it.row.clone(), it.etag.clone())).unzip();
        self.steps().publish(attempt.id, &rows, &etags).await?;
        let published = Unfinished::Published(self.steps().summary.context.clone());
        self.cleanup.attempt = Some((attempt, published));
        Ok(())
    }

    /// Completes an attempt in which these prepares have an unknown outcome, and returns whether it has committed.
    async fn resolve_doubt(
        &mut self,
        attempt: &Attempt,
        whole: &Abandoned,
        plan: &Plan,
        errors: Vec<(Part, Refusal)>,
    ) -> Result<bool, Refusal> {
        if !self.steps().has_time_for(1) {
            return Err(errors[0].1.clone());
        }
        let recovered = self.steps().recover(whole).await?;
        self.cleanup.attempt = None;
        if recovered == Recovered::Committed || self.is_recorded(attempt).await? {
            return Ok(true);
        }
        if self.members.len() > 1 {
            // Each further attempt with such a member would make the others wait for a recovery.
            for (part, _) in errors.iter().filter(|it| is_old_retry(it.0, &it.1)) {
                if let Part::Record(member) = part {
                    self.members[*member].unknown_outcomes += DOUBTS_MAX;
                }
            }
        }
        let mut by_member = self.errors_by_member(plan, errors);
        for participant in &mut self.members {
            participant.unknown_outcomes += u32::from(by_member.contains_key(&participant.ticket));
        }
        let error = |it: &Participant<M>| match by_member.remove(&it.ticket) {
            _ if it.unknown_outcomes < DOUBTS_MAX => None,
            Some(error) if error.reason == Reason::UnknownOutcome => Some(too_old()),
            error => error,
        };
        self.dismiss(error);
        Ok(false)
    }

    /// Whether another node has committed and finished the attempt.
    async fn is_recorded(&mut self, attempt: &Attempt) -> Result<bool, Refusal> {
        let (record, call) = (&attempt.deciding, Arc::clone(&self.members[0].call));
        let read = self.reader.read_strong(&[(&record.row, &call)]).await.pop();
        // A record that another attempt has locked has no value.
        let Some(Some(read)) = read.transpose()? else {
            return Ok(false);
        };
        match read.value {
            Some(value) => Ok(record.decode(&value).is_some_and(|it| it.0 == attempt.id)),
            None if read.etag.is_empty() || self.steps().broken(Mutant::ExpiredRecordReused) => {
                Ok(false)
            }
            None => Err(too_old()),
        }
    }

    /// The first error of each member that has a failed prepare.
    fn errors_by_member(
        &self,
        plan: &Plan,
        errors: Vec<(Part, Refusal)>,
    ) -> BTreeMap<Ticket, Refusal> {
        let mut by_member = BTreeMap::new();
        for (part, refusal) in errors {
            let users = match part {
                Part::Row(at) => plan.rows[at].users.clone(),
                Part::Record(member) => vec![member],
                Part::OwnRecord => self.users_of_own_record(plan),
            };
            for user in users {
                by_member
                    .entry(self.members[user].ticket)
                    .or_insert_with(|| refusal.clone());
            }
        }
        by_member
    }

    /// The members that need the keyspace of the group's own record. Without them, the next attempt can choose another record.
    fn users_of_own_record(&self, plan: &Plan) -> Vec<usize> {
        let keyspace = self.own_record.as_ref().map(|it| it.0.row.shard().keyspace);
        let rows = plan.rows.iter();
        let rows = rows.filter(|it| Some(it.row.shard().keyspace) == keyspace);
        let users: Vec<usize> = rows.flat_map(|it| it.users.clone()).collect();
        match users.is_empty() {
            true => (0..self.members.len()).collect(),
            false => users,
        }
    }

    /// Replaces the intents of a rejected attempt with claims. No node can commit the attempt, so it needs no decision.
    async fn abort(
        &mut self,
        attempt: &Attempt,
        plan: &Plan,
        answers: Vec<Answered>,
    ) -> Result<(), Refusal> {
        let (mut locked, mut errors, mut prepared) = (Vec::new(), Vec::new(), BTreeSet::new());
        let sent: Vec<Row> = attempt.parts[..answers.len()]
            .iter()
            .map(|it| it.1.clone())
            .collect();
        for ((part, row), answer) in attempt.parts.iter().zip(answers) {
            match answer {
                Ok(IntentAnswer::Stale) => drop(self.contended.insert(row.clone())),
                Ok(answer @ IntentAnswer::Locked { .. }) => self.note_answer(row, &answer),
                // The watermark has rejected the record, so an earlier call may have committed.
                Err(refusal) if refusal.applied == Applied::No && is_old_retry(*part, &refusal) => {
                    errors.push((*part, too_old()));
                }
                // If a narrow row has an intent nevertheless, its acceptors remove it.
                Err(refusal) if refusal.applied == Applied::No => errors.push((*part, refusal)),
                Ok(_) => {
                    prepared.insert(row);
                    locked.push(row.clone());
                }
                Err(_) => locked.push(row.clone()),
            }
        }
        let is_retried = !self.contended.is_empty();
        self.cleanup.attempt = Some((attempt.abandoned(locked.clone()), Unfinished::Aborted));
        self.dismiss_failed(plan, errors);
        self.dismiss_unless_time_for(3);
        if is_retried || !self.members.is_empty() {
            self.remember_claims(attempt.priority, sent);
        }
        if self.members.is_empty() {
            self.forget_claims(&prepared);
            return Ok(());
        }
        let finish = IntentStep::Finish {
            id: attempt.id,
            commit: false,
            claim: Some(attempt.priority),
        };
        self.steps()
            .each(&locked, finish)
            .await
            .map_err(not_applied)?;
        self.cleanup.attempt = None;
        Ok(())
    }

    /// Ends the calls of the members whose steps have failed.
    pub(super) fn dismiss_failed(&mut self, plan: &Plan, errors: Vec<(Part, Refusal)>) {
        // Further calls on the same rows could make every round fail.
        self.may_grow &= errors.is_empty();
        let mut by_member = self.errors_by_member(plan, errors);
        self.dismiss(|it| by_member.remove(&it.ticket));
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

/// Whether an error is that of a member's record whose request ID is older than the shard's watermark.
fn is_old_retry(part: Part, refusal: &Refusal) -> bool {
    matches!(part, Part::Record(_)) && refusal.reason == Reason::UnknownOutcome
}

fn new_versions(attempt: &Attempt, plan: &Plan, planned: &PlannedRow) -> Vec<NewVersion> {
    let version = |it: &PlannedWrite| {
        let id = plan.evaluations[it.member].id.unwrap_or(attempt.id);
        NewVersion {
            tag: attempt.tag(id, it.member, &planned.row),
            value: it.write.value.clone(),
            ttl_ms: it.write.ttl.map_or(0, |it| it.as_millis() as u64),
            keeps_ttl: it.write.keeps_ttl,
        }
    };
    planned.writes.iter().map(version).collect()
}

/// The regions that are known to have stored all of these prepares.
fn durable_regions(results: &[Result<Reply, Refusal>]) -> Vec<RegionId> {
    let mut stored = results.iter().map(|it| {
        it.as_ref()
            .map_or(&[][..], |it| &it.receipt.durable_regions)
    });
    let mut regions = stored.next().unwrap_or_default().to_vec();
    for others in stored {
        regions.retain(|it| others.contains(it));
    }
    regions
}
