//! Authorization, access rules, auditing and encryption.
//!
//! The mechanisms are in `access.rs`, `audit.rs`, `residency.rs`, `subjects.rs` and `store/keyring.rs`. This directory
//! connects them to requests and keeps their state current across the cluster. This file holds that state, and serves
//! `Security.Keys`. `Security.Residency` and `Security.Erase` need higher layers, so they are in `admin/`.
//!
//! There are two independent kinds of encryption. *Encryption at rest* protects a node's files, and happens in the store. *Encryption per
//! data subject* gives each partition key (a *subject*) its own encryption key, and happens in these handlers, so the core sees only
//! ciphertext. Destroying that key *erases* the subject: its stored values become unreadable. See `docs/operate/security.md`.
//!
//! # Reading order
//!
//! 1. `security/needs.rs`: the permissions that a request for data needs.
//! 2. `security/gate.rs`: the access and residency checks, and the permissions of all other calls.
//! 3. `security/register.rs`: the row that stores the access rules.
//! 4. `security/rules.rs`: reading, changing and refreshing the access rules.
//! 5. `security/audited.rs`: the events that go into the audit log.
//! 6. `security/heard.rs`: the state that peers report, such as the version of their access rules.
//! 7. `security/encrypted.rs`: encryption per data subject.

pub(super) mod audited;
pub(super) mod encrypted;
pub(crate) mod gate;
mod heard;
pub(super) mod needs;
mod register;
mod rules;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hansa_consistency::key::NodeId;
use hansa_proto::v1;

use self::heard::PeerReports;
use super::Service;
use crate::access::grant::{Need, Verb};
use crate::access::{Access, Principal, RULES_FILE, SECRETS_FILE};
use crate::audit::Audit;
use crate::certs::Certs;
use crate::dates::Dates;
use crate::failure::Failure;
use crate::limits::SUBJECT_KEY_LEASE;
use crate::metrics::Metrics;
use crate::residency::Border;
use crate::settings::{Derived, LiveNames};
use crate::store::Engine;
use crate::store::keyring::{KeyInfo, Keyring, Rotation};
use crate::store::secret_file::SecretFile;
use crate::subjects::SubjectKeyCache;

/// The security features of a node. All are off by default.
#[derive(Default)]
pub(crate) struct Safeguards {
    pub(crate) certs: Option<Arc<Certs>>,
    /// Whether the node has no plaintext connections with other machines.
    pub(crate) is_closed: bool,
    /// Set if the node's store is encrypted.
    pub(crate) keys: Option<Arc<Keyring>>,
    /// The storage engine.
    pub(crate) engine: Engine,
}

/// The part of a [`Service`] that protects data and records access to it.
pub(super) struct SecurityState {
    safeguards: Safeguards,
    access: Access,
    /// Set if the node has certificates.
    audit: Option<Audit>,
    border: Derived<Border>,
    heard: PeerReports,
    subject_keys: SubjectKeyCache,
}

impl SecurityState {
    /// Opens the audit log and the access rules in `dir`.
    pub(super) fn open(
        dir: &Path,
        names: &LiveNames,
        node: NodeId,
        metrics: &Arc<Metrics>,
        safeguards: Safeguards,
    ) -> SecurityState {
        let audit = |_| Audit::new(dir, names.clone(), node, Arc::clone(metrics));
        let secrets = SecretFile::new(dir.join(SECRETS_FILE), safeguards.keys.clone());
        SecurityState {
            audit: safeguards.certs.as_ref().map(audit),
            access: Access::open(names.clone(), node, dir.join(RULES_FILE)).with_secrets(secrets),
            border: Border::live(names, node, Arc::clone(metrics)),
            safeguards,
            heard: PeerReports::default(),
            subject_keys: SubjectKeyCache::default(),
        }
    }
}

impl Service {
    pub(super) fn safeguards(&self) -> &Safeguards {
        &self.security.safeguards
    }

    pub(crate) fn access(&self) -> &Access {
        &self.security.access
    }

