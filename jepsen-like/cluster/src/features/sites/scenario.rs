//! The steps of a site run. The first half of the sites is cut off during the outage, and the second half stays online.

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency, Value};
use hansa_consistency::clock::Hlc;
use hansa_jepsen_check::nemesis::{Action, Clock};
use hansa_jepsen_check::random::Random;
use hansa_linkproxy::Cut;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::async_trait;

use super::SitesPlan;
use super::checks::{self, CatalogHistory, OrderStream, Outcome, Record, Rows, SHARED};
use super::fleet::{
    self, CATALOG, Flow, ORDERS, STOCK, Traffic, await_idle, await_status, first_node,
};
use super::load::{COUNTERS, Load, ORDER_TTL, PRIVATE, Writer, follow_orders, watch_catalogs};
use crate::cluster::site::Site;
use crate::features::cli::retry;
use crate::features::clients::{Shared, lock, scan};
use crate::features::runner::{Op, Stage, Step, Workload, permanent_nodes, print_step};
use crate::target::Target as _;

/// The time limit of all steps together. Each wait also has its own limit.
const RUN_WITHIN: Duration = Duration::from_secs(20 * 60);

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

/// Returns the steps. Each is named after its check, and [`Scenario::play`] executes it.
///
/// The runner waits for the hub's nodes after every step. `copies_converge` only starts its move, so that wait does not count toward
/// its time limit.
pub(super) fn steps(plan: SitesPlan) -> Vec<Step> {
    let mut names = vec![
        "outage",
        "hub_stays_healthy",
        "dropped_replies",
        "faults",
        "tombstones_collected",
        "hub_stays_healthy",
        "copies_converge",
        "orders_arrive_once",
        "rebalanced",
        "catalog_history",
        "only_own_keys",
        "link_traffic",
        "revoked_token",
        "rolled_back_site",
    ];
    names.retain(|it| plan.rebalance || *it != "rebalanced");
    names.into_iter().map(Step::own).collect()
}

/// The sites and their clients. The clients keep running between the steps.
pub(super) struct Scenario {
    plan: SitesPlan,
    sites: Vec<Site>,
    /// The ID of each site's token.
    token_ids: Vec<String>,
    random: Random,
    began: Instant,
    cut_at: Instant,
    /// The number of sites that are cut off.
    offline: usize,
    record: Shared<Record>,
    stream: Shared<OrderStream>,
    catalogs: Vec<Shared<CatalogHistory>>,
    /// A client that fails over among the hub's regions.
    hub: Writer,
    /// A client of each site.
    shops: Vec<Writer>,
    load: Option<Load>,
    /// The task that records `stream`.
    reader: JoinSet<()>,
    /// The tasks that record `catalogs`.
    watchers: JoinSet<()>,
}

#[async_trait(?Send)]
impl Workload for Mutex<Scenario> {
    fn name(&self) -> &'static str {
        "sites"
    }

    async fn act(&self, stage: &mut Stage, name: &str) -> Result<String> {
        let mut it = self.lock().await;
        let time_left = RUN_WITHIN.saturating_sub(it.began.elapsed());
        let played = timeout(time_left, it.play(stage, name)).await;
        let played = played.unwrap_or_else(|_| Err(anyhow!("the run exceeded {RUN_WITHIN:?}")));
        if played.is_err() {
            for site in &it.sites {
                println!("{}: {:?}", site.name, site.status().await);
            }
            for problem in it.stop(stage).await {
                println!("FAILED {problem}");
            }
        }
        played
    }

    /// Each step has run its own check.
    async fn check(&self, _: &Stage, _: &Step) -> Result<String> {
        Ok(String::new())
    }

    async fn finish(&self, stage: &Stage) -> Result<String> {
        let problems = self.lock().await.stop(stage).await;
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(String::new())
    }
}

/// Returns the key of a site's order that the hub deletes during the outage.
fn canceled_order(site: &str) -> String {
    format!("{site}{PRIVATE}-canceled")
}

impl Scenario {
    /// Starts the sites, and connects the clients.
    pub(super) async fn set_up(stage: &Stage, plan: SitesPlan) -> Result<Mutex<Scenario>> {
        let cli = stage.cli()?;
        let (sites, token_ids) = fleet::start_sites(stage.cluster(), &cli, plan.sites).await?;
        let record = Shared::<Record>::default();
        let writer = |name: &str, client: Client| Writer {
            name: name.to_owned(),
            client,
            record: record.clone(),
        };
        let hub = stage.connect(0, permanent_nodes(stage.layout())).await?;
        let hub = writer("hub", hub);
        let shops = Vec::from_iter(sites.iter().map(|it| writer(&it.name, it.client.clone())));
        Ok(Mutex::new(Scenario {
            plan,
            sites,
            token_ids,
            random: Random::new(stage.options.seed),
            began: Instant::now(),
            cut_at: Instant::now(),
            offline: plan.sites / 2,
            record,
            stream: Shared::default(),
            catalogs: Vec::new(),
            hub,
            shops,
            load: None,
            reader: JoinSet::new(),
            watchers: JoinSet::new(),
        }))
    }

