//! `Admin.Conflicts`: reads the node's conflict log page by page. The result covers only rows that the node holds, and
//! omits expired values.
//!
//! A *conflict* is two concurrent writes to a register, of which one overwrites the other. The conflict log records the overwritten
//! value.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::conflict::{Conflict, Decider};
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::layout;
use hansa_consistency::port::Family;
use hansa_consistency::request::{Reason, Refusal};
use hansa_consistency::version::{Stamp, Tag};
use hansa_proto::v1;

use crate::access::Principal;
use crate::dates::Dates;
use crate::driver::BudgetPart;
use crate::failure::Failure;
use crate::limits::{MEMORY_WAIT_MAX, PAGE_BYTES_MAX, SUBJECTS_AT_ONCE};
use crate::service::Service;
use crate::service::kv::projection::object;
use crate::store::{StoreError, View};
use crate::wire;

/// The memory for a page, in bytes. It covers the value that crosses the page's limit, and a decrypted copy of the page.
const PAGE_CHARGE_BYTES: usize = 4 * PAGE_BYTES_MAX;

/// A request for conflicts, with its names resolved to the IDs that the store uses.
struct ConflictQuery {
    principal: Principal,
    keyspace: Option<KeyspaceId>,
    since: Hlc,
    id: u64,
    values: bool,
    after: u64,
    /// Values that have expired by this time are omitted.
    now: Hlc,
}

impl Service {
    /// Returns a page of the conflicts that this node detected, limited to rows that the caller may read on this node.
    pub(crate) async fn conflicts(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::ConflictsRequest,
    ) -> Result<v1::ConflictsReply, Failure> {
        let names = self.names();
        let keyspace = match request.keyspace.as_str() {
            "" => None,
            name => {
                let known = names.keyspace(name);
                Some(known.ok_or_else(Failure::unknown_keyspace)?.0)
            }
        };
        let since_ms = Dates::of(&self.driver).start_of(request.since_ms);
        let wanted = ConflictQuery {
            principal: principal.clone(),
            keyspace,
            since: Hlc::from_ms(since_ms.min(u64::MAX >> 16)),
            id: request.id,
            values: request.values,
            after: request.after,
            now: self.hlc(),
        };
        let refused = |refusal| Failure::from_refusal(names.cluster(), refusal);
        let unread = |error: &dyn std::fmt::Display| {
            let message = format!(
                "cannot read the conflict log on this node: {error}; send the request to another \
                 node"
            );
            refused(Refusal::not_applied(Reason::StoreFailed, message))
        };
        let (part, holder) = (BudgetPart::Replies, principal.holder());
        let charge = self
            .budget()
            .wait(part, holder, PAGE_CHARGE_BYTES, MEMORY_WAIT_MAX)
            .await;
        let charge = charge.ok_or_else(|| self.out_of_memory())?;
        let view = self.driver.durable_view().await.map_err(refused)?;
        let service = Arc::clone(self);
        // The task holds the charge, because it continues if the client disconnects.
        let read = move || (service.conflict_page(&*view, &wanted), charge);
        let read = tokio::task::spawn_blocking(read).await;
        let (page, _charge) = read.map_err(|error| unread(&error))?;
        let mut page = page.map_err(|error| unread(&error))?;
        let mut left: Vec<v1::Conflict> = Vec::new();
        for some in page.conflicts.chunks(SUBJECTS_AT_ONCE) {
            left.extend(
                try_join_all(some.iter().map(|it| self.decrypt_conflict(it.clone())))
                    .await?
                    .into_iter()
                    .flatten(),
            );
        }
        for conflict in left.iter_mut().filter(|it| it.projected) {
            self.project_conflict(principal, conflict);
        }
        page.conflicts = left;
        Ok(page)
    }

    /// Limits the decrypted value of a conflict to the caller's fields. The original length would reveal the length of the hidden fields.
    fn project_conflict(&self, principal: &Principal, conflict: &mut v1::Conflict) {
        if let Some(value) = conflict.value.take() {
            let fields = self.shown_fields(principal, &conflict.keyspace, &conflict.key);
            conflict.value = object::project(&value, &fields);
            conflict.withheld = conflict.value.is_none();
        }
        conflict.value_bytes = conflict.value.as_ref().map_or(0, Bytes::len) as u64;
    }

