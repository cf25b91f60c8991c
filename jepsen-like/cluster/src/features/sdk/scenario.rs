//! The workload of an SDK run. It checks the calls and the resources of each step.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hansa_client::{Client, Consistency, Value};
use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::random::Random;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::async_trait;

use super::checks::{self, Call, Outcome, Period, RECOVERY, Stored, Usage};
use super::load::{App, CONSUMER, Log, watch_stalls};
use super::plan::{BURSTS, Mix, ORDERS, TOTALS};
use crate::cluster::process;
use crate::features::LAYOUT;
use crate::features::cli::{RETRY_PAUSE, retry};
use crate::features::clients;
use crate::features::runner::{Op, Stage, Step, Workload, permanent_nodes};
use crate::target::Target as _;

/// The number of calls that each client must begin after the recovery time of a fault.
const CALLS_IN_FAULT: usize = 20;

/// The number of calls that each client must begin before and after a planned change.
const CALLS_AROUND_CHANGE: usize = 5;

/// The number of samples of which one must be within the resource bounds. They span half of the 10 s after which a change stream
/// request would end without being canceled.
const USAGE_SAMPLES: usize = 25;

/// The number of clients that run from the start. At most one other client exists, which started during the latest move.
const FIRST_CLIENTS: usize = 3;

/// The clients, which keep running between the steps.
pub(super) struct Scenario {
    client_runtime: Handle,
    log: Arc<Log>,
    /// Each client, with the task that starts its calls.
    apps: RefCell<Vec<(Arc<App>, JoinSet<()>)>>,
    clients_started: Cell<u64>,
    /// The start of the step that has not passed its checks yet.
    open_step: Cell<Option<Duration>>,
    /// The resident memory of this process when the load began, in bytes.
    first_memory: u64,
    _stall_probe: JoinSet<()>,
}

impl Scenario {
    /// Starts the clients, and waits until each kind of call has succeeded.
    pub(super) async fn set_up(stage: &Stage, runtime: &Handle, log: &Arc<Log>) -> Result<Self> {
        let file = File::create(stage.options.folder.join("stall-probe"))?;
        let mut stall_probe = JoinSet::new();
        stall_probe.spawn_on(watch_stalls(Arc::clone(log), file), runtime);
        let command = format!("consumer create {CONSUMER} {ORDERS}");
        stage.succeed(&command).await?;
        let mut it = Scenario {
            client_runtime: runtime.clone(),
            log: Arc::clone(log),
            apps: RefCell::default(),
            clients_started: Cell::new(0),
            open_step: Cell::new(None),
            first_memory: 0,
            _stall_probe: stall_probe,
        };
        let nodes = permanent_nodes(LAYOUT);
        let clients: [(&str, Mix, &[NodeIndex]); FIRST_CLIENTS] = [
            ("mixed", Mix::Everything, &nodes[..]),
            ("writer", Mix::ShortPuts, &nodes[..]),
            ("remote", Mix::Everything, &nodes[1..2]),
        ];
        for (name, mix, endpoints) in clients {
            it.start_client(stage, name, mix, endpoints).await?;
        }
        retry(async || it.check_every_kind_succeeded()).await?;
        it.first_memory = resident_memory()?;
        Ok(it)
    }

    fn check_every_kind_succeeded(&self) -> Result<()> {
        let record = self.log.record();
        for kind in BURSTS.concat() {
            let calls = || record.calls.iter().filter(|it| it.request.kind == kind);
            ensure!(
                calls().any(|it| it.outcome == Outcome::Succeeded),
                "no {kind:?} has succeeded; the first failure is {:?}",
                calls().find(|it| it.has_failed())
            );
        }
        Ok(())
    }

