//! Webhook and Kafka sinks whose keyspace is not the one that they delivered before.

use std::fs;
use std::time::Duration;

use hansa_client::Admin;
use hansa_client::admin::KeyspaceRestore;

use crate::kafka::Topic;
use crate::receiver::{Receiver, status};
use crate::world::{SECRET, World, until};

#[tokio::test(flavor = "multi_thread")]
async fn sinks_stop_for_an_unrelated_keyspace_and_start_again_after_a_restore() {
    let world = World::start(false).await;
    let mut topic = Topic::start();
    let mut unrelated = world.client.changes("carts");
    let origin = unrelated.next().await.unwrap().unwrap().cursor.to_string();
    topic
        .write_from(Some(&origin), "profiles", "orders/1")
        .await;
    assert_eq!(world.run(&topic.sink()).code().await, Some(1));
    world
        .says("the topic contains rows of another cluster")
        .await;
    until("the row", async || topic.compacted().len() == 1).await;
    assert!(world.client.consumers().await.unwrap().is_empty());

    let receiver = Receiver::start(|_, _| status("204 No Content"));
    fs::write(world.folder.path().join("copy.secret"), SECRET).unwrap();
    world.put("restored/1", "kept").await;
    let sink = format!(
        "[[sink]]\nname = 'copy'\nto = 'http://{}/'\nsecret_file = 'copy.secret'\n\
         from = {{ keyspace = 'profiles', key_prefix = 'restored/', start = 'rows' }}",
        receiver.address
    );
    let running = world.run(&sink);
    until("the row", async || !receiver.events("/").is_empty()).await;
    // No backup contains the consumer.
    drop(running);
    world.client.delete_consumer("copy").await.unwrap();

    let admin = Admin::connect(&world.url, Duration::from_secs(20));
    let admin = admin.await.unwrap();
    let restore = KeyspaceRestore {
        id: 0xab,
        cluster: "old".to_owned(),
        keyspace: "profiles".to_owned(),
        to_ms: 1000,
        ..KeyspaceRestore::default()
    };
    let record = async |finished| {
        let call = admin.record_restore("profiles", &restore, finished);
        call.await.is_ok()
    };
    until("the start of the restore", async || record(false).await).await;
    let running = world.run(&sink);
    world.says("waiting for the restore").await;
    until("the end of the restore", async || record(true).await).await;

    let restored = || {
        let mut events = receiver.events("/");
        events.retain(|it| it["restoreid"] == "00000000000000ab");
        events
    };
    until("the restored row", async || restored().len() >= 2).await;
    let (first, events) = (receiver.events("/").remove(0), restored());
    assert_eq!(events[0]["type"], "hansa.restore");
    assert_eq!(events[0]["restoredto"], "1970-01-01T00:00:01.000Z");
    assert_eq!(events[1]["data"], "kept");
    assert_ne!(events[1]["id"], first["id"]);

    drop(running);
    let _running = world.run(&sink);
    world.put("restored/2", "later").await;
    let has_later = async || restored().iter().any(|it| it["data"] == "later");
    until("the restore's ID after a restart", has_later).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sink_with_a_valid_position_keeps_its_backlog_through_a_restore() {
    let world = World::start(false).await;
    let receiver = Receiver::start(|_, _| status("204 No Content"));
    fs::write(world.folder.path().join("mails.secret"), SECRET).unwrap();
    let sink = format!(
        "[[sink]]\nname = 'mails'\nto = 'http://{}/'\nsecret_file = 'mails.secret'\n\
         from = {{ keyspace = 'profiles', key_prefix = 'merged/' }}",
        receiver.address
    );
    let running = world.run(&sink);
    world.says("reading changes").await;
    drop(running);
    world.put("merged/1", "backlog").await;

    let admin = Admin::connect(&world.url, Duration::from_secs(20));
    let admin = admin.await.unwrap();
    let restore = KeyspaceRestore {
        id: 0xab,
        cluster: "branch".to_owned(),
        keyspace: "profiles".to_owned(),
        ..KeyspaceRestore::default()
    };
    let arrives = async |value: &str| {
        let has_arrived = async || receiver.events("/").iter().any(|it| it["data"] == value);
        until(value, has_arrived).await;
    };
    for (finished, before, during) in [(false, "backlog", "during"), (true, "between", "after")] {
        let record = || admin.record_restore("profiles", &restore, finished);
        until("the record", async || record().await.is_ok()).await;
        let running = world.run(&sink);
        world.put(&format!("merged/{during}"), during).await;
        arrives(before).await;
        arrives(during).await;
        drop(running);
        world.put("merged/2", "between").await;
    }
    let events = receiver.events("/");
    assert!(
        events.iter().all(|it| it["restoreid"].is_null()),
        "{events:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_sink_misses_no_write_during_a_merge_or_an_abandoned_restore() {
    let world = World::start(false).await;
    let receiver = Receiver::start(|_, _| status("204 No Content"));
    fs::write(world.folder.path().join("mails.secret"), SECRET).unwrap();
    let admin = Admin::connect(&world.url, Duration::from_secs(20));
    let admin = admin.await.unwrap();
    for (name, is_merge, state) in [
        ("abandoned", false, "waiting for the restore"),
        ("merged", true, "sink merged: reading changes"),
    ] {
        let restore = KeyspaceRestore {
            id: 0xab,
            cluster: "branch".to_owned(),
            keyspace: "profiles".to_owned(),
            is_merge,
            ..KeyspaceRestore::default()
        };
        let record = || admin.record_restore("profiles", &restore, false);
        until("the record", async || record().await.is_ok()).await;
        let _running = world.run(&format!(
            "[[sink]]\nname = '{name}'\nto = 'http://{}/'\nsecret_file = 'mails.secret'\n\
             from = {{ keyspace = 'profiles', key_prefix = 'new/' }}",
            receiver.address
        ));
        world.says(state).await;
        world.put("new/1", name).await;
        if !is_merge {
            admin.abandon_restore("profiles", &restore).await.unwrap();
        }
        let has_arrived = async || receiver.events("/").iter().any(|it| it["data"] == name);
        until(name, has_arrived).await;
    }
}
