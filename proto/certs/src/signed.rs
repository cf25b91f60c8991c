//! Statements that a node signs with its certificate's key. Verifying a statement requires only `ca.crt`.
//!
//! The data that a key signs in a TLS 1.3 handshake starts with 64 spaces (RFC 8446, section 4.4.3). A statement that
//! does not start this way cannot be mistaken for a handshake.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use crate::files::{Folder, Identity};
use crate::provider::provider;

/// A signature, together with the signer's certificate chain.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Signature {
    /// The signer's certificate, followed by any intermediate certificates, in DER.
    pub certificates: Vec<Vec<u8>>,
    /// The signature, in the format that TLS uses for the key's type.
    pub bytes: Vec<u8>,
}

impl Identity {
    /// Returns the certificate, in DER.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        self.key.cert.first().map_or(&[], |it| it)
    }

    /// Signs a string with the private key.
    ///
    /// # Errors
    /// Fails if the key does not support any of the signature schemes that TLS handshakes use.
    pub fn sign(&self, text: &str) -> Result<Signature, rustls::Error> {
        let schemes = provider()
            .signature_verification_algorithms
            .supported_schemes();
        let signer = self.key.key.choose_scheme(&schemes);
        let signer = signer.ok_or_else(|| {
            rustls::Error::General(
                "the private key does not support any available signature scheme".into(),
            )
        })?;
        Ok(Signature {
            certificates: self.key.cert.iter().map(|it| it.to_vec()).collect(),
            bytes: signer.sign(text.as_bytes())?,
        })
    }
}

impl Signature {
    /// Verifies that the node with this DNS name signed the string, and that its certificate led to one of the folder's CAs
    /// at the given Unix time.
    ///
    /// # Errors
    /// Returns a human-readable description of the check that failed.
    pub fn verify(
        &self,
        text: &str,
        node: &str,
        at: Duration,
        folder: &Folder,
    ) -> Result<(), String> {
        let chain: Vec<CertificateDer<'_>> =
            self.certificates.iter().map(|it| it[..].into()).collect();
        let (own, between) = chain.split_first().ok_or("the statement is not signed")?;
        let unbelieved =
            |error: webpki::Error| format!("the signer's certificate is not trusted: {error}");
        let own = EndEntityCert::try_from(own).map_err(unbelieved)?;
        let (kinds, roots) = (
            provider().signature_verification_algorithms.all,
            &folder.authorities.roots,
        );
        let at = UnixTime::since_unix_epoch(at);
        own.verify_for_usage(
            kinds,
            roots,
            between,
            at,
            KeyUsage::server_auth(),
            None,
            None,
        )
        .map_err(unbelieved)?;
        let node = ServerName::try_from(node).map_err(|error| error.to_string())?;
        own.verify_is_valid_for_subject_name(&node)
            .map_err(unbelieved)?;
        match kinds.iter().any(|kind| {
            own.verify_signature(*kind, text.as_bytes(), &self.bytes)
                .is_ok()
        }) {
            true => Ok(()),
            false => Err("the signature does not match the statement".to_owned()),
        }
    }
}
