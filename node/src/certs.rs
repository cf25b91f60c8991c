//! The node's TLS certificates.
//!
//! The node reads its certificates at startup, and `certs/reload.rs` reloads them when their files change. Each new
//! connection uses the current certificates. An established connection keeps the certificates with which it started.
//! See `docs/operate/certificates.md`.

mod clock;
mod reload;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::SystemTime;

use hansa_certs::chain::Validity;
use hansa_certs::files::{CA, CertsError, Folder, Identity};
use hansa_certs::tls::{answering, dialling, names_in};
use hansa_certs::{Dialler, Kind, Shown, dns_name, names};
use hansa_consistency::key::NodeId;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ServerConfig};

use self::clock::CertificateClock;
use crate::access::Who;
use crate::driver::DriverHandle;
use crate::settings::{Derived, LiveNames, Names, Plain, Settings};

/// A node's certificates, and its policy for connections without TLS.
pub(crate) struct Certs {
    dir: PathBuf,
    node: String,
    cluster: String,
    plain: Plain,
    /// The nodes by the DNS names in their certificates.
    nodes: Derived<BTreeMap<String, NodeId>>,
    ready: RwLock<LoadedCerts>,
    /// The source of the cluster's time.
    driver: OnceLock<DriverHandle>,
}

/// The certificates and TLS configurations for new connections.
#[derive(Clone)]
struct LoadedCerts {
    /// The modification times of the files.
    written: Vec<Option<SystemTime>>,
    identity: Identity,
    validity: Validity,
    dialling: Arc<ClientConfig>,
    clients: Arc<ServerConfig>,
    peers: Arc<ServerConfig>,
}

/// Maps each DNS name to its node. If several nodes have had the same name, the name maps to the newest node.
fn by_dns_name(names: &Names) -> BTreeMap<String, NodeId> {
    let named = |name: &str| {
        let certified = dns_name(Kind::Node, name, names.cluster_id());
        Some((certified, names.node(name)?))
    };
    let nodes = names.nodes().iter();
    nodes.filter_map(|it| named(&it.name)).collect()
}

impl Certs {
    /// Loads the certificates that the settings name, if any. An expired chain is loaded and logged, so that the node recovers
    /// without a restart when the chain is renewed.
    ///
    /// # Errors
    /// Fails if the files cannot be read, or if the chain has the wrong issuer, name or key usages.
    pub(crate) fn of(
        settings: &Settings,
        names: &LiveNames,
    ) -> Result<Option<Arc<Certs>>, CertsError> {
        let Some(dir) = &settings.certs else {
            return Ok(None);
        };
        let now = SystemTime::now();
        let ready = LoadedCerts::read(dir, &settings.node, names.get().cluster_id(), now)?;
        if let Err(error) = ready.validity.check(now) {
            tracing::error!(%error, "the node's certificate chain is not valid at this time, so clients and peers may \
                reject the node; it loads new certificate files without a restart");
        }
        Ok(Some(Arc::new(Certs {
            dir: dir.clone(),
            node: settings.node.clone(),
            cluster: names.get().cluster_id().to_owned(),
            plain: settings.plain,
            nodes: Derived::new(names.clone(), |names| by_dns_name(names)),
            ready: RwLock::new(ready),
            driver: OnceLock::new(),
        })))
    }

    /// Returns a copy that keeps the loaded certificates, but looks up nodes in `names`. Use it when the node restarts without ending its
    /// process.
    pub(crate) fn reused_with(&self, names: &LiveNames) -> Arc<Certs> {
        Arc::new(Certs {
            dir: self.dir.clone(),
            node: self.node.clone(),
            cluster: self.cluster.clone(),
            plain: self.plain,
            nodes: Derived::new(names.clone(), |names| by_dns_name(names)),
            ready: RwLock::new(self.ready()),
            driver: OnceLock::new(),
        })
    }

    /// Checks the dates of certificates by the cluster's time from now on, instead of this machine's clock.
    pub(crate) fn use_time_of(&self, driver: &DriverHandle) {
        self.driver.get_or_init(|| driver.clone());
    }

    /// The time at which the dates of certificates are checked.
    pub(crate) fn now(&self) -> SystemTime {
        self.clock(self.ready().validity).now()
    }

    fn clock(&self, validity: Validity) -> CertificateClock {
        let driver = self.driver.get().cloned();
        CertificateClock { driver, validity }
    }

