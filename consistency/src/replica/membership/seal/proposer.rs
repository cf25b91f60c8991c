//! The proposer's side of a seal. One attempt covers one writer's logs in many shards, with a separate round for each
//! shard.
//!
//! The proposer is the writer itself or a *neighbour*, another replica in its region. A writer accepts its own ballot last, when its
//! acceptance completes the majority, and writes nothing under that ballot earlier. Any ends that are ever chosen are therefore a prefix of
//! the writer's logs.
//!
//! A *seal* is a decision by a majority of a region's replicas about where one writer's logs end. The *ends* are the last positions of
//! those logs. A *tail* is one replica's report of the ends in one shard, and can carry entries too. A *term* is a ballot under which the
//! writer appends entries. `seal.rs` explains the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::effect::Note;
use crate::key::{NodeId, ShardId};
use crate::limits::SEAL_TURN_MS;
use crate::message::{SealStep, Sealing, Tail};
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::membership::Membership;
use crate::replica::seals::{Seal, SealAttemptId};
use crate::replica::step::Step;
use crate::version::Ballot;

#[derive(Debug)]
pub(super) struct SealAttempt {
    ballot: Ballot,
    /// The rounds that have been neither chosen nor rejected.
    rounds: BTreeMap<ShardId, SealRound>,
}

/// The progress of an attempt in one shard.
#[derive(Debug)]
struct SealRound {
    /// The replicas that have promised. The flag shows whether the replica is blank, which means that it may have lost entries.
    promised: BTreeMap<NodeId, bool>,
    /// The tail selected from their promises so far.
    tail: Tail,
    phase: SealPhase,
}

#[derive(PartialEq, Eq, Debug)]
enum SealPhase {
    Promises,
    /// The ends are selected, and the proposer is fetching the entries up to them.
    Entries,
    /// The accept requests are sent. The set has the replicas that have accepted.
    Acceptances(BTreeSet<NodeId>),
}

/// The tails to send to each node.
type TailsByNode = BTreeMap<NodeId, Vec<Tail>>;

impl SealRound {
    fn record_promise(&mut self, from: NodeId, tail: &Tail, any_ballot: bool) {
        debug_assert!(
            self.phase == SealPhase::Promises,
            "a promise cannot change the ends after they are selected"
        );
        self.promised.insert(from, tail.is_blank);
        if tail.ballot == self.tail.ballot || any_ballot {
            self.tail.lengthen(tail);
        } else if tail.ballot > self.tail.ballot {
            self.tail = tail.clone();
        }
    }
}

impl Membership {
    /// Abandons all rounds in progress for a shard.
    pub(crate) fn abandon_seals(&mut self, shard: ShardId) {
        for attempt in self.sealer.attempts.values_mut() {
            attempt.rounds.remove(&shard);
        }
    }
}

impl Replica {
    fn round(&mut self, id: SealAttemptId, shard: ShardId) -> Option<&mut SealRound> {
        let attempt = self.membership.sealer.attempts.get_mut(&id.writer);
        attempt
            .filter(|it| it.ballot == id.ballot)?
            .rounds
            .get_mut(&shard)
    }

    /// Ends a shard's round. If it was the attempt's last round, the next attempt may start after `pause`.
    fn end_round(
        &mut self,
        step: &Step<'_>,
        writer: NodeId,
        shard: ShardId,
        pause: Duration,
    ) -> Option<SealRound> {
        let sealer = &mut self.membership.sealer;
        let rounds = &mut sealer.attempts.get_mut(&writer)?.rounds;
        let round = rounds.remove(&shard)?;
        if rounds.is_empty() {
            sealer.attempts.remove(&writer);
            sealer.pauses.insert(writer, step.now.monotonic + pause);
        }
        Some(round)
    }

    /// Queues a tail for each replica that commits entries of its shard, except the writer.
    fn address(&self, words: &mut TailsByNode, writer: NodeId, tail: &Tail) {
        let all = self
            .committers(tail.shard)
            .into_iter()
            .flat_map(|it| it.nodes());
        for node in all.filter(|it| *it != writer) {
            words.entry(node).or_default().push(tail.clone());
        }
    }

