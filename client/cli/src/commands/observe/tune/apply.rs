//! `hansa tune apply`: previews the latency of a different default level for a keyspace, and applies that level with
//! `--yes`.
//!
//! The *default level* is the consistency level of requests that do not specify one. The default levels of all
//! keyspaces share one *version* number, which increases with each change.

use std::time::Duration;

use hansa_client::admin::KeyspaceInfo;
use hansa_client::{Admin, Applied};
use serde_json::{Value as Json, json};

use super::args::TuneCommand;
use super::estimate::RegionEstimates;
use super::operation::Operation::{Read, Write};
use super::report::shown_price;
use super::{ClusterMeasurements, unknown};
use crate::connect::options::{ConnectionOptions, ENDPOINTS_DEFAULT};
use crate::connect::{answered, poll_until, query_all};
use crate::terminal::exit::{Code, Failure, LEVELS, code_after_printing};
use crate::terminal::hint::{invocation, quoted};
use crate::terminal::output::Output;
use crate::terminal::text::micros;

/// How long the nodes may take to apply the change. They normally receive it within about a second.
const IN_FORCE_WITHIN: Duration = Duration::from_secs(10);

/// Previews the change, and applies it with `--yes`.
pub(super) async fn run(
    reach: &ConnectionOptions,
    output: Output,
    seen: &ClusterMeasurements,
    command: &TuneCommand,
) -> Result<Code, Failure> {
    let TuneCommand::Apply {
        keyspace,
        level,
        if_version,
        yes,
    } = command;
    let found = seen
        .topology
        .keyspaces
        .iter()
        .find(|it| it.name == *keyspace);
    let found = found.ok_or_else(|| unknown(&seen.topology))?;
    let now = seen.topology.default_levels_version;
    let version = if_version.unwrap_or(now);
    if !yes && version != now {
        let message = format!(
            "the default levels are at version {now}, but --if-version is {version}; run the \
             command without --if-version to see the current plan"
        );
        return Err(Failure::local(message));
    }
    let mut change = Change {
        at: match reach.endpoints.join(",") {
            all if all == ENDPOINTS_DEFAULT => String::new(),
            all => format!(" --endpoint {}", quoted(&all)),
        },
        found,
        level: match level.as_str() {
            TOPOLOGY => &found.topology_level,
            level => level,
        },
        named: level,
        version,
        prices: seen.estimates(found),
        in_force: None,
    };
    if *yes {
        let wanted = Some(level.as_str()).filter(|it| *it != TOPOLOGY);
        change.version = choose(reach, keyspace, wanted, version).await?;
        change.in_force = Some(in_force(reach, change.version).await);
    }
    let printed = change.print(output);
    code_after_printing(
        if *yes {
            printed.map_err(Failure::afterwards)
        } else {
            printed
        },
        Code::Ok,
    )
}

/// The special level argument that removes an override, so that the keyspace uses the default level from the cluster's topology again.
const TOPOLOGY: &str = "topology";

/// Sets the keyspace's default level, and returns the new version of the default levels. The change needs a quorum, so the nodes are
/// tried in turn until one can reach that quorum.
async fn choose(
    reach: &ConnectionOptions,
    keyspace: &str,
    level: Option<&str>,
    version: u64,
) -> Result<u64, Failure> {
    let query = |admin: Admin| async move { Ok((admin.status().await?.strong_available, admin)) };
    let mut nodes = answered(query_all(reach, query).await)?;
    nodes.sort_by_key(|(reaches, _)| !reaches);
    let mut failed = Failure::local("no endpoint was given; specify one with --endpoint");
    for (_, node) in nodes {
        match node.set_default_level(keyspace, level, Some(version)).await {
            Ok(version) => return Ok(version),
            Err(error) => {
                let elsewhere = error.reason() == "QUORUM_UNREACHABLE";
                let elsewhere = elsewhere && error.applied() == Applied::No;
                failed = Failure::Call(error, LEVELS.to_owned());
                if !elsewhere {
                    break;
                }
            }
        }
    }
    Err(failed)
}

