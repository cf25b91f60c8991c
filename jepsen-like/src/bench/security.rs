//! What security costs: three clusters side by side, which get the same loads in turn. Each ratio is the median of those of the
//! rounds, so that a machine that is slower for a while is so for both sides.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_client::{Admin, Client, Consistency};
use serde::Serialize;
use serde_json::json;

use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::figures::median;
use super::machine;
use super::peer::Setup;
use crate::cluster::Spec;
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;
use crate::workload::REGISTERS;

/// Clients of each node, and the keys of each client.
const CLIENTS: usize = 64;
const KEYS: usize = 16;
const VALUE_BYTES: usize = 100;
/// The Pipes of a user who asks too much, and what is open on each: as much as a node allows.
const FULL_PIPES: [usize; 2] = [16, 1024];
/// The gets of one client of another user, without that one and beside it.
const MODEST: [&str; 2] = ["get, one client", "get, crowded"];
/// For rules to be applied, and for all nodes to hold the same.
const PATIENCE: Duration = Duration::from_secs(60);
/// The token of the user who asks, and what `sha256sum` makes of it.
const TOKEN: [&str; 2] = [
    "hansa_bench",
    "b52717cf4aa037ef238b94ff65a9a8ac19706ef3185fa6c3b8700a373d5bacc0",
];

/// The clusters: with nothing, with TLS, rules and audit log, and with encrypted stores.
const PLAIN: usize = 0;
const SECURED: usize = 1;
const ENCRYPTED: usize = 2;

/// Name, cluster and keyspace; one whose name begins with `put` writes.
type Load = (&'static str, usize, &'static str);

/// The loads, in groups of those that are compared with each other.
const LOADS: [&[Load]; 3] = [
    &[
        ("put, secured", SECURED, REGISTERS),
        ("put", PLAIN, REGISTERS),
        ("put, encrypted", ENCRYPTED, REGISTERS),
    ],
    &[
        ("get, secured", SECURED, REGISTERS),
        ("get", PLAIN, REGISTERS),
    ],
    &[
        ("get, encrypted", ENCRYPTED, REGISTERS),
        ("get, a subject's", ENCRYPTED, Spec::PERSONAL),
    ],
];

/// The loads of a group take so many turns in a round: a shared machine's speed changes by a fifth from one second to the next.
const TURNS: u32 = 10;

/// What came of one load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Figures {
    /// Operations.
    pub per_second: f64,
    /// Their median latency.
    pub p50_ms: f64,
    /// The latency that one in a hundred exceeds.
    pub p99_ms: f64,
    /// Processor time of all nodes for each, with what a crowd beside it costs.
    pub cpu_us: f64,
}

impl Figures {
    /// Of operations that took so many milliseconds each, and so many seconds of the nodes' processors together.
    fn of(mut times: Vec<f64>, took: Duration, cpu: f64) -> Figures {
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

/// Those of all rounds, by load.
type Rounds = BTreeMap<&'static str, Vec<Figures>>;

/// What `--json` prints.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// Of this format.
    pub version: u32,
    /// The machine and the program.
    pub facts: Facts,
    /// What came of each round, by load.
    pub rounds: Rounds,
    /// What was to come of it.
    pub bars: Vec<Bar>,
}

impl Document {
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
                "{load:18}{rate:8.0}/s  p50 {p50:6.2} ms  p99 {p99:6.2} ms  {cpu:6.1} us of server CPU\n"
            )
        };
        self.rounds.iter().map(line).collect()
    }
}

