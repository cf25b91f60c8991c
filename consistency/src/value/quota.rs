//! A counter that never goes below zero, although regions decrement it without coordination. This is the *bounded
//! counter* of Balegas et al., "Extending Eventually Consistent Cloud Databases for Enforcing Numeric Invariants"
//! (2015).
//!
//! The amount that a node adds becomes its *share*, which it can spend without contacting other nodes. A node can also transfer part of its
//! share to another node. The shares add up to the quota's value, so no two nodes can spend the same unit.
//!
//! An *origin* is a writer ID: a node and its *incarnation*, a number that changes when the node may have lost data. Each origin has totals
//! that only it writes, and states merge by taking the maximum of each total. A *change* is a partial state that a write merges into the
//! quota.

use std::collections::BTreeSet;

use crdts::VClock;

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::NodeId;
use crate::version::Origin;

use super::{Overflow, get_clock, join, put_clock, raise};

/// A counter with shares.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    added: VClock<Origin>,
    taken: VClock<Origin>,
    given: VClock<Gift>,
}

/// The sender and the recipient of a transfer of shares.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
struct Gift {
    by: Origin,
    to: NodeId,
}

impl Quota {
    /// The change with which an origin adds `amount`, or subtracts it if it is negative. The caller must check that the
    /// node's share is large enough.
    ///
    /// # Errors
    /// [`Overflow`] if a total would overflow.
    pub fn plus(&self, origin: Origin, amount: i64) -> Result<Quota, Overflow> {
        let mut change = Quota::default();
        let (before, after) = match amount >= 0 {
            true => (&self.added, &mut change.added),
            false => (&self.taken, &mut change.taken),
        };
        self.left()?.checked_add(amount).ok_or(Overflow)?;
        let total = before.get(&origin).checked_add(amount.unsigned_abs());
        raise(after, origin, total.ok_or(Overflow)?);
        Ok(change)
    }

    /// The change with which an origin transfers `amount` of its node's share to another node.
    ///
    /// # Errors
    /// [`Overflow`] if the total of these transfers would overflow.
    pub fn giving(&self, by: Origin, to: NodeId, amount: u64) -> Result<Quota, Overflow> {
        let gift = Gift { by, to };
        let total = self.given.get(&gift).checked_add(amount).ok_or(Overflow)?;
        let mut change = Quota::default();
        raise(&mut change.given, gift, total);
        Ok(change)
    }

    /// The change with which the node of `heir` takes over the shares of the nodes that `stands_in` selects. The change records each
    /// transfer as if the selected node had made it, so those nodes must have stopped writing.
    ///
    /// # Errors
    /// [`Overflow`] if the total of these transfers would overflow.
    pub(crate) fn inherited(
        &self,
        heir: Origin,
        stands_in: impl Fn(NodeId) -> bool,
    ) -> Result<Quota, Overflow> {
        let added = self.added.dots.keys().map(|origin| origin.node);
        let owners: BTreeSet<NodeId> = added
            .chain(self.given.dots.keys().map(|it| it.to))
            .collect();
        let mut change = Quota::default();
        for node in owners
            .into_iter()
            .filter(|it| *it != heir.node && stands_in(*it))
        {
            let share = self.share(|it| it == node);
            if share > 0 {
                change.merge(&self.giving(Origin { node, ..heir }, heir.node, share)?);
            }
        }
        Ok(change)
    }

    /// The remaining amount. It is 0 instead of negative if a decrement arrived before the increment that covers it.
    ///
    /// # Errors
    /// [`Overflow`] when it is outside 64 bits.
    pub fn left(&self) -> Result<i64, Overflow> {
        let left = sum(&self.added, |_| true) - sum(&self.taken, |_| true);
        i64::try_from(left.max(0)).map_err(|_| Overflow)
    }

    /// The share that a node may spend. `is_own` selects that node, and any former replicas whose shares it holds. The result is valid
    /// only once the node has applied all of its own log entries.
    pub fn share(&self, is_own: impl Fn(NodeId) -> bool) -> u64 {
        let own = |origin: &Origin| is_own(origin.node);
        let added = sum(&self.added, own) + sum(&self.given, |gift| is_own(gift.to));
        let gone = sum(&self.taken, own) + sum(&self.given, |gift| own(&gift.by));
        whole(added - gone)
    }

