//! Tracks the keyspaces that have series, and removes the series of a keyspace when it is purged. The number of series therefore does not
//! grow with the number of keyspaces that a cluster has ever had.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use hansa_consistency::key::KeyspaceId;

use super::operations::UsedSeries;
use super::{Metrics, Word};
use crate::settings::Names;

/// The label and the request series of one keyspace.
pub(super) struct TrackedKeyspace {
    pub(super) name: Arc<str>,
    pub(super) label: Word,
    pub(super) requests: UsedSeries,
}

impl TrackedKeyspace {
    fn new(name: &str) -> TrackedKeyspace {
        let name: Arc<str> = name.into();
        TrackedKeyspace {
            label: Word::Shared(Arc::clone(&name)),
            name,
            requests: UsedSeries::default(),
        }
    }
}

/// The keyspaces that are not purged.
#[derive(Default)]
pub(super) struct KeyspaceSeries(RwLock<BTreeMap<KeyspaceId, TrackedKeyspace>>);

impl KeyspaceSeries {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, BTreeMap<KeyspaceId, TrackedKeyspace>> {
        // Poisoning is harmless: the map is valid at every moment.
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts to track the new keyspaces of a topology. Removes and returns the keyspaces that it has purged.
    fn update(&self, names: &Names) -> BTreeMap<KeyspaceId, TrackedKeyspace> {
        let unpurged: Vec<KeyspaceId> = names.topology().unpurged_keyspaces().collect();
        let mut tracked = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let mut previous = std::mem::take(&mut *tracked);
        for id in unpurged {
            let known = previous.remove(&id);
            let keyspace = known.unwrap_or_else(|| TrackedKeyspace::new(names.keyspace_name(id)));
            tracked.insert(id, keyspace);
        }
        previous
    }
}

impl Metrics {
    /// Adopts the keyspaces of a topology. Call this before requests use the topology, because a new keyspace may have the name, and
    /// therefore the labels, of a purged keyspace.
    pub(super) fn update_keyspaces(&self, names: &Names) {
        for purged in self.keyspaces.update(names).into_values() {
            self.security.remove_keyspace(&purged.name, names.regions());
            self.streams.remove_keyspace(&purged.name);
            self.links.remove_keyspace(&purged.label, names.regions());
            self.remove_operations(&purged.label, purged.requests);
            self.conflicts.remove(&[("keyspace", purged.label)]);
        }
    }

    /// Records the number of conflicts that the replica has found in each keyspace.
    pub(super) fn set_conflicts(&self, found: &BTreeMap<KeyspaceId, u64>) {
        let keyspaces = self.keyspaces.read();
        for (id, keyspace) in &*keyspaces {
            let labels = [("keyspace", keyspace.label.clone())];
            let total = found.get(id).copied().unwrap_or(0);
            // Set the counter instead of incrementing it, because the replica reports its total since startup.
            let counter = self.conflicts.get_or_create(&labels);
            counter.inner().store(total, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use hansa_consistency::flow::Class;
    use hansa_consistency::key::NodeId;

    use super::*;
    use crate::residency::tests::names;
    use crate::settings::Reuse;

    fn apply(names: &Names, value: &str, purge: &[String]) -> Names {
        let wanted = names.decided().with_values(&[value.to_owned()]).unwrap();
        let next = names.applying(&wanted, purge, 0, &Reuse::default());
        next.unwrap().0
    }

    #[test]
    fn a_purge_removes_all_series_of_a_keyspace_even_if_a_new_keyspace_has_its_name() {
        let first = apply(&names(), "keyspaces.drill.type=set", &[]);
        let purged = apply(&first, "keyspaces.drill=none", &["drill".to_owned()]);
        let second = apply(&purged, "keyspaces.drill.type=set", &[]);
        let metrics = Arc::new(Metrics::new(Arc::new(first), NodeId(0)));
        let count = |id: u16| {
            let took = Duration::from_millis(1);
            metrics.operation(Some(KeyspaceId(id)), ("get", "strong"), "ok", took);
        };
        let lines = |keyspace: &str| -> Vec<String> {
            let (text, label) = (metrics.encode().unwrap(), format!("keyspace=\"{keyspace}"));
            let lines = text.lines().filter(|it| it.contains(label.as_str()));
            lines.map(str::to_owned).collect()
        };
        for id in [0, 2, 2] {
            count(id);
        }
        metrics.security.crossing("drill", "us");
        metrics.streams.count_stalled("drill", "stable");
        metrics.set_conflicts(&BTreeMap::new());
        let sent = [(Class::Bulk, Some(KeyspaceId(2)), 100)];
        metrics.link_meter(NodeId(1)).count(Instant::now(), sent);
        let others = lines("all").len();

        metrics.goes_by(&second, 0);
        assert_eq!(lines("drill"), Vec::<String>::new());
        assert_eq!(lines("all").len(), others);

        // A late request to the purged keyspace does not count for the new keyspace.
        count(2);
        count(3);
        let mut totals = lines("drill");
        totals.retain(|it| it.starts_with("hansa_operations_total"));
        assert!(totals.len() == 1 && totals[0].ends_with(" 1"), "{totals:?}");
    }
}
