//! Writes a Redis stream with `XADD`, and follows it with `XREAD`.

use std::net::SocketAddr;

use anyhow::{Error, Result, bail};
use bytes::{Bytes, BytesMut};

use super::connection::Connection;
use super::resp::{self, Reply};
use crate::bench::peer::DEADLINE;

const STREAM: &[u8] = b"changes";

/// The number of items in a reply with one entry of one field: two lists, the stream, two lists, the entry's ID, a list,
/// the field and the value.
const PIECES: usize = 9;
/// The index of the entry's ID among those items.
const ID: usize = 5;

/// A connection, and the last entry that it has read.
pub(in crate::bench) struct StreamFollower {
    connection: Connection,
    last: Bytes,
}

impl StreamFollower {
    /// Connects. The first read waits for entries that are added after it.
    pub(in crate::bench) async fn open(address: SocketAddr) -> Result<StreamFollower> {
        Ok(StreamFollower {
            connection: Connection::open(address, DEADLINE).await?,
            last: Bytes::from_static(b"$"),
        })
    }

    async fn ask(&self, parts: &[&[u8]], pieces: usize) -> Result<Vec<Reply>> {
        let mut out = BytesMut::new();
        resp::command(&mut out, parts);
        self.connection
            .ask(out.freeze(), pieces)
            .await
            .map_err(Error::msg)
    }

    pub(in crate::bench) async fn add(&self, key: &[u8], value: &[u8]) -> Result<()> {
        match &self.ask(&[b"XADD", STREAM, b"*", key, value], 1).await?[..] {
            [Reply::Bulk(Some(_))] => Ok(()),
            other => bail!("XADD was answered {other:?}"),
        }
    }

    /// Waits for the next entry.
    pub(in crate::bench) async fn next(&mut self) -> Result<()> {
        let read: [&[u8]; 8] = [
            b"XREAD", b"COUNT", b"1", b"BLOCK", b"0", b"STREAMS", STREAM, &self.last,
        ];
        match self.ask(&read, PIECES).await?.get(ID) {
            Some(Reply::Bulk(Some(id))) => self.last = id.clone(),
            other => bail!("XREAD was answered {other:?}"),
        }
        Ok(())
    }
}
