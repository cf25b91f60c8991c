//! Replaces a producer that cannot recover.
//!
//! A producer stops permanently after a fatal error, such as a sequence number that the broker does not expect. It can also *stall*
//! without any error: if a broker keeps rejecting its ID, librdkafka retries with the same ID, and the messages only time out.
//!
//! An outage looks the same, but the producer must be kept through it. A broker discards a delayed request only if it has stored a
//! later one from the same producer, so a new producer could be overtaken by an old value. A producer therefore counts as stalled
//! only if a send fails although all leaders of the topic answer before and after it.
//!
//! The messages of a failed send are not acknowledged to the node, which delivers their changes again in order.

use std::collections::HashMap;
use std::sync::MutexGuard;

use rdkafka::producer::{FutureProducer, Producer as _};
use tokio::task::block_in_place;

use super::log::Log;
use super::reader::REQUEST_TIMEOUT;
use super::{Kafka, Topic, settings};
use crate::lock::lock;

/// The evidence that the producer has stalled.
#[derive(Default)]
pub(super) struct Stall {
    /// Whether a send has failed since the last check.
    needs_check: bool,
    /// Whether the leaders answered the last check, and no send has succeeded since then.
    leaders_answered: bool,
}

impl Stall {
    pub(super) fn record_send(&mut self, has_failed: bool) {
        self.needs_check |= has_failed;
        self.leaders_answered &= has_failed;
    }

    /// Returns whether the producer has stalled.
    fn record_check(&mut self, leaders_answer: bool) -> bool {
        let has_stalled = self.leaders_answered && leaders_answer;
        self.needs_check = false;
        self.leaders_answered = leaders_answer;
        has_stalled
    }
}

pub(super) fn create(topic: &Topic, log: &Log) -> anyhow::Result<FutureProducer<Log>> {
    let producer = topic.producer_settings().create_with_context(log.clone());
    producer.map_err(settings::refusal)
}

/// Whether every leader of the topic answers the producer. A broker handles the requests of a connection in order, so it has
/// then finished the producer's earlier requests on that connection.
fn leaders_answer(producer: &FutureProducer<Log>, topic: &Topic) -> bool {
    let (client, name) = (producer.client(), topic.name.as_str());
    let timeout = topic.timeout.min(REQUEST_TIMEOUT);
    let Ok(metadata) = client.fetch_metadata(Some(name), timeout) else {
        return false;
    };
    let mut partition_by_leader = HashMap::new();
    for partition in metadata.topics().iter().flat_map(|it| it.partitions()) {
        partition_by_leader.insert(partition.leader(), partition.id());
    }
    let answers = |partition: i32| client.fetch_watermarks(name, partition, timeout).is_ok();
    !partition_by_leader.is_empty() && partition_by_leader.into_values().all(answers)
}

impl Kafka {
    pub(super) fn stall(&self) -> MutexGuard<'_, Stall> {
        lock(&self.stall)
    }

    pub(super) fn needs_producer_check(&self) -> bool {
        self.stall().needs_check
    }

    /// Replaces the producer if a send has failed and the producer cannot recover. No worker sends in the meantime.
    pub(super) async fn replace_producer_if_needed(&self) -> anyhow::Result<()> {
        if !self.needs_producer_check() {
            return Ok(());
        }
        let mut producer = self.producer.write().await;
        // Another worker may have done the check while this one waited.
        if !self.needs_producer_check() {
            return Ok(());
        }
        block_in_place(|| {
            if let Some(why) = self.check_producer(&producer) {
                let health = &self.source.health;
                health.log(&format!("replacing the Kafka producer: {why}"));
                // This destroys the old producer and its queue before the new one sends.
                *producer = create(&self.topic, &self.log)?;
                *self.stall() = Stall::default();
            }
            Ok(())
        })
    }

    /// Returns the reason why the producer cannot recover, if there is one.
    fn check_producer(&self, producer: &FutureProducer<Log>) -> Option<String> {
        // Waits for the requests in flight. A producer that never finishes them must still be checked.
        let _ = producer.flush(REQUEST_TIMEOUT);
        if let Some((_, why)) = producer.client().fatal_error() {
            return Some(why);
        }
        let leaders_answer = leaders_answer(producer, &self.topic);
        let has_stalled = self.stall().record_check(leaders_answer);
        has_stalled.then(|| "the brokers answer, but do not store its messages".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail_and_check(stall: &mut Stall, leaders_answer: bool) -> bool {
        stall.record_send(true);
        assert!(stall.needs_check);
        let has_stalled = stall.record_check(leaders_answer);
        assert!(!stall.needs_check);
        has_stalled
    }

    #[test]
    fn producer_stalls_only_if_a_send_fails_between_two_answered_checks() {
        let mut stall = Stall::default();
        for leaders_answer in [false, false, true, false, true] {
            assert!(!fail_and_check(&mut stall, leaders_answer));
        }
        stall.record_send(false);
        assert!(!stall.needs_check);
        assert!(!fail_and_check(&mut stall, true));
        assert!(fail_and_check(&mut stall, true));
    }
}
