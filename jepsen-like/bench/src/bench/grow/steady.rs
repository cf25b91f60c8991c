//! Measures strong writes while nodes are added to every region and then removed.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use hansa_client::{Client, Consistency};
use hansa_jepsen_check::nemesis::Layout;
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::target::Target as _;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{ElasticCluster, Grow};
use crate::bench::peer::Setup;
use crate::bench::turns::Figures;

/// The keys of each client.
const KEYS: usize = 16;
/// The warm-up, during which every client writes all its keys.
const WARM_UP: Duration = Duration::from_secs(5);

/// Statistics of the writes that began in one interval.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Writes {
    /// The length of the interval.
    pub seconds: f64,
    /// Successful operations per second.
    pub per_second: f64,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The maximum latency.
    pub max_ms: f64,
    /// The number of writes that failed despite the SDK's retries.
    pub failed: usize,
}

/// The writes before and during rebalancing.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Steady {
    /// Before the first topology change.
    pub before: Writes,
    /// From the first `apply` to the end of the second rebalancing.
    pub during: Writes,
}

/// The start of a write and, if it succeeded, its latency in milliseconds.
type Write = (Instant, Option<f64>);

impl Writes {
    fn of(all: &[Write], from: Instant, to: Instant) -> Result<Writes> {
        let begun = || all.iter().filter(|(at, _)| (from..to).contains(at));
        let times: Vec<f64> = begun().filter_map(|(_, took)| *took).collect();
        ensure!(!times.is_empty(), "no strong write succeeded");
        let max_ms = times.iter().copied().fold(0.0, f64::max);
        let failed = begun().count() - times.len();
        let figures = Figures::of(times, to - from, 0.0);
        Ok(Writes {
            seconds: (to - from).as_secs_f64(),
            per_second: figures.per_second,
            p50_ms: figures.p50_ms,
            p99_ms: figures.p99_ms,
            max_ms,
            failed,
        })
    }

    pub(super) fn text(&self) -> String {
        format!(
            "{:.0}/s for {:.0} s, p50 {:.0} ms, p99 {:.0} ms, longest {:.0} ms, {} failed",
            self.per_second, self.seconds, self.p50_ms, self.p99_ms, self.max_ms, self.failed
        )
    }
}

pub(super) async fn measure(setup: &Setup, grow: Grow) -> Result<Steady> {
    let mut spec = setup.spec();
    spec.layout = Layout {
        nodes_per_region: grow.nodes[1],
        ..spec.layout
    };
    let mut cluster = ElasticCluster::start(spec).await?;
    let measured = grow_and_shrink(&mut cluster, grow).await;
    cluster.stop(measured).await
}

async fn grow_and_shrink(cluster: &mut ElasticCluster, grow: Grow) -> Result<Steady> {
    let [few, many] = grow.nodes;
    cluster.shrink(few).await?;
    let (stop, stopped) = watch::channel(());
    let firsts = cluster
        .target
        .clients()
        .step_by(cluster.target.layout().nodes_per_region);
    let clients = firsts.flat_map(|it| std::iter::repeat_n(it.clone(), grow.clients));
    let writers = clients
        .enumerate()
        .map(|(number, client)| tokio::spawn(write(number, client, stopped.clone())));
    let writers: Vec<_> = writers.collect();
    sleep(WARM_UP).await;
    let began = Instant::now();
    sleep(Duration::from_secs(grow.seconds)).await;
    let applied = Instant::now();
    for nodes in [many, few] {
        cluster.finish(cluster.begin(nodes, 1).await?).await?;
    }
    let ended = Instant::now();
    drop(stop);
    let all: Result<Vec<_>, _> = join_all(writers).await.into_iter().collect();
    let all = all?.concat();
    Ok(Steady {
        before: Writes::of(&all, began, applied)?,
        during: Writes::of(&all, applied, ended)?,
    })
}

/// Runs one client, which writes sequentially until the sender of `stopped` is dropped.
async fn write(number: usize, client: Client, stopped: watch::Receiver<()>) -> Vec<Write> {
    let mut writes = Vec::new();
    while stopped.has_changed().is_ok() {
        let key = format!("grow/{number}/{}", writes.len() % KEYS);
        let (put, began) = (
            client.put(REGISTERS, key, writes.len().to_string()),
            Instant::now(),
        );
        let done = put.level(Consistency::Strong).await;
        writes.push((
            began,
            done.ok().map(|_| began.elapsed().as_secs_f64() * 1e3),
        ));
    }
    writes
}
