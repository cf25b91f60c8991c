//! Redis as a benchmark target: a primary in the first region, and a replica in each other region.
//!
//! The servers sync every write before they reply (`appendfsync always`). Hansa's levels map to the closest Redis
//! behavior:
//!
//! - An eventual get reads the local region's replica. Other gets read the primary.
//! - A write goes to the primary over the region's link. An eventual write completes when the primary has synced it.
//!   Other writes are followed by `WAIT 1`, which returns when one replica also has the write.
//!
//! None of this is linearizable if the primary is lost: replication is asynchronous, and `WAIT` does not roll back an
//! unacknowledged write.
//!
//! In `redis/`, `servers.rs` starts the processes, `resp.rs` implements the wire protocol, `connection.rs` pipelines
//! commands, and `followed.rs` writes and reads a Redis stream.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use bytes::{Bytes, BytesMut};
use hansa_jepsen_check::history::Level;
use tokio::time::timeout;

use super::keys::Place;
use super::mix::Kind;
use super::peer::{DEADLINE, LoadRequest};

mod connection;
mod followed;
mod resp;
mod servers;

pub(super) use followed::StreamFollower;
pub(super) use servers::{Servers, program};

use connection::Connection;
use resp::Reply;

/// Sets a key if it has the expected value. `MULTI` would need two round trips for this.
const COMPARE_AND_SET: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) return 1 else return 0 end";
/// The number of replicas that must have a write before the reply.
const REPLICAS: &[u8] = b"1";
/// The reply to a successful write.
const OK: &[u8] = b"OK";

/// The connections from one region to the servers.
#[derive(Clone)]
pub(super) struct RegionRoutes {
    /// To the region's own server.
    own: Connection,
    /// To the primary.
    primary: Connection,
    /// Where to dial the primary.
    address: SocketAddr,
}

impl RegionRoutes {
    /// Connects to a region's local server, and over the region's link to the primary. The connections stay on the
    /// runtime that awaits this call.
    ///
    /// # Errors
    /// When a node does not respond.
    pub(super) async fn open(
        own: SocketAddr,
        primary: SocketAddr,
        within: Duration,
    ) -> Result<RegionRoutes> {
        Ok(RegionRoutes {
            own: Connection::open(own, within).await?,
            primary: Connection::open(primary, within).await?,
            address: primary,
        })
    }

    /// Creates a separate client on these connections.
    pub(super) fn client(&self) -> RedisClient {
        RedisClient {
            ways: self.clone(),
            waiting: None,
        }
    }
}

/// One client. Reads share their region's connections. `WAIT` blocks all later commands on its connection, so a client
/// that uses it has its own connection.
pub(super) struct RedisClient {
    ways: RegionRoutes,
    waiting: Option<Connection>,
}

impl RedisClient {
    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// The reason for the failure, as one word.
    pub(super) async fn ask(&mut self, asked: &LoadRequest) -> Result<(), String> {
        let answer = timeout(DEADLINE, self.answer(asked)).await;
        answer.unwrap_or_else(|_| Err("DEADLINE".to_owned()))
    }

    async fn answer(&mut self, asked: &LoadRequest) -> Result<(), String> {
        let key = name(&asked.place, asked.kind);
        let value = &asked.value[..];
        match asked.kind {
            Kind::Get => self.get(asked.level, &key).await,
            Kind::Put | Kind::Insert => self.write(asked.level, &[b"SET", &key, value]).await,
            Kind::Incr => self.write(asked.level, &[b"INCRBY", &key, b"1"]).await,
            Kind::Cas => {
                let script = COMPARE_AND_SET.as_bytes();
                self.write(asked.level, &[b"EVAL", script, b"1", &key, value, value])
                    .await
            }
            Kind::ReadModifyWrite => {
                self.get(asked.level, &key).await?;
                self.write(asked.level, &[b"SET", &key, value]).await
            }
            Kind::Scan => Err("NOT_SUPPORTED".to_owned()),
        }
    }

