//! The load of the links to peers: their bytes by class and by keyspace, and the time that their messages wait.
//!
//! [`hansa_consistency::flow`] defines the terms. The bytes of a keyspace have one series for each region, not for each peer, so their
//! number does not grow with the number of nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hansa_consistency::flow::{Class, Lags};
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::replica::PeerStatus;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::peers::with;
use super::{Metrics, PeerLabels, Seconds, Word, Words, peer_labels, put};
use crate::lock::lock;

/// The number of complete seconds that a [`LinkLoad`] describes. A lag counts if most of them have one, so one large write does not.
const RECENT_SECONDS: usize = 5;

/// The metrics of a node's links. [`METRICS`](super::METRICS) describes each metric.
#[derive(Default)]
pub(super) struct LinkMetrics {
    saturated: Family<PeerLabels, Gauge>,
    lags: Family<PeerLabels, Seconds>,
    class_bytes: Family<PeerLabels, Counter>,
    keyspace_bytes: Family<Words<2>, Counter>,
    recent: Mutex<BTreeMap<NodeId, Arc<Mutex<Recent>>>>,
}

impl LinkMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        put(registry, "hansa_peer_saturated", &self.saturated);
        put(registry, "hansa_peer_queue_seconds", &self.lags);
        put(registry, "hansa_peer_class_bytes_total", &self.class_bytes);
        put(
            registry,
            "hansa_peer_keyspace_bytes_total",
            &self.keyspace_bytes,
        );
    }

    pub(super) fn remove_keyspace(&self, keyspace: &Word, regions: &[String]) {
        for region in regions {
            self.keyspace_bytes
                .remove(&keyspace_labels(keyspace, region));
        }
    }
}

fn keyspace_labels(keyspace: &Word, region: &str) -> Words<2> {
    [
        ("keyspace", keyspace.clone()),
        ("peer_region", Word::Shared(region.into())),
    ]
}

/// One second of a link.
#[derive(Default)]
struct Second {
    peak_lags: Lags,
    class_bytes: [u64; 3],
    /// The bytes of each keyspace, and its counter. The counter is looked up again each second, because a keyspace can be purged.
    keyspaces: BTreeMap<KeyspaceId, (u64, Counter)>,
}

struct Recent {
    /// The start of the current second.
    began: Instant,
    current: Second,
    complete: VecDeque<Second>,
}

impl Recent {
    fn new(began: Instant) -> Recent {
        Recent {
            began,
            current: Second::default(),
            complete: (0..RECENT_SECONDS).map(|_| Second::default()).collect(),
        }
    }

    /// Ends the seconds that have passed, and returns the current one.
    fn advance(&mut self, now: Instant) -> &mut Second {
        let passed = now.saturating_duration_since(self.began).as_secs();
        self.began += Duration::from_secs(passed);
        for _ in 0..passed.min(RECENT_SECONDS as u64 + 1) {
            self.complete.pop_front();
            self.complete.push_back(std::mem::take(&mut self.current));
        }
        &mut self.current
    }
}

/// Records what this node sends to one peer. It caches its counters, because it runs for every frame.
pub(crate) struct LinkMeter {
    metrics: Arc<Metrics>,
    region: String,
    class_bytes: [Counter; 3],
    recent: Arc<Mutex<Recent>>,
}

impl LinkMeter {
    /// Counts the class, the keyspace and the encoded bytes of each message in a frame.
    pub(crate) fn count(
        &self,
        now: Instant,
        messages: impl IntoIterator<Item = (Class, Option<KeyspaceId>, usize)>,
    ) {
        let mut recent = lock(&self.recent);
        let second = recent.advance(now);
        for (class, keyspace, bytes) in messages {
            let bytes = bytes as u64;
            second.class_bytes[class as usize] += bytes;
            self.class_bytes[class as usize].inc_by(bytes);
            if let Some(id) = keyspace {
                let entry = second.keyspaces.entry(id);
                let (sum, counter) = entry.or_insert_with(|| (0, self.keyspace_counter(id)));
                *sum += bytes;
                counter.inc_by(bytes);
            }
        }
    }

    /// The counter is not exported for the system keyspace, or for a purged one.
    fn keyspace_counter(&self, id: KeyspaceId) -> Counter {
        let keyspaces = self.metrics.keyspaces.read();
        keyspaces.get(&id).map_or_else(Counter::default, |it| {
            let family = &self.metrics.links.keyspace_bytes;
            family.get_or_create_owned(&keyspace_labels(&it.label, &self.region))
        })
    }