    /// Starts a client that knows these nodes and discovers the others. Its home is the region of the first node.
    async fn start_client(
        &self,
        stage: &Stage,
        name: &str,
        mix: Mix,
        nodes: &[NodeIndex],
    ) -> Result<()> {
        let cluster = stage.cluster();
        let region = |node| stage.target.region_name(LAYOUT.region_of(node));
        let mut builder = Client::builder()
            .certs(cluster.certs().context("the cluster has no certificates")?)
            .region(region(nodes[0]))
            .discover();
        for &node in nodes {
            builder = builder.endpoint(region(node), cluster.url(node));
        }
        let client = self.client_runtime.spawn(builder.build()).await??;
        let number = self.clients_started.get() + 1;
        self.clients_started.set(number);
        let name = format!("{name}-{number}");
        self.log.note(&format!("the client {name} started"));
        let app = Arc::new(App::new(name, client, Arc::clone(&self.log)));
        let random = Random::new(stage.options.seed.wrapping_add(number));
        let (mut task, calls) = (JoinSet::new(), Arc::clone(&app).keep_calling(mix, random));
        task.spawn_on(calls, &self.client_runtime);
        self.apps.borrow_mut().push((app, task));
        Ok(())
    }

    fn begin_step(&self, name: &str) {
        self.open_step.set(Some(self.log.now()));
        self.log.note(&format!("the step {name} begins"));
    }

    /// Checks the resources, and describes the calls of the step.
    async fn end_step(&self, stage: &Stage) -> Result<String> {
        self.check_resources(stage).await?;
        Ok(self.log.summary(self.open_step.take().unwrap_or_default()))
    }

    /// Waits until every client has begun `count` more calls.
    async fn await_new_calls(&self, count: usize) -> Result<()> {
        let first = self.log.record().calls.len();
        retry(async || {
            let record = self.log.record();
            for (app, _) in self.apps.borrow().iter() {
                let new = record.calls[first..].iter();
                let begun = new.filter(|it| it.client == app.name).count();
                ensure!(begun >= count, "{} began only {begun} calls", app.name);
            }
            Ok(())
        })
        .await
    }

    /// Waits until the calls that began between `since` and now have ended, and until the stalls that they met are recorded.
    async fn await_outcomes(&self, since: Duration) -> Result<()> {
        let span = since..self.log.now();
        retry(async || {
            let record = self.log.record();
            for call in record.calls.iter().filter(|it| span.contains(&it.began)) {
                ensure!(call.outcome != Outcome::Open, "a call hangs: {call}");
                let is_probed = call.began + call.took <= self.log.probed_until();
                ensure!(is_probed, "the probe for stalls has stopped");
            }
            Ok(())
        })
        .await
    }

