//! Executes the steps of an SDK run, and checks the calls and the resources after each step.

use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use hansa_client::admin::{Admin, Standing};
use hansa_client::{Client, Consistency, Value};
use hansa_jepsen_check::nemesis::{Action, NodeIndex};
use hansa_jepsen_check::random::Random;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checks::{self, Call, Outcome, Period, RECOVERY, Stored, Usage};
use super::load::{App, CONSUMER, Log, watch_stalls};
use super::plan::{self, BURSTS, Mix, ORDERS, Step, TOTALS};
use crate::cluster::process;
use crate::features::Options;
use crate::features::checks::Violation;
use crate::features::cli::{Cli, RETRY_PAUSE, retry};
use crate::features::plan::{LAYOUT, is_removable};
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

/// The number of calls that each client must begin after the recovery time of a fault.
const CALLS_IN_FAULT: usize = 20;

/// The number of calls that each client must begin before and after a planned change.
const CALLS_AROUND_CHANGE: usize = 5;

/// The number of samples of which one must be within the resource bounds. They span half of the 10 s after which a change stream
/// request would end without being canceled.
const USAGE_SAMPLES: usize = 25;

/// The number of clients that run from the start. At most one other client exists, which started during the latest move.
const FIRST_CLIENTS: usize = 3;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The topology file of the latest change, inside the output directory.
const NEXT_TOPOLOGY: &str = "next.toml";

/// A cluster with its clients.
pub(super) struct Scenario<'a> {
    target: &'a mut HansaTarget,
    options: &'a Options,
    client_runtime: &'a Handle,
    log: Arc<Log>,
    /// The node of each region. The region's other node is its spare.
    members: Vec<NodeIndex>,
    /// Each client, with the task that starts its calls.
    apps: Vec<(Arc<App>, JoinSet<()>)>,
    clients_started: u64,
    /// The resident memory of this process when the load began, in bytes.
    first_memory: u64,
    _stall_probe: JoinSet<()>,
}

impl<'a> Scenario<'a> {
    /// Starts the clients, and waits until each kind of call has succeeded.
    pub(super) async fn set_up(
        target: &'a mut HansaTarget,
        options: &'a Options,
        client_runtime: &'a Handle,
        log: Arc<Log>,
    ) -> Result<Scenario<'a>> {
        let file = File::create(options.folder.join("stall-probe"))?;
        let mut stall_probe = JoinSet::new();
        stall_probe.spawn_on(watch_stalls(Arc::clone(&log), file), client_runtime);
        let cli = Cli::new(target.cluster(), &options.folder)?;
        cli.succeed(&format!("consumer create {CONSUMER} {ORDERS}"))
            .await?;
        let members: Vec<_> = (0..LAYOUT.nodes())
            .filter(|it| !is_removable(*it))
            .collect();
        let mut scenario = Scenario {
            target,
            options,
            client_runtime,
            log,
            members: members.clone(),
            apps: Vec::new(),
            clients_started: 0,
            first_memory: 0,
            _stall_probe: stall_probe,
        };
        let clients: [(&str, Mix, &[NodeIndex]); FIRST_CLIENTS] = [
            ("mixed", Mix::Everything, &members[..]),
            ("writer", Mix::ShortPuts, &members[..]),
            ("remote", Mix::Everything, &members[1..2]),
        ];
        for (name, mix, endpoints) in clients {
            scenario.start_client(name, mix, endpoints).await?;
        }
        retry(async || scenario.check_every_kind_succeeded()).await?;
        scenario.first_memory = resident_memory()?;
        Ok(scenario)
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
    async fn start_client(&mut self, name: &str, mix: Mix, nodes: &[NodeIndex]) -> Result<()> {
        let cluster = self.target.cluster();
        let region = |node| self.target.region_name(LAYOUT.region_of(node));
        let mut builder = Client::builder()
            .certs(cluster.certs().context("the cluster has no certificates")?)
            .region(region(nodes[0]))
            .discover();
        for &node in nodes {
            builder = builder.endpoint(region(node), cluster.url(node));
        }
        let client = self.client_runtime.spawn(builder.build()).await??;
        self.clients_started += 1;
        let name = format!("{name}-{}", self.clients_started);
        self.log.note(&format!("the client {name} started"));
        let app = Arc::new(App::new(name, client, Arc::clone(&self.log)));
        let random = Random::new(self.options.seed.wrapping_add(self.clients_started));
        let (mut task, calls) = (JoinSet::new(), Arc::clone(&app).keep_calling(mix, random));
        task.spawn_on(calls, self.client_runtime);
        self.apps.push((app, task));
        Ok(())
    }

