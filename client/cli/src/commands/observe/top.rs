//! `hansa top`: shows live request statistics by region and consistency level.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use clap::Args;
use hansa_client::admin::StatusReply;
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use crate::connect::options::ConnectionOptions;
use crate::connect::samples::Samples;
use crate::connect::{answered, query_all};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{self, Output, OutputOptions};
use crate::terminal::parse::duration;
use crate::terminal::text::micros;

const LEVELS: [&str; 6] = [
    "eventual", "session", "bounded", "sla", "regional", "strong",
];
/// Moves the cursor to the top left corner and clears the terminal.
const CLEAR: &[u8] = b"\x1b[H\x1b[J";

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The output includes only the regions of the queried nodes. Latency is measured on the node, from the arrival of a \
request to its response.

Examples:
  hansa top
  hansa top --once --every 10s -o json")]
pub(crate) struct TopArgs {
    /// Refresh interval, such as 500ms, 2s or 1m; the maximum is 60s
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "2s")]
    pub(crate) every: Duration,
    /// Print the statistics of one interval and exit
    #[arg(long)]
    pub(crate) once: bool,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
}

/// A node's status and metric samples, and the time when they arrived.
type NodeSnapshot = (StatusReply, Samples, Instant);

/// The activity of one region at one level between two polls.
#[derive(Clone, PartialEq, Debug)]
struct LevelActivity {
    region: String,
    level: &'static str,
    per_second: f64,
    refused_per_second: f64,
    p50: Option<Duration>,
    p99: Option<Duration>,
}

/// Polls all endpoints until the command is interrupted, or for one interval with `--once`.
pub(crate) async fn run(args: &TopArgs) -> Result<Code, Failure> {
    let output = Output::new(args.printing.format);
    let mut before = look(args).await?;
    loop {
        sleep(args.every).await;
        let now = look(args).await?;
        let lines = lines(&before, &now);
        before = now;
        if io::stdout().is_terminal() && !output.is_json() && !args.once {
            output::control(CLEAR)?;
        }
        print(output, &lines, &before)?;
        if args.once {
            return code_after_printing(Ok(()), Code::Ok);
        }
    }
}

/// Fetches a snapshot from each node.
async fn look(args: &TopArgs) -> Result<BTreeMap<String, NodeSnapshot>, Failure> {
    let queries = query_all(&args.reach, |admin| async move {
        let (status, text) = (admin.status().await?, admin.metrics().await?);
        Ok((status, text, Instant::now()))
    });
    let seen = answered(queries.await)?
        .into_iter()
        .map(|(status, text, at)| {
            let node = status.node.clone();
            (node, (status, Samples::parse(&text), at))
        });
    Ok(seen.collect())
}

/// Computes the activity between two polls, for each region and level that had requests.
fn lines(
    before: &BTreeMap<String, NodeSnapshot>,
    now: &BTreeMap<String, NodeSnapshot>,
) -> Vec<LevelActivity> {
    let mut regions: BTreeMap<&str, Samples> = BTreeMap::new();
    for (node, (status, samples, at)) in now {
        // Without an earlier snapshot, a node's counters cannot be attributed to this interval.
        let Some((was, earlier, since)) = before.get(node) else {
            continue;
        };
        let new = match was.start == status.start {
            true => samples.since(earlier),
            // The node has restarted, so its counters started again from 0.
            false => samples.clone(),
        };
        let seconds = at.duration_since(*since).as_secs_f64().max(0.001);
        let known = regions.remove(status.region.as_str());
        let sum = known.unwrap_or_default().and(&new.each(1.0 / seconds));
        regions.insert(&status.region, sum);
    }
    let line = |region: &str, level: &'static str, samples: &Samples| {
        let at = [("level", level)];
        let all = samples.count("hansa_operations_total", &at);
        let done = [("level", level), ("outcome", "ok")];
        let done = samples.count("hansa_operations_total", &done);
        let took = |part| samples.quantile(part, "hansa_operation_seconds", &at);
        (all > 0.0).then(|| LevelActivity {
            region: region.to_owned(),
            level,
            per_second: all,
            refused_per_second: all - done,
            p50: took(0.5),
            p99: took(0.99),
        })
    };
    let mut lines = Vec::new();
    for (region, samples) in &regions {
        lines.extend(
            LEVELS
                .iter()
                .filter_map(|level| line(region, level, samples)),
        );
    }
    lines
}

