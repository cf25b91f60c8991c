//! Named consumers: change streams whose position the cluster stores, similar to Kafka consumer groups.
//!
//! Workers fetch changes with `Kv.Pull` and acknowledge them with `Kv.Ack`. Delivery is at least once. The nodes from which workers pull
//! are the consumer's *members*. The keyspace's shards are divided into *slices*, each with its own position. A failing change is
//! *parked*: it is copied aside and retried, so that the position can advance. After its last attempt, it becomes a *dead letter*.
//! [`state`] defines the protocol, and has no I/O. The other files add the storage, timers and request handling.
//!
//! # Reading order
//!
//! 1. `consumers/state.rs`: the protocol, including retries.
//! 2. This file: `Kv.Consumers`, which creates, lists, rewinds and deletes consumers.
//! 3. `consumers/pull.rs`: `Kv.Pull` and `Kv.Ack`.
//! 4. `consumers/member.rs`: the tasks that renew a node's lease, read changes and save progress.
//! 5. `consumers/dead_letters.rs`: storage of changes that have used up their attempts.
//! 6. `consumers/parked.rs`: storage of failing changes that are still being retried.
//! 7. `consumers/replaced.rs`: the warning about a consumer that a worker has created again after a restore.
//! 8. `consumers/purged.rs`: consumers whose keyspace was dropped or purged.

mod dead_letters;
mod member;
mod parked;
mod pull;
mod purged;
mod replaced;
mod state;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyspaceId, Row, prefix_end, sort_prefix};
use hansa_consistency::limits::SCAN_ROWS_MAX;
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason, Scan};
use hansa_consistency::session::Context;
use hansa_proto::v1;
use hansa_proto::v1::consumers_request::Action;

pub(crate) use self::member::Members;
pub(crate) use self::state::Spec;
use self::state::{ResumePoint, Slice, Stored};
use crate::access::Principal;
use crate::access::grant::{Need, Verb};
use crate::dates::Dates;
use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::{
    CONSUMER_NAME_BYTES_MAX, CONSUMER_SLICES, CONSUMER_SLICES_MAX, CONSUMER_TRIES, CONSUMERS_MAX,
    CONSUMERS_WATCHED_EVERY,
};
use crate::lock::lock;
use crate::service::Service;
use crate::service::kv::TransportTimeout;
use crate::service::kv::parts;
use crate::wire;

/// The partition key of all consumers in [`KeyspaceId::SYSTEM`]; their names are the sort keys.
const KEY: &[u8] = b"consumer";

impl Service {
    pub(in crate::service) async fn consumers(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::ConsumersRequest,
        within: TransportTimeout,
    ) -> Result<v1::ConsumersReply, Failure> {
        let deadline_ms = request.options.as_ref().map_or(0, |it| it.deadline_ms);
        let deadline = self.after(wire::budget(deadline_ms, within)?);
        let name = &request.name;
        let (level, found) = match &request.action {
            None if name.is_empty() => (v1::Level::Eventual, self.all_consumers(deadline).await?),
            action => {
                let stored = match action {
                    None => self.known_consumer(name, deadline).await.map(Some),
                    Some(Action::Create(spec)) => {
                        let from = request.from.as_ref();
                        self.create(principal, name, spec, from, deadline)
                            .await
                            .map(Some)
                    }
                    Some(action) => self.alter(principal, &request, action, deadline).await,
                };
                let found = stored?.map(|it| (name.clone(), it));
                (v1::Level::Strong, found.into_iter().collect())
            }
        };
        let now_ms = self.driver.now().wall_ms;
        Ok(v1::ConsumersReply {
            header: Some(self.own_header(level, &Context::new(), None)),
            consumers: found
                .into_iter()
                .map(|(name, stored)| described(name, stored, now_ms))
                .collect(),
        })
    }

    /// Creates a consumer. Repeating the definition of an existing consumer changes nothing, and requires only the permission to
    /// pull. A consumer whose keyspace was purged counts as missing.
    async fn create(
        self: &Arc<Service>,
        principal: &Principal,
        name: &str,
        spec: &v1::ConsumerSpec,
        from: Option<&v1::consumers_request::From>,
        deadline: Duration,
    ) -> Result<Stored, Failure> {
        let spec = self.checked(spec)?;
        let same = |found: Stored| match found.spec == spec {
            true => Ok(found),
            false => Err(Failure::consumer_exists()),
        };
        let mut is_new_name = true;
        // A consumer that the caller may not see gives the same error as a missing consumer.
        if let Some((found, _)) = self.consumer(name, deadline).await? {
            if !self.is_obsolete(&found) && self.shows_consumer(principal, &found.spec) {
                return same(found);
            }
            is_new_name = false;
        }
        self.permit(principal, Need::to(Verb::Operate))?;
        if is_new_name && self.all_consumers(deadline).await?.len() >= CONSUMERS_MAX {
            let message = format!(
                "the cluster already has the maximum of {CONSUMERS_MAX} consumers; delete a \
                 consumer first"
            );
            return Err(Failure::invalid("name", message));
        }
        let place = self.start_position(&spec, from, deadline).await?;
        let mut new = Stored::new(
            spec.clone(),
            &place,
            rand::random(),
            self.driver.now().wall_ms,
        );
        let source = self.target(&spec.keyspace)?.id;
        new.since = Some((source.0, self.hlc().ms()));
        if matches!(from, None | Some(v1::consumers_request::From::Rows(false))) {
            new.replaced_lost_ms = self.time_if_recently_restored(source);
        }
        let write = self.insert_consumer(name, &new, deadline);
        match self
            .recorded(principal, "create_consumer", None, name.to_owned(), write)
            .await?
        {
            None => Ok(new),
            Some(found) => same(found),
        }
    }

