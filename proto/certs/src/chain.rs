//! Verifies a local certificate chain the way that the other end of a connection would.
//!
//! The dates are checked separately from the issuer, the name and the key usages, because a node can run with an expired
//! certificate until it is renewed. The tests are in `chain/tests.rs`.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::time::ASN1Time;

use crate::files::{CA, CertsError, Identity, certificates, unusable};
use crate::names::{Kind, dns_name, first_node_label, label};
use crate::provider::provider;
use crate::tls::names_in;

/// The certificates in `NAME.crt`, together with the certificate authorities (CAs) in `ca.crt`.
#[derive(Debug)]
#[non_exhaustive]
pub struct Chain {
    file: PathBuf,
    /// The node's or user's certificate, followed by any intermediate certificates. Never empty.
    presented: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
}

/// The period in which every certificate of a chain is valid, including the CA's certificate.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Validity {
    file: PathBuf,
    /// The certificate that becomes valid last.
    latest_start: ValidityPeriod,
    /// The certificate that expires first.
    earliest_end: ValidityPeriod,
}

/// The dates of one certificate.
#[derive(Clone, Copy, Debug)]
struct ValidityPeriod {
    role: ChainPosition,
    not_before: ASN1Time,
    not_after: ASN1Time,
}

/// The position of a certificate in its chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ChainPosition {
    Leaf,
    Intermediate,
    Authority,
}

impl Identity {
    /// The certificate chain and the certificate authorities, as they were when the private key was read.
    #[must_use]
    pub fn chain(&self) -> Chain {
        Chain {
            file: self.file.clone(),
            presented: self.key.cert.clone(),
            authorities: self.trusted.to_vec(),
        }
    }
}

impl Chain {
    /// Reads `NAME.crt` and `ca.crt` in a directory. The private key is not needed.
    ///
    /// # Errors
    /// Fails if a file cannot be read or contains no certificate.
    pub fn read(dir: &Path, name: &str) -> Result<Chain, CertsError> {
        let file = dir.join(format!("{name}.crt"));
        Ok(Chain {
            presented: certificates(&file)?,
            file,
            authorities: certificates(&dir.join(CA))?,
        })
    }

    /// The certificates that are sent in a handshake, starting with the node's or user's own.
    #[must_use]
    pub fn presented(&self) -> &[CertificateDer<'static>] {
        &self.presented
    }

    /// Verifies that peers would accept this chain as `node`, both as a server and as a client. Use [`Validity::check`] on the
    /// result to check the dates. If `cluster` is `None`, the certificate may belong to any cluster.
    ///
    /// # Errors
    /// Fails if the chain does not lead to a CA in `ca.crt`, does not name the node, or lacks a key usage.
    pub fn verify_node(
        &self,
        node: &str,
        cluster: Option<&str>,
        now: SystemTime,
    ) -> Result<Validity, CertsError> {
        let validity = self.validity(now)?;
        let names = names_in(&self.presented[0]);
        if first_node_label(&names, cluster) != Some(label(node).as_str()) {
            let expected = match cluster {
                Some(cluster) => dns_name(Kind::Node, node, cluster),
                None => format!("{}.node.CLUSTER.hansa.internal", label(node)),
            };
            let why = format!(
                "the certificate does not identify node {node}: its first node name must be {expected}, but its DNS \
                 names are [{}]; install the certificate that was issued for this node",
                names.join(", ")
            );
            return Err(unusable(&self.file, why));
        }
        self.trusted_path(KeyUsage::server_auth(), now)?;
        Ok(validity)
    }

