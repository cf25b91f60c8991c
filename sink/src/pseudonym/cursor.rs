//! Encrypts the cursor that a Delta table stores.
//!
//! The cursor of an initial scan contains the last key that was read. A sink must therefore encrypt a cursor that it
//! stores outside the cluster.

use anyhow::Context as _;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::Pseudonyms;

/// The start of an encrypted cursor. A sink of an earlier release fails on such a cursor, instead of writing real keys.
const ENCRYPTED: &str = "encrypted:";

/// With AES-GCM-SIV, a fixed nonce reveals only whether two cursors are equal. The sink relies on that comparison.
fn fixed_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl Pseudonyms {
    fn cursor_cipher(&self) -> anyhow::Result<LessSafeKey> {
        let key = hmac::sign(&self.secret, b"cursor:");
        let key = UnboundKey::new(&AES_256_GCM_SIV, key.as_ref())
            .ok()
            .context("internal error: cannot derive the key for cursors")?;
        Ok(LessSafeKey::new(key))
    }

    pub(crate) fn encrypt_cursor(&self, cursor: &str) -> anyhow::Result<String> {
        let mut bytes = cursor.as_bytes().to_vec();
        self.cursor_cipher()?
            .seal_in_place_append_tag(fixed_nonce(), Aad::empty(), &mut bytes)
            .ok()
            .context("internal error: cannot encrypt the cursor")?;
        Ok(format!("{ENCRYPTED}{}", STANDARD.encode(bytes)))
    }

    /// Returns `None` if the cursor is damaged, or was not encrypted with this secret.
    pub(crate) fn decrypt_cursor(&self, text: &str) -> Option<String> {
        let mut bytes = STANDARD.decode(text.strip_prefix(ENCRYPTED)?).ok()?;
        let cipher = self.cursor_cipher().ok()?;
        let cursor = cipher.open_in_place(fixed_nonce(), Aad::empty(), &mut bytes);
        String::from_utf8(cursor.ok()?.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::pseudonym::tests::pseudonyms;

    #[test]
    fn cursor_can_be_decrypted_only_with_the_same_secret() {
        let (own, other) = (pseudonyms("a"), pseudonyms("b"));
        let text = own.encrypt_cursor("after ada").unwrap();
        assert_eq!(own.encrypt_cursor("after ada").unwrap(), text);
        assert_eq!(own.decrypt_cursor(&text).unwrap(), "after ada");
        assert_eq!(other.decrypt_cursor(&text), None);
        assert_eq!(own.decrypt_cursor("after ada"), None);
    }
}
