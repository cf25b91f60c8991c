//! The coordinator of strong reads.
//!
//! A read queries the acceptors, and [`crate::register::reader`] decides how it continues:
//!
//! * If the responses prove that the newest accepted value is chosen, the read returns it after one round trip.
//! * If the value is unproven, the read first sends it to the acceptors that lack it. The code calls this *helping*.
//! * If the value lacks eventual writes of the quorum or of this node, the read joins the row's write queue, so that a proposal *absorbs*
//!   those writes, that is, merges them into the value. It does the same if a higher ballot prevents it from proving the value.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::effect::Note;
use crate::key::{NodeId, Row};
use crate::message::{Message, Vote};
use crate::quorum::Tally;
use crate::record::Record;
use crate::register::{Decision, ReadAnswer, Reading, StrongValue};
use crate::request::{Answer, Level, Path, Reason, Reply};
use crate::version::Ballot;

use crate::replica::pending::JobId;
use crate::replica::step::Step;
use crate::replica::strong::answer::read_answer;
use crate::replica::strong::intents::step_of;
use crate::replica::strong::reach::{REGION_GONE, Timeout};
use crate::replica::{Replica, Timer};

/// A strong read in progress.
#[derive(Clone, Debug)]
pub(crate) struct StrongRead {
    job: JobId,
    row: Row,
    /// The start time of this *round*, one query of the acceptors. A value that has expired by then reads as absent. Every request carries
    /// this timestamp and advances the acceptor's clock, so a later read through that acceptor cannot use an earlier time.
    moment: Hlc,
    /// This node's accepted value at the start of the round. Acceptors omit that value from their responses.
    had: (Ballot, Option<Arc<StrongValue>>),
    reading: Reading,
    /// The unproven value that is being sent again.
    write_back: Option<WriteBack>,
    round_trips: u8,
    /// The number of earlier rounds.
    attempts: u32,
    /// The time at which this round times out.
    until: Duration,
    timeout: Timeout,
}

#[derive(Clone, Debug)]
struct WriteBack {
    ballot: Ballot,
    value: Arc<StrongValue>,
    votes: Tally,
}

impl StrongRead {
    pub(crate) fn row(&self) -> &Row {
        &self.row
    }
}

impl Replica {
    /// Starts a strong read. If the local row has eventual writes that this node's accepted value lacks, the read is proposed like a write
    /// immediately, because a query would only add a round trip.
    pub(crate) fn begin_read(&mut self, step: &mut Step<'_>, id: JobId, row: Row) {
        self.begin_read_again(step, id, row, 0);
    }

    fn begin_read_again(&mut self, step: &mut Step<'_>, id: JobId, row: Row, attempts: u32) {
        let (slot, record) = match self.load_row(step, &row) {
            Ok(loaded) => loaded,
            Err(damage) => {
                let refusal = self.handle_damage(step, damage);
                self.finish(step, id, Err(refusal));
                return;
            }
        };
        let behind = record.is_some_and(|record| {
            let lacks = slot
                .value
                .as_ref()
                .is_none_or(|value| value.lacks(&record.state));
            record.chosen <= slot.accepted && lacks
        });
        if behind && !self.reads_without_absorbing() {
            self.enqueue(step, id, row);
            return;
        }
        let round = self.fresh_round();
        let now = step.now.monotonic;
        let timeout = Timeout::new(now, self.attempt_timeout(now, row.shard(), attempts));
        self.set_timer(timeout.ends, Timer::Read(round));
        let have = slot.accepted;
        let read = StrongRead {
            job: id,
            row: row.clone(),
            moment: self.clock.read(step.now),
            had: (have, slot.value),
            reading: Reading::default(),
            write_back: None,
            round_trips: 1,
            attempts,
            until: timeout.ends,
            timeout,
        };
        self.strong.reads.insert(round, read);
        let vote = self.vote(&row, round);
        self.send_to_voters(step, row.shard(), &Message::Read { vote, have });
    }

    /// Whether a test has enabled a deliberate bug that returns eventual writes without absorbing them. The read must then skip the
    /// proposal.
    fn reads_without_absorbing(&self) -> bool {
        use crate::mutants::Mutant::{QuorumEqualityInsteadOfAbsorption, StrongReadJoinsEventual};
        self.rules.broken(StrongReadJoinsEventual)
            || self.rules.broken(QuorumEqualityInsteadOfAbsorption)
    }

