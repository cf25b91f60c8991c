//! Models the sealing of a log by its writer or by another replica of the region, as in the core's
//! `replica/membership/seal.rs`.

use hansa_consistency::mutants::Mutant;

use super::logs::Entry;
use super::world::{Body, NodeAndWriter, PerNode, ReplicaState, Stage, World, place};

/// Steps after which an attempt that has not ended may be replaced.
pub(super) const ATTEMPT_STEPS: u64 = 60;

/// A clock value and the node that chose it. Every writer starts in the term of the lowest ballot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Ballot(u64, usize);

/// A replica's ballot state for one writer's log.
#[derive(Clone, Copy, Default)]
pub(super) struct Seal {
    promised: Ballot,
    /// The ballot under which the replica holds its unapplied entries.
    accepted: Ballot,
    /// The newest of the writer's own ballots that is known to be chosen.
    pub(super) term: Ballot,
    /// The rebalancing stage in which the replica saw a ballot chosen. For a peer's log, `Some` means that the replica vouches
    /// for the peer.
    pub(super) chosen_in: Option<Stage>,
}

impl Seal {
    /// Returns whether the replica accepts entries of the current term.
    pub(super) fn is_open(&self) -> bool {
        self.promised == self.term
    }
}

/// The entries of a log that a replica holds or is asked to accept.
#[derive(Clone, Debug, Default)]
pub(super) struct Tail {
    accepted: Ballot,
    /// The newest term to which the entries may belong.
    term: Ballot,
    entries: Vec<Entry>,
}

/// A message about a ballot.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Prepare,
    Promised { tail: Tail, is_blank: bool },
    Accept(Tail),
    Accepted,
    Chosen { end: usize },
    Refused { promised: Ballot },
}

#[derive(Default)]
pub(super) struct Attempt {
    ballot: Ballot,
    begun: u64,
    /// For each replica that has promised, whether it is blank.
    promised: PerNode<Option<bool>>,
    /// The tail selected from the promises so far.
    tail: Tail,
    /// The replicas that have accepted the tail, or `None` before the accept phase.
    accepted: Option<PerNode<bool>>,
}

/// The acceptor's side.
impl World {
    fn has_say(&self, (me, writer): NodeAndWriter) -> bool {
        writer < self.writers(me) && (writer == me || self.commits(me, me))
    }

    fn is_blank(&self, (me, writer): NodeAndWriter) -> bool {
        let node = &self.nodes[me];
        matches!(node.standing, ReplicaState::Blank(below) if node.seals[writer].accepted < below)
    }

    pub(super) fn on_seal(&mut self, at: NodeAndWriter, from: usize, ballot: Ballot, step: Step) {
        let (me, writer) = at;
        if !self.has_say(at) || self.nodes[me].standing == ReplicaState::Lost {
            return;
        }
        match step {
            Step::Promised { tail, is_blank } => self.on_promised(at, from, ballot, tail, is_blank),
            Step::Accepted => self.on_accepted(at, from, ballot),
            Step::Refused { promised } => self.on_refused(at, from, ballot, promised),
            Step::Chosen { .. } if !self.promise(at, ballot) => {}
            _ if !self.promise(at, ballot) => self.refuse(at, from, ballot),
            Step::Prepare => self.send(at, from, Body::Seal(ballot, self.promised(at))),
            Step::Accept(tail) => {
                self.take_tail(at, &tail);
                let node = &mut self.nodes[me];
                if node.seals[writer].accepted < ballot {
                    node.seals[writer].accepted = ballot;
                    node.logs[writer].cut(tail.entries.len());
                }
                self.send(at, from, Body::Seal(ballot, Step::Accepted));
            }
            Step::Chosen { end } => {
                self.learn_chosen(at, ballot);
                self.apply(at, end);
                let node = &mut self.nodes[me];
                if ballot.1 != writer && node.logs[writer].applied >= end {
                    node.seals[writer].chosen_in = Some(node.stage);
                }
            }
        }
    }

    /// Promises a ballot, unless a higher ballot was promised. A replica that promises the writer's own ballot stops vouching
    /// for the writer.
    pub(super) fn promise(&mut self, (me, writer): NodeAndWriter, ballot: Ballot) -> bool {
        let ends_word = ballot.1 == writer && !self.breaks(Mutant::VouchesAfterPromise);
        let seal = &mut self.nodes[me].seals[writer];
        if ballot >= seal.promised {
            seal.promised = ballot;
            seal.chosen_in.take_if(|_| ends_word && writer != me);
        }
        ballot == seal.promised
    }

