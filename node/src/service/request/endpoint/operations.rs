//! The native operations of an endpoint. They check no permissions, but they do not bring restricted data into another region.
//!
//! A read or write of an ordinary row calls its handler in `service/kv.rs`, which validates it. The keyspace must not have parts.
//! The request options give the level, the deadline, the session token and the request ID. Level `strong` means `regional` in a regional
//! keyspace, and the header names the level served. An operation waits in the queue of its client, if it has a client.
//!
//! The futures are boxed, so that the endpoint's crate does not compile the node's handlers again.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, Row, ShardId};
use hansa_consistency::register::Expect;
use hansa_consistency::request::{Command, Found};
use hansa_consistency::transaction::{
    Call, Observed, TRANSACTION_BYTES_MAX, Target, TransactionNumber, Verdict,
};
use hansa_proto::v1;
use hansa_proto::v1::compare_and_set_request::Expect as WireExpect;
use xxhash_rust::xxh3::xxh3_64;

use super::{Client, LocalNode};
use crate::driver::Caller;
use crate::failure::Failure;
use crate::residency::permits;
use crate::service::request::regional::name_level;
use crate::wire::request_ids::hlc_for_client;

/// An endpoint stores items in a larger form than that in which it limits them.
const READ_BYTES_MAX: usize = 6 * TRANSACTION_BYTES_MAX;

type Evaluate = Box<dyn FnMut(&[Observed]) -> Verdict + Send>;

/// The location of a register, which is an ordinary row or an internal row (`endpoint/internal.rs`).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Address {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The partition key, or the name of an internal row.
    pub key: Bytes,
    /// The sort key. An internal row does not have one.
    pub sort: Bytes,
    /// The index of an internal row's shard.
    internal_shard: Option<u16>,
}

impl Address {
    /// Names an ordinary row.
    pub fn new(keyspace: &str, key: Bytes, sort: Bytes) -> Address {
        Address {
            keyspace: keyspace.to_owned(),
            key,
            sort,
            internal_shard: None,
        }
    }

    /// Names an internal row in the shard with the index `shard`. The name cannot collide with the node's own internal rows.
    pub fn internal(keyspace: &str, shard: u16, name: Bytes) -> Address {
        Address {
            internal_shard: Some(shard),
            ..Address::new(keyspace, name, Bytes::new())
        }
    }

    /// Whether the row is an internal row.
    pub fn is_internal(&self) -> bool {
        self.internal_shard.is_some()
    }
}

/// How a transaction uses a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// The row is only read.
    Read,
    /// The row is read, and may be written.
    Update,
    /// The row may be written, and is not read. It appears as absent.
    Replace,
}

/// The rows of a paginated read. [`LocalNode::page`] sets the request's page token, page size and options.
#[derive(Clone, Debug)]
pub enum Query {
    /// A scan of a keyspace.
    Scan(v1::ScanRequest),
    /// A query of an index.
    Index(v1::QueryIndexRequest),
}

/// A page of a [`Query`].
#[derive(Debug)]
pub struct Page {
    /// The rows, in the order of the query.
    pub rows: Vec<v1::ScanRow>,
    /// The token of the next page. Empty on the last page.
    pub next: Bytes,
    /// The level served, and the session token.
    pub header: v1::ReplyHeader,
}

/// A value from a change stream.
#[derive(Debug)]
pub struct LoggedValue {
    /// The value that was written.
    pub value: Bytes,
    /// A hash of the row's keys.
    pub row_hash: u64,
    /// The Unix time of the write, in milliseconds.
    pub written_ms: u64,
    /// The hybrid clock value of the log entry. Pages are sorted by it, and never split equal values.
    pub logged: u64,
}

/// The values that one page of a change stream has put.
#[derive(Debug)]
pub struct LoggedPage {
    /// The values, without those that have expired.
    pub values: Vec<LoggedValue>,
    /// The cursor after the page.
    pub cursor: String,
    /// The Unix time in milliseconds that the cursor has reached.
    pub cursor_ms: u64,
    /// Whether more changes are available immediately.
    pub more: bool,
}

pub(super) fn caller(client: Option<&Client>) -> Caller {
    client.map_or(Caller::NODE, |it| it.0.caller)
}

impl LocalNode {
    /// Looks up a keyspace whose rows this node may handle.
    pub(super) fn local_keyspace(&self, name: &str) -> Result<KeyspaceId, Failure> {
        let names = self.0.names();
        let id = self.keyspace_id(&names, name)?;
        match permits(&names, id, self.0.region()) {
            true => Ok(id),
            false => Err(Failure::residency(
                &format!("keyspace `{name}`"),
                names.holder_names(id),
            )),
        }
    }

