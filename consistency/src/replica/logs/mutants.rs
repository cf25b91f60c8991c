//! The wrong implementations of replication logs that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use std::borrow::Cow;

use crate::key::{NodeId, RegionId};
use crate::mutants::{Mutant, Rules};
use crate::record::Change;
use crate::value::State;
use crate::version::{Origin, Seq};

use crate::replica::Replica;
use crate::replica::shard::Shard;

impl Replica {
    /// If the matching mutant is active, replaces the timestamp of a register write from another region with the time of its arrival.
    pub(super) fn mutate_change<'a>(
        &self,
        region: RegionId,
        change: &'a Change,
    ) -> Cow<'a, Change> {
        let mut change = Cow::Borrowed(change);
        if self.rules.broken(Mutant::StampedAtReceipt)
            && region != self.me.region
            && let State::Register(register) = &mut change.to_mut().state
        {
            register.marker.hlc = self.clock.last();
        }
        change
    }
}

/// If the matching mutant is active, adds each region in which any replica has acknowledged an entry to the entry's durable regions.
pub(super) fn mutate_regions(
    mut durable: Vec<RegionId>,
    held: &Shard,
    origin: Origin,
    seq: Seq,
    rules: Rules,
) -> Vec<RegionId> {
    if !rules.broken(Mutant::RegionDurableOnOneReplica) {
        return durable;
    }
    let has_entry = |node: &NodeId| {
        let known = held.acknowledged.get(&(origin, *node));
        known.is_some_and(|end| *end >= seq)
    };
    for (region, nodes) in held.placement.all_voters().regions() {
        if !durable.contains(region) && nodes.iter().any(has_entry) {
            durable.push(*region);
        }
    }
    durable
}
