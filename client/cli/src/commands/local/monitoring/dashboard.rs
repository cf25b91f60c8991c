//! A dashboard for Grafana: one panel for each metric that a node exports (`METRICS`).

use hansa_node::metrics::{Described, METRICS};
use serde_json::{Value as Json, json};

/// The width of a dashboard, in Grafana's grid units.
const WIDTH: usize = 24;
const PANEL_WIDTH: usize = 8;
const PANEL_HEIGHT: usize = 8;

/// The rows of panels, each with the name prefixes of its metrics. Metrics that match no prefix come last.
const ROWS: [(&str, &[&str]); 7] = [
    (
        "Requests",
        &[
            "hansa_operation",
            "hansa_open",
            "hansa_sessions",
            "hansa_conflicts",
            "hansa_batch",
            "hansa_transaction",
        ],
    ),
    (
        "Nodes",
        &[
            "hansa_standing",
            "hansa_writable",
            "hansa_clock",
            "hansa_time",
            "hansa_strong",
            "hansa_disk",
            "hansa_damaged",
            "hansa_scrub",
            "hansa_store_damaged",
            "hansa_store_healed",
            "hansa_notes",
        ],
    ),
    ("Replication", &["hansa_peer", "hansa_repair"]),
    ("Disk", &["hansa_group", "hansa_sync", "hansa_sequence"]),
    (
        "Security",
        &[
            "hansa_access",
            "hansa_audit",
            "hansa_cert",
            "hansa_handshakes",
            "hansa_oldest",
            "hansa_plain",
            "hansa_residency",
        ],
    ),
    ("Edge sites", &["hansa_site_", "hansa_hub_"]),
    ("Other metrics", &[""]),
];

/// Panel titles by metric name. A metric that is not listed gets a title made from its name.
#[rustfmt::skip]
const TITLES: &[(&str, &str)] = &[
    ("hansa_operations_total", "Requests per second"),
    ("hansa_operation_seconds", "Request latency"),
    ("hansa_changes_waiting", "Open change stream requests"),
    ("hansa_changes_told_total", "Changes delivered per second"),
    ("hansa_changes_stalled_total", "Requests of stalled readers per second"),
    ("hansa_history_seconds", "Time covered by the change history"),
    ("hansa_stable_behind_seconds", "Lag of stable change streams"),
    ("hansa_consumer_lag_seconds", "Consumer lag"),
    ("hansa_consumer_position_lag_seconds", "Change history that consumers need"),
    ("hansa_consumer_dead_total", "Dead letters per second"),
    ("hansa_consumer_late_total", "Late deliveries per second"),
    ("hansa_pipes", "Open Pipe streams"),
    ("hansa_connections", "Open connections"),
    ("hansa_connections_refused_total", "Connections rejected per second"),
    ("hansa_handshakes_total", "Handshakes per second"),
    ("hansa_plain_connections", "Connections without a certificate"),
    ("hansa_certificate_expires_seconds", "Certificate expiry (Unix time)"),
    ("hansa_access_version", "Access rules version"),
    ("hansa_access_age_seconds", "Time since the access rules were confirmed"),
    ("hansa_audit_failures_total", "Audit log write failures per second"),
    ("hansa_oldest_data_key_seconds", "Creation of the oldest data key (Unix time)"),
    ("hansa_residency_sent_bytes_total", "Traffic of restricted keyspaces"),
    ("hansa_residency_refused_total", "Messages dropped for residency per second"),
    ("hansa_groups_total", "Group commits per second"),
    ("hansa_group_events_total", "Events committed per second"),
    ("hansa_group_writes_total", "Store writes per second"),
    ("hansa_group_written_bytes_total", "Store write throughput"),
    ("hansa_group_seconds", "Group commit latency"),
    ("hansa_syncs_total", "Disk syncs per second"),
    ("hansa_sequence_sync_seconds", "Sequence file sync latency"),
    ("hansa_notes_total", "Rare protocol events per second"),
    ("hansa_conflicts_total", "Write conflicts per second"),
    ("hansa_store_bytes", "Store size on disk"),
    ("hansa_disk_condition", "Disk condition"),
    ("hansa_standing", "Node state"),
    ("hansa_writable", "Node accepts writes"),
    ("hansa_clock_off_seconds", "Clock offset"),
    ("hansa_time_lead_seconds", "Lead of cluster time over the clocks"),
    ("hansa_strong_available", "Quorum reachable"),
    ("hansa_format_written", "Stored format in use"),
    ("hansa_topology_epoch", "Topology epoch"),
    ("hansa_configuration_version", "Cluster configuration version"),
    ("hansa_topology_drift", "Differences from the topology file"),
    ("hansa_move_stage", "Rebalancing stage"),
    ("hansa_move_shards_left", "Shards left in this rebalancing stage"),
    ("hansa_move_copied_bytes", "Data copied for this rebalancing"),
    ("hansa_open_requests", "Requests in flight"),
    ("hansa_sessions_waiting", "Session requests waiting for replication"),
    ("hansa_unsettled_rows", "Rows with an undecided strong write"),
    ("hansa_batch_write_items_total", "Items of batch writes per second"),
    ("hansa_transactions_total", "Transactions per second"),
    ("hansa_transaction_attempts_total", "Transaction attempts per second"),
    ("hansa_transaction_recoveries_total", "Transaction recoveries per second"),
    ("hansa_transaction_intents", "Locks of unfinished transactions"),
    ("hansa_ended_logs", "Closed replication logs (format 1)"),
    ("hansa_entries_applied", "Log entries applied"),
    ("hansa_peer_reachable", "Peer reachable"),
    ("hansa_peer_link_up", "Connection to peer open"),
    ("hansa_peer_rtt_seconds", "Peer round-trip time"),
    ("hansa_peer_staleness_seconds", "Replication lag"),
    ("hansa_peer_messages_total", "Peer messages per second"),
    ("hansa_peer_bytes_total", "Peer traffic"),
    ("hansa_peer_class_bytes_total", "Traffic to peers by class"),
    ("hansa_peer_keyspace_bytes_total", "Traffic to regions by keyspace"),
    ("hansa_peer_queue_seconds", "Time that messages wait for the link"),
    ("hansa_peer_saturated", "Link is saturated"),
    ("hansa_peer_shards_behind", "Shards with missing log entries"),
    ("hansa_damaged_rows", "Corrupted rows"),
    ("hansa_scrub_bytes_total", "Scrub throughput"),
    ("hansa_scrub_progress", "Progress of the scrub pass"),
    ("hansa_scrub_completed_seconds", "End of the last scrub pass (Unix time)"),
    ("hansa_store_damaged", "Store is damaged"),
    ("hansa_store_healed", "Damaged files that were replaced"),
    ("hansa_repair_progress", "Progress of the repair"),
    ("hansa_repair_age_seconds", "Time since the last repair"),
    ("hansa_repair_rows_total", "Rows repaired per second"),
    ("hansa_repair_bytes_total", "Repair traffic"),
    ("hansa_site_contact_age_seconds", "Time since each site's last contact"),
    ("hansa_site_rejections_total", "Uploads rejected per second"),
    ("hansa_hub_state", "State of the link to the hub"),
    ("hansa_hub_lag_seconds", "Download lag of a site"),
    ("hansa_hub_unsent_bytes", "Unsent writes of a site"),
    ("hansa_hub_backlog_limit_bytes", "Backlog limit of a site"),
    ("hansa_hub_link_errors", "Linked keyspaces with an error"),
];

