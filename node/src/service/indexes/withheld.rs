//! Handles an existing index that does not suit this node's store (`stores.rs`), for example because the node has joined later.
//!
//! The node *withholds* such an index from the core, so it writes no entries, and queries use other replicas. It does so even if it has no
//! shard of the keyspace, because the core can receive a shard before the node applies that configuration. In two cases, it only warns:
//!
//! - The store already had the index and shards of its keyspace at startup. Deleting the entries would break the queries of a cluster that
//!   enables encryption.
//! - Only the hashes of unique values are affected. They are in replicated rows, which the node must store.

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};

use hansa_consistency::index::{Index, IndexId, IndexProgress};

use super::AppliedCatalog;
use super::catalog::{Definition, with_parts};
use super::stores::{Conflict, StoreSettings, live_definitions};
use crate::lock::lock;
use crate::service::Service;

/// The part of a [`Service`] that decides which indexes to withhold.
#[derive(Default)]
pub(super) struct WithheldState {
    /// The indexes that the store had at startup, in the keyspaces of which it had shards.
    inherited: OnceLock<BTreeSet<IndexId>>,
    /// The warnings of the previous catalog, which are not logged again.
    logged: Mutex<Vec<String>>,
}

/// The conflict because of which a store must not start to write the entries of an index.
fn entry_conflict(store: StoreSettings, definition: &Definition) -> Option<Conflict> {
    let conflict = store.conflict(definition);
    conflict.filter(|it| *it == Conflict::TooLong || definition.orders_by_value())
}

impl Service {
    /// The first call precedes the first list of indexes that the core receives.
    fn inherited_indexes(&self) -> &BTreeSet<IndexId> {
        self.indexes.withheld.inherited.get_or_init(|| {
            let stored = self.driver.index_progress().into_iter();
            let used = stored.filter(|it| !it.is_dropped && it.shards > 0);
            used.map(|it| it.id).collect()
        })
    }

    /// The reason why this node withholds an index, or `None` if the node builds it.
    pub(super) fn withheld_for(&self, applied: &AppliedCatalog, id: IndexId) -> Option<Conflict> {
        if self.inherited_indexes().contains(&id) {
            return None;
        }
        let mut all = applied.catalog.definitions();
        let definition = all.find(|it| it.number == id.number)?;
        entry_conflict(self.store_settings(self.node), definition)
    }

    /// The indexes that the core must maintain. Also logs each new conflict.
    pub(super) fn indexes_to_build(&self, applied: &AppliedCatalog) -> Vec<Index> {
        let warnings = self.warnings_about(applied);
        let mut logged = lock(&self.indexes.withheld.logged);
        for warning in warnings.iter().filter(|it| !logged.contains(it)) {
            tracing::warn!("{warning}");
        }
        *logged = warnings;
        let all = applied.indexes.values().flat_map(|it| it.values());
        let built = all.filter(|it| self.withheld_for(applied, it.id).is_none());
        built.map(|it| Index::clone(it)).collect()
    }

    /// The core's progress, and an entry without complete shards for each withheld index.
    pub(super) fn local_progress(&self) -> Vec<IndexProgress> {
        let applied = self.applied_catalog();
        let known = applied.indexes.values().flat_map(|it| it.values());
        let withheld: BTreeSet<IndexId> = known
            .map(|it| it.id)
            .filter(|id| self.withheld_for(&applied, *id).is_some())
            .collect();
        let mut all = self.driver.index_progress();
        all.retain(|it| !withheld.contains(&it.id));
        all.extend(withheld.into_iter().map(|id| IndexProgress {
            id,
            shards: self.held_shards(id.keyspace).count(),
            complete_shards: 0,
            backfilled_rows: 0,
            is_dropped: false,
        }));
        all
    }

    /// A warning for each index that does not suit this node's store, in the keyspaces of which the node has shards.
    pub(in crate::service) fn index_warnings(&self) -> Vec<String> {
        self.warnings_about(&self.applied_catalog())
    }

    fn warnings_about(&self, applied: &AppliedCatalog) -> Vec<String> {
        let (names, store) = (self.names(), self.store_settings(self.node));
        let warning = |definition: &Definition| {
            let (conflict, number) = (store.conflict(definition)?, definition.number);
            let is_withheld = with_parts(&names, definition.keyspace())
                .filter(|it| self.held_shards(*it).next().is_some())
                .map(|keyspace| self.withheld_for(applied, IndexId { keyspace, number }))
                .map(|it| it.is_some())
                .max()?;
            let (action, link) = match is_withheld {
                true => ("does not build", "because"),
                false => ("stores", "although"),
            };
            Some(format!(
                "{} {action} the index `{}` of keyspace `{}`, {link} the node {}: {}",
                names.node_name(self.node),
                definition.name,
                names.keyspace_name(definition.keyspace()),
                conflict.problem(),
                conflict.advice()
            ))
        };
        live_definitions(&applied.catalog, &names)
            .filter_map(warning)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::indexes::stores::tests::{ENCRYPTED, SLED, define, spec};

    #[test]
    fn index_is_withheld_only_if_its_entries_are_readable_or_too_long() {
        let (mut accepted, mut unique) = (spec(&["/a"]), spec(&["key"]));
        accepted.order_unencrypted = true;
        unique.unique = true;
        for (spec, store, conflict) in [
            (spec(&["/a"]), ENCRYPTED, Some(Conflict::NoConsent)),
            (spec(&["key"; 4]), SLED, Some(Conflict::TooLong)),
            (spec(&["/a"]), SLED, None),
            (accepted, ENCRYPTED, None),
            (unique, ENCRYPTED, None),
        ] {
            let definition = define("both", &spec);
            assert_eq!(entry_conflict(store, &definition), conflict, "{spec:?}");
        }
    }
}
