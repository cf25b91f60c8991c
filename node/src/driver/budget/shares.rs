//! Divides one part of the budget among its holders, and decides which charges may overtake a waiter.
//!
//! A holder gets a charge if its *claim* and the charge fit into the free memory. The claim consists of the holder's charges, and a fraction
//! of the charges of its user's other connections. One connection can therefore take half of a part, and one user four fifths.
//!
//! Requests that wait for other nodes have holders of their own, which divide only [`BUDGET_REMOTE_BYTES`] in the same way. Only half of
//! their claim counts, so that one connection can take as much as it can of a whole part.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use crate::driver::caller::Caller;
use crate::limits::{
    BUDGET_PART_BYTES, BUDGET_REMOTE_BYTES, SIBLING_CLAIM_DIVISOR, SMALL_CHARGE_BYTES_MAX,
};

/// The work of other nodes that a request may wait for. One kind can be stuck while the others advance, so each has its own shares.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Awaited {
    Nothing,
    /// Writes that this node has not received yet.
    Replication,
    /// A quorum in this region.
    LocalQuorum,
    /// Votes or acknowledgements of other regions.
    Regions,
}

/// The owner of a share: the requests of one user on one connection that wait for the same kind of work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Holder {
    user: Caller,
    pub(super) connection: Caller,
    awaited: Awaited,
}

/// The holders that differ only in their connection.
type Siblings = (Caller, Awaited);

impl Holder {
    pub(crate) fn new(user: Caller, connection: Caller) -> Holder {
        Holder {
            user,
            connection,
            awaited: Awaited::Nothing,
        }
    }

    /// The holder for a connection whose user is not known, or for work that a user's connections have in common.
    pub(crate) fn alone(caller: Caller) -> Holder {
        Holder::new(caller, caller)
    }

    #[cfg(test)]
    pub(crate) fn fresh() -> Holder {
        Holder::alone(Caller::fresh())
    }

    pub(super) fn awaiting(self, awaited: Awaited) -> Holder {
        Holder { awaited, ..self }
    }

    pub(super) fn is_remote(self) -> bool {
        self.awaited != Awaited::Nothing
    }

    fn siblings(self) -> Siblings {
        (self.user, self.awaited)
    }
}

/// The charges of one part, without those in its reserve.
#[derive(Default)]
pub(super) struct Ledger {
    /// The total of all charges. Forced charges can take it beyond the part.
    used: usize,
    /// The total of the remote holders' charges.
    remote: usize,
    by_holder: BTreeMap<Holder, usize>,
    by_user: BTreeMap<Siblings, usize>,
    /// The time of the latest charge of each remote holder that has a share, and of any remote holder.
    charged_at: BTreeMap<Holder, Instant>,
    any_charged_at: Option<Instant>,
}

/// Subtracts from an entry, and removes it at zero. Returns whether it was removed.
fn subtract<K: Ord>(totals: &mut BTreeMap<K, usize>, key: &K, bytes: usize) -> bool {
    let is_empty = totals.get_mut(key).is_some_and(|total| {
        *total -= bytes;
        *total == 0
    });
    is_empty && totals.remove(key).is_some()
}

impl Ledger {
    /// Grants all bytes or none, and returns whether they were granted.
    pub(super) fn take(&mut self, holder: Holder, bytes: usize) -> bool {
        let own = self.by_holder.get(&holder).copied().unwrap_or(0);
        let of_user = self.by_user.get(&holder.siblings()).copied().unwrap_or(0);
        let claim = own + (of_user - own) / SIBLING_CLAIM_DIVISOR;
        // A remote charge replaces a local charge of the same size, so it needs no free memory of the part.
        let (claim, free) = match holder.is_remote() {
            true => (claim / 2, BUDGET_REMOTE_BYTES.saturating_sub(self.remote)),
            false => (claim, BUDGET_PART_BYTES.saturating_sub(self.used)),
        };
        let fits = claim + bytes <= free;
        if fits {
            self.add(holder, bytes);
        }
        fits
    }

    /// Counts bytes for a holder, even beyond its share.
    pub(super) fn add(&mut self, holder: Holder, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.used += bytes;
        *self.by_holder.entry(holder).or_default() += bytes;
        *self.by_user.entry(holder.siblings()).or_default() += bytes;
        if holder.is_remote() {
            let now = Instant::now();
            self.remote += bytes;
            self.charged_at.insert(holder, now);
            self.any_charged_at = Some(now);
        }
    }

    pub(super) fn release(&mut self, holder: Holder, bytes: usize) {
        self.used -= bytes;
        if holder.is_remote() {
            self.remote -= bytes;
        }
        subtract(&mut self.by_user, &holder.siblings(), bytes);
        if subtract(&mut self.by_holder, &holder, bytes) {
            self.charged_at.remove(&holder);
        }
    }

    pub(super) fn is_overdrawn(&self) -> bool {
        self.used > BUDGET_PART_BYTES
    }

    pub(super) fn is_held_by_user_of(&self, holder: Holder) -> bool {
        self.by_user.contains_key(&holder.siblings())
    }

    /// When the queue of a remote holder last advanced. A holder without a share waits for the other remote holders.
    pub(super) fn advanced_at(&self, holder: Holder) -> Option<Instant> {
        let own = self.charged_at.get(&holder).copied();
        own.or(self.any_charged_at)
    }

    pub(super) fn by_connection(&self) -> BTreeMap<Caller, usize> {
        let mut totals = BTreeMap::new();
        for (holder, bytes) in &self.by_holder {
            *totals.entry(holder.connection).or_insert(0) += *bytes;
        }
        totals
    }
}

/// The waiters that a later charge must not overtake. Without this rule, a stream of smaller charges would starve a large one.
#[derive(Default)]
pub(super) struct WaitersAhead {
    holders: BTreeSet<Holder>,
    /// The users with a waiting connection that has no share. Their other connections wait behind it.
    users: BTreeSet<Siblings>,
    /// The kinds of work for which a user without a share waits. The users that have a share then get no more.
    starved: BTreeSet<Awaited>,
}

impl WaitersAhead {
    pub(super) fn add(&mut self, holder: Holder, ledger: &Ledger) {
        self.holders.insert(holder);
        if !ledger.by_holder.contains_key(&holder) {
            self.users.insert(holder.siblings());
        }
        if !ledger.is_held_by_user_of(holder) {
            self.starved.insert(holder.awaited);
        }
    }

    /// A small charge never waits behind a charge of its own user.
    pub(super) fn blocks(&self, holder: Holder, bytes: usize, ledger: &Ledger) -> bool {
        let is_behind = self.holders.contains(&holder) || self.users.contains(&holder.siblings());
        (is_behind && bytes > SMALL_CHARGE_BYTES_MAX)
            || (self.starved.contains(&holder.awaited) && ledger.is_held_by_user_of(holder))
    }
}
