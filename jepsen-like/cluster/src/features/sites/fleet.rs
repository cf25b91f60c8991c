//! A hub with its sites, and the measurement of a link's traffic after a short outage.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::admin::HubStatus;
use hansa_client::{Client, Consistency, Value};
use hansa_linkproxy::{Cut, Direction};
use serde::Serialize;
use tokio::time::sleep;

use super::checks::{self, Rows};
use crate::cluster::site::Site;
use crate::cluster::{Cluster, Extras, Spec};
use crate::features::cli::{Cli, retry};
use crate::features::clients::scan;
use crate::features::runner::permanent_nodes;
use crate::features::{METRICS_RULES, keyspace_text};
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

/// The registers that sites download.
pub(super) const CATALOG: &str = "catalog";

/// The registers that sites upload.
pub(super) const ORDERS: &str = "orders";

/// The counters that all sites and the hub change.
pub(super) const STOCK: &str = "stock";

/// The role of all sites, which share the rows under [`checks::SHARED`].
const ROLE: &str = r#"roles.shop = [
  { may = ["download"], keyspace = "catalog", prefix = "all/" },
  { may = ["download"], keyspace = "catalog", prefix = "{user}/" },
  { may = ["upload"], keyspace = "orders", prefix = "{user}/" },
  { may = ["download", "upload"], keyspace = "stock", prefix = "all/" },
]
"#;

/// The length of the hub's change history.
const HISTORY: &str = "30s";

/// The size of a value in the measurement of traffic, in bytes.
const VALUE_BYTES: usize = 1000;

/// The number of rows that exist for each row that changes. A site that transfers all rows again therefore misses the target.
const ROWS_PER_CHANGED_ROW: usize = 3;

/// The number of concurrent puts in the measurement of traffic.
const PUTS_AT_ONCE: usize = 20;

/// How long traffic is still counted after the last row has arrived, to include acknowledgments and repetitions.
const TRAILING_TIME: Duration = Duration::from_secs(1);

/// The direction in which rows flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// From the hub to the site.
    Download,
    /// From the site to the hub.
    Upload,
}

/// The traffic of a site's link after an outage. It includes TLS and HTTP/2, but not TCP and IP headers.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Traffic {
    /// The size of the keys and values that changed during the outage.
    pub changed_bytes: u64,
    /// The bytes from the site to the hub.
    pub to_hub_bytes: u64,
    /// The bytes from the hub to the site.
    pub to_site_bytes: u64,
}

impl Traffic {
    /// The target for [`Traffic::ratio`].
    pub const RATIO_MAX: f64 = 2.0;

    /// Returns the bytes of both directions per changed byte.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        (self.to_hub_bytes + self.to_site_bytes) as f64 / self.changed_bytes as f64
    }
}

/// A hub with TLS and access rules, and its sites. Each site links three keyspaces. Dropping the fleet ends all processes.
pub struct Fleet {
    target: HansaTarget,
    sites: Vec<Site>,
}

impl Fleet {
    /// Starts a hub and `count` sites, and waits until all sites are online. If the hub's nodes have their own clocks, the first site
    /// also has its own clock.
    ///
    /// # Errors
    /// Fails if the hub or a site does not become ready.
    pub async fn start(mut spec: Spec, count: usize) -> Result<Fleet> {
        spec.secure = true;
        let target = HansaTarget::start_with(spec, &extras()).await?;
        let hub = target.cluster();
        let cli = Cli::new(hub, hub.folder())?;
        fs::write(hub.folder().join("access.toml"), rules(count))?;
        cli.succeed("access apply access.toml --yes").await?;
        let (sites, _) = start_sites(hub, &cli, count).await?;
        Ok(Fleet { target, sites })
    }

    /// Returns the process ID of the first site, if it is running.
    #[must_use]
    pub fn first_site_process_id(&self) -> Option<u32> {
        self.sites.first()?.process_id()
    }

    /// Cuts off the first site, changes `rows` rows, and counts the link's bytes until the rows have arrived. Nothing else may write
    /// meanwhile.
    ///
    /// # Errors
    /// Fails if a row cannot be written or does not arrive.
    pub async fn measure_short_outage(&self, flow: Flow, rows: usize) -> Result<Traffic> {
        let site = self.sites.first();
        let site = site.context("the fleet does not have a site")?;
        measure_short_outage(first_node(&self.target)?, site, flow, rows).await
    }

    /// Stops all processes.
    ///
    /// # Errors
    /// Fails if a process has panicked or exits incorrectly.
    pub async fn stop(mut self) -> Result<()> {
        let mut problems = stop_sites(self.target.cluster(), &mut self.sites).await;
        problems.extend(self.target.stop().await);
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    }
}

/// Returns the keyspaces and the settings of a hub.
pub(super) fn extras() -> Extras {
    let types = [
        (CATALOG, "register"),
        (ORDERS, "register"),
        (STOCK, "counter"),
    ];
    let keyspaces = types.map(|(name, kind)| keyspace_text(name, kind, 4, ""));
    Extras {
        variables: vec![("HANSA_HISTORY", HISTORY)],
        ..Extras::with_keyspaces(keyspaces.concat())
    }
}

fn site_names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|it| format!("shop-{it:02}"))
}

/// Returns the access rules of a hub with `count` sites.
pub(super) fn rules(count: usize) -> String {
    let users = site_names(count).map(|it| format!("users.{it} = {{ roles = [\"shop\"] }}\n"));
    format!("{ROLE}{METRICS_RULES}{}", String::from_iter(users))
}

