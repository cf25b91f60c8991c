//! Runs the SDK conformance suite through the Rust SDK. `client/conformance/README.md` defines the
//! format of the cases.
//!
//! This file starts the cluster and runs the steps. `operations.rs`, `indexes.rs`, `keyspaces.rs`,
//! `transactions.rs` and `workers.rs` make the calls, and `values.rs` reads arguments and compares results.

mod indexes;
mod keyspaces;
mod operations;
mod transactions;
mod values;
mod workers;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use hansa_client::{Applied, Changes, Client, Consistency, Error};
use hansa_test_support::{Running, loopback_host};
use serde_json::{Map, Value as Json};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep, timeout};

use self::operations::{Outcome, Target};
use self::values::{Arguments, matches, resolve};
use crate::nodes::PATIENCE;

/// The regions of the suite's topology. Each has one node.
const REGIONS: [&str; 3] = ["us-east", "eu-central", "ap-northeast"];

/// The deadline that the suite prescribes for its clients.
const DEADLINE: Duration = Duration::from_secs(30);

/// The pause before a call is repeated.
const PAUSE: Duration = Duration::from_millis(20);

fn suite() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../conformance")
}

/// The cluster that the suite runs against. Its node processes run until this value is dropped.
struct Cluster {
    directory: TempDir,
    /// The client URL of each region's node, in the order of [`REGIONS`].
    urls: Vec<String>,
    nodes: Vec<Running>,
}

impl Cluster {
    fn start() -> Cluster {
        let host = loopback_host();
        let addresses =
            |index: usize| (format!("{host}:1810{index}"), format!("{host}:1820{index}"));
        let mut cluster = Cluster {
            directory: tempfile::tempdir().unwrap(),
            urls: Vec::new(),
            nodes: Vec::new(),
        };
        let directory = cluster.directory.path().to_owned();
        let mut topology = fs::read_to_string(suite().join("topology.toml")).unwrap();
        for (index, region) in REGIONS.iter().enumerate() {
            let (client, peer) = addresses(index);
            topology = topology.replace(&format!("{{client:{region}-1}}"), &client);
            topology = topology.replace(&format!("{{peer:{region}-1}}"), &peer);
        }
        fs::write(directory.join("topology.toml"), topology).unwrap();
        for (index, region) in REGIONS.iter().enumerate() {
            let (node, (client, peer)) = (format!("{region}-1"), addresses(index));
            let mut serve = Command::new(env!("CARGO_BIN_EXE_hansa"));
            serve
                .env_clear()
                .current_dir(&directory)
                .args(["serve", "--parent-pipe", "--engine", "memory"])
                .args(["--node", &node, "--data-dir", &node])
                .args(["--listen", &client, "--peer-listen", &peer])
                .args(["--metrics-listen", "off", "--certs", "off"])
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(File::create(directory.join(format!("{region}.log"))).unwrap());
            cluster.nodes.push(Running(serve.spawn().unwrap()));
            cluster.urls.push(format!("http://{client}"));
        }
        cluster
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.clear();
        if std::thread::panicking() {
            for region in REGIONS {
                let log = fs::read_to_string(self.directory.path().join(format!("{region}.log")));
                eprintln!("the log of {region}:\n{}", log.unwrap_or_default());
            }
        }
    }
}

/// Returns a client for one node, once a strong write through that node has succeeded.
async fn connect(region: &str, url: &str) -> Client {
    let builder = Client::builder().region(region).endpoint(region, url);
    let builder = builder.deadline(DEADLINE).connect_timeout(DEADLINE);
    let client = builder.build().await.unwrap();
    let give_up = Instant::now() + PATIENCE;
    let write = client.put("registers", format!("ready/{region}"), "");
    while let Err(error) = write.clone().level(Consistency::Strong).await {
        assert!(Instant::now() < give_up, "{region} is not ready: {error}");
        sleep(PAUSE).await;
    }
    client
}

/// One step of a test case, in which references to earlier results have been replaced by their values.
#[derive(Clone)]
struct Step {
    /// The step as written, for failure messages.
    text: String,
    operation: String,
    target: Target,
    arguments: Map<String, Json>,
    expect: Option<Json>,
    error: Option<Json>,
    until: bool,
}

