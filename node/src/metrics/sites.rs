//! Metrics for edge sites. A hub exports `hansa_site_*` for each of its sites, and a site exports `hansa_hub_*` for its link.
//!
//! Every metric is a family, even if it has no labels, because an empty family is not exported. Alerts rely on that to distinguish sites
//! from other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use hansa_proto::v1;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Labels, PeerLabels, Seconds, put};
use crate::lock::lock;

/// The values of `HubStatus.state`.
const HUB_STATES: [&str; 5] = ["connecting", "online", "offline", "rejected", "diverged"];

/// How long a series of rejections is exported after its last rejection. An alert fires when such a series appears, so a permanent series
/// would fire it again after every gap in the scrapes.
const REJECTIONS_KEPT_MS: u64 = 3_600_000;

/// The metrics of a hub and of a site. [`METRICS`](super::METRICS) describes each metric.
#[derive(Default)]
pub(crate) struct SiteMetrics {
    contact_age: Family<PeerLabels, Seconds>,
    rejections: Family<PeerLabels, Counter>,
    exported: Mutex<ExportedSeries>,
    hub_state: Family<Labels<1>, Gauge>,
    lag: Family<PeerLabels, Seconds>,
    unsent: Family<PeerLabels, Gauge>,
    backlog_limit: Family<PeerLabels, Gauge>,
    link_errors: Family<PeerLabels, Gauge>,
}

/// The labels of a hub's series, which a family cannot list.
#[derive(Default)]
struct ExportedSeries {
    contacts: BTreeSet<PeerLabels>,
    /// Each series has the time of the first [`SiteMetrics::set_sites`] after its last rejection, or `None` until that call.
    rejections: BTreeMap<PeerLabels, Option<u64>>,
}

