//! Sinks that follow a quiet prefix of a busy keyspace, whose change history is short.

use std::fs;
use std::path::Path;
use std::time::UNIX_EPOCH;

use hansa_client::{Cursor, Start};
use serde_json::Value as Json;

use super::newest;
use crate::node::Node;
use crate::world::until;

/// The cursor in the cursor file with the highest position, and its time.
fn saved_cursor(table: &Path) -> Option<(Cursor, u128)> {
    let files = fs::read_dir(table.join("_hansa")).ok()?;
    let file = files
        .map(|it| it.unwrap().path())
        .filter(|it| it.extension().is_some_and(|it| it == "json"))
        .max()?;
    let mark: Json = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    let cursor = Cursor::new(mark["cursor"].as_str()?);
    Some((cursor, mark["time_ms"].as_u64().unwrap_or(0).into()))
}

#[tokio::test]
async fn caught_up_sinks_restart_after_the_history_has_moved_on() {
    let node = Node::start(&[("HANSA_HISTORY_BYTES", "1MiB")]).await;
    let (client, folder) = (&node.client, node.folder.path());
    let table = |name: &str, every: &str| {
        let prefix = if name == "slow" { "logins" } else { name };
        let folder = folder.display();
        format!(
            "[[sink]]\nname = '{name}'\nfrom = {{ keyspace = 'data', key_prefix = '{prefix}/' }}\n\
             to = 'file://{folder}/{name}'\nevery = '{every}'\n"
        )
    };
    // The test has to run within one window. Windows start at multiples of their length.
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let mut lengths = (3600..=12 * 3600_u64).rev();
    let window = lengths.find(|it| it - now % it > 3600).unwrap();
    let detector = |name: &str| {
        format!(
            "[[sink]]\nname = '{name}'\nfrom = {{ keyspace = 'data', key_prefix = 'logins/' }}\n\
             count = {{ by = 'key', window = '{window}s', above = 2 }}\nalerts = 'alerts'\n"
        )
    };
    let row = async |key: &str| client.get("alerts", key).await.unwrap().bytes().cloned();
    let position = |name: &str| newest(&folder.join(name)).map(|it| it.1);
    let is_in_history = async |cursor: Cursor| {
        let mut changes = client
            .changes("data")
            .keys_only()
            .from(Start::Cursor(cursor));
        changes.next().await.unwrap().is_ok()
    };

    let running = node.run(
        &(table("idle", "12h") + &table("slow", "12h") + &detector("logins")),
        &[],
    );
    until("the first cursors", async || {
        let has_cursor = |name: &&str| saved_cursor(&folder.join(name)).is_some();
        ["idle", "slow"].iter().all(has_cursor) && row("logins").await.is_some()
    })
    .await;
    let (first, _) = saved_cursor(&folder.join("idle")).unwrap();
    let first_row = row("logins").await.unwrap();
    client.put("data", "logins/ada", "").await.unwrap();
    // The filler exceeds both the history and the 4 MiB of recent changes that a node keeps in memory.
    for key in 0..60 {
        let filler = client.put("data", format!("other/{key}"), vec![0_u8; 100_000]);
        filler.await.unwrap();
    }
    // This is the last write, so a cursor that includes it stays valid however much history is dropped.
    client.put("data", "logins/ada", "").await.unwrap();
    let written_ms = UNIX_EPOCH.elapsed().unwrap().as_millis();
    until("the history to move on", async || {
        !is_in_history(first.clone()).await
    })
    .await;

    // Each sink saves a newer cursor: the first without a commit, the second with an early commit, and the third
    // together with its counts. No more filler follows, so these cursors stay valid.
    until("the idle table's cursor", async || {
        saved_cursor(&folder.join("idle")).unwrap().1 > written_ms
    })
    .await;
    until("an early commit", async || position("slow") == Some(2)).await;
    until("the saved counts", async || {
        let saved = serde_json::from_slice::<Json>(&row("logins").await.unwrap());
        saved.is_ok_and(|it| it["counts"][0][1] == 2)
    })
    .await;
    drop(running);

    // A detector whose position is lost reports that, and continues.
    client.put("alerts", "late", first_row).await.unwrap();
    let tables = table("idle", "1s") + &table("slow", "1s");
    let _running = node.run(&(tables + &detector("logins") + &detector("late")), &[]);
    for key in ["idle/1", "logins/ada"] {
        client.put("data", key, "").await.unwrap();
    }
    until("both tables", async || {
        (position("idle"), position("slow")) == (Some(1), Some(3))
    })
    .await;
    until("the alert", async || {
        row("logins/logins/ada").await.is_some()
    })
    .await;
    until("the late detector's alert", async || {
        client.put("data", "logins/eve", "").await.unwrap();
        row("late/logins/eve").await.is_some()
    })
    .await;

    // The supervisor restarts a failed sink, which must not replace a deleted table.
    fs::rename(folder.join("idle"), folder.join("deleted")).unwrap();
    client.put("data", "idle/2", "").await.unwrap();
    until("the error after a restart", async || {
        node.log().contains("the table no longer exists")
    })
    .await;
    assert_eq!(position("idle"), None);

    let log = node.log();
    assert!(
        log.contains("sink late: the saved position is older"),
        "{log}"
    );
    assert!(!log.contains("sink logins: the saved position"), "{log}");
}
