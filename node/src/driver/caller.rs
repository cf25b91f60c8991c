//! Identifies the caller of each request and limits its share of the driver's capacity, so that a busy caller cannot
//! starve others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use hansa_consistency::key::NodeId;

tokio::task_local! {
    static CALLER: Caller;
}

/// The source of a request. This is the user if the access rules identify one, and otherwise the client connection. The node's own
/// requests use `Caller::NODE`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Caller(u64);

impl Caller {
    /// The node itself, and any request that does not come from an identified connection.
    pub(crate) const NODE: Caller = Caller(0);

    /// Creates a new, unique caller.
    pub(crate) fn fresh() -> Caller {
        static LAST: AtomicU64 = AtomicU64::new(0);
        Caller(LAST.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// The caller that has this [number](Caller::number) on another node.
    pub(crate) fn of_peer(peer: NodeId, number: u64) -> Caller {
        Caller(1 << 63 | u64::from(peer.0) << 47 | number & ((1 << 47) - 1))
    }

    /// A number that identifies the caller on this node.
    pub(crate) fn number(self) -> u64 {
        self.0
    }

    /// Attributes all requests that `work` makes to this caller.
    pub(crate) fn scope<T>(self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        CALLER.scope(self, work)
    }

    /// The caller of the current task.
    pub(crate) fn current() -> Caller {
        CALLER.try_with(|caller| *caller).unwrap_or(Caller::NODE)
    }
}

/// Divides a limited capacity among callers.
///
/// A request for capacity is granted only if the caller's new total would not exceed the capacity that is currently free (a dynamic
/// threshold; Choudhury and Hahne, 1998). A single caller can therefore take half of the capacity. Several callers each converge on the
/// amount that remains free, so a new caller still finds capacity.
#[derive(Debug)]
pub(crate) struct Shares {
    all: usize,
    /// The total amount that callers hold. It may exceed `all` after [`Shares::charge`].
    used: usize,
    held: BTreeMap<Caller, usize>,
}

impl Shares {
    pub(crate) fn of(all: usize) -> Shares {
        Shares {
            all,
            used: 0,
            held: BTreeMap::new(),
        }
    }

    /// Grants the whole amount or nothing, and returns whether it was granted.
    pub(crate) fn take(&mut self, caller: Caller, amount: usize) -> bool {
        let held = self.held.get(&caller).copied().unwrap_or_default();
        if held.saturating_add(amount) > self.all.saturating_sub(self.used) {
            return false;
        }
        self.charge(caller, amount);
        true
    }

    /// Counts an amount for a caller, even if that exceeds the caller's share.
    pub(super) fn charge(&mut self, caller: Caller, amount: usize) {
        self.used += amount;
        *self.held.entry(caller).or_default() += amount;
    }

    /// Releases an amount that was granted or charged.
    pub(crate) fn give_back(&mut self, caller: Caller, amount: usize) {
        self.used = self.used.saturating_sub(amount);
        if let Some(held) = self.held.get_mut(&caller) {
            *held = held.saturating_sub(amount);
            if *held == 0 {
                self.held.remove(&caller);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes one unit at a time until it is denied, and returns the number taken.
    fn greedy(shares: &mut Shares, caller: Caller) -> usize {
        (0..).take_while(|_| shares.take(caller, 1)).count()
    }

    #[test]
    fn a_new_caller_gets_a_share_however_greedy_the_others_are() {
        let mut shares = Shares::of(1 << 14);
        let callers: Vec<Caller> = (0..8).map(|_| Caller::fresh()).collect();
        let held: Vec<usize> = callers.iter().map(|it| greedy(&mut shares, *it)).collect();
        assert_eq!(held[..3], [1 << 13, 1 << 12, 1 << 11]);
        assert!(held.iter().all(|held| *held > 0), "{held:?}");
        for (caller, held) in callers.into_iter().zip(held) {
            shares.give_back(caller, held);
        }
        assert_eq!((shares.used, shares.held.len()), (0, 0));
    }
}
