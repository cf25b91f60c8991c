//! Measures the cost of rebalancing on real processes.
//!
//! - `grow/steady.rs` compares strong writes before and during a change that grows and then shrinks every region.
//! - `grow/copy.rs` compares the copy speed of a new replica with the speed of a backup.

mod copy;
mod steady;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_client::Admin;
use hansa_client::admin::{ApplyTopologyRequest, TopologyReply};
use serde::Serialize;
use tokio::time::sleep;

pub use self::copy::Copied;
pub use self::steady::{Steady, Writes};
use hansa_jepsen_check::nemesis::{Action, NodeIndex};
use hansa_jepsen_check::workload::keyspaces;
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::target::Target as _;
use hansa_jepsen_cluster::target::hansa::HansaTarget;

use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::figures::median;
use super::large::COPY_MB_PER_SECOND_MIN;
use super::peer::Setup;

/// The time limit for rebalancing, and for a node to respond.
const PATIENCE: Duration = Duration::from_secs(600);
/// The interval at which the progress of rebalancing is polled.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The parameters of the benchmark.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Grow {
    /// The nodes per region: first the initial and final number, then the number in between.
    pub nodes: [usize; 2],
    /// Clients of each region.
    pub clients: usize,
    /// Seconds of writes before the first topology change.
    pub seconds: u64,
    /// Rows that are copied.
    pub keys: u64,
    /// The length of their values.
    pub value_bytes: usize,
    /// The number of times that the rows are copied.
    pub rounds: u64,
}

/// The output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// The version of this format.
    pub version: u32,
    /// The machine and the program.
    pub facts: Facts,
    /// The parameters of the benchmark.
    pub grow: Grow,
    /// The strong writes.
    pub steady: Steady,
    /// Each round of copying.
    pub copies: Vec<Copied>,
    /// The performance targets and their verdicts.
    pub bars: Vec<Bar>,
}

impl Document {
    /// A short text summary.
    #[must_use]
    pub fn text(&self) -> String {
        let [few, many] = self.grow.nodes;
        let of = |figure: fn(&Copied) -> f64| median(self.copies.iter().map(figure));
        format!(
            "strong writes with {few} nodes per region: {}\nwhile scaling to {many} and back to {few}: {}\na new \
             replica copies {:.0} MB in {:.2} s; a backup takes {:.2} s\n",
            self.steady.before.text(),
            self.steady.during.text(),
            of(|it| it.bytes as f64 / 1e6),
            of(|it| it.copy_seconds),
            of(|it| it.backup_seconds),
        )
    }
}

/// Measures the strong writes and the copy rate, each on its own cluster.
///
/// # Errors
/// When a cluster does not start or rejects a change, or rebalancing does not finish.
pub async fn grow(setup: &Setup, facts: Facts, grow: Grow) -> Result<Document> {
    let steady = steady::measure(setup, grow).await?;
    let copies = copy::measure(setup, grow).await?;
    let (before, during) = (steady.before, steady.during);
    let times = |of: fn(&Writes) -> f64| of(&during) / of(&before);
    let copied_mb = grow.keys as f64 * grow.value_bytes as f64 / 1e6;
    let speed = median(copies.iter().map(|it| copied_mb / it.copy_seconds));
    let bars = vec![
        Bar::at_most("p99 in moves", 3.0, "times", times(|it| it.p99_ms)),
        Bar::at_most("p50 in moves", 1.2, "times", times(|it| it.p50_ms)),
        Bar::at_least("rate in moves", 0.9, "times", times(|it| it.per_second)),
        Bar::at_most("failed in moves", 0.0, "writes", during.failed as f64),
        Bar::at_least(
            "copy rate of a new replica",
            COPY_MB_PER_SECOND_MIN,
            "MB/s",
            speed,
        ),
    ];
    Ok(Document {
        version: VERSION,
        facts,
        grow,
        steady,
        copies,
        bars,
    })
}

/// A cluster that can run on a subset of its nodes. Topology changes are sent to the first node, which always stays.
struct ElasticCluster {
    target: HansaTarget,
    admin: Admin,
}

impl ElasticCluster {
    async fn start(spec: Spec) -> Result<ElasticCluster> {
        let target = HansaTarget::start(spec).await?;
        let admin = Admin::connect_with(&target.cluster().url(0), None, PATIENCE).await?;
        Ok(ElasticCluster { target, admin })
    }

    /// The nodes that are unused if each region has `nodes` nodes.
    fn beyond(&self, nodes: usize) -> Vec<NodeIndex> {
        let layout = self.target.layout();
        let of_region = |region| layout.nodes_of(region).skip(nodes);
        (0..layout.regions).flat_map(of_region).collect()
    }

    /// Starts rebalancing to this many nodes and replicas per region, without a rate limit. Returns the topology
    /// version that starts it.
    async fn begin(&self, nodes: usize, replicas: usize) -> Result<u64> {
        let leaves = |node| format!("nodes.{}=none", self.target.node_name(node));
        let copies =
            keyspaces::ALL.map(|(name, ..)| format!("keyspaces.{name}.replicas={replicas}"));
        let request = ApplyTopologyRequest {
            file: self.target.cluster().topology_file()?,
            set: copies
                .into_iter()
                .chain(self.beyond(nodes).into_iter().map(leaves))
                .collect(),
            max_rate: u64::MAX,
            ..ApplyTopologyRequest::default()
        };
        let reply = self.admin.apply_topology(request).await;
        Ok(reply
            .context("a topology change was rejected")?
            .configuration_version)
    }

    /// Waits until the rebalancing that this version started has finished.
    async fn finish(&self, version: u64) -> Result<()> {
        let began = Instant::now();
        let has_ended =
            |it: TopologyReply| it.configuration_version >= version && it.moving.is_none();
        while !has_ended(self.admin.topology().await?) {
            wait(began, "timed out waiting for rebalancing to finish").await?;
        }
        Ok(())
    }

    /// Shrinks each region to `nodes` nodes and one replica. The removed nodes restart with empty disks, ready to be
    /// added again.
    async fn shrink(&mut self, nodes: usize) -> Result<()> {
        self.finish(self.begin(nodes, 1).await?).await?;
        self.target.cluster_mut().join_from_now_on();
        let (left, cluster) = (self.beyond(nodes), self.target.cluster_mut());
        // Stop all nodes before starting any. A restarted node could otherwise adopt the topology of a node that does
        // not yet know that rebalancing has finished.
        for node in &left {
            cluster.act(Action::Kill(*node)).await?;
        }
        for node in left {
            cluster.begin_anew(node).await?;
            cluster.act(Action::Start(node)).await?;
        }
        Ok(())
    }

    /// Stops the cluster, and passes the measurement through.
    async fn stop<T>(self, measured: Result<T>) -> Result<T> {
        drop(self.admin);
        let wrong = self.target.stop().await;
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        measured
    }
}

/// Sleeps until the next poll, or fails if the wait has lasted too long.
async fn wait(since: Instant, missing: &str) -> Result<()> {
    ensure!(since.elapsed() < PATIENCE, "{missing}");
    sleep(LOOK_EVERY).await;
    Ok(())
}
