//! Runs the protocol of `lease.rs` on the catalog's rows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1::Level;
use tokio::time::{sleep, timeout};

use super::lease::{self, ACKNOWLEDGMENT_LASTS, Host, LEASE, POLL_EVERY, RENEW_EVERY};
use super::rows::{self, Kind, address};
use super::{CONFIRM_WITHIN, Catalog};
use crate::error::{Error, Result};
use crate::lock::lock;
use crate::native::{Native, at};
use crate::table::Table;

async fn version(native: &Native, level: Level) -> Result<(u64, Bytes)> {
    let (read, header) = native.get(&address(Kind::Version, ""), at(level)).await?;
    Ok((header.fence, read.etag))
}

impl Host for Catalog {
    async fn version(&self) -> Result<u64> {
        let native = Native::new(&self.node).limited_to(LEASE / 2);
        Ok(version(&native, Level::Strong).await?.0)
    }

    async fn raise_version(&self) -> Result<u64> {
        let native = Native::new(&self.node);
        Ok(rows::write(&native, Kind::Version, "", &(), Duration::ZERO)
            .await?
            .fence)
    }

    async fn reload(&self) -> Result<()> {
        let tables: Vec<Table> =
            rows::list(&Native::new(&self.node), Kind::Table, Level::Strong).await?;
        let tables = tables
            .into_iter()
            .map(|it| (it.name.clone(), Arc::new(it)))
            .collect();
        let mut copy = lock(&self.copy);
        (copy.tables, copy.reloads) = (tables, copy.reloads + 1);
        Ok(())
    }

    async fn may_be_outdated(&self) -> bool {
        let native = Native::new(&self.node).limited_to(CONFIRM_WITHIN);
        let Ok(local) = rows::list::<Table>(&native, Kind::Table, Level::Eventual).await else {
            return true;
        };
        let known = self.known_tables();
        local.iter().ne(known.iter().map(|it| &**it))
    }

    async fn acknowledge(&self, version: u64) -> Result<()> {
        let (native, name) = (
            Native::new(&self.node).limited_to(LEASE / 2),
            self.node.name(),
        );
        rows::write(&native, Kind::Node, &name, &version, ACKNOWLEDGMENT_LASTS)
            .await
            .map(drop)
    }

    async fn acknowledgments(&self) -> Result<Vec<u64>> {
        rows::list(&Native::new(&self.node), Kind::Node, Level::Strong).await
    }
}

impl Catalog {
    /// Obtains a lease for a request. Nothing of the request has been applied, even if the outcome of an acknowledgment is unknown.
    pub(super) async fn await_lease(&self) -> Result<()> {
        let renewed = self.lease.renew_if(self, || !self.lease.is_valid());
        match timeout(2 * CONFIRM_WITHIN, renewed).await {
            _ if self.lease.is_valid() => Ok(()),
            Ok(Err(error)) if !error.may_have_applied() => Err(error),
            _ => Err(Error::timed_out()),
        }
    }

    /// Returns when no node starts a write with a definition from before this call.
    pub(super) async fn announce(&self) -> Result<()> {
        lease::announce(self).await
    }

    /// Renews the lease until the future is dropped. A cluster without tables gets no writes from this.
    pub(crate) async fn keep_lease(self: Arc<Catalog>) {
        while !self.is_in_use().await {
            sleep(RENEW_EVERY / 8).await;
        }
        let mut seen = None;
        loop {
            let local = version(&Native::new(&self.node), Level::Eventual)
                .await
                .ok();
            let is_due = || {
                local != seen
                    || self
                        .lease
                        .since_attempt()
                        .is_none_or(|it| it >= RENEW_EVERY)
            };
            if let Err(Error { message, .. }) = self.lease.renew_if(&*self, is_due).await {
                tracing::debug!(
                    message,
                    "cannot confirm the definitions of the DynamoDB tables; retrying"
                );
            }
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
            || self.lease.since_attempt().is_some()
    }
}
