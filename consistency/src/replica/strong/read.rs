//! The coordinator of strong reads.
//!
//! A read queries the acceptors, and [`crate::register::reader`] decides how it continues:
//!
//! * If the newest accepted value is proven to be chosen, the read returns it after one round trip.
//! * If the value is unproven, the read first sends it to the acceptors that lack it. The code calls this *helping*.
//! * If the value lacks eventual writes of the quorum or of this node, the read joins the row's write queue, so that a
//!   proposal absorbs those writes. It does the same if a higher ballot prevents it from proving the value.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::effect::Note;
use crate::key::{NodeId, Row};
use crate::message::{Message, Vote};
use crate::mutants::Mutant;
use crate::quorum::Tally;
use crate::record::Record;
use crate::register::{Decision, ReadAnswer, Reading, StrongValue};
use crate::request::{Level, Path, Reason, Reply};
use crate::version::Ballot;

use crate::replica::pending::JobId;
use crate::replica::replies::answer_at;
use crate::replica::step::Turn;
use crate::replica::strong::reach::REGION_GONE;
use crate::replica::{Replica, Timer};

/// One strong read under way.
#[derive(Clone, Debug)]
pub(crate) struct StrongRead {
    job: JobId,
    row: Row,
    /// When this node asked: what has expired by then is absent. Every question carries this moment, so whoever answers it
    /// lets no later read begin before.
    moment: Hlc,
    /// What this node had accepted when it asked: answers leave that value out.
    had: (Ballot, Option<Arc<StrongValue>>),
    reading: Reading,
    /// The unproven value that is being sent again.
    helped: Option<WriteBack>,
    round_trips: u8,
    /// Rounds before this one.
    attempts: u32,
    /// Until when this round may last.
    until: Duration,
}

#[derive(Clone, Debug)]
struct WriteBack {
    ballot: Ballot,
    value: Arc<StrongValue>,
    votes: Tally,
}

impl StrongRead {
    /// The row it reads.
    pub(crate) fn row(&self) -> &Row {
        &self.row
    }
}

impl Replica {
    /// Begins a strong read. If eventual state beyond the own slot is known here already, it is
    /// proposed at once: asking first would only cost a round trip more.
    pub(crate) fn begin_read(&mut self, turn: &mut Turn<'_>, id: JobId, row: Row) {
        self.begin_read_again(turn, id, row, 0);
    }

    fn begin_read_again(&mut self, turn: &mut Turn<'_>, id: JobId, row: Row, attempts: u32) {
        let (slot, record) = match self.load_row(turn, &row) {
            Ok(loaded) => loaded,
            Err(damage) => {
                let refusal = self.meet_damage(turn, damage);
                self.finish(turn, id, Err(refusal));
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
            self.enqueue(turn, id, row);
            return;
        }
        let round = self.fresh_round();
        let until =
            turn.now.monotonic + self.attempt_patience(turn.now.monotonic, row.shard(), attempts);
        self.set_timer(until, Timer::Read(round));
        let have = slot.accepted;
        let read = StrongRead {
            job: id,
            row: row.clone(),
            moment: self.clock.read(turn.now),
            had: (have, slot.value),
            reading: Reading::default(),
            helped: None,
            round_trips: 1,
            attempts,
            until,
        };
        self.strong.reads.insert(round, read);
        let vote = self.vote(&row, round);
        self.ask_voters(turn, row.shard(), &Message::Read { vote, have });
    }

    /// Mutants that show eventual state without absorbing it must be let read.
    fn reads_without_absorbing(&self) -> bool {
        use crate::mutants::Mutant::{QuorumEqualityInsteadOfAbsorption, StrongReadJoinsEventual};
        self.rules.broken(StrongReadJoinsEventual)
            || self.rules.broken(QuorumEqualityInsteadOfAbsorption)
    }

    /// A voter answered a read.
    pub(crate) fn on_read_answer(
        &mut self,
        turn: &mut Turn<'_>,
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
        if read.helped.is_some() {
            return;
        }
        if answer.value.is_none() && answer.accepted > Ballot::ZERO {
            // Left out because this node had it when it asked; meanwhile it may have accepted others.
            if answer.accepted != read.had.0 {
                return;
            }
            answer.value.clone_from(&read.had.1);
        }
        match read.reading.answer(from, answer, &voters, self.rules) {
            Decision::Wait => {}
            Decision::Chosen(ballot, value) => self.finish_read(turn, vote.round, ballot, &value),
            Decision::Resend(ballot, value) => self.help(turn, vote.round, ballot, value),
            Decision::Absorb => self.propose_read(turn, vote.round),
        }
    }

    /// Sends the newest value again, under its own ballot, to whoever lacks it.
    fn help(&mut self, turn: &mut Turn<'_>, round: u64, ballot: Ballot, value: Arc<StrongValue>) {
        turn.note(Note::ReadHelped);
        let Some(read) = self.strong.reads.get_mut(&round) else {
            return;
        };
        let votes = Tally::from_iter(read.reading.accepted_by(ballot));
        // Where the votes of the own region complete the quorum, nothing far is waited for.
        let own = self.me.region;
        let held = self.shards.get(&read.row.shard());
        let near = held.is_some_and(|held| {
            let voters = held.voters();
            voters.reached(|node| votes.has(node) || voters.region_of(node) == Some(own))
        });
        read.round_trips += u8::from(!near);
        read.helped = Some(WriteBack {
            ballot,
            value: value.clone(),
            votes: votes.clone(),
        });
        let (row, attempts) = (read.row.clone(), read.attempts);
        let now = turn.now.monotonic;
        let until = now + self.attempt_patience(now, row.shard(), attempts);
        self.set_timer(until, Timer::Read(round));
        if let Some(read) = self.strong.reads.get_mut(&round) {
            read.until = until;
        }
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
            self.ask_voter(turn, node, message);
        }
    }

