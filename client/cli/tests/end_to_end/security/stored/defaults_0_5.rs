//! Checks that a cluster keeps the defaults with which version 0.5.0 created its keyspaces. `defaults_0_5.sh` wrote the archive with that
//! version. Its topology file omits `default_level` and `replicas`, and was never applied. See `node/tests/stored/README.md`.

use super::release::{self, listed, objects};
use crate::security::bank::{Bank, DE, FR, NAMES, US};

#[test]
fn keyspaces_of_release_0_5_keep_their_level_and_replicas() {
    let mut bank = release::unpack("defaults_0_5.tar.gz", &NAMES);
    for node in [DE, FR, US] {
        bank.start(node);
    }
    check_keyspaces(&bank);

    let addresses = release::new_addresses(&bank, &NAMES);
    bank.until(&format!("topology apply topology.toml {addresses}"), 0, "");
    check_keyspaces(&bank);

    // Each warning has the command that ends it.
    bank.until("check", 1, "keyspaces.carts.replicas=3");
    let report = bank.ends("check", 1, "keyspaces.carts.default_level=regional");
    let commands = report
        .split('`')
        .filter_map(|it| it.strip_prefix("hansa topology"));
    for command in commands {
        bank.ok(&format!("topology{command}"));
    }
    bank.until("check", 0, "");
    for (name, level) in [
        ("notes", "strong"),
        ("seats", "session"),
        ("carts", "regional"),
    ] {
        let keyspace = release::keyspace(&bank, name);
        assert_eq!(keyspace["default_level"], level, "{keyspace}");
        assert_eq!(keyspace["replicas"], 3, "{keyspace}");
    }
}

#[test]
fn a_new_disk_and_an_appended_keyspace_do_not_change_the_keyspaces_of_release_0_5() {
    let mut bank = release::unpack("defaults_0_5.tar.gz", &NAMES);
    let added = "\"region\" },\n  { name = \"added\", type = \"register\", shards = 1 },";
    let file = bank.read("topology.toml").replace("\"region\" },", added);
    bank.write("topology.toml", &file);
    for node in [DE, FR, US] {
        bank.start(node);
    }
    bank.until("kv put added a a", 0, "");
    for node in [DE, FR, US] {
        bank.stop(node);
    }
    std::fs::remove_dir_all(bank.path(NAMES[US])).unwrap();
    // The empty node takes a write before it knows the cluster's replicas.
    bank.start(US);
    bank.run("kv put notes early x --level eventual --timeout 1s @us");
    for node in [DE, FR] {
        bank.start(node);
    }

    bank.until("kv get added a --level eventual @us", 0, "a");
    for node in NAMES {
        let list = objects(&bank, &format!("keyspace list @{node}"));
        let keyspaces = list[0]["keyspaces"].as_array().unwrap().iter();
        let settings = keyspaces.map(|it| format!("{} {}", it["default_level"], it["replicas"]));
        let old = "\"eventual\" 1";
        assert_eq!(
            Vec::from_iter(settings),
            [old, old, old, "\"strong\" 3"],
            "{node}"
        );
    }
}

fn check_keyspaces(bank: &Bank) {
    for name in ["notes", "seats", "carts"] {
        let keyspace = release::keyspace(bank, name);
        assert_eq!(keyspace["default_level"], "eventual", "{keyspace}");
        assert_eq!(keyspace["replicas"], 1, "{keyspace}");
    }
    let scan = "kv scan notes --level strong";
    bank.until(scan, 0, "");
    let mut values = listed(bank, "value", scan);
    values.sort_unstable();
    assert_eq!(values.concat(), "abcdefghijkl");
    bank.until("kv get seats hall --level eventual", 0, "10");
    bank.until("kv get carts ada --level eventual", 0, "tea");

    let reply = &objects(bank, "kv get notes a")[0];
    assert_eq!(reply["receipt"]["level"], "eventual", "{reply}");
}
