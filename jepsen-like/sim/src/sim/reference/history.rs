//! The writes, reads and listings that the clients of a run have recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::register::Bundle;
use hansa_consistency::request::{Answer, Found};
use hansa_consistency::topology::ValueType;
use hansa_consistency::value::Seen;

use super::call::{Call, OPEN_US, Span};
use super::names::{EXPIRING_TYPES, Kind, Names};
use super::query::Query;

/// The result of reading a row with siblings.
#[derive(Clone, Debug)]
pub(super) struct SiblingsRead {
    pub(super) values: Vec<Bytes>,
    /// The context for a write that replaces the values.
    pub(super) context: Seen,
}

/// The effect of a write on one row.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// Writes a register or adds a sibling. Each sibling has a unique value.
    Put(Bytes),
    /// Deletes the row, removes an element, or turns a flag off.
    Delete,
    /// Extends the expiry of a register. An acknowledged touch is recorded only if it has found a value.
    Touch,
    /// Replaces the siblings that a read has returned.
    Replace(SiblingsRead, Option<Bytes>),
    Increment(i64),
    /// Adds an element, or turns a flag on.
    Add,
    AddItem(Bytes),
}

/// A write that took effect or may have taken effect.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) call: Call,
    pub(super) change: Change,
    pub(super) ttl: Option<Duration>,
}

impl Write {
    /// The time that is one time to live after the write.
    pub(super) fn expiry(&self) -> Span {
        let stamp = self.call.stamp();
        self.ttl.map_or(Span::NEVER, |ttl| stamp.plus(ttl))
    }
}

/// The information about one row in a reply.
#[derive(Clone, Debug)]
pub(super) enum Shown {
    /// The result of a get, with the expiry time.
    Read(Found, Span),
    /// A row of a scan, with the expiry time.
    Listed(Found, Span),
    /// The total in the reply to an increment.
    Total(i64),
    /// A quota had less than this amount.
    Below(i64),
    Present,
    Absent,
    /// A register had this value.
    Equal(Bytes),
    /// A register was absent, or had another value.
    Different(Bytes),
}

/// The rows that a scan has returned or a clear has selected, over all pages.
#[derive(Clone, Debug)]
pub(super) struct Listing {
    pub(super) query: Query,
    pub(super) order: Order,
    /// The maximum number of rows in a page.
    pub(super) limit: usize,
    pub(super) is_clear: bool,
    pub(super) rows: Vec<(usize, Shown)>,
    pub(super) pages: usize,
    /// Whether the operation has reached the end of its range without an error.
    pub(super) is_complete: bool,
}

impl Listing {
    pub(super) fn new(query: Query, order: Order, limit: usize) -> Listing {
        Listing {
            query,
            order,
            limit,
            is_clear: false,
            rows: Vec::new(),
            pages: 0,
            is_complete: false,
        }
    }
}

/// The record of a run. Rows are identified by their index in [`Names`].
pub(super) struct History<'a> {
    pub(super) names: &'a Names,
    /// The current time to live of the keyspaces that support one.
    pub(super) ttl: Option<Duration>,
    /// Whether tombstones are collected during the run.
    pub(super) collects: bool,
    /// The writes of each row.
    pub(super) writes: Vec<Vec<Write>>,
    pub(super) reads: Vec<(Call, usize, Shown)>,
    pub(super) listings: Vec<(Call, Listing)>,
    /// The latest read of each row with siblings, and the time of its completion in microseconds.
    pub(super) siblings_read: BTreeMap<usize, (SiblingsRead, u64)>,
    /// The latest unique value that a client has read or written in each register, with its etag.
    pub(super) values_seen: BTreeMap<usize, (Bytes, Bytes)>,
    /// The violations that are evident without the model.
    pub(super) violations: Vec<String>,
}

impl<'a> History<'a> {
    pub(super) fn new(names: &'a Names, ttl: Option<Duration>, collects: bool) -> History<'a> {
        History {
            names,
            ttl,
            collects,
            writes: vec![Vec::new(); names.all.len()],
            reads: Vec::new(),
            listings: Vec::new(),
            siblings_read: BTreeMap::new(),
            values_seen: BTreeMap::new(),
            violations: Vec::new(),
        }
    }

    /// Records a write. `ttl` is the time to live in the request.
    pub(super) fn write(&mut self, call: Call, row: usize, change: Change, ttl: Option<Duration>) {
        let expires = EXPIRING_TYPES.contains(&self.names.all[row].value_type);
        let ttl = ttl.or(self.ttl).filter(|_| expires);
        self.writes[row].push(Write { call, change, ttl });
    }

    /// Records the answer to a get.
    pub(super) fn read(&mut self, call: Call, row: usize, answer: &Answer) {
        let Answer::Read {
            found,
            etag,
            expires_at,
        } = answer
        else {
            let text = format!("{call}: a get returned {answer:?}");
            return self.violations.push(text);
        };
        self.note_siblings(call, row, found, etag);
        let name = &self.names.all[row];
        let found = match found {
            Found::Value(bytes) if name.value_type == ValueType::Bundle => {
                let bundle = Bundle::of(Some(bytes)).unwrap_or_default();
                let register = bundle.get(&name.sort).cloned();
                register.map_or(Found::Nothing, Found::Value)
            }
            _ => found.clone(),
        };
        if let Found::Value(value) = &found {
            self.note_value(row, value, etag);
        }
        let shown = Shown::Read(found, Span::of_expiry(*expires_at));
        self.reads.push((call, row, shown));
    }

    /// Keeps a register's value for a later condition. Empty values are not unique, so they do not identify a version.
    pub(super) fn note_value(&mut self, row: usize, value: &Bytes, etag: &Bytes) {
        if self.names.all[row].kind == Kind::Register && !value.is_empty() {
            self.values_seen.insert(row, (value.clone(), etag.clone()));
        }
    }

    /// If a read has found siblings, keeps them for a later write that replaces them.
    pub(super) fn note_siblings(&mut self, call: Call, row: usize, found: &Found, etag: &Bytes) {
        let Found::Siblings(values) = found else {
            return;
        };
        let Some(context) = Seen::of_etag(etag) else {
            let text = format!("{call}: the etag {etag:?} of a read is not a valid context");
            return self.violations.push(text);
        };
        let values = values.clone();
        let read = SiblingsRead { values, context };
        self.siblings_read.insert(row, (read, call.completed_us));
    }

    /// Whether a write with an unknown outcome may still take effect.
    pub(super) fn has_open_writes(&self) -> bool {
        let mut writes = self.writes.iter().flatten();
        writes.any(|it| it.call.completed_us == OPEN_US)
    }

    /// Records that each write with an unknown outcome has taken effect by now, or never will.
    pub(super) fn close_writes(&mut self, now_us: u64) {
        for write in self.writes.iter_mut().flatten() {
            write.call.completed_us = write.call.completed_us.min(now_us);
        }
    }
}
