//! Limits the batch writes that run. A batch starts or is rejected as a whole, so its items never overload the driver's
//! queues and reject each other.

use std::time::Duration;

use hansa_consistency::request::{Level, Reason, Request};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::limits::{BATCH_WRITE_UNITS_EVENTUAL_MAX, BATCH_WRITE_UNITS_OTHERS_MAX};

/// Batches are queued by what they may wait for, so that a batch never waits for a region that only other batches need.
pub(in crate::service::kv) struct Admission {
    /// For eventual batches, and for session batches without a token.
    eventual: Semaphore,
    /// For session batches that may wait for the writes in their token.
    session: Semaphore,
    /// For strong batches, and for batches with `ack_regions`.
    remote: Semaphore,
}

impl Default for Admission {
    fn default() -> Admission {
        Admission {
            eventual: Semaphore::new(BATCH_WRITE_UNITS_EVENTUAL_MAX),
            session: Semaphore::new(BATCH_WRITE_UNITS_OTHERS_MAX),
            remote: Semaphore::new(BATCH_WRITE_UNITS_OTHERS_MAX),
        }
    }
}

fn overloaded() -> Failure {
    let message = "too many batch writes are queued on this node, so no item was applied; retry later, or send fewer batches at once";
    Failure::rejected(Reason::Overloaded, message)
}

impl Admission {
    /// Waits until the requests of an admitted batch may run, but no longer than `patience`.
    pub(super) async fn wait_for_turn(
        &self,
        requests: &[Request],
        units: usize,
        patience: Duration,
    ) -> Result<SemaphorePermit<'_>, Failure> {
        let queue = if requests
            .iter()
            .any(|it| it.level == Level::Strong || it.ack_regions > 0)
        {
            &self.remote
        } else if requests
            .iter()
            .any(|it| it.level == Level::Session && !it.context.is_empty())
        {
            &self.session
        } else {
            &self.eventual
        };
        match timeout(patience, queue.acquire_many(units as u32)).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) | Err(_) => Err(overloaded()),
        }
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::clock::Hlc;
    use hansa_consistency::key::{KeyspaceId, RegionId, Row};
    use hansa_consistency::request::Command;
    use hansa_consistency::session::Context;

    use super::*;

    #[tokio::test]
    async fn weak_batches_do_not_wait_for_strong_ones() {
        let admission = Admission::default();
        let row = Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap();
        let at = |level| {
            [Request::new(
                Command::Delete(row.clone()),
                level,
                Duration::ZERO,
            )]
        };
        let strong = at(Level::Strong);
        let _running = admission
            .wait_for_turn(&strong, 1000, Duration::ZERO)
            .await
            .unwrap();
        for (level, reason) in [
            (Level::Strong, Some("OVERLOADED")),
            (Level::Session, None),
            (Level::Eventual, None),
        ] {
            let turn = admission
                .wait_for_turn(&at(level), 1000, Duration::ZERO)
                .await;
            assert_eq!(turn.err().map(|it| it.reason), reason);
        }
    }

    #[tokio::test]
    async fn session_batch_without_a_token_does_not_wait_for_batches_with_one() {
        let admission = Admission::default();
        let row = Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap();
        let with = |context| {
            let mut request =
                Request::new(Command::Delete(row.clone()), Level::Session, Duration::ZERO);
            request.context = context;
            [request]
        };
        let (foreign, fresh) = (
            with(Context::of(RegionId(1), Hlc(77))),
            with(Context::new()),
        );
        let _running = admission
            .wait_for_turn(&foreign, 1000, Duration::ZERO)
            .await
            .unwrap();
        for (batch, reason) in [(&foreign, Some("OVERLOADED")), (&fresh, None)] {
            let turn = admission.wait_for_turn(batch, 1000, Duration::ZERO).await;
            assert_eq!(turn.err().map(|it| it.reason), reason);
        }
    }
}
