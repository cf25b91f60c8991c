//! Access to the rows of the streams in one keyspace.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::transaction::{Observed, TransactionNumber, Verdict};
use hansa_consistency::version;
use hansa_node::endpoint::{Access, LocalNode};
use hansa_proto::v1::Level;

use super::append::{Evaluate, Store};
use super::order::Found;
use super::rows::{Header, Name, RecordId, RegionalWrite, Stamp};
use crate::error::Result;
use crate::native::{Native, at};

/// The time limit of each operation of an appender. It is shorter than a lease.
const STEP_WITHIN: Duration = Duration::from_secs(4);

/// Reads a row of a stream.
pub(crate) async fn read(
    native: &Native,
    keyspace: &str,
    row: Name,
    is_strong: bool,
) -> Result<Observed> {
    let level = match is_strong {
        true => Level::Strong,
        false => Level::Eventual,
    };
    let address = row.in_keyspace(keyspace);
    Ok(native.get(&address, at(level)).await?.0)
}

fn transaction_of(etag: &[u8]) -> Option<u64> {
    TransactionNumber::of_etag(etag).map(TransactionNumber::get)
}

/// Describes a record row that was found now.
pub(super) fn found(
    native_shard: u16,
    id: RecordId,
    value: &[u8],
    etag: &[u8],
    now_ms: u64,
) -> Result<Found> {
    let header = Header::of(value)?;
    Ok(Found {
        id,
        native_shard,
        transaction: transaction_of(etag),
        bytes: value.len(),
        visible_ms: header.time_ms(),
        found_ms: now_ms,
        read: 0,
        header,
    })
}

/// The store of an appender.
pub(super) struct NodeStore {
    pub(super) node: LocalNode,
    pub(super) keyspace: String,
}

impl NodeStore {
    pub(super) fn native(&self) -> Native {
        Native::new(&self.node).limited_to(STEP_WITHIN)
    }
}

impl Store for NodeStore {
    fn now_ms(&self) -> u64 {
        self.node.now_ms()
    }

    async fn value(&self, row: Name) -> Result<Option<Bytes>> {
        Ok(read(&self.native(), &self.keyspace, row, false)
            .await?
            .value)
    }

    async fn record(
        &self,
        native_shard: u16,
        id: RecordId,
        is_strong: bool,
    ) -> Result<Option<Found>> {
        let (native, name) = (self.native(), id.row(native_shard));
        let Observed { value, etag, .. } = read(&native, &self.keyspace, name, is_strong).await?;
        let describe = |value: Bytes| found(native_shard, id, &value, &etag, self.now_ms());
        value.map(describe).transpose()
    }

    async fn stamp(&self, write: &RegionalWrite) -> Result<Stamp> {
        let address = write.address(&self.keyspace)?;
        let (Observed { etag, .. }, _) = self.native().get(&address, at(Level::Eventual)).await?;
        Ok(Stamp {
            time: version::Stamp::version_and_time(&etag).map_or(0, |it| it.1.0),
            transaction: transaction_of(&etag),
        })
    }

    async fn transact(
        &self,
        rows: Vec<(Name, Access)>,
        evaluate: Evaluate,
    ) -> Result<Vec<Observed>> {
        let in_keyspace =
            |(name, access): (Name, Access)| (name.in_keyspace(&self.keyspace), access);
        let rows = rows.into_iter().map(in_keyspace).collect();
        let verdict = move |values: &[Observed]| Verdict::Commit(evaluate(values));
        Ok(self.native().transact(rows, 0, verdict).await?.0)
    }
}
