//! Each region's share of the commits while all regions increment the same two keys.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hansa_client::{Client, Transaction};
use hansa_jepsen_check::workload::REGISTERS;
use serde::Serialize;

use super::outcomes::{Outcomes, Regions, SHARE_MIN, run_clients};
use super::shop::number;
use crate::bench::bars::Bar;
use crate::bench::peer::{DEADLINE, Setup};
use crate::bench::turns::{Cluster, stop};

/// The way in which the clients increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Method {
    Add,
    Function,
}

impl Method {
    fn label(self) -> &'static str {
        match self {
            Method::Add => "transact with add",
            Method::Function => "transaction(function)",
        }
    }

    fn keys(self) -> [&'static str; 2] {
        match self {
            Method::Add => ["add/a", "add/b"],
            Method::Function => ["function/a", "function/b"],
        }
    }

    async fn increment(self, client: &Client) -> Result<()> {
        let [one, other] = self.keys();
        if self == Method::Add {
            let call = client
                .transact()
                .add(REGISTERS, one, 1)
                .add(REGISTERS, other, 1);
            call.deadline(DEADLINE).await?;
            return Ok(());
        }
        let function = |tx: Transaction| async move {
            for key in [one, other] {
                let before = number(tx.get(REGISTERS, key).await?.as_ref())?;
                tx.put(REGISTERS, key, (before + 1).to_string());
            }
            Ok(())
        };
        client.transaction(function).deadline(DEADLINE).await
    }
}

/// The result of one method.
#[derive(Debug, Serialize)]
pub(super) struct Contest {
    method: Method,
    seconds: f64,
    regions: Regions,
}

impl Contest {
    pub(super) fn text(&self) -> String {
        self.regions.text(self.method.label(), self.seconds)
    }

    /// Functions have no target.
    pub(super) fn bar(&self) -> Option<Bar> {
        let smallest = self.regions.smallest_share();
        let name = "smallest share of the commits on the same keys";
        (self.method == Method::Add).then(|| Bar::at_least(name, SHARE_MIN, "%", smallest))
    }
}

pub(super) async fn measure(setup: &Setup, time: Duration) -> Result<Vec<Contest>> {
    let cluster = Cluster::start(setup.spec(), None).await?;
    let mut contests = Vec::new();
    for method in [Method::Add, Method::Function] {
        let until = Instant::now() + time;
        let increment = async |client: &Client| method.increment(client).await;
        let regions = run_clients(&cluster, 1, || Instant::now() < until, increment).await?;
        check_values(&cluster.clients[0], method, &regions.total()).await?;
        contests.push(Contest {
            method,
            seconds: time.as_secs_f64(),
            regions,
        });
    }
    stop(vec![cluster]).await?;
    Ok(contests)
}

/// Checks that both keys have counted the reported commits.
async fn check_values(client: &Client, method: Method, outcomes: &Outcomes) -> Result<()> {
    let [one, other] = method.keys();
    let reply = client
        .transact()
        .read(REGISTERS, one)
        .read(REGISTERS, other)
        .await?;
    let (one, other) = (
        number(reply.row(0)?.bytes())?,
        number(reply.row(1)?.bytes())?,
    );
    ensure!(
        one == other && u64::try_from(one).is_ok_and(|it| outcomes.can_have_applied(it)),
        "the keys are {one} and {other} after {} commits and {} unknown outcomes",
        outcomes.successes(),
        outcomes.unknown
    );
    Ok(())
}
