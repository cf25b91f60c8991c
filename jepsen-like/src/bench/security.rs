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

/// Name, cluster and keyspace of each load; one whose name begins with `put` writes.
const LOADS: [(&str, usize, &str); 7] = [
    ("put, secured", SECURED, REGISTERS),
    ("put", PLAIN, REGISTERS),
    ("put, encrypted", ENCRYPTED, REGISTERS),
    ("get, secured", SECURED, REGISTERS),
    ("get", PLAIN, REGISTERS),
    ("get, encrypted", ENCRYPTED, REGISTERS),
    ("get, a subject's", ENCRYPTED, Spec::PERSONAL),
];

/// What came of one load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Figures {
    /// Operations.
    pub per_second: f64,
    /// Their median latency.
    pub p50_ms: f64,
    /// Processor time of all nodes for each.
    pub cpu_us: f64,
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
            format!("{load:18}{rate:8.0}/s  p50 {p50:6.2} ms  {cpu:6.1} us of server CPU\n")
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
    let (mut rounds, mut loads) = (Rounds::new(), LOADS);
    for (_, cluster, keyspace) in loads {
        clusters[cluster]
            .load(keyspace, true, Duration::ZERO)
            .await?;
    }
    for _ in 0..count {
        for (name, cluster, keyspace) in loads {
            let figures = clusters[cluster]
                .load(keyspace, name.starts_with("put"), time)
                .await?;
            rounds.entry(name).or_default().push(figures);
        }
        // What a load leaves to be done slows the next one: each side gets that equally often.
        loads.reverse();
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

    /// Eventual puts or gets, of every key once at least. The processor time runs until all nodes have all of it.
    async fn load(
        &mut self,
        keyspace: &'static str,
        writes: bool,
        time: Duration,
    ) -> Result<Figures> {
        let processes = self.target.cluster().process_ids();
        let (cpu, began) = (machine::cpu_of(&processes), Instant::now());
        let clients = self
            .clients
            .iter()
            .cycle()
            .take(CLIENTS * self.clients.len())
            .cloned()
            .enumerate();
        let tasks = clients.map(|client| tokio::spawn(ask(client, keyspace, writes, began + time)));
        let times: Vec<Vec<f64>> = try_join_all(tasks)
            .await?
            .into_iter()
            .collect::<Result<_>>()?;
        let (times, took) = (times.concat(), began.elapsed());
        self.target
            .catch_up(PATIENCE)
            .await
            .map_err(anyhow::Error::msg)?;
        let count = times.len() as f64;
        Ok(Figures {
            per_second: count / took.as_secs_f64(),
            cpu_us: (machine::cpu_of(&processes) - cpu) * 1e6 / count,
            p50_ms: median(times.into_iter()),
        })
    }
}

/// One client, one operation after the other; how long each took, milliseconds.
async fn ask(
    (number, client): (usize, Client),
    keyspace: &str,
    writes: bool,
    until: Instant,
) -> Result<Vec<f64>> {
    let mut times = Vec::new();
    while times.len() < KEYS || Instant::now() < until {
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
