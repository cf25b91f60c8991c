//! The clients of a feature run. Each runs in a background task, which stops when its owner is dropped.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use hansa_client::{
    Applied, Certs, Changes, Client, Consistency, Consumer, Cursor, Error, ErrorKind, Item, Key,
};
use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checks::{self, Answer, Outcome, Progress, Record, Scope, Violation, Write};
use super::cli::{Cli, RETRY_PAUSE, retry};
use super::plan::{CANARY, LAYOUT, ORDERS, PATIENTS, nodes_serving};
use crate::cluster::Cluster;

/// The pause between two writes of one writer.
const WRITE_PAUSE: Duration = Duration::from_millis(80);

/// The pause between two forbidden reads at one node.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// How long a consumer's pull waits for a change.
const PULL_WAIT: Duration = Duration::from_secs(1);

/// The acknowledgment timeout of the consumer. It is short, so that a lost reply delays the run only briefly.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The access rules of [`connect_apps`].
const APP_RULES: &str = r#"
roles.app = [{ may = ["read", "write"] }]
users.app = { roles = ["app"] }
"#;

/// State that background tasks update.
pub(super) type Shared<T> = Arc<Mutex<T>>;

pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a client that prefers the region `home` and uses only these nodes.
pub(super) async fn connect(
    cluster: &Cluster,
    token: &str,
    home: usize,
    nodes: &[NodeIndex],
) -> Result<Client, Error> {
    let spec = cluster.spec();
    let mut builder = Client::builder()
        .certs(Certs::new(cluster.certs_folder()))
        .token(token)
        .region(spec.region_name(home));
    for &node in nodes {
        let region = spec.region_name(spec.layout.region_of(node));
        builder = builder.endpoint(region, cluster.url(node));
    }
    builder.build().await
}

/// Applies access rules, and returns a client for each node, which fails over to the other regions. `folder` is the directory of `cli`.
pub(super) async fn connect_apps(
    cluster: &Cluster,
    cli: &Cli,
    folder: &Path,
    keyspace: &str,
) -> Result<Vec<Client>> {
    fs::write(folder.join("access.toml"), APP_RULES)?;
    cli.succeed("access apply access.toml --yes").await?;
    let token = cli.token("app").await?.secret;
    let mut clients = Vec::new();
    for node in 0..LAYOUT.nodes() {
        let home = LAYOUT.region_of(node);
        let mut nodes = vec![node];
        nodes.extend((0..LAYOUT.nodes()).filter(|it| LAYOUT.region_of(*it) != home));
        // A node rejects the token until it has received the new rules.
        let connected = retry(async || {
            let client = connect(cluster, &token, home, &nodes).await?;
            let read = Item::new(keyspace, "probe").read();
            client.transact().item(read).await?;
            Ok(client)
        });
        clients.push(connected.await?);
    }
    Ok(clients)
}

/// Returns whether a fault or contention can explain an error.
pub(super) fn is_expected(error: &Error) -> bool {
    use ErrorKind::{Corrupt, Denied, Internal, Invalid};
    !matches!(error.kind(), Corrupt | Denied | Internal | Invalid)
}

/// A client of one keyspace. It fails over to every node that may serve the keyspace.
#[derive(Clone)]
pub(super) struct App {
    client: Client,
    keyspace: &'static str,
    record: Shared<Record>,
}

/// The durability that a write requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Durability {
    OneRegion,
    TwoRegions,
    Strong,
}

impl App {
    pub(super) async fn connect(
        cluster: &Cluster,
        token: &str,
        keyspace: &'static str,
        home: usize,
        record: &Shared<Record>,
    ) -> Result<App> {
        Ok(App {
            client: connect(cluster, token, home, &nodes_serving(keyspace)).await?,
            keyspace,
            record: record.clone(),
        })
    }

    /// Records a new write before it is sent, because a reader can receive it before the reply arrives.
    fn begin_write(&self, strong: bool) -> (usize, String) {
        let mut record = lock(&self.record);
        let index = record.writes.len();
        let prefix = if self.keyspace == PATIENTS {
            CANARY
        } else {
            ORDERS
        };
        let key = format!("{prefix}-{index}");
        record.writes.push(Write {
            keyspace: self.keyspace,
            key: key.clone(),
            strong,
            outcome: Outcome::Unknown,
        });
        (index, key)
    }

