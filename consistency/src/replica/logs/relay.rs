//! Sends log entries and proposed values to another region once, instead of once per replica.
//!
//! Links between regions are slow and billed by the byte, and links within a region are not. The sender therefore picks one replica in the
//! region, the *relay*, and sends it the message with a list of the other receivers. The relay immediately forwards the message under the
//! original sender's name, and each receiver replies to the original sender. Forwarding does not imply that the relay has stored the
//! contents of the message.
//!
//! A relay keeps no state, so its failure is equivalent to a lost message. Small requests and retransmissions go
//! directly to every receiver. So does an entry whose client is waiting for other regions to store it.

use std::time::Duration;

use crate::effect::Effect;
use crate::key::NodeId;
use crate::limits::RELAYS_SHUNNED_MS;
use crate::message::{Append, Envelope, Message, Place, Receiver};

use crate::replica::Replica;
use crate::replica::step::Step;

impl Replica {
    /// Sends `message` to nodes in one other region, through a relay if one is reachable. Pushes of log entries are numbered for each
    /// receiver, so each receiver gets its own [`Place`] in that sequence.
    pub(crate) fn send_to_region(
        &mut self,
        step: &mut Step<'_>,
        mut receivers: Vec<Receiver>,
        message: &Message,
    ) {
        let relay = self.relay_among(step, &receivers);
        let Some(relay) = relay.map(|at| receivers.swap_remove(at)) else {
            return self.send_to_each(step, receivers, message);
        };
        let mut envelope = self.envelope(step, placed(message, relay.place));
        envelope.also = receivers;
        self.omit_values(step.now.monotonic, relay.node, &mut envelope);
        step.push_effect(Effect::Send {
            to: relay.node,
            envelope,
        });
    }

    /// Sends `message` directly to each receiver.
    pub(crate) fn send_to_each(
        &mut self,
        step: &mut Step<'_>,
        receivers: Vec<Receiver>,
        message: &Message,
    ) {
        for receiver in receivers {
            self.send(step, receiver.node, placed(message, receiver.place));
        }
    }

    /// Selects the relay, and returns its index. A sender keeps the same relay while that relay responds, so that messages
    /// stay in order. Different senders start with different relays, which spreads the load.
    fn relay_among(&self, step: &Step<'_>, receivers: &[Receiver]) -> Option<usize> {
        let [first, _, ..] = receivers else {
            return None;
        };
        if step.now.monotonic < self.logs.relays_avoided_until {
            return None;
        }
        let region = self.topology.region_of(first.node)?;
        let nodes = self.topology.regions.get(&region)?;
        let (before, from) = nodes.split_at(usize::from(self.me.node.0) % nodes.len().max(1));
        let answers = |node: &&NodeId| {
            let peer = self.peers.get(node);
            let now = step.now.monotonic;
            peer.is_some_and(|peer| peer.reachable(now) && !peer.clock_disputed(now))
        };
        let mut inclined = from.iter().chain(before).filter(answers);
        inclined.find_map(|node| receivers.iter().position(|it| it.node == *node))
    }

    /// Avoids relays for a while after a proposed value that was sent through a relay was not accepted in time, because the relay may be
    /// cut off from the other replicas in its region.
    pub(crate) fn avoid_relays(&mut self, step: &Step<'_>) {
        let shunned = Duration::from_millis(RELAYS_SHUNNED_MS);
        self.logs.relays_avoided_until = step.now.monotonic + shunned;
    }

    /// Forwards a message to its other receivers in this region.
    pub(crate) fn relay_to_neighbours(&mut self, step: &mut Step<'_>, envelope: &Envelope) {
        for receiver in &envelope.also {
            if receiver.node == self.me.node || !self.is_near(receiver.node) {
                continue;
            }
            let relayed = Envelope {
                also: Vec::new(),
                omitted: Vec::new(),
                message: placed(&envelope.message, receiver.place),
                ..*envelope
            };
            self.send(step, receiver.node, Message::Relayed(Box::new(relayed)));
        }
    }

    /// Whether a relayed message is valid. It must be of a kind that can be relayed, come from another region and list no
    /// further receivers.
    pub(crate) fn is_valid_relayed_message(&self, envelope: &Envelope) -> bool {
        let whole = envelope.also.is_empty() && may_be_relayed(&envelope.message);
        whole && !self.is_near(envelope.from)
    }
}

fn may_be_relayed(message: &Message) -> bool {
    matches!(message, Message::Append(_) | Message::Accept { .. })
}

/// Copies a message for one receiver, with that receiver's position in the sequence of pushes.
fn placed(message: &Message, place: Option<Place>) -> Message {
    match message {
        Message::Append(append) => Message::Append(Append {
            place,
            ..append.clone()
        }),
        other => other.clone(),
    }
}