    /// The amount that `origin` has added, minus the amounts that it has spent or transferred. A node can safely spend this share even if
    /// it lacks log entries from other origins.
    pub(crate) fn share_of(&self, origin: Origin) -> u64 {
        let own = |other: &Origin| *other == origin;
        let gone = sum(&self.taken, own) + sum(&self.given, |gift| own(&gift.by));
        whole(sum(&self.added, own) - gone)
    }

    /// Returns whether the merge changed the state.
    pub(crate) fn merge(&mut self, other: &Quota) -> bool {
        let added = join(&mut self.added, &other.added);
        let taken = join(&mut self.taken, &other.taken);
        join(&mut self.given, &other.given) || added || taken
    }
}

fn sum<A: Ord>(totals: &VClock<A>, which: impl Fn(&A) -> bool) -> i128 {
    let totals = totals.dots.iter().filter(|(actor, _)| which(actor));
    totals.map(|(_, total)| i128::from(*total)).sum()
}

/// Clamps a share to the range of `u64`. The computed share can be negative while this replica lacks some log entries.
fn whole(share: i128) -> u64 {
    u64::try_from(share.max(0)).unwrap_or(u64::MAX)
}

impl Encode for Gift {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.by);
        out.number(u64::from(self.to.0));
    }
    fn decode(input: &mut Decoder) -> Decoded<Gift> {
        Ok(Gift {
            by: input.get()?,
            to: NodeId(input.small("node")?),
        })
    }
}

impl Encode for Quota {
    fn encode(&self, out: &mut Encoder) {
        put_clock(out, &self.added);
        put_clock(out, &self.taken);
        put_clock(out, &self.given);
    }
    fn decode(input: &mut Decoder) -> Decoded<Quota> {
        Ok(Quota {
            added: get_clock(input)?,
            taken: get_clock(input)?,
            given: get_clock(input)?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Gift, Quota);

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(node: u16, incarnation: u32) -> Origin {
        let node = NodeId(node);
        Origin { node, incarnation }
    }

    fn after(quota: &Quota, change: Result<Quota, Overflow>) -> Quota {
        let mut after = quota.clone();
        assert!(after.merge(&change.unwrap()));
        after
    }

    #[test]
    fn shares_can_be_transferred_and_sum_to_the_remaining_amount() {
        let (one, other) = (origin(1, 7), origin(2, 7));
        let is = |node: u16| move |it: NodeId| it == NodeId(node);
        let mut quota = Quota::default();
        quota = after(&quota, quota.plus(one, 10));
        assert_eq!((quota.share(is(1)), quota.share(is(2))), (10, 0));
        quota = after(&quota, quota.giving(one, NodeId(2), 4));
        quota = after(&quota, quota.plus(other, -3));
        assert_eq!((quota.share(is(1)), quota.share(is(2))), (6, 1));
        assert_eq!(quota.left(), Ok(7));
        // `share_of` counts only the amount that this new incarnation added itself, but `share` counts all incarnations of the node.
        let fresh = origin(1, 8);
        quota = after(&quota, quota.plus(fresh, 5));
        assert_eq!((quota.share_of(fresh), quota.share(is(1))), (5, 11));
        quota = after(&quota, quota.plus(fresh, -11));
        assert_eq!((quota.share_of(fresh), quota.share(is(1))), (0, 0));
    }

    #[test]
    fn quota_is_zero_if_a_decrement_arrives_before_its_increment() {
        let quota = Quota::default().plus(origin(1, 7), -3).unwrap();
        assert_eq!((quota.left(), quota.share(|_| true)), (Ok(0), 0));
        assert_eq!(
            Quota::default()
                .plus(origin(1, 7), i64::MIN)
                .unwrap()
                .left(),
            Ok(0)
        );
    }

    #[test]
    fn quota_rejects_totals_that_overflow() {
        let quota = Quota::default().plus(origin(1, 7), i64::MAX).unwrap();
        assert_eq!(quota.plus(origin(2, 7), 1), Err(Overflow));
        let gift = quota.giving(origin(1, 7), NodeId(2), u64::MAX).unwrap();
        assert_eq!(gift.giving(origin(1, 7), NodeId(2), 1), Err(Overflow));
    }
}