    /// Handles an acceptor's response to a read.
    pub(crate) fn on_read_answer(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        vote: &Vote,
        mut answer: ReadAnswer,
    ) {
        let Some(voters) = self
            .shards
            .get(&vote.row.shard())
            .map(|h| h.voters().clone())
        else {
            return;
        };
        let Some(read) = self.strong.reads.get_mut(&vote.round) else {
            return;
        };
        if read.write_back.is_some() {
            return;
        }
        let is_needed = answer.accepted > Ballot::ZERO && !answer.is_superseded(self.rules);
        if answer.value.is_none() && is_needed {
            // The acceptor omitted the value that this node had at the start of the round. The local slot may have changed since.
            if answer.accepted != read.had.0 {
                return;
            }
            answer.value.clone_from(&read.had.1);
        }
        match read.reading.answer(from, answer, &voters, self.rules) {
            Decision::Wait => {}
            Decision::Chosen(ballot, value) => {
                self.refresh_slot(step, &vote.row, ballot, &value);
                self.finish_read(step, vote.round, ballot, &value);
            }
            Decision::Resend(ballot, value) => {
                self.begin_write_back(step, vote.round, ballot, value)
            }
            Decision::Absorb => self.propose_read(step, vote.round),
        }
    }

    /// Resends the newest value with its original ballot to the acceptors that lack it.
    fn begin_write_back(
        &mut self,
        step: &mut Step<'_>,
        round: u64,
        ballot: Ballot,
        value: Arc<StrongValue>,
    ) {
        step.note(Note::ReadHelped);
        let Some(read) = self.strong.reads.get_mut(&round) else {
            return;
        };
        let votes = Tally::from_iter(read.reading.accepted_by(ballot));
        // If the votes of the local region complete the quorum, this takes no round trip between regions.
        let own = self.me.region;
        let held = self.shards.get(&read.row.shard());
        let near = held.is_some_and(|held| {
            let voters = held.voters();
            voters.reached(|node| votes.has(node) || voters.region_of(node) == Some(own))
        });
        read.round_trips += u8::from(!near);
        read.write_back = Some(WriteBack {
            ballot,
            value: value.clone(),
            votes: votes.clone(),
        });
        let (row, attempts) = (read.row.clone(), read.attempts);
        let now = step.now.monotonic;
        let timeout = Timeout::new(now, self.attempt_timeout(now, row.shard(), attempts));
        self.move_read_timer(round, timeout, timeout.ends);
        let vote = self.vote(&row, round);
        let held = self.shards.get(&row.shard());
        let voters: Vec<NodeId> = held.map_or_else(Vec::new, |h| h.voters().nodes().collect());
        for node in voters.into_iter().filter(|node| !votes.has(*node)) {
            let message = Message::Accept {
                vote: vote.clone(),
                ballot,
                value: value.clone(),
                next: None,
            };
            self.send_to_voter(step, node, message);
        }
    }

    /// Counts an acceptance of a value that a read has resent.
    pub(crate) fn on_write_back_accepted(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        round: u64,
        ballot: Ballot,
    ) {
        let Some(read) = self.strong.reads.get_mut(&round) else {
            return;
        };
        let Some(voters) = self.shards.get(&read.row.shard()).map(|h| h.voters()) else {
            return;
        };
        let Some(write_back) = read.write_back.as_mut().filter(|h| h.ballot == ballot) else {
            return;
        };
        if write_back.votes.count(from) && write_back.votes.reached(voters) {
            let value = write_back.value.clone();
            self.finish_read(step, round, ballot, &value);
        }
    }

    /// Proposes a read like a write, because an acceptor has promised a higher ballot.
    pub(crate) fn on_write_back_refused(&mut self, step: &mut Step<'_>, round: u64) {
        if self.strong.reads.contains_key(&round) {
            self.propose_read(step, round);
        }
    }

    /// Removes a round and its timer, which would wake the node needlessly.
    fn end_read_round(&mut self, round: u64) -> Option<StrongRead> {
        let read = self.strong.reads.remove(&round)?;
        self.timers.remove(&(read.until, Timer::Read(round)));
        Some(read)
    }

    fn propose_read(&mut self, step: &mut Step<'_>, round: u64) {
        let Some(read) = self.end_read_round(round) else {
            return;
        };
        if let Some(job) = self.jobs.get_mut(&read.job) {
            job.round_trips = job.round_trips.saturating_add(read.round_trips);
            self.enqueue(step, read.job, read.row);
        }
    }

    /// Returns a chosen value to the client. If the value lacks writes that this node has applied, proposes the read
    /// instead. This node may not be part of the quorum, but a session can depend on those writes.
    fn finish_read(
        &mut self,
        step: &mut Step<'_>,
        round: u64,
        ballot: Ballot,
        value: &StrongValue,
    ) {
        let Some(read) = self.strong.reads.get(&round) else {
            return;
        };
        let record = self.record(step, &read.row);
        let own = record.as_ref().ok().and_then(Option::as_ref);
        let lacks = own.is_some_and(|own| self.is_reportable(own) && value.lacks(&own.state));
        if (lacks && !self.reads_without_absorbing())
            || self.has_missed_empty_value(read.job, &read.row, ballot, value)
        {
            self.propose_read(step, round);
            return;
        }
        if self.expired_during_read(step.now, read.moment, value) {
            self.restart_read(step, round);
            return;
        }
        let Some(read) = self.end_read_round(round) else {
            return;
        };
        match record {
            Ok(record) => self.answer_read(step, read, ballot, value, record),
            Err(damage) => {
                let refusal = self.handle_damage(step, damage);
                self.finish(step, read.job, Err(refusal));
            }
        }
    }

