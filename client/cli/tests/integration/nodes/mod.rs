//! Test clusters whose nodes run in the test process. Tests send requests to them by running the `hansa` binary.
//!
//! The `end_to_end` target also includes this file, so both targets must use every item.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use hansa_node::server::{self, Listeners, ServeError};
use hansa_node::settings::{
    KeyspaceSettings, NodeSettings, RegionSettings, Settings, TopologySettings,
};
use hansa_node::store::Engine;
use serde_json::Value as Json;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The timeout of every wait. It is long, because the machine may be busy with other tests.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The regions and keyspaces of a test cluster.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) id: &'static str,
    /// The number of regions. Each has one node.
    pub(crate) regions: usize,
    pub(crate) shards: u16,
    /// The name, value type and `mixing` setting of each keyspace. `mixing` decides whether the keyspace accepts only strong writes.
    pub(crate) keyspaces: &'static [(&'static str, &'static str, &'static str)],
}

pub(crate) fn topology(shape: Shape) -> TopologySettings {
    let region = |number: usize| RegionSettings {
        name: format!("region-{number}"),
        nodes: vec![NodeSettings {
            name: format!("node-{number}"),
            // These addresses are placeholders. Each node gets the real addresses of its peers in its settings.
            peer_address: format!("127.0.0.1:{}", 2 * number + 1),
            client_address: format!("127.0.0.1:{}", 2 * number + 2),
        }],
    };
    let names: Vec<String> = (0..shape.regions).map(|n| region(n).name).collect();
    let keyspace = |(name, value_type, mixing): &(&str, &str, &str)| KeyspaceSettings {
        ttl: None,
        stated: hansa_node::settings::Stated::ALL,
        name: (*name).to_owned(),
        value_type: (*value_type).to_owned(),
        // The keyspace `remote` is stored only in the last region.
        regions: match *name {
            "remote" => names[shape.regions - 1..].to_vec(),
            _ => names.clone(),
        },
        replicas: 1,
        shards: shape.shards,
        default_level: "eventual".to_owned(),
        mixing: (*mixing).to_owned(),
    };
    TopologySettings {
        cluster_id: shape.id.to_owned(),
        epoch: 1,
        regions: (0..shape.regions).map(region).collect(),
        keyspaces: shape.keyspaces.iter().map(keyspace).collect(),
    }
}

/// A running node.
pub(crate) struct Running {
    stop: oneshot::Sender<()>,
    served: JoinHandle<Result<(), ServeError>>,
}

/// A cluster whose nodes run in this process. Dropping the cluster stops them.
pub(crate) struct Cluster {
    /// The client address of each node.
    pub(crate) endpoints: Vec<String>,
    /// The certificate directory that commands use.
    pub(crate) certs: Option<PathBuf>,
    /// `None` for a stopped node.
    pub(crate) nodes: Vec<Option<Running>>,
    pub(crate) settings: Vec<Settings>,
    pub(crate) runtime: Runtime,
    _dirs: Vec<TempDir>,
}

impl Cluster {
    pub(crate) fn start(shape: Shape) -> Cluster {
        Cluster::start_with(shape, |_| {})
    }

    /// Like [`Cluster::start`], but first applies `change` to the settings of every node.
    pub(crate) fn start_with(shape: Shape, change: impl Fn(&mut Settings)) -> Cluster {
        Cluster::start_of(&topology(shape), change)
    }

