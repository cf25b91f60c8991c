//! `hansa tune`: predicts the latency of each consistency level in each region, and what the loss of nodes would stop.
//!
//! A keyspace's *default level* applies to requests that do not select a level. The command recommends a default level
//! for each keyspace. It changes the cluster only when it is run as `hansa tune apply --yes`.
//!
//! This file collects the measurements. The files in `tune/`, in reading order:
//!
//! 1. `args.rs`: the options.
//! 2. `scenario.rs` and `outage.rs`: the cluster with the hypothetical changes.
//! 3. `operation.rs` and `estimate.rs`: the latencies.
//! 4. `feature.rs`, `shard.rs`, `effects.rs`, `deviations.rs` and `verdict.rs`: the rehearsal of a loss.
//! 5. `advice.rs`, `borders.rs`, `hot.rs` and `report.rs`: the advice, the traffic between regions, the hot keys and the output.
//! 6. `apply.rs`: previews and changes a default level.

mod advice;
mod apply;
pub(crate) mod args;
mod borders;
mod deviations;
mod effects;
mod estimate;
mod feature;
mod hot;
mod operation;
mod outage;
mod report;
mod scenario;
mod shard;
#[cfg(test)]
mod tests;
mod verdict;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_client::admin::{
    CheckReply, HotKey, KeyspaceInfo, RecentLatencies, StatusReply, TopologyReply,
};

use self::advice::KeyspaceUsage;
use self::args::{TuneArgs, TuneCommand, WhatIf};
use self::outage::Outage;
use self::scenario::Scenario;
use self::verdict::Verdict;
use crate::connect::options::ConnectionOptions;
use crate::connect::samples::Samples;
use crate::connect::{answered, query_all};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{self, Output};

const READS: [&str; 5] = ["get", "batch_get", "scan", "members", "query_index"];
const WRITES: [&str; 8] = [
    "put",
    "delete",
    "touch",
    "clear",
    "update",
    "compare_and_set",
    "atomic",
    "batch_write",
];
/// A node waits two seconds for the report of a peer that has just failed.
const CHECK_WITHIN: Duration = Duration::from_secs(4);

/// The combined measurements of all responding nodes.
#[derive(Debug, Default)]
struct ClusterMeasurements {
    topology: TopologyReply,
    /// The cluster as it is.
    now: Scenario,
    /// The cluster after the hypothetical changes.
    then: Scenario,
    /// The summed metrics of each region's queried nodes.
    regions: BTreeMap<String, Samples>,
    /// The recent latencies of each region's nodes.
    recent: BTreeMap<String, Vec<RecentLatencies>>,
    /// The hot keys of each queried node, with its region.
    hot_keys: Vec<(String, HotKey)>,
    /// `late[a][b]` is the replication lag of region `a` behind region `b`.
    late: BTreeMap<String, BTreeMap<String, Duration>>,
    /// The default level to assume, from `--what-if level=LEVEL`.
    level: Option<String>,
}

/// Queries all endpoints concurrently.
async fn look(reach: &ConnectionOptions) -> Result<ClusterMeasurements, Failure> {
    let answers = query_all(reach, |admin| async move {
        let replies = tokio::try_join!(
            admin.status(),
            admin.topology(),
            admin.metrics(),
            admin.hot_keys()
        )?;
        Ok((replies, admin))
    });
    let (mut seen, mut names, mut nodes) =
        (ClusterMeasurements::default(), BTreeSet::new(), Vec::new());
    for ((status, topology, metrics, hot_keys), admin) in answered(answers.await)? {
        let (known, other) = (&seen.topology.cluster_id, &status.cluster_id);
        if !known.is_empty() && known != other {
            return Err(Failure::local(format!(
                "the endpoints belong to different clusters, `{known}` and `{other}`; specify the endpoints of one cluster only"
            )));
        }
        if names.insert(status.node.clone()) {
            seen.add(&status, topology, &Samples::parse(&metrics));
            seen.hot_keys
                .extend(hot_keys.into_iter().map(|it| (status.region.clone(), it)));
            let reached = status.peers.iter().filter(|it| it.reachable).count();
            nodes.push((
                (
                    status.disk_trouble.is_empty(),
                    status.configuration_version,
                    reached,
                ),
                admin,
            ));
        }
    }
    // A node that is cut off would report all other nodes as down.
    if let Some((_, admin)) = nodes.into_iter().min_by_key(|it| Reverse(it.0)) {
        let admin = admin.waiting_at_least(CHECK_WITHIN);
        seen.complete(admin.check_with_details().await?);
    }
    Ok(seen)
}

