//! Compares clusters by running their loads in alternating rounds. Each result is the median of the per-round ratios,
//! so a temporary slowdown of the machine affects both sides.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_client::{Admin, Client, Consistency};
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::target::Target as _;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use serde::Serialize;

use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::figures::median;
use super::json_values;
use super::machine::{self, CpuTimes};

/// The default number of clients per node, which is enough to saturate the CPU.
const CLIENTS: usize = 64;
/// The number of keys of each client.
const KEYS: usize = 16;
const VALUE_BYTES: usize = 100;
/// The time limit for a request, and for all nodes to catch up after a load.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// The number of turns of each load in one round. The turns are short, because the speed of a shared machine can change
/// by a fifth from one second to the next.
const TURNS: u32 = 10;
/// The pause between two requests for a node's state.
pub(super) const POLL_EVERY: Duration = Duration::from_millis(10);

/// The kind of request that a load sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Reads one of the client's keys.
    Get,
    /// Overwrites one of the client's keys.
    Put,
    /// Overwrites one of the client's keys with a JSON value, all of whose indexed fields change.
    PutJson,
    /// Like [`Action::PutJson`], in a keyspace with a unique index. Such a put runs as a transaction.
    PutUnique,
    /// Writes a new key.
    Insert,
    /// Overwrites two of the client's keys in a transaction.
    Transact,
}

impl Action {
    fn writes_json(self) -> bool {
        matches!(self, Action::PutJson | Action::PutUnique)
    }
}

/// The request that the clients of a load repeat.
#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) keyspace: &'static str,
    pub(super) level: Consistency,
    pub(super) action: Action,
}

/// One operation on one cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) name: &'static str,
    /// The index of the cluster.
    pub(super) cluster: usize,
    pub(super) operation: Operation,
    pub(super) clients_per_node: usize,
}

impl Load {
    /// A load with enough clients to saturate the CPU.
    pub(super) const fn new(name: &'static str, cluster: usize, operation: Operation) -> Load {
        Load {
            name,
            cluster,
            operation,
            clients_per_node: CLIENTS,
        }
    }
}

/// The result of one load in one round.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Figures {
    /// Operations per second.
    pub per_second: f64,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile of the latency.
    pub p99_ms: f64,
    /// The CPU time of all nodes per operation, including the cost of any concurrent load.
    pub cpu_us: f64,
}

impl Figures {
    /// `times` has the latency of each operation in milliseconds, and `cpu` is the CPU time of all nodes in seconds.
    pub(super) fn of(mut times: Vec<f64>, took: Duration, cpu: f64) -> Figures {
        times.sort_by(f64::total_cmp);
        let count = times.len() as f64;
        Figures {
            per_second: count / took.as_secs_f64(),
            p50_ms: times[times.len() / 2],
            p99_ms: times[times.len() * 99 / 100],
            cpu_us: cpu * 1e6 / count,
        }
    }
}

/// The result of each round, by the name of the load.
pub(super) type Rounds = BTreeMap<&'static str, Vec<Figures>>;

/// The CPU time of all driver threads per operation in each round, in microseconds, by the name of the load. A value is
/// `None` if a node has no driver thread.
pub(super) type DriverRounds = BTreeMap<&'static str, Vec<Option<f64>>>;

/// The results of all loads so far.
#[derive(Debug, Default)]
pub(super) struct Samples {
    pub(super) rounds: Rounds,
    pub(super) driver_cpu_us: DriverRounds,
}

/// The output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// The version of this format.
    pub version: u32,
    /// The machine and the program.
    pub facts: Facts,
    /// The result of each round, by the name of the load.
    pub rounds: Rounds,
    /// The performance targets and their verdicts.
    pub bars: Vec<Bar>,
}

impl Document {
    pub(super) fn new(facts: Facts, rounds: Rounds) -> Document {
        Document {
            version: VERSION,
            facts,
            rounds,
            bars: Vec::new(),
        }
    }

    /// Adds a target for the median ratio between two loads. A `bound` above 1 is a maximum, and any other is a minimum.
    pub(super) fn add_bar(
        &mut self,
        what: &str,
        figure: fn(&Figures) -> f64,
        [one, other]: [&str; 2],
        bound: f64,
    ) {
        let pairs = self.rounds[one].iter().zip(&self.rounds[other]);
        let ratio = median(pairs.map(|(a, b)| figure(a) / figure(b)));
        let name = format!("{what} of `{one}` to `{other}`");
        self.bars.push(match bound > 1.0 {
            true => Bar::at_most(&name, bound, "times", ratio),
            false => Bar::at_least(&name, bound, "times", ratio),
        });
    }

