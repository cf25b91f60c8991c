//! Remembers which unique indexes omit rows because a field has a wrong type, so that `hansa check` can warn without a scan.
//!
//! Writes, the check for duplicates and verifications set a flag in the catalog. Only a complete scan that finds no such row clears it.
//! An index from before version 0.5.0 is scanned once after the upgrade.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use hansa_consistency::index::{IndexId, UniqueIndex};
use hansa_consistency::key::Row;
use hansa_consistency::transaction::{Call, Verdict};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{PAGE_WITHIN, RETRY_AFTER};
use crate::failure::Failure;
use crate::lock::lock;
use crate::service::Service;
use crate::service::indexes::AppliedCatalog;
use crate::service::indexes::verify::values::ScanPosition;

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

    /// The unique indexes whose rows have never been searched for wrong types.
    fn with_unknown_types(&self) -> Vec<IndexId> {
        let all = self.catalog.definitions();
        let unknown = all.filter(|it| it.unique.is_some_and(|it| !it.are_types_known));
        let ids = unknown.map(|it| it.own_id());
        ids.filter(|it| self.unique_index(*it).is_some()).collect()
    }

    /// The unique indexes that accept a wrong type in this row, and lack the flag.
    fn unflagged<'a>(&'a self, row: &'a Row) -> impl Iterator<Item = &'a UniqueIndex> {
        let all = self.covering(row);
        all.filter(|it| !it.requires_types && !self.has_wrong_types(it.index.id.number))
    }
}

impl Service {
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
        self: &Arc<Service>,
        number: u32,
        are_found: bool,
    ) -> Result<(), Failure> {
        let uniqueness = self.applied_catalog().catalog.uniqueness(number);
        if uniqueness.is_none_or(|it| it.are_types_known && it.has_wrong_types == are_found) {
            return Ok(());
        }
        let stored = self.change_catalog(|it| Ok(it.set_wrong_types(number, are_found)));
        stored.await.map(drop)
    }

    /// Scans the indexes of earlier versions until the future is dropped.
    pub(super) async fn scan_older_indexes(self: &Arc<Service>) {
        let mut configuration = self.watch_configuration();
        let mut running: Option<(IndexId, ScanPosition)> = None;
        loop {
            let unknown = self.applied_catalog().with_unknown_types();
            if unknown.is_empty() {
                // The sender belongs to `self`, so it is never dropped.
                let _ = configuration.changed().await;
                continue;
            }
            let first = || {
                let id = unknown.iter().find(|it| self.is_checker(it.keyspace))?;
                Some((*id, ScanPosition::default()))
            };
            running = running.filter(|it| unknown.contains(&it.0)).or_else(first);
            if let Some((id, position)) = running.clone()
                && let Ok((page, next)) = self
                    .scan_values(id, position, true, self.after(PAGE_WITHIN))
                    .await
                && page.error.is_empty()
            {
                running = next.map(|it| (id, it));
            } else {
                sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Stores this node's sightings until the future is dropped.
    pub(super) async fn store_sightings(self: &Arc<Service>) {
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
