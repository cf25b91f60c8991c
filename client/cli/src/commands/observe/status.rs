//! `hansa status`: every endpoint's view of itself and its peers.

use std::time::Duration;

use clap::Args;
use hansa_client::admin::{PeerStatus, StatusReply};
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;
use hansa_node::health::{Membership, Role, readable_difference};
use serde_json::{Value as Json, json};

use crate::connect::options::ConnectionOptions;
use crate::connect::{self, check_setup, cluster_health, query_statuses};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions, Style};
use crate::terminal::text::about;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  hansa status
  hansa status --endpoint http://127.0.0.1:7101 -o json

When the output is piped, the command prints a header and one tab-separated line per endpoint. The JSON output also \
lists the peers of each node. If cluster time differs from the clocks by more than 500 ms, a column shows by how much.

Exits with code 0 if every endpoint responds, and 5 otherwise.")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
}

type StatusAnswer = connect::EndpointReply<StatusReply>;

/// Queries all endpoints concurrently, and prints their status.
pub(crate) async fn run(args: &StatusArgs) -> Result<Code, Failure> {
    let output = Output::new(args.printing.format);
    let answers = query_statuses(&args.reach).await;
    let code = match answers.iter().all(|(_, answer)| answer.is_ok()) {
        true => Code::Ok,
        false => Code::Unreachable,
    };
    let printed = print(output, &answers);
    if let Err(failure) = check_setup(&answers) {
        output.failure(&failure);
    } else {
        let mut errors = answers.iter().filter_map(|(_, it)| it.as_ref().err());
        if let Some(error) = errors.find(|it| connect::lacks_access_rules(it)) {
            output.failure(&Failure::from(error.clone()));
        }
    }
    code_after_printing(printed, code)
}

fn print(output: Output, answers: &[StatusAnswer]) -> Result<(), Failure> {
    let membership = Membership::of(answers.iter().filter_map(|(_, it)| it.as_ref().ok()));
    match output.style {
        Style::Json => {
            let nodes: Vec<Json> = answers
                .iter()
                .map(|it| node_json(it, &membership))
                .collect();
            let health = cluster_health(answers, Duration::MAX);
            output.json(&json!({
                "nodes": nodes,
                "can_lose": health.can_lose(),
                "spare_regions": health.spare_regions(),
            }))
        }
        Style::Jsonl => answers
            .iter()
            .try_for_each(|answer| output.json(&node_json(answer, &membership))),
        Style::Plain => print_nodes(output, answers, &membership),
        Style::Table => {
            print_nodes(output, answers, &membership)?;
            print_peers(output, answers, &membership)?;
            print_summary(output, answers)
        }
    }
}

fn print_nodes(
    output: Output,
    answers: &[StatusAnswer],
    membership: &Membership<'_>,
) -> Result<(), Failure> {
    let mut head = vec![
        "endpoint", "node", "region", "standing", "serves", "up", "open",
    ];
    let mut nodes: Vec<_> = answers.iter().map(|it| node_row(it, membership)).collect();
    if answers.iter().any(|it| zone(it).is_some()) {
        head.push("zone");
        for (row, answer) in nodes.iter_mut().zip(answers) {
            row.push(zone(answer).unwrap_or("-").to_owned());
        }
    }
    if answers.iter().any(|it| time_lead(it).is_some()) {
        head.push("cluster time");
        for (row, answer) in nodes.iter_mut().zip(answers) {
            row.push(time_lead(answer).unwrap_or_else(|| "-".to_owned()));
        }
    }
    output.report(&head, &nodes)
}

fn print_peers(
    output: Output,
    answers: &[StatusAnswer],
    membership: &Membership<'_>,
) -> Result<(), Failure> {
    output.value(b"\n")?;
    let head = [
        "from",
        "to",
        "state",
        "rtt ms",
        "staleness ms",
        "shards behind",
        "votes",
    ];
    let peers: Vec<_> = answers
        .iter()
        .flat_map(|it| peer_rows(it, membership))
        .collect();
    output.report(&head, &peers)
}

