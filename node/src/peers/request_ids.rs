//! The value of a strong register includes a table of the IDs of recently applied requests. This module sends that table as a
//! difference from a table that was sent earlier on the same connection (see [`RequestIdEncoder`]).
//!
//! The table is taken out of a message before the message is queued, and is encoded only when the connection sends the message's last
//! byte. The receiver therefore decodes the differences in the same order, and a dropped message never becomes the base of one.

use bytes::Bytes;
use hansa_consistency::message::{DetachedRequestIds, RequestIdEncoder};
use prometheus_client::metrics::counter::Counter;

/// The request IDs of a queued message.
#[derive(Debug)]
pub(super) struct QueuedRequestIds {
    pub(super) ids: DetachedRequestIds,
    /// The `hansa_residency_sent_bytes_total` counters of the message's keyspaces. The size of the encoded IDs is added to them.
    pub(super) crossings: Vec<Counter>,
}

impl QueuedRequestIds {
    /// Encodes the IDs with the connection's `encoder`.
    pub(super) fn encode(self, encoder: &mut RequestIdEncoder) -> Bytes {
        let difference = encoder.encode(self.ids);
        for counter in self.crossings {
            counter.inc_by(difference.len() as u64);
        }
        difference
    }
}
