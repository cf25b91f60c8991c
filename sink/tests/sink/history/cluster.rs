//! A cluster with TLS and encryption at rest, whose nodes can be killed and added, and the programs that work on them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use hansa_client::{Certs, Client};
use hansa_test_support::{append_to, log_end};
use tempfile::{NamedTempFile, TempDir};

use crate::weed::{KEYS, Weed};
use crate::world::{Running, free_ports, hansa, sink, until};

/// The name of a node, its region, and its zone if it has one.
pub(super) type Member = (&'static str, &'static str, Option<&'static str>);

/// The node that is added while a test runs.
const JOINING: &str = "us-2";

pub(super) const THREE_REGIONS: [Member; 4] = [
    ("eu-1", "eu", None),
    ("us-1", "us", None),
    ("ap-1", "ap", None),
    (JOINING, "us", None),
];

pub(super) const THREE_ZONES: [Member; 4] = [
    ("eu-1", "eu", Some("a")),
    ("eu-2", "eu", Some("b")),
    ("eu-3", "eu", Some("c")),
    ("eu-4", "eu", Some("c")),
];

pub(super) const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// The regions that hold the keys of data subjects.
pub(super) const HOME: [&str; 2] = ["eu", "us"];

/// The key with which the archive is encrypted.
pub(super) const ARCHIVE_KEY: &str = "file:archive.key";

/// The pause before a command is run again. Starting a program takes CPU time from the nodes.
pub(super) const COMMAND_PAUSE: Duration = Duration::from_millis(400);

/// How much of each log is printed after a failure.
const LOG_LINES: usize = 40;

pub(super) struct Cluster {
    members: [Member; 4],
    nodes: BTreeMap<&'static str, Running>,
    store: Option<Weed>,
    /// The location of the backup.
    pub(super) archive: String,
    folder: TempDir,
    ports: u16,
    /// Whether all members are in the topology file, so that none of them joins.
    is_rebuilt: bool,
}

impl Cluster {
    /// Starts all nodes except the joining one. `keyspaces` has a TOML table for each keyspace. The archive is in S3 if `weed` is given,
    /// and otherwise in a directory.
    pub(super) async fn start(
        members: [Member; 4],
        weed: Option<&Path>,
        keyspaces: &[String],
    ) -> Cluster {
        let (folder, ports) = (TempDir::new().unwrap(), free_ports());
        let store = folder.path().join("store");
        fs::create_dir(&store).unwrap();
        let mut cluster = Cluster {
            members,
            nodes: BTreeMap::new(),
            store: weed.map(|it| Weed::start(it, &store, ports + 20)),
            archive: match weed {
                Some(_) => "s3://backups/main".to_owned(),
                None => format!("file://{}", store.display()),
            },
            folder,
            ports,
            is_rebuilt: false,
        };
        let first: Vec<Member> = members.into_iter().filter(|it| it.0 != JOINING).collect();
        for (file, nodes) in [("topology.toml", &first[..]), ("next.toml", &members[..])] {
            let mut text = format!(
                "cluster_id = 'history'\nepoch = 1\nkeyspaces = [{}]\n",
                keyspaces.join(",\n")
            );
            for region in cluster.regions() {
                text += &format!("[[regions]]\nname = '{region}'\n");
                for (name, _, zone) in nodes.iter().filter(|it| it.1 == region) {
                    let [clients, peers] = cluster.addresses(name);
                    text += &format!(
                        "[[regions.nodes]]\nname = '{name}'\nclient_address = '{clients}'\npeer_address = '{peers}'\n"
                    );
                    if let Some(zone) = zone {
                        text += &format!("zone = '{zone}'\n");
                    }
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
        for (name, ..) in first {
            cluster.start_node(name);
        }
        cluster
    }

    fn regions(&self) -> Vec<&'static str> {
        let has_nodes = |region: &&str| self.members.iter().any(|it| it.1 == *region);
        REGIONS.into_iter().filter(has_nodes).collect()
    }

    /// Waits until the store accepts writes.
    pub(super) async fn await_store(&self) {
        if let Some(store) = &self.store {
            store.bucket("backups").await;
        }
    }

    /// The addresses of a node for clients and for peers.
    fn addresses(&self, node: &str) -> [String; 2] {
        let index = self.members.iter().position(|it| it.0 == node).unwrap() as u16;
        [0, 10].map(|offset| format!("127.0.0.1:{}", self.ports + offset + index))
    }

    /// The URL of a region's first node.
    fn url(&self, region: &str) -> String {
        format!("https://{}", self.addresses(&format!("{region}-1"))[0])
    }

    fn log(&self, name: &str) -> fs::File {
        append_to(&self.folder.path().join(format!("{name}.log")))
    }

    fn hansa_command(&self) -> Command {
        let mut command = Command::new(std::path::absolute(hansa()).unwrap());
        command.env_clear().current_dir(self.folder.path());
        command
    }

    fn sink_command(&self) -> Command {
        let mut command = sink(self.folder.path());
        if let Some(store) = &self.store {
            command
                .envs(KEYS)
                .env("AWS_ENDPOINT", &store.endpoint)
                .env("AWS_ALLOW_HTTP", "true");
        }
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
        if name == JOINING && !self.is_rebuilt {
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
        self.start_node(JOINING);
        self.hansa("topology apply next.toml --wait 1m").await;
    }

    pub(super) fn write_file(&self, name: &str, text: &str) {
        fs::write(self.folder.path().join(name), text).unwrap();
    }

    /// Destroys all nodes, their certificates and the topology. Then deploys an empty cluster with the topology from the archive.
    pub(super) async fn rebuild(&mut self) {
        self.nodes.clear();
        self.is_rebuilt = true;
        let names = self.members.map(|it| it.0);
        for directory in names.into_iter().chain(["certs"]) {
            fs::remove_dir_all(self.folder.path().join(directory)).unwrap();
        }
        fs::remove_file(self.folder.path().join("certs.ca.key")).unwrap();
        let line = format!("backup topology {}", self.archive);
        self.write_file("topology.toml", &self.sink(&line).await);
        self.hansa("certs create certs --topology topology.toml")
            .await;
        for name in names {
            self.start_node(name);
        }
    }

    /// A client that uses only one node.
    pub(super) async fn client(&self, node: &str) -> Client {
        let region = self.members.iter().find(|it| it.0 == node).unwrap().1;
        let url = format!("https://{}", self.addresses(node)[0]);
        let certs = Certs::new(self.folder.path().join("certs")).user("root");
        let builder = Client::builder().endpoint(region, url);
        builder
            .certs(certs)
            .deadline(Duration::from_secs(5))
            .build()
            .await
            .unwrap()
    }

    /// Starts a backup process in a region.
    pub(super) fn start_backup(&self, region: &str, keyspaces: &[&str]) -> Running {
        let regions = self.regions().into_iter();
        let endpoints: Vec<String> = regions
            .map(|it| format!("{it} = '{}'", self.url(it)))
            .collect();
        let (endpoints, archive) = (endpoints.join(", "), &self.archive);
        let keys_to = match self.store {
            Some(_) => "s3://backups/subject-keys".to_owned(),
            None => format!("file://{}/subject-keys", self.folder.path().display()),
        };
        let text = format!(
            "format = 1\nendpoints = {{ {endpoints} }}\nregion = '{region}'\ncerts = 'certs'\nuser = 'root'\n\
             [[backup]]\nname = 'main'\nto = '{archive}'\nencrypt_with = '{ARCHIVE_KEY}'\nkeys_to = '{keys_to}'\n\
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
        let nodes = self.members.iter().map(|it| it.0);
        for name in nodes.chain(["backup-eu", "backup-us", "commands"]) {
            let log = self.folder.path().join(format!("{name}.log"));
            eprintln!("the end of {name}.log:\n{}", log_end(&log, LOG_LINES));
        }
    }
}
