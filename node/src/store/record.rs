//! The encoding of a stored value, with a format version and a checksum.
//!
//! ```text
//! plain:      format u8        | checksum u64 LE | payload
//! encrypted:  0x80 + format u8 | checksum u64 LE | data key u32 LE | nonce 12 | ciphertext | tag 16
//! ```
//!
//! The checksum is xxh3-64, chained over the family name, format, key and payload, so a value that is read under
//! another key or family fails the check. No engine detects all bit rot, and some engines return wrong bytes. The
//! checksum detects every single bit flip, and misses other damage once in 2^64 cases. Every later format must keep the
//! first nine bytes, which lets a node distinguish a newer record from a damaged record.
//!
//! For an encrypted record, the checksum covers the ciphertext. A flipped bit is therefore reported as damage, which
//! peers can repair, and never as a wrong key. The authentication tag also covers the format, family and key.

use bytes::{Buf as _, Bytes};
use hansa_consistency::port::{Damaged, Family};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::StoreError;
use super::keyring::Keyring;
use crate::cipher::{NONCE_BYTES, TAG_BYTES};
use crate::format::{self, CURRENT, FIRST};
use crate::mutant::{DiskMutant, DiskRules};

/// Bytes in front of the payload.
const HEAD: usize = 9;

/// The flag in the first byte of an encrypted record.
const ENCRYPTED: u8 = 0x80;

/// The bytes that encryption adds to a record.
const ENCRYPTION_BYTES: usize = 4 + NONCE_BYTES + TAG_BYTES;

fn checksum(family: Family, format: u8, key: &[u8], payload: &[u8]) -> u64 {
    let place = xxh3_64_with_seed(family.name().as_bytes(), u64::from(format));
    xxh3_64_with_seed(payload, xxh3_64_with_seed(key, place))
}

/// The associated data that the tag of an encrypted record covers in addition to the payload.
fn place(format: u8, family: Family, key: &[u8]) -> Vec<u8> {
    match DiskRules::of_process().broken(DiskMutant::PlaceNotAuthenticated) {
        true => Vec::new(),
        false => [&[format], family.name().as_bytes(), &[0], key].concat(),
    }
}

/// The bytes to store for `payload` under `key`, in this format.
pub(super) fn wrap(
    keys: Option<&Keyring>,
    format: u8,
    family: Family,
    key: &[u8],
    payload: &[u8],
) -> Bytes {
    let mut record = Vec::new();
    wrap_into(keys, format, family, key, payload, &mut record);
    record.into()
}

/// Like [`wrap`], but writes the record into an empty buffer.
pub(super) fn wrap_into(
    keys: Option<&Keyring>,
    format: u8,
    family: Family,
    key: &[u8],
    payload: &[u8],
    record: &mut Vec<u8>,
) {
    debug_assert!(record.is_empty(), "the buffer must be empty");
    let turned = (format > CURRENT).then(|| turn(payload));
    let payload = turned.as_deref().unwrap_or(payload);
    if let Some(keys) = keys
        && let Some((id, cipher)) = keys.ready().writing(family, key)
    {
        let nonce = keys.nonce();
        record.reserve_exact(HEAD + ENCRYPTION_BYTES + payload.len());
        record.resize(HEAD, ENCRYPTED | format);
        record.extend_from_slice(&id.to_le_bytes());
        record.extend_from_slice(&nonce);
        cipher.encrypt(nonce, &place(format, family, key), payload, record);
    } else {
        record.reserve_exact(HEAD + payload.len());
        record.resize(HEAD, format);
        record.extend_from_slice(payload);
    }
    fill_checksum(family, key, record);
}

fn fill_checksum(family: Family, key: &[u8], record: &mut [u8]) {
    let sum = checksum(family, record[0], key, &record[HEAD..]);
    record[1..HEAD].copy_from_slice(&sum.to_le_bytes());
}

/// Whether a record has the right checksum for this key. This needs no encryption key.
pub(super) fn is_intact(family: Family, key: &[u8], record: &[u8]) -> bool {
    let parts = record.split_first_chunk::<HEAD>();
    parts.is_some_and(|([first, sum @ ..], payload)| {
        u64::from_le_bytes(*sum) == checksum(family, *first, key, payload)
    })
}

/// The format of an intact record.
pub(super) fn format_of(record: &[u8]) -> u8 {
    record[0] & !ENCRYPTED
}

/// A record with its checksum filled in.
#[cfg(test)]
pub(super) fn summed(family: Family, key: &[u8], mut record: Vec<u8>) -> Bytes {
    fill_checksum(family, key, &mut record);
    record.into()
}

/// Re-encodes a stored record with the current keys. Returns `None` if the record already uses the current key, or if it is unreadable. An
/// unreadable record stays as it is, so a later read reports the error.
pub(super) fn rewrap(keys: &Keyring, family: Family, key: &[u8], record: &[u8]) -> Option<Bytes> {
    let (&[first, ..], rest) = record.split_first_chunk::<HEAD>()?;
    let under = rest.first_chunk().filter(|_| first & ENCRYPTED != 0);
    let wanted = keys.ready().writing(family, key).map(|(id, _)| id);
    if under.copied().map(u32::from_le_bytes) == wanted {
        return None;
    }
    let payload = unwrap(Some(keys), family, key, Bytes::copy_from_slice(record)).ok()?;
    Some(wrap(Some(keys), first & !ENCRYPTED, family, key, &payload))
}