    /// Like `local_keyspace`, but also rejects a keyspace whose values would need subject keys.
    fn plain_keyspace(&self, name: &str) -> Result<KeyspaceId, Failure> {
        let id = self.local_keyspace(name)?;
        if self.0.encrypts(id) {
            let message = "tables cannot use a keyspace that is encrypted by data subject; use another keyspace";
            return Err(Failure::wrong_type("keyspace", message));
        }
        Ok(id)
    }

    /// Makes a handler's header name the level served.
    fn served_header(&self, id: KeyspaceId, header: Option<v1::ReplyHeader>) -> v1::ReplyHeader {
        let mut header = header.unwrap_or_default();
        name_level(&self.0.names(), id, &mut header);
        header
    }

    /// Validates an address, and converts it to the core's name of the row.
    pub(super) fn resolve(&self, address: &Address) -> Result<Row, Failure> {
        let keyspace = self.local_keyspace(&address.keyspace)?;
        let target = self.0.target(&address.keyspace)?;
        let Some(index) = address.internal_shard else {
            return target.row(&address.key, &address.sort, None, None);
        };
        let shards = target.policy.shards;
        if index >= shards {
            let message = format!("shard {index} does not exist; the keyspace has {shards} shards");
            return Err(Failure::invalid("shard", message));
        }
        Ok(Row::of_endpoint(ShardId { keyspace, index }, &address.key))
    }

    /// The value for `issued_hlc` in a new request ID.
    pub fn issued_hlc(&self) -> u64 {
        self.0.hlc().0
    }

    /// A value for `issued_hlc` that differs from those of other nodes, and is above `earlier` unless the clock has fallen back since.
    pub fn issued_hlc_after(&self, earlier: u64) -> u64 {
        let (now, next) = (self.0.hlc(), hlc_for_client(Hlc(earlier), self.0.node));
        match next <= now.plus_ms(1000) {
            true => next.max(now).0,
            false => now.0,
        }
    }

