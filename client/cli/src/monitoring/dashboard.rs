//! A dashboard for Grafana: one panel for each metric of the catalogue.

use hansa_node::metrics::{Described, TABLE};
use serde_json::{Value as Json, json};

/// A dashboard is so wide.
const WIDTH: usize = 24;
const PANEL_WIDTH: usize = 8;
const PANEL_HEIGHT: usize = 8;

/// Rows of panels, by how the names of their metrics begin; what fits none comes last.
const ROWS: [(&str, &[&str]); 6] = [
    (
        "Requests",
        &[
            "hansa_operation",
            "hansa_open",
            "hansa_sessions",
            "hansa_conflicts",
        ],
    ),
    (
        "Nodes",
        &[
            "hansa_standing",
            "hansa_writable",
            "hansa_clock",
            "hansa_strong",
            "hansa_disk",
            "hansa_damaged",
            "hansa_notes",
        ],
    ),
    ("Between nodes", &["hansa_peer", "hansa_repair"]),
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
    ("Everything else", &[""]),
];

fn row_of(metric: &Described) -> usize {
    let fits = |(_, begins): &(&str, &[&str])| begins.iter().any(|it| metric.name.starts_with(it));
    ROWS.iter().position(fits).unwrap_or(ROWS.len() - 1)
}

/// The queries of a metric, each with what its lines are called.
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

fn panel(metric: &Described, (id, x, y): (usize, usize, usize)) -> Json {
    let source = json!({"type": "prometheus", "uid": "${source}"});
    let letters = ["A", "B"].into_iter();
    let targets = queries(metric).into_iter().zip(letters);
    let targets = targets.map(|((expression, legend), letter)| {
        json!({"refId": letter, "expr": expression, "legendFormat": legend, "datasource": source})
    });
    json!({
        "id": id,
        "type": "timeseries",
        "title": metric.name.trim_start_matches("hansa_").replace('_', " "),
        "description": metric.help,
        "datasource": source,
        "gridPos": {"x": x, "y": y, "w": PANEL_WIDTH, "h": PANEL_HEIGHT},
        "fieldConfig": {"defaults": {"unit": unit(metric)}, "overrides": []},
        "targets": targets.collect::<Vec<_>>(),
    })
}

/// All panels, under the heads of their rows.
fn panels() -> Vec<Json> {
    let (mut all, mut y) = (Vec::new(), 0);
    for (number, (title, _)) in ROWS.iter().enumerate() {
        let id = all.len() + 1;
        let place = json!({"x": 0, "y": y, "w": WIDTH, "h": 1});
        all.push(json!({"id": id, "type": "row", "title": title, "gridPos": place, "panels": []}));
        y += 1;
        let metrics = TABLE.iter().filter(|metric| row_of(metric) == number);
        let mut last = 0;
        for (at, metric) in metrics.enumerate() {
            let per_line = WIDTH / PANEL_WIDTH;
            last = at / per_line + 1;
            let x = at % per_line * PANEL_WIDTH;
            let id = all.len() + 1;
            all.push(panel(metric, (id, x, y + at / per_line * PANEL_HEIGHT)));
        }
        y += last * PANEL_HEIGHT;
    }
    all
}

/// The dashboard as Grafana imports or provisions it.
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
        "description": "Made by `hansa config dashboard`: every metric of a node.",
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
    fn every_metric_has_its_panel_and_none_lies_on_another() {
        let all = panels();
        assert_eq!(all.len(), TABLE.len() + ROWS.len());
        let place = |panel: &Json| panel["gridPos"].to_string();
        let places: BTreeSet<String> = all.iter().map(place).collect();
        let ids: BTreeSet<String> = all.iter().map(|panel| panel["id"].to_string()).collect();
        assert_eq!((places.len(), ids.len()), (all.len(), all.len()));
    }

    #[test]
    fn histograms_have_quantiles_and_counters_rates() {
        let find = |name: &str| TABLE.iter().find(|row| row.name == name).unwrap();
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
