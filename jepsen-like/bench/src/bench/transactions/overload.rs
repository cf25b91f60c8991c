//! The throughput of uncontended transactions as the number of clients grows, and the recoveries that the load causes.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hansa_client::{Client, Transact};
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::Spec;
use serde::Serialize;

use super::outcomes::{Outcomes, run_clients};
use crate::bench::bars::Bar;
use crate::bench::peer::DEADLINE;
use crate::bench::turns::{Cluster, stop};

const CLIENTS_PER_NODE: [usize; 3] = [8, 64, 512];
/// The lowest throughput of a load, relative to the best load with fewer clients.
const RATIO_MIN: f64 = 0.8;
/// The value of every key.
pub(super) const VALUE: &[u8] = &[b'v'; 100];

/// The result for one number of clients.
#[derive(Debug, Default, Serialize)]
pub(super) struct Step {
    clients_per_node: usize,
    per_second: f64,
    ratio_to_best: f64,
    /// The recoveries at all nodes, with any outcome.
    recoveries: f64,
    /// These include the warm-up.
    outcomes: Outcomes,
}

impl Step {
    pub(super) fn line(&self) -> String {
        format!(
            "{:>3} clients per node: {:.0} transactions/s, {:.2} of the best, {} recoveries{}\n",
            self.clients_per_node,
            self.per_second,
            self.ratio_to_best,
            self.recoveries,
            self.outcomes.failures_text()
        )
    }
}

pub(super) fn bars(steps: &[Step]) -> Vec<Bar> {
    // A light load is below the best load because it does not saturate the cluster, so only a fall counts.
    let to_lighter = |at: usize| ratio(steps[at].per_second, best(&steps[..at]));
    let lowest = (1..steps.len()).map(to_lighter).reduce(f64::min);
    let recoveries: f64 = steps.iter().map(|it| it.recoveries).sum();
    let name = "lowest throughput to the best with fewer clients";
    vec![
        Bar::at_least(name, RATIO_MIN, "times", lowest),
        Bar::at_most("recoveries without a fault", 0.0, "recoveries", recoveries),
    ]
}

fn best(steps: &[Step]) -> f64 {
    steps.iter().map(|it| it.per_second).fold(0.0, f64::max)
}

fn ratio(per_second: f64, best: f64) -> f64 {
    if best > 0.0 { per_second / best } else { 0.0 }
}

pub(super) async fn measure(spec: Spec, time: Duration) -> Result<Vec<Step>> {
    let cluster = Cluster::start(spec, None).await?;
    let mut steps = Vec::new();
    for clients in CLIENTS_PER_NODE {
        steps.push(measure_step(&cluster, clients, time / CLIENTS_PER_NODE.len() as u32).await?);
    }
    stop(vec![cluster]).await?;
    let highest = best(&steps);
    for step in &mut steps {
        step.ratio_to_best = ratio(step.per_second, highest);
    }
    Ok(steps)
}

async fn measure_step(cluster: &Cluster, clients_per_node: usize, time: Duration) -> Result<Step> {
    let recoveries_before = recoveries(cluster).await?;
    let (began, warm_up, counted) = (Instant::now(), time / 4, Cell::new(0_u32));
    let write = async |client: &Client| {
        write_two_new_keys(client).await?;
        if (warm_up..time).contains(&began.elapsed()) {
            counted.set(counted.get() + 1);
        }
        anyhow::Ok(())
    };
    let regions = run_clients(cluster, clients_per_node, || began.elapsed() < time, write).await?;
    cluster.wait_until_unlocked().await?;
    Ok(Step {
        clients_per_node,
        per_second: f64::from(counted.get()) / (time - warm_up).as_secs_f64(),
        recoveries: recoveries(cluster).await? - recoveries_before,
        outcomes: regions.total(),
        ..Step::default()
    })
}

/// New keys make each transaction's work independent of the number of clients, and of the previous transaction's locks.
pub(super) fn write_two_new_keys(client: &Client) -> Transact {
    let key = || format!("small/{:032x}", rand::random::<u128>());
    let first = client.transact().put(REGISTERS, key(), VALUE);
    first.put(REGISTERS, key(), VALUE).deadline(DEADLINE)
}

async fn recoveries(cluster: &Cluster) -> Result<f64> {
    let mut sum = 0.0;
    for node in 0..cluster.clients.len() {
        let count = cluster
            .target
            .metric(node, "hansa_transaction_recoveries_total", &[]);
        sum += count.await.context("a node does not serve its metrics")?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_target_counts_only_a_fall_from_a_lighter_load() {
        let lowest = |rates: [f64; 3]| {
            let steps = rates.map(|per_second| Step {
                per_second,
                ..Step::default()
            });
            bars(&steps)[0].measured
        };
        assert_eq!(lowest([100.0, 400.0, 400.0]), Some(1.0));
        assert_eq!(lowest([100.0, 400.0, 300.0]), Some(0.75));
        assert_eq!(lowest([200.0, 100.0, 400.0]), Some(0.5));
        assert_eq!(lowest([0.0, 0.0, 0.0]), Some(0.0));
    }
}
