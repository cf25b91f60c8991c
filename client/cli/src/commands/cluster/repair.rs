//! `hansa repair`: has the nodes compare their rows and fix differences, and reports the results.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use clap::Subcommand;
use hansa_client::admin::{RepairPair, RepairReply, RepairRow, RepairStart};
use hansa_client::{Admin, Error};
use serde_json::{Value as Json, json};

use crate::connect::options::ConnectionOptions;
use crate::connect::{self, query_all};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions, Style};
use crate::terminal::progress::ProgressBar;
use crate::terminal::text::{Encoding, to_base64};

#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum RepairCommand {
    /// Show each node's progress in comparing its rows with its peers
    #[command(after_help = "\
Nodes also compare all rows automatically: one hour after startup, and one hour after each comparison.

Example:
  hansa repair status -o json

Exits with code 0 if every endpoint responds, and 5 otherwise.")]
    Status,
    /// Compare all rows now and repair those that differ
    #[command(after_help = "\
Use this command after a disk has lost or damaged rows. Ordinary replication lag resolves automatically and needs no \
repair. If the command is interrupted, the nodes continue the repair.

Example:
  hansa repair run --endpoint http://db-1:7101,http://db-2:7101

Exits with code 0 if every endpoint has compared all rows with all its peers, 1 if a comparison could not be \
completed, and 5 if an endpoint does not respond.")]
    Run,
    /// Compare all rows now and report those that differ, without repairing them
    #[command(after_help = "\
Shards with differences are compared a second time, and a row that has changed in between is not reported. If thousands \
of rows differ, the nodes cannot tell them apart, and count all rows of those shards.

Example:
  hansa repair verify

Exits with code 0 if no rows differ, 1 if some rows differ or could not be compared, and 5 if an endpoint does not \
respond.")]
    Verify,
}

type RepairAnswer = connect::EndpointReply<RepairReply>;

/// How often the nodes are polled for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a subcommand on all endpoints concurrently.
pub(crate) async fn run(
    reach: &ConnectionOptions,
    printing: OutputOptions,
    command: RepairCommand,
) -> Result<Code, Failure> {
    let output = Output::new(printing.format);
    let start = match command {
        RepairCommand::Status => RepairStart::Unspecified,
        RepairCommand::Run => RepairStart::Mend,
        RepairCommand::Verify => RepairStart::Compare,
    };
    let is_status = start == RepairStart::Unspecified;
    let answers = match is_status {
        true => query_all(reach, move |admin| async move { admin.repair(start).await }).await,
        false => compare(reach, start).await,
    };
    let results = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok())
        .filter(|_| !is_status);
    let gaps = results
        .clone()
        .flat_map(|it| incomplete_comparisons(it, start));
    let gaps: Vec<String> = gaps.collect();
    let mut pairs = results.flat_map(|reply| &reply.pairs);
    let differs = start == RepairStart::Compare && pairs.any(|it| it.rows_differing > 0);
    let code = match answers.iter().all(|(_, answer)| answer.is_ok()) {
        false => Code::Unreachable,
        true if gaps.is_empty() && !differs => Code::Ok,
        true => Code::No,
    };
    let printed = print(output, &answers);
    for line in gaps {
        output.remark(&line);
    }
    code_after_printing(printed, code)
}

/// Explains each comparison that a finished repair did not complete.
fn incomplete_comparisons(reply: &RepairReply, start: RepairStart) -> Vec<String> {
    if is_canceled(reply, start) {
        return vec![format!(
            "another `hansa repair` command canceled this one on {}, and the figures belong to that command; retry when it has ended",
            reply.node
        )];
    }
    let explain = |pair: &RepairPair| {
        format!(
            "{} did not finish comparing its rows with {peer}: {peer} did not respond, or one of the two nodes is too far behind; \
             run `hansa check` to find out which, and retry when both nodes are up and have caught up",
            reply.node,
            peer = pair.peer
        )
    };
    let incomplete = reply.pairs.iter().filter(|pair| !is_compared(pair));
    incomplete.map(explain).collect()
}

/// Whether a pass of the other kind has replaced the pass that this command started. A later pass of the same kind is as good as its own.
fn is_canceled(reply: &RepairReply, start: RepairStart) -> bool {
    ![start, RepairStart::Unspecified].contains(&reply.last_start())
}

fn is_compared(pair: &RepairPair) -> bool {
    pair.shards_compared == pair.shards
}

/// Starts a repair on all nodes, and waits until they are done.
async fn compare(reach: &ConnectionOptions, start: RepairStart) -> Vec<RepairAnswer> {
    let seen = Arc::new(RepairProgress {
        bar: ProgressBar::new(),
        nodes: Mutex::default(),
    });
    query_all(reach, move |admin| {
        run_to_completion(admin, start, Arc::clone(&seen))
    })
    .await
}

/// The combined progress of all nodes.
struct RepairProgress {
    bar: ProgressBar,
    /// For each node, the number of compared shards and the total number to compare.
    nodes: Mutex<BTreeMap<String, (u64, u64)>>,
}

impl RepairProgress {
    fn show(&self, reply: &RepairReply) {
        let sum = |of: fn(&RepairPair) -> u64| reply.pairs.iter().map(of).sum();
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.insert(
            reply.node.clone(),
            (sum(|it| it.shards_compared), sum(|it| it.shards)),
        );
        let (done, all) = nodes
            .values()
            .fold((0, 0), |(done, all), it| (done + it.0, all + it.1));
        self.bar
            .show(done, all, || format!("compared {done} of {all} shards"));
    }
}

