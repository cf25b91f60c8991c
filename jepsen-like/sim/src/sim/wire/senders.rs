//! The data losses of each node, which release it from its earlier messages, and the rule for start numbers (W12).
//!
//! | Event | Source | Counts as |
//! | --- | --- | --- |
//! | A disk is wiped, loses shards or is restored from a copy. | The simulator's fault | A loss and a new store |
//! | A node has a new incarnation, after a rebuild, an eviction, a detected lost tail or the reuse of its number. | The envelope | A loss and a new store |
//! | A disk loses its tail, or a record is damaged. | The simulator's fault | A loss |
//! | A node announces a loss, or requests votes to recover from one. | The message | A loss |

use std::collections::BTreeMap;
use std::fmt;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::NodeId;
use hansa_consistency::message::{Envelope, Message, Need, Transfer};
use hansa_jepsen_check::nemesis::Data;

use super::marks::Marks;
use super::{Check, Rule};

/// The circumstances in which a message left its node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) node: NodeId,
    /// Rises with each crash of the node.
    pub(super) life: u64,
    /// The envelope's configuration version.
    pub(super) version: u64,
    /// The number of times that the node's store was replaced.
    pub(super) stores: u64,
    /// Rises with each sign of a data loss.
    pub(super) losses: u64,
    /// Whether the node has sent no heartbeat as a voter since its last loss.
    pub(super) is_recovering: bool,
    /// The envelope's clock.
    pub(super) hlc: Hlc,
    pub(super) to: NodeId,
    name: &'static str,
    at_us: u64,
}

impl Sent {
    /// Whether this message was certainly created before another message of the same node.
    pub(super) fn precedes(&self, other: &Sent) -> bool {
        (self.life, self.hlc) < (other.life, other.hlc)
    }
}

impl fmt::Display for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "`{}` from node {} to node {} at {} us (life {}, clock {}, configuration {})",
            self.name, self.node.0, self.to.0, self.at_us, self.life, self.hlc.0, self.version
        )
    }
}

#[derive(Debug, Default)]
struct Sender {
    incarnation: Option<u32>,
    stores: u64,
    losses: u64,
    is_recovering: bool,
}

impl Sender {
    fn lose(&mut self) {
        self.losses += 1;
        self.is_recovering = true;
    }

    fn replace_store(&mut self) {
        self.stores += 1;
        self.lose();
    }
}

/// The losses of all nodes.
#[derive(Debug, Default)]
pub(super) struct Senders(BTreeMap<NodeId, Sender>);

fn announces_loss(message: &Message) -> bool {
    match message {
        Message::Heartbeat(heartbeat) => heartbeat.lost,
        Message::Transfer(Transfer::Fetch(fetch)) => matches!(fetch.need, Need::Votes(_)),
        _ => false,
    }
}

impl Senders {
    pub(super) fn data_changed(&mut self, node: NodeId, data: Data) {
        let sender = self.0.entry(node).or_default();
        if matches!(data, Data::Wipe | Data::Restore) {
            sender.replace_store();
        } else if data.destroys() {
            sender.lose();
        }
    }

    /// Records the signs of a loss in an envelope, and returns its circumstances.
    pub(super) fn note_sent(
        &mut self,
        at_us: u64,
        life: u64,
        to: NodeId,
        envelope: &Envelope,
    ) -> Sent {
        let sender = self.0.entry(envelope.from).or_default();
        let before = sender.incarnation.replace(envelope.incarnation);
        if before.is_some_and(|it| it != envelope.incarnation) {
            sender.replace_store();
        }
        if announces_loss(&envelope.message) {
            sender.lose();
        } else if matches!(&envelope.message, Message::Heartbeat(it) if it.votes) {
            sender.is_recovering = false;
        }
        Sent {
            node: envelope.from,
            life,
            version: envelope.configuration,
            stores: sender.stores,
            losses: sender.losses,
            is_recovering: sender.is_recovering,
            hlc: envelope.hlc,
            to,
            name: envelope.message.name(),
            at_us,
        }
    }

    pub(super) fn losses(&self, node: NodeId) -> u64 {
        self.0.get(&node).map_or(0, |it| it.losses)
    }

    /// Whether any node has lost data.
    pub(super) fn has_losses(&self) -> bool {
        self.0.values().any(|it| it.losses > 0)
    }
}

/// The highest start number of each node.
#[derive(Debug, Default)]
pub(super) struct Starts(Marks<NodeId, u64>);

impl Starts {
    /// Checks W12. A node whose store was replaced is exempt from then on: it learns its former start number from its peers, and does not
    /// store the higher number that it takes.
    pub(super) fn observe(&mut self, check: &mut Check<'_>, start: u64) {
        let now = check.sent;
        let is_stale =
            |known: u64, at: &Sent| start < known || (start == known && at.life < now.life);
        if let Some((known, at)) = self
            .0
            .contradicted(&now.node, is_stale, |_| now.stores == 0)
        {
            let problem = format!("the start number {start} follows the start number {known}");
            check.report(Rule::Start, &problem, Some(at));
        }
        self.0.raise(&now.node, start, now);
    }
}
