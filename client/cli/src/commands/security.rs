//! Commands for access control, certificates, encryption, data residency and auditing.
//!
//! The nodes enforce security. These commands configure it and collect evidence. See `docs/operate/security.md` for the
//! model and `docs/operate/certificates.md` for certificates.
//!
//! Reading order:
//!
//! 1. `certs.rs`: creates, renews and shows the certificates that identify nodes and users.
//! 2. `authority/`: the certificate authority (CA) that signs those certificates.
//! 3. `access/`: users, roles, grants and access tokens.
//! 4. `audit.rs`: reads and verifies the nodes' audit logs.
//! 5. `keys.rs`: shows and rotates the keys that encrypt the nodes' stores.
//! 6. `erase.rs`: erases a *data subject*, which is a partition key whose values have their own encryption key.
//! 7. `residency.rs`: reports on keyspaces whose data must stay within certain regions.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod authority;
pub(crate) mod certs;
pub(crate) mod erase;
pub(crate) mod keys;
pub(crate) mod residency;
