//! Checks that restricted data never appears outside its *home regions*, the regions that are allowed to store it (`de` and `fr`). A *part*
//! is a keyspace that stores those keys of another keyspace that start with a given prefix.

use std::fs;

use super::bank::{Bank, DE, FR, US, contents};

/// `CANARY` marks data that must not leave the home regions. `DECOY` marks unrestricted data. Finding it in `us` proves that the search
/// would also find `CANARY`.
const CANARY: &str = "Qx7canaryZp2";
const DECOY: &str = "Wk4decoyJ8v";

#[test]
fn restricted_data_never_appears_outside_its_home_regions() {
    let mut bank = Bank::plain("bank");
    // A node that is cut off can list the indexes for a backup only if the cluster has a configuration.
    bank.ok("topology apply --set keyspaces.spare.type=set @us");
    let write = |bank: &Bank, level: &str| {
        for row in [&*format!("profiles de/{CANARY}{level}"), "patients ada"] {
            bank.ok(&format!(
                "kv put {row} {CANARY} --level {level} --region us"
            ));
        }
    };
    for level in ["eventual", "session", "strong"] {
        write(&bank, level);
    }
    bank.ok(&format!("kv put profiles us/1 {DECOY} --level strong @us"));
    bank.ok("backup create home");
    bank.ends("backup create abroad @us", 2, "--without profiles-de");
    bank.ok("backup create no-parts --without profiles @us");
    bank.kill(DE);
    write(&bank, "eventual");
    bank.kill(FR);
    bank.ends(&format!("kv put profiles de/1 {CANARY}"), 5, "");
    bank.ends("backup create abroad", 3, "`profiles-de` is restricted");
    fs::remove_dir_all(bank.path("abroad")).unwrap();
    bank.ok("backup create abroad --without profiles-de");
    fs::remove_dir_all(bank.path("de")).unwrap();
    bank.start_all();
    bank.kill(US);
    bank.start_all();
    bank.ok("repair run");
    bank.ok("backup restore home");
    bank.ends("kv get patients ada --level strong @de", 0, CANARY);
    bank.ends(&format!("kv get profiles de/{CANARY}strong @de"), 0, CANARY);
    bank.ends(
        "residency verify",
        0,
        "outside the allowed regions: 0 records, 0 bytes sent",
    );
    bank.ok("kv get profiles us/1 @us");
    let metrics = bank.http(US, "GET /metrics", None, "");
    bank.stop(US);
    let packets = String::from_utf8_lossy(&bank.sent_abroad.lock().unwrap()).into_owned();
    assert!(packets.contains("service.name"), "no trace was seen");
    for (place, text, sign) in [
        ("files", contents(&bank.path("us")), DECOY),
        ("packets", packets, DECOY),
        ("backup", contents(&bank.path("abroad")), DECOY),
        ("log", bank.read("us.log"), "serving"),
        ("metrics", metrics, "profiles-de"),
    ] {
        assert!(text.contains(sign) && !text.contains(CANARY), "{place}");
    }
}