/// The nodes that have applied a version, and the nodes that have not applied it or do not respond.
type RolloutStatus = (Vec<String>, Vec<String>);

/// Waits until all nodes apply this version.
async fn in_force(reach: &ConnectionOptions, version: u64) -> RolloutStatus {
    let query = || async {
        let query = |admin: Admin| async move {
            let node = admin.status().await?.node;
            Ok((node, admin.topology().await?.default_levels_version))
        };
        let said = query_all(reach, query).await.into_iter();
        // A node that does not respond may still use the old level.
        let said = said.map(|(url, answer)| answer.unwrap_or((url, 0)));
        let (new, old): (Vec<_>, Vec<_>) = said.partition(|(_, it)| *it >= version);
        let names = |nodes: Vec<(String, u64)>| nodes.into_iter().map(|(node, _)| node).collect();
        (names(new), names(old))
    };
    poll_until(
        IN_FORCE_WITHIN,
        |(_, old): &RolloutStatus| old.is_empty(),
        query,
    )
    .await
}

struct Change<'a> {
    /// The `--endpoint` option to append to a suggested command, so that it reaches the same cluster. Empty for the default endpoints.
    at: String,
    found: &'a KeyspaceInfo,
    /// The default level after the change.
    level: &'a str,
    /// The level argument as the user typed it, which may be `topology`.
    named: &'a str,
    /// The version of the default levels: the current version, or the new version after a change.
    version: u64,
    prices: Vec<RegionEstimates>,
    /// `None` when nothing was changed.
    in_force: Option<RolloutStatus>,
}

impl Change<'_> {
    fn print(&self, output: Output) -> Result<(), Failure> {
        let (keyspace, was) = (&self.found.name, &self.found.default_level);
        let level = self.level;
        let latencies = |it: &RegionEstimates| {
            [
                it.at(Read, was),
                it.at(Read, level),
                it.at(Write, was),
                it.at(Write, level),
            ]
        };
        if output.is_json() {
            let price = |it: &RegionEstimates| {
                let [now, then, now_write, then_write] = latencies(it).map(micros);
                json!({"region": it.region, "now_us": now, "then_us": then, "now_write_us": now_write, "then_write_us": then_write})
            };
            let (new, old) = self.in_force.clone().unwrap_or_default();
            return output.json(&json!({
                "keyspace": keyspace, "was": was, "level": level, "applied": self.in_force.is_some(),
                "default_levels_version": self.version,
                "prices": self.prices.iter().map(price).collect::<Vec<Json>>(),
                "nodes": new, "nodes_not_yet": old,
            }));
        }
        let row = |it: &RegionEstimates| {
            [it.region.clone()]
                .into_iter()
                .chain(latencies(it).map(shown_price))
                .collect()
        };
        let rows: Vec<_> = self.prices.iter().map(row).collect();
        let [reads, writes] =
            ["read", "write"].map(|kind| [was, level].map(|it| format!("{it} {kind} ms")));
        output.report(
            &["region", &reads[0], &reads[1], &writes[0], &writes[1]],
            &rows,
        )?;
        output.value(format!("\n{}\n", self.words()).as_bytes())
    }

    /// Describes the applied or proposed change.
    fn words(&self) -> String {
        let (keyspace, was, level) = (&self.found.name, &self.found.default_level, self.level);
        let requests = format!("The default level of keyspace {keyspace}");
        match &self.in_force {
            None if was == level => format!("{requests} is already {was}."),
            None => format!(
                "{requests} would change from {was} to {level}. Nothing was changed. To apply \
                 this change, run:\n  \
                 {} tune apply {keyspace} {} --if-version {} --yes{}",
                invocation(),
                self.named,
                self.version,
                self.at
            ),
            Some((new, old)) => {
                let late = match old.is_empty() {
                    true => String::new(),
                    false => format!("; not yet in effect on {}", old.join(", ")),
                };
                let new = new.join(", ");
                format!("{requests} changed from {was} to {level}: in effect on {new}{late}")
            }
        }
    }
}
