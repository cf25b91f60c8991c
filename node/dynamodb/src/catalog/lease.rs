//! Keeps every node's copy of the catalog current, without a round trip for each request.
//!
//! A node may use its copy for writes only while it has a *lease*, which lasts [`LEASE`] from the start of a strong read of the catalog's
//! version. If the version has changed, the node first reloads all tables, and then *acknowledges* the version in its own row. To
//! *announce* a change, a node raises the version, and waits until every node has acknowledged it or all earlier leases have ended.
//!
//! A node writes its row before it first reads the version. An announcement that does not find the row has therefore raised the version
//! before that read. Leases use the monotonic clock, so they assume only that clocks run at similar rates.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_proto::v1::Level;
use tokio::time::{sleep, timeout};

use super::rows::{self, Kind, address};
use super::{CONFIRM_WITHIN, Catalog};
use crate::error::{Error, Result};
use crate::native::{Native, at, lock};
use crate::table::Table;

const LEASE: Duration = Duration::from_secs(6);
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// Allows for different clock rates.
const LEASE_MARGIN: Duration = Duration::from_millis(200);

/// How often a node looks for a new version in its local replica, and an announcement looks for acknowledgments.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// A reload also finds the changes that are not announced, such as new tables and restored rows.
const RELOAD_EVERY: Duration = Duration::from_secs(20);

/// The time after which the row of a stopped node no longer delays announcements. A node trusts its row for half as long.
const ACKNOWLEDGMENT_LASTS: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Renewal {
    /// The loaded version, and the time at which it was loaded.
    loaded: Option<(u64, Instant)>,
    acknowledged_at: Option<Instant>,
    attempted_at: Option<Instant>,
}

fn is_older(time: Option<Instant>, age: Duration) -> bool {
    time.is_none_or(|it| it.elapsed() >= age)
}

async fn version(native: &Native, level: Level) -> Result<(u64, Bytes)> {
    let read = native.get(&address(Kind::Version, ""), at(level)).await?;
    Ok((read.header.fence, read.etag))
}

impl Catalog {
    pub(super) fn has_lease(&self) -> bool {
        lock(&self.copy)
            .valid_until
            .is_some_and(|it| Instant::now() < it)
    }

    /// Obtains a lease for a request. Nothing of the request has been applied, even if the outcome of an acknowledgment is unknown.
    pub(super) async fn await_lease(&self, native: &Native) -> Result<()> {
        let renewed = timeout(2 * CONFIRM_WITHIN, async {
            let mut renewal = self.renewal.lock().await;
            if self.has_lease() {
                Ok(())
            } else {
                self.renew(native, &mut renewal).await
            }
        });
        match renewed.await {
            _ if self.has_lease() => Ok(()),
            Ok(Err(error)) if !error.may_have_applied() => Err(error),
            _ => Err(Error::timed_out()),
        }
    }

    async fn renew(&self, native: &Native, renewal: &mut Renewal) -> Result<()> {
        renewal.attempted_at = Some(Instant::now());
        let registered = match is_older(renewal.acknowledged_at, ACKNOWLEDGMENT_LASTS / 2) {
            true => self.acknowledge(native, renewal, 0).await,
            false => Ok(()),
        };
        let began = Instant::now();
        let read = version(&native.limited_to(LEASE / 2), Level::Strong).await;
        lock(&self.copy).is_cut_off = read.is_err();
        let (current, _) = read?;
        let must_reload = renewal
            .loaded
            .is_none_or(|(loaded, at)| loaded != current || at.elapsed() >= RELOAD_EVERY);
        if must_reload {
            self.reload(rows::list(native, Kind::Table, Level::Strong).await?);
            renewal.loaded = Some((current, began));
        }
        // A node that cannot write gets no lease, but its eventual reads still follow the catalog.
        registered?;
        lock(&self.copy).valid_until = Some(began + LEASE);
        if must_reload {
            self.acknowledge(native, renewal, current).await?;
        }
        Ok(())
    }

    fn reload(&self, tables: Vec<Table>) {
        let tables = tables
            .into_iter()
            .map(|it| (it.name.clone(), Arc::new(it)))
            .collect();
        let mut copy = lock(&self.copy);
        (copy.tables, copy.reloads) = (tables, copy.reloads + 1);
    }

    async fn acknowledge(
        &self,
        native: &Native,
        renewal: &mut Renewal,
        version: u64,
    ) -> Result<()> {
        let began = Instant::now();
        rows::write(
            &native.limited_to(LEASE / 2),
            Kind::Node,
            &self.node.name(),
            &version,
            ACKNOWLEDGMENT_LASTS,
        )
        .await?;
        renewal.acknowledged_at = Some(began);
        Ok(())
    }

    /// Returns when no node starts a write with a definition from before this call.
    pub(super) async fn announce(&self) -> Result<()> {
        let announced = rows::write(
            &Native::new(&self.node),
            Kind::Version,
            "",
            &(),
            Duration::ZERO,
        )
        .await?
        .fence;
        let acknowledged = async {
            loop {
                sleep(POLL_EVERY).await;
                let versions =
                    rows::list::<u64>(&Native::new(&self.node), Kind::Node, Level::Strong).await;
                if versions.is_ok_and(|all| all.iter().all(|it| *it >= announced)) {
                    return;
                }
            }
        };
        // After a timeout, the leases of the remaining nodes have ended.
        let _ = timeout(LEASE + LEASE_MARGIN, acknowledged).await;
        Ok(())
    }

    /// Renews the lease until the future is dropped. A cluster without tables gets no writes from this.
    pub(crate) async fn keep_lease(self: Arc<Catalog>) {
        while !self.is_in_use().await {
            sleep(RENEW_EVERY / 4).await;
        }
        let mut seen = None;
        loop {
            let native = Native::new(&self.node);
            let local = version(&native, Level::Eventual).await.ok();
            let mut renewal = self.renewal.lock().await;
            if (local != seen || is_older(renewal.attempted_at, RENEW_EVERY))
                && let Err(Error { message, .. }) = self.renew(&native, &mut renewal).await
            {
                tracing::debug!(
                    message,
                    "cannot confirm the definitions of the DynamoDB tables; retrying"
                );
            }
            drop(renewal);
            seen = local;
            sleep(POLL_EVERY).await;
        }
    }

    async fn is_in_use(&self) -> bool {
        if self.node.check_serving().is_err() {
            return false;
        }
        let tables =
            rows::list::<Table>(&Native::new(&self.node), Kind::Table, Level::Eventual).await;
        tables.is_ok_and(|it| !it.is_empty())
            || !self.known_tables().is_empty()
            || self.renewal.lock().await.attempted_at.is_some()
    }
}