fn panel_title(metric: &Described) -> String {
    match TITLES.iter().find(|(name, _)| *name == metric.name) {
        Some((_, title)) => (*title).to_owned(),
        None => metric.name.trim_start_matches("hansa_").replace('_', " "),
    }
}

fn row_of(metric: &Described) -> usize {
    let fits = |(_, begins): &(&str, &[&str])| begins.iter().any(|it| metric.name.starts_with(it));
    ROWS.iter().position(fits).unwrap_or(ROWS.len() - 1)
}

/// The queries for a metric, each with its legend.
fn queries(metric: &Described) -> Vec<(String, String)> {
    const CHOSEN: &str = r#"region=~"$region""#;
    let name = metric.name;
    let labels: Vec<&str> = metric
        .labels
        .split(", ")
        .filter(|it| !it.is_empty())
        .collect();
    let by = [&["node"], &labels[..]].concat();
    let legend: Vec<String> = by.iter().map(|label| format!("{{{{{label}}}}}")).collect();
    let (by, legend) = (by.join(", "), legend.join(" "));
    match metric.kind {
        "counter" => {
            let rate = format!("sum by ({by}) (rate({name}{{{CHOSEN}}}[$__rate_interval]))");
            vec![(rate, legend)]
        }
        "histogram" => {
            let quantile = |(share, called): (f64, &str)| {
                let rates = format!("rate({name}_bucket{{{CHOSEN}}}[$__rate_interval])");
                let all = format!("histogram_quantile({share}, sum by (le, {by}) ({rates}))");
                (all, format!("{called} {legend}"))
            };
            [(0.5, "p50"), (0.99, "p99")].map(quantile).into()
        }
        // All nodes of a hub report every site, and a hub can have more than a thousand sites.
        _ if labels == ["site"] => {
            let highest = format!("topk(20, min by (site) ({name}{{{CHOSEN}}}))");
            vec![(highest, "{{site}}".to_owned())]
        }
        // Each site is a separate cluster, so the names of their nodes need not differ.
        _ if name.starts_with("hansa_hub_") => {
            let legend = legend.replace("node", "instance");
            vec![(format!("{name}{{{CHOSEN}}}"), legend)]
        }
        _ => vec![(format!("{name}{{{CHOSEN}}}"), legend)],
    }
}

