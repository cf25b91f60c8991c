//! The steps of a site run. The first half of the sites is cut off during the outage, and the second half stays online.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency, Value};
use hansa_jepsen_check::nemesis::{Action, Clock, NodeIndex};
use hansa_jepsen_check::random::Random;
use hansa_linkproxy::Cut;
use tokio::time::{sleep, timeout};

use super::SitesPlan;
use super::checks::{self, CatalogHistory, OrderStream, Outcome, Record, Rows, SHARED};
use super::fleet::{
    CATALOG, Fleet, Flow, ORDERS, STOCK, Traffic, await_idle, await_status, permanent_nodes, scan,
};
use super::load::{COUNTERS, Load, ORDER_TTL, PRIVATE, Writer, follow_orders, watch_catalogs};
use crate::cluster::site::Site;
use crate::features::cli::retry;
use crate::features::clients::{Shared, lock};
use crate::target::Target as _;

/// How long clients write before the outage and after it.
const LOAD_TIME: Duration = Duration::from_secs(2);

/// How long a killed process stays down.
const DOWN_TIME: Duration = Duration::from_secs(3);

/// The jump of the hub's clocks, in milliseconds. It exceeds the time for which a tombstone is kept, which is not a setting.
const HUB_JUMP_MS: i64 = hansa_consistency::limits::DELETED_MS as i64 + 60_000;

/// The jump of one site's clock, in milliseconds.
const SITE_JUMP_MS: i64 = 24 * 3600 * 1000;

/// The delays of the hub's replies, within which the run must notice an upload and drop its reply. Only a slow machine needs the later ones.
const REPLY_DELAYS_MS: [u64; 3] = [1000, 2000, 4000];

/// The staleness bound of the hub's bounded reads. It is shorter than the outage, so a hub that waits for a site cannot meet it.
const STALENESS: Duration = Duration::from_secs(2);

/// The time for one attempt to receive a write from a stable stream.
const STABLE_WITHIN: Duration = Duration::from_secs(15);

/// The key that tests stable streams and bounded reads. No site may download it.
const STABLE_MARKER: &str = "hub/stable";

/// The number of rows that change during a short outage.
const SHORT_OUTAGE_ROWS: usize = 100;

/// How long a rejected site gets to change the hub.
const REJECTED_TIME: Duration = Duration::from_secs(2);

/// The command that restores the initial nodes.
const SCALE_OUT: &str = "topology apply topology.toml";

struct Scenario<'a> {
    fleet: &'a mut Fleet,
    plan: SitesPlan,
    began: Instant,
    /// The number of sites that are cut off.
    offline: usize,
    record: Shared<Record>,
    stream: Shared<OrderStream>,
    /// A client that fails over among the hub's regions.
    hub: Writer,
    /// A client of each site.
    shops: Vec<Writer>,
}

/// Executes all steps, and prints a line for each check that passes.
pub(super) async fn play(fleet: &mut Fleet, plan: SitesPlan, seed: u64) -> Result<()> {
    let mut scenario = Scenario::connect(fleet, plan).await?;
    scenario.seed_rows().await.context("setup")?;
    scenario.play_long_outage(&mut Random::new(seed)).await?;
    scenario.check_files().context("only_own_keys")?;
    scenario.check_traffic().await.context("link_traffic")?;
    scenario.revoke_token().await.context("revoked_token")?;
    scenario.roll_back().await.context("rolled_back_site")
}

/// Returns the key of a site's order that the hub deletes during the outage.
fn canceled_order(site: &str) -> String {
    format!("{site}{PRIVATE}-canceled")
}

