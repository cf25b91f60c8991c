//! Checks that everything stored by the first version with encryption is still readable: data keys, records, values with per-subject
//! encryption keys, access rules and a backup.
//!
//! `stored.tar.gz` represents users' existing data, so never regenerate it to make this test pass. This test generated it, in a run with
//! `HANSA_STORED_INTO` set to the archive's path.

mod defaults_0_5;
mod killed_0_4;
mod release;
mod release_0_3;
mod release_0_4;
mod release_0_5;

use std::process::Command;

use super::bank::{Bank, DE, FR, US};

const RULES: &str =
    "roles.all = [{ may = [\"read\", \"access\", \"backup\"] }]\nusers.anonymous.roles = [\"all\"]";

fn tar(bank: &Bank, how: &str, archive: &str, names: &[&str]) {
    let mut tar = Command::new("tar");
    tar.current_dir(bank.path(""))
        .args([how, archive])
        .args(names);
    assert!(tar.status().unwrap().success());
}

fn make(archive: &str) {
    let mut bank = Bank::plain("stored");
    bank.ok("kv put profiles de/ada Bonn --level strong @de");
    bank.ok("keys rotate --region de");
    bank.ok("kv put patients ada Lyon --level strong @de");
    bank.ok("backup create saved --encrypt-with file:de.key");
    bank.apply(RULES);
    for node in [DE, FR, US] {
        bank.stop(node);
    }
    tar(
        &bank,
        "-cSzf",
        archive,
        &["de", "fr", "us", "de.key", "fr.key", "saved"],
    );
}

#[test]
fn encrypted_data_from_the_first_version_is_still_readable() {
    if let Ok(archive) = std::env::var("HANSA_STORED_INTO") {
        make(&archive);
    }
    let mut bank = Bank::planned("stored", "off");
    tar(
        &bank,
        "-xzf",
        concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/end_to_end/security/stored.tar.gz"
        ),
        &[],
    );
    bank.start_all();
    bank.ends("kv get profiles de/ada --level strong @de", 0, "Bonn");
    bank.ends("kv get patients ada --level strong @fr", 0, "Lyon");
    bank.ends("kv put profiles us/1 x", 3, "");
    bank.ends(
        "backup restore saved --decrypt-with file:de.key",
        0,
        "2 rows",
    );
}