/// Prints the estimated cost of each level and the effects of a loss, or changes a default level.
pub(crate) async fn run(args: &TuneArgs, command: Option<&TuneCommand>) -> Result<Code, Failure> {
    if args.check && command.is_some() {
        return Err(Failure::local(
            "--check cannot be combined with `apply`; nothing was changed. Run two commands",
        ));
    }
    let mut seen = look(&args.reach).await?;
    for change in &args.what_if {
        seen.change(change)?;
    }
    let output = Output::new(args.printing.format);
    if let Some(command) = command {
        return apply::run(&args.reach, output, &seen, command).await;
    }
    let named = |name: fn(&KeyspaceInfo) -> &String| {
        let all = seen.topology.keyspaces.iter();
        all.filter(move |it| {
            args.keyspace
                .as_ref()
                .is_none_or(|wanted| wanted == name(it))
        })
    };
    let mut keyspaces: Vec<&KeyspaceInfo> = named(|it| &it.name).collect();
    if keyspaces.is_empty() {
        return Err(unknown(&seen.topology));
    }
    // Requests to a keyspace also reach its parts.
    keyspaces.extend(named(|it| &it.part_of).filter(|_| args.keyspace.is_some()));
    let verdict = Verdict::of(&seen, &keyspaces, args)?;
    let print = || {
        if output.is_json() {
            let mut json = report::json(&seen, &keyspaces);
            if let Some(verdict) = &verdict {
                json["rehearsal"] = verdict.json();
            }
            return output.json(&json);
        }
        if !args.check {
            report::print(&seen, &keyspaces, output)?;
            output::bytes(if verdict.is_some() { b"\n" } else { b"" })?;
        }
        verdict.as_ref().map_or(Ok(()), |it| it.print(output))
    };
    let fails = args.check && !verdict.as_ref().is_some_and(Verdict::passes);
    code_after_printing(print(), if fails { Code::No } else { Code::Ok })
}

impl ClusterMeasurements {
    fn add(&mut self, status: &StatusReply, topology: TopologyReply, samples: &Samples) {
        self.now.matrix.add(status);
        let known = self.regions.remove(&status.region).unwrap_or_default();
        let region = status.region.clone();
        self.regions.insert(region.clone(), known.and(samples));
        borders::add_staleness(self.late.entry(region).or_default(), status);
        // Keep the newest reply, because some nodes may not have received a recent change yet.
        let version = |it: &TopologyReply| (it.configuration_version, it.default_levels_version);
        if version(&topology) >= version(&self.topology) {
            self.topology = topology;
        }
    }

    /// Adds one node's view of the whole cluster. This follows the last call of `add`.
    fn complete(&mut self, check: CheckReply) {
        self.now = Scenario::new(self.now.matrix.clone(), Outage::current(&check));
        self.then = self.now.clone();
        for (region, latencies) in check
            .reports
            .into_iter()
            .filter_map(|it| Some((it.region, it.latencies?)))
        {
            self.recent.entry(region).or_default().push(latencies);
        }
    }

    fn change(&mut self, change: &WhatIf) -> Result<(), Failure> {
        match change {
            WhatIf::Lose(target) => self.then.lose(target),
            WhatIf::Add(region, times) => self.then.add_region(region, times),
            WhatIf::Level(level) => {
                self.level = Some(level.clone());
                Ok(())
            }
        }
    }

    fn is_witness(&self, region: &str) -> bool {
        self.topology
            .regions
            .iter()
            .any(|it| it.witness && it.name == region)
    }

    /// The usage statistics of a keyspace.
    fn used(&self, keyspace: &KeyspaceInfo) -> KeyspaceUsage {
        let name = keyspace.name.as_str();
        let count = |commands: &[&str]| -> f64 {
            let of = |samples: &Samples, command: &&str| {
                let labels = [("keyspace", name), ("command", *command), ("outcome", "ok")];
                samples.count("hansa_operations_total", &labels)
            };
            let each = self.regions.values();
            each.flat_map(|it| commands.iter().map(move |command| of(it, command)))
                .sum()
        };
        // Every replica counts the same write conflicts. To count each conflict once, take the highest sum of any one region, and
        // divide it by the number of replicas per region.
        let lost = |it: &Samples| it.count("hansa_conflicts_total", &[("keyspace", name)]);
        let lost = self.regions.values().map(lost).fold(0.0, f64::max);
        KeyspaceUsage {
            reads: count(&READS),
            writes: count(&WRITES),
            lost: lost / f64::from(keyspace.replicas.max(1)),
        }
    }
}

/// The error for an unknown keyspace name.
fn unknown(topology: &TopologyReply) -> Failure {
    let known: Vec<&str> = topology
        .keyspaces
        .iter()
        .map(|it| it.name.as_str())
        .collect();
    Failure::local(format!(
        "unknown keyspace; the cluster's keyspaces are {}",
        known.join(", ")
    ))
}
