//! The transaction run: the list-append and bank workloads through the SDK, during faults and rebalancing.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`plan`] | The rows, and the steps that a seed selects |
//! | [`log`] | The history that the clients record, and its counts of commits |
//! | [`load`] | The clients |
//! | [`ledger`] | Compares the bank's rows with the history |
//! | [`backup`] | Runs a continuous backup, and checks the bank at restored times |

use std::cell::Cell;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use hansa_consistency::availability::Feature;
use hansa_jepsen_check::transactions::{Access, BankWorkload, Body, ListWorkload, Outcome};
use tonic::async_trait;

use super::Options;
use super::cli::retry;
use super::clients::{connect_apps, lock};
use super::runner::{self, Control, Plan, Restore, Stage, Step, Workload};
use crate::cluster::process::Process;
use crate::dynamodb::AccessKey;
use crate::target::Target as _;

mod backup;
mod ledger;
mod load;
mod log;
pub(super) mod plan;

use backup::Backup;
use ledger::Ledger;
use load::{App, Method};
use log::{Kind, Log};
use plan::{ACCOUNTS, KEYSPACES, Row};

/// The number of lists in use at a time. It is small, so that concurrent transactions often conflict.
const ACTIVE_LISTS: u64 = 8;

/// The number of attempted appends after which a list is replaced.
const APPENDS_PER_LIST: u64 = 32;

/// The number of rows that the final check writes concurrently.
const CONCURRENT_REWRITES: usize = 16;

/// The history file, inside the output directory.
const HISTORY: &str = "history.jsonl";

/// The options of the point-in-time restores.
#[derive(Clone, Debug)]
pub(crate) struct Restores {
    /// The absolute path of `hansa-sink`.
    pub(crate) program: PathBuf,
    /// The number of times to restore.
    pub(crate) count: usize,
}

/// Runs all steps, as [`runner::run`] describes.
pub(crate) async fn run(options: &Options, restores: Option<&Restores>) -> Result<bool> {
    let mut plan = Plan::new(options, plan::keyspaces());
    plan.spec.clocks = true;
    let steps = plan::steps(options.seed, options.random_steps);
    let set_up = async |stage: &Stage| Transactions::set_up(stage, restores).await;
    runner::run(options, plan, steps, set_up).await
}

pub(super) struct Transactions {
    log: Arc<Log>,
    apps: Vec<App>,
    lists: Mutex<ListWorkload>,
    backup: Option<(Backup, Process)>,
    /// The position in the history, and the time, at which the current step began.
    step_began: Cell<(usize, Duration)>,
}

impl Transactions {
    /// Connects a client to each node, opens the accounts, and starts the backup.
    pub(super) async fn set_up(stage: &Stage, restores: Option<&Restores>) -> Result<Transactions> {
        let log = Arc::new(Log::new());
        let apps = connect(stage, &log).await?;
        retry(async || {
            // The condition keeps a late attempt from resetting the balances, and the snapshot fails until an attempt has committed.
            let balance = BankWorkload::OPENING_BALANCE;
            let items = (0..ACCOUNTS).map(|it| Row::Account(it).item().if_absent().add(balance));
            let opened = apps[0].client.transact().items(items).await;
            apps[0]
                .snapshot()
                .await
                .with_context(|| format!("opening the accounts gave {opened:?}"))
        })
        .await?;
        let backup = match restores {
            Some(restores) => Some(
                Backup::start(stage, restores, &log)
                    .await
                    .context("Backup")?,
            ),
            None => None,
        };
        let lists = ListWorkload::new(stage.options.seed, ACTIVE_LISTS, APPENDS_PER_LIST);
        Ok(Transactions {
            log,
            apps,
            lists: Mutex::new(lists),
            backup,
            step_began: Cell::default(),
        })
    }
}

#[async_trait(?Send)]
impl Workload for Transactions {
    fn name(&self) -> &'static str {
        "transactions"
    }

    async fn load(&self, control: &Control) -> Result<()> {
        self.step_began.set((self.log.begun(), self.log.now()));
        let commits = Kind::CHECKED.map(|it| {
            control.paced_activity(
                format!("the transactions of kind {it:?}"),
                Feature::Transaction,
            )
        });
        let clients = self
            .apps
            .iter()
            .map(|it| it.keep_sending(control, &self.lists, &commits));
        try_join_all(clients).await.map(drop)
    }

    async fn check(&self, _: &Stage, step: &Step) -> Result<String> {
        let (first, began) = self.step_began.get();
        if step.lost_disks().next().is_some() {
            lock(&self.log.disk_losses).push(began..self.log.now());
        }
        let checked = self.log.check();
        checked.with_context(|| format!("from line {} of {HISTORY}", first + 1))?;
        Ok(self.log.summary(first))
    }

    /// Writes and reads the rows a last time, and compares every region's rows with the history.
    async fn finish(&self, stage: &Stage) -> Result<String> {
        let first = self.log.begun();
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
        for (node, client) in stage.target.clients().enumerate() {
            let checked = retry(async || {
                let ledger = Ledger::scan(client, &KEYSPACES).await?;
                ledger.check(&self.log.history(), u64::MAX, u64::MAX)
            });
            checked
                .await
                .with_context(|| format!("a scan at {}", stage.target.node_name(node)))?;
        }
        self.log.check()?;
        if let Some((backup, _)) = &self.backup {
            backup.catch_up().await.context("Backup")?;
        }
        Ok(self.log.summary(first))
    }

    async fn resume(&mut self, stage: &Stage, _: &AccessKey) -> Result<()> {
        self.apps = connect(stage, &self.log).await?;
        Ok(())
    }

    fn save(&self, folder: &Path) -> Result<()> {
        // An anomaly can be the reason for a failure that has prevented the checks.
        if let Err(anomaly) = self.log.check() {
            println!("{HISTORY}: {anomaly}");
        }
        Ok(self
            .log
            .history()
            .write(File::create(folder.join(HISTORY))?)?)
    }

    fn into_restore(self: Box<Self>, _: Options) -> Option<Restore> {
        let (backup, _) = self.backup?;
        Some(Box::pin(async move { backup.check_restores().await }))
    }
}

async fn connect(stage: &Stage, log: &Arc<Log>) -> Result<Vec<App>> {
    let clients = connect_apps(stage, KEYSPACES[0]).await?;
    let app = |node: usize| App {
        number: node as u64,
        client: clients[node].clone(),
        second_client: clients[(node + stage.layout().nodes_per_region) % clients.len()].clone(),
        log: Arc::clone(log),
    };
    Ok((0..clients.len()).map(app).collect())
}

async fn await_unlocked(app: &App, row: Row) -> Result<()> {
    let written = retry(async || app.rewrite(row).await).await;
    written.with_context(|| format!("VIOLATED no_lock_remains: cannot write {}", row.key()))
}
