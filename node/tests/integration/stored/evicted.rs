//! Migrates a stopped cluster from version 1 of the on-disk format (*format 1*). The cluster has a region that an operator has
//! *evicted* because it was down, and a node whose logs were closed. Both return during the test, and a new node is added.
//!
//! When a node is down for some seconds, the other replicas in its region *close* its replication logs: they agree on where the logs end.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use hansa_node::settings::{Settings, TopologySpec};
use hansa_node::store::Engine;
use hansa_proto::v1::admin_client::AdminClient;
use hansa_proto::v1::cluster_client::ClusterClient;
use hansa_proto::v1::get_reply::Content;
use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::update_request::Change;
use hansa_proto::v1::{
    ApplyTopologyRequest, EvictRegionRequest, GetRequest, Level, StatusReply, StatusRequest,
    TopologyReply, TopologyRequest, UpdateRequest,
};
use hansa_test_support::loopback_host;

use super::cluster::{Running, is_ready, levels, options, start, stop, until};
use super::make::{LOGS_ENDED, Node};
use super::{file, pack};

const PACKED: &str = "1/evicted.lz4";
const MADE_ON: &str = "127.0.0.1";

/// The nodes in the order of their ports. The third node's logs were closed, the fifth was evicted, and the last is new.
const NODES: [&str; 6] = ["eu-1", "eu-2", "eu-3", "us-1", "ap-1", "us-2"];
const THERE: [usize; 3] = [0, 1, 3];
const CLOSED: usize = 2;
const EVICTED: usize = 4;
const NEW: usize = 5;

/// The number of keys in each keyspace, which is enough to put some in every shard.
const KEYS: usize = 16;

fn address(host: &str, node: usize) -> String {
    format!("{host}:{}", 21931 + node)
}

/// Increments every counter of a keyspace by `amount`.
async fn add(address: &str, keyspace: &str, amount: i64, level: Level) {
    let mut kv = KvClient::connect(format!("http://{address}"))
        .await
        .unwrap();
    for key in 0..KEYS {
        let update = UpdateRequest {
            keyspace: keyspace.to_owned(),
            key: key.to_string().into(),
            change: Some(Change::Increment(amount)),
            options: options(level),
            ..UpdateRequest::default()
        };
        kv.update(update).await.unwrap();
    }
}

/// Waits until every key of a keyspace has this total on the node at `address`.
async fn shows(address: &str, keyspace: &str, total: i64, level: Level) {
    let kv = KvClient::connect(format!("http://{address}"))
        .await
        .unwrap();
    for key in 0..KEYS {
        let get = GetRequest {
            keyspace: keyspace.to_owned(),
            key: key.to_string().into(),
            options: options(level),
            ..GetRequest::default()
        };
        until(async || {
            let found = kv
                .clone()
                .get(get.clone())
                .await
                .map(|it| it.into_inner().content);
            let is_it = found
                .as_ref()
                .is_ok_and(|it| *it == Some(Content::Total(total)));
            is_it
                .then_some(())
                .ok_or(format!("{keyspace}/{key} at {address}: {found:?}"))
        })
        .await;
    }
}

async fn admin(address: &str) -> AdminClient<tonic::transport::Channel> {
    AdminClient::connect(format!("http://{address}"))
        .await
        .unwrap()
}

async fn status(address: &str) -> StatusReply {
    let status = admin(address).await.status(StatusRequest {}).await;
    status.unwrap().into_inner()
}

async fn topology(address: &str) -> TopologyReply {
    let topology = admin(address)
        .await
        .topology(TopologyRequest::default())
        .await;
    topology.unwrap().into_inner()
}

/// Creates the fixture with a program that writes format 1. Each counter in the keyspace `wide` is incremented by 1, 10 and 100, and only
/// the evicted region has the increment of 10. Each counter in the keyspace `home` is incremented by 1 and 100, and the node whose logs are
/// closed wrote the increment of 1.
pub(crate) async fn make(program: &str) {
    let dir = tempfile::tempdir().unwrap();
    let at = |node| address(MADE_ON, node);
    let start = |node: usize| {
        let (name, port) = (NODES[node], 21 + node as u16);
        Node::start_with(
            program,
            dir.path(),
            "evicted.toml",
            Engine::Fjall,
            name,
            port,
        )
    };
    let mut nodes: Vec<Node> = (0..NEW).map(start).collect();
    for node in 0..NEW {
        is_ready(&at(node)).await;
    }
    add(&at(EVICTED), "wide", 1, Level::Strong).await;
    add(&at(CLOSED), "home", 1, Level::Session).await;
    shows(&at(0), "wide", 1, Level::Eventual).await;
    drop(nodes.remove(CLOSED));
    tokio::time::sleep(LOGS_ENDED).await;
    let alone = nodes.pop().unwrap();
    nodes.into_iter().for_each(Node::stop);
    add(&at(EVICTED), "wide", 10, Level::Eventual).await;
    alone.stop();

    // Start all nodes outside the region to evict, including the killed node, because an eviction needs a quorum of every shard.
    let mut nodes: Vec<Node> = (0..EVICTED).map(start).collect();
    is_ready(&at(0)).await;
    let evict = EvictRegionRequest {
        region: "ap".to_owned(),
    };
    until(async || {
        let evicted = admin(&at(0)).await.evict_region(evict.clone()).await;
        evicted.map(drop).map_err(|it| it.to_string())
    })
    .await;
    add(&at(0), "wide", 100, Level::Strong).await;
    drop(nodes.remove(CLOSED));
    tokio::time::sleep(LOGS_ENDED).await;
    add(&at(0), "home", 100, Level::Strong).await;
    nodes.into_iter().for_each(Node::stop);
    // Start and stop each node once more. Reopening makes the engine truncate its preallocated files, which shrinks the fixture.
    for node in 0..NEW {
        let alone = start(node);
        until(async || levels(&at(node)).await.map(drop)).await;
        alone.stop();
    }
    fs::write(file(PACKED), pack::pack(dir.path())).unwrap();
}

