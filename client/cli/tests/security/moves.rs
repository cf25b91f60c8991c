//! Nodes and regions come and go while the cluster serves.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::bank::{Bank, DE, FR, US};

/// Writes `next.toml`: a topology with one more node, which has the ports of this number.
fn with_node(bank: &Bank, file: &str, (region, name): (&str, &str), number: usize) {
    let client = bank.endpoint(number);
    let peer = client.replace(":1710", ":1720");
    let node = format!(
        "{{ name = \"{name}\", peer_address = \"{peer}\", client_address = \"{client}\" }}"
    );
    let known = format!("name = \"{region}\"\nnodes = [");
    let next = match file.contains(&known) {
        true => file.replace(&known, &format!("{known}{node}, ")),
        false => format!("{file}[[regions]]\n{known}{node}]\n"),
    };
    bank.write("next.toml", &next);
}

/// Runs a command that ends well while strong increments go on; returns how many there were. None may fail.
fn under_load(bank: &Bank, line: &str) -> u64 {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            let mut count = 0;
            while !is_over.load(Ordering::Relaxed) {
                bank.ok("kv incr stock apples 1 --level strong @de");
                count += 1;
            }
            count
        });
        let (code, said) = bank.run(line);
        is_over.store(true, Ordering::Relaxed);
        assert_eq!(code, 0, "{line}: {said}");
        load.join().unwrap()
    })
}

#[test]
fn a_node_takes_the_place_of_another_under_load() {
    let mut bank = Bank::secured();
    bank.ok("kv put profiles de/ada home --level strong @fr");
    bank.ok("kv put patients ada/1 sealed --level strong @fr");
    bank.until("topology apply topology.toml", 0, "nothing to change");
    let first = bank.read("topology.toml");
    with_node(&bank, &first, ("fr", "fr-2"), 5);
    bank.ok("certs create certs --topology next.toml");
    bank.join("fr-2", 5);
    let at_new = format!("HANSA_ENDPOINTS={}", bank.endpoint(5));
    bank.until(&format!("status {at_new}"), 0, "fr-2");
    bank.ends(
        &format!("kv put profiles ada early {at_new} HANSA_TIMEOUT=1s"),
        3,
        "joining",
    );

    bank.ends("topology plan next.toml", 0, "+ nodes.fr-2");
    let mut count = under_load(&bank, "topology apply next.toml --wait 1m");
    bank.ok("topology drift next.toml");
    count += under_load(&bank, "topology apply --set nodes.fr=none --wait 1m");
    bank.ends("topology status", 0, "epoch 3: no data is moving");
    bank.until("kv get stock apples @fr HANSA_TIMEOUT=1s", 3, "removed");

    // What is left of `fr` and one other region are a majority, also after a restart.
    bank.stop(FR);
    bank.stop(US);
    bank.stop(DE);
    bank.start(DE);
    bank.until(
        &format!("kv get profiles de/ada --level strong {at_new}"),
        0,
        "home",
    );
    bank.until(
        &format!("kv get patients ada/1 --level strong {at_new}"),
        0,
        "sealed",
    );
    let total = bank.ok(&format!("kv get stock apples --level strong {at_new}"));
    assert_eq!(total.lines().next(), Some(&*count.to_string()));
}

#[test]
fn a_region_is_added_taken_back_and_added_and_a_dead_one_given_up() {
    let mut bank = Bank::plain("regions");
    bank.ok("kv put profiles ada before --level strong");
    with_node(&bank, &bank.read("topology.toml"), ("ap", "ap"), 5);
    bank.until("topology apply next.toml", 0, "+ regions.ap");
    bank.until("topology status", 0, "waits for ap");
    assert_eq!(
        bank.json("topology status", "topology status")["stage"],
        "learning"
    );
    bank.ends("topology apply --set nodes.us=none", 3, "CHANGE_UNDER_WAY");
    bank.ends("topology apply next.toml --wait 1s", 6, "stage 1 of 3");
    bank.ends("topology back", 0, "- regions.ap");
    bank.until("topology drift topology.toml", 0, "");
    bank.json("topology back", "topology back");

    bank.join("ap", 5);
    bank.ok("topology apply next.toml --wait 1m");
    let at_new = format!("HANSA_ENDPOINTS={}", bank.endpoint(5));
    bank.ends(
        &format!("kv get profiles ada --level eventual {at_new}"),
        0,
        "before",
    );
    // On an empty disk under its name a node needs no command.
    bank.join("ap", 5);
    bank.until(
        &format!("kv put profiles ada again --level strong {at_new}"),
        0,
        "",
    );

    let give_up = "topology apply --set nodes.us=none --accept-loss us --wait 1m";
    bank.ends(give_up, 3, "answers");
    bank.kill(US);
    bank.until(give_up, 0, "- regions.us");
    bank.kill_joined("ap");
    bank.until("kv get profiles ada --level strong @de", 0, "again");
    // It was not dead, and is told.
    bank.spawn(US);
    bank.until(
        "kv get profiles ada --level eventual @us HANSA_TIMEOUT=1s",
        3,
        "removed",
    );
}