    fn send_seal_messages(
        &mut self,
        step: &mut Step<'_>,
        attempt: SealAttemptId,
        seal_step: SealStep,
        words: TailsByNode,
    ) {
        for (node, tails) in words {
            self.send_seal(step, node, attempt, seal_step, tails);
        }
    }

    /// Starts an attempt. If the proposer is a neighbour, it promises last, once enough other replicas have promised. If the proposer is
    /// the only replica that cannot hear the writer, it therefore keeps accepting the writer's entries. If the proposer is the writer, it
    /// promises first, and commits nothing from then on.
    pub(super) fn propose_seal(&mut self, step: &mut Step<'_>, writer: NodeId, shards: &[ShardId]) {
        let (me, ballot) = (self.me.node, self.fresh_seal(step));
        let (mut words, mut rounds, mut own) = (TailsByNode::new(), BTreeMap::new(), Vec::new());
        for shard in shards.iter().copied() {
            let Some(seal) = self.seal_after_promise(shard, writer, ballot) else {
                continue;
            };
            if writer == me {
                self.keep_seal(step, shard, me, seal);
                own.push(self.tail_of(shard, me));
            }
            let round = SealRound {
                promised: BTreeMap::new(),
                tail: Tail::of(shard),
                phase: SealPhase::Promises,
            };
            self.address(&mut words, writer, &round.tail);
            rounds.insert(shard, round);
        }
        words.remove(&me);
        self.membership
            .sealer
            .attempts
            .insert(writer, SealAttempt { ballot, rounds });
        let attempt = SealAttemptId { writer, ballot };
        self.send_seal_messages(step, attempt, SealStep::Prepare, words);
        self.send_seal(step, me, attempt, SealStep::Promised, own);
        let is_enough = |it: &&ShardId| writer != me && self.is_covered(writer, **it, true);
        let alone = shards
            .iter()
            .filter(is_enough)
            .map(|it| Tail::of(*it))
            .collect();
        self.send_seal(step, me, attempt, SealStep::Prepare, alone);
    }

    /// Whether the replicas that have promised so far together have every entry that may be committed. If `assumed` is set, this node
    /// counts as having promised.
    fn is_covered(&self, writer: NodeId, shard: ShardId, assumed: bool) -> bool {
        let attempt = self.membership.sealer.attempts.get(&writer);
        let Some(promised) = attempt.and_then(|it| Some(&it.rounds.get(&shard)?.promised)) else {
            return false;
        };
        let is_assumed = |node| assumed && node == self.me.node;
        let answered = |node| promised.contains_key(&node) || is_assumed(node);
        let remembers = |node| match promised.get(&node) {
            Some(is_blank) => !is_blank || self.rules.broken(Mutant::BlankCounts),
            None => !self.is_blank(shard, writer),
        };
        // A writer that seals its own logs always needs its own promise. Even if it has left the replica set and is in none of its quorums,
        // it knows which entries it has committed.
        let lacks_own = writer == self.me.node && !promised.contains_key(&writer);
        let committers = self.committers(shard);
        !lacks_own && committers.is_some_and(|it| it.are_covered(answered, remembers))
            || self.rules.broken(Mutant::SealsAlone)
    }

    pub(super) fn on_seal_promised(&mut self, step: &mut Step<'_>, from: NodeId, word: Sealing) {
        let (attempt, writer) = (SealAttemptId::of(&word), word.writer);
        let (me, any_ballot) = (self.me.node, self.rules.broken(Mutant::Longest));
        let (mut own, mut known) = (Vec::new(), Vec::new());
        for tail in word.tails {
            let shard = tail.shard;
            let Some(round) = self.round(attempt, shard) else {
                continue;
            };
            if round.phase == SealPhase::Entries
                && tail.ballot == round.tail.ballot
                && !tail.runs.is_empty()
            {
                round.tail.runs = tail.runs;
                known.push(shard);
            } else if round.phase == SealPhase::Promises {
                round.record_promise(from, &tail, any_ballot);
                let has_promised = round.promised.contains_key(&me);
                if self.is_covered(writer, shard, false) {
                    known.push(shard);
                } else if !has_promised && writer != me && self.is_covered(writer, shard, true) {
                    own.push(Tail::of(shard));
                }
            }
        }
        self.send_seal(step, me, attempt, SealStep::Prepare, own);
        if !known.is_empty() {
            // Record the peers' store sequences (their counts of writes), so that this node can detect a peer that forgets its promise.
            self.store_all_seen(step);
            self.send_seal_accepts(step, attempt, &known);
        }
    }

