//! Checks the protocol's rules against the messages that nodes really send, across restarts.
//!
//! The [`Observer`] sees every envelope when it leaves its node, including messages to the node itself and messages that the network
//! then drops. It never queries a replica, draws a random number or sends a message. Its violations have the property `wire`.
//!
//! | Rule | Statement | File |
//! | --- | --- | --- |
//! | W1 | An acceptor does not accept a ballot below an earlier promise or acceptance. | `acceptors.rs` |
//! | W2 | An acceptor does not promise a ballot below an earlier promise or acceptance. | `acceptors.rs` |
//! | W3 | An acceptor does not report an older accepted ballot than it has announced. | `acceptors.rs` |
//! | W4 | A ballot has one value. | `proposers.rs` |
//! | W5 | After a restart, a proposer's ballots are above all that it has used or reserved. | `proposers.rs` |
//! | W6 | A value is proposed for a row only after a quorum has promised its ballot in the same shard epoch. | `register.rs` |
//! | W7 | An acceptor does not return to an older shard epoch. | `register.rs` |
//! | W8 | A log position has one committed entry. | `logs.rs` |
//! | W9 | A replica's acknowledged and applied positions do not go back. | `positions.rs` |
//! | W10 | The closed timestamp in a writer's heartbeats does not go back. | `closed.rs` |
//! | W11 | No entry appears at or below a closed timestamp that does not cover it. | `closed.rs` |
//! | W12 | A node's start number rises with each restart, and does not go back. | `senders.rs` |
//! | W13 | A batch's ID names one list of operations. | `identifiers.rs` |
//! | W14 | A round names one row, and one ballot or batch. Responses repeat them. | `identifiers.rs` |
//! | W15 | The number of a forwarded write names one command. | `identifiers.rs` |
//! | W16 | The ID of a transaction's attempt names one record, and one set of writes for each row. | `identifiers.rs` |
//! | W17 | The stamp of a register's version names one value. | `identifiers.rs` |
//!
//! W1 to W5 apply to the strong register (`register.rs`), to seals (`seals.rs`) and to the configuration (`chain.rs`). Each file lists
//! the exceptions to its rules.
//!
//! # Order
//!
//! A message that leaves early can overtake one that waits for a sync. The rules therefore order a node's messages by their creation,
//! which the number of crashes and the envelope's clock show. Two messages with the same clock value are unordered.
//!
//! # Reading order
//!
//! 1. `senders.rs`: the data losses of each node.
//! 2. `placements.rs`: the replicas of each shard in each configuration version.
//! 3. `marks.rs`: the memory of the rules that forbid going back.
//! 4. The files in the table.

mod acceptors;
mod chain;
mod closed;
mod identifiers;
mod logs;
mod marks;
mod placements;
mod positions;
mod proposers;
mod register;
mod seals;
mod senders;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Chain;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::message::{Envelope, Message, Vote};
use hansa_consistency::port::{Family, Write};
use hansa_consistency::record::Record;
use hansa_consistency::topology::Topology;
use hansa_consistency::version::Ballot;
use hansa_jepsen_check::nemesis::Data;

use placements::Placements;
use senders::{Senders, Sent};

/// The rules in the table above, with their numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    Acceptance = 1,
    Promise = 2,
    Report = 3,
    OneValue = 4,
    FreshBallot = 5,
    Quorum = 6,
    Epoch = 7,
    OneEntry = 8,
    Position = 9,
    ClosedTimestamp = 10,
    LateEntry = 11,
    Start = 12,
    Batch = 13,
    Round = 14,
    Forward = 15,
    Attempt = 16,
    Version = 17,
}

/// The check of one message.
struct Check<'a> {
    sent: Sent,
    senders: &'a Senders,
    placements: &'a Placements,
    violations: &'a mut Vec<(Rule, String)>,
}

impl Check<'_> {
    /// Records the first violation of each rule. `earlier` is the message that this message contradicts.
    fn report(&mut self, rule: Rule, problem: &str, earlier: Option<Sent>) {
        if self.violations.iter().any(|it| it.0 == rule) {
            return;
        }
        let mut text = format!("W{}: {problem}\nmessage: {}", rule as u8, self.sent);
        if let Some(earlier) = earlier {
            text += &format!("\nearlier: {earlier}");
        }
        self.violations.push((rule, text));
    }
}

/// The checker of all messages of a run.
#[derive(Debug)]
pub(super) struct Observer {
    senders: Senders,
    placements: Placements,
    starts: senders::Starts,
    proposers: proposers::Proposers,
    register: register::Register,
    seals: seals::Seals,
    chain: chain::Versions,
    identifiers: identifiers::Identifiers,
    logs: logs::Logs,
    positions: positions::Positions,
    closed: closed::ClosedTimestamps,
    violations: Vec<(Rule, String)>,
}

impl Observer {
    /// Creates the observer of a cluster whose nodes start with this topology.
    pub(super) fn new(files: Arc<Topology>) -> Observer {
        Observer {
            senders: Senders::default(),
            placements: Placements::new(files),
            starts: Default::default(),
            proposers: Default::default(),
            register: Default::default(),
            seals: Default::default(),
            chain: Default::default(),
            identifiers: Default::default(),
            logs: Default::default(),
            positions: Default::default(),
            closed: Default::default(),
            violations: Vec::new(),
        }
    }

    /// Records a fault of a stopped node's disk.
    pub(super) fn data_changed(&mut self, node: NodeId, data: Data) {
        self.senders.data_changed(node, data);
    }

    /// Records the chosen ballots in the rows that a node has written.
    pub(super) fn rows_written(&mut self, node: NodeId, writes: &[Write]) {
        for write in writes.iter().filter(|it| it.family == Family::Data) {
            if let Some(Ok(record)) = write.value.as_ref().map(Record::from_record)
                && let Some(row) = Row::from_bytes(write.key.clone())
            {
                self.register.note_chosen(node, row, record.chosen);
            }
        }
    }

    /// Checks an envelope that leaves its node. `life` rises with each crash of that node.
    pub(super) fn sent(&mut self, now_us: u64, life: u64, to: NodeId, envelope: &Envelope) {
        let message = &envelope.message;
        if let Message::Chain(Chain::Chosen(chosen)) = message {
            self.placements.note_chosen(chosen);
        }
        let sent = self.senders.note_sent(now_us, life, to, envelope);
        let check = &mut Check {
            sent,
            senders: &self.senders,
            placements: &self.placements,
            violations: &mut self.violations,
        };
        // No rule unwraps a relayed message, because it was checked when it left its first sender.
        self.starts.observe(check, envelope.start);
        self.proposers.observe(check, message);
        self.register.observe(check, message);
        self.seals.observe(check, message);
        self.chain.observe(check, message);
        self.identifiers.observe(check, message);
        self.logs.observe(check, message);
        self.positions.observe(check, message);
        self.closed.observe(check, message, &self.logs);
    }

    /// The ballot that a message of the strong register promises, including a reserved ballot.
    pub(super) fn promise_in<'m>(&self, message: &'m Message) -> Option<(&'m Vote, Ballot)> {
        let (vote, votes) = self.register.votes_in(message)?;
        Some((vote, votes.promises?))
    }

    /// The first violation of each rule, in order.
    pub(super) fn violations(&self) -> impl Iterator<Item = &String> {
        self.violations.iter().map(|it| &it.1)
    }
}
