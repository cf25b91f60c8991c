//! The wrong implementations of replication logs that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use std::borrow::Cow;

use crate::key::RegionId;
use crate::mutants::Mutant;
use crate::record::Change;
use crate::value::State;

use crate::replica::Replica;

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
