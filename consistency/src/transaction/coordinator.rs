//! The coordinator of one group: reads and evaluates the members' transactions, and tries to commit them until their deadlines.
//!
//! A group commits at most once. Between its attempts, members leave with an error or with the outcome of an earlier call, and waiting
//! calls join.

mod attempt;
mod errors;
mod etags;
mod failed_attempt;
#[cfg(feature = "mutants")]
mod mutants;
mod plan;
mod prepares;
mod reader;
mod replies;
mod uniqueness;
mod validation;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use self::errors::doubt_message;
use self::errors::out_of_time;
use self::plan::Plan;
use self::reader::Reader;
use super::contention::Claims;
use super::priorities::KeptPriority;
use super::queue::{Group, Ticket};
use super::record::TransactionRecord;
use super::slow_functions::ROUNDS_TO_TURN;
use super::steps::Steps;
use super::turns::Turn;
use super::{
    AttemptIds, Call, Cleanup, Committed, Ended, Failed, Host, IntentAnswer, LostTurns, Member,
    Priority, TransactionId,
};
use crate::clock::Hlc;
use crate::key::Row;
use crate::request::{Applied, Refusal};

/// Rounds of strong reads after which a group without writes claims its rows. The first round often fails only because the local
/// replica lags.
const VALIDATIONS_UNCLAIMED: u32 = 2;

/// Rounds of strong reads after which it locks its rows instead, because claims do not stop eventual writes.
const VALIDATIONS_MAX: u32 = 8;

/// The time for which the rows that a group has waited for count as contended.
const CONTENTION_LASTS: Duration = Duration::from_millis(500);

/// The locked rows that a coordinator watches while it waits.
const TURNS_MAX: usize = 16;

/// Serves the calls of a group, and replies to them. The caller then starts the groups that have waited for this one, and runs the cleanup.
pub async fn coordinate<M: Member>(
    host: &impl Host,
    mut group: Group<M>,
    ids: &mut AttemptIds,
) -> Ended<M> {
    let (claims, kept) = (group.inherited.take(), group.take_priority());
    let inherited = claims.as_ref().map(|it| it.priority);
    let mut coordinator = Coordinator {
        reader: Reader::new(Steps::new(host, Duration::ZERO)),
        ids,
        group,
        members: Vec::new(),
        replayed: Vec::new(),
        ended: Vec::new(),
        own_record: None,
        priority: inherited.or(kept.map(|it| it.priority)),
        is_reserved_run: inherited.is_some(),
        turns: Vec::new(),
        awaited: BTreeSet::new(),
        was_behind: false,
        is_cancelled: false,
        missed_turns: 0,
        attempts: 0,
        has_doubts: false,
        may_grow: true,
        contended: BTreeSet::new(),
        cleanup: Cleanup {
            claims,
            ..Cleanup::default()
        },
    };
    match coordinator.run().await {
        Ok(Some(plan)) => {
            coordinator.pass_on_hot_rows(&plan);
            coordinator.reply_to_all(plan).await;
        }
        Ok(None) => coordinator.pass_on_priority(kept),
        Err(refusal) => {
            coordinator.dismiss(|_| Some(refusal.clone()));
            coordinator.pass_on_priority(kept);
        }
    }
    coordinator.reply_with_etags().await;
    coordinator.cleanup.is_contended = !coordinator.awaited.is_empty();
    Ended {
        members: coordinator.ended,
        lost_turns: LostTurns {
            rows: coordinator.awaited,
            winners: coordinator.reader.steps.winners,
        },
        cleanup: coordinator.cleanup,
    }
}

