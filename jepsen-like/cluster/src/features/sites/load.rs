//! The clients of a site run. Background tasks stop when their `JoinSet` is dropped.
//!
//! Writes have no request IDs, because the run moves the servers' clocks further than the lifetime of an ID.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_client::{Applied, ChangeKind, Changes, Client, Consistency, Error, Written};
use hansa_jepsen_check::random::Random;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checks::{CatalogHistory, Increment, OrderStream, Outcome, Record, SHARED, live_keys};
use super::fleet::{CATALOG, ORDERS, STOCK};
use crate::features::cli::{RETRY_PAUSE, retry};
use crate::features::clients::{Shared, lock, scan, spawn, text};

/// Follows the site's name in the keys and values that belong to one site. It has no repeated part, so compression leaves its first
/// occurrence intact.
pub(super) const PRIVATE: &str = "/Zq7Xv2Kp9Wm4";

/// The time to live of an order at its site.
pub(super) const ORDER_TTL: Duration = Duration::from_secs(20);

/// The number of shared counters.
pub(super) const COUNTERS: u64 = 3;

/// The largest amount of an increment. With a wide range, an increment with an unknown outcome rarely hides a wrong total.
const AMOUNT_MAX: u64 = 1000;

/// The time between two orders of all sites together. The total rate is constant, because all processes share one machine.
const ORDER_INTERVAL: Duration = Duration::from_millis(200);

/// The time between two writes at the hub, for each site that must download them.
const HUB_INTERVAL: Duration = Duration::from_millis(50);

/// The time between two scans of a catalog, for all sites together.
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// The interval at which a pausing writer checks whether it must stop.
const STOP_POLL: Duration = Duration::from_millis(50);

/// A client of one site or of the hub, which records its writes.
#[derive(Clone)]
pub(super) struct Writer {
    pub(super) name: String,
    pub(super) client: Client,
    pub(super) record: Shared<Record>,
}

fn outcome(written: &Result<Written, Error>) -> Outcome {
    match written {
        Ok(_) => Outcome::Acknowledged,
        Err(error) if error.applied() == Applied::No => Outcome::Rejected,
        Err(_) => Outcome::Unknown,
    }
}

impl Writer {
    /// Writes a new order at a site, and returns its key.
    pub(super) async fn order(&self) -> Result<String, Error> {
        let key = {
            let mut record = lock(&self.record);
            let key = format!("{}{PRIVATE}-{}", self.name, record.orders.len());
            record.orders.insert(key.clone(), Outcome::Unknown);
            key
        };
        let put = self.client.put(ORDERS, key.as_str(), key.clone());
        let put = put.level(Consistency::Eventual).ttl(ORDER_TTL);
        let written = put.without_request_id().await;
        let result = outcome(&written);
        lock(&self.record).orders.insert(key.clone(), result);
        written.map(|_| key)
    }

    /// Changes a shared counter.
    pub(super) async fn increment(&self, counter: u64, amount: i64) -> Result<(), Error> {
        let key = format!("{SHARED}item-{counter}");
        let index = {
            let mut record = lock(&self.record);
            record.increments.push(Increment {
                key: key.clone(),
                amount,
                outcome: Outcome::Unknown,
            });
            record.increments.len() - 1
        };
        let call = self.client.increment(STOCK, key, amount);
        let written = call.level(Consistency::Eventual).without_request_id().await;
        lock(&self.record).increments[index].outcome = outcome(&written);
        written.map(drop)
    }

    /// Writes an order and changes a counter at a site. Repeats each write until it is acknowledged.
    pub(super) async fn sell(&self) -> Result<()> {
        let failure = || format!("{} does not accept writes", self.name);
        let ordered = retry(async || Ok(self.order().await?)).await;
        ordered.with_context(failure)?;
        let counted = retry(async || Ok(self.increment(0, -1).await?)).await;
        counted.with_context(failure)
    }

    /// Writes a catalog row at the hub. Strong writes keep their order when the client fails over.
    pub(super) async fn put(&self, key: &str, value: String) -> Result<()> {
        let put = self.client.put(CATALOG, key, value);
        let written = put.level(Consistency::Strong).without_request_id().await;
        written.with_context(|| format!("cannot write {key} at the hub"))?;
        Ok(())
    }

    /// Deletes a row at the hub.
    pub(super) async fn delete(&self, keyspace: &str, key: &str) -> Result<()> {
        let delete = self.client.delete(keyspace, key);
        let written = delete.level(Consistency::Strong).without_request_id().await;
        written.with_context(|| format!("cannot delete {key} at the hub"))?;
        lock(&self.record).deleted.insert(key.to_owned());
        Ok(())
    }

    /// Changes a random counter. A failure is expected during faults, and is in the record.
    async fn increment_randomly(&self, random: &mut Random) {
        let size = random.between(1, AMOUNT_MAX) as i64;
        let amount = if random.chance(500) { size } else { -size };
        let _ = self.increment(random.below(COUNTERS), amount).await;
    }

