//! `hansa check`: reports the cluster's health as OK, warning or critical, in a format for a monitoring system.

use std::time::Duration;

use clap::{Args, ValueEnum};
use hansa_node::health::{Health, Severity};
use serde_json::json;

use crate::connect::options::ConnectionOptions;
use crate::connect::{check_setup, cluster_health, query_statuses};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{self, Format, Output};
use crate::terminal::parse::ttl;

/// The output format, which depends on the monitoring system.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CheckFormat {
    /// A status line with performance data, for Nagios, Icinga and compatible systems
    Nagios,
    /// Gauges for the textfile collector of the Prometheus node exporter
    Prometheus,
    /// One JSON object
    Json,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Unlike other commands, this command uses the exit codes of monitoring plugins:
  0  OK: no problems were found
  1  warning: clients are being served, but the cluster needs attention
  2  critical: a keyspace is lost or has no quorum, or none of the queried nodes can serve strong requests
  3  unknown: the command line, a setting or the credentials are invalid; the output has the details

An edge site also reports a warning if it is offline, if a linked keyspace has an error, or if its backlog is more than \
half full. It is critical if it is rejected or diverged, or if its backlog is full. A hub reports a warning only if a site's uploads are blocked.

Examples:
  hansa check --endpoint HOST:7101,HOST:7101,HOST:7101
  cd /var/lib/node_exporter; hansa check --format prometheus > hansa.new; mv hansa.new hansa.prom")]
pub(crate) struct CheckArgs {
    /// Output format
    #[arg(long, value_enum, default_value = "nagios")]
    pub(crate) format: CheckFormat,
    /// Warn if a node lags this far behind a reachable peer: a whole number followed by s, m, h or d
    #[arg(long, value_name = "TIME", value_parser = ttl, default_value = "30s")]
    pub(crate) stale: Duration,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
}

/// Queries all endpoints concurrently, and prints the verdict.
pub(crate) async fn run(args: &CheckArgs) -> Result<Code, Failure> {
    let answers = query_statuses(&args.reach).await;
    check_setup(&answers)?;
    let health = cluster_health(&answers, args.stale);
    let text = match args.format {
        CheckFormat::Nagios => nagios(&health),
        CheckFormat::Prometheus => prometheus(&health),
        CheckFormat::Json => json(&health),
    };
    let code = match health.severity() {
        Severity::Ok => Code::Ok,
        Severity::Warning => Code::WARNING,
        Severity::Critical => Code::CRITICAL,
    };
    code_after_printing(output::bytes(text.as_bytes()), code)
}

/// Reports that the check could not run, in the monitoring system's format. This does not imply that the cluster is unhealthy.
pub(crate) fn unchecked(format: CheckFormat, failure: &Failure) -> Code {
    let text = match format {
        // Put the whole message on one line, because Nagios uses the first line as the status.
        CheckFormat::Nagios => {
            let words = failure.to_string().replace('|', "/");
            let words: Vec<&str> = words.split_whitespace().collect();
            format!("HANSA UNKNOWN - {}\n", words.join(" "))
        }
        CheckFormat::Prometheus => {
            Output::new(None).failure(failure);
            gauge("severity", SEVERITY, 3.0)
        }
        CheckFormat::Json => {
            Output::new(Some(Format::Json)).failure(failure);
            String::new()
        }
    };
    // If the output is closed, the error cannot be reported either.
    let _ = output::bytes(text.as_bytes());
    Code::UNCHECKED
}

/// Formats one line with performance data, then one line per problem (Monitoring Plugins Development Guidelines).
fn nagios(health: &Health) -> String {
    let mut text = format!(
        "HANSA {} - {} | regions={};;;0;{} nodes={};;;0;{}\n",
        health.severity().name(),
        health.can_lose(),
        health.regions_up,
        health.regions,
        health.nodes_up,
        health.nodes,
    );
    for (severity, what) in &health.findings {
        // Text after a `|` would be parsed as performance data.
        text += &format!("{}: {}\n", severity.name(), what.replace('|', "/"));
    }
    text
}

/// Formats the result for the textfile collector of the Prometheus node exporter.
fn prometheus(health: &Health) -> String {
    let spare = health.spare_regions().map_or(-1.0, |spare| spare as f64);
    let mut text = String::new();
    for (name, help, value) in [
        ("severity", SEVERITY, health.severity() as u8 as f64),
        (
            "spare_regions",
            "Number of additional regions that can fail before strong requests are rejected; -1 \
             if they are already rejected",
            spare,
        ),
        (
            "regions",
            "Number of regions in the cluster",
            health.regions as f64,
        ),
        (
            "regions_up",
            "Number of regions in which a majority of the nodes is up",
            health.regions_up as f64,
        ),
        (
            "nodes",
            "Number of nodes in the cluster",
            health.nodes as f64,
        ),
        (
            "nodes_up",
            "Number of nodes that are voting and are not cut off from a majority of regions",
            health.nodes_up as f64,
        ),
    ] {
        text += &gauge(name, help, value);
    }
    text
}

