//! Partial confirmation: serves the shards whose own replicas have confirmed the store, while the startup check (`start.rs`) still waits
//! for other peers.
//!
//! It begins when the check has had no result in time, so that every reachable peer has had its chance to reveal a loss. It never applies
//! to an empty store. A *witness* is a peer that has confirmed the store, has not lost its own data, and remembers an earlier start of
//! this node. A witness need not be confirmed itself. Its answer is evidence about this node, not a vote, so the nodes of a region can
//! restart together.
//!
//! | This node and its witnesses include | This node |
//! | --- | --- |
//! | A quorum of a shard's voters | Votes in the shard, but only on its own requests and those of witnesses |
//! | A majority of a shard's replicas in its region | Knows where its logs end, and takes full part in seals |
//!
//! A heartbeat tells a witness when the logs of all shards that the two share are confirmed. The witness then advances this node's closed
//! timestamp, and counts it as a reachable voter. `own_writes.rs` covers a region's only replica, whose logs the region cannot confirm.
//!
//! # Store sequences
//!
//! A later start must detect the loss of the votes that this start casts, so witnesses learn the current store sequence. Other peers may
//! still know of an earlier loss, which a higher sequence would hide. They learn nothing new, and get no votes, because votes carry the
//! sequence. The next start therefore compares each peer's answer with a separate value ([`UnconfirmedStarts`]). If a rebalancing has
//! passed the higher sequence on to another peer, that peer reports a loss, and the node recovers needlessly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::gap::Gap;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::port::{Damaged, Family, Reader};
use crate::replica::shard::Shard;
use crate::replica::step::Step;
use crate::replica::stored::read_meta;
use crate::replica::summaries::SummaryAudit;
use crate::replica::{Replica, Standing};

/// The stored record of the starts since peers last confirmed the whole store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct UnconfirmedStarts {
    /// For each witness of those starts, the highest store sequence that it may have seen. It is `u64::MAX` for the current witnesses.
    verified: BTreeMap<NodeId, u64>,
    /// For each of those starts, the time range of the writes that its store may have lost (`own_writes.rs`). The last range has no end
    /// until this node logs an entry or assumes that it has all its writes.
    pub(super) doubts: Vec<Gap>,
    /// Whether one of those starts has assumed that the store has all of this node's writes (`own_writes.rs`).
    pub(super) has_assumed_writes: bool,
}

impl Encode for UnconfirmedStarts {
    fn encode(&self, out: &mut Encoder) {
        let pairs = self.verified.iter();
        out.list(pairs.map(|(node, sequence)| (u64::from(node.0), *sequence)));
        out.list(self.doubts.iter().copied());
        out.bool(self.has_assumed_writes);
    }
    fn decode(input: &mut Decoder) -> Decoded<UnconfirmedStarts> {
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(UnconfirmedStarts {
            verified: BTreeMap::from_iter(input.map("verified sequences", node)?),
            doubts: input.list("doubts")?,
            has_assumed_writes: input.bool("has assumed writes")?,
        })
    }
}

/// The state of partial confirmation.
#[derive(Debug)]
pub(crate) struct PartialConfirmation {
    /// The record as it was at startup, with its sequences limited to that of the store.
    earlier: UnconfirmedStarts,
    /// The current record. After the whole store is confirmed, only `has_assumed_writes` remains, and only in memory.
    pub(super) record: UnconfirmedStarts,
    /// Whether the startup check has had no result in time.
    has_begun: bool,
    /// The peers whose answers qualify them as witnesses.
    candidates: BTreeSet<NodeId>,
    witnesses: BTreeSet<NodeId>,
    /// The timestamps of the writes that sessions in doubt have made since this start (`own_writes.rs`).
    pub(super) later_doubts: BTreeSet<Hlc>,
}

