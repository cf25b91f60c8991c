//! The throughput of eventual puts with indexes, and the traffic that they cause between regions.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hansa_client::{Consistency, IndexQuery};
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::target::Target as _;
use serde::Serialize;

use super::Plan;
use super::requests::create_index;
use crate::bench::bars::Bar;
use crate::bench::document::Facts;
use crate::bench::json_values::{self, GROUP_MEMBERS};
use crate::bench::peer::Setup;
use crate::bench::turns::{Action, Cluster, Load, Operation, PATIENCE, Samples, stop};
use crate::bench::versions::{Comparison, Pair, THROUGHPUT_RATIO_MIN};

/// The number of indexes, the names of the load and of its reference, and the minimum ratio of their throughputs.
const CASES: [(usize, [&str; 2], f64); 3] = [
    (
        0,
        ["put, no index", "put, no index, before"],
        THROUGHPUT_RATIO_MIN,
    ),
    (1, ["put, one index", "put, one index, before"], 0.8),
    (
        GROUP_MEMBERS,
        ["put, five indexes", "put, five indexes, before"],
        0.5,
    ),
];
/// The traffic with indexes, relative to none. A slower cluster sends more heartbeats per put, and other batch sizes.
const TRAFFIC_RATIO_MAX: f64 = 1.02;

/// The bytes that all nodes received from other regions, per put.
#[derive(Debug, Serialize)]
pub(super) struct Traffic {
    no_index_bytes: f64,
    five_indexes_bytes: f64,
}

impl Traffic {
    pub(super) fn line(&self) -> String {
        format!(
            "bytes between regions per put: no index {:.0}, five indexes {:.0}\n",
            self.no_index_bytes, self.five_indexes_bytes
        )
    }

    pub(super) fn bar(&self) -> Bar {
        let name = "bytes between regions with five indexes to none";
        let ratio = self.five_indexes_bytes / self.no_index_bytes;
        Bar::at_most(name, TRAFFIC_RATIO_MAX, "times", ratio)
    }
}

/// Compares each number of indexes with a reference: the baseline, or else the same binary without an index.
///
/// Each comparison has two new clusters, so that both have the same amount of data and the same neighbor.
pub(super) async fn throughput(setup: &Setup, facts: Facts, plan: &Plan) -> Result<Comparison> {
    let current = setup.spec().with_round_trip(Duration::ZERO);
    let reference = Spec {
        program: plan.baseline.clone().or(current.program.clone()),
        ..current.clone()
    };
    let (mut samples, mut pairs, mut undecided) = (Samples::default(), Vec::new(), None);
    for (indexes, names, bound) in CASES {
        if indexes == 0 && plan.baseline.is_none() {
            let name = format!("throughput of `{}` to --baseline", names[0]);
            undecided = Some(Bar::at_least(&name, bound, "times", None));
            continue;
        }
        let mut clusters = vec![
            start(current.clone(), indexes).await?,
            start(reference.clone(), 0).await?,
        ];
        let loads = [0, 1].map(|cluster| load(names[cluster], cluster, plan));
        samples
            .measure(&mut clusters, &loads, plan.rounds, plan.time())
            .await?;
        check_entries(&clusters[0], indexes).await?;
        stop(clusters).await?;
        pairs.push(Pair {
            names,
            is_delayed: false,
            throughput_min: Some(bound),
        });
    }
    let mut comparison = Comparison::of_pairs(facts, &pairs, samples);
    comparison.document.bars.extend(undecided);
    Ok(comparison)
}

pub(super) async fn traffic(setup: &Setup, plan: &Plan) -> Result<Traffic> {
    Ok(Traffic {
        no_index_bytes: bytes_per_put(setup, 0, plan).await?,
        five_indexes_bytes: bytes_per_put(setup, GROUP_MEMBERS, plan).await?,
    })
}

/// Writes all keys once, and then counts the traffic of overwriting them in each round.
async fn bytes_per_put(setup: &Setup, indexes: usize, plan: &Plan) -> Result<f64> {
    let mut cluster = start(setup.spec().with_round_trip(Duration::ZERO), indexes).await?;
    let load = load("put", 0, plan);
    cluster.run(load, None).await?;
    let before = settled_bytes(&mut cluster).await?;
    let mut puts = 0;
    for _ in 0..plan.rounds {
        puts += cluster.run(load, None).await?.len();
    }
    let bytes = settled_bytes(&mut cluster).await? - before;
    check_entries(&cluster, indexes).await?;
    stop(vec![cluster]).await?;
    Ok(bytes / puts as f64)
}

/// Waits until all nodes have the same rows, and returns the bytes that they have received. Each node is a region of its own.
async fn settled_bytes(cluster: &mut Cluster) -> Result<f64> {
    let settled = cluster.target.settle(PATIENCE).await;
    settled.map_err(anyhow::Error::msg)?;
    let mut sum = 0.0;
    for node in 0..cluster.clients.len() {
        let labels = ["direction=\"received\""];
        let bytes = cluster
            .target
            .metric(node, "hansa_peer_bytes_total", &labels);
        sum += bytes.await.context("a node does not serve its metrics")?;
    }
    Ok(sum)
}

async fn start(spec: Spec, indexes: usize) -> Result<Cluster> {
    let cluster = Cluster::start(spec, None).await?;
    for member in 0..indexes {
        let spec = json_values::index(member);
        create_index(&cluster.clients[0], REGISTERS, &index_name(member), &spec).await?;
    }
    Ok(cluster)
}

/// Fails unless each index finds a value of the kind that the load writes. Values that an index ignores would cost too little.
async fn check_entries(cluster: &Cluster, indexes: usize) -> Result<()> {
    let (client, level) = (&cluster.clients[0], Consistency::Eventual);
    let put = client.put(REGISTERS, "probe", json_values::value(0, 0));
    put.level(level).await?;
    for name in (0..indexes).map(index_name) {
        let query = IndexQuery::of(&name).matching(json_values::group_name(0));
        let found = client.query_index(REGISTERS, query).level(level).count();
        ensure!(found.await?.count == 1, "the index {name} omits a row");
    }
    Ok(())
}

fn index_name(member: usize) -> String {
    format!("by-g{member}")
}

fn load(name: &'static str, cluster: usize, plan: &Plan) -> Load {
    let operation = Operation {
        keyspace: REGISTERS,
        level: Consistency::Eventual,
        action: Action::PutJson,
    };
    Load {
        clients_per_node: plan.clients,
        ..Load::new(name, cluster, operation)
    }
}
