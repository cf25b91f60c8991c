//! Counts the running writes, so that a new unique index can wait for those that began without it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::request::Applied;

use crate::failure::Failure;

/// How long after its deadline a write with an unknown outcome can still take effect. An acceptor starts to recover an unfinished write
/// after two seconds.
const LATE_WRITES: Duration = Duration::from_secs(4);

/// Keyspaces share this many counters, which can only make an index wait longer.
const COUNTERS: usize = 32;

/// The writes that began between the creation of two unique indexes.
#[derive(Default)]
pub(in crate::service::indexes) struct Generation([Writes; COUNTERS]);

#[derive(Default)]
struct Writes {
    running: AtomicUsize,
    /// The time until which a write with an unknown outcome can take effect, in milliseconds on the monotonic clock.
    late_until_ms: AtomicU64,
}

/// Counts one write. Unless [`RunningWrite::end`] says otherwise, its outcome is unknown.
pub(in crate::service) struct RunningWrite {
    generation: Arc<Generation>,
    keyspace: KeyspaceId,
    late_until_ms: u64,
}

impl Writes {
    fn have_ended(&self, now: Duration) -> bool {
        self.running.load(Ordering::SeqCst) == 0
            && u128::from(self.late_until_ms.load(Ordering::SeqCst)) <= now.as_millis()
    }
}

impl Generation {
    fn of(&self, keyspace: KeyspaceId) -> &Writes {
        &self.0[usize::from(keyspace.0) % COUNTERS]
    }

    pub(super) fn begin(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        deadline: Duration,
    ) -> RunningWrite {
        self.of(keyspace).running.fetch_add(1, Ordering::SeqCst);
        RunningWrite {
            generation: Arc::clone(self),
            keyspace,
            late_until_ms: (deadline + LATE_WRITES).as_millis() as u64,
        }
    }

    pub(super) fn has_ended_in(&self, keyspace: KeyspaceId, now: Duration) -> bool {
        self.of(keyspace).have_ended(now)
    }

    pub(super) fn has_ended(&self, now: Duration) -> bool {
        self.0.iter().all(|it| it.have_ended(now))
    }
}

impl RunningWrite {
    pub(in crate::service) fn end<T>(mut self, result: &Result<T, Failure>) {
        if !result
            .as_ref()
            .is_err_and(|it| it.applied == Applied::Maybe)
        {
            self.late_until_ms = 0;
        }
    }
}

impl Drop for RunningWrite {
    fn drop(&mut self) {
        let writes = self.generation.of(self.keyspace);
        writes
            .late_until_ms
            .fetch_max(self.late_until_ms, Ordering::SeqCst);
        writes.running.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_waits_for_the_deadline_of_a_write_only_if_its_outcome_is_unknown() {
        let (generation, id) = (Arc::<Generation>::default(), KeyspaceId(1));
        let (start, deadline) = (Duration::ZERO, Duration::from_secs(60));
        let write = generation.begin(id, deadline);
        assert!(!generation.has_ended_in(id, deadline * 2) && !generation.has_ended(deadline * 2));
        assert!(generation.has_ended_in(KeyspaceId(2), start));
        write.end(&Ok(()));
        generation
            .begin(id, deadline)
            .end::<()>(&Err(Failure::late(Applied::No)));
        assert!(generation.has_ended(start));

        generation
            .begin(id, deadline)
            .end::<()>(&Err(Failure::late(Applied::Maybe)));
        assert!(!generation.has_ended(deadline) && generation.has_ended(deadline + LATE_WRITES));
        drop(generation.begin(id, deadline * 2));
        assert!(!generation.has_ended(deadline * 2));
    }
}
