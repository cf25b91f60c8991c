//! Unique indexes. The core's transactions keep values unique (`consistency/src/unstable/index/unique.rs`), and this directory makes sure
//! that every row passes through one.
//!
//! A new index takes effect in three steps:
//!
//! 1. Each node that learns of the index checks all later writes against it.
//! 2. Each node reports the index as *enforced* once its earlier, unchecked writes have ended and its store has the index. It then
//!    enforces the index forever, also with a new store (`outdated.rs`).
//! 3. After all nodes have done so, one node *checks* the existing rows: it makes each row the owner of its value, and counts the
//!    duplicates. It stores the result in the catalog.
//!
//! # Reading order
//!
//! 1. This file and `unique/running.rs`: steps 1 and 2.
//! 2. `unique/writes.rs`: running a write of one row as a transaction.
//! 3. `unique/check.rs`: step 3, and restored rows.
//! 4. `unique/duplicates.rs`: listing the duplicates.
//! 5. `unique/sweep.rs`: deleting the owner rows of dropped indexes.

mod check;
mod duplicates;
mod running;
mod sweep;
mod writes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hansa_consistency::key::{KeyspaceId, Row};
use hansa_consistency::request::Level;
use hansa_consistency::unstable::index::{IndexId, UniqueIndex};
use hansa_consistency::unstable::transaction::Call;
use hansa_consistency::unstable::{Command, Reason, Refusal, Request};
use tokio::time::{Instant, sleep_until};

use self::check::Check;
pub(super) use self::running::Generation;
pub(in crate::service) use self::running::RunningWrite;
use super::AppliedCatalog;
use crate::failure::Failure;
use crate::service::Edge;
use crate::settings::Names;

/// The time in which a decided change of the catalog reaches all connected nodes.
const SWITCH: Duration = Duration::from_secs(1);

/// The part of an [`Edge`] that enforces unique indexes.
#[derive(Default)]
pub(super) struct UniqueState {
    /// The checks that this node runs.
    checks: Mutex<BTreeMap<IndexId, Check>>,
    /// Held while a restored duplicate starts a new check.
    restarting: tokio::sync::Mutex<()>,
}

/// A unique index that is in effect on this node.
pub(super) struct AppliedUnique {
    index: UniqueIndex,
    /// The writes that were not checked against this index.
    unchecked: Vec<Arc<Generation>>,
    /// A store sequence at which the store has a configuration with this index.
    stored_at: u64,
}

impl AppliedUnique {
    pub(super) fn new(index: UniqueIndex) -> AppliedUnique {
        AppliedUnique {
            index,
            unchecked: Vec::new(),
            stored_at: u64::MAX,
        }
    }
}

impl AppliedCatalog {
    fn unique_indexes(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &UniqueIndex> {
        let all = self.unique.get(&keyspace).into_iter().flatten();
        all.map(|it| &it.index)
    }

    fn unique_index(&self, id: IndexId) -> Option<&AppliedUnique> {
        let all = self.unique.get(&id.keyspace)?;
        all.iter().find(|it| it.index.index.id == id)
    }
}

/// The way in which a request is served.
pub(in crate::service) enum UniqueRoute {
    /// As usual. A write that a future unique index could cover is counted.
    Plain(Option<RunningWrite>),
    /// As a transaction, because a unique index covers the written row. The list has all unique indexes of the keyspace.
    Transaction(RunningWrite, Vec<UniqueIndex>),
}

/// The row of a write that a unique index could cover. The core rejects weaker writes in a keyspace that has a unique index.
pub(in crate::service) fn checked_row(request: &Request) -> Option<&Row> {
    match &request.command {
        Command::Put(row, _) | Command::Delete(row) | Command::CompareAndSet(row, ..) => {
            (request.level == Level::Strong && !row.is_internal()).then_some(row)
        }
        _ => None,
    }
}

impl Edge {
    /// Determines when the indexes of `next` are enforced. The caller holds the lock of the applied catalog, so no write can start.
    pub(super) fn start_enforcing(&self, current: &AppliedCatalog, next: &mut AppliedCatalog) {
        let now = self.driver.monotonic();
        let earlier = current.earlier_writes.iter();
        next.earlier_writes = earlier.filter(|it| !it.has_ended(now)).cloned().collect();
        let mut all = next.unique.values().flatten();
        match all.any(|it| current.unique_index(it.index.index.id).is_none()) {
            true => next.earlier_writes.push(Arc::clone(&current.writes)),
            false => next.writes = Arc::clone(&current.writes),
        }
        for new in next.unique.values_mut().flatten() {
            (new.unchecked, new.stored_at) = match current.unique_index(new.index.index.id) {
                Some(known) => (known.unchecked.clone(), known.stored_at),
                None => (
                    next.earlier_writes.clone(),
                    self.driver.status().store_sequence,
                ),
            };
        }
    }

