//! Terms: the ballots under which the replicas of a region store and acknowledge a writer's uncommitted entries.
//!
//! A writer appends in a *term*, which is one of its own ballots that a majority of its region has accepted
//! (`membership/seal.rs`). The next term reuses the positions beyond the end of the previous term. A replica that
//! missed the change may still have *void* entries at those positions. Two rules keep it from applying or acknowledging
//! them:
//!
//! - When a replica learns of a newer term, it removes the writer's entries that it has not applied.
//! - `Acknowledge` and `Committed` messages name their term. Within a region, the receiver ignores them if it knows a
//!   different term.
//!
//! A *seal* is the region's decision about where a writer's logs end. After a seal, a replica can *vouch* for an
//! unresponsive writer: it states in heartbeats that the writer has written nothing beyond the seal. A *neighbour* is
//! another replica of the shard in the same region.
//!
//! Until a replica set has decided its last *roster*, that list of its writers takes the place of seals (`membership/migration.rs`).

use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::message::{Message, SealStep, Sealing, Tail};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::quorum::Committers;
use crate::replica::seals::{Seal, SealAttemptId, Seals, term_of};
use crate::replica::step::Step;
use crate::replica::stored::read_named;
use crate::replica::{Replica, Standing};
use crate::version::{Ballot, Origin, Seq};

/// A flag in the term number of a push, set if the term comes from a seal. The term numbers of rosters never have this bit.
const SEALED: u64 = 1 << 63;

/// Loading and querying the state of terms and seals.
impl Replica {
    /// Loads the promised and accepted ballots at startup.
    pub(crate) fn restore_seals(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        read_named::<Seals>(reader, layout::SEALS, |key, seals| {
            if let Some(held) = layout::seals_of(key).and_then(|it| self.shards.get_mut(&it)) {
                held.seals = seals;
            }
        })
    }

    /// The replicas of which a majority must store this region's entries to commit them, or `None` if this node commits them alone.
    pub(crate) fn committers(&self, shard: ShardId) -> Option<&Committers> {
        self.shards.get(&shard)?.placement.committers(self.me.node)
    }

    /// The other replicas in this region that count toward committing an entry.
    pub(crate) fn neighbours(&self, shard: ShardId) -> Vec<NodeId> {
        let all = self
            .committers(shard)
            .into_iter()
            .flat_map(Committers::nodes);
        all.filter(|node| *node != self.me.node).collect()
    }

    /// Whether this node takes part in committing a writer's entries.
    pub(crate) fn commits_for(&self, shard: ShardId, writer: NodeId) -> bool {
        self.is_near(writer)
            && self
                .committers(shard)
                .is_some_and(|it| it.has(self.me.node))
    }

    pub(crate) fn seal_of(&self, shard: ShardId, writer: NodeId) -> Seal {
        let held = self.shards.get(&shard);
        held.map(|it| it.seals.of(writer)).unwrap_or_default()
    }

    /// The position up to which this node has stored a log.
    pub(crate) fn held_to(&self, shard: ShardId, origin: Origin) -> Seq {
        self.shards.get(&shard).map_or(0, |it| it.logged(origin))
    }

    /// Whether this node may commit its entries now. It must not commit between two terms.
    pub(crate) fn may_commit(&self, shard: ShardId) -> bool {
        self.seal_of(shard, self.me.node).is_open()
            || self.committers(shard).is_none()
            || self.keeps_roster(shard)
            || self.rules.broken(Mutant::CommitsBetweenTerms)
    }

    /// The term number for this node's pushes, or `None` between two terms.
    pub(super) fn open_term(&self, shard: ShardId) -> Option<u64> {
        if self.keeps_roster(shard) {
            return self.open_roster_term(shard);
        }
        let term = self.seal_of(shard, self.me.node).term;
        self.may_commit(shard).then_some(SEALED | term.n)
    }

    /// The term number for `Acknowledge` and `Committed` messages about a log. It is 0 for the logs of other regions.
    pub(super) fn term_for_messages(&self, shard: ShardId, origin: Origin) -> u64 {
        self.seal_of(shard, origin.node).term.n
    }

    /// Whether a majority of the region has confirmed that this node has not lost its promises.
    pub(crate) fn remembers_promises(&self, shard: ShardId) -> bool {
        let is_sure = |committers: &Committers| match self.membership.standing() {
            Standing::Voting => true,
            Standing::Lost => false,
            Standing::Asking { answered } => {
                committers.reached(|it| it == self.me.node || answered.contains(&it))
            }
        };
        self.committers(shard).is_none_or(is_sure)
    }

