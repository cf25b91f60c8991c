//! Client operations that need several requests to the core, combined as in the real node (`node/src/service`).
//!
//! A batch requests all keys concurrently with the same context, and fails on the first error. A scan requests one
//! range at a time, each within one shard. All ranges of a page have the same context. With a session, later pages are at
//! least as recent as earlier pages. The combined reply has the lowest level, the merged context and the weakest receipt.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{KeyRange, Order, Row, ShardId};
use hansa_consistency::request::{
    Answer, Command, Found, Level, Refusal, Reply, Request, Scan, ScannedRow,
};
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::history::range::ScanRange;
use hansa_jepsen_check::history::{Datum, Held, Op, ROW_TWICE, Record};
use hansa_jepsen_check::workload::{keyspaces, split_row};

use super::clients::{self, REGISTERS, split_key};

/// The page size for the rows of one key. It is small, so that a complete scan needs several pages.
pub const PAGE: usize = 2;
/// Rows in a page of a whole keyspace.
const WHOLE_PAGE: usize = 20;

/// A multi-request operation in progress.
#[derive(Clone, Debug)]
pub struct Several {
    /// Shards of each keyspace.
    shards: u16,
    level: Level,
    /// The session's context when the operation began.
    context: Context,
    /// The staleness bound and the deadline of each request.
    max_staleness: Option<Duration>,
    deadline: Duration,
    way: Way,
    rows: BTreeMap<String, Held>,
    /// The keys of a scan, in the order in which they were returned.
    returned: Vec<String>,
    twice: bool,
    sum: Option<Reply>,
}

#[derive(Clone, Debug)]
enum Way {
    /// A batch: the keys that have not been requested yet, and the pending keys by request number.
    SideBySide {
        keys: Vec<String>,
        asked: BTreeMap<u64, String>,
    },
    Walk(Walk),
}

/// A scan.
#[derive(Clone, Debug)]
struct Walk {
    /// The prefix of the keys to list.
    start: String,
    ranges: VecDeque<KeyRange>,
    order: Order,
    /// The rows that the limit still allows.
    remaining: usize,
    /// The page size, and the space left in the current page.
    page: usize,
    room: usize,
    /// The context of the current page's request.
    context: Context,
    /// The first page's context, merged with the contexts of all replies.
    seen: Context,
}

/// The next step after a reply.
#[derive(Debug)]
pub(crate) enum Progress {
    /// Other requests are still pending.
    Wait,
    /// Send this request. The flag is `true` if it starts the next page, which the client must request.
    Ask(Box<Request>, bool),
    /// The operation is complete.
    Done(Box<Result<Reply, Refusal>>),
}

impl Several {
    /// Creates a multi-request operation. Returns `None` if the operation needs only one request or has an invalid
    /// argument.
    #[must_use]
    pub fn of(shards: u16, record: &Record, level: Level, context: Context) -> Option<Several> {
        let key = record.key.as_deref()?;
        let way = match (record.op, record.rows()) {
            (Op::BatchGet, Some(rows)) => Way::SideBySide {
                keys: rows.keys().cloned().collect(),
                asked: BTreeMap::new(),
            },
            (Op::Scan, _) => {
                let range = record.range().unwrap_or_default();
                Way::Walk(Walk::over(shards, key, &range, context.clone())?)
            }
            _ => return None,
        };
        Some(Several {
            shards,
            level,
            context,
            max_staleness: None,
            deadline: Duration::ZERO,
            way,
            rows: BTreeMap::new(),
            returned: Vec::new(),
            twice: false,
            sum: None,
        })
    }

    /// Gives all requests the staleness bound and the deadline of `template`.
    pub(super) fn with_bounds_of(self, template: &Request) -> Several {
        Several {
            max_staleness: template.max_staleness,
            deadline: template.deadline,
            ..self
        }
    }

    fn bounded(&self, request: Request) -> Request {
        Request {
            max_staleness: self.max_staleness,
            deadline: self.deadline,
            ..request
        }
    }

    /// Returns the initial requests. `number` allocates their request numbers.
    pub(crate) fn first_requests(
        &mut self,
        mut number: impl FnMut() -> u64,
    ) -> Vec<(u64, Request)> {
        let (shards, level, context) = (self.shards, self.level, self.context.clone());
        let requests: Vec<(u64, Request)> = match &mut self.way {
            Way::SideBySide { keys, asked } => {
                let all = std::mem::take(keys).into_iter();
                let requests = all.filter_map(|key| {
                    let (keyspace, name) = split_key(&key);
                    let command = Command::Get(clients::row_in(shards, keyspace, name, None)?);
                    let number = number();
                    asked.insert(number, key);
                    Some((number, request(command, level, context.clone())))
                });
                requests.collect()
            }
            Way::Walk(walk) => {
                let first = walk.next(level);
                first.map(|first| (number(), first)).into_iter().collect()
            }
        };
        let requests = requests.into_iter();
        requests.map(|it| (it.0, self.bounded(it.1))).collect()
    }

