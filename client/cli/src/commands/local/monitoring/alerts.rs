//! Alert rules for Prometheus.
//!
//! Each edge site is a separate cluster. A rule that compares nodes therefore excludes the sites, which it recognizes by `hansa_hub_state`.

use std::fmt::Write as _;

/// The page that has a section for each alert.
const RUNBOOKS: &str = "docs/operate/runbooks.md";

/// How urgently an operator must respond.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Severity {
    /// Client requests are failing, or soon will be.
    Critical,
    /// The response can wait until working hours.
    Warning,
}

/// One rule.
struct Alert {
    /// Its name, and the heading of its section in the runbooks.
    name: &'static str,
    /// The PromQL query. It returns a result while the alert condition holds.
    expression: &'static str,
    /// How many minutes the condition must hold before the alert fires.
    minutes: u32,
    severity: Severity,
    /// A one-line summary. Prometheus expands templates such as `{{ $labels.node }}`.
    summary: &'static str,
}

#[rustfmt::skip]
const ALERTS: [Alert; 49] = [
    Alert {
        name: "HansaNodeDown",
        expression: r#"up{job="hansa"} == 0"#,
        minutes: 1,
        severity: Severity::Warning,
        summary: "Prometheus cannot scrape the Hansa node at {{ $labels.instance }}",
    },
    Alert {
        name: "HansaStrongUnavailable",
        expression: "hansa_strong_available == 0",
        minutes: 1,
        severity: Severity::Critical,
        summary: "{{ $labels.node }} cannot reach a majority of the regions and is rejecting strong requests",
    },
    Alert {
        name: "HansaNodeNotVoting",
        expression: r#"hansa_standing{standing="voting"} == 0"#,
        minutes: 5,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} is not voting and does not count toward quorums",
    },
    Alert {
        name: "HansaDiskTakesNoWrites",
        expression: r#"hansa_disk_condition{condition!="serving"} == 1"#,
        minutes: 0,
        severity: Severity::Critical,
        summary: "{{ $labels.node }} cannot write to its disk (condition: {{ $labels.condition }})",
    },
    Alert {
        name: "HansaKeyspaceLost",
        expression: "hansa_lost_keyspaces > 0",
        minutes: 1,
        severity: Severity::Critical,
        summary: "{{ $labels.node }} lost the only voting replica of a keyspace and is rejecting requests to the lost shards",
    },
    Alert {
        name: "HansaNotWritable",
        expression: "hansa_writable == 0",
        minutes: 2,
        severity: Severity::Critical,
        summary: "{{ $labels.node }} is rejecting writes because it lost data or wrote while its clock was ahead",
    },
    Alert {
        name: "HansaClockOff",
        // During a jump, the clocks that differ from the majority are probably the right ones.
        expression: "abs(hansa_clock_off_seconds) > 0.5 unless hansa_time_lead_seconds < -60",
        minutes: 5,
        severity: Severity::Warning,
        summary: "The clock of {{ $labels.node }} differs by {{ $value }} s from the clocks of a majority of the regions",
    },
    Alert {
        name: "HansaClocksJumped",
        expression: "-hansa_time_lead_seconds > 60",
        minutes: 1,
        severity: Severity::Critical,
        summary: "{{ $labels.node }} reports that the clocks have jumped ahead by {{ $value | humanizeDuration }}; the cluster adopts that time an hour after the jump",
    },
    Alert {
        name: "HansaClusterTimeAhead",
        expression: "hansa_time_lead_seconds > 60",
        minutes: 5,
        severity: Severity::Warning,
        summary: "Cluster time at {{ $labels.node }} is {{ $value | humanizeDuration }} ahead of the clocks",
    },
    Alert {
        name: "HansaCertificateEnds",
        expression: "hansa_certificate_expires_seconds > 0 and hansa_certificate_expires_seconds - time() < 30 * 86400",
        minutes: 5,
        severity: Severity::Warning,
        summary: "The certificate of {{ $labels.node }} expires within 30 days or has expired",
    },
    Alert {
        name: "HansaAccessRulesOld",
        expression: "hansa_access_version < 0 or (hansa_access_version unless on (job, instance) hansa_hub_state) < on (job) group_left max by (job) (hansa_access_version unless on (job, instance) hansa_hub_state)",
        minutes: 5,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} is not enforcing the latest access rules",
    },
    Alert {
        name: "HansaAuditFails",
        expression: "increase(hansa_audit_failures_total[5m]) > 0",
        minutes: 1,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} cannot write its audit log and is rejecting administrative operations",
    },
    Alert {
        name: "HansaResidencyRefused",
        expression: "increase(hansa_residency_refused_total[15m]) > 0",
        minutes: 1,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} dropped messages to or from {{ $labels.peer_region }} that violated the residency of keyspace {{ $labels.keyspace }}",
    },
    Alert {
        name: "HansaPeerUnreachable",
        expression: "hansa_peer_reachable == 0",
        minutes: 2,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} cannot reach its peer {{ $labels.peer }}",
    },
    Alert {
        name: "HansaLinkSaturated",
        // Rejected clients pause, so the link need not be saturated at every scrape.
        expression: "avg_over_time(hansa_peer_saturated[5m]) > 0.5",
        minutes: 5,
        severity: Severity::Warning,
        summary: "Requests exceed the capacity of the link from {{ $labels.node }} to {{ $labels.peer }}",
    },
    Alert {
        name: "HansaReplicationLag",
        expression: "hansa_peer_staleness_seconds > 30",
        minutes: 5,
        severity: Severity::Warning,
        summary: "Replication from {{ $labels.peer }} to {{ $labels.node }} is lagging by {{ $value | humanizeDuration }}",
    },
    Alert {
        name: "HansaShardsBehind",
        expression: "hansa_peer_shards_behind > 0",
        minutes: 10,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} is missing log entries from {{ $labels.peer }} in {{ $value }} shards",
    },
    Alert {
        name: "HansaDamagedRows",
        expression: "hansa_damaged_rows > 0",
        minutes: 10,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} has {{ $value }} corrupted rows that it cannot fetch from any peer",
    },
    Alert {
        name: "HansaStoreDamaged",
        expression: "hansa_store_damaged > 0",
        minutes: 1,
        severity: Severity::Warning,
        summary: "The store of {{ $labels.node }} is damaged and has not healed itself",
    },
    Alert {
        name: "HansaMoveWaits",
        expression: "max(hansa_move_stage) > 0 and sum(changes(hansa_move_shards_left[10m]) + changes(hansa_move_stage[10m])) == 0 unless sum(changes(hansa_move_copied_bytes[10m])) > 0",
        minutes: 1,
        severity: Severity::Warning,
        summary: "Rebalancing has made no progress for 10 minutes and is in stage {{ $value }} of 3",
    },
    Alert {
        name: "HansaConfigurationsDiffer",
        expression: "max(hansa_configuration_version unless on (job, instance) hansa_hub_state) - min(hansa_configuration_version unless on (job, instance) hansa_hub_state) > 0",
        minutes: 1,
        severity: Severity::Warning,
        summary: "At least one node is {{ $value }} versions behind the latest cluster configuration",
    },
    Alert {
        name: "HansaManyEndedLogs",
        expression: "hansa_ended_logs > 100000",
        minutes: 10,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} is tracking {{ $value }} closed replication logs; above 200,000 its heartbeats may be too large to send",
    },
    Alert {
        name: "HansaClockRefused",
        expression: r#"increase(hansa_notes_total{note="clock_refused"}[10m]) > 0"#,
        minutes: 0,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} rejected a timestamp more than 500 ms in the future",
    },
    Alert {
        name: "HansaRequestsRefused",
        // A healthy node gives the excluded answers, because they follow from the request and the data.
        expression: r#"sum by (region, node) (rate(hansa_operations_total{outcome!~"ok|CONDITION_FAILED|NOT_UNIQUE|OVERFLOW|BELOW_ZERO|TOO_MANY_SIBLINGS|NOT_JSON_OBJECT|BUNDLE_FULL|TOO_FEW|INVALID|WRONG_TYPE|LEVEL_NOT_SUPPORTED|PAGE_TOKEN_INVALID|REPLY_TOO_LARGE"}[5m])) / sum by (region, node) (rate(hansa_operations_total[5m])) > 0.05"#,
        minutes: 5,
        severity: Severity::Warning,
        summary: "{{ $labels.node }} is rejecting {{ $value | humanizePercentage }} of its requests",
    },
    Alert {
        name: "HansaTransactionsStuck",
        expression: r#"hansa_transaction_intents > 0 and ignoring (outcome) increase(hansa_transaction_recoveries_total{outcome="failed"}[3m]) > 0"#,
        minutes: 5,
        severity: Severity::Critical,
        summary: "{{ $labels.node }} cannot recover unfinished transactions, so their rows stay locked",
    },
    Alert {
        name: "HansaIndexDuplicates",
        expression: "max by (keyspace, index) (hansa_index_duplicates) > 0",
        minutes: 0,
        severity: Severity::Warning,
        summary: "The unique index {{ $labels.index }} of keyspace {{ $labels.keyspace }} has duplicates: {{ $value }}",
    },
    Alert {
        name: "HansaIndexCheckDelayed",
        expression: "max by (keyspace, index) (hansa_index_checking + hansa_index_unchecked_rows) > 0",
        minutes: 60,
        severity: Severity::Warning,
        summary: "The unique index {{ $labels.index }} of keyspace {{ $labels.keyspace }} has had unchecked rows for an hour",
    },
    Alert {
        name: "HansaHistoryShort",
        expression: "hansa_history_seconds < 600",
        minutes: 15,
        severity: Severity::Warning,
        summary: "The change history of {{ $labels.node }} covers only the last {{ $value }} s",
    },
    Alert {
        name: "HansaStableBehind",
        expression: "max(hansa_stable_behind_seconds) > 60",
        minutes: 5,
        severity: Severity::Warning,
        summary: "Change streams at the stable level are {{ $value }} s behind",
    },
    Alert {
        name: "HansaReaderStalled",
        expression: "sum by (keyspace, level) (increase(hansa_changes_stalled_total[2m])) > 0",
        minutes: 5,
        severity: Severity::Warning,
        summary: "A reader of keyspace {{ $labels.keyspace }} at level {{ $labels.level }} is not advancing",
    },
    Alert {
        name: "HansaConsumerBehind",
        expression: "min by (consumer) (hansa_consumer_lag_seconds) > 300",
        minutes: 5,
        severity: Severity::Warning,
        summary: "Consumer {{ $labels.consumer }} is lagging by {{ $value }} s",
    },
    Alert {
        name: "HansaConsumerNearHistoryEnd",
        expression: "min by (consumer) (hansa_consumer_position_lag_seconds) > scalar(min(hansa_history_seconds > 0 unless on (job, instance) hansa_hub_state)) / 2",
        minutes: 2,
        severity: Severity::Critical,
        summary: "Consumer {{ $labels.consumer }} is lagging by {{ $value }} s, which is more than half of the retained change history",
    },
    Alert {
        name: "HansaDeadLetters",
        expression: "max by (consumer) (increase(hansa_consumer_dead_total[1h])) > 0",
        minutes: 0,
        severity: Severity::Warning,
        summary: "Consumer {{ $labels.consumer }} ran out of retries for some changes and stored them as dead letters",
    },
    Alert {
        name: "HansaBackupBehind",
        // The last value of each `hansa-sink` process counts for 30 days, so the alert keeps firing after all processes have died. A cluster
        // that never had a backup has no such value.
        expression: "time() - max by (sink) (last_over_time(hansa_sink_backup_newest_restorable_timestamp_seconds[30d])) > 120",
        minutes: 3,
        severity: Severity::Critical,
        summary: "The newest restorable time of backup {{ $labels.sink }} is more than 2 minutes old",
    },
    Alert {
        name: "HansaSiteOffline",
        expression: "min by (site) (hansa_site_contact_age_seconds) > 600",
        minutes: 5,
        severity: Severity::Warning,
        summary: "Site {{ $labels.site }} has not contacted the hub for {{ $value | humanizeDuration }}",
    },
    Alert {
        name: "HansaSiteUploadsRejected",
        // A series starts at 1, so `increase` alone would miss the first rejection.
        expression: "sum by (site, reason) (increase(hansa_site_rejections_total[15m]) > 0 or (hansa_site_rejections_total unless hansa_site_rejections_total offset 15m))",
        minutes: 0,
        severity: Severity::Warning,
        summary: "The hub rejected an upload of site {{ $labels.site }} with {{ $labels.reason }}",
    },
    Alert {
        name: "HansaSiteRejected",
        expression: r#"hansa_hub_state{state=~"rejected|diverged"} == 1"#,
        minutes: 1,
        severity: Severity::Critical,
        summary: "The hub does not accept the site at {{ $labels.instance }} (state: {{ $labels.state }})",
    },
    Alert {
        name: "HansaSiteLagging",
        expression: "hansa_hub_lag_seconds > 600",
        minutes: 5,
        severity: Severity::Warning,
        summary: "The downloads of the site at {{ $labels.instance }} are lagging by {{ $value | humanizeDuration }}",
    },
    Alert {
        name: "HansaSiteBacklogFilling",
        expression: "hansa_hub_unsent_bytes / (hansa_hub_backlog_limit_bytes > 0) > 0.5",
        minutes: 1,
        severity: Severity::Warning,
        summary: "The backlog of the site at {{ $labels.instance }} is {{ $value | humanizePercentage }} full",
    },
    Alert {
        name: "HansaSiteLinkError",
        expression: "hansa_hub_link_errors > 0",
        minutes: 5,
        severity: Severity::Warning,
        summary: "The site at {{ $labels.instance }} cannot download or upload {{ $value }} of its keyspaces",
    },
    Alert {
        name: "HansaSinkProcessDown",
        // This also covers a process that fails before its first scrape, and so has never exported a metric.
        expression: r#"up{job="hansa-sink"} == 0"#,
        minutes: 5,
        severity: Severity::Warning,
        summary: "Prometheus cannot scrape hansa-sink at {{ $labels.instance }}",
    },
    Alert {
        name: "HansaSinkNotRunning",
        // A sink is remembered for 30 days, as in HansaBackupBehind. That alert covers the backups.
        expression: r#"count by (sink) (last_over_time(hansa_sink_state{state="running"}[30d])) unless on (sink) hansa_sink_state{state="running"} == 1 unless on (sink) last_over_time(hansa_sink_backup_writer[30d])"#,
        minutes: 10,
        severity: Severity::Critical,
        summary: "No instance of sink {{ $labels.sink }} is running",
    },
    Alert {
        name: "HansaTableBehind",
        // A sink whose commits fail is running between them. The range bridges its restarts.
        expression: "time() - max by (sink) (max_over_time(hansa_sink_table_position_timestamp_seconds[10m])) - max by (sink) (max_over_time(hansa_sink_table_commit_interval_seconds[10m])) > 900",
        minutes: 15,
        severity: Severity::Critical,
        summary: "The Delta table of sink {{ $labels.sink }} is more than 15 minutes behind its commit interval",
    },
    Alert {
        name: "HansaTableMissedValues",
        // A sink counts these values right after its startup, often before the first scrape. `increase` alone would miss them.
        expression: "max by (sink) (increase(hansa_sink_table_expired_changes_total[1h]) > 0 or (hansa_sink_table_expired_changes_total > 0 unless hansa_sink_table_expired_changes_total offset 1h))",
        minutes: 0,
        severity: Severity::Warning,
        summary: "Values expired before sink {{ $labels.sink }} read them, so its Delta table lacks their data",
    },
    Alert {
        name: "HansaTableMaintenanceFailing",
        expression: "min by (sink) (hansa_sink_table_maintenance_failing) == 1",
        minutes: 180,
        severity: Severity::Warning,
        summary: "Sink {{ $labels.sink }} cannot compact its Delta table or remove old data from it",
    },
    Alert {
        name: "HansaConsistencyViolated",
        // The saved histories outlast a restart of the self-check, and the counter does not need a working disk.
        expression: "max by (instance) (hansa_self_check_saved_histories > 0 or increase(hansa_self_check_violations_total[1h]) > 0)",
        minutes: 0,
        severity: Severity::Critical,
        summary: "The self-check at {{ $labels.instance }} has found a consistency violation",
    },
    Alert {
        name: "HansaReadsStale",
        expression: r#"rate(hansa_self_check_stale_reads_total{delay="1s"}[10m]) / rate(hansa_self_check_eventual_reads_total{delay="1s"}[10m]) > 0.1"#,
        minutes: 10,
        severity: Severity::Warning,
        summary: "{{ $value | humanizePercentage }} of the self-check's eventual reads miss a write that is one second old",
    },
    Alert {
        name: "HansaSelfCheckStalled",
        expression: r#"min by (instance) (increase(hansa_self_check_probes_total{outcome="passed"}[10m])) == 0 or on (instance) max by (instance) (up{job="hansa-self-check"}) == 0"#,
        minutes: 5,
        severity: Severity::Warning,
        summary: "The self-check at {{ $labels.instance }} is down, or cannot complete some of its probes",
    },
    Alert {
        name: "HansaSelfCheckMissesNode",
        expression: r#"sum by (instance, node) (increase(hansa_self_check_requests_total[10m])) > 0 unless sum by (instance, node) (increase(hansa_self_check_requests_total{outcome="ok"}[10m])) > 0"#,
        minutes: 15,
        severity: Severity::Warning,
        summary: "All requests of the self-check at {{ $labels.instance }} to {{ $labels.node }} are failing",
    },
];