    /// Writes a new key and records the outcome.
    pub(super) async fn write(&self, durability: Durability) -> Result<()> {
        let (index, key) = self.begin_write(durability == Durability::Strong);
        let put = self.client.put(self.keyspace, key.as_str(), key.clone());
        let put = match durability {
            Durability::OneRegion => put.level(Consistency::Eventual),
            Durability::TwoRegions => put.level(Consistency::Eventual).ack_regions(1),
            Durability::Strong => put.level(Consistency::Strong),
        };
        let written = put.await;
        let outcome = match &written {
            Ok(written) => Outcome::Stored(written.receipt.durable_regions.clone()),
            Err(error) if error.applied() == Applied::No => {
                Outcome::Rejected(error.reason().to_owned())
            }
            Err(_) => Outcome::Unknown,
        };
        lock(&self.record).writes[index].outcome = outcome;
        written
            .map(drop)
            .with_context(|| format!("cannot write {key}"))
    }

    /// Writes with each durability in turn, until the task is stopped.
    pub(super) async fn keep_writing(self) {
        loop {
            for durability in [
                Durability::OneRegion,
                Durability::TwoRegions,
                Durability::Strong,
            ] {
                // Writes can fail during faults. The outcome is in the record.
                let _ = self.write(durability).await;
                sleep(WRITE_PAUSE).await;
            }
        }
    }

    fn stream(&self, level: StreamLevel) -> Changes {
        let changes = self.client.changes(self.keyspace);
        match level {
            StreamLevel::Eventual => changes,
            StreamLevel::Stable => changes.stable(),
            StreamLevel::Strong => changes.strong(),
        }
    }

    /// Saves the current position of a stream.
    pub(super) async fn bookmark(&self, level: StreamLevel) -> Result<Bookmark> {
        let cursor = retry(async || {
            let page = self.stream(level).next().await;
            Ok(page.context("the stream ended")??.cursor)
        })
        .await
        .with_context(|| format!("cannot start a {level:?} stream of {}", self.keyspace))?;
        Ok(Bookmark {
            app: self.clone(),
            level,
            cursor,
            first_write: lock(&self.record).writes.len(),
        })
    }

    /// Starts a worker for a consumer that was created before the first write.
    pub(super) fn consume(&self, name: &str) -> Reader {
        let consumer = self.client.consumer(self.keyspace, name);
        let progress = Shared::<Progress>::default();
        Reader {
            name: format!("the consumer {name}"),
            keyspace: self.keyspace,
            strong_only: false,
            first_write: 0,
            _task: spawn(consume(
                consumer.answer_within(ACK_TIMEOUT),
                progress.clone(),
            )),
            progress,
        }
    }
}

/// The level of a change stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamLevel {
    Eventual,
    Stable,
    Strong,
}

/// A saved position in a change stream.
pub(super) struct Bookmark {
    app: App,
    level: StreamLevel,
    cursor: Cursor,
    /// The index of the first write that began after the position was saved.
    first_write: usize,
}

impl Bookmark {
    /// Starts a reader at this position. `kind` is a word that identifies the reader in violations.
    pub(super) fn follow(self, kind: &str) -> Reader {
        let (level, keyspace) = (self.level, self.app.keyspace);
        let stream = self.app.stream(level).from(self.cursor);
        let progress = Shared::<Progress>::default();
        Reader {
            name: format!("the {kind} {level:?} reader of {keyspace}"),
            keyspace,
            strong_only: level == StreamLevel::Strong,
            first_write: self.first_write,
            _task: spawn(follow(stream, progress.clone())),
            progress,
        }
    }
}

/// A stream reader, or a worker of a consumer.
pub(super) struct Reader {
    name: String,
    keyspace: &'static str,
    strong_only: bool,
    first_write: usize,
    progress: Shared<Progress>,
    _task: JoinSet<()>,
}

impl Reader {
    /// Checks the reader against the writes before the index `end`.
    pub(super) fn check(&self, record: &Record, end: usize) -> Result<(), Violation> {
        let scope = Scope {
            keyspace: self.keyspace,
            strong_only: self.strong_only,
            writes: self.first_write..end,
        };
        checks::reader(record, &self.name, &scope, &lock(&self.progress))
    }

    pub(super) fn has_ended(&self) -> bool {
        lock(&self.progress).has_ended
    }
}

fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(task);
    tasks
}

fn text(key: &Key) -> String {
    String::from_utf8_lossy(&key.partition).into_owned()
}

fn describe(error: &Error) -> String {
    format!("{error} at {}", error.endpoint())
}

async fn follow(mut stream: Changes, progress: Shared<Progress>) {
    while let Some(page) = stream.next().await {
        let mut progress = lock(&progress);
        match page {
            Ok(page) => {
                progress
                    .keys
                    .extend(page.changes.iter().map(|it| text(&it.key)));
                progress.waits_for = page.waits_for;
            }
            Err(error) => progress.last_error = Some(describe(&error)),
        }
    }
    lock(&progress).has_ended = true;
}

