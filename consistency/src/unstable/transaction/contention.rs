//! Waiting for contended rows. Only speed and fairness depend on this file.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::steps::Steps;
use super::{Host, Priority, Target};
use crate::key::Row;
use crate::limits::transactions::CLAIM_MS;
use crate::request::Level;
use crate::unstable::{Answer, Command, Reply, Request};
use crate::version::Stamp;

/// How long claims are kept for a rerun. This covers the longest pause of the SDKs between two runs of a function.
pub(super) const RERUN_WITHIN: Duration = Duration::from_millis(250);

/// The time after which a waiting transaction renews its claims.
pub(super) const CLAIM_RENEWAL: Duration = Duration::from_millis(CLAIM_MS / 2);

/// The claims that a call has left on its rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Claims {
    pub(super) priority: Priority,
    pub(super) rows: Vec<Row>,
}

/// The claims of a node's calls that have just failed a condition. Clones share them.
///
/// A transaction with etag conditions usually fails when its turn comes, because the transactions before it have changed its rows. Its
/// client then computes it again. The node's next call on the failed row inherits the claims, or the client would return to the end of
/// the queue each time and starve.
#[derive(Clone, Debug, Default)]
pub struct KeptClaims(Arc<Mutex<BTreeMap<Row, Arc<Claims>>>>);

impl KeptClaims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Row, Arc<Claims>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps claims for the next call on a row, unless other claims are already kept for it.
    pub(super) fn offer(&self, row: &Row, claims: &Claims) -> Option<Offer> {
        let claims = Arc::new(claims.clone());
        let is_kept = Arc::ptr_eq(
            self.lock().entry(row.clone()).or_insert(claims.clone()),
            &claims,
        );
        is_kept.then(|| Offer {
            kept: self.clone(),
            row: row.clone(),
            claims,
        })
    }

    pub(super) fn inherit(&self, targets: &[Target]) -> Option<Claims> {
        let mut kept = self.lock();
        targets
            .iter()
            .find_map(|it| kept.remove(&it.row))
            .map(Arc::unwrap_or_clone)
    }
}

/// An entry of [`KeptClaims`].
#[derive(Debug)]
pub(super) struct Offer {
    kept: KeptClaims,
    row: Row,
    claims: Arc<Claims>,
}

impl Offer {
    /// Removes the entry. Returns `false` if another call has inherited the claims.
    pub(super) fn revoke(self) -> bool {
        let mut kept = self.kept.lock();
        let is_open = kept
            .get(&self.row)
            .is_some_and(|it| Arc::ptr_eq(it, &self.claims));
        is_open && kept.remove(&self.row).is_some()
    }
}

impl<H: Host> Steps<'_, H> {
    /// Waits until the nearest replica shows the strong version after which this transaction has its turn. An earlier prepare would only
    /// compete with the ballots of the requests that go first. Those requests may abort, so the wait has a limit.
    pub(super) async fn wait_for_turn(&self, row: &Row, turn: u32) {
        let began = self.host.now();
        let Some(ahead) = self.writes_before(row, turn).await else {
            return self.pause().await;
        };
        // The next attempt must also renew the transaction's claims in time.
        let limit = (self.round_time * 2)
            .saturating_mul(ahead)
            .min(CLAIM_RENEWAL);
        loop {
            self.host
                .sleep((self.round_time / 16).max(Duration::from_millis(1)))
                .await;
            let is_late = self.host.now() >= began + limit || !self.has_time_for(2);
            if is_late || self.writes_before(row, turn).await.is_none() {
                return;
            }
        }
    }

    /// The number of versions that the nearest replica lacks up to `turn`. `None` if it has them all, or cannot be read.
    async fn writes_before(&self, row: &Row, turn: u32) -> Option<u32> {
        let get = Request::new(Command::Get(row.clone()), Level::Eventual, self.deadline);
        let Ok(Reply {
            answer: Answer::Read { etag, .. },
            ..
        }) = self.host.send(vec![get]).await.pop()?
        else {
            return None;
        };
        let (version, _) = Stamp::version_and_time(&etag).unwrap_or_default();
        (version < turn).then(|| turn - version)
    }
}
