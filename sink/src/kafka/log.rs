//! Forwards librdkafka's log and errors to the sink's log. A failed message reports only that it timed out, so these lines are
//! the only explanation of TLS, authentication and connection problems.

use std::sync::Arc;

use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use crate::health::Health;

#[derive(Clone)]
pub(super) struct Log {
    pub(super) health: Arc<Health>,
    /// A likely cause of authentication failures.
    pub(super) authentication_hint: Option<String>,
    /// Whether to omit warnings about the settings. The topic's reader shares the producer's settings, and ignores some of them.
    pub(super) omits_setting_warnings: bool,
}

impl ClientContext for Log {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        if !(self.omits_setting_warnings && facility == "CONFWARN") {
            self.health
                .log(&format!("librdkafka: {facility}: {message}"));
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        match (error.rdkafka_error_code(), &self.authentication_hint) {
            (Some(RDKafkaErrorCode::Authentication), Some(hint)) => {
                self.health.warn(&format!("Kafka: {reason}; {hint}"));
            }
            _ => self.health.warn(&format!("Kafka: {reason}")),
        }
    }
}

impl ConsumerContext for Log {}
