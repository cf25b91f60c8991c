//! Recognizes that an evicted node returns without a loss.
//!
//! A node that replaces its outdated store recovers as after a disk loss, and would report the time since its last heartbeat as a gap. But
//! the old store shows when the node last wrote to each shard. If the peers have everything up to then, no write is missing.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::replica::Replica;
use crate::replica::shard::LogStates;
use crate::replica::step::Step;
use crate::replica::stored::{read_meta, read_named};

/// The newest entries that a node wrote to its previous store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct LastWrites {
    /// The store sequence of that store. If a peer has seen a higher one, the store was an old copy.
    sequence: u64,
    by_shard: BTreeMap<ShardId, Hlc>,
}

impl Encode for LastWrites {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.sequence);
        out.list(self.by_shard.iter().map(|(shard, hlc)| (*shard, *hlc)));
    }
    fn decode(input: &mut Decoder) -> Decoded<LastWrites> {
        Ok(LastWrites {
            sequence: input.number("store sequence")?,
            by_shard: input
                .list::<(ShardId, Hlc)>("last writes")?
                .into_iter()
                .collect(),
        })
    }
}

/// Builds the record for the new store from an old store that has all of its node's writes.
pub(super) fn record(old: &dyn Reader, node: NodeId) -> Result<(Bytes, Bytes), Damaged> {
    let mut last = LastWrites {
        sequence: read_meta(old, layout::SEQUENCE)?.unwrap_or(0),
        by_shard: BTreeMap::new(),
    };
    read_named::<LogStates>(old, layout::LOGS, |key, states| {
        if let Some((first, _)) = layout::log_states_of(key).filter(|it| it.1.node == node) {
            for (index, state) in states.0 {
                let newest = last.by_shard.entry(ShardId { index, ..first }).or_default();
                *newest = state.hlc.max(*newest);
            }
        }
    })?;
    Ok((layout::LAST_WRITES.into(), last.to_record()))
}

impl Replica {
    /// Whether this node is known to have written nothing to a shard after `closed`, before it replaced its store.
    pub(in crate::replica::membership) fn wrote_nothing_after(
        &self,
        shard: ShardId,
        closed: Hlc,
    ) -> bool {
        let Some(last) = &self.membership.evicted.last_writes else {
            return false;
        };
        last.by_shard.get(&shard).is_none_or(|it| *it <= closed)
            || self.rules.broken(Mutant::RenewalHidesLoss)
    }

    /// Discards the record if a peer has seen a higher store sequence before this startup. The old store was then an outdated copy.
    pub(in crate::replica::membership) fn check_last_writes(
        &mut self,
        step: &mut Step<'_>,
        seen: u64,
    ) {
        let last = self.membership.evicted.last_writes.as_ref();
        if last.is_some_and(|it| it.sequence < seen) {
            self.forget_last_writes(step);
        }
    }

    /// Discards the record, which says nothing about a later loss.
    pub(in crate::replica::membership) fn forget_last_writes(&mut self, step: &mut Step<'_>) {
        if self.membership.evicted.last_writes.take().is_some() {
            step.delete(Family::Meta, layout::LAST_WRITES.into());
        }
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(LastWrites);
