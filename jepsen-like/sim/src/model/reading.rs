//! Models the coordinator of strong reads in `hansa_consistency::replica`. A read takes one round trip if the newest
//! ballot is known to be chosen, and otherwise sends that ballot again. It makes a new proposal if it must absorb
//! eventual writes.

use std::sync::Arc;

use hansa_consistency::key::NodeId;
use hansa_consistency::mutants::Mutant;
use hansa_consistency::quorum::Tally;
use hansa_consistency::register::{Decision, Outcome, ReadAnswer, Reading, StrongValue};
use hansa_consistency::version::Ballot;

use super::world::{Body, World};

/// A strong read in progress.
#[derive(Clone, Debug)]
pub(super) struct StrongRead {
    pub(super) call: usize,
    since: u64,
    /// The ballot and value that the node had accepted when the read began. Replies omit that value.
    had: (Ballot, Option<Arc<StrongValue>>),
    reading: Reading,
    /// The unproven value that is being sent again.
    helped: Option<Helped>,
}

#[derive(Clone, Debug)]
struct Helped {
    ballot: Ballot,
    value: Arc<StrongValue>,
    votes: Tally,
}

impl World {
    /// Begins a strong read at a node. If the node already knows of eventual writes to absorb, it proposes the read
    /// immediately.
    pub(super) fn begin_read(&mut self, at: usize, call: usize) {
        let node = &self.nodes[at];
        let behind = node.record.as_ref().is_some_and(|record| {
            let value = node.slot.value.as_ref();
            let lacks = value.is_none_or(|value| value.lacks(&record.state));
            record.chosen <= node.slot.accepted && lacks
        });
        if behind && self.reads_absorb() {
            self.enqueue(at, call);
            return;
        }
        let have = node.slot.accepted;
        let had = (have, node.slot.value.clone());
        let round = self.fresh_round();
        let read = StrongRead {
            call,
            since: self.now,
            had,
            reading: Reading::default(),
            helped: None,
        };
        self.nodes[at].coordinator.reads.insert(round, read);
        self.ask_all(at, round, &Body::Read(have));
    }

    /// Returns whether reads absorb eventual writes. Two mutants expose eventual state in other ways instead.
    fn reads_absorb(&self) -> bool {
        !self.rules.broken(Mutant::StrongReadJoinsEventual)
            && !self.rules.broken(Mutant::QuorumEqualityInsteadOfAbsorption)
    }

    /// An acceptor answered a read.
    pub(super) fn on_read_answer(
        &mut self,
        at: usize,
        from: usize,
        round: u64,
        mut answer: ReadAnswer,
    ) {
        let reads = &mut self.nodes[at].coordinator.reads;
        let Some(read) = reads.get_mut(&round) else {
            return;
        };
        if read.helped.is_some() {
            return;
        }
        if answer.value.is_none() && answer.accepted > Ballot::ZERO {
            // The reply omits the value that this node had when the read began. The node's slot may have changed since
            // then.
            if answer.accepted != read.had.0 {
                return;
            }
            answer.value.clone_from(&read.had.1);
        }
        let from = NodeId(from as u16);
        match read.reading.answer(from, answer, &self.voters, self.rules) {
            Decision::Wait => {}
            Decision::Chosen(ballot, value) => self.finish_read(at, round, ballot, &value),
            Decision::Resend(ballot, value) => self.help(at, round, ballot, value),
            Decision::Absorb => self.propose_read(at, round),
        }
    }

    fn help(&mut self, at: usize, round: u64, ballot: Ballot, value: Arc<StrongValue>) {
        let Some(read) = self.nodes[at].coordinator.reads.get_mut(&round) else {
            return;
        };
        let votes = Tally::from_iter(read.reading.accepted_by(ballot));
        read.helped = Some(Helped {
            ballot,
            value: value.clone(),
            votes: votes.clone(),
        });
        for to in (0..self.nodes.len()).filter(|to| !votes.has(NodeId(*to as u16))) {
            self.ask(at, to, round, Body::Accept(ballot, value.clone(), None));
        }
    }

    /// An acceptor accepted a value that a read sent again.
    pub(super) fn on_help_accepted(&mut self, at: usize, from: usize, round: u64, ballot: Ballot) {
        let reads = &mut self.nodes[at].coordinator.reads;
        let helped = reads.get_mut(&round).and_then(|read| read.helped.as_mut());
        let Some(helped) = helped.filter(|helped| helped.ballot == ballot) else {
            return;
        };
        if helped.votes.count(NodeId(from as u16)) && helped.votes.reached(&self.voters) {
            let value = helped.value.clone();
            self.finish_read(at, round, ballot, &value);
        }
    }

    /// Handles a rejection due to a higher ballot by proposing the read like a write.
    pub(super) fn on_help_refused(&mut self, at: usize, round: u64) {
        self.propose_read(at, round);
    }

    fn propose_read(&mut self, at: usize, round: u64) {
        if let Some(read) = self.nodes[at].coordinator.reads.remove(&round) {
            self.enqueue(at, read.call);
        }
    }

    /// Answers a read with a chosen value, after ensuring that a local log entry has its ballot or a later one. If the
    /// value lacks eventual writes that this node has applied, proposes the read instead, because the session may
    /// depend on them.
    fn finish_read(&mut self, at: usize, round: u64, ballot: Ballot, value: &StrongValue) {
        if self.reads_absorb() && self.eventual_beyond(at, Some(value)).is_some() {
            self.propose_read(at, round);
            return;
        }
        let Some(read) = self.nodes[at].coordinator.reads.remove(&round) else {
            return;
        };
        match read.helped {
            Some(_) => self.counts.helped += 1,
            None => self.counts.one_round_trip += 1,
        }
        let record = self.nodes[at].record.as_ref();
        let context = match record.filter(|record| record.chosen >= ballot) {
            Some(record) => {
                let mut context = value.deps.clone();
                context.join(&record.context());
                context
            }
            None => self.log_chosen(at, ballot, value),
        };
        self.answer(read.call, &Outcome::Read, value, context);
    }

    /// Restarts the reads that have timed out.
    pub(super) fn wake_reads(&mut self, at: usize) {
        let patience = self.patience();
        let reads = self.nodes[at].coordinator.reads.iter();
        let late = reads.filter(|(_, read)| self.now > read.since + patience);
        let rounds: Vec<u64> = late.map(|(round, _)| *round).collect();
        for round in rounds {
            self.restart_read(at, round);
        }
    }

    pub(super) fn restart_read(&mut self, at: usize, round: u64) {
        if let Some(read) = self.nodes[at].coordinator.reads.remove(&round) {
            self.begin_read(at, read.call);
        }
    }
}
