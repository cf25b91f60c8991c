//! Certificates, identities and TLS for a Hansa cluster.
//!
//! A cluster has a certificate authority (CA) that signs the certificates of its nodes and users. A DNS name in each
//! certificate identifies the owner and the cluster. A connection to a peer is verified against that name, not against
//! the peer's network address.
//!
//! Nodes and clients must agree on the names, the files and the TLS settings, so both use this crate. The `hansa certs`
//! command creates the certificates; see `docs/operate/certificates.md`.
//!
//! # Reading order
//!
//! 1. [`names`]: the DNS names that identify nodes and users.
//! 2. [`files`]: loads and checks a certificate directory.
//! 3. [`chain`]: verifies a certificate chain and its expiry.
//! 4. [`tls`]: the rustls configurations for clients and servers.
//! 5. [`dial`]: TLS connections for `tonic` channels.
//! 6. [`signed`]: statements that a node signs with its key.
//! 7. `provider`: the cryptography provider that all of these use.

pub mod chain;
pub mod dial;
pub mod files;
pub mod names;
mod provider;
pub mod signed;
pub mod tls;

pub use dial::Dialler;
pub use files::{CertsError, Folder, Identity};
pub use names::{Kind, dns_name};
pub use tls::Shown;