    /// A voter accepted a value that a read sent again.
    pub(crate) fn on_help_accepted(
        &mut self,
        turn: &mut Turn<'_>,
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
        let Some(helped) = read.helped.as_mut().filter(|h| h.ballot == ballot) else {
            return;
        };
        if helped.votes.count(from) && helped.votes.reached(voters) {
            let value = helped.value.clone();
            self.finish_read(turn, round, ballot, &value);
        }
    }

    /// A higher ballot is about: the read is proposed like a write.
    pub(crate) fn on_help_refused(&mut self, turn: &mut Turn<'_>, round: u64) {
        if self.strong.reads.contains_key(&round) {
            self.propose_read(turn, round);
        }
    }

    fn propose_read(&mut self, turn: &mut Turn<'_>, round: u64) {
        let Some(read) = self.strong.reads.remove(&round) else {
            return;
        };
        if let Some(job) = self.jobs.get_mut(&read.job) {
            job.round_trips = job.round_trips.saturating_add(read.round_trips);
            self.enqueue(turn, read.job, read.row);
        }
    }

    /// The value is chosen: answers it, once an entry of this region carries it; unless it lacks what
    /// this node has applied: its own answer need not be among the quorum's, yet a session counts on it.
    fn finish_read(
        &mut self,
        turn: &mut Turn<'_>,
        round: u64,
        ballot: Ballot,
        value: &StrongValue,
    ) {
        let Some(read) = self.strong.reads.get(&round) else {
            return;
        };
        let record = self.record(turn, &read.row);
        let own = record.as_ref().ok().and_then(Option::as_ref);
        let lacks = own.is_some_and(|own| self.is_told(own) && value.lacks(&own.state));
        if lacks && !self.reads_without_absorbing() {
            self.propose_read(turn, round);
            return;
        }
        if self.ended_meanwhile(turn.now, read.moment, value) {
            self.restart_read(turn, round);
            return;
        }
        let Some(read) = self.strong.reads.remove(&round) else {
            return;
        };
        match record {
            Ok(record) => self.answer_read(turn, read, ballot, value, record),
            Err(damage) => {
                let refusal = self.meet_damage(turn, damage);
                self.finish(turn, read.job, Err(refusal));
            }
        }
    }

    /// Whether a value ended between the moment that a read's questions carried and the latest that its answers told. Somebody
    /// may have seen it expired then, so it is not shown alive; nor as absent before a quorum knows of that moment, or the
    /// next read might not learn of it.
    fn ended_meanwhile(&self, now: Now, asked: Hlc, value: &StrongValue) -> bool {
        // Whatever an answer's clock showed was taken over when it came.
        let ended = value.ends_by(self.clock.moment(now)) && !value.ends_by(asked);
        ended && !self.rules.broken(Mutant::ExpiryByOwnClock)
    }

    /// Answers a read with a chosen value; `record` is the row of the eventual view.
    fn answer_read(
        &mut self,
        turn: &mut Turn<'_>,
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
        self.pass_on_expiry(&mut context, value.state.as_ref(), read.moment);
        let answer = match answer_at(value.state.as_ref(), read.moment) {
            Ok(answer) => answer,
            Err(refusal) => {
                self.finish(turn, read.job, Err(refusal));
                return;
            }
        };
        let voted = Tally::from_iter(read.reading.nodes());
        let path = match read.helped {
            Some(_) => Path::Helped,
            None => Path::Proven,
        };
        let mut reply = Reply {
            answer,
            level: Level::Strong,
            context,
            hlc: self.reply_hlc(turn),
            receipt: self.strong_receipt(&read.row, &voted, trips, path),
        };
        reply.receipt.durable_regions.clear();
        match record.filter(|record| record.chosen >= ballot) {
            // Some applied entry carries this ballot or a later one: the row's context names it.
            Some(record) => {
                reply.context.join(&self.context_of(&record));
                self.finish(turn, read.job, Ok(reply));
            }
            None if !self.region_reachable(turn.now.monotonic, read.row.shard()) => {
                self.refuse(turn, read.job, Reason::QuorumUnreachable, REGION_GONE);
            }
            None => {
                let results = vec![(read.job, Ok(reply))];
                self.answer_with_entry(turn, &read.row, ballot, value, results);
            }
        }
    }

    /// A read has lasted long enough: answers were lost.
    pub(crate) fn on_read_timer(&mut self, turn: &mut Turn<'_>, round: u64) {
        let now = turn.now.monotonic;
        if self
            .strong
            .reads
            .get(&round)
            .is_some_and(|read| read.until <= now)
        {
            self.restart_read(turn, round);
        }
    }

    fn restart_read(&mut self, turn: &mut Turn<'_>, round: u64) {
        if let Some(read) = self.strong.reads.remove(&round)
            && let Some(job) = self.jobs.get_mut(&read.job)
        {
            job.round_trips = job.round_trips.saturating_add(read.round_trips);
            self.begin_read_again(turn, read.job, read.row, read.attempts + 1);
        }
    }

    /// Restarts the reads of a shard: its epoch changed.
    pub(crate) fn restart_reads(&mut self, turn: &mut Turn<'_>, shard: crate::key::ShardId) {
        let rounds: Vec<u64> = self
            .strong
            .reads
            .iter()
            .filter(|(_, read)| read.row.shard() == shard)
            .map(|(round, _)| *round)
            .collect();
        for round in rounds {
            self.restart_read(turn, round);
        }
    }

    /// Takes the reads whose quorum is gone.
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
            .filter_map(|round| self.strong.reads.remove(round));
        taken.map(|read| read.job).collect()
    }
}
