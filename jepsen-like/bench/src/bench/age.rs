//! Compares an idle cluster that has had many restarts and deletions with a new cluster. Both are measured in the same
//! minute, because other work on the machine can change an idle process's usage by a factor of five.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency};
use hansa_consistency::limits::REPLICA_GONE_MS;
use hansa_jepsen_check::nemesis::{Action, NodeIndex};
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::target::Target as _;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use serde::Serialize;
use tokio::time::sleep;

use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::figures::median;
use super::machine;
use super::peer::Setup;

/// The maximum cost of the aged cluster, relative to the new cluster.
const TIMES_MAX: f64 = 1.5;
/// Measurements below these floors are noise: startup seconds, CPU seconds during [`IDLE`], and heartbeat bytes during
/// it.
const FLOORS: [f64; 3] = [0.25, 0.05, 1000.0];
/// How long idle nodes are observed.
const IDLE: Duration = Duration::from_secs(10);
/// The number of timed restarts per cluster. Each restart waits for peers that reconnect after a random pause.
const STARTS: usize = 15;
/// How long a node with neighbors stays down, so that they close its log as in any real restart.
const AWAY: Duration = Duration::from_millis(REPLICA_GONE_MS + 300);
/// The interval between write attempts on a starting node.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// The run fails unless a node accepts a write within this time after startup.
const START_WITHIN: Duration = Duration::from_secs(120);
/// The time limit for all nodes to converge.
const SETTLE_WITHIN: Duration = Duration::from_secs(600);
/// The number of keys that each region writes and deletes concurrently.
const AT_ONCE: u64 = 64;

/// The parameters for aging a cluster.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Age {
    /// Shards of each keyspace.
    pub shards: u32,
    /// Restarts of nodes, one after the other; every second one is a kill.
    pub restarts: usize,
    /// Keys that are written and deleted.
    pub deletions: u64,
    /// The idle time afterward, in seconds. The space of deleted keys is reclaimed after a delay.
    pub rest: u64,
}

/// The measurements of an idle cluster.
#[derive(Clone, Debug, Serialize)]
pub struct State {
    /// The median time from a node's startup to its first durable write, in seconds.
    pub start_seconds: f64,
    /// The same time for only the first restart of each node, which does not benefit from an earlier restart's cleanup.
    pub first_start_seconds: f64,
    /// The CPU time of all nodes in ten seconds.
    pub idle_cpu_seconds: f64,
    /// The bytes that nodes sent each other in ten seconds.
    pub idle_bytes: f64,
    /// The longest etag of a row that every node wrote.
    pub etag_bytes: usize,
    /// The largest number of logs of ended terms in any node's rosters.
    pub ended_logs: u64,
    /// Memory of each node.
    pub resident_bytes: Vec<u64>,
}

/// The output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// The version of this format.
    pub version: u32,
    /// The machine and the program.
    pub facts: Facts,
    /// The aging parameters.
    pub age: Age,
    /// The measurements of the new cluster.
    pub new: State,
    /// The measurements of the aged cluster.
    pub old: State,
    /// The performance targets and their verdicts.
    pub bars: Vec<Bar>,
}

impl State {
    fn text(&self) -> String {
        format!(
            "a node accepts writes {:.2} s after startup ({:.2} the first time); idle nodes use {:.2} s of CPU \
             time and send {:.0} KB in 10 s; an etag has {} bytes; rosters list {} logs; a node uses {} MB",
            self.start_seconds,
            self.first_start_seconds,
            self.idle_cpu_seconds,
            self.idle_bytes / 1e3,
            self.etag_bytes,
            self.ended_logs,
            self.resident_bytes.iter().max().unwrap_or(&0) / 1_000_000,
        )
    }
}

impl Document {
    /// A short text summary.
    #[must_use]
    pub fn text(&self) -> String {
        let Age {
            shards,
            restarts,
            deletions,
            ..
        } = self.age;
        format!(
            "{shards} shards in each keyspace\nnew: {}\nafter {restarts} restarts and {deletions} deleted keys: {}\n",
            self.new.text(),
            self.old.text()
        )
    }
}

/// Starts a cluster, ages it, and compares it with a new cluster.
///
/// # Errors
/// When a cluster does not start, does not accept a write in time, or does not converge.
pub async fn grow_old(setup: &Setup, facts: Facts, age: Age) -> Result<Document> {
    let spec = Spec {
        shards: Some(age.shards),
        ..setup.spec()
    };
    let mut old = AgingCluster::start(spec.clone()).await?;
    let mut wrong = Vec::new();
    let seen = async {
        old.live(age).await?;
        let mut new = AgingCluster::start(spec).await?;
        let seen = look(&mut new, &mut old).await;
        wrong = new.target.stop().await;
        seen
    };
    let seen = seen.await;
    wrong.extend(old.target.stop().await);
    let (new, old) = seen?;
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    let times = |of: fn(&State) -> f64, floor: f64| of(&old).max(floor) / of(&new).max(floor);
    let bar = |what: &str, measured: f64| {
        let name = format!("{what} of an old cluster");
        Bar::at_most(&name, TIMES_MAX, "times a new one's", measured)
    };
    let [start, cpu, bytes] = FLOORS;
    Ok(Document {
        version: VERSION,
        facts,
        age,
        bars: vec![
            bar("start time", times(|it| it.start_seconds, start)),
            bar("idle processor time", times(|it| it.idle_cpu_seconds, cpu)),
            bar("heartbeats", times(|it| it.idle_bytes, bytes)),
            bar("etags", times(|it| it.etag_bytes as f64, 1.0)),
        ],
        new,
        old,
    })
}

