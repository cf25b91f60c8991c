//! The operations of one client, on either database.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use hansa_client::{
    Atomic, BatchItem, Call, Client, Consistency, Error, ErrorKind, Value, Written,
};
use tokio::time::sleep;

use super::mongo;
use super::rows::{Rows, partition_key, sort_key};

/// The keyspace that holds the rows in Hansa.
pub(in crate::bench) const KEYSPACE: &str = "rows";
/// The pause before a write that an overloaded node has rejected is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// One client.
pub(super) enum Connection {
    Hansa(Client),
    Mongodb(mongo::Connection),
}

impl Connection {
    /// Returns the number of value bytes that were found. A standalone MongoDB has only one consistency level.
    pub(super) async fn get(&mut self, row: u64, level: Consistency) -> Result<usize> {
        match self {
            Connection::Hansa(client) => {
                let got = client.get(KEYSPACE, key(row)).level(level).await?;
                Ok(got.bytes().map_or(0, Bytes::len))
            }
            Connection::Mongodb(connection) => connection.get(row).await,
        }
    }

    pub(super) async fn put(&mut self, row: u64, value: Bytes, level: Consistency) -> Result<()> {
        match self {
            Connection::Hansa(client) => {
                write(|| client.put(KEYSPACE, key(row), value.clone()).level(level)).await
            }
            Connection::Mongodb(connection) => connection.put(row, &value).await,
        }
    }

    /// Reads the first `limit` rows of the partition that holds `row`, and returns the number of value bytes.
    pub(super) async fn scan(&mut self, row: u64, limit: u32) -> Result<usize> {
        let client = match self {
            Connection::Hansa(client) => client,
            Connection::Mongodb(connection) => return connection.scan(row, limit).await,
        };
        let (mut left, mut bytes, mut token) = (limit, 0, Bytes::new());
        loop {
            let scan = client.scan_key(KEYSPACE, partition_key(row));
            let scan = scan.level(Consistency::Eventual).page_size(left);
            let page = scan.page_token(token).await?;
            for found in &page.rows {
                if let Value::Bytes(value) = &found.value {
                    bytes += value.len();
                }
            }
            left = left.saturating_sub(page.rows.len() as u32);
            if left == 0 || page.next.is_empty() {
                return Ok(bytes);
            }
            token = page.next;
        }
    }

    /// Writes new rows in one request. For Hansa, they must belong to one partition.
    pub(super) async fn insert(&mut self, batch: Range<u64>, rows: &Rows) -> Result<()> {
        let client = match self {
            Connection::Hansa(client) => client,
            Connection::Mongodb(connection) => return connection.insert(batch, rows).await,
        };
        let call = || {
            if batch.end - batch.start == 1 {
                return client.put(KEYSPACE, key(batch.start), rows.value(batch.start));
            }
            let mut changes = Atomic::of(partition_key(batch.start));
            for row in batch.clone() {
                changes = changes.put(sort_key(row), rows.value(row));
            }
            client.atomic(KEYSPACE, changes)
        };
        write(|| call().level(Consistency::Eventual)).await
    }
}

pub(in crate::bench) fn key(row: u64) -> (String, String) {
    (partition_key(row), sort_key(row))
}

/// Writes rows in one batch, and repeats those that an overloaded node has rejected.
pub(super) async fn write_batch(client: &Client, batch: Range<u64>, rows: &Rows) -> Result<()> {
    let give_up = Instant::now() + hansa_client::DEADLINE_MAX;
    let may_repeat = |it: &Error| it.kind() == ErrorKind::Overloaded && Instant::now() < give_up;
    let mut left: Vec<u64> = batch.collect();
    loop {
        let items = left
            .iter()
            .map(|row| BatchItem::put(key(*row), rows.value(*row)));
        let call = client.batch_write(KEYSPACE, items).allow_failures();
        match call.level(Consistency::Eventual).await {
            Ok(written) => {
                if let Some((_, error)) = written.failures().find(|it| !may_repeat(it.1)) {
                    return Err(error.clone().into());
                }
                left = written.failures().map(|(index, _)| left[index]).collect();
            }
            Err(error) if may_repeat(&error) => {}
            Err(error) => return Err(error.into()),
        }
        if left.is_empty() {
            return Ok(());
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Sends a write, and repeats it while the node is overloaded. MongoDB makes such a write wait instead.
pub(in crate::bench) async fn write(call: impl Fn() -> Call<Written>) -> Result<()> {
    let give_up = Instant::now() + hansa_client::DEADLINE_MAX;
    loop {
        match call().await {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::Overloaded && Instant::now() < give_up => {
                sleep(RETRY_AFTER).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}