    /// Describes the endpoints of each client, in the order in which its calls try them.
    pub(super) fn endpoints(&self) -> String {
        let mut lines = Vec::new();
        for (app, _) in &self.apps {
            let endpoints = app.client.endpoints().into_iter().map(|it| {
                let state = if it.down { "down" } else { "up" };
                format!("{} ({}, {state})", it.url, it.node.unwrap_or_default())
            });
            let endpoints: Vec<String> = endpoints.collect();
            lines.push(format!("{} uses {}", app.name, endpoints.join(", ")));
        }
        lines.join("\n")
    }

    /// Executes a step and returns its violations.
    pub(super) async fn play(&mut self, step: Step) -> Result<Vec<Violation>> {
        self.log.note(&format!("the step {step:?} begins"));
        let mut verdicts = match step {
            Step::Pause(region) => vec![self.fault(Action::Pause, region).await?],
            Step::Kill(region) => vec![self.fault(Action::Kill, region).await?],
            Step::Finish => self.finish().await?,
            planned => vec![self.change(planned).await?],
        };
        verdicts.push(self.check_resources().await?);
        let deaths = self.target.deaths();
        ensure!(deaths.is_empty(), "{}", deaths.join("\n"));
        Ok(verdicts.into_iter().filter_map(Result::err).collect())
    }

    async fn act(&mut self, action: fn(NodeIndex) -> Action, node: NodeIndex) -> Result<()> {
        let event = format!("{:?} of {}", action(node), self.target.node_name(node));
        self.log.note(&event);
        self.target.act(action(node)).await?;
        self.log.note(&format!("{event} is done"));
        Ok(())
    }

    /// Keeps a fault until the checked calls have ended, so that none of them can succeed only because the node returned.
    async fn fault(&mut self, action: fn(NodeIndex) -> Action, region: usize) -> Result<Verdict> {
        let node = self.members[region];
        self.act(action, node).await?;
        let began = self.log.now();
        sleep(RECOVERY).await;
        self.await_new_calls(CALLS_IN_FAULT).await?;
        let span = began..self.log.now();
        self.await_outcomes(began + RECOVERY).await?;
        // This also resumes a paused node.
        self.act(Action::Start, node).await?;
        self.await_members().await?;
        Ok(checks::requests(&self.log.record(), &Period::Fault(span)))
    }

    /// Executes a planned change.
    async fn change(&mut self, step: Step) -> Result<Verdict> {
        let began = self.log.now();
        self.await_new_calls(CALLS_AROUND_CHANGE).await?;
        match step {
            Step::Restart(region) => {
                self.act(Action::Stop, self.members[region]).await?;
                self.act(Action::Start, self.members[region]).await?;
            }
            Step::Replace(region) => self.replace(&[region]).await?,
            Step::ReplaceAll => self.replace(&Vec::from_iter(0..LAYOUT.regions)).await?,
            // Without a region to replace, the move only removes the spares.
            Step::ScaleIn => self.replace(&[]).await?,
            Step::Pause(_) | Step::Kill(_) | Step::Finish => bail!("{step:?} is not planned"),
        }
        self.await_members().await?;
        self.await_new_calls(CALLS_AROUND_CHANGE).await?;
        let period = Period::Planned(began..self.log.now());
        self.await_outcomes(began).await?;
        Ok(checks::requests(&self.log.record(), &period))
    }

    /// Replaces the nodes of these regions by their spares in one move, and then stops all nodes that are not members.
    async fn replace(&mut self, regions: &[usize]) -> Result<()> {
        let cli = Cli::new(self.target.cluster(), &self.options.folder)?;
        let leaving: Vec<_> = regions.iter().map(|it| self.members[*it]).collect();
        for &region in regions {
            let spare = LAYOUT.nodes_of(region).find(|it| !leaving.contains(it));
            self.members[region] = spare.context("the region has no spare node")?;
        }
        let file = self.target.cluster().topology_file()?;
        let next = plan::topology(&file, &self.member_names());
        fs::write(self.options.folder.join(NEXT_TOPOLOGY), next)?;
        let command = format!("topology apply {NEXT_TOPOLOGY}");
        self.log.note("applying the topology");
        cli.succeed(&command).await?;
        self.target.cluster_mut().join_from_now_on();
        // The move cannot finish before the new nodes run, so this client starts during the move. It knows only a leaving node.
        if let Some(&node) = leaving.first() {
            self.apps.truncate(FIRST_CLIENTS);
            self.start_client("late", Mix::Everything, &[node]).await?;
        }
        for &region in regions {
            let node = self.members[region];
            self.target.cluster_mut().begin_anew(node).await?;
            self.act(Action::Start, node).await?;
        }
        cli.succeed(&format!("{command} --wait 60s")).await?;
        self.log.note("the move has finished");
        for node in 0..LAYOUT.nodes() {
            if !self.members.contains(&node) && self.target.cluster().is_running(node) {
                self.act(Action::Stop, node).await?;
            }
        }
        Ok(())
    }

