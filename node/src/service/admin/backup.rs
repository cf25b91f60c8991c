//! The node's side of backup and restore: reads shards page by page, and merges pages back in.
//!
//! [`hansa_backup::page`] defines the format of a page. `backup/read_back.rs` verifies the merged rows, and
//! `backup/tables.rs` has the rules for the catalog of DynamoDB tables.
//!
//! See `docs/operate/backup.md`. The tests are in `backup/tests.rs`.

mod read_back;
mod restore;
mod tables;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hansa_backup::page::PageBuilder;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::{DecodeError, Encode as _};
use hansa_consistency::key::{ClusterId, Row, ShardId};
use hansa_consistency::layout;
use hansa_consistency::limits::{DEADLINE_DEFAULT_MS, DEADLINE_MAX_MS};
use hansa_consistency::port::{Damaged, Family};
use hansa_consistency::record::Record;
use hansa_consistency::register::acceptor::Accepted;
use hansa_consistency::register::in_row::VoteInRow;
use hansa_consistency::request::{Command, Level, Reason, Refusal, Request, Scan};
use hansa_consistency::topology::Keyspace;
use hansa_consistency::value::State;
use hansa_consistency::version::Ballot;
use hansa_proto::v1;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use crate::access::Principal;
use crate::driver::plain;
use crate::failure::Failure;
use crate::limits::BACKUP_PAGE_WITHIN;
use crate::service::Service;
use crate::service::base::merge::partly_applied;
use crate::store::{StoreError, View};
use crate::wire::{self, Target};

/// The stream of a shard's pages to a client.
pub(crate) type Pages = ReceiverStream<Result<v1::ShardPage, Status>>;

/// The keyspace into which one request merges rows.
struct Merging<'a> {
    target: Target,
    policy: &'a Keyspace,
    deadline: Duration,
    /// Whether the rows fill a keyspace that replaces a lost one. Otherwise, the keyspace's own history is newer than the backup.
    replaces_lost: bool,
    /// Whether this node has encrypted the values again, with the current keys of their subjects.
    is_reencrypted: bool,
}

/// A row to merge.
struct SavedRow {
    row: Row,
    /// The cluster whose writers the state names.
    cluster: ClusterId,
    state: State,
}

/// The times by which rows must have expired to be left out of a backup.
#[derive(Clone, Copy)]
struct Expiry {
    /// The time at which the read began.
    now: Hlc,
    /// The time up to which this replica has the writes of all regions.
    complete: Hlc,
}

impl Expiry {
    fn new(now: Hlc, staleness: Option<Duration>) -> Expiry {
        let before = |age: Duration| Hlc::from_ms(now.ms().saturating_sub(age.as_millis() as u64));
        Expiry {
            now,
            complete: staleness.map_or(Hlc::ZERO, before),
        }
    }

    /// Returns the state that a backup stores for a row, or `None` if the backup omits the row.
    ///
    /// A restore never brings back a value that has expired, so it does not need the omitted data.
    fn apply(self, mut state: State) -> Option<State> {
        let expired_by = match state {
            // An increment that has not arrived yet can extend a counter's life. The earlier increments then still count, and the change
            // log after this backup does not repeat them.
            State::Counter(_) => self.complete,
            _ => self.now,
        };
        if !state.is_expired(expired_by) {
            return Some(state);
        }
        // Keep the version of a register as a delete, so that an older value does not reappear when both are merged.
        let State::Register(register) = &mut state else {
            return state.deleted_totals();
        };
        register.val.value = None;
        Some(state)
    }
}

/// Adds a stored row to a page, unless it is an internal row, in which Hansa keeps its own state.
fn add_stored(
    page: &mut PageBuilder,
    key: &[u8],
    record: &Bytes,
    expiry: Expiry,
) -> Result<(), StoreError> {
    let damaged = |what: String| {
        let (family, key) = (Family::Data, Bytes::copy_from_slice(key));
        StoreError::Damaged(Damaged { family, key, what })
    };
    let record = Record::from_record(record).map_err(|error| damaged(error.to_string()))?;
    let row = Row::from_bytes(Bytes::copy_from_slice(key));
    if row.as_ref().is_some_and(Row::is_internal) {
        return Ok(());
    }
    let parts = row.as_ref().and_then(Row::parts);
    let parts =
        parts.ok_or_else(|| damaged("the storage key is not a valid row key".to_owned()))?;
    if let Some(state) = expiry.apply(record.state) {
        page.put(&parts, &state);
    }
    Ok(())
}

fn finish_page(page: PageBuilder, staleness: Option<Duration>, last: bool) -> v1::ShardPage {
    v1::ShardPage {
        last,
        staleness_ms: staleness.map(|age| age.as_nanos().div_ceil(1_000_000) as u64),
        ..page.finish()
    }
}

