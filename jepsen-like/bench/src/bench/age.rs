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

use super::bars::{Bar, Threshold};
use super::document::{Facts, VERSION};
use super::figures::median;
use super::machine;
use super::peer::Setup;

/// What an old cluster may cost for each that a new one costs.
const TIMES_MAX: f64 = 1.5;
/// Below these a measurement is noise: seconds of a start, processor seconds in [`IDLE`], bytes of heartbeats in it.
const FLOORS: [f64; 3] = [0.25, 0.05, 1000.0];
/// How long idle nodes are looked at.
const IDLE: Duration = Duration::from_secs(10);
/// Starts of each cluster that are timed: each waits for peers that dial again after a pause of random length.
const STARTS: usize = 15;
/// So long a node with neighbours stays away: they close it meanwhile, as at any real restart.
const AWAY: Duration = Duration::from_millis(REPLICA_GONE_MS + 300);
/// A started node is asked this often whether it takes a write.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// A node takes a write this soon after its start, or the run ends.
const START_WITHIN: Duration = Duration::from_secs(120);
/// All nodes have to hold the same this soon.
const SETTLE_WITHIN: Duration = Duration::from_secs(600);
/// Keys that each region writes and deletes at a time.
const AT_ONCE: u64 = 64;

/// How a cluster grows old.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Age {
    /// Shards of each keyspace.
    pub shards: u32,
    /// Restarts of nodes, one after the other; every second one is a kill.
    pub restarts: usize,
    /// Keys that are written and deleted.
    pub deletions: u64,
    /// Seconds that it is left alone then: space of deleted keys is given back after a while.
    pub rest: u64,
}

/// An idle cluster.
#[derive(Clone, Debug, Serialize)]
pub struct State {
    /// From the start of a node to its first durable write, the median, seconds.
    pub start_seconds: f64,
    /// The same of only the first start of each node, which no earlier one has tidied up for.
    pub first_start_seconds: f64,
    /// Processor time of all nodes in ten seconds.
    pub idle_cpu_seconds: f64,
    /// What nodes sent each other in ten seconds.
    pub idle_bytes: f64,
    /// The longest etag of a row that every node wrote.
    pub etag_bytes: usize,
    /// The most logs of ended terms that the rosters of a node name.
    pub ended_logs: u64,
    /// Memory of each node.
    pub resident_bytes: Vec<u64>,
}

/// What `--json` prints.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// Of this format.
    pub version: u32,
    /// The machine and the program.
    pub facts: Facts,
    /// What it went through.
    pub age: Age,
    /// On its first day.
    pub new: State,
    /// After all that.
    pub old: State,
    /// What was to come of it.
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
    /// A few lines.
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

/// Starts a cluster, lets it grow old, and looks at it beside a new one.
///
/// # Errors
/// When it does not start, does not take a write in time, or does not settle.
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
    let bar = |what: &str, measured| {
        let name = format!("{what} of an old cluster");
        Bar::new(
            name,
            Threshold::at_most(TIMES_MAX, "times a new one's"),
            Some(measured),
            None,
        )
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

/// Restarts the nodes of two clusters in turn, and then leaves both alone.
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

    /// Ends a node, starts it, and returns how long it took from there to a write.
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

    /// Looks at the cluster while nobody asks it for anything.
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

    /// What nodes have sent each other since they started.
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
