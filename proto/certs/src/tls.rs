//! TLS 1.3 configurations for clients and servers. rustls verifies the certificates' chains, names and expiry. The
//! names in a certificate identify its owner; see [`crate::names`].

use std::sync::Arc;

use rustls::client::{ClientConfig, Resumption};
use rustls::pki_types::CertificateDer;
use rustls::server::{ServerConfig, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use webpki::EndEntityCert;

use crate::files::Folder;
use crate::provider::provider;

/// Whether a client must present a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shown {
    /// A certificate is required, as on connections between nodes.
    Always,
    /// A certificate is optional, because clients may present a token instead.
    IfAny,
}

/// The ALPN protocol names: HTTP/2 for gRPC, and HTTP/1.1 for browsers.
pub const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Builds the TLS configuration for outgoing connections.
///
/// # Errors
/// Fails if the cryptography provider does not support TLS 1.3. The built-in provider supports it.
pub fn dialling(folder: &Folder) -> Result<Arc<ClientConfig>, rustls::Error> {
    let config = ClientConfig::builder_with_provider(Arc::clone(provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(Arc::clone(&folder.authorities));
    let mut config = match &folder.identity {
        Some(identity) => {
            let key = SingleCertAndKey::from(Arc::clone(&identity.key));
            config.with_client_cert_resolver(Arc::new(key))
        }
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![PROTOCOLS[0].to_vec()];
    // A resumed session skips certificate verification, so it could outlive the certificate.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Builds the TLS configuration for incoming connections. The folder must have an identity.
///
/// # Errors
/// Fails if the folder has no trusted CA or no identity.
pub fn answering(folder: &Folder, shown: Shown) -> Result<Arc<ServerConfig>, rustls::Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(
        Arc::clone(&folder.authorities),
        Arc::clone(provider()),
    );
    let verifier = match shown {
        Shown::Always => verifier,
        Shown::IfAny => verifier.allow_unauthenticated(),
    };
    let verifier = verifier
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    let Some(identity) = &folder.identity else {
        return Err(rustls::Error::NoCertificatesPresented);
    };
    let key = SingleCertAndKey::from(Arc::clone(&identity.key));
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(key));
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    // Disables session resumption, which could outlive a certificate.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Returns the DNS names in a certificate that a handshake has verified.
#[must_use]
pub fn names_in(shown: &CertificateDer<'_>) -> Vec<String> {
    // rustls has already parsed the certificate successfully.
    let parsed = EndEntityCert::try_from(shown);
    parsed.map_or_else(
        |_| Vec::new(),
        |it| it.valid_dns_names().map(str::to_owned).collect(),
    )
}

/// Returns the public key of a certificate, as `SubjectPublicKeyInfo` in DER. Returns `None` if the certificate is malformed.
///
/// Compare public keys, not certificate bytes, to decide whether two certificates grant the same access. Anyone can turn a
/// valid ECDSA signature (r, s) into another valid signature (r, n - s) without a key, and so create a second certificate.
#[must_use]
pub fn public_key_in(certificate: &[u8]) -> Option<Vec<u8>> {
    let certificate = CertificateDer::from(certificate);
    let parsed = EndEntityCert::try_from(&certificate).ok()?;
    Some(parsed.subject_public_key_info().to_vec())
}
