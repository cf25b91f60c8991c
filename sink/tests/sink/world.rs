//! Test fixtures: a demo cluster on loopback, sink processes, and the examples from the manual.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use std::{env, fs};

use hansa_client::{Certs, Client};
pub(crate) use hansa_test_support::{Running, until};
use hansa_test_support::{append_to, are_free};
use tempfile::TempDir;

/// The size of the port range that a demo uses. Its three DynamoDB ports fall into a gap of a later range.
const PORTS: u16 = 220;

/// A webhook secret of 24 zero bytes.
pub(crate) const SECRET: &str = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n";

/// Returns the manual's code block in this language that contains `word`.
pub(crate) fn recipe(language: &str, word: &str) -> String {
    let blocks = include_str!("../../../docs/build/sinks.md").split("```");
    let mut blocks = blocks.filter_map(|it| it.strip_prefix(language)?.strip_prefix('\n'));
    blocks.find(|it| it.contains(word)).unwrap().to_owned()
}

/// The database's binary.
pub(crate) fn hansa() -> PathBuf {
    let built = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/debug/hansa");
    env::var_os("HANSA_BIN").unwrap_or(built.into()).into()
}

/// A command that runs `hansa-sink` with an empty environment.
pub(crate) fn sink(folder: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa-sink"));
    command.env_clear().current_dir(folder);
    command
}

/// Whether a Python with DuckDB, delta-rs and the Standard Webhooks library is available. Prints a notice if it is not.
pub(crate) fn has_python(test: &str) -> bool {
    let is_there = env::var_os("HANSA_SINK_PYTHON").is_some();
    if !is_there {
        println!(
            "not run: {test}: HANSA_SINK_PYTHON names no Python with duckdb, deltalake, pyarrow and standardwebhooks"
        );
    }
    is_there
}

#[cfg(feature = "delta")]
pub(crate) fn python(folder: &Path, program: &str) -> String {
    let mut python = Command::new(env::var_os("HANSA_SINK_PYTHON").unwrap());
    let output = python
        .current_dir(folder)
        .args(["-c", program])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// A demo cluster. Dropping it requests a graceful shutdown, so that the demo stops its nodes.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        let pid = rustix::process::Pid::from_child(&self.0);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::INT);
        let _ = self.0.wait();
    }
}

pub(crate) struct World {
    _demo: Demo,
    pub(crate) folder: TempDir,
    pub(crate) client: Client,
    pub(crate) url: String,
    pub(crate) certs: Option<PathBuf>,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the sinks said:\n{}", self.said());
        }
    }
}

/// Returns the first port of a free range below the system's ephemeral ports.
pub(crate) fn free_ports() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(24_000);
    loop {
        let base = NEXT.fetch_add(PORTS, Ordering::Relaxed);
        if are_free(base..base + PORTS) {
            return base;
        }
    }
}

impl World {
    pub(crate) async fn start(is_secure: bool) -> World {
        let (folder, base) = (TempDir::new().unwrap(), free_ports());
        let (data, said) = (folder.path().join("demo"), folder.path().join("demo.out"));
        let mut command = Command::new(hansa());
        command
            .args(["demo", "--port-base", &base.to_string(), "--data-dir"])
            .arg(&data);
        command
            .args(is_secure.then_some("--secure"))
            .stdout(fs::File::create(&said).unwrap());
        let demo = Demo(
            command
                .stdin(Stdio::null())
                .spawn()
                .expect("build `hansa`, or name it in HANSA_BIN"),
        );
        until("the demo", async || {
            fs::read_to_string(&said)
                .unwrap()
                .contains("regions are up")
        })
        .await;
        let certs = is_secure.then(|| data.join("certs"));
        let url = format!(
            "{}://127.0.0.1:{}",
            if is_secure { "https" } else { "http" },
            base + 1
        );
        let builder = Client::builder()
            .endpoint("us-east", &url)
            .deadline(Duration::from_secs(20));
        let builder = certs.iter().fold(builder, |it, certs| {
            it.certs(Certs::new(certs).user("root"))
        });
        World {
            _demo: demo,
            folder,
            client: builder.build().await.unwrap(),
            url,
            certs,
        }
    }

    /// One client for each node of a demo without TLS.
    pub(crate) async fn node_clients(&self) -> Vec<Client> {
        let (host, first) = self.url.rsplit_once(':').unwrap();
        let (first, mut clients) = (first.parse::<u16>().unwrap(), Vec::new());
        for (port, region) in (first..).zip(["us-east", "eu-central", "ap-northeast"]) {
            let builder = Client::builder().endpoint(region, format!("{host}:{port}"));
            clients.push(builder.build().await.unwrap());
        }
        clients
    }

    /// Runs these sinks with the manual's top-level settings. Their output is appended to the file `printed`. They trust `authorities.crt`
    /// if it exists.
    pub(crate) fn run(&self, sinks: &str) -> Running {
        let (_, port) = self.url.rsplit_once(':').unwrap();
        let second = self
            .url
            .replace(port, &(port.parse::<u16>().unwrap() + 1).to_string());
        let head = recipe("toml", "endpoints")
            .replace("http://127.0.0.1:7101", &self.url)
            .replace("http://127.0.0.1:7102", &second);
        let certs = self
            .certs
            .as_ref()
            .map(|it| format!("certs = {it:?}\nuser = \"root\"\n"))
            .unwrap_or_default();
        let folder = self.folder.path();
        let file = tempfile::NamedTempFile::new_in(folder)
            .unwrap()
            .keep()
            .unwrap()
            .1;
        fs::write(&file, format!("{head}{certs}{sinks}")).unwrap();
        let [printed, said] = ["printed", "said"].map(|name| append_to(&folder.join(name)));
        let mut command = sink(folder);
        command.env("SSL_CERT_FILE", "authorities.crt");
        command.arg("run").arg(file).stdout(printed).stderr(said);
        Running(command.spawn().unwrap())
    }

    /// Runs shell commands in the folder, with `hansa` configured for this cluster.
    pub(crate) fn shell(&self, commands: &str) {
        let mut shell = Command::new("sh");
        shell.args([
            "-ec",
            &format!("hansa() {{ \"$HANSA_BIN\" \"$@\"; }}\n{commands}"),
        ]);
        shell.env("HANSA_BIN", std::path::absolute(hansa()).unwrap());
        shell.env("HANSA_ENDPOINTS", &self.url);
        if let Some(certs) = &self.certs {
            shell.env("HANSA_CERTS", certs).env("HANSA_USER", "root");
        }
        let output = shell.current_dir(self.folder.path()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{commands}: {said}");
    }

    /// What all sinks have written to their standard error.
    pub(crate) fn said(&self) -> String {
        fs::read_to_string(self.folder.path().join("said")).unwrap_or_default()
    }

    pub(crate) async fn says(&self, words: &str) {
        until(words, async || self.said().contains(words)).await;
    }

    pub(crate) async fn put(&self, key: &str, value: &str) {
        self.client
            .put("profiles", key, value.to_owned())
            .await
            .unwrap();
    }

    pub(crate) async fn get(&self, key: &str) -> Option<String> {
        let got = self.client.get("profiles", key).await.unwrap();
        got.bytes()
            .map(|it| String::from_utf8(it.to_vec()).unwrap())
    }
}
