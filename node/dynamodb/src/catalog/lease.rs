//! Keeps every node's copy of the catalog current, without a round trip for each request.
//!
//! A node may use its copy for writes only while it has a *lease*, which lasts [`LEASE`] from the start of a strong read of the catalog's
//! version. If the version has changed, the node first reloads all tables, and then *acknowledges* the version in its own row. To
//! *announce* a change, a node raises the version, and waits until every node has acknowledged it or all earlier leases have ended.
//!
//! A node writes its row before it first reads the version. An announcement that does not find the row has therefore raised the version
//! before that read. Leases use the monotonic clock, so they assume only that clocks run at similar rates.

#[cfg(test)]
mod simulation;

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::error::Result;
use crate::lock::lock;

pub(super) const LEASE: Duration = Duration::from_secs(6);
/// Each renewal is a strong read, and the only traffic of idle tables.
pub(super) const RENEW_EVERY: Duration = Duration::from_secs(2);
/// Allows for different clock rates.
const LEASE_MARGIN: Duration = Duration::from_millis(200);

/// How often a node looks for a new version in its local replica, and an announcement looks for acknowledgments.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(50);

/// How often a node looks for the changes that are not announced, such as new tables and restored rows.
const COMPARE_EVERY: Duration = Duration::from_secs(20);

/// The time after which the row of a stopped node no longer delays announcements. A node trusts its row for half as long.
pub(super) const ACKNOWLEDGMENT_LASTS: Duration = Duration::from_secs(600);

/// One node's linearizable access to the catalog. A write that fails may still be applied later.
pub(super) trait Host {
    async fn version(&self) -> Result<u64>;
    /// Returns the new version.
    async fn raise_version(&self) -> Result<u64>;
    /// Replaces this node's copy of the tables.
    async fn reload(&self) -> Result<()>;
    /// Writes this node's row, which expires after [`ACKNOWLEDGMENT_LASTS`].
    async fn acknowledge(&self, version: u64) -> Result<()>;
    /// The versions in the rows of all nodes.
    async fn acknowledgments(&self) -> Result<Vec<u64>>;

    /// Returns false if the nearest replica has the same tables as this node's copy. Unlike a reload, this needs no other region.
    async fn may_be_outdated(&self) -> bool {
        true
    }

    fn is_broken(&self, _: Mutant) -> bool {
        false
    }
}

/// A deliberate bug that the simulation must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mutant {
    LeaseWithoutRow,
    TrustsExpiredRow,
    LeaseFromEndOfRead,
    NewVersionNotLoaded,
    AnnouncementEndsEarly,
}

/// The lease of one node.
#[derive(Default)]
pub(super) struct Lease {
    status: Mutex<Status>,
    renewal: tokio::sync::Mutex<Renewal>,
}

#[derive(Default)]
struct Status {
    valid_until: Option<Instant>,
    attempted_at: Option<Instant>,
    is_cut_off: bool,
}

#[derive(Default)]
struct Renewal {
    /// The loaded version, and the time at which the copy was last loaded or compared.
    loaded: Option<(u64, Instant)>,
    acknowledged_at: Option<Instant>,
}

impl Renewal {
    async fn acknowledge(&mut self, host: &impl Host, version: u64) -> Result<()> {
        let began = Instant::now();
        host.acknowledge(version).await?;
        self.acknowledged_at = Some(began);
        Ok(())
    }
}

impl Lease {
    pub(super) fn is_valid(&self) -> bool {
        lock(&self.status)
            .valid_until
            .is_some_and(|it| Instant::now() < it)
    }

    /// Whether the last attempt to read the version has failed.
    pub(super) fn is_cut_off(&self) -> bool {
        lock(&self.status).is_cut_off
    }

    /// The time since the last renewal began.
    pub(super) fn since_attempt(&self) -> Option<Duration> {
        lock(&self.status).attempted_at.map(|it| it.elapsed())
    }

    /// Waits for any renewal in progress, and starts another if `is_needed` then returns true.
    pub(super) async fn renew_if(
        &self,
        host: &impl Host,
        is_needed: impl FnOnce() -> bool,
    ) -> Result<()> {
        let mut renewal = self.renewal.lock().await;
        if !is_needed() {
            return Ok(());
        }
        lock(&self.status).attempted_at = Some(Instant::now());
        let has_row = renewal.acknowledged_at.is_some_and(|it| {
            it.elapsed() < ACKNOWLEDGMENT_LASTS / 2 || host.is_broken(Mutant::TrustsExpiredRow)
        });
        let loaded = renewal.loaded.map_or(0, |it| it.0);
        let registered = match has_row || host.is_broken(Mutant::LeaseWithoutRow) {
            true => Ok(()),
            false => renewal.acknowledge(host, loaded).await,
        };
        let mut began = Instant::now();
        let read = host.version().await;
        lock(&self.status).is_cut_off = read.is_err();
        let current = read?;
        if host.is_broken(Mutant::LeaseFromEndOfRead) {
            began = Instant::now();
        }
        let is_due = |at: Instant| at.elapsed() >= COMPARE_EVERY;
        if renewal.loaded.is_some_and(|it| is_due(it.1)) && !host.may_be_outdated().await {
            renewal.loaded = Some((loaded, began));
        }
        let must_reload = renewal.loaded.is_none_or(|(_, at)| {
            (loaded != current && !host.is_broken(Mutant::NewVersionNotLoaded)) || is_due(at)
        });
        if must_reload {
            host.reload().await?;
            renewal.loaded = Some((current, began));
        }
        // A node that cannot write gets no lease, but its eventual reads still follow the catalog.
        registered?;
        lock(&self.status).valid_until = Some(began + LEASE);
        if must_reload {
            renewal.acknowledge(host, current).await?;
        }
        Ok(())
    }
}

/// Returns when no node has a lease on a copy from before this call.
pub(super) async fn announce(host: &impl Host) -> Result<()> {
    let announced = host.raise_version().await?;
    let acknowledged = async {
        loop {
            sleep(POLL_EVERY).await;
            let versions = host.acknowledgments().await;
            if versions.is_ok_and(|all| all.iter().all(|it| *it >= announced)) {
                return;
            }
        }
    };
    let limit = match host.is_broken(Mutant::AnnouncementEndsEarly) {
        true => LEASE - RENEW_EVERY,
        false => LEASE + LEASE_MARGIN,
    };
    // After a timeout, the leases of the remaining nodes have ended.
    let _ = timeout(limit, acknowledged).await;
    Ok(())
}