    /// Whether this node may acknowledge the entries of a writer in its region.
    pub(super) fn may_acknowledge(&self, shard: ShardId, origin: Origin) -> bool {
        let takes = match self.keeps_roster(shard) {
            true => !self.is_fenced(shard, origin),
            false => {
                self.seal_of(shard, origin.node).is_open() || self.rules.broken(Mutant::OldSeals)
            }
        };
        takes && self.remembers_promises(shard)
    }

    /// Whether the uncommitted entries of a local log may be void. A store that was rolled back does not know of later
    /// terms, in which other replicas may have applied different entries at the same positions.
    pub(crate) fn may_be_void(&self, shard: ShardId, origin: Origin) -> bool {
        let is_sure = self.has_confirmed_logs(shard) || self.logs.fresh_origin() == Some(&origin);
        !is_sure && self.committers(shard).is_some()
    }

    /// Whether this node must not append to a shard, because it has lost data and its region has not yet decided where its logs end.
    pub(crate) fn is_append_blocked(&self, shard: ShardId) -> bool {
        self.is_lost() && self.committers(shard).is_some()
    }
}

/// Updating terms and seals, and handling their messages.
impl Replica {
    /// Sets and stores the seal state for a writer's logs.
    pub(crate) fn keep_seal(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        writer: NodeId,
        seal: Seal,
    ) {
        let Some(held) = self
            .shards
            .get_mut(&shard)
            .filter(|it| it.seals.of(writer) != seal)
        else {
            return;
        };
        let before = held.seals.0.insert(writer, seal).unwrap_or_default();
        if !self.rules.broken(Mutant::SealNotDurable) {
            step.store(Family::Meta, layout::seals(shard), &held.seals);
        }
        self.membership.recheck_seals_of(writer);
        if writer != self.me.node && (before.chosen_in.is_some() || seal.chosen_in.is_some()) {
            // Whether this node vouches for the writer may have changed, so the next heartbeat must list the shard. If it no longer
            // vouches, skip a number in the numbered pushes to each peer. Peers would otherwise take an unbroken series of pushes as proof
            // that the last heartbeat's claim about the writer still holds.
            self.note_assigned(shard);
            if seal.chosen_in.is_none() {
                self.peers.values_mut().for_each(|it| it.skip_push());
            }
        }
    }

    /// Returns the seal state after promising `ballot`, or `None` if a higher ballot is promised. A node that promises one
    /// of the writer's own ballots stops vouching for that writer.
    pub(crate) fn seal_after_promise(
        &self,
        shard: ShardId,
        writer: NodeId,
        ballot: Ballot,
    ) -> Option<Seal> {
        let seal = self.seal_of(shard, writer);
        let ends_word = ballot == term_of(writer, ballot.n)
            && writer != self.me.node
            && !self.rules.broken(Mutant::VouchesAfterPromise);
        (ballot >= seal.promised).then_some(Seal {
            promised: ballot,
            chosen_in: seal.chosen_in.filter(|_| !ends_word),
            ..seal
        })
    }

    /// Records that a ballot was chosen, and returns the new seal state. Removes unapplied entries of lower ballots, because they may
    /// be void. This is safe because a majority has stored every valid entry.
    pub(crate) fn seal_after_choice(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        writer: NodeId,
        mut seal: Seal,
        chosen: Ballot,
    ) -> Seal {
        if seal.accepted < chosen {
            seal.accepted = chosen;
            if !self.rules.broken(Mutant::VoidKept) {
                self.cut_logs(step, writer, &Tail::of(shard));
            }
        }
        if chosen == term_of(writer, chosen.n) {
            seal.term = seal.term.max(chosen);
        }
        seal
    }

    /// Whether a neighbour's entries in the term with this number may be logged. Notifies the neighbour if its term has ended.
    pub(super) fn accepts_append(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        number: u64,
    ) -> bool {
        let writer = origin.node;
        if self.keeps_roster(shard) {
            return self.accepts_by_roster(shard, origin, number);
        }
        if number & SEALED == 0 {
            return false;
        }
        let term = term_of(writer, number & !SEALED);
        let Some(seal) = self.seal_after_promise(shard, writer, term) else {
            self.refuse_seal(step, writer, writer, term, &[shard]);
            return self.rules.broken(Mutant::OldSeals);
        };
        let seal = self.seal_after_choice(step, shard, writer, seal, term);
        self.keep_seal(step, shard, writer, seal);
        true
    }

