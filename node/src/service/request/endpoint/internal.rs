//! The *internal rows* of an endpoint, which hold its own state, such as the records of a stream. They are stored and replicated with a
//! keyspace, but clients, scans and backups do not see them.
//!
//! Their reads and writes go directly to the core, so they are not sampled as hot keys, and no header is built for them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use hansa_consistency::changes::{Kind, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::shard_of;
use hansa_consistency::limits::{DEADLINE_DEFAULT_MS, DEADLINE_MAX_MS};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Answer, Command, Found, Level, Request};
use hansa_consistency::transaction::Observed;
use hansa_consistency::version::{STAMP_BYTES, Stamp};
use hansa_proto::v1;
use tokio::time::Instant;

use super::operations::caller;
use super::{Address, LocalNode};
use crate::failure::Failure;
use crate::wire;

/// The start of the names of the internal rows that belong to a client's write. Only those are merged with the late writes of an evicted
/// region, because the endpoint has replaced its other state by then.
pub const MERGED_ROW_PREFIX: &[u8] = b"r";

/// A version of an internal row, from a change stream.
#[derive(Debug)]
pub struct InternalValue {
    /// The index of the row's shard.
    pub shard: u16,
    /// The row's name.
    pub name: Bytes,
    /// The value of this version.
    pub value: Bytes,
    /// The etag of this version.
    pub etag: Bytes,
    /// The time of the log entry in milliseconds. For an existing row, it is the time of the write.
    pub logged_ms: u64,
    /// Whether the version was written in this node's region.
    pub is_local: bool,
}

/// A page of the changes to internal rows.
#[derive(Debug)]
pub struct InternalPage {
    /// The puts, current or not, and then the existing rows. Values that have expired are omitted.
    pub values: Vec<InternalValue>,
    /// The cursor after the page.
    pub cursor: String,
    /// Whether more changes are available immediately.
    pub more: bool,
    /// Whether a region has lost writes in the time that the page covers.
    pub has_losses: bool,
    /// The lowest time in the cursor among the regions and nodes that write the keyspace and are not evicted, in milliseconds.
    pub oldest_ms: u64,
    /// The highest time in the cursor, in milliseconds.
    pub newest_ms: u64,
}

fn value_of(found: Found) -> Option<Bytes> {
    match found {
        Found::Value(value) => Some(value),
        _ => None,
    }
}

fn wrong_answer() -> Failure {
    Failure::internal("internal error: the answer does not match the request")
}

impl LocalNode {
    /// Validates the options of a command on an internal row.
    pub(super) fn core_request(
        &self,
        command: Command,
        options: v1::RequestOptions,
    ) -> Result<Request, Failure> {
        let (names, now) = (self.0.names(), self.0.driver.now());
        let options = wire::options(&names, now, Some(options), Level::Strong, None)?;
        Ok(options.request(command))
    }

    /// Runs a get. Returns the register and the time of the reply.
    pub(super) async fn read_register(&self, request: Request) -> Result<(Observed, Hlc), Failure> {
        let reply = self.0.execute(request).await?;
        let Answer::Read {
            found,
            etag,
            expires_at,
        } = reply.answer
        else {
            return Err(wrong_answer());
        };
        let observed = Observed {
            value: value_of(found),
            etag,
            expires_at,
        };
        Ok((observed, reply.hlc))
    }

    /// The index of the shard of a partition key.
    pub fn shard_of(&self, keyspace: &str, key: &[u8]) -> Result<u16, Failure> {
        let id = self.local_keyspace(keyspace)?;
        Ok(shard_of(id, self.0.target(keyspace)?.policy.shards, key).index)
    }

