//! The time until the keys of a transaction are writable after its coordinator is killed.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use futures_util::future::try_join_all;
use hansa_client::Consistency;
use hansa_jepsen_check::nemesis::Action;
use hansa_jepsen_check::workload::REGISTERS;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::bench::bars::Bar;
use crate::bench::peer::Setup;
use crate::bench::turns::{Cluster, stop};

const WRITABLE_SECONDS_MAX: f64 = 4.0;
const KEYS: [&str; 2] = ["locked/a", "locked/b"];
/// The intents of the transaction at one node: one for each key, and one for its record.
const INTENTS: f64 = KEYS.len() as f64 + 1.0;
/// The time in which messages that the killed node has sent must arrive.
const ARRIVAL_WITHIN: Duration = Duration::from_secs(1);
/// The number of tries to kill a coordinator between its prepares and its reply.
const TRIES_MAX: usize = 5;

/// The result for one coordinator.
#[derive(Debug, Serialize)]
pub(super) struct Recovery {
    killed_region: String,
    /// From the kill until both other regions have written one of the keys.
    writable_seconds: f64,
}

impl Recovery {
    pub(super) fn line(&self) -> String {
        format!(
            "{:<13} coordinator killed: keys written after {:.2} s\n",
            self.killed_region, self.writable_seconds
        )
    }
}

pub(super) fn bar(results: &[Recovery]) -> Bar {
    let longest = results
        .iter()
        .map(|it| it.writable_seconds)
        .reduce(f64::max);
    let name = "longest time until a killed coordinator's keys are written";
    Bar::at_most(name, WRITABLE_SECONDS_MAX, "s", longest)
}

pub(super) async fn measure(setup: &Setup) -> Result<Vec<Recovery>> {
    let mut results = Vec::new();
    for region in 0..setup.layout.regions {
        results.push(Recovery {
            killed_region: setup.spec().region_name(region),
            writable_seconds: in_region(setup, region).await?.as_secs_f64(),
        });
    }
    Ok(results)
}

async fn in_region(setup: &Setup, region: usize) -> Result<Duration> {
    for _ in 0..TRIES_MAX {
        let mut cluster = Cluster::start(setup.spec(), None).await?;
        let time = kill_and_write(&mut cluster, region, setup.limit(region)).await?;
        stop(vec![cluster]).await?;
        if let Some(time) = time {
            return Ok(time);
        }
    }
    bail!(
        "the coordinator held no intents when it was killed, in {TRIES_MAX} tries: use an idle machine"
    )
}

/// Returns `None` if the kill did not leave the keys locked.
async fn kill_and_write(
    cluster: &mut Cluster,
    node: usize,
    round_trip: Duration,
) -> Result<Option<Duration>> {
    let coordinator = &cluster.clients[node];
    // Otherwise the transaction would first have to wait for a connection.
    coordinator
        .put(REGISTERS, "warm-up", "")
        .level(Consistency::Strong)
        .await?;
    let call = coordinator
        .transact()
        .add(REGISTERS, KEYS[0], 1)
        .add(REGISTERS, KEYS[1], 1);
    let mut call = call.into_future();
    // By then the prepares have reached the nearest region, whose replies have not arrived.
    if let Ok(reply) = timeout(round_trip * 9 / 10, &mut call).await {
        reply?;
        return Ok(None);
    }
    let killed_at = Instant::now();
    cluster.target.cluster_mut().act(Action::Kill(node)).await?;
    drop(call);
    while cluster.most_intents().await? < INTENTS {
        if killed_at.elapsed() > ARRIVAL_WITHIN {
            return Ok(None);
        }
        sleep(ARRIVAL_WITHIN / 100).await;
    }
    let survivors = cluster
        .clients
        .iter()
        .enumerate()
        .filter(|(it, _)| *it != node);
    let puts = survivors
        .zip(KEYS)
        .map(|((_, client), key)| client.put(REGISTERS, key, "0"));
    try_join_all(puts.map(|put| put.level(Consistency::Strong).into_future())).await?;
    Ok(Some(killed_at.elapsed()))
}
