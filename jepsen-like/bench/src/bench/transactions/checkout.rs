//! The success rate, throughput and fairness of checkouts on a few popular products.

use std::time::{Duration, Instant};

use anyhow::Result;
use hansa_client::Client;
use serde::Serialize;

use super::outcomes::{Regions, SHARE_MIN, run_clients};
use super::shop::{self, ORDERS, PLENTY};
use crate::bench::bars::Bar;
use crate::bench::peer::Setup;
use crate::bench::turns::stop;

const BUYERS_PER_REGION: usize = 10;
const PRODUCTS: [&str; 3] = ["lamp", "desk", "chair"];
const SUCCESS_PERCENT_MIN: f64 = 99.0;
const PER_SECOND_MIN: f64 = 70.0;

/// The result of the part.
#[derive(Debug, Serialize)]
pub(super) struct Checkouts {
    seconds: f64,
    per_second: f64,
    success_percent: f64,
    regions: Regions,
}

impl Checkouts {
    pub(super) fn text(&self) -> String {
        self.regions.text("checkout", self.seconds)
    }

    pub(super) fn bars(&self) -> Vec<Bar> {
        let (succeeded, share) = (self.success_percent, self.regions.smallest_share());
        vec![
            Bar::at_least("successful checkouts", SUCCESS_PERCENT_MIN, "%", succeeded),
            Bar::at_least(
                "checkouts of three products",
                PER_SECOND_MIN,
                "/s",
                self.per_second,
            ),
            Bar::at_least("smallest share of the checkouts", SHARE_MIN, "%", share),
        ]
    }
}

pub(super) async fn measure(setup: &Setup, time: Duration) -> Result<Checkouts> {
    let cluster = shop::start(setup.spec(), "").await?;
    for product in PRODUCTS {
        shop::set_stock(&cluster, product, PLENTY).await?;
    }
    let until = Instant::now() + time;
    let buy = async |client: &Client| shop::buy(client, &random_basket(), ORDERS).await;
    let regions = run_clients(&cluster, BUYERS_PER_REGION, || Instant::now() < until, buy).await?;
    stop(vec![cluster]).await?;
    let (total, seconds) = (regions.total(), time.as_secs_f64());
    Ok(Checkouts {
        seconds,
        per_second: total.commits as f64 / seconds,
        success_percent: total.success_percent(),
        regions,
    })
}

/// A third of the baskets have two products, and the others have one.
fn random_basket() -> Vec<&'static str> {
    let mut others = PRODUCTS.to_vec();
    let mut basket = vec![others.remove(rand::random_range(0..PRODUCTS.len()))];
    if rand::random_range(0..3_u8) == 0 {
        basket.push(others[rand::random_range(0..others.len())]);
    }
    basket
}
