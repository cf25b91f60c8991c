//! Chains that a node can and cannot use.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::CertificateDer;

use super::Chain;

const NODE: &str = "a.node.prod.hansa.internal";
const BOTH: &[ExtendedKeyUsagePurpose] = &[ClientAuth, ServerAuth];

/// The first second of a year, as Unix time.
fn start_of(year: i32) -> i64 {
    date_time_ymd(year, 1, 1).unix_timestamp()
}

fn in_year(year: i32) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(start_of(year).unsigned_abs() + 1)
}

/// All certificates are valid from 2020 until the start of the year `until`.
fn params(names: &[&str], until: i32) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|it| (*it).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(until, 1, 1);
    params
}

struct Authority {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new(name: &str, until: i32, parent: Option<&Authority>) -> Authority {
        let (mut params, key) = (params(&[], until), KeyPair::generate().unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Authority {
            certificate: certificate.unwrap().der().clone(),
            issuer: Issuer::new(params, key),
        }
    }

    fn issue(
        &self,
        names: &[&str],
        usages: &[ExtendedKeyUsagePurpose],
        until: i32,
    ) -> CertificateDer<'static> {
        let (mut params, key) = (params(names, until), KeyPair::generate().unwrap());
        params.extended_key_usages = usages.to_vec();
        params.signed_by(&key, &self.issuer).unwrap().der().clone()
    }
}

fn chain(leaf: &CertificateDer<'static>, between: &[&Authority], roots: &[&Authority]) -> Chain {
    let mut presented = vec![leaf.clone()];
    presented.extend(between.iter().map(|it| it.certificate.clone()));
    Chain {
        file: PathBuf::from("a.crt"),
        presented,
        authorities: roots.iter().map(|it| it.certificate.clone()).collect(),
    }
}

#[track_caller]
fn assert_rejected(chain: &Chain, expected: &str) {
    // An expired chain must be rejected for the same reason as a current one.
    for year in [2025, 2045] {
        let verified = chain.verify_node("a", Some("prod"), in_year(year));
        let why = verified.unwrap_err().to_string();
        assert!(why.contains(expected), "{why}");
    }
}

#[test]
fn chain_must_lead_to_a_trusted_authority() {
    let root = Authority::new("root", 2040, None);
    for name in ["root", "other"] {
        let leaf = Authority::new(name, 2040, None).issue(&[NODE], BOTH, 2030);
        assert_rejected(&chain(&leaf, &[], &[&root]), "was not issued by");
    }
    let middle = Authority::new("middle", 2035, Some(&root));
    let leaf = middle.issue(&[NODE], BOTH, 2030);
    assert_rejected(&chain(&leaf, &[], &[&root]), "missing intermediate");
    let complete = chain(&leaf, &[&middle], &[&root]);
    for cluster in [Some("prod"), None] {
        complete.verify_node("a", cluster, in_year(2025)).unwrap();
    }
}

#[test]
fn chain_must_name_the_node_and_allow_both_usages() {
    let root = Authority::new("root", 2040, None);
    for names in [
        &["b.node.prod.hansa.internal"][..],
        &["b.node.prod.hansa.internal", NODE],
        &["a.node.staging.hansa.internal"],
        &["a.user.prod.hansa.internal"],
        &["*.node.prod.hansa.internal"],
    ] {
        let leaf = root.issue(names, BOTH, 2030);
        assert_rejected(&chain(&leaf, &[], &[&root]), "does not identify node a");
    }
    for usage in [ClientAuth, ServerAuth] {
        let leaf = root.issue(&[NODE], &[usage], 2030);
        assert_rejected(&chain(&leaf, &[], &[&root]), "extended key usage");
    }
}

#[test]
fn validity_ends_with_the_first_certificate_on_the_path() {
    let unrelated = Authority::new("root", 2021, None);
    for (root_ends, middle_ends, leaf_ends, expected) in [
        (2040, 2035, 2030, "the certificate expired"),
        (2040, 2030, 2035, "an intermediate certificate"),
        (2030, 2040, 2035, "renew --ca"),
        (2030, 2030, 2030, "renew --ca"),
    ] {
        let root = Authority::new("root", root_ends, None);
        let middle = Authority::new("middle", middle_ends, Some(&root));
        let leaf = middle.issue(&[NODE], BOTH, leaf_ends);
        let chain = chain(&leaf, &[&middle], &[&unrelated, &root]);
        for year in [2010, 2025, 2045] {
            let validity = chain.validity(in_year(year)).unwrap();
            assert_eq!(validity.ends_at(), start_of(2030));
        }
        let validity = chain.validity(in_year(2025)).unwrap();
        validity.check(in_year(2025)).unwrap();
        let why = validity.check(in_year(2030)).unwrap_err().to_string();
        assert!(why.contains(expected), "{why}");
        let why = validity.check(in_year(2010)).unwrap_err().to_string();
        assert!(why.contains("is not valid before"), "{why}");
    }
}

#[test]
fn client_check_rejects_only_what_a_node_would_reject_as_expired() {
    let root = Authority::new("root", 2025, None);
    let middle = Authority::new("middle", 2030, Some(&root));
    let leaf = middle.issue(&["ada.user.prod.hansa.internal"], &[ClientAuth], 2035);
    let complete = chain(&leaf, &[&middle], &[&root]);
    complete.check_not_expired(in_year(2027)).unwrap();
    assert!(complete.check_not_expired(in_year(2032)).is_err());
    let unknown_issuer = chain(&leaf, &[], &[&root]);
    unknown_issuer.check_not_expired(in_year(2032)).unwrap();
    assert!(unknown_issuer.check_not_expired(in_year(2036)).is_err());
}

#[test]
fn replacement_chain_must_overlap_with_the_previous_authorities() {
    // Two CAs of one cluster have the same name.
    let [old, new] = [(); 2].map(|()| Authority::new("prod", 2040, None));
    let [old_leaf, new_leaf] = [&old, &new].map(|it| it.issue(&[NODE], BOTH, 2030));
    let phases = [
        chain(&old_leaf, &[], &[&old]),
        chain(&old_leaf, &[], &[&old, &new]),
        chain(&new_leaf, &[], &[&new, &old]),
        chain(&new_leaf, &[], &[&new]),
    ];
    // Rotation must also work after the certificates have expired.
    for now in [2025, 2045].map(in_year) {
        for (from, previous) in phases.iter().enumerate() {
            for (to, next) in phases.iter().enumerate() {
                let skips_both_bundles = from.abs_diff(to) == 3;
                let verified = next.verify_replaces(previous, now);
                assert_eq!(verified.is_err(), skips_both_bundles, "{from} to {to}");
            }
        }
    }
}
