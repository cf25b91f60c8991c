//! Removes rows from the topic whose deletes the sink has missed.
//!
//! A consumer that is rewound to the existing rows, or created again, skips the deletes before its new position. A compacted
//! topic would keep those rows forever. So before the sink delivers the existing rows, it *prunes* the topic:
//!
//! 1. It reads the topic, and collects the keys whose last message is a value of this sink's keyspace and key prefix.
//!    It stops if any of them comes from an unrelated keyspace (`origin.rs`).
//! 2. It scans the database, and drops the keys that exist.
//! 3. It writes a tombstone for each remaining key.
//!
//! No progress is stored. A sink that is killed while it prunes has not acknowledged an existing row, so it receives a row again
//! and starts over. An empty database delivers no row, so the sink checks for that case at startup.
//!
//! Another sink with the same name may already be delivering. Two rules protect its messages. A message from the consumer's
//! current generation is never pruned, because the consumer will deliver any later delete of its row. And the topic is read
//! again before each group of tombstones.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::{Arc, MutexGuard};

use anyhow::{Context as _, bail};
use hansa_client::{Change, Start};
use rdkafka::Message as _;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Headers as _};

use super::Kafka;
use super::message::{self, GENERATION_HEADER, Message, ORIGIN_HEADER, SCOPE_HEADER};
use super::reader::Reader;
use crate::event;
use crate::follow::Restore;
use crate::health::Dependency;
use crate::lock::lock;
use crate::member::{Contact, Position, Verdict};

/// The number of tombstones that are sent at once.
const TOMBSTONES_AT_ONCE: usize = 1000;

/// The last position for which this process has prepared the topic.
#[derive(Clone, Copy)]
pub(super) struct Prepared {
    generation: Option<u64>,
    is_pruned: bool,
}

impl Prepared {
    fn covers(self, position: Position) -> bool {
        self.generation == position.generation && (self.is_pruned || !position.has_rows)
    }
}

/// A temporary error of Kafka.
#[derive(Debug)]
struct Unavailable(String);

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot check the topic for deleted rows: {}", self.0)
    }
}

impl std::error::Error for Unavailable {}

/// The Kafka user may not read the topic.
#[derive(Debug)]
struct Unreadable;

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "cannot check the topic for rows that were deleted in Hansa, because the Kafka user \
             may not read it: grant the user Read on the topic, or set `prune = false` to leave \
             such rows in the topic",
        )
    }
}

impl std::error::Error for Unreadable {}

/// Whether the sink only warns about a failure to prune. A configuration that does not request pruning must work with
/// a Kafka user that may only write.
fn is_tolerated(error: &anyhow::Error, prune: Option<bool>) -> bool {
    prune.is_none() && error.is::<Unreadable>()
}

fn read_error(error: KafkaError) -> anyhow::Error {
    match error.rdkafka_error_code() {
        Some(RDKafkaErrorCode::TopicAuthorizationFailed) => Unreadable.into(),
        _ => Unavailable(error.to_string()).into(),
    }
}

/// The keys whose last message in the topic may be outdated.
struct Candidates {
    source: String,
    subject_prefix: String,
    /// Takes the place of the prefix if the sink uses pseudonyms.
    scope: Option<String>,
    generation: Option<String>,
    /// Each key with the origin of its last message, if that message has one.
    keys: HashMap<Vec<u8>, Option<Arc<str>>>,
    /// One copy of each origin, which many keys share.
    origins: HashSet<Arc<str>>,
}

impl Candidates {
    fn update(&mut self, message: &BorrowedMessage<'_>) {
        let Some(key) = message.key() else {
            return;
        };
        let subject = header(message, "ce_subject");
        let has_prefix = subject.is_some_and(|it| it.starts_with(&self.subject_prefix));
        let is_ours = header(message, "ce_source") == Some(self.source.as_str())
            && header(message, SCOPE_HEADER) == self.scope.as_deref()
            && (has_prefix || self.scope.is_some());
        let is_recent = self.generation.is_some()
            && header(message, GENERATION_HEADER) == self.generation.as_deref();
        if is_ours && !is_recent && message.payload().is_some() {
            let origin = header(message, ORIGIN_HEADER).map(|it| self.shared_origin(it));
            self.keys.insert(key.to_vec(), origin);
        } else {
            self.keys.remove(key);
        }
    }

    fn shared_origin(&mut self, origin: &str) -> Arc<str> {
        let known = self.origins.get(origin).cloned();
        let shared = known.unwrap_or_else(|| Arc::from(origin));
        self.origins.insert(Arc::clone(&shared));
        shared
    }
}

fn header<'a>(message: &'a BorrowedMessage<'_>, name: &str) -> Option<&'a str> {
    let header = message.headers()?.iter().find(|it| it.key == name)?;
    str::from_utf8(header.value?).ok()
}