    fn member_names(&self) -> Vec<String> {
        let names = self.members.iter().map(|it| self.target.node_name(*it));
        names.collect()
    }

    /// Waits until every member serves all levels and reaches the other members.
    async fn await_members(&self) -> Result<()> {
        let (cluster, names) = (self.target.cluster(), self.member_names());
        for &node in &self.members {
            let (url, certs) = (cluster.url(node), cluster.certs());
            retry(async || {
                let admin = Admin::connect_with(&url, certs.as_ref(), STATUS_TIMEOUT).await?;
                let status = admin.status().await?;
                let mut peers = status.peers.iter().filter(|it| names.contains(&it.node));
                let is_ready = status.standing == i32::from(Standing::Voting)
                    && status.writable
                    && status.strong_available
                    && peers.all(|it| it.reachable && it.votes && !it.clock_disputed);
                ensure!(is_ready, "{status:?}");
                Ok(())
            })
            .await
            .with_context(|| format!("{} is not ready", self.target.node_name(node)))?;
        }
        self.log.note("all members are ready");
        Ok(())
    }

    /// Waits until every client has begun `count` more calls.
    async fn await_new_calls(&self, count: usize) -> Result<()> {
        let first = self.log.record().calls.len();
        retry(async || {
            let record = self.log.record();
            for (app, _) in &self.apps {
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
    async fn check_resources(&self) -> Result<Verdict> {
        let mut verdict = Ok(());
        for _ in 0..USAGE_SAMPLES {
            let usage = retry(async || self.usage().await).await?;
            verdict = checks::resources(&usage);
            if verdict.is_ok() {
                self.log.note(&format!("{usage:?}"));
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(verdict)
    }

    async fn usage(&self) -> Result<Usage> {
        let (mut connections, mut streams) = (0_u64, 0_u64);
        for &node in &self.members {
            let metric = async |name: &str, labels: &[&str]| {
                let value = self.target.metric(node, name, labels).await;
                value.with_context(|| format!("cannot read {name} of node {node}"))
            };
            let open = metric("hansa_connections", &["listener=\"clients\""]).await?;
            connections = connections.max(open as u64);
            streams += metric("hansa_changes_waiting", &[]).await? as u64;
        }
        let record = self.log.record();
        let open_calls = record.calls.iter().filter(|it| it.outcome == Outcome::Open);
        Ok(Usage {
            clients: self.apps.len() as u64,
            calls: record.calls.len() as u64,
            open_calls: open_calls.count() as u64,
            memory_growth: resident_memory()?.saturating_sub(self.first_memory),
            values: self.log.held_values() as u64,
            tasks: self.client_runtime.metrics().num_alive_tasks() as u64,
            connections,
            streams,
        })
    }

    /// Stops the load, and compares the outcomes with the rows of every member. The clients stay connected.
    async fn finish(&mut self) -> Result<Vec<Verdict>> {
        for (_, task) in &mut self.apps {
            task.shutdown().await;
        }
        self.await_outcomes(Duration::ZERO).await?;
        let mut verdicts = vec![checks::deadlines(&self.log.record())];
        let clients: Vec<&Client> = self.target.clients().collect();
        // A strong read completes a write that only a minority has accepted, which a scan would miss.
        let mut rejected: Vec<Call> = self.log.record().calls.clone();
        rejected.retain(Call::is_rejected);
        for call in rejected {
            if let Some(keyspace) = call.request.kind.writes_to() {
                let key = checks::key(call.index);
                let get = clients[self.members[0]].get(keyspace, key.as_str());
                retry(async || Ok(get.clone().level(Consistency::Strong).await?)).await?;
            }
        }
        for &node in &self.members {
            let (name, mut stored) = (self.target.node_name(node), Stored::new());
            retry(async || {
                stored = scan(clients[node]).await?;
                Ok(checks::acknowledged(&self.log.record(), &name, &stored)?)
            })
            .await?;
            verdicts.push(checks::not_applied(&self.log.record(), &name, &stored));
        }
        Ok(verdicts)
    }
}

/// The result of a check.
type Verdict = Result<(), Violation>;

fn resident_memory() -> Result<u64> {
    let used = process::used(std::process::id());
    Ok(used.context("cannot read this process's memory use")?.0)
}

/// Returns the writes that a node stores.
async fn scan(client: &Client) -> Result<Stored> {
    let mut stored = Stored::new();
    for keyspace in [ORDERS, TOTALS] {
        let mut pages = client.scan(keyspace).level(Consistency::Eventual).pages();
        while let Some(page) = pages.next().await {
            for row in page?.rows {
                let times = match row.value {
                    Value::Total(total) => total,
                    _ => 1,
                };
                let key = String::from_utf8_lossy(&row.key.partition).into_owned();
                stored.insert(key, times);
            }
        }
    }
    Ok(stored)
}
