//! Applying a topology file that lacks later changes.

use std::io::Write as _;
use std::process::{Command, Stdio};

use serde_json::json;

use super::bank::Bank;

const CREATE: &str = "keyspace create orders --type register --shards 2 --ttl 7d --regions de,fr --set residency=restricted";
const GET: &str = "kv get orders 4711 --level strong @de";

/// A cluster with a keyspace that its file does not list.
fn with_orders(id: &str) -> Bank {
    let bank = Bank::plain(id);
    bank.until(CREATE, 0, "");
    bank.ok("kv put orders 4711 paid --level strong @de");
    bank
}

/// Runs `hansa topology apply topology.toml` in a terminal, and types an answer. Returns the exit code and the screen.
fn apply_in_terminal(bank: &Bank, answer: &str) -> (i32, String) {
    let plain = bank.command("topology");
    let mut script = Command::new("script");
    script.args([
        "--quiet",
        "--return",
        "--command",
        r#""$PROGRAM" topology apply topology.toml"#,
        "/dev/null",
    ]);
    script.envs(
        plain
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    script
        .env("PROGRAM", plain.get_program())
        .current_dir(bank.path(""));
    let mut child = script
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut keyboard = child.stdin.take().unwrap();
    writeln!(keyboard, "{answer}").unwrap();
    let output = child.wait_with_output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

#[test]
fn the_key_and_the_flag_keep_a_keyspace_that_the_file_does_not_list() {
    let bank = with_orders("keeping");
    let saved = bank.ok("topology show --keep-unlisted-keyspaces");
    assert!(
        saved.starts_with("keep_unlisted_keyspaces = true\n"),
        "{saved}"
    );
    let file = bank.read("topology.toml");
    bank.write(
        "keeping.toml",
        &format!("keep_unlisted_keyspaces = true\n{file}"),
    );
    for source in ["keeping.toml", "topology.toml --keep-unlisted-keyspaces"] {
        for command in ["topology plan", "topology apply"] {
            let shown = bank.json(command, &format!("{command} {source}"));
            assert_eq!(
                (&shown["changes"], &shown["kept"]),
                (&json!([]), &json!(["orders"]))
            );
        }
    }
    bank.ok("topology drift keeping.toml");
    bank.ends("topology drift topology.toml", 1, "- keyspaces.orders");
    bank.ends(
        "topology apply keeping.toml --purge orders",
        3,
        "--set keyspaces.orders=none",
    );
    bank.ends(GET, 0, "paid");

    bank.ok("topology apply keeping.toml --set keyspaces.orders=none --wait 30s");
    bank.ends(GET, 3, "UNKNOWN_KEYSPACE");
    assert!(!bank.run("check").1.contains("orders"));
}

#[test]
fn a_drop_by_omission_needs_a_confirmation_and_is_reported_with_its_remedy() {
    let bank = with_orders("omitting");
    let before = bank.ok("topology show");
    let (code, screen) = apply_in_terminal(&bank, "no");
    let warned = screen.find("does not list keyspace `orders`").unwrap();
    assert!(warned < screen.find("Drop these keyspaces: orders?").unwrap());
    assert_eq!(
        (code, bank.ok("topology show")),
        (2, before.clone()),
        "{screen}"
    );

    assert_eq!(apply_in_terminal(&bank, "yes").0, 0);
    bank.until("check", 1, "`orders` was dropped because a topology file");
    let report = bank.run("check").1;
    let command = report
        .split("`hansa ")
        .find(|it| it.starts_with("keyspace undrop"));
    bank.ok(command.unwrap().split('`').next().unwrap());
    bank.ends(GET, 0, "paid");
    assert_eq!(
        bank.ok("topology show"),
        before.replace("epoch = 2", "epoch = 4")
    );
    assert!(!bank.run("check").1.contains("orders"));

    // Without a terminal, the command does not ask. The warning ends with the data.
    bank.ends(
        "topology apply topology.toml --wait 30s",
        0,
        "so the change drops it",
    );
    bank.ends("check", 1, "`orders` was dropped");
    bank.ok("keyspace drop orders --purge");
    assert!(!bank.run("check").1.contains("orders"));
}

#[test]
fn a_file_keeps_the_keyspaces_of_tables_although_no_node_serves_them() {
    let bank = with_orders("tables");
    bank.ok("keyspace create unused --type register --shards 2");
    bank.ok("keyspace create dynamodb-catalog --type register --shards 2 --mixing strong_only --regions de,fr");
    bank.ok(r#"kv put dynamodb-catalog table {"name":"Orders","keyspace":"orders","generation":"1"} --sort Orders @de"#);
    for command in ["topology plan", "topology apply"] {
        let shown = bank.json(command, &format!("{command} topology.toml @us"));
        assert_eq!(shown["kept"], json!(["orders", "dynamodb-catalog"]));
        assert_eq!(shown["changes"].as_array().unwrap().len(), 1, "{shown}");
    }
    bank.ends(GET, 0, "paid");
}

#[test]
fn the_plan_shows_everything_that_an_old_file_undoes() {
    let bank = Bank::plain("undoing");
    let changes = "--set keyspaces.letters.ttl=1d --set keyspaces.profiles.ttl=2d --set keyspaces.stock.default_level=strong";
    bank.until(&format!("topology apply {changes} --wait 30s"), 0, "");
    bank.ok("tune apply stock session --yes");
    bank.ok("keyspace drop audiences");
    let file = bank.read("topology.toml");
    bank.write("old.toml", &file[..file.rfind("[[regions]]").unwrap()]);
    for expected in [
        "- keyspaces.letters.ttl: 1d",
        "~ keyspaces.stock.default_level: strong -> eventual",
        "the default level of keyspace `stock` stays `session`",
        "hansa keyspace undrop audiences",
        "does not list node `us`",
        "the file has epoch 1, but the cluster is at epoch 3",
    ] {
        bank.until("topology plan old.toml", 0, expected);
    }
}
