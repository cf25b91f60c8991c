//! The node's side of `hansa-sink restore` and `hansa-sink undo`.
//!
//! The command computes the past states of rows from its archive, and sends them here. A [`Restorer`] turns each state into a
//! change that can be merged any number of times. See `docs/operate/backup.md`. The tests are in `sink/tests/sink/restore.rs`.
//!
//! A *quota* is a counter that never goes below zero. `restore/quota.rs` undoes its changes. A *data subject* is a partition key whose
//! values have their own encryption key, and is *erased* by destroying that key.

mod quota;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use hansa_backup::counts::add;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{ClusterId, KeyspaceId, Row, ShardId};
use hansa_consistency::limits::{DEADLINE_MAX_MS, SCAN_ROWS_MAX};
use hansa_consistency::register::{Bundle, Expect};
use hansa_consistency::request::{Answer, Command, Found, Level, Reason};
use hansa_consistency::topology::{Keyspace, ValueType};
use hansa_consistency::value::{Restorer, State};
use hansa_proto::v1;
use hansa_proto::v1::UndoOutcome;

use self::quota::QUOTA_STALENESS;
use super::{Merging, SavedRow, scan_first_row};
use crate::access::Principal;
use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::SUBJECTS_AT_ONCE;
use crate::residency::permits;
use crate::service::Service;
use crate::service::base::merge::partly_applied;
use crate::wire::{self, Target};

/// The name of the internal row, in shard 0, that records the progress of a restore into its keyspace.
const PROGRESS_ROW: &[u8] = b"restore";

/// The number of shards that are checked for rows concurrently.
pub(super) const SHARDS_AT_ONCE: usize = 64;

/// The keyspace that one request writes to.
struct Destination {
    target: Target,
    policy: Keyspace,
    /// The name of the keyspace for which the archived values were encrypted, if they are encrypted per subject.
    encrypted_for: Option<String>,
    restorer: Restorer,
    deadline: Duration,
}

impl Destination {
    fn rows_at_once(&self) -> usize {
        match self.encrypted_for {
            Some(_) => SUBJECTS_AT_ONCE,
            None => SCAN_ROWS_MAX,
        }
    }

    fn decode(&self, row: &Row, state: &Bytes) -> Result<State, Failure> {
        let state = State::from_record(state);
        let state = state.map_err(|error| Failure::invalid("rows", error.to_string()))?;
        if !self.policy.holds(row).is_some_and(|it| state.fits(it)) {
            let message = "the type of a row differs from the keyspace's type; use a keyspace of \
                           the original type";
            return Err(Failure::wrong_type("rows", message));
        }
        Ok(state)
    }
}

/// Whether a read returned the value of this state.
fn is_value_of(found: &Found, state: Option<&State>) -> bool {
    match (found, state) {
        (Found::Nothing | Found::Total(0), None) | (Found::Member, Some(_)) => true,
        (Found::Total(total), Some(state)) => state.total() == Ok(*total),
        (Found::Value(value), Some(state)) => state.bytes() == Some(value),
        (Found::Siblings(values), Some(state)) => *values == state.values(),
        _ => false,
    }
}

/// Whether a row is still in the state `after`, in which the writes to undo left it, given the etag that a read returned.
fn is_unchanged_since(after: &State, etag: &Bytes, now: Hlc) -> bool {
    if etag.is_empty() {
        return !after.is_found(now);
    }
    // Compare only the start, because the etag of a read may have a suffix, which marks an expired row or holds the causal context of
    // concurrent values.
    etag.starts_with(&after.etag())
}

impl Service {
    /// Authorizes, audits and serves `Admin.RestoreProgress`.
    pub(crate) async fn serve_restore_progress(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::RestoreProgressRequest,
        within: Option<Duration>,
    ) -> Result<v1::RestoreProgressReply, Failure> {
        let did = "restore_progress";
        let id = self.may_restore(principal, did, &request.keyspace)?;
        let work = self.restore_progress(&request, self.restore_deadline(within));
        if request.next.is_empty() {
            return work.await;
        }
        let about = format!("{} bytes", request.next.len());
        self.recorded(principal, did, Some(id), about, work).await
    }

    /// Authorizes, audits and serves `Admin.RestoreRows`.
    pub(crate) async fn serve_restore_rows(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::RestoreRowsRequest,
        within: Option<Duration>,
    ) -> Result<v1::RestoreRowsReply, Failure> {
        let (did, source) = ("restore_rows", &request.source_keyspace);
        let id = self.may_restore(principal, did, &request.keyspace)?;
        // Re-encrypting exposes the source's values to the readers of the destination, so also require access to the source.
        if self.names().keys_of(id).is_some() && self.names().keyspace(source).is_some() {
            self.may_back_up(principal, did, source)?;
        }
        let restorer = Restorer::new(request.time_ms, request.time_ms);
        let rows = request.rows.len();
        let to = self.destination(&request.keyspace, source, restorer, rows, within)?;
        let about = format!("{rows} rows as of Unix time {} ms", request.time_ms);
        let work = self.restore_rows(&to, &request.rows);
        self.recorded(principal, did, Some(id), about, work).await
    }

