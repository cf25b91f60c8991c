//! The time until the other regions can sell again after a region dies during its checkouts. All regions store the stock, and each region
//! alone stores its own orders.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use futures_util::future::join_all;
use hansa_client::{Client, Consistency};
use hansa_jepsen_check::nemesis::Action;
use hansa_jepsen_cluster::dynamodb::keyspace;
use serde::Serialize;
use tokio::time::{sleep, timeout_at};

use super::outcomes::FAILURE_PAUSE;
use super::shop::{self, PLENTY, STOCK};
use crate::bench::bars::Bar;
use crate::bench::peer::Setup;
use crate::bench::turns::{Cluster, stop};

/// The longest time for which the stock may stay locked.
const LOCKED_MAX: Duration = Duration::from_secs(10);
/// Each product has one buyer in the region that dies.
const PRODUCTS: [&str; 6] = ["lamp", "desk", "chair", "shelf", "rug", "vase"];
/// The time for which those buyers run. They start at even intervals within it, so that their checkouts are at different steps.
const LOAD_TIME: Duration = Duration::from_secs(1);
/// The time in which the messages that the suspended node has sent arrive.
const ARRIVAL_WITHIN: Duration = Duration::from_millis(500);
/// The number of tries to suspend the node while it has locked a product.
const TRIES_MAX: usize = 5;

/// The result of the part. Times start when the node is suspended.
#[derive(Debug, Serialize)]
pub(super) struct DeadRegion {
    killed_region: String,
    /// Until each other region has sold each product.
    sold: Wait,
    /// Until each other region has listed the stock at `strong`.
    listed: Wait,
}

/// The time until all requests of one kind had succeeded, or until the benchmark stopped trying.
#[derive(Debug, Serialize)]
struct Wait {
    seconds: f64,
    /// The number of requests that never succeeded.
    failed: usize,
}

impl Wait {
    fn text(&self) -> String {
        match self.failed {
            0 => format!("succeeded after {:.2} s", self.seconds),
            failed => format!(
                "still failed after {:.2} s ({failed} requests)",
                self.seconds
            ),
        }
    }
}

impl DeadRegion {
    pub(super) fn line(&self) -> String {
        format!(
            "{:<13} killed during checkouts: other regions' checkouts {}, strong scans {}\n",
            self.killed_region,
            self.sold.text(),
            self.listed.text()
        )
    }

    pub(super) fn bar(&self) -> Bar {
        let name = "time until a dead region's products are sold and listed";
        let seconds = self.sold.seconds.max(self.listed.seconds);
        Bar::at_most(name, LOCKED_MAX.as_secs_f64(), "s", seconds)
    }
}

/// Kills the last region. Stops trying after `time`, but not before the target is missed.
pub(super) async fn measure(setup: &Setup, time: Duration) -> Result<DeadRegion> {
    let (spec, victim) = (setup.spec(), setup.layout.regions - 1);
    let (mut orders, mut keyspaces) = (Vec::new(), String::new());
    for region in (0..=victim).map(|it| spec.region_name(it)) {
        let name = format!("orders-{region}");
        keyspaces += &format!("{}regions = [\"{region}\"]\n", keyspace(&spec, &name));
        orders.push(name);
    }
    let killed_region = spec.region_name(victim);
    let mut cluster = shop::start(spec, &keyspaces).await?;
    for product in PRODUCTS {
        shop::set_stock(&cluster, product, PLENTY).await?;
    }
    for (client, orders) in cluster.clients.iter().zip(&orders) {
        shop::buy(client, &PRODUCTS, orders).await?;
    }
    cluster.wait_until_unlocked().await?;

    let suspended_at = kill_during_checkouts(&mut cluster, victim, &orders[victim]).await?;
    let until = suspended_at + time.max(LOCKED_MAX + Duration::from_secs(1));
    let (mut checkouts, mut scans) = (Vec::new(), Vec::new());
    for (client, orders) in cluster.clients[..victim].iter().zip(&orders) {
        for product in PRODUCTS {
            checkouts.push(retry(until, move || sell(client, product, orders)));
        }
        scans.push(retry(until, move || list_stock(client)));
    }
    let (sold, listed) = tokio::join!(
        wait_for(checkouts, suspended_at),
        wait_for(scans, suspended_at)
    );
    stop(vec![cluster]).await?;
    Ok(DeadRegion {
        killed_region,
        sold,
        listed,
    })
}

/// Runs a node's buyers, suspends the node while it has locked a product, and then kills it. Returns the time of the suspension.
async fn kill_during_checkouts(
    cluster: &mut Cluster,
    node: usize,
    orders: &str,
) -> Result<Instant> {
    let client = cluster.clients[node].clone();
    let mut buyers = Vec::new();
    for (position, product) in PRODUCTS.into_iter().enumerate() {
        let delay = LOAD_TIME.mul_f64(position as f64 / PRODUCTS.len() as f64);
        buyers.push(keep_buying(&client, product, orders, delay));
    }
    tokio::select! {
        killed = suspend_and_kill(cluster, node) => killed,
        _ = join_all(buyers) => bail!("the buyers stopped before their node was killed"),
    }
}

async fn keep_buying(client: &Client, product: &str, orders: &str, delay: Duration) {
    sleep(delay).await;
    loop {
        if sell(client, product, orders).await.is_err() {
            sleep(FAILURE_PAUSE).await;
        }
    }
}

async fn suspend_and_kill(cluster: &mut Cluster, node: usize) -> Result<Instant> {
    for _ in 0..TRIES_MAX {
        sleep(LOAD_TIME).await;
        cluster
            .target
            .cluster_mut()
            .act(Action::Pause(node))
            .await?;
        let suspended_at = Instant::now();
        sleep(ARRIVAL_WITHIN).await;
        if cluster.most_intents().await? > 0.0 {
            cluster.target.cluster_mut().act(Action::Kill(node)).await?;
            return Ok(suspended_at);
        }
        cluster
            .target
            .cluster_mut()
            .act(Action::Resume(node))
            .await?;
    }
    bail!("the suspended node had not locked a product, in {TRIES_MAX} tries: use an idle machine")
}

async fn sell(client: &Client, product: &str, orders: &str) -> Result<()> {
    shop::buy(client, &[product], orders).await
}

async fn list_stock(client: &Client) -> Result<()> {
    client
        .scan(STOCK)
        .level(Consistency::Strong)
        .count()
        .await?;
    Ok(())
}

/// Repeats a request until it succeeds. Returns false if it has not succeeded by `until`.
async fn retry<F: Future<Output = Result<()>>>(until: Instant, request: impl Fn() -> F) -> bool {
    let tries = async {
        while request().await.is_err() {
            sleep(FAILURE_PAUSE).await;
        }
    };
    timeout_at(until.into(), tries).await.is_ok()
}

async fn wait_for(requests: Vec<impl Future<Output = bool>>, began: Instant) -> Wait {
    let successes = join_all(requests).await;
    Wait {
        seconds: began.elapsed().as_secs_f64(),
        failed: successes.iter().filter(|it| !**it).count(),
    }
}
