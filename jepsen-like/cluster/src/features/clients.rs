//! Connects the clients of the workloads, and records their writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, ensure};
use hansa_client::{
    Applied, Certs, Client, Consistency, Consumer, Error, ErrorKind, Item, Key, Receipt, Value,
};
use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::task::JoinSet;

use super::checks::{DiskLoss, Outcome, Record, Scope, has_writes};
use super::cli::retry;
use super::runner::{Stage, Step};
use crate::cluster::Cluster;

/// State that background tasks update.
pub(super) type Shared<T> = Arc<Mutex<T>>;

pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a task until the result is dropped.
pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(task);
    tasks
}

/// Returns a client that prefers the region `home` and uses only these nodes.
pub(super) async fn connect(
    cluster: &Cluster,
    token: &str,
    home: usize,
    nodes: impl IntoIterator<Item = NodeIndex>,
) -> Result<Client, Error> {
    let spec = cluster.spec();
    let mut builder = Client::builder()
        .certs(Certs::new(cluster.certs_folder()))
        .token(token)
        .region(spec.region_name(home));
    for node in nodes {
        let region = spec.region_name(spec.layout.region_of(node));
        builder = builder.endpoint(region, cluster.url(node));
    }
    builder.build().await
}

/// Returns a client for each node, which fails over to the other regions.
pub(super) async fn connect_apps(stage: &Stage, keyspace: &str) -> Result<Vec<Client>> {
    let (layout, mut clients) = (stage.layout(), Vec::new());
    for node in 0..layout.nodes() {
        let home = layout.region_of(node);
        let others = (0..layout.nodes()).filter(|it| layout.region_of(*it) != home);
        let client = stage
            .connect(home, [node].into_iter().chain(others))
            .await?;
        // A node rejects the token until it has received the new rules.
        let read = client.transact().item(Item::new(keyspace, "probe").read());
        retry(async || Ok(read.clone().await?)).await?;
        clients.push(client);
    }
    Ok(clients)
}

/// Returns whether a fault or contention can explain an error.
pub(super) fn is_expected(error: &Error) -> bool {
    use ErrorKind::{Corrupt, Denied, Internal, Invalid};
    !matches!(error.kind(), Corrupt | Denied | Internal | Invalid)
}

/// Returns what the reply to a write states about its effect.
pub(super) fn outcome(reply: Result<&Receipt, &Error>) -> Outcome {
    match reply {
        Ok(receipt) => Outcome::Stored(receipt.durable_regions.clone()),
        Err(error) if error.applied() == Applied::No => {
            Outcome::Rejected(error.reason().to_owned())
        }
        Err(_) => Outcome::Unknown,
    }
}

/// Records the disks that a step has just destroyed. The writes before the index `first_write` are known to be replicated.
pub(super) fn record_losses(record: &mut Record, stage: &Stage, step: &Step, first_write: usize) {
    // Several replicas survive the loss of one disk.
    for node in step.lost_disks().filter(|_| stage.replicas == 1) {
        let spec = stage.cluster().spec();
        record.losses.push(DiskLoss {
            region: spec.region_name(spec.layout.region_of(node)),
            writes: first_write..record.writes.len(),
        });
    }
}

pub(super) fn text(key: &Key) -> String {
    String::from_utf8_lossy(&key.partition).into_owned()
}

/// Pulls up to `max` changes, passes the key of each to `receive`, and acknowledges them.
pub(super) async fn pull_and_ack(
    consumer: &mut Consumer,
    max: u32,
    wait: Duration,
    mut receive: impl FnMut(String),
) -> Result<(), Error> {
    let mut handles = Vec::new();
    for delivery in consumer.pull(max, wait).await? {
        receive(text(&delivery.change.key));
        handles.push(delivery.handle);
    }
    consumer.ack(handles, Vec::new()).await.map(drop)
}

/// Returns the rows of a keyspace whose keys start with a prefix, by partition key.
pub(super) async fn scan(
    client: &Client,
    keyspace: &str,
    prefix: &str,
) -> Result<BTreeMap<String, Value>> {
    let call = match prefix {
        "" => client.scan(keyspace),
        _ => client.scan_prefix(keyspace, prefix.to_owned()),
    };
    let (mut pages, mut rows) = (call.level(Consistency::Eventual).pages(), BTreeMap::new());
    while let Some(page) = pages.next().await {
        rows.extend(page?.rows.into_iter().map(|it| (text(&it.key), it.value)));
    }
    Ok(rows)
}

/// Returns all keys of a keyspace. Every write has its own key, so a total other than 1 is a violation.
async fn scan_keys(client: &Client, keyspace: &str) -> Result<BTreeSet<String>> {
    let rows = scan(client, keyspace, "").await?;
    let repeated = rows
        .iter()
        .find(|it| matches!(it.1, Value::Total(total) if *total != 1));
    ensure!(
        repeated.is_none(),
        "VIOLATED writes_apply_once: {keyspace} has {repeated:?}"
    );
    Ok(rows.into_keys().collect())
}

/// Waits until a keyspace passes [`has_writes`] for the writes before the index `end`. `name` identifies the keyspace in violations.
pub(super) async fn await_writes(
    property: &'static str,
    name: &str,
    client: &Client,
    keyspace: &'static str,
    record: &Record,
    end: usize,
) -> Result<()> {
    let scope = Scope {
        keyspace,
        strong_only: false,
        writes: 0..end,
    };
    retry(async || {
        let keys = scan_keys(client, keyspace).await?;
        Ok(has_writes(property, name, record, &scope, &keys)?)
    })
    .await
}