    /// Whether a value expired between the start of the round and the latest timestamp in the responses. The read must then restart.
    /// It cannot return the value, because another client may have seen it as expired. It cannot report the value as absent either:
    /// until a quorum has seen the later timestamp, another read could use an earlier time and still return the value.
    fn expired_during_read(&self, now: Now, round_start: Hlc, value: &StrongValue) -> bool {
        // The local clock already includes the timestamps of all responses.
        value.ends_by(self.clock.moment(now)) && !value.ends_by(round_start)
    }

    /// Answers a read with a chosen value. `record` is the row as it results from the log entries that this node has applied.
    fn answer_read(
        &mut self,
        step: &mut Step<'_>,
        read: StrongRead,
        ballot: Ballot,
        value: &StrongValue,
        record: Option<Record>,
    ) {
        let Some(job) = self.jobs.get(&read.job) else {
            return;
        };
        let mut context = job.request.context.clone();
        context.join(&value.deps);
        let trips = read.round_trips.saturating_add(job.round_trips);
        let is_locked = self.is_locked_read(job, value, read.moment);
        if is_locked && step_of(&job.request.command).is_none() {
            return self.wait_for_lock(step, read.job, trips);
        }
        self.add_expiry_to_token(&mut context, value.state.as_ref(), read.moment);
        let answer = match read_answer(job, value.state.as_ref(), read.moment) {
            _ if is_locked => Answer::Intent(value.locked(None)),
            Ok(answer) => answer,
            Err(refusal) => {
                self.finish(step, read.job, Err(refusal));
                return;
            }
        };
        let voted = Tally::from_iter(read.reading.nodes());
        let path = match read.write_back {
            Some(_) => Path::Helped,
            None => Path::Proven,
        };
        let mut reply = Reply {
            answer,
            level: Level::Strong,
            context,
            hlc: self.reply_hlc(step),
            receipt: self.strong_receipt(read.row.shard(), &voted, trips, path),
        };
        reply.receipt.durable_regions.clear();
        match record.filter(|record| record.chosen >= ballot) {
            // This node has already applied a log entry with this ballot or a later one, so the read needs no new entry. Adding the row's
            // context to the session token makes the session depend on that entry.
            Some(record) => {
                reply.context.join(&self.context_of(&record));
                self.finish(step, read.job, Ok(reply));
            }
            None if is_locked => self.finish(step, read.job, Ok(reply)),
            None if !self.region_reachable(step.now.monotonic, read.row.shard()) => {
                self.refuse(step, read.job, Reason::QuorumUnreachable, REGION_GONE);
            }
            None => {
                let results = vec![(read.job, Ok(reply))];
                self.answer_with_entry(step, &read.row, ballot, value, results);
            }
        }
    }

    /// Restarts a read whose round has timed out.
    pub(crate) fn on_read_timer(&mut self, step: &mut Step<'_>, round: u64) {
        let Some(read) = self.strong.reads.get(&round) else {
            return;
        };
        match self.timeout_ends(step.now.monotonic, read.timeout, &[read.row.shard()]) {
            ends if ends > step.now.monotonic => self.move_read_timer(round, read.timeout, ends),
            _ => self.restart_read(step, round),
        }
    }

    fn move_read_timer(&mut self, round: u64, timeout: Timeout, until: Duration) {
        if let Some(read) = self.strong.reads.get_mut(&round) {
            read.timeout = timeout;
            let earlier = std::mem::replace(&mut read.until, until);
            self.timers.remove(&(earlier, Timer::Read(round)));
        }
        self.set_timer(until, Timer::Read(round));
    }

    fn restart_read(&mut self, step: &mut Step<'_>, round: u64) {
        if let Some(read) = self.end_read_round(round)
            && let Some(job) = self.jobs.get_mut(&read.job)
        {
            job.round_trips = job.round_trips.saturating_add(read.round_trips);
            self.begin_read_again(step, read.job, read.row, read.attempts + 1);
        }
    }

    /// Restarts the reads of a shard, after the shard's voters have changed or one of them has recovered lost votes.
    pub(crate) fn restart_reads(&mut self, step: &mut Step<'_>, shard: crate::key::ShardId) {
        let rounds: Vec<u64> = self
            .strong
            .reads
            .iter()
            .filter(|(_, read)| read.row.shard() == shard)
            .map(|(round, _)| *round)
            .collect();
        for round in rounds {
            self.restart_read(step, round);
        }
    }

    /// Removes the reads whose quorum is unreachable, and returns their jobs.
    pub(crate) fn take_unreachable_reads(&mut self, now: Duration) -> Vec<JobId> {
        let rounds: Vec<u64> = self
            .strong
            .reads
            .iter()
            .filter(|(_, read)| !self.voters_reachable(now, read.row.shard()))
            .map(|(round, _)| *round)
            .collect();
        let taken = rounds
            .iter()
            .filter_map(|round| self.end_read_round(*round));
        taken.map(|read| read.job).collect()
    }
}