    /// Records the lags of the link to the peer.
    pub(crate) fn record_lags(&self, now: Instant, lags: Lags) {
        let mut recent = lock(&self.recent);
        for (peak, lag) in recent.advance(now).peak_lags.iter_mut().zip(lags) {
            *peak = lag.max(*peak);
        }
    }
}

/// The recent load of the link to one peer. Arrays are in the order of [`Class::ALL`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LinkLoad {
    /// Whether requests exceed the link's capacity in this direction.
    pub(crate) is_saturated: bool,
    /// The median of each second's longest lag.
    pub(crate) lags: Lags,
    /// The bytes per second of each class.
    pub(crate) class_rates: [u64; 3],
    /// The bytes per second of each keyspace, highest first.
    pub(crate) keyspace_rates: Vec<(Arc<str>, u64)>,
}

impl Metrics {
    /// Returns the meter of the link to a peer.
    pub(crate) fn link_meter(self: &Arc<Metrics>, peer: NodeId) -> LinkMeter {
        let names = self.names.get();
        let labels = peer_labels(&names, peer);
        let counter = |class: Class| {
            let labels = with(&labels, "class", class.name());
            self.links.class_bytes.get_or_create_owned(&labels)
        };
        let mut all = lock(&self.links.recent);
        let empty = || Arc::new(Mutex::new(Recent::new(Instant::now())));
        LinkMeter {
            metrics: Arc::clone(self),
            region: names.region_name(names.region_of(peer)).to_owned(),
            class_bytes: Class::ALL.map(counter),
            recent: Arc::clone(all.entry(peer).or_insert_with(empty)),
        }
    }

    /// Returns the load of the link to a peer in the seconds before `now`.
    pub(crate) fn link_load(&self, peer: &PeerStatus, now: Instant) -> LinkLoad {
        let Some(recent) = lock(&self.links.recent).get(&peer.node).cloned() else {
            return LinkLoad::default();
        };
        let mut recent = lock(&recent);
        recent.advance(now);
        let seconds = || recent.complete.iter();
        let rate = |bytes: u64| bytes / RECENT_SECONDS as u64;
        let lags = Class::ALL.map(|class| {
            let mut peaks = Vec::from_iter(seconds().map(|it| it.peak_lags[class as usize]));
            peaks.sort_unstable();
            peaks[RECENT_SECONDS / 2]
        });
        let class_rates =
            Class::ALL.map(|class| rate(seconds().map(|it| it.class_bytes[class as usize]).sum()));
        let mut bytes: BTreeMap<KeyspaceId, u64> = BTreeMap::new();
        for (id, (sum, _)) in seconds().flat_map(|it| &it.keyspaces) {
            *bytes.entry(*id).or_default() += sum;
        }
        let keyspaces = self.keyspaces.read();
        let named = |(id, sum): (KeyspaceId, u64)| {
            let name = Arc::clone(&keyspaces.get(&id)?.name);
            Some((name, rate(sum)))
        };
        let mut keyspace_rates = Vec::from_iter(bytes.into_iter().filter_map(named));
        keyspace_rates.sort_by_key(|(_, rate)| Reverse(*rate));
        // A bulk transfer keeps a short queue in the network, which is a lag of all classes. But requests that have a backlog of their own
        // get most of the link, unless the log entries of strong writes take more.
        let [urgent, value, bulk] = class_rates;
        let request_lag = lags[Class::Urgent as usize].max(lags[Class::Value as usize]);
        let requests_wait =
            !request_lag.is_zero() && (urgent + value > bulk || peer.link_rejects_writes);
        // A transfer in the opposite direction delays this link's acknowledgements. Only a link that is full itself has a backlog too.
        let waits_for_peer = peer.sends_bulk && lags[Class::Bulk as usize] <= request_lag;
        LinkLoad {
            is_saturated: peer.link_saturated && requests_wait && !waits_for_peer,
            lags,
            class_rates,
            keyspace_rates,
        }
    }

    pub(super) fn export_link_load(&self, peer: &PeerStatus, labels: &PeerLabels) {
        let (links, load) = (&self.links, self.link_load(peer, Instant::now()));
        let saturated = i64::from(load.is_saturated);
        links.saturated.get_or_create(labels).set(saturated);
        for (class, lag) in Class::ALL.into_iter().zip(load.lags) {
            let labels = with(labels, "class", class.name());
            links.lags.get_or_create(&labels).set(lag.as_secs_f64());
        }
    }

