//! Handlers for reads and writes: get, put, delete, compare-and-set, update, atomic writes and batches.
//!
//! A handler receives a request that `service/request/serve.rs` has already authorized. It resolves the keyspace's name
//! to a `Target`, validates the fields, builds a `Command` for the core, and submits the command through `Service::execute`.
//! The core provides the consistency guarantee. The handler converts the core's answer to a reply, whose header reports
//! the level that was achieved.
//!
//! # Reading order
//!
//! 1. This file: start with `put` and `write`, then `get`.
//! 2. `kv/defaults.rs`: requests that specify no consistency level.
//! 3. `kv/preferences.rs`: reads with ranked consistency preferences.
//! 4. `kv/scan.rs`: paginated scans and index queries.
//! 5. `kv/bundle.rs`: several registers that are stored as one object.
//! 6. `kv/overlap.rs`: the size of the intersection of two sets.
//! 7. `kv/hot.rs`: sampling of the most requested keys.
//! 8. `kv/clear.rs`: deleting a whole partition key, set or map.
//! 9. `kv/commands.rs`: converting a write of one row to a command.
//! 10. `kv/batch_write.rs`: many independent writes in one request.
//! 11. `kv/parts.rs`: routing keys with certain prefixes to separate keyspaces, called *parts*.
//! 12. `kv/projection.rs`: the fields that a request may read and write.
//! 13. `kv/touch.rs`: extending the expiry of a register.

mod batch_write;
pub(super) mod bundle;
mod clear;
mod commands;
mod defaults;
mod hot;
mod overlap;
pub(crate) mod parts;
mod preferences;
pub(super) mod projection;
mod scan;
mod touch;

use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use hansa_consistency::key::KeyspaceId;
use hansa_consistency::limits::ATOMIC_CHANGES_MAX;
use hansa_consistency::register::fence::fence_of;
use hansa_consistency::request::{Answer, Applied, Command, Found, Level, Reply, Request};
use hansa_proto::v1;
use tokio::sync::{Semaphore, SemaphorePermit};

use self::hot::HotKeys;
use self::parts::part_for;
use self::preferences::ServedRead;
pub(super) use self::scan::index::QueriedIndex;
use super::Service;
use crate::failure::Failure;
use crate::limits::{BATCH_KEYS_MAX, BATCH_READS_MAX, BATCH_REPLY_BYTES_MAX};
use crate::wire::{self, Options, Target};

/// The part of a [`Service`] that serves reads and writes.
pub(super) struct KvState {
    /// Limits the number of keys that are read concurrently, across all unary `BatchGet` calls. Each `Pipe` (a client's request stream)
    /// has its own limit.
    batch_capacity: BatchCapacity,
    batch_writes: batch_write::Admission,
    hot: HotKeys,
}

impl KvState {
    pub(super) fn new() -> KvState {
        KvState {
            batch_capacity: BatchCapacity::default(),
            batch_writes: batch_write::Admission::default(),
            hot: HotKeys::new(Instant::now()),
        }
    }
}

/// The timeout that the transport sets for a request, if any.
pub(crate) type TransportTimeout = Option<Duration>;

/// The result of a write: its header, the new etag, and the value of a counter.
struct Written {
    header: v1::ReplyHeader,
    etag: bytes::Bytes,
    total: i64,
}

/// The fields of a write that determine when its value expires.
#[derive(Clone, Copy, Default)]
struct Lifetime {
    ttl: Option<Duration>,
    keeps_ttl: bool,
}

impl Lifetime {
    fn new(ttl_ms: u64, keeps_ttl: bool) -> Result<Lifetime, Failure> {
        let ttl = wire::ttl(ttl_ms)?;
        Ok(Lifetime { ttl, keeps_ttl })
    }

    fn apply_to(self, request: Request) -> Request {
        Request {
            ttl: self.ttl,
            keeps_ttl: self.keeps_ttl,
            ..request
        }
    }
}

impl Service {
    /// The limit on concurrently read keys that all unary batch reads share.
    pub(crate) fn batch_capacity(&self) -> &BatchCapacity {
        &self.kv.batch_capacity
    }

    pub(super) fn hot_keys(&self) -> &HotKeys {
        &self.kv.hot
    }

