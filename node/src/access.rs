//! Access control: users, roles and grants.
//!
//! The *access rules* are one versioned document. A *grant* allows a set of permissions (`Verb` in the code),
//! optionally limited to a keyspace, key prefix, consistency level or region. A *role* is a named list of grants. For
//! each request, the node resolves the caller's credentials to a `Principal`, and checks every `Need` of the request
//! against the caller's grants. Grants only allow: a request that no grant covers is rejected.
//!
//! The cluster stores the rules in one linearizable row, and every node keeps a copy in its data directory. Authorization uses that copy,
//! so it does not depend on other nodes, even after a restart in a region that is cut off. This file holds the copy.
//! `service/security/rules.rs` keeps it current, and `service/security/gate.rs` enforces it. See `docs/operate/security.md` for the
//! operator's view.
//!
//! # Reading order
//!
//! 1. `access/rules.rs`: users, roles and tokens, as operators write them and as nodes store them.
//! 2. `access/grant.rs`: one grant and the requests that it covers.
//! 3. `access/credentials.rs`: the certificate and token that a caller presents.
//! 4. `access/principal.rs`: the caller's identity and the authorization decision.
//! 5. `access/links.rs`: the `download` and `upload` grants of edge sites.
//! 6. `access/fields.rs`: grants that cover only some fields of a value.
//! 7. `access/keys.rs`: the access keys of AWS clients.
//! 8. `access/merge.rs`: the changes that applying a file may make.

mod credentials;
pub(crate) mod fields;
pub(crate) mod grant;
pub(crate) mod keys;
mod links;
mod merge;
mod principal;
#[cfg(test)]
mod round_trip;
pub(crate) mod rules;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use hansa_consistency::key::NodeId;
use tokio::sync::watch;

pub(crate) use self::credentials::{Credentials, Who, credentials_of};
pub use self::grant::{Grant, GrantLevel, Need, Verb};
pub use self::keys::AccessKey;
pub(crate) use self::links::{BlockedUploads, ForeignUser};
use self::principal::Users;
pub(crate) use self::principal::{Denial, Principal};
pub use self::rules::{ANONYMOUS, ROOT, Rules, Token, User};
use crate::limits::CONFIRM_EVERY;
use crate::lock::lock;
use crate::settings::LiveNames;
use crate::store::directory::replace_file;
use crate::store::secret_file::SecretFile;

/// The name of the copy of the rules in the data directory.
pub(crate) const RULES_FILE: &str = "access";

/// The name of the file in the data directory that holds the secrets of the access keys.
pub(crate) const SECRETS_FILE: &str = "access-keys";

/// The access rules of one node.
pub(crate) struct Access {
    names: LiveNames,
    node: NodeId,
    path: PathBuf,
    known: watch::Sender<KnownRules>,
    /// The start time of the last read in which a majority of regions confirmed that the rules are current, on the monotonic clock.
    confirmed: RwLock<Option<Duration>>,
    /// The version of the rules that is saved on disk. The lock is held while new rules are applied.
    on_disk: Mutex<Option<u64>>,
    /// The file with the secrets of the access keys.
    secrets: Option<SecretFile>,
}

/// A node's knowledge of the access rules.
enum KnownRules {
    /// The node does not know whether rules exist: its data directory is new, or it has never needed them.
    Nothing,
    /// Rules exist, but the node lacks them: its copy is unreadable, or it has learned that a peer has rules.
    Missed,
    /// The rules are known. Version 0 means that the cluster has none.
    Rules(Arc<Users>),
}

