//! The keyspaces' default consistency levels in a cluster that has no *configuration*, the versioned metadata that all nodes agree on.
//! Version 1 of the on-disk format has no configuration, so nodes of that version keep the levels in a *register*: one row that is written
//! at level strong.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::request::Level;

use crate::defaults::Chosen;
use crate::failure::Failure;
use crate::service::security::documents::Document;
use crate::service::{Service, now};
use crate::wire;

impl Document for Chosen {
    const KEY: &str = "default-levels";

    fn version(&self) -> u64 {
        self.version
    }

    fn decode(bytes: &[u8]) -> Result<Chosen, String> {
        Chosen::from_bytes(bytes)
    }

    fn encode(&self) -> Bytes {
        self.to_bytes().into()
    }

    fn applied(service: &Service) -> u64 {
        service.default_levels().version()
    }

    fn known(service: &Service) -> Chosen {
        service.default_levels().chosen()
    }

    fn take(&self, service: &Service) -> io::Result<()> {
        service.default_levels().take(self, || now(&service.driver))
    }
}

impl Service {
    /// Polls the register until a configuration contains the default levels.
    pub(in crate::service) async fn poll_levels_of_format_1(self: Arc<Service>) {
        let mut versions = self.watch_configuration();
        let has_them = |it: &Option<Arc<Configuration>>| {
            it.as_ref().is_some_and(|it| !it.default_levels.is_empty())
        };
        let taken_over = async { drop(versions.wait_for(has_them).await) };
        tokio::select! {
            () = self.poll_document::<Chosen>() => {}
            () = taken_over => {}
        }
    }

    /// Reads the default levels from the register.
    pub(super) async fn levels_of_format_1(&self) -> Result<Chosen, Failure> {
        let read = self.document(Level::Strong, wire::budget(0, None)?);
        Ok(read.await?.0)
    }
}
