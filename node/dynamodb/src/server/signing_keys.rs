//! Remembers the signing key of each access key. Deriving it takes four of the five HMACs of a signature, and it changes once a day.

use std::collections::BTreeMap;
use std::sync::Mutex;

use aws_lc_rs::hmac::{self, HMAC_SHA256, Tag};

use crate::lock::lock;

/// The access keys whose signing keys are kept, which limits their memory to about a megabyte. Beyond it, all are derived again.
const ACCESS_KEYS_MAX: usize = 4096;

struct SigningKey {
    secret: String,
    scope: String,
    key: Tag,
}

/// The last signing key that has verified a request, by the ID of its access key.
pub(super) struct SigningKeys(Mutex<BTreeMap<String, SigningKey>>);

fn sign(key: &[u8], text: &str) -> Tag {
    hmac::sign(&hmac::Key::new(HMAC_SHA256, key), text.as_bytes())
}

fn derive(secret: &str, scope: &str) -> Tag {
    let (date, rest) = scope.split_once('/').unwrap_or_default();
    let first = sign(format!("AWS4{secret}").as_bytes(), date);
    rest.split('/')
        .fold(first, |key, part| sign(key.as_ref(), part))
}

impl SigningKeys {
    pub(super) const fn new() -> SigningKeys {
        SigningKeys(Mutex::new(BTreeMap::new()))
    }

    /// Signs `text`, and returns whether `is_expected` accepts the signature. A caller without the secret cannot replace a kept key.
    pub(super) fn verify(
        &self,
        key_id: &str,
        secret: &str,
        scope: &str,
        text: &str,
        is_expected: impl FnOnce(&[u8]) -> bool,
    ) -> bool {
        let kept = lock(&self.0)
            .get(key_id)
            .filter(|it| it.secret == secret && it.scope == scope)
            .map(|it| it.key);
        let key = kept.unwrap_or_else(|| derive(secret, scope));
        let is_valid = is_expected(sign(key.as_ref(), text).as_ref());
        if is_valid && kept.is_none() {
            let (secret, scope) = (secret.to_owned(), scope.to_owned());
            let mut keys = lock(&self.0);
            if keys.len() >= ACCESS_KEYS_MAX {
                keys.clear();
            }
            keys.insert(key_id.to_owned(), SigningKey { secret, scope, key });
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY: &str = "20260131/eu/dynamodb/aws4_request";
    const TOMORROW: &str = "20260201/eu/dynamodb/aws4_request";

    fn signature(secret: &str, scope: &str) -> Vec<u8> {
        let first = format!("AWS4{secret}").into_bytes();
        let parts = scope.split('/').chain(["text"]);
        parts.fold(first, |key, part| sign(&key, part).as_ref().to_vec())
    }

    #[test]
    fn kept_signing_key_is_used_only_for_its_secret_and_scope() {
        let keys = SigningKeys::new();
        let accepts = |secret: &str, scope: &str, given: &[u8]| {
            keys.verify("id", secret, scope, "text", |it| it == given)
        };
        let old = signature("old", TODAY);
        assert!(accepts("old", TODAY, &old));
        assert!(!accepts("new", TODAY, &old) && !accepts("old", TOMORROW, &old));
        assert_eq!(lock(&keys.0)["id"].scope, TODAY);
        assert!(accepts("old", TODAY, &old));
        assert!(accepts("new", TOMORROW, &signature("new", TOMORROW)));
    }
}
