//! Compares the speed of copying rows to a new replica with the speed of `hansa backup create` from the same source.

use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hansa_client::admin::TopologyMove;
use hansa_client::{Admin, Consistency};
use hansa_jepsen_check::nemesis::Layout;
use hansa_jepsen_check::workload::REGISTERS;
use serde::Serialize;
use tokio::process::Command;

use super::{ElasticCluster, Grow, PATIENCE, wait};
use crate::bench::keys;
use crate::bench::peer::Setup;

/// The number of concurrent puts while the rows are written.
const AT_ONCE: usize = 256;

/// One round.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Copied {
    /// The bytes that the new replica last reported as received.
    pub bytes: u64,
    /// The time from when the replica learned of the rebalancing until it had all shards.
    pub copy_seconds: f64,
    /// The duration of the backup command.
    pub backup_seconds: f64,
}

pub(super) async fn measure(setup: &Setup, grow: Grow) -> Result<Vec<Copied>> {
    let mut spec = setup.spec();
    spec.layout = Layout {
        regions: 1,
        nodes_per_region: 2,
    };
    let mut cluster = ElasticCluster::start(spec).await?;
    let measured = rounds(&mut cluster, grow).await;
    cluster.stop(measured).await
}

async fn rounds(cluster: &mut ElasticCluster, grow: Grow) -> Result<Vec<Copied>> {
    let mut rounds = Vec::new();
    for round in 0..grow.rounds {
        cluster.shrink(1).await?;
        if round == 0 {
            fill(cluster, grow).await?;
        }
        let backup_seconds = back_up(cluster).await?;
        let version = cluster.begin(2, 2).await?;
        let (bytes, copy_seconds) = watch_copy(&cluster.target.cluster().url(1)).await?;
        cluster.finish(version).await?;
        rounds.push(Copied {
            bytes,
            copy_seconds,
            backup_seconds,
        });
    }
    Ok(rounds)
}

async fn fill(cluster: &ElasticCluster, grow: Grow) -> Result<()> {
    let client = cluster
        .target
        .clients()
        .next()
        .context("there is no node")?;
    let put = |key| {
        let put = client.put(
            REGISTERS,
            format!("copy/{key}"),
            keys::value(key, grow.value_bytes),
        );
        put.level(Consistency::Eventual).into_future()
    };
    let puts = stream::iter(0..grow.keys)
        .map(put)
        .buffer_unordered(AT_ONCE);
    Ok(puts.try_for_each(async |_| Ok(())).await?)
}

/// Backs up the first node, and returns the duration in seconds.
async fn back_up(cluster: &ElasticCluster) -> Result<f64> {
    let (folder, cluster) = (tempfile::tempdir()?, cluster.target.cluster());
    let mut command = Command::new(cluster.spec().binary()?);
    command.env_clear().stdin(Stdio::null()).kill_on_drop(true);
    command.args(["backup", "create", "--endpoint", &cluster.url(0)]);
    let began = Instant::now();
    let output = command.arg(folder.path().join("backup")).output().await?;
    let told = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "no backup: {told}");
    Ok(began.elapsed().as_secs_f64())
}

/// Returns the bytes that the node at this address copies during rebalancing, and the duration in seconds.
async fn watch_copy(url: &str) -> Result<(u64, f64)> {
    let since = Instant::now();
    // The node responds once it has received a topology that includes it.
    let admin = loop {
        if let Ok(admin) = Admin::connect_with(url, None, PATIENCE).await
            && admin.topology().await.is_ok_and(|it| it.moving.is_some())
        {
            break admin;
        }
        wait(
            since,
            "the new node did not learn of the shard migration in time",
        )
        .await?;
    };
    let (began, mut bytes) = (Instant::now(), 0);
    let is_copying =
        |it: &TopologyMove| it.stage == "learning" && (it.shards_left > 0 || it.bytes_copied == 0);
    while let Some(moving) = admin.topology().await?.moving {
        bytes = moving.bytes_copied;
        if !is_copying(&moving) {
            break;
        }
        wait(began, "timed out waiting for the shard transfer to finish").await?;
    }
    Ok((bytes, began.elapsed().as_secs_f64()))
}