    /// Executes a step, and returns the evidence of its check.
    async fn play(&mut self, stage: &mut Stage, name: &str) -> Result<String> {
        match name {
            "outage" => self.cut_off(stage).await,
            "hub_stays_healthy" => self.check_hub(stage).await,
            "dropped_replies" => self.drop_replies().await,
            "faults" => self.kill_processes(stage).await,
            "tombstones_collected" => self.collect_tombstones(stage).await,
            "copies_converge" => self.catch_up(stage).await,
            "orders_arrive_once" => self.check_orders().await,
            "rebalanced" => {
                stage.finish_move().await?;
                retry(async || self.compare_copies(stage).await).await?;
                Ok("the hub has its initial nodes again".to_owned())
            }
            "catalog_history" => self.check_catalogs().await,
            "only_own_keys" => self.check_files(),
            "link_traffic" => self.check_traffic(stage).await,
            "revoked_token" => self.revoke_token(stage).await,
            "rolled_back_site" => self.roll_back(stage).await,
            _ => bail!("the site run does not have a step {name}"),
        }
    }

    /// Starts the hub's stream of orders, and then the writers.
    async fn start_load(&mut self) -> Result<()> {
        self.reader = follow_orders(&self.hub.client, self.stream.clone()).await?;
        self.load = Some(Load::start(&self.hub, &self.shops, &mut self.random));
        Ok(())
    }

    async fn stop_load(&mut self) {
        if let Some(load) = self.load.take() {
            load.stop().await;
        }
    }

    /// Stops the writers and the sites. Describes each panic and each incorrect exit.
    async fn stop(&mut self, stage: &Stage) -> Vec<String> {
        self.load = None;
        // A stopping site waits for open streams.
        self.watchers.shutdown().await;
        fleet::stop_sites(stage.cluster(), &mut self.sites).await
    }

    fn online_sites(&self) -> &[Site] {
        &self.sites[self.offline..]
    }

    /// Writes the initial rows, and waits until the hub and all sites have them.
    async fn seed_rows(&self, stage: &Stage) -> Result<()> {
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
        for site in &self.sites {
            let key = canceled_order(&site.name);
            retry(async || {
                let uploaded = scan(&self.hub.client, ORDERS, &key).await?;
                ensure!(!uploaded.is_empty(), "the hub lacks the order {key}");
                Ok(())
            })
            .await?;
            await_idle(site).await?;
        }
        retry(async || self.compare_copies(stage).await).await?;
        Ok(())
    }

    /// Starts the load and then the outage, and deletes rows that the offline sites hold.
    async fn cut_off(&mut self, stage: &Stage) -> Result<String> {
        self.seed_rows(stage).await.context("setup")?;
        (self.catalogs, self.watchers) = watch_catalogs(&self.shops);
        self.start_load().await?;
        sleep(LOAD_TIME).await;
        let offline = self.sites[..self.offline].iter();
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
        self.cut_at = Instant::now();
        let (offline, all) = (self.offline, self.plan.sites);
        Ok(format!(
            "{offline} of {all} sites are cut off, and accept writes"
        ))
    }

