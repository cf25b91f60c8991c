//! Change streams follow the same access, residency and encryption rules as rows.

use std::io;
use std::process::Stdio;

use hansa_test_support::Running;

use super::bank::{Bank, DE, wait_until};

#[test]
fn changes_respect_residency_and_erasure() {
    let bank = Bank::plain("changes");
    bank.ok("kv put profiles de/ada Bonn @de");
    bank.ok("kv put profiles us/bob Reno @de");
    bank.ends(
        "changes profiles --from 1h @de",
        3,
        "follow profiles-de by name",
    );
    bank.ends("changes profiles-de --from 1h @us", 3, "only in de, fr");
    bank.ends(
        "changes profiles de/ada --from 1h @us",
        3,
        "are served only in de, fr",
    );
    let rest = bank.ends(
        "changes profiles --without-parts --from 1h --limit 1 @us",
        0,
        "Reno",
    );
    assert!(!rest.contains("Bonn"), "{rest}");
    bank.ends(
        "changes profiles --key-prefix de/ --from 1h --limit 1",
        0,
        "Bonn",
    );

    bank.ok("kv put patients ada Lyon @de");
    bank.ok("kv atomic accounts ada --put giro 10 @de");
    bank.ends("changes patients --from 1h --limit 1 @fr", 0, "Lyon");
    bank.ends("changes accounts --from 1h --limit 1 @fr", 0, "giro=10");
    bank.ends("changes people --from 1h @de", 3, "clients cannot read");
    bank.ok("erase people ada");
    for keyspace in ["patients", "accounts"] {
        let told = bank.ok(&format!("changes {keyspace} --from 1h --limit 2 @fr"));
        assert!(
            told.lines().all(|it| it.starts_with("delete\tada\t\t\t\t")),
            "{told}"
        );
    }
}

#[test]
fn a_waiting_change_stream_returns_nothing_after_its_permission_is_revoked() {
    let bank = Bank::secured();
    let rules = |may: &str| {
        format!(
            "roles.shop = [{{ may = [\"{may}\"], keyspace = \"profiles\", prefix = \"eu/\" }}]\nusers.shop.roles = [\"shop\"]\n\
             roles.watch = [{{ may = [\"metrics\"] }}]\nusers.auditor.roles = [\"watch\"]\n"
        )
    };
    bank.apply(&rules("read"));
    let token = bank.token("auditor");
    bank.ends(
        "changes profiles --key-prefix e --user shop @de",
        3,
        "no grant",
    );
    let line = "changes profiles --key-prefix eu/ --limit 1 --user shop @de";
    let mut follows = Running(bank.command(line).stdout(Stdio::piped()).spawn().unwrap());
    wait_until(|| {
        let metrics = bank.http(DE, "GET /metrics", Some(&token), "");
        let is_one = |it: &str| it.starts_with("hansa_changes_waiting{") && it.ends_with(" 1");
        metrics.lines().any(is_one).then_some(()).ok_or(metrics)
    });
    bank.apply(&rules("put"));
    bank.until("kv get profiles eu/1 --user shop @de", 3, "");
    bank.ok("kv put profiles eu/1 secret @de");
    let told = io::read_to_string(follows.0.stdout.take().unwrap()).unwrap();
    assert_eq!((follows.0.wait().unwrap().code(), &*told), (Some(3), ""));
}