/// The cluster's nodes, which run in this process. They use fixed ports on a random loopback address.
struct Cluster<'a> {
    dir: &'a Path,
    host: String,
    running: BTreeMap<usize, Running>,
}

impl Cluster<'_> {
    fn at(&self, node: usize) -> String {
        address(&self.host, node)
    }

    /// The topology file, with or without the new node.
    fn file(&self, has_new: bool) -> String {
        let text = include_str!("../../stored/evicted.toml");
        let new = r#"21934" }, { name = "us-2", peer_address = "127.0.0.1:21926", client_address = "127.0.0.1:21936" }"#;
        let text = text.replacen(r#"21934" }"#, new, usize::from(has_new));
        text.replace(MADE_ON, &self.host)
    }

    async fn start(&mut self, node: usize) {
        self.stop(node).await;
        let topology = TopologySpec::from_text(Path::new("t"), &self.file(node == NEW));
        let (name, peer) = (NODES[node], format!("{}:{}", self.host, 21921 + node));
        let mut settings = Settings::new(name, self.dir.join(name), topology.unwrap()).unwrap();
        settings.listen = self.at(node).parse().unwrap();
        settings.peer_listen = peer.parse().unwrap();
        settings.metrics_listen = None;
        self.running.insert(node, start(settings).await);
    }

    async fn stop(&mut self, node: usize) {
        if let Some(running) = self.running.remove(&node) {
            stop(running).await;
        }
    }

    async fn is_ready(&self, nodes: &[usize]) {
        for node in nodes {
            is_ready(&self.at(*node)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_with_closed_logs_and_an_evicted_region_is_migrated() {
    let dir = tempfile::tempdir().unwrap();
    pack::unpack(&fs::read(file(PACKED)).unwrap(), dir.path());
    let mut cluster = Cluster {
        dir: dir.path(),
        host: loopback_host(),
        running: BTreeMap::new(),
    };
    for node in THERE {
        cluster.start(node).await;
    }
    let first = cluster.at(0);
    assert!(status(&first).await.peers.iter().any(|it| it.evicted));
    shows(&first, "home", 101, Level::Eventual).await;

    // The node whose logs are closed migrates late, and each node then restarts in the migrated cluster.
    cluster.start(CLOSED).await;
    for node in 0..EVICTED {
        cluster.start(node).await;
        cluster.is_ready(&[0, 1, CLOSED, 3]).await;
        for keyspace in ["wide", "home"] {
            add(&cluster.at(node), keyspace, 1000, Level::Session).await;
        }
    }
    shows(&first, "wide", 4101, Level::Eventual).await;

    cluster.start(EVICTED).await;
    shows(&first, "wide", 4111, Level::Strong).await;
    cluster.start(NEW).await;
    let grow = ApplyTopologyRequest {
        file: cluster.file(true),
        ..ApplyTopologyRequest::default()
    };
    let client = ClusterClient::connect(format!("http://{first}"))
        .await
        .unwrap();
    until(async || {
        let applied = client.clone().apply_topology(grow.clone()).await;
        applied.map(drop).map_err(|it| it.to_string())
    })
    .await;
    until(async || {
        topology(&first)
            .await
            .moving
            .map_or(Ok(()), |it| Err(format!("{it:?}")))
    })
    .await;
    for node in 0..NODES.len() {
        shows(&cluster.at(node), "wide", 4111, Level::Strong).await;
        shows(&cluster.at(node), "home", 4101, Level::Eventual).await;
        let format = status(&cluster.at(node)).await.stored_format;
        assert_eq!(format, u32::from(hansa_node::format::CURRENT));
    }
    for node in 0..NODES.len() {
        cluster.stop(node).await;
    }
}