    /// Checks that this chain can replace `previous` on a running node, whose peers trust the previous CAs. Either the previous CAs
    /// must accept the new certificate, or the new CAs must accept the previous certificate. Each phase of a CA rotation meets this
    /// condition. The dates are not checked.
    ///
    /// # Errors
    /// Fails if the certificate and `ca.crt` were both replaced with those of an unrelated CA.
    pub fn verify_replaces(&self, previous: &Chain, now: SystemTime) -> Result<(), CertsError> {
        let accepts = |trusting: &Chain, presenting: &Chain| {
            let crossed = Chain {
                file: presenting.file.clone(),
                presented: presenting.presented.clone(),
                authorities: trusting.authorities.clone(),
            };
            crossed.validity(now).is_ok()
        };
        if accepts(previous, self) || accepts(self, previous) {
            return Ok(());
        }
        Err(unusable(
            &self.file,
            "the certificate and ca.crt belong to a different certificate authority (CA) than the loaded files, so peers \
             and clients would reject this node; restore the previous files before the node restarts. To change the CA, \
             first install a ca.crt that contains both CAs on every node and client, as `hansa certs renew --ca` does. \
             If the other nodes already use the new CA, restart this node to load the files",
        ))
    }

    /// Returns the period in which the chain is valid for client authentication, which both nodes and users need. If several
    /// paths lead to a CA, a path that is valid at `now` is preferred.
    ///
    /// # Errors
    /// Fails if the chain does not lead to a CA in `ca.crt`, or does not allow client authentication.
    pub fn validity(&self, now: SystemTime) -> Result<Validity, CertsError> {
        let path = self.trusted_path(KeyUsage::client_auth(), now)?;
        self.validity_of(&path)
    }

    /// Checks that a server would not reject this chain as expired.
    ///
    /// A client's `ca.crt` does not have to contain the issuer of its own certificate, so an unknown issuer is not an error. Nodes
    /// do not check the dates of a CA's certificate, so this method does not either.
    ///
    /// # Errors
    /// Fails if the client's certificate or one of its intermediate certificates has expired.
    pub fn check_not_expired(&self, now: SystemTime) -> Result<(), CertsError> {
        let mut path = match self.trusted_path(KeyUsage::client_auth(), now) {
            Ok(path) => path,
            Err(_) => vec![self.period(ChainPosition::Leaf, &self.presented[0])?],
        };
        path.retain(|it| it.role != ChainPosition::Authority);
        self.validity_of(&path)?.check_end(now)
    }

    /// Returns the dates of the certificates from the leaf to the CA, even if they are not all valid at `now`.
    fn trusted_path(
        &self,
        usage: KeyUsage,
        now: SystemTime,
    ) -> Result<Vec<ValidityPeriod>, CertsError> {
        let rejected = |error: webpki::Error| unusable(&self.file, explain(&error));
        let leaf = EndEntityCert::try_from(&self.presented[0]).map_err(rejected)?;
        let mut anchors = Vec::new();
        for authority in &self.authorities {
            let anchor = anchor_from_trusted_cert(authority);
            anchors.push(anchor.map_err(|it| unusable(&self.file.with_file_name(CA), it))?);
        }
        let algorithms = provider().signature_verification_algorithms.all;
        let intermediates = &self.presented[1..];
        let mut time = UnixTime::since_unix_epoch(since_epoch(now));
        // Each failed attempt moves the time into the validity period of one more certificate.
        for _ in 0..=self.presented.len() {
            let verified =
                leaf.verify_for_usage(algorithms, &anchors, intermediates, time, usage, None, None);
            time = match verified {
                Ok(path) => return self.periods(&path, &anchors),
                Err(webpki::Error::CertExpired { not_after, .. }) => not_after,
                Err(webpki::Error::CertNotValidYet { not_before, .. }) => not_before,
                Err(error) => return Err(rejected(error)),
            };
        }
        Err(unusable(
            &self.file,
            "the certificates in this file are never valid at the same time; replace the intermediate certificates \
             with current ones",
        ))
    }

    /// The dates of the certificates on a path. `anchors` has one entry for each of `self.authorities`.
    fn periods<'p>(
        &self,
        path: &'p VerifiedPath<'p>,
        anchors: &[TrustAnchor<'_>],
    ) -> Result<Vec<ValidityPeriod>, CertsError> {
        let mut periods = vec![self.period(ChainPosition::Leaf, &self.presented[0])?];
        for intermediate in path.intermediate_certificates() {
            periods.push(self.period(ChainPosition::Intermediate, &intermediate.der())?);
        }
        let mut issuers = Vec::new();
        for (anchor, certificate) in anchors.iter().zip(&self.authorities) {
            if anchor == path.anchor() {
                issuers.push(self.period(ChainPosition::Authority, certificate)?);
            }
        }
        // A CA that was extended with the same key may be listed twice.
        periods.extend(
            issuers
                .into_iter()
                .max_by_key(|it| it.not_after.timestamp()),
        );
        Ok(periods)
    }

