//! Undoes the changes to a quota.
//!
//! Raising a quota is a merge, which can be repeated. Lowering it is an ordinary write, so the quota never goes below zero. That write needs
//! enough *shares*, the parts of a quota that each node can spend on its own, and it must not be repeated:
//!
//! * A *lease* excludes concurrent attempts.
//! * A read with a staleness bound shows whether an earlier attempt has lowered the quota.
//! * While a replica is unreachable, no read has that bound. Each attempt therefore first records its time in a strong register, and the quota
//!   is lowered only if the read is recent enough to include that attempt.
//!
//! A quota that cannot be undone safely without the unreachable replica is *deferred*: it is left alone, and the command names it.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::Row;
use hansa_consistency::limits::DEADLINE_MAX_MS;
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Level, Reason, Request};
use hansa_consistency::value::State;
use hansa_proto::v1::UndoOutcome;
use xxhash_rust::xxh3::xxh3_128;

use super::{Destination, is_value_of};
use crate::driver::plain;
use crate::failure::Failure;
use crate::service::Service;

/// The staleness bound for reading a quota. An undo waits this long before it reads, so that it sees any amount that an earlier attempt
/// has subtracted.
pub(super) const QUOTA_STALENESS: Duration = Duration::from_secs(2);

/// How long one request has the exclusive right to lower a quota. The lease outlasts the longest deadline, so it expires only after
/// that request has ended, and after any other request that has already read the quota has ended.
const QUOTA_LEASE_MS: u64 = DEADLINE_MAX_MS + 5000;

/// The value of a lease.
const HELD: &str = "held";

/// The prefixes of the names of a quota's lease, and of the register with the time of the last attempt to lower the quota.
const LEASE: &str = "undo";
const ATTEMPT: &str = "undo-attempt";

fn internal_row(prefix: &str, quota: &Row) -> Row {
    let name = format!("{prefix}/{:032x}", xxh3_128(quota.as_bytes()));
    Row::internal(quota.shard(), name.as_bytes())
}

/// Whether a read that began at `read_ms` may lack the write of the recorded attempt. `attempt` is empty if there was no attempt.
fn may_lack_attempt(attempt: &[u8], read_ms: u64, staleness: Option<Duration>) -> bool {
    let (Ok(time), Some(staleness)) = (<[u8; 8]>::try_from(attempt), staleness) else {
        return !attempt.is_empty();
    };
    let ended_ms = u64::from_be_bytes(time).saturating_add(QUOTA_LEASE_MS);
    Duration::from_millis(read_ms.saturating_sub(ended_ms)) <= staleness
}

impl Service {
    /// Turns a quota from `after` back into `before`. A quota cannot be deleted, so it returns to 0 if `before` is `None`.
    pub(super) async fn undo_quota(
        &self,
        to: &Destination,
        row: Row,
        after: &State,
        before: Option<&State>,
        plan_only: bool,
    ) -> Result<UndoOutcome, Failure> {
        let (Ok(old), Ok(new)) = (before.map_or(Ok(0), State::total), after.total()) else {
            return Ok(UndoOutcome::Irreversible);
        };
        let get = |max_staleness: Option<Duration>| Request {
            max_staleness,
            ..plain(Command::Get(row.clone()), Level::Eventual, 0, to.deadline)
        };
        let read_ms = self.hlc().ms();
        let mut read = self.execute(get(Some(QUOTA_STALENESS))).await;
        let is_stale = read
            .as_ref()
            .is_err_and(|it| it.has_reason(Reason::TooStale));
        if is_stale {
            read = self.execute(get(None)).await;
        }
        let reply = match read {
            Ok(reply) => reply,
            Err(failure) if failure.has_reason(Reason::Overflow) => {
                return Ok(UndoOutcome::Irreversible);
            }
            Err(failure) => return Err(failure),
        };
        let staleness = reply.receipt.staleness;
        let Answer::Read { found, .. } = reply.answer else {
            return Err(Failure::internal("a read returned no row"));
        };
        // Compare the totals, because the etag also changes when shares move between nodes.
        let is_unchanged = is_value_of(&found, Some(after));
        if is_stale {
            // This strong read also fails on the smaller side of a partition, so that the command tries another node.
            let attempt = internal_row(ATTEMPT, &row);
            let attempt = self.read_register(&attempt, to.deadline).await?;
            // Another total does not prove a later write, because this node may lack a write that the archive has.
            if !is_unchanged || (old < new && may_lack_attempt(&attempt, read_ms, staleness)) {
                return Ok(UndoOutcome::Deferred);
            }
        }
        if is_value_of(&found, before) {
            return Ok(UndoOutcome::Unchanged);
        }
        if !is_unchanged {
            return Ok(UndoOutcome::WrittenLater);
        }
        if plan_only {
            return Ok(UndoOutcome::PutBack);
        }
        let Some(change) = to.restorer.revert(after, before, false) else {
            return self.lower_quota(row, old - new, to.deadline).await;
        };
        let cluster = self.source_of(&change);
        self.merge_row(&to.policy, to.deadline, row, cluster, change)
            .await?;
        Ok(UndoOutcome::PutBack)
    }