    /// Whether this node has the entries up to the selected ends. `None` if the round cannot continue.
    fn holds_tail(
        &mut self,
        step: &mut Step<'_>,
        attempt: SealAttemptId,
        tail: &mut Tail,
    ) -> Option<bool> {
        let (me, shard) = (self.me.node, tail.shard);
        if attempt.writer != me || self.is_lost() {
            return self.take_tail(step, attempt, tail);
        }
        let is_longer = |(origin, end): &(_, _)| {
            *end > self.held_to(shard, *origin) && !self.has_ended_with_loss(*origin)
        };
        if tail.term > self.seal_of(shard, me).term || tail.ends.iter().any(is_longer) {
            // This node wrote entries that its store does not have.
            self.lose_data(step);
            return None;
        }
        Some(true)
    }

    /// Sends accept requests for shards whose ends are selected. Fetches missing entries first.
    fn send_seal_accepts(
        &mut self,
        step: &mut Step<'_>,
        attempt: SealAttemptId,
        shards: &[ShardId],
    ) {
        let (mut accepts, mut lacks, mut proposed) =
            (TailsByNode::new(), TailsByNode::new(), Vec::new());
        for shard in shards.iter().copied() {
            let Some(round) = self.round(attempt, shard) else {
                continue;
            };
            let mut tail = std::mem::replace(&mut round.tail, Tail::of(shard));
            let others: Vec<NodeId> = round.promised.keys().copied().collect();
            let phase = match self.holds_tail(step, attempt, &mut tail) {
                Some(true) => {
                    self.address(&mut accepts, attempt.writer, &tail);
                    proposed.push(shard);
                    SealPhase::Acceptances(BTreeSet::new())
                }
                Some(false) => {
                    for node in others.into_iter().filter(|it| *it != self.me.node) {
                        lacks.entry(node).or_default().push(self.held_of(&tail));
                    }
                    SealPhase::Entries
                }
                None => {
                    self.abandon_seal_round(step, attempt.writer, shard);
                    continue;
                }
            };
            if let Some(round) = self.round(attempt, shard) {
                (round.tail, round.phase) = (tail, phase);
            }
        }
        self.send_seal_messages(step, attempt, SealStep::Lacks, lacks);
        self.send_seal_messages(step, attempt, SealStep::Accept, accepts);
        self.choose(step, attempt, &proposed);
    }

    /// Repeats an accept request, with the entries that the replica lacks.
    pub(super) fn resend_accept_with_entries(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        word: &Sealing,
    ) {
        let (attempt, mut tail_pairs) = (SealAttemptId::of(word), Vec::new());
        for theirs in &word.tails {
            let is_held = self.seal_of(theirs.shard, word.writer).promised == word.ballot;
            let round = self.round(attempt, theirs.shard).filter(|_| is_held);
            let round = round.filter(|it| matches!(it.phase, SealPhase::Acceptances(_)));
            tail_pairs.extend(round.map(|it| (it.tail.clone(), theirs)));
        }
        let tails = self.with_entries(step, tail_pairs);
        self.send_seal(step, from, attempt, SealStep::Accept, tails);
    }

    pub(super) fn on_seal_accepted(&mut self, step: &mut Step<'_>, from: NodeId, word: &Sealing) {
        let attempt = SealAttemptId::of(word);
        let shards: Vec<ShardId> = word.tails.iter().map(|it| it.shard).collect();
        for shard in &shards {
            if let Some(SealPhase::Acceptances(accepted)) =
                self.round(attempt, *shard).map(|it| &mut it.phase)
            {
                accepted.insert(from);
            }
        }
        self.choose(step, attempt, &shards);
    }