    fn period(
        &self,
        role: ChainPosition,
        certificate: &[u8],
    ) -> Result<ValidityPeriod, CertsError> {
        let parsed = X509Certificate::from_der(certificate);
        let (_, parsed) = parsed.map_err(|error| unusable(&self.file, error))?;
        Ok(ValidityPeriod {
            role,
            not_before: parsed.validity().not_before,
            not_after: parsed.validity().not_after,
        })
    }

    fn validity_of(&self, path: &[ValidityPeriod]) -> Result<Validity, CertsError> {
        let start = path.iter().max_by_key(|it| it.not_before.timestamp());
        // If a certificate expires together with its issuer, report the issuer: renewing the certificate alone would not help.
        let end = path.iter().rev().min_by_key(|it| it.not_after.timestamp());
        let (start, end) = start
            .zip(end)
            .ok_or_else(|| unusable(&self.file, "the certificate chain is empty"))?;
        Ok(Validity {
            file: self.file.clone(),
            latest_start: *start,
            earliest_end: *end,
        })
    }
}

impl Validity {
    /// The last second in which the whole chain is valid, as Unix time.
    #[must_use]
    pub fn ends_at(&self) -> i64 {
        self.earliest_end.not_after.timestamp()
    }

    /// [`Validity::ends_at`] as a date.
    #[must_use]
    pub fn ends(&self) -> String {
        self.earliest_end.not_after.to_string()
    }

    /// Whether the first certificate to expire belongs to a root or intermediate CA.
    #[must_use]
    pub fn ends_with_authority(&self) -> bool {
        self.earliest_end.role != ChainPosition::Leaf
    }

    /// Checks that the whole chain is valid at `now`.
    ///
    /// # Errors
    /// Fails if a certificate has expired or is not valid yet. The error names the certificate and the date.
    pub fn check(&self, now: SystemTime) -> Result<(), CertsError> {
        self.check_end(now)?;
        let start = self.latest_start;
        if unix_seconds(now) >= start.not_before.timestamp() {
            return Ok(());
        }
        let why = format!(
            "{} is not valid before {}; wait until then, or correct this machine's clock",
            start.role.noun(),
            start.not_before
        );
        Err(unusable(&self.file, why))
    }

    fn check_end(&self, now: SystemTime) -> Result<(), CertsError> {
        if unix_seconds(now) <= self.ends_at() {
            return Ok(());
        }
        let role = self.earliest_end.role;
        let remedy = match role {
            ChainPosition::Leaf => "renew it with `hansa certs renew`",
            ChainPosition::Intermediate => "request a new chain from your certificate authority",
            ChainPosition::Authority => {
                "replace the certificate authority with `hansa certs renew --ca`"
            }
        };
        let why = format!("{} expired on {}; {remedy}", role.noun(), self.ends());
        Err(unusable(&self.file, why))
    }
}

impl ChainPosition {
    fn noun(self) -> &'static str {
        match self {
            ChainPosition::Leaf => "the certificate",
            ChainPosition::Intermediate => "an intermediate certificate in this file",
            ChainPosition::Authority => "the certificate of its issuer in ca.crt",
        }
    }
}

/// Describes a verification error and its remedy.
fn explain(error: &webpki::Error) -> String {
    match error {
        // A CA with the same name and another key causes a signature error.
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            "the certificate was not issued by a certificate authority in ca.crt; install the matching ca.crt or \
             certificate, or append any missing intermediate certificates to this file"
                .to_owned()
        }
        webpki::Error::RequiredEkuNotFoundContext(_) => {
            "the chain lacks an extended key usage; reissue the certificate with clientAuth and, for a node, serverAuth"
                .to_owned()
        }
        error => format!("the certificate chain is invalid ({error}); reissue the certificate"),
    }
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn unix_seconds(time: SystemTime) -> i64 {
    i64::try_from(since_epoch(time).as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
