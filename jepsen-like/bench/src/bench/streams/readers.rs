//! Writes and follows changes in each database: a Hansa change stream, an etcd watch or a Redis stream.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hansa_client::{Changes, Client, Consistency, Cursor};
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::target::etcd::api as pb;
use hansa_jepsen_cluster::target::etcd::api::kv_client::KvClient;
use hansa_jepsen_cluster::target::etcd::api::watch_client::WatchClient;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::bench::peer::Peer;
use crate::bench::redis::StreamFollower;

const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);

/// The number of readers per connection. Each Redis reader needs its own connection.
const SHARING: usize = 250;

/// A connection for puts, and the address for readers.
pub(super) enum Writer {
    Hansa(Client, SocketAddr),
    Etcd(Channel, SocketAddr),
    Redis(StreamFollower, SocketAddr),
}

/// A place in a database's history.
pub(super) enum StreamPosition {
    Cursor(Cursor),
    Revision(i64),
}

pub(super) enum Reader {
    Hansa(Box<Changes>),
    Etcd(Streaming<pb::WatchResponse>),
    Redis(StreamFollower),
}

async fn hansa(address: SocketAddr) -> Result<Client> {
    let builder = Client::builder().endpoint_anywhere(format!("http://{address}"));
    Ok(builder.build().await?)
}

async fn etcd(address: SocketAddr) -> Result<Channel> {
    Ok(Endpoint::new(format!("http://{address}"))?
        .connect()
        .await?)
}

/// Watches all etcd keys from a revision; 0 means now.
async fn watch(channel: Channel, start_revision: i64) -> Result<Reader> {
    let create = pb::WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision,
    };
    let request = pb::WatchRequest {
        create_request: Some(create),
    };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut replies = client.watch(requests).await?.into_inner();
    replies
        .message()
        .await?
        .filter(|it| it.created)
        .context("no watch")?;
    Ok(Reader::Etcd(replies))
}

/// Opens a Hansa change stream and waits for its first cursor.
async fn begun(client: &Client) -> Result<(Changes, Cursor)> {
    let mut changes = client.changes(REGISTERS);
    let first = changes.next().await.context("no stream")??;
    Ok((changes, first.cursor))
}

impl Writer {
    pub(super) async fn connect(peer: &Peer) -> Result<Writer> {
        Ok(match peer {
            Peer::Hansa(target) => {
                let address = target.cluster().addresses(0).client;
                Writer::Hansa(hansa(address).await?, address)
            }
            Peer::Etcd(target) => Writer::Etcd(etcd(target.address(0)).await?, target.address(0)),
            Peer::Redis(servers) => {
                let address = servers.addresses(0).0;
                Writer::Redis(StreamFollower::open(address).await?, address)
            }
        })
    }

    /// A durable put.
    pub(super) async fn put(&self, key: String) -> Result<()> {
        match self {
            Writer::Hansa(client, _) => drop(
                client
                    .put(REGISTERS, key, VALUE)
                    .level(Consistency::Eventual)
                    .await?,
            ),
            Writer::Etcd(channel, _) => {
                let (key, value) = (key.into(), VALUE);
                KvClient::new(channel.clone())
                    .put(pb::PutRequest { key, value })
                    .await?;
            }
            Writer::Redis(stream, _) => stream.add(key.as_bytes(), &VALUE).await?,
        }
        Ok(())
    }

    /// Opens `count` readers of all later puts, on separate connections from the writer's.
    pub(super) async fn readers(&self, count: usize) -> Result<Vec<Reader>> {
        let mut readers = Vec::new();
        while readers.len() < count {
            let sharing = 0..SHARING.min(count - readers.len());
            match self {
                Writer::Hansa(_, address) => {
                    let client = hansa(*address).await?;
                    for _ in sharing {
                        readers.push(Reader::Hansa(Box::new(begun(&client).await?.0)));
                    }
                }
                Writer::Etcd(_, address) => {
                    let channel = etcd(*address).await?;
                    for _ in sharing {
                        readers.push(watch(channel.clone(), 0).await?);
                    }
                }
                Writer::Redis(_, address) => {
                    readers.push(Reader::Redis(StreamFollower::open(*address).await?))
                }
            }
        }
        Ok(readers)
    }

    /// The current position in the history; `None` if replay is not measured.
    pub(super) async fn mark(&self) -> Result<Option<StreamPosition>> {
        Ok(match self {
            Writer::Hansa(client, _) => Some(StreamPosition::Cursor(begun(client).await?.1)),
            Writer::Etcd(channel, _) => {
                let (key, value) = ("mark".into(), VALUE);
                let put = KvClient::new(channel.clone())
                    .put(pb::PutRequest { key, value })
                    .await?;
                put.into_inner()
                    .header
                    .map(|it| StreamPosition::Revision(it.revision + 1))
            }
            Writer::Redis(..) => None,
        })
    }

    pub(super) async fn reader_from(&self, mark: &StreamPosition) -> Result<Reader> {
        match (self, mark) {
            (Writer::Hansa(client, _), StreamPosition::Cursor(cursor)) => Ok(Reader::Hansa(
                Box::new(client.changes(REGISTERS).from(cursor.clone())),
            )),
            (Writer::Etcd(channel, _), StreamPosition::Revision(revision)) => {
                watch(channel.clone(), *revision).await
            }
            _ => bail!("the stream position belongs to a different database"),
        }
    }
}

impl Reader {
    /// Waits for changes, and returns their number.
    pub(super) async fn next(&mut self) -> Result<usize> {
        loop {
            let count = match self {
                Reader::Hansa(changes) => changes
                    .next()
                    .await
                    .context("the stream ended")??
                    .changes
                    .len(),
                Reader::Etcd(replies) => replies
                    .message()
                    .await?
                    .context("the watch ended")?
                    .events
                    .len(),
                Reader::Redis(stream) => stream.next().await.map(|()| 1)?,
            };
            if count > 0 {
                return Ok(count);
            }
        }
    }
}