    /// Adds a negative amount to a quota.
    async fn lower_quota(
        &self,
        row: Row,
        amount: i64,
        deadline: Duration,
    ) -> Result<UndoOutcome, Failure> {
        let lease = internal_row(LEASE, &row);
        self.acquire_quota_lease(lease.clone(), deadline).await?;
        let now = Bytes::copy_from_slice(&self.hlc().ms().to_be_bytes());
        let record = Command::Put(internal_row(ATTEMPT, &row), now);
        self.execute(plain(record, Level::Strong, 0, deadline))
            .await?;
        let take = Command::Increment(row, amount);
        match self
            .execute(plain(take, Level::Eventual, 0, deadline))
            .await
        {
            Ok(_) => Ok(UndoOutcome::PutBack),
            Err(failure) if failure.has_reason(Reason::BelowZero) => Ok(UndoOutcome::WrittenLater),
            Err(failure) if failure.has_reason(Reason::SharesUnreachable) => {
                // Nothing was taken, so the next attempt need not wait. If the release fails, the lease expires instead.
                let release = Command::CompareAndSet(lease, Expect::Value(HELD.into()), None);
                let _ = self
                    .execute(plain(release, Level::Strong, 0, deadline))
                    .await;
                Ok(UndoOutcome::Deferred)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Acquires the lease for lowering a quota, or fails if another request holds it. Without the lease, two requests could read
    /// the same total and both subtract from it.
    async fn acquire_quota_lease(&self, lease: Row, deadline: Duration) -> Result<(), Failure> {
        let acquire = Command::CompareAndSet(lease, Expect::Absent, Some(HELD.into()));
        let acquire = Request {
            ttl: Some(Duration::from_millis(QUOTA_LEASE_MS)),
            ..plain(acquire, Level::Strong, 0, deadline)
        };
        match self.execute(acquire).await {
            Err(held) if held.has_reason(Reason::ConditionFailed) => Err(Failure::rejected(
                Reason::Overloaded,
                "another undo is lowering the same quota; retry in a minute",
            )),
            outcome => outcome.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_lowered_only_after_a_read_that_includes_the_last_attempt() {
        let (attempt, minute) = (1_000_000_u64.to_be_bytes(), Some(Duration::from_secs(60)));
        let included_ms = 1_000_000 + QUOTA_LEASE_MS + 60_001;
        assert!(!may_lack_attempt(&[], 0, None));
        assert!(!may_lack_attempt(&attempt, included_ms, minute));
        assert!(may_lack_attempt(&attempt, included_ms - 1, minute));
        assert!(may_lack_attempt(&attempt, 0, minute));
        assert!(may_lack_attempt(&attempt, included_ms, None));
    }
}
