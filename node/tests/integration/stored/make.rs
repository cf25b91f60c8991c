//! Regenerates the *fixtures*, the saved data directories of a cluster in each version of the on-disk format. The environment variable
//! `HANSA_STORED_BY` names the `hansa` binary that writes them. See `node/tests/stored/README.md`.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hansa_node::store::Engine;
use hansa_proto::v1::atomic_change::Change as Put;
use hansa_proto::v1::cluster_client::ClusterClient;
use hansa_proto::v1::compare_and_set_request::Expect;
use hansa_proto::v1::field::Of;
use hansa_proto::v1::kv_client::KvClient;
use hansa_proto::v1::update_request::Change;
use hansa_proto::v1::{
    ApplyTopologyRequest, AtomicChange, AtomicRequest, CompareAndSetRequest, DeleteRequest, Field,
    GetRequest, Level, PutRequest, RequestId, UpdateRequest,
};
use rustix::process::{Pid, Signal, kill_process};
use tonic::transport::Channel;

use super::cluster::{REPEATED, is_ready, options, rows, until};
use super::{ADDED, KEPT, STORED, evicted, file, pack};

/// How many times all nodes are restarted.
const RESTARTS: u32 = 5;

/// After a node has been down this long, the other nodes of its region have *closed* its logs: they have agreed on where the logs end.
pub(crate) const LOGS_ENDED: Duration = Duration::from_secs(10);

/// The time to live of the values that must have expired in the fixture.
const SHORT_TTL_MS: u64 = 1000;

const NODES: [(&str, u16); 3] = [("a", 1), ("b", 2), ("c", 3)];

/// A node's process. Killed when dropped.
pub(crate) struct Node(Child);

impl Node {
    fn start(program: &str, dir: &Path, engine: Engine, name: &str, port: u16) -> Node {
        Node::start_with(program, dir, "topology.toml", engine, name, port)
    }

