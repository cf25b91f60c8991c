//! Builds and sends the prepares of an attempt.

use bytes::Bytes;

use super::Coordinator;
use super::attempt::{Answered, Attempt, Part};
use super::errors::not_applied;
use super::plan::{Plan, PlannedRow, PlannedWrite};
use crate::key::{RegionId, Row};
use crate::limits::DEADLINE_MAX_MS;
use crate::record::RequestId;
use crate::request::{Answer, Refusal, Reply, Request};
use crate::session::Context;
use crate::transaction::steps::intent_answer;
use crate::transaction::{
    Host, IntentAnswer, IntentStep, Member, NewVersion, Owner, Prepare, TransactionId,
    TransactionTag, Verdict,
};

impl Attempt {
    /// The list in the deciding record's intent.
    fn listed_rows(&self) -> Vec<Row> {
        let separator = (self.narrow > 0).then(|| self.deciding.row.clone());
        let wide = self.rows().skip(self.narrow).chain(separator);
        wide.chain(self.rows().take(self.narrow)).collect()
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
            expires_at: None,
            write: None,
            versions: Vec::new(),
        }
    }
}

impl<H: Host, M: Member> Coordinator<'_, H, M> {
    /// Returns the answers in the order of the parts. They end after the narrow rows if one of those is not known to be prepared.
    pub(super) async fn send_prepares(&mut self, attempt: &Attempt, plan: &Plan) -> Vec<Answered> {
        let requests = attempt
            .parts
            .iter()
            .map(|(part, row)| self.request(attempt, plan, *part, row));
        let mut first: Vec<Request> = requests.collect();
        let mut rest = first.split_off(attempt.narrow);
        let mut results = self.steps().send(first).await;
        let is_prepared =
            |it: &Reply| matches!(it.answer, Answer::Intent(IntentAnswer::Prepared(_)));
        if results.iter().all(|it| it.as_ref().is_ok_and(is_prepared)) {
            let (count, unused) = (rest.len(), self.unused_claims(attempt));
            let (steps, withdraw) = (self.steps(), IntentStep::Withdraw(attempt.priority));
            rest.extend(unused.iter().map(|it| steps.request(it, withdraw.clone())));
            let mut replies = steps.send(rest).await.into_iter();
            results.extend(replies.by_ref().take(count));
            let withdrawn = unused.iter().zip(replies).filter(|it| it.1.is_ok());
            self.forget_claims(&withdrawn.map(|it| it.0).collect());
        } else if !rest.is_empty() {
            // Without its deciding record, the attempt can never commit.
            results = results
                .into_iter()
                .map(|it| it.map_err(not_applied))
                .collect();
        }
        self.steps().summary.receipt.durable_regions = durable_regions(&results);
        results
            .into_iter()
            .map(|it| it.and_then(intent_answer))
            .collect()
    }

    /// The rows on which the group has waited for its turn, but which the attempt does not use. Other groups would wait for a write there.
    fn unused_claims(&self, attempt: &Attempt) -> Vec<Row> {
        let claimed = self.cleanup.claims.iter().flat_map(|it| &it.rows);
        let is_unused = |row: &&Row| attempt.parts.iter().all(|it| it.1 != **row);
        let awaited = claimed.filter(|it| self.awaited.contains(it));
        awaited.filter(is_unused).cloned().collect()
    }

    fn request(&self, attempt: &Attempt, plan: &Plan, part: Part, row: &Row) -> Request {
        let (mut prepare, mut request_id) = (attempt.prepare(row), attempt.id.request());
        let (mut context, mut ttl) = (Context::new(), None);
        let mut issued = None;
        match part {
            Part::Row(at) => {
                let planned = &plan.rows[at];
                prepare.expect = planned.read.as_ref().map(|it| it.etag.clone());
                prepare.expires_at = planned.read_expiry();
                #[cfg(feature = "mutants")]
                prepare.expect.take_if(|_| self.skips_check(plan, at));
                let is_slow = |user: &usize| self.members[*user].call.slow_run().is_some();
                if planned.writes.is_empty()
                    && planned.users.iter().all(is_slow)
                    && !self.is_reserved_run
                {
                    // If this check has to wait, the requests ahead will make it fail. Later writers must not wait for it too.
                    prepare.priority.since = prepare.priority.since.plus_ms(DEADLINE_MAX_MS);
                }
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
                }
                if planned.users.len() > 1 {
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
        if let Some(issued) = issued {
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