fn bars(rounds: &Rounds) -> Vec<Bar> {
    let bar =
        |(what, figure): (&str, fn(&Figures) -> f64), [with, without]: [&str; 2], bound: f64| {
            let ratios = rounds[with]
                .iter()
                .zip(&rounds[without])
                .map(|(a, b)| figure(a) / figure(b));
            Bar::new(
                format!("{what} of `{with}` to `{without}`"),
                (bound > 1.0, bound, "times"),
                Some(median(ratios)),
                None,
            )
        };
    let mut bars = Vec::new();
    for pair in [["put, secured", "put"], ["get, secured", "get"]] {
        bars.push(bar(("throughput", |it| it.per_second), pair, 0.9));
        bars.push(bar(("p50", |it| it.p50_ms), pair, 1.1));
    }
    bars.push(bar(
        ("server CPU", |it| it.cpu_us),
        ["put, encrypted", "put"],
        1.05,
    ));
    bars.push(bar(
        ("server CPU", |it| it.cpu_us),
        ["get, a subject's", "get, encrypted"],
        1.2,
    ));
    bars.push(bar(("p99", |it| it.p99_ms), [MODEST[1], MODEST[0]], 1.1));
    bars
}

/// Puts every load on its cluster, so often and for so long.
///
/// # Errors
/// When a cluster does not start, or refuses an operation.
pub async fn compare(setup: &Setup, facts: Facts, count: u64, time: Duration) -> Result<Document> {
    let mut clusters = Vec::new();
    for kind in [PLAIN, SECURED, ENCRYPTED] {
        let spec = Spec {
            secure: kind == SECURED,
            encrypted: kind == ENCRYPTED,
            ..setup.spec().with_round_trip(Duration::ZERO)
        };
        clusters.push(Cluster::start(spec).await?);
    }
    let mut rounds = Rounds::new();
    for (_, cluster, keyspace) in LOADS.concat() {
        clusters[cluster].load(keyspace, true, None).await?;
    }
    for group in LOADS {
        for _ in 0..count {
            for ((name, ..), figures) in group.iter().zip(round(&mut clusters, group, time).await?)
            {
                rounds.entry(name).or_default().push(figures);
            }
        }
    }
    for _ in 0..count {
        for (name, pipes) in MODEST.into_iter().zip([0, FULL_PIPES[0]]) {
            let figures = clusters[SECURED].beside(pipes, time).await?;
            rounds.entry(name).or_default().push(figures);
        }
    }
    for cluster in clusters {
        let wrong = cluster.target.stop().await;
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
    Ok(Document {
        version: VERSION,
        facts,
        bars: bars(&rounds),
        rounds,
    })
}

/// One round of a group. All that a cluster's nodes spend in it counts, also between their turns, until they all hold the same.
async fn round(clusters: &mut [Cluster], group: &[Load], time: Duration) -> Result<Vec<Figures>> {
    let mut sums = vec![(Vec::new(), Duration::ZERO, 0.0); group.len()];
    let mut spent: Vec<f64> = clusters.iter().map(Cluster::cpu).collect();
    let mut order: Vec<_> = group.iter().zip(&mut sums).collect();
    for turn in 1..=TURNS {
        for ((name, at, keyspace), (times, took, cpu)) in &mut order {
            let (cluster, writes, began) =
                (&mut clusters[*at], name.starts_with("put"), Instant::now());
            times.extend(
                cluster
                    .load(keyspace, writes, Some(began + time / TURNS))
                    .await?,
            );
            *took += began.elapsed();
            if writes && turn == TURNS {
                cluster
                    .target
                    .catch_up(PATIENCE)
                    .await
                    .map_err(anyhow::Error::msg)?;
            }
            let before = std::mem::replace(&mut spent[*at], cluster.cpu());
            *cpu += spent[*at] - before;
        }
        // What a load leaves to be done slows the next one: each side gets that equally often.
        order.reverse();
    }
    Ok(sums
        .into_iter()
        .map(|(times, took, cpu)| Figures::of(times, took, cpu))
        .collect())
}

/// A cluster, and a client for each of its nodes.
struct Cluster {
    target: HansaTarget,
    clients: Vec<Client>,
}

impl Cluster {
    async fn start(spec: Spec) -> Result<Cluster> {
        let target = HansaTarget::start(spec).await?;
        let mut clients = Vec::new();
        for node in 0..target.layout().nodes() {
            let url = target.cluster().url(node);
            let mut builder = Client::builder().endpoint_anywhere(&url).deadline(PATIENCE);
            if let Some(root) = target.cluster().certs() {
                let admin = Admin::connect_with(&url, Some(&root), PATIENCE).await?;
                if admin.access(true).await?.version == 0 {
                    admin.set_access(rules()).await?;
                }
                builder = builder.certs(root).token(TOKEN[0]);
            }
            clients.push(builder.build().await?);
        }
        Ok(Cluster { target, clients })
    }

    /// What its nodes have used so far, seconds.
    fn cpu(&self) -> f64 {
        machine::cpu_of(&self.target.cluster().process_ids())
    }

    /// Eventual puts or gets of all clients, as [`ask`] makes them.
    async fn load(
        &self,
        keyspace: &'static str,
        writes: bool,
        until: Option<Instant>,
    ) -> Result<Vec<f64>> {
        let clients = self
            .clients
            .iter()
            .cycle()
            .take(CLIENTS * self.clients.len())
            .cloned()
            .enumerate();
        let tasks = clients.map(|client| tokio::spawn(ask(client, keyspace, writes, until)));
        let times: Vec<Vec<f64>> = try_join_all(tasks)
            .await?
            .into_iter()
            .collect::<Result<_>>()?;
        Ok(times.concat())
    }

    /// The gets of one client, while another user keeps so many Pipes to its node full.
    async fn beside(&self, pipes: usize, time: Duration) -> Result<Figures> {
        let cluster = self.target.cluster();
        let root = cluster.certs().context("the cluster has no certificates")?;
        let url = cluster.url(0);
        // Tasks of their own runtime: else the one client would wait behind them here, not in the node.
        let crowd = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let measured = async {
            let mut tasks = Vec::new();
            for _ in 0..pipes {
                let builder = Client::builder()
                    .endpoint_anywhere(&url)
                    .certs(root.clone())
                    .deadline(PATIENCE);
                let client = crowd.spawn(builder.build()).await??;
                let greedy = |_| {
                    crowd.spawn(ask(
                        (0, client.clone()),
                        REGISTERS,
                        false,
                        Some(Instant::now() + PATIENCE + time),
                    ))
                };
                tasks.extend((0..FULL_PIPES[1]).map(greedy));
            }
            let (cpu, began) = (self.cpu(), Instant::now());
            let times = ask(
                (0, self.clients[0].clone()),
                REGISTERS,
                false,
                Some(began + time),
            )
            .await?;
            ensure!(
                tasks.iter().all(|it| !it.is_finished()),
                "the Pipes were not kept full"
            );
            Ok(Figures::of(times, began.elapsed(), self.cpu() - cpu))
        };
        let measured = measured.await;
        tokio::task::spawn_blocking(|| drop(crowd)).await?;
        measured
    }
}

/// One client, one operation after the other, until a moment or else once for each key; how long each took, milliseconds.
async fn ask(
    (number, client): (usize, Client),
    keyspace: &str,
    writes: bool,
    until: Option<Instant>,
) -> Result<Vec<f64>> {
    let mut times = Vec::new();
    while times.is_empty() || until.map_or(times.len() < KEYS, |it| Instant::now() < it) {
        let (key, began) = (
            format!("bench/{number}/{}", times.len() % KEYS),
            Instant::now(),
        );
        if writes {
            let value = rand::random::<[u8; VALUE_BYTES]>().to_vec();
            client
                .put(keyspace, key, value)
                .level(Consistency::Eventual)
                .await?;
        } else {
            let got = client
                .get(keyspace, key)
                .level(Consistency::Eventual)
                .await?;
            got.bytes().context("a key that was written is not there")?;
        }
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(times)
}

/// A user with a rate that it never reaches, and two grants, of which the second one counts.
fn rules() -> String {
    let grant = |prefix| json!({"may": ["read", "write"], "keyspace": REGISTERS, "prefix": prefix, "levels": ["eventual"]});
    let token = json!({"id": "bench", "sha256": TOKEN[1], "until": u32::MAX});
    let user = json!({"roles": ["bench"], "rate": 100_000_000, "tokens": [token]});
    json!({"format": 1, "version": 0, "roles": {"bench": [grant("other/"), grant("bench/")]}, "users": {"bench": user}}).to_string()
}
