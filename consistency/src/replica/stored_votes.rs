//! Reads, writes and deletes accepted values together with the pages of their request IDs ([`crate::register::paged`]).
//!
//! A value that a Paxos acceptor has accepted includes a table of recent request IDs, so that a retry is not applied twice. The value is
//! stored as a *head* record, plus pages that hold that table. The tables of recently used rows stay in memory, so a write to a hot row
//! reads only the head. A cached table is used only if it has the digest that the head names. The cache therefore needs no invalidation
//! when accepted values are deleted.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::key::Row;
use crate::layout;
use crate::limits::REQUEST_ID_CACHE_BYTES;
use crate::port::{Damaged, Family, Prefetcher, Reader, Write};
use crate::register::StrongValue;
use crate::register::acceptor::Accepted;
use crate::register::paged::{Paging, page_key};
use crate::register::strong_value::request_ids::{RequestIds, TableCache};
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::step::{Step, damaged};
use crate::replica::summaries::SummaryAudit;

/// The decoded tables of recently used rows. The mutex lets a read fill the cache through `&self`, and is never contended.
#[derive(Debug, Default)]
pub(crate) struct StoredTables(Mutex<TableCache>);

impl StoredTables {
    fn lock(&self) -> MutexGuard<'_, TableCache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, row: &Row, paging: Paging) -> Option<RequestIds> {
        let table = self.lock().get(row).cloned();
        table.filter(|it| it.digest() == paging.digest)
    }

    fn insert(&self, row: &Row, table: RequestIds) {
        let mut cache = self.lock();
        if cache.young_bytes() >= REQUEST_ID_CACHE_BYTES {
            cache.start_generation();
        }
        cache.insert(row, table);
    }
}

impl Replica {
    /// The accepted value of a row, with all of its request IDs.
    pub(crate) fn load_accepted(
        &self,
        step: &Step<'_>,
        row: &Row,
    ) -> Result<Option<Accepted>, Damaged> {
        let record = step.get(Family::Slot, &layout::slot(row, layout::ACCEPTED))?;
        let accepted = record.map(|it| self.decode_accepted(step, row, &it));
        accepted.transpose()
    }

    /// The accepted ballot of a row, if it has one. Decodes the value only if `needs_value` returns `true` for that ballot.
    pub(crate) fn load_accepted_if(
        &self,
        step: &Step<'_>,
        row: &Row,
        needs_value: impl FnOnce(Ballot) -> bool,
    ) -> Result<(Option<Ballot>, Option<Arc<StrongValue>>), Damaged> {
        let Some(record) = step.get(Family::Slot, &layout::slot(row, layout::ACCEPTED))? else {
            return Ok((None, None));
        };
        let ballot = Accepted::ballot_of_slot_record(&record).map_err(|e| damaged_slot(row, &e))?;
        let value = match needs_value(ballot) {
            true => Some(self.decode_accepted(step, row, &record)?.value),
            false => None,
        };
        Ok((Some(ballot), value))
    }

    /// Like [`Replica::load_accepted`], for a record that the caller has already read.
    pub(crate) fn decode_accepted(
        &self,
        step: &Step<'_>,
        row: &Row,
        record: &Bytes,
    ) -> Result<Accepted, Damaged> {
        let mut accepted = self.decode_vote(step, row, record)?;
        if let Some(paging) = Paging::of_record(record) {
            let table = self.load_request_ids(step, row, paging)?;
            Arc::make_mut(&mut accepted.value).replace_request_ids(table);
        }
        Ok(accepted)
    }

    fn load_request_ids(
        &self,
        step: &Step<'_>,
        row: &Row,
        paging: Paging,
    ) -> Result<RequestIds, Damaged> {
        if let Some(table) = self.strong.tables.get(row, paging) {
            return Ok(table);
        }
        let table = read_pages(row, paging, |key| step.get(Family::Slot, key))?;
        self.strong.tables.insert(row, table.clone());
        Ok(table)
    }

    /// Stores an accepted value. Writes only the pages of request IDs that have changed.
    pub(crate) fn write_accepted(
        &self,
        step: &mut Step<'_>,
        row: &Row,
        ballot: Ballot,
        value: &Arc<StrongValue>,
    ) {
        let (key, table) = (layout::slot(row, layout::ACCEPTED), value.request_ids());
        step.keep_replaced_vote(&key);
        let before = stored_paging(step, &key);
        let Some(paging) = Paging::of_table(table, self.batches.request_ids_per_page) else {
            delete_pages(step, row, before, 0);
            let value = value.clone();
            step.store(Family::Slot, key, &Accepted { ballot, value });
            return;
        };
        delete_pages(step, row, before, paging.pages);
        // If the stored pages are unreadable or have another layout, all pages are replaced.
        let same_layout = before.filter(|it| it.pages == paging.pages);
        let stored = same_layout.and_then(|it| self.load_request_ids(step, row, it).ok());
        let changed = match &stored {
            Some(stored) => paging.changed_pages(table, stored),
            None => (0..paging.pages).collect(),
        };
        for (page, record) in paging.encode_pages(table, &changed) {
            step.put(Family::Slot, page_key(row, page), record);
        }
        step.put(Family::Slot, key, paging.head(ballot, value));
        self.strong.tables.insert(row, table.clone());
    }

