//! A cluster of one node, for tests that need node settings or an environment for the sink.

use std::fs;
use std::process::{Command, Stdio};

use hansa_client::Client;
use hansa_test_support::append_to;
use tempfile::TempDir;

use crate::world::{Running, free_ports, hansa, sink, until};

pub(crate) struct Node {
    _process: Running,
    pub(crate) folder: TempDir,
    pub(crate) client: Client,
    /// The first port of a range. The node uses the first three.
    pub(crate) ports: u16,
}

impl Node {
    /// Starts a node with the register keyspaces `data` and `alerts`.
    pub(crate) async fn start(environment: &[(&str, &str)]) -> Node {
        Node::start_as("test", environment).await
    }

    pub(crate) async fn start_as(cluster_id: &str, environment: &[(&str, &str)]) -> Node {
        let (folder, ports) = (TempDir::new().unwrap(), free_ports());
        let [clients, peers, metrics] = [0, 1, 2].map(|it| format!("127.0.0.1:{}", ports + it));
        let topology = format!(
            r#"cluster_id = "{cluster_id}"
            epoch = 1
            regions = [{{ name = "r", nodes = [{{ name = "n1", peer_address = "{peers}", client_address = "{clients}" }}] }}]
            keyspaces = [{{ name = "data", type = "register", shards = 4 }}, {{ name = "alerts", type = "register", shards = 4 }}]
            "#
        );
        fs::write(folder.path().join("topology.toml"), topology).unwrap();
        let process = Command::new(std::path::absolute(hansa()).unwrap())
            .args("serve --node n1 --data-dir n1 --topology topology.toml".split(' '))
            .args(["--listen", &clients, "--peer-listen", &peers])
            .args(["--metrics-listen", &metrics])
            .envs(environment.iter().copied())
            .current_dir(folder.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Running)
            .unwrap();
        until("the node's port", async || {
            std::net::TcpStream::connect(&clients).is_ok()
        })
        .await;
        let builder = Client::builder().endpoint("r", format!("http://{clients}"));
        let client = builder.build().await.unwrap();
        until("the node", async || {
            client.put("data", "ready", "").await.is_ok()
        })
        .await;
        Node {
            _process: process,
            folder,
            client,
            ports,
        }
    }

    /// Runs sinks. Their output is appended to the file that `log` reads.
    pub(crate) fn run(&self, sinks: &str, environment: &[(&str, &str)]) -> Running {
        let folder = self.folder.path();
        let (_, file) = tempfile::NamedTempFile::new_in(folder)
            .unwrap()
            .keep()
            .unwrap();
        let port = self.ports;
        let head = format!("format = 1\nendpoints = {{ r = \"http://127.0.0.1:{port}\" }}\n");
        fs::write(&file, head + sinks).unwrap();
        let log = || append_to(&folder.join("log"));
        let mut command = sink(folder);
        command.envs(environment.iter().copied());
        command.arg("run").arg(file).stdout(log()).stderr(log());
        command.spawn().map(Running).unwrap()
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    /// Writes a key, and waits until level stable has delivered the write.
    #[cfg(feature = "delta")]
    pub(crate) async fn put_stable(&self, key: &str) {
        let mut changes = self.client.changes("data").key(key).stable();
        until("level stable", async || {
            changes.next().await.unwrap().is_ok()
        })
        .await;
        self.client.put("data", key, "").await.unwrap();
        until("the write", async || {
            let page = changes.next().await.unwrap();
            page.is_ok_and(|it| !it.changes.is_empty())
        })
        .await;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the output of the sinks:\n{}", self.log());
        }
    }
}
