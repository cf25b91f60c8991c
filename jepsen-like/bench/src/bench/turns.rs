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

use super::bars::{Bar, Threshold};
use super::document::{Facts, VERSION};
use super::figures::median;
use super::machine;

/// Clients of each node, and the keys of each client.
const CLIENTS: usize = 64;
const KEYS: usize = 16;
const VALUE_BYTES: usize = 100;
/// For rules to be applied, and for all nodes to hold the same.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// Name, cluster, keyspace and level; one whose name begins with `put` writes.
pub(super) type Load = (&'static str, usize, &'static str, Consistency);

/// Keyspace, level, and whether it is written.
pub(super) type Operation = (&'static str, Consistency, bool);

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

/// Those of all rounds, by load.
pub(super) type Rounds = BTreeMap<&'static str, Vec<Figures>>;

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
    pub(super) fn new(facts: Facts, rounds: Rounds) -> Document {
        Document {
            version: VERSION,
            facts,
            rounds,
            bars: Vec::new(),
        }
    }

    /// A figure of one load for each that another one has: at most `bound` where that is above 1, else at least.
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
        self.bars.push(Bar::new(
            name,
            Threshold {
                at_most: bound > 1.0,
                bound,
                unit: "times",
            },
            Some(ratio),
            None,
        ));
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
                "{load:22}{rate:8.0}/s  p50 {p50:6.2} ms  p99 {p99:6.2} ms  {cpu:6.1} us of server CPU\n"
            )
        };
        self.rounds.iter().map(line).collect()
    }
}

/// Writes the keys, and puts each group of loads on its clusters, so often and for so long.
pub(super) async fn in_turns(
    clusters: &mut [Cluster],
    groups: &[&[Load]],
    count: u64,
    time: Duration,
) -> Result<Rounds> {
    let mut rounds = Rounds::new();
    for group in groups {
        for (_, cluster, keyspace, level) in *group {
            clusters[*cluster]
                .load((keyspace, *level, true), None)
                .await?;
        }
        for _ in 0..count {
            for ((name, ..), figures) in group.iter().zip(round(clusters, group, time).await?) {
                rounds.entry(name).or_default().push(figures);
            }
        }
    }
    Ok(rounds)
}

/// Ends the clusters; an error where a node did not end as it should.
pub(super) async fn stop(clusters: Vec<Cluster>) -> Result<()> {
    for cluster in clusters {
        let wrong = cluster.target.stop().await;
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
    Ok(())
}

/// One round of a group. All that a cluster's nodes spend in it counts, also between their turns, until they all hold the same.
async fn round(clusters: &mut [Cluster], group: &[Load], time: Duration) -> Result<Vec<Figures>> {
    let mut sums = vec![(Vec::new(), Duration::ZERO, 0.0); group.len()];
    let mut spent: Vec<f64> = clusters.iter().map(Cluster::cpu).collect();
    let mut order: Vec<_> = group.iter().zip(&mut sums).collect();
    for turn in 1..=TURNS {
        for ((name, at, keyspace, level), (times, took, cpu)) in &mut order {
            let (cluster, writes, began) =
                (&mut clusters[*at], name.starts_with("put"), Instant::now());
            times.extend(
                cluster
                    .load((keyspace, *level, writes), Some(began + time / TURNS))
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
pub(super) struct Cluster {
    pub(super) target: HansaTarget,
    pub(super) clients: Vec<Client>,
}

impl Cluster {
    /// A secure one gets these access rules, and is asked with this token.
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

    /// What its nodes have used so far, seconds.
    pub(super) fn cpu(&self) -> f64 {
        machine::cpu_of(&self.target.cluster().process_ids())
    }

    /// Puts or gets of all clients, as [`ask`] makes them.
    async fn load(&self, asked: Operation, until: Option<Instant>) -> Result<Vec<f64>> {
        let clients = self
            .clients
            .iter()
            .cycle()
            .take(CLIENTS * self.clients.len())
            .cloned()
            .enumerate();
        let tasks = clients.map(|(number, client)| tokio::spawn(ask(number, client, asked, until)));
        let times: Vec<Vec<f64>> = try_join_all(tasks)
            .await?
            .into_iter()
            .collect::<Result<_>>()?;
        Ok(times.concat())
    }
}

/// One client, one operation after the other, until a moment or else once for each key; how long each took, milliseconds.
pub(super) async fn ask(
    number: usize,
    client: Client,
    (keyspace, level, writes): Operation,
    until: Option<Instant>,
) -> Result<Vec<f64>> {
    let (mut times, session) = (Vec::new(), client.session());
    while times.is_empty() || until.map_or(times.len() < KEYS, |it| Instant::now() < it) {
        let (key, began) = (
            format!("bench/{number}/{}", times.len() % KEYS),
            Instant::now(),
        );
        if writes {
            let value = rand::random::<[u8; VALUE_BYTES]>().to_vec();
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