    /// Builds the header of a reply that achieved this consistency level.
    pub(super) fn header_at(&self, level: v1::Level, reply: &Reply) -> v1::ReplyHeader {
        let (context, hlc) = (&reply.context, reply.hlc);
        wire::header(
            &self.names(),
            self.node,
            level,
            context,
            hlc,
            &reply.receipt,
        )
    }

    /// Parses and validates the options of a write.
    fn write_options(
        &self,
        options: Option<v1::RequestOptions>,
        default_level: Level,
        within: TransportTimeout,
    ) -> Result<Options, Failure> {
        let now = self.driver.now();
        let options = wire::options(&self.names(), now, options, default_level, within)?;
        if options.is_lowered() {
            let message = "the levels bounded and sla apply only to reads; write at level \
                           eventual, session or strong";
            return Err(Failure::level_not_supported(message));
        }
        Ok(options)
    }

    /// Builds the core's request for a write.
    fn write_request(
        &self,
        target: Target,
        command: Command,
        lifetime: Lifetime,
        options: Option<v1::RequestOptions>,
        default_level: Level,
        within: TransportTimeout,
    ) -> Result<Request, Failure> {
        debug_assert_eq!(
            command.row().map(|row| row.shard().keyspace),
            Some(target.id)
        );
        self.kv.hot.note(&command);
        let is_conditional = matches!(command, Command::CompareAndSet(..));
        self.check_default_unchanged(target, is_conditional, options.as_ref())?;
        let options = self.write_options(options, default_level, within)?;
        Ok(lifetime.apply_to(options.request(command)))
    }

    /// An `async fn` would keep the arguments in the future, which is copied for every request.
    fn write(
        &self,
        target: Target,
        command: Command,
        lifetime: Lifetime,
        options: Option<v1::RequestOptions>,
        default_level: Level,
        within: TransportTimeout,
    ) -> impl Future<Output = Result<Written, Failure>> {
        let request = self.write_request(target, command, lifetime, options, default_level, within);
        async move {
            let request = request?;
            let reply = self.execute(request).await?;
            self.written(reply)
        }
    }

    fn written(&self, reply: Reply) -> Result<Written, Failure> {
        let header = self.header_at(wire::reached(reply.level, None), &reply);
        match reply.answer {
            Answer::Written { etag, total } => Ok(Written {
                header: v1::ReplyHeader {
                    fence: fence(reply.level, &etag),
                    ..header
                },
                etag,
                total,
            }),
            _ => Err(Failure::internal(
                "internal error: a write returned an unexpected kind of reply",
            )),
        }
    }

