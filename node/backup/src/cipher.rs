//! The cipher for all encryption outside TLS.
//!
//! The cipher is AES-256-GCM-SIV (RFC 8452). Reusing a nonce reveals only whether two messages are equal. Nonces can
//! therefore be counters with a short random prefix, or be derived from a row's name.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};

/// The length of a nonce in bytes.
pub const NONCE_BYTES: usize = 12;
/// The length in bytes of the authentication tag that follows a ciphertext.
pub const TAG_BYTES: usize = 16;

/// The bytes of a key.
pub type Secret = [u8; 32];

/// Generates a random key. The generator of `rand` is ChaCha, seeded by the operating system.
pub fn fresh_secret() -> Secret {
    rand::random()
}

/// Encrypts and decrypts with one key.
pub struct Cipher(LessSafeKey);

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }
}

#[expect(
    clippy::expect_used,
    reason = "the library rejects only keys of the wrong length, and plaintexts of 64 GiB or more"
)]
impl Cipher {
    /// Creates the cipher for a key.
    pub fn new(secret: &Secret) -> Cipher {
        let key = UnboundKey::new(&AES_256_GCM_SIV, secret).expect("a key of 32 bytes");
        Cipher(LessSafeKey::new(key))
    }

    /// Appends the ciphertext of `plain` and its tag to `out`. The tag also covers `place`, the associated data that
    /// identifies where the ciphertext is stored.
    pub fn encrypt(&self, nonce: [u8; NONCE_BYTES], place: &[u8], plain: &[u8], out: &mut Vec<u8>) {
        let begin = out.len();
        out.reserve_exact(plain.len() + TAG_BYTES);
        out.extend_from_slice(plain);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self
            .0
            .seal_in_place_separate_tag(nonce, Aad::from(place), &mut out[begin..]);
        out.extend_from_slice(tag.expect("a text that fits into memory").as_ref());
    }

    /// Returns the plaintext, or `None` if the key, nonce or `place` differs or the ciphertext was modified.
    pub fn decrypt(
        &self,
        nonce: [u8; NONCE_BYTES],
        place: &[u8],
        encrypted: &[u8],
    ) -> Option<Vec<u8>> {
        let (nonce, mut text) = (Nonce::assume_unique_for_key(nonce), encrypted.to_vec());
        let length = self
            .0
            .open_in_place(nonce, Aad::from(place), &mut text)
            .ok()?
            .len();
        text.truncate(length);
        Some(text)
    }

    /// Encrypts with a random nonce. Returns the nonce followed by the ciphertext.
    pub fn wrap(&self, place: &[u8], plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let mut out = nonce.to_vec();
        self.encrypt(nonce, place, plain, &mut out);
        out
    }

    /// Decrypts the output of [`Cipher::wrap`].
    pub fn unwrap(&self, place: &[u8], wrapped: &[u8]) -> Option<Vec<u8>> {
        let (nonce, encrypted) = wrapped.split_first_chunk()?;
        self.decrypt(*nonce, place, encrypted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_requires_the_same_key_associated_data_and_ciphertext() {
        let cipher = Cipher::new(&fresh_secret());
        let wrapped = cipher.wrap(b"here", b"text");
        assert_eq!(wrapped.len(), NONCE_BYTES + 4 + TAG_BYTES);
        assert_eq!(cipher.unwrap(b"here", &wrapped).unwrap(), b"text");
        assert_eq!(cipher.unwrap(b"there", &wrapped), None);
        assert_eq!(Cipher::new(&fresh_secret()).unwrap(b"here", &wrapped), None);
        for at in 0..wrapped.len() {
            let mut changed = wrapped.clone();
            changed[at] ^= 1;
            assert_eq!(cipher.unwrap(b"here", &changed), None);
            assert_eq!(cipher.unwrap(b"here", &wrapped[..at]), None);
        }
    }
}