    /// Authorizes, audits and serves `Admin.UndoRows`.
    pub(crate) async fn serve_undo_rows(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::UndoRowsRequest,
        within: Option<Duration>,
    ) -> Result<v1::UndoRowsReply, Failure> {
        let (did, name) = ("undo_rows", &request.keyspace);
        let id = self.may_restore(principal, did, name)?;
        let (from, until, rows) = (request.from_ms, request.to_ms, request.rows.len());
        if from >= until || until > self.hlc().ms() {
            let message = "the window must end after it starts, and must not end in the future";
            return Err(Failure::invalid("to_ms", message));
        }
        let to = self.destination(name, name, Restorer::new(from, until), rows, within)?;
        let plan = if request.plan_only { "plan for " } else { "" };
        let about = format!("{plan}{rows} rows, Unix time {from} to {until} ms");
        let work = self.undo_rows(&to, &request);
        self.recorded(principal, did, Some(id), about, work).await
    }

    fn may_restore(
        &self,
        principal: &Principal,
        did: &'static str,
        keyspace: &str,
    ) -> Result<KeyspaceId, Failure> {
        let id = self.may_back_up(principal, did, keyspace)?;
        if self.names().holds_keys(id) {
            let message = "the encryption keys of data subjects cannot be restored to an earlier \
                           time, because that would reverse erasures";
            return Err(Failure::invalid("keyspace", message));
        }
        Ok(id)
    }

    fn restore_deadline(&self, within: Option<Duration>) -> Duration {
        let most = Duration::from_millis(DEADLINE_MAX_MS);
        self.after(within.map_or(most, wire::in_time).min(most))
    }

    fn destination(
        &self,
        keyspace: &str,
        source: &str,
        restorer: Restorer,
        rows: usize,
        within: Option<Duration>,
    ) -> Result<Destination, Failure> {
        if rows > SCAN_ROWS_MAX {
            let message = format!("the request has {rows} rows, but the limit is {SCAN_ROWS_MAX}");
            return Err(Failure::invalid("rows", message));
        }
        let (names, target) = (self.names(), self.target(keyspace)?);
        let keys = names.keys_of(target.id);
        if let Some(keys) = keys.filter(|it| !permits(&names, *it, self.region())) {
            let what = format!("keyspace `{keyspace}`");
            return Err(Failure::residency(&what, names.holder_names(keys)));
        }
        let policy = names.topology().keyspace(target.id).cloned();
        Ok(Destination {
            target,
            policy: policy.ok_or_else(Failure::unknown_keyspace)?,
            encrypted_for: keys.map(|_| source.to_owned()),
            restorer,
            deadline: self.restore_deadline(within),
        })
    }

