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

/// Whether who dials has to show a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shown {
    /// Always: between nodes.
    Always,
    /// If they have one: clients may show a token instead.
    IfAny,
}

/// What the protocol is called in a handshake: gRPC, and pages for browsers.
pub const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// For who dials.
///
/// # Errors
/// When the library can not do TLS 1.3, which the provider that is built in can.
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
    // A session that is taken up again shows no certificate, and so outlives its end.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// For who answers. The folder has to have a certificate to show.
///
/// # Errors
/// When there is no authority to believe, or none to show.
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
    // As above.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// The DNS names in a certificate that was shown and checked.
#[must_use]
pub fn names_in(shown: &CertificateDer<'_>) -> Vec<String> {
    // The library has parsed it before.
    let parsed = EndEntityCert::try_from(shown);
    parsed.map_or_else(
        |_| Vec::new(),
        |it| it.valid_dns_names().map(str::to_owned).collect(),
    )
}

/// The public key of a certificate, as `SubjectPublicKeyInfo` in DER; `None` for what no handshake would take.
///
/// It tells whether two certificates open the same doors, which their bytes do not: without any key one can make a second valid
/// ECDSA signature (r, n - s) of a first one (r, s), and so a second certificate.
#[must_use]
pub fn public_key_in(certificate: &[u8]) -> Option<Vec<u8>> {
    let certificate = CertificateDer::from(certificate);
    let parsed = EndEntityCert::try_from(&certificate).ok()?;
    Some(parsed.subject_public_key_info().to_vec())
}
