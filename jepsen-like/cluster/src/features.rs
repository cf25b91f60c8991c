//! The feature run: real processes with TLS, access rules, a restricted keyspace, change streams, a consumer and a backup, taken
//! through routine operations and faults.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`plan`] | The cluster and the steps of a run |
//! | [`scenario`] | Executes a step, and then waits until all properties hold |
//! | [`scaling`] | Removes and adds nodes during a fault |
//! | [`faults`] | The steps that the transaction, index and DynamoDB runs share |
//! | [`checks`] | The properties, as pure functions |
//! | [`clients`] | Writers, readers and access probes that run in the background |
//! | [`cli`] | Operator commands, and retries |
//! | [`sdk`] | The SDK run, which has its own steps, clients and properties on the same cluster |
//! | [`sites`] | The site run, which tests edge sites and their hub |
//! | [`transactions`] | The transaction run, which tests transactions across keys |
//! | [`indexes`] | The index run, which tests secondary indexes, unique values and strong scans |
//! | [`dynamodb`] | The DynamoDB run, which tests the DynamoDB endpoint |
//! | [`alarms`] | The alarm run, which tests the self-check |

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_jepsen_check::nemesis::Layout;

use crate::cluster::{Cluster, Spec, data};
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

pub(crate) mod alarms;
mod checks;
mod cli;
mod clients;
pub(crate) mod dynamodb;
mod faults;
pub(crate) mod indexes;
mod plan;
mod scaling;
mod scenario;
pub(crate) mod sdk;
pub(crate) mod sites;
pub(crate) mod transactions;

use checks::{Record, Scope};
use cli::{Cli, retry};
use clients::{Shared, lock};
use plan::{BACKUP, CLUSTER, KEYSPACES, LAYOUT, ORDERS, PATIENTS};
use scenario::Scenario;

/// The directory of the cluster into which the backup is restored.
const RESTORED: &str = "restored";

/// The file that lists every write and its outcome.
const WRITES: &str = "writes.txt";

/// The round trip between any two regions. It is short because the run does not measure latency.
const ROUND_TRIP: Duration = Duration::from_millis(20);

/// The options of a run.
#[derive(Debug)]
pub(crate) struct Options {
    /// Selects the random steps, and the requests of the SDK, transaction, index and DynamoDB runs.
    pub(crate) seed: u64,
    /// The number of random steps that follow the fixed steps.
    pub(crate) random_steps: usize,
    /// The `hansa` binary, or `None` for the binary next to this program.
    pub(crate) program: Option<PathBuf>,
    /// The mutant to enable in the nodes.
    pub(crate) mutant: Option<String>,
    /// The output directory.
    pub(crate) folder: PathBuf,
    /// Whether to delete the previous run in the output directory.
    pub(crate) replace: bool,
}

impl Options {
    fn spec(&self, name: &str, layout: Layout) -> Spec {
        Spec {
            program: self.program.clone(),
            folder: Some(self.folder.join(name)),
            secure: true,
            mutant: self.mutant.clone(),
            ..Spec::new(layout).with_round_trip(ROUND_TRIP)
        }
    }

    async fn start_cluster(
        &self,
        name: &str,
        layout: Layout,
        keyspaces: &str,
    ) -> Result<HansaTarget> {
        let spec = self.spec(name, layout);
        HansaTarget::attach(Cluster::start_with(spec, Some(keyspaces)).await?).await
    }

    fn prepare_folder(&self) -> Result<()> {
        for name in [CLUSTER, RESTORED, BACKUP] {
            let path = self.folder.join(name);
            ensure!(
                self.replace || !path.exists(),
                "{} already exists: overwrite the previous run with --replace, or choose another directory with --out",
                path.display()
            );
            data::wipe(&path)?;
        }
        Ok(())
    }
}