impl Kafka {
    fn prepared(&self) -> MutexGuard<'_, Option<Prepared>> {
        lock(&self.prepared)
    }

    pub(super) fn needs_pruning_check(&self, position: Position) -> bool {
        self.topic.prune != Some(false) && !self.prepared().is_some_and(|it| it.covers(position))
    }

    /// Prunes the topic if the consumer may have skipped deletes. No worker delivers changes in the meantime.
    pub(super) async fn prune_if_needed(&self, position: Position) -> anyhow::Result<()> {
        let _preparing = self.preparing.lock().await;
        if !self.needs_pruning_check(position) {
            return Ok(());
        }
        let before = self.prepared().take();
        // Waits for the deliveries in flight.
        drop(self.producer.write().await);
        // A restore changes the origin, and also the generation.
        let origin = self.own_origin().await?;
        *self.origin.lock().await = Some(origin);
        let is_rewound = before.is_some_and(|it| it.generation != position.generation);
        let is_pruned = position.has_rows || is_rewound || self.scan_rows(|_| false).await?;
        if is_pruned {
            let is_temporary = |error: &anyhow::Error| error.is::<Unavailable>();
            let prune = || self.prune(position);
            let health = &self.source.health;
            match health
                .wait_out(Dependency::Destination, is_temporary, prune)
                .await
            {
                Err(error) if is_tolerated(&error, self.topic.prune) => {
                    health.log(&format!("warning: {error}"));
                }
                outcome => outcome?,
            }
        }
        *self.prepared() = Some(Prepared {
            generation: position.generation,
            is_pruned,
        });
        Ok(())
    }

    /// Fails if the topic contains rows of an unrelated keyspace, unless the sink never prunes.
    pub(super) async fn check_topic(&self, restore: Option<Restore>) -> anyhow::Result<()> {
        if self.topic.prune == Some(false) {
            return Ok(());
        }
        let is_temporary = |error: &anyhow::Error| error.is::<Unavailable>();
        let read = || self.read_keys(None, restore);
        let health = &self.source.health;
        match health
            .wait_out(Dependency::Destination, is_temporary, read)
            .await
        {
            // The attempt to prune logs the warning.
            Err(error) if is_tolerated(&error, self.topic.prune) => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    /// Returns the keys that may be outdated, after a check of their origins. The reader is at the end of the topic.
    async fn read_keys(
        &self,
        generation: Option<u64>,
        restore: Option<Restore>,
    ) -> anyhow::Result<(Reader<'_>, HashSet<Vec<u8>>)> {
        let mut candidates = Candidates {
            source: event::source(&self.source.keyspace),
            subject_prefix: event::text(self.source.key_prefix.as_bytes()),
            scope: self.source.pseudonym_scope(),
            generation: generation.map(|it| it.to_string()),
            keys: HashMap::new(),
            origins: HashSet::new(),
        };
        let mut reader = Reader::open(&self.topic, &self.log).map_err(super::settings::refusal)?;
        let read = reader.catch_up(|it| candidates.update(it)).await;
        read.map_err(read_error)?;
        let origins = candidates.keys.values().flatten().cloned().collect();
        self.check_origins(origins, restore).await?;
        Ok((reader, candidates.keys.into_keys().collect()))
    }

    async fn prune(&self, position: Position) -> anyhow::Result<()> {
        let restore = position.restore;
        let (mut reader, mut stale) = self.read_keys(position.generation, restore).await?;
        if stale.is_empty() {
            return Ok(());
        }
        let health = &self.source.health;
        health.log(&format!(
            "checking whether {} row(s) of the topic still exist",
            stale.len()
        ));
        let keep = |row: &Change| {
            stale.remove(&message::key_of(row));
            !stale.is_empty()
        };
        self.scan_rows(keep).await?;
        let mut removed = 0;
        while !stale.is_empty() {
            let read = reader.catch_up(|it| {
                if let Some(key) = it.key() {
                    stale.remove(key);
                }
            });
            read.await.map_err(read_error)?;
            let mut tombstones = Vec::new();
            for key in stale.extract_if(|_| true).take(TOMBSTONES_AT_ONCE) {
                tombstones.push(Message::tombstone(&self.source.keyspace, key, restore));
            }
            self.write_tombstones(&tombstones).await?;
            removed += tombstones.len();
        }
        health.log(&format!("removed {removed} deleted row(s) from the topic"));
        Ok(())
    }

    async fn write_tombstones(&self, tombstones: &[Message]) -> anyhow::Result<()> {
        self.replace_producer_if_needed().await?;
        let outcome = self.produce(tombstones).await;
        if let Contact::Unavailable { why, .. } = outcome.contact {
            return Err(Unavailable(why).into());
        }
        for verdict in outcome.verdicts {
            match verdict {
                Verdict::Delivered | Verdict::Filtered => {}
                Verdict::Postponed => return Err(Unavailable(super::UNCONFIRMED.to_owned()).into()),
                Verdict::Failed { why, .. } => bail!(
                    "the topic rejects the tombstone of a deleted row ({why}): change the \
                     topic's settings, or set `prune = false` to leave such rows in the topic"
                ),
            }
        }
        Ok(())
    }

    /// Visits the existing rows, without their values, for as long as `visit` returns true. Returns whether the scan was completed.
    async fn scan_rows(
        &self,
        mut visit: impl FnMut(&Change) -> bool + Send,
    ) -> anyhow::Result<bool> {
        let mut rows = self.source.follow_keys(&self.client, Start::Rows);
        loop {
            let page = rows.next().await.context("cannot scan the existing rows")?;
            for change in &page.changes {
                if !event::is_gone(change) && !visit(change) {
                    return Ok(false);
                }
            }
            if !page.more {
                return Ok(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_read_permission_stops_only_a_sink_that_requests_pruning() {
        let error = |code| read_error(KafkaError::MessageConsumption(code));
        let denied = error(RDKafkaErrorCode::TopicAuthorizationFailed);
        assert!(is_tolerated(&denied, None));
        assert!(!is_tolerated(&denied, Some(true)));
        assert!(!is_tolerated(
            &error(RDKafkaErrorCode::AllBrokersDown),
            None
        ));
    }
}
