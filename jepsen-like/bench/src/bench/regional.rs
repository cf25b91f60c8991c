//! Compares the latency of regional operations with that of an eventual put.

use anyhow::{Context as _, Result, ensure};
use hansa_client::{Client, Consistency, Expect};
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::dynamodb::start;
use hansa_jepsen_cluster::target::Target as _;
use serde::Serialize;

use super::bars::{Bar, MS};
use super::figures::{median, timed};
use super::peer::Setup;

const KEYSPACE: &str = "regional";

/// For each number of replicas per region, the most that a compare-and-set may take above an eventual put, in milliseconds.
const TARGETS: [(usize, f64); 2] = [(1, 2.0), (3, 5.0)];

/// The median latencies in one cluster.
#[derive(Serialize)]
pub(crate) struct Medians {
    replicas: usize,
    eventual_put_ms: f64,
    /// A compare-and-set of a new key, which cannot use a reserved ballot.
    first_cas_ms: f64,
    repeated_cas_ms: f64,
    get_ms: f64,
}

impl Medians {
    pub(crate) fn line(&self) -> String {
        format!(
            "replicas {}: eventual put {:.2} ms, first compare-and-set {:.2} ms ({:.2} times), repeated {:.2} ms, get {:.2} ms\n",
            self.replicas,
            self.eventual_put_ms,
            self.first_cas_ms,
            self.first_cas_ms / self.eventual_put_ms,
            self.repeated_cas_ms,
            self.get_ms
        )
    }
}

/// Judges the results of [`measure`].
pub(crate) fn bars(all: &[Medians]) -> Vec<Bar> {
    let mut bars = Vec::new();
    for (it, (replicas, limit_ms)) in all.iter().zip(TARGETS) {
        let above = it.first_cas_ms.max(it.repeated_cas_ms) - it.eventual_put_ms;
        let name = format!("regional compare-and-set above an eventual put, replicas {replicas}");
        bars.push(Bar::at_most(&name, limit_ms, MS, above));
    }
    bars
}

/// Measures one cluster for each target.
pub(crate) async fn measure(setup: &Setup, samples: u16) -> Result<Vec<Medians>> {
    let mut all = Vec::new();
    for (replicas, _) in TARGETS {
        all.push(measure_cluster(setup.spec(), replicas, samples).await?);
    }
    Ok(all)
}

async fn measure_cluster(mut spec: Spec, replicas: usize, samples: u16) -> Result<Medians> {
    spec.layout.nodes_per_region = replicas;
    let keyspace = format!(
        "\n[[keyspaces]]\nname = \"{KEYSPACE}\"\ntype = \"register\"\nquorum = \"region\"\nreplicas = {replicas}\n"
    );
    let (target, _) = start(spec, &keyspace).await?;
    let client = target.clients().next().context("the cluster has no node")?;
    let [eventual_put_ms, first_cas_ms, repeated_cas_ms, get_ms] = sample(client, samples).await?;
    let problems = target.stop().await;
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(Medians {
        replicas,
        eventual_put_ms,
        first_cas_ms,
        repeated_cas_ms,
        get_ms,
    })
}

/// The operations take turns, so that all of them meet the same conditions.
async fn sample(client: &Client, samples: u16) -> Result<[f64; 4]> {
    let mut times = [const { Vec::new() }; 4];
    for round in 0..samples {
        let [put, first, repeated, get] = &mut times;
        let (key, value) = (format!("key-{round}"), "v".repeat(100));
        let cas = |expect| {
            client
                .cas(KEYSPACE, key.clone(), expect, Some(value.clone().into()))
                .level(Consistency::REGIONAL)
        };
        timed(
            put,
            client
                .put(KEYSPACE, format!("eventual-{round}"), value.clone())
                .level(Consistency::Eventual),
        )
        .await?;
        let written = timed(first, cas(Expect::Absent)).await?;
        timed(repeated, cas(Expect::Etag(written.etag))).await?;
        timed(
            get,
            client
                .get(KEYSPACE, key.clone())
                .level(Consistency::REGIONAL),
        )
        .await?;
    }
    Ok(times.map(|it| median(it.into_iter())))
}
