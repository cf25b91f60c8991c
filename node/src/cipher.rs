//! The cipher and the hash function for all encryption and hash chains outside TLS. The cipher is defined in
//! [`hansa_backup::cipher`], because backups also use it.

use aws_lc_rs::digest::{SHA256, digest};
pub use hansa_backup::cipher::{Cipher, NONCE_BYTES, Secret, TAG_BYTES, fresh_secret};

/// The SHA-256 of some bytes, as `sha256sum` prints it.
pub fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

/// The SHA-256 of a certificate's public key, as listed under `denied` in the access rules.
pub fn fingerprint(certificate: &[u8]) -> Option<String> {
    hansa_certs::tls::public_key_in(certificate).map(|key| sha256(&key))
}

/// Encodes bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for digit in bytes.iter().flat_map(|it| [it >> 4, it & 0xf]) {
        text.push(char::from(b"0123456789abcdef"[usize::from(digit)]));
    }
    text
}