impl PartialConfirmation {
    /// Loads the record of a store with this store sequence. That store has all of this node's entries up to `complete`.
    pub(crate) fn load(
        reader: &dyn Reader,
        sequence: u64,
        complete: Hlc,
    ) -> Result<PartialConfirmation, Damaged> {
        let mut record: UnconfirmedStarts =
            read_meta(reader, layout::UNCONFIRMED)?.unwrap_or_default();
        for verified in record.verified.values_mut() {
            *verified = sequence.min(*verified);
        }
        let (from, to) = (complete, Hlc(u64::MAX));
        if record.doubts.last().is_none_or(|it| it.to != to) {
            Gap { from, to }.add_to(&mut record.doubts);
        }
        Ok(PartialConfirmation {
            earlier: record.clone(),
            record,
            has_begun: false,
            candidates: BTreeSet::new(),
            witnesses: BTreeSet::new(),
            later_doubts: BTreeSet::new(),
        })
    }

    pub(super) fn store(&self, step: &mut Step<'_>) {
        step.store(Family::Meta, layout::UNCONFIRMED.into(), &self.record);
    }

    /// Deletes the record, because the whole store is confirmed. A late answer can still reveal a loss, whose gap must then cover the
    /// assumed writes.
    pub(super) fn end(&mut self, step: &mut Step<'_>) {
        let ended = UnconfirmedStarts {
            has_assumed_writes: self.record.has_assumed_writes,
            ..UnconfirmedStarts::default()
        };
        if self.record != ended {
            self.record = ended;
            step.delete(Family::Meta, layout::UNCONFIRMED.into());
        }
    }

    /// Deletes the record and ends the assumption, because the store is recovered.
    pub(super) fn end_after_recovery(&mut self, step: &mut Step<'_>) {
        self.end(step);
        self.record.has_assumed_writes = false;
    }
}

/// Finding witnesses.
impl Replica {
    /// The highest store sequence that a peer can have seen from earlier starts, unless this store has lost data.
    pub(super) fn verified_sequence(&self, node: NodeId) -> u64 {
        let earlier = &self.membership.partial.earlier;
        let verified = earlier.verified.get(&node);
        let opened = self.membership.opened_sequence;
        verified.map_or(opened, |it| opened.max(*it))
    }

    /// Records that a peer has confirmed the store. `seen` is 0 if the peer knows no earlier start, as after the loss of its disk.
    pub(super) fn note_confirmation(&mut self, from: NodeId, seen: u64) {
        if seen > 0 {
            self.membership.partial.candidates.insert(from);
        }
    }

    /// Starts or extends partial confirmation, if the startup check has had no result in time.
    pub(crate) fn confirm_partly(&mut self, step: &mut Step<'_>) {
        if !self.uses_unconfirmed_store(step.now.monotonic) {
            return;
        }
        let partial = &self.membership.partial;
        let has_data = |node: &NodeId| self.peers.get(node).is_some_and(|it| !it.lost);
        let added = partial.candidates.difference(&partial.witnesses);
        let added: Vec<NodeId> = added.copied().filter(has_data).collect();
        if partial.has_begun && added.is_empty() {
            return;
        }
        let partial = &mut self.membership.partial;
        let is_first = !std::mem::replace(&mut partial.has_begun, true);
        let verified = added.iter().map(|node| (*node, u64::MAX));
        partial.record.verified.extend(verified);
        partial.witnesses.extend(&added);
        if is_first {
            self.assume_own_writes(step);
            self.wake_all_sessions(step);
        }
        self.membership.partial.store(step);
        if !added.is_empty() {
            // The witnesses have so far ignored shorter logs and vouching in this node's heartbeats.
            self.announce_all_logs_again();
            self.commit_confirmed_entries(step);
            self.send_heartbeats_now(step);
        }
    }

    /// Whether a peer learns the current store sequence.
    pub(crate) fn is_witness(&self, node: NodeId) -> bool {
        self.membership.partial.witnesses.contains(&node)
    }

    fn is_self_or_witness(&self, node: NodeId) -> bool {
        node == self.me.node || self.is_witness(node)
    }
}

