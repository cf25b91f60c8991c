//! Models closed timestamps, which a writer states itself or its region vouches for, as in the core's
//! `replica/sessions/heartbeat.rs` and `vouching.rs`.

use hansa_consistency::mutants::Mutant;

use super::logs::Log;
use super::world::{Body, NodeAndWriter, PerNode, Replica, World, place};

#[derive(Clone, Debug)]
pub(super) struct Heartbeat {
    votes: bool,
    /// The end of the sender's own log, and of those for whose writers it vouches.
    ends: PerNode<Option<usize>>,
}

/// What a node has of one peer's heartbeats.
#[derive(Clone, Copy, Default)]
pub(super) struct Peer {
    /// The clock of the one read last. It counts when the stated ends are applied, and until then `before` does.
    newest: u64,
    before: u64,
    stated: PerNode<usize>,
    vouches_for: PerNode<bool>,
}

impl Peer {
    /// Up to when the peer's word counts at a node that holds these logs.
    fn known(&self, logs: &PerNode<Log>) -> u64 {
        let mut ends = logs.iter().zip(self.stated);
        match ends.all(|(log, end)| log.applied >= end) {
            true => self.newest,
            false => self.before,
        }
    }

    /// What is left of it after a restart.
    pub(super) fn stored(&self, logs: &PerNode<Log>) -> Peer {
        Peer {
            newest: self.known(logs),
            ..Peer::default()
        }
    }
}

impl World {
    /// A node sends a heartbeat to all others.
    pub(super) fn beat(&mut self, me: usize) {
        self.tick(me);
        let Replica { logs, seals, .. } = &self.nodes[me];
        let ends = std::array::from_fn(|writer| match writer == me {
            true => Some(logs[me].entries.len()),
            false => seals[writer].chosen_in.map(|_| logs[writer].applied),
        });
        let votes = self.votes(me);
        for to in (0..self.nodes.len()).filter(|it| *it != me) {
            self.send((me, me), to, Body::Heartbeat(Heartbeat { votes, ends }));
        }
    }

    pub(super) fn on_heartbeat(&mut self, me: usize, from: usize, clock: u64, beat: &Heartbeat) {
        let trusted = beat.votes || self.breaks(Mutant::TrustsWhoeverStarts);
        let over_gaps = self.breaks(Mutant::HeartbeatOverGap);
        let overtaken_believed = self.breaks(Mutant::OvertakenBelieved);
        let Replica { logs, peers, .. } = &mut self.nodes[me];
        let peer = &mut peers[from];
        peer.before = peer.known(logs);
        // The ends of a heartbeat that was overtaken, and its word for others, hold at its own clock only.
        if beat.votes && !overtaken_believed {
            (peer.before, peer.newest) = (peer.before.min(clock), clock);
        }
        if trusted {
            peer.newest = peer.newest.max(clock);
        }
        for (writer, end) in beat.ends.into_iter().enumerate() {
            peer.vouches_for[writer] = end.is_some() && writer != from && beat.votes;
            if let Some(end) = end.filter(|_| !over_gaps) {
                // A log may have ended before what was stated of it. Who has lost data takes nothing back.
                let kept = if beat.votes { 0 } else { peer.stated[writer] };
                peer.stated[writer] = end.max(kept);
            }
        }
        // The ledger judges whatever the node might tell a session now.
        for writer in (0..self.writers(me)).filter(|it| beat.ends[*it].is_some()) {
            self.closed_timestamp((me, writer));
        }
    }

    /// Up to when a majority has vouched for a writer, with ends that are applied here.
    fn vouched_timestamp(&self, (me, writer): NodeAndWriter) -> Option<u64> {
        let node = &self.nodes[me];
        let words: PerNode<Option<u64>> = std::array::from_fn(|by| {
            let peer = &node.peers[by];
            let has_ends = node.logs[writer].applied >= peer.stated[writer]
                || self.breaks(Mutant::VouchedWithoutEnds);
            match by == me {
                true => {
                    (self.votes(me) && node.seals[writer].chosen_in.is_some()).then_some(u64::MAX)
                }
                false => (peer.vouches_for[writer] && has_ends).then(|| peer.known(&node.logs)),
            }
        });
        let (committers, word) = (self.committers(me), |by| words[place(by)]);
        match self.breaks(Mutant::VouchedByOne) {
            true => committers.nodes().filter_map(word).max(),
            false => committers.reached_value(word),
        }
    }

    /// Up to which clock value a node believes to have applied all that a writer will ever commit. The ledger holds it to that.
    pub(super) fn closed_timestamp(&mut self, at @ (me, writer): NodeAndWriter) -> u64 {
        let (node, log) = (&self.nodes[me], &self.nodes[me].logs[writer]);
        let closed = if writer != me {
            let told = node.relayed[writer].max(node.peers[writer].known(&node.logs));
            let vouched = self.vouched_timestamp(at).filter(|it| *it > told);
            vouched
                .inspect(|_| self.ledger.count("timestamps vouched for"))
                .unwrap_or(told)
        } else if self.votes(me) {
            let uncommitted = log.entries.get(log.applied);
            uncommitted.map_or(u64::MAX, |it| it.clock - 1)
        } else {
            0
        };
        let closed = closed.min(node.clock);
        self.ledger.closed(at, log.applied, closed);
        closed
    }

    /// A session reads at a node, if that believes to have all that its token names.
    pub(super) fn read(&mut self, me: usize, session: usize) {
        let token = self.ledger.token(session);
        self.nodes[me].clock = self.nodes[me].clock.max(token);
        match (0..self.writers(me)).all(|writer| self.closed_timestamp((me, writer)) >= token) {
            true => self.ledger.read(me, session, &self.nodes[me].logs),
            false => self.ledger.count("session reads put off"),
        }
    }
}