    pub(crate) fn heard(&self) -> &PeerReports {
        &self.security.heard
    }

    pub(crate) fn border(&self) -> Arc<Border> {
        self.security.border.get()
    }

    /// Removes expired subject keys from the cache, until the future is dropped.
    pub(super) async fn sweep_subject_keys(&self) {
        while self.security.safeguards.keys.is_some() {
            tokio::time::sleep(SUBJECT_KEY_LEASE).await;
            self.security.subject_keys.sweep(self.driver.monotonic());
        }
    }

    /// The time at which this node checks the dates of certificates.
    pub(crate) fn certificate_time(&self) -> SystemTime {
        match &self.security.safeguards.certs {
            Some(certs) => certs.now(),
            None => UNIX_EPOCH + Duration::from_millis(Dates::of(&self.driver).earlier_ms()),
        }
    }

    pub(crate) async fn data_keys(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::KeysRequest,
    ) -> Result<v1::KeysReply, Failure> {
        let names = self.names();
        let rotate = v1::Rotate::try_from(request.rotate).map_err(|_| {
            Failure::invalid("rotate", "the value is not a known key rotation mode")
        })?;
        match (rotate, request.keyspace.as_str()) {
            (v1::Rotate::Unspecified, "") => {}
            (v1::Rotate::Plain, "") => self.rotate(principal, Rotation::Plain).await?,
            (v1::Rotate::New, "") => self.rotate(principal, Rotation::All).await?,
            (v1::Rotate::New, name) => {
                self.rotate(principal, Rotation::Keyspace(self.target(name)?.id))
                    .await?
            }
            _ => {
                return Err(Failure::invalid(
                    "keyspace",
                    "a keyspace can be specified only when rotating to a new key; omit the \
                     keyspace",
                ));
            }
        }
        let Some(keys) = self.security.safeguards.keys.clone() else {
            return Ok(v1::KeysReply::default());
        };
        let provider = keys.provider().to_string();
        let overview = self.blocking(move |_| keys.overview()).await?;
        let key = |it: &KeyInfo| v1::DataKey {
            id: it.id,
            keyspace: it
                .keyspace
                .map_or("", |id| names.keyspace_name(id))
                .to_owned(),
            made_at_s: it.made_at,
            current: it.is_current,
        };
        Ok(v1::KeysReply {
            provider,
            encrypts: !overview.plain,
            rewriting: overview.rewrite_due,
            keys: overview.keys.iter().map(key).collect(),
        })
    }

    async fn rotate(
        self: &Arc<Service>,
        principal: &Principal,
        rotation: Rotation,
    ) -> Result<(), Failure> {
        self.require(principal, "rotate_keys", Need::to(Verb::Operate))?;
        let refused = |why: &str| Err(Failure::invalid("rotate", why));
        let Some(keys) = self.security.safeguards.keys.clone() else {
            return refused(
                "encryption at rest is not enabled on this node; set `keys` in its settings and \
                 restart it",
            );
        };
        if !self.security.safeguards.engine.rewrites() {
            return refused(
                "key rotation requires the fjall storage engine, because only fjall rewrites \
                 existing records; restart this node with an empty data directory instead",
            );
        }
        let (keyspace, about) = match rotation {
            Rotation::Plain if self.names().is_home(self.region()) => {
                return refused(
                    "cannot turn off encryption at rest, because this region stores the keys of \
                     data subjects and an erased key could be recovered from an unencrypted disk",
                );
            }
            Rotation::Plain => (None, "plain"),
            Rotation::All => (None, "new"),
            Rotation::Keyspace(id) => (Some(id), "new"),
        };
        let rotated = async {
            let rotated = self.blocking(move |_| keys.rotate(rotation)).await?;
            rotated.map_err(|error| {
                Failure::key_unreachable(format!("{error}; the existing keys remain in use"))
            })
        };
        self.recorded(
            principal,
            "rotate_keys",
            keyspace,
            about.to_owned(),
            rotated,
        )
        .await
    }
}