struct Coordinator<'a, H, M> {
    reader: Reader<'a, H>,
    ids: &'a mut AttemptIds,
    group: Group<M>,
    /// The calls that have no outcome yet, in their serial order.
    members: Vec<Participant<M>>,
    /// The calls whose outcome comes from their record, and whose etags must still be looked up.
    replayed: Vec<(Participant<M>, Result<Committed, Failed>)>,
    /// The calls that have their replies.
    ended: Vec<M>,
    /// The group's own deciding record and the start of its first attempt, once an attempt has needed that record.
    own_record: Option<(TransactionRecord, Hlc)>,
    priority: Option<Priority>,
    /// Whether the only member is a function whose rows were reserved during its run.
    is_reserved_run: bool,
    /// The rows that the last round found locked.
    turns: Vec<Turn>,
    /// All rows whose turn the group has waited for.
    awaited: BTreeSet<Row>,
    /// Whether the group has found the claim of an older transaction on one of its rows.
    was_behind: bool,
    /// Whether the client of the last call that ended had left long before its deadline, so that no retry is expected.
    is_cancelled: bool,
    /// The number of waits that ended before the predicted turn.
    missed_turns: u32,
    attempts: u32,
    /// Whether an attempt may have committed.
    has_doubts: bool,
    /// Whether calls may join before the next attempt.
    may_grow: bool,
    /// The rows that stopped the last round.
    contended: BTreeSet<Row>,
    /// The work that remains if the group ends now.
    cleanup: Cleanup,
}

/// A member, and the state of its call.
struct Participant<M> {
    member: M,
    ticket: Ticket,
    call: Arc<Call>,
    record: TransactionRecord,
    /// The etag with which the record was last read as absent.
    record_etag: Bytes,
    /// The time in the client's request ID, or else the start time of the member's first attempt.
    issued: Option<Hlc>,
    /// Whether an attempt of this call may have committed.
    is_in_doubt: bool,
    /// The number of attempts in which a prepare of the member's rows had an unknown outcome.
    unknown_outcomes: u32,
}

impl<M> Participant<M> {
    /// Whether an earlier call may have committed the transaction, or may still commit it.
    fn is_retry(&self) -> bool {
        self.call.may_be_retry && self.call.recorded_id().is_some()
    }
}

impl<'a, H: Host, M: Member> Coordinator<'a, H, M> {
    /// Returns the plan that has taken effect, or `None` if all members have left.
    async fn run(&mut self) -> Result<Option<Plan>, Refusal> {
        let (mut validations, mut claimed_at) = (0, None);
        let (mut is_undecided, mut needs_turn) = (self.group.reservation.is_some(), false);
        self.admit();
        let since = self.steps().host.now().saturating_sub(CONTENTION_LASTS);
        let hot = self.group.hot_rows(since);
        if !self.members.is_empty() && !hot.is_empty() {
            // A rejected attempt would waste two steps on each of the members' other rows.
            self.probe(hot).await;
            self.pause_for_turn().await;
        }
        loop {
            self.admit();
            let mut plan = self.plan().await;
            if self.members.is_empty() {
                return Ok(None);
            }
            if let Some(failed) = plan.failure().filter(|_| is_undecided) {
                let steps = &mut self.reader.steps;
                needs_turn = steps.may_reserve(&self.members[0].call, failed).await;
                self.group.reservation.take_if(|_| !needs_turn);
                is_undecided = false;
            }
            if plan.needs_attempt() || validations == VALIDATIONS_MAX {
                if self.attempt(&mut plan).await? {
                    return Ok(Some(plan));
                }
            } else if needs_turn
                && plan.failure().is_some()
                && self.steps().has_time_for(ROUNDS_TO_TURN)
            {
                // The function's next run needs values that no older request is going to change.
                self.probe(plan.read_rows()).await;
                needs_turn = self.pause_for_turn().await;
                continue;
            } else if self.is_outrun(&plan) || self.validate(&mut plan).await {
                return Ok(Some(plan));
            } else {
                validations += 1;
            }
            if self.contended.is_empty() {
                continue;
            }
            self.dismiss_unless_time_for(2);
            if self.members.is_empty() {
                return Ok(None);
            }
            let now = self.steps().host.now();
            let needs_claims = validations >= VALIDATIONS_UNCLAIMED
                && self.attempts == 0
                && claimed_at.is_none_or(|it| now > it + self.steps().claim_renewal());
            if self.pause_for_turn().await {
                continue;
            } else if needs_claims {
                claimed_at = Some(now);
                self.claim(plan.read_rows()).await?;
            } else {
                self.steps().pause().await;
            }
        }
    }