/// Decodes a page for a keyspace. Returns the cluster that the page came from, and the rows.
fn rows_of(
    target: Target,
    policy: &Keyspace,
    page: &Bytes,
) -> Result<(ClusterId, Vec<(Row, State)>), Failure> {
    let unreadable = |error: DecodeError| Failure::invalid("page", error.to_string());
    let (cluster, decoded) = hansa_backup::page::rows(page).map_err(unreadable)?;
    let mut rows = Vec::new();
    for (name, state) in decoded {
        let row = target.any_row(&name.partition, &name.sort, name.element.as_deref())?;
        if !policy.holds(&row).is_some_and(|it| state.fits(it)) {
            let message = "the page contains rows whose type differs from the keyspace's type; \
                           restore it into a keyspace of the original type";
            return Err(Failure::wrong_type("page", message));
        }
        rows.push((row, state));
    }
    Ok((cluster, rows))
}

impl Service {
    /// Authorizes, audits and serves `Admin.ReadShard`.
    pub(crate) async fn serve_read_shard(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::ReadShardRequest,
    ) -> Result<Pages, Failure> {
        let id = self.may_back_up(principal, "read_shard", &request.keyspace)?;
        let about = format!("shard {}", request.shard);
        self.recorded(
            principal,
            "read_shard",
            Some(id),
            about,
            self.read_shard(request),
        )
        .await
    }

    /// Authorizes, audits and serves `Admin.MergePage`.
    pub(crate) async fn serve_merge_page(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::MergePageRequest,
        within: Option<Duration>,
    ) -> Result<v1::MergePageReply, Failure> {
        let id = self.may_back_up(principal, "merge_page", &request.keyspace)?;
        let about = format!("{} bytes", request.page.len());
        self.recorded(
            principal,
            "merge_page",
            Some(id),
            about,
            self.merge_page(request, within),
        )
        .await
    }

