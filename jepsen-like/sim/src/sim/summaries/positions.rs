//! Checks the digests of log positions in the messages of anti-entropy.
//!
//! Two replicas with equal digests do not exchange entries, and each truncates its logs as if the other had them. Equal digests must
//! therefore mean equal positions. Equal positions must also give equal heartbeat digests on all nodes, or idle replicas never agree.

use std::collections::BTreeMap;

use hansa_consistency::effect::Effect;
use hansa_consistency::key::NodeId;
use hansa_consistency::message::Message;
use hansa_consistency::replica::Replica;
use hansa_consistency::replica::inspection::{SummaryAudit, shared_positions};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

const HEARTBEAT: &str = "heartbeat digests";
const EXCHANGE: &str = "exchange digests";
/// The time between two checked messages of one kind from one node, in microseconds.
const SAMPLE_US: u64 = 500_000;

/// One checked message.
#[derive(Clone, Copy, Debug)]
struct Sample {
    from: NodeId,
    to: NodeId,
    at_us: u64,
    digest: u64,
    /// A hash of the positions, which shares no code with the digest.
    positions: u64,
}

/// The first sample with each digest, and with each list of positions.
#[derive(Debug, Default)]
pub(super) struct PositionDigests {
    by_digest: BTreeMap<(&'static str, u64), Sample>,
    heartbeats_by_positions: BTreeMap<u64, Sample>,
    due_us: BTreeMap<(&'static str, NodeId), u64>,
}

impl PositionDigests {
    /// Checks an effect of a step that has not changed the replica's positions or shards.
    pub(super) fn check(
        &mut self,
        replica: &Replica,
        effect: &Effect,
        now_us: u64,
        audit: &mut SummaryAudit,
    ) {
        let Effect::Send { to, envelope } = effect else {
            return;
        };
        let Some((kind, digest)) = digest_in(&envelope.message) else {
            return;
        };
        let due_us = self.due_us.entry((kind, envelope.from)).or_default();
        if now_us < *due_us {
            return;
        }
        *due_us = now_us + SAMPLE_US;
        let Some(positions) = hash_positions(replica, *to) else {
            return;
        };
        let sample = Sample {
            from: envelope.from,
            to: *to,
            at_us: now_us,
            digest,
            positions,
        };
        let earlier = *self.by_digest.entry((kind, digest)).or_insert(sample);
        audit.require(kind, earlier.positions == positions, || {
            format!(
                "{} and {} have equal digests, but different log positions",
                earlier.name(),
                sample.name()
            )
        });
        // A request for an exchange inverts some digests after an eviction.
        if kind == HEARTBEAT {
            let earlier = *self
                .heartbeats_by_positions
                .entry(positions)
                .or_insert(sample);
            audit.require(kind, earlier.digest == digest, || {
                format!(
                    "{} and {} have equal log positions, but different digests",
                    earlier.name(),
                    sample.name()
                )
            });
        }
    }
}

impl Sample {
    fn name(&self) -> String {
        let (from, to, ms) = (self.from.0, self.to.0, self.at_us / 1000);
        format!("the message from node {from} to node {to} at {ms} ms")
    }
}

/// The kind of a message's digest, and its value. The digests of an exchange are combined into one.
fn digest_in(message: &Message) -> Option<(&'static str, u64)> {
    match message {
        Message::Heartbeat(heartbeat) => Some((HEARTBEAT, heartbeat.digest?)),
        Message::ExchangeRequest { digests } => {
            let bytes: Vec<u8> = digests.iter().flat_map(|it| it.to_be_bytes()).collect();
            Some((EXCHANGE, xxh3_64(&bytes)))
        }
        _ => None,
    }
}

fn hash_positions(replica: &Replica, peer: NodeId) -> Option<u64> {
    let mut hash = Xxh3::new();
    for (shard, origin, seq) in shared_positions(replica, peer)? {
        hash.update(&shard.prefix());
        hash.update(&origin.node.0.to_be_bytes());
        hash.update(&origin.incarnation.to_be_bytes());
        hash.update(&seq.to_be_bytes());
    }
    Some(hash.digest())
}
