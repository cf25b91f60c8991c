//! The throughput of many buyers of one product, and a check that a limited stock sells out exactly.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use hansa_client::{Client, Consistency, Error};
use serde::Serialize;

use super::outcomes::{Outcomes, Regions, run_clients};
use super::shop::{self, ORDERS, PLENTY, STOCK};
use crate::bench::bars::Bar;
use crate::bench::peer::Setup;
use crate::bench::turns::{Cluster, PATIENCE, stop};

const BUYERS_PER_REGION: usize = 100;
const PER_SECOND_MIN: f64 = 150.0;
/// The product that does not sell out.
const PLENTIFUL: &str = "poster";
/// The product that sells out.
const LIMITED: &str = "ticket";
/// The smallest stock of the limited product.
const UNITS_MIN: u64 = 10;

/// The result of the part.
#[derive(Debug, Serialize)]
pub(super) struct Sale {
    seconds: f64,
    per_second: f64,
    regions: Regions,
    sell_out: SellOut,
}

/// The result for the limited product.
#[derive(Debug, Serialize)]
struct SellOut {
    units: u64,
    orders: u64,
    /// From the first checkout until a buyer learned that the product was sold out.
    seconds: f64,
}

impl Sale {
    pub(super) fn text(&self) -> String {
        let SellOut {
            units,
            orders,
            seconds,
        } = self.sell_out;
        format!(
            "{}sale: {units} units sold out after {seconds:.2} s, with {orders} orders\n",
            self.regions.text("sale", self.seconds)
        )
    }

    pub(super) fn bar(&self) -> Bar {
        Bar::at_least(
            "checkouts of one product",
            PER_SECOND_MIN,
            "/s",
            self.per_second,
        )
    }
}

pub(super) async fn measure(setup: &Setup, time: Duration) -> Result<Sale> {
    let cluster = shop::start(setup.spec(), "").await?;
    shop::set_stock(&cluster, PLENTIFUL, PLENTY).await?;
    let time = time * 3 / 4;
    let until = Instant::now() + time;
    let buy = async |client: &Client| shop::buy(client, &[PLENTIFUL], ORDERS).await;
    let regions = run_clients(&cluster, BUYERS_PER_REGION, || Instant::now() < until, buy).await?;
    let (total, seconds) = (regions.total(), time.as_secs_f64());
    Ledger::read(&cluster, PLENTIFUL, PLENTY)
        .await?
        .check(&total)?;
    // At the same rate, this stock lasts for the remaining quarter of the time.
    let sell_out = sell_out(&cluster, (total.commits / 3).max(UNITS_MIN)).await?;
    stop(vec![cluster]).await?;
    Ok(Sale {
        seconds,
        per_second: total.commits as f64 / seconds,
        regions,
        sell_out,
    })
}

async fn sell_out(cluster: &Cluster, units: u64) -> Result<SellOut> {
    shop::set_stock(cluster, LIMITED, units).await?;
    let (began, sold_out_after) = (Instant::now(), Cell::new(None::<Duration>));
    let is_running = || sold_out_after.get().is_none() && began.elapsed() < PATIENCE;
    let buy = async |client: &Client| {
        let result = shop::buy(client, &[LIMITED], ORDERS).await;
        if result.as_ref().is_err_and(is_sold_out) && sold_out_after.get().is_none() {
            sold_out_after.set(Some(began.elapsed()));
        }
        result
    };
    let regions = run_clients(cluster, BUYERS_PER_REGION, is_running, buy).await?;
    let ledger = Ledger::read(cluster, LIMITED, units).await?;
    ledger.check(&regions.total())?;
    let (left, orders) = (ledger.left, ledger.orders);
    let Some(time) = sold_out_after.get() else {
        bail!(
            "no buyer saw the product sell out within {PATIENCE:?}: {left} of {units} units are left"
        );
    };
    ensure!(
        left == 0,
        "a buyer saw the product sell out, but {left} of {units} units are left"
    );
    Ok(SellOut {
        units,
        orders,
        seconds: time.as_secs_f64(),
    })
}

fn is_sold_out(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<Error>();
    error.is_some_and(|it| it.reason() == "CONDITION_FAILED")
}

/// The stored state of one product after its buyers have stopped.
struct Ledger {
    /// The stock before the first checkout.
    units: u64,
    left: i64,
    orders: u64,
}

impl Ledger {
    async fn read(cluster: &Cluster, product: &str, units: u64) -> Result<Ledger> {
        // The two reads are not a snapshot, so checkouts with an unknown outcome must end first.
        cluster.wait_until_unlocked().await?;
        let client = &cluster.clients[0];
        let get = client.get(STOCK, product).level(Consistency::Strong);
        let left = shop::number(get.deadline(PATIENCE).await?.bytes())?;
        let scan = client.scan_prefix(ORDERS, shop::order_prefix(product));
        let scan = scan.level(Consistency::Strong).deadline(PATIENCE);
        Ok(Ledger {
            units,
            left,
            orders: scan.count().await?.count,
        })
    }

    /// Checks that the stock, the orders and the buyers' replies agree.
    fn check(&self, replies: &Outcomes) -> Result<()> {
        let Ledger {
            units,
            left,
            orders,
        } = *self;
        let Ok(left) = u64::try_from(left) else {
            bail!("the product was oversold: its stock fell from {units} to {left}");
        };
        ensure!(
            left + orders == units,
            "the stock fell from {units} to {left}, but there are {orders} orders"
        );
        ensure!(
            replies.can_have_applied(orders),
            "there are {orders} orders after {} successful checkouts and {} unknown outcomes",
            replies.successes(),
            replies.unknown
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ledger_rejects_overselling_and_missing_or_extra_orders() {
        let check = |left, orders, commits| {
            let mut replies = Outcomes::default();
            for _ in 0..commits {
                replies.record(Ok(()), false).unwrap();
            }
            Ledger {
                units: 5,
                left,
                orders,
            }
            .check(&replies)
        };
        check(0, 5, 5).unwrap();
        for (left, orders, commits, part) in [
            (-1, 6, 6, "oversold"),
            (0, 4, 4, "but there are 4 orders"),
            (0, 6, 6, "but there are 6 orders"),
            (0, 5, 6, "after 6 successful checkouts"),
        ] {
            let error = check(left, orders, commits).unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}