    /// Starts a cluster with this topology. Its nodes are named `node-0`, `node-1` and so on.
    pub(crate) fn start_of(topology: &TopologySettings, change: impl Fn(&mut Settings)) -> Cluster {
        let nodes = topology.regions.iter().flat_map(|it| &it.nodes);
        let dirs: Vec<_> = nodes.map(|_| tempfile::tempdir().unwrap()).collect();
        let node = |(number, dir): (usize, &TempDir)| {
            let name = format!("node-{number}");
            let mut settings =
                Settings::new(&name, dir.path().to_owned(), topology.clone()).unwrap();
            settings.listen = "127.0.0.1:0".parse().unwrap();
            settings.peer_listen = settings.listen;
            settings.metrics_listen = None;
            settings.engine = Engine::Memory;
            change(&mut settings);
            let listeners = Listeners::open(&settings).unwrap();
            settings.listen = listeners.client_address().unwrap();
            settings.peer_listen = listeners.peer_address().unwrap();
            (settings, listeners)
        };
        let (mut settings, listeners): (Vec<_>, Vec<_>) = dirs.iter().enumerate().map(node).unzip();
        let dial = |it: &Settings| (it.node.clone(), it.peer_listen.to_string());
        let dial: BTreeMap<_, _> = settings.iter().map(dial).collect();
        for one in &mut settings {
            one.dial = dial.clone();
        }
        let mut cluster = Cluster {
            endpoints: settings.iter().map(|it| it.listen.to_string()).collect(),
            certs: settings[0].certs.clone(),
            nodes: Vec::new(),
            settings,
            runtime: Runtime::new().unwrap(),
            _dirs: dirs,
        };
        let nodes = cluster.settings.iter().zip(listeners);
        cluster.nodes = nodes
            .map(|(settings, listeners)| Some(cluster.run(settings, listeners)))
            .collect();
        // Wait until the new nodes have connected to each other.
        cluster.until(
            &["kv", "put", "locks", "ready", "yes", "--level", "strong"],
            0,
        );
        cluster
    }

    pub(crate) fn run(&self, settings: &Settings, listeners: Listeners) -> Running {
        let (stop, stopped) = oneshot::channel();
        let settings = settings.clone();
        let served = self.runtime.spawn(async move {
            let shutdown = async {
                let _ = stopped.await;
            };
            server::run(settings, listeners, shutdown).await
        });
        Running { stop, served }
    }

    /// Stops these nodes, and waits until they have stopped.
    pub(crate) fn stop(&mut self, which: impl RangeBounds<usize>) {
        let which = self
            .nodes
            .iter_mut()
            .enumerate()
            .filter(|(number, _)| which.contains(number));
        let nodes: Vec<Running> = which.filter_map(|(_, node)| node.take()).collect();
        let (stops, served): (Vec<_>, Vec<_>) =
            nodes.into_iter().map(|it| (it.stop, it.served)).unzip();
        drop(stops);
        for served in served {
            // A node that failed has already logged the error.
            let _ = self.runtime.block_on(served);
        }
    }

    /// An SDK client that knows all nodes, and prefers the region with the number `home`.
    pub(crate) fn client(&self, home: usize) -> hansa_client::Client {
        let mut builder = hansa_client::Client::builder()
            .region(format!("region-{home}"))
            .deadline(Duration::from_secs(30));
        for (number, endpoint) in self.endpoints.iter().enumerate() {
            builder = builder.endpoint(format!("region-{number}"), format!("http://{endpoint}"));
        }
        self.runtime.block_on(builder.build()).unwrap()
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
        command
            .env_clear()
            .env("HANSA_ENDPOINTS", self.endpoints.join(","))
            .env("HANSA_TIMEOUT", "20s")
            .args(arguments);
        if let Some(certs) = &self.certs {
            command.env("HANSA_CERTS", certs);
        }
        command
    }

    pub(crate) fn hansa(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        let output = self.hansa(arguments);
        assert_eq!(code(&output), 0, "{arguments:?}: {}", err(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// The JSON that a command prints.
    pub(crate) fn json(&self, arguments: &[&str]) -> Json {
        serde_json::from_str(&self.ok(&[arguments, &["-o", "jsonl"]].concat())).unwrap()
    }

    /// Repeats a command until it exits with the `wanted` code.
    pub(crate) fn until(&self, arguments: &[&str], wanted: i32) {
        let begun = Instant::now();
        loop {
            let output = self.hansa(arguments);
            if code(&output) == wanted {
                return;
            }
            assert!(
                begun.elapsed() < PATIENCE,
                "{arguments:?}: {}",
                err(&output)
            );
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop(..);
    }
}

pub(crate) fn code(output: &Output) -> i32 {
    output.status.code().unwrap()
}

pub(crate) fn err(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