/// A time in milliseconds, for a table.
pub(crate) fn ms(time: Option<Duration>) -> String {
    let ms = time.map(|time| time.as_secs_f64() * 1000.0);
    ms.map_or("-".to_owned(), |ms| match ms < 10.0 {
        true => format!("{ms:.2}"),
        false => format!("{ms:.0}"),
    })
}

/// A node's highest replication lag behind any peer, in milliseconds.
pub(crate) fn behind(status: &StatusReply) -> Option<u64> {
    status.peers.iter().filter_map(|it| it.staleness_ms).max()
}

fn print(
    output: Output,
    lines: &[LevelActivity],
    nodes: &BTreeMap<String, NodeSnapshot>,
) -> Result<(), Failure> {
    if output.is_json() {
        let line = |it: &LevelActivity| {
            json!({
                "region": it.region, "level": it.level, "per_second": it.per_second,
                "refused_per_second": it.refused_per_second, "p50_us": micros(it.p50), "p99_us": micros(it.p99),
            })
        };
        let node = |(name, (status, ..)): (&String, &NodeSnapshot)| json!({"node": name, "staleness_ms": behind(status)});
        let requests: Vec<Json> = lines.iter().map(line).collect();
        let nodes: Vec<Json> = nodes.iter().map(node).collect();
        return output.json(&json!({"requests": requests, "nodes": nodes}));
    }
    let head = [
        "region",
        "level",
        "a second",
        "p50 ms",
        "p99 ms",
        "refused a second",
    ];
    let row = |it: &LevelActivity| {
        vec![
            it.region.clone(),
            it.level.to_owned(),
            format!("{:.1}", it.per_second),
            ms(it.p50),
            ms(it.p99),
            format!("{:.1}", it.refused_per_second),
        ]
    };
    let rows: Vec<_> = lines.iter().map(row).collect();
    output.report(&head, &rows)?;
    let late = |(name, (status, ..)): (&String, &NodeSnapshot)| {
        let late = behind(status).map(Duration::from_millis);
        vec![name.clone(), ms(late), status.open_requests.to_string()]
    };
    output::bytes(b"\n")?;
    let rows: Vec<_> = nodes.iter().map(late).collect();
    output.report(&["node", "behind by ms", "open requests"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(start: u64, at: Instant, done: u32, refused: u32) -> BTreeMap<String, NodeSnapshot> {
        let text = format!(
            "hansa_operations_total{{level=\"strong\",outcome=\"ok\"}} {done}\n\
             hansa_operations_total{{level=\"strong\",outcome=\"INVALID\"}} {refused}\n\
             hansa_operation_seconds_bucket{{le=\"0.1\",level=\"strong\"}} {done}\n"
        );
        let status = StatusReply {
            region: "eu".to_owned(),
            start,
            ..StatusReply::default()
        };
        BTreeMap::from([("eu-1".to_owned(), (status, Samples::parse(&text), at))])
    }

    #[test]
    fn a_line_shows_the_activity_between_two_polls() {
        let begun = Instant::now();
        let later = begun + Duration::from_secs(2);
        let found = &lines(&seen(1, begun, 10, 0), &seen(1, later, 30, 2))[..];
        let [line] = found else { panic!("{found:?}") };
        assert_eq!((line.per_second, line.refused_per_second), (11.0, 1.0));
        assert_eq!(line.p50, Some(Duration::from_millis(50)));
        let same = seen(1, begun, 30, 2);
        assert!(lines(&same, &seen(1, later, 30, 2)).is_empty());
        assert_eq!(lines(&same, &seen(2, later, 4, 0))[0].per_second, 2.0);
        assert!(lines(&BTreeMap::new(), &same).is_empty());
    }
}
