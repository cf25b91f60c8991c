//! Test helpers: nodes that run in this process on loopback addresses, and a client that calls their gRPC API directly.
//!
//! The `end_to_end` target also includes this file, so both targets must use every item. Other helpers belong in `extras.rs`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hansa_node::server::{self, Listeners, ServeError};
use hansa_node::settings::{
    KeyspaceSettings, NodeSettings, RegionSettings, Settings, TopologySettings,
};
use hansa_node::store::Engine;
use hansa_proto::v1::admin_client::AdminClient;
use hansa_proto::v1::get_reply::Content;
use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::{self, Level};
use hansa_test_support::eventually;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// How long anything may take on a machine that is busy with other tests.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// A register keyspace that is stored in all regions.
pub(crate) const KEYSPACE: &str = "things";

/// The keyspaces of types other than register, each named after its type.
const OTHERS: [&str; 5] = ["counter", "quota", "set", "multi", "map"];

fn keyspace(name: &str, value_type: &str, nodes: usize) -> KeyspaceSettings {
    let region = |number: usize| format!("region-{number}");
    KeyspaceSettings {
        name: name.to_owned(),
        value_type: value_type.to_owned(),
        regions: (0..nodes).map(region).collect(),
        replicas: 1,
        shards: 4,
        default_level: "eventual".to_owned(),
        mixing: "strong_wins".to_owned(),
        ttl: None,
        stated: hansa_node::settings::Stated::ALL,
    }
}

fn topology(nodes: usize) -> TopologySettings {
    let regions = (0..nodes).map(|number| RegionSettings {
        name: format!("region-{number}"),
        nodes: vec![NodeSettings {
            name: format!("node-{number}"),
            // These addresses are never used, because `dial` overrides them on every node.
            peer_address: format!("127.0.0.1:{}", 2 * number + 1),
            client_address: format!("127.0.0.1:{}", 2 * number + 2),
        }],
    });
    TopologySettings {
        cluster_id: "three".to_owned(),
        epoch: 1,
        regions: regions.collect(),
        keyspaces: std::iter::once(keyspace(KEYSPACE, "register", nodes))
            .chain(OTHERS.map(|name| keyspace(name, name, nodes)))
            .collect(),
    }
}

/// Binds the addresses of `settings`, and serves until `shutdown` completes.
pub(crate) async fn serve(
    settings: Settings,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let listeners = Listeners::open(&settings)?;
    server::run(settings, listeners, shutdown).await
}

/// The settings of node `number` in a cluster of `nodes` nodes, with the data directory `dir` and ports that the operating system chooses.
pub(crate) fn settings(nodes: usize, number: usize, dir: &Path, engine: Engine) -> Settings {
    let name = format!("node-{number}");
    let mut settings = Settings::new(&name, dir.to_owned(), topology(nodes)).unwrap();
    settings.listen = "127.0.0.1:0".parse().unwrap();
    settings.peer_listen = settings.listen;
    settings.metrics_listen = None;
    settings.engine = engine;
    settings
}

/// A node that runs in this process.
pub(crate) struct Running {
    stop: oneshot::Sender<()>,
    pub(super) served: JoinHandle<Result<(), ServeError>>,
}

impl Running {
    /// Starts a node on bound sockets.
    pub(crate) fn start(settings: Settings, listeners: Listeners) -> Running {
        let (stop, stopped) = oneshot::channel();
        let shutdown = async {
            let _ = stopped.await;
        };
        Running {
            stop,
            served: tokio::spawn(server::run(settings, listeners, shutdown)),
        }
    }

    /// Stops the node, and waits until it has ended.
    pub(crate) async fn stop(self) -> Result<(), ServeError> {
        let _ = self.stop.send(());
        tokio::time::timeout(PATIENCE, self.served)
            .await
            .expect("a node stops in bounded time")
            .expect("a node does not panic")
    }
}

