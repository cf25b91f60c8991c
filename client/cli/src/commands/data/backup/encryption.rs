//! Encrypted backups. One random key encrypts all pages. A key provider wraps that key, and the plan stores the wrapped
//! key.
//!
//! Checksums cover the encrypted bytes, so `verify` does not need the key. A page's authentication tag also covers the
//! name of its file.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use hansa_client::admin::ShardPage;
use hansa_node::cipher::{Cipher, fresh_secret};
use hansa_node::provider::Provider;
use xxhash_rust::xxh3::xxh3_64;

use super::files::{Plan, StoredPage};

/// The key of a backup's pages, if they have one.
pub(super) struct Key(Option<Cipher>);

/// A new key, for a plan.
pub(super) fn wrapped(provider: &Provider) -> Result<String, String> {
    provider
        .wrap(&fresh_secret())
        .map(|it| BASE64.encode(it))
        .map_err(|it| it.to_string())
}

impl Key {
    /// That of a plan. `option` is what names the provider.
    pub(super) fn of(
        plan: &Plan,
        provider: Option<&Provider>,
        option: &str,
    ) -> Result<Key, String> {
        match (&plan.key, provider) {
            (None, None) => Ok(Key(None)),
            (None, Some(_)) => Err(format!(
                "the backup in this directory is not encrypted; omit {option}, or use a different \
                 directory"
            )),
            (Some(_), None) => Err(format!(
                "the backup in this directory is encrypted; specify its key provider with {option}"
            )),
            (Some(key), Some(provider)) => {
                let wrapped = BASE64.decode(key).map_err(|it| it.to_string())?;
                let secret = provider.unwrap(&wrapped).map_err(|it| it.to_string())?;
                Ok(Key(Some(Cipher::new(&secret))))
            }
        }
    }

    /// A page as it is stored. One that was damaged on its way stays as it is, for the writer to refuse.
    pub(super) fn encrypt(&self, file: &str, page: &ShardPage) -> ShardPage {
        let mut stored = page.clone();
        if let Some(cipher) = self
            .0
            .as_ref()
            .filter(|_| xxh3_64(&page.page) == page.check)
        {
            stored.page = cipher.wrap(file.as_bytes(), &page.page).into();
            stored.check = xxh3_64(&stored.page);
        }
        stored
    }

    /// A page as its node made it.
    pub(super) fn decrypt(&self, file: &str, stored: StoredPage) -> Result<StoredPage, String> {
        let Some(cipher) = &self.0 else {
            return Ok(stored);
        };
        let page = cipher
            .unwrap(file.as_bytes(), &stored.page)
            .ok_or("a page cannot be decrypted with the backup's key")?;
        Ok(StoredPage {
            check: xxh3_64(&page),
            page,
            ..stored
        })
    }
}
