//! Generates `docs/reference/metrics.md` from [`METRICS`], and checks that the page is up to date.
//!
//! To update the page, run `HANSA_REWRITE=1 cargo xtest -p hansa-node --lib reference`.

use std::path::Path;

use hansa_consistency::effect::Note;

use super::{fill, metrics};
use crate::metrics::METRICS;

const PAGE: &str = "docs/reference/metrics.md";

const INTRODUCTION: &str = "\
# Metrics

<!-- Generated from node/src/metrics.rs. To update: HANSA_REWRITE=1 cargo xtest -p hansa-node --lib reference -->

Every node serves its metrics in the OpenMetrics text format at `/metrics` on its `metrics_listen` address, which is
`127.0.0.1:9464` by default. This page lists all of them. For alerts and dashboards, see
[Monitoring](../operate/monitoring.md).

- Every series has the labels `region` and `node`, which identify the node that reports it. The table lists the
  additional labels.
- Labels never contain keys or values.
- A metric with additional labels may be absent until the node has something to report for it.
- Only a hub exports `hansa_site_*`, and only an edge site exports `hansa_hub_*`.
- Counters start at 0 when a node starts, except for `hansa_consumer_dead_total` and `hansa_consumer_late_total`, which the cluster stores.
- Each histogram is exported as the usual `_bucket`, `_sum` and `_count` series.

## All metrics

| Metric | Type | Unit | Labels | Description |
| --- | --- | --- | --- | --- |
";

const NOTES: &str = "
## Internal events

The `note` label of `hansa_notes_total` has the values below. They are mainly useful for debugging Hansa itself, and
are defined by `Note` in `consistency/src/effect.rs`.

";

/// The label names in a row of the table.
fn labels(listed: &str) -> Vec<&str> {
    listed.split(", ").filter(|it| !it.is_empty()).collect()
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for row in METRICS {
        assert!(!row.help.is_empty(), "{} has no description", row.name);
        let quoted: Vec<String> = labels(row.labels)
            .iter()
            .map(|it| format!("`{it}`"))
            .collect();
        page += &format!(
            "| `{}` | {} | {} | {} | {}. |\n",
            row.name,
            row.kind,
            row.unit,
            quoted.join(", "),
            row.help
        );
    }
    page += NOTES;
    let mut notes = Note::ALL.map(Note::name);
    notes.sort_unstable();
    for note in notes {
        page += &format!("- `{note}`\n");
    }
    page
}

#[test]
fn metrics_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
    let page = page();
    if std::env::var_os("HANSA_REWRITE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let kept = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        kept == page,
        "{PAGE} is out of date: run this test with HANSA_REWRITE=1 to update it"
    );
}

#[test]
fn metrics_have_the_documented_labels() {
    let metrics = metrics();
    fill(&metrics);
    let text = metrics.encode().unwrap();
    for row in METRICS {
        let suffix = match row.kind {
            "histogram" => "_count",
            _ => "",
        };
        let start = format!("{}{suffix}{{", row.name);
        let series = text.lines().find_map(|it| it.strip_prefix(start.as_str()));
        let series = series.unwrap_or_else(|| panic!("{} has no series", row.name));
        let (pairs, _) = series.split_once('}').unwrap();
        let exported: Vec<&str> = pairs
            .split(',')
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, _)| name)
            .collect();
        let mut documented = vec!["region", "node"];
        documented.extend(labels(row.labels));
        assert_eq!(exported, documented, "{}", row.name);
    }
}