    /// Reads a row. The header of an internal row is empty.
    pub fn get<'a>(
        &'a self,
        client: Option<&Client>,
        address: &'a Address,
        options: v1::RequestOptions,
    ) -> BoxFuture<'a, Result<(Observed, v1::ReplyHeader), Failure>> {
        let served = async move {
            if address.is_internal() {
                let request = self.core_request(Command::Get(self.resolve(address)?), options)?;
                let (version, _) = self.read_register(request).await?;
                return Ok((version, v1::ReplyHeader::default()));
            }
            let id = self.plain_keyspace(&address.keyspace)?;
            let request = v1::GetRequest {
                keyspace: address.keyspace.clone(),
                key: address.key.clone(),
                sort: address.sort.clone(),
                options: Some(options),
                ..Default::default()
            };
            let reply = self.0.get(request, None).await?;
            let version = Observed {
                value: match reply.content {
                    Some(v1::get_reply::Content::Value(value)) if reply.found => Some(value),
                    _ => None,
                },
                etag: reply.etag,
                expires_at: Hlc::from_ms(reply.expires_at_ms),
            };
            Ok((version, self.served_header(id, reply.header)))
        };
        caller(client).scope(served).boxed()
    }

    /// Writes a value, or deletes the row if `value` is `None`. With `expect`, the write is a compare-and-set, whose failure can have the
    /// current version of an ordinary row. A `ttl` of zero means none. Returns the new etag. The header of an internal row is empty.
    pub fn write<'a>(
        &'a self,
        client: Option<&Client>,
        address: &'a Address,
        expect: Option<Expect>,
        value: Option<Bytes>,
        ttl: Duration,
        options: v1::RequestOptions,
    ) -> BoxFuture<'a, Result<(Bytes, v1::ReplyHeader), Failure>> {
        let served = async move {
            if address.is_internal() {
                let written = self.write_internal(address, expect, value, ttl, options);
                return Ok((written.await?, v1::ReplyHeader::default()));
            }
            let (service, id) = (&self.0, self.plain_keyspace(&address.keyspace)?);
            let (keyspace, key) = (address.keyspace.clone(), address.key.clone());
            let (sort, options, ttl_ms) =
                (address.sort.clone(), Some(options), ttl.as_millis() as u64);
            let (etag, header) = match (expect, value) {
                (None, Some(value)) => {
                    let request = v1::PutRequest {
                        keyspace,
                        key,
                        sort,
                        value,
                        options,
                        ttl_ms,
                        ..Default::default()
                    };
                    let reply = service.put(request, None).await?;
                    (reply.etag, reply.header)
                }
                (None, None) => {
                    let request = v1::DeleteRequest {
                        keyspace,
                        key,
                        sort,
                        options,
                        ..Default::default()
                    };
                    let reply = service.delete(request, None).await?;
                    (reply.etag, reply.header)
                }
                (Some(expect), value) => {
                    let expect = Some(match expect {
                        Expect::Absent => WireExpect::ExpectAbsent(true),
                        Expect::Etag(it) => WireExpect::ExpectEtag(it),
                        Expect::Value(it) => WireExpect::ExpectValue(it),
                    });
                    let request = v1::CompareAndSetRequest {
                        keyspace,
                        key,
                        sort,
                        expect,
                        value,
                        options,
                        ttl_ms,
                        ..Default::default()
                    };
                    let swap = service
                        .compare_and_set_or_read(Some(id), request, None)
                        .boxed();
                    let reply = swap.await?;
                    (reply.etag, reply.header)
                }
            };
            Ok((etag, self.served_header(id, header)))
        };
        caller(client).scope(served).boxed()
    }

    /// Reads up to `size` rows of a query. The token of the first page is empty.
    pub fn page<'a>(
        &'a self,
        client: Option<&Client>,
        query: &'a Query,
        token: Bytes,
        size: u32,
        options: v1::RequestOptions,
    ) -> BoxFuture<'a, Result<Page, Failure>> {
        let served = async move {
            let id = self.plain_keyspace(match query {
                Query::Scan(it) => &it.keyspace,
                Query::Index(it) => &it.keyspace,
            })?;
            let (service, position) = (&self.0, (token, size, Some(options)));
            let (rows, next, header) = match query.clone() {
                Query::Scan(mut it) => {
                    (it.page_token, it.page_size, it.options) = position;
                    let reply = service.scan(it, None).boxed().await?;
                    (reply.rows, reply.next_page_token, reply.header)
                }
                Query::Index(mut it) => {
                    (it.page_token, it.page_size, it.options) = position;
                    let index = service.queried_index(&service.names(), &it)?;
                    let reply = service.query_index(it, &index, None, None).boxed().await?;
                    (reply.rows, reply.next_page_token, reply.header)
                }
            };
            let header = self.served_header(id, header);
            Ok(Page { rows, next, header })
        };
        caller(client).scope(served).boxed()
    }

    /// Runs a transaction. `evaluate` may run several times. Returns the values of the run that committed. `bytes` is the size of the
    /// request.
    pub fn transact(
        &self,
        client: Option<&Client>,
        rows: Vec<(Address, Access)>,
        bytes: usize,
        within: Duration,
        mut evaluate: Evaluate,
    ) -> BoxFuture<'_, Result<(Vec<Observed>, v1::ReplyHeader), Failure>> {
        let served = async move {
            let (service, mut targets) = (&self.0, Vec::with_capacity(rows.len()));
            for (address, access) in &rows {
                targets.push(Target {
                    row: self.resolve(address)?,
                    reads: *access != Access::Replace,
                    reads_expiry: false,
                    writes: *access != Access::Read,
                });
            }
            let first = targets.first().map(|it| it.row.shard().keyspace);
            let call = Call {
                read_bytes_max: READ_BYTES_MAX,
                ..Call::new(targets, service.after(within))
            };

            let committed = service
                .run_transaction(call, bytes.min(READ_BYTES_MAX), move |values| {
                    Ok(evaluate(values))
                })
                .await?;
            if committed.replayed {
                let message =
                    "the transaction has committed, but its results were lost; read its rows";
                return Err(Failure::internal(message));
            }
            let mut header = service.header_at(v1::Level::Strong, &committed.reply);
            if let Some(id) = first {
                name_level(&service.names(), id, &mut header);
            }
            Ok((committed.read, header))
        };
        caller(client).scope(served).boxed()
    }

    /// Reads a page of the values that transactions have written. This leaves out the values that an undo has put back.
    pub fn logged_values(
        &self,
        request: v1::ChangesRequest,
    ) -> BoxFuture<'_, Result<LoggedPage, Failure>> {
        async move {
            self.local_keyspace(&request.keyspace)?;
            let (served, cursor) = self.0.changes_from_any_region(&request).await?;
            let page = served.page;
            let values = page.changes.into_iter().filter_map(|it| match it.found {
                Found::Value(value) if TransactionNumber::of_etag(&it.etag).is_some() => {
                    Some(LoggedValue {
                        value,
                        row_hash: xxh3_64(it.row.as_bytes()),
                        written_ms: it.hlc.ms(),
                        logged: it.logged.0,
                    })
                }
                _ => None,
            });
            Ok(LoggedPage {
                values: values.collect(),
                cursor,
                cursor_ms: page.cursor.times.newest().ms(),
                more: page.more,
            })
        }
        .boxed()
    }
}
