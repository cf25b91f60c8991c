//! A test cluster of three regions with one node process each. Restricted data may be stored in the *home regions* `de` and `fr`,
//! but not in `us`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

pub(crate) use hansa_test_support::wait_until;
use hansa_test_support::{Running, append_to, loopback_host};
use serde_json::Value as Json;
use tempfile::TempDir;

/// The names of the regions, which are also the names of their nodes.
pub(crate) const NAMES: [&str; 3] = ["de", "fr", "us"];
pub(crate) const DE: usize = 0;
pub(crate) const FR: usize = 1;
pub(crate) const US: usize = 2;

const KEYSPACES: &str = r#"keyspaces = [
  { name = "profiles", type = "register", shards = 2, default_level = "eventual" },
  { name = "profiles-de", type = "register", shards = 2, regions = ["de", "fr"], residency = "restricted", part_of = "profiles", prefix = "de/" },
  { name = "stock", type = "counter", shards = 2, default_level = "eventual" },
  { name = "people", type = "keys", shards = 2, regions = ["de", "fr"] },
  { name = "patients", type = "register", shards = 2, default_level = "eventual", encrypted_by = "people" },
  { name = "drafts", type = "multi", shards = 2, default_level = "eventual", encrypted_by = "people" },
  { name = "accounts", type = "bundle", shards = 2, encrypted_by = "people" },
  { name = "letters", type = "register", shards = 2, default_level = "eventual" },
  { name = "audiences", type = "set", shards = 2, default_level = "eventual" },
]"#;

/// A test cluster, which runs until this value is dropped. The nodes in the home regions encrypt their stores.
pub(crate) struct Bank {
    host: String,
    nodes: [Option<Running>; 3],
    /// Nodes that were started later, by name.
    joined: BTreeMap<String, Running>,
    /// Declared after the nodes, so that it is deleted after they are killed.
    dir: TempDir,
    /// All bytes that peers and clients sent to `us`, and that `us` sent to its trace collector.
    pub(crate) sent_abroad: Arc<Mutex<Vec<u8>>>,
}

impl Bank {
    /// Starts a cluster with certificates, including those of the users `shop` and `auditor`.
    pub(crate) fn secured() -> Bank {
        let mut bank = Bank::planned("bank", "certs");
        bank.ok("certs create certs");
        bank.ok("certs user certs shop");
        bank.ok("certs user certs auditor");
        bank.start_all();
        bank
    }

    /// Starts a cluster without certificates, so that its traffic can be inspected.
    pub(crate) fn plain(id: &str) -> Bank {
        let mut bank = Bank::planned(id, "off");
        bank.start_all();
        bank
    }

    /// Writes the cluster's files without starting a node.
    pub(crate) fn planned(id: &str, certs: &str) -> Bank {
        let bank = Bank {
            dir: tempfile::tempdir().unwrap(),
            host: loopback_host(),
            nodes: Default::default(),
            joined: BTreeMap::new(),
            sent_abroad: Arc::default(),
        };
        let (host, mut topology) = (
            &bank.host,
            format!("cluster_id = \"{id}\"\nepoch = 1\n{KEYSPACES}\n"),
        );
        for (node, name) in NAMES.iter().enumerate() {
            topology += &format!(
                "[[regions]]\nname = \"{name}\"\n\
                 nodes = [{{ name = \"{name}\", peer_address = \"{host}:1720{node}\", client_address = \"{host}:1710{node}\" }}]\n"
            );
            bank.new_key(&format!("{name}.key"));
            let (port, more) = match node {
                US => (9, format!("traces = \"http://{host}:17400\"")),
                _ => (node, format!("keys = \"file:{name}.key\"")),
            };
            let settings = format!(
                "node = \"{name}\"\ndata_dir = \"{name}\"\ncerts = \"{certs}\"\nlog_level = \"hansa_node=trace\"\n{more}\n\
                 listen = \"{host}:1710{port}\"\npeer_listen = \"{host}:1720{port}\"\nmetrics_listen = \"{host}:1730{node}\"\n"
            );
            bank.write(&format!("{name}.toml"), &settings);
        }
        bank.write("topology.toml", &topology);
        bank.collect(17400);
        bank.tap(17102, 17109);
        bank.tap(17202, 17209);
        bank
    }

