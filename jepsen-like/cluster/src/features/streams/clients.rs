//! The clients of a feature run. Readers and probes run in background tasks, which stop when their owner is dropped.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use hansa_client::{Changes, Client, Consistency, Consumer, Cursor, Error, ErrorKind};
use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::plan::{CANARY, ORDERS, PATIENTS, nodes_serving};
use crate::cluster::Cluster;
use crate::features::checks::{self, Answer, Progress, Record, Scope, Violation};
use crate::features::cli::{RETRY_PAUSE, retry};
use crate::features::clients::{Shared, connect, lock, outcome, pull_and_ack, spawn, text};
use crate::features::runner::{Control, Stage};

/// The longest pause between two writes of one writer.
const WRITE_PAUSE_MAX_MS: u64 = 160;

/// The pause between two forbidden reads at one node.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// How long a consumer's pull waits for a change.
const PULL_WAIT: Duration = Duration::from_secs(1);

/// The acknowledgment timeout of the consumer. It is short, so that a lost reply delays the run only briefly.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);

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
        stage: &Stage,
        keyspace: &'static str,
        home: usize,
        record: &Shared<Record>,
    ) -> Result<App> {
        Ok(App {
            client: stage
                .connect(home, nodes_serving(stage.layout(), keyspace))
                .await?,
            keyspace,
            record: record.clone(),
        })
    }

    /// Writes a new key and records the outcome.
    pub(super) async fn write(&self, durability: Durability) -> Result<()> {
        let prefix = if self.keyspace == PATIENTS {
            CANARY
        } else {
            ORDERS
        };
        let key = format!("{prefix}-{}", lock(&self.record).writes.len());
        let index = lock(&self.record).begin(self.keyspace, &key, durability == Durability::Strong);
        let put = self.client.put(self.keyspace, key.as_str(), key.clone());
        let put = match durability {
            Durability::OneRegion => put.level(Consistency::Eventual),
            Durability::TwoRegions => put.level(Consistency::Eventual).ack_regions(1),
            Durability::Strong => put.level(Consistency::Strong),
        };
        let written = put.await;
        lock(&self.record).writes[index].outcome = outcome(written.as_ref().map(|it| &it.receipt));
        written
            .map(drop)
            .with_context(|| format!("cannot write {key}"))
    }

    /// Writes with each durability in turn.
    pub(super) async fn keep_writing(&self, control: &Control) {
        let all = [
            Durability::OneRegion,
            Durability::TwoRegions,
            Durability::Strong,
        ];
        for durability in all.into_iter().cycle() {
            if !control.pause(WRITE_PAUSE_MAX_MS).await {
                return;
            }
            // Writes can fail during faults. The outcome is in the record.
            let _ = self.write(durability).await;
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
        let receive = |key: String| {
            lock(&progress).keys.insert(key);
        };
        let Err(error) = pull_and_ack(&mut consumer, 100, PULL_WAIT, receive).await else {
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
            [node],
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