    /// Runs `step`, and returns the accepted values that it wrote and then overwrote, oldest first. Only the simulator needs them, so other
    /// steps do not look for them.
    ///
    /// A step can accept several ballots for a row, but emits only the last write to each key. The earlier ballots are votes too, and count
    /// once the step's writes are durable.
    #[must_use]
    pub fn record_replaced_votes(&mut self, step: impl FnOnce(&mut Replica)) -> Vec<Write> {
        self.buffers.replaced_votes = Some(Vec::new());
        step(self);
        self.buffers.replaced_votes.take().unwrap_or_default()
    }

    /// Deletes the pages of a row's accepted value. The caller deletes the head afterwards.
    pub(crate) fn delete_request_ids(&self, step: &mut Step<'_>, row: &Row) {
        let paging = stored_paging(step, &layout::slot(row, layout::ACCEPTED));
        delete_pages(step, row, paging, 0);
    }

    /// Prefetches the pages that belong to a stored accepted value, unless their table is cached.
    pub(crate) fn prefetch_request_ids(
        &self,
        row: &Row,
        record: &Bytes,
        reads: &mut dyn Prefetcher,
    ) {
        let paging = Paging::of_record(record);
        let missing = paging.filter(|it| self.strong.tables.get(row, *it).is_none());
        for page in 0..missing.map_or(0, |it| it.pages) {
            reads.get(Family::Slot, &page_key(row, page));
        }
    }

    /// Compares the digest of each recently cached table, and the size of the cache, with the tables' entries.
    pub(crate) fn audit_table_cache(&self, audit: &mut SummaryAudit) {
        const NAME: &str = "request ID tables";
        let (cache, mut bytes) = (self.strong.tables.lock(), 0);
        for (row, table) in cache.young() {
            let rebuilt = RequestIds::from_entries(table.iter().cloned().collect());
            audit.compare(NAME, row, table.digest(), rebuilt.digest());
            bytes += row.as_bytes().len() + table.estimated_bytes();
        }
        audit.compare(NAME, "the size of the cache", cache.young_bytes(), bytes);
    }

    /// Describes each accepted value whose request IDs a restart could not load.
    pub(crate) fn audit_request_ids(&self, reader: &dyn Reader) -> Result<Vec<String>, Damaged> {
        let mut heads = Vec::new();
        reader.scan(Family::Slot, &[], None, &mut |key, record| {
            if let Some(paging) = Paging::of_record(&record)
                && let Some((row, layout::ACCEPTED)) = layout::slot_row(key)
            {
                heads.push((row, paging));
            }
            ControlFlow::Continue(())
        })?;
        let fault = |(row, paging): (Row, Paging)| {
            let damage = read_pages(&row, paging, |key| reader.get(Family::Slot, key)).err()?;
            Some(format!(
                "a restart could not load the request IDs of {row:?}: {damage}"
            ))
        };
        Ok(heads.into_iter().filter_map(fault).collect())
    }
}

/// The page count and digest in the head record under `key`, if the value has pages. Read errors are ignored, because callers have loaded
/// the same record in this step and have reported any damage.
fn stored_paging(step: &Step<'_>, key: &Bytes) -> Option<Paging> {
    Paging::of_record(&step.get(Family::Slot, key).ok()??)
}

/// Deletes the stored pages except for the first `kept`.
fn delete_pages(step: &mut Step<'_>, row: &Row, stored: Option<Paging>, kept: u8) {
    for page in kept..stored.map_or(0, |it| it.pages) {
        step.delete(Family::Slot, page_key(row, page));
    }
}

fn read_pages(
    row: &Row,
    paging: Paging,
    get: impl Fn(&Bytes) -> Result<Option<Bytes>, Damaged>,
) -> Result<RequestIds, Damaged> {
    let mut records = Vec::new();
    for page in 0..paging.pages {
        // Skip a missing page. `decode_pages` detects it, because the digest does not match.
        records.extend(get(&page_key(row, page))?);
    }
    let table = paging.decode_pages(&records);
    table.map_err(|error| damaged_slot(row, &error))
}

pub(crate) fn damaged_slot(row: &Row, error: &DecodeError) -> Damaged {
    Damaged {
        key: layout::slot(row, layout::ACCEPTED),
        ..damaged(Family::Slot, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;
    use crate::register::strong_value::request_ids::tests::entry;

    #[test]
    fn request_id_cache_evicts_the_oldest_tables_and_keeps_the_newest() {
        let table = RequestIds::from_entries((0..1000).map(|it| entry(it, 1)).collect());
        let paging = Paging {
            pages: 1,
            digest: table.digest(),
        };
        let row = |it: usize| Row::new(KeyspaceId(0), 1, &it.to_be_bytes(), b"", None).unwrap();
        let generation = REQUEST_ID_CACHE_BYTES / table.estimated_bytes();
        let tables = StoredTables::default();
        for number in 0..3 * generation {
            tables.insert(&row(number), table.clone());
        }
        let is_cached = |number| tables.get(&row(number), paging).is_some();
        assert!(!(0..generation / 2).any(is_cached));
        assert!((2 * generation..3 * generation).all(is_cached));
    }
}
