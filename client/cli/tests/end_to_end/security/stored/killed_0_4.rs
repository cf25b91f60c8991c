//! Checks that a cluster of version 0.4.0 finishes the transactions, the index build and the rebalancing during which all its nodes were
//! killed. `killed_0_4.sh` wrote the archive with that version. See `node/tests/stored/README.md`.

use serde_json::Value as Json;

use super::release::{self, listed, objects};
use crate::security::bank::{Bank, DE, FR, US, wait_until};

/// The last node was joining the region `de`.
const NODES: [&str; 4] = ["de", "fr", "us", "de-2"];

/// The number of rows in `orders`.
const ORDERS: u16 = 600;

#[test]
fn killed_cluster_of_release_0_4_finishes_its_work() {
    let mut bank = release::unpack("killed_0_4.tar.gz", &NODES);
    for node in [DE, FR, US] {
        bank.spawn(node);
    }
    bank.restart_joined("de-2", &["--join"]);
    check_rebalancing(&bank);
    check_transactions(&bank);
    check_orders(&bank);
    bank.until("check", 1, "nodes=4;");
    release::until_healthy(&bank);
}

fn check_rebalancing(bank: &Bank) {
    // The stored move has a very low rate.
    let addresses = release::new_addresses(bank, &NODES);
    let apply = format!("topology apply {addresses} --max-rate 100MB/s --wait 60s @de");
    bank.until(&apply, 0, "");
    let status = &objects(bank, "topology status")[0];
    assert_eq!(status.get("stage"), Some(&Json::Null), "{status}");
}

/// Each client moved single units between its own two rows. Its last transaction has an unknown outcome, so it may count or not.
fn check_transactions(bank: &Bank) {
    for (node, name) in NODES.iter().enumerate() {
        wait_until(|| {
            let metrics = bank.http(node, "GET /metrics", None, "");
            let mut lines = metrics.lines();
            match lines.find(|it| it.starts_with("hansa_transaction_intents")) {
                Some(line) if line.ends_with(" 0") => Ok(()),
                line => Err(format!("{name} still has intents: {line:?}")),
            }
        });
    }
    let acknowledged = bank.read("acknowledged");
    assert_eq!(acknowledged.lines().count(), 6);
    for (client, count) in acknowledged.lines().enumerate() {
        let count: i64 = count.parse().unwrap();
        let [from, to] = ["from", "to"].map(|row| {
            let get = format!("kv get accounts {client}/{row} --level strong");
            listed(bank, "value", &get)[0].parse::<i64>().unwrap()
        });
        assert_eq!(from, -to, "client {client}");
        assert!((count..=count + 1).contains(&to), "client {client}: {to}");
    }
}

/// Both regions must have every row and its index entry. In `de`, the new node has about half of them.
fn check_orders(bank: &Bank) {
    bank.until("index verify orders by-number", 0, "complete on every node");
    let expected: Vec<String> = (1..=ORDERS)
        .map(|it| format!(r#"{{"number":{it}}}"#))
        .collect();
    for region in ["de", "us"] {
        let query = format!("index query orders by-number --level eventual @{region}");
        assert_eq!(listed(bank, "value", &query), expected, "{region}");
    }
    let rows = listed(bank, "key", "kv scan orders --level strong");
    assert_eq!(rows.len(), expected.len());
}
