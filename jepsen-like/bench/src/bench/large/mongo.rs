//! A minimal MongoDB client, which sends one `OP_MSG` command at a time.
//!
//! A row is the document `{_id: partition key + sort key, v: value}`. An [`IndexedRow`] also has the fields `group` and
//! `rank`. Every write waits for the journal's sync.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::bson::{Builder, Value, document};
use super::rows::{Rows, partition_key, sort_key};

const OP_MSG: u32 = 2013;
/// The message length, two request IDs, the operation code, the flags, and the type byte of the only section.
const HEADER_BYTES: usize = 21;
/// MongoDB's limit for one message.
const MESSAGE_BYTES_MAX: usize = 48_000_000;
/// The same as the deadline of a request to Hansa.
const DEADLINE: Duration = hansa_client::DEADLINE_MAX;
const COLLECTION: &str = "rows";
const INDEX: &str = "by-group";

/// A row with the two fields of the compound index.
pub(in crate::bench) struct IndexedRow {
    pub(in crate::bench) row: u64,
    pub(in crate::bench) group: String,
    pub(in crate::bench) rank: i32,
    pub(in crate::bench) value: Bytes,
}

/// A connection. After an error, it must not be used again.
pub(in crate::bench) struct Connection {
    stream: BufReader<TcpStream>,
    reply: Vec<u8>,
}

impl Connection {
    pub(in crate::bench) async fn open(address: SocketAddr) -> Result<Connection> {
        let stream = TcpStream::connect(address).await;
        let stream = stream.with_context(|| format!("cannot connect to mongod at {address}"))?;
        stream.set_nodelay(true)?;
        Ok(Connection {
            stream: BufReader::new(stream),
            reply: Vec::new(),
        })
    }

    /// Returns the number of value bytes that were found.
    pub(super) async fn get(&mut self, row: u64) -> Result<usize> {
        self.find(find(document().text("_id", &id(row)), 1)).await
    }

    /// Reads the first `limit` rows of the partition that holds `row`, and returns the number of value bytes.
    pub(super) async fn scan(&mut self, row: u64, limit: u32) -> Result<usize> {
        let first = partition_key(row);
        let end = format!("{first}~");
        let range = document().text("$gte", &first).text("$lt", &end);
        let command = find(document().nested("_id", range), limit);
        self.find(command.nested("sort", document().int("_id", 1)))
            .await
    }

    /// Replaces a row, or creates it.
    pub(super) async fn put(&mut self, row: u64, value: &[u8]) -> Result<()> {
        let update = document()
            .nested("q", document().text("_id", &id(row)))
            .nested("u", document().binary("v", value))
            .boolean("upsert", true);
        let command = document().text("update", COLLECTION);
        self.write(command.array("updates", [update]), 1).await
    }

    /// Inserts new rows as one batch.
    pub(super) async fn insert(&mut self, batch: Range<u64>, rows: &Rows) -> Result<()> {
        let documents = batch.map(|row| {
            let key = document().text("_id", &id(row));
            key.binary("v", &rows.value(row))
        });
        self.insert_documents(documents.collect()).await
    }

    /// Creates the compound index on `group` and `rank`, and the collection if it does not exist.
    pub(in crate::bench) async fn create_index(&mut self) -> Result<()> {
        let key = document().int("group", 1).int("rank", 1);
        let index = document().nested("key", key).text("name", INDEX);
        let command = document().text("createIndexes", COLLECTION);
        self.call(command.array("indexes", [index])).await.map(drop)
    }

    /// Inserts new rows as one batch.
    pub(in crate::bench) async fn insert_indexed(
        &mut self,
        batch: impl Iterator<Item = IndexedRow>,
    ) -> Result<()> {
        let documents = batch.map(|it| {
            document()
                .text("_id", &id(it.row))
                .text("group", &it.group)
                .int("rank", it.rank)
                .binary("v", &it.value)
        });
        self.insert_documents(documents.collect()).await
    }

    /// Reads `limit` rows of a group through the index, from the rank `first` on. Returns the number of value bytes.
    pub(in crate::bench) async fn query_index(
        &mut self,
        group: &str,
        first: i32,
        limit: u32,
    ) -> Result<usize> {
        let ranks = document().int("$gte", first);
        let filter = document().text("group", group).nested("rank", ranks);
        let command = find(filter, limit).nested("sort", document().int("rank", 1));
        // With the hint, a missing index is an error instead of a collection scan.
        self.find(command.text("hint", INDEX)).await
    }

