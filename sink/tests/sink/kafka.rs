//! A topic of librdkafka's mock brokers on loopback, read by a Kafka consumer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Header, Headers as _, OwnedHeaders, OwnedMessage};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{DefaultProducerContext, FutureProducer, FutureRecord};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};

use crate::world::{World, recipe, until};

const PARTITIONS: i32 = 3;

pub(crate) struct Topic {
    reader: BaseConsumer,
    messages: Vec<OwnedMessage>,
    brokers: MockCluster<'static, DefaultProducerContext>,
}

impl Topic {
    pub(crate) fn start() -> Topic {
        let brokers = MockCluster::new(2).unwrap();
        brokers.create_topic("orders", PARTITIONS, 2).unwrap();
        let reader: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", brokers.bootstrap_servers())
            .set("group.id", "test")
            .set("enable.auto.commit", "false")
            .set("fetch.wait.max.ms", "20")
            // A mock broker that was down may leave a request of the reader unanswered.
            .set("socket.timeout.ms", "1500")
            .create()
            .unwrap();
        let mut all = TopicPartitionList::new();
        all.add_partition_range("orders", 0, PARTITIONS - 1);
        all.set_all_offsets(Offset::Beginning).unwrap();
        reader.assign(&all).unwrap();
        Topic {
            reader,
            messages: Vec::new(),
            brokers,
        }
    }

    /// The manual's sink configuration, adapted to these brokers, which do not support TLS.
    pub(crate) fn sink(&self) -> String {
        let sink = recipe("toml", "kafka://")
            .replace("k1:9092,k2:9092", &self.brokers.bootstrap_servers());
        sink.replace("SASL_SSL", "PLAINTEXT") + "timeout = '1s'\n"
    }

    /// Writes a row as an earlier sink of this keyspace would have.
    pub(crate) async fn write(&self, keyspace: &str, key: &str) {
        self.write_from(None, keyspace, key).await;
    }

    /// Like [`Topic::write`], but can set the header `hansa-origin`.
    pub(crate) async fn write_from(&self, origin: Option<&str>, keyspace: &str, key: &str) {
        let producer: FutureProducer = ClientConfig::new()
            .set("bootstrap.servers", self.brokers.bootstrap_servers())
            .set("partitioner", "murmur2_random")
            .create()
            .unwrap();
        let (source, mut headers) = (format!("/keyspaces/{keyspace}"), OwnedHeaders::new());
        let mut all = vec![("ce_source", source.as_str()), ("ce_subject", key)];
        all.extend(origin.map(|it| ("hansa-origin", it)));
        for (name, value) in all {
            headers = headers.insert(Header {
                key: name,
                value: Some(value),
            });
        }
        let record = FutureRecord::to("orders").key(key).payload("old");
        let sent = producer.send(record.headers(headers), Duration::ZERO);
        sent.await.unwrap();
    }

    pub(crate) fn read(&mut self) -> &[OwnedMessage] {
        while let Some(message) = self.reader.poll(Duration::ZERO) {
            // An error means that the test has stopped a broker.
            self.messages.extend(message.map(|it| it.detach()));
        }
        &self.messages
    }

    /// Returns the messages that log compaction would keep.
    pub(crate) fn compacted(&mut self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut rows = BTreeMap::new();
        for message in self.read() {
            let key = message.key().unwrap().to_vec();
            match message.payload() {
                Some(value) => rows.insert(key, value.to_vec()),
                None => rows.remove(&key),
            };
        }
        rows
    }
}

pub(crate) fn header(message: &OwnedMessage, name: &str) -> Option<String> {
    let header = message.headers()?.iter().find(|it| it.key == name)?;
    String::from_utf8(header.value?.to_vec()).ok()
}

#[tokio::test]
async fn the_topic_matches_the_database_after_the_sink_is_killed_twenty_times() {
    let (world, mut topic) = (World::start(false).await, Topic::start());
    // Acknowledgments are slow, so that the kills happen while messages are in flight.
    let slow = Duration::from_millis(30);
    topic.brokers.broker_round_trip_time(1, slow).unwrap();
    world.put("orders/old", "before").await;
    let mut keys = BTreeSet::from(["orders/old".to_owned()]);
    let sink = |region: &str| format!("region = '{region}'\n{}", topic.sink());
    let (first, second) = (sink("us-east"), sink("eu-central"));
    for round in 0..20 {
        let (_running, before) = (world.run(&first), topic.read().len());
        for order in 0..10 {
            for key in [format!("orders/{round}/{order}"), format!("orders/{order}")] {
                world.put(&key, &format!("{round}/{order}")).await;
                keys.insert(key);
            }
        }
        let gone = format!("orders/{}", round % 10);
        world.client.delete("profiles", gone).await.unwrap();
        until("a message", async || topic.read().len() > before).await;
    }
    // The last sink runs in another region, whose node has to take over.
    let _running = world.run(&second);
    let (mut database, mut versions) = (BTreeMap::new(), BTreeSet::new());
    for key in keys {
        let got = world.client.get("profiles", &*key).await.unwrap();
        versions.insert(got.found.etag.to_string());
        database.extend(got.bytes().map(|it| (key.into_bytes(), it.to_vec())));
    }
    assert_eq!(database.len(), 1 + 200 + 9);
    until("each row's last version", async || {
        let told = topic.read().iter().filter_map(|it| header(it, "ce_etag"));
        versions.is_subset(&told.collect()) && topic.compacted() == database
    })
    .await;

    let mut ids = BTreeMap::new();
    for message in topic.read() {
        let (id, etag) = (
            header(message, "ce_id").unwrap(),
            header(message, "ce_etag"),
        );
        assert_eq!(ids.entry(etag).or_insert_with(|| id.clone()), &id);
    }
    assert_eq!(ids.values().collect::<BTreeSet<_>>().len(), ids.len());
    println!("{} messages, {} ids", topic.read().len(), ids.len());
}

