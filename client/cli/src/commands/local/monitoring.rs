//! `hansa config alerts` and `hansa config dashboard`: generate monitoring configuration for the node's metrics.
//!
//! `alerts.rs` generates the Prometheus alert rules, and `dashboard.rs` generates the Grafana dashboard from the
//! catalog of metrics. `deploy/` contains a copy of the output for users who do not have the binary. A test checks that
//! the copy is current.

mod alerts;
mod dashboard;

pub(crate) use alerts::alerts;
pub(crate) use dashboard::dashboard;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use hansa_node::metrics::METRICS;

    use super::*;

    /// Run `HANSA_REWRITE=1 cargo xtest -p hansa monitoring` to regenerate the files.
    #[test]
    fn deploy_files_match_the_generated_output() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
        for (name, text) in [
            ("prometheus/hansa-alerts.yaml", alerts()),
            ("grafana/hansa.json", dashboard()),
        ] {
            let path = root.join(name);
            if std::env::var_os("HANSA_REWRITE").is_some() {
                std::fs::write(&path, &text).unwrap();
            }
            let kept = std::fs::read_to_string(&path).unwrap_or_default();
            assert!(
                kept == text,
                "{name} is outdated: HANSA_REWRITE=1 renews it"
            );
        }
    }

    /// Extracts the Hansa metric names from a text, without the suffixes that Prometheus adds to histograms.
    fn metrics_in(text: &str) -> Vec<String> {
        let word = |it: char| !(it.is_ascii_alphanumeric() || it == '_');
        let words = text.split(word).filter(|it| it.starts_with("hansa_"));
        let bare = |it: &str| it.trim_end_matches("_bucket").to_owned();
        words.map(bare).collect()
    }

    #[test]
    fn alerts_and_dashboard_query_only_existing_metrics() {
        // Some queries use metrics of `hansa-sink` and of the self-check. Take their names from the manual. Tests of those programs check that
        // the pages list their metrics.
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
        let of_others = [
            ("hansa_sink_", "build/sinks.md"),
            ("hansa_self_check_", "operate/self-check.md"),
        ]
        .map(|(prefix, page)| {
            (
                prefix,
                metrics_in(&std::fs::read_to_string(docs.join(page)).unwrap()),
            )
        });
        for text in [alerts(), dashboard()] {
            let named = metrics_in(&text);
            assert!(!named.is_empty());
            for name in named {
                let is_of_other = of_others
                    .iter()
                    .any(|(prefix, names)| name.starts_with(prefix) && names.contains(&name));
                assert!(
                    is_of_other || METRICS.iter().any(|row| row.name == name),
                    "{name}"
                );
            }
        }
    }
}