/// Several nodes, one region each.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Option<Running>>,
    pub(crate) settings: Vec<Settings>,
    /// Whether [`Cluster::client`] must first wait until the new nodes have formed their cluster.
    pub(crate) awaits_formation: AtomicBool,
    _dirs: Vec<TempDir>,
}

impl Cluster {
    /// Starts `count` nodes that know each other.
    pub(crate) fn start(count: usize, engine: Engine) -> Cluster {
        Cluster::start_with(count, engine, |_| {})
    }

    /// As [`Cluster::start`], with some settings changed first.
    pub(crate) fn start_with(
        count: usize,
        engine: Engine,
        change: impl FnOnce(&mut [Settings]),
    ) -> Cluster {
        let dirs: Vec<_> = (0..count).map(|_| tempfile::tempdir().unwrap()).collect();
        let mut all: Vec<_> = (0..count)
            .map(|number| settings(count, number, dirs[number].path(), engine))
            .collect();
        change(&mut all);
        let listeners: Vec<_> = all.iter().map(|s| Listeners::open(s).unwrap()).collect();
        let dial: BTreeMap<_, _> = listeners
            .iter()
            .enumerate()
            .map(|(number, bound)| {
                let address = bound.peer_address().unwrap().to_string();
                (format!("node-{number}"), address)
            })
            .collect();
        for (settings, bound) in all.iter_mut().zip(&listeners) {
            settings.dial = dial.clone();
            settings.listen = bound.client_address().unwrap();
            settings.peer_listen = bound.peer_address().unwrap();
            settings.metrics_listen = bound.metrics_address().unwrap();
        }
        let nodes = all
            .iter()
            .zip(listeners)
            .map(|(settings, bound)| Some(Running::start(settings.clone(), bound)))
            .collect();
        Cluster {
            nodes,
            settings: all,
            awaits_formation: AtomicBool::new(true),
            _dirs: dirs,
        }
    }

    /// Stops one node.
    pub(crate) async fn stop(&mut self, number: usize) {
        if let Some(node) = self.nodes[number].take() {
            node.stop().await.unwrap();
        }
    }

    /// Stops all nodes.
    pub(crate) async fn stop_all(&mut self) {
        for number in 0..self.nodes.len() {
            self.stop(number).await;
        }
    }