#[tokio::test]
async fn topic_converges_after_a_rejection_an_outage_and_a_rewind() {
    let (world, mut topic) = (World::start(false).await, Topic::start());
    let refusal = RDKafkaRespErr::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE;
    topic
        .brokers
        .request_errors(RDKafkaApiKey::Produce, &[refusal]);
    let sets = topic
        .sink()
        .replace("\"topic\"", "\"sets\"")
        .replace("profiles", "carts");
    let _running = world.run(&(topic.sink() + &sets));
    let (client, large) = (&world.client, vec![0xfe; 1 << 20]);
    client
        .put("profiles", b"orders/\xff", large.clone())
        .await
        .unwrap();
    world.says("MessageSizeTooLarge").await;
    until("the refused one", async || !topic.read().is_empty()).await;
    let first = &topic.read()[0];
    for (name, value) in [
        ("ce_specversion", "1.0"),
        ("ce_subject", "orders/%FF"),
        ("ce_current", "true"),
        ("content-type", "application/octet-stream"),
    ] {
        assert_eq!(header(first, name).as_deref(), Some(value));
    }

    (1..=2).for_each(|it| topic.brokers.broker_down(it).unwrap());
    client.put("profiles", ("orders/1", "a"), "").await.unwrap();
    for element in ["tea", "rum"] {
        client.add("carts", "orders/1", element).await.unwrap();
    }
    until("the outage", async || {
        let said = world.said();
        said.contains("sink sets: waiting for the destination")
            || said.contains("sink sets: retrying after an error: cannot check the topic")
    })
    .await;
    (1..=2).for_each(|it| topic.brokers.broker_up(it).unwrap());
    let mut rows = BTreeMap::from([(b"orders/\xff".to_vec(), large)]);
    for rest in [r#""a""#, r#"null,null,"tea""#, r#"null,null,"rum""#] {
        rows.insert(format!("[\"orders/1\",{rest}]").into_bytes(), Vec::new());
    }
    until("the missed ones", async || topic.compacted() == rows).await;
    client.remove("carts", "orders/1", "rum").await.unwrap();
    // A mock partition keeps only 5 MiB, so repeats of the large row could displace the messages below.
    client.delete("profiles", b"orders/\xff").await.unwrap();
    until("the deletions", async || topic.compacted().len() == 2).await;
    assert!(!world.said().contains("delivery failed"), "no try was used");
    world.says("librdkafka: FAIL").await;

    // The deletes of the rows named `gone` were missed. The other rows do not belong to any of the sinks.
    let mut rows = topic.compacted();
    for (keyspace, key) in [
        ("profiles", "orders/gone"),
        ("carts", "orders/gone/too"),
        ("profiles", "empty/gone"),
        ("profiles", "other/1"),
        ("unknown", "orders/2"),
    ] {
        topic.write(keyspace, key).await;
        if !key.contains("gone") {
            rows.insert(key.into(), b"old".to_vec());
        }
    }
    world.shell("hansa consumer rewind topic --to rows; hansa consumer rewind sets --to rows");
    let without_rows = topic.sink().replace("\"topic\"", "\"empty\"");
    let _without_rows = world.run(&without_rows.replace("\"orders/\"", "\"empty/\""));
    let is_tombstone = |it: &&OwnedMessage| it.payload().is_none();
    until("the missed deletes", async || {
        let tombstones = topic.read().iter().filter(is_tombstone);
        let subjects = tombstones.filter_map(|it| header(it, "ce_subject"));
        let gone: BTreeSet<String> = subjects.filter(|it| it.contains("gone")).collect();
        gone.len() == 3 && topic.compacted() == rows
    })
    .await;
    let mut tombstones = topic.read().iter().filter(is_tombstone);
    assert!(!tombstones.any(|it| rows.contains_key(it.key().unwrap())));
}

#[tokio::test]
async fn producer_is_replaced_after_a_fatal_error_and_after_a_stall() {
    let (world, mut topic) = (World::start(false).await, Topic::start());
    let _running = world.run(&topic.sink());
    let row = |value: &str| BTreeMap::from([(b"orders/1".to_vec(), value.as_bytes().to_vec())]);
    let put = async |value: &str| {
        let value = value.as_bytes().to_vec();
        world
            .client
            .put("profiles", "orders/1", value)
            .await
            .unwrap();
    };
    let replacements = || world.said().matches("replacing the Kafka producer").count();
    put("first").await;
    until("the first value", async || {
        topic.compacted() == row("first")
    })
    .await;

    // The first error is fatal. librdkafka retries the second silently, and reports the third for each message.
    for error in [
        RDKafkaRespErr::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER,
        RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_PRODUCER_ID,
        RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_PRODUCER_EPOCH,
    ] {
        let (before, errors) = (replacements(), [error; 1000]);
        let (older, newer) = (format!("{error:?} 1"), format!("{error:?} 2"));
        topic
            .brokers
            .request_errors(RDKafkaApiKey::Produce, &errors);
        put(&older).await;
        put(&newer).await;
        until("a new producer", async || replacements() > before).await;
        topic.brokers.clear_request_errors(RDKafkaApiKey::Produce);
        until("the newer value", async || topic.compacted() == row(&newer)).await;
    }
    let said = world.said();
    assert!(!said.contains("error: sink"), "the sink kept running");
    assert!(!said.contains("delivery failed"), "no try was used");
}
