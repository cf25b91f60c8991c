//! A cluster of node processes with any regions and zones.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::{Output, Stdio};
use std::time::Duration;

use hansa_client::Client;
use hansa_test_support::eventually_every;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;

pub(super) const ID: &str = "c";

/// A node's name starts with the letter of its region. Region `w` is a witness.
pub(super) struct Cluster {
    dir: TempDir,
    addresses: BTreeMap<&'static str, String>,
    running: Mutex<BTreeMap<&'static str, Child>>,
}

/// Repeats an attempt until it returns a value. Nodes take some seconds to notice a failure.
pub(super) async fn eventually<T>(attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    eventually_every(Duration::from_millis(300), attempt).await
}

impl Cluster {
    /// Starts these nodes, each of which has a name and a zone.
    pub(super) async fn start(nodes: &[(&'static str, &str)], keyspaces: &str) -> Cluster {
        let [a, b] = [(); 2].map(|()| rand::random_range(2..250));
        let hosts: BTreeMap<_, _> = nodes
            .iter()
            .zip(1..)
            .map(|(it, number)| (it.0, format!("127.{a}.{b}.{number}")))
            .collect();
        let mut topology = format!("cluster_id = \"{ID}\"\nepoch = 1\nkeyspaces = [{keyspaces}]\n");
        for region in nodes.chunk_by(|a, b| a.0[..1] == b.0[..1]) {
            let name = &region[0].0[..1];
            topology += &format!("[[regions]]\nname = \"{name}\"\nserves = {}\n", name != "w");
            for (node, zone) in region {
                let host = &hosts[node];
                topology += &format!(
                    "[[regions.nodes]]\nname = \"{node}\"\nzone = \"{zone}\"\npeer_address = \"{host}:18201\"\nclient_address = \"{host}:18101\"\n"
                );
            }
        }
        let mut cluster = Cluster {
            dir: tempfile::tempdir().unwrap(),
            addresses: BTreeMap::new(),
            running: Mutex::default(),
        };
        fs::write(cluster.dir.path().join("topology.toml"), topology).unwrap();
        for (node, host) in hosts {
            let mut serve = cluster.command(&format!(
                "serve --parent-pipe --node {node} --data-dir {node} --topology topology.toml --listen {host}:18101 \
                 --peer-listen {host}:18201 --metrics-listen {host}:18301"
            ));
            serve
                .stdin(Stdio::piped())
                .stderr(File::create(cluster.dir.path().join(format!("{node}.log"))).unwrap());
            cluster
                .running
                .get_mut()
                .insert(node, serve.spawn().unwrap());
            cluster
                .addresses
                .insert(node, format!("http://{host}:18101"));
        }
        // This needs all nodes, and ends the time in which every change does.
        cluster
            .succeed("keyspace create first --type set --shards 1")
            .await;
        cluster.succeed("tune --check").await;
        cluster
    }

    /// Whitespace separates the arguments, and `+` stands for a space within one.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
        command.args(line.split_whitespace().map(|it| it.replace('+', " ")));
        command
            .env_clear()
            .current_dir(self.dir.path())
            .kill_on_drop(true);
        command
    }

    pub(super) async fn hansa(&self, node: &str, line: &str) -> Output {
        self.command(line)
            .args(["--endpoint", &self.addresses[node]])
            .output()
            .await
            .unwrap()
    }

    /// Repeats a command at node `b1`, which is never killed, until it succeeds.
    pub(super) async fn succeed(&self, line: &str) {
        eventually(async || match self.hansa("b1", line).await {
            output if output.status.success() => Ok(()),
            output => Err(format!("{line}: {output:?}")),
        })
        .await;
    }

    pub(super) async fn client(&self, node: &str) -> Client {
        self.client_with(node, Duration::from_secs(4)).await
    }

    pub(super) async fn client_with(&self, node: &str, deadline: Duration) -> Client {
        let builder = Client::builder()
            .region(&node[..1])
            .endpoint(&node[..1], &self.addresses[node]);
        builder.deadline(deadline).build().await.unwrap()
    }

    pub(super) async fn kill(&self, node: &str) {
        if let Some(mut child) = self.running.lock().await.remove(node) {
            child.kill().await.unwrap();
        }
    }

    /// The running nodes that serve clients.
    pub(super) async fn servers(&self) -> Vec<&'static str> {
        self.running
            .lock()
            .await
            .keys()
            .copied()
            .filter(|it| !it.starts_with('w'))
            .collect()
    }
}