    /// A line for each load.
    #[must_use]
    pub fn text(&self) -> String {
        let line = |(load, rounds): (&&str, &Vec<Figures>)| {
            let of = |figure: fn(&Figures) -> f64| median(rounds.iter().map(figure));
            let (rate, p50, cpu) = (
                of(|it| it.per_second),
                of(|it| it.p50_ms),
                of(|it| it.cpu_us),
            );
            let p99 = of(|it| it.p99_ms);
            format!(
                "{load:36}{rate:8.0}/s  p50 {p50:6.2} ms  p99 {p99:6.2} ms  {cpu:6.1} us of server CPU\n"
            )
        };
        self.rounds.iter().map(line).collect()
    }
}

impl Samples {
    /// Writes the keys of a group of loads, and then measures `count` rounds. In each round, each load runs for `time`.
    pub(super) async fn measure(
        &mut self,
        clusters: &mut [Cluster],
        group: &[Load],
        count: u64,
        time: Duration,
    ) -> Result<()> {
        for load in group {
            let mut fill = *load;
            if !load.operation.action.writes_json() {
                fill.operation.action = Action::Put;
            }
            clusters[load.cluster].run(fill, None).await?;
        }
        for _ in 0..count {
            for (load, totals) in group.iter().zip(round(clusters, group, time).await?) {
                let operations = totals.latencies_ms.len() as f64;
                let driver_cpu_us = totals.driver_cpu.map(|cpu| cpu * 1e6 / operations);
                let figures = Figures::of(totals.latencies_ms, totals.elapsed, totals.server_cpu);
                self.rounds.entry(load.name).or_default().push(figures);
                self.driver_cpu_us
                    .entry(load.name)
                    .or_default()
                    .push(driver_cpu_us);
            }
        }
        Ok(())
    }
}

