//! Converts a sink's `to` setting and `kafka` table to librdkafka settings. Errors never quote a value, because it may
//! be a password.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use rdkafka::ClientConfig;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::KafkaError;
use rdkafka_sys::RDKafkaConfRes;
use toml::{Table, Value};

/// Kafka's limit for the length of a topic name.
const TOPIC_BYTES_MAX: usize = 249;

/// The settings on which the sink's guarantees depend, including their aliases in librdkafka. Users cannot change them.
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

/// The defaults that differ from librdkafka's.
const DEFAULTS: &[(&str, &str)] = &[
    ("client.id", "hansa-sink"),
    // The Java client's partitioner. Kafka Streams can join topics only if their keys are partitioned alike.
    ("partitioner", "murmur2_random"),
    // Larger than any Hansa change, so that only the topic's own limit applies.
    ("message.max.bytes", "8388608"),
];

/// librdkafka 2.6.1, as the upper three bytes of `rd_kafka_version`. Earlier versions repeat the client's nonce in the SCRAM
/// exchange, which Kafka 4 rejects as invalid credentials.
const SCRAM_FIXED_IN: i32 = 0x02_06_01;

/// The values of librdkafka's `log_level`, which are those of syslog.
const LOG_LEVELS: [RDKafkaLogLevel; 8] = [
    RDKafkaLogLevel::Emerg,
    RDKafkaLogLevel::Alert,
    RDKafkaLogLevel::Critical,
    RDKafkaLogLevel::Error,
    RDKafkaLogLevel::Warning,
    RDKafkaLogLevel::Notice,
    RDKafkaLogLevel::Info,
    RDKafkaLogLevel::Debug,
];

/// A topic and its connection settings.
#[derive(Clone)]
pub(crate) struct Topic {
    pub(super) name: String,
    pub(super) timeout: Duration,
    /// Whether the sink removes rows from the topic whose deletes it has missed. By default, it does so if it may read the topic.
    pub(super) prune: Option<bool>,
    /// The settings that the producer and the reader share.
    settings: ClientConfig,
}

impl Topic {
    /// `address` is what follows `kafka://`.
    pub(crate) fn new(
        address: &str,
        more: &Table,
        timeout: Duration,
        prune: Option<bool>,
    ) -> anyhow::Result<Topic> {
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
        settings.set("bootstrap.servers", brokers);
        // The Rust bindings overwrite librdkafka's log level, by default with one that hides all warnings.
        let level = match (settings.get("debug"), settings.get("log_level")) {
            (Some(_), _) => Some(RDKafkaLogLevel::Debug),
            (None, level) => {
                level.and_then(|it| LOG_LEVELS.get(it.parse::<usize>().ok()?).copied())
            }
        };
        settings.set_log_level(level.unwrap_or(RDKafkaLogLevel::Info));
        let topic = Topic {
            name: name.to_owned(),
            timeout,
            prune,
            settings,
        };
        topic
            .producer_settings()
            .create_native_config()
            .map_err(refusal)?;
        Ok(topic)
    }

    pub(super) fn producer_settings(&self) -> ClientConfig {
        let mut settings = self.settings.clone();
        settings
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("message.timeout.ms", self.timeout.as_millis().to_string());
        settings
    }

    pub(super) fn reader_settings(&self) -> ClientConfig {
        let mut settings = self.settings.clone();
        settings
            // librdkafka needs a group ID even if the reader never joins the group.
            .set("group.id", "hansa-sink")
            .set("enable.auto.commit", "false")
            .set("enable.partition.eof", "true")
            .set("auto.offset.reset", "earliest")
            // The reader never waits for new messages, and a waiting fetch delays its other requests.
            .set("fetch.wait.max.ms", "50");
        settings
    }

    /// Returns a warning if the settings use SCRAM and this version of librdkafka cannot do so with Kafka 4. It is not an error,
    /// because older brokers accept the same exchange.
    pub(super) fn scram_warning(&self, version_number: i32, version: &str) -> Option<String> {
        let starts_with = |name: &str, prefix: &str| {
            let value = self.settings.get(name);
            value.is_some_and(|it| it.to_ascii_lowercase().starts_with(prefix))
        };
        let uses_scram = starts_with("security.protocol", "sasl")
            && (starts_with("sasl.mechanism", "scram") || starts_with("sasl.mechanisms", "scram"));
        (uses_scram && version_number >> 8 < SCRAM_FIXED_IN).then(|| {
            format!(
                "librdkafka {version} cannot authenticate with SCRAM to Kafka 4.0 or later, which \
                 reports invalid credentials: install librdkafka 2.6.1 or later"
            )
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

/// Flattens nested tables, because TOML parses an unquoted name with dots as nested tables.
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
        // librdkafka also accepts a topic's settings with this prefix.
        ensure!(
            !FIXED.contains(&name.strip_prefix("topic.").unwrap_or(&name)),
            "`kafka`: {name} is managed by the sink and cannot be changed: remove it"
        );
        settings.set(name, value);
    }
    Ok(())
}

/// Describes a configuration error without librdkafka's own message, which quotes the rejected value.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(more: &str) -> Topic {
        let more: Table = toml::from_str(more).unwrap();
        Topic::new("k1:9092/orders", &more, Duration::from_secs(1), None).unwrap()
    }

    #[test]
    fn scram_needs_a_recent_librdkafka() {
        let scram = "security.protocol = 'SASL_SSL'\nsasl.mechanism = 'SCRAM-SHA-512'";
        let warns = |more: &str, number: i32| topic(more).scram_warning(number, "").is_some();
        assert!(warns(scram, 0x0200_02ff) && warns(scram, 0x0206_00ff));
        assert!(warns(
            &scram.replace("mechanism", "mechanisms"),
            0x0200_02ff
        ));
        assert!(!warns(scram, 0x0206_01ff));
        assert!(!warns(
            &scram.replace("SCRAM-SHA-512", "PLAIN"),
            0x0200_02ff
        ));
        assert!(!warns(&scram.replace("SASL_SSL", "SSL"), 0x0200_02ff));
    }

    #[test]
    fn log_level_follows_the_settings() {
        let level = |more: &str| topic(more).settings.log_level as u8;
        assert_eq!(
            ["", "log_level = 3", "debug = 'broker'"].map(level),
            [6, 3, 7]
        );
    }
}
