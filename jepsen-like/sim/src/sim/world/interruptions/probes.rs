//! Tests whether a node keeps its promises, by sending it requests with a lower ballot.
//!
//! A broken promise shows only if a lower ballot arrives before a higher one. After a restart, that almost never happens by chance:
//! the older requests are gone by the time the node votes again, and new ballots are higher. A *probe* is a request with a ballot just
//! below a promise that the node has sent. A correct node rejects it and changes no vote. Otherwise its answer violates W1 or W2
//! (`sim/wire.rs`).
//!
//! A probe is a message of the node to itself, so it has no effect on the node's view of its peers. It has the epoch and the
//! configuration version of the promise, so the node ignores it if recovery or rebalancing has released the node from that promise.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::NodeId;
use hansa_consistency::message::{Delegated, Envelope, Message, Vote};
use hansa_consistency::register::Executed;
use hansa_consistency::version::{Ballot, Origin};

/// The number of a node's last promises that are probed after each restart. It exceeds the promises that a node sends between two syncs.
const RECENT_MAX: usize = 8;
/// One in this many promises is also probed without a restart.
const ONE_IN: u64 = 64;
/// The delay of such a probe, in microseconds. It lets the node's clock advance, which orders the answer after the promise.
const DELAY_US: u64 = 2_000;

/// A promise that has left its node.
#[derive(Debug)]
struct Promise {
    vote: Vote,
    ballot: Ballot,
    incarnation: u32,
    configuration: u64,
    /// The start in which the promise was sent, or last probed.
    start: u64,
}

impl Promise {
    /// The probes for the run of the node that has sent `current`: one for each handler that the node can call with its own messages.
    fn probes(&self, current: &Envelope) -> [Envelope; 3] {
        let node = current.from;
        // No proposer of the strong register has the incarnation 0, and no round has the number 0.
        let ballot = Ballot {
            n: self.ballot.n.saturating_sub(1),
            origin: Origin {
                node,
                incarnation: 0,
            },
        };
        let vote = Vote {
            round: 0,
            ..self.vote.clone()
        };
        let accept = Message::Accept {
            vote: vote.clone(),
            ballot,
            value: Arc::default(),
            next: None,
        };
        let delegated = Message::Delegated(Delegated {
            vote: vote.clone(),
            ballot,
            next: None,
            executed: Executed {
                value: Arc::default(),
                outcomes: Vec::new(),
                absorbed: false,
                recalled: false,
                moment: Hlc::ZERO,
            },
            accepted: vec![node],
            back: vec![node],
        });
        [accept, delegated, Message::Prepare { vote, ballot }].map(|message| Envelope {
            configuration: self.configuration,
            clocks: None,
            also: Vec::new(),
            omitted: Vec::new(),
            message,
            ..*current
        })
    }
}

/// The recent promises of all nodes.
#[derive(Debug, Default)]
pub(super) struct Probes {
    recent: BTreeMap<NodeId, VecDeque<Promise>>,
    count: u64,
}

impl Probes {
    /// Records the promise in an envelope. Returns the probes for its sender, each with a delay in microseconds.
    pub(super) fn after_promise(
        &mut self,
        envelope: &Envelope,
        vote: &Vote,
        ballot: Ballot,
    ) -> Vec<(u64, Envelope)> {
        let promise = Promise {
            vote: vote.clone(),
            ballot,
            incarnation: envelope.incarnation,
            configuration: envelope.configuration,
            start: envelope.start,
        };
        self.count += 1;
        let mut probes = Vec::new();
        if self.count.is_multiple_of(ONE_IN) {
            probes.extend(promise.probes(envelope).map(|it| (DELAY_US, it)));
        }
        let recent = self.recent.entry(envelope.from).or_default();
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back(promise);
        probes
    }

    /// Returns the probes for a node that has sent a heartbeat as a voter, and has never lost data. The first such heartbeat after a
    /// restart leaves as soon as the node votes, so the probes arrive before its peers' requests.
    pub(super) fn after_heartbeat(&mut self, envelope: &Envelope) -> Vec<(u64, Envelope)> {
        let mut probes = Vec::new();
        for promise in self.recent.entry(envelope.from).or_default() {
            if promise.start != envelope.start && promise.incarnation == envelope.incarnation {
                promise.start = envelope.start;
                probes.extend(promise.probes(envelope).map(|it| (0, it)));
            }
        }
        probes
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::{ClusterId, KeyspaceId, Row};
    use hansa_consistency::version::ShardEpoch;

    use super::*;

    const PROMISED: Ballot = Ballot {
        n: 9,
        origin: Origin {
            node: NodeId(0),
            incarnation: 1,
        },
    };

    fn envelope(start: u64, incarnation: u32, configuration: u64) -> Envelope {
        Envelope {
            cluster: ClusterId(1),
            from: NodeId(2),
            start,
            incarnation,
            store_sequence: 0,
            configuration,
            hlc: Hlc(9),
            clocks: None,
            marks_weak_writes: false,
            omitted: Vec::new(),
            also: Vec::new(),
            message: Message::StartAsk,
        }
    }

    fn promise(probes: &mut Probes) -> Vec<(u64, Envelope)> {
        let vote = Vote {
            row: Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap(),
            epoch: ShardEpoch::default(),
            round: 7,
        };
        probes.after_promise(&envelope(1, 1, 3), &vote, PROMISED)
    }

    #[test]
    fn promise_is_probed_once_after_each_restart_of_the_same_store() {
        let mut probes = Probes::default();
        assert!(promise(&mut probes).is_empty());
        assert!(probes.after_heartbeat(&envelope(1, 1, 3)).is_empty());
        for start in [2, 3] {
            let sent = probes.after_heartbeat(&envelope(start, 1, 4));
            let names: Vec<&str> = sent.iter().map(|it| it.1.message.name()).collect();
            assert_eq!(names, ["accept", "delegated", "prepare"]);
            let probe = &sent[0].1;
            assert_eq!(
                (probe.from, probe.start, probe.configuration),
                (NodeId(2), start, 3)
            );
            assert!(matches!(probe.message, Message::Accept { ballot, .. } if ballot < PROMISED));
            assert!(probes.after_heartbeat(&envelope(start, 1, 4)).is_empty());
        }
        assert!(probes.after_heartbeat(&envelope(4, 2, 4)).is_empty());
    }

    #[test]
    fn number_of_probes_is_bounded() {
        let mut probes = Probes::default();
        let without_restart: usize = (0..ONE_IN).map(|_| promise(&mut probes).len()).sum();
        assert_eq!(without_restart, 3);
        assert_eq!(
            probes.after_heartbeat(&envelope(2, 1, 3)).len(),
            3 * RECENT_MAX
        );
    }
}