    async fn keep_selling(self, mut random: Random, pace: Pace) {
        while pace.pause(&mut random).await {
            let _ = self.order().await;
            if random.chance(500) {
                self.increment_randomly(&mut random).await;
            }
        }
    }

    async fn keep_editing(self, mut random: Random, pace: Pace) {
        let live: Vec<String> = live_keys().collect();
        // Only a row whose put was acknowledged is deleted, because any other put could be applied after the delete.
        let mut offer: Option<String> = None;
        while pace.pause(&mut random).await {
            let number = random.below(1 << 60);
            match random.below(4) {
                0 => self.increment_randomly(&mut random).await,
                1 => {
                    let key = &live[number as usize % live.len()];
                    let _ = self.put(key, number.to_string()).await;
                }
                _ => match offer.take() {
                    Some(key) => {
                        let _ = self.delete(CATALOG, &key).await;
                    }
                    None => {
                        let key = format!("{SHARED}offer-{number}");
                        let is_written = self.put(&key, number.to_string()).await.is_ok();
                        offer = is_written.then_some(key);
                    }
                },
            }
        }
    }
}

/// The rate of one writer, and its signal to stop.
struct Pace {
    mean_pause: Duration,
    is_stopped: Arc<AtomicBool>,
}

impl Pace {
    /// Pauses for a random time. Returns false if the writer must stop.
    async fn pause(&self, random: &mut Random) -> bool {
        let until = Instant::now() + self.mean_pause * random.below(200) as u32 / 100;
        while !self.is_stopped.load(Ordering::Relaxed) {
            if Instant::now() >= until {
                return true;
            }
            sleep(STOP_POLL).await;
        }
        false
    }
}

/// The writers of the hub and of all sites.
pub(super) struct Load {
    tasks: JoinSet<()>,
    is_stopped: Arc<AtomicBool>,
}

impl Load {
    pub(super) fn start(hub: &Writer, sites: &[Writer], random: &mut Random) -> Load {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let pace = |interval: Duration| Pace {
            mean_pause: interval * sites.len() as u32,
            is_stopped: is_stopped.clone(),
        };
        let mut fork = || Random::new(random.below(1 << 60));
        let mut tasks = JoinSet::new();
        tasks.spawn(hub.clone().keep_editing(fork(), pace(HUB_INTERVAL)));
        for site in sites {
            tasks.spawn(site.clone().keep_selling(fork(), pace(ORDER_INTERVAL)));
        }
        Load { tasks, is_stopped }
    }

    /// Waits for the writes in flight, so that stopping does not add unknown outcomes.
    pub(super) async fn stop(self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.tasks.join_all().await;
    }
}

/// Records the hub's stream of orders from now on.
pub(super) async fn follow_orders(hub: &Client, seen: Shared<OrderStream>) -> Result<JoinSet<()>> {
    let stream = retry(async || {
        let mut stream = hub.changes(ORDERS);
        stream.next().await.context("the stream ended")??;
        Ok(stream)
    })
    .await
    .context("cannot start the hub's stream of orders")?;
    Ok(spawn(record_orders(stream, seen)))
}

async fn record_orders(mut stream: Changes, seen: Shared<OrderStream>) {
    while let Some(page) = stream.next().await {
        let mut seen = lock(&seen);
        match page {
            Ok(page) => {
                for change in page.changes.iter().filter(|it| it.kind == ChangeKind::Put) {
                    let etags = seen.etags.entry(text(&change.key)).or_default();
                    etags.insert(change.etag.to_string());
                }
            }
            Err(error) if Changes::goes_on_after(&error) => {}
            Err(error) => seen.error = Some(error.to_string()),
        }
    }
}

/// Records the history of each site's catalog from now on.
pub(super) fn watch_catalogs(sites: &[Writer]) -> (Vec<Shared<CatalogHistory>>, JoinSet<()>) {
    let pause = SCAN_INTERVAL * sites.len() as u32;
    let (mut histories, mut tasks) = (Vec::new(), JoinSet::new());
    for site in sites {
        let history = Shared::<CatalogHistory>::default();
        tasks.spawn(record_scans(site.client.clone(), pause, history.clone()));
        tasks.spawn(record_deletes(site.client.clone(), history.clone()));
        histories.push(history);
    }
    (histories, tasks)
}

async fn record_scans(site: Client, pause: Duration, history: Shared<CatalogHistory>) {
    loop {
        // A scan fails while the site is down.
        if let Ok(rows) = scan(&site, CATALOG, SHARED).await {
            lock(&history).record_scan(&rows);
        }
        sleep(pause).await;
    }
}

async fn record_deletes(site: Client, history: Shared<CatalogHistory>) {
    // A jump of the site's clock can end the stream.
    loop {
        let mut stream = site.changes(CATALOG).keys_only();
        while let Some(page) = stream.next().await {
            let changes = page.map(|it| it.changes).unwrap_or_default();
            for change in changes.iter().filter(|it| it.kind == ChangeKind::Delete) {
                lock(&history).record_delete(&text(&change.key));
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}
