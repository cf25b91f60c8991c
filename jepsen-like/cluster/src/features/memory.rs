//! The memory test: no request can take a node beyond its cache plus [`MEMORY_ABOVE_CACHE_MIB`].
//!
//! The calls come from the definitions of the APIs. For each call, all clients send one request at the same time, which is a *wave*.
//! The requests are *examples*, which are at a limit or just beyond it, and *floods*, which fill a list with empty elements.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`connection`] | Sends raw requests, and classifies the replies |
//! | [`floods`] | Builds the floods |
//! | [`definitions`] | Lists the calls of each API |
//! | [`examples`] | The examples of a call, and the node that stores their data |
//! | [`idle`] | Checks the memory of the idle node, also with many open connections |
//! | [`native`], [`tables`] | The examples of the native calls and of the DynamoDB operations |
//! | [`neighbors`] | The cases in which one instance of an application holds memory while another must be served |
//! | [`probes`] | Combines examples and floods into the requests of a call |
//! | [`wave`] | Sends a wave, checks its replies, and measures the node |

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hansa_client::{Certs, Client};

use super::cli::{PATIENCE, retry};
use super::runner::{Op, Plan, Run, Stage, stop_cluster};
use super::{CLUSTER, Options, keyspace_text};
use crate::dynamodb::own_keyspaces;

mod connection;
mod definitions;
mod examples;
mod floods;
mod idle;
mod native;
mod neighbors;
mod probes;
mod tables;
mod wave;

use connection::Api;
use definitions::Call;
use examples::{Node, User};
use probes::Probe;
use wave::{Clients, Gauge, SMALL_DEADLINE, SMALL_KEYSPACE};

/// The memory that a node may use in addition to its cache. `docs/operate/sizing.md` states this bound.
pub const MEMORY_ABOVE_CACHE_MIB: u64 = 256;

/// The node's cache. A small cache fills quickly, so its unused part cannot hide the memory of requests.
const CACHE: &str = "16MiB";
const CACHE_MIB: u64 = 16;

const BOUND_BYTES: u64 = (CACHE_MIB + MEMORY_ABOVE_CACHE_MIB) << 20;

const RULES: &str = r#"
roles.heavy = [{ may = ["read", "write", "tables", "metrics", "operate", "backup", "erase", "audit", "access"] }]
roles.shop = [{ may = ["download"], keyspace = "rows" }, { may = ["upload"], keyspace = "sales" }]
users.heavy = { roles = ["heavy"] }
users.shop = { roles = ["shop"] }
"#;

/// The part of the test to run.
pub(crate) struct Selection {
    /// Prefixes of the names of the calls, or nothing for all calls.
    pub(crate) calls: Vec<String>,
    /// The size of the largest flood, if it is to be below the body limit.
    pub(crate) flood_bytes: Option<usize>,
}

impl Selection {
    fn includes(&self, name: &str) -> bool {
        self.calls.is_empty() || self.calls.iter().any(|it| name.starts_with(it))
    }
}

fn selects_case(prefix: &str) -> bool {
    neighbors::CASES.iter().any(|it| it.starts_with(prefix))
}

/// Tests the selected calls and cases, and prints a line for each. Returns whether all of them passed.
pub(crate) async fn run(options: &Options, selection: &Selection) -> Result<bool> {
    let mut passed = true;
    if selection.calls.is_empty() || !selection.calls.iter().all(|it| selects_case(it)) {
        let mut run = start(options, 1).await?;
        let tested = test(&mut run.stage, selection).await;
        passed = stop_cluster(options, run.end_workloads()?.0, tested).await;
    }
    let mut cases = neighbors::CASES.to_vec();
    cases.retain(|it| selection.includes(it));
    if !cases.is_empty() {
        let options = Options {
            folder: options.folder.join("neighbors"),
            ..options.clone()
        };
        let mut run = start(&options, 3).await?;
        let tested = neighbors::test(&mut run.stage, &cases).await;
        passed &= stop_cluster(&options, run.end_workloads()?.0, tested).await;
    }
    Ok(passed)
}

async fn start(options: &Options, regions: usize) -> Result<Run> {
    let mut plan = Plan::new(options, "");
    plan.spec = options.spec(CLUSTER, crate::one_node_per_region(regions));
    // With one shard, a table's stream has all records in its first shard.
    plan.spec.shards = Some(1);
    let small = keyspace_text(SMALL_KEYSPACE, "register", 1, "");
    plan.extras.keyspaces = Some(own_keyspaces(&plan.spec) + &native::keyspaces() + &small);
    plan.extras.has_dynamodb = true;
    plan.extras.variables = vec![("HANSA_CACHE", CACHE)];
    plan.rules = RULES.to_owned();
    Run::start(options, plan).await
}