impl Access {
    /// Loads the rules from the file at `path`.
    pub(crate) fn open(names: LiveNames, node: NodeId, path: PathBuf) -> Access {
        let read = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => Some(
                read.map_err(|it| it.to_string())
                    .and_then(|it| Rules::from_json(&it)),
            ),
        };
        let (on_disk, known) = match read {
            None => (None, KnownRules::Nothing),
            Some(Ok(rules)) => (
                Some(rules.version),
                KnownRules::Rules(Arc::new(Users::of(rules))),
            ),
            Some(Err(why)) => {
                tracing::warn!(file = %path.display(), why, "cannot load the saved access rules; \
                     user requests are rejected until this node has fetched the rules from a \
                     majority of regions");
                (None, KnownRules::Missed)
            }
        };
        Access {
            names,
            node,
            path,
            known: watch::Sender::new(known),
            confirmed: RwLock::default(),
            on_disk: Mutex::new(on_disk),
            secrets: None,
        }
    }

    fn users(&self) -> Option<Arc<Users>> {
        match &*self.known.borrow() {
            KnownRules::Rules(users) => Some(Arc::clone(users)),
            KnownRules::Nothing | KnownRules::Missed => None,
        }
    }

    /// The rules, if they are known.
    pub(crate) fn rules(&self) -> Option<Rules> {
        self.users().map(|it| it.rules.clone())
    }

    /// The version of the rules, if they are known.
    pub(crate) fn version(&self) -> Option<u64> {
        self.users().map(|it| it.rules.version)
    }

    /// Whether this node must reject callers because it lacks the rules. A node that runs without TLS certificates, and has not learned
    /// that rules exist, accepts all callers.
    pub(crate) fn are_missing(&self, has_certs: bool) -> bool {
        match *self.known.borrow() {
            KnownRules::Nothing => has_certs,
            KnownRules::Missed => true,
            KnownRules::Rules(_) => false,
        }
    }

    /// Records that a peer has rules. From now on, this node does not treat its lack of rules as open access.
    pub(crate) fn note_rules_exist(&self) {
        self.known.send_if_modified(|known| {
            let is_news = matches!(known, KnownRules::Nothing);
            if is_news {
                *known = KnownRules::Missed;
            }
            is_news
        });
    }

    /// Waits until the rules are known.
    pub(crate) async fn learned(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self
            .known
            .subscribe()
            .wait_for(|it| matches!(it, KnownRules::Rules(_)))
            .await;
    }

    /// Whether the rules deny the caller's certificate.
    pub(crate) fn denies(&self, shown: &Credentials) -> bool {
        matches!(&*self.known.borrow(), KnownRules::Rules(users) if users.deny(shown))
    }

    /// The time since a majority last confirmed the rules, or `None` if that has not happened since startup.
    pub(crate) fn age(&self, now: Duration) -> Option<Duration> {
        let confirmed = *self
            .confirmed
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        confirmed.map(|at| now.saturating_sub(at))
    }

    /// Whether the rules are due for confirmation by a majority. Confirmation is needed only if some user has an `offline` limit, the
    /// longest time for which unconfirmed rules may admit that user.
    pub(crate) fn needs_confirmation(&self, now: Duration) -> bool {
        let every = self.users().and_then(|it| it.shortest_offline);
        let every = every.map(|offline| CONFIRM_EVERY.min(offline / 10));
        every.is_some_and(|every| self.age(now).is_none_or(|age| age > every))
    }

    /// Records that no newer rules existed at time `at`.
    pub(crate) fn confirm(&self, at: Duration) {
        let mut confirmed = self
            .confirmed
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        *confirmed = (*confirmed).max(Some(at));
    }

    /// Applies the rules unless newer ones are known, and saves them to disk.
    ///
    /// # Errors
    /// If the rules cannot be saved. They are still in effect, and the next call tries again.
    pub(crate) fn take(&self, rules: &Rules) -> io::Result<()> {
        // Ignore a poisoned lock, because the saved version number stays valid even if another thread panicked.
        let mut on_disk = lock(&self.on_disk);
        let completeness = |it: &Rules| (it.version, it.count_secrets());
        if Some(completeness(rules)) > self.users().map(|it| completeness(&it.rules)) {
            let users = Users::of(rules.clone());
            self.known.send_replace(KnownRules::Rules(Arc::new(users)));
        }
        // Save the rules even if the secrets cannot be saved, because the rules may revoke access.
        let secrets = self.write_secrets();
        if let Some(users) = self.users().filter(|it| Some(it.rules.version) > *on_disk) {
            let saved = users.rules.clone().without_secrets();
            replace_file(&self.path, saved.to_json().as_bytes())?;
            *on_disk = Some(users.rules.version);
        }
        secrets
    }

    /// Keeps the secrets of the access keys in `file`, and adds the saved ones to the loaded rules.
    pub(crate) fn with_secrets(mut self, file: SecretFile) -> Access {
        let restore = |saved: Option<Bytes>| match self.rules().zip(saved) {
            Some((rules, saved)) => rules.with_saved_secrets(&saved).map(Some),
            None => Ok(None),
        };
        match file.read().and_then(restore) {
            Ok(Some(rules)) => {
                let users = Users::of(rules);
                self.known.send_replace(KnownRules::Rules(Arc::new(users)));
            }
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, "cannot load the saved secrets of the access keys; signed \
                 requests are rejected until this node has read the access rules from a replica")
            }
        }
        self.secrets = Some(file);
        self
    }

    /// Whether the rules have an access key with a secret.
    pub(crate) fn has_secrets(&self) -> bool {
        self.users().is_some_and(|it| it.rules.count_secrets() > 0)
    }

    /// Saves the secrets again if the data key has changed, or if the last attempt has failed.
    pub(crate) fn save_secrets(&self) -> io::Result<()> {
        let _applying = lock(&self.on_disk);
        self.write_secrets()
    }

    /// The caller must hold the lock of `on_disk`, so that older secrets cannot replace newer ones.
    fn write_secrets(&self) -> io::Result<()> {
        match self.secrets.as_ref().zip(self.users()) {
            Some((file, users)) => file.save(&users.rules.secrets_to_save()?),
            None => Ok(()),
        }
    }
}