/// Generates the Prometheus rules file.
pub(crate) fn alerts() -> String {
    let mut text = "# Generated by `hansa config alerts`. These rules expect the scrape job to be named hansa.\ngroups:\n  - name: hansa\n    rules:\n".to_owned();
    for alert in &ALERTS {
        let severity = match alert.severity {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
        };
        let runbook = format!("{RUNBOOKS}#{}", alert.name.to_lowercase());
        // A JSON string is also a valid YAML string. Writing to a String cannot fail.
        let _ = write!(
            text,
            "      - alert: {}\n        expr: {}\n        for: {}m\n        labels:\n          severity: {severity}\n        \
             annotations:\n          summary: {}\n          runbook: {runbook}\n",
            alert.name,
            serde_json::Value::from(alert.expression),
            alert.minutes,
            serde_json::Value::from(alert.summary),
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use super::*;

    #[test]
    fn alerts_and_runbooks_match_one_to_one() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../..")
            .join(RUNBOOKS);
        let text = std::fs::read_to_string(path).unwrap();
        let sections: Vec<&str> = text
            .lines()
            .filter_map(|it| it.strip_prefix("## "))
            .collect();
        let names: Vec<&str> = ALERTS.iter().map(|alert| alert.name).collect();
        assert_eq!(sections, names);
    }

    /// Runs `promtool` in a folder with `rules.yaml`, and with these unit tests in `tests.yaml`.
    fn assert_promtool_succeeds(arguments: [&str; 3], tests: &str) {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("rules.yaml"), alerts()).unwrap();
        std::fs::write(folder.path().join("tests.yaml"), tests).unwrap();
        match Command::new("promtool")
            .args(arguments)
            .current_dir(folder.path())
            .output()
        {
            Ok(output) => {
                let said = String::from_utf8_lossy(&output.stderr).into_owned();
                assert!(output.status.success(), "{said}");
            }
            Err(_) => {
                println!("not run: promtool is not installed (Debian: apt-get install prometheus)")
            }
        }
    }

    #[test]
    fn prometheus_accepts_the_rules() {
        assert_promtool_succeeds(["check", "rules", "rules.yaml"], "");
    }

    #[test]
    fn self_check_alerts_distinguish_a_violation_from_an_outage() {
        let tests = r#"
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'hansa_self_check_saved_histories{instance="restarted"}', values: '1x40'}
      - {series: 'hansa_self_check_violations_total{instance="full",property="phantom"}', values: '0x20 1x20'}
      - {series: 'hansa_self_check_violations_total{instance="cut",property="phantom"}', values: '0x40'}
      - {series: 'hansa_self_check_probes_total{instance="cut",probe="strong",outcome="passed"}', values: '5x40'}
      - {series: 'hansa_self_check_probes_total{instance="cut",probe="eventual",outcome="passed"}', values: '0+9x40'}
      - {series: 'hansa_self_check_stale_reads_total{instance="cut",delay="1s"}', values: '0+5x40'}
      - {series: 'hansa_self_check_eventual_reads_total{instance="cut",delay="1s"}', values: '0+9x40'}
      - {series: 'hansa_self_check_requests_total{instance="cut",node="a",outcome="ok"}', values: '0+9x40'}
      - {series: 'hansa_self_check_requests_total{instance="cut",node="b",outcome="UNREACHABLE"}', values: '0+9x40'}
      - {series: 'up{instance="dead",job="hansa-self-check"}', values: '0x40'}
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="HansaConsistencyViolated",instance="restarted"}', value: 1}
          - {labels: '{alertname="HansaConsistencyViolated",instance="full"}', value: 1}
          - {labels: '{alertname="HansaSelfCheckMissesNode",instance="cut"}', value: 1}
          - {labels: '{alertname="HansaReadsStale",instance="cut"}', value: 1}
          - {labels: '{alertname="HansaSelfCheckStalled",instance="cut"}', value: 1}
          - {labels: '{alertname="HansaSelfCheckStalled",instance="dead"}', value: 1}
