//! Metrics for access rules, residency, data keys and the audit log.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{PeerLabels, put};

/// The security metrics of a node. [`METRICS`](super::METRICS) describes each metric.
#[derive(Default)]
pub(crate) struct SecurityMetrics {
    pub(crate) access_version: Gauge,
    pub(crate) access_age: Gauge,
    pub(crate) audit_failures: Counter,
    pub(crate) oldest_key: Gauge,
    sent: Family<PeerLabels, Counter>,
    refused: Family<PeerLabels, Counter>,
}

/// Counters for the messages between this node and one region that carry data of a *restricted* keyspace, which must stay within its own
/// regions.
pub(crate) struct Crossing {
    pub(crate) sent_bytes: Counter,
    pub(crate) refused: Counter,
}

impl SecurityMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        put(registry, "hansa_access_version", &self.access_version);
        put(registry, "hansa_access_age_seconds", &self.access_age);
        put(registry, "hansa_audit_failures_total", &self.audit_failures);
        put(registry, "hansa_oldest_data_key_seconds", &self.oldest_key);
        put(registry, "hansa_residency_sent_bytes_total", &self.sent);
        put(registry, "hansa_residency_refused_total", &self.refused);
    }

    /// Returns the counters for a keyspace and a region. All callers share them.
    pub(crate) fn crossing(&self, keyspace: &str, region: &str) -> Crossing {
        let labels = crossing_labels(keyspace, region);
        Crossing {
            sent_bytes: self.sent.get_or_create(&labels).clone(),
            refused: self.refused.get_or_create(&labels).clone(),
        }
    }

    /// Removes the counters of a keyspace for these regions.
    pub(super) fn remove_keyspace(&self, keyspace: &str, regions: &[String]) {
        for region in regions {
            let labels = crossing_labels(keyspace, region);
            self.sent.remove(&labels);
            self.refused.remove(&labels);
        }
    }
}

fn crossing_labels(keyspace: &str, region: &str) -> PeerLabels {
    vec![
        ("keyspace", keyspace.to_owned()),
        ("peer_region", region.to_owned()),
    ]
}
