//! Three regions with TLS and encryption at rest, whose nodes can be killed and added, and the programs that work on them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use hansa_client::{Certs, Client};
use tempfile::{NamedTempFile, TempDir};

use crate::weed::{KEYS, Weed};
use crate::world::{Running, free_ports, hansa, sink, until};

/// The nodes and their regions. The last node is added while the test runs.
const NODES: [(&str, &str); 4] = [
    ("eu-1", "eu"),
    ("us-1", "us"),
    ("ap-1", "ap"),
    ("us-2", "us"),
];

pub(super) const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// The regions that hold the keys of data subjects.
pub(super) const HOME: [&str; 2] = ["eu", "us"];

pub(super) const ARCHIVE: &str = "s3://backups/main";

/// The key with which the archive is encrypted.
pub(super) const ARCHIVE_KEY: &str = "file:archive.key";

/// The pause before a command is run again. Starting a program takes CPU time from the nodes.
pub(super) const COMMAND_PAUSE: Duration = Duration::from_millis(400);

/// How much of each log is printed after a failure.
const LOG_LINES: usize = 40;

pub(super) struct Cluster {
    nodes: BTreeMap<&'static str, Running>,
    pub(super) store: Weed,
    folder: TempDir,
    ports: u16,
}

impl Cluster {
    /// Starts the store and the first three nodes. `keyspaces` has a TOML table for each keyspace.
    pub(super) async fn start(weed: &Path, keyspaces: &[String]) -> Cluster {
        let (folder, ports) = (TempDir::new().unwrap(), free_ports());
        let store = folder.path().join("store");
        fs::create_dir(&store).unwrap();
        let mut cluster = Cluster {
            nodes: BTreeMap::new(),
            store: Weed::start(weed, &store, ports + 20),
            folder,
            ports,
        };
        for (file, nodes) in [("topology.toml", &NODES[..3]), ("next.toml", &NODES[..])] {
            let mut text = format!(
                "cluster_id = 'history'\nepoch = 1\nkeyspaces = [{}]\n",
                keyspaces.join(",\n")
            );
            for region in REGIONS {
                text += &format!("[[regions]]\nname = '{region}'\n");
                for (name, _) in nodes.iter().filter(|it| it.1 == region) {
                    let [clients, peers] = cluster.addresses(name);
                    text += &format!(
                        "[[regions.nodes]]\nname = '{name}'\nclient_address = '{clients}'\npeer_address = '{peers}'\n"
                    );
                }
            }
            fs::write(cluster.folder.path().join(file), text).unwrap();
        }
        for (byte, name) in [(1, "nodes.key"), (2, "archive.key")] {
            let path = cluster.folder.path().join(name);
            fs::write(&path, [byte; 32]).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
        }
        cluster
            .hansa("certs create certs --topology next.toml")
            .await;
        for (name, _) in &NODES[..3] {
            cluster.start_node(name);
        }
        cluster
    }

    /// The addresses of a node for clients and for peers.
    fn addresses(&self, node: &str) -> [String; 2] {
        let index = NODES.iter().position(|it| it.0 == node).unwrap() as u16;
        [0, 10].map(|offset| format!("127.0.0.1:{}", self.ports + offset + index))
    }

    /// The URL of a region's first node.
    fn url(&self, region: &str) -> String {
        format!("https://{}", self.addresses(&format!("{region}-1"))[0])
    }

    fn log(&self, name: &str) -> fs::File {
        let path = self.folder.path().join(format!("{name}.log"));
        fs::File::options()
            .create(true)
            .append(true)
            .open(path)
            .unwrap()
    }

    fn hansa_command(&self) -> Command {
        let mut command = Command::new(std::path::absolute(hansa()).unwrap());
        command.env_clear().current_dir(self.folder.path());
        command
    }

    fn sink_command(&self) -> Command {
        let mut command = sink(self.folder.path());
        command
            .envs(KEYS)
            .env("AWS_ENDPOINT", &self.store.endpoint)
            .env("AWS_ALLOW_HTTP", "true");
        command
    }