    /// Acts as a trace collector that never replies. Records the bytes of each connection until the sender pauses for a second.
    fn collect(&self, port: u16) {
        let (listener, kept) = (
            TcpListener::bind((&*self.host, port)).unwrap(),
            Arc::clone(&self.sent_abroad),
        );
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut bytes = Vec::new();
                stream
                    .set_read_timeout(Some(Duration::from_secs(1)))
                    .unwrap();
                let _paused = stream.read_to_end(&mut bytes);
                kept.lock().unwrap().extend(bytes);
            }
        });
    }

    /// Forwards connections to another port, and records the incoming bytes.
    fn tap(&self, from: u16, to: u16) {
        let listener = TcpListener::bind((&*self.host, from)).unwrap();
        let (host, kept) = (self.host.clone(), Arc::clone(&self.sent_abroad));
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                if let Ok(far) = TcpStream::connect((&*host, to)) {
                    pump(
                        far.try_clone().unwrap(),
                        near.try_clone().unwrap(),
                        Arc::default(),
                    );
                    pump(near, far, Arc::clone(&kept));
                }
            }
        });
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn new_key(&self, name: &str) {
        fs::write(self.path(name), rand::random::<[u8; 32]>()).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o600)).unwrap();
    }

    pub(crate) fn endpoint(&self, node: usize) -> String {
        format!("{}:1710{node}", self.host)
    }

    /// The address of a port on this cluster's host.
    pub(crate) fn address(&self, port: usize) -> String {
        format!("{}:{port}", self.host)
    }

    fn hansa(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
        command.env_clear().current_dir(self.dir.path());
        command
    }

    /// Starts a node, and waits until it responds.
    pub(crate) fn start(&mut self, node: usize) {
        self.spawn(node);
        self.until(&format!("status @{}", NAMES[node]), 0, "");
    }

    pub(crate) fn spawn(&mut self, node: usize) {
        self.nodes[node] = Some(self.serve(NAMES[node], &[]));
    }

    fn serve(&self, name: &str, flags: &[&str]) -> Running {
        let mut serve = self.hansa();
        serve.args([
            "serve",
            "--parent-pipe",
            "--config",
            &format!("{name}.toml"),
        ]);
        let log = append_to(&self.path(&format!("{name}.log")));
        serve.args(flags).stdin(Stdio::piped()).stderr(log);
        Running(serve.spawn().unwrap())
    }

    /// Starts an additional node with an empty disk and the topology `next.toml`. `number` selects its ports.
    pub(crate) fn join(&mut self, name: &str, number: usize) {
        self.join_with(name, number, &["--join", "--node", name]);
    }

    /// Like [`Bank::join`], with these flags.
    pub(crate) fn join_with(&mut self, name: &str, number: usize, flags: &[&str]) {
        self.kill_joined(name);
        let _there_was_none = fs::remove_dir_all(self.path(name));
        self.new_key(&format!("{name}.key"));
        let (host, certs) = (
            &self.host,
            if self.path("certs").exists() {
                "certs"
            } else {
                "off"
            },
        );
        let settings = format!(
            "node = \"{name}\"\ndata_dir = \"{name}\"\ncerts = \"{certs}\"\nkeys = \"file:{name}.key\"\ntopology = \"next.toml\"\n\
             listen = \"{host}:1710{number}\"\npeer_listen = \"{host}:1720{number}\"\nmetrics_listen = \"{host}:1730{number}\"\n"
        );
        self.write(&format!("{name}.toml"), &settings);
        self.restart_joined(name, flags);
    }

    /// Restarts an additional node with its existing data.
    pub(crate) fn restart_joined(&mut self, name: &str, flags: &[&str]) {
        self.kill_joined(name);
        let child = self.serve(name, flags);
        self.joined.insert(name.to_owned(), child);
    }

    pub(crate) fn kill_joined(&mut self, name: &str) {
        self.joined.remove(name);
    }

    /// Starts the nodes that are not running, and waits until all nodes vote and reach each other.
    pub(crate) fn start_all(&mut self) {
        for node in [DE, FR, US] {
            if self.nodes[node].is_none() {
                self.start(node);
            }
        }
        self.until("check", 0, "");
    }

    pub(crate) fn stop(&mut self, node: usize) {
        // `wait` first closes the node's standard input, which makes a node with `--parent-pipe` stop.
        assert!(self.nodes[node].take().unwrap().0.wait().unwrap().success());
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node] = None;
    }

    /// Runs a command line, and returns its exit code and all output. In the line, a word such as `HANSA_X=y` sets an environment variable,
    /// and a word such as `@de` sends the command only to that node.
    pub(crate) fn run(&self, line: &str) -> (i32, String) {
        let output = self.command(line).output().unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    /// Builds the command for [`Bank::run`] without starting it.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = self.hansa();
        command.env(
            "HANSA_ENDPOINTS",
            [US, DE, FR].map(|it| self.endpoint(it)).join(","),
        );
        command.env("HANSA_TIMEOUT", "20s");
        command.env(
            "TRACEPARENT",
            "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01",
        );
        command.envs(
            self.path("certs")
                .exists()
                .then_some(("HANSA_CERTS", "certs")),
        );
        for word in line.split(' ') {
            let node = NAMES
                .iter()
                .position(|it| word.strip_prefix('@') == Some(it));
            match (
                word.split_once('=').filter(|_| word.starts_with("HANSA_")),
                node,
            ) {
                (Some((name, value)), _) => command.env(name, value),
                (_, Some(node)) => command.env("HANSA_ENDPOINTS", self.endpoint(node)),
                _ => command.arg(word),
            };
        }
        command
    }

    /// Asserts that a command exits with `code` and that its output contains `says`.
    #[track_caller]
    pub(crate) fn ends(&self, line: &str, code: i32, says: &str) -> String {
        let (ended, said) = self.run(line);
        assert!(
            ended == code && said.contains(says),
            "{line}: {ended}: {said}"
        );
        said
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        self.ends(line, 0, "")
    }

    /// Repeats a command until it exits with `code` and its output contains `says`.
    #[track_caller]
    pub(crate) fn until(&self, line: &str, code: i32, says: &str) {
        wait_until(|| {
            let (ended, said) = self.run(line);
            match ended == code && said.contains(says) {
                true => Ok(()),
                false => Err(format!("{line}: {ended}: {said}")),
            }
        });
    }

    /// Returns a command's JSON output, after checking it against the schema definition with this name.
    #[track_caller]
    pub(crate) fn json(&self, definition: &str, line: &str) -> Json {
        let shown = serde_json::from_str(&self.ok(&format!("{line} -o json"))).unwrap();
        let mut schema: Json = serde_json::from_str(&self.ok("config schema")).unwrap();
        schema["$ref"] = format!("#/$defs/{}", definition.replace(' ', "%20")).into();
        jsonschema::validate(&schema, &shown).unwrap();
        shown
    }

    pub(crate) fn apply(&self, rules: &str) {
        self.write("access.toml", rules);
        self.json("access apply", "access apply access.toml --yes");
    }

    pub(crate) fn token(&self, user: &str) -> String {
        self.ok(&format!("access token {user}")).trim().to_owned()
    }

    /// Sends an HTTP request, and returns the whole response.
    pub(crate) fn http(&self, node: usize, asked: &str, token: Option<&str>, body: &str) -> String {
        let mut stream = TcpStream::connect(format!("{}:1730{node}", self.host)).unwrap();
        let token = token
            .map(|it| format!("Authorization: Bearer {it}\r\n"))
            .unwrap_or_default();
        let head =
            format!("Host: node\r\nConnection: close\r\n{token}Content-Type: application/json");
        let request = format!(
            "{asked} HTTP/1.1\r\n{head}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        std::io::read_to_string(stream).unwrap()
    }
}

fn pump(mut from: TcpStream, mut to: TcpStream, kept: Arc<Mutex<Vec<u8>>>) {
    thread::spawn(move || {
        let (_, mut bytes) = (to.set_nodelay(true), vec![0; 1 << 16]);
        while let Ok(length @ 1..) = from.read(&mut bytes) {
            kept.lock().unwrap().extend(&bytes[..length]);
            if to.write_all(&bytes[..length]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// The contents of a file or directory as lossy UTF-8. Reads only the first 4 MiB of each file, because journals are preallocated
/// and empty after that.
pub(crate) fn contents(path: &Path) -> String {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .map(|it| contents(&it.unwrap().path()))
            .collect();
    }
    let mut bytes = Vec::new();
    File::open(path)
        .unwrap()
        .take(4 << 20)
        .read_to_end(&mut bytes)
        .unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}
