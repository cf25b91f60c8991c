//! Loads a certificate directory. It contains the CA certificates in `ca.crt`, and the files `NAME.crt` and `NAME.key`
//! for each node or user.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, RootCertStore};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::provider::provider;

/// The name of the file that contains the certificates of all trusted certificate authorities (CAs).
pub const CA: &str = "ca.crt";

/// One day in seconds. Certificates are backdated by a day to allow for clock skew.
const DAY: i64 = 86_400;

/// An error in loading or verifying certificates.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A file does not contain the expected PEM data.
    #[error("{path} does not contain a PEM-encoded {what}")]
    NoPem {
        /// The file's path.
        path: PathBuf,
        /// The kind of data that was expected.
        what: &'static str,
    },
    /// A certificate is invalid, or a key has an unsupported type.
    #[error("cannot use {path}: {why}")]
    Unusable {
        /// The file's path.
        path: PathBuf,
        /// A description of the problem.
        why: String,
    },
    /// The certificate and the key do not match: they have different owners, or only one of them was renewed.
    #[error(
        "the certificate {certificate} does not match the private key {key}; use a certificate and key that `hansa \
             certs` created together"
    )]
    Strangers {
        /// The path of the certificate.
        certificate: PathBuf,
        /// The path of the private key.
        key: PathBuf,
    },
    /// The private key is world-readable, so any local account could impersonate this node or user.
    #[error(
        "the private key {0} is readable by all users on this machine; restrict it with `chmod o= FILE`"
    )]
    OpenToAll(PathBuf),
}

/// A certificate with its private key and its expiration time.
#[derive(Clone, Debug)]
pub struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    /// The last second in which the certificate is valid, as Unix time.
    pub ends_at: i64,
    /// The certificate's file.
    pub(crate) file: PathBuf,
    /// The contents of `ca.crt` when the certificate was read.
    pub(crate) trusted: Arc<[CertificateDer<'static>]>,
}

/// The trusted CAs and the identity that one node or user loads from a certificate directory.
#[derive(Clone, Debug)]
pub struct Folder {
    pub(crate) authorities: Arc<RootCertStore>,
    /// `None` for a client that does not present a certificate.
    pub(crate) identity: Option<Identity>,
}

impl Folder {
    /// Reads the CA certificates, and the certificate and key of `name` if a name is given.
    ///
    /// # Errors
    /// Fails if a file is unreadable or unusable. The [`CertsError`] names the file and the problem.
    pub fn read(dir: &Path, name: Option<&str>) -> Result<Folder, CertsError> {
        let path = dir.join(CA);
        let trusted = certificates(&path)?;
        let authorities = root_store(&path, &trusted)?;
        let identity = name.map(|name| identity(dir, name, trusted)).transpose()?;
        Ok(Folder {
            authorities: Arc::new(authorities),
            identity,
        })
    }

    /// Returns the certificate and key that are presented in handshakes, if any.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }
}

fn root_store(
    path: &Path,
    trusted: &[CertificateDer<'static>],
) -> Result<RootCertStore, CertsError> {
    let mut store = RootCertStore::empty();
    for certificate in trusted {
        store
            .add(certificate.clone())
            .map_err(|error| unusable(path, error))?;
    }
    Ok(store)
}

fn identity(
    dir: &Path,
    name: &str,
    trusted: Vec<CertificateDer<'static>>,
) -> Result<Identity, CertsError> {
    let certificate = dir.join(format!("{name}.crt"));
    let key = dir.join(format!("{name}.key"));
    let chain = certificates(&certificate)?;
    let ends_at = end_of(&chain[0]).map_err(|why| unusable(&certificate, why))?;
    let provider: &CryptoProvider = provider();
    let pair = CertifiedKey::from_der(chain, secret(&key)?, provider);
    let pair = pair.map_err(|error| match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => CertsError::Strangers {
            certificate: certificate.clone(),
            key: key.clone(),
        },
        error => unusable(&key, error),
    })?;
    Ok(Identity {
        key: Arc::new(pair),
        ends_at,
        file: certificate,
        trusted: trusted.into(),
    })
}

/// Reads all certificates in a file. Fails if there are none.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertsError> {
    let bytes = read(path)?;
    let found: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(&bytes).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => Err(CertsError::NoPem {
            path: path.to_owned(),
            what: "certificate",
        }),
    }
}

/// Reads a private key, which must not be world-readable. It may be group-readable, because Kubernetes mounts secrets
/// that way.
fn secret(path: &Path) -> Result<PrivateKeyDer<'static>, CertsError> {
    let bytes = read(path)?;
    let mode = fs::metadata(path).map_err(|source| CertsError::Read {
        path: path.to_owned(),
        source,
    })?;
    if mode.mode() & 0o004 != 0 {
        return Err(CertsError::OpenToAll(path.to_owned()));
    }
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| CertsError::NoPem {
        path: path.to_owned(),
        what: "private key",
    })
}

fn read(path: &Path) -> Result<Vec<u8>, CertsError> {
    fs::read(path).map_err(|source| CertsError::Read {
        path: path.to_owned(),
        source,
    })
}

pub(crate) fn unusable(path: &Path, why: impl ToString) -> CertsError {
    CertsError::Unusable {
        path: path.to_owned(),
        why: why.to_string(),
    }
}

fn end_of(certificate: &CertificateDer<'_>) -> Result<i64, String> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
    Ok(parsed.validity().not_after.timestamp())
}

/// A summary of a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Described {
    /// The subject's common name.
    pub name: String,
    /// The DNS names and IP addresses for which the certificate is valid.
    pub names: Vec<String>,
    /// The last second in which the certificate is valid, as Unix time.
    pub ends_at: i64,
    /// The expiration time as a date.
    pub ends: String,
    /// The validity period in days, excluding the day by which the certificate is backdated.
    pub days: u32,
    /// Whether the certificate allows server authentication.
    pub is_server: bool,
    /// The whole certificate, in DER.
    pub der: Vec<u8>,
}

/// Reads the first certificate in a file without verifying it. The certificate may have expired.
///
/// # Errors
/// Fails with a [`CertsError`] if the file is unreadable or does not contain a valid certificate.
pub fn describe(path: &Path) -> Result<Described, CertsError> {
    let found = certificates(path)?;
    let parsed = X509Certificate::from_der(&found[0]);
    let (_, parsed) = parsed.map_err(|error| unusable(path, error))?;
    let common = parsed.subject().iter_common_name().next();
    let names = parsed.subject_alternative_name().ok().flatten();
    let names = names.map(|it| it.value.general_names.iter().filter_map(text_of));
    let usage = parsed.extended_key_usage().ok().flatten();
    let (began, ends) = (parsed.validity().not_before, parsed.validity().not_after);
    Ok(Described {
        name: common
            .and_then(|it| it.as_str().ok())
            .unwrap_or_default()
            .to_owned(),
        names: names.map(Iterator::collect).unwrap_or_default(),
        ends_at: ends.timestamp(),
        ends: ends.to_string(),
        der: found[0].to_vec(),
        days: u32::try_from((ends.timestamp() - began.timestamp()) / DAY - 1).unwrap_or(0),
        is_server: usage.is_some_and(|it| it.value.server_auth),
    })
}

/// A DNS name or an IP address.
fn text_of(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match bytes.len() {
            4 => <[u8; 4]>::try_from(*bytes)
                .ok()
                .map(|it| IpAddr::from(it).to_string()),
            _ => <[u8; 16]>::try_from(*bytes)
                .ok()
                .map(|it| IpAddr::from(it).to_string()),
        },
        _ => None,
    }
}