    /// Returns the rows and versions in the reply to one request. Returns nothing at level strong.
    #[must_use]
    pub(crate) fn rows_shown(&self, number: u64, reply: &Reply) -> Vec<(Row, Bytes)> {
        match (&reply.answer, &self.way) {
            _ if self.level == Level::Strong => Vec::new(),
            (Answer::Page { rows, .. }, _) => {
                let rows = rows.iter();
                rows.map(|it| (it.row.clone(), it.etag.clone())).collect()
            }
            (Answer::Read { etag, .. }, Way::SideBySide { asked, .. }) => {
                let key = asked.get(&number).map(|key| split_key(key));
                let row = key.and_then(|(keyspace, name)| {
                    clients::row_in(self.shards, keyspace, name, None)
                });
                row.map(|row| (row, etag.clone())).into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Processes the reply to one request.
    pub(crate) fn on_reply(&mut self, number: u64, result: &Result<Reply, Refusal>) -> Progress {
        let reply = match result {
            Ok(reply) => reply,
            Err(refusal) => return Progress::Done(Box::new(Err(refusal.clone()))),
        };
        let side_by_side = matches!(self.way, Way::SideBySide { .. });
        match &mut self.sum {
            None => self.sum = Some(reply.clone()),
            Some(sum) => add(sum, reply, side_by_side),
        }
        let next = match (&mut self.way, &reply.answer) {
            (Way::SideBySide { asked, .. }, Answer::Read { found, etag, .. }) => {
                if let Some(key) = asked.remove(&number) {
                    self.rows.insert(key, held(found, etag));
                }
                if !asked.is_empty() {
                    return Progress::Wait;
                }
                None
            }
            (Way::Walk(walk), Answer::Page { rows, next }) => {
                for row in rows {
                    let Some(key) = key_of(&row.row).filter(|key| key.starts_with(&walk.start))
                    else {
                        continue;
                    };
                    self.returned.push(key.clone());
                    self.twice |= self.rows.contains_key(&key);
                    let held = held(&row.found, &row.etag);
                    self.rows.entry(key).or_insert(held);
                }
                let by_client = walk.advance_past(rows, next.as_ref(), &reply.context);
                // Only a session carries a page's context over to the next page.
                if by_client && self.level == Level::Session {
                    walk.context = walk.seen.clone();
                }
                walk.next(self.level).map(|next| (next, by_client))
            }
            _ => None,
        };
        match (next, self.sum.take()) {
            (Some((next, by_client)), sum) => {
                self.sum = sum;
                Progress::Ask(Box::new(self.bounded(next)), by_client)
            }
            (None, Some(sum)) => Progress::Done(Box::new(Ok(sum))),
            (None, None) => Progress::Wait,
        }
    }

    /// Writes the returned rows into the record of a successful operation.
    pub fn fill(&mut self, record: &mut Record) {
        record.value = Some(Datum::Rows(std::mem::take(&mut self.rows)));
        if record.range().is_some() {
            record.set_returned(&self.returned);
        }
        record.error = self.twice.then(|| ROW_TWICE.to_owned());
    }
}

impl Walk {
    /// Creates a scan of one key's rows, or of the whole keyspace if `key` has no partition key.
    fn over(shards: u16, key: &str, range: &ScanRange, context: Context) -> Option<Walk> {
        let (_, name) = split_key(key);
        let (ranges, page) = match name.contains('/') {
            true => {
                let (partition, sort) = split_row(name);
                let row = Row::new(REGISTERS, shards, partition.as_bytes(), b"", None).ok()?;
                let lower = bound(range.gte.as_deref(), range.gt.as_deref());
                let upper = bound(range.lte.as_deref(), range.lt.as_deref());
                let keys = KeyRange::sort_keys(&row, sort.as_bytes(), (lower, upper));
                (VecDeque::from([keys]), PAGE)
            }
            false => {
                let shards = (0..shards).map(|index| {
                    let keyspace = REGISTERS;
                    let shard = ShardId { keyspace, index };
                    let from = Bytes::copy_from_slice(&shard.prefix());
                    Some(KeyRange::new(from, Bytes::copy_from_slice(&shard.end()?)))
                });
                (shards.collect::<Option<_>>()?, WHOLE_PAGE)
            }
        };
        Some(Walk {
            start: key.to_owned(),
            ranges,
            order: if range.descending {
                Order::Descending
            } else {
                Order::Ascending
            },
            remaining: range.limit.unwrap_or(usize::MAX),
            page,
            room: page,
            seen: context.clone(),
            context,
        })
    }

    /// Returns the next request, or `None` at the end.
    fn next(&self, level: Level) -> Option<Request> {
        let range = self.ranges.front().filter(|_| self.remaining > 0)?;
        let scan = Scan::new(REGISTERS, range, self.order, self.room.min(self.remaining));
        Some(request(Command::Scan(scan), level, self.context.clone()))
    }

    /// Advances past the returned rows. Returns whether this starts a new page.
    fn advance_past(&mut self, rows: &[ScannedRow], next: Option<&Bytes>, seen: &Context) -> bool {
        self.seen.join(seen);
        match (next, self.ranges.front_mut()) {
            (Some(next), Some(range)) => *range = range.remainder(self.order, next.clone()),
            _ => drop(self.ranges.pop_front()),
        }
        self.remaining = self.remaining.saturating_sub(rows.len());
        self.room = self.room.saturating_sub(rows.len());
        let full = self.room == 0;
        if full {
            self.room = self.page;
        }
        full
    }
}

fn bound<'a>(inclusive: Option<&'a str>, exclusive: Option<&'a str>) -> Bound<&'a [u8]> {
    match (inclusive, exclusive) {
        (Some(sort), _) => Bound::Included(sort.as_bytes()),
        (None, Some(sort)) => Bound::Excluded(sort.as_bytes()),
        (None, None) => Bound::Unbounded,
    }
}

/// Builds a read with a session's context, which may be empty.
fn request(command: Command, level: Level, context: Context) -> Request {
    Request {
        context,
        ..Request::new(command, level, Duration::ZERO)
    }
}

/// Merges another reply into the combined reply. Concurrent requests count only their largest number of round trips.
fn add(sum: &mut Reply, part: &Reply, side_by_side: bool) {
    let (trips, more) = (
        &mut sum.receipt.wan_round_trips,
        part.receipt.wan_round_trips,
    );
    *trips = match side_by_side {
        true => more.max(*trips),
        false => trips.saturating_add(more),
    };
    sum.join(part);
}

/// Returns the element in a row of a set, or of a map field that is a set.
pub(super) fn element(row: &Row) -> Option<Bytes> {
    match is_field(row) {
        true => Some(row.field()?.element),
        false => row.parts()?.element,
    }
}

/// Returns whether a row is a map field. This checks the keyspace, because a set element's name can look like a field.
fn is_field(row: &Row) -> bool {
    let keyspace = keyspaces::numbered(row.shard().keyspace);
    keyspace.is_some_and(|(.., holds)| holds == ValueType::Map)
}

/// Returns the contents of a page, by `KEYSPACE/KEY`.
pub(super) fn page(rows: &[ScannedRow]) -> BTreeMap<String, Held> {
    let mut shown: BTreeMap<String, Held> = BTreeMap::new();
    for row in rows {
        let Some(key) = key_of(&row.row) else {
            continue;
        };
        let held = shown.entry(key).or_default();
        match (&row.found, element(&row.row)) {
            (Found::Member, Some(element)) => held.hold(&String::from_utf8_lossy(&element)),
            (Found::Total(total), _) => held.hold(&total.to_string()),
            (found, _) => *held = self::held(found, &row.etag),
        }
    }
    shown
}

fn held(found: &Found, etag: &Bytes) -> Held {
    let value = match found {
        Found::Value(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        Found::Nothing | Found::Member | Found::Total(_) | Found::Siblings(_) => None,
    };
    Held {
        value,
        etag: clients::etag(etag),
    }
}

/// Returns the `KEYSPACE/KEY` of a row. For an element, this is the key of its set.
pub(super) fn key_of(row: &Row) -> Option<String> {
    let parts = row.parts()?;
    let (space, ..) = keyspaces::numbered(row.shard().keyspace)?;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let partition = text(&parts.partition);
    let sort = match row.field().filter(|_| is_field(row)) {
        Some(field) => keyspaces::field_key(field.field_type, &text(&field.name))?,
        None => text(&parts.sort),
    };
    let behind = if sort.is_empty() { "" } else { "/" };
    Some(format!("{space}/{partition}{behind}{sort}"))
}

#[cfg(test)]
mod tests;
