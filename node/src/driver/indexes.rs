//! The calls of a [`DriverHandle`] that concern secondary indexes.

use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::event::Event;
use hansa_consistency::index::{
    IndexId, IndexList, IndexProgress, StoredIndex, Verification, verify,
};
use hansa_consistency::request::{Reason, Refusal};

use super::DriverHandle;
use super::mailbox::Mail;

impl DriverHandle {
    /// Makes the replica maintain exactly these indexes, also after it is reopened.
    pub(crate) fn set_indexes(&self, list: IndexList) {
        let event = Event::Indexes(Arc::new(list));
        self.mailbox.put(Mail::Event(event));
    }

    /// Makes the replica delete a damaged entry, and derive the entries of its index again.
    pub(crate) fn report_damaged_entry(&self, key: Bytes) {
        self.mailbox.put(Mail::Event(Event::DamagedIndexEntry(key)));
    }

    /// The state of each index on this node. At least as recent as [`Self::status`].
    pub(crate) fn index_progress(&self) -> Vec<IndexProgress> {
        crate::lock::lock(&self.progress.indexes).clone()
    }

    /// Checks up to `limit` rows or entries of an index in a snapshot, from the storage key `from` on.
    ///
    /// # Errors
    /// [`Reason::IndexBuilding`] if the index is not complete in this store, or an error of [`Self::read_snapshot`].
    pub(crate) async fn verify_index(
        &self,
        id: IndexId,
        from: Bytes,
        limit: usize,
    ) -> Result<Verification, Refusal> {
        let is_complete =
            move |it: &StoredIndex| it.index.id == id && !it.is_dropped && it.backfill.is_none();
        let page = self.read_snapshot(move |reader| {
            let stored = StoredIndex::load_all(reader)?.into_iter().find(is_complete);
            let page = stored.map(|it| verify(reader, &it, &from, limit));
            page.transpose()
        });
        page.await?.ok_or_else(|| {
            let message = "the index is not complete yet on this node; retry later";
            Refusal::not_applied(Reason::IndexBuilding, message)
        })
    }
}
