//! Ends an attempt in which a prepare was rejected or has an unknown outcome, and decides which members try again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::attempt::{Answered, Attempt, Part};
use super::errors::{not_applied, too_old};
use super::plan::Plan;
use super::{Coordinator, Participant};
use crate::key::Row;
use crate::request::{Applied, Reason, Refusal};
use crate::transaction::completion::Unfinished;
use crate::transaction::{Abandoned, Host, IntentAnswer, IntentStep, Member, Recovered, Ticket};

/// Attempts with an unknown outcome after which a call fails.
const DOUBTS_MAX: u32 = 3;

impl<H: Host, M: Member> Coordinator<'_, H, M> {
    /// Completes an attempt in which these prepares have an unknown outcome, and returns whether it has committed.
    pub(super) async fn resolve_doubt(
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
        // Each further attempt with such a member would make the others wait for a recovery.
        let old_retries: BTreeSet<Ticket> = errors
            .iter()
            .filter_map(|(part, refusal)| match part {
                Part::Record(member) if self.members.len() > 1 && is_old_retry(*part, refusal) => {
                    Some(self.members[*member].ticket)
                }
                _ => None,
            })
            .collect();
        let mut by_member = self.errors_by_member(plan, errors);
        for participant in &mut self.members {
            participant.unknown_outcomes += u32::from(by_member.contains_key(&participant.ticket));
        }
        let error = |it: &Participant<M>| match by_member.remove(&it.ticket) {
            _ if old_retries.contains(&it.ticket) => Some(too_old()),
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
            None if read.etag.is_empty() => Ok(false),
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

    /// The members that need the shard of the group's own record. Without them, the next attempt can choose another record.
    fn users_of_own_record(&self, plan: &Plan) -> Vec<usize> {
        let shard = self.own_record.as_ref().map(|it| it.0.row.shard());
        let rows = plan.rows.iter().filter(|it| Some(it.row.shard()) == shard);
        let users: Vec<usize> = rows.flat_map(|it| it.users.clone()).collect();
        match users.is_empty() {
            true => (0..self.members.len()).collect(),
            false => users,
        }
    }

    /// Replaces the intents of a rejected attempt with claims. No node can commit the attempt, so it needs no decision.
    pub(super) async fn abort(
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
}

/// Whether an error is that of a member's record whose request ID is older than the shard's watermark.
fn is_old_retry(part: Part, refusal: &Refusal) -> bool {
    matches!(part, Part::Record(_)) && refusal.reason == Reason::UnknownOutcome
}