async fn consume(mut consumer: Consumer, progress: Shared<Progress>) {
    loop {
        let Err(error) = pull(&mut consumer, &progress).await else {
            continue;
        };
        lock(&progress).last_error = Some(describe(&error));
        // A node may not have learned of a new consumer yet.
        if !Changes::goes_on_after(&error) && error.reason() != "UNKNOWN_CONSUMER" {
            lock(&progress).has_ended = true;
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn pull(consumer: &mut Consumer, progress: &Mutex<Progress>) -> Result<(), Error> {
    let deliveries = consumer.pull(100, PULL_WAIT).await?;
    let keys: Vec<_> = deliveries.iter().map(|it| text(&it.change.key)).collect();
    lock(progress).keys.extend(keys);
    let handles: Vec<_> = deliveries.into_iter().map(|it| it.handle).collect();
    consumer.ack(handles, Vec::new()).await.map(drop)
}

/// Returns all keys of a keyspace.
pub(super) async fn scan(client: &Client, keyspace: &str) -> Result<BTreeSet<String>> {
    let (mut pages, mut keys) = (client.scan(keyspace).pages(), BTreeSet::new());
    while let Some(page) = pages.next().await {
        keys.extend(page?.rows.iter().map(|it| text(&it.key)));
    }
    Ok(keys)
}

/// A read that some nodes must deny.
pub(super) struct Forbidden {
    /// The property that a served read violates.
    pub(super) property: &'static str,
    /// Describes the read in violations.
    pub(super) name: String,
    pub(super) token: String,
    pub(super) keyspace: &'static str,
    pub(super) nodes: Vec<NodeIndex>,
}

impl Forbidden {
    async fn connect(&self, cluster: &Cluster, node: NodeIndex) -> Result<Client, Error> {
        connect(
            cluster,
            &self.token,
            cluster.layout().region_of(node),
            &[node],
        )
        .await
    }

    /// Sends the read to each of its nodes that is running, on new connections. Returns each node's name and answer.
    pub(super) async fn answers(&self, cluster: &Cluster) -> Vec<(String, Answer)> {
        let running = self
            .nodes
            .iter()
            .copied()
            .filter(|it| cluster.is_running(*it));
        let answers = running.map(|node| async move {
            let answer = match self.connect(cluster, node).await {
                Ok(client) => read(&client, self.keyspace).await,
                Err(error) => rejection(&error),
            };
            (cluster.spec().node_name(node), answer)
        });
        join_all(answers).await
    }

    /// Checks that each of its running nodes denies the read now.
    pub(super) async fn check(&self, cluster: &Cluster) -> Result<(), Violation> {
        checks::denied(self.property, &self.name, &self.answers(cluster).await)
    }

    /// Returns a client for each of its nodes, paired with the node's name.
    pub(super) async fn clients(&self, cluster: &Cluster) -> Result<Vec<(String, Client)>> {
        let mut clients = Vec::new();
        for &node in &self.nodes {
            let client = self.connect(cluster, node).await?;
            clients.push((cluster.spec().node_name(node), client));
        }
        Ok(clients)
    }
}

fn rejection(error: &Error) -> Answer {
    match error.kind() {
        ErrorKind::Denied => Answer::Denied,
        _ => Answer::Failed(error.to_string()),
    }
}

async fn read(client: &Client, keyspace: &str) -> Answer {
    match client.get(keyspace, "probe").await {
        Ok(_) => Answer::Served,
        Err(error) => rejection(&error),
    }
}

/// Repeats a forbidden read in the background, to find a node that serves it only briefly, for example during startup.
pub(super) struct Probe {
    pub(super) forbidden: Forbidden,
    served: Shared<Vec<(String, Answer)>>,
    _tasks: JoinSet<()>,
}

impl Probe {
    pub(super) fn start(forbidden: Forbidden, clients: Vec<(String, Client)>) -> Probe {
        let served = Shared::<Vec<(String, Answer)>>::default();
        let mut tasks = JoinSet::new();
        for (node, client) in clients {
            let (served, keyspace) = (served.clone(), forbidden.keyspace);
            tasks.spawn(async move {
                while read(&client, keyspace).await != Answer::Served {
                    sleep(PROBE_PAUSE).await;
                }
                lock(&served).push((node, Answer::Served));
            });
        }
        Probe {
            forbidden,
            served,
            _tasks: tasks,
        }
    }

    /// Checks that no node has served the read so far.
    pub(super) fn check(&self) -> Result<(), Violation> {
        checks::denied(
            self.forbidden.property,
            &self.forbidden.name,
            &lock(&self.served),
        )
    }
}
