//! A global record of the entries and closed timestamps that replicas have exposed, and the invariants over it. A
//! violation begins with the name of an invariant:
//!
//! - `replaced`: each log position exposes the same entry on all replicas, forever.
//! - `twice`: a write appears at only one position.
//! - `minority`: when an entry is first exposed, a majority has it, counting replicas that have since lost their disks.
//! - `closed`: a replica that accepts a closed timestamp has applied every entry that ever commits at or below it.
//! - `session`: a read includes everything that its session has written or seen.
//! - `quiet`: at the end, every live node votes, has every exposed entry, has answered its clients and serves every
//!   session.

use std::collections::BTreeMap;

use hansa_consistency::quorum::is_majority;

use super::logs::{Entry, Log};
use super::world::{NodeAndWriter, PerNode, World, place};

/// How many sessions write and read.
pub(super) const SESSIONS: usize = 3;

#[derive(Default)]
pub(super) struct Ledger {
    /// The prefix of each writer's log that any node has exposed.
    pub(super) committed: PerNode<Vec<Entry>>,
    /// The highest closed timestamp that any node has accepted for each writer.
    closed: PerNode<u64>,
    /// The token of each session, and how far it has seen each log.
    sessions: [(u64, PerNode<usize>); SESSIONS],
    /// How often each path was taken, to verify the coverage of the schedules.
    pub(super) paths: BTreeMap<&'static str, u64>,
    /// The first violation.
    pub(super) violation: Option<String>,
}

impl Ledger {
    pub(super) fn count(&mut self, path: &'static str) {
        *self.paths.entry(path).or_default() += 1;
    }

    pub(super) fn violated(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    /// Records that a node applies an entry at the position `seq`.
    pub(super) fn shown(&mut self, (me, writer): NodeAndWriter, seq: usize, entry: Entry) {
        let (log, closed) = (&mut self.committed[writer], self.closed[writer]);
        let is_same = |it: &Entry| it.write == entry.write;
        let what = match log.get(seq) {
            Some(first) if *first == entry => return,
            Some(first) => format!("replaced: {first:?} was shown"),
            None if log.iter().any(is_same) => "twice: the write was shown".to_owned(),
            None if entry.clock <= closed => format!("closed: {closed} was believed"),
            None => return log.push(entry),
        };
        let what = format!("{what}; node {me} has {entry:?} at {seq} of log {writer}");
        self.violated(what);
    }

    /// Records that a node believes its `applied` entries of a log to be complete up to the timestamp `closed`.
    pub(super) fn closed(&mut self, (me, writer): NodeAndWriter, applied: usize, closed: u64) {
        self.closed[writer] = self.closed[writer].max(closed);
        let mut lacking = self.committed[writer].iter().skip(applied);
        if let Some(entry) = lacking.find(|it| it.clock <= closed) {
            let what = format!("closed: node {me} believes {closed} of log {writer}");
            self.violated(format!("{what}, and lacks {entry:?}"));
        }
    }

    /// Records that the write ending at the log position `end` was acknowledged to its session.
    pub(super) fn answered(&mut self, writer: usize, end: usize, entry: Entry) {
        let (token, seen) = &mut self.sessions[entry.write % SESSIONS];
        (*token, seen[writer]) = (entry.clock.max(*token), end.max(seen[writer]));
        self.count("writes answered");
    }

    pub(super) fn token(&self, session: usize) -> u64 {
        self.sessions[session].0
    }

    /// Records that a session reads a node's applied entries.
    pub(super) fn read(&mut self, me: usize, session: usize, logs: &PerNode<Log>) {
        let (token, seen) = &mut self.sessions[session];
        let goes_back = logs.iter().zip(*seen).any(|(log, end)| log.applied < end);
        let shown = logs.iter().flat_map(|it| &it.entries[..it.applied]);
        *token = shown.fold(*token, |most, it| most.max(it.clock));
        *seen = logs.each_ref().map(|it| it.applied);
        self.count("session reads served");
        if goes_back {
            self.violated(format!("session: {session} goes back at node {me}"));
        }
    }
}

impl World {
    /// Checks, before a node exposes a log up to `end`, that the newly exposed entries would survive the loss of any
    /// minority.
    pub(super) fn check_majority(&mut self, (me, writer): NodeAndWriter, end: usize) {
        let entry = |node: usize, seq| self.nodes[node].logs[writer].entries.get(seq);
        let is_held = |seq: &usize| {
            let holds = |it| entry(place(it), *seq) == entry(me, *seq) || !self.votes(place(it));
            entry(me, *seq).is_none() || self.sets.iter().any(|set| is_majority(set, holds))
        };
        if let Some(seq) = (self.ledger.committed[writer].len()..end).find(|it| !is_held(it)) {
            let what = format!("minority: node {me} shows place {seq} of log {writer}");
            self.ledger.violated(what);
        }
    }
}