impl Step {
    async fn run(self) -> Outcome {
        let (text, give_up) = (&self.text, Instant::now() + PATIENCE);
        loop {
            let arguments = Arguments::new(self.arguments.clone());
            let call = operations::perform(&self.operation, &self.target, arguments);
            let result = timeout(PATIENCE, call).await;
            let result = result.unwrap_or_else(|_| panic!("{text}: the operation did not end"));
            let (problem, may_repeat) = match (result, &self.error) {
                (Ok(outcome), None) => match &self.expect {
                    Some(pattern) if !matches(pattern, &outcome.result) => {
                        (format!("unexpected result {}", outcome.result), self.until)
                    }
                    _ => return outcome,
                },
                (Ok(outcome), Some(_)) => (format!("succeeded with {}", outcome.result), false),
                (Err(error), Some(pattern)) if matches(pattern, &operations::error(&error)) => {
                    return Outcome::default();
                }
                (Err(error), _) => {
                    let problem = format!("{error} {}", operations::error(&error));
                    (problem, self.until || is_temporary(&error))
                }
            };
            assert!(may_repeat && Instant::now() < give_up, "{text}: {problem}");
            sleep(PAUSE).await;
        }
    }
}

/// Whether the call was not applied and may succeed if it is repeated. A busy machine can make a node unavailable for a moment.
fn is_temporary(error: &Error) -> bool {
    error.applied() == Applied::No && Changes::goes_on_after(error)
}

async fn run_case(case: &Json, mut targets: BTreeMap<String, Target>) {
    let run = format!("{:016x}", rand::random::<u64>());
    let steps = case["steps"].to_string().replace("{run}", &run);
    let steps: Vec<Json> = serde_json::from_str(&steps).unwrap();
    let mut results = BTreeMap::new();
    for written in steps {
        let mut members = Arguments::of(resolve(&written, &results));
        let on = members.optional_text("on");
        let name = members.optional_text("as");
        let copies = members.number("concurrently").unwrap_or(1);
        let step = Step {
            text: format!("case {}, step {written}", case["name"]),
            operation: members.text("op"),
            target: targets[on.as_deref().unwrap_or(REGIONS[0])].clone(),
            expect: members.take("expect"),
            error: members.take("error"),
            until: members.flag("until"),
            arguments: members.rest(),
        };
        let mut calls = JoinSet::new();
        for _ in 0..copies {
            calls.spawn_local(step.clone().run());
        }
        let outcome = calls.join_all().await.pop().unwrap();
        if let Some(name) = name {
            targets.extend(outcome.created.map(|target| (name.clone(), target)));
            results.insert(name, outcome.result);
        }
    }
}

#[test]
fn rust_sdk_passes_the_conformance_suite() {
    let mut cases: Vec<Json> = Vec::new();
    for file in fs::read_dir(suite().join("cases")).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        cases.extend(serde_json::from_str::<Vec<Json>>(&text).unwrap());
    }
    assert!(!cases.is_empty());
    let cluster = Cluster::start();
    LocalSet::new().block_on(&Runtime::new().unwrap(), async {
        let mut clients = BTreeMap::new();
        for (region, url) in REGIONS.into_iter().zip(&cluster.urls) {
            let client = Target::Client(connect(region, url).await);
            clients.insert(region.to_owned(), client);
        }
        // The mistakes of the other cases do not compile in Rust.
        for case in cases.iter().filter(|it| it["dynamic"] != true) {
            run_case(case, clients.clone()).await;
        }
    });
}

#[tokio::test]
async fn rust_sdk_accepts_only_the_supported_node_versions() {
    let text = fs::read_to_string(suite().join("handshakes.json")).unwrap();
    for case in serde_json::from_str::<Vec<Json>>(&text).unwrap() {
        let cluster = hansa_client::fake::Cluster::start(&["eu"]).unwrap();
        cluster.set_version(case["version"].as_str().unwrap());
        let builder = Client::builder().endpoint("eu", cluster.nodes[0].url());
        let builder = builder.deadline(DEADLINE).connect_timeout(DEADLINE);
        let client = builder.build().await.unwrap();
        let outcome = client.put("profiles", "a", "v").await;
        assert_eq!(case["accepted"], outcome.is_ok(), "{case}");
        if let Err(error) = outcome {
            let facts = (error.reason(), error.applied());
            assert_eq!(facts, ("NOT_SERVED", Applied::No), "{case}");
            assert!(error.message().contains("0.5.0"), "{error}");
            assert!(cluster.seen().is_empty(), "{case}");
        }
    }
}
