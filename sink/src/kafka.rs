//! The Kafka sink: produces one message for each change that has not been superseded.
//!
//! Messages use the "Binary Content Mode" of CloudEvents 1.0 ("Kafka Protocol Binding", section 3.2). Each row has its
//! own message key, so log compaction keeps the latest message of every row. `member.rs` pulls and acknowledges the
//! changes.
//!
//! Reading order:
//!
//! 1. This file: sends messages and waits for their acknowledgments.
//! 2. `kafka/message.rs`: the format of a message.
//! 3. `kafka/settings.rs` and `kafka/log.rs`: librdkafka's configuration and log.
//! 4. `kafka/split.rs`: resends a rejected batch in smaller parts.
//! 5. `kafka/producer.rs`: replaces a producer that cannot recover.
//! 6. `kafka/prune.rs` and `kafka/reader.rs`: remove deleted rows from the topic after a rewind.
//! 7. `kafka/origin.rs`: protects the topic from an unrelated cluster.

mod log;
mod message;
mod origin;
mod producer;
mod prune;
mod reader;
mod settings;
mod split;

use std::sync::Arc;

use hansa_client::{Client, Delivery};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::FutureProducer;
use tokio::sync::{Mutex, RwLock};
use tokio::time::{Instant, timeout_at};

use self::log::Log;
use self::message::Message;
use self::producer::Stall;
use self::prune::Prepared;
pub(crate) use self::settings::Topic;
use self::split::{Report, Split};
use crate::follow::{Restore, Source};
use crate::member::{DeliveryOutcome, Destination, Position};

/// librdkafka waits 30 s before it reports a missing topic, so with the default timeout a missing topic first causes this error.
const UNCONFIRMED: &str = "Kafka did not acknowledge the message within `timeout`; check that the \
                           brokers are reachable and that the topic exists";

pub(crate) struct Kafka {
    client: Client,
    source: Source,
    topic: Topic,
    log: Log,
    /// librdkafka batches the messages of all workers together. A worker that must control the contents of a batch, or
    /// that checks the producer, takes the write lock. All other sends take the read lock.
    producer: RwLock<FutureProducer<Log>>,
    stall: std::sync::Mutex<Stall>,
    /// Held by the worker that prunes the topic.
    preparing: Mutex<()>,
    /// `None` at startup and during pruning.
    prepared: std::sync::Mutex<Option<Prepared>>,
    /// The header `hansa-origin` of this sink's messages. It is set before the first message, unless the sink never prunes.
    origin: Mutex<Option<String>>,
}

impl Kafka {
    pub(crate) fn open(client: &Client, source: &Source, topic: &Topic) -> anyhow::Result<Kafka> {
        let (number, version) = rdkafka::util::get_rdkafka_version();
        let log = Log {
            health: Arc::clone(&source.health),
            authentication_hint: topic.scram_warning(number, &version),
            omits_setting_warnings: false,
        };
        if let Some(warning) = &log.authentication_hint {
            source.health.log(&format!("warning: {warning}"));
        }
        let producer = producer::create(topic, &log)?;
        Ok(Kafka {
            client: client.clone(),
            source: source.clone(),
            topic: topic.clone(),
            log,
            producer: RwLock::new(producer),
            stall: std::sync::Mutex::default(),
            preparing: Mutex::default(),
            prepared: std::sync::Mutex::default(),
            origin: Mutex::default(),
        })
    }

    /// Sends the messages in order. Takes no longer than the sink's timeout.
    async fn produce(&self, messages: &[Message]) -> DeliveryOutcome {
        let due = Instant::now() + self.topic.timeout;
        let mut split = Split::new(messages.iter().map(|it| &it.key[..]).collect());
        if let Ok(producer) = timeout_at(due, self.producer.read()).await
            && let Some(group) = split.next_group()
        {
            let reports = self.send(&producer, messages, &group, due).await;
            let rejected = reports.iter().find(|it| matches!(it, Report::Rejected(_)));
            if let Some(Report::Rejected(why)) = rejected {
                self.source.health.warn(&format!(
                    "resending a rejected batch in smaller parts ({why}); if this is frequent, \
                     set `kafka.batch.size` below the topic's max.message.bytes"
                ));
            }
            split.record(&group, reports, false);
        }
        if !split.is_finished()
            && let Ok(producer) = timeout_at(due, self.producer.write()).await
        {
            while Instant::now() < due
                && let Some(group) = split.next_group()
            {
                let reports = self.send(&producer, messages, &group, due).await;
                split.record(&group, reports, true);
            }
        }
        split.outcome
    }

    /// Sends the messages with the indexes in `group`, and waits for their reports until `due`.
    async fn send(
        &self,
        producer: &FutureProducer<Log>,
        messages: &[Message],
        group: &[usize],
        due: Instant,
    ) -> Vec<Report> {
        let mut sent = Vec::new();
        for index in group {
            let record = messages[*index].record(&self.topic.name);
            sent.push(producer.send_result(record).map_err(|it| it.0));
        }
        let mut reports = Vec::new();
        for sent in sent {
            // A message that times out here may still arrive, but not after a later message, because the producer keeps their order.
            reports.push(match sent {
                Err(error) => report_of(&error),
                Ok(report) => match timeout_at(due, report).await {
                    Ok(Ok(Ok(_))) => Report::Stored,
                    Ok(Ok(Err((error, _)))) => report_of(&error),
                    Ok(Err(_)) | Err(_) => Report::Unavailable(UNCONFIRMED.to_owned()),
                },
            });
        }
        let has_failed = reports
            .iter()
            .any(|it| matches!(it, Report::Unavailable(_)));
        self.stall().record_send(has_failed);
        reports
    }
}

/// Only the listed errors depend on the messages. Any other error, such as a missing topic or permission, would fail every message.
fn report_of(error: &KafkaError) -> Report {
    let why = format!("Kafka: {error}");
    match error.rdkafka_error_code() {
        Some(
            RDKafkaErrorCode::MessageSizeTooLarge
            | RDKafkaErrorCode::MessageBatchTooLarge
            | RDKafkaErrorCode::InvalidMessageSize
            | RDKafkaErrorCode::InvalidMessage
            | RDKafkaErrorCode::InvalidRecord,
        ) => Report::Rejected(why),
        _ => Report::Unavailable(why),
    }
}

impl Destination for Kafka {
    async fn deliver(&self, deliveries: &[Delivery], position: Position) -> DeliveryOutcome {
        let (scope, mut messages) = (self.source.pseudonym_scope(), Vec::new());
        let origin = self.origin.lock().await.clone();
        for Delivery { change, .. } in deliveries {
            messages.push(Message::of_change(
                &self.source.keyspace,
                change,
                position,
                scope.as_deref(),
                origin.as_deref(),
            ));
        }
        self.produce(&messages).await
    }

    fn is_prepared(&self, position: Position) -> bool {
        !self.needs_producer_check() && !self.needs_pruning_check(position)
    }

    async fn prepare(&self, position: Position) -> anyhow::Result<()> {
        self.replace_producer_if_needed().await?;
        self.prune_if_needed(position).await
    }

    async fn check_origin(&self, restore: Option<Restore>) -> anyhow::Result<()> {
        self.check_topic(restore).await
    }
}