"#;
        assert_promtool_succeeds(["test", "rules", "tests.yaml"], tests);
    }

    #[test]
    fn clock_alerts_report_a_jump_early_and_spare_the_clock_that_did_not_jump() {
        let tests = r#"
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'hansa_time_lead_seconds{node="steady"}', values: '-86400x10'}
      - {series: 'hansa_clock_off_seconds{node="steady"}', values: '-86400x10'}
      - {series: 'hansa_time_lead_seconds{node="future"}', values: '86400x10'}
      - {series: 'hansa_clock_off_seconds{node="future"}', values: '0x10'}
      - {series: 'hansa_time_lead_seconds{node="drifting"}', values: '-59x10'}
      - {series: 'hansa_clock_off_seconds{node="drifting"}', values: '2x10'}
      - {series: 'hansa_clock_off_seconds{node="old"}', values: '2x10'}
    promql_expr_test:
      - expr: 'count by (alertname, node) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="HansaClocksJumped",node="steady"}', value: 1}
      - expr: 'count by (alertname, node) (ALERTS{alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="HansaClocksJumped",node="steady"}', value: 1}
          - {labels: '{alertname="HansaClusterTimeAhead",node="future"}', value: 1}
          - {labels: '{alertname="HansaClockOff",node="drifting"}', value: 1}
          - {labels: '{alertname="HansaClockOff",node="old"}', value: 1}