async fn test(stage: &mut Stage, selection: &Selection) -> Result<()> {
    stage.grant_access().await.context("Setup")?;
    let node = Node::connect(stage).await.context("Setup")?;
    let mut test = Test {
        node,
        small: connect_small(stage).await?,
        gauge: Gauge::new(process_id(stage)?)?,
        flooded: BTreeSet::new(),
        flood_bytes: selection.flood_bytes,
    };
    let mut calls = definitions::grpc(&test.node.pool);
    calls.extend(definitions::http(&test.node.openapi().await?)?);
    calls.extend(definitions::other_routes());
    calls.extend(definitions::dynamodb()?);
    for prefix in &selection.calls {
        ensure!(
            selects_case(prefix) || calls.iter().any(|it| it.name.starts_with(prefix)),
            "no call starts with `{prefix}`: use names such as grpc:Kv.Put, http:kv/put, dynamodb:PutItem or neighbor:frozen"
        );
    }
    calls.retain(|it| selection.includes(&it.name));

    println!("the bound is {} MiB", BOUND_BYTES >> 20);
    let mut failed = Vec::new();
    for call in &calls {
        if !test.call(stage, call).await.context(call.name.clone())? {
            failed.push(call.name.as_str());
        }
    }
    ensure!(
        failed.is_empty(),
        "to repeat the failed calls, add --calls {}",
        failed.join(",")
    );
    drop(test);
    let kept = idle::released(process_id(stage)?).await?;
    println!("ok  the idle node keeps {} MiB", kept >> 20);
    Ok(())
}

fn process_id(stage: &Stage) -> Result<u32> {
    let id = stage.cluster().process_id(0);
    id.context("the node is not running")
}

async fn connect_small(stage: &Stage) -> Result<Client> {
    let cluster = stage.cluster();
    let client = Client::builder()
        .certs(Certs::new(cluster.certs_folder()))
        .token(stage.token.as_str())
        .region(cluster.spec().region_name(0))
        .endpoint(cluster.spec().region_name(0), cluster.url(0))
        .connect_timeout(SMALL_DEADLINE)
        .build()
        .await?;
    retry(async || wave::small_requests(&client).await).await?;
    Ok(client)
}

struct Test {
    node: Node,
    /// The client of another user.
    small: Client,
    gauge: Gauge,
    /// The floods that have been sent at full size.
    flooded: BTreeSet<(Api, usize, String)>,
    flood_bytes: Option<usize>,
}

impl Test {
    /// Sends all waves of a call, and returns whether they passed.
    async fn call(&mut self, stage: &mut Stage, call: &Call) -> Result<bool> {
        let began = Instant::now();
        let examples = match call.is_on_tables() {
            false => native::examples(&mut self.node, call).await?,
            true => tables::examples(&mut self.node, &call.message).await?,
        };
        let (pool, flooded) = (&self.node.pool, &mut self.flooded);
        let probes = probes::of(pool, call, &examples, flooded, self.flood_bytes)?;
        let mut clients = Clients::default();
        let (mut peak, mut slowest, mut passed) = ((0, String::new()), Duration::ZERO, true);
        for probe in &probes {
            for (user, expected) in probe.senders(call, examples.user) {
                let name = format!("{} ({user:?})", probe.name);
                let request = self.node.request(call, user, &probe.body, probe.is_gzip);
                let wave = clients.send(&request, expected);
                let (bytes, result) = wave::measure(wave, &self.small, &mut self.gauge).await;
                match result {
                    Ok(latency) => slowest = slowest.max(latency),
                    Err(error) => {
                        println!("FAILED {}: {name}: {error:#}", call.name);
                        passed = false;
                    }
                }
                peak = peak.max((bytes, name));
                if bytes > BOUND_BYTES || self.gauge.read().is_err() {
                    self.restart(stage).await?;
                }
            }
        }
        println!(
            "{} {:>5.1} s  {:<36} small client {:>5} ms  peak {:>4} MiB: {}",
            if passed { "ok    " } else { "FAILED" },
            began.elapsed().as_secs_f64(),
            call.name,
            slowest.as_millis(),
            peak.0 >> 20,
            peak.1
        );
        if let Some(name) = idle::example_of(&call.name) {
            let probe = probes.iter().find(|it| it.name == name);
            let probe = probe.with_context(|| format!("no example is named `{name}`"))?;
            self.keep_connections(stage, call, probe).await?;
        }
        Ok(passed)
    }

    async fn keep_connections(&self, stage: &Stage, call: &Call, probe: &Probe) -> Result<()> {
        let request = self.node.request(call, User::Heavy, &probe.body, false);
        let kept = idle::released_with_connections(process_id(stage)?, &request).await?;
        let (mib, count) = (kept >> 20, idle::CONNECTIONS);
        println!("ok  the node keeps {mib} MiB with {count} idle connections");
        Ok(())
    }

    /// Restarts the node, so that the memory of one request does not count against the following requests.
    async fn restart(&mut self, stage: &mut Stage) -> Result<()> {
        stage.begin(&Op::Crash(0)).await?;
        let ready = stage.target.catch_up(PATIENCE).await;
        ready.map_err(anyhow::Error::msg)?;
        self.small = connect_small(stage).await?;
        self.gauge = Gauge::new(process_id(stage)?)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_states_the_bound_that_the_test_checks() {
        let manual = include_str!("../../../../docs/operate/sizing.md");
        let statement = format!("**the cache plus {MEMORY_ABOVE_CACHE_MIB} MiB**");
        assert!(manual.contains(&statement), "sizing.md lacks {statement}");
        assert_eq!(CACHE, format!("{CACHE_MIB}MiB"));
    }
}
