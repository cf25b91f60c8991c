//! A topology with all protections, shown, edited and rolled out.

use crate::bank::{Bank, DE, FR, US};

#[test]
fn nodes_do_with_a_file_what_its_plan_says() {
    let mut bank = Bank::planned("bank", "off");
    // Stored data depends even on the order in which a keyspace lists its regions.
    bank.write(
        "topology.toml",
        &bank
            .read("topology.toml")
            .replace(r#""de", "fr""#, r#""fr", "de""#),
    );
    bank.start_all();
    bank.ends("topology drift topology.toml", 0, "as the file: de, fr, us");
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

    let more = format!("{shown}[[keyspaces]]\nname = \"carts\"\ntype = \"register\"\n");
    assert_eq!(plan(&bank, &more), "restart");
    bank.stop(DE);
    bank.start(DE);
    bank.ends(
        "topology drift topology.toml",
        1,
        "not as the file: fr, us\n+ keyspaces.carts",
    );
    bank.ends(
        "topology show",
        3,
        "de and us run with different topologies",
    );
    assert_eq!(plan(&bank, &more), "restart");
    bank.stop(FR);
    bank.stop(US);
    bank.start_all();
    bank.json("topology drift", "topology drift topology.toml");
    bank.ok("kv put carts ada apples --level strong");
    bank.ends("topology plan missing.toml", 2, "can not be read");
}
