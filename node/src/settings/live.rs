//! The current topology of a running node.
//!
//! A node has one [`LiveNames`], and each component holds a handle to it instead of its own copy of [`Names`]. `Names` is the topology with
//! its lookups between names and IDs. A component that needs a value computed from the topology wraps that value in a [`Derived`], which
//! cannot return an outdated value.

use std::sync::{Arc, PoisonError, RwLock};

use tokio::sync::watch;

use super::topology::names::Names;

/// A handle to the node's current topology. All clones see the same value.
#[derive(Clone)]
pub(crate) struct LiveNames(Arc<watch::Sender<Arc<Names>>>);

impl LiveNames {
    pub(crate) fn new(names: Arc<Names>) -> LiveNames {
        LiveNames(Arc::new(watch::Sender::new(names)))
    }

    /// Returns a snapshot of the current topology. Use the snapshot for one operation, and do not store it.
    pub(crate) fn get(&self) -> Arc<Names> {
        Arc::clone(&self.0.borrow())
    }

    /// Returns a receiver that is notified of every later topology.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Names>> {
        self.0.subscribe()
    }

    /// Replaces the topology for all handles at once.
    pub(crate) fn publish(&self, names: Arc<Names>) {
        self.0.send_replace(names);
    }
}

impl From<Arc<Names>> for LiveNames {
    fn from(names: Arc<Names>) -> LiveNames {
        LiveNames::new(names)
    }
}

type Compute<T> = dyn Fn(&Arc<Names>) -> T + Send + Sync;

/// A value computed from the current topology. The first read after a topology change computes the value again.
pub(crate) struct Derived<T> {
    source: LiveNames,
    compute: Box<Compute<T>>,
    cached: RwLock<Cached<T>>,
}

struct Cached<T> {
    /// The topology from which `value` was computed.
    names: Arc<Names>,
    value: Arc<T>,
}

impl<T> Derived<T> {
    pub(crate) fn new(
        source: LiveNames,
        compute: impl Fn(&Arc<Names>) -> T + Send + Sync + 'static,
    ) -> Derived<T> {
        let names = source.get();
        let value = Arc::new(compute(&names));
        Derived {
            source,
            compute: Box::new(compute),
            cached: RwLock::new(Cached { names, value }),
        }
    }

    /// Returns the value for the current topology.
    pub(crate) fn get(&self) -> Arc<T> {
        // Poisoning is harmless: the cache is only ever replaced as a whole.
        let cached = self.cached.read().unwrap_or_else(PoisonError::into_inner);
        if Arc::ptr_eq(&cached.names, &self.source.get()) {
            return Arc::clone(&cached.value);
        }
        drop(cached);
        let mut cached = self.cached.write().unwrap_or_else(PoisonError::into_inner);
        let names = self.source.get();
        if !Arc::ptr_eq(&cached.names, &names) {
            let value = Arc::new((self.compute)(&names));
            *cached = Cached { names, value };
        }
        Arc::clone(&cached.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

    #[test]
    fn derived_value_is_computed_once_for_each_published_topology() {
        let first = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
        let live = LiveNames::new(Arc::new(first.names().unwrap()));
        let has_keyspace = Derived::new(live.clone(), |names| names.keyspace("added").is_some());
        assert!(!*has_keyspace.get());

        let change = ["keyspaces.added.type=set".to_owned()];
        let second = first.with_values(&change).unwrap();
        live.publish(Arc::new(second.names().unwrap()));
        assert!(*has_keyspace.get());
        assert!(Arc::ptr_eq(&has_keyspace.get(), &has_keyspace.get()));
    }
}