    /// Restarts a node with the same directory and addresses.
    pub(crate) async fn restart(&mut self, number: usize) {
        let settings = self.settings[number].clone();
        let begun = std::time::Instant::now();
        // The sockets of an aborted node close shortly after the abort.
        let listeners = loop {
            match Listeners::open(&settings) {
                Ok(listeners) => break listeners,
                Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        };
        // The threads that hold the node's files also end shortly after the abort.
        for lock in ["LOCK", "store/LOCK"] {
            let lock = settings.data_dir.join(lock);
            while std::fs::File::open(&lock).is_ok_and(|file| file.try_lock().is_err()) {
                assert!(begun.elapsed() < PATIENCE, "{} is held", lock.display());
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        self.nodes[number] = Some(Running::start(settings, listeners));
    }

    /// The directory of a node's store, to be opened while the node is stopped.
    pub(crate) fn store_path(&self, number: usize) -> PathBuf {
        self.settings[number].data_dir.join("store")
    }

    /// The sum of one node's counter over all series that carry `label`; the node must serve metrics.
    pub(crate) async fn counter(&self, number: usize, name: &str, label: &str) -> u64 {
        let address = self.settings[number].metrics_listen.unwrap();
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        stream.write_all(request).await.unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).await.unwrap();
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
        let series = page.lines().filter(|line| line.starts_with(name));
        let values = series.filter(|line| line.contains(label)).map(|line| {
            let (_, value) = line.rsplit_once(' ').unwrap();
            value.parse::<u64>().unwrap()
        });
        values.sum()
    }

    /// The settings of a node.
    pub(crate) fn settings(&self, number: usize) -> &Settings {
        &self.settings[number]
    }

    /// Waits until no running node waits to join.
    async fn until_formed(&self) {
        let all = self.settings.iter().zip(&self.nodes);
        for (settings, _) in all.filter(|(_, node)| node.is_some()) {
            // Any reply, also a denial, shows that the node has decided whether it waits.
            let mut client = Client::connect(&settings.listen.to_string()).await;
            let _ = client.admin.status(v1::StatusRequest {}).await;
            let mark = settings.data_dir.join("waiting");
            until(async || (!mark.exists()).then_some(()).ok_or(&settings.node)).await;
        }
    }

    /// A client of one node.
    pub(crate) async fn client(&self, number: usize) -> Client {
        if self.awaits_formation.swap(false, Ordering::Relaxed) {
            self.until_formed().await;
        }
        Client::connect(&self.settings[number].listen.to_string()).await
    }
}

/// Like [`eventually`], for any type of error.
pub(crate) async fn until<T, E: std::fmt::Debug>(look: impl AsyncFn() -> Result<T, E>) -> T {
    eventually(async || look().await.map_err(|seen| format!("{seen:?}"))).await
}

/// A client of one node.
pub(crate) struct Client {
    pub(crate) kv: KvClient<Channel>,
    pub(crate) admin: AdminClient<Channel>,
}

pub(super) fn options(level: Level, token: &[u8]) -> Option<v1::RequestOptions> {
    Some(v1::RequestOptions {
        level: level.into(),
        session_token: token.to_vec().into(),
        deadline_ms: 10_000,
        ..v1::RequestOptions::default()
    })
}

impl Client {
    /// Creates a client, which connects at its first call.
    pub(crate) async fn connect(address: &str) -> Client {
        let channel = Endpoint::from_shared(format!("http://{address}"))
            .unwrap()
            .connect_lazy();
        Client {
            kv: KvClient::new(channel.clone()),
            admin: AdminClient::new(channel),
        }
    }

    /// Writes a value, and returns the session token of the reply.
    pub(crate) async fn put(
        &mut self,
        key: &str,
        value: &str,
        level: Level,
    ) -> Result<Vec<u8>, Status> {
        let request = v1::PutRequest {
            keyspace: KEYSPACE.to_owned(),
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            options: options(level, &[]),
            ..v1::PutRequest::default()
        };
        let reply = self.kv.put(request).await?.into_inner();
        Ok(reply.header.unwrap().session_token.to_vec())
    }

    pub(crate) async fn get(
        &mut self,
        key: &str,
        level: Level,
        token: &[u8],
    ) -> Result<Option<String>, Status> {
        let request = v1::GetRequest {
            keyspace: KEYSPACE.to_owned(),
            key: key.to_owned().into(),
            options: options(level, token),
            ..v1::GetRequest::default()
        };
        let reply = self.kv.get(request).await?.into_inner();
        Ok(match (reply.found, reply.content) {
            (true, Some(Content::Value(value))) => Some(String::from_utf8(value.to_vec()).unwrap()),
            _ => None,
        })
    }

    /// Compacts the node's store, which moves all records into tables.
    pub(crate) async fn compact(&mut self) {
        let mut request = v1::CompactRequest { start: true };
        let begun = std::time::Instant::now();
        while self
            .admin
            .compact(request)
            .await
            .unwrap()
            .into_inner()
            .running
        {
            assert!(begun.elapsed() < PATIENCE, "the compaction does not end");
            request.start = false;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Retries a strong write until it succeeds. Nodes that just started may not have a quorum yet.
    pub(crate) async fn put_when_there_is_a_quorum(&mut self, key: &str, value: &str) {
        let begun = std::time::Instant::now();
        while let Err(status) = self.put(key, value, Level::Strong).await {
            assert!(begun.elapsed() < PATIENCE, "no quorum: {status:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Reads at level eventual until the value is there.
    pub(crate) async fn wait_for_value(&mut self, key: &str, value: &str) {
        let begun = std::time::Instant::now();
        loop {
            match self.get(key, Level::Eventual, &[]).await {
                Ok(Some(found)) if found == value => return,
                other => assert!(begun.elapsed() < PATIENCE, "it did not come: {other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