impl<'a> Scenario<'a> {
    async fn connect(fleet: &'a mut Fleet, plan: SitesPlan) -> Result<Scenario<'a>> {
        let cluster = fleet.target.cluster();
        let spec = cluster.spec();
        let certs = cluster.certs().context("the hub does not use TLS")?;
        let mut builder = Client::builder().certs(certs).region(spec.region_name(0));
        for (region, node) in permanent_nodes(cluster).into_iter().enumerate() {
            builder = builder.endpoint(spec.region_name(region), cluster.url(node));
        }
        let record = Shared::<Record>::default();
        let writer = |name: &str, client: Client| Writer {
            name: name.to_owned(),
            client,
            record: record.clone(),
        };
        let hub = writer("hub", builder.build().await?);
        let sites = fleet.sites.iter();
        let shops: Vec<Writer> = sites
            .map(|it| writer(&it.name, it.client.clone()))
            .collect();
        Ok(Scenario {
            fleet,
            plan,
            began: Instant::now(),
            offline: plan.sites / 2,
            record,
            stream: Shared::default(),
            hub,
            shops,
        })
    }

    fn report(&self, check: &str, evidence: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        println!("ok {seconds:>6.1} s  {check:<20} {evidence}");
    }

    fn online_sites(&self) -> &[Site] {
        &self.fleet.sites[self.offline..]
    }

    /// Returns the nodes that scaling removes and adds again.
    fn removable_nodes(&self) -> Vec<NodeIndex> {
        let cluster = self.fleet.target.cluster();
        let permanent = permanent_nodes(cluster);
        let nodes = 0..cluster.layout().nodes();
        nodes.filter(|it| !permanent.contains(it)).collect()
    }

    /// Writes the initial rows, and waits until the hub and all sites have them.
    async fn seed_rows(&self) -> Result<()> {
        let private = self.shops.iter().map(|it| format!("{}{PRIVATE}", it.name));
        let shared = checks::live_keys().chain(checks::discontinued_keys());
        for key in shared.chain(private) {
            retry(async || self.hub.put(&key, key.clone()).await).await?;
        }
        for counter in 0..COUNTERS {
            retry(async || Ok(self.hub.increment(counter, 1_000_000).await?)).await?;
        }
        for shop in &self.shops {
            let key = canceled_order(&shop.name);
            retry(async || {
                let put = shop.client.put(ORDERS, key.as_str(), "canceled");
                Ok(put.level(Consistency::Eventual).await?)
            })
            .await?;
        }
        for site in &self.fleet.sites {
            let key = canceled_order(&site.name);
            retry(async || {
                let uploaded = scan(&self.hub.client, ORDERS, &key).await?;
                ensure!(!uploaded.is_empty(), "the hub lacks the order {key}");
                Ok(())
            })
            .await?;
            await_idle(site).await?;
        }
        retry(async || self.compare_copies().await).await?;
        Ok(())
    }

    async fn play_long_outage(&mut self, random: &mut Random) -> Result<()> {
        let (catalogs, _watchers) = watch_catalogs(&self.shops);
        let reader = follow_orders(&self.hub.client, self.stream.clone()).await?;
        let load = Load::start(&self.hub, &self.shops, random);
        sleep(LOAD_TIME).await;
        self.cut_off().await.context("outage")?;
        let cut_at = Instant::now();
        self.check_hub().await.context("hub_stays_healthy")?;
        self.drop_replies().await.context("dropped_replies")?;
        self.kill_processes().await.context("faults")?;

        // The jump of the clocks empties the hub's history. No order may be uploaded meanwhile, because the reader would miss it.
        load.stop().await;
        self.await_online_orders().await.context("online_sites")?;
        drop(reader);
        let collected = self.collect_tombstones().await;
        collected.context("tombstones_collected")?;
        let _reader = follow_orders(&self.hub.client, self.stream.clone()).await?;
        let load = Load::start(&self.hub, &self.shops, random);
        self.check_hub().await.context("hub_stays_healthy")?;
        // The first orders of the outage must expire before they are uploaded.
        sleep(ORDER_TTL.saturating_sub(cut_at.elapsed())).await;

        self.catch_up(load).await.context("copies_converge")?;
        self.check_orders().await.context("orders_arrive_once")?;
        if self.plan.rebalance {
            let command = format!("{SCALE_OUT} --wait 60s");
            self.fleet.cli.succeed(&command).await?;
            let compared = retry(async || self.compare_copies().await).await;
            compared.context("rebalanced")?;
            self.report("rebalanced", "the hub has its initial nodes again");
        }
        self.check_catalogs(&catalogs).context("catalog_history")
    }

    /// Starts the outage, and deletes rows that the offline sites hold.
    async fn cut_off(&self) -> Result<()> {
        let offline = self.fleet.sites[..self.offline].iter();
        for (site, cut) in offline.zip([Cut::Blackhole, Cut::Reset].into_iter().cycle()) {
            site.cut(cut);
        }
        for shop in &self.shops[..self.offline] {
            shop.sell().await?;
        }
        for key in checks::discontinued_keys() {
            retry(async || self.hub.delete(CATALOG, &key).await).await?;
        }
        for shop in &self.shops {
            let key = canceled_order(&shop.name);
            retry(async || self.hub.delete(ORDERS, &key).await).await?;
        }
        let (offline, all) = (self.offline, self.plan.sites);
        let evidence = format!("{offline} of {all} sites are cut off, and accept writes");
        self.report("outage", &evidence);
        Ok(())
    }

    /// Checks that the hub does not wait for its offline sites.
    async fn check_hub(&self) -> Result<()> {
        let stable = retry(async || {
            let streams = [CATALOG, ORDERS].map(|it| self.time_stable_stream(it));
            let delivered = timeout(STABLE_WITHIN, try_join_all(streams)).await;
            delivered.context("a stable stream does not deliver a new write")?
        })
        .await?;
        let stable = stable.into_iter().max().unwrap_or_default();
        let cluster = self.fleet.target.cluster();
        let mut command = "check".to_owned();
        for (node, client) in self.fleet.target.clients().enumerate() {
            if !cluster.is_running(node) {
                continue;
            }
            for keyspace in [CATALOG, ORDERS, STOCK] {
                let read = retry(async || {
                    let get = client.get(keyspace, STABLE_MARKER);
                    Ok(get.level(Consistency::Bounded(STALENESS)).await?)
                });
                let name = cluster.spec().node_name(node);
                read.await
                    .with_context(|| format!("a bounded read of {keyspace} at {name}"))?;
            }
            // The command line already has the first node's endpoint.
            if node > 0 {
                command += &format!(" --endpoint {}", cluster.url(node));
            }
        }
        let output = self.fleet.cli.succeed(&command).await?;
        let verdict = output.split(['|', '\n']).next().unwrap_or_default().trim();
        let evidence = format!("stable after {stable:.1?}; bounded reads succeed; {verdict}");
        self.report("hub_stays_healthy", &evidence);
        Ok(())
    }

    /// Returns the time in which a stable stream delivers a new write to a keyspace of registers.
    async fn time_stable_stream(&self, keyspace: &str) -> Result<Duration> {
        let client = &self.hub.client;
        let mut stream = client.changes(keyspace).stable().key_prefix(STABLE_MARKER);
        stream.next().await.context("the stream ended")??;
        let began = Instant::now();
        let marker = self.began.elapsed().as_nanos().to_string();
        let put = client.put(keyspace, STABLE_MARKER, marker.clone());
        put.level(Consistency::Strong).without_request_id().await?;
        let marker = Some(Value::Bytes(marker.into()));
        loop {
            let page = stream.next().await.context("the stream ended")??;
            if page.changes.iter().any(|it| it.value == marker) {
                return Ok(began.elapsed());
            }
        }
    }

    /// Drops the hub's replies while the online sites upload an order, so that they must repeat pages that the hub has applied.
    async fn drop_replies(&self) -> Result<()> {
        let (sites, shops) = (self.online_sites(), &self.shops[self.offline..]);
        let mut applied = 0;
        for delay in REPLY_DELAYS_MS.map(Duration::from_millis) {
            let attempts = sites.iter().zip(shops);
            let attempts = attempts.map(|(site, shop)| self.drop_reply(site, shop, delay));
            applied = try_join_all(attempts)
                .await?
                .into_iter()
                .filter(|it| *it)
                .count();
            if applied > 0 {
                break;
            }
        }
        ensure!(
            applied > 0,
            "the hub's reads were too slow to drop the reply to any upload"
        );
        let evidence = format!("{applied} orders reached the hub, and their replies were dropped");
        self.report("dropped_replies", &evidence);
        Ok(())
    }

    /// Writes an order, and waits until the hub has it. Returns a time at which the hub had not answered its upload yet.
    async fn upload_order(&self, shop: &Writer) -> Result<Instant> {
        let mut unanswered_at = Instant::now();
        let key = shop.order().await?;
        // A strong read finds every row of an answered page, so the hub had not answered when a read without a result began.
        retry(async || {
            let (began, get) = (Instant::now(), self.hub.client.get(ORDERS, key.as_str()));
            if get.level(Consistency::Strong).await?.bytes().is_none() {
                unanswered_at = began;
                bail!("the hub lacks the order {key}");
            }
            Ok(())
        })
        .await?;
        Ok(unanswered_at)
    }

    /// Writes an order, and drops the delayed replies once the hub has it. Returns whether that certainly included the order's reply.
    async fn drop_reply(&self, site: &Site, shop: &Writer, delay: Duration) -> Result<bool> {
        // Wait for a working link. The shop keeps writing, so on a slow machine the site never runs out of writes to upload.
        self.upload_order(shop).await?;
        site.delay_replies(delay);
        let unanswered_at = self.upload_order(shop).await?;
        site.drop_replies();
        let is_dropped = unanswered_at.elapsed() < delay;
        site.cut(Cut::Reset);
        site.heal();
        Ok(is_dropped)
    }

    /// Sets a site's clock ahead, and kills an offline site, an online site and a hub node. Scales the hub in meanwhile, if planned.
    async fn kill_processes(&mut self) -> Result<()> {
        self.fleet.sites[0].set_clock(Clock::Offset(SITE_JUMP_MS))?;
        let layout = self.fleet.target.layout();
        let mut scale_in = "topology apply".to_owned();
        for region in 0..layout.regions {
            let region = self.fleet.target.region_name(region);
            scale_in += &format!(" --set regions.{region}.nodes=1");
        }
        if self.plan.rebalance {
            self.fleet.cli.succeed(&scale_in).await?;
        }
        let (node, victims) = (layout.nodes_of(1).start, [self.offline - 1, self.offline]);
        self.fleet.target.act(Action::Kill(node)).await?;
        for site in victims {
            self.fleet.sites[site].kill().await?;
        }
        sleep(DOWN_TIME).await;
        self.fleet.target.act(Action::Start(node)).await?;
        for site in victims {
            self.fleet.sites[site].spawn()?;
        }
        for site in [0, victims[0], victims[1]] {
            self.shops[site].sell().await?;
        }
        let mut evidence = format!(
            "killed {}, {} and {}; the clock of {} is a day ahead",
            self.fleet.target.node_name(node),
            self.shops[victims[0]].name,
            self.shops[victims[1]].name,
            self.shops[0].name
        );
        if self.plan.rebalance {
            let command = format!("{scale_in} --wait 60s");
            self.fleet.cli.succeed(&command).await?;
            for node in self.removable_nodes() {
                self.fleet.target.act(Action::Stop(node)).await?;
            }
            evidence += "; removed a node from each region";
        }
        self.report("faults", &evidence);
        Ok(())
    }

    /// Waits until the hub's stream has all orders of the online sites.
    async fn await_online_orders(&self) -> Result<()> {
        for site in self.online_sites() {
            await_idle(site).await?;
            self.await_stream(&format!("{}/", site.name)).await?;
        }
        Ok(())
    }

    async fn await_stream(&self, prefix: &str) -> Result<()> {
        retry(async || checks::orders_streamed(&lock(&self.record), &lock(&self.stream), prefix))
            .await
    }

    /// Moves all clocks of the hub forward, and waits until every region has removed the tombstones of all deletes so far.
    async fn collect_tombstones(&mut self) -> Result<()> {
        let before = retry(async || self.count_collected().await).await?;
        for node in 0..self.fleet.target.layout().nodes() {
            let jump = Action::Clock(node, Clock::Offset(HUB_JUMP_MS));
            self.fleet.target.act(jump).await?;
        }
        let deleted = lock(&self.record).deleted.len();
        let expected = (deleted * self.fleet.target.layout().regions) as f64;
        let collected = retry(async || {
            let collected = self.count_collected().await? - before;
            ensure!(
                collected >= expected,
                "the hub's nodes have removed {collected} of {expected} tombstones"
            );
            Ok(collected)
        })
        .await?;
        let evidence = format!("the regions removed {collected} tombstones of {deleted} rows");
        self.report("tombstones_collected", &evidence);
        Ok(())
    }

    /// Returns the number of tombstones that the permanent nodes have removed since they started.
    async fn count_collected(&self) -> Result<f64> {
        let (target, mut sum) = (&self.fleet.target, 0.0);
        let labels = ["note=\"deletion_forgotten\""];
        for node in permanent_nodes(target.cluster()) {
            let count = target.metric(node, "hansa_notes_total", &labels).await;
            sum += count.context("a hub node does not serve its metrics")?;
        }
        Ok(sum)
    }

    /// Heals the links, and waits until all copies equal the hub. Scales the hub out meanwhile, if planned.
    async fn catch_up(&mut self, load: Load) -> Result<()> {
        if self.plan.rebalance {
            self.fleet.target.cluster_mut().join_from_now_on();
            for node in self.removable_nodes() {
                self.fleet.target.cluster_mut().begin_anew(node).await?;
                self.fleet.target.act(Action::Start(node)).await?;
            }
            self.fleet.cli.succeed(SCALE_OUT).await?;
        }
        for site in &self.fleet.sites {
            site.heal();
        }
        let healed_at = Instant::now();
        sleep(LOAD_TIME).await;
        load.stop().await;
        let rows = retry(async || self.compare_copies().await).await?;
        let (took, limit) = (healed_at.elapsed(), self.plan.converge_within);
        ensure!(
            took <= limit,
            "the copies equal the hub only after {took:.1?}, but the limit is {limit:?}"
        );
        let sites = self.plan.sites;
        let evidence =
            format!("{sites} sites equal the hub's {rows} catalog rows after {took:.1?}");
        self.report("copies_converge", &evidence);
        let record = lock(&self.record);
        let outcomes = record.increments.iter().map(|it| it.outcome);
        self.report("counters_add_up", &summarize("increments", outcomes));
        let deleted = record.deleted.len();
        let evidence = format!("none of {deleted} deleted rows has returned");
        self.report("rows_stay_deleted", &evidence);
        Ok(())
    }

    /// Compares all regions and sites with the hub's first node, and that node with the record. Returns the size of the catalog.
    async fn compare_copies(&self) -> Result<usize> {
        let first = self.fleet.first_node()?;
        let catalog = scan(first, CATALOG, "").await?;
        let stock = scan(first, STOCK, "").await?;
        let orders = scan(first, ORDERS, "").await?;
        {
            let record = lock(&self.record);
            checks::counter_sums(&record, &stock)?;
            checks::orders_stored(&record, &orders)?;
            checks::stay_deleted("the hub", &record, &catalog)?;
            checks::stay_deleted("the hub", &record, &orders)?;
        }
        let target = &self.fleet.target;
        for node in permanent_nodes(target.cluster()).into_iter().skip(1) {
            let client = target.clients().nth(node).context("no such node")?;
            for (keyspace, rows) in [(CATALOG, &catalog), (STOCK, &stock), (ORDERS, &orders)] {
                compare(&target.node_name(node), client, keyspace, rows).await?;
            }
        }
        for shop in &self.shops {
            let granted = checks::granted_rows(&shop.name, &catalog);
            compare(&shop.name, &shop.client, CATALOG, &granted).await?;
            compare(&shop.name, &shop.client, STOCK, &stock).await?;
        }
        Ok(catalog.len())
    }

    async fn check_orders(&self) -> Result<()> {
        // A site that still has an unacknowledged page could yet create a second version.
        for site in &self.fleet.sites {
            await_idle(site).await?;
        }
        sleep(LOAD_TIME).await;
        self.await_stream("").await?;
        let evidence = summarize("orders", lock(&self.record).orders.values().copied());
        self.report("orders_arrive_once", &evidence);
        Ok(())
    }

    fn check_catalogs(&self, catalogs: &[Shared<CatalogHistory>]) -> Result<()> {
        let mut scans = 0;
        for (shop, history) in self.shops.iter().zip(catalogs) {
            let history = lock(history);
            history.check(&shop.name)?;
            scans += history.scans;
        }
        let evidence = format!("in {scans} scans, no live row was missing and no row returned");
        self.report("catalog_history", &evidence);
        Ok(())
    }

    fn check_files(&self) -> Result<()> {
        let names: Vec<String> = self.shops.iter().map(|it| it.name.clone()).collect();
        for site in &self.fleet.sites {
            checks::only_own_keys(&site.name, &site.stored_names(&names, PRIVATE)?)?;
        }
        let evidence = format!("the files of {} sites have only their keys", names.len());
        self.report("only_own_keys", &evidence);
        Ok(())
    }

    async fn check_traffic(&self) -> Result<()> {
        for flow in [Flow::Download, Flow::Upload] {
            let measurement = self.fleet.measure_short_outage(flow, SHORT_OUTAGE_ROWS);
            let traffic = measurement.await?;
            let evidence = format!(
                "{flow:?} of {}: {:.2} bytes for each of {} changed bytes",
                self.shops[0].name,
                traffic.ratio(),
                traffic.changed_bytes
            );
            ensure!(
                traffic.ratio() <= Traffic::RATIO_MAX,
                "{evidence}, but the limit is {}",
                Traffic::RATIO_MAX
            );
            self.report("link_traffic", &evidence);
        }
        Ok(())
    }

    /// Returns all rows at the hub that sites can write. Orders and counters have different keys.
    async fn uploaded_rows(&self) -> Result<Rows> {
        retry(async || {
            let mut rows = scan(self.fleet.first_node()?, ORDERS, "").await?;
            rows.extend(scan(self.fleet.first_node()?, STOCK, "").await?);
            Ok(rows)
        })
        .await
    }

    /// Revokes the first site's token, and checks that the site can neither upload nor download.
    async fn revoke_token(&self) -> Result<()> {
        let (site, witness) = (&self.fleet.sites[0], &self.fleet.sites[1]);
        let before = self.uploaded_rows().await?;
        let (name, id) = (&site.name, &self.fleet.token_ids[0]);
        let command = format!("access token {name} --revoke {id}");
        // The site's state decides, because the command also fails if an earlier attempt took effect.
        let output = self.fleet.cli.run(&command).await;
        let revoked_at = Instant::now();
        let rejected = await_status(site, "rejected", |it| it.state == "rejected").await;
        rejected.with_context(|| format!("`hansa {command}` returned {output:?}"))?;
        let took = revoked_at.elapsed();

        // The site may accept or reject these writes, but must not upload them.
        let _ = self.shops[0].order().await;
        let _ = self.shops[0].increment(0, -1).await;
        let key = format!("{SHARED}after-revocation");
        retry(async || self.hub.put(&key, key.clone()).await).await?;
        let row = Rows::from([(key.clone(), Value::Bytes(key.clone().into()))]);
        retry(async || {
            let found = scan(&witness.client, CATALOG, &key).await?;
            checks::same_rows(&witness.name, &row, &found)
        })
        .await?;
        sleep(REJECTED_TIME).await;
        checks::same_rows(
            name,
            &Rows::new(),
            &scan(&site.client, CATALOG, &key).await?,
        )?;
        let place = format!("after writes at {name}, the hub");
        checks::same_rows(&place, &before, &self.uploaded_rows().await?)?;
        let evidence = format!("{name} is rejected after {took:.1?}, and exchanges no more rows");
        self.report("revoked_token", &evidence);
        Ok(())
    }

    /// Restarts the second site on an old copy of its data, and checks that its writes do not reach the hub.
    async fn roll_back(&mut self) -> Result<()> {
        let shop = self.shops[1].clone();
        let site = &mut self.fleet.sites[1];
        site.stop().await?;
        site.save_data()?;
        site.spawn()?;
        let key = retry(async || Ok(shop.order().await?)).await?;
        let before = retry(async || {
            let rows = self.uploaded_rows().await?;
            ensure!(rows.contains_key(&key), "the hub lacks the order {key}");
            Ok(rows)
        })
        .await?;

        let site = &mut self.fleet.sites[1];
        site.stop().await?;
        site.restore_data()?;
        // While it is offline, the site cannot know that it was rolled back, so it accepts writes.
        site.cut(Cut::Reset);
        site.spawn()?;
        shop.sell().await?;
        site.heal();
        await_status(site, "diverged", |it| it.state == "diverged").await?;
        let name = &shop.name;
        let written = shop.order().await;
        ensure!(
            matches!(&written, Err(error) if error.reason() == "SITE_DIVERGED"),
            "a write at {name} returned {written:?} instead of SITE_DIVERGED"
        );
        sleep(REJECTED_TIME).await;
        let place = format!("after writes at {name}, the hub");
        checks::same_rows(&place, &before, &self.uploaded_rows().await?)?;
        let evidence = format!("{name} reports SITE_DIVERGED, and the hub is unchanged");
        self.report("rolled_back_site", &evidence);
        Ok(())
    }
}

/// Checks that the keyspace at `place` has exactly the expected rows.
async fn compare(place: &str, client: &Client, keyspace: &str, expected: &Rows) -> Result<()> {
    let place = format!("{keyspace} at {place}");
    let found = scan(client, keyspace, "").await;
    let found = found.with_context(|| format!("cannot scan {place}"))?;
    checks::same_rows(&place, expected, &found)
}

/// Counts writes by outcome.
fn summarize(noun: &str, outcomes: impl Iterator<Item = Outcome>) -> String {
    let outcomes: Vec<Outcome> = outcomes.collect();
    let count = |wanted: Outcome| outcomes.iter().filter(|it| **it == wanted).count();
    format!(
        "{} acknowledged {noun}, {} rejected, {} with an unknown outcome",
        count(Outcome::Acknowledged),
        count(Outcome::Rejected),
        count(Outcome::Unknown)
    )
}
