//! Reloads the node's certificates when their files change.

use std::sync::{Arc, PoisonError};

use hansa_certs::files::CertsError;

use super::{Certs, LoadedCerts, written};
use crate::limits::CERTS_LOOKED_AT;
use crate::metrics::Metrics;

impl Certs {
    /// Reloads the files whenever they change, for as long as the node runs. Invalid files are not loaded.
    pub(crate) async fn keep(self: Arc<Certs>, metrics: Arc<Metrics>) {
        let mut said = String::new();
        loop {
            metrics.certificate_validity(&self.ready().validity);
            tokio::time::sleep(CERTS_LOOKED_AT).await;
            let written = written(&self.dir, &self.node);
            if written == self.ready().written {
                continue;
            }
            match self.read_replacement() {
                Ok(ready) => {
                    tracing::info!("reloaded the certificates; new connections use them");
                    *self.ready.write().unwrap_or_else(PoisonError::into_inner) = ready;
                    said.clear();
                }
                // Only some of the files may have been copied so far. Log the error once, and retry.
                Err(error) if said != error.to_string() => {
                    tracing::warn!(%error, "cannot load the changed certificate files; the node keeps using the previous \
                        certificates");
                    said = error.to_string();
                }
                Err(_) => {}
            }
        }
    }

    /// Reads and verifies changed files.
    fn read_replacement(&self) -> Result<LoadedCerts, CertsError> {
        let now = self.now();
        let next = LoadedCerts::read(&self.dir, &self.node, &self.cluster, now)?;
        let (chain, loaded) = (next.identity.chain(), self.ready().identity.chain());
        chain.verify_replaces(&loaded, now)?;
        // A node whose chain has expired must still load a new `ca.crt`, which is the first step of replacing the CA.
        if chain.presented() != loaded.presented() {
            next.validity.check(now)?;
        }
        Ok(next)
    }
}