    /// Stores a new consumer, unless another one has its name and is not obsolete. Returns that other consumer.
    async fn insert_consumer(
        &self,
        name: &str,
        new: &Stored,
        deadline: Duration,
    ) -> Result<Option<Stored>, Failure> {
        let mut expect = Expect::Absent;
        while !self
            .store_consumer(name, expect, Some(new), deadline)
            .await?
        {
            expect = match self.consumer(name, deadline).await? {
                Some((found, _)) if !self.is_obsolete(&found) => return Ok(Some(found)),
                Some((_, expect)) => expect,
                None => Expect::Absent,
            };
        }
        Ok(None)
    }

    /// Whether the caller may learn that a consumer exists, which requires the permission to list consumers or to scan its keys.
    fn shows_consumer(&self, principal: &Principal, spec: &Spec) -> bool {
        let names = self.names();
        let may = |need: Need<'_>| principal.check(&names, need).is_ok();
        let id = names.keyspace(&spec.keyspace).map(|(id, ..)| id);
        may(Need::to(Verb::Status))
            || id.is_some_and(|id| may(Need::to(Verb::Scan).of(id, &spec.key_prefix)))
    }

    /// Validates a consumer's definition and fills in its defaults.
    fn checked(&self, spec: &v1::ConsumerSpec) -> Result<Spec, Failure> {
        let source = self.target(&spec.keyspace)?;
        let most = CONSUMER_SLICES_MAX.min(source.policy.shards.into());
        if spec.slices > most {
            let message = format!(
                "the consumer would have {} slices, but this keyspace allows {most} at most",
                spec.slices
            );
            return Err(Failure::invalid("create.slices", message));
        }
        let or = |given: u32, default: u32| if given == 0 { default } else { given };
        let checked = Spec {
            keyspace: spec.keyspace.clone(),
            key_prefix: spec.key_prefix.to_vec(),
            without_parts: spec.without_parts,
            current_only: spec.current_only,
            level: match spec.level {
                0 => v1::Level::Eventual.into(),
                level => level,
            },
            writers_only: spec.writers_only,
            slices: or(spec.slices, CONSUMER_SLICES.min(most)),
            tries: or(spec.tries, CONSUMER_TRIES),
            dead_letters: spec.dead_letters.clone(),
        };
        let mut routed = checked.changes(0, None);
        parts::route_changes(&self.names(), &mut routed)?;
        if routed.keyspace != spec.keyspace {
            let message = format!(
                "these keys are stored in part `{}`; use that part as the consumer's keyspace",
                routed.keyspace
            );
            return Err(Failure::invalid("create.keyspace", message));
        }
        self.check_dead_letters(source.id, &spec.dead_letters)?;
        Ok(checked)
    }

    /// Returns the start position of all slices, after checking that changes can be read from there.
    async fn start_position(
        &self,
        spec: &Spec,
        from: Option<&v1::consumers_request::From>,
        deadline: Duration,
    ) -> Result<ResumePoint, Failure> {
        use v1::consumers_request::From as RequestedStart;
        let (names, source) = (self.names(), self.target(&spec.keyspace)?.id);
        let is_restricted = names.keyspace_names(source).is_some_and(|it| it.restricted);
        let with_rows = from == Some(&RequestedStart::Rows(true));
        let refused = match with_rows {
            // The keys of a restricted keyspace must stay in its regions. But a cursor that lists existing rows contains a row's key, and
            // is saved in the consumer's register, which other regions also store.
            true if is_restricted => Some(
                "a consumer of a restricted keyspace cannot start with the existing rows, \
                 because its saved position would store keys outside the allowed regions",
            ),
            true if spec.level == v1::Level::Strong as i32 => Some(
                "a strong consumer cannot start with the existing rows, because its stream reads \
                 one row at a time",
            ),
            _ => None,
        };
        if let Some(why) = refused {
            return Err(Failure::invalid(
                "rows",
                format!("{why}; start from now or from a point in time"),
            ));
        }
        let time = match from {
            Some(RequestedStart::TimeMs(ms)) => {
                Some(ResumePoint::Time(Dates::of(&self.driver).start_of(*ms)))
            }
            None | Some(RequestedStart::Rows(_)) => None,
        };
        let mut request = spec.changes(0, time.as_ref());
        (request.slices, request.keys_only) = (1, true);
        let left = deadline.saturating_sub(self.driver.monotonic());
        request.options.get_or_insert_default().deadline_ms = (left.as_millis() as u32).max(1);
        let mut cursor = self.changes(request, None).await?.cursor;
        if with_rows {
            cursor = self.with_rows(&spec.keyspace, cursor)?;
        }
        Ok(time.unwrap_or(ResumePoint::Cursor(cursor)))
    }

