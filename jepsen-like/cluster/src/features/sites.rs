//! The site run: the acceptance test of edge sites, on a hub of three regions with TLS and access rules.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`fleet`] | The hub and its sites, which the benchmark also uses |
//! | [`scenario`] | The steps of the run |
//! | [`load`] | Writers and readers that run in the background |
//! | [`checks`] | The properties, as pure functions |

use std::time::Duration;

use anyhow::{Result, anyhow};
use hansa_jepsen_check::nemesis::Layout;
use tokio::time::timeout;

use super::plan::CLUSTER;
use super::{Options, ROUND_TRIP, finish};
use crate::cluster::{Spec, data};

mod checks;
pub(crate) mod fleet;
mod load;
mod scenario;

use fleet::Fleet;

/// The time limit of all steps together. Each wait also has its own limit.
const RUN_WITHIN: Duration = Duration::from_secs(20 * 60);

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

/// Runs all steps and prints a line for each check. Stops at the first failure. Returns whether the run passed. Only a failed run
/// keeps its logs and data.
///
/// # Errors
/// Fails if the output directory cannot be used, or the hub or a site does not start.
pub(crate) async fn run(options: &Options, plan: SitesPlan) -> Result<bool> {
    options.prepare_folder()?;
    let folder = options.folder.join(CLUSTER);
    let layout = Layout {
        regions: 3,
        nodes_per_region: if plan.rebalance { 2 } else { 1 },
    };
    let spec = Spec {
        program: options.program.clone(),
        folder: Some(folder.clone()),
        clocks: true,
        ..Spec::new(layout).with_round_trip(ROUND_TRIP)
    };
    let mut fleet = Fleet::start(spec, plan.sites).await?;
    let played = timeout(RUN_WITHIN, scenario::play(&mut fleet, plan, options.seed)).await;
    let played = played.unwrap_or_else(|_| Err(anyhow!("the run took more than {RUN_WITHIN:?}")));
    let played = played.map_err(|error| anyhow!("{error:#}; logs in {}", folder.display()));
    if played.is_err() {
        for site in &fleet.sites {
            println!("{}: {:?}", site.name, site.status().await);
        }
    }
    let problems = fleet.stop_sites().await;
    for problem in &problems {
        println!("FAILED {problem}");
    }
    let passed = finish(options, fleet.target, played).await && problems.is_empty();
    if passed {
        data::wipe(&folder)?;
    }
    Ok(passed)
}
