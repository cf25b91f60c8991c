//! The latency of a small transaction while another user keeps many large transactions in flight at the same node.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_client::{Client, Item};
use hansa_jepsen_check::nemesis::Action;
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::Spec;
use serde::Serialize;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::outcomes::Outcomes;
use super::overload::{VALUE, write_two_new_keys};
use crate::bench::bars::{Bar, MS};
use crate::bench::figures::median;
use crate::bench::peer::DEADLINE;
use crate::bench::turns::{Cluster, PATIENCE, stop};

/// The job's transactions in flight.
const IN_FLIGHT: usize = 240;
/// The rows of each of the job's transactions.
const ROWS: usize = 100;
/// The pause before the job repeats a failed transaction.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause between two small transactions.
const PAUSE: Duration = Duration::from_millis(20);
/// The longest time that the job may add to a small transaction, in milliseconds.
const DELAY_MS_MAX: f64 = 500.0;
/// The token of the job's user, and its SHA-256 hash.
const JOB_TOKEN: [&str; 2] = [
    "hansa_job",
    "5f4e73081c44116ffff1ae5795e1e88110d4bbd2e815eeb3029694110bb2e44a",
];
/// The same for the user of the small transactions.
const SMALL_TOKEN: [&str; 2] = [
    "hansa_small",
    "73930f96ea86c8f4fe5bff17182be91f84852e6608f56030a6fef448a966e28d",
];

/// The result of the part.
#[derive(Debug, Serialize)]
pub(super) struct BulkJob {
    alone: Latencies,
    with_job: Latencies,
    /// The median latency with the job, relative to the median latency alone.
    ratio: f64,
    job: Outcomes,
}

/// The small transactions of one period. A failed transaction counts as at least its deadline.
#[derive(Debug, Serialize)]
struct Latencies {
    p50_ms: f64,
    longest_ms: f64,
    outcomes: Outcomes,
}

impl BulkJob {
    pub(super) fn text(&self) -> String {
        format!(
            "small transaction: p50 {:.1} ms alone, {:.1} ms with a bulk job ({:.2} times), longest {:.1} ms{}\nbulk job: {} commits{}\n",
            self.alone.p50_ms,
            self.with_job.p50_ms,
            self.ratio,
            self.with_job.longest_ms,
            self.with_job.outcomes.failures_text(),
            self.job.commits,
            self.job.failures_text()
        )
    }

    pub(super) fn bar(&self) -> Bar {
        let name = "longest delay of a small transaction by a bulk job";
        let delay = self.with_job.longest_ms - self.alone.p50_ms;
        Bar::at_most(name, DELAY_MS_MAX, MS, delay)
    }
}

/// The job runs on `generator`, so that the small transactions do not queue behind it in this process.
pub(super) async fn measure(spec: Spec, time: Duration, generator: &Handle) -> Result<BulkJob> {
    let spec = Spec {
        secure: true,
        ..spec
    };
    let mut cluster = Cluster::start(spec, Some((&rules(), SMALL_TOKEN[0]))).await?;
    let client = cluster.clients[0].clone();
    // Otherwise the first sample would wait for a connection.
    write_two_new_keys(&client).await?;
    let alone = sample(&client, time / 5).await?;
    let failures = alone.outcomes.failures_text();
    ensure!(
        failures.is_empty(),
        "small transactions failed without the job{failures}"
    );

    let nodes = cluster.target.cluster();
    let builder = Client::builder()
        .endpoint_anywhere(nodes.url(0))
        .certs(nodes.certs().context("the cluster has no certificates")?)
        .token(JOB_TOKEN[0])
        .deadline(PATIENCE);
    let job_client = generator.spawn(builder.build()).await??;
    // A job that the node does not authorize would not cause any load.
    write_two_new_keys(&job_client).await?;
    let (sender, mut results) = unbounded_channel();
    let mut workers = JoinSet::new();
    for number in 0..IN_FLIGHT {
        workers.spawn_on(work(job_client.clone(), number, sender.clone()), generator);
    }
    sleep(time / 10).await;
    let with_job = sample(&client, time * 7 / 10).await?;
    workers.shutdown().await;
    let mut job = Outcomes::default();
    while let Ok(result) = results.try_recv() {
        job.record(result, false)?;
    }

    // A clean stop would wait for the job's remaining transactions, which can take longer than the measurement.
    for node in 0..cluster.clients.len() {
        cluster.target.cluster_mut().act(Action::Kill(node)).await?;
    }
    stop(vec![cluster]).await?;
    Ok(BulkJob {
        ratio: with_job.p50_ms / alone.p50_ms,
        alone,
        with_job,
        job,
    })
}

/// Sends small transactions one at a time, and at least one.
async fn sample(client: &Client, time: Duration) -> Result<Latencies> {
    let (began, mut outcomes) = (Instant::now(), Outcomes::default());
    let mut times_ms: Vec<f64> = Vec::new();
    while times_ms.is_empty() || began.elapsed() < time {
        let sent_at = Instant::now();
        let result = write_two_new_keys(client).await;
        let took = match result.is_ok() {
            true => sent_at.elapsed(),
            false => sent_at.elapsed().max(DEADLINE),
        };
        times_ms.push(took.as_secs_f64() * 1e3);
        outcomes.record(result.map(drop).map_err(anyhow::Error::from), false)?;
        sleep(PAUSE).await;
    }
    Ok(Latencies {
        p50_ms: median(times_ms.iter().copied()),
        longest_ms: times_ms.into_iter().fold(0.0, f64::max),
        outcomes,
    })
}

/// Keeps one of the job's transactions in flight, and reports each result.
async fn work(client: Client, number: usize, results: UnboundedSender<Result<()>>) {
    let put = |row: usize| Item::new(REGISTERS, format!("bulk/{number}/{row}")).put(VALUE);
    loop {
        let call = client.transact().items((0..ROWS).map(put));
        let result = call.await.map(drop).map_err(anyhow::Error::from);
        let has_failed = result.is_err();
        if results.send(result).is_err() {
            return;
        }
        if has_failed {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Access rules for two users with the same permissions.
fn rules() -> String {
    let user = |id: &str, hash: &str| {
        let token = json!({"id": id, "sha256": hash, "until": u32::MAX});
        json!({"roles": ["bench"], "tokens": [token]})
    };
    let users = json!({"job": user("job", JOB_TOKEN[1]), "small": user("small", SMALL_TOKEN[1])});
    let grant = json!({"may": ["read", "write"], "keyspace": REGISTERS});
    json!({"format": 1, "version": 0, "roles": {"bench": [grant]}, "users": users}).to_string()
}