    /// Serves [`LocalNode::write`] for an internal row.
    pub(super) async fn write_internal(
        &self,
        address: &Address,
        expect: Option<Expect>,
        value: Option<Bytes>,
        ttl: Duration,
        options: v1::RequestOptions,
    ) -> Result<Bytes, Failure> {
        let row = self.resolve(address)?;
        let command = match (expect, value) {
            (None, Some(value)) => Command::Put(row, value),
            (None, None) => Command::Delete(row),
            (Some(expect), value) => Command::CompareAndSet(row, expect, value),
        };
        let mut request = self.core_request(command, options)?;
        request.ttl = (!ttl.is_zero()).then_some(ttl);
        match self.0.execute(request).await?.answer {
            Answer::Written { etag, .. } => Ok(etag),
            _ => Err(wrong_answer()),
        }
    }

    /// Reads a page of an `eventual` stream with `order_by_key` over the internal rows whose names start with `request.key_prefix`. Of the
    /// other fields, only `keyspace`, `slice`, `slices`, `from` and `wait_ms` apply.
    pub fn internal_changes(
        &self,
        request: v1::ChangesRequest,
    ) -> BoxFuture<'_, Result<InternalPage, Failure>> {
        async move {
            self.local_keyspace(&request.keyspace)?;
            let within_ms = (u64::from(request.wait_ms) + DEADLINE_DEFAULT_MS).min(DEADLINE_MAX_MS);
            let request = v1::ChangesRequest {
                keyspace: request.keyspace,
                key_prefix: request.key_prefix,
                slice: request.slice,
                slices: request.slices,
                from: request.from,
                wait_ms: request.wait_ms,
                order_by_key: true,
                options: Some(v1::RequestOptions {
                    level: v1::Level::Eventual.into(),
                    deadline_ms: within_ms as u32,
                    ..v1::RequestOptions::default()
                }),
                ..v1::ChangesRequest::default()
            };
            let read = self.0.changes_of_endpoint_rows(&request).await?;
            let (page, region) = (read.page, self.0.region());
            let value = |it: RowChange| {
                Some(InternalValue {
                    shard: it.row.shard().index,
                    name: it.row.endpoint_name()?,
                    value: value_of(it.found)?,
                    etag: it.etag,
                    logged_ms: match it.kind {
                        Kind::Row => it.hlc.ms(),
                        _ => it.logged.ms(),
                    },
                    is_local: it.region == Some(region),
                })
            };
            Ok(InternalPage {
                values: page.changes.into_iter().filter_map(value).collect(),
                cursor: read.cursor,
                more: page.more,
                has_losses: !page.lost.is_empty(),
                oldest_ms: read.oldest.ms(),
                newest_ms: page.cursor.times.newest().ms(),
            })
        }
        .boxed()
    }

    /// The value that an ordinary register had at `etag`, or `Some(None)` if it had no value. Returns `None` if neither the row nor the
    /// change history has that version. Fails at the deadline if the version could still arrive from a region that lags.
    pub fn value_at<'a>(
        &'a self,
        address: &'a Address,
        etag: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<Option<Option<Bytes>>, Failure>> {
        let served = async move {
            let deadline = Instant::now() + within;
            let (keyspace, row) = (&address.keyspace, self.resolve(address)?);
            // The etag of a row that was never written is empty, and the etag of an expired value has a suffix.
            if etag.is_empty() || etag.len() > STAMP_BYTES {
                return Ok(Some(None));
            }
            let (_, written) = Stamp::version_and_time(&etag)
                .ok_or_else(|| Failure::invalid("etag", "this is not the etag of a register"))?;
            let get = Request::new(
                Command::Get(row.clone()),
                Level::Strong,
                self.0.after(within),
            );
            let (current, read_at) = self.read_register(get).await?;
            if current.etag == etag {
                return Ok(Some(current.value));
            }
            self.0
                .find_version(keyspace, (&row, &etag), (written, read_at), deadline)
                .await
        };
        caller(None).scope(served).boxed()
    }

    /// The number of a region, which does not change.
    pub fn region_number(&self, name: &str) -> Option<u8> {
        self.0.names().region(name).map(|it| it.0)
    }

    /// A hybrid clock value that is above every timestamp that this node's replies have shown, and above its earlier results.
    pub fn next_hlc(&self) -> u64 {
        let driver = &self.0.driver;
        driver.next_hlc(crate::service::now(driver).0)
    }
}
