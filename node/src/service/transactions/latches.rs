//! Queues this node's transactions for the rows that they write, so that only one of them competes with other nodes for each row.
//!
//! Latches only save failed attempts, and correctness does not depend on them. Each latch is granted in the order of arrival. A
//! transaction takes its latches in the order of their rows, so deadlock is impossible.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use hansa_consistency::key::Row;
use hansa_consistency::unstable::transaction::Target;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout_at};

use crate::lock::lock;

#[derive(Clone, Default)]
pub(super) struct Latches(Arc<Mutex<HashMap<Row, Latch>>>);

#[derive(Default)]
struct Latch {
    queue: Arc<tokio::sync::Mutex<()>>,
    /// The number of transactions that hold the latch or wait for it.
    users: usize,
}

/// Releases a transaction's latches when it is dropped.
pub(super) struct Latched {
    latches: Latches,
    rows: Vec<Row>,
    guards: Vec<OwnedMutexGuard<()>>,
}

impl Latches {
    /// Takes the latches of the written targets. The error is the position of the target that was still latched at the deadline.
    pub(super) async fn acquire(
        &self,
        targets: &[Target],
        deadline: Instant,
    ) -> Result<Latched, usize> {
        let written: BTreeMap<&Row, usize> = targets
            .iter()
            .zip(0..)
            .filter(|it| it.0.writes)
            .map(|(it, index)| (&it.row, index))
            .collect();
        let mut latched = Latched {
            latches: self.clone(),
            rows: Vec::new(),
            guards: Vec::new(),
        };
        for (row, index) in written {
            let turn = timeout_at(deadline, latched.join(row).lock_owned());
            latched.guards.push(turn.await.map_err(|_| index)?);
        }
        Ok(latched)
    }
}

impl Latched {
    fn join(&mut self, row: &Row) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = lock(&self.latches.0);
        let latch = all.entry(row.clone()).or_default();
        latch.users += 1;
        self.rows.push(row.clone());
        Arc::clone(&latch.queue)
    }
}

impl Drop for Latched {
    fn drop(&mut self) {
        let mut all = lock(&self.latches.0);
        for row in &self.rows {
            match all.get_mut(row) {
                Some(latch) if latch.users > 1 => latch.users -= 1,
                _ => drop(all.remove(row)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use hansa_consistency::key::KeyspaceId;

    use super::*;

    fn targets(keys: &str, writes: bool) -> Vec<Target> {
        let target = |key| Target {
            row: Row::new(KeyspaceId(0), 1, &[key], b"", None).unwrap(),
            reads: true,
            writes,
        };
        keys.bytes().map(target).collect()
    }

    #[tokio::test]
    async fn latches_are_granted_in_order_and_leave_no_entries() {
        let (latches, now) = (Latches::default(), Instant::now());
        let later = now + Duration::from_secs(60);
        let (forward, backward) = (targets("bc", true), targets("cb", true));
        let first = latches.acquire(&forward, later).await.unwrap();
        let [mut cancelled, mut second, mut third] =
            [&forward, &backward, &forward].map(|it| Box::pin(latches.acquire(it, later)));
        for waiting in [&mut cancelled, &mut second, &mut third] {
            assert!(waiting.now_or_never().is_none());
        }
        assert!(latches.acquire(&targets("bc", false), now).await.is_ok());
        assert_eq!(
            latches.acquire(&targets("dac", true), now).await.err(),
            Some(2)
        );
        drop((first, cancelled));
        assert!(third.as_mut().now_or_never().is_none());
        drop(second.await.unwrap());
        drop(third.await.unwrap());
        assert!(lock(&latches.0).is_empty());
    }
}
