//! Sinks of every kind whose user may read only some fields.

use std::fs;

use hansa_client::Field;
use rdkafka::Message as _;
use rdkafka::message::Headers as _;
use serde_json::json;

use crate::kafka::{Topic, header};
use crate::pseudonyms::contents;
use crate::receiver::{Receiver, status};
use crate::world::{SECRET, World, until};

// These strings repeat nothing, so the compression of a Parquet file leaves their first occurrences intact.
const MARKER: &str = "Qx7Zk9Wv2Jm5";
const TOWN: &str = "Vb4Ys8Hn3Lp6";
const SEGMENT: &str = "Gt5Rd1Fc0Ku9";

const RULES: &str = r#"
roles.marketing = [
  { may = ["read"], keyspace = "profiles", prefix = "people/", fields = ["town", "segment"] },
  { may = ["read"], keyspace = "customers", prefix = "people/", fields = ["town"] },
  { may = ["get", "put"], keyspace = "profiles", prefix = "bursts" },
  { may = ["operate"] },
]
users.campaigns = { roles = ["marketing"], purpose = "marketing" }
"#;

#[tokio::test]
async fn no_destination_receives_a_hidden_field() {
    let mut world = World::start(true).await;
    let receiver = Receiver::start(|_, _| status("204 No Content"));
    let folder = world.folder.path().to_owned();
    fs::write(folder.join("mails.secret"), SECRET).unwrap();
    fs::write(folder.join("access.toml"), RULES).unwrap();
    world.shell("hansa access apply access.toml --yes\nhansa access token campaigns > token");
    // Without `certs`, the world does not add its own user to the sinks' settings.
    let certs = world.certs.take().unwrap();
    let login = format!("certs = {certs:?}\ntoken_file = 'token'\n");

    let keyspaces = ["profiles", "customers"];
    let mut topics = keyspaces.map(|_| Topic::start());
    let sink = |name: &str, keyspace: &str, from: &str, settings: &str| {
        format!(
            "[[sink]]\nname = '{name}-{keyspace}'\n{settings}\n\
             from = {{ keyspace = '{keyspace}', key_prefix = 'people/'{from} }}\n"
        )
    };
    let hook = |path: &str| {
        format!(
            "to = 'http://{}/{path}'\nsecret_file = 'mails.secret'",
            receiver.address
        )
    };
    let lake = |keyspace: &str, from: &str| {
        let to = format!(
            "to = 'file://{}'\nevery = '1s'",
            folder.join(keyspace).display()
        );
        sink("lake", keyspace, from, &to)
    };
    let alerts = |by: &str| {
        format!("alerts = 'profiles'\ncount = {{ by = '{by}', window = '1h', above = 0 }}")
    };
    let mut sinks = login.clone();
    for (keyspace, topic) in keyspaces.into_iter().zip(&topics) {
        sinks += &sink("hook", keyspace, ", start = 'rows'", &hook(keyspace));
        sinks += &lake(keyspace, "");
        sinks += &topic
            .sink()
            .replace("\"topic\"", &format!("'topic-{keyspace}'"))
            .replace("\"profiles\"", &format!("'{keyspace}'"))
            .replace("\"orders/\"", "'people/'");
    }
    sinks += &sink(
        "narrow",
        "profiles",
        ", start = 'rows', fields = ['segment', 'email']",
        &hook("narrow"),
    );
    sinks += &sink("bursts", "profiles", "", &alerts("value.town"));
    sinks += &sink("bursts", "customers", "", &alerts("key"));
    let running = world.run(&sinks);
    until("the alert sinks", async || {
        world.get("bursts-profiles").await.is_some()
            && world.get("bursts-customers").await.is_some()
    })
    .await;

    // The hidden values come first, so they have passed every stream when the visible values arrive.
    let (client, key) = (&world.client, "people/ada");
    client.put("profiles", (key, "note"), MARKER).await.unwrap();
    let value = json!({"email": MARKER, "segment": SEGMENT, "town": TOWN});
    world.put(key, &value.to_string()).await;
    for (name, value) in [("email", MARKER), ("town", TOWN)] {
        let put = client.put("customers", key, value);
        put.field(Field::Register(name.into())).await.unwrap();
    }
    let printed = || fs::read_to_string(folder.join("printed")).unwrap();
    until("every destination", async || {
        let has = |path: &str, text: &str| {
            receiver
                .requests(path)
                .iter()
                .any(|it| it.body.contains(text))
        };
        has("/profiles", TOWN)
            && has("/profiles", "withheld")
            && has("/customers", TOWN)
            && has("/narrow", SEGMENT)
            && has("/narrow", "withheld")
            && topics.each_mut().map(|it| it.compacted().len()) == [2, 1]
            && keyspaces
                .iter()
                .all(|it| contents(&folder.join(it)).contains(TOWN))
            && printed().contains(TOWN)
            && printed().contains(key)
    })
    .await;
    drop(running);

    for (path, data) in [
        ("/profiles", json!({"segment": SEGMENT, "town": TOWN})),
        ("/narrow", json!({"segment": SEGMENT})),
    ] {
        let events = receiver.events(path);
        assert!(events.iter().any(|it| it["data"] == data), "{events:?}");
        let withheld = events.iter().find(|it| it["withheld"] == true).unwrap();
        assert!(withheld["data"].is_null() && withheld["type"] != "hansa.delete");
    }
    assert!(world.said().contains("`fields` lists [\"email\"]"));
    let messages = topics[0].read();
    assert!(
        messages
            .iter()
            .any(|it| header(it, "ce_withheld").is_some())
    );

    let mut delivered = printed() + &world.said();
    for keyspace in keyspaces {
        delivered += &contents(&folder.join(keyspace));
    }
    for request in receiver.requests("/") {
        delivered += &format!("{:?} {}", request.headers, request.body);
    }
    for topic in &mut topics {
        for message in topic.read() {
            delivered += &String::from_utf8_lossy(message.key().unwrap());
            delivered += &String::from_utf8_lossy(message.payload().unwrap_or_default());
            for attribute in message.headers().unwrap().iter() {
                delivered += &String::from_utf8_lossy(attribute.value.unwrap());
            }
        }
    }
    assert!(!delivered.contains(MARKER));

    let filter = ", start = 'rows', match = { email = 'x' }";
    for (section, words) in [
        (
            lake("profiles", ", fields = ['town']"),
            "but the sink now receives the fields [\"town\"]",
        ),
        (
            sink("match", "profiles", filter, &hook("match")),
            "which the sink's user may not read",
        ),
    ] {
        assert_eq!(
            world.run(&format!("{login}{section}")).code().await,
            Some(1)
        );
        assert!(world.said().contains(words), "{words}");
    }
}
