//! `hansa debug`: collects diagnostics from the nodes in a directory, for troubleshooting.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use hansa_client::admin::{RepairReply, RepairStart, StatusReply, TopologyReply};
use hansa_node::json::Messages;
use serde_json::{Value as Json, json};

use crate::connect::options::ConnectionOptions;
use crate::connect::{query_all, unanswered};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output;

/// The fields that `--redact` hides, at any depth. `message` is included because a connection error starts with the node's address.
const PRIVATE: [&str; 7] = [
    "hub_warnings",
    "hub_failures",
    "cluster_id",
    "peer_address",
    "client_address",
    "endpoint",
    "message",
];

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The command writes a file NODE.json for each node that responds, with the node's status, topology, metrics and repair \
progress. It also records the endpoints that did not respond. Logs are not included.

Examples:
  hansa debug hansa-debug
  hansa debug hansa-debug --redact && tar czf hansa-debug.tgz hansa-debug")]
pub(crate) struct DebugArgs {
    /// Directory to create for the files; must not exist yet
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Omit network addresses and the cluster ID
    #[arg(long)]
    pub(crate) redact: bool,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
}

/// The diagnostics of one node.
type NodeDiagnostics = (StatusReply, TopologyReply, RepairReply, String);

/// Queries all endpoints concurrently, and writes a file for each.
pub(crate) async fn run(args: &DebugArgs) -> Result<Code, Failure> {
    let answers = query_all(&args.reach, |admin| async move {
        let (status, topology) = (admin.status().await?, admin.topology().await?);
        let repair = admin.repair(RepairStart::Unspecified).await?;
        // Keep the other diagnostics if reading the metrics fails, because the metrics may be too large for one reply.
        let metrics = admin.metrics().await;
        let metrics = metrics
            .unwrap_or_else(|error| format!("# the metrics could not be read: {}", error.reason()));
        Ok((status, topology, repair, metrics))
    });
    let answers = answers.await;
    let folder = &args.folder;
    fs::create_dir(folder).map_err(|error| unwritten(folder, &error))?;
    let mut answered = 0;
    for (at, (url, answer)) in answers.iter().enumerate() {
        let (name, mut value) = match answer {
            Ok(said) => (said.0.node.clone(), describe(url, said)?),
            Err(error) => (format!("unanswered-{at}"), unanswered(url, error)),
        };
        answered += usize::from(answer.is_ok());
        if args.redact {
            redact(&mut value);
        }
        let path = folder.join(format!("{name}.json"));
        fs::write(&path, format!("{value:#}\n")).map_err(|error| unwritten(&path, &error))?;
    }
    let all = answers.len();
    let text = format!(
        "{answered} of {all} nodes responded; diagnostics were saved to {}\n",
        folder.display()
    );
    let code = match answered {
        0 => Code::Unreachable,
        _ => Code::Ok,
    };
    code_after_printing(output::bytes(text.as_bytes()), code)
}

fn unwritten(path: &Path, error: &std::io::Error) -> Failure {
    Failure::local(format!("cannot create {}: {error}", path.display()))
}

fn describe(
    url: &str,
    (status, topology, repair, metrics): &NodeDiagnostics,
) -> Result<Json, Failure> {
    let messages = Messages::new().map_err(|error| Failure::local(error.to_string()))?;
    Ok(json!({
        "endpoint": url,
        "reachable": true,
        "status": messages.write("StatusReply", status).map_err(Failure::local)?,
        "topology": messages.write("TopologyReply", topology).map_err(Failure::local)?,
        "repair": shown(messages.write("RepairReply", repair).map_err(Failure::local)?),
        "metrics": metrics.lines().collect::<Vec<_>>(),
    }))
}

/// Returns a repair report without its lists of differing rows, because those lists contain user keys.
fn shown(mut repair: Json) -> Json {
    let pairs = repair["pairs"].as_array_mut().into_iter().flatten();
    for pair in pairs.filter_map(Json::as_object_mut) {
        pair.retain(|_, value| !value.is_array());
    }
    repair
}

fn redact(value: &mut Json) {
    match value {
        Json::Object(fields) => {
            for (name, value) in fields {
                match PRIVATE.contains(&name.as_str()) {
                    true => hide(value),
                    false => redact(value),
                }
            }
        }
        Json::Array(values) => values.iter_mut().for_each(redact),
        _ => {}
    }
}

/// Replaces a text, or each text of a list.
fn hide(value: &mut Json) {
    match value {
        Json::Array(values) => values.iter_mut().for_each(hide),
        _ => *value = "(left out)".into(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hansa_client::Admin;
    use hansa_client::admin::{DroppedKeyspace, RegionInfo, RepairPair, RepairRow, TopologyMove};

    use super::*;

    /// Checks the fields for rebalancing, dropped keyspaces and joining nodes against `schema.json`. The other schema tests run on a
    /// demo cluster, where these fields are empty.
    #[test]
    fn rebalancing_and_dropped_keyspaces_match_the_schema() {
        let topology = TopologyReply {
            digest: "0".repeat(32),
            moving: Some(TopologyMove {
                stage: "joint".to_owned(),
                ..TopologyMove::default()
            }),
            dropped: vec![DroppedKeyspace::default()],
            joining: vec![RegionInfo::default()],
            ..TopologyReply::default()
        };
        let said = (
            StatusReply::default(),
            topology,
            RepairReply::default(),
            String::new(),
        );
        let value = describe("http://host:7101", &said).unwrap();
        let mut schema: Json = serde_json::from_str(include_str!("../../schema.json")).unwrap();
        schema["$ref"] = "#/$defs/debug%20node/properties/topology".into();
        jsonschema::validate(&schema, &value["topology"]).unwrap();
    }

    #[tokio::test]
    async fn diagnostics_omit_keys_and_redaction_omits_addresses() {
        let row = RepairRow {
            key: "secret".into(),
            ..RepairRow::default()
        };
        let repair = RepairReply {
            pairs: vec![RepairPair {
                peer: "eu-1".to_owned(),
                rows: vec![row],
                ..RepairPair::default()
            }],
            ..RepairReply::default()
        };
        let status = StatusReply {
            cluster_id: "prod".to_owned(),
            ..StatusReply::default()
        };
        let said = (
            status,
            TopologyReply::default(),
            repair,
            "a 1\nb 2".to_owned(),
        );
        let mut value = describe("http://host:7101", &said).unwrap();
        let text = value.to_string();
        assert!(text.contains("eu-1") && !text.contains("secret"), "{text}");
        assert_eq!(value["metrics"], json!(["a 1", "b 2"]));
        redact(&mut value);
        let text = value.to_string();
        assert!(!text.contains("prod") && !text.contains("host"), "{text}");
        let silent = Admin::connect("http://127.0.0.1:1", Duration::from_secs(5)).await;
        let mut value = unanswered("http://127.0.0.1:1", &silent.unwrap_err());
        redact(&mut value);
        assert!(!value.to_string().contains("127.0.0.1"), "{value}");
    }

    #[test]
    fn redaction_hides_each_problem_of_a_site() {
        let mut value =
            json!({"hub_warnings": ["cannot reach https://hub:7101"], "hub_failures": []});
        redact(&mut value);
        assert_eq!(
            value,
            json!({"hub_warnings": ["(left out)"], "hub_failures": []})
        );
    }
}