    /// Rewinds a consumer, redelivers its dead letters, or deletes it. Returns its new state, or `None` after a deletion.
    async fn alter(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::ConsumersRequest,
        action: &Action,
        deadline: Duration,
    ) -> Result<Option<Stored>, Failure> {
        let name = &request.name;
        let spec = self.known_consumer(name, deadline).await?.spec;
        let (did, place) = match action {
            Action::Rewind(true) => {
                let place = self.start_position(&spec, request.from.as_ref(), deadline);
                ("rewind_consumer", Some(place.await?))
            }
            Action::Retry(true) if spec.dead_letters.is_empty() => {
                return Err(Failure::invalid(
                    "retry",
                    "the consumer has no dead-letter keyspace, so there is nothing to retry",
                ));
            }
            Action::Retry(true) => ("retry_consumer", None),
            Action::Delete(true) => ("delete_consumer", None),
            _ => {
                return Err(Failure::invalid(
                    "action",
                    "an action cannot be false; set it to true or omit it",
                ));
            }
        };
        let work = async {
            loop {
                let found = self.consumer(name, deadline).await?;
                let found = found.filter(|it| it.0.spec == spec);
                let (mut stored, expect) = found.ok_or_else(Failure::unknown_consumer)?;
                match &place {
                    Some(place) => {
                        stored.rewind(place, rand::random(), self.driver.now().wall_ms);
                        let source = self.target(&spec.keyspace)?.id.0;
                        if stored.since.is_some_and(|it| it.0 != source) {
                            stored.since = Some((source, self.hlc().ms()));
                        }
                    }
                    None => stored.retries += 1,
                }
                let left = Some(stored).filter(|_| !matches!(action, Action::Delete(_)));
                let write = self.store_consumer(name, expect, left.as_ref(), deadline);
                if write.await? {
                    return Ok(left);
                }
            }
        };
        self.recorded(principal, did, None, name.clone(), work)
            .await
    }

    /// Reads a consumer at level strong. Also returns the condition for a compare-and-set that replaces it.
    async fn consumer(
        &self,
        name: &str,
        deadline: Duration,
    ) -> Result<Option<(Stored, Expect)>, Failure> {
        let read = plain(Command::Get(row(name)?), Level::Strong, 0, deadline);
        match self.execute(read).await?.answer {
            Answer::Read {
                found: Found::Value(value),
                etag,
                ..
            } => Ok(Some((decode(name, &value)?, Expect::Etag(etag)))),
            _ => Ok(None),
        }
    }

    async fn known_consumer(&self, name: &str, deadline: Duration) -> Result<Stored, Failure> {
        let found = self.consumer(name, deadline).await?;
        found.map(|it| it.0).ok_or_else(Failure::unknown_consumer)
    }

    /// Writes or deletes a consumer. Returns `false` if it was changed concurrently.
    async fn store_consumer(
        &self,
        name: &str,
        expect: Expect,
        stored: Option<&Stored>,
        deadline: Duration,
    ) -> Result<bool, Failure> {
        let write = Command::CompareAndSet(row(name)?, expect, stored.map(Stored::encode));
        match self.execute(plain(write, Level::Strong, 0, deadline)).await {
            Err(failure) if failure.has_reason(Reason::ConditionFailed) => Ok(false),
            written => written.map(|_| true),
        }
    }

    /// Lists all consumers by name, with an eventual read.
    async fn all_consumers(&self, deadline: Duration) -> Result<Vec<(String, Stored)>, Failure> {
        let consumer = |(sort, value): (Bytes, Bytes)| {
            let name = String::from_utf8_lossy(&sort).into_owned();
            decode(&name, &value).map(|stored| (name, stored))
        };
        let rows = self.system_rows(KEY, deadline).await?;
        rows.into_iter().map(consumer).collect()
    }