    pub(crate) fn start_with(
        program: &str,
        dir: &Path,
        topology: &str,
        engine: Engine,
        name: &str,
        port: u16,
    ) -> Node {
        let node = Command::new(program)
            .env_clear()
            .args(["serve", "--metrics-listen", "off", "--log-level", "warn"])
            .args(["--node", name, "--engine", engine.name()])
            .args(["--listen", &format!("127.0.0.1:{}", 21910 + port)])
            .args(["--peer-listen", &format!("127.0.0.1:{}", 21900 + port)])
            .arg("--data-dir")
            .arg(dir.join(name))
            .arg("--topology")
            .arg(file(topology))
            .stdin(Stdio::null())
            .spawn();
        Node(node.unwrap())
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    pub(crate) fn stop(mut self) {
        self.signal(Signal::TERM);
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fixtures_are_regenerated_if_hansa_stored_by_is_set() {
    let Ok(program) = std::env::var("HANSA_STORED_BY") else {
        println!("not run: stored data is made again: HANSA_STORED_BY names no program");
        return;
    };
    let format: u8 = std::env::var("HANSA_STORED_AS").unwrap().parse().unwrap();
    if format == 1 {
        evicted::make(&program).await;
    }
    let mut first = None;
    for (_, engine) in STORED.into_iter().filter(|(its, _)| *its == format) {
        let dir = tempfile::tempdir().unwrap();
        if format > 1 {
            continue_and_configure(&program, dir.path(), engine, format).await;
        }
        let rows = cluster_life(&program, dir.path(), engine).await;
        // All engines must show the same rows, except for expiry times, which depend on when the writes ran.
        let ends = |line: &str| line.split(" until ").next().unwrap().to_owned();
        let without: Vec<String> = rows.lines().map(ends).collect();
        assert_eq!(*first.get_or_insert_with(|| without.clone()), without);
        fs::remove_dir_all(dir.path().join("c")).unwrap();
        let name = format!("{format}/{engine}");
        fs::create_dir_all(file(&format.to_string())).unwrap();
        fs::write(file(&format!("{name}.lz4")), pack::pack(dir.path())).unwrap();
        fs::write(file(&format!("{name}.txt")), rows).unwrap();
    }
}

/// Creates the data that format 2 introduced. Adds a keyspace, which is recorded only in the stored configuration. Then pauses the first
/// node until the other nodes have *closed* its replication logs (agreed on where they end), and resumes it, so that it appends to those
/// logs again.
async fn continue_and_configure(program: &str, dir: &Path, engine: Engine, format: u8) {
    let nodes = NODES.map(|(name, port)| Node::start(program, dir, engine, name, port));
    let mut client = Client::connect().await;
    let cluster = ClusterClient::connect("http://127.0.0.1:21911").await;
    let added = ApplyTopologyRequest {
        set: vec![format!("keyspaces.{ADDED}.type=set")],
        ..ApplyTopologyRequest::default()
    };
    let cluster = cluster.unwrap();
    until(async || {
        let applied = cluster.clone().apply_topology(added.clone()).await;
        applied.map(drop).map_err(|it| it.to_string())
    })
    .await;
    for round in [RESTARTS + 1, RESTARTS + 2] {
        client.write(round).await;
        if format > 2 {
            client.reset_counters(round).await;
        }
        nodes[0].signal(Signal::STOP);
        tokio::time::sleep(LOGS_ENDED).await;
        nodes[0].signal(Signal::CONT);
        tokio::time::sleep(LOGS_ENDED).await;
    }
    nodes.into_iter().for_each(Node::stop);
}

/// Runs several rounds of writes and restarts, and then loses the third node. Takes about a minute. Returns the rows at the end.
async fn cluster_life(program: &str, dir: &Path, engine: Engine) -> String {
    let start = |nodes: &[(&str, u16)]| -> Vec<Node> {
        let start = |&(name, port): &(&str, u16)| Node::start(program, dir, engine, name, port);
        nodes.iter().map(start).collect()
    };
    for round in 0..RESTARTS {
        let nodes = start(&NODES);
        let mut client = Client::connect().await;
        client.write(round).await;
        // In the last round, kill the nodes to simulate a power cut.
        match round + 1 == RESTARTS {
            true => drop(nodes),
            false => nodes.into_iter().for_each(Node::stop),
        }
    }
    // Leave the third node down until the other nodes have agreed on where its replication logs end.
    let kept = start(&NODES[..KEPT.len()]);
    let mut client = Client::connect().await;
    tokio::time::sleep(LOGS_ENDED).await;
    client.write(RESTARTS).await;
    kept.into_iter().for_each(Node::stop);
    // Start the nodes once more. Reopening makes the engine truncate its preallocated files, which shrinks the fixture.
    let kept = start(&NODES[..KEPT.len()]);
    let mut client = Client::connect().await;
    // Wait, so that no value expires between a scan and the reads of its rows.
    tokio::time::sleep(2 * Duration::from_millis(SHORT_TTL_MS)).await;
    let shown = rows(&mut client.0, Level::Strong).await;
    kept.into_iter().for_each(Node::stop);
    shown
}

struct Client(KvClient<Channel>);

impl Client {
    async fn connect() -> Client {
        for (_, port) in &NODES[..KEPT.len()] {
            is_ready(&format!("127.0.0.1:{}", 21910 + port)).await;
        }
        let kv = KvClient::connect("http://127.0.0.1:21911").await;
        Client(kv.unwrap())
    }

    /// Writes every value type at every level.
    async fn write(&mut self, round: u32) {
        let levels = [Level::Eventual, Level::Session, Level::Strong];
        for (number, level) in (0..).zip(levels) {
            let name = format!("{round}-{number}");
            self.registers(&name, level).await;
            self.collections(&name, level).await;
            self.maps(&name, level).await;
        }
        self.siblings(round).await;
        self.strong_only(round).await;
    }

    /// Format 3 adds counter resets: at each level, a counter is incremented, deleted and incremented again.
    async fn reset_counters(&mut self, round: u32) {
        for level in [Level::Eventual, Level::Session, Level::Strong] {
            let key = format!("reset-{round}-{}", i32::from(level));
            let counter = ("counter", key.as_str());
            self.update(counter, None, Change::Increment(3), level)
                .await;
            let delete = DeleteRequest {
                keyspace: "counter".to_owned(),
                key: key.clone().into(),
                options: options(level),
                ..DeleteRequest::default()
            };
            self.0.delete(delete).await.unwrap();
            self.update(counter, None, Change::Increment(2), level)
                .await;
        }
    }

    async fn put(&mut self, keyspace: &str, key: &str, value: &str, level: Level) {
        let put = PutRequest {
            keyspace: keyspace.to_owned(),
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            options: options(level),
            ..PutRequest::default()
        };
        self.0.put(put).await.unwrap();
    }

    async fn registers(&mut self, name: &str, level: Level) {
        for row in 0..6 {
            let key = format!("{name}-{row}");
            self.put("register", &key, &format!("value of {key}"), level)
                .await;
        }
        self.put("register", "written again", "the same", level)
            .await;
        // Include a long value, because version 0.1.0 compresses long values in the engine's journal.
        let long = format!("long {name} ").repeat(REPEATED);
        self.put("register", &format!("long-{name}"), &long, level)
            .await;
        for (key, ttl_ms) in [("ended", SHORT_TTL_MS), ("ends-late", 3000 * 86_400_000)] {
            let put = PutRequest {
                keyspace: "register".to_owned(),
                key: format!("{key}-{name}").into(),
                value: "for a while".into(),
                ttl_ms,
                options: options(level),
                ..PutRequest::default()
            };
            self.0.put(put).await.unwrap();
        }
        let delete = DeleteRequest {
            keyspace: "register".to_owned(),
            key: format!("{name}-0").into(),
            options: options(level),
            ..DeleteRequest::default()
        };
        self.0.delete(delete).await.unwrap();
        if level != Level::Strong {
            let change = |sort: &str| AtomicChange {
                sort: sort.to_owned().into(),
                change: Some(Put::Put(format!("{sort} of {name}").into())),
            };
            let atomic = AtomicRequest {
                keyspace: "register".to_owned(),
                key: format!("together-{name}").into(),
                changes: ["one", "two"].map(change).into(),
                options: options(level),
                ..AtomicRequest::default()
            };
            self.0.atomic(atomic).await.unwrap();
        }
    }

    async fn update(&mut self, to: (&str, &str), field: Option<Of>, change: Change, level: Level) {
        let update = UpdateRequest {
            keyspace: to.0.to_owned(),
            key: to.1.to_owned().into(),
            field: field.map(|of| Field { of: Some(of) }),
            change: Some(change),
            options: options(level),
            ..UpdateRequest::default()
        };
        self.0.update(update).await.unwrap();
    }

    async fn collections(&mut self, name: &str, level: Level) {
        let changes = [("counter", 5), ("counter", -7), ("quota", 9), ("quota", -4)];
        for (keyspace, by) in changes {
            // Always update quotas at level session, because they reject strong writes.
            let level = match keyspace {
                "quota" => Level::Session,
                _ => level,
            };
            for key in [name, "total"] {
                self.update((keyspace, key), None, Change::Increment(by), level)
                    .await;
            }
        }
        self.identified(name, level).await;
        for item in ["x", "y", "z"] {
            self.update(("set", name), None, Change::Add(item.into()), level)
                .await;
            self.update(
                ("distinct", "all"),
                None,
                Change::Add(name.to_owned().into()),
                level,
            )
            .await;
        }
        self.update(("set", name), None, Change::Remove("y".into()), level)
            .await;
    }

    /// An increment that is sent twice and counts once.
    async fn identified(&mut self, name: &str, level: Level) {
        let get = GetRequest {
            keyspace: "counter".to_owned(),
            key: "once".into(),
            options: options(Level::Eventual),
            ..GetRequest::default()
        };
        let now = self.0.get(get).await.unwrap().into_inner().header.unwrap();
        for attempt in 0..2 {
            let mut options = options(level).unwrap();
            options.request_id = Some(RequestId {
                session: now.server_hlc,
                seq: 1,
                issued_hlc: now.server_hlc,
                attempt,
                first_node: ["", "a"][attempt as usize].to_owned(),
                first_level: [Level::Unspecified, level][attempt as usize].into(),
            });
            let update = UpdateRequest {
                keyspace: "counter".to_owned(),
                key: format!("once-{name}").into(),
                change: Some(Change::Increment(1)),
                options: Some(options),
                ..UpdateRequest::default()
            };
            self.0.update(update).await.unwrap();
        }
    }

    async fn maps(&mut self, name: &str, level: Level) {
        let put = PutRequest {
            keyspace: "map".to_owned(),
            key: name.to_owned().into(),
            value: "a town".into(),
            field: Some(Field {
                of: Some(Of::Register("town".into())),
            }),
            options: options(level),
            ..PutRequest::default()
        };
        self.0.put(put).await.unwrap();
        let to = ("map", name);
        let (tags, letters) = (Of::Set("tags".into()), Of::Flag("letters".into()));
        self.update(to, Some(tags), Change::Add("new".into()), level)
            .await;
        self.update(to, Some(letters), Change::Turn(true), level)
            .await;
    }

    /// Writes two concurrent values.
    async fn siblings(&mut self, round: u32) {
        let key = format!("letter-{round}");
        for value in ["hers", "his"] {
            let put = PutRequest {
                keyspace: "multi".to_owned(),
                key: key.clone().into(),
                value: value.into(),
                options: options(Level::Eventual),
                ..PutRequest::default()
            };
            self.0.put(put).await.unwrap();
        }
    }

    async fn strong_only(&mut self, round: u32) {
        let key = format!("lock-{round}");
        self.put("locks", &key, "held", Level::Strong).await;
        let swap = CompareAndSetRequest {
            keyspace: "locks".to_owned(),
            key: key.clone().into(),
            expect: Some(Expect::ExpectValue("held".into())),
            value: Some("free".into()),
            options: options(Level::Strong),
            ..CompareAndSetRequest::default()
        };
        self.0.compare_and_set(swap).await.unwrap();
        let change = |(sort, value): (&str, &str)| AtomicChange {
            sort: sort.to_owned().into(),
            change: Some(Put::Put(value.to_owned().into())),
        };
        let bundle = AtomicRequest {
            keyspace: "bundle".to_owned(),
            key: key.into(),
            changes: [("cash", "90"), ("debt", "10")].map(change).into(),
            options: options(Level::Strong),
            ..AtomicRequest::default()
        };
        self.0.atomic(bundle).await.unwrap();
    }
}