/// Prints the failures that the cluster tolerates, and the nodes that do not vote or have lost a keyspace.
fn print_summary(output: Output, answers: &[StatusAnswer]) -> Result<(), Failure> {
    let health = cluster_health(answers, Duration::MAX);
    if health.regions > 0 {
        output.value(format!("\n{}\n", health.can_lose()).as_bytes())?;
    }
    for reply in answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok())
    {
        if !reply.awaiting.is_empty() {
            let (node, why) = (&reply.node, &reply.awaiting);
            output.value(format!("\n{node} is not voting: {why}\n").as_bytes())?;
        }
        for lost in &reply.lost_keyspaces {
            output.value(format!("\n{}\n", lost.message).as_bytes())?;
        }
    }
    Ok(())
}

/// Returns the names of the keyspaces whose data the node has lost and cannot restore from another replica.
fn lost_keyspaces(reply: &StatusReply) -> Vec<&str> {
    let lost = reply.lost_keyspaces.iter();
    lost.map(|it| it.keyspace.as_str()).collect()
}

/// Returns the zone of a node that has responded and has a zone.
fn zone((_, answer): &StatusAnswer) -> Option<&str> {
    let reply = answer.as_ref().ok()?;
    Some(reply.zone.as_str()).filter(|it| !it.is_empty())
}

/// Describes how far a node's cluster time is from calendar time, unless the difference is within the tolerance for clocks.
fn time_lead((_, answer): &StatusAnswer) -> Option<String> {
    let lead_ms = answer.as_ref().ok()?.time_lead_ms?;
    let direction = if lead_ms > 0 { "ahead" } else { "behind" };
    (lead_ms.unsigned_abs() > CLOCK_AHEAD_MAX_MS)
        .then(|| format!("{} {direction}", readable_difference(lead_ms)))
}

fn votes(peer: &PeerStatus, membership: &Membership<'_>) -> bool {
    peer.votes && membership.role(&peer.node) == Role::Voter
}

fn node_row((url, answer): &StatusAnswer, membership: &Membership<'_>) -> Vec<String> {
    match answer {
        Ok(reply) => vec![
            url.clone(),
            reply.node.clone(),
            reply.region.clone(),
            membership.state_of(reply).to_owned(),
            match (reply.drained, reply.witness) {
                (true, _) => "drained".to_owned(),
                (_, true) => "witness".to_owned(),
                _ => reply.levels.join(","),
            },
            about(reply.uptime_ms),
            reply.open_requests.to_string(),
        ],
        Err(error) => {
            let mut row = vec![url.clone(), "-".to_owned(), "-".to_owned()];
            row.push(error.reason().to_lowercase());
            row.extend(["-", "-", "-"].map(str::to_owned));
            row
        }
    }
}

fn peer_rows((_, answer): &StatusAnswer, membership: &Membership<'_>) -> Vec<Vec<String>> {
    let Ok(reply) = answer else {
        return Vec::new();
    };
    let row = |peer: &PeerStatus| {
        let state = match (peer.reachable, peer.lost, peer.clock_disputed) {
            _ if peer.evicted => "evicted",
            (false, ..) => "unreachable",
            (_, true, _) => "refilling",
            (.., true) => "clock differs",
            _ => "reachable",
        };
        let rtt = peer.rtt_us.map(|rtt| format!("{:.1}", rtt as f64 / 1000.0));
        let staleness = peer.staleness_ms.map(|time| time.to_string());
        vec![
            reply.node.clone(),
            peer.node.clone(),
            state.to_owned(),
            rtt.unwrap_or_else(|| "-".to_owned()),
            staleness.unwrap_or_else(|| "-".to_owned()),
            peer.shards_behind.to_string(),
            if votes(peer, membership) { "yes" } else { "no" }.to_owned(),
        ]
    };
    reply.peers.iter().map(row).collect()
}

