//! Models closed timestamps, which a writer states itself or its region vouches for, as in the core's
//! `replica/sessions/heartbeat.rs` and `vouching.rs`.

use hansa_consistency::mutants::Mutant;

use super::logs::Log;
use super::world::{Body, NodeAndWriter, PerNode, Replica, World, place};

#[derive(Clone, Debug)]
pub(super) struct Heartbeat {
    votes: bool,
    /// The end of the sender's own log, and of each log whose writer the sender vouches for.
    ends: PerNode<Option<usize>>,
}

/// A node's state from one peer's heartbeats.
#[derive(Clone, Copy, Default)]
pub(super) struct Peer {
    /// The clock of the latest heartbeat received. It takes effect once the stated log ends are applied. Until then, `before`
    /// applies.
    newest: u64,
    before: u64,
    stated: PerNode<usize>,
    vouches_for: PerNode<bool>,
}

impl Peer {
    /// Returns the time up to which the peer's heartbeats are valid at a node with these logs.
    fn known(&self, logs: &PerNode<Log>) -> u64 {
        let mut ends = logs.iter().zip(self.stated);
        match ends.all(|(log, end)| log.applied >= end) {
            true => self.newest,
            false => self.before,
        }
    }

    /// Returns the part of this state that survives a restart.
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
        // A heartbeat may arrive out of order. Its log ends and its vouching are valid only at its own clock.
        if beat.votes && !overtaken_believed {
            (peer.before, peer.newest) = (peer.before.min(clock), clock);
        }
        if trusted {
            peer.newest = peer.newest.max(clock);
        }
        for (writer, end) in beat.ends.into_iter().enumerate() {
            peer.vouches_for[writer] = end.is_some() && writer != from && beat.votes;
            if let Some(end) = end.filter(|_| !over_gaps) {
                // A log may end earlier than previously stated, but a node that lost its data cannot retract a stated end.
                let kept = if beat.votes { 0 } else { peer.stated[writer] };
                peer.stated[writer] = end.max(kept);
            }
        }
        // Let the ledger check every closed timestamp that the node could now use for a session.
        for writer in (0..self.writers(me)).filter(|it| beat.ends[*it].is_some()) {
            self.closed_timestamp((me, writer));
        }
    }

    /// Returns the time up to which a majority has vouched for a writer, with log ends that this node has applied.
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

    /// Returns the clock value up to which a node believes it has applied everything that a writer will ever commit. The ledger
    /// checks this belief.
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

    /// Serves a session's read at a node, if the node's closed timestamps cover the session's token.
    pub(super) fn read(&mut self, me: usize, session: usize) {
        let token = self.ledger.token(session);
        self.nodes[me].clock = self.nodes[me].clock.max(token);
        match (0..self.writers(me)).all(|writer| self.closed_timestamp((me, writer)) >= token) {
            true => self.ledger.read(me, session, &self.nodes[me].logs),
            false => self.ledger.count("session reads put off"),
        }
    }
}
