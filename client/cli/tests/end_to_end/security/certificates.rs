//! Invalid certificates, and the expiry of certificates and certificate authorities (CAs).

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hansa_certs::files::describe;
use hansa_certs::{Kind, dns_name};
use hansa_client::{Admin, Certs, ErrorKind};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

use super::bank::{Bank, DE, wait_until};

const DAY: i64 = 86_400;

fn now() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(elapsed.as_secs()).unwrap()
}

fn expiring_at(names: Vec<String>, ends_at: i64) -> CertificateParams {
    let mut params = CertificateParams::new(names).unwrap();
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(ends_at.unsigned_abs());
    params
}

fn authority_key(bank: &Bank) -> KeyPair {
    KeyPair::from_pem(&bank.read("certs.ca.key")).unwrap()
}

/// Replaces `ca.crt` with a certificate for the same CA that expires at the given time.
fn set_authority_expiry(bank: &Bank, ends_at: i64) {
    let mut params = expiring_at(Vec::new(), ends_at);
    params
        .distinguished_name
        .push(DnType::OrganizationName, "hansa");
    params.distinguished_name.push(DnType::CommonName, "bank");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let certificate = params.self_signed(&authority_key(bank)).unwrap();
    bank.write("certs/ca.crt", &certificate.pem());
}

/// Writes `certs/FILE.crt` and `certs/FILE.key` with a certificate that expired yesterday.
fn issue_expired(bank: &Bank, file: &str, kind: Kind, name: &str) {
    let issuer = Issuer::from_ca_cert_pem(&bank.read("certs/ca.crt"), authority_key(bank)).unwrap();
    let params = expiring_at(vec![dns_name(kind, name, "bank")], now() - DAY);
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    bank.write(&format!("certs/{file}.crt"), &certificate.pem());
    let key_file = format!("certs/{file}.key");
    bank.write(&key_file, &key.serialize_pem());
    fs::set_permissions(bank.path(&key_file), Permissions::from_mode(0o600)).unwrap();
}

/// A cluster with certificates in which no node has been started.
fn planned() -> Bank {
    let bank = Bank::planned("bank", "certs");
    bank.ok("certs create certs");
    bank
}

fn wait_for_log(bank: &Bank, text: &str) {
    wait_until(|| {
        let log = bank.read("de.log");
        log.contains(text).then_some(()).ok_or(log)
    });
}

#[test]
fn node_rejects_certificates_that_cannot_work() {
    let mut bank = planned();
    bank.ok("certs create foreign");
    issue_expired(&bank, "expired", Kind::Node, "de");
    bank.start(DE);
    for (source, expected) in [
        ("foreign/de", "was not issued by a certificate authority"),
        ("certs/expired", "the certificate expired on"),
        ("certs/fr", "does not identify node de"),
    ] {
        for extension in ["crt", "key"] {
            let text = bank.read(&format!("{source}.{extension}"));
            bank.write(&format!("certs/de.{extension}"), &text);
        }
        bank.ends("config check --config de.toml", 2, expected);
        wait_for_log(&bank, expected);
        bank.ok("status @de");
    }
    let files = ["ca.crt", "de.crt", "de.key"];
    let own = files.map(|file| bank.read(&format!("certs/{file}")));
    for file in files {
        let text = bank.read(&format!("foreign/{file}"));
        bank.write(&format!("certs/{file}"), &text);
    }
    wait_for_log(&bank, "belong to a different certificate authority");
    for (file, text) in files.iter().zip(&own) {
        bank.write(&format!("certs/{file}"), text);
    }
    bank.ok("status @de");
    assert!(!bank.read("de.log").contains("reloaded the certificates"));
    bank.stop(DE);
    bank.ends("serve --config de.toml", 3, "does not identify node de");
}

#[test]
fn certificates_expire_with_their_ca_and_get_their_full_lifetime_from_a_new_ca() {
    let mut bank = planned();
    let ends_at = now() + 10 * DAY;
    set_authority_expiry(&bank, ends_at);
    let shown = bank.json("certs show", "certs show certs");
    assert_eq!(shown["certificates"][0]["ends_at"], ends_at);
    bank.start(DE);
    bank.until("status -o json @de", 0, "certificate authority expires in");

    let node_ends_at = || describe(&bank.path("certs/de.crt")).unwrap().ends_at;
    bank.ends(
        "certs renew certs",
        0,
        "expires with the certificate authority",
    );
    assert_eq!(node_ends_at(), ends_at);
    bank.ends("certs renew --ca certs", 0, "step 1 of 3");
    bank.ends("certs renew --ca certs", 0, "step 2 of 3");
    assert!(node_ends_at() > now() + 729 * DAY);
}

#[test]
fn expired_authority_is_replaced_without_a_restart() {
    let mut bank = planned();
    set_authority_expiry(&bank, now() - DAY);
    bank.ends("config check --config de.toml", 2, "renew --ca");
    bank.ends("certs renew certs", 2, "the certificate authority expired");
    bank.start(DE);
    for step in 1..=3 {
        bank.write("de.log", "");
        bank.ends("certs renew --ca certs", 0, &format!("step {step} of 3"));
        wait_for_log(&bank, "reloaded the certificates");
        bank.until("status @de", 0, "");
    }
    bank.ok("config check --config de.toml");
}

#[test]
fn an_expired_user_certificate_is_reported_as_expired_and_not_as_an_unreachable_cluster() {
    let bank = planned();
    issue_expired(&bank, "late", Kind::User, "late");
    let expected = "late.crt: the certificate expired on";
    for (command, code) in [
        ("kv get profiles ada", 2),
        ("status", 2),
        ("check", 3),
        ("topology show", 2),
        ("repair status", 2),
    ] {
        let output = bank.ends(&format!("{command} --user late"), code, expected);
        assert!(!output.contains("start a cluster"), "{output}");
    }

    let certs = Certs::new(bank.path("certs")).user("late");
    let url = format!("https://{}", bank.endpoint(DE));
    let connecting = Admin::connect_with(&url, Some(&certs), Duration::from_secs(20));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let error = runtime.block_on(connecting).err().unwrap();
    assert_eq!((error.kind(), error.field()), (ErrorKind::Invalid, "certs"));
    assert!(error.message().contains(expected), "{error}");
}