    pub(crate) async fn get(
        &self,
        request: v1::GetRequest,
        within: TransportTimeout,
    ) -> Result<v1::GetReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let row = target.row(
            &request.key,
            &request.sort,
            request.element.as_deref(),
            request.field.as_ref(),
        )?;
        let (now, default) = (self.driver.now(), target.default_level);
        let names = self.names();
        let options = wire::options(&names, now, request.options, default, within)?;
        let served = self.read(&options, row).await?;
        let mut header = self.read_header(&served);
        let (found, etag, expires_at_ms) = read(served.reply.answer)?;
        let found = target.part(found, &request.sort)?;
        header.fence = fence_of_read(served.reply.level, &found, &etag);
        Ok(v1::GetReply {
            header: Some(header),
            found: found != Found::Nothing,
            content: wire::content!(get_reply, found),
            etag,
            expires_at_ms,
        })
    }

    pub(crate) async fn put(
        &self,
        mut request: v1::PutRequest,
        within: TransportTimeout,
    ) -> Result<v1::PutReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let command = target.put_command(&mut request)?;
        let default = target.write_level();
        let lifetime = Lifetime::new(request.ttl_ms, request.keep_ttl)?;
        let done = self.write(target, command, lifetime, request.options, default, within);
        done.await.map(|done| v1::PutReply {
            header: Some(done.header),
            etag: done.etag,
        })
    }

    pub(crate) async fn delete(
        &self,
        request: v1::DeleteRequest,
        within: TransportTimeout,
    ) -> Result<v1::DeleteReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let command = target.delete_command(&request)?;
        let default = target.write_level();
        let lifetime = Lifetime::default();
        let done = self.write(target, command, lifetime, request.options, default, within);
        done.await.map(|done| v1::DeleteReply {
            header: Some(done.header),
            etag: done.etag,
        })
    }

    pub(crate) async fn compare_and_set(
        &self,
        mut request: v1::CompareAndSetRequest,
        within: TransportTimeout,
    ) -> Result<v1::CompareAndSetReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let command = target.compare_and_set_command(&mut request)?;
        let lifetime = Lifetime::new(request.ttl_ms, request.keep_ttl)?;
        let options = request.options;
        // A compare-and-set works only at level strong, so the request may omit the level.
        let done = self.write(target, command, lifetime, options, Level::Strong, within);
        done.await.map(|done| v1::CompareAndSetReply {
            header: Some(done.header),
            etag: done.etag,
        })
    }

    pub(crate) async fn update(
        &self,
        request: v1::UpdateRequest,
        within: TransportTimeout,
    ) -> Result<v1::UpdateReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let command = target.update_command(&request)?;
        let default = target.default_level;
        let counts = commands::has_total(&command);
        let lifetime = Lifetime::default();
        let done = self.write(target, command, lifetime, request.options, default, within);
        done.await.map(|done| v1::UpdateReply {
            header: Some(done.header),
            etag: done.etag,
            total: counts.then_some(done.total),
        })
    }

    pub(crate) async fn atomic(
        &self,
        request: v1::AtomicRequest,
        within: TransportTimeout,
    ) -> Result<v1::AtomicReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let key = target.any_row(&request.key, b"", None)?;
        let count = request.changes.len();
        if !(1..=ATOMIC_CHANGES_MAX).contains(&count) {
            let message =
                format!("the request has {count} changes, but must have 1 to {ATOMIC_CHANGES_MAX}");
            return Err(Failure::invalid("changes", message));
        }
        let command = match target.is_bundle() {
            true => Command::Alter(key, target.alteration(&request)?),
            false if request.conditions.is_empty() && request.expect_etag.is_none() => {
                let changes = request.changes.into_iter();
                let changes = changes.map(|change| wire::change(&target, &request.key, change));
                Command::Atomic(key, changes.collect::<Result<_, _>>()?)
            }
            false => {
                let message = "an atomic write can have conditions only in a keyspace of type \
                               bundle; remove the conditions or use a bundle";
                return Err(Failure::wrong_type("conditions", message));
            }
        };
        let default = target.write_level();
        let lifetime = Lifetime::new(request.ttl_ms, request.keep_ttl)?;
        let done = self.write(target, command, lifetime, request.options, default, within);
        done.await.map(|done| v1::AtomicReply {
            header: Some(done.header),
            etag: done.etag,
        })
    }

    /// The strongest default level among the keyspaces that store the keys of a batch. Keyspace `id` may route keys with certain prefixes
    /// to other keyspaces (its *parts*), which have their own default levels.
    pub(super) fn default_of_batch(&self, id: KeyspaceId, batch: &v1::BatchGetRequest) -> Level {
        let keys = batch.keys.iter().take(BATCH_KEYS_MAX);
        let names = self.names();
        let levels = keys.map(|it| self.default_levels().of(names.part_for(id, &it.key)));
        levels.max().unwrap_or(Level::Eventual)
    }

    /// Reads the keys concurrently. The permits of `room` limit the number of open reads.
    pub(crate) async fn batch_get(
        &self,
        request: v1::BatchGetRequest,
        within: TransportTimeout,
        room: &BatchCapacity,
    ) -> Result<v1::BatchGetReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let count = request.keys.len();
        if !(1..=BATCH_KEYS_MAX).contains(&count) {
            let message =
                format!("the request has {count} keys, but must have 1 to {BATCH_KEYS_MAX}");
            return Err(Failure::invalid("keys", message));
        }
        let (now, default) = (
            self.driver.now(),
            self.default_of_batch(target.id, &request),
        );
        let names = self.names();
        let options = wire::options(&names, now, request.options, default, within)?;
        let row = |key: &v1::BatchKey| {
            let (element, field) = (key.element.as_deref(), key.field.as_ref());
            let part = part_for(&names, target.id, &key.key)?;
            let part = self.target(names.keyspace_name(part))?;
            part.row(&key.key, &key.sort, element, field)
        };
        let rows: Vec<_> = request
            .keys
            .iter()
            .map(row)
            .collect::<Result<_, Failure>>()?;
        let _room = self.room_for(count, &options, room.of(&options)).await?;
        let mut replies = FuturesOrdered::new();
        for row in rows {
            replies.push_back(self.read(&options, row));
        }
        let mut batch = Batch::default();
        let mut keys = request.keys.iter();
        while let Some(reply) = replies.next().await {
            // Returning at the first failure, or when the reply gets too large, drops and so cancels the remaining reads.
            let sort = keys.next().map_or(&[][..], |key| &key.sort);
            batch.add(reply?, &|found| target.part(found, sort))?;
        }
        Ok(v1::BatchGetReply {
            header: batch.sum.map(|sum| self.read_header(&sum)),
            rows: batch.rows,
        })
    }

    /// Waits for the capacity to hold the values of `keys` more keys.
    async fn room_for<'a>(
        &self,
        keys: usize,
        options: &Options,
        room: &'a Semaphore,
    ) -> Result<SemaphorePermit<'a>, Failure> {
        let left = options.deadline.saturating_sub(self.driver.monotonic());
        // A read with ranked consistency preferences may read a key at several levels concurrently (`kv/preferences.rs`), and each of those
        // reads holds a value in memory.
        let racing = options.wishes.iter().filter(|wish| wish.races()).count();
        let values = (keys * racing.max(1)).min(BATCH_READS_MAX);
        match tokio::time::timeout(left, room.acquire_many(values as u32)).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) => Err(Failure::internal(
                "internal error: the semaphore that limits batch reads was closed",
            )),
            Err(_) => Err(Failure::late(Applied::No)),
        }
    }
}

