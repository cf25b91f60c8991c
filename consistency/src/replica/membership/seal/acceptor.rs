//! The acceptor's side of a seal: promising a ballot, accepting ends, and applying a chosen seal.
//!
//! A replica accepts ends only when it has the entries up to them. It can append missing entries to those that it already has, because all
//! tails accepted since the writer's last term are prefixes of the same logs.
//!
//! A *seal* is a decision by a majority of a region's replicas about where one writer's logs end. The *ends* are the last positions of
//! those logs. A *tail* is one replica's report of the ends in one shard, and can carry entries too. A *term* is a ballot under which the
//! writer appends entries. `seal.rs` explains the protocol.

use crate::effect::Note;
use crate::key::{NodeId, ShardId};
use crate::message::{SealStep, Sealing, Tail};
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::seals::{Seal, SealAttemptId, sealer};
use crate::replica::step::Step;
use crate::replica::stored::read_run;

impl Replica {
    /// This replica's tail for a writer's logs. The writer itself knows which entries are committed, and reports only those.
    pub(super) fn tail_of(&self, shard: ShardId, writer: NodeId) -> Tail {
        let seal = self.seal_of(shard, writer);
        let logs = self
            .shards
            .get(&shard)
            .into_iter()
            .flat_map(|it| it.logs_of(writer));
        let is_own = writer == self.me.node;
        let ends =
            logs.map(|(origin, log)| (origin, if is_own { log.applied } else { log.logged }));
        Tail {
            ballot: seal.accepted,
            term: seal.term,
            is_blank: self.is_blank(shard, writer),
            ends: ends.filter(|it| it.1 > 0).collect(),
            ..Tail::of(shard)
        }
    }

    pub(super) fn on_seal_prepare(&mut self, step: &mut Step<'_>, from: NodeId, word: &Sealing) {
        let Sealing { writer, ballot, .. } = *word;
        if self.can_reach_suspect(step.now.monotonic, from, writer) {
            return;
        }
        if from == writer {
            // A deaf writer would not receive the promise. It would try again and again, and each attempt would end the vouching for it.
            let peer = self.peers.get(&writer);
            if peer.is_some_and(|it| self.is_deaf(step.now.monotonic, it))
                && !self.rules.broken(Mutant::DeafWriterPromised)
            {
                return;
            }
            // The writer is sealing its own logs. If it has lost data, it counts as dead, so this node would start a competing seal. Pause
            // this node's attempts to let the writer finish.
            self.membership.pause_seals(writer, step.now.monotonic);
        }
        let (mut promised, mut refused) = (Vec::new(), Vec::new());
        for shard in word.tails.iter().map(|it| it.shard) {
            match self.seal_after_promise(shard, writer, ballot) {
                Some(seal) => {
                    self.keep_seal(step, shard, writer, seal);
                    promised.push(self.tail_of(shard, writer));
                }
                None => refused.push(shard),
            }
        }
        self.send_seal(
            step,
            from,
            SealAttemptId { writer, ballot },
            SealStep::Promised,
            promised,
        );
        self.refuse_seal(step, from, writer, ballot, &refused);
    }

    /// Repeats a promise, with the entries that the proposer lacks.
    pub(super) fn promise_with_entries(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        word: &Sealing,
    ) {
        let Sealing { writer, ballot, .. } = *word;
        let tail_pairs = word
            .tails
            .iter()
            .filter(|it| self.seal_of(it.shard, writer).promised == ballot);
        let tail_pairs = tail_pairs
            .map(|it| (self.tail_of(it.shard, writer), it))
            .collect();
        let tails = self.with_entries(step, tail_pairs);
        self.send_seal(
            step,
            from,
            SealAttemptId { writer, ballot },
            SealStep::Promised,
            tails,
        );
    }

    /// Adds to each tail the entries beyond the peer's positions, up to the size limit of one message. Omits tails that have nothing to
    /// add.
    pub(super) fn with_entries(
        &mut self,
        step: &mut Step<'_>,
        tail_pairs: Vec<(Tail, &Tail)>,
    ) -> Vec<Tail> {
        let (mut room, mut tails) = (self.batches.pull_bytes, Vec::new());
        for (mut tail, theirs) in tail_pairs {
            for (origin, end) in tail.ends.iter().copied() {
                let first = theirs.end(origin).saturating_add(1);
                if first <= end && room > 0 {
                    match read_run(step, tail.shard, origin, first..=end, &mut room) {
                        // The result is empty if the entries are truncated. They are then committed, and the peer gets their effects with a
                        // copy of the shard's rows.
                        Ok(run) => tail.runs.extend((!run.entries.is_empty()).then_some(run)),
                        Err(damage) => drop(self.handle_damage(step, damage)),
                    }
                }
            }
            // Include the tail even without entries if the message is full, so that the peer requests them again.
            if !tail.runs.is_empty() || room == 0 {
                tails.push(tail);
            }
        }
        tails
    }