    /// Builds a promise. The writer knows which entries are committed, and reports only those.
    fn promised(&self, at @ (me, writer): NodeAndWriter) -> Step {
        let Seal { accepted, term, .. } = self.nodes[me].seals[writer];
        let log = &self.nodes[me].logs[writer];
        let mut entries = log.entries.clone();
        if writer == me {
            entries.truncate(log.applied);
        }
        let tail = Tail {
            accepted,
            term,
            entries,
        };
        let is_blank = self.is_blank(at);
        Step::Promised { tail, is_blank }
    }

    pub(super) fn refuse(&mut self, at: NodeAndWriter, to: usize, ballot: Ballot) {
        let promised = self.nodes[at.0].seals[at.1].promised;
        self.send(at, to, Body::Seal(ballot, Step::Refused { promised }));
    }

    /// Records that a ballot is chosen. Drops unapplied entries held under a lower ballot, because they may be void.
    pub(super) fn learn_chosen(&mut self, (me, writer): NodeAndWriter, chosen: Ballot) {
        let keeps_void = self.breaks(Mutant::VoidKept);
        let node = &mut self.nodes[me];
        let seal = &mut node.seals[writer];
        if seal.accepted < chosen && !keeps_void && !node.logs[writer].cut(0).is_empty() {
            self.ledger.count("tails dropped");
        }
        seal.accepted = seal.accepted.max(chosen);
        if chosen.1 == writer {
            seal.term = seal.term.max(chosen);
        }
    }

    /// Appends the missing entries of a tail. As in the core, existing entries are not compared with the tail.
    fn take_tail(&mut self, at: NodeAndWriter, tail: &Tail) {
        self.learn_chosen(at, tail.term);
        let held = &mut self.nodes[at.0].logs[at.1].entries;
        held.extend(tail.entries.iter().skip(held.len()));
    }
}

/// The proposer's side.
impl World {
    /// Returns whether a log must still be sealed by both replica sets of the joint stage.
    pub(super) fn lacks_joint_seal(&self, (me, writer): NodeAndWriter) -> bool {
        let node = &self.nodes[me];
        node.stage == Stage::Joint && node.seals[writer].chosen_in != Some(Stage::Joint)
    }

    /// Starts a seal of a writer's log if one is needed. `is_gone` means that the writer is suspected of having failed.
    pub(super) fn seal_if_needed(&mut self, at @ (me, writer): NodeAndWriter, is_gone: bool) {
        let (node, seal) = (&self.nodes[me], self.nodes[me].seals[writer]);
        let is_due = match (writer == me, is_gone) {
            (true, _) if !self.votes(me) => self.is_blank(at),
            (true, _) => !seal.is_open() || self.lacks_joint_seal(at),
            (false, true) => seal.chosen_in.is_none() || self.lacks_joint_seal(at),
            (false, false) => !seal.is_open(),
        };
        let attempt = node.attempts[writer].as_ref();
        let is_busy = attempt.is_some_and(|it| self.now < it.begun + ATTEMPT_STEPS);
        if !is_due || is_busy || !self.has_say(at) || node.standing == ReplicaState::Lost {
            return;
        }
        if writer != me && !is_gone {
            // The writer is back, and may not know that it needs a new term.
            return self.refuse(at, writer, Ballot::default());
        }
        let ballot = Ballot(self.tick(me), me);
        self.nodes[me].attempts[writer] = Some(Attempt {
            ballot,
            begun: self.now,
            ..Attempt::default()
        });
        self.send_to_region(at, &Body::Seal(ballot, Step::Prepare));
        if writer == me && self.promise(at, ballot) {
            self.on_seal(at, me, ballot, self.promised(at));
        }
    }

    fn take_attempt(&mut self, (me, writer): NodeAndWriter, ballot: Ballot) -> Option<Attempt> {
        self.nodes[me].attempts[writer].take_if(|it| it.ballot == ballot)
    }