/// Grafana's name for a unit.
fn unit(metric: &Described) -> &'static str {
    match (metric.unit, metric.kind) {
        ("seconds", _) => "s",
        ("bytes", "counter") => "Bps",
        ("bytes", _) => "bytes",
        (_, "counter") => "cps",
        _ => "short",
    }
}

fn panel(metric: &Described, id: usize, x: usize, y: usize) -> Json {
    let source = json!({"type": "prometheus", "uid": "${source}"});
    let letters = ["A", "B"].into_iter();
    let targets = queries(metric).into_iter().zip(letters);
    let targets = targets.map(|((expression, legend), letter)| {
        json!({"refId": letter, "expr": expression, "legendFormat": legend, "datasource": source})
    });
    json!({
        "id": id,
        "type": "timeseries",
        "title": panel_title(metric),
        "description": metric.help,
        "datasource": source,
        "gridPos": {"x": x, "y": y, "w": PANEL_WIDTH, "h": PANEL_HEIGHT},
        "fieldConfig": {"defaults": {"unit": unit(metric)}, "overrides": []},
        "targets": targets.collect::<Vec<_>>(),
    })
}

/// All panels, grouped under their row headings.
fn panels() -> Vec<Json> {
    let (mut all, mut y) = (Vec::new(), 0);
    for (number, (title, _)) in ROWS.iter().enumerate() {
        let id = all.len() + 1;
        let place = json!({"x": 0, "y": y, "w": WIDTH, "h": 1});
        all.push(json!({"id": id, "type": "row", "title": title, "gridPos": place, "panels": []}));
        y += 1;
        let metrics = METRICS.iter().filter(|metric| row_of(metric) == number);
        let mut last = 0;
        for (at, metric) in metrics.enumerate() {
            let per_line = WIDTH / PANEL_WIDTH;
            last = at / per_line + 1;
            let x = at % per_line * PANEL_WIDTH;
            let id = all.len() + 1;
            all.push(panel(metric, id, x, y + at / per_line * PANEL_HEIGHT));
        }
        y += last * PANEL_HEIGHT;
    }
    all
}

/// Generates the dashboard JSON, which Grafana can import or provision.
pub(crate) fn dashboard() -> String {
    let source = json!({"name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus"});
    let region = json!({
        "name": "region",
        "label": "Region",
        "type": "query",
        "datasource": {"type": "prometheus", "uid": "${source}"},
        "query": "label_values(hansa_writable, region)",
        "includeAll": true,
        "multi": true,
        "refresh": 2,
        "current": {"text": "All", "value": "$__all"},
    });
    let value = json!({
        "uid": "hansa",
        "title": "Hansa",
        "description": "One panel for every Hansa node metric. Generated by `hansa config dashboard`.",
        "tags": ["hansa"],
        "timezone": "browser",
        "refresh": "10s",
        "time": {"from": "now-1h", "to": "now"},
        "schemaVersion": 39,
        "templating": {"list": [source, region]},
        "panels": panels(),
    });
    format!("{value:#}\n")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_metric_has_a_panel_and_panels_do_not_overlap() {
        let all = panels();
        assert_eq!(all.len(), METRICS.len() + ROWS.len());
        let place = |panel: &Json| panel["gridPos"].to_string();
        let places: BTreeSet<String> = all.iter().map(place).collect();
        let ids: BTreeSet<String> = all.iter().map(|panel| panel["id"].to_string()).collect();
        assert_eq!((places.len(), ids.len()), (all.len(), all.len()));
    }

    #[test]
    fn panels_show_quantiles_for_histograms_and_rates_for_counters() {
        let find = |name: &str| METRICS.iter().find(|row| row.name == name).unwrap();
        let [(half, called), (most, _)] = &queries(find("hansa_operation_seconds"))[..] else {
            panic!("two quantiles");
        };
        assert!(
            half.starts_with("histogram_quantile(0.5, sum by (le, node, keyspace, command, level)")
        );
        assert!(most.contains("(rate(hansa_operation_seconds_bucket{"));
        assert_eq!(called, "p50 {{node}} {{keyspace}} {{command}} {{level}}");
        let (rate, _) = &queries(find("hansa_syncs_total"))[0];
        assert!(rate.starts_with("sum by (node, file) (rate(hansa_syncs_total{"));
    }
}