/// Starts a repair on one node, and waits until it is done.
async fn run_to_completion(
    admin: Admin,
    start: RepairStart,
    seen: Arc<RepairProgress>,
) -> Result<RepairReply, Error> {
    let mut reply = admin.repair(start).await?;
    while reply.running && !is_canceled(&reply, start) {
        seen.show(&reply);
        tokio::time::sleep(POLL_INTERVAL).await;
        reply = admin.repair(RepairStart::Unspecified).await?;
    }
    Ok(reply)
}

fn print(output: Output, answers: &[RepairAnswer]) -> Result<(), Failure> {
    match output.style {
        Style::Json => {
            let nodes: Vec<Json> = answers.iter().map(node_json).collect();
            output.json(&json!({"nodes": nodes}))
        }
        Style::Jsonl => answers
            .iter()
            .try_for_each(|answer| output.json(&node_json(answer))),
        Style::Table | Style::Plain => {
            let head = [
                "node",
                "peer",
                "state",
                "shards compared",
                "rows differing",
                "rows mended",
                "bytes",
            ];
            let pairs: Vec<_> = answers.iter().flat_map(pair_rows).collect();
            output.report(&head, &pairs)?;
            if output.style == Style::Table {
                print_differing(output, answers)?;
            }
            Ok(())
        }
    }
}

/// Prints examples of the rows that differ, in human-readable form.
fn print_differing(output: Output, answers: &[RepairAnswer]) -> Result<(), Failure> {
    for reply in answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok())
    {
        for pair in reply.pairs.iter().filter(|pair| !pair.rows.is_empty()) {
            let names: Vec<String> = pair.rows.iter().map(row_name).collect();
            let more = pair.rows_differing.saturating_sub(names.len() as u64);
            let more = match more {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let (node, peer, names) = (&reply.node, &pair.peer, names.join(", "));
            let line = format!("\nRows that differed between {node} and {peer}: {names}{more}\n");
            output.value(line.as_bytes())?;
        }
    }
    Ok(())
}

fn row_name(row: &RepairRow) -> String {
    let mut name = row.keyspace.clone();
    let parts = [Some(&row.key), Some(&row.sort).filter(|it| !it.is_empty())];
    for part in parts.into_iter().chain([row.element.as_ref()]).flatten() {
        name.push('/');
        name.push_str(&Encoding::Raw.show(part));
    }
    name
}

fn state(reply: &RepairReply) -> String {
    match (reply.running, reply.ended_ms) {
        (true, _) => "running".to_owned(),
        (false, Some(ago)) => format!("{} s ago", ago / 1000),
        (false, None) => "not yet".to_owned(),
    }
}

fn pair_rows((url, answer): &RepairAnswer) -> Vec<Vec<String>> {
    let reply = match answer {
        Ok(reply) => reply,
        Err(error) => {
            let mut row = vec![url.clone(), "-".to_owned(), error.reason().to_lowercase()];
            row.extend(["-"; 4].map(str::to_owned));
            return vec![row];
        }
    };
    let row = |pair: &RepairPair| {
        vec![
            reply.node.clone(),
            pair.peer.clone(),
            state(reply),
            format!("{} of {}", pair.shards_compared, pair.shards),
            pair.rows_differing.to_string(),
            pair.rows_mended.to_string(),
            pair.bytes.to_string(),
        ]
    };
    reply.pairs.iter().map(row).collect()
}

fn node_json((url, answer): &RepairAnswer) -> Json {
    let reply = match answer {
        Ok(reply) => reply,
        Err(error) => return connect::unanswered(url, error),
    };
    let row = |row: &RepairRow| {
        json!({
            "keyspace": row.keyspace,
            "key_base64": to_base64(&row.key),
            "sort_base64": to_base64(&row.sort),
            "element_base64": row.element.as_ref().map(|it| to_base64(it)),
        })
    };
    let pair = |pair: &RepairPair| {
        json!({
            "peer": pair.peer,
            "peer_region": pair.peer_region,
            "shards": pair.shards,
            "shards_compared": pair.shards_compared,
            "rows_differing": pair.rows_differing,
            "rows": pair.rows.iter().map(row).collect::<Vec<_>>(),
            "rows_mended": pair.rows_mended,
            "bytes": pair.bytes,
            "bytes_per_mended_row": pair.bytes.checked_div(pair.rows_mended),
        })
    };
    json!({
        "endpoint": url,
        "reachable": true,
        "node": reply.node,
        "running": reply.running,
        "ended_ms": reply.ended_ms,
        "damaged_rows": reply.damaged_rows,
        "pairs": reply.pairs.iter().map(pair).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_incomplete_comparison_is_explained() {
        let mut reply = RepairReply::default();
        reply.node.push('a');
        reply.pairs.resize_with(2, RepairPair::default);
        for (pair, (peer, compared)) in reply.pairs.iter_mut().zip([('b', 8), ('c', 0)]) {
            pair.peer.push(peer);
            (pair.shards, pair.shards_compared) = (8, compared);
        }
        let lines = incomplete_comparisons(&reply, RepairStart::Mend);
        assert_eq!(lines.len(), 1);
        let expected = "a did not finish comparing its rows with c: c did not respond";
        assert!(lines[0].starts_with(expected), "{lines:?}");
    }

    #[test]
    fn only_a_pass_of_the_other_kind_cancels_a_command() {
        let explained = |last_start| {
            let mut reply = RepairReply::default();
            reply.set_last_start(last_start);
            incomplete_comparisons(&reply, RepairStart::Mend).concat()
        };
        assert!(explained(RepairStart::Compare).contains("canceled this one"));
        assert_eq!(explained(RepairStart::Mend), "");
        assert_eq!(explained(RepairStart::Unspecified), "");
    }
}
