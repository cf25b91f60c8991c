//! Metrics for transactions and their recovery.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Labels, put};

/// The metrics of transactions. [`METRICS`](super::METRICS) describes each metric.
#[derive(Default)]
pub(crate) struct TransactionMetrics {
    calls: Family<Labels<1>, Counter>,
    attempts: Counter,
    recoveries: Family<Labels<1>, Counter>,
    pub(crate) intents: Gauge,
}

impl TransactionMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        put(registry, "hansa_transactions_total", &self.calls);
        put(registry, "hansa_transaction_attempts_total", &self.attempts);
        put(
            registry,
            "hansa_transaction_recoveries_total",
            &self.recoveries,
        );
        put(registry, "hansa_transaction_intents", &self.intents);
    }

    pub(crate) fn count_call(&self, outcome: &'static str) {
        self.calls.get_or_create(&[("outcome", outcome)]).inc();
    }

    pub(crate) fn count_attempt(&self) {
        self.attempts.inc();
    }

    pub(crate) fn count_recovery(&self, outcome: &'static str) {
        self.recoveries.get_or_create(&[("outcome", outcome)]).inc();
    }
}
