//! Sinks of every kind with `pseudonym_secret_file`.

use std::fs;
use std::path::Path;

use rdkafka::Message as _;
use rdkafka::message::Headers as _;
use serde_json::Value as Json;

use crate::kafka::Topic;
use crate::receiver::{Receiver, status};
use crate::world::{SECRET, World, has_python, python, recipe, sink, until};

const SETTING: &str = "pseudonym_secret_file = \"pseudonym.secret\"\n";

/// A part of every real key and sort key in the test.
const MARKER: &str = "lovelace";

/// The contents of all files in and below a directory, as text.
pub(crate) fn contents(folder: &Path) -> String {
    let mut text = String::new();
    for entry in fs::read_dir(folder).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            text += &contents(&path);
        } else {
            text += &String::from_utf8_lossy(&fs::read(path).unwrap_or_default());
        }
    }
    text
}

#[tokio::test]
async fn no_destination_receives_a_real_key() {
    if !has_python("pseudonyms") {
        return;
    }
    let (world, mut topic) = (World::start(false).await, Topic::start());
    let receiver = Receiver::start(|_, _| status("204 No Content"));
    let folder = world.folder.path();
    let (secret, table) = (folder.join("pseudonym.secret"), folder.join("people"));
    fs::write(&secret, "a".repeat(32) + "\n").unwrap();
    fs::write(folder.join("mails.secret"), SECRET).unwrap();
    let key = format!("people/{MARKER}");
    let program = recipe("python", "import hmac").replace("people/ada", &key);
    let pseudonym = python(folder, &program).trim().to_owned();

    let lake = recipe("toml", "\"analytics\"").replace("/data/people", table.to_str().unwrap())
        + "every = '1s'\n";
    let kafka = topic.sink().replace("\"orders/\"", "\"people/\"") + SETTING;
    let others = format!(
        "[[sink]]\nname = 'hook'\nto = 'http://{}/hook'\nsecret_file = 'mails.secret'\n{SETTING}\
         from = {{ keyspace = 'profiles', key_prefix = 'people/', start = 'rows' }}\n\
         [[sink]]\nname = 'bursts'\nalerts = 'profiles'\n{SETTING}\
         from = {{ keyspace = 'profiles', key_prefix = 'people/' }}\n\
         count = {{ by = 'key', window = '1h', above = 0 }}\n",
        receiver.address
    );
    let running = world.run(&format!("{lake}{kafka}{others}"));
    until("the alert sink", async || {
        world.get("bursts").await.is_some()
    })
    .await;
    world.put(&key, "first").await;
    let with_sort = world.client.put("profiles", (&key, MARKER), "second");
    with_sort.await.unwrap();
    let printed = || fs::read_to_string(folder.join("printed")).unwrap();
    until("every destination", async || {
        topic.compacted().len() == 2
            && receiver
                .events("/hook")
                .iter()
                .any(|it| it["sort"].is_string())
            && contents(&table).contains(&pseudonym)
            && printed().contains(&pseudonym)
    })
    .await;
    assert_eq!(topic.compacted()[pseudonym.as_bytes()], b"first");
    let events = receiver.events("/hook");
    assert!(events.iter().all(|it| it["subject"] == pseudonym.as_str()));
    drop(running);

    // The table resumes from its encrypted cursor.
    let running = world.run(&lake);
    world.put(&key, "after the restart").await;
    until("the next commit", async || {
        contents(&table).contains("after the restart")
    })
    .await;
    drop(running);
    for entry in fs::read_dir(table.join("_hansa")).unwrap() {
        // The directory also has incomplete files and the ledger.
        if let Ok(mark) =
            serde_json::from_slice::<Json>(&fs::read(entry.unwrap().path()).unwrap_or_default())
        {
            let cursor = mark["cursor"].as_str().unwrap();
            assert!(cursor.starts_with("encrypted:"), "{cursor}");
        }
    }

    // The sink prunes its own row, whose delete it has missed, but not a row with a real key.
    topic.write("profiles", "people/plain").await;
    world.client.delete("profiles", &*key).await.unwrap();
    for client in world.node_clients().await {
        until("the delete", async || {
            client
                .get("profiles", &*key)
                .await
                .unwrap()
                .bytes()
                .is_none()
        })
        .await;
    }
    let running = world.run(&kafka.replace("\"topic\"", "\"again\""));
    world.says("removed 1 deleted row(s)").await;
    until("the tombstone", async || {
        !topic.compacted().contains_key(pseudonym.as_bytes())
    })
    .await;
    assert_eq!(topic.compacted().len(), 2);
    drop(running);

    let mut delivered = contents(&table) + &printed() + &world.said();
    for request in receiver.requests("/hook") {
        delivered += &format!("{:?} {}", request.headers, request.body);
    }
    for message in topic.read() {
        delivered += &String::from_utf8_lossy(message.key().unwrap());
        for header in message.headers().unwrap().iter() {
            delivered += &String::from_utf8_lossy(header.value.unwrap());
        }
    }
    assert!(!delivered.contains(MARKER));

    fs::write(&secret, "b".repeat(32)).unwrap();
    for (file, words) in [
        (lake.clone(), "the pseudonyms of another secret"),
        (lake.replace(SETTING, ""), "set `pseudonym_secret_file`"),
    ] {
        assert_eq!(world.run(&file).code().await, Some(1));
        assert!(world.said().contains(words), "{words}");
    }
}

#[test]
fn a_short_or_missing_secret_is_rejected_and_not_shown() {
    let folder = tempfile::TempDir::new().unwrap();
    fs::write(folder.path().join("short"), "hush").unwrap();
    let deaf = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = deaf.local_addr().unwrap();
    for (name, words) in [
        ("short", "at least 32 bytes"),
        ("hush", "cannot read the file"),
    ] {
        let file = format!("format = 1\nendpoints = {{ r = 'http://{address}' }}\n")
            + &recipe("toml", "\"analytics\"").replace("pseudonym.secret", name);
        fs::write(folder.path().join("file"), file).unwrap();
        let output = sink(folder.path()).args(["run", "file"]).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(said.contains(words) && !said.contains("hush"), "{said}");
    }
}