/// Restarts the nodes of both clusters in turn, and then measures both while they are idle.
async fn look(new: &mut AgingCluster, old: &mut AgingCluster) -> Result<(State, State)> {
    let (mut of_new, mut of_old) = (Vec::new(), Vec::new());
    for node in (0..new.clients.len()).cycle().take(STARTS) {
        of_new.push(new.restart(node, false).await?);
        new.settle().await?;
        of_old.push(old.restart(node, false).await?);
        old.settle().await?;
    }
    tokio::try_join!(new.idle(&of_new), old.idle(&of_old))
}

/// The cluster, and a client for each of its nodes.
struct AgingCluster {
    target: HansaTarget,
    clients: Vec<Client>,
    has_neighbours: bool,
}

impl AgingCluster {
    async fn start(spec: Spec) -> Result<AgingCluster> {
        let has_neighbours = spec.layout.nodes_per_region > 1;
        let target = HansaTarget::start(spec).await?;
        let clients = target.clients().cloned().collect();
        Ok(AgingCluster {
            target,
            clients,
            has_neighbours,
        })
    }

    async fn live(&mut self, age: Age) -> Result<()> {
        for restart in 0..age.restarts {
            self.restart(restart % self.clients.len(), restart % 2 == 1)
                .await?;
        }
        let nodes = self.clients.len() as u64;
        let share = age.deletions.div_ceil(nodes);
        let each = self.clients.iter().zip(0..nodes);
        try_join_all(each.map(|(client, node)| write_and_delete(client, node, share))).await?;
        self.settle().await?;
        sleep(Duration::from_secs(age.rest)).await;
        Ok(())
    }

    async fn settle(&mut self) -> Result<()> {
        let settled = self.target.catch_up(SETTLE_WITHIN).await;
        settled.map(drop).map_err(anyhow::Error::msg)
    }

    /// Stops and restarts a node, and returns the time from its startup to its first write.
    async fn restart(&mut self, node: NodeIndex, kill: bool) -> Result<Duration> {
        let end = match kill {
            true => Action::Kill(node),
            false => Action::Stop(node),
        };
        self.target.act(end).await?;
        if self.has_neighbours {
            sleep(AWAY).await;
        }
        let began = Instant::now();
        self.target.act(Action::Start(node)).await?;
        loop {
            let put = self.clients[node].put(REGISTERS, "age", node.to_string());
            match put.level(Consistency::Eventual).await {
                Ok(_) => return Ok(began.elapsed()),
                Err(error) => ensure!(
                    began.elapsed() < START_WITHIN,
                    "a restarted node does not accept writes: {error}"
                ),
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Measures the cluster while it receives no requests.
    async fn idle(&mut self, starts: &[Duration]) -> Result<State> {
        let mut etags = Vec::new();
        for client in &self.clients {
            let got = client.get(REGISTERS, "age").level(Consistency::Eventual);
            etags.push(got.await?.found.etag.to_string().len() / 2);
        }
        let processes = self.target.cluster().process_ids();
        let (cpu, bytes) = (machine::cpu_of(&processes), self.sent().await?);
        sleep(IDLE).await;
        let usage = self.target.usage().await;
        let mut ended_logs = 0;
        for node in 0..self.clients.len() {
            let named = self.target.metric(node, "hansa_ended_logs", &[]).await;
            ended_logs = ended_logs.max(named.unwrap_or_default() as u64);
        }
        Ok(State {
            ended_logs,
            start_seconds: median(starts.iter().map(Duration::as_secs_f64)),
            first_start_seconds: median(
                starts[..self.clients.len()]
                    .iter()
                    .map(Duration::as_secs_f64),
            ),
            idle_cpu_seconds: machine::cpu_of(&processes) - cpu,
            idle_bytes: self.sent().await? - bytes,
            etag_bytes: etags.into_iter().max().unwrap_or(0),
            resident_bytes: usage.iter().map(|node| node.memory).collect(),
        })
    }

    /// The bytes that nodes have sent each other since they started.
    async fn sent(&self) -> Result<f64> {
        let mut sum = 0.0;
        for node in 0..self.clients.len() {
            let labels = ["direction=\"sent\""];
            let sent = self.target.metric(node, "hansa_peer_bytes_total", &labels);
            sum += sent.await.context("cannot read the metrics of a node")?;
        }
        Ok(sum)
    }
}

/// Writes keys at one node, each once, and deletes them.
async fn write_and_delete(client: &Client, node: u64, keys: u64) -> Result<()> {
    for first in (0..keys).step_by(AT_ONCE as usize) {
        let some = first..keys.min(first + AT_ONCE);
        let name = |key| format!("gone/{node}/{key}");
        let puts = some.clone().map(|key| {
            client
                .put(REGISTERS, name(key), "")
                .level(Consistency::Eventual)
        });
        try_join_all(puts.map(IntoFuture::into_future)).await?;
        let deletes = some.map(|key| {
            client
                .delete(REGISTERS, name(key))
                .level(Consistency::Eventual)
        });
        try_join_all(deletes.map(IntoFuture::into_future)).await?;
    }
    Ok(())
}
