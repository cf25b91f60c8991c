//! Builds the replies of the members that have an outcome.

use bytes::Bytes;

use super::plan::{Evaluation, Plan, RowUse};
use super::{Coordinator, Participant};
use crate::request::{Reason, Refusal};
use crate::transaction::{
    Committed, Failed, FailedItem, Host, Member, Observed, TransactionId, Verdict, Write, Written,
};
use crate::version::Stamp;

impl Plan {
    /// The etag of the write at this position among the writes to a row. It is empty if the row's etag is unknown.
    fn etag_of(&self, at: usize, position: usize) -> Bytes {
        let planned = &self.rows[at];
        let id = self.evaluations[planned.writes[position].member].id;
        let later = planned.writes.len() - 1 - position;
        id.map(|it| it.number().etag_before(&planned.etag, later))
            .unwrap_or_default()
    }

    /// Replaces the provisional etag and expiry in a value that an earlier member has written.
    fn committed_value(&self, used: RowUse, mut value: Observed) -> Observed {
        if let Some(position) = used.earlier_writes.checked_sub(1).filter(|_| used.reads) {
            value.etag = self.etag_of(used.at, position);
            if let Some((_, prepared_at)) = Stamp::version_and_time(&value.etag) {
                value.expires_at = self.rows[used.at].writes[position].expiry.time(prepared_at);
            }
        }
        value
    }
}

impl<H: Host, M: Member> Coordinator<'_, H, M> {
    /// Replies to all members of a plan that has taken effect.
    pub(super) async fn reply_to_all(&mut self, mut plan: Plan) {
        let searched = self.add_lost_etags(&mut plan).await;
        for (participant, evaluation) in std::mem::take(&mut self.members)
            .into_iter()
            .zip(&plan.evaluations)
        {
            let result = self.outcome(&participant, &plan, evaluation);
            let lacks_etag =
                |it: &Committed| it.written.iter().flatten().any(|it| it.etag.is_empty());
            match &searched {
                // Other callers would lose the values that they have read, because the reply to their retry has none.
                Err(refusal)
                    if participant.call.needs_etags && result.as_ref().is_ok_and(lacks_etag) =>
                {
                    self.fail(participant, refusal.clone());
                }
                _ => self.end_call(participant, result),
            }
        }
    }

    fn outcome(
        &mut self,
        participant: &Participant<M>,
        plan: &Plan,
        evaluation: &Evaluation,
    ) -> Result<Committed, Failed> {
        let call = &participant.call;
        let uses = &evaluation.uses[..call.targets.len()];
        let values = uses.iter().zip(&evaluation.values);
        let values: Vec<_> = values
            .map(|(used, it)| plan.committed_value(*used, it.clone()))
            .collect();
        let writes = match &evaluation.verdict {
            Verdict::Commit(writes) => writes,
            Verdict::Fail(failed) => {
                if let (Some(kept), Some(claims), Some((at, _))) =
                    (&call.kept_claims, &self.cleanup.claims, failed.first())
                    && self.cleanup.attempt.is_none()
                    && self.cleanup.offer.is_none()
                {
                    let reservation = self.group.reservation.take();
                    let round_trip = self.reader.steps.trip_time;
                    let row = &call.targets[*at].row;
                    self.cleanup.offer = kept.offer(call, row, claims, reservation, round_trip);
                }
                return Err(self.failed_verdict(
                    participant,
                    failed,
                    evaluation.violated.as_deref(),
                    &values,
                ));
            }
        };
        let version = |(used, write): (&RowUse, &Option<Write>)| {
            write.as_ref().map(|it| Written {
                value: it.value.clone(),
                etag: plan.etag_of(used.at, used.earlier_writes),
            })
        };
        Ok(Committed {
            reply: self.reader.steps.summary.clone(),
            id: evaluation.id.filter(|_| evaluation.has_writes()),
            replayed: false,
            read: values,
            written: uses.iter().zip(writes).map(version).collect(),
            replayed_etags: Vec::new(),
        })
    }

    /// The error for a verdict with these failed targets. `values` is empty if the verdict comes from a record.
    fn failed_verdict(
        &self,
        participant: &Participant<M>,
        failed: &[(usize, Reason)],
        violated: Option<&str>,
        values: &[Observed],
    ) -> Failed {
        let item = |&(index, reason): &(usize, Reason)| FailedItem {
            index,
            reason,
            // A client that may only write a row must not get its value.
            current: values
                .get(index)
                .filter(|_| reason != Reason::NotUnique)
                .cloned(),
        };
        Failed {
            refusal: Refusal {
                context: self.reader.steps.summary.context.clone(),
                ..participant.call.verdict_error(failed, violated)
            },
            items: failed.iter().map(item).collect(),
        }
    }

    /// Ends a call with the outcome in its record.
    pub(super) fn replay(&mut self, participant: Participant<M>, record: &Bytes) {
        let Some((id, failed)) = participant.record.decode(record) else {
            let message = "the request ID belongs to an earlier transaction that had other items, or whose keyspace has since been created again; \
                           this call wrote nothing. If it was a retry, read the rows to check; otherwise use a new request ID";
            return self.fail(participant, Refusal::not_applied(Reason::Invalid, message));
        };
        let result = match failed.is_empty() {
            true => Ok(self.replayed_commit(id)),
            false => Err(self.failed_verdict(&participant, &failed, None, &[])),
        };
        // The search for etags can take round trips, for which the other members must not wait.
        match participant.call.needs_etags {
            true => self.replayed.push((participant, result)),
            false => self.end_call(participant, result),
        }
    }

    fn replayed_commit(&self, id: TransactionId) -> Committed {
        Committed {
            reply: self.reader.steps.summary.clone(),
            id: Some(id),
            replayed: true,
            read: Vec::new(),
            written: Vec::new(),
            replayed_etags: Vec::new(),
        }
    }
}