/// Decrypts the part of a record that follows its checksum, and returns the payload.
fn decrypt(keys: Option<&Keyring>, place: &[u8], stored: &[u8]) -> Result<Bytes, StoreError> {
    let Some(keys) = keys else {
        let why = "the store is encrypted, but no key provider is configured; set `keys` to the provider that the store \
                   was encrypted with";
        return Err(StoreError::no_key(why.to_owned()));
    };
    let (id, encrypted) = stored.split_first_chunk().unwrap_or((&[0; 4], &[]));
    let id = u32::from_le_bytes(*id);
    let payload = keys
        .ready()
        .reading(id)
        .and_then(|it| it.unwrap(place, encrypted));
    payload.map(Bytes::from).ok_or_else(|| {
        StoreError::no_key(format!(
            "cannot decrypt a record with data key {id:08x} from key provider {}; restore the `keys` file that belongs to \
             this store. Only if other nodes have all of this node's data can you start it with an empty data directory instead",
            keys.provider()
        ))
    })
}

/// Inverts every bit. Upgrade tests use this as the encoding of a simulated next format, so a reader that ignores the format gets garbage.
fn turn(payload: &[u8]) -> Bytes {
    payload.iter().map(|byte| !byte).collect()
}

/// Verifies that `record` was stored under `key`, and returns its payload.
///
/// # Errors
/// [`StoreError::Damaged`]; [`StoreError::NewerFormat`] if a later version wrote it; [`StoreError::Io`] if its data key is missing.
pub(super) fn unwrap(
    keys: Option<&Keyring>,
    family: Family,
    key: &[u8],
    mut record: Bytes,
) -> Result<Bytes, StoreError> {
    let damaged = |what: String| {
        let key = Bytes::copy_from_slice(key);
        StoreError::Damaged(Damaged { family, key, what })
    };
    let Some(&[first, ..]) = record.first_chunk::<HEAD>() else {
        return Err(damaged(format!(
            "the record is truncated to {} bytes",
            record.len()
        )));
    };
    if !is_intact(family, key, &record)
        && !DiskRules::of_process().broken(DiskMutant::ChecksumIgnored)
    {
        return Err(damaged("checksum mismatch".into()));
    }
    let format = first & !ENCRYPTED;
    if !(FIRST..=format::newest()).contains(&format) {
        return Err(StoreError::NewerFormat {
            what: format!("a record in column family {}", family.name()),
            found: format.into(),
            known: format::newest().into(),
        });
    }
    record.advance(HEAD);
    if first & ENCRYPTED != 0 {
        record = decrypt(keys, &place(format, family, key), &record)?;
    }
    Ok(if format > CURRENT {
        turn(&record)
    } else {
        record
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damaged(outcome: Result<Bytes, StoreError>) -> bool {
        matches!(outcome, Err(StoreError::Damaged(d)) if d.family == Family::Data)
    }

    #[test]
    fn records_round_trip() {
        for size in [0, 1, 4095, 4096, 1 << 20] {
            let payload = vec![7; size];
            let record = wrap(None, FIRST, Family::Data, b"k", &payload);
            assert_eq!(record.len(), HEAD + size);
            assert_eq!(unwrap(None, Family::Data, b"k", record).unwrap(), payload);
        }
    }

    #[test]
    fn every_flipped_bit_is_found() {
        let record = wrap(None, FIRST, Family::Data, b"key", b"some payload");
        for bit in 0..record.len() * 8 {
            let mut flipped = record.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let outcome = unwrap(None, Family::Data, b"key", flipped.into());
            assert!(damaged(outcome), "bit {bit} was not found");
        }
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn injected_bug_that_ignores_the_checksum_serves_a_flipped_bit() {
        let mut record = wrap(None, FIRST, Family::Data, b"key", b"some payload").to_vec();
        record[HEAD] ^= 1;
        let read = || unwrap(None, Family::Data, b"key", record.clone().into());
        assert!(damaged(read()));
        let served = crate::mutant::breaking(DiskMutant::ChecksumIgnored, read);
        assert_eq!(served.unwrap(), "rome payload");
    }

    #[test]
    fn a_truncated_record_is_detected() {
        let record = wrap(None, FIRST, Family::Data, b"key", b"some payload");
        for len in 0..record.len() {
            assert!(damaged(unwrap(
                None,
                Family::Data,
                b"key",
                record.slice(..len)
            )));
        }
    }

    #[test]
    fn a_record_under_the_wrong_key_or_family_is_detected() {
        let record = wrap(None, FIRST, Family::Data, b"key", b"x");
        assert!(damaged(unwrap(None, Family::Data, b"kez", record.clone())));
        let other = wrap(None, FIRST, Family::Slot, b"key", b"x");
        assert!(damaged(unwrap(None, Family::Data, b"key", other)));
    }

    #[test]
    fn a_newer_record_format_is_reported_as_newer() {
        let record = wrap(None, CURRENT + 1, Family::Log, b"key", b"from tomorrow");
        let text = unwrap(None, Family::Log, b"key", record)
            .unwrap_err()
            .to_string();
        assert!(text.starts_with("a record in column family log has format 8, but this version"));
    }
}
