//! `GetItem` and `PutItem` per second on one node. Hansa and dynalite take turns, with the same client and file system.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_jepsen_cluster::cluster::Ports;
use hansa_jepsen_cluster::cluster::process::Process;
use hansa_jepsen_cluster::dynamodb::Connection;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use rand::distr::{Alphanumeric, SampleString as _};
use tokio::process::Command;

use super::Plan;
use crate::bench::bars::Bar;
use crate::bench::figures::{median, timed};
use crate::bench::machine::cpu_of;
use crate::bench::turns::{Figures, Rounds};

/// Each operation, the name of its load on dynalite, and the minimum ratio. The puts create the items for the gets.
const LOADS: [(&str, &str, f64); 2] = [
    ("PutItem", "PutItem, dynalite", 1.0),
    ("GetItem", "GetItem, dynalite", 2.0),
];
const TURN: Duration = Duration::from_secs(1);
/// Enough that no item is written so often that its writes become transactions.
const KEYS_PER_CLIENT: usize = 128;
const VALUE_BYTES: usize = 1000;

pub(super) fn bars(rounds: &Rounds) -> impl Iterator<Item = Bar> {
    LOADS
        .into_iter()
        .filter_map(|(operation, reference, bound)| {
            let pairs = rounds[operation].iter().zip(rounds.get(reference)?);
            let ratio = median(pairs.map(|(ours, theirs)| ours.per_second / theirs.per_second));
            let name = format!("throughput of {operation} to dynalite");
            Some(Bar::at_least(&name, bound, "times", ratio))
        })
}

pub(super) async fn measure(target: &HansaTarget, node: SocketAddr, plan: &Plan) -> Result<Rounds> {
    let (folder, ports) = (tempfile::tempdir()?, Ports::take(1)?);
    let mut servers = vec![(node, target.cluster().process_ids())];
    Connection::new(node)
        .create_table("items", false, None)
        .await?;
    // Dropping the process kills it.
    let dynalite;
    if let Some(program) = &plan.dynalite {
        let (address, log) = (ports.of(0).client, folder.path().join("dynalite.log"));
        let mut command = Command::new(program);
        command.args(["--host", "127.0.0.1", "--port", &address.port().to_string()]);
        command.arg("--path").arg(folder.path().join("data"));
        dynalite = Process::start(command, &log)?;
        let created = Connection::new(address)
            .create_table("items", false, None)
            .await;
        let output = || std::fs::read_to_string(&log).unwrap_or_default();
        created.with_context(|| format!("dynalite, which printed {:?}", output()))?;
        servers.push((address, vec![dynalite.id()]));
    } else {
        eprintln!("not run: the comparison with dynalite needs --dynalite PATH");
    }
    let mut rounds = Rounds::new();
    for (operation, reference, _) in LOADS {
        // The first round is a warm-up.
        for round in 0..=plan.rounds {
            for ((address, processes), name) in servers.iter().zip([operation, reference]) {
                let (cpu, began) = (cpu_of(processes), Instant::now());
                let clients =
                    (0..plan.clients).map(|it| repeat(*address, operation, it, began + TURN));
                let times = try_join_all(clients).await.context(name)?.concat();
                let figures = Figures::of(times, began.elapsed(), cpu_of(processes) - cpu);
                if round > 0 {
                    rounds.entry(name).or_default().push(figures);
                }
            }
        }
    }
    Ok(rounds)
}

/// Repeats an operation, at least once for each of the client's keys. Returns the latencies in milliseconds.
async fn repeat(
    address: SocketAddr,
    operation: &str,
    client: usize,
    until: Instant,
) -> Result<Vec<f64>> {
    let (mut connection, mut times) = (Connection::new(address), Vec::new());
    let value = Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES);
    let is_put = operation == "PutItem";
    while times.len() < KEYS_PER_CLIENT || Instant::now() < until {
        let count = times.len();
        let key = format!(r#""pk":{{"S":"{client}-{}"}}"#, count % KEYS_PER_CLIENT);
        // The count makes every put change its item.
        let body = match is_put {
            true => {
                format!(r#"{{"TableName":"items","Item":{{{key},"v":{{"S":"{value}{count}"}}}}}}"#)
            }
            false => format!(r#"{{"TableName":"items","Key":{{{key}}}}}"#),
        };
        let reply = timed(&mut times, connection.send(operation, &body)).await?;
        ensure!(
            is_put || reply.len() > VALUE_BYTES,
            "{body} did not return the item: {reply}"
        );
    }
    Ok(times)
}
