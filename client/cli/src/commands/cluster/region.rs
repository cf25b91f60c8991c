//! `hansa region`: lists the regions with the number of nodes that are up and their replication lag.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use hansa_client::admin::StatusReply;
use hansa_node::health::{Health, Membership};
use serde_json::{Value as Json, json};

use crate::commands::observe::top::behind;
use crate::connect::options::ConnectionOptions;
use crate::connect::{answered, cluster_health, query_statuses};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions, Style};

#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum RegionCommand {
    /// List regions with the number of nodes that are up and their replication lag
    #[command(after_help = "\
The command queries all endpoints. For a node that does not respond, it shows the state that the other nodes report.

Example:
  hansa region list")]
    List,
}

/// One region, as the nodes that answered see it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Region {
    nodes: usize,
    /// The number of nodes that count toward quorums and can reach a majority of regions.
    up: usize,
    /// The consistency levels that at least one of the region's nodes serves. Empty if none of its nodes was queried.
    levels: Vec<String>,
    /// The highest replication lag of any of the region's nodes behind any peer. `None` if none of its nodes was queried.
    staleness_ms: Option<u64>,
}

pub(crate) async fn run(
    reach: &ConnectionOptions,
    printing: OutputOptions,
    command: RegionCommand,
) -> Result<Code, Failure> {
    let RegionCommand::List = command;
    let answers = query_statuses(reach).await;
    let health = cluster_health(&answers, Duration::MAX);
    let said = answered(answers)?;
    let printed = print(Output::new(printing.format), &regions(&said), &health);
    code_after_printing(printed, Code::Ok)
}

fn regions(said: &[StatusReply]) -> BTreeMap<&str, Region> {
    let mut regions: BTreeMap<&str, Region> = BTreeMap::new();
    for (region, is_up) in Membership::of(said.iter()).members().into_values() {
        let region = regions.entry(region).or_default();
        (region.nodes, region.up) = (region.nodes + 1, region.up + usize::from(is_up));
    }
    for status in said {
        let Some(region) = regions.get_mut(status.region.as_str()) else {
            continue;
        };
        if status.levels.len() > region.levels.len() {
            region.levels.clone_from(&status.levels);
        }
        region.staleness_ms = region.staleness_ms.max(behind(status));
    }
    regions
}

fn print(output: Output, regions: &BTreeMap<&str, Region>, health: &Health) -> Result<(), Failure> {
    if output.is_json() {
        let one = |(name, it): (&&str, &Region)| {
            json!({
                "region": name, "nodes": it.nodes, "nodes_up": it.up,
                "levels": it.levels, "staleness_ms": it.staleness_ms,
            })
        };
        let all: Vec<Json> = regions.iter().map(one).collect();
        return output.json(&json!({
            "regions": all,
            "can_lose": health.can_lose(),
            "spare_regions": health.spare_regions(),
        }));
    }
    let row = |(name, it): (&&str, &Region)| {
        let known = |text: String| {
            if text.is_empty() {
                "-".to_owned()
            } else {
                text
            }
        };
        vec![
            (*name).to_owned(),
            it.nodes.to_string(),
            it.up.to_string(),
            known(it.levels.join(",")),
            known(it.staleness_ms.map_or(String::new(), |ms| ms.to_string())),
        ]
    };
    let head = [
        "region",
        "nodes",
        "in quorum",
        "serves",
        "behind by at most ms",
    ];
    output.report(&head, &regions.iter().map(row).collect::<Vec<_>>())?;
    if output.style == Style::Table && health.regions > 0 {
        output.value(format!("\n{}\n", health.can_lose()).as_bytes())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hansa_client::admin::{PeerStatus, Standing};

    use super::*;

    #[test]
    fn region_summary_combines_the_replies_of_all_nodes() {
        let peer = |node: &str, region: &str, reachable, staleness| PeerStatus {
            node: node.to_owned(),
            region: region.to_owned(),
            reachable,
            votes: reachable,
            staleness_ms: Some(staleness),
            ..PeerStatus::default()
        };
        let status = StatusReply {
            node: "eu-1".to_owned(),
            region: "eu".to_owned(),
            standing: Standing::Voting.into(),
            strong_available: true,
            levels: vec!["eventual".to_owned()],
            peers: vec![peer("eu-2", "eu", false, 70), peer("us-1", "us", true, 90)],
            ..StatusReply::default()
        };
        let eu = Region {
            nodes: 2,
            up: 1,
            levels: vec!["eventual".to_owned()],
            staleness_ms: Some(90),
        };
        let us = Region {
            nodes: 1,
            up: 1,
            ..Region::default()
        };
        assert_eq!(regions(&[status]), BTreeMap::from([("eu", eu), ("us", us)]));
    }
}