    fn ready(&self) -> LoadedCerts {
        let ready = self.ready.read();
        ready.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The certificate that the node currently presents, with its key.
    pub(crate) fn identity(&self) -> Option<Identity> {
        Some(self.ready().identity)
    }

    /// The TLS server configuration for the peer port or the client port.
    pub(crate) fn answering(&self, shown: Shown) -> Arc<ServerConfig> {
        let ready = self.ready();
        let mut config = Arc::unwrap_or_clone(match shown {
            Shown::Always => ready.peers,
            Shown::IfAny => ready.clients,
        });
        config.time_provider = Arc::new(self.clock(ready.validity));
        Arc::new(config)
    }

    /// A TLS dialer that accepts only the certificate of this peer.
    pub(crate) fn dialler(&self, peer: &str) -> io::Result<Dialler> {
        let name = dns_name(Kind::Node, peer, &self.cluster);
        let ready = self.ready();
        let mut config = Arc::unwrap_or_clone(ready.dialling);
        config.time_provider = Arc::new(self.clock(ready.validity));
        Dialler::expecting(Arc::new(config), name)
    }

    /// Whether a peer link falls back to plaintext if TLS fails.
    pub(crate) fn plain_links(&self) -> bool {
        self.plain == Plain::Accept
    }

    /// The identity of a plaintext connection from this address, or `None` if such a connection is not allowed.
    pub(crate) fn plain(&self, from: IpAddr, shown: Shown) -> Option<Who> {
        in_plain_text(self.plain, from, shown)
    }

    /// Identifies the caller of a TLS connection by its certificate. `shown` is `None` if the caller presented no certificate.
    pub(crate) fn who(&self, shown: Option<&CertificateDer<'_>>) -> Who {
        let Some(shown) = shown else {
            return match self.plain {
                Plain::Accept => Who::Anybody,
                Plain::Local => Who::Nobody,
            };
        };
        let names = names_in(shown);
        let nodes = self.nodes.get();
        let node = names.iter().find_map(|name| nodes.get(name));
        let mut all = names.iter().map(String::as_str);
        match node {
            Some(node) => Who::Node(*node),
            None => names::label_among(Kind::User, &self.cluster, &mut all)
                .map_or(Who::Nobody, |it| Who::User(it.into())),
        }
    }
}

impl LoadedCerts {
    fn read(
        dir: &Path,
        node: &str,
        cluster: &str,
        now: SystemTime,
    ) -> Result<LoadedCerts, CertsError> {
        let written = written(dir, node);
        let folder = Folder::read(dir, Some(node))?;
        let unusable = |error: rustls::Error| CertsError::Unusable {
            path: dir.to_owned(),
            why: error.to_string(),
        };
        let identity = folder.identity().cloned();
        let identity = identity.ok_or_else(|| unusable(rustls::Error::NoCertificatesPresented))?;
        let validity = identity.chain().verify_node(node, Some(cluster), now)?;
        Ok(LoadedCerts {
            written,
            identity,
            validity,
            dialling: dialling(&folder).map_err(unusable)?,
            clients: answering(&folder, Shown::IfAny).map_err(unusable)?,
            peers: answering(&folder, Shown::Always).map_err(unusable)?,
        })
    }
}

fn in_plain_text(plain: Plain, from: IpAddr, shown: Shown) -> Option<Who> {
    match plain {
        Plain::Accept => Some(Who::Anybody),
        Plain::Local => {
            (shown == Shown::IfAny && from.to_canonical().is_loopback()).then_some(Who::Nobody)
        }
    }
}

/// The modification times of a node's files. Symbolic links are followed, because Kubernetes replaces the files through links.
fn written(dir: &Path, node: &str) -> Vec<Option<SystemTime>> {
    let files = [CA.to_owned(), format!("{node}.crt"), format!("{node}.key")];
    let time = |file| dir.join(file).metadata().and_then(|it| it.modified()).ok();
    files.iter().map(time).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_is_limited_to_local_clients_unless_set_to_accept() {
        for (from, shown, who) in [
            ("127.0.0.1", Shown::IfAny, Some(Who::Nobody)),
            ("::ffff:127.0.0.1", Shown::IfAny, Some(Who::Nobody)),
            ("127.0.0.1", Shown::Always, None),
            ("192.0.2.7", Shown::IfAny, None),
            ("2001:db8::7", Shown::IfAny, None),
        ] {
            let asks = |plain| in_plain_text(plain, from.parse().unwrap(), shown);
            assert_eq!(asks(Plain::Local), who, "{from}");
            assert_eq!(asks(Plain::Accept), Some(Who::Anybody), "{from}");
        }
    }
}
