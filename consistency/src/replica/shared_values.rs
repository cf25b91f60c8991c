//! Sends each large strong value to another region once.
//!
//! A strong write names its value in several messages: the delegation, its result, the log entries and the steps of a transaction. If the
//! receiver is expected to have a value, the sender *omits* it, and sends its digest instead. The receiver *restores* the value before it
//! handles the message, so no protocol sees the difference. A peer is expected to have a value in two cases:
//!
//! * It has recently sent or received the value in a message about the same row. Both nodes keep such values in memory (`cache.rs`).
//! * The value is the row's current one, and the peer has reported that it has applied the entry that wrote it.
//!
//! A receiver that cannot restore a message returns it, and the sender repeats it whole. To the protocols, that is a delayed message. It
//! costs a round trip, so a node omits nothing for a while if a peer returns more than one message in [`RETURN_COST`].
//!
//! `docs/internals/decisions/0068-values-are-sent-once.md` gives the reasons.

mod cache;

use std::time::Duration;

use bytes::Bytes;

pub(super) use self::cache::ValueCache;
use self::cache::{Digest, Exchange};
use super::Replica;
use super::step::Step;
use crate::capability::Capability;
use crate::effect::Effect;
use crate::flow::Class;
use crate::key::{NodeId, Row};
use crate::limits::{OMISSION_CREDIT, RETURN_COST, VALUE_GENERATION};
use crate::message::{Envelope, Message, ValueVisitor};
use crate::mutants::Mutant;
use crate::record::Record;

/// Replaces the values that a peer has with their digests.
struct Omitter<'a> {
    replica: &'a mut Replica,
    now: Duration,
    to: NodeId,
    is_push: bool,
    keeps: bool,
    /// The values that the message has whole, and that the peer keeps.
    included: Vec<Digest>,
    omitted: &'a mut Vec<u32>,
}

impl Omitter<'_> {
    /// Whether the peer has a value by the time that this message arrives, and when this node has sent it if that was necessary.
    fn expectation(&self, row: &Row, digest: Digest) -> (bool, Option<Duration>) {
        let (replica, now) = (&*self.replica, self.now);
        let Some(peer) = replica.peers.get(&self.to) else {
            return (false, Some(now));
        };
        let applied = peer.applied.of(row.shard().keyspace, replica.moves().since);
        let stored_at = replica.values.stored_at(row, digest);
        if stored_at.is_some_and(|it| it <= applied) {
            return (true, None);
        }
        let is_current =
            |it: &Exchange| it.newest > peer.gone_at && now < it.newest + VALUE_GENERATION / 2;
        let exchange = replica.values.exchange(row, digest, self.to);
        let Some(Exchange { first_sent, .. }) = exchange.filter(is_current) else {
            return (false, Some(now));
        };
        // A push follows the earlier pushes. Any other message can pass a value that is still on its way.
        let has_arrived = |sent_at: Duration| {
            let takes = peer.round_trip() + peer.link.current(now, Class::Bulk);
            self.is_push || self.included.contains(&digest) || sent_at + takes <= now
        };
        (first_sent.is_none_or(has_arrived), first_sent)
    }
}

impl ValueVisitor for Omitter<'_> {
    fn wants(&self, position: u32, bytes: usize) -> bool {
        bytes >= self.replica.batches.caps.least_omitted_bytes && !self.omitted.contains(&position)
    }

    fn visit(&mut self, position: u32, row: &Row, value: &Bytes) -> Option<Bytes> {
        let digest = Digest::of(value);
        let (has_value, first_sent) = self.expectation(row, digest);
        let replica = &mut *self.replica;
        let debt = &mut replica.peers.get_mut(&self.to)?.omission_debt;
        let omits = has_value && *debt <= OMISSION_CREDIT;
        *debt = debt.saturating_sub(has_value.into());
        if self.keeps {
            self.included.extend((!omits).then_some(digest));
            let exchange = Exchange {
                first_sent,
                newest: self.now,
            };
            let most = replica.batches.caps.kept_value_bytes;
            replica
                .values
                .keep(row, digest, value, (self.to, exchange), most);
        }
        omits.then(|| {
            self.omitted.push(position);
            digest.to_bytes()
        })
    }
}

/// Replaces digests with their values, and keeps the values that a peer has sent.
struct Restorer<'a, 'b> {
    replica: &'a mut Replica,
    step: &'a Step<'b>,
    from: NodeId,
    keeps: bool,
    /// The first position whose row may be read. The rows of entries that are already applied are not prefetched.
    reads_from: u64,
    omitted: &'a mut Vec<u32>,
}

impl Restorer<'_, '_> {
    fn find(&self, position: u32, row: &Row, digest: Digest) -> Option<Bytes> {
        let replica = &*self.replica;
        if let Some(value) = replica.values.value(row, digest) {
            return Some(value.clone());
        }
        if u64::from(position) < self.reads_from || !replica.shards.contains_key(&row.shard()) {
            return None;
        }
        // The handler of the repeated message reports a damaged row.
        let record = replica.record(self.step, row).ok()??;
        let is_unchecked = replica.rules.broken(Mutant::OmittedValueUnchecked);
        let value = record.state.register_bytes();
        value
            .filter(|it| is_unchecked || Digest::of(it) == digest)
            .cloned()
    }
}