    /// Reads one shard on a separate thread, as fast as the client consumes the pages.
    pub(crate) async fn read_shard(
        self: &Arc<Service>,
        request: v1::ReadShardRequest,
    ) -> Result<Pages, Failure> {
        let target = self.target(&request.keyspace)?;
        if self.names().holds_keys(target.id) && !request.keys {
            return Err(Failure::invalid(
                "keyspace",
                "this keyspace holds the encryption keys of data subjects, which are excluded \
                 from ordinary backups",
            ));
        }
        let index = u16::try_from(request.shard).ok();
        let index = index.filter(|index| *index < target.policy.shards);
        let shard = ShardId {
            keyspace: target.id,
            index: index.ok_or_else(|| {
                let message = format!(
                    "the shard number is out of range; the keyspace has {} shards, numbered from 0",
                    target.policy.shards
                );
                Failure::invalid("shard", message)
            })?,
        };
        let refused = |refusal| Failure::from_refusal(self.names().cluster(), refusal);
        if !self.holds(shard) {
            let message =
                "this node does not have a replica of the shard; send the request to another node";
            return Err(refused(Refusal::not_applied(Reason::NotHere, message)));
        }
        let room = Arc::clone(&self.admin.backup_capacity)
            .acquire_owned()
            .await;
        let began = crate::service::now(&self.driver);
        let staleness = self.staleness_of(shard).await?;
        let expiry = Expiry::new(began, staleness);
        let view = self.driver.freeze_durably(shard..=shard).await;
        let view = view.map_err(refused)?;
        let (pages, taken) = mpsc::channel(1);
        let service = Arc::clone(self);
        let runtime = Handle::current();
        tokio::task::spawn_blocking(move || {
            let _room = room;
            let send = |page| {
                let sent = pages.send_timeout(page, BACKUP_PAGE_WITHIN);
                match runtime.block_on(sent) {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            };
            let cluster = service.names().cluster();
            let mut each = |page| send(Ok(page));
            let mut read = match request.undecided {
                true => read_undecided(&*view, cluster, shard, expiry, &mut each),
                false => Ok(ControlFlow::Continue(())),
            };
            if let Ok(ControlFlow::Continue(())) = read {
                let rows = read_pages(&*view, cluster, shard, staleness, expiry, &mut each);
                read = rows.map(ControlFlow::Continue);
            }
            if let Err(error) = read {
                // Ignore a failure to send the error, because the client may have disconnected.
                let _ = send(Err(
                    service.refusal(Failure::from_refusal(cluster, unread(&error)))
                ));
            }
        });
        Ok(ReceiverStream::new(taken))
    }

    /// How far this replica of the shard may lag behind the others. Fails while the node refetches the shard after a data loss.
    async fn staleness_of(&self, shard: ShardId) -> Result<Option<Duration>, Failure> {
        let deadline = self.after(Duration::from_millis(DEADLINE_DEFAULT_MS));
        let reply = self.execute(scan_first_row(shard, deadline));
        Ok(reply.await?.receipt.staleness)
    }

    /// Merges all rows of a page concurrently.
    pub(crate) async fn merge_page(
        &self,
        request: v1::MergePageRequest,
        within: Option<Duration>,
    ) -> Result<v1::MergePageReply, Failure> {
        let target = self.target(&request.keyspace)?;
        if xxh3_64(&request.page) != request.check {
            let message =
                "the page is corrupted (checksum mismatch); send each page exactly as it was read";
            return Err(Failure::invalid("page", message));
        }
        let names = self.names();
        let policy = names
            .topology()
            .keyspace(target.id)
            .ok_or_else(Failure::unknown_keyspace)?;
        let (cluster, rows) = rows_of(target, policy, &request.page)?;
        // Reject keys that this cluster routes to another part (a keyspace for the keys with a given prefix). Requests would never find
        // them in the target keyspace, and they could end up outside their allowed regions.
        let mut keys = rows.iter().filter_map(|(row, _)| row.parts());
        if keys.any(|it| names.part_for(target.id, &it.partition) != target.id) {
            let message = "the page contains keys that belong to a different part of the \
                           keyspace in this cluster; restore the backup into a cluster with the \
                           original topology, then export and import the data";
            return Err(Failure::invalid("page", message));
        }
        let count = rows.len() as u32;
        let most = Duration::from_millis(DEADLINE_MAX_MS);
        let within = within.map_or(Duration::from_millis(DEADLINE_DEFAULT_MS), wire::in_time);
        let deadline = self.after(within.min(most));
        let to = Merging {
            target,
            policy,
            deadline,
            replaces_lost: match self.restore_of_rows(target.id) {
                Some(restore) if restore.finished_ms == 0 => true,
                Some(restore) if cluster == ClusterId::of(&restore.cluster) => false,
                _ => cluster != names.cluster(),
            },
            is_reencrypted: false,
        };
        let saved = |(row, state)| SavedRow {
            row,
            cluster,
            state,
        };
        let rows: Vec<SavedRow> = rows.into_iter().map(saved).collect();
        if request.check_only {
            self.check_tables(&to, &rows).await?;
            return Ok(v1::MergePageReply::default());
        }
        let _room = self.admin.backup_capacity.acquire().await;
        Ok(v1::MergePageReply {
            rows: count,
            counts: Some(self.merge_rows(&to, rows).await?),
        })
    }

    /// Merges rows concurrently, and reads them back.
    async fn merge_rows(
        &self,
        to: &Merging<'_>,
        mut rows: Vec<SavedRow>,
    ) -> Result<v1::RestoreCounts, Failure> {
        rows.retain(|it| !self.is_node_state(&it.row));
        if to.replaces_lost && self.is_table_catalog(to.target.id) {
            return self.fill_catalog(to, &rows).await;
        }
        let mut merging: FuturesUnordered<_> =
            rows.iter().map(|it| self.merge_saved(to, it)).collect();
        // A failed row does not prevent the other rows from being merged.
        let mut failed = None;
        while let Some(merged) = merging.next().await {
            failed = failed.or(merged.err());
        }
        match failed {
            None => Ok(self.read_back(to, &rows).await),
            Some(failure) => Err(partly_applied(failure)),
        }
    }

    async fn merge_saved(&self, to: &Merging<'_>, saved: &SavedRow) -> Result<(), Failure> {
        let (row, state) = (saved.row.clone(), saved.state.clone());
        self.merge_row(to.policy, to.deadline, row, saved.cluster, state)
            .await
    }

    /// Merges one row, so that all later strong operations see it.
    async fn merge_row(
        &self,
        policy: &Keyspace,
        deadline: Duration,
        row: Row,
        cluster: ClusterId,
        mut state: State,
    ) -> Result<(), Failure> {
        if self.names().holds_keys(row.shard().keyspace) {
            if !self.should_merge_key(&row, state.bytes(), deadline).await? {
                return Ok(());
            }
            // The key may come from a cluster whose time is ahead. Only strong writes create and erase keys, so their timestamps do not
            // decide which write wins.
            let ahead_ms = state.written_ms().saturating_sub(self.hlc().ms());
            state = state.shifted_back(ahead_ms);
        }
        let merge = Command::Merge(row.clone(), cluster, state);
        self.merge_durably(policy, deadline, merge).await?;
        self.register_restored_row(row, deadline).await
    }
}

/// An eventual scan for the first row of a shard.
fn scan_first_row(shard: ShardId, deadline: Duration) -> Request {
    let scan = Command::Scan(Scan::ascending(
        shard.keyspace,
        Bytes::copy_from_slice(&shard.prefix()),
        Bytes::copy_from_slice(&shard.end().unwrap_or([u8::MAX; 4])),
        1,
    ));
    plain(scan, Level::Eventual, 0, deadline)
}

/// Reads a shard to its end, or until `each` breaks. Even an empty shard has one page.
fn read_pages(
    view: &dyn View,
    cluster: ClusterId,
    shard: ShardId,
    staleness: Option<Duration>,
    expiry: Expiry,
    each: &mut dyn FnMut(v1::ShardPage) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let (mut page, mut staleness) = (PageBuilder::new(cluster), staleness);
    let (mut taken, mut added) = (ControlFlow::Continue(()), Ok(()));
    let end = shard.end();
    let to = end.as_ref().map(|end| &end[..]);
    let from = shard.internal_rows_end();
    view.scan(Family::Data, &from, to, &mut |key, record| {
        if page.is_full() {
            let full = std::mem::replace(&mut page, PageBuilder::new(cluster));
            taken = each(finish_page(full, staleness.take(), false));
            taken?;
        }
        added = add_stored(&mut page, key, &record, expiry);
        match added {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    })?;
    added?;
    if taken.is_continue() {
        let _ = each(finish_page(page, staleness, true));
    }
    Ok(())
}

/// Emits one page for each strong write that this node has accepted and does not know to be *chosen* (accepted by a quorum). Stops when
/// `each` breaks.
fn read_undecided(
    view: &dyn View,
    cluster: ClusterId,
    shard: ShardId,
    expiry: Expiry,
    each: &mut dyn FnMut(v1::ShardPage) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, StoreError> {
    let (mut taken, mut read) = (ControlFlow::Continue(()), Ok(()));
    let end = shard.end();
    let to = end.as_ref().map(|end| &end[..]);
    view.scan(Family::Slot, &shard.prefix(), to, &mut |key, record| {
        match undecided(view, cluster, key, &record, expiry) {
            Ok(Some(page)) => taken = each(page),
            Ok(None) => {}
            Err(error) => read = Err(error),
        }
        match &read {
            Ok(()) => taken,
            Err(_) => ControlFlow::Break(()),
        }
    })?;
    read.map(|()| taken)
}

/// Returns the page for an accepted value, or `None` if the row already includes that value.
fn undecided(
    view: &dyn View,
    cluster: ClusterId,
    key: &[u8],
    record: &Bytes,
    expiry: Expiry,
) -> Result<Option<v1::ShardPage>, StoreError> {
    let damaged = |family, what: String| {
        let key = Bytes::copy_from_slice(key);
        StoreError::Damaged(Damaged { family, key, what })
    };
    let Some((row, part)) = layout::slot_row(key) else {
        return Err(damaged(
            Family::Slot,
            "the storage key is not a valid row key".to_owned(),
        ));
    };
    if part != layout::ACCEPTED || VoteInRow::of_record(record).is_some() {
        return Ok(None);
    }
    let slot = |error: DecodeError| damaged(Family::Slot, error.to_string());
    let Accepted { ballot, value } = Accepted::from_slot_record(record).map_err(slot)?;
    let shown = view.get(Family::Data, row.as_bytes())?;
    let shown = shown.map(|it| Record::from_record(&it)).transpose();
    let shown = shown.map_err(|error| damaged(Family::Data, error.to_string()))?;
    let is_shown = shown.is_some_and(|shown| shown.chosen >= ballot);
    let (Some(state), Some(parts), false) = (&value.state, row.parts(), is_shown) else {
        return Ok(None);
    };
    let mut page = PageBuilder::new(cluster);
    // The page is sent even without a row, because its ballot must still supersede the older writes that other replicas report.
    if let Some(state) = expiry.apply(state.clone()) {
        page.put(&parts, &state);
    }
    let Ballot { n, origin } = ballot;
    let (node, incarnation) = (
        origin.node.0.to_be_bytes(),
        origin.incarnation.to_be_bytes(),
    );
    let ballot = [&n.to_be_bytes()[..], &node, &incarnation].concat();
    Ok(Some(v1::ShardPage {
        undecided: Some(v1::Undecided {
            row: row.as_bytes().clone(),
            ballot: ballot.into(),
        }),
        ..page.finish()
    }))
}

fn unread(error: &StoreError) -> Refusal {
    let reason = match error {
        StoreError::Damaged(_) => Reason::Damaged,
        _ => Reason::StoreFailed,
    };
    let message =
        format!("cannot read the shard on this node: {error}; send the request to another node");
    Refusal::not_applied(reason, message)
}

#[cfg(test)]
mod tests;
