//! Showing, editing and applying a topology that has restricted and encrypted keyspaces.

use std::fs;

use super::bank::{Bank, DE, FR, US, contents};

#[test]
fn plan_predicts_how_nodes_treat_a_topology_file() {
    let mut bank = Bank::planned("bank", "off");
    // Reverse the keyspaces' lists of regions. Stored data depends on that order, so `topology show` must preserve it.
    bank.write(
        "topology.toml",
        &bank
            .read("topology.toml")
            .replace(r#""de", "fr""#, r#""fr", "de""#),
    );
    bank.start_all();
    bank.ends(
        "topology drift topology.toml",
        0,
        "matches the file: de, fr, us",
    );
    let shown = bank.ok("topology show");
    assert_eq!(bank.json("topology show", "topology show")["file"], shown);
    let plan = |bank: &Bank, file: &str| {
        bank.write("topology.toml", file);
        bank.json("topology plan", "topology plan topology.toml")["procedure"].clone()
    };

    bank.stop(DE);
    bank.ends("topology drift topology.toml", 3, "not checked: de");
    assert_eq!(
        plan(&bank, &shown.replace("shards = 2", "shards = 4")),
        "new_cluster"
    );
    bank.ends("serve --config de.toml", 3, "topology");
    assert_eq!(plan(&bank, &shown), "nothing");
    bank.start_all();

    // Until the first `apply`, the topology can also be changed by editing the files and restarting the nodes.
    let more = format!("{shown}[[keyspaces]]\nname = \"carts\"\ntype = \"register\"\n");
    assert_eq!(plan(&bank, &more), "apply");
    bank.stop(DE);
    bank.start(DE);
    bank.ends(
        "topology drift topology.toml",
        1,
        "differs from the file: fr, us\n+ keyspaces.carts",
    );
    bank.ends(
        "topology show",
        3,
        "de and us are running with different topologies",
    );
    assert_eq!(plan(&bank, &more), "restart");
    bank.stop(FR);
    bank.stop(US);
    bank.start_all();
    bank.json("topology drift", "topology drift topology.toml");
    bank.ok("kv put carts ada apples --level strong");
    bank.ends("topology plan missing.toml", 2, "cannot read missing.toml");
}

const CARTS: &str = "--set keyspaces.carts.type=register --set keyspaces.carts.shards=2";

/// Applies a topology change. Retries, because the change is rejected until the nodes know which on-disk formats their peers support.
fn apply(bank: &Bank, what: &str) {
    bank.until(&format!("topology apply {what} --wait 30s"), 0, "epoch");
}

#[test]
fn a_keyspace_added_online_survives_restarts_with_old_topology_files_or_empty_disks() {
    let mut bank = Bank::secured();
    bank.ok("kv put profiles ada before --level strong");
    bank.stop(US);
    bank.stop(FR);
    let add = format!("topology apply {CARTS}");
    bank.until(&add, 3, "are not voting: fr, us");
    bank.start_all();
    bank.ends(&format!("topology plan {CARTS}"), 0, "--if-epoch 1");
    apply(&bank, CARTS);
    bank.ok("kv put carts ada apples --level strong @us");
    bank.ends("kv get carts ada --level strong @de", 0, "apples");
    let again = bank.json("topology apply", &add);
    assert_eq!(
        (&again["epoch"], &again["changes"]),
        (&2.into(), &serde_json::json!([]))
    );
    bank.ok("topology drift topology.toml");
    bank.ends("audit read", 0, "apply_topology");

    // A region that was down learns of the change from the other regions.
    bank.kill(US);
    bank.until(
        "topology apply --set keyspaces.visits.type=counter",
        0,
        "epoch 3",
    );
    bank.until("kv incr visits all 5 --level strong @de", 0, "5");
    bank.start_all();
    bank.until("kv get visits all --level eventual @us", 0, "5");

    // Stored data refers to keyspaces by number. A node that has lost its copy of the configuration finds the added keyspaces in its
    // store, and rejects a topology file that would give one of their numbers to another keyspace.
    let first = bank.read("topology.toml");
    bank.stop(US);
    fs::remove_file(bank.path("us/configuration")).unwrap();
    let other = "},\n  { name = \"other\", type = \"register\", shards = 2 },\n]";
    bank.write("topology.toml", &first.replacen("},\n]", other, 1));
    bank.ends("serve --config us.toml", 3, "topology");
    bank.write("topology.toml", &bank.ok("topology show"));
    bank.start_all();
    bank.write("topology.toml", &first);

    // Restart `fr` with an empty disk and a topology file that lists `visits` but not `carts`. The file would give `visits` the wrong
    // number, but the node must still serve the right data.
    bank.stop(FR);
    fs::remove_dir_all(bank.path("fr")).unwrap();
    let visits = "keyspaces = [\n  { name = \"visits\", type = \"counter\" },";
    let file = bank.read("topology.toml").replace("keyspaces = [", visits);
    bank.write("topology.toml", &file);
    bank.start_all();
    bank.stop(DE);
    bank.stop(US);
    bank.start(DE);
    for (row, value) in [("carts ada", "apples"), ("profiles ada", "before")] {
        bank.until(&format!("kv get {row} --level strong @fr"), 0, value);
    }
    assert!(!contents(&bank.path("de")).contains("apples"), "encrypted");
}

#[test]
fn unsupported_online_changes_are_rejected_without_effect() {
    let bank = Bank::plain("refusing");
    apply(&bank, "--set keyspaces.profiles.ttl=1h");
    let before = bank.ok("topology show");
    for (what, code, says) in [
        (
            "--set keyspaces.stock.shards=4",
            3,
            "keyspaces.stock.shards: 2 -> 4",
        ),
        (
            "--set keyspaces.profiles-de.residency=none",
            3,
            "cannot be lifted",
        ),
        ("--set keyspaces.stock.colour=red", 3, "colour"),
        ("--set keyspaces.profiles.ttl=2h --if-epoch 1", 1, "epoch 2"),
        ("missing.toml", 2, "cannot read missing.toml"),
    ] {
        bank.ends(&format!("topology apply {what}"), code, says);
    }
    assert_eq!(bank.ok("topology show"), before);
    let plan = bank.json(
        "topology plan",
        "topology plan --set keyspaces.stock.shards=4",
    );
    assert_eq!(plan["procedure"], "new_cluster");
    bank.ok("kv put profiles ada short --level strong");
    bank.ends("kv get profiles ada --level strong -o json", 0, "expires");
}

#[test]
fn a_new_restricted_keyspace_stays_in_its_home_regions() {
    let bank = Bank::plain("restricting");
    let at_home = "--set keyspaces.carts.regions=de,fr --set keyspaces.carts.residency=restricted";
    apply(&bank, &format!("{CARTS} {at_home}"));
    bank.ok("kv put carts ada secret-pears --level strong @de");
    bank.ends("kv get carts ada --level strong @fr", 0, "secret-pears");
    bank.ends("kv get carts ada --region us --stay", 3, "RESIDENCY");
    let abroad = bank.sent_abroad.lock().unwrap().clone();
    assert!(!String::from_utf8_lossy(&abroad).contains("secret-pears"));
}

#[test]
fn peers_dial_a_node_at_its_new_address() {
    let mut bank = Bank::plain("moving");
    let settings = bank.read("fr.toml").replace(":17201", ":17205");
    let moved = bank.endpoint(FR).replace(":17101", ":17205");
    apply(&bank, &format!("--set nodes.fr.peer_address={moved}"));
    bank.stop(FR);
    bank.write("fr.toml", &settings);
    bank.start_all();
    bank.stop(US);
    bank.until("kv put profiles ada moved --level strong @de", 0, "");
}

#[test]
fn a_dropped_keyspace_is_restorable_until_a_purge_frees_its_name() {
    const GET: &str = "kv get stock apples --level strong";
    let mut bank = Bank::plain("dropped");
    bank.ok("kv incr stock apples 7 --level strong");
    bank.ok("kv put patients ada/1 stays --level strong @de");
    bank.until(
        "topology plan --set keyspaces.stock=none",
        0,
        "after 24 hours",
    );
    bank.until("keyspace drop stock", 0, "kept for 24 hours");
    let create = "keyspace create stock --type counter --shards 2";
    bank.ends(create, 3, "hansa keyspace undrop stock");
    bank.ends(GET, 3, "UNKNOWN_KEYSPACE");
    bank.ends("keyspace undrop stock", 0, "+ keyspaces.stock");
    bank.ends("keyspace undrop stock", 0, "nothing to change");
    bank.ends("keyspace undrop unknown", 3, "is not a dropped keyspace");
    bank.ends(GET, 0, "7");
    assert_eq!(
        bank.json("keyspace create", create)["changes"],
        serde_json::json!([])
    );
    bank.ends(
        "keyspace create stock --type set",
        2,
        "already exists with other settings",
    );
    // `keyspace drop` must treat this as a keyspace name. Passed to `topology apply --set`, it would reset a field of `stock`.
    let missing = bank.json("keyspace drop", "keyspace drop stock.default_level --purge");
    assert_eq!(missing["changes"], serde_json::json!([]));
    bank.ok("keyspace drop stock");
    bank.ends(GET, 3, "UNKNOWN_KEYSPACE");
    assert!(!bank.ok("keyspace list").contains("stock"));
    bank.ends(
        "topology status",
        0,
        "dropped: stock, whose data will be deleted in 23 h 5",
    );
    assert!(bank.json("topology status", "topology status")["dropped"]["stock"].is_u64());
    bank.ends(
        "topology apply --set keyspaces.stock.type=set",
        3,
        "drop stock --purge",
    );
    bank.ends(
        "topology apply --set keyspaces.profiles-de=none",
        3,
        "cannot drop keyspace",
    );

    bank.stop(DE);
    bank.start_all();
    bank.ends("topology apply topology.toml", 0, "nothing to change");
    bank.ends(GET, 3, "UNKNOWN_KEYSPACE");
    bank.until("keyspace undrop stock", 0, "");
    bank.ends(GET, 0, "7");
    bank.ok("topology drift topology.toml");

    // Purge the keyspace while `us` is down, and create it again. Then restart `fr` with an empty disk: it must number the keyspaces as
    // the other nodes do, although the purged keyspace is no longer in its topology file.
    bank.stop(US);
    let purge = "keyspace drop stock --purge --no-wait";
    bank.ends(purge, 0, "- the data of keyspaces.stock");
    bank.ends(purge, 0, "there is no keyspace `stock`");
    let purge = "topology apply --set keyspaces.stock=none --purge stock";
    bank.ends(purge, 0, "nothing to change");
    bank.start_all();
    apply(
        &bank,
        "--set keyspaces.stock.type=counter --set keyspaces.stock.shards=2",
    );
    bank.write("topology.toml", &bank.ok("topology show"));
    bank.stop(FR);
    fs::remove_dir_all(bank.path("fr")).unwrap();
    bank.start_all();
    bank.until("kv get patients ada/1 --level eventual @fr", 0, "stays");
    bank.ok("kv incr stock apples 1 --level strong @fr");
    assert_eq!(bank.ok(GET).lines().next(), Some("1"));
}
