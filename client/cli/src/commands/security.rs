//! Commands for access control, certificates, encryption, data residency and auditing.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod authority;
pub(crate) mod certs;
pub(crate) mod erase;
pub(crate) mod keys;
pub(crate) mod residency;
