//! Values that are encrypted with per-subject keys, and their erasure.
//!
//! A *subject* is a partition key, such as a person, whose values share one encryption key. Erasing the subject destroys that key. The
//! *home regions*, `de` and `fr`, store the keys.

use std::fs;
use std::time::{Duration, Instant};

use super::bank::{Bank, DE, FR, US, contents};

#[test]
fn an_erased_subject_stays_unreadable_after_any_restore() {
    let bank = Bank::plain("old");
    for subject in ["ada", "eve"] {
        bank.ok(&format!("kv put patients {subject} Lyon @de"));
        bank.ok(&format!(
            "kv cas patients {subject} Oslo --if-value Lyon @de"
        ));
        bank.ends(
            &format!("kv cas patients {subject} Rome --if-value Lyon @fr"),
            1,
            "current value: Oslo",
        );
        bank.ok(&format!("kv put drafts {subject} one --ack-regions 2 @de"));
        bank.ok(&format!("kv put drafts {subject} two --ack-regions 2 @fr"));
        bank.ok(&format!(
            "kv atomic accounts {subject} --put giro 10 --put savings 20"
        ));
        bank.ok(&format!(
            "kv cas accounts {subject} 11 --sort giro --if-value 10 @de"
        ));
    }
    let taken = "kv cas accounts ada 12 --sort giro --if-absent @de";
    bank.ends(taken, 1, "current value: 11");
    let siblings = bank.ends("kv get drafts ada @de", 0, "one");
    assert!(siblings.contains("two"), "{siblings}");
    for asked in [
        "kv get people ada",
        "kv scan people",
        "kv delete people ada",
    ] {
        bank.ends(asked, 3, "clients cannot read or write");
    }
    bank.ends(
        "backup create keys people",
        2,
        "make later erasures reversible",
    );
    bank.ok("backup create before @de");
    let saved = contents(&bank.path("before"));
    assert!(saved.contains("ada") && !saved.contains("Oslo") && !saved.contains("people-0"));

    let begun = Instant::now();
    let receipt = bank.json("erase", "erase people ada");
    assert!(
        begun.elapsed() >= Duration::from_secs(5),
        "nodes may still remember the key"
    );
    assert!(
        receipt["complete"] == true && receipt["rows_deleted"] == 4,
        "{receipt}"
    );
    bank.ok("backup restore before");
    bank.ends("kv get patients ada --level strong", 1, "");
    // A subject that is written again gets a new key.
    bank.ok("kv put patients ada Bonn --level strong @fr");
    bank.ends("kv get patients ada --level strong @de", 0, "Bonn");
    // The restored registers of the erased subject are stored, but a range query neither lists nor counts them.
    bank.until("kv scan accounts --partition-keys @de", 0, "eve");
    assert!(
        !bank
            .ok("kv scan accounts --partition-keys @de")
            .contains("ada")
    );
    assert_eq!(bank.ok("kv scan accounts ada --count @de").trim(), "0");
    bank.until(
        "kv scan accounts eve --gt giro --descending @de",
        0,
        "savings\t\t20",
    );

    let new = Bank::plain("new");
    let restore = format!("backup restore {} @de", bank.path("before").display());
    new.ends(&restore, 2, "--keys-from");
    new.ok(&format!("{restore} --keys-from {}", bank.endpoint(DE)));
    for (row, value) in [
        ("patients _", "Oslo"),
        ("drafts _", "two"),
        ("accounts _ giro", "11"),
    ] {
        new.ends(
            &format!("kv get {} --level strong", row.replace('_', "ada")),
            1,
            "",
        );
        new.ends(
            &format!("kv get {} --level strong", row.replace('_', "eve")),
            0,
            value,
        );
    }
    assert_eq!(
        new.ends("kv scan patients @de", 0, "Oslo").lines().count(),
        1
    );
    let batch = r#"{"keyspace":"patients","keys":[{"key":"ada"},{"key":"eve"}]}"#;
    let answer = new.http(DE, "POST /v1/kv/batch_get", None, batch);
    assert!(
        answer.contains(r#""found":false"#) && answer.contains("Oslo"),
        "{answer}"
    );
}

#[test]
fn an_isolated_home_region_serves_the_subjects_that_it_knows() {
    let mut bank = Bank::plain("bank");
    bank.ok("kv put patients ada Lyon --ack-regions 2 @de");
    bank.ends("kv get patients ada @fr", 0, "Lyon");
    bank.kill(FR);
    bank.kill(US);
    bank.ok("kv put patients ada Oslo @de");
    bank.ends("kv put patients eve Oslo @de", 3, "KEY_UNREACHABLE");
    bank.ends("erase people ada", 3, "run the command again");
    bank.ends("conflicts list patients @de", 1, "no response from");
    bank.kill(DE);
    bank.start(FR);
    bank.until("kv put patients ada Rome @fr", 0, "");
    bank.start_all();
    // The conflict log shows the overwritten value only in the home regions, and only until the subject is erased.
    bank.until("conflicts list patients @de", 0, "ada");
    let lost = |node| bank.http(node, "POST /v1/admin/conflicts", None, r#"{"values":true}"#);
    assert!((lost(DE) + &lost(FR)).contains("Oslo"), "{}", lost(DE));
    assert!(lost(US).contains(r#""conflicts":[]"#));
    bank.ok("erase people ada");
    assert!(lost(DE).contains(r#""conflicts":[]"#), "{}", lost(DE));
}

#[test]
fn an_erasure_receipt_is_incomplete_until_every_home_region_has_confirmed() {
    let bank = Bank::secured();
    bank.ok("kv put patients ada Lyon");
    // A node that cannot write its audit log still votes, but does not confirm an erasure.
    fs::rename(bank.path("fr/audit"), bank.path("aside")).unwrap();
    bank.write("fr/audit", "");
    let receipt = bank.ends("erase people ada -o jsonl", 6, r#""complete":false"#);
    assert!(receipt.contains(r#""destroyed_in":["de"]"#), "{receipt}");
    fs::remove_file(bank.path("fr/audit")).unwrap();
    let receipt = bank.json("erase", "erase people ada");
    let log = bank.ends("audit read @fr", 0, receipt["receipt"].as_str().unwrap());
    assert!(!log.contains("\"ada") && !log.contains(" ada\""));
}

#[test]
fn a_restore_copies_encryption_keys_from_the_right_cluster_and_never_overwrites_one() {
    let (mut bank, new) = (Bank::plain("bank"), Bank::plain("new"));
    new.ok("kv put patients ada Bonn --level strong @de");
    bank.ok("kv put patients ada Lyon --level strong @de");
    bank.ok("kv put patients eve Oslo --level strong @de");
    bank.ok("backup create saved @de");
    let (folder, old) = (bank.path(""), bank.endpoint(DE));
    let restore = |name, from: &str| {
        format!(
            "backup restore {} --keys-from {from} @de",
            folder.join(name).display()
        )
    };
    new.ends(
        &restore("saved", &new.endpoint(DE)),
        2,
        "--keys-cluster new",
    );
    let (code, said) = new.run(&restore("saved", &old));
    assert!(
        code != 0 && said.contains("already has a different key"),
        "{said}"
    );
    new.ends("kv get patients ada --level strong @fr", 0, "Bonn");

    bank.ok("erase people ada");
    bank.kill(FR);
    new.ends(
        &restore("saved", &old),
        3,
        "may be missing because these nodes are not responding: fr",
    );
    new.ok("kv put drafts ada kept @de");
    bank.until(
        "admin recover --unsafe rescued --confirm bank @de",
        0,
        "--keys-from",
    );
    new.ok(&restore("rescued", &old));
    new.ends("kv get patients eve --level strong @de", 0, "Oslo");
    // The erasure in the other cluster has not destroyed this cluster's key.
    new.until("kv get drafts ada @fr", 0, "kept");
}