impl SiteMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        put(
            registry,
            "hansa_site_contact_age_seconds",
            &self.contact_age,
        );
        put(registry, "hansa_site_rejections_total", &self.rejections);
        put(registry, "hansa_hub_state", &self.hub_state);
        put(registry, "hansa_hub_lag_seconds", &self.lag);
        put(registry, "hansa_hub_unsent_bytes", &self.unsent);
        put(
            registry,
            "hansa_hub_backlog_limit_bytes",
            &self.backlog_limit,
        );
        put(registry, "hansa_hub_link_errors", &self.link_errors);
    }

    /// Replaces the contact ages of all sites, and removes old series of rejections. A site that has never connected has no series.
    pub(crate) fn set_sites(&self, sites: &[v1::SiteStatus], now_ms: u64) {
        let mut exported = self.lock_exported();
        let mut contacts = BTreeSet::new();
        for site in sites.iter().filter(|it| it.last_contact_ms > 0) {
            let labels = vec![("site", site.name.clone())];
            let age = now_ms.saturating_sub(site.last_contact_ms) as f64 / 1000.0;
            self.contact_age.get_or_create(&labels).set(age);
            contacts.insert(labels);
        }
        // Do not clear the family, because a scrape that misses a series restarts its alert.
        for labels in exported.contacts.difference(&contacts) {
            self.contact_age.remove(labels);
        }
        exported.contacts = contacts;
        exported.rejections.retain(|labels, last_ms| {
            let stays = now_ms.saturating_sub(*last_ms.get_or_insert(now_ms)) < REJECTIONS_KEPT_MS;
            if !stays {
                self.rejections.remove(labels);
            }
            stays
        });
    }

    /// Counts an upload that this node rejected with the error reason `reason`.
    pub(crate) fn count_rejection(&self, site: &str, reason: &str) {
        let labels = vec![("site", site.to_owned()), ("reason", reason.to_owned())];
        let mut exported = self.lock_exported();
        self.rejections.get_or_create(&labels).inc();
        exported.rejections.insert(labels, None);
    }

    /// Records the state of this site's link.
    pub(crate) fn set_hub(&self, status: &v1::HubStatus) {
        for state in HUB_STATES {
            let gauge = self.hub_state.get_or_create(&[("state", state)]);
            gauge.set(i64::from(status.state == state));
        }
        let no_labels = PeerLabels::new();
        let lag = status.lag_ms as f64 / 1000.0;
        self.lag.get_or_create(&no_labels).set(lag);
        let failing = status.keyspaces.iter().filter(|it| !it.error.is_empty());
        for (family, value) in [
            (&self.unsent, status.unsent_bytes),
            (&self.backlog_limit, status.backlog_limit_bytes),
            (&self.link_errors, failing.count() as u64),
        ] {
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            family.get_or_create(&no_labels).set(value);
        }
    }

    fn lock_exported(&self) -> MutexGuard<'_, ExportedSeries> {
        // Poisoning is harmless: at worst, a series is not removed.
        lock(&self.exported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exported samples, in order.
    fn samples(metrics: &SiteMetrics) -> Vec<String> {
        let mut registry = Registry::with_labels([("node".into(), "a".into())].into_iter());
        metrics.register(&mut registry);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let mut lines: Vec<String> = lines.map(str::to_owned).collect();
        lines.sort();
        lines
    }

    fn site(name: &str, last_contact_ms: u64) -> v1::SiteStatus {
        v1::SiteStatus {
            name: name.to_owned(),
            last_contact_ms,
            ..v1::SiteStatus::default()
        }
    }

    #[test]
    fn a_hub_exports_only_its_current_sites_that_have_connected() {
        let metrics = SiteMetrics::default();
        assert!(samples(&metrics).is_empty());
        let sites = [site("ahead", 9000), site("new", 0), site("x\"y", 1500)];
        metrics.set_sites(&sites, 4000);
        let expected = [
            r#"hansa_site_contact_age_seconds{node="a",site="ahead"} 0.0"#,
            r#"hansa_site_contact_age_seconds{node="a",site="x\"y"} 2.5"#,
        ];
        assert_eq!(samples(&metrics), expected);
        metrics.set_sites(&sites[2..], 4000);
        assert_eq!(samples(&metrics), [expected[1]]);
        metrics.set_sites(&[], 4000);
        assert!(samples(&metrics).is_empty());
    }

    #[test]
    fn rejections_are_exported_until_an_hour_after_the_last_one() {
        let metrics = SiteMetrics::default();
        for now_ms in [0, REJECTIONS_KEPT_MS] {
            metrics.count_rejection("shop", "SITE_DIVERGED");
            metrics.set_sites(&[], now_ms);
        }
        metrics.set_sites(&[], 2 * REJECTIONS_KEPT_MS - 1);
        let expected =
            r#"hansa_site_rejections_total{node="a",site="shop",reason="SITE_DIVERGED"} 2"#;
        assert_eq!(samples(&metrics), [expected]);
        metrics.set_sites(&[], 2 * REJECTIONS_KEPT_MS);
        assert!(samples(&metrics).is_empty());
    }

    #[test]
    fn a_site_exports_the_state_of_its_link() {
        let metrics = SiteMetrics::default();
        let failing = v1::LinkStatus {
            error: "the types differ".to_owned(),
            ..v1::LinkStatus::default()
        };
        for state in ["online", "diverged"] {
            metrics.set_hub(&v1::HubStatus {
                state: state.to_owned(),
                unsent_bytes: 300,
                backlog_limit_bytes: 1000,
                lag_ms: 1500,
                keyspaces: vec![v1::LinkStatus::default(), failing.clone()],
                ..v1::HubStatus::default()
            });
        }
        let expected = [
            r#"hansa_hub_backlog_limit_bytes{node="a"} 1000"#,
            r#"hansa_hub_lag_seconds{node="a"} 1.5"#,
            r#"hansa_hub_link_errors{node="a"} 1"#,
            r#"hansa_hub_state{node="a",state="connecting"} 0"#,
            r#"hansa_hub_state{node="a",state="diverged"} 1"#,
            r#"hansa_hub_state{node="a",state="offline"} 0"#,
            r#"hansa_hub_state{node="a",state="online"} 0"#,
            r#"hansa_hub_state{node="a",state="rejected"} 0"#,
            r#"hansa_hub_unsent_bytes{node="a"} 300"#,
        ];
        assert_eq!(samples(&metrics), expected);
    }
}
