//! Counts the transactions that this node coordinates, for each caller and for each keyspace.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::Reason;

use crate::driver::{Caller, Shares};
use crate::failure::Failure;
use crate::limits::TRANSACTION_UNITS_ADMITTED_MAX;
use crate::lock::lock;

pub(super) struct Admission(Arc<Mutex<Counts>>);

struct Counts {
    shares: Shares,
    keyspaces: BTreeMap<KeyspaceId, KeyspaceUse>,
}

#[derive(Default)]
struct KeyspaceUse {
    transactions: usize,
    /// The time until which new transactions are rejected, because a purge was announced.
    closed_until: Option<Instant>,
}

/// Counts a transaction until it is dropped.
pub(super) struct Admitted {
    counts: Arc<Mutex<Counts>>,
    caller: Caller,
    units: usize,
    keyspaces: Vec<KeyspaceId>,
}

impl Default for Admission {
    fn default() -> Admission {
        Admission(Arc::new(Mutex::new(Counts {
            shares: Shares::of(TRANSACTION_UNITS_ADMITTED_MAX),
            keyspaces: BTreeMap::new(),
        })))
    }
}

impl Admission {
    pub(super) fn admit(
        &self,
        caller: Caller,
        units: usize,
        keyspaces: Vec<KeyspaceId>,
    ) -> Result<Admitted, Failure> {
        let mut counts = lock(&self.0);
        let mut closed = keyspaces
            .iter()
            .filter_map(|id| counts.keyspaces.get(id)?.closed_until);
        if closed.any(|until| Instant::now() < until) {
            let message = "a keyspace of the transaction is being purged, so nothing was written; check it with `hansa keyspace list`";
            return Err(Failure::rejected(Reason::UnknownKeyspace, message));
        }
        if !counts.shares.take(caller, units) {
            return Err(overloaded());
        }
        for id in &keyspaces {
            counts.keyspaces.entry(*id).or_default().transactions += 1;
        }
        Ok(Admitted {
            counts: Arc::clone(&self.0),
            caller,
            units,
            keyspaces,
        })
    }

    /// Rejects new transactions in a keyspace for some time. Returns whether earlier transactions are still running.
    pub(super) fn close(&self, keyspace: KeyspaceId, time: Duration) -> bool {
        let mut counts = lock(&self.0);
        let used = counts.keyspaces.entry(keyspace).or_default();
        used.closed_until = Some(Instant::now() + time);
        used.transactions > 0
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut counts = lock(&self.counts);
        counts.shares.give_back(self.caller, self.units);
        for id in &self.keyspaces {
            counts
                .keyspaces
                .entry(*id)
                .and_modify(|it| it.transactions -= 1);
        }
    }
}

pub(super) fn overloaded() -> Failure {
    let message =
        "too many transactions are in progress on this node, so nothing was written; retry later";
    Failure::rejected(Reason::Overloaded, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admission_limits_each_caller_and_rejects_closed_keyspaces() {
        let (admission, greedy) = (Admission::default(), Caller::fresh());
        let admit = |caller, units, id| {
            admission
                .admit(caller, units, vec![KeyspaceId(id)])
                .map_err(|it| it.reason)
        };
        let running = admit(greedy, TRANSACTION_UNITS_ADMITTED_MAX / 2, 0).unwrap();
        assert_eq!(admit(greedy, 1, 0).err(), Some("OVERLOADED"));
        assert!(admit(Caller::fresh(), 101, 0).is_ok());
        assert!(admission.close(KeyspaceId(0), Duration::from_secs(3600)));
        drop(running);
        assert_eq!(admit(greedy, 1, 0).err(), Some("UNKNOWN_KEYSPACE"));
        assert!(admit(greedy, 1, 1).is_ok());
        assert!(!admission.close(KeyspaceId(0), Duration::ZERO));
        assert!(admit(greedy, 1, 0).is_ok());
    }
}