    /// The values of a sample are not taken at the same instant, and cancellations take time, so one good sample is enough.
    async fn check_resources(&self, stage: &Stage) -> Result<()> {
        let mut verdict = Ok(());
        for _ in 0..USAGE_SAMPLES {
            let usage = retry(async || self.usage(stage).await).await?;
            verdict = checks::resources(&usage);
            if verdict.is_ok() {
                self.log.note(&format!("{usage:?}"));
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(verdict?)
    }

    async fn usage(&self, stage: &Stage) -> Result<Usage> {
        let (mut connections, mut streams) = (0_u64, 0_u64);
        for node in stage.members() {
            let metric = async |name: &str, labels: &[&str]| {
                let value = stage.target.metric(node, name, labels).await;
                value.with_context(|| format!("cannot read {name} of node {node}"))
            };
            let open = metric("hansa_connections", &["listener=\"clients\""]).await?;
            connections = connections.max(open as u64);
            streams += metric("hansa_changes_waiting", &[]).await? as u64;
        }
        let record = self.log.record();
        let open_calls = record.calls.iter().filter(|it| it.outcome == Outcome::Open);
        Ok(Usage {
            clients: self.apps.borrow().len() as u64,
            calls: record.calls.len() as u64,
            open_calls: open_calls.count() as u64,
            memory_growth: resident_memory()?.saturating_sub(self.first_memory),
            values: self.log.held_values() as u64,
            tasks: self.client_runtime.metrics().num_alive_tasks() as u64,
            connections,
            streams,
        })
    }
}

#[async_trait(?Send)]
impl Workload for Scenario {
    fn name(&self) -> &'static str {
        "sdk"
    }

    async fn before(&self, _: &Stage, step: &Step) -> Result<()> {
        self.begin_step(&step.to_string());
        if !is_fault(step) {
            self.await_new_calls(CALLS_AROUND_CHANGE).await?;
        }
        self.log.note("the operation begins");
        Ok(())
    }

    async fn during(&self, stage: &Stage, step: &Step) -> Result<()> {
        self.log.note("the operation is in effect");
        if let [Op::Replace(regions)] = &step.ops[..] {
            // This client starts during the move, and knows only a leaving node.
            let mut nodes = LAYOUT.nodes_of(regions[0]);
            let leaving = nodes.find(|it| !stage.members().contains(it));
            let leaving = [leaving.context("no node leaves the region")?];
            self.apps.borrow_mut().truncate(FIRST_CLIENTS);
            self.start_client(stage, "late", Mix::Everything, &leaving)
                .await?;
        } else if is_fault(step) {
            // The fault lasts until the checked calls have ended, so that none of them can succeed only because the node returned.
            let began = self.log.now();
            sleep(RECOVERY).await;
            self.await_new_calls(CALLS_IN_FAULT).await?;
            let period = Period::Fault(began..self.log.now());
            self.await_outcomes(began + RECOVERY).await?;
            self.log.note("the fault ends");
            checks::requests(&self.log.record(), &period)?;
        }
        Ok(())
    }

    async fn check(&self, stage: &Stage, step: &Step) -> Result<String> {
        self.log.note("all members are ready");
        if !is_fault(step) {
            let began = self.open_step.get().context("no step has begun")?;
            self.await_new_calls(CALLS_AROUND_CHANGE).await?;
            let period = Period::Planned(began..self.log.now());
            self.await_outcomes(began).await?;
            checks::requests(&self.log.record(), &period)?;
        }
        self.end_step(stage).await
    }

    /// Stops the load, and compares the outcomes with the rows of every member. The clients stay connected.
    async fn finish(&self, stage: &Stage) -> Result<String> {
        self.begin_step("Finish");
        let mut apps = self.apps.take();
        for (_, task) in &mut apps {
            task.shutdown().await;
        }
        self.apps.replace(apps);
        self.await_outcomes(Duration::ZERO).await?;
        checks::deadlines(&self.log.record())?;
        let clients: Vec<&Client> = stage.target.clients().collect();
        // A strong read completes a write that only a minority has accepted, which a scan would miss.
        let mut rejected: Vec<Call> = self.log.record().calls.clone();
        rejected.retain(Call::is_rejected);
        for call in rejected {
            if let Some(keyspace) = call.request.kind.writes_to() {
                let key = checks::key(call.index);
                let get = clients[stage.members()[0]].get(keyspace, key.as_str());
                retry(async || Ok(get.clone().level(Consistency::Strong).await?)).await?;
            }
        }
        for node in stage.members() {
            let (name, mut stored) = (stage.target.node_name(node), Stored::new());
            retry(async || {
                stored = scan(clients[node]).await?;
                Ok(checks::acknowledged(&self.log.record(), &name, &stored)?)
            })
            .await?;
            checks::not_applied(&self.log.record(), &name, &stored)?;
        }
        self.end_step(stage).await
    }

    /// Prints the events of a failed step, and the endpoints of each client in the order in which its calls try them.
    fn save(&self, _: &Path) -> Result<()> {
        let Some(began) = self.open_step.get() else {
            return Ok(());
        };
        print!("{}", self.log.events(began));
        for (app, _) in self.apps.borrow().iter() {
            let endpoints = app.client.endpoints().into_iter().map(|it| {
                let state = if it.down { "down" } else { "up" };
                format!("{} ({}, {state})", it.url, it.node.unwrap_or_default())
            });
            println!("{} uses {}", app.name, Vec::from_iter(endpoints).join(", "));
        }
        Ok(())
    }
}

/// Returns whether a step is a fault. All other steps are planned changes.
fn is_fault(step: &Step) -> bool {
    matches!(step.ops[..], [Op::Pause(_) | Op::Kill(_)])
}

fn resident_memory() -> Result<u64> {
    let used = process::used(std::process::id());
    Ok(used.context("cannot read this process's memory use")?.0)
}

/// Returns the writes that a node stores.
async fn scan(client: &Client) -> Result<Stored> {
    let mut stored = Stored::new();
    for keyspace in [ORDERS, TOTALS] {
        for (key, value) in clients::scan(client, keyspace, "").await? {
            stored.insert(
                key,
                if let Value::Total(total) = value {
                    total
                } else {
                    1
                },
            );
        }
    }
    Ok(stored)
}