    /// Returns the sort keys and values under a partition key of the system keyspace, as this region knows them.
    async fn system_rows(
        &self,
        key: &[u8],
        deadline: Duration,
    ) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        let first = sort_prefix(KeyspaceId::SYSTEM, 1, key, b"");
        let to = prefix_end(&first).ok_or_else(|| {
            Failure::internal(
                "internal error: the key range of the consumer list has no upper bound",
            )
        })?;
        let (mut all, mut from) = (Vec::new(), Some(first));
        while let Some(at) = from.take() {
            let scan = Command::Scan(Scan::ascending(
                KeyspaceId::SYSTEM,
                at,
                to.clone(),
                SCAN_ROWS_MAX,
            ));
            let page = self
                .execute(plain(scan, Level::Eventual, 0, deadline))
                .await?;
            let Answer::Page { rows, next } = page.answer else {
                return Err(Failure::internal(
                    "internal error: a scan returned an unexpected kind of reply",
                ));
            };
            for row in rows {
                if let (Some(parts), Found::Value(value)) = (row.row.parts(), row.found) {
                    all.push((parts.sort, value));
                }
            }
            from = next;
        }
        Ok(all)
    }

    /// Updates the consumers' metrics and deletes unused snapshots of parked changes, until the future is dropped. Every node does
    /// this, because a consumer from which no worker pulls has no member.
    pub(in crate::service) async fn watch_consumers(&self) {
        tokio::join!(self.update_consumer_metrics(), self.sweep_parked());
    }

    async fn update_consumer_metrics(&self) {
        loop {
            tokio::time::sleep(CONSUMERS_WATCHED_EVERY).await;
            if let Err(Failure { message, .. }) = self.survey_consumers().await {
                tracing::debug!(message, "cannot list consumers to update their metrics");
            }
        }
    }

    /// Reads all consumers, and updates their metrics and warnings.
    pub(crate) async fn survey_consumers(&self) -> Result<(), Failure> {
        let deadline = self.after(CONSUMERS_WATCHED_EVERY);
        let all = self.all_consumers(deadline).await?;
        let warnings = all.iter().filter_map(|(name, stored)| {
            let dropped = self.dropped_keyspace_warning(name, stored);
            dropped.or_else(|| self.backlog_warning(name, stored))
        });
        *lock(&self.streams.consumer_warnings) = warnings.collect();
        let now_ms = self.driver.now().wall_ms;
        let measured = |(name, stored): (String, Stored)| {
            let position_lag_ms = stored.position_lag_ms(now_ms);
            (described(name, stored, now_ms), position_lag_ms)
        };
        let all: Vec<_> = all.into_iter().map(measured).collect();
        self.metrics.streams.consumers(&all);
        Ok(())
    }

    /// A warning with advice for each consumer that has lost a keyspace or may have skipped a backlog.
    pub(in crate::service) fn consumer_warnings(&self) -> Vec<String> {
        lock(&self.streams.consumer_warnings).clone()
    }
}

/// Validates a consumer's name and returns its row. Names appear unescaped in metrics, logs and the keys of dead letters.
fn row(name: &str) -> Result<Row, Failure> {
    let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"-_.".contains(&it);
    if !(1..=CONSUMER_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
        let message = format!(
            "invalid consumer name; use 1 to {CONSUMER_NAME_BYTES_MAX} characters: letters, \
             digits, `-`, `_` and `.`"
        );
        return Err(Failure::invalid("", message));
    }
    let row = Row::new(KeyspaceId::SYSTEM, 1, KEY, name.as_bytes(), None);
    row.map_err(|error| Failure::internal(error.to_string()))
}

fn decode(name: &str, value: &[u8]) -> Result<Stored, Failure> {
    Stored::decode(value).map_err(|why| {
        Failure::internal(format!(
            "cannot decode the stored state of consumer `{name}`: {why}"
        ))
    })
}

fn described(name: String, stored: Stored, now_ms: u64) -> v1::ConsumerStatus {
    let slice = |it: &Slice| v1::ConsumerSlice {
        node: stored.holder(it, now_ms).map_or("", |it| it.0).to_owned(),
        lag_ms: stored.lag_ms(it, now_ms),
        failing: it.progress.failing,
        dead: it.progress.dead,
        late: it.progress.late,
        trouble: it.progress.trouble.clone(),
    };
    let slices = stored.slices.iter().map(slice).collect();
    let spec = stored.spec;
    v1::ConsumerStatus {
        name,
        since_ms: stored.since.map_or(0, |it| it.1),
        spec: Some(v1::ConsumerSpec {
            keyspace: spec.keyspace,
            key_prefix: spec.key_prefix.into(),
            without_parts: spec.without_parts,
            current_only: spec.current_only,
            level: spec.level,
            writers_only: spec.writers_only,
            slices: spec.slices,
            tries: spec.tries,
            dead_letters: spec.dead_letters,
        }),
        slices,
    }
}