    fn on_promised(
        &mut self,
        at: NodeAndWriter,
        from: usize,
        ballot: Ballot,
        told: Tail,
        is_blank: bool,
    ) {
        let Some(mut attempt) = self.take_attempt(at, ballot) else {
            return;
        };
        let (tail, promised) = (&mut attempt.tail, &mut attempt.promised);
        if attempt.accepted.is_none() {
            promised[from] = Some(is_blank && !self.breaks(Mutant::BlankCounts));
            if told.accepted == tail.accepted || self.breaks(Mutant::Longest) {
                tail.term = tail.term.max(told.term);
                let longer = told.entries.iter().skip(tail.entries.len());
                tail.entries.extend(longer);
            } else if told.accepted > tail.accepted {
                *tail = told;
            }
            let answered = |it| promised[place(it)].is_some();
            let remembers = |it| promised[place(it)] == Some(false);
            let is_covered = self.committers(at.0).are_covered(answered, remembers);
            if (is_covered || self.breaks(Mutant::SealsAlone)) && self.promise(at, ballot) {
                // A writer that has not lost data already holds every tail that can be selected.
                if at.0 != at.1 || !self.votes(at.0) {
                    self.take_tail(at, tail);
                }
                let held = self.nodes[at.0].logs[at.1].entries.iter();
                tail.entries = held.take(tail.entries.len()).copied().collect();
                self.send_to_region(at, &Body::Seal(ballot, Step::Accept(tail.clone())));
                attempt.accepted = Some(PerNode::default());
            }
        }
        self.nodes[at.0].attempts[at.1] = Some(attempt);
        // The writer gets no accept request. It accepts when its own acceptance makes its ballot chosen.
        self.on_accepted(at, at.1, ballot);
    }

    fn on_accepted(&mut self, at @ (me, writer): NodeAndWriter, from: usize, ballot: Ballot) {
        let Some(mut attempt) = self.take_attempt(at, ballot) else {
            return;
        };
        let may_accept = writer != me || self.nodes[me].seals[me].promised == ballot;
        let is_chosen = attempt.accepted.as_mut().is_some_and(|accepted| {
            accepted[from] = from != writer || writer == me;
            self.committers(me).reached(|it| accepted[place(it)]) || self.breaks(Mutant::SaysEarly)
        });
        if !is_chosen || !may_accept {
            self.nodes[me].attempts[writer] = Some(attempt);
            return;
        }
        let end = attempt.tail.entries.len();
        self.send_to_region(at, &Body::Seal(ballot, Step::Chosen { end }));
        if writer != me {
            return self.ledger.count("logs sealed by neighbours");
        }
        let node = &mut self.nodes[me];
        let seal = &mut node.seals[me];
        (seal.accepted, seal.term, seal.chosen_in) = (ballot, ballot, Some(node.stage));
        self.ledger.count("terms begun");
        self.rewrite_tail(me, end);
    }

    /// Handles a rejection. If the other replica promised a ballot above the writer's term, the writer needs a new term.
    /// Otherwise the writer announces its current term.
    fn on_refused(
        &mut self,
        at @ (me, writer): NodeAndWriter,
        from: usize,
        ballot: Ballot,
        promised: Ballot,
    ) {
        if promised > ballot {
            self.take_attempt(at, ballot);
        }
        let seal = self.nodes[me].seals[writer];
        if writer == me && promised > seal.promised {
            self.nodes[me].seals[me].promised = promised;
        } else if writer == me && seal.is_open() {
            self.send(at, from, Body::Seal(seal.term, Step::Chosen { end: 0 }));
        }
    }
}

/// Recovery from a lost disk.
impl World {
    /// Advances the recovery of a node that lost its disk. It rejects all earlier ballots, and votes again once it is no
    /// longer blank for any log.
    pub(super) fn come_back(&mut self, me: usize) {
        let is_blank = |writer| self.has_say((me, writer)) && self.is_blank((me, writer));
        match self.nodes[me].standing {
            ReplicaState::Lost => {
                // The core instead waits until its wall clock exceeds every value that any clock can have reached.
                self.nodes[me].clock = self.latest_clock();
                let promised = match self.breaks(Mutant::ForgetsPromises) {
                    true => Ballot::default(),
                    false => Ballot(self.tick(me), me),
                };
                let node = &mut self.nodes[me];
                node.standing = ReplicaState::Blank(promised);
                for (log, seal) in node.logs.iter_mut().zip(&mut node.seals) {
                    log.cut(0);
                    *seal = Seal::default();
                    seal.promised = promised;
                }
            }
            ReplicaState::Blank(_) if !(0..self.writers(me)).any(is_blank) => {
                self.nodes[me].standing = ReplicaState::Voting;
                self.ledger.count("nodes readmitted");
            }
            ReplicaState::Blank(_) | ReplicaState::Voting => {}
        }
    }
}
