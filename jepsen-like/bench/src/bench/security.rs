//! Measures the cost of security features by running the same loads on three clusters in turn.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_client::Client;
use hansa_client::Consistency::Eventual;
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::Spec;
use serde_json::json;

use super::document::Facts;
use super::peer::Setup;
use super::turns::{
    Action, Cluster, Document, Figures, Load, Operation, PATIENCE, Samples, run_client, stop,
};

/// The number of Pipes of an overloading user, and the open requests on each. These are the most that a node allows.
const FULL_PIPES: [usize; 2] = [16, 1024];
/// The loads of another user's single client, without and with the overloading user.
const MODEST: [&str; 2] = ["get, one client", "get, crowded"];
/// The operation of most loads that read.
const GETS: Operation = Operation {
    keyspace: REGISTERS,
    level: Eventual,
    action: Action::Get,
};
/// The operation of the loads that write.
const PUTS: Operation = Operation {
    action: Action::Put,
    ..GETS
};
/// Gets of values that are encrypted by data subject.
const PERSONAL_GETS: Operation = Operation {
    keyspace: Spec::PERSONAL,
    ..GETS
};
/// The benchmark user's token, and its SHA-256 hash.
const TOKEN: [&str; 2] = [
    "hansa_bench",
    "b52717cf4aa037ef238b94ff65a9a8ac19706ef3185fa6c3b8700a373d5bacc0",
];

/// The clusters: without security; with TLS, access rules and an audit log; and with encrypted stores.
const PLAIN: usize = 0;
const SECURED: usize = 1;
const ENCRYPTED: usize = 2;

/// The loads, grouped for comparison.
const LOADS: [&[Load]; 3] = [
    &[
        Load::new("put, secured", SECURED, PUTS),
        Load::new("put", PLAIN, PUTS),
        Load::new("put, encrypted", ENCRYPTED, PUTS),
    ],
    &[
        Load::new("get, secured", SECURED, GETS),
        Load::new("get", PLAIN, GETS),
    ],
    &[
        Load::new("get, encrypted", ENCRYPTED, GETS),
        Load::new("get, a subject's", ENCRYPTED, PERSONAL_GETS),
    ],
];

/// Measures `count` rounds, in each of which every load runs for `time`.
///
/// # Errors
/// When a cluster does not start, or rejects an operation.
pub async fn compare(setup: &Setup, facts: Facts, count: u64, time: Duration) -> Result<Document> {
    let mut clusters = Vec::new();
    for kind in [PLAIN, SECURED, ENCRYPTED] {
        let spec = Spec {
            secure: kind == SECURED,
            encrypted: kind == ENCRYPTED,
            ..setup.spec().with_round_trip(Duration::ZERO)
        };
        clusters.push(Cluster::start(spec, Some((&rules(), TOKEN[0]))).await?);
    }
    let mut samples = Samples::default();
    for group in LOADS {
        samples.measure(&mut clusters, group, count, time).await?;
    }
    let mut rounds = samples.rounds;
    for _ in 0..count {
        for (name, pipes) in MODEST.into_iter().zip([0, FULL_PIPES[0]]) {
            let figures = clusters[SECURED].beside(pipes, time).await?;
            rounds.entry(name).or_default().push(figures);
        }
    }
    stop(clusters).await?;
    let mut document = Document::new(facts, rounds);
    for pair in [["put, secured", "put"], ["get, secured", "get"]] {
        document.add_bar("throughput", |it| it.per_second, pair, 0.9);
        document.add_bar("p50", |it| it.p50_ms, pair, 1.1);
    }
    for (pair, bound) in [
        (["put, encrypted", "put"], 1.05),
        (["get, a subject's", "get, encrypted"], 1.2),
    ] {
        document.add_bar("server CPU", |it| it.cpu_us, pair, bound);
    }
    document.add_bar("p99", |it| it.p99_ms, [MODEST[1], MODEST[0]], 1.1);
    Ok(document)
}

impl Cluster {
    /// Measures one client's gets while another user saturates `pipes` Pipes to the same node.
    async fn beside(&self, pipes: usize, time: Duration) -> Result<Figures> {
        let cluster = self.target.cluster();
        let root = cluster.certs().context("the cluster has no certificates")?;
        let url = cluster.url(0);
        // Use a separate runtime, or the single client would queue behind these tasks here instead of in the node.
        let crowd = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let measured = async {
            let mut tasks = Vec::new();
            for _ in 0..pipes {
                let builder = Client::builder()
                    .endpoint_anywhere(&url)
                    .certs(root.clone())
                    .deadline(PATIENCE);
                let client = crowd.spawn(builder.build()).await??;
                let greedy = |_| {
                    crowd.spawn(run_client(
                        0,
                        client.clone(),
                        GETS,
                        Some(Instant::now() + PATIENCE + time),
                    ))
                };
                tasks.extend((0..FULL_PIPES[1]).map(greedy));
            }
            let (cpu, began) = (self.cpu(), Instant::now());
            let times = run_client(0, self.clients[0].clone(), GETS, Some(began + time)).await?;
            ensure!(
                tasks.iter().all(|it| !it.is_finished()),
                "the benchmark could not keep the Pipe streams saturated"
            );
            Ok(Figures::of(times, began.elapsed(), self.cpu() - cpu))
        };
        let measured = measured.await;
        tokio::task::spawn_blocking(|| drop(crowd)).await?;
        measured
    }
}

/// Access rules for a user with a rate limit that it never reaches, and two grants, of which the second applies.
fn rules() -> String {
    let grant = |prefix| json!({"may": ["read", "write"], "keyspace": REGISTERS, "prefix": prefix, "levels": ["eventual"]});
    let token = json!({"id": "bench", "sha256": TOKEN[1], "until": u32::MAX});
    let user = json!({"roles": ["bench"], "rate": 100_000_000, "tokens": [token]});
    json!({"format": 1, "version": 0, "roles": {"bench": [grant("other/"), grant("bench/")]}, "users": {"bench": user}}).to_string()
}
