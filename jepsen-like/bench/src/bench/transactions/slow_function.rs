//! The time that a slow function needs to commit while faster buyers keep changing the row that it reads.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use hansa_client::{Client, Transaction};
use serde::Serialize;
use tokio::time::sleep;

use super::outcomes::{Outcomes, run_clients};
use super::shop::{self, ORDERS, PLENTY, STOCK};
use crate::bench::bars::Bar;
use crate::bench::figures::median;
use crate::bench::peer::{DEADLINE, Setup};
use crate::bench::turns::{Cluster, stop};

/// The slow function's wait between its read and its commit.
const WAIT: Duration = Duration::from_millis(400);
const COMMIT_SECONDS_MAX: f64 = 5.0;
/// The slow function's deadline. It is above the target, so that the result shows by how much the target is missed.
const SLOW_DEADLINE: Duration = Duration::from_secs(8);
/// The pause before each try, in which the faster buyers reach their full rate.
const PAUSE: Duration = Duration::from_millis(500);
/// The faster buyers of one product in each region.
const RIVALS_PER_REGION: usize = 2;

/// The form of the faster buyers' transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Rivals {
    Items,
    Functions,
}

impl Rivals {
    const ALL: [Rivals; 2] = [Rivals::Items, Rivals::Functions];

    fn label(self) -> &'static str {
        match self {
            Rivals::Items => "buyers with items",
            Rivals::Functions => "buyers with functions",
        }
    }

    async fn buy(self, client: &Client, product: &str) -> Result<()> {
        match self {
            Rivals::Items => shop::buy(client, &[product], ORDERS).await,
            Rivals::Functions => buy_in_function(client, product, Duration::ZERO, DEADLINE).await,
        }
    }
}

/// The result for one region's slow function and one form of rivals.
#[derive(Debug, Serialize)]
pub(super) struct SlowFunction {
    region: String,
    rivals: Rivals,
    /// The duration of each try. A failed try counts as at least its deadline.
    seconds: Vec<f64>,
    outcomes: Outcomes,
    rival_outcomes: Outcomes,
}

impl SlowFunction {
    fn longest(&self) -> f64 {
        self.seconds.iter().copied().fold(0.0, f64::max)
    }

    pub(super) fn line(&self) -> String {
        format!(
            "{:<13} slow function among {}: {} tries, p50 {:.2} s, longest {:.2} s{}; rivals: {} commits{}\n",
            self.region,
            self.rivals.label(),
            self.seconds.len(),
            median(self.seconds.iter().copied()),
            self.longest(),
            self.outcomes.failures_text(),
            self.rival_outcomes.commits,
            self.rival_outcomes.failures_text()
        )
    }
}

pub(super) fn bars(results: &[SlowFunction]) -> Vec<Bar> {
    let bar = |rivals: Rivals| {
        let results = results.iter().filter(|it| it.rivals == rivals);
        let longest = results.map(SlowFunction::longest).reduce(f64::max);
        let name = format!("longest time of a slow function among {}", rivals.label());
        Bar::at_most(&name, COMMIT_SECONDS_MAX, "s", longest)
    };
    Rivals::ALL.map(bar).into()
}

/// Runs all combinations of a region and a form of rivals concurrently, each on its own product.
pub(super) async fn measure(setup: &Setup, time: Duration) -> Result<Vec<SlowFunction>> {
    let cluster = shop::start(setup.spec(), "").await?;
    let mut races = Vec::new();
    for rivals in Rivals::ALL {
        for region in 0..setup.layout.regions {
            races.push(race(&cluster, region, rivals, time));
        }
    }
    let results = try_join_all(races).await?;
    stop(vec![cluster]).await?;
    Ok(results)
}

async fn race(
    cluster: &Cluster,
    region: usize,
    rivals: Rivals,
    time: Duration,
) -> Result<SlowFunction> {
    let product = format!("{rivals:?}-{region}");
    shop::set_stock(cluster, &product, PLENTY).await?;
    let (began, is_running) = (Instant::now(), Cell::new(true));
    let buy = async |client: &Client| rivals.buy(client, &product).await;
    let buyers = run_clients(cluster, RIVALS_PER_REGION, || is_running.get(), buy);
    let tries = async {
        let (mut seconds, mut outcomes) = (Vec::new(), Outcomes::default());
        while seconds.is_empty() || began.elapsed() + PAUSE < time {
            sleep(PAUSE).await;
            let (client, sent_at) = (&cluster.clients[region], Instant::now());
            let result = buy_in_function(client, &product, WAIT, SLOW_DEADLINE).await;
            let took = match result.is_ok() {
                true => sent_at.elapsed(),
                false => sent_at.elapsed().max(SLOW_DEADLINE),
            };
            seconds.push(took.as_secs_f64());
            outcomes.record(result, false)?;
        }
        is_running.set(false);
        anyhow::Ok((seconds, outcomes))
    };
    let (buyers, (seconds, outcomes)) = tokio::try_join!(buyers, tries)?;
    Ok(SlowFunction {
        region: cluster.target.cluster().spec().region_name(region),
        rivals,
        seconds,
        outcomes,
        rival_outcomes: buyers.total(),
    })
}

/// Buys one unit in a function that waits after its read.
async fn buy_in_function(
    client: &Client,
    product: &str,
    wait: Duration,
    deadline: Duration,
) -> Result<()> {
    let function = |tx: Transaction| async move {
        let left = shop::number(tx.get(STOCK, product).await?.as_ref())?;
        ensure!(left > 0, "the product {product} is sold out");
        sleep(wait).await;
        tx.put(STOCK, product, (left - 1).to_string());
        tx.put(ORDERS, shop::new_order_key(product), product.to_owned());
        anyhow::Ok(())
    };
    client.transaction(function).deadline(deadline).await
}
