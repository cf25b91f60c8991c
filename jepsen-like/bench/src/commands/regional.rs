//! `hansa-jepsen bench regional`: compares the latency of regional operations with that of an eventual put.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use hansa_client::{Client, Consistency, Expect};
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::target::Target as _;
use hansa_jepsen_cluster::unstable::dynamodb::start;
use serde::Serialize;
use serde_json::json;

use super::bench::{command, run_measurement, say, three_regions};
use crate::bench::Database;
use crate::bench::bars::{Bar, MS, Threshold};
use crate::bench::document::{Facts, VERSION};
use crate::bench::figures::{median, timed};

const KEYSPACE: &str = "regional";

/// For each number of replicas per region, the most that a compare-and-set may take above an eventual put, in milliseconds.
const TARGETS: [(usize, f64); 2] = [(1, 2.0), (3, 5.0)];

/// Options of `bench regional`.
#[derive(Args, Clone, Debug)]
pub struct RegionalArgs {
    /// Number of samples of each operation.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    samples: u16,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Print the results as one JSON object.
    #[arg(long)]
    json: bool,
}

/// The median latencies in one cluster.
#[derive(Serialize)]
struct Medians {
    replicas: usize,
    eventual_put_ms: f64,
    /// A compare-and-set of a new key, which cannot use a reserved ballot.
    first_cas_ms: f64,
    repeated_cas_ms: f64,
    get_ms: f64,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When the program is missing, or a request fails.
pub fn regional(args: &RegionalArgs) -> Result<bool> {
    let setup = three_regions(args.bin.clone());
    Database::Hansa.program(&setup)?;
    let facts = Facts::gather(command(), &[Database::Hansa], &setup);
    let all = run_measurement(|_| async {
        let mut all = Vec::new();
        for (replicas, _) in TARGETS {
            all.push(measure(setup.spec(), replicas, args.samples).await?);
        }
        Ok(all)
    })?;
    let (mut text, mut bars) = (String::new(), Vec::new());
    for (it, (replicas, limit_ms)) in all.iter().zip(TARGETS) {
        text += &format!(
            "replicas {replicas}: eventual put {:.2} ms, first compare-and-set {:.2} ms ({:.2} times), repeated {:.2} ms, get {:.2} ms\n",
            it.eventual_put_ms,
            it.first_cas_ms,
            it.first_cas_ms / it.eventual_put_ms,
            it.repeated_cas_ms,
            it.get_ms
        );
        let above = it.first_cas_ms.max(it.repeated_cas_ms) - it.eventual_put_ms;
        let name = format!("regional compare-and-set above an eventual put, replicas {replicas}");
        bars.push(Bar::new(
            name,
            Threshold::at_most(limit_ms, MS),
            Some(above),
            None,
        ));
    }
    let document = json!({"version": VERSION, "facts": facts, "medians": all, "bars": bars});
    say(args.json, &document, &text, &bars)
}

async fn measure(mut spec: Spec, replicas: usize, samples: u16) -> Result<Medians> {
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
