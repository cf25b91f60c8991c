//! The native operations of an endpoint. They check no permissions, but they do not bring restricted data into another region.
//!
//! The futures are boxed, so that the endpoint's crate does not compile the node's handlers again.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use hansa_consistency::key::{KeyspaceId, Row, ShardId};
use hansa_consistency::request::Found;
use hansa_consistency::unstable::transaction::{
    Call, Observed, TRANSACTION_BYTES_MAX, Target, TransactionNumber, Verdict,
};
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body;
use xxhash_rust::xxh3::xxh3_64;

use super::{Client, LocalNode};
use crate::driver::Caller;
use crate::failure::Failure;
use crate::residency::permits;
use crate::service::request::command::Command;
use crate::service::request::description::keyspace_of;
use crate::service::request::regional::name_level;
use crate::service::request::serve::header_of;

/// An endpoint stores items in a larger form than that in which it limits them.
const READ_BYTES_MAX: usize = 6 * TRANSACTION_BYTES_MAX;

type Evaluate = Box<dyn FnMut(&[Observed]) -> Verdict + Send>;

/// The location of a register, which is an ordinary row or an internal row (`internal.rs`).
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
#[non_exhaustive]
pub enum Access {
    /// The row is only read.
    Read,
    /// The row is read, and may be written.
    Update,
    /// The row may be written, and is not read. It appears as absent.
    Replace,
}

/// A value from a change stream.
#[derive(Debug)]
#[non_exhaustive]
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
#[non_exhaustive]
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

    /// Whether the cluster is known to write stored format 5, in which transactions on the same row commit together.
    pub fn writes_format_5(&self) -> bool {
        self.0.writes_format_5()
    }

    /// Runs a get, put, delete, compare-and-set, scan or index query in a keyspace without parts. The request waits in the queue of `client`.
    /// Level `strong` means `regional` in a regional keyspace, and the reply names the level served.
    pub fn call(
        &self,
        client: Option<&Client>,
        body: Body,
    ) -> BoxFuture<'_, Result<Reply, Failure>> {
        let served = async move {
            let (edge, id) = (&self.0, self.local_keyspace(keyspace_of(&body))?);
            if edge.encrypts(id) {
                let message = "tables cannot use a keyspace that is encrypted by data subject; use another keyspace";
                return Err(Failure::wrong_type("keyspace", message));
            }
            let mut reply = match body {
                Body::Get(it) => Reply::Get(edge.get(it, None).await?),
                Body::Put(it) => Reply::Put(edge.put(it, None).await?),
                Body::Delete(it) => Reply::Delete(edge.delete(it, None).await?),
                Body::CompareAndSet(it) => Reply::CompareAndSet(
                    edge.compare_and_set_or_read(Some(id), it, None)
                        .boxed()
                        .await?,
                ),
                Body::Scan(it) => Reply::Scan(edge.scan(it, None).boxed().await?),
                Body::QueryIndex(it) => {
                    let index = Box::new(edge.queried_index(&edge.names(), &it)?);
                    Reply::QueryIndex(edge.query_index(it, &index, None, None).boxed().await?)
                }
                other => {
                    let name = Command::of(&other).name();
                    return Err(Failure::not_served(format!(
                        "an endpoint cannot run `{name}`"
                    )));
                }
            };
            if let Some(header) = header_of(&mut reply) {
                name_level(&edge.names(), id, header);
            }
            Ok(reply)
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
            let (edge, mut targets) = (&self.0, Vec::with_capacity(rows.len()));
            for (address, access) in &rows {
                if address.is_internal() {
                    self.require_format_5(edge.after(within)).await?;
                }
                targets.push(Target {
                    row: self.resolve(address)?,
                    reads: *access != Access::Replace,
                    writes: *access != Access::Read,
                });
            }
            let first = targets.first().map(|it| it.row.shard().keyspace);
            let call = Call {
                read_bytes_max: READ_BYTES_MAX,
                ..Call::new(targets, edge.after(within))
            };

            let committed = edge
                .run_transaction(call, bytes.min(READ_BYTES_MAX), move |values| {
                    Ok(evaluate(values))
                })
                .await?;
            if committed.replayed {
                let message =
                    "the transaction has committed, but its results were lost; read its rows";
                return Err(Failure::internal(message));
            }
            let mut header = edge.header_at(v1::Level::Strong, &committed.reply);
            if let Some(id) = first {
                name_level(&edge.names(), id, &mut header);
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
