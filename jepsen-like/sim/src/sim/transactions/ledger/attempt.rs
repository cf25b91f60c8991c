//! The members, rows and writes of one attempt, and the checks that need no other attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;
use hansa_consistency::session::Context;
use hansa_consistency::transaction::{Intent, Prepare, TransactionId, TransactionTag};
use hansa_consistency::value::State;

/// A call that takes part in an attempt.
#[derive(Clone, Debug)]
pub(in crate::sim::transactions) struct Member {
    pub(in crate::sim::transactions) request: usize,
    /// The ID in the tags of its writes.
    pub(in crate::sim::transactions) id: TransactionId,
    /// The row in which a retry looks for the outcome. `None` in a regional keyspace.
    pub(in crate::sim::transactions) record: Option<Row>,
    pub(in crate::sim::transactions) token: Context,
}

/// The versions that one execution of a prepare gives its writes. A prepare gets other versions in each ballot that executes it.
pub(super) type Execution = Vec<Bytes>;

#[derive(Debug, Default)]
pub(super) struct Attempt {
    /// The number of attempts that had started before this attempt.
    pub(super) earlier_attempts: usize,
    /// In their serial order.
    pub(super) members: Vec<Member>,
    /// Includes the records. The deciding record is here even if its prepare was never sent.
    pub(super) rows: BTreeMap<Row, PreparedRow>,
    pub(super) is_committed: bool,
}

#[derive(Debug, Default)]
pub(super) struct PreparedRow {
    /// In their serial order. A check has none.
    pub(super) writes: Vec<PreparedWrite>,
    /// The executions in the attempt's chosen intents. There can be several, because a quorum of an earlier topology also counts.
    pub(super) chosen: BTreeSet<Execution>,
    /// The execution of which a version has left the intent.
    pub(super) committed: Option<Execution>,
}

#[derive(Debug)]
pub(super) struct PreparedWrite {
    /// The ID in its tag. The write of a record has the attempt's ID.
    pub(super) id: TransactionId,
    pub(super) value: Option<Bytes>,
    /// The earliest expiry time that any execution of the prepare gave the value.
    pub(super) expires_at: Option<Hlc>,
    /// The time from the value's timestamp to its expiry.
    pub(super) lifetime: Option<Duration>,
    pub(super) is_published: bool,
    keeps_ttl: bool,
}

impl PreparedRow {
    pub(super) fn new(prepare: &Prepare) -> PreparedRow {
        let write = |id, value: &Option<Bytes>, keeps_ttl| PreparedWrite {
            id,
            value: value.clone(),
            expires_at: None,
            lifetime: None,
            is_published: false,
            keeps_ttl,
        };
        let only = prepare.write.iter().filter(|_| prepare.versions.is_empty());
        let only = only.map(|it| write(prepare.owner.tag.id, it, false));
        let versions = prepare.versions.iter();
        let versions = versions.map(|it| write(it.tag.id, &it.value, it.keeps_ttl));
        PreparedRow {
            writes: only.chain(versions).collect(),
            ..PreparedRow::default()
        }
    }

    /// Records the expiry times in an intent, and describes a violation of T9 or T10. `state` is the row's state beside the intent.
    pub(super) fn executed(
        &mut self,
        intent: &Intent,
        state: Option<&State>,
    ) -> Option<&'static str> {
        let states: Vec<(TransactionTag, &State)> = intent.states().collect();
        let sent = self.writes.iter().map(|it| (it.id, it.value.as_ref()));
        if !sent.eq(states.iter().map(|it| (it.0.id, it.1.bytes()))) {
            return Some("T9: an intent does not have the writes of its prepare");
        }
        if !states.is_sorted_by(|a, b| a.1.strong_version() < b.1.strong_version()) {
            return Some("T9: the strong versions in an intent do not increase");
        }
        // A value that had expired at the prepare was found with another etag.
        let mut before = state.filter(|it| it.etag() == intent.found);
        for (write, (_, state)) in self.writes.iter_mut().zip(states) {
            let expiry = state.expires_at();
            write.expires_at = Some(write.expires_at.map_or(expiry, |it| it.min(expiry)));
            let written = state.stamp().filter(|_| expiry != Hlc::ZERO);
            write.lifetime =
                written.map(|it| Duration::from_millis(expiry.ms().saturating_sub(it.hlc.ms())));
            let kept = before.filter(|it| write.keeps_ttl && it.bytes().is_some());
            if kept.is_some_and(|it| it.expires_at() != expiry) {
                return Some("T10: a write has not kept the expiry");
            }
            before = Some(state);
        }
        None
    }
}

impl Attempt {
    /// The writes of one member to the clients' rows, each with its position among the writes to its row.
    pub(super) fn writes_of(
        &self,
        id: TransactionId,
    ) -> impl Iterator<Item = (&Row, usize, &PreparedWrite)> {
        let rows = self.rows.iter().filter(|it| !it.0.is_internal());
        rows.filter_map(move |(row, prepared)| {
            let at = prepared.writes.iter().position(|it| it.id == id)?;
            Some((row, at, &prepared.writes[at]))
        })
    }

    /// The members that write a client's row.
    pub(super) fn writers(&self) -> impl Iterator<Item = &Member> {
        let members = self.members.iter();
        members.filter(|it| self.writes_of(it.id).next().is_some())
    }

    pub(super) fn requests(&self) -> Vec<usize> {
        self.members.iter().map(|it| it.request).collect()
    }

    /// Whether each write to a client's row belongs to a later member than the write before it.
    pub(super) fn is_in_member_order(&self, row: &Row) -> bool {
        let (mut members, mut writes) = (self.members.iter(), self.rows[row].writes.iter());
        row.is_internal() || writes.all(|write| members.any(|it| it.id == write.id))
    }

    /// Describes a tag that does not count its member's writes to the clients' rows in the keyspace of `row`.
    pub(super) fn miscounted(&self, tag: TransactionTag, row: &Row) -> Option<String> {
        let written = self
            .writes_of(tag.id)
            .filter(|it| it.0.shard().keyspace == row.shard().keyspace)
            .count();
        (usize::from(tag.rows) != written)
            .then(|| format!("T6: {row:?} has {tag:?}, but a backup gets {written} rows"))
    }

    /// Describes a member that writes rows, but whose record fails this test.
    pub(super) fn unrecorded(&self, is_recorded: impl Fn(&PreparedRow) -> bool) -> Option<String> {
        let is_missing = |row: &Row| !self.rows.get(row).is_some_and(&is_recorded);
        let Member { request, id, .. } = self
            .writers()
            .find(|it| it.record.as_ref().is_some_and(is_missing))?;
        Some(format!(
            "T8: request {request} is committed as {id}, but has no record"
        ))
    }

    pub(super) fn unpublished(&self, Member { request, id, .. }: &Member) -> Option<String> {
        let (row, ..) = self.writes_of(*id).find(|it| !it.2.is_published)?;
        Some(format!(
            "T2: request {request} is committed as {id}, but has not published {row:?}"
        ))
    }
}
