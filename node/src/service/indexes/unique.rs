//! Unique indexes. The core's transactions keep values unique (`consistency/src/index/unique.rs`), and this directory makes sure
//! that every row passes through one.
//!
//! A new index takes effect in three steps:
//!
//! 1. Each replica that learns of the index raises a *barrier*, and then rejects the writes that were planned without the index.
//! 2. Each holder of the keyspace reports when no earlier write can appear any more (`barriers.rs`).
//! 3. One node *checks* the existing rows: it makes each row the owner of its value, and counts the duplicates. It stores the result in
//!    the catalog.
//!
//! A row that later gets a value without a transaction is queued by each replica that applies it, and is checked individually.
//!
//! # Reading order
//!
//! 1. This file and `unique/writes.rs`: planning a write under the catalog.
//! 2. `unique/register.rs`: making one row the owner of its value.
//! 3. `unique/check.rs`: step 3.
//! 4. `unique/queue.rs`: the queued rows.
//! 5. `unique/duplicates.rs`: listing the duplicates.
//! 6. `unique/warnings.rs` and `unique/wrong_types.rs`: warnings and metrics.
//! 7. `unique/sweep.rs`: deleting the owner rows of dropped indexes.

mod check;
mod duplicates;
mod queue;
mod register;
mod sweep;
mod warnings;
mod writes;
mod wrong_types;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hansa_consistency::index::{IndexId, UniqueIndex};
use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::transaction::Call;
use tokio::time::Instant;

use self::check::{Check, Wait};
use self::wrong_types::Sightings;
use super::AppliedCatalog;
use crate::failure::Failure;
use crate::service::Service;
use crate::settings::Names;

/// How far the request ID of a concurrent write can be ahead of this node's clock. It covers the skew between clocks, and the time in which
/// a change of the catalog reaches a quorum.
const REQUEST_ID_MARGIN_MS: u64 = 1000;

/// The time limit of one page of rows.
const PAGE_WITHIN: Duration = Duration::from_secs(20);

/// The pause after a failed page.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The part of a [`Service`] that enforces unique indexes.
#[derive(Default)]
pub(super) struct UniqueState {
    /// The checks that this node runs.
    checks: Mutex<BTreeMap<IndexId, Check>>,
    /// The checks that this node cannot start yet.
    waits: Mutex<BTreeMap<IndexId, Wait>>,
    /// The keyspaces whose queued rows this node is checking, each with the time at which it began.
    queues: Mutex<BTreeMap<KeyspaceId, Instant>>,
    /// Held while a duplicate starts a new check.
    restarting: tokio::sync::Mutex<()>,
    sightings: Arc<Sightings>,
}

impl AppliedCatalog {
    fn unique_indexes(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &UniqueIndex> {
        self.unique.get(&keyspace).into_iter().flatten()
    }

    /// The unique indexes that can include a row.
    fn covering<'a>(&'a self, row: &'a Row) -> impl Iterator<Item = &'a UniqueIndex> {
        let all = self.unique_indexes(row.shard().keyspace);
        all.filter(move |it| it.covers(row))
    }

    /// Looks up a unique index. The index of a purged keyspace is not in effect.
    pub(super) fn unique_index(&self, id: IndexId) -> Option<&UniqueIndex> {
        self.unique_indexes(id.keyspace)
            .find(|it| it.index.id == id)
    }
}

/// The row of a write that a unique index could cover. The core rejects weaker writes in a keyspace that has a unique index.
pub(in crate::service) fn checked_row(request: &Request) -> Option<&Row> {
    match &request.command {
        Command::Put(row, _)
        | Command::Delete(row)
        | Command::CompareAndSet(row, ..)
        | Command::Touch(row) => {
            (request.level == Level::Strong && !row.is_internal()).then_some(row)
        }
        _ => None,
    }
}

impl Service {
    /// Runs this node's checks for duplicates until the future is dropped.
    pub(crate) async fn check_unique_indexes(self: &Arc<Service>) {
        tokio::join!(
            self.check_existing_rows(),
            self.check_queued_rows(),
            self.store_sightings(),
            self.scan_older_indexes()
        );
    }

    /// Sets the current unique indexes of the keyspaces that a transaction writes. A registration keeps the index that it names.
    pub(in crate::service) fn plan_transaction(&self, call: &mut Call) {
        let applied = self.applied_catalog();
        call.catalog = applied.version;
        if call.registers_owners {
            return;
        }
        let is_written = |id: &KeyspaceId| {
            let mut written = call.targets.iter().filter(|it| it.writes);
            written.any(|it| it.row.shard().keyspace == *id)
        };
        let written = applied.unique.iter().filter(|it| is_written(it.0));
        call.unique = written.flat_map(|it| it.1).cloned().collect();
    }

    /// A Unix time in milliseconds that follows the request IDs of all writes that are in progress.
    pub(super) fn request_ids_until_ms(&self) -> u64 {
        self.hlc().ms() + REQUEST_ID_MARGIN_MS
    }

    /// Rejects a topology in which a keyspace with a unique index would accept weaker writes.
    pub(in crate::service) fn check_unique_keyspaces(&self, next: &Names) -> Result<(), Failure> {
        let applied = self.applied_catalog();
        let mut all = applied.catalog.definitions();
        match all.find(|it| it.check_unique(next).is_err()) {
            Some(index) => Err(Failure::change_refused(format!(
                "keyspace `{}` has the unique index `{}`, so it must stay strong_only and cannot get parts; nothing was changed. \
                 Drop the index first",
                next.keyspace_name(index.keyspace()),
                index.name
            ))),
            None => Ok(()),
        }
    }
}
