//! Access keys, with which AWS clients sign their requests.
//!
//! Verifying a signature takes the secret itself, so the rules cannot hold only its hash, as they do for a token. Nodes instead remove the
//! secrets from the rules that they return, and put them back into the rules that a client submits.
//!
//! Encryption at rest does not cover the file with a node's copy of the rules, so that file has no secrets either. The node saves them
//! in a separate file (`store/secret_file.rs`), because it may not reach a replica of the rules after a restart.

use std::collections::BTreeMap;
use std::{fmt, io};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};

use super::rules::Rules;
use crate::cipher::{fresh_secret, hex};

/// The lengths that AWS uses, which some tools check.
const ID_CHARS: usize = 20;
const SECRET_CHARS: usize = 40;

/// A user's access key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessKey {
    /// The public ID.
    pub id: String,
    /// The secret, or an empty string in rules that a node has returned.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub secret: String,
    /// The expiry time in Unix seconds.
    pub until: u64,
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessKey")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl AccessKey {
    /// Generates a key.
    pub fn fresh(until: u64) -> AccessKey {
        let mut id = format!("HANSA{}", hex(&fresh_secret()).to_uppercase());
        let mut secret = BASE64_STANDARD.encode(fresh_secret());
        id.truncate(ID_CHARS);
        secret.truncate(SECRET_CHARS);
        AccessKey { id, secret, until }
    }

    fn is_valid(&self) -> bool {
        (self.id.len(), self.secret.len()) == (ID_CHARS, SECRET_CHARS)
            && self.id.bytes().all(|it| it.is_ascii_alphanumeric())
    }
}

impl Rules {
    pub(super) fn count_secrets(&self) -> usize {
        let keys = self.users.values().flat_map(|it| &it.keys);
        keys.filter(|it| !it.secret.is_empty()).count()
    }

    pub(crate) fn without_secrets(mut self) -> Rules {
        let keys = self.users.values_mut().flat_map(|it| &mut it.keys);
        keys.for_each(|it| it.secret.clear());
        self
    }

    /// Encodes the known secrets by key ID. The result is empty if there are none.
    pub(super) fn secrets_to_save(&self) -> io::Result<Vec<u8>> {
        let keys = self.users.values().flat_map(|it| &it.keys);
        let known = keys.filter(|it| !it.secret.is_empty());
        let secrets: BTreeMap<&String, &String> = known.map(|it| (&it.id, &it.secret)).collect();
        match secrets.is_empty() {
            true => Ok(Vec::new()),
            false => Ok(serde_json::to_vec(&secrets)?),
        }
    }

    /// Fills in the secrets from the result of `secrets_to_save`. Ignores those of keys that the rules do not have.
    pub(super) fn with_saved_secrets(mut self, saved: &[u8]) -> io::Result<Rules> {
        let mut secrets: BTreeMap<String, String> = serde_json::from_slice(saved)?;
        for key in self.users.values_mut().flat_map(|it| &mut it.keys) {
            key.secret = secrets.remove(&key.id).unwrap_or_default();
        }
        Ok(self)
    }

    /// Fills in the missing secrets from the `current` rules. A key that they lack, such as that of a renamed user, gets a random
    /// secret and is thus unusable. Returns `None` if a key is invalid or repeated.
    pub(crate) fn with_secrets_of(mut self, current: &Rules) -> Option<Rules> {
        let mut ids = std::collections::BTreeSet::new();
        for (name, user) in &mut self.users {
            for key in &mut user.keys {
                if key.secret.is_empty() {
                    let mut known = current.users.get(name).into_iter().flat_map(|it| &it.keys);
                    let known = known.find(|it| it.id == key.id && it.is_valid()).cloned();
                    key.secret = known.unwrap_or_else(|| AccessKey::fresh(0)).secret;
                }
                if !key.is_valid() || !ids.insert(key.id.clone()) {
                    return None;
                }
            }
        }
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::NodeId;

    use super::*;
    use crate::access::{Access, Credentials, Denial, Who};
    use crate::settings::LiveNames;
    use crate::store::secret_file::SecretFile;

    #[test]
    fn secrets_are_hidden_and_return_only_to_their_own_user() {
        let (key, mut rules) = (AccessKey::fresh(7), Rules::default());
        rules
            .users
            .entry("shop".to_owned())
            .or_default()
            .keys
            .push(key.clone());
        let mut shown = rules.clone().without_secrets();
        assert!(!format!("{} {rules:?}", shown.to_json()).contains(&key.secret));
        assert_eq!(shown.clone().with_secrets_of(&rules).as_ref(), Some(&rules));

        let user = shown.users.remove("shop").unwrap();
        shown.users.insert("other".to_owned(), user);
        let moved = shown.clone().with_secrets_of(&rules).unwrap();
        assert!(!moved.to_json().contains(&key.secret));
        assert_eq!(moved.without_secrets(), shown);
    }

    #[test]
    fn a_restarted_node_gets_the_secrets_from_their_file_or_from_the_rules() {
        let (key, mut rules) = (
            AccessKey::fresh(u64::MAX),
            Rules {
                version: 1,
                ..Rules::default()
            },
        );
        rules
            .users
            .entry("shop".to_owned())
            .or_default()
            .keys
            .push(key.clone());
        let dir = tempfile::tempdir().unwrap();
        let names = LiveNames::new(crate::residency::tests::names());
        let (rules_file, secrets_file) = (dir.path().join("access"), dir.path().join("secrets"));
        let open = || {
            Access::open(names.clone(), NodeId(0), rules_file.clone())
                .with_secrets(SecretFile::new(secrets_file.clone(), None))
        };
        let connection = Credentials::secured(Who::Nobody, None);
        let secret = |it: &Access| it.secret_of(&key.id, &connection, crate::driver::now());
        open().take(&rules).unwrap();
        assert_eq!(secret(&open()).as_ref(), Ok(&key.secret));
        let saved_rules = std::fs::read_to_string(&rules_file).unwrap();
        assert!(!saved_rules.contains(&key.secret));

        std::fs::write(&secrets_file, "a damaged file").unwrap();
        let access = open();
        assert_eq!(secret(&access), Err(Denial::Unknown));
        access.take(&rules).unwrap();
        assert_eq!(secret(&open()).as_ref(), Ok(&key.secret));

        let revoked = Rules {
            version: 2,
            ..Rules::default()
        };
        access.take(&revoked).unwrap();
        assert!(!secrets_file.exists());
        assert!(matches!(secret(&open()), Err(Denial::Unauthenticated(_))));
    }
}
