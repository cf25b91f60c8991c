//! Encrypted backups. One random key encrypts all pages. A *key provider*, which is a key file or an external command, wraps (encrypts)
//! that key. The wrapped key is stored in the *plan*, the file that describes what is backed up.
//!
//! Checksums cover the encrypted bytes, so `verify` does not need the key. A page's authentication tag also covers the
//! name of its file.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use hansa_proto::v1::ShardPage;
use xxhash_rust::xxh3::xxh3_64;

use crate::cipher::{Cipher, fresh_secret};
use crate::format::{Plan, StoredPage};
use crate::provider::Provider;

/// The key that encrypts a backup's pages, or none for an unencrypted backup.
#[derive(Debug, Default)]
pub struct Key(Option<Cipher>);

/// Generates a key, and returns it in the form that a plan stores: wrapped by the provider and encoded in base64.
///
/// # Errors
/// If the provider fails.
pub fn wrapped(provider: &Provider) -> Result<String, String> {
    provider
        .wrap(&fresh_secret())
        .map(|it| BASE64.encode(it))
        .map_err(|it| it.to_string())
}

impl Key {
    /// Unwraps a key that [`wrapped`] has returned.
    ///
    /// # Errors
    /// If the provider fails, or is not the provider that wrapped the key.
    pub fn unwrapped(key: &str, provider: &Provider) -> Result<Key, String> {
        let wrapped = BASE64.decode(key).map_err(|it| it.to_string())?;
        let secret = provider.unwrap(&wrapped).map_err(|it| it.to_string())?;
        Ok(Key(Some(Cipher::new(&secret))))
    }

    /// Unwraps the key of a plan. `option` is the name of the flag or setting that selects the provider, for use in error messages.
    ///
    /// # Errors
    /// If the backup is encrypted and `provider` is `None`, or is not encrypted and `provider` is set. Also if the provider fails, or is
    /// not the provider that wrapped the key.
    pub fn of(plan: &Plan, provider: Option<&Provider>, option: &str) -> Result<Key, String> {
        match (&plan.key, provider) {
            (None, None) => Ok(Key(None)),
            (None, Some(_)) => Err(format!(
                "the backup in this directory is not encrypted; omit {option}, or use a different \
                 directory"
            )),
            (Some(_), None) => Err(format!(
                "the backup in this directory is encrypted; specify its key provider with {option}"
            )),
            (Some(key), Some(provider)) => Key::unwrapped(key, provider),
        }
    }

    /// Encrypts a page for storage, if there is a key. A page that was damaged in transit is returned unchanged, so that `ShardEncoder`
    /// still sees the checksum mismatch and rejects the page.
    pub fn encrypt(&self, file: &str, page: &ShardPage) -> ShardPage {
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

    /// Decrypts a stored page, if there is a key. The result is the page as the node encoded it.
    ///
    /// # Errors
    /// If the page was encrypted with another key or for another file.
    pub fn decrypt(&self, file: &str, stored: StoredPage) -> Result<StoredPage, String> {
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
