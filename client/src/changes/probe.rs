//! Moves a change stream away from a node that answers but has fallen behind, for example because it reaches no peer.
//!
//! A *probe* requests the next page from another node, without a wait. The stream discards the reply unless it shows progress, so a
//! stall of the whole cluster moves nothing. `client/conformance/protocols.md` has the rule.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::client::Client;
use crate::consistency::Consistency;
use crate::reply::ChangePage;

/// An eventual page is behind if its staleness exceeds this time. Nodes use the same time for `waits_for`.
const BEHIND_AFTER: Duration = Duration::from_secs(3);

/// The shortest interval between probes, which bounds their cost while every node is behind.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// The interval at which a stream that has moved probes the nearest endpoint. It is long because a probe can delay a page.
const RETURN_EVERY: Duration = Duration::from_secs(60);

enum Probe {
    Node(String),
    Nearest,
}

/// Selects the node for each call of one stream.
pub(super) struct Prober {
    /// The node to which the stream has moved.
    moved_to: Option<String>,
    /// Set if the next call is a probe.
    probe: Option<Probe>,
    /// The time of the last probe, or else of the stream's creation.
    probed_at: Instant,
    /// The nodes probed in this round.
    probed: BTreeSet<String>,
}

impl Prober {
    pub(super) fn new() -> Prober {
        Prober {
            moved_to: None,
            probe: None,
            probed_at: Instant::now(),
            probed: BTreeSet::new(),
        }
    }

    pub(super) fn is_probing(&self) -> bool {
        self.probe.is_some()
    }

    /// The node that the next call tries first, instead of the nearest one.
    pub(super) fn node(&self) -> Option<String> {
        match &self.probe {
            Some(Probe::Node(node)) => Some(node.clone()),
            Some(Probe::Nearest) => None,
            None => self.moved_to.clone(),
        }
    }

    /// Ends a call, which has no page if it failed. Returns false if the stream must discard the outcome.
    pub(super) fn accepts(&mut self, page: Option<&ChangePage>) -> bool {
        let Some(probe) = self.probe.take() else {
            return true;
        };
        let Some(page) = page.filter(|it| !is_behind(it) || (has_data(it) && !it.again)) else {
            return false;
        };
        self.moved_to = matches!(probe, Probe::Node(_)).then(|| page.receipt.served_by.clone());
        self.probed.clear();
        true
    }

    /// Decides whether the call after this page is a probe.
    pub(super) fn delivered(&mut self, page: &ChangePage, client: &Client) {
        let elapsed = self.probed_at.elapsed();
        if self.moved_to.is_some() && elapsed >= RETURN_EVERY {
            self.probe = Some(Probe::Nearest);
        } else if elapsed >= PROBE_EVERY && is_behind(page) && !has_data(page) {
            let node = self.next_node(&page.receipt.served_by, client);
            self.probe = node.map(Probe::Node);
        }
        if self.is_probing() {
            self.probed_at = Instant::now();
        }
    }

    /// Returns the other healthy nodes in turn, nearest first.
    fn next_node(&mut self, current: &str, client: &Client) -> Option<String> {
        let endpoints = client.order().into_iter().map(|it| client.endpoint(it));
        let mut others: Vec<String> = endpoints
            .filter(|it| it.is_responsive())
            .filter_map(|it| it.health().node)
            .collect();
        others.retain(|it| it != current);
        if others.iter().all(|it| self.probed.contains(it)) {
            self.probed.clear();
        }
        let node = others.into_iter().find(|it| !self.probed.contains(it))?;
        self.probed.insert(node.clone());
        Some(node)
    }

    /// Acts as if this much more time had passed.
    #[cfg(test)]
    pub(super) fn skip(&mut self, time: Duration) {
        self.probed_at = self.probed_at.checked_sub(time).unwrap();
    }
}

fn has_data(page: &ChangePage) -> bool {
    page.more || !page.changes.is_empty()
}

/// A strong page is never behind, because a node without a quorum rejects the stream.
fn is_behind(page: &ChangePage) -> bool {
    if page.stable {
        return !page.waits_for.is_empty();
    }
    page.receipt.level != Consistency::Strong
        && page.receipt.staleness.is_none_or(|it| it > BEHIND_AFTER)
}
