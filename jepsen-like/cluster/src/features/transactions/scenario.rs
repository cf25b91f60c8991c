//! Executes the steps of a transaction run, and checks the final state.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::transactions::{Access, BankWorkload, Body, ListWorkload, Outcome};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::ledger::Ledger;
use super::load::{App, Method};
use super::log::Log;
use super::plan::{ACCOUNTS, KEYSPACES, Row};
use crate::cluster::Cluster;
use crate::features::Options;
use crate::features::cli::{Cli, PATIENCE, retry};
use crate::features::clients::{Shared, connect_apps, lock};
use crate::features::faults::{self, FAULT_TIME, Step};
use crate::features::plan::LAYOUT;
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

/// The number of lists in use at a time. It is small, so that concurrent transactions often conflict.
const ACTIVE_LISTS: u64 = 8;

/// The number of attempted appends after which a list is replaced.
const APPENDS_PER_LIST: u64 = 32;

/// The number of rows that the final check writes concurrently.
const CONCURRENT_REWRITES: usize = 16;

/// A cluster with its clients.
pub(super) struct Scenario<'a> {
    target: &'a mut HansaTarget,
    cli: Cli,
    log: &'a Log,
    apps: Vec<App>,
    lists: Shared<ListWorkload>,
    load: JoinSet<()>,
    stops: Arc<AtomicBool>,
}

impl<'a> Scenario<'a> {
    /// Applies the access rules, connects a client to each node, and opens the accounts.
    pub(super) async fn set_up(
        target: &'a mut HansaTarget,
        options: &Options,
        log: &'a Arc<Log>,
    ) -> Result<Scenario<'a>> {
        let cli = Cli::new(target.cluster(), &options.folder)?;
        let clients = connect_apps(target.cluster(), &cli, &options.folder, KEYSPACES[0]).await?;
        let app = |node: usize| App {
            number: node as u64,
            client: clients[node].clone(),
            second_client: clients[(node + LAYOUT.nodes_per_region) % clients.len()].clone(),
            log: Arc::clone(log),
        };
        let apps: Vec<App> = (0..clients.len()).map(app).collect();
        retry(async || {
            // The condition keeps a late attempt from resetting the balances, and the snapshot fails until an attempt has committed.
            let balance = BankWorkload::OPENING_BALANCE;
            let items = (0..ACCOUNTS).map(|it| Row::Account(it).item().if_absent().add(balance));
            let opened = clients[0].transact().items(items).await;
            apps[0]
                .snapshot()
                .await
                .with_context(|| format!("opening the accounts gave {opened:?}"))
        })
        .await?;
        let lists = ListWorkload::new(options.seed, ACTIVE_LISTS, APPENDS_PER_LIST);
        Ok(Scenario {
            target,
            cli,
            log,
            apps,
            lists: Arc::new(Mutex::new(lists)),
            load: JoinSet::new(),
            stops: Arc::default(),
        })
    }

    pub(super) fn cluster(&self) -> &Cluster {
        self.target.cluster()
    }

    pub(super) fn start_load(&mut self, seed: u64) {
        let mut seeds = Random::new(seed);
        for app in &self.apps {
            let (lists, stops) = (Arc::clone(&self.lists), Arc::clone(&self.stops));
            self.load.spawn(
                app.clone()
                    .keep_sending(lists, seeds.below(u64::MAX), stops),
            );
        }
    }

    /// Executes a step under load, and waits until the cluster has recovered.
    pub(super) async fn play(&mut self, step: Step) -> Result<()> {
        let log = self.log;
        await_commits(log, log.begun())
            .await
            .context("without a fault")?;
        let began = log.now();
        if step == Step::Finish {
            self.finish().await?;
        }
        faults::execute(self.target, &self.cli, step, hold_fault(log)).await?;
        faults::await_recovery(self.target, step).await?;
        if matches!(step, Step::LoseDisk(_)) {
            lock(&log.disk_losses).push(began..log.now());
        }
        Ok(())
    }

    /// Stops the load, writes and reads the rows a last time, and compares every region's rows with the history.
    async fn finish(&mut self) -> Result<()> {
        self.stops.store(true, Ordering::Relaxed);
        let stopped = timeout(PATIENCE, std::mem::take(&mut self.load).join_all());
        stopped.await.context("a call has outlived its deadline")?;
        let keys = lock(&self.lists).keys();
        let mut rows: Vec<Row> = keys.clone().map(Row::List).collect();
        rows.extend((0..ACCOUNTS).map(Row::Account));
        for (position, it) in self.log.history().transactions.iter().enumerate() {
            // The ledger shows whether the tallies of the other transfers were written.
            if matches!(it.body, Body::Transfer(_)) && it.outcome != Outcome::Ok {
                rows.push(Row::Tally(position as u64));
            }
        }
        for (rows, app) in rows
            .chunks(CONCURRENT_REWRITES)
            .zip(self.apps.iter().cycle())
        {
            try_join_all(rows.iter().map(|it| await_unlocked(app, *it))).await?;
        }
        for (key, app) in keys.zip(self.apps.iter().cycle()) {
            let read = Body::Lists(vec![Access {
                key,
                append: None,
                read: None,
            }]);
            retry(async || app.execute(read.clone(), Method::Plain).await).await?;
        }
        retry(async || self.apps[0].snapshot().await).await?;
        for (node, client) in self.target.clients().enumerate() {
            let checked = retry(async || {
                let ledger = Ledger::scan(client, &KEYSPACES).await?;
                ledger.check(&self.log.history(), u64::MAX, u64::MAX)
            });
            checked
                .await
                .with_context(|| format!("a scan at {}", self.target.node_name(node)))?;
        }
        Ok(())
    }
}

async fn await_unlocked(app: &App, row: Row) -> Result<()> {
    let written = retry(async || app.rewrite(row).await).await;
    written.with_context(|| format!("VIOLATED no_lock_remains: cannot write {}", row.key()))
}

/// Waits until transactions have both begun and committed during the current fault.
async fn hold_fault(log: &Log) -> Result<()> {
    let first = log.begun();
    sleep(FAULT_TIME).await;
    await_commits(log, first).await.context("during the fault")
}

async fn await_commits(log: &Log, first: usize) -> Result<()> {
    retry(async || {
        let counts = log.counts(first);
        ensure!(
            counts.fewest_commits() > 0,
            "VIOLATED commits_continue: only {counts}"
        );
        Ok(())
    })
    .await
}
