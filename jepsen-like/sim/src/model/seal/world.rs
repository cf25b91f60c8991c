//! The replicas of one shard and the messages between them: the state of a schedule.

use hansa_consistency::key::NodeId;
use hansa_consistency::mutants::Mutant;
use hansa_consistency::quorum::Committers;

use super::ballots::{Attempt, Ballot, Seal, Step};
use super::ledger::Ledger;
use super::logs::{Entry, Log};
use super::vouching::{Heartbeat, Peer};
use crate::model::trace::Trace;

/// The maximum number of nodes. The last node of each schedule is in another region, and only reads.
pub(super) const NODES: usize = 7;

/// One value per node.
pub(super) type PerNode<T> = [T; NODES];

/// The stage of the shard's rebalancing. A shard that is not rebalanced stays in the first stage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum Stage {
    #[default]
    Learning,
    Joint,
    Moved,
}

/// Whether a replica remembers what it has promised.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ReplicaState {
    #[default]
    Voting,
    /// It has lost its disk, and takes no part in seals.
    Lost,
    /// It takes part again, but is *blank* for each log until it has accepted this ballot or a later one: it does not remember its
    /// votes.
    Blank(Ballot),
}

/// One node. Its logs, seals and attempts are indexed by writer.
#[derive(Default)]
pub(super) struct Replica {
    pub(super) logs: PerNode<Log>,
    pub(super) seals: PerNode<Seal>,
    pub(super) attempts: PerNode<Option<Attempt>>,
    /// The closed timestamp of each writer that came with pulled entries.
    pub(super) relayed: PerNode<u64>,
    pub(super) peers: PerNode<Peer>,
    /// The length of this node's log that each peer has acknowledged.
    pub(super) acknowledged: PerNode<usize>,
    /// The writes whose clients wait here.
    pub(super) waiting: Vec<usize>,
    pub(super) clock: u64,
    pub(super) stage: Stage,
    pub(super) standing: ReplicaState,
}

/// A message about a writer's log.
#[derive(Clone, Debug)]
pub(super) enum Body {
    /// A term, the number of committed entries, and the entries that follow them.
    Append(Ballot, usize, Vec<Entry>),
    /// A term, and the number of entries that the sender holds.
    Acknowledge(Ballot, usize),
    /// A term, and the number of committed entries.
    Committed(Ballot, usize),
    Pull,
    /// All that the sender has applied, and its closed timestamp.
    Entries(Vec<Entry>, u64),
    Heartbeat(Heartbeat),
    Seal(Ballot, Step),
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) from: usize,
    pub(super) to: usize,
    writer: usize,
    clock: u64,
    stage: Stage,
    pub(super) body: Body,
}

/// A node, and the writer whose log it is concerned with.
pub(super) type NodeAndWriter = (usize, usize);

pub(super) struct World {
    pub(super) nodes: Vec<Replica>,
    /// The region's replicas before and after the rebalancing.
    pub(super) sets: [Vec<NodeId>; 2],
    /// Indexed by stage.
    committers: [Committers; 3],
    /// Sent messages that have not entered the network yet.
    pub(super) sent: Vec<Message>,
    /// The step of the schedule, and by how much each wall clock is ahead of it.
    pub(super) now: u64,
    pub(super) skews: PerNode<u64>,
    /// The length of each writer's log when the writer completed the joint stage.
    pub(super) joint_ends: PerNode<Option<usize>>,
    broken: Option<Mutant>,
    pub(super) ledger: Ledger,
    pub(super) trace: Trace,
}

/// Returns a node's index in [`PerNode`].
pub(super) fn place(node: NodeId) -> usize {
    usize::from(node.0)
}

impl World {
    pub(super) fn new(sets: [Vec<NodeId>; 2], broken: Option<Mutant>, trace: Trace) -> World {
        let of = |sets: &[Vec<NodeId>]| Committers::new(sets.to_vec());
        let joint = usize::from(broken == Some(Mutant::CommittedByNew));
        let count = of(&sets).nodes().count() + 1;
        World {
            nodes: (0..count).map(|_| Replica::default()).collect(),
            committers: [of(&sets[..1]), of(&sets[joint..]), of(&sets[1..])],
            sets,
            sent: Vec::new(),
            now: 0,
            skews: PerNode::default(),
            joint_ends: PerNode::default(),
            broken,
            ledger: Ledger::default(),
            trace,
        }
    }