    async fn insert_documents(&mut self, documents: Vec<Builder>) -> Result<()> {
        let count = documents.len() as u64;
        let command = document()
            .text("insert", COLLECTION)
            .array("documents", documents)
            .boolean("ordered", false);
        self.write(command, count).await
    }

    async fn find(&mut self, command: Builder) -> Result<usize> {
        let reply = self.call(command).await?;
        let batch = reply.get("cursor").and_then(|it| it.get("firstBatch"));
        let batch = batch.context("mongod answered a query without a cursor")?;
        let mut bytes = 0;
        for (_, row) in batch.fields() {
            if let Some(Value::Binary(value)) = row.get("v") {
                bytes += value.len();
            }
        }
        Ok(bytes)
    }

    async fn write(&mut self, command: Builder, count: u64) -> Result<()> {
        let durable = document().int("w", 1).boolean("j", true);
        let reply = self.call(command.nested("writeConcern", durable)).await?;
        let all_written = reply.get("n") == Some(&Value::Number(count as f64));
        ensure!(
            all_written && reply.get("writeConcernError").is_none(),
            "mongod did not write all of {count} rows: {reply:?}"
        );
        Ok(())
    }

    async fn call(&mut self, command: Builder) -> Result<Value<'_>> {
        let body = command.text("$db", "bench").finish();
        let exchanged = timeout(DEADLINE, self.exchange(&body)).await;
        exchanged.context("mongod did not answer in time")??;
        let reply = Value::parse(&self.reply)?;
        ensure!(
            reply.get("ok") == Some(&Value::Number(1.0)),
            "mongod rejected a command: {reply:?}"
        );
        Ok(reply)
    }

    /// Sends a document, and stores the answering document in `self.reply`.
    async fn exchange(&mut self, body: &[u8]) -> Result<()> {
        let length = HEADER_BYTES + body.len();
        let mut message = Vec::with_capacity(length);
        for word in [length as u32, 1, 0, OP_MSG, 0] {
            message.extend_from_slice(&word.to_le_bytes());
        }
        message.push(0);
        message.extend_from_slice(body);
        self.stream.write_all(&message).await?;

        let mut header = [0; HEADER_BYTES];
        self.stream.read_exact(&mut header).await?;
        let length = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
        ensure!(
            (HEADER_BYTES..=MESSAGE_BYTES_MAX).contains(&length),
            "mongod sent a message with the invalid length {length}"
        );
        self.reply.resize(length - HEADER_BYTES, 0);
        self.stream.read_exact(&mut self.reply).await?;
        Ok(())
    }
}

fn id(row: u64) -> String {
    partition_key(row) + &sort_key(row)
}

fn find(filter: Builder, limit: u32) -> Builder {
    document()
        .text("find", COLLECTION)
        .nested("filter", filter)
        .int("limit", limit as i32)
        .boolean("singleBatch", true)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Returns a connection whose first command gets this reply, and the server's end of it.
    async fn answering(reply: Builder) -> (Connection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connection = Connection::open(listener.local_addr().unwrap()).await;
        let (mut server, _) = listener.accept().await.unwrap();
        let body = reply.finish();
        let mut message = ((HEADER_BYTES + body.len()) as u32).to_le_bytes().to_vec();
        message.resize(HEADER_BYTES, 0);
        message.extend(body);
        server.write_all(&message).await.unwrap();
        (connection.unwrap(), server)
    }

    #[tokio::test]
    async fn a_query_returns_the_size_of_its_values() {
        let rows = [b"abc", b"def"].map(|value| document().binary("v", value));
        let cursor = document().array("firstBatch", rows);
        let reply = document().nested("cursor", cursor).int("ok", 1);
        let (mut connection, _server) = answering(reply).await;
        assert_eq!(connection.scan(0, 2).await.unwrap(), 6);
    }

    #[tokio::test]
    async fn a_rejected_incomplete_or_unsynced_write_is_an_error() {
        let written = |count| document().int("ok", 1).int("n", count);
        for (reply, succeeds) in [
            (written(1), true),
            (written(0), false),
            (written(1).nested("writeConcernError", document()), false),
            (document().int("ok", 0).text("errmsg", "no"), false),
        ] {
            let (mut connection, _server) = answering(reply).await;
            assert_eq!(connection.put(0, b"abc").await.is_ok(), succeeds);
        }
    }
}