/// The rights of a partly confirmed node.
impl Replica {
    pub(super) fn is_partly_confirmed(&self) -> bool {
        self.membership.partial.has_begun
            && matches!(self.membership.standing, Standing::Asking { .. })
    }

    /// Whether this node may vote in a shard.
    pub(crate) fn votes_in(&self, now: Duration, shard: ShardId) -> bool {
        let is_confirmed = |held: &Shard| match held.voters().reached(|it| it == self.me.node) {
            // No peer depends on the votes of a shard's only voter, unless a move may have handed them over.
            true => held.placement.stage().is_none(),
            false => held.voters().reached(|it| self.is_self_or_witness(it)),
        };
        self.votes()
            || (self.uses_unconfirmed_store(now)
                && self.shards.get(&shard).is_some_and(is_confirmed))
    }

    /// Whether this node may send its vote in a shard to `coordinator`.
    pub(crate) fn votes_for(&self, now: Duration, shard: ShardId, coordinator: NodeId) -> bool {
        self.votes() || (self.is_self_or_witness(coordinator) && self.votes_in(now, shard))
    }

    /// Whether this node is sure that it has all its committed entries of a shard, and all its promises about the logs of its region.
    pub(crate) fn has_confirmed_logs(&self, shard: ShardId) -> bool {
        let is_sure = |node| self.is_self_or_witness(node);
        let is_confirmed = |held: &Shard| match held.placement.committers(self.me.node) {
            Some(committers) => committers.reached(is_sure),
            // Only other regions can know of the entries of a region's only replica.
            None => {
                held.placement.all_voters().reached(is_sure)
                    && held.holders().nodes().any(|it| self.is_witness(it))
            }
        };
        self.votes()
            || (self.is_partly_confirmed() && self.shards.get(&shard).is_some_and(is_confirmed))
    }

    /// The value of `Heartbeat::remembers` for a peer.
    pub(crate) fn remembers_logs_shared_with(&self, peer: NodeId) -> bool {
        if !matches!(self.membership.standing, Standing::Asking { .. }) {
            return self.membership.evicted.remembers;
        }
        let is_shared = |it: &Shard| {
            it.holders().contains(peer) && it.placement.writers().contains(self.me.node)
        };
        let is_unconfirmed = |shard: ShardId| {
            self.shards.get(&shard).is_some_and(is_shared) && !self.has_confirmed_logs(shard)
        };
        self.is_partly_confirmed()
            && self.is_self_or_witness(peer)
            && !self.tally.examples().any(is_unconfirmed)
    }

    /// Checks that a partly confirmed node relies only on the answers of its peers, and that a restart would accept its witnesses.
    pub(crate) fn audit_confirmation(
        &self,
        now: Duration,
        reader: &dyn Reader,
        audit: &mut SummaryAudit,
    ) -> Result<(), Damaged> {
        const NAME: &str = "partial confirmation";
        let Standing::Asking { answered } = &self.membership.standing else {
            return Ok(());
        };
        let stored: UnconfirmedStarts = read_meta(reader, layout::UNCONFIRMED)?.unwrap_or_default();
        for node in &self.membership.partial.witnesses {
            let is_stored = stored.verified.get(node) == Some(&u64::MAX);
            audit.require(NAME, is_stored && answered.contains(node), || {
                format!("the witness {node:?} has not answered, or is missing from {stored:?}")
            });
        }
        let has_answered = |node| node == self.me.node || answered.contains(&node);
        for (shard, held) in &self.shards {
            if self.votes_in(now, *shard) {
                audit.require(NAME, held.voters().reached(has_answered), || {
                    format!("the node votes in {shard:?} with only the answers of {answered:?}")
                });
            }
            if self.has_confirmed_logs(*shard) {
                audit.require(NAME, self.remembers_promises(*shard), || {
                    format!("the node trusts its logs of {shard:?} with only the answers of {answered:?}")
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(UnconfirmedStarts);