    /// Decrypts the value of a conflict. Returns `None` if the value's encryption key was destroyed by an erasure (`admin/erase.rs`).
    async fn decrypt_conflict(
        &self,
        mut conflict: v1::Conflict,
    ) -> Result<Option<v1::Conflict>, Failure> {
        let Some(stored) = conflict.value.take() else {
            return Ok(Some(conflict));
        };
        let name = (
            self.target(&conflict.keyspace)?.id,
            &conflict.key[..],
            &conflict.sort[..],
        );
        let value = self
            .decrypt(name, vec![stored], self.after(wire::budget(0, None)?))
            .await?
            .pop();
        Ok(value.map(|value| v1::Conflict {
            value_bytes: value.len() as u64,
            value: Some(value),
            ..conflict
        }))
    }

    fn conflict_page(
        &self,
        view: &dyn View,
        wanted: &ConflictQuery,
    ) -> Result<v1::ConflictsReply, StoreError> {
        let mut page = v1::ConflictsReply::default();
        let (mut bytes, mut last) = (0, wanted.after);
        let from = layout::conflict(wanted.after);
        view.scan_each(Family::Ledger, &from, None, &mut |key, record| {
            let Some(number) = layout::conflict_number(key) else {
                return ControlFlow::Break(());
            };
            if bytes >= PAGE_BYTES_MAX {
                page.next = last + 1;
                return ControlFlow::Break(());
            }
            last = number;
            // A corrupted record is skipped, as if it had been dropped from the log.
            let conflict = record.ok().and_then(|it| Conflict::from_record(&it).ok());
            if let Some(shown) = conflict.and_then(|it| self.shown(&it, wanted)) {
                bytes += shown.key.len() + shown.sort.len() + SIDES_BYTES;
                bytes += shown.value.as_ref().map_or(0, Bytes::len);
                page.conflicts.push(shown);
            }
            ControlFlow::Continue(())
        })?;
        Ok(page)
    }

    /// Converts a conflict for the reply. Returns `None` if it does not match the query or must not be shown.
    fn shown(&self, conflict: &Conflict, wanted: &ConflictQuery) -> Option<v1::Conflict> {
        let names = self.names();
        let (row, id) = (&conflict.row, conflict.id());
        let keyspace = row.shard().keyspace;
        let whole = names.keyspace_names(keyspace)?.part_of;
        let is_wanted = wanted
            .keyspace
            .is_none_or(|it| it == keyspace || Some(it) == whole)
            && conflict.found >= wanted.since
            && (wanted.id == 0 || wanted.id == id);
        let shows = self.holds(row.shard()) && !conflict.loser.is_expired(wanted.now);
        let name = names.keyspace_name(keyspace);
        let is_dropped = names.keyspace(name).is_none();
        if !(is_wanted && shows) || is_dropped {
            return None;
        }
        let parts = row
            .parts()
            .filter(|it| self.shows(&wanted.principal, name, &it.partition))?;
        let fields = self.shown_fields(&wanted.principal, name, &parts.partition);
        let field = row.field();
        if field.as_ref().is_some_and(|it| !fields.includes(&it.name)) {
            return None;
        }
        let (winner, loser) = (&conflict.winner, &conflict.loser);
        let value = loser.bytes();
        Some(v1::Conflict {
            id,
            keyspace: name.to_owned(),
            key: parts.partition,
            sort: parts.sort,
            found_ms: conflict.found.ms(),
            winner: Some(self.side(&winner.stamp, winner.deletes, winner.expires_at)),
            loser: Some(self.side(loser.stamp()?, value.is_none(), loser.expires_at())),
            decider: match conflict.decider() {
                Decider::StrongVersion => v1::Decider::StrongVersion,
                Decider::Clock => v1::Decider::Clock,
                Decider::Tie => v1::Decider::Tie,
            }
            .into(),
            value_bytes: value.map_or(0, Bytes::len) as u64,
            value: value.filter(|_| wanted.values).cloned(),
            winner_etag: winner.etag_at(wanted.now),
            projected: fields.is_limited() && field.is_none(),
            withheld: false,
        })
    }

    fn side(&self, stamp: &Stamp, deleted: bool, expires_at: Hlc) -> v1::ConflictSide {
        let names = self.names();
        let (node, strong): (NodeId, bool) = match stamp.tag {
            Tag::Entry(dot) => (dot.origin.node, false),
            Tag::Strong(ballot, _) => (ballot.origin.node, !stamp.is_regional()),
        };
        // A row that was restored from a backup may name a node of another cluster.
        let region = names.node_names(node).map(|node| node.region);
        v1::ConflictSide {
            region: region.map_or("?", |it| names.region_name(it)).to_owned(),
            node: names.node_name(node).to_owned(),
            hlc: stamp.hlc.0,
            strong,
            deleted,
            expires_at_ms: expires_at.ms(),
        }
    }
}

/// The approximate encoded size of a conflict without its key and value, in bytes.
const SIDES_BYTES: usize = 200;