    /// Checks that the hub does not wait for its offline sites.
    async fn check_hub(&self, stage: &Stage) -> Result<String> {
        let stable = retry(async || {
            let streams = [CATALOG, ORDERS].map(|it| self.time_stable_stream(it));
            let delivered = timeout(STABLE_WITHIN, try_join_all(streams)).await;
            delivered.context("a stable stream does not deliver a new write")?
        })
        .await?;
        let stable = stable.into_iter().max().unwrap_or_default();
        let cluster = stage.cluster();
        let mut command = "check".to_owned();
        for (node, client) in stage.target.clients().enumerate() {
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
        let output = stage.succeed(&command).await?;
        let verdict = output.split(['|', '\n']).next().unwrap_or_default().trim();
        Ok(format!(
            "stable after {stable:.1?}; bounded reads succeed; {verdict}"
        ))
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
    async fn drop_replies(&self) -> Result<String> {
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
        Ok(format!(
            "{applied} orders reached the hub, and their replies were dropped"
        ))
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
    async fn kill_processes(&mut self, stage: &mut Stage) -> Result<String> {
        self.sites[0].set_clock(Clock::Offset(SITE_JUMP_MS))?;
        if self.plan.rebalance {
            stage.begin(&Op::ScaleIn).await?;
        }
        let node = stage.layout().nodes_of(1).start;
        let victims = [self.offline - 1, self.offline];
        stage.begin(&Op::Kill(node)).await?;
        for site in victims {
            self.sites[site].kill().await?;
        }
        sleep(DOWN_TIME).await;
        stage.target.act(Action::Start(node)).await?;
        for site in victims {
            self.sites[site].spawn()?;
        }
        for site in [0, victims[0], victims[1]] {
            self.shops[site].sell().await?;
        }
        let mut evidence = format!(
            "killed {}, {} and {}; the clock of {} is a day ahead",
            stage.target.node_name(node),
            self.shops[victims[0]].name,
            self.shops[victims[1]].name,
            self.shops[0].name
        );
        if self.plan.rebalance {
            stage.finish_move().await?;
            evidence += "; removed a node from each region";
        }
        Ok(evidence)
    }

    async fn await_stream(&self, prefix: &str) -> Result<()> {
        retry(async || checks::orders_streamed(&lock(&self.record), &lock(&self.stream), prefix))
            .await
    }

    /// Moves all clocks of the hub forward, and waits until every region has removed the tombstones of all deletes so far.
    async fn collect_tombstones(&mut self, stage: &mut Stage) -> Result<String> {
        // The jump of the clocks empties the hub's history. No order may be uploaded meanwhile, because the reader would miss it.
        self.stop_load().await;
        for site in self.online_sites() {
            await_idle(site).await?;
            self.await_stream(&format!("{}/", site.name)).await?;
        }
        self.reader.shutdown().await;
        let before = retry(async || count_collected(stage).await).await?;
        for node in 0..stage.layout().nodes() {
            let jump = Action::Clock(node, Clock::Offset(HUB_JUMP_MS));
            stage.target.act(jump).await?;
        }
        retry(async || confirm_jump(stage).await).await?;
        let deleted = lock(&self.record).deleted.len();
        let expected = (deleted * stage.layout().regions) as f64;
        let collected = retry(async || {
            let collected = count_collected(stage).await? - before;
            ensure!(
                collected >= expected,
                "the hub's nodes have removed {collected} of {expected} tombstones"
            );
            Ok(collected)
        })
        .await?;
        self.start_load().await?;
        Ok(format!(
            "the regions removed {collected} tombstones of {deleted} rows"
        ))
    }

    /// Heals the links, and waits until all copies equal the hub. Scales the hub out meanwhile, if planned.
    async fn catch_up(&mut self, stage: &mut Stage) -> Result<String> {
        // The first orders of the outage must expire before they are uploaded.
        sleep(ORDER_TTL.saturating_sub(self.cut_at.elapsed())).await;
        if self.plan.rebalance {
            stage.begin(&Op::ScaleOut).await?;
        }
        for site in &self.sites {
            site.heal();
        }
        let healed_at = Instant::now();
        sleep(LOAD_TIME).await;
        self.stop_load().await;
        let rows = retry(async || self.compare_copies(stage).await).await?;
        let (took, limit) = (healed_at.elapsed(), self.plan.converge_within);
        ensure!(
            took <= limit,
            "the copies equal the hub only after {took:.1?}, but the limit is {limit:?}"
        );
        // The comparison includes these two checks.
        let record = lock(&self.record);
        let increments = summarize("increments", record.increments.iter().map(|it| it.outcome));
        print_step(healed_at, &format!("{increments}  counters_add_up"));
        let deleted = format!("none of {} deleted rows has returned", record.deleted.len());
        print_step(healed_at, &format!("{deleted}  rows_stay_deleted"));
        let sites = self.plan.sites;
        Ok(format!(
            "{sites} sites equal the hub's {rows} catalog rows after {took:.1?}"
        ))
    }

    /// Compares all regions and sites with the hub's first node, and that node with the record. Returns the size of the catalog.
    async fn compare_copies(&self, stage: &Stage) -> Result<usize> {
        let first = first_node(&stage.target)?;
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
        let target = &stage.target;
        for node in permanent_nodes(stage.layout()).into_iter().skip(1) {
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

    async fn check_orders(&self) -> Result<String> {
        // A site that still has an unacknowledged page could yet create a second version.
        for site in &self.sites {
            await_idle(site).await?;
        }
        sleep(LOAD_TIME).await;
        self.await_stream("").await?;
        let record = lock(&self.record);
        Ok(summarize("orders", record.orders.values().copied()))
    }

    async fn check_catalogs(&mut self) -> Result<String> {
        // The later steps restart a site, which would wait for the open streams.
        self.watchers.shutdown().await;
        self.reader.shutdown().await;
        let mut scans = 0;
        for (shop, history) in self.shops.iter().zip(&self.catalogs) {
            let history = lock(history);
            history.check(&shop.name)?;
            scans += history.scans;
        }
        Ok(format!(
            "in {scans} scans, no live row was missing and no row returned"
        ))
    }

    fn check_files(&self) -> Result<String> {
        let names: Vec<String> = self.shops.iter().map(|it| it.name.clone()).collect();
        for site in &self.sites {
            checks::only_own_keys(&site.name, &site.stored_names(&names, PRIVATE)?)?;
        }
        let count = names.len();
        Ok(format!("the files of {count} sites have only their keys"))
    }

    async fn check_traffic(&self, stage: &Stage) -> Result<String> {
        let (hub, site) = (first_node(&stage.target)?, &self.sites[0]);
        let mut flows = Vec::new();
        for flow in [Flow::Download, Flow::Upload] {
            let traffic = fleet::measure_short_outage(hub, site, flow, SHORT_OUTAGE_ROWS).await?;
            let (ratio, limit) = (traffic.ratio(), Traffic::RATIO_MAX);
            let evidence = format!(
                "{flow:?} of {}: {ratio:.2} bytes for each of {} changed bytes",
                site.name, traffic.changed_bytes
            );
            ensure!(ratio <= limit, "{evidence}, but the limit is {limit}");
            flows.push(evidence);
        }
        Ok(flows.join("; "))
    }

    /// Revokes the first site's token, and checks that the site can neither upload nor download.
    async fn revoke_token(&self, stage: &Stage) -> Result<String> {
        let (site, witness) = (&self.sites[0], &self.sites[1]);
        let before = uploaded_rows(stage).await?;
        let (name, id) = (&site.name, &self.token_ids[0]);
        let command = format!("access token {name} --revoke {id}");
        // The site's state decides, because the command also fails if an earlier attempt took effect.
        let output = stage.cli()?.run(&command).await;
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
        checks::same_rows(&place, &before, &uploaded_rows(stage).await?)?;
        Ok(format!(
            "{name} is rejected after {took:.1?}, and exchanges no more rows"
        ))
    }

    /// Restarts the second site on an old copy of its data, and checks that its writes do not reach the hub.
    async fn roll_back(&mut self, stage: &Stage) -> Result<String> {
        let shop = self.shops[1].clone();
        let site = &mut self.sites[1];
        site.stop().await?;
        site.save_data()?;
        site.spawn()?;
        let key = retry(async || Ok(shop.order().await?)).await?;
        let before = retry(async || {
            let rows = uploaded_rows(stage).await?;
            ensure!(rows.contains_key(&key), "the hub lacks the order {key}");
            Ok(rows)
        })
        .await?;

        let site = &mut self.sites[1];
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
        checks::same_rows(&place, &before, &uploaded_rows(stage).await?)?;
        Ok(format!(
            "{name} reports SITE_DIVERGED, and the hub is unchanged"
        ))
    }
}

/// Makes the hub adopt the jump of its clocks, which it would otherwise ignore for an hour.
async fn confirm_jump(stage: &Stage) -> Result<()> {
    let admin = stage.admin(0).await?;
    let jumped_ms = UNIX_EPOCH.elapsed()?.as_millis() as i64 + HUB_JUMP_MS;
    // The hub's time decides, because the call also fails if an earlier attempt took effect.
    let reply = admin.confirm_time(jumped_ms as u64).await;
    let behind_ms = jumped_ms - Hlc(admin.status().await?.server_hlc).ms() as i64;
    ensure!(
        behind_ms < HUB_JUMP_MS / 2,
        "the hub has not adopted the jump: {reply:?}"
    );
    Ok(())
}

/// Returns the number of tombstones that the permanent nodes have removed since they started.
async fn count_collected(stage: &Stage) -> Result<f64> {
    let (target, mut sum) = (&stage.target, 0.0);
    let labels = ["note=\"deletion_forgotten\""];
    for node in permanent_nodes(stage.layout()) {
        let count = target.metric(node, "hansa_notes_total", &labels).await;
        sum += count.context("a hub node does not serve its metrics")?;
    }
    Ok(sum)
}

/// Returns all rows at the hub that sites can write. Orders and counters have different keys.
async fn uploaded_rows(stage: &Stage) -> Result<Rows> {
    let hub = first_node(&stage.target)?;
    retry(async || {
        let mut rows = scan(hub, ORDERS, "").await?;
        rows.extend(scan(hub, STOCK, "").await?);
        Ok(rows)
    })
    .await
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