    /// Promises a ballot, and stores the entries that come with the tail. Returns whether this replica has all entries up to the ends, or
    /// `None` if it has promised a higher ballot.
    pub(super) fn take_tail(
        &mut self,
        step: &mut Step<'_>,
        attempt: SealAttemptId,
        tail: &mut Tail,
    ) -> Option<bool> {
        let SealAttemptId { writer, ballot } = attempt;
        let shard = tail.shard;
        let seal = self.seal_after_promise(shard, writer, ballot)?;
        let seal = self.seal_after_choice(step, shard, writer, seal, tail.term);
        self.keep_seal(step, shard, writer, seal);
        for mut run in std::mem::take(&mut tail.runs) {
            let wanted = tail
                .end(run.origin)
                .saturating_add(1)
                .saturating_sub(run.first);
            run.entries
                .truncate(usize::try_from(wanted).unwrap_or(usize::MAX));
            if run.origin.node == writer && !run.entries.is_empty() {
                self.take_run(step, shard, run, 0);
            }
        }
        Some(
            tail.ends
                .iter()
                .all(|(origin, end)| self.held_to(shard, *origin) >= *end),
        )
    }

    /// Returns a tail with the position up to which this replica has stored each log that `tail` lists.
    pub(super) fn held_of(&self, tail: &Tail) -> Tail {
        let held = tail
            .ends
            .iter()
            .map(|it| (it.0, self.held_to(tail.shard, it.0)));
        Tail {
            ends: held.collect(),
            ..Tail::of(tail.shard)
        }
    }

    pub(super) fn on_seal_accept(&mut self, step: &mut Step<'_>, from: NodeId, word: Sealing) {
        let (writer, ballot) = (word.writer, word.ballot);
        debug_assert!(
            writer != self.me.node,
            "a writer accepts a seal of its logs only by starting a term"
        );
        let attempt = SealAttemptId::of(&word);
        let (mut accepted, mut lacking, mut refused) = (Vec::new(), Vec::new(), Vec::new());
        for mut tail in word.tails {
            let shard = tail.shard;
            match self.take_tail(step, attempt, &mut tail) {
                Some(true) => {
                    let seal = self.seal_of(shard, writer);
                    // A duplicate request must not truncate entries that the writer has appended since.
                    if seal.accepted < ballot {
                        self.cut_logs(step, writer, &tail);
                        self.keep_seal(
                            step,
                            shard,
                            writer,
                            Seal {
                                accepted: ballot,
                                ..seal
                            },
                        );
                    }
                    accepted.push(Tail::of(shard));
                }
                Some(false) => lacking.push(self.held_of(&tail)),
                None => refused.push(shard),
            }
        }
        self.send_seal(step, from, attempt, SealStep::Accepted, accepted);
        self.send_seal(step, from, attempt, SealStep::Lacks, lacking);
        self.refuse_seal(step, from, writer, ballot, &refused);
    }

    /// Applies a chosen seal, which commits the logs up to its ends. A replica that has all those entries *vouches* for the writer, unless
    /// the writer itself proposed the seal: its heartbeats state that the writer has written nothing beyond the ends.
    pub(super) fn on_seal_chosen(&mut self, step: &mut Step<'_>, word: &Sealing) {
        let Sealing { writer, ballot, .. } = *word;
        let mut is_news = false;
        for tail in &word.tails {
            let shard = tail.shard;
            let Some(seal) = self.seal_after_promise(shard, writer, ballot) else {
                continue;
            };
            let mut seal = self.seal_after_choice(step, shard, writer, seal, ballot);
            if self.apply_tail(step, tail) && ballot.origin != sealer(writer) {
                is_news |= seal.chosen_in.replace(self.moves().since).is_none();
                self.note_assigned(shard);
            }
            self.keep_seal(step, shard, writer, seal);
            self.progressed(step, shard);
        }
        if is_news {
            step.note(Note::ReplicaClosed);
            self.send_heartbeats_now(step);
        }
    }

    /// Applies the local entries up to the ends. Returns whether the ends were reached.
    pub(super) fn apply_tail(&mut self, step: &mut Step<'_>, tail: &Tail) -> bool {
        let shard = tail.shard;
        for (origin, end) in &tail.ends {
            let upto = self.held_to(shard, *origin).min(*end);
            self.apply_up_to(step, shard, *origin, upto);
        }
        let held = self.shards.get(&shard);
        held.is_some_and(|held| {
            tail.ends
                .iter()
                .all(|(origin, end)| held.applied(*origin) >= *end)
        })
    }
}