const SEVERITY: &str = "Result of the check: 0 healthy, 1 warning, 2 critical (client requests are rejected), 3 \
     unknown (the check could not run)";

fn gauge(name: &str, help: &str, value: f64) -> String {
    format!(
        "# HELP hansa_check_{name} {help}\n# TYPE hansa_check_{name} gauge\nhansa_check_{name} {value}\n"
    )
}

fn json(health: &Health) -> String {
    let findings = health.findings.iter();
    let findings = findings.map(
        |(severity, what)| json!({"severity": severity.name().to_lowercase(), "message": what}),
    );
    let value = json!({
        "severity": health.severity().name().to_lowercase(),
        "can_lose": health.can_lose(),
        "spare_regions": health.spare_regions(),
        "regions": health.regions,
        "regions_up": health.regions_up,
        "nodes": health.nodes,
        "nodes_up": health.nodes_up,
        "findings": findings.collect::<Vec<_>>(),
    });
    format!("{value:#}\n")
}

#[cfg(test)]
mod tests {
    use hansa_client::admin::{PeerStatus, Standing, StatusReply};
    use hansa_node::health::LAG_WARNING;

    use super::*;

    /// The health of a cluster of three single-node regions, as node `a` reports it. `reaches_d` says whether `a` reaches node `d`. The
    /// third node is always unreachable. Its name, `b | c`, contains the separator that the Nagios output must replace.
    fn health(reaches_d: bool) -> Health {
        let peer = |name: &str, reachable| PeerStatus {
            node: name.to_owned(),
            region: name.to_owned(),
            reachable,
            votes: true,
            ..PeerStatus::default()
        };
        let reply = StatusReply {
            node: "a".to_owned(),
            region: "a".to_owned(),
            standing: Standing::Voting.into(),
            strong_available: reaches_d,
            peers: vec![peer("b | c", false), peer("d", reaches_d)],
            ..StatusReply::default()
        };
        Health::of(&[("a".to_owned(), Ok(reply))], LAG_WARNING)
    }

    fn one_lost() -> Health {
        health(true)
    }

    #[test]
    fn default_lag_threshold_matches_the_web_console() {
        let command = CheckArgs::augment_args(clap::Command::new("check"));
        let stale = command.get_arguments().find(|it| it.get_id() == "stale");
        let default = stale.unwrap().get_default_values()[0].to_str().unwrap();
        assert_eq!(ttl(default).unwrap(), LAG_WARNING);
    }

    #[test]
    fn nagios_first_line_has_the_verdict_and_performance_data() {
        let expected = "HANSA WARNING - 2 of 3 regions are up: strong requests will fail if one more region \
             is lost | regions=2;;;0;3 nodes=2;;;0;3\n\
             WARNING: region b / c is down or unreachable\n\
             WARNING: a cannot reach b / c\n";
        assert_eq!(nagios(&one_lost()), expected);
    }

    #[test]
    fn every_gauge_has_its_help_and_type() {
        let text = prometheus(&one_lost());
        assert!(text.contains("\nhansa_check_spare_regions 0\n"), "{text}");
        assert!(text.contains("\nhansa_check_severity 1\n"), "{text}");
        let starts = |with: &str| text.lines().filter(|line| line.starts_with(with)).count();
        assert_eq!(
            (starts("# HELP "), starts("# TYPE "), starts("hansa_")),
            (6, 6, 6)
        );
        assert!(prometheus(&health(false)).contains("spare_regions -1\n"));
    }

    #[test]
    fn a_failed_command_is_not_reported_as_an_unhealthy_cluster() {
        let failure = Failure::local("two lines\nand a | bar");
        for format in [
            CheckFormat::Nagios,
            CheckFormat::Prometheus,
            CheckFormat::Json,
        ] {
            assert_eq!(unchecked(format, &failure) as u8, 3);
        }
    }

    #[test]
    fn json_output_has_the_severity_and_the_findings() {
        let value: serde_json::Value = serde_json::from_str(&json(&one_lost())).unwrap();
        assert_eq!(value["severity"], "warning");
        assert_eq!(value["findings"][1]["message"], "a cannot reach b | c");
    }
}