/// Stops the clusters. Returns an error if a node did not stop cleanly.
pub(super) async fn stop(clusters: Vec<Cluster>) -> Result<()> {
    for cluster in clusters {
        let wrong = cluster.target.stop().await;
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
    Ok(())
}

/// The sums over the turns of one load in one round. CPU times are in seconds.
#[derive(Clone)]
struct Totals {
    latencies_ms: Vec<f64>,
    elapsed: Duration,
    server_cpu: f64,
    driver_cpu: Option<f64>,
}

impl Totals {
    /// Adds the CPU time that a cluster has used since `reading`, and renews the reading.
    fn add_cpu(&mut self, cluster: &Cluster, reading: &mut CpuTimes) {
        let now = cluster.cpu_times();
        let used = now.since(reading);
        *reading = now;
        self.server_cpu += used.servers;
        let drivers = self.driver_cpu.zip(used.drivers);
        self.driver_cpu = drivers.map(|(sum, each)| sum + each.iter().sum::<f64>());
    }
}

/// Runs one round of a group. The CPU time includes a cluster's work between its turns, until all its nodes have caught up.
async fn round(clusters: &mut [Cluster], group: &[Load], time: Duration) -> Result<Vec<Totals>> {
    let zero = Totals {
        latencies_ms: Vec::new(),
        elapsed: Duration::ZERO,
        server_cpu: 0.0,
        driver_cpu: Some(0.0),
    };
    let mut all = vec![zero; group.len()];
    let mut readings: Vec<CpuTimes> = clusters.iter().map(Cluster::cpu_times).collect();
    let mut order: Vec<(&Load, &mut Totals)> = group.iter().zip(&mut all).collect();
    for turn in 1..=TURNS {
        for (load, totals) in &mut order {
            let (cluster, began) = (&mut clusters[load.cluster], Instant::now());
            let latencies = cluster.run(**load, Some(began + time / TURNS)).await?;
            totals.elapsed += began.elapsed();
            totals.latencies_ms.extend(latencies);
            if load.operation.action != Action::Get && turn == TURNS {
                let caught_up = cluster.target.catch_up(PATIENCE).await;
                caught_up.map_err(anyhow::Error::msg)?;
            }
            totals.add_cpu(cluster, &mut readings[load.cluster]);
        }
        // The background work of one load slows the next load, so each side goes first equally often.
        order.reverse();
    }
    // Every cluster is charged for its idle work until the round ends, whichever had the last turn.
    for (load, totals) in order {
        totals.add_cpu(&clusters[load.cluster], &mut readings[load.cluster]);
    }
    Ok(all)
}

/// A cluster, and a client for each of its nodes.
pub(super) struct Cluster {
    pub(super) target: HansaTarget,
    pub(super) clients: Vec<Client>,
}

impl Cluster {
    /// Starts a cluster. If it is secure, `access` has its access rules and the clients' token.
    pub(super) async fn start(spec: Spec, access: Option<(&str, &str)>) -> Result<Cluster> {
        let target = HansaTarget::start(spec).await?;
        let mut clients = Vec::new();
        for node in 0..target.layout().nodes() {
            let url = target.cluster().url(node);
            let mut builder = Client::builder().endpoint_anywhere(&url).deadline(PATIENCE);
            if let Some((root, (rules, token))) = target.cluster().certs().zip(access) {
                let admin = Admin::connect_with(&url, Some(&root), PATIENCE).await?;
                if admin.access(true).await?.version == 0 {
                    admin.set_access(rules.to_owned()).await?;
                }
                builder = builder.certs(root).token(token);
            }
            clients.push(builder.build().await?);
        }
        Ok(Cluster { target, clients })
    }

    /// The CPU time that the nodes have used so far, in seconds.
    pub(super) fn cpu(&self) -> f64 {
        machine::cpu_of(&self.target.cluster().process_ids())
    }

    /// The largest number of intents, which are the locks of transactions, at any running node.
    pub(super) async fn most_intents(&self) -> Result<f64> {
        let mut most = 0.0_f64;
        for node in (0..self.clients.len()).filter(|it| self.target.cluster().is_running(*it)) {
            let held = self
                .target
                .metric(node, "hansa_transaction_intents", &[])
                .await;
            most = most.max(held.context("a node does not serve its metrics")?);
        }
        Ok(most)
    }

    pub(super) async fn wait_until_unlocked(&self) -> Result<()> {
        let began = Instant::now();
        while self.most_intents().await? > 0.0 {
            ensure!(
                began.elapsed() < PATIENCE,
                "transactions did not release their locks"
            );
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    fn cpu_times(&self) -> CpuTimes {
        CpuTimes::read(&self.target.cluster().process_ids())
    }

    /// Runs all clients of a load with [`run_client`], and returns their latencies.
    pub(super) async fn run(&self, load: Load, until: Option<Instant>) -> Result<Vec<f64>> {
        let clients = self
            .clients
            .iter()
            .cycle()
            .take(load.clients_per_node * self.clients.len())
            .cloned()
            .enumerate();
        let tasks = clients.map(|(number, client)| {
            tokio::spawn(run_client(number, client, load.operation, until))
        });
        let times: Vec<Vec<f64>> = try_join_all(tasks)
            .await?
            .into_iter()
            .collect::<Result<_>>()?;
        if matches!(load.operation.action, Action::Transact | Action::PutUnique) {
            // Transactions release their locks after the reply. That work must not count for the next load.
            self.wait_until_unlocked().await?;
        }
        Ok(times.concat())
    }
}

/// Repeats an operation until the given time, or else once for each of the client's keys. Returns the latencies in
/// milliseconds, of which there is at least one.
pub(super) async fn run_client(
    number: usize,
    client: Client,
    operation: Operation,
    until: Option<Instant>,
) -> Result<Vec<f64>> {
    let Operation {
        keyspace,
        level,
        action,
    } = operation;
    let (mut times, session) = (Vec::new(), client.session());
    while times.is_empty() || until.map_or(times.len() < KEYS, |it| Instant::now() < it) {
        let key = match action {
            Action::Get | Action::Put | Action::PutJson | Action::PutUnique => {
                format!("bench/{number}/{}", times.len() % KEYS)
            }
            Action::Transact => format!("bench/{number}/{}", times.len() * 2 % KEYS),
            Action::Insert => format!("bench/{number}/new/{}", rand::random::<u64>()),
        };
        let began = Instant::now();
        if action == Action::Transact {
            let value = || rand::random::<[u8; VALUE_BYTES]>().to_vec();
            let other = format!("bench/{number}/{}", (times.len() * 2 + 1) % KEYS);
            let first = client.transact().put(keyspace, key, value());
            first.put(keyspace, other, value()).await?;
        } else if action != Action::Get {
            let value = match action.writes_json() {
                true => json_values::random(),
                false => rand::random::<[u8; VALUE_BYTES]>().to_vec().into(),
            };
            let put = match level {
                Consistency::Session => session.put(keyspace, key, value),
                _ => client.put(keyspace, key, value),
            };
            put.level(level).await?;
        } else {
            let get = match level {
                Consistency::Session => session.get(keyspace, key),
                _ => client.get(keyspace, key),
            };
            let got = get.level(level).await?;
            got.bytes().context("a key that was written is missing")?;
        }
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times)
}