    /// Announces the ends that a majority has accepted. If this node is the writer, it starts its new term at those ends.
    fn choose(&mut self, step: &mut Step<'_>, attempt: SealAttemptId, shards: &[ShardId]) {
        let SealAttemptId { writer, ballot } = attempt;
        let (is_own, early) = (writer == self.me.node, self.rules.broken(Mutant::SaysEarly));
        let (mut words, mut chosen) = (TailsByNode::new(), Vec::new());
        for shard in shards.iter().copied() {
            let committers = self.committers(shard).cloned();
            let may_accept = !is_own || self.seal_of(shard, writer).promised == ballot;
            let is_chosen = match self.round(attempt, shard).map(|it| &it.phase) {
                Some(SealPhase::Acceptances(accepted)) if may_accept => {
                    committers.is_some_and(|it| {
                        it.reached(|node| {
                            accepted.contains(&node) || (is_own && node == writer) || early
                        })
                    })
                }
                _ => false,
            };
            if is_chosen && let Some(round) = self.end_round(step, writer, shard, Duration::ZERO) {
                self.address(&mut words, writer, &round.tail);
                chosen.push(round.tail);
            }
        }
        if !chosen.is_empty() {
            self.store_all_seen(step);
            self.send_seal_messages(step, attempt, SealStep::Chosen, words);
            if is_own {
                self.begin_own_term(step, ballot, &chosen);
            }
        }
    }

    fn begin_own_term(&mut self, step: &mut Step<'_>, ballot: Ballot, tails: &[Tail]) {
        let (me, mut rest) = (self.me.node, Vec::new());
        debug_assert!(
            ballot.origin.node == me,
            "a writer starts a term only under its own ballot"
        );
        debug_assert!(
            tails
                .iter()
                .all(|it| self.seal_of(it.shard, me).promised == ballot),
            "a writer starts a term only under its latest promise"
        );
        step.note(Note::TermBegun);
        for tail in tails {
            let seal = Seal {
                promised: ballot,
                accepted: ballot,
                term: ballot,
                chosen_in: Some(self.moves().since),
            };
            self.keep_seal(step, tail.shard, me, seal);
            for (origin, end) in &tail.ends {
                self.commit_own(step, tail.shard, *origin, *end);
            }
            self.apply_tail(step, tail);
            rest.extend(self.take_all_rest(step, tail.shard));
            // Truncate the logs at the chosen ends. After a data loss, an earlier attempt may have fetched further entries of a log that
            // this store does not list as its own.
            self.cut_logs(step, me, tail);
            self.progressed(step, tail.shard);
        }
        self.publish_again(step, rest);
    }

    fn abandon_seal_round(&mut self, step: &Step<'_>, writer: NodeId, shard: ShardId) {
        let pause = self.random.jitter(Duration::from_millis(SEAL_TURN_MS));
        self.end_round(step, writer, shard, pause);
    }

    /// Handles a rejection from a replica that has promised other ballots. If this node is the writer and those ballots are higher than its
    /// term, it needs a new term. If they are not higher, it sends its current term to the replica.
    pub(super) fn on_seal_refused(&mut self, step: &mut Step<'_>, from: NodeId, word: &Sealing) {
        let (me, writer) = (self.me.node, word.writer);
        let mut terms = BTreeMap::<Ballot, Vec<Tail>>::new();
        for Tail { shard, ballot, .. } in &word.tails {
            if *ballot > word.ballot && self.round(SealAttemptId::of(word), *shard).is_some() {
                self.abandon_seal_round(step, writer, *shard);
            }
            let seal = self.seal_of(*shard, writer);
            if writer == me && *ballot > seal.promised {
                self.keep_seal(
                    step,
                    *shard,
                    me,
                    Seal {
                        promised: *ballot,
                        ..seal
                    },
                );
            } else if writer == me && seal.is_open() {
                terms.entry(seal.term).or_default().push(Tail::of(*shard));
            }
        }
        for (term, tails) in terms {
            self.send_seal(
                step,
                from,
                SealAttemptId {
                    writer: me,
                    ballot: term,
                },
                SealStep::Chosen,
                tails,
            );
        }
        if writer == me {
            self.seal_writer_if_due(step, me);
        }
    }
}
