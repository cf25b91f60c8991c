//! Backups of a cluster whose time is a year ahead are restored into a cluster with right clocks.

use std::env;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::node::Node;
use crate::world::{hansa, sink, until};

/// Runs a command against a node, and returns its standard output.
fn run(mut command: Command, node: &Node, folder: &Path, arguments: &str) -> String {
    let url = format!("http://127.0.0.1:{}", node.ports);
    command.args(arguments.split(' ')).current_dir(folder);
    let output = command.env("HANSA_ENDPOINTS", url).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments}: {errors}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_from_the_future_restore_and_lose_to_later_writes() {
    let library = format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketime.so.1",
        env::consts::ARCH
    );
    if !Path::new(&library).exists() {
        println!("not run: backups from the future: install Debian's `faketime`");
        return;
    }
    let clock = [
        ("LD_PRELOAD", library.as_str()),
        ("FAKETIME", "+365d"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        // Without this, the allocator's background threads spin in their timed waits.
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
    ];
    let (old, new) = tokio::join!(Node::start_as("old", &clock), Node::start(&[]));
    let folder = old.folder.path();
    let program = std::path::absolute(hansa()).unwrap();
    let cli = |node: &Node, arguments: &str| run(Command::new(&program), node, folder, arguments);

    let put = old.client.put("data", "key", "old");
    put.ttl(Duration::from_secs(3600)).await.unwrap();
    cli(&old, "backup create single data");
    let backup = format!(
        "[[backup]]\nname = 'main'\nto = 'file://{}/archive'\nevery = '1s'\n",
        folder.display()
    );
    let _running = old.run(&backup, &[]);
    until("a restorable time", async || {
        let mut list = sink(folder);
        let output = list.args(["backup", "list", "archive"]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("data\n  restorable from")
    })
    .await;

    let restore = "restore archive data --at latest --into alerts";
    assert!(run(sink(folder), &new, folder, restore).contains("moved back by"));
    let first = cli(&new, "backup restore single");
    assert!(first.contains("moved back by"));
    for keyspace in ["data", "alerts"] {
        assert_eq!(cli(&new, &format!("kv get {keyspace} key")), "old");
        cli(&new, &format!("kv put {keyspace} key new --level eventual"));
    }
    // The repeated restore reports the same shift.
    let shift = first
        .lines()
        .find(|it| it.contains("moved back by"))
        .unwrap();
    assert!(cli(&new, "backup restore single").contains(shift));
    for keyspace in ["data", "alerts"] {
        assert_eq!(cli(&new, &format!("kv get {keyspace} key")), "new");
    }
}
