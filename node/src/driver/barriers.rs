//! Connects the core's *barriers*, which end the writes under a keyspace's earlier rules (`consistency/src/index/barrier.rs`).

use std::collections::BTreeMap;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::event::Event;
use hansa_consistency::index::{
    BarrierReport, IndexId, ListedUnique, UncheckedRow, unchecked_rows,
};
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::request::Refusal;
use hansa_consistency::session::Context;
use hansa_consistency::topology::Mixing;
use serde::Deserialize;
use tokio::sync::oneshot;

use super::DriverHandle;
use super::mailbox::Mail;

/// The replica's progress in the barriers of some keyspaces.
pub(crate) type BarrierReports = BTreeMap<KeyspaceId, BarrierReport>;

/// A request for [`BarrierReports`].
#[derive(Debug)]
pub(super) struct BarrierQuery {
    pub(super) keyspaces: Vec<KeyspaceId>,
    pub(super) reports: oneshot::Sender<BarrierReports>,
    /// Signals that the writes on which the reports depend are durable.
    pub(super) durable: oneshot::Sender<()>,
}

/// A row that a unique index has yet to check.
pub(crate) struct QueuedRow {
    /// The row's place in its keyspace's queue.
    pub(crate) number: u64,
    pub(crate) row: Row,
    /// The writes that have changed the row on this node.
    pub(crate) writes: Context,
}

/// The fields of the stored catalog that a barrier needs. `service/indexes/catalog.rs` defines the encoding.
#[derive(Deserialize)]
struct StoredSettings {
    indexes: Option<StoredCatalog>,
}

#[derive(Deserialize)]
struct StoredCatalog {
    definitions: Vec<StoredDefinition>,
}

#[derive(Deserialize)]
struct StoredDefinition {
    keyspace: u16,
    number: u32,
    key_prefix: String,
    unique: Option<StoredCheck>,
}

#[derive(Deserialize)]
struct StoredCheck {
    duplicates: Option<u64>,
}

/// The unique indexes of a configuration.
///
/// If the catalog cannot be decoded, any `strong_only` keyspace may have a unique index, so each of them gets a placeholder. The node
/// cannot apply that catalog either. The core therefore rejects the node's strong writes to these keyspaces, and keeps queuing their rows.
pub(crate) fn listed_unique_indexes(configuration: &Configuration) -> Vec<ListedUnique> {
    if configuration.default_levels.is_empty() {
        return Vec::new();
    }
    let listed = |keyspace, number, key_prefix: String, is_checking| ListedUnique {
        id: IndexId { keyspace, number },
        key_prefix: key_prefix.into(),
        is_checking,
    };
    match serde_json::from_slice::<StoredSettings>(&configuration.default_levels) {
        Ok(stored) => (stored.indexes.into_iter())
            .flat_map(|it| it.definitions)
            .filter_map(|it| {
                let is_checking = it.unique?.duplicates.is_none();
                Some(listed(
                    KeyspaceId(it.keyspace),
                    it.number,
                    it.key_prefix,
                    is_checking,
                ))
            })
            .collect(),
        Err(error) => {
            tracing::error!(
                %error,
                version = configuration.version,
                "cannot decode the definitions of indexes, so this node rejects writes to strong_only keyspaces; upgrade it to the \
                 version of the other nodes"
            );
            let keyspaces = (0..).map(KeyspaceId).zip(&configuration.topology.keyspaces);
            let strong_only = keyspaces.filter(|it| it.1.mixing == Mixing::StrongOnly);
            // The numbers of real indexes start at 1.
            strong_only
                .map(|it| listed(it.0, 0, String::new(), false))
                .collect()
        }
    }
}

impl DriverHandle {
    /// Computes the reports of those keyspaces that are `strong_only`, and waits until they are durable. Returns `None` if the disk has
    /// failed or the driver has ended. The work grows with the number of shards, so the driver does it only on request.
    pub(crate) async fn barrier_reports(
        &self,
        keyspaces: Vec<KeyspaceId>,
    ) -> Option<BarrierReports> {
        let ((reports, computed), (durable, flushed)) = (oneshot::channel(), oneshot::channel());
        self.mailbox.put(Mail::Barriers(BarrierQuery {
            keyspaces,
            reports,
            durable,
        }));
        flushed.await.ok()?;
        computed.await.ok()
    }

    /// The number of unchecked rows in each keyspace that has any. At least as recent as [`Self::status`] and as any barrier report.
    pub(crate) fn unchecked_rows(&self) -> BTreeMap<KeyspaceId, u64> {
        crate::lock::lock(&self.progress.unchecked).clone()
    }

    /// Reads the oldest unchecked rows of a keyspace from a snapshot.
    ///
    /// # Errors
    /// As for [`Self::read_snapshot`].
    pub(crate) async fn queued_rows(
        &self,
        keyspace: KeyspaceId,
        limit: usize,
    ) -> Result<Vec<QueuedRow>, Refusal> {
        let page = self.read_snapshot(move |reader| {
            let with_writes = |UncheckedRow { number, row }: UncheckedRow| {
                // A row can lack a readable record, for example after a purge. Its repair would queue it again.
                let stored = reader.get(Family::Data, row.as_bytes()).ok().flatten();
                let record = stored.and_then(|it| Record::from_record(&it).ok());
                let writes = record.map_or_else(Context::new, |it| it.touched);
                QueuedRow {
                    number,
                    row,
                    writes,
                }
            };
            let rows = unchecked_rows(reader, keyspace, limit)?;
            Ok(rows.into_iter().map(with_writes).collect())
        });
        page.await
    }

    /// Removes the rows up to the number `last` from a keyspace's queue.
    pub(crate) fn confirm_checked_rows(&self, keyspace: KeyspaceId, last: u64) {
        let event = Event::RowsChecked { keyspace, last };
        self.mailbox.put(Mail::Event(event));
    }
}