    /// Removes the series of a peer that has left the cluster, and those of its region if no other peer is left there.
    pub(super) fn forget_link(&self, peer: NodeId, labels: &PeerLabels) {
        let (links, names) = (&self.links, self.names.get());
        links.saturated.remove(labels);
        for class in Class::ALL {
            let labels = with(labels, "class", class.name());
            links.lags.remove(&labels);
            links.class_bytes.remove(&labels);
        }
        let mut others = lock(&links.recent);
        others.remove(&peer);
        let region = names.region_of(peer);
        if others.keys().all(|it| names.region_of(*it) != region) {
            let regions = [names.region_name(region).to_owned()];
            for keyspace in self.keyspaces.read().values() {
                links.remove_keyspace(&keyspace.label, &regions);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::tests::status;
    use crate::residency::tests::names;

    const LAG: Duration = Duration::from_millis(300);

    /// The load of a saturated link that was idle, and then had this traffic and a lag for some seconds. It is taken `idle` seconds later.
    fn load(value: usize, bulk: usize, busy: u64, idle: u64) -> LinkLoad {
        let metrics = Arc::new(Metrics::new(names(), NodeId(0)));
        let mut peer = status().peers.remove(0);
        peer.link_saturated = true;
        let meter = metrics.link_meter(peer.node);
        let began = lock(&meter.recent).began;
        let at = |second| began + Duration::from_secs(second);
        for second in 0..busy {
            let messages = [
                (Class::Urgent, Some(KeyspaceId::SYSTEM), 10),
                (Class::Value, Some(KeyspaceId(0)), value),
                (Class::Bulk, Some(KeyspaceId(1)), bulk),
            ];
            meter.count(at(second), messages);
            meter.record_lags(at(second), [LAG; 3]);
            meter.record_lags(at(second), Lags::default());
        }
        metrics.link_load(&peer, at(busy + idle))
    }

    /// Sends bytes of one class for several seconds, and returns the time at which they end.
    fn fill(metrics: &Arc<Metrics>, peer: NodeId, class: Class, lags: Lags) -> Instant {
        let meter = metrics.link_meter(peer);
        let mut now = lock(&meter.recent).began;
        for _ in 0..RECENT_SECONDS {
            meter.count(now, [(class, None, 900)]);
            meter.record_lags(now, lags);
            now += Duration::from_secs(1);
        }
        now
    }

    #[test]
    fn a_link_is_saturated_only_while_requests_fill_it_for_several_seconds() {
        assert!(load(900, 300, 3, 0).is_saturated);
        assert!(!load(900, 300, 2, 0).is_saturated);
        assert!(!load(900, 300, 9, 3).is_saturated);
        assert!(!load(100, 900, 9, 0).is_saturated);
    }

    #[test]
    fn a_link_that_causes_rejections_is_saturated_even_if_most_of_its_bytes_are_bulk() {
        let metrics = Arc::new(Metrics::new(names(), NodeId(0)));
        let mut peer = status().peers.remove(0);
        (peer.link_saturated, peer.link_rejects_writes) = (true, true);
        let now = fill(&metrics, peer.node, Class::Bulk, [LAG; 3]);
        assert!(metrics.link_load(&peer, now).is_saturated);
    }

    #[test]
    fn a_transfer_from_the_peer_does_not_saturate_the_link_to_it() {
        let is_saturated = |bulk_lag| {
            let metrics = Arc::new(Metrics::new(names(), NodeId(0)));
            let mut peer = status().peers.remove(0);
            (peer.link_saturated, peer.sends_bulk) = (true, true);
            let now = fill(&metrics, peer.node, Class::Value, [LAG / 2, LAG, bulk_lag]);
            metrics.link_load(&peer, now).is_saturated
        };
        assert!(!is_saturated(LAG / 2));
        assert!(is_saturated(LAG * 2));
    }

    #[test]
    fn load_has_the_recent_rates_with_the_largest_keyspace_first() {
        let named = |id, rate: u64| (Arc::from(names().keyspace_name(KeyspaceId(id))), rate);
        let expected = LinkLoad {
            is_saturated: false,
            lags: [LAG; 3],
            class_rates: [10, 100, 900],
            keyspace_rates: vec![named(1, 900), named(0, 100)],
        };
        assert_eq!(load(100, 900, 9, 0), expected);
        assert_eq!(load(100, 900, 9, 3600), LinkLoad::default());
    }
}
