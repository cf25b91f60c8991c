//! Remembers which unique indexes omit rows because a field has a wrong type, so that `hansa check` can warn without a scan.
//!
//! Writes, the check for duplicates and verifications set a flag in the catalog. Only a complete scan that finds no such row clears it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use hansa_consistency::key::Row;
use hansa_consistency::unstable::index::UniqueIndex;
use hansa_consistency::unstable::transaction::{Call, Verdict};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::RETRY_AFTER;
use crate::failure::Failure;
use crate::lock::lock;
use crate::service::Edge;
use crate::service::indexes::AppliedCatalog;

/// The numbers of the indexes whose flag this node has yet to set.
#[derive(Default)]
pub(super) struct Sightings {
    numbers: Mutex<BTreeSet<u32>>,
    added: Notify,
}

impl Sightings {
    pub(super) fn inspect(&self, index: &UniqueIndex, row: &Row, value: &[u8]) {
        if index.index.wrongly_typed_field(row, value).is_some() {
            lock(&self.numbers).insert(index.index.id.number);
            self.added.notify_one();
        }
    }
}

impl AppliedCatalog {
    pub(super) fn has_wrong_types(&self, number: u32) -> bool {
        let uniqueness = self.catalog.uniqueness(number);
        uniqueness.is_some_and(|it| it.has_wrong_types)
    }

    /// The unique indexes that accept a wrong type in this row, and lack the flag.
    fn unflagged<'a>(&'a self, row: &'a Row) -> impl Iterator<Item = &'a UniqueIndex> {
        let all = self.covering(row);
        all.filter(|it| !it.requires_types && !self.has_wrong_types(it.index.id.number))
    }
}

impl Edge {
    /// Returns a function that inspects the values which a transaction is about to write.
    pub(in crate::service) fn type_inspector(
        &self,
        call: &Call,
    ) -> impl Fn(&Verdict) + Send + use<> {
        let applied = self.applied_catalog();
        let sightings = Arc::clone(&self.indexes.unique.sightings);
        let rows = call.targets.iter().map(|it| &it.row).enumerate();
        let watched = rows.filter(|(_, row)| applied.unflagged(row).next().is_some());
        let watched: Vec<(usize, Row)> = watched.map(|(at, row)| (at, row.clone())).collect();
        move |verdict| {
            let Verdict::Commit(writes) = verdict else {
                return;
            };
            for (at, row) in &watched {
                if let Some(value) = writes.get(*at).and_then(|it| it.as_ref()?.value.as_ref()) {
                    applied
                        .unflagged(row)
                        .for_each(|it| sightings.inspect(it, row, value));
                }
            }
        }
    }

    /// Stores whether an index has rows of a wrong type. Does nothing if the index is not unique.
    pub(in crate::service::indexes) async fn store_wrong_types(
        self: &Arc<Edge>,
        number: u32,
        are_found: bool,
    ) -> Result<(), Failure> {
        let uniqueness = self.applied_catalog().catalog.uniqueness(number);
        if uniqueness.is_none_or(|it| it.has_wrong_types == are_found) {
            return Ok(());
        }
        let stored = self.change_catalog(|it| Ok(it.set_wrong_types(number, are_found)));
        stored.await.map(drop)
    }

    /// Stores this node's sightings until the future is dropped.
    pub(super) async fn store_sightings(self: &Arc<Edge>) {
        let sightings = &self.indexes.unique.sightings;
        loop {
            let next = lock(&sightings.numbers).first().copied();
            match next {
                None => sightings.added.notified().await,
                Some(number) => match self.store_wrong_types(number, true).await {
                    Ok(()) => drop(lock(&sightings.numbers).remove(&number)),
                    Err(_) => sleep(RETRY_AFTER).await,
                },
            }
        }
    }
}