    /// Whether the only member is a slow function without a reservation, which has certainly failed.
    fn is_outrun(&self, plan: &Plan) -> bool {
        let ([member], [evaluation]) = (&self.members[..], &plan.evaluations[..]) else {
            return false;
        };
        self.group.reservation.is_none() && member.call.is_outrun(&evaluation.values)
    }

    fn steps(&mut self) -> &mut Steps<'a, H> {
        &mut self.reader.steps
    }

    /// Notes an answer that may show a row as locked.
    fn note_answer(&mut self, row: &Row, answer: &IntentAnswer) {
        if let Some(turn) = Turn::of(row, answer) {
            self.contended.insert(row.clone());
            self.was_behind |= turn.groups > 0;
            if self.turns.len() < TURNS_MAX {
                self.turns.push(turn);
            }
        }
    }

    /// Waits for the turns that the last round has predicted. Returns whether a row was locked.
    async fn pause_for_turn(&mut self) -> bool {
        let was_locked = !self.turns.is_empty();
        while !self.turns.is_empty() {
            let turns = std::mem::take(&mut self.turns);
            // The rows of a regional keyspace have no strong versions to wait for.
            if self.members.iter().any(|it| it.call.region.is_some()) {
                self.steps().pause().await;
                break;
            }
            let rows: Vec<Row> = turns.iter().map(|it| it.row.clone()).collect();
            self.awaited.extend(rows.iter().cloned());
            // The groups ahead of a hot group rarely abort, and a needless probe delays them.
            let timeouts = self.missed_turns + u32::from(self.group.is_hot());
            if self.steps().wait_for_turns(turns, timeouts).await {
                break;
            }
            self.missed_turns += 1;
            // An attempt that comes too early is cheap for one member, but not for a group.
            self.admit();
            self.dismiss_unless_time_for(2);
            if self.members.len() > 1 {
                self.probe(rows).await;
            }
        }
        was_locked
    }

    /// Whether several calls have waited for another node, so that further calls are likely to follow.
    fn takes_turns(&self) -> bool {
        self.members.len() > 1 && !self.awaited.is_empty()
    }

    /// Tells the node's next group which rows other nodes are competing for.
    fn pass_on_hot_rows(&mut self, plan: &Plan) {
        if !self.takes_turns() {
            return;
        }
        let hot = plan.rows.iter().filter(|it| match it.writes.len() {
            1 => self.awaited.contains(&it.row),
            writers => writers > 1,
        });
        let rows = hot.map(|it| it.row.clone()).take(TURNS_MAX).collect();
        self.group.pass_on(rows, self.reader.steps.host.now());
    }

    /// Leaves the priority of a failed group to the node's next group. `inherited` is the priority that it has taken.
    fn pass_on_priority(&mut self, inherited: Option<KeptPriority>) {
        let steps = &self.reader.steps;
        let Some(priority) = self.priority.filter(|_| !self.is_cancelled) else {
            return;
        };
        let wasted_turns = inherited.map_or(0, |it| it.wasted_turns) + u32::from(!self.was_behind);
        let kept = KeptPriority {
            priority,
            wasted_turns,
        };
        self.group.keep_priority(kept, &self.awaited);
        // On a slow link, the next group needs the claims too. Without one, they block their rows for `CLAIM_UNITS`.
        self.cleanup.claims.take_if(|_| steps.unit.is_slow());
    }

    /// Adds the calls that have joined the group.
    fn admit(&mut self) {
        // Only the same deciding record keeps an attempt from committing after an attempt that is in doubt.
        let may_grow = std::mem::replace(&mut self.may_grow, true) && !self.has_doubts;
        for (ticket, mut member) in self.group.arrivals(may_grow) {
            let call = Arc::clone(member.call());
            let record = match self.record_of(&call) {
                Ok(record) => record,
                Err(refusal) => {
                    let items = Vec::new();
                    member.reply(Err(Failed { refusal, items }));
                    self.ended.push(member);
                    continue;
                }
            };
            if let Some(kept) = call
                .kept_claims
                .as_ref()
                .filter(|_| self.priority.is_none())
            {
                self.cleanup.claims = kept.inherit(&call.targets);
                self.priority = self.cleanup.claims.as_ref().map(|it| it.priority);
            }
            self.reader.steps.unit = call.unit;
            self.members.push(Participant {
                member,
                ticket,
                issued: call.recorded_id().map(|it| it.issued),
                call,
                record,
                record_etag: Bytes::new(),
                is_in_doubt: false,
                unknown_outcomes: 0,
            });
        }
        let deadlines = self.members.iter().map(|it| it.call.deadline);
        self.reader.steps.deadline = deadlines.max().unwrap_or_default();
    }

    fn record_of(&self, call: &Call) -> Result<TransactionRecord, Refusal> {
        let host = self.reader.steps.host;
        let (session, seq) = call.recorded_id().map_or_else(
            || (host.random(), host.random() as u32),
            |it| (it.session, it.seq),
        );
        // Each region has its own record, because the outcome in another region says nothing about this region's rows.
        let region = call.region.map(|it| xxhash_rust::xxh3::xxh3_64(&[it.0]));
        TransactionRecord::new(call, session ^ region.unwrap_or(0), seq)
    }

    /// Ends the call of each member for which `error` returns an error.
    fn dismiss(&mut self, mut error: impl FnMut(&Participant<M>) -> Option<Refusal>) {
        for participant in std::mem::take(&mut self.members) {
            match error(&participant) {
                Some(refusal) => self.fail(participant, refusal),
                None => self.members.push(participant),
            }
        }
    }

    /// Gives up each call while its outcome is still known, unless it has time for this many rounds.
    fn dismiss_unless_time_for(&mut self, rounds: u32) {
        let end = self.steps().time_after(rounds);
        self.dismiss(|it| (it.call.deadline <= end).then(out_of_time));
    }

    fn fail(&mut self, participant: Participant<M>, refusal: Refusal) {
        let failed = participant.failure(refusal, &self.contended);
        self.end_call(participant, Err(failed));
    }

    fn end_call(&mut self, mut participant: Participant<M>, mut result: Result<Committed, Failed>) {
        let seen = match &mut result {
            Ok(committed) => Some(&mut committed.reply.context),
            Err(failed) => Some(&mut failed.refusal.context).filter(|it| !it.is_empty()),
        };
        // The steps may have withheld part of the member's token from the group (`replica/sessions/dependencies.rs`).
        if let Some(seen) = seen {
            let mut token = participant.call.context.clone();
            token.advance(seen);
            *seen = token;
        }
        let is_unknown = matches!(&result, Err(it) if it.refusal.applied == Applied::Maybe);
        let is_delivered = participant.member.reply(result);
        self.is_cancelled = !is_delivered && {
            let steps = self.steps();
            participant.call.deadline > steps.time_after(2)
        };
        if participant.call.needs_etags && (is_unknown || !is_delivered) {
            // A later attempt from the same source would replace the outcome that the retry looks up.
            *self.ids = AttemptIds::default();
        }
        self.ended.push(participant.member);
    }

    /// The group's place in the queues of its rows, which is fixed when it is first needed.
    fn priority(&mut self, since: Hlc) -> Priority {
        let number = self.steps().host.random();
        *self.priority.get_or_insert(Priority { since, number })
    }

    /// Records that these rows may have the group's claims, which the cleanup then withdraws.
    fn remember_claims(&mut self, priority: Priority, mut rows: Vec<Row>) {
        let earlier = self.cleanup.claims.take();
        rows.extend(earlier.into_iter().flat_map(|it| it.rows));
        rows.sort_unstable();
        rows.dedup();
        self.cleanup.claims = Some(Claims { priority, rows });
    }

    /// The start time of the next attempt. A restore dates the attempt by it, so it must follow the writes that the attempt has read.
    /// An inspection must also cover the clients' times in the prepares of their records.
    fn start_time(&self) -> Hlc {
        let summary = &self.reader.steps.summary;
        let issued = self.members.iter().filter_map(|it| it.issued);
        issued.fold(summary.hlc.max(summary.context.newest()), Hlc::max)
    }

    fn next_id(&mut self, started: Hlc) -> TransactionId {
        self.ids.next(self.reader.steps.host, started)
    }
}