fn node_json((url, answer): &StatusAnswer, membership: &Membership<'_>) -> Json {
    let reply = match answer {
        Ok(reply) => reply,
        Err(error) => return connect::unanswered(url, error),
    };
    let peer = |peer: &PeerStatus| {
        json!({
            "node": peer.node,
            "region": peer.region,
            "reachable": peer.reachable,
            "lost": peer.lost,
            "clock_disputed": peer.clock_disputed,
            "rtt_us": peer.rtt_us,
            "staleness_ms": peer.staleness_ms,
            "shards_behind": peer.shards_behind,
            "votes": votes(peer, membership),
            "evicted": peer.evicted,
        })
    };
    let mut json = json!({
        "endpoint": url,
        "reachable": true,
        "cluster_id": reply.cluster_id,
        "node": reply.node,
        "region": reply.region,
        "zone": reply.zone,
        "epoch": reply.epoch,
        "version": reply.version,
        "uptime_ms": reply.uptime_ms,
        "standing": membership.state_of(reply),
        "levels": reply.levels,
        "open_requests": reply.open_requests,
        "writable": reply.writable,
        "strong_available": reply.strong_available,
        "store_sequence": reply.store_sequence,
        "shards": reply.shards,
        "entries_applied": reply.entries_applied,
        "entries_uncommitted": reply.entries_uncommitted,
        "shards_refilling": reply.shards_refilling,
        "sessions_waiting": reply.sessions_waiting,
        "unsettled": reply.unsettled,
        "awaiting": reply.awaiting,
        "lost_keyspaces": lost_keyspaces(reply),
        "damage": reply.damage,
        "disk_trouble": reply.disk_trouble,
        "clock_trouble": reply.clock_trouble,
        "certs_trouble": reply.certs_trouble,
        "incarnation": reply.incarnation,
        "start": reply.start,
        "start_text": reply.start.to_string(),
        "drained": reply.drained,
        "witness": reply.witness,
        "peers": reply.peers.iter().map(peer).collect::<Vec<_>>(),
    });
    json["time_lead_ms"] = json!(reply.time_lead_ms);
    json["time_jump_adopted_in_ms"] = json!(reply.time_jump_adopted_in_ms);
    json["time_trouble"] = json!(reply.time_trouble);
    json
}

#[cfg(test)]
mod tests {
    use hansa_client::admin::Standing;

    use super::*;

    #[test]
    fn the_lead_of_cluster_time_is_shown_only_above_the_tolerance() {
        let shown = |time_lead_ms| {
            let reply = StatusReply {
                time_lead_ms,
                ..StatusReply::default()
            };
            time_lead(&(String::new(), Ok(reply)))
        };
        assert_eq!((shown(None), shown(Some(-500))), (None, None));
        assert_eq!(shown(Some(600)).unwrap(), "0.6 seconds ahead");
        assert_eq!(shown(Some(-86_400_000)).unwrap(), "24 hours behind");
    }

    #[test]
    fn joining_and_leaving_nodes_are_shown_as_voting_only_in_the_joint_rebalancing_stage() {
        let peer = PeerStatus {
            node: "b".to_owned(),
            votes: true,
            ..PeerStatus::default()
        };
        let mut other = StatusReply {
            node: "b".to_owned(),
            standing: Standing::Voting.into(),
            ..StatusReply::default()
        };
        for (stage, joins, expected) in [
            ("learning", true, "joining"),
            ("joint", true, "voting"),
            ("joint", false, "voting"),
            ("moved", false, "leaving"),
        ] {
            let mut member = StatusReply {
                node: "a".to_owned(),
                configuration_version: 1,
                move_stage: stage.to_owned(),
                peers: vec![peer.clone()],
                ..other.clone()
            };
            match joins {
                true => member.joining.push("b".to_owned()),
                false => member.leaving.push("b".to_owned()),
            }
            let membership = Membership::of([&member, &other].into_iter());
            assert_eq!(membership.state_of(&other), expected);
            assert_eq!(votes(&peer, &membership), expected == "voting");
        }
        other.removed = true;
        let membership = Membership::of(std::iter::once(&other));
        assert_eq!(membership.state_of(&other), "removed");
    }
}
