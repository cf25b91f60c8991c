//! The alarm run: the self-check must stay silent during faults, and must report a broken rule quickly.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_client::Certs;
use tokio::time::sleep;

use super::cli::{Cli, retry};
use super::faults::{self, Step};
use super::plan::{CLUSTER, Fault, LAYOUT};
use super::{Options, finish};
use crate::cluster::{Cluster, Spec};
use crate::self_check::results::Results;
use crate::self_check::{self, Token};
use crate::target::hansa::HansaTarget;

const KEYSPACE: &str = "[[keyspaces]]\nname = \"self_check\"\ntype = \"map\"\nttl = \"5m\"\nreplicas = 1\nshards = 4\n";

/// The permissions that the manual lists.
const ACCESS_RULES: &str = r#"
roles.checker = [{ may = ["get", "put", "update"], keyspace = "self_check" }, { may = ["status"] }]
users.checker = { roles = ["checker"] }
"#;

const FIXED_STEPS: [Step; 4] = [
    Step::Fault(Fault::Cut(0)),
    Step::LoseDisk(2),
    Step::Pause(5),
    Step::KillAll,
];

/// A fault outlasts the deadline of a request.
const FAULT_TIME: Duration = Duration::from_secs(7);

/// The time in which the self-check must report a mutant, at its default rate.
const ALARM_WITHIN: Duration = Duration::from_secs(60);

/// The requests per second during faults. More probes have more chances to raise a false alarm.
const FAULT_RATE: u32 = 25;

/// Returns whether the run passed. With a mutant, that requires an alarm.
///
/// # Errors
/// Fails if the output directory cannot be used or the cluster does not start.
pub(crate) async fn run(options: &Options) -> Result<bool> {
    options.prepare_folder()?;
    let spec = Spec {
        clocks: options.random_steps > 0,
        ..options.spec(CLUSTER, LAYOUT)
    };
    let spec = spec.with_round_trip(Duration::from_millis(90));
    let mut target = HansaTarget::attach(Cluster::start_with(spec, Some(KEYSPACE)).await?).await?;
    let played = play(options, &mut target).await;
    Ok(finish(options, target, played).await)
}

async fn play(options: &Options, target: &mut HansaTarget) -> Result<()> {
    let cli = Cli::new(target.cluster(), &options.folder)?;
    fs::write(options.folder.join("access.toml"), ACCESS_RULES)?;
    cli.succeed("access apply access.toml --yes").await?;
    let check = self_check::Options {
        endpoints: vec![target.cluster().url(0)],
        certs: Some(Certs::new(target.cluster().certs_folder())),
        token: Some(Token::Text(cli.token("checker").await?.secret)),
        keyspace: "self_check".to_owned(),
        rate: if options.mutant.is_some() {
            self_check::DEFAULT_RATE
        } else {
            FAULT_RATE
        },
    };
    let results = Results::new(&options.folder.join(CLUSTER), 100)?;
    let (began, mut played) = (Instant::now(), Ok(()));
    let steps = async {
        played = match options.mutant {
            Some(_) => await_alarm(&results, began).await,
            None => inject_faults(options, target, &cli, &results).await,
        };
    };
    self_check::run(&check, &results, steps).await?;
    println!(
        "after {} s: {}",
        began.elapsed().as_secs(),
        results.summary()
    );
    ensure!(
        options.mutant.is_some() || results.total("violated") == 0,
        "the self-check raised an alarm"
    );
    played
}

async fn await_alarm(results: &Results, began: Instant) -> Result<()> {
    while results.total("violated") == 0 {
        ensure!(
            began.elapsed() < ALARM_WITHIN,
            "the self-check did not report the mutant"
        );
        sleep(Duration::from_millis(100)).await;
    }
    println!(
        "ok {:>6.1} s  the self-check reported the mutant",
        began.elapsed().as_secs_f64()
    );
    Ok(())
}

async fn inject_faults(
    options: &Options,
    target: &mut HansaTarget,
    cli: &Cli,
    results: &Results,
) -> Result<()> {
    await_progress(results).await.context("Setup")?;
    for step in faults::with_random_steps(&FIXED_STEPS, options.seed, options.random_steps) {
        let began = Instant::now();
        let played = async {
            let hold = async {
                sleep(FAULT_TIME).await;
                Ok(())
            };
            faults::execute(target, cli, step, hold).await?;
            faults::await_recovery(target, step).await?;
            await_progress(results).await
        };
        played.await.with_context(|| format!("{step:?}"))?;
        println!("ok {:>6.1} s  {step:?}", began.elapsed().as_secs_f64());
    }
    ensure!(
        results.total("unavailable") > 0,
        "the self-check did not notice any outage"
    );
    Ok(())
}

/// Waits until another probe of every kind has passed, so that silence does not come from a check that has stopped.
async fn await_progress(results: &Results) -> Result<()> {
    let before = results.counts("passed");
    retry(async || {
        let now = results.counts("passed");
        ensure!(
            now.iter().zip(&before).all(|(now, before)| now > before),
            "the passed probes went from {before:?} to {now:?}"
        );
        Ok(())
    })
    .await
}
