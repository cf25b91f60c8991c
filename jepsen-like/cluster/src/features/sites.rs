//! The site run: the acceptance test of edge sites, on a hub of three regions with TLS and access rules.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`fleet`] | The hub and its sites, which the benchmark also uses |
//! | [`scenario`] | The workload, and its steps |
//! | [`load`] | Writers and readers that run in the background |
//! | [`checks`] | The properties, as pure functions |

use std::time::Duration;

use anyhow::Result;

use super::runner::{self, Plan, Stage};
use super::{CLUSTER, Options};
use crate::cluster::data;

mod checks;
pub(crate) mod fleet;
mod load;
mod scenario;

use scenario::Scenario;

/// The options that only the site run has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SitesPlan {
    /// The number of sites; at least two.
    pub(crate) sites: usize,
    /// Whether the hub is scaled in during the outage, and scaled out during the catch-up.
    pub(crate) rebalance: bool,
    /// The time after the outage within which all copies must equal the hub.
    pub(crate) converge_within: Duration,
}

/// Runs all steps, as [`runner::run`] describes. Only a failed run keeps its logs and data.
pub(crate) async fn run(options: &Options, plan: SitesPlan) -> Result<bool> {
    let mut hub = Plan {
        extras: fleet::extras(),
        rules: fleet::rules(plan.sites),
        ..Plan::new(options, "")
    };
    hub.spec.clocks = true;
    if !plan.rebalance {
        hub.spec.layout.nodes_per_region = 1;
    }
    let set_up = async |stage: &Stage| Scenario::set_up(stage, plan).await;
    let passed = runner::run(options, hub, scenario::steps(plan), set_up).await?;
    if passed {
        data::wipe(&options.folder.join(CLUSTER))?;
    }
    Ok(passed)
}
