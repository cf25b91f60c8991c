//! The Kafka sink: produces one message for each change that has not been superseded.
//!
//! Messages use the "Binary Content Mode" of CloudEvents 1.0 ("Kafka Protocol Binding", section 3.2). Each row has its
//! own message key, so log compaction keeps the latest message of every row. `member.rs` pulls and acknowledges the
//! changes.
//!
//! Read this file first, then `kafka/settings.rs`, which builds the producer's configuration.

mod settings;

use std::time::Duration;

use anyhow::anyhow;
use hansa_client::{Change, Delivery};
use rdkafka::ClientContext;
use rdkafka::error::KafkaError;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, timeout_at};

use crate::event::{self, Payload};
use crate::follow::{Source, ThrottledLog};
use crate::member::{DeliveryOutcome, Destination};
pub(crate) use settings::Topic;

/// How the key of a row of several parts begins.
const PARTS_BEGIN: &[u8] = b"[\"";

/// Why a message has failed whose time is over.
const UNCONFIRMED: &str = "Kafka did not acknowledge the message within `timeout`";

pub(crate) struct Kafka {
    keyspace: String,
    topic: String,
    timeout: Duration,
    producer: FutureProducer<BrokerErrorLog>,
}

/// Says why brokers are not reached: a message only learns that its time is over.
struct BrokerErrorLog(ThrottledLog);

impl ClientContext for BrokerErrorLog {
    fn error(&self, _: KafkaError, reason: &str) {
        self.0.warn(&format!("Kafka: {reason}"));
    }
}

impl Kafka {
    pub(crate) fn open(source: &Source, topic: Topic) -> anyhow::Result<Kafka> {
        let error_log = BrokerErrorLog(ThrottledLog::new(&source.name));
        let producer = topic.settings.create_with_context(error_log);
        Ok(Kafka {
            keyspace: source.keyspace.clone(),
            topic: topic.name,
            timeout: topic.timeout,
            producer: producer.map_err(settings::refusal)?,
        })
    }

    fn send(&self, change: &Change) -> Result<DeliveryFuture, KafkaError> {
        let data = Payload::of(change);
        let mut headers = OwnedHeaders::new();
        for (name, value) in event::attributes(&self.keyspace, change) {
            let value = match value {
                Json::String(text) => text,
                other => other.to_string(),
            };
            let (key, value) = (&format!("ce_{name}"), Some(&value));
            headers = headers.insert(Header { key, value });
        }
        if let Some(data) = &data {
            let (key, value) = ("content-type", Some(data.media_type()));
            headers = headers.insert(Header { key, value });
        }
        let (row, field) = (&change.key, event::field(change));
        let rest = [
            Some(&row.sort[..]).filter(|it| !it.is_empty()),
            field.as_deref(),
            change.element.as_deref(),
        ];
        let key = key(&row.partition, rest);
        let mut record = FutureRecord::to(&self.topic).key(&key).headers(headers);
        // A message without a value deletes its key, so an element of a set gets an empty one.
        if !event::is_gone(change) {
            record = record.payload(data.as_ref().map_or(&[][..], Payload::bytes));
        }
        self.producer.send_result(record).map_err(|it| it.0)
    }
}

/// The partition key as it is, or a JSON list of the row's parts. No two rows share one, so compaction keeps each.
fn key(partition: &[u8], rest: [Option<&[u8]>; 3]) -> Vec<u8> {
    let count = rest
        .iter()
        .rposition(Option::is_some)
        .map_or(0, |it| it + 1);
    if count == 0 && !partition.starts_with(PARTS_BEGIN) {
        return partition.to_vec();
    }
    let parts = [Some(partition)].into_iter().chain(rest).take(1 + count);
    let parts: Json = parts.map(|it| json!(it.map(event::text))).collect();
    parts.to_string().into_bytes()
}

impl Destination for Kafka {
    async fn deliver(&self, deliveries: Vec<Delivery>) -> DeliveryOutcome {
        let (mut outcome, due) = (DeliveryOutcome::default(), Instant::now() + self.timeout);
        let sent: Vec<_> = deliveries
            .into_iter()
            .map(|it| (self.send(&it.change), it.handle))
            .collect();
        for (sent, handle) in sent {
            // A message that is given up here may still arrive, but not behind a later one: this producer keeps their order.
            let error = match sent {
                Err(error) => Some(error),
                Ok(report) => match timeout_at(due, report).await {
                    Ok(Ok(Ok(_))) => {
                        outcome.done.push(handle);
                        continue;
                    }
                    Ok(Ok(Err((error, _)))) => Some(error),
                    Ok(Err(_)) | Err(_) => None,
                },
            };
            let why = error.map_or(UNCONFIRMED.to_owned(), |it| format!("Kafka: {it}"));
            outcome.fail(handle, &why, None);
        }
        let fatal = self.producer.client().fatal_error();
        outcome.end = fatal.map(|(_, why)| anyhow!("the Kafka producer failed permanently: {why}"));
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_rows_share_a_key() {
        let (b, none) = (Some(&b"b"[..]), [None; 3]);
        assert_eq!(key(b"\0a\xff", none), b"\0a\xff");
        assert_eq!(key(b"a\xff", [b, None, None]), br#"["a%FF","b"]"#);
        assert_eq!(key(b"a", [None, None, b]), br#"["a",null,null,"b"]"#);
        assert_eq!(key(br#"["a","b"]"#, none), br#"["[\"a\",\"b\"]"]"#);
    }
}