    /// Starts or restarts a node, and does not wait for it.
    pub(super) fn start_node(&mut self, name: &'static str) {
        let [clients, peers] = self.addresses(name);
        let mut command = self.hansa_command();
        command.args(["serve", "--node", name, "--data-dir", name]);
        command.args(["--listen", &clients, "--peer-listen", &peers]);
        command.args(
            "--metrics-listen off --cache 64MiB --certs certs --keys file:nodes.key".split(' '),
        );
        if name == NODES[3].0 {
            command.args(["--topology", "next.toml", "--join"]);
        }
        command.stdout(Stdio::null()).stderr(self.log(name));
        self.nodes.insert(name, Running(command.spawn().unwrap()));
    }

    pub(super) fn kill_node(&mut self, name: &str) {
        drop(self.nodes.remove(name).unwrap());
    }

    /// Adds a second node to the region `us`, and waits until rebalancing has finished.
    pub(super) async fn add_node(&mut self) {
        self.start_node(NODES[3].0);
        self.hansa("topology apply next.toml --wait 1m").await;
    }

    /// A client that uses only the first node of a region.
    pub(super) async fn client(&self, region: &str) -> Client {
        let certs = Certs::new(self.folder.path().join("certs")).user("root");
        let builder = Client::builder().endpoint(region, self.url(region));
        builder
            .certs(certs)
            .deadline(Duration::from_secs(5))
            .build()
            .await
            .unwrap()
    }

    /// Starts a backup process in a region.
    pub(super) fn start_backup(&self, region: &str, keyspaces: &[&str]) -> Running {
        let endpoints = REGIONS
            .map(|it| format!("{it} = '{}'", self.url(it)))
            .join(", ");
        let text = format!(
            "format = 1\nendpoints = {{ {endpoints} }}\nregion = '{region}'\ncerts = 'certs'\nuser = 'root'\n\
             [[backup]]\nname = 'main'\nto = '{ARCHIVE}'\nencrypt_with = '{ARCHIVE_KEY}'\n\
             keyspaces = {keyspaces:?}\nevery = '1s'\nfull_every = '10s'\nkeep = '1h'\n"
        );
        let (name, mut command) = (format!("backup-{region}"), self.sink_command());
        let file = self.folder.path().join(format!("{name}.toml"));
        fs::write(&file, text).unwrap();
        command
            .arg("run")
            .arg(file)
            .stdout(self.log(&name))
            .stderr(self.log(&name));
        Running(command.spawn().unwrap())
    }

    /// Runs a command to its end, and returns its output if it has succeeded. Its errors are logged.
    async fn run(&self, mut command: Command, line: &str) -> Option<String> {
        let output = NamedTempFile::new_in(self.folder.path()).unwrap();
        command
            .args(line.split(' '))
            .env("HANSA_ENDPOINTS", self.url("eu"))
            .env("HANSA_REGION", "eu");
        command
            .env("HANSA_CERTS", "certs")
            .env("HANSA_USER", "root");
        command
            .stdout(output.reopen().unwrap())
            .stderr(self.log("commands"));
        let code = Running(command.spawn().unwrap()).code().await;
        (code == Some(0)).then(|| fs::read_to_string(output.path()).unwrap())
    }

    /// Repeats a command until it succeeds, because a busy machine can make it time out. Returns its output.
    async fn repeat(&self, program: fn(&Cluster) -> Command, line: &str) -> String {
        let mut output = None;
        until(&format!("`{line}` to succeed"), async || {
            output = self.run(program(self), line).await;
            if output.is_none() {
                tokio::time::sleep(COMMAND_PAUSE).await;
            }
            output.is_some()
        })
        .await;
        output.unwrap()
    }

    /// Runs a command of `hansa` that is safe to repeat.
    pub(super) async fn hansa(&self, line: &str) -> String {
        self.repeat(Cluster::hansa_command, line).await
    }

    /// Runs a command of `hansa-sink` that is safe to repeat.
    pub(super) async fn sink(&self, line: &str) -> String {
        self.repeat(Cluster::sink_command, line).await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let nodes = NODES.iter().map(|it| it.0);
        for name in nodes.chain(["backup-eu", "backup-us", "commands"]) {
            let log = fs::read_to_string(self.folder.path().join(format!("{name}.log")))
                .unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "the end of {name}.log:\n{}",
                lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
            );
        }
    }
}