"#;
        assert_promtool_succeeds(["test", "rules", "tests.yaml"], tests);
    }

    #[test]
    fn index_alerts_fire_once_for_each_index() {
        let tests = r#"
rule_files: [rules.yaml]
evaluation_interval: 10m
tests:
  - interval: 5m
    input_series:
      - {series: 'hansa_index_duplicates{node="a",keyspace="users",index="email"}', values: '2x20'}
      - {series: 'hansa_index_duplicates{node="b",keyspace="users",index="email"}', values: '2x20'}
      - {series: 'hansa_index_checking{node="a",keyspace="users",index="name"}', values: '1x8 0x12'}
      - {series: 'hansa_index_unchecked_rows{node="a",keyspace="users",index="name"}', values: '0x8 5x12'}
      - {series: 'hansa_index_checking{node="a",keyspace="users",index="phone"}', values: '1x8 0x12'}
      - {series: 'hansa_index_unchecked_rows{node="a",keyspace="users",index="phone"}', values: '0x20'}
    promql_expr_test:
      - expr: 'count by (alertname, index) (ALERTS{alertstate="firing"})'
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="HansaIndexDuplicates",index="email"}', value: 1}
          - {labels: '{alertname="HansaIndexCheckDelayed",index="name"}', value: 1}
"#;
        assert_promtool_succeeds(["test", "rules", "tests.yaml"], tests);
    }

    #[test]
    fn backup_alert_keeps_firing_after_the_last_process_has_died() {
        let tests = r#"
rule_files: [rules.yaml]
evaluation_interval: 10m
tests:
  - interval: 10m
    input_series:
      - series: 'hansa_sink_backup_newest_restorable_timestamp_seconds{sink="dead"}'
        values: '0+600x6 stale'
      - series: 'hansa_sink_backup_newest_restorable_timestamp_seconds{sink="running",instance="old"}'
        values: '0+600x6 stale'
      - series: 'hansa_sink_backup_newest_restorable_timestamp_seconds{sink="running",instance="new"}'
        values: '0+600x500'
    promql_expr_test:
      - expr: 'count by (sink) (ALERTS{alertname="HansaBackupBehind",alertstate="firing"})'
        eval_time: 3d
        exp_samples: [{labels: '{sink="dead"}', value: 1}]
  - interval: 10m
    promql_expr_test:
      - expr: 'ALERTS{alertname="HansaBackupBehind"}'
        eval_time: 1h
        exp_samples: []
"#;
        assert_promtool_succeeds(["test", "rules", "tests.yaml"], tests);
    }

    #[test]
    fn sink_alerts_report_dead_absent_and_stuck_sinks_but_not_a_failover() {
        let tests = r#"
rule_files: [rules.yaml]
evaluation_interval: 5m
tests:
  - interval: 5m
    input_series:
      - {series: 'up{job="hansa-sink",instance="absent"}', values: '0x12'}
      - {series: 'hansa_sink_state{sink="dead",state="running"}', values: '1 1 stale'}
      - {series: 'hansa_sink_state{sink="failed",state="running"}', values: '0x12'}
      - {series: 'hansa_sink_state{sink="pair",instance="a",state="running"}', values: '1 1 stale'}
      - {series: 'hansa_sink_state{sink="pair",instance="b",state="running"}', values: '1x12'}
      - {series: 'hansa_sink_state{sink="backup",state="running"}', values: '0x12'}
      - {series: 'hansa_sink_backup_writer{sink="backup"}', values: '0x12'}
      - {series: 'hansa_sink_backup_newest_restorable_timestamp_seconds{sink="backup"}', values: '0x12'}
      - {series: 'hansa_sink_table_position_timestamp_seconds{sink="stuck"}', values: '1x12'}
      - {series: 'hansa_sink_table_commit_interval_seconds{sink="stuck"}', values: '300x12'}
      - {series: 'hansa_sink_table_position_timestamp_seconds{sink="hourly"}', values: '1x12'}
      - {series: 'hansa_sink_table_commit_interval_seconds{sink="hourly"}', values: '3600x12'}
    promql_expr_test:
      - expr: 'count by (alertname, sink) (ALERTS{alertstate="firing"})'
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="HansaSinkProcessDown"}', value: 1}
          - {labels: '{alertname="HansaSinkNotRunning",sink="dead"}', value: 1}
          - {labels: '{alertname="HansaSinkNotRunning",sink="failed"}', value: 1}
          - {labels: '{alertname="HansaBackupBehind",sink="backup"}', value: 1}
          - {labels: '{alertname="HansaTableBehind",sink="stuck"}', value: 1}