    /// Whether the roster lets this node log a neighbour's entries of a term. If so, records the term of the log.
    fn accepts_by_roster(&mut self, shard: ShardId, origin: Origin, term: u64) -> bool {
        let kept = self.neighbours_of(shard);
        let takes = kept.is_some_and(|it| it.acceptor.takes(origin.node, term, &it.known));
        if let Some(held) = self.shards.get_mut(&shard).filter(|_| takes && term > 0) {
            held.logs.entry(origin).or_default().term = term;
        }
        takes
    }

    /// Rejects a ballot for a writer's logs, and reports the ballots that are promised in these shards.
    pub(crate) fn refuse_seal(
        &mut self,
        step: &mut Step<'_>,
        to: NodeId,
        writer: NodeId,
        ballot: Ballot,
        shards: &[ShardId],
    ) {
        let promised = |shard: &ShardId| Tail {
            ballot: self.seal_of(*shard, writer).promised,
            ..Tail::of(*shard)
        };
        let tails = shards.iter().map(promised).collect();
        self.send_seal(
            step,
            to,
            SealAttemptId { writer, ballot },
            SealStep::Refused,
            tails,
        );
    }

    /// Sends a seal message, unless it covers no shard.
    pub(crate) fn send_seal(
        &mut self,
        step: &mut Step<'_>,
        to: NodeId,
        attempt: SealAttemptId,
        seal_step: SealStep,
        tails: Vec<Tail>,
    ) {
        let SealAttemptId { writer, ballot } = attempt;
        if !tails.is_empty() {
            self.send(
                step,
                to,
                Message::Seal(Sealing {
                    writer,
                    ballot,
                    step: seal_step,
                    tails,
                }),
            );
        }
    }

    /// Handles a `Committed` or `Acknowledge` message. Ignores it if it comes from this region and names a different term.
    pub(crate) fn on_log_progress(&mut self, step: &mut Step<'_>, from: NodeId, word: &Message) {
        let is_same_term = |shard, origin, theirs, mutant| {
            self.term_for_messages(shard, origin) == theirs
                || !self.is_near(from)
                || self.rules.broken(mutant)
        };
        match *word {
            Message::Committed {
                shard,
                origin,
                seq,
                continuation,
            } if is_same_term(shard, origin, continuation, Mutant::VoidApplied) => {
                self.on_committed(step, from, shard, origin, seq);
            }
            Message::Acknowledge {
                shard,
                origin,
                seq,
                continuation,
            } if is_same_term(shard, origin, continuation, Mutant::VoidAcknowledged) => {
                self.on_acknowledge(step, from, shard, origin, seq);
            }
            _ => {}
        }
    }

    /// Sends the acknowledgements that were withheld until peers confirmed that this node's store has lost no data.
    pub(crate) fn acknowledge_region(&mut self, step: &mut Step<'_>) {
        let mut logs = Vec::new();
        for (shard, held) in &self.shards {
            if self.committers(*shard).is_some() && self.remembers_promises(*shard) {
                let open = held.logs.iter().filter(|(_, log)| log.logged > log.applied);
                logs.extend(open.map(|(origin, _)| (*shard, *origin)));
            }
        }
        for (shard, origin) in logs {
            self.acknowledge(step, shard, origin);
        }
    }

    /// Removes a writer's unapplied entries beyond the log ends in `tail`.
    pub(crate) fn cut_logs(&mut self, step: &mut Step<'_>, writer: NodeId, tail: &Tail) {
        let logs = self
            .shards
            .get(&tail.shard)
            .into_iter()
            .flat_map(|it| it.logs_of(writer));
        for origin in logs.map(|it| it.0).collect::<Vec<_>>() {
            self.cut_log(step, tail.shard, origin, tail.end(origin));
        }
    }

    /// Removes the unapplied entries of one log beyond `end`.
    pub(crate) fn cut_log(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        end: Seq,
    ) {
        let held = self.shards.get_mut(&shard);
        let log = held.and_then(|held| held.logs.get_mut(&origin));
        let Some(log) = log.filter(|log| log.logged > end.max(log.applied)) else {
            return;
        };
        let behind = end.max(log.applied) + 1..=log.logged;
        log.bytes -= log.bytes_of(log.logged - end.max(log.applied));
        log.logged = end.max(log.applied);
        debug_assert!(
            *behind.start() > log.applied,
            "a seal must not remove applied entries"
        );
        for seq in behind {
            step.delete(Family::Log, layout::entry(shard, origin, seq));
        }
        step.move_log(shard, origin);
    }
}