    pub(super) fn breaks(&self, rule: Mutant) -> bool {
        self.broken == Some(rule)
    }

    /// Returns the replicas that commit entries, according to a node's current stage.
    pub(super) fn committers(&self, me: usize) -> &Committers {
        &self.committers[self.nodes[me].stage as usize]
    }

    /// Returns whether `node` is a committer, according to `me`.
    pub(super) fn commits(&self, me: usize, node: usize) -> bool {
        self.committers(me).has(NodeId(node as u16))
    }

    /// Returns the number of nodes that may have written, according to `me`. These nodes have the lowest numbers.
    pub(super) fn writers(&self, me: usize) -> usize {
        match self.nodes[me].stage {
            Stage::Learning => self.sets[0].len(),
            Stage::Joint | Stage::Moved => self.nodes.len() - 1,
        }
    }

    pub(super) fn votes(&self, me: usize) -> bool {
        self.nodes[me].standing == ReplicaState::Voting
    }

    /// A new value of a node's hybrid clock.
    pub(super) fn tick(&mut self, me: usize) -> u64 {
        let clock = &mut self.nodes[me].clock;
        *clock = (*clock + 1).max(self.now + self.skews[me]);
        *clock
    }

    pub(super) fn latest_clock(&self) -> u64 {
        self.nodes.iter().fold(0, |most, it| most.max(it.clock))
    }

    pub(super) fn send(&mut self, (from, writer): NodeAndWriter, to: usize, body: Body) {
        let Replica { clock, stage, .. } = self.nodes[from];
        self.sent.push(Message {
            from,
            to,
            writer,
            clock,
            stage,
            body,
        });
    }

    /// Sends a message to all committers except the writer.
    pub(super) fn send_to_region(&mut self, at @ (me, writer): NodeAndWriter, body: &Body) {
        for to in 0..self.nodes.len() {
            if to != writer && self.commits(me, to) {
                self.send(at, to, body.clone());
            }
        }
    }

    pub(super) fn deliver(&mut self, message: Message) {
        let (from, me, clock) = (message.from, message.to, message.clock);
        let describe = || format!("{message:?}");
        self.trace.note(self.now, (from, me, clock), describe);
        self.learn_stage(me, message.stage);
        self.nodes[me].clock = self.nodes[me].clock.max(clock);
        let at = (me, message.writer);
        match message.body {
            Body::Append(term, first, entries) => self.on_append(at, term, first, &entries),
            Body::Acknowledge(term, end) => self.on_acknowledge(me, from, term, end),
            Body::Committed(term, end) => self.on_committed(at, term, end),
            Body::Pull => self.ship(at, from),
            Body::Entries(entries, closed) => self.on_entries(at, &entries, closed),
            Body::Heartbeat(heartbeat) => self.on_heartbeat(me, from, clock, &heartbeat),
            Body::Seal(..) if message.stage < self.nodes[me].stage => {}
            Body::Seal(ballot, step) => self.on_seal(at, from, ballot, step),
        }
    }

    /// Lets a node learn of a stage. When the joint stage ends, the node has fetched each writer's log up to the point at which
    /// the writer completed that stage.
    pub(super) fn learn_stage(&mut self, me: usize, stage: Stage) {
        let node = &mut self.nodes[me];
        if stage <= node.stage {
            return;
        }
        (node.stage, node.attempts) = (stage, PerNode::default());
        if node.standing != ReplicaState::Voting {
            node.standing = ReplicaState::Lost;
        }
        for (writer, end) in self.joint_ends.into_iter().enumerate() {
            if let Some(end) = end.filter(|_| stage == Stage::Moved) {
                let entries = self.ledger.committed[writer][..end].to_vec();
                self.take_run((me, writer), 0, &entries, end);
            }
        }
    }

    /// Discards a node's volatile state.
    pub(super) fn crash(&mut self, me: usize) {
        let (forgets_seals, votes) = (self.breaks(Mutant::SealNotDurable), self.votes(me));
        let node = &mut self.nodes[me];
        (node.attempts, node.acknowledged, node.waiting) = Default::default();
        for peer in &mut node.peers {
            *peer = peer.stored(&node.logs);
        }
        if forgets_seals {
            node.seals = PerNode::default();
        }
        if !votes {
            node.standing = ReplicaState::Lost;
        }
    }
}