"#;
        assert_promtool_succeeds(["test", "rules", "tests.yaml"], tests);
    }

    #[test]
    fn rejection_alert_excludes_exactly_the_normal_answers() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/errors.md");
        let reference = std::fs::read_to_string(path).unwrap();
        let (_, rest) = reference.split_once("### Invalid requests").unwrap();
        let (tables, _) = rest.split_once("### Sessions and staleness").unwrap();
        let mut normal: Vec<&str> = tables
            .lines()
            .filter_map(|it| it.strip_prefix("| `")?.split('`').next())
            .collect();
        // An outage or a change of the topology can cause these errors.
        normal.retain(|it| !["SHARES_UNREACHABLE", "UNKNOWN_KEYSPACE", "STRONG_ONLY"].contains(it));
        normal.extend(["ok", "NOT_UNIQUE", "TOO_FEW"]);
        normal.sort_unstable();

        let alert = ALERTS.iter().find(|it| it.name == "HansaRequestsRefused");
        let pattern = alert.unwrap().expression.split('"').nth(1).unwrap();
        let mut excluded: Vec<&str> = pattern.split('|').collect();
        excluded.sort_unstable();
        assert_eq!(excluded, normal);
    }

    #[test]
    fn site_alerts_fire_on_a_first_rejection_and_sites_are_not_compared_with_the_hub() {
        let tests = r#"
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'hansa_site_rejections_total{site="once",reason="SITE_DIVERGED"}', values: '_x20 1x60'}
      - {series: 'hansa_site_rejections_total{site="again",reason="ACCESS_DENIED"}', values: '1x50 2x30'}
    promql_expr_test:
      - expr: 'count by (site) (ALERTS{alertname="HansaSiteUploadsRejected",alertstate="firing"})'
        eval_time: 22m
        exp_samples: [{labels: '{site="once"}', value: 1}]
      - expr: 'count by (site) (ALERTS{alertname="HansaSiteUploadsRejected",alertstate="firing"})'
        eval_time: 55m
        exp_samples: [{labels: '{site="again"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'hansa_site_contact_age_seconds{instance="hub",site="shop"}', values: '0+60x30'}
      - {series: 'hansa_hub_state{instance="shop",state="diverged"}', values: '1x30'}
      - {series: 'hansa_hub_lag_seconds{instance="shop"}', values: '0+60x30'}
      - {series: 'hansa_hub_unsent_bytes{instance="shop"}', values: '600x30'}
      - {series: 'hansa_hub_backlog_limit_bytes{instance="shop"}', values: '1000x30'}
      - {series: 'hansa_hub_link_errors{instance="shop"}', values: '1x30'}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HansaSiteOffline"}', value: 1}
          - {labels: '{alertname="HansaSiteRejected"}', value: 1}
          - {labels: '{alertname="HansaSiteLagging"}', value: 1}
          - {labels: '{alertname="HansaSiteBacklogFilling"}', value: 1}
          - {labels: '{alertname="HansaSiteLinkError"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'hansa_hub_state{instance="shop",state="online"}', values: '1x30'}
      - {series: 'hansa_access_version{instance="shop"}', values: '0x30'}
      - {series: 'hansa_access_version{instance="hub-1"}', values: '7x15 8x15'}
      - {series: 'hansa_access_version{instance="hub-2"}', values: '7x30'}
      - {series: 'hansa_configuration_version{instance="shop"}', values: '9x30'}
      - {series: 'hansa_configuration_version{instance="hub-1"}', values: '3x15 4x15'}
      - {series: 'hansa_configuration_version{instance="hub-2"}', values: '3x30'}
    promql_expr_test:
      - expr: 'ALERTS'
        eval_time: 10m
        exp_samples: []
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="HansaAccessRulesOld",instance="hub-2"}', value: 1}
          - {labels: '{alertname="HansaConfigurationsDiffer"}', value: 1}
"#;
        assert_promtool_succeeds(["test", "rules", "tests.yaml"], tests);
    }
}