/// Runs all steps and prints a line for each. Stops at the first failure. Returns whether the run passed.
///
/// # Errors
/// Fails if the output directory cannot be used or the first cluster does not start.
pub(crate) async fn run(options: &Options) -> Result<bool> {
    options.prepare_folder()?;
    let mut target = options.start_cluster(CLUSTER, LAYOUT, KEYSPACES).await?;
    let record = Shared::<Record>::default();
    let played = play(options, &mut target, &record).await;
    let passed = finish(options, target, played).await;
    let record = lock(&record).clone();
    let lines = record.writes.iter().map(|it| format!("{it:?}\n"));
    fs::write(options.folder.join(WRITES), lines.collect::<String>())?;
    if !passed {
        return Ok(false);
    }
    let began = Instant::now();
    let check = async |target: &HansaTarget| restore(options, target, &record).await;
    let passed = check_restore(options, KEYSPACES, check).await;
    if passed {
        print_step("Restore", began, record.backed_up);
    }
    Ok(passed)
}

async fn play(options: &Options, target: &mut HansaTarget, record: &Shared<Record>) -> Result<()> {
    let scenario = Scenario::set_up(target, &options.folder, record.clone()).await;
    let mut scenario = scenario.context("Setup")?;
    for step in plan::steps(options.seed, options.random_steps) {
        let (name, began) = (format!("{step:?}"), Instant::now());
        let first_write = lock(record).writes.len();
        let played = scenario.play(&step).await;
        played.with_context(|| format!("{name}, which began at write {first_write}"))?;
        print_step(&name, began, lock(record).writes.len() - first_write);
    }
    Ok(())
}

fn print_step(name: &str, began: Instant, writes: usize) {
    let seconds = began.elapsed().as_secs_f64();
    println!("ok {seconds:>6.1} s {writes:>6} writes  {name}");
}

/// Runs `restore` on an empty cluster with one node per region. Prints a failure, and returns whether nothing failed.
async fn check_restore(
    options: &Options,
    keyspaces: &str,
    restore: impl AsyncFnOnce(&HansaTarget) -> Result<()>,
) -> bool {
    let layout = Layout {
        nodes_per_region: 1,
        ..LAYOUT
    };
    match options.start_cluster(RESTORED, layout, keyspaces).await {
        Ok(target) => {
            let restored = restore(&target).await;
            finish(options, target, restored.context("Restore")).await
        }
        Err(error) => {
            println!("FAILED Restore: {error:#}");
            false
        }
    }
}

/// Restores the backup into an empty cluster, and checks that it has every write that preceded the backup.
async fn restore(options: &Options, target: &HansaTarget, record: &Record) -> Result<()> {
    let cli = Cli::new(target.cluster(), &options.folder)?;
    cli.succeed(&format!("backup restore {BACKUP}")).await?;
    let client = target.clients().next().context("no node")?;
    for keyspace in [ORDERS, PATIENTS] {
        let scope = Scope {
            keyspace,
            strong_only: false,
            writes: 0..record.backed_up,
        };
        retry(async || {
            let keys = clients::scan(client, keyspace).await?;
            Ok(checks::backup(record, &scope, &keys)?)
        })
        .await?;
    }
    scenario::check_stores(target.cluster(), &cli).await
}

/// Stops a cluster. After a failure, first prints the error and the state of the nodes. Returns whether nothing failed.
async fn finish(options: &Options, target: HansaTarget, outcome: Result<()>) -> bool {
    if let Err(error) = &outcome {
        println!("FAILED {error:#}");
        print_state(options, target.cluster()).await;
    }
    let problems = target.stop().await;
    for problem in &problems {
        println!("FAILED {problem}");
    }
    outcome.is_ok() && problems.is_empty()
}

async fn print_state(options: &Options, cluster: &Cluster) {
    if let Ok(cli) = Cli::new(cluster, &options.folder) {
        for command in ["status", "topology status", "consumer list"] {
            let output = cli.run(command).await;
            let output = output.unwrap_or_else(|error| format!("{error:#}"));
            println!("$ hansa {command}\n{output}");
        }
    }
    for node in 0..cluster.layout().nodes() {
        let name = cluster.spec().node_name(node);
        println!("the log of {name} ends with{}", cluster.log_end(node));
    }
}