    pub(super) fn is_enforced(&self, id: IndexId) -> bool {
        let applied = self.applied_catalog();
        let index = applied.unique_index(id);
        index.is_some_and(|it| {
            let has_ended =
                |it: &Arc<Generation>| it.has_ended_in(id.keyspace, self.driver.monotonic());
            it.unchecked.iter().all(has_ended) && self.driver.is_durable(it.stored_at)
        })
    }

    /// Registers a write that ends by `deadline`, and then reads the catalog. Any index that `read` misses waits for the write.
    fn begin_write<T>(
        &self,
        keyspace: KeyspaceId,
        deadline: Duration,
        read: impl FnOnce(&AppliedCatalog) -> T,
    ) -> (RunningWrite, T) {
        let applied = self.indexes.applied.read();
        let applied = applied.unwrap_or_else(PoisonError::into_inner);
        (applied.writes.begin(keyspace, deadline), read(&applied))
    }

    /// Adds the unique indexes of the keyspaces that a transaction writes.
    pub(in crate::service) async fn add_unique_indexes(
        &self,
        call: &mut Call,
    ) -> Result<Vec<RunningWrite>, Failure> {
        let mut running = Vec::new();
        let written = call.targets.iter().filter(|it| it.writes);
        let rows: BTreeMap<_, _> = written
            .map(|it| (it.row.shard().keyspace, &it.row))
            .collect();
        for (id, row) in rows {
            if self.may_miss_unique_index(row) {
                Box::pin(self.catch_up_catalog(row, call.deadline)).await?;
            }
            let (write, ()) = self.begin_write(id, call.deadline, |applied| {
                call.unique.extend(applied.unique_indexes(id).cloned());
            });
            running.push(write);
        }
        Ok(running)
    }

    /// Determines how a request keeps values unique.
    pub(in crate::service) fn unique_route(
        &self,
        request: &Request,
    ) -> Result<UniqueRoute, Failure> {
        // A restore registers its rows afterwards.
        if let Command::Merge(row, ..) = &request.command {
            let (write, ()) = self.begin_write(row.shard().keyspace, request.deadline, |_| ());
            return Ok(UniqueRoute::Plain(Some(write)));
        }
        let Some(row) = checked_row(request) else {
            return Ok(UniqueRoute::Plain(None));
        };
        let id = row.shard().keyspace;
        let (write, (unique, changed_ms)) = self.begin_write(id, request.deadline, |applied| {
            let is_covered = applied.unique_indexes(id).any(|it| it.covers(row));
            let unique = is_covered.then(|| applied.unique_indexes(id).cloned().collect());
            (unique, applied.catalog.unique_changed_ms(id))
        });
        // A transaction and a plain write remember their request IDs in different places.
        let retried = request.request_id.filter(|_| request.retry_of.is_some());
        if retried.is_some_and(|it| changed_ms > Some(it.issued.ms())) {
            let message = "a unique index of the keyspace was created or dropped after this request ID was issued, so the write may \
                           already have been applied; read the key to check. For a new write, use a new request ID";
            write.end(&Ok(()));
            let refusal = Refusal::maybe_applied(Reason::UnknownOutcome, message);
            return Err(Failure::from_refusal(self.names().cluster(), refusal));
        }
        Ok(match unique {
            Some(unique) => UniqueRoute::Transaction(write, unique),
            None => UniqueRoute::Plain(Some(write)),
        })
    }

    /// The Unix time by which a change that is proposed now is in effect on all connected nodes.
    pub(super) fn unique_switch_ms(&self) -> u64 {
        self.hlc().ms() + SWITCH.as_millis() as u64
    }

    /// Waits until that time for the keyspace's last change, so that the client's next writes find the change in every region.
    pub(super) async fn await_unique_change(&self, keyspace: KeyspaceId, deadline: Instant) {
        let changed_ms = self.applied_catalog().catalog.unique_changed_ms(keyspace);
        let left = changed_ms.map_or(0, |it| it.saturating_sub(self.hlc().ms()));
        if left > 0 {
            sleep_until(deadline.min(Instant::now() + Duration::from_millis(left))).await;
        }
    }

    /// Waits until all connected nodes know of a repeated check, because until then they list the duplicates of the previous check. A
    /// request that has not changed the catalog also waits while the check is running, because it may be a retry.
    pub(super) async fn await_repeated_check(
        &self,
        keyspace: KeyspaceId,
        name: &str,
        is_changed: bool,
        deadline: Instant,
    ) {
        let applied = self.applied_catalog();
        let is_repeated = applied.catalog.find(keyspace, name).is_some_and(|index| {
            index.unique.is_some_and(|it| it.round > 0) && (is_changed || index.is_checking())
        });
        if is_repeated {
            sleep_until(deadline.min(Instant::now() + SWITCH)).await;
        }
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