/// Limits the keys that are read concurrently by the batches of one Pipe, or by all unary batches. Eventual reads have their own
/// semaphore, because other reads may wait for distant or unreachable regions.
pub(crate) struct BatchCapacity {
    pub(crate) eventual: Semaphore,
    pub(crate) others: Semaphore,
}

impl Default for BatchCapacity {
    fn default() -> BatchCapacity {
        BatchCapacity {
            eventual: Semaphore::new(BATCH_READS_MAX),
            others: Semaphore::new(BATCH_READS_MAX),
        }
    }
}

impl BatchCapacity {
    fn of(&self, options: &Options) -> &Semaphore {
        match options.level {
            Level::Eventual if !options.is_lowered() => &self.eventual,
            Level::Eventual | Level::Session | Level::Strong => &self.others,
        }
    }
}

/// The rows of a batch so far, and the weakest consistency guarantee among their reads.
#[derive(Default)]
struct Batch {
    sum: Option<ServedRead>,
    rows: Vec<v1::BatchRow>,
    /// The total size of the values.
    bytes: usize,
}

impl Batch {
    /// Adds the next row. If the row is a bundle (several registers stored as one object), `part` selects the requested register. Fails
    /// if the values get too large for one reply.
    fn add(
        &mut self,
        served: ServedRead,
        part: &dyn Fn(Found) -> Result<Found, Failure>,
    ) -> Result<(), Failure> {
        match &mut self.sum {
            // The clone shares the value and does not copy it.
            None => self.sum = Some(served.clone()),
            Some(sum) => sum.join(&served),
        }
        let (found, etag, expires_at_ms) = read(served.reply.answer)?;
        let found = part(found)?;
        self.bytes += found.size();
        if self.bytes > BATCH_REPLY_BYTES_MAX {
            return Err(Failure::reply_too_large());
        }
        self.rows.push(v1::BatchRow {
            fence: fence_of_read(served.reply.level, &found, &etag),
            found: found != Found::Nothing,
            content: wire::content!(batch_row, found),
            etag,
            expires_at_ms,
        });
        Ok(())
    }
}

/// Returns the *fencing number* in an etag: a fencing token that rises with every strong write to the register. Returns 0 if the etag has
/// none, or if the level is not strong.
fn fence(level: Level, etag: &[u8]) -> u64 {
    fence_of(etag)
        .filter(|_| level == Level::Strong)
        .unwrap_or(0)
}

/// The fencing number of a read. An absent row has none, because its tombstone may have been collected.
fn fence_of_read(level: Level, found: &Found, etag: &[u8]) -> u64 {
    match found {
        Found::Value(_) => fence(level, etag),
        _ => 0,
    }
}

/// Returns the content of a read, its etag, and its expiry time in Unix milliseconds.
fn read(answer: Answer) -> Result<(Found, bytes::Bytes, u64), Failure> {
    match answer {
        Answer::Read {
            found,
            etag,
            expires_at,
        } => Ok((found, etag, expires_at.ms_rounded_up())),
        _ => Err(Failure::internal(
            "internal error: a read returned an unexpected kind of reply",
        )),
    }
}
