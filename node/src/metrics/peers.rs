//! Creates and removes the series that name a peer. A removed node leaves no series behind.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use hansa_consistency::key::NodeId;
use prometheus_client::metrics::family::Family;

use super::{Direction, Metrics, PeerLabels, Traffic, peer_labels};
use crate::lock::lock;

/// The kinds of messages that have been counted. A metric family cannot list its series, so removing them requires all label values.
#[derive(Clone, Debug, Default)]
pub(super) struct Kinds(Arc<Mutex<BTreeSet<&'static str>>>);

impl Kinds {
    pub(super) fn insert(&self, kind: &'static str) {
        self.lock().insert(kind);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<&'static str>> {
        // Ignore mutex poisoning: the only update is a single insertion, so a panic cannot leave the set invalid.
        lock(&self.0)
    }
}

pub(super) fn with(labels: &PeerLabels, name: &'static str, value: &str) -> PeerLabels {
    let mut labels = labels.clone();
    labels.push((name, value.to_owned()));
    labels
}

impl Metrics {
    /// Returns the counters for the messages to or from a peer. If the peer has left the cluster, the counters are not exported.
    pub(crate) fn traffic(&self, peer: NodeId, direction: Direction) -> Traffic {
        let names = self.names.get();
        let labels = with(&peer_labels(&names, peer), "direction", direction.name());
        let (bytes, messages) = match names.takes_part(peer) {
            true => (self.bytes.clone(), self.messages.clone()),
            false => (Family::default(), Family::default()),
        };
        Traffic {
            bytes: bytes.get_or_create_owned(&labels),
            messages,
            kinds: Vec::new(),
            all_kinds: self.message_kinds.clone(),
            labels,
        }
    }

    /// Removes all series of a peer that has left the cluster.
    pub(crate) fn forget_peer(&self, peer: NodeId) {
        let labels = peer_labels(&self.names.get(), peer);
        self.forget_link(peer, &labels);
        self.link_up.remove(&labels);
        self.reachable.remove(&labels);
        self.rtt.remove(&labels);
        self.staleness.remove(&labels);
        self.behind.remove(&labels);
        self.repair_rows.remove(&labels);
        self.repair_bytes.remove(&labels);
        let kinds = self.message_kinds.lock().clone();
        for direction in [
            Direction::Sent,
            Direction::Received,
            Direction::Dropped,
            Direction::Oversized,
        ] {
            let labels = with(&labels, "direction", direction.name());
            self.bytes.remove(&labels);
            for kind in &kinds {
                self.messages.remove(&with(&labels, "kind", kind));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use hansa_consistency::flow::Class;
    use hansa_consistency::key::KeyspaceId;

    use super::*;
    use crate::metrics::tests::status;
    use crate::residency::tests::names;

    #[test]
    fn removed_peer_leaves_no_series() {
        let metrics = Arc::new(Metrics::new(names(), NodeId(0)));
        metrics.status(&status());
        for peer in [NodeId(1), NodeId(2)] {
            metrics.link(peer, true);
            metrics.message(peer, Direction::Sent, "append", 100);
            metrics.message(peer, Direction::Dropped, "heartbeat", 10);
            let sent = [(Class::Bulk, Some(KeyspaceId(0)), 100)];
            metrics.link_meter(peer).count(Instant::now(), sent);
        }
        metrics.forget_peer(NodeId(1));
        let text = metrics.encode().unwrap();
        assert!(
            !text.contains("peer=\"b\"") && text.contains("peer=\"c\""),
            "{text}"
        );
        metrics.forget_peer(NodeId(2));
        let text = metrics.encode().unwrap();
        assert!(!text.contains("peer_region=\""), "{text}");
    }
}
