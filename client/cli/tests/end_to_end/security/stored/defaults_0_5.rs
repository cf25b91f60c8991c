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
    bank.until("check", 0, "");
    check_keyspaces(&bank);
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
