//! The wrong implementations of replication logs that [mutants](crate::mutants) use.

use std::borrow::Cow;

use crate::key::RegionId;
use crate::mutants::Mutant;
use crate::record::Change;
use crate::value::State;

use crate::replica::Replica;

impl Replica {
    /// Lets a mutant give another region's register write the time of its arrival.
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
