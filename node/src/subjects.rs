//! Encryption keys of data subjects, and the encoding of values that are encrypted with them.
//!
//! A *data subject* is a partition key whose values have their own encryption key, so that they can be erased together.
//!
//! ```text
//! a key's row:  id 8 | key 32
//! a value:      0x01 | id 8 | ciphertext | tag 16       the tag covers keyspace and sort key
//! ```
//!
//! Equal values in one row have equal ciphertexts, so values can be compared without decrypting them, as conditional writes, retries and
//! the merging of concurrent values require. To achieve this, the nonce is fixed. GCM-SIV then derives its initialization vector from the
//! plaintext and the value's location. Encryption keys are random, so a subject that is written again after an erasure gets a different
//! key.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::Row;

use crate::cipher::{Cipher, NONCE_BYTES, TAG_BYTES, fresh_secret};
use crate::limits::{SUBJECT_KEY_LEASE, SUBJECT_KEYS_MAX};
use crate::mutant::{DiskMutant, DiskRules};

const FORMAT: u8 = 1;
const ID_BYTES: usize = 8;

/// The number of bytes that encryption adds to a value.
pub(crate) const ADDED_BYTES: usize = 1 + ID_BYTES + TAG_BYTES;

/// One subject's key.
#[derive(Debug)]
pub(crate) struct SubjectKey {
    id: [u8; ID_BYTES],
    cipher: Cipher,
}

/// The location of a subject's value: the keyspace's name, which a restore preserves, and the sort key.
pub(crate) type ValueLocation<'a> = (&'a str, &'a [u8]);

fn covered((keyspace, sort): ValueLocation<'_>) -> Vec<u8> {
    [keyspace.as_bytes(), &[0], sort].concat()
}

impl SubjectKey {
    /// Generates a key, and returns the contents of its row.
    pub(crate) fn fresh() -> Bytes {
        [&rand::random::<[u8; ID_BYTES]>()[..], &fresh_secret()]
            .concat()
            .into()
    }

    /// Decodes a key from the contents of its row. Returns `None` if the row does not contain a key.
    pub(crate) fn of(row: &[u8]) -> Option<SubjectKey> {
        let (id, secret) = row.split_first_chunk()?;
        Some(SubjectKey {
            id: *id,
            cipher: Cipher::new(secret.try_into().ok()?),
        })
    }

    /// Whether a row contains this key.
    pub(crate) fn is_in(&self, row: &[u8]) -> bool {
        row.starts_with(&self.id)
    }

    pub(crate) fn encrypt(&self, place: ValueLocation<'_>, value: &[u8]) -> Bytes {
        let mut out = [&[FORMAT][..], &self.id].concat();
        self.cipher
            .encrypt([0; NONCE_BYTES], &covered(place), value, &mut out);
        out.into()
    }

    /// Whether a stored value carries the ID of this key.
    pub(crate) fn is_of(&self, stored: &[u8]) -> bool {
        stored.get(1..=ID_BYTES) == Some(&self.id)
    }

    /// Returns `None` if the value was not encrypted with this key for this location.
    pub(crate) fn decrypt(&self, place: ValueLocation<'_>, stored: &[u8]) -> Option<Bytes> {
        let encrypted = stored.strip_prefix(&[FORMAT])?.strip_prefix(&self.id)?;
        self.cipher
            .decrypt([0; NONCE_BYTES], &covered(place), encrypted)
            .map(Bytes::from)
    }
}

/// Whether stored bytes have the form of an encrypted value.
pub(crate) fn is_encrypted(stored: &[u8]) -> bool {
    stored.len() >= ADDED_BYTES && stored[0] == FORMAT
}

/// The keys that a node has read recently, by row. Each entry has the start time of its read, on the monotonic clock, and expires
/// `SUBJECT_KEY_LEASE` after that time.
#[derive(Default)]
pub(crate) struct SubjectKeyCache(RwLock<HashMap<Row, (Arc<SubjectKey>, Duration)>>);

impl SubjectKeyCache {
    pub(crate) fn get(&self, row: &Row, now: Duration) -> Option<Arc<SubjectKey>> {
        // The entries stay consistent even if another thread panicked.
        let keys = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let (key, read_at) = keys.get(row)?;
        let holds = now < *read_at + SUBJECT_KEY_LEASE;
        (holds || DiskRules::of_process().broken(DiskMutant::LeaseIgnored)).then(|| Arc::clone(key))
    }

    /// Caches the result of a read that started at `began`. If the cache is full, the key is not cached.
    pub(crate) fn note(&self, row: &Row, key: Option<&Arc<SubjectKey>>, began: Duration) {
        let mut keys = self.0.write().unwrap_or_else(PoisonError::into_inner);
        keys.remove(row);
        if let Some(key) = key.filter(|_| keys.len() < SUBJECT_KEYS_MAX) {
            keys.insert(row.clone(), (Arc::clone(key), began));
        }
    }

    /// Removes the expired keys.
    pub(crate) fn sweep(&self, now: Duration) {
        let mut keys = self.0.write().unwrap_or_else(PoisonError::into_inner);
        keys.retain(|_, (_, read_at)| now < *read_at + SUBJECT_KEY_LEASE);
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::key::KeyspaceId;

    use super::*;

    fn key() -> Arc<SubjectKey> {
        Arc::new(SubjectKey::of(&SubjectKey::fresh()).unwrap())
    }

    fn row(number: usize) -> Row {
        Row::new(KeyspaceId(0), 1, &number.to_be_bytes(), b"", None).unwrap()
    }

    #[test]
    fn equal_values_have_equal_ciphertexts_only_within_one_row() {
        let (own, here) = (key(), ("profiles", &b"town"[..]));
        let stored = own.encrypt(here, b"Lyon");
        assert_eq!(stored.len(), 4 + ADDED_BYTES);
        assert_eq!(stored, own.encrypt(here, b"Lyon"));
        assert_eq!(own.decrypt(here, &stored).unwrap(), "Lyon");
        assert!(own.is_of(&stored) && !key().is_of(&stored));
        for there in [("carts", &b"town"[..]), ("profiles", b"born")] {
            assert_ne!(own.encrypt(there, b"Lyon")[..13], stored[..13]);
            assert_eq!(own.decrypt(there, &stored), None);
        }
    }

    #[test]
    fn cached_subject_key_expires_when_its_lease_ends() {
        crate::mutant::holds_unless(DiskMutant::LeaseIgnored, || {
            let remembered = SubjectKeyCache::default();
            remembered.note(&row(0), Some(&key()), Duration::ZERO);
            assert!(remembered.get(&row(0), SUBJECT_KEY_LEASE / 2).is_some());
            remembered.get(&row(0), SUBJECT_KEY_LEASE).is_none()
        });
    }

    #[test]
    fn key_cache_is_bounded_and_frees_expired_entries() {
        let (remembered, key, now) = (SubjectKeyCache::default(), key(), Duration::ZERO);
        for number in 0..=SUBJECT_KEYS_MAX {
            remembered.note(&row(number), Some(&key), now);
        }
        assert_eq!(remembered.0.read().unwrap().len(), SUBJECT_KEYS_MAX);
        remembered.sweep(SUBJECT_KEY_LEASE);
        assert!(remembered.0.read().unwrap().is_empty());
    }
}
