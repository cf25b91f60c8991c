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

/// The file with the certificates of all authorities that are believed.
pub const CA: &str = "ca.crt";

/// Seconds. Certificates begin a day before they are made, since clocks differ.
const DAY: i64 = 86_400;

/// Why certificates can not be used.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// The system's.
    #[error("cannot read {path}: {source}")]
    Read {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// It holds something else.
    #[error("{path} does not contain a PEM-encoded {what}")]
    NoPem {
        /// Which file.
        path: PathBuf,
        /// What was looked for.
        what: &'static str,
    },
    /// A certificate that is none, or a key of a kind that is not known.
    #[error("cannot use {path}: {why}")]
    Unusable {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// The two files are of different people, or one of them is older.
    #[error(
        "the certificate {certificate} does not match the private key {key}; use a certificate and key that `hansa \
             certs` created together"
    )]
    Strangers {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's.
        key: PathBuf,
    },
    /// Whoever has an account on the machine could be this node or user.
    #[error(
        "the private key {0} is readable by all users on this machine; restrict it with `chmod o= FILE`"
    )]
    OpenToAll(PathBuf),
}

/// A certificate with its key, and when it ends.
#[derive(Clone, Debug)]
pub struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    /// The last second in which it is good, of unix time.
    pub ends_at: i64,
    /// The certificate's file.
    pub(crate) file: PathBuf,
    /// The contents of `ca.crt` when the certificate was read.
    pub(crate) trusted: Arc<[CertificateDer<'static>]>,
}

/// What a folder holds for one of those in it.
#[derive(Clone, Debug)]
pub struct Folder {
    pub(crate) authorities: Arc<RootCertStore>,
    /// `None` for who shows no certificate.
    pub(crate) identity: Option<Identity>,
}

impl Folder {
    /// Reads the authorities, and the certificate and key of `name` if one is given.
    ///
    /// # Errors
    /// [`CertsError`], naming the file and what to do.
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

    /// The certificate that is shown.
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

/// All certificates of a file, one at least.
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

/// A private key that is one: not everybody may read it. Its group may, since Kubernetes mounts secrets so.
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

/// What a certificate says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Described {
    /// Its common name.
    pub name: String,
    /// The hosts, or whatever else, that it is for.
    pub names: Vec<String>,
    /// The last second in which it is good, of unix time.
    pub ends_at: i64,
    /// The same as a date.
    pub ends: String,
    /// For how many days after the one on which it was made.
    pub days: u32,
    /// Whether a server may show it.
    pub is_server: bool,
    /// The whole of it, in DER.
    pub der: Vec<u8>,
}

/// Reads the first certificate of a file. Nothing is checked: it may have ended.
///
/// # Errors
/// [`CertsError`] when there is none.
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
