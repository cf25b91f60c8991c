//! The replica's reports about *intents*, the locks that transactions hold on rows.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::transaction::{Abandoned, TransactionId};
use tokio::sync::Notify;

use crate::limits::RECOVERIES_QUEUED_MAX;
use crate::lock::lock;

/// How long a failed recovery counts as current. A recovery that keeps failing is repeated sooner.
const FAILURE_LASTS: Duration = Duration::from_secs(30);

/// The number of intents, and the queue of attempts that need recovery.
#[derive(Debug, Default)]
pub(crate) struct IntentReports {
    held: Mutex<BTreeMap<KeyspaceId, usize>>,
    queue: Mutex<RecoveryQueue>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct RecoveryQueue {
    waiting: BTreeMap<TransactionId, Abandoned>,
    /// The waiting attempts that are not being recovered, in the order of their reports.
    ready: VecDeque<TransactionId>,
    running: BTreeSet<TransactionId>,
    /// For each keyspace whose latest recovery has failed, the time of that failure.
    failed_at: BTreeMap<KeyspaceId, Instant>,
}

impl IntentReports {
    /// The number of intents in each keyspace, as of the latest status.
    pub(crate) fn held(&self) -> BTreeMap<KeyspaceId, usize> {
        lock(&self.held).clone()
    }

    pub(super) fn set_held(&self, held: BTreeMap<KeyspaceId, usize>) {
        *lock(&self.held) = held;
    }

    /// Queues an attempt for recovery. A full queue drops it, because the replica repeats its report while the intent exists.
    pub(super) fn report(&self, attempt: Abandoned) {
        let queue = &mut *lock(&self.queue);
        let is_full = queue.waiting.len() >= RECOVERIES_QUEUED_MAX;
        match queue.waiting.entry(attempt.id) {
            Entry::Occupied(known) => {
                let rows = &mut known.into_mut().rows;
                rows.extend(attempt.rows);
                rows.sort_unstable();
                rows.dedup();
            }
            Entry::Vacant(_) if is_full => {}
            Entry::Vacant(free) => {
                if !queue.running.contains(&attempt.id) {
                    queue.ready.push_back(attempt.id);
                    self.arrived.notify_one();
                }
                free.insert(attempt);
            }
        }
    }

    /// Waits for an attempt to recover. The same attempt is not returned again before [`Self::end_recovery`].
    pub(crate) async fn begin_recovery(&self) -> Abandoned {
        loop {
            if let Some(attempt) = self.take_ready() {
                return attempt;
            }
            self.arrived.notified().await;
        }
    }

    fn take_ready(&self) -> Option<Abandoned> {
        let mut queue = lock(&self.queue);
        let id = queue.ready.pop_front()?;
        queue.running.insert(id);
        queue.waiting.remove(&id)
    }

    /// Whether the keyspace has intents, and this node has recently failed to recover one of them.
    pub(crate) fn is_stuck(&self, keyspace: KeyspaceId) -> bool {
        let failed_at = lock(&self.queue).failed_at.get(&keyspace).copied();
        failed_at.is_some_and(|it| it.elapsed() < FAILURE_LASTS)
            && lock(&self.held).get(&keyspace).is_some_and(|it| *it > 0)
    }

    /// Ends a recovery. A failure also drops the reports that have arrived meanwhile, so that the next try waits for a new report.
    pub(crate) fn end_recovery(&self, attempt: &Abandoned, has_failed: bool) {
        let (mut queue, id) = (lock(&self.queue), attempt.id);
        for keyspace in attempt.rows.iter().map(|it| it.shard().keyspace) {
            match has_failed {
                true => queue.failed_at.insert(keyspace, Instant::now()),
                false => queue.failed_at.remove(&keyspace),
            };
        }
        queue.running.remove(&id);
        if has_failed {
            queue.waiting.remove(&id);
        } else if queue.waiting.contains_key(&id) {
            queue.ready.push_back(id);
            self.arrived.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::clock::Hlc;
    use hansa_consistency::key::Row;

    use super::*;

    fn attempt(session: u64, key: &[u8]) -> Abandoned {
        let row = Row::new(KeyspaceId(0), 1, key, b"", None).unwrap();
        Abandoned {
            id: TransactionId {
                started: Hlc(1),
                session,
                seq: 2,
            },
            record: row.clone(),
            rows: vec![row],
            timeout: Duration::ZERO,
        }
    }

    #[test]
    fn a_transaction_has_one_recovery_at_a_time_and_keeps_all_reported_rows() {
        let reports = IntentReports::default();
        reports.report(attempt(1, b"a"));
        let first = reports.take_ready().unwrap();
        for (session, key) in [(1, b"b"), (1, b"c"), (1, b"b"), (2, b"a")] {
            reports.report(attempt(session, key));
        }
        assert_eq!(reports.take_ready(), Some(attempt(2, b"a")));
        assert_eq!(reports.take_ready(), None);
        reports.end_recovery(&first, false);
        assert_eq!(reports.take_ready().unwrap().rows.len(), 2);
    }

    #[test]
    fn a_failed_recovery_waits_for_a_new_report() {
        let reports = IntentReports::default();
        reports.report(attempt(1, b"a"));
        let first = reports.take_ready().unwrap();
        reports.report(attempt(1, b"a"));
        reports.end_recovery(&first, true);
        assert_eq!(reports.take_ready(), None);
        reports.report(attempt(1, b"a"));
        assert_eq!(reports.take_ready(), Some(first));
    }
}