    async fn get(&mut self, level: Level, key: &[u8]) -> Result<(), String> {
        let from = match level {
            Level::Eventual => &self.ways.own,
            Level::Session | Level::Strong => &self.ways.primary,
        };
        match &from.ask(commands(&[&[b"GET", key]]), 1).await?[..] {
            [Reply::Bulk(_)] => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    async fn write(&mut self, level: Level, command: &[&[u8]]) -> Result<(), String> {
        if level == Level::Eventual {
            let replies = self.ways.primary.ask(commands(&[command]), 1).await?;
            return written(&replies);
        }
        let connection = match &self.waiting {
            Some(connection) => connection,
            None => {
                let opened = Connection::open(self.ways.address, DEADLINE).await;
                self.waiting
                    .insert(opened.map_err(|_| "UNREACHABLE".to_owned())?)
            }
        };
        let ms = DEADLINE.as_millis().to_string();
        let wait: [&[u8]; 3] = [b"WAIT", REPLICAS, ms.as_bytes()];
        let replies = connection.ask(commands(&[command, &wait]), 2).await;
        match replies.as_deref() {
            Ok([first, Reply::Integer(replicas)]) => {
                written(std::slice::from_ref(first))?;
                match *replicas >= 1 {
                    true => Ok(()),
                    false => Err("NOT_REPLICATED".to_owned()),
                }
            }
            Ok(other) => Err(unexpected(other)),
            Err(why) => {
                let why = why.clone();
                // The connection is no longer usable.
                self.waiting = None;
                Err(why)
            }
        }
    }
}

/// Encodes several commands into one buffer.
fn commands(all: &[&[&[u8]]]) -> Bytes {
    let mut out = BytesMut::new();
    for parts in all {
        resp::command(&mut out, parts);
    }
    out.freeze()
}

/// Checks that the replies to a write report success.
fn written(replies: &[Reply]) -> Result<(), String> {
    match replies {
        [Reply::Status(said)] if said[..] == *OK => Ok(()),
        // A compare-and-set returns 0 if its condition failed. An increment returns the new total, which is never 0.
        [Reply::Integer(0)] => Err("CONDITION_FAILED".to_owned()),
        [Reply::Integer(_)] => Ok(()),
        other => Err(unexpected(other)),
    }
}

/// The reason for unexpected replies: the first word of the first error.
fn unexpected(replies: &[Reply]) -> String {
    let errors = replies.iter().filter_map(|reply| match reply {
        Reply::Error(said) => said.split(' ').next(),
        _ => None,
    });
    errors
        .map(str::to_owned)
        .next()
        .unwrap_or_else(|| "UNEXPECTED_REPLY".to_owned())
}

/// The name of a key. Counters use separate names, because a register's value is not a number.
fn name(place: &Place, kind: Kind) -> Vec<u8> {
    let first = if kind == Kind::Incr { "c" } else { "r" };
    format!("{first}/{}/{}", place.partition, place.sort).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_succeeds_only_if_its_reply_confirms_it() {
        assert_eq!(written(&[Reply::Status(Bytes::from_static(b"OK"))]), Ok(()));
        assert_eq!(written(&[Reply::Integer(1)]), Ok(()));
        let why = |reply| written(&[reply]).unwrap_err();
        assert_eq!(why(Reply::Integer(0)), "CONDITION_FAILED");
        let refused = "READONLY You can't write against a read only replica.".to_owned();
        assert_eq!(why(Reply::Error(refused)), "READONLY");
        assert_eq!(why(Reply::Bulk(None)), "UNEXPECTED_REPLY");
        assert_eq!(
            why(Reply::Status(Bytes::from_static(b"QUEUED"))),
            "UNEXPECTED_REPLY"
        );
        assert!(written(&[]).is_err());
    }

    #[test]
    fn counters_and_registers_have_distinct_keys() {
        let place = Place::of(7, false);
        assert_ne!(name(&place, Kind::Incr), name(&place, Kind::Put));
        assert_eq!(name(&place, Kind::Get), name(&place, Kind::Cas));
    }
}