#[test]
fn a_restricted_part_is_served_only_to_users_in_its_home_regions() {
    let bank = Bank::secured();
    for key in ["de/ada", "de/eve", "de", "us/bob"] {
        bank.ok(&format!("kv put profiles {key} x --level strong @de"));
    }
    bank.ends("kv get profiles de/ada --region us --stay", 3, "RESIDENCY");
    bank.ok("kv get profiles de/ada --region us --level strong");
    bank.ends(
        "kv put profiles-de us/1 x",
        3,
        "does not belong to this part",
    );
    let rows = |rest| bank.ok(&format!("kv scan {rest} @de")).lines().count();
    assert_eq!(
        [
            "profiles",
            "profiles --key-prefix d",
            "profiles --key-prefix de/a",
            "profiles-de"
        ]
        .map(rows),
        [4, 3, 1, 2]
    );
    // `--limit` applies to the combined rows of `profiles` and its part `profiles-de`, which stores the keys that start with `de/`.
    for (options, count) in [("", "4"), (" --limit 3", "3"), (" --limit 2", "2")] {
        let counted = bank.ok(&format!("kv scan profiles --count{options} @de"));
        assert_eq!(counted.trim(), count);
    }
    assert_eq!(rows("profiles --partition-keys"), 4);
    bank.ends("kv scan profiles de/ada --count @us", 3, "RESIDENCY");
    bank.until("kv scan profiles --region us", 0, "de/eve");
    bank.ends("kv scan profiles @us", 3, "RESIDENCY");
    bank.apply(
        "roles.all = [{ may = [\"read\", \"backup\", \"audit\"] }]\n\
         users.shop = { roles = [\"all\"], region = \"us\" }\nusers.anonymous.roles = [\"all\"]",
    );
    // The certificate of the node `us` has root's permissions, but is outside the home regions.
    for user in ["shop", "us"] {
        for asked in [
            "kv get profiles de/ada",
            "kv get patients ada",
            "backup create b",
            "audit read @de",
        ] {
            bank.ends(&format!("{asked} --user {user}"), 3, "RESIDENCY");
        }
    }
    bank.ok("tune apply profiles-de strong --yes @de");
    let batch = r#"{"keyspace":"profiles","keys":[{"key":"us/bob"},{"key":"de/ada"}]}"#;
    let answer = |node| bank.http(node, "POST /v1/kv/batch_get", None, batch);
    assert_eq!(answer(DE).matches(r#""found":true"#).count(), 2);
    assert!(answer(DE).contains("strong"), "{}", answer(DE));
    assert!(
        answer(US).contains(r#""regions":["de","fr"]"#),
        "{}",
        answer(US)
    );
    let log = bank.ends("audit read @us", 0, "RESIDENCY");
    assert!(!log.contains("de/ada"), "{log}");
}

#[test]
fn a_saved_residency_report_is_verified_without_the_cluster() {
    let mut bank = Bank::secured();
    bank.json("residency verify", "residency verify --report whole.json");
    bank.kill(US);
    bank.ends("residency verify --report short.json", 6, "us did not");
    bank.kill(DE);
    bank.kill(FR);
    bank.ends("residency check whole.json", 0, "3 of 3 nodes");
    bank.ends("residency check short.json", 6, "2 of 3 nodes");
    bank.write(
        "forged.json",
        &bank.read("short.json").replace(r#",\"us\"]"#, "]"),
    );
    bank.ends("residency check forged.json", 2, "signature does not match");
    bank.ok("certs create other");
    bank.ends(
        "residency check whole.json --certs other",
        2,
        "is not trusted",
    );
}

#[test]
fn recovered_keyspaces_keep_their_restrictions() {
    let mut bank = Bank::plain("bank");
    bank.kill(DE);
    bank.kill(FR);
    bank.until("admin recover --unsafe rescued --confirm bank @us", 0, "");
    Bank::plain("new").ok(&format!(
        "backup restore {}",
        bank.path("rescued").display()
    ));
    let topology = bank.read("rescued/topology.toml");
    assert!(
        topology.contains("part_of = \"profiles\"")
            && topology.contains("encrypted_by = \"people\"")
    );
    assert!(
        topology.contains("\n`profiles-de` was restricted to regions that are lost"),
        "{topology}"
    );
}

#[test]
fn a_restore_moves_restricted_rows_to_other_regions_only_on_request() {
    let bank = Bank::plain("bank");
    bank.ok("kv put profiles de/ada Bonn --level strong @de");
    bank.ok("backup create saved profiles @de");
    let mut new = Bank::planned("new", "off");
    let topology = new.read("topology.toml");
    new.write(
        "topology.toml",
        &topology.replacen(r#"["de", "fr"]"#, r#"["us"]"#, 1),
    );
    new.start_all();
    let restore = format!("backup restore {}", bank.path("saved").display());
    new.ends(&restore, 2, "was restricted to de, fr");
    new.ok(&format!("{restore} --other-regions"));
    new.ends("kv get profiles de/ada @us", 0, "Bonn");
}
