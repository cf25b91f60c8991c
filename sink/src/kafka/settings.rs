//! Converts a sink's `to` setting and `kafka` table to librdkafka settings. Errors never quote a value, because it may
//! be a password.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use rdkafka::ClientConfig;
use rdkafka::error::KafkaError;
use rdkafka_sys::RDKafkaConfRes;
use toml::{Table, Value};

/// How long a topic's name may be, by Kafka.
const TOPIC_BYTES_MAX: usize = 249;

/// What the sink's promises rest on, with librdkafka's other names for it.
const FIXED: &[&str] = &[
    "bootstrap.servers",
    "metadata.broker.list",
    "enable.idempotence",
    "acks",
    "request.required.acks",
    "message.timeout.ms",
    "delivery.timeout.ms",
    "delivery.report.only.error",
    "transactional.id",
];

/// Where the sink differs from librdkafka unless told.
const DEFAULTS: &[(&str, &str)] = &[
    ("client.id", "hansa-sink"),
    // Java's: Kafka Streams joins topics only if their keys are spread alike.
    ("partitioner", "murmur2_random"),
    // Above any change of Hansa, so that the topic's own limit decides.
    ("message.max.bytes", "8388608"),
];

/// A topic, and how it is reached.
pub(crate) struct Topic {
    pub(super) name: String,
    pub(super) timeout: Duration,
    pub(super) settings: ClientConfig,
}

impl Topic {
    /// `address` is what follows `kafka://`.
    pub(crate) fn new(address: &str, more: &Table, timeout: Duration) -> anyhow::Result<Topic> {
        let (brokers, name) = address.split_once('/').unwrap_or((address, ""));
        ensure!(
            brokers.split(',').all(is_broker) && is_topic(name),
            "`to` is not a valid Kafka address: write kafka://HOST:PORT,HOST:PORT/TOPIC, and put \
             credentials in the `kafka` settings"
        );
        let mut settings = ClientConfig::new();
        for (name, value) in DEFAULTS {
            settings.set(*name, *value);
        }
        add(&mut settings, "", more)?;
        settings
            .set("bootstrap.servers", brokers)
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("message.timeout.ms", timeout.as_millis().to_string());
        settings.create_native_config().map_err(refusal)?;
        Ok(Topic {
            name: name.to_owned(),
            timeout,
            settings,
        })
    }
}

fn is_broker(broker: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._[:]".contains(it);
    broker.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && host.chars().all(is_plain) && port.parse::<u16>().is_ok_and(|it| it > 0)
    })
}

fn is_topic(name: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    name.len() <= TOPIC_BYTES_MAX && name.chars().all(is_plain) && !["", ".", ".."].contains(&name)
}

/// TOML reads a name with dots and without quotes as tables within tables.
fn add(settings: &mut ClientConfig, prefix: &str, table: &Table) -> anyhow::Result<()> {
    for (name, value) in table {
        let name = format!("{prefix}{name}");
        let value = match value {
            Value::Table(inner) => {
                add(settings, &format!("{name}."), inner)?;
                continue;
            }
            Value::String(text) => text.clone(),
            Value::Integer(_) | Value::Float(_) | Value::Boolean(_) => value.to_string(),
            _ => bail!("`kafka`: {name} must be a string, a number or a boolean"),
        };
        // librdkafka also takes a topic's settings with this before them.
        ensure!(
            !FIXED.contains(&name.strip_prefix("topic.").unwrap_or(&name)),
            "`kafka`: {name} is managed by the sink and cannot be changed: remove it"
        );
        settings.set(name, value);
    }
    Ok(())
}

/// librdkafka's own text quotes a value that it does not take.
pub(super) fn refusal(error: KafkaError) -> anyhow::Error {
    match error {
        KafkaError::ClientConfig(RDKafkaConfRes::RD_KAFKA_CONF_UNKNOWN, _, name, _) => {
            anyhow!("`kafka`: librdkafka has no setting {name}")
        }
        KafkaError::ClientConfig(_, _, name, _) => {
            anyhow!("`kafka`: librdkafka rejected the value for {name}")
        }
        KafkaError::ClientCreation(why) => anyhow!("`kafka`: {why}"),
        other => anyhow!("`kafka`: {other}"),
    }
}
