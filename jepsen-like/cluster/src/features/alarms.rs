//! The alarm run: the self-check must stay silent during faults, and must report a broken rule quickly.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::FutureExt as _;
use hansa_client::Certs;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::async_trait;

use super::runner::step::random_steps;
use super::runner::{self, Control, Op, Plan, Stage, Step, Workload};
use super::{CLUSTER, Options};
use crate::self_check::results::Results;
use crate::self_check::{self, Token};

const KEYSPACE: &str = "[[keyspaces]]\nname = \"self_check\"\ntype = \"map\"\nttl = \"5m\"\nreplicas = 1\nshards = 4\n";

/// The permissions that the manual lists.
const ACCESS_RULES: &str = r#"
roles.checker = [{ may = ["get", "put", "update"], keyspace = "self_check" }, { may = ["status"] }]
users.checker = { roles = ["checker"] }
"#;

/// The step of a run with a mutant.
const AWAIT_ALARM: &str = "the self-check reported the mutant";

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A fault outlasts the deadline of a request.
const FAULT_TIME: Duration = Duration::from_secs(7);

/// The time in which the self-check must report a mutant, at its default rate.
const ALARM_WITHIN: Duration = Duration::from_secs(60);

/// The requests per second during faults. More probes have more chances to raise a false alarm.
const FAULT_RATE: u32 = 25;

/// Runs all steps, as [`runner::run`] describes. With a mutant, the run passes only if the self-check raises an alarm.
pub(crate) async fn run(options: &Options) -> Result<bool> {
    let mut plan = Plan::new(options, KEYSPACE);
    plan.spec = plan.spec.with_round_trip(Duration::from_millis(90));
    plan.spec.clocks = options.random_steps > 0;
    plan.rules = ACCESS_RULES.to_owned();
    let fixed = [Op::Cut(0), Op::LoseDisk(2), Op::Pause(5), Op::KillAll].map(|it| Step::of([it]));
    let faults = fixed
        .into_iter()
        .chain(random_steps(options.seed, options.random_steps));
    let steps = match options.mutant {
        Some(_) => vec![Step::own(AWAIT_ALARM)],
        None => faults.map(|it| it.lasting(FAULT_TIME)).collect(),
    };
    runner::run(options, plan, steps, Alarms::set_up).await
}

type Running = (oneshot::Sender<()>, JoinHandle<Result<()>>);

struct Alarms {
    results: Arc<Results>,
    has_mutant: bool,
    began: Instant,
    /// The self-check runs across all steps, because it reads strong writes again after later faults. Dropping the sender stops it.
    running: RefCell<Option<Running>>,
}

impl Alarms {
    async fn set_up(stage: &Stage) -> Result<Alarms> {
        let has_mutant = stage.options.mutant.is_some();
        let check = self_check::Options {
            endpoints: vec![stage.cluster().url(0)],
            certs: Some(Certs::new(stage.cluster().certs_folder())),
            token: Some(Token::Text(stage.cli()?.token("checker").await?.secret)),
            keyspace: "self_check".to_owned(),
            rate: if has_mutant {
                self_check::DEFAULT_RATE
            } else {
                FAULT_RATE
            },
        };
        let results = Results::new(&stage.options.folder.join(CLUSTER), 100)?;
        let ((stop, stopped), shared) = (oneshot::channel(), Arc::clone(&results));
        let task =
            tokio::spawn(async move { self_check::run(&check, &shared, stopped.map(drop)).await });
        Ok(Alarms {
            results,
            has_mutant,
            began: Instant::now(),
            running: RefCell::new(Some((stop, task))),
        })
    }

    fn check_silence(&self) -> Result<String> {
        let is_silent = self.results.total("violated") == 0;
        ensure!(
            self.has_mutant || is_silent,
            "the self-check raised an alarm: {}",
            self.results.summary()
        );
        Ok(String::new())
    }
}

#[async_trait(?Send)]
impl Workload for Alarms {
    fn name(&self) -> &'static str {
        "alarms"
    }

    /// Reports progress whenever a probe of every kind has passed, so that silence does not come from a check that has stopped.
    async fn load(&self, control: &Control) -> Result<()> {
        let activity = control.activity("the probes of every kind", None, None);
        let mut before = self.results.counts("passed");
        while !self.has_mutant && control.sleep(POLL_INTERVAL).await {
            let now = self.results.counts("passed");
            activity.fail(format!("the passed probes went from {before:?} to {now:?}"));
            if now.iter().zip(&before).all(|(now, before)| now > before) {
                activity.succeed();
                before = now;
            }
        }
        Ok(())
    }

    async fn act(&self, _: &mut Stage, _: &str) -> Result<String> {
        while self.results.total("violated") == 0 {
            ensure!(
                self.began.elapsed() < ALARM_WITHIN,
                "the self-check did not report the mutant"
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(String::new())
    }

    async fn check(&self, _: &Stage, _: &Step) -> Result<String> {
        self.check_silence()
    }

    async fn finish(&self, _: &Stage) -> Result<String> {
        if let Some((stop, task)) = self.running.take() {
            drop(stop);
            task.await??;
        }
        self.check_silence()?;
        let has_noticed = self.results.total("unavailable") > 0;
        ensure!(
            self.has_mutant || has_noticed,
            "the self-check did not notice any outage"
        );
        Ok(self.results.summary())
    }
}
