//! The latency and throughput of strong puts that change a unique value, compared with strong puts in a keyspace without an index.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use hansa_client::Consistency::Strong;
use hansa_client::admin::ApplyTopologyRequest;
use hansa_client::{Admin, Client};
use hansa_jepsen_cluster::cluster::Spec;
use serde::Serialize;
use tokio::time::sleep;

use super::Plan;
use super::requests::create_index;
use crate::bench::document::Facts;
use crate::bench::figures::{median, timed};
use crate::bench::json_values;
use crate::bench::peer::Setup;
use crate::bench::turns::{Action, Cluster, Load, Operation, PATIENCE, POLL_EVERY, Samples, stop};
use crate::bench::versions::{Comparison, Pair};

/// Two `strong_only` keyspaces, with and without a unique index.
const UNIQUE: &str = "unique";
const PLAIN: &str = "plain";
/// The rounds of the throughput. They are few and long, because each turn ends by waiting for its locks.
const ROUNDS: u32 = 3;
/// The number of keys that are written concurrently before the latency is measured.
const FILL_KEYS: usize = 20;

#[derive(Debug, Serialize)]
pub(super) struct Unique {
    latency: Vec<Latency>,
    throughput: Comparison,
}

/// The median latencies in one region.
#[derive(Debug, Serialize)]
struct Latency {
    region: String,
    plain_ms: f64,
    unique_ms: f64,
}

impl Unique {
    pub(super) fn text(&self) -> String {
        let line = |it: &Latency| {
            format!(
                "{:<13} p50 ms of a strong put: plain {:.1}, changing a unique value {:.1}\n",
                it.region, it.plain_ms, it.unique_ms
            )
        };
        self.latency.iter().map(line).collect::<String>() + &self.throughput.text()
    }
}

pub(super) async fn measure(setup: &Setup, facts: Facts, plan: &Plan) -> Result<Unique> {
    Ok(Unique {
        latency: latency(setup, plan.samples).await.context("latency")?,
        throughput: throughput(setup, facts, plan).await.context("throughput")?,
    })
}

async fn latency(setup: &Setup, samples: usize) -> Result<Vec<Latency>> {
    let mut cluster = start(setup.spec()).await?;
    let put = |client: &Client, keyspace: &str, key: &String| {
        let call = client.put(keyspace, key.clone(), json_values::random());
        call.level(Strong).into_future()
    };
    let mut regions = Vec::new();
    for (region, client) in cluster.clients.clone().iter().enumerate() {
        // Another region writes the first values, so that the client's node holds no ballot for the keys.
        let keys: Vec<String> = (0..samples).map(|key| format!("{region}/{key}")).collect();
        let writer = &cluster.clients[(region + 1) % cluster.clients.len()];
        for keyspace in [PLAIN, UNIQUE] {
            for keys in keys.chunks(FILL_KEYS) {
                try_join_all(keys.iter().map(|key| put(writer, keyspace, key))).await?;
            }
        }
        let caught_up = cluster.target.catch_up(PATIENCE).await;
        caught_up.map_err(anyhow::Error::msg)?;
        cluster.wait_until_unlocked().await?;

        let (mut plain, mut unique) = (Vec::new(), Vec::new());
        for key in &keys {
            timed(&mut plain, put(client, PLAIN, key)).await?;
            timed(&mut unique, put(client, UNIQUE, key)).await?;
        }
        regions.push(Latency {
            region: setup.spec().region_name(region),
            plain_ms: median(plain.into_iter()),
            unique_ms: median(unique.into_iter()),
        });
    }
    stop(vec![cluster]).await?;
    Ok(regions)
}

async fn throughput(setup: &Setup, facts: Facts, plan: &Plan) -> Result<Comparison> {
    let load = |name, keyspace, action| Load {
        name,
        cluster: 0,
        operation: Operation {
            keyspace,
            level: Strong,
            action,
        },
        clients_per_node: plan.unique_clients,
    };
    let loads = [
        load("put, strong, unique", UNIQUE, Action::PutUnique),
        load("put, strong", PLAIN, Action::PutJson),
    ];
    let mut clusters = vec![start(setup.spec().with_round_trip(Duration::ZERO)).await?];
    let (mut samples, time) = (Samples::default(), plan.total_time() / ROUNDS);
    samples
        .measure(&mut clusters, &loads, ROUNDS.into(), time)
        .await?;
    stop(clusters).await?;
    let pair = Pair {
        names: loads.map(|load| load.name),
        is_delayed: false,
        throughput_min: None,
    };
    Ok(Comparison::of_pairs(facts, &[pair], samples))
}

/// Starts a cluster with both keyspaces and the index. After a write, a new index would have to wait for that write's deadline.
async fn start(spec: Spec) -> Result<Cluster> {
    let cluster = Cluster::start(spec, None).await?;
    let fields = ["type=register", "mixing=strong_only", "replicas=1"];
    let set = [PLAIN, UNIQUE].map(|name| fields.map(|field| format!("keyspaces.{name}.{field}")));
    let request = ApplyTopologyRequest {
        set: set.concat(),
        ..ApplyTopologyRequest::default()
    };
    let admin = Admin::connect(&cluster.target.cluster().url(0), PATIENCE).await?;
    admin.apply_topology(request).await?;
    let began = Instant::now();
    for client in &cluster.clients {
        while let Err(error) = client.get(PLAIN, "probe").level(Strong).await {
            if began.elapsed() > PATIENCE {
                return Err(error).context("a node does not serve the new keyspaces");
            }
            sleep(POLL_EVERY).await;
        }
    }
    let spec = json_values::index(0).unique();
    create_index(&cluster.clients[0], UNIQUE, "by-g0", &spec).await?;
    Ok(cluster)
}
