//! Reads a topic from its beginning, without joining a consumer group or committing offsets.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message as _, Offset, TopicPartitionList};
use tokio::task::{block_in_place, yield_now};

use super::Topic;
use super::log::Log;

/// The timeout of a request for metadata or offsets.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The time without a message after which reading fails. It is long, because a retry starts again from the beginning.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the reader polls before it yields, so that its task can be canceled.
const POLL_TIME: Duration = Duration::from_millis(100);

pub(super) struct Reader<'a> {
    consumer: BaseConsumer<Log>,
    topic: &'a str,
    /// The next offset to read in each partition.
    next: HashMap<i32, i64>,
}

impl<'a> Reader<'a> {
    pub(super) fn open(topic: &'a Topic, log: &Log) -> KafkaResult<Reader<'a>> {
        let log = Log {
            omits_setting_warnings: true,
            ..log.clone()
        };
        Ok(Reader {
            consumer: topic.reader_settings().create_with_context(log)?,
            topic: &topic.name,
            next: HashMap::new(),
        })
    }

    /// Visits the messages from the end of the previous call up to at least the current end of the topic.
    pub(super) async fn catch_up(
        &mut self,
        mut visit: impl FnMut(&BorrowedMessage<'_>) + Send,
    ) -> KafkaResult<()> {
        let mut ends = block_in_place(|| self.assign_unread())?;
        let mut progressed_at = Instant::now();
        while !ends.is_empty() {
            if block_in_place(|| self.poll(&mut ends, &mut visit))? {
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() > STALL_TIMEOUT {
                return Err(KafkaError::MessageConsumption(
                    RDKafkaErrorCode::OperationTimedOut,
                ));
            }
            yield_now().await;
        }
        // Otherwise librdkafka would keep fetching, and queue stale end-of-partition events for the next call.
        block_in_place(|| self.consumer.unassign())
    }

    /// Starts to fetch the partitions that have unread messages, and returns their end offsets.
    fn assign_unread(&self) -> KafkaResult<HashMap<i32, i64>> {
        let metadata = self
            .consumer
            .fetch_metadata(Some(self.topic), REQUEST_TIMEOUT)?;
        let (mut ends, mut unread) = (HashMap::new(), TopicPartitionList::new());
        for topic in metadata.topics() {
            match topic.error().map(RDKafkaErrorCode::from) {
                // A broker may create the topic when it receives the first message.
                None | Some(RDKafkaErrorCode::UnknownTopicOrPartition) => {}
                Some(code) => return Err(KafkaError::MetadataFetch(code)),
            }
            for partition in topic.partitions() {
                let id = partition.id();
                let (first, end) =
                    self.consumer
                        .fetch_watermarks(self.topic, id, REQUEST_TIMEOUT)?;
                let next = self.next.get(&id).map_or(first, |it| first.max(*it));
                if next < end {
                    unread.add_partition_offset(self.topic, id, Offset::Offset(next))?;
                    ends.insert(id, end);
                }
            }
        }
        if !ends.is_empty() {
            self.consumer.assign(&unread)?;
        }
        Ok(ends)
    }

    /// Polls for a short time, and removes the finished partitions from `ends`. Returns whether any message arrived.
    fn poll(
        &mut self,
        ends: &mut HashMap<i32, i64>,
        visit: &mut impl FnMut(&BorrowedMessage<'_>),
    ) -> KafkaResult<bool> {
        let (began, mut has_progressed) = (Instant::now(), false);
        while !ends.is_empty() && began.elapsed() < POLL_TIME {
            match self.consumer.poll(POLL_TIME) {
                Some(Ok(message)) => {
                    visit(&message);
                    let (partition, next) = (message.partition(), message.offset() + 1);
                    self.next.insert(partition, next);
                    if ends.get(&partition).is_some_and(|end| next >= *end) {
                        ends.remove(&partition);
                    }
                    has_progressed = true;
                }
                // The last offsets may belong to transaction markers or to messages that compaction has removed.
                Some(Err(KafkaError::PartitionEOF(partition))) => {
                    ends.remove(&partition);
                }
                // librdkafka looks up the group's coordinator, but fetching does not depend on the group.
                Some(Err(KafkaError::MessageConsumption(
                    RDKafkaErrorCode::GroupAuthorizationFailed,
                )))
                | None => {}
                Some(Err(error)) => return Err(error),
            }
        }
        Ok(has_progressed)
    }
}