    /// Updates the progress record of a restore with a compare-and-set, and returns the resulting record.
    async fn restore_progress(
        &self,
        request: &v1::RestoreProgressRequest,
        deadline: Duration,
    ) -> Result<v1::RestoreProgressReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let shard = ShardId {
            keyspace: target.id,
            index: 0,
        };
        let row = match request.backup_id {
            None => Row::internal(shard, PROGRESS_ROW),
            Some(id) => Row::internal(shard, format!("backup/{id}").as_bytes()),
        };
        let mut record = self.read_register(&row, deadline).await?;
        // A single backup is merged into the existing rows.
        let must_be_empty = record.is_empty() && request.backup_id.is_none();
        let (is_in_use, table_with_items) = match must_be_empty {
            false => (false, None),
            true if self.is_table_catalog(target.id) => {
                let table = self.table_with_items(target, deadline).await?;
                (table.is_some(), table)
            }
            true => (self.has_rows(target, deadline).await?, None),
        };
        if !is_in_use && !request.next.is_empty() && record == request.previous {
            let expect = match record.is_empty() {
                true => Expect::Absent,
                false => Expect::Value(record),
            };
            let swap = Command::CompareAndSet(row.clone(), expect, Some(request.next.clone()));
            record = match self.execute(plain(swap, Level::Strong, 0, deadline)).await {
                Ok(_) => request.next.clone(),
                Err(lost) if lost.has_reason(Reason::ConditionFailed) => {
                    self.read_register(&row, deadline).await?
                }
                Err(failure) => return Err(failure),
            };
        }
        Ok(v1::RestoreProgressReply {
            record,
            is_in_use,
            table_with_items: table_with_items.unwrap_or_default(),
        })
    }

    /// Reads a register at level strong. The result is empty if the register has no value.
    pub(super) async fn read_register(
        &self,
        row: &Row,
        deadline: Duration,
    ) -> Result<Bytes, Failure> {
        let get = plain(Command::Get(row.clone()), Level::Strong, 0, deadline);
        Ok(match self.execute(get).await?.answer {
            Answer::Read {
                found: Found::Value(record),
                ..
            } => record,
            _ => Bytes::new(),
        })
    }

    /// Whether the keyspace has any row. A tombstone counts, because it would hide the restored value.
    async fn has_rows(&self, target: Target, deadline: Duration) -> Result<bool, Failure> {
        let indexes: Vec<u16> = (0..target.policy.shards).collect();
        for some in indexes.chunks(SHARDS_AT_ONCE) {
            let mut scans = Vec::new();
            for index in some {
                let shard = ShardId {
                    keyspace: target.id,
                    index: *index,
                };
                let scan = scan_first_row(shard, deadline);
                scans.push(self.read_within_budget(scan, |it| it.context.newest()));
            }
            // A scan omits tombstones, but the causal context in its reply has the timestamps of both rows and tombstones. The context is
            // therefore empty only if the shard has neither.
            let newest = try_join_all(scans).await?;
            if newest.iter().any(|it| *it > Hlc::ZERO) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn restore_rows(
        &self,
        to: &Destination,
        rows: &[v1::ArchivedRow],
    ) -> Result<v1::RestoreRowsReply, Failure> {
        let _room = self.admin.backup_capacity.acquire().await;
        let merging = Merging {
            target: to.target,
            policy: &to.policy,
            deadline: to.deadline,
            replaces_lost: true,
            is_reencrypted: to.encrypted_for.is_some(),
        };
        let mut reply = v1::RestoreRowsReply::default();
        for some in rows.chunks(to.rows_at_once()) {
            let mut saved = Vec::new();
            for row in join_all(some.iter().map(|it| self.row_to_restore(to, it))).await {
                saved.extend(row.map_err(partly_applied)?);
            }
            reply.restored += saved.len() as u32;
            reply.erased += (some.len() - saved.len()) as u32;
            let counts = self.merge_rows(&merging, saved).await?;
            add(reply.counts.get_or_insert_default(), counts);
        }
        Ok(reply)
    }

    /// Returns `None` if the row belongs to an erased data subject.
    async fn row_to_restore(
        &self,
        to: &Destination,
        archived: &v1::ArchivedRow,
    ) -> Result<Option<SavedRow>, Failure> {
        let row = self.archived_row(to, archived)?;
        let state = to.decode(&row, &archived.state)?;
        if !state.is_found(Hlc::ZERO) && !state.has_site_totals() {
            return Err(Failure::invalid("rows", "a row to restore has no value"));
        }
        let Some(state) = self.unless_erased(to, archived, state).await? else {
            return Ok(None);
        };
        let state = to.restorer.restored(&state);
        let cluster = self.source_of(&state);
        Ok(Some(SavedRow {
            row,
            cluster,
            state,
        }))
    }

    async fn undo_rows(
        &self,
        to: &Destination,
        request: &v1::UndoRowsRequest,
    ) -> Result<v1::UndoRowsReply, Failure> {
        let plan_only = request.plan_only;
        if !plan_only && to.policy.value_type == ValueType::Quota {
            tokio::time::sleep(QUOTA_STALENESS).await;
        }
        let _room = self.admin.backup_capacity.acquire().await;
        let mut reply = v1::UndoRowsReply::default();
        for some in request.rows.chunks(to.rows_at_once()) {
            let work = join_all(some.iter().map(|it| self.undo_row(to, it, plan_only)));
            for outcome in work.await {
                let outcome = match plan_only {
                    true => outcome?,
                    false => outcome.map_err(partly_applied)?,
                };
                reply.outcomes.push(outcome.into());
            }
        }
        Ok(reply)
    }

    async fn undo_row(
        &self,
        to: &Destination,
        archived: &v1::ArchivedRow,
        plan_only: bool,
    ) -> Result<UndoOutcome, Failure> {
        let (row, now) = (self.archived_row(to, archived)?, self.hlc());
        if self.is_node_state(&row) {
            return Ok(UndoOutcome::Unchanged);
        }
        let after = to.decode(&row, &archived.window_end_state)?;
        let mut before = None;
        if !archived.state.is_empty() {
            let state = to.decode(&row, &archived.state)?;
            if state.is_found(now) {
                before = self.unless_erased(to, archived, state).await?;
                if before.is_none() && !after.is_found(now) {
                    return Ok(UndoOutcome::Erased);
                }
            }
        }
        let before = before.as_ref();
        let read = match &after {
            State::Distinct(_) => return Ok(UndoOutcome::Irreversible),
            State::Quota(_) => return self.undo_quota(to, row, &after, before, plan_only).await,
            _ => plain(Command::Get(row.clone()), Level::Strong, 0, to.deadline),
        };
        let read = self.read_within_budget(read, |reply| match reply.answer {
            Answer::Read { found, etag, .. } => Some((is_value_of(&found, before), etag)),
            _ => None,
        });
        let (has_earlier_value, etag) = match read.await {
            Ok(Some(current)) => current,
            Ok(None) => return Err(Failure::internal("a read returned no row")),
            Err(failure) if failure.has_reason(Reason::Overflow) => {
                return Ok(UndoOutcome::Irreversible);
            }
            Err(failure) => return Err(failure),
        };
        if !is_unchanged_since(&after, &etag, now) {
            return Ok(match has_earlier_value {
                true => UndoOutcome::Unchanged,
                false => UndoOutcome::WrittenLater,
            });
        }
        let outcome = match before {
            None if !after.is_found(now) => return Ok(UndoOutcome::Unchanged),
            None => UndoOutcome::Removed,
            Some(_) => UndoOutcome::PutBack,
        };
        if plan_only {
            return Ok(outcome);
        }
        let Some(change) = to.restorer.revert(&after, before, etag.is_empty()) else {
            return Ok(UndoOutcome::Irreversible);
        };
        let written = change.stamp().map(|_| change.etag());
        let cluster = self.source_of(&change);
        self.merge_row(&to.policy, to.deadline, row.clone(), cluster, change)
            .await?;
        // A proposer may skip the prepare phase with a ballot that it reserved during its previous strong write, and would then miss the
        // merge. A strong read invalidates that ballot. The etag of the read also shows whether another write has replaced the merged
        // value.
        let get = plain(Command::Get(row), Level::Strong, 0, to.deadline);
        self.read_within_budget(get, |reply| match (reply.answer, written) {
            (Answer::Read { etag, .. }, Some(written)) if !etag.starts_with(&written) => {
                UndoOutcome::WrittenLater
            }
            _ => outcome,
        })
        .await
    }

    fn archived_row(&self, to: &Destination, archived: &v1::ArchivedRow) -> Result<Row, Failure> {
        let id = to.target.id;
        if self.names().part_for(id, &archived.key) != id {
            let message = "a key belongs to a different part of the keyspace than in the backup; \
                           use a keyspace whose parts have the original prefixes";
            return Err(Failure::invalid("rows", message));
        }
        let element = archived.element.as_deref();
        to.target.any_row(&archived.key, &archived.sort, element)
    }

    /// The cluster from which a restorer's change is said to come.
    fn source_of(&self, change: &State) -> ClusterId {
        let own = self.names().cluster();
        match change {
            // Present the register as coming from another cluster. The core would drop an old register of its own cluster, or give it a
            // new version, if tombstones have been collected since it was written.
            State::Register(_) => ClusterId(!own.0),
            // Use this cluster's ID. The core changes the writer IDs in a state from another cluster, but an undo must refer to the
            // original writers.
            _ => own,
        }
    }

    /// Returns the state with its values encrypted for the destination, or `None` if their subject was erased.
    async fn unless_erased(
        &self,
        to: &Destination,
        archived: &v1::ArchivedRow,
        state: State,
    ) -> Result<Option<State>, Failure> {
        let Some(source) = &to.encrypted_for else {
            return Ok(Some(state));
        };
        let (id, subject) = (to.target.id, &archived.key[..]);
        let values: Vec<Bytes> = if to.target.is_bundle() {
            let bundle = Bundle::of(state.bytes());
            let bundle = bundle.map_err(|error| Failure::invalid("rows", error.to_string()))?;
            let mut writes = Vec::new();
            for (sort, value) in bundle.registers() {
                let name = (id, subject, &sort[..]);
                let value = self.reencrypt(name, source, vec![value.clone()], to.deadline);
                writes.push((sort.clone(), value.await?.pop()));
            }
            let bundle = bundle.written(&writes).ok_or_else(|| {
                Failure::invalid("rows", "a bundle to restore exceeds the size limit")
            })?;
            bundle.stored().into_iter().collect()
        } else {
            let name = (id, subject, &archived.sort[..]);
            self.reencrypt(name, source, state.values(), to.deadline)
                .await?
        };
        Ok((!values.is_empty()).then(|| to.restorer.with_values(state, values)))
    }
}