impl ValueVisitor for Restorer<'_, '_> {
    fn wants(&self, position: u32, bytes: usize) -> bool {
        (self.keeps && bytes >= self.replica.batches.caps.least_omitted_bytes)
            || self.omitted.contains(&position)
    }

    fn visit(&mut self, position: u32, row: &Row, value: &Bytes) -> Option<Bytes> {
        let (digest, restored) = match self.omitted.iter().position(|it| *it == position) {
            None => (Digest::of(value), None),
            Some(at) => {
                let digest = Digest::from_bytes(value)?;
                let restored = self.find(position, row, digest)?;
                self.omitted.swap_remove(at);
                (digest, Some(restored))
            }
        };
        if self.keeps {
            let exchange = Exchange {
                first_sent: None,
                newest: self.step.now.monotonic,
            };
            let (value, replica) = (restored.as_ref().unwrap_or(value), &mut *self.replica);
            let most = replica.batches.caps.kept_value_bytes;
            replica
                .values
                .keep(row, digest, value, (self.from, exchange), most);
        }
        restored
    }
}

/// Whether both nodes keep a message's values. No later message repeats the answer to a read, and reads would displace the values of writes.
fn keeps_values(message: &Message) -> bool {
    !matches!(message, Message::ReadAnswer { .. })
}

impl Replica {
    fn shares_values_with(&self, node: NodeId) -> bool {
        let peer = self.peers.get(&node);
        peer.is_some_and(|it| it.up && it.region != self.me.region)
            && self.allows(Capability::OmittedValues)
    }

    /// Records a row's current value, which the next message may report.
    pub(super) fn note_stored_value(&mut self, row: &Row, record: Option<&Record>) {
        let caps = &self.batches.caps;
        if let Some(record) = record
            && let Some(value) = record.state.register_bytes()
            && value.len() >= caps.least_omitted_bytes
        {
            let stored = (Digest::of(value), record.touched.newest());
            self.values.note_stored(row, stored, caps.kept_value_bytes);
        }
    }

    /// Omits the values that the receiver of a message has.
    pub(super) fn omit_values(&mut self, now: Duration, to: NodeId, envelope: &mut Envelope) {
        if self.shares_values_with(to) {
            let mut omitter = Omitter {
                replica: self,
                now,
                to,
                is_push: matches!(envelope.message, Message::Append(_)),
                keeps: keeps_values(&envelope.message),
                included: Vec::new(),
                omitted: &mut envelope.omitted,
            };
            envelope.message.visit_values(&mut omitter);
        }
    }

    /// Restores the values of a peer's message. Returns the message to the peer if one is missing.
    pub(super) fn restore_values(
        &mut self,
        step: &mut Step<'_>,
        mut envelope: Envelope,
    ) -> Option<Envelope> {
        let from = envelope.from;
        let keeps = self.shares_values_with(from) && keeps_values(&envelope.message);
        if self.restore(step, &mut envelope, keeps) {
            return Some(envelope);
        }
        self.omit_values(step.now.monotonic, from, &mut envelope);
        self.send(step, from, Message::Returned(Box::new(envelope)));
        None
    }

    /// Returns whether the message is whole afterward.
    fn restore(&mut self, step: &Step<'_>, envelope: &mut Envelope, keeps: bool) -> bool {
        if !keeps && envelope.omitted.is_empty() {
            return true;
        }
        let reads_from = match &envelope.message {
            Message::Append(it) => self.shards.get(&it.shard).map_or(0, |held| {
                let next = held.applied(it.run.origin).saturating_add(1);
                next.saturating_sub(it.run.first)
            }),
            _ => 0,
        };
        let mut restorer = Restorer {
            replica: self,
            step,
            from: envelope.from,
            keeps,
            reads_from,
            omitted: &mut envelope.omitted,
        };
        envelope.message.visit_values(&mut restorer);
        envelope.omitted.is_empty()
    }

    /// Repeats a message whole. If this node has lost a value too, the message is lost.
    pub(super) fn on_returned(&mut self, step: &mut Step<'_>, to: NodeId, mut envelope: Envelope) {
        let is_own = (envelope.from, envelope.start) == (self.me.node, self.me.start);
        if !is_own || envelope.omitted.is_empty() {
            return;
        }
        let is_whole = self.restore(step, &mut envelope, false);
        if let Some(peer) = self.peers.get_mut(&to) {
            // The retry of a lost message must not omit the same value.
            let cost = RETURN_COST + if is_whole { 0 } else { OMISSION_CREDIT };
            peer.omission_debt = peer.omission_debt.saturating_add(cost);
        }
        if is_whole {
            step.push_effect(Effect::Send { to, envelope });
        }
    }
}