/// Starts the sites of a hub that has the [`rules`], and waits until they are online. Also returns the ID of each site's token.
pub(super) async fn start_sites(
    hub: &Cluster,
    cli: &Cli,
    count: usize,
) -> Result<(Vec<Site>, Vec<String>)> {
    let (mut sites, mut token_ids) = (Vec::new(), Vec::new());
    let mut nodes = permanent_nodes(hub.layout());
    for name in site_names(count) {
        let token = cli.token(&name).await?;
        let has_own_clock = hub.spec().clocks && sites.is_empty();
        sites.push(Site::start(hub, &nodes, name, &token.secret, has_own_clock).await?);
        token_ids.push(token.id);
        // Spread the sites over the regions.
        nodes.rotate_left(1);
    }
    for site in &sites {
        let ready = await_idle(site).await;
        ready.map_err(|error| anyhow!("{error:#}; its log ends with{}", site.log_end(hub)))?;
    }
    Ok((sites, token_ids))
}

/// Stops the sites. Describes each panic and each incorrect exit.
pub(super) async fn stop_sites(hub: &Cluster, sites: &mut [Site]) -> Vec<String> {
    let mut problems = Vec::new();
    for site in sites {
        if let Err(error) = site.stop().await {
            problems.push(format!("{error:#}; its log ends with{}", site.log_end(hub)));
        }
        for line in site.panics(hub) {
            problems.push(format!("{} panicked: {line}", site.name));
        }
    }
    problems
}

/// Returns a client of the hub's first node, which is never stopped.
pub(super) fn first_node(hub: &HansaTarget) -> Result<&Client> {
    hub.clients().next().context("the hub has no node")
}

/// Like [`Fleet::measure_short_outage`], for any site.
pub(super) async fn measure_short_outage(
    hub: &Client,
    site: &Site,
    flow: Flow,
    rows: usize,
) -> Result<Traffic> {
    let (keyspace, source, destination) = match flow {
        Flow::Download => (CATALOG, hub, &site.client),
        Flow::Upload => (ORDERS, &site.client, hub),
    };
    let prefix = format!("{}/bulk-", site.name);
    let await_rows = async |expected: &Rows| -> Result<()> {
        retry(async || {
            let copy = scan(destination, keyspace, &prefix).await?;
            checks::same_rows(&format!("the {flow:?} of {}", site.name), expected, &copy)
        })
        .await?;
        await_idle(site).await
    };
    let mut all = put_random(source, keyspace, &prefix, rows * ROWS_PER_CHANGED_ROW).await?;
    await_rows(&all).await?;

    site.cut(Cut::Reset);
    let changed = put_random(source, keyspace, &prefix, rows).await?;
    let changed_bytes: usize = changed.keys().map(|key| key.len() + VALUE_BYTES).sum();
    all.extend(changed);
    let to_hub_before = site.delivered_bytes(Direction::Forward);
    let to_site_before = site.delivered_bytes(Direction::Backward);
    site.heal();
    await_rows(&all).await?;
    sleep(TRAILING_TIME).await;
    Ok(Traffic {
        changed_bytes: changed_bytes as u64,
        to_hub_bytes: site.delivered_bytes(Direction::Forward) - to_hub_before,
        to_site_bytes: site.delivered_bytes(Direction::Backward) - to_site_before,
    })
}

/// Waits until a site's status meets a condition, which `wanted` describes. Fails at once if the site has exited.
pub(super) async fn await_status(
    site: &Site,
    wanted: &str,
    is_met: impl Fn(&HubStatus) -> bool,
) -> Result<()> {
    let is_running = retry(async || {
        if site.process_id().is_none() {
            return Ok(false);
        }
        let status = site.status().await?;
        ensure!(is_met(&status), "{} is not {wanted}: {status:?}", site.name);
        Ok(true)
    })
    .await
    .with_context(|| format!("waiting for {}", site.name))?;
    ensure!(is_running, "{} exited unexpectedly", site.name);
    Ok(())
}

/// Waits until a site is online, has loaded its keyspaces, and has uploaded all writes.
pub(super) async fn await_idle(site: &Site) -> Result<()> {
    await_status(site, "online and up to date", |status| {
        let links = &status.keyspaces;
        let is_loaded = !links.is_empty() && links.iter().all(|it| !it.loading);
        status.state == "online" && is_loaded && status.unsent_bytes == 0
    })
    .await
}

/// Writes incompressible values to the first `count` keys with a prefix, and returns the rows.
async fn put_random(client: &Client, keyspace: &str, prefix: &str, count: usize) -> Result<Rows> {
    let row = |number: usize| {
        let value: Vec<u8> = (0..VALUE_BYTES).map(|_| rand::random::<u8>()).collect();
        (format!("{prefix}{number}"), Bytes::from(value))
    };
    let rows: Vec<(String, Bytes)> = (0..count).map(row).collect();
    for chunk in rows.chunks(PUTS_AT_ONCE) {
        let puts = chunk.iter().map(|(key, value)| {
            let put = client.put(keyspace, key.as_str(), value.clone());
            let put = put.level(Consistency::Eventual).without_request_id();
            put.into_future()
        });
        let written = try_join_all(puts).await;
        written.with_context(|| format!("cannot write the rows {prefix}* of {keyspace}"))?;
    }
    let rows = rows.into_iter();
    Ok(rows.map(|(key, it)| (key, Value::Bytes(it))).collect())
}
