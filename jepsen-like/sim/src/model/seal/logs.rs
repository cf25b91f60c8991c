//! How entries are appended in a term, committed and applied: `replica/logs/append.rs` and `term.rs` of the core.

use hansa_consistency::mutants::Mutant;

use super::ballots::Ballot;
use super::world::{Body, NodeAndWriter, Stage, World, place};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Entry {
    /// Identifies the write, regardless of its position in the log.
    pub(super) write: usize,
    pub(super) clock: u64,
}

/// A writer's log as one replica holds it.
#[derive(Default)]
pub(super) struct Log {
    pub(super) entries: Vec<Entry>,
    /// The number of entries that are known to be committed, and are visible.
    pub(super) applied: usize,
}

impl Log {
    /// Removes and returns the unapplied entries after `end`.
    pub(super) fn cut(&mut self, end: usize) -> Vec<Entry> {
        let end = end.clamp(self.applied, self.entries.len());
        self.entries.split_off(end)
    }
}

impl World {
    /// Handles a client's write at a node, if the node serves the shard.
    pub(super) fn write(&mut self, me: usize) {
        let serving = &self.sets[usize::from(self.nodes[me].stage == Stage::Moved)];
        if self.votes(me) && serving.iter().any(|it| place(*it) == me) {
            let (write, clock) = (self.now as usize, self.tick(me));
            self.nodes[me].logs[me].entries.push(Entry { write, clock });
            self.nodes[me].waiting.push(write);
            self.push(me);
        }
    }

    fn may_commit(&self, me: usize) -> bool {
        self.nodes[me].seals[me].is_open() || self.breaks(Mutant::CommitsBetweenTerms)
    }

    /// Sends a writer's uncommitted entries to its region, unless the writer is between terms.
    pub(super) fn push(&mut self, me: usize) {
        self.commit_held(me);
        let (log, term) = (&self.nodes[me].logs[me], self.nodes[me].seals[me].term);
        if self.may_commit(me) && log.applied < log.entries.len() {
            let append = Body::Append(term, log.applied, log.entries[log.applied..].to_vec());
            self.send_to_region((me, me), &append);
        }
    }

    pub(super) fn on_append(
        &mut self,
        at: NodeAndWriter,
        term: Ballot,
        first: usize,
        entries: &[Entry],
    ) {
        let (me, writer) = at;
        if !self.commits(me, me) {
            return;
        }
        if self.promise(at, term) {
            self.learn_chosen(at, term);
        } else {
            self.refuse(at, writer, term);
            if !self.breaks(Mutant::OldSeals) {
                return;
            }
        }
        match first <= self.nodes[me].logs[writer].entries.len() {
            true => self.take_run(at, first, entries, first),
            false => self.send(at, writer, Body::Pull),
        }
        self.acknowledge(at);
    }

    /// Stores consecutive entries from the position `first`, overwriting unapplied entries, and then applies the log up to
    /// `committed`.
    pub(super) fn take_run(
        &mut self,
        at: NodeAndWriter,
        first: usize,
        entries: &[Entry],
        committed: usize,
    ) {
        let log = &mut self.nodes[at.0].logs[at.1];
        for (seq, entry) in (first..).zip(entries) {
            match log.entries.get_mut(seq) {
                Some(held) if seq >= log.applied => *held = *entry,
                Some(_) => {}
                None => log.entries.push(*entry),
            }
        }
        self.apply(at, committed);
    }

    /// Applies the stored entries of a log up to `end`. The writer also answers its waiting clients.
    pub(super) fn apply(&mut self, at @ (me, writer): NodeAndWriter, end: usize) {
        self.check_majority(at, end);
        let node = &mut self.nodes[me];
        let log = &mut node.logs[writer];
        for entry in log.entries.iter().take(end).skip(log.applied) {
            self.ledger.shown(at, log.applied, *entry);
            log.applied += 1;
            node.clock = node.clock.max(entry.clock);
            if let Some(waits) = node.waiting.iter().position(|it| *it == entry.write) {
                node.waiting.remove(waits);
                self.ledger.answered(writer, log.applied, *entry);
            }
        }
    }

    fn acknowledge(&mut self, at @ (me, writer): NodeAndWriter) {
        let (log, seal) = (&self.nodes[me].logs[writer], self.nodes[me].seals[writer]);
        let takes = (seal.is_open() || self.breaks(Mutant::OldSeals)) && self.votes(me);
        if writer != me && (takes || !self.commits(me, me)) {
            self.send(at, writer, Body::Acknowledge(seal.term, log.entries.len()));
        }
    }

    pub(super) fn on_acknowledge(&mut self, me: usize, from: usize, term: Ballot, end: usize) {
        if term == self.nodes[me].seals[me].term || self.breaks(Mutant::VoidAcknowledged) {
            let node = &mut self.nodes[me];
            let held = end.min(node.logs[me].entries.len());
            node.acknowledged[from] = node.acknowledged[from].max(held);
            self.commit_held(me);
        }
    }

    /// A writer commits its log as far as a majority holds it.
    fn commit_held(&mut self, me: usize) {
        let node = &self.nodes[me];
        let (log, term) = (&node.logs[me], node.seals[me].term);
        if log.applied == log.entries.len() || !self.may_commit(me) {
            return;
        }
        let holds = |it| match it == me || self.breaks(Mutant::CommittedAlone) {
            true => Some(log.entries.len()),
            false => Some(node.acknowledged[it]),
        };
        let end = self.committers(me).reached_value(|it| holds(place(it)));
        if let Some(end) = end.filter(|it| *it > log.applied) {
            self.apply((me, me), end);
            self.send_to_region((me, me), &Body::Committed(term, end));
            self.ship((me, me), self.nodes.len() - 1);
        }
    }

    pub(super) fn on_committed(&mut self, at: NodeAndWriter, term: Ballot, end: usize) {
        if term == self.nodes[at.0].seals[at.1].term || self.breaks(Mutant::VoidApplied) {
            self.apply(at, end);
        }
    }

    /// Sends a log's applied entries and its closed timestamp.
    pub(super) fn ship(&mut self, at @ (me, writer): NodeAndWriter, to: usize) {
        let closed = self.closed_timestamp(at);
        let log = &self.nodes[me].logs[writer];
        let entries = log.entries[..log.applied].to_vec();
        self.send(at, to, Body::Entries(entries, closed));
    }

    pub(super) fn on_entries(
        &mut self,
        at @ (me, writer): NodeAndWriter,
        entries: &[Entry],
        closed: u64,
    ) {
        if entries.len() > self.nodes[me].logs[writer].applied {
            self.take_run(at, 0, entries, entries.len());
            self.acknowledge(at);
        }
        self.nodes[me].relayed[writer] = self.nodes[me].relayed[writer].max(closed);
    }

    /// Begins a writer's new term after `end`, and rewrites the later entries with new clock values.
    pub(super) fn rewrite_tail(&mut self, me: usize, end: usize) {
        self.apply((me, me), end);
        self.nodes[me].acknowledged.fill(0);
        let rest = self.nodes[me].logs[me].cut(end);
        if !self.votes(me) || self.breaks(Mutant::RestDropped) {
            return;
        }
        for mut entry in rest {
            if !self.breaks(Mutant::KeepsClocks) {
                entry.clock = self.tick(me);
            }
            self.nodes[me].logs[me].entries.push(entry);
            self.ledger.count("entries written again");
        }
        self.push(me);
    }
}
