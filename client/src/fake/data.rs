//! The fake cluster's in-memory data, and the request IDs that deduplicate strong writes.

mod batch_write;
mod clear;
mod range;
mod transact;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as Request;

/// Keyspace, partition key, sort key, element.
type RowKey = (String, Bytes, Bytes, Option<Bytes>);

#[derive(Clone, PartialEq, Debug)]
enum RowValue {
    Bytes(Bytes),
    Total(i64),
    /// Reads return 0, and scans omit the row.
    DeletedCounter,
    Member,
}

#[derive(Clone, Debug)]
struct StoredRow {
    content: RowValue,
    version: u64,
    /// Unix time in milliseconds; 0 = never.
    expires_at_ms: u64,
}

/// Unix time in milliseconds.
pub(super) fn now_ms() -> u64 {
    let since = UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// An error with its gRPC code and stable reason.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Rejection {
    pub(super) code: i32,
    pub(super) reason: &'static str,
    pub(super) applied: v1::Applied,
    pub(super) message: &'static str,
    pub(super) etag: Bytes,
    /// For a failed compare-and-set: the row.
    pub(super) current: Option<Box<v1::BatchRow>>,
    pub(super) failed_items: Vec<v1::FailedItem>,
}

impl Rejection {
    pub(super) fn into_error(self) -> v1::Error {
        v1::Error {
            code: self.code,
            reason: self.reason.to_owned(),
            applied: self.applied.into(),
            message: self.message.to_owned(),
            etag: self.etag,
            current: self.current.map(|row| *row),
            failed_items: self.failed_items,
            ..v1::Error::default()
        }
    }
}

fn refused(code: i32, reason: &'static str, message: &'static str) -> Rejection {
    let etag = Bytes::new();
    Rejection {
        code,
        reason,
        applied: v1::Applied::No,
        message,
        etag,
        current: None,
        failed_items: Vec::new(),
    }
}

/// Validates a request ID as a real node does. Rejects an incomplete ID, and a retry whose first
/// attempt had another level or, at levels other than strong, went to another node. `node` and
/// `level` describe this attempt.
pub(super) fn check_request_id(
    id: &v1::RequestId,
    nodes: &[String],
    node: &str,
    level: v1::Level,
) -> Result<(), Rejection> {
    let invalid = |message| Err(refused(3, "INVALID", message));
    if id.session == 0 || id.seq == 0 || id.issued_hlc == 0 {
        return invalid("every part of a request ID must be nonzero");
    }
    if id.attempt == 0 {
        return Ok(());
    }
    if !nodes.contains(&id.first_node) {
        return invalid("a retry must name the node that received the first attempt");
    }
    if or_default(id.first_level()) != level {
        return invalid("a retry must name the level of its first attempt");
    }
    if !matches!(level, v1::Level::Strong | v1::Level::Regional) && id.first_node != node {
        let message =
            "another node received the first attempt, and only that node knows the outcome";
        return Err(Rejection {
            applied: v1::Applied::Maybe,
            ..refused(2, "UNKNOWN_OUTCOME", message)
        });
    }
    Ok(())
}

/// Resolves the default level, which is strong for every keyspace of the fake.
pub(super) fn or_default(level: v1::Level) -> v1::Level {
    match level {
        v1::Level::Unspecified => v1::Level::Strong,
        level => level,
    }
}

#[derive(Debug, Default)]
pub(super) struct FakeStore {
    rows: BTreeMap<RowKey, StoredRow>,
    /// Increases with every write.
    pub(super) version: u64,
    pub(super) executed: u64,
    /// The time to live of keyspaces, in milliseconds.
    pub(super) ttls_ms: BTreeMap<String, u64>,
    /// Replies to writes and the errors of failed transactions, by session and number.
    answered: BTreeMap<(u64, u32), Result<Reply, Rejection>>,
    /// The fencing numbers of strong writes to registers, by etag.
    fences: BTreeMap<Bytes, u64>,
}

fn type_of(keyspace: &str) -> Option<&'static str> {
    match keyspace {
        "profiles" => Some("register"),
        "stock" | "counters" => Some("counter"),
        "carts" => Some("set"),
        _ => None,
    }
}

fn check(keyspace: &str, types: &[&str]) -> Result<(), Rejection> {
    match type_of(keyspace) {
        None => Err(refused(
            5,
            "UNKNOWN_KEYSPACE",
            "the keyspace does not exist",
        )),
        Some(found) if types.contains(&found) => Ok(()),
        Some(_) => Err(refused(
            9,
            "WRONG_TYPE",
            "the operation does not match the keyspace's type",
        )),
    }
}

impl FakeStore {
    /// Executes a request or returns its recorded reply, and sets the reply's header.
    pub(super) fn answer(
        &mut self,
        request: &Request,
        options: &v1::RequestOptions,
        header: &dyn Fn(u64) -> v1::ReplyHeader,
    ) -> Result<Reply, Rejection> {
        if let Request::BatchWrite(batch) = request {
            return self.batch_write(batch, options, header);
        }
        let strong = matches!(options.level(), v1::Level::Strong | v1::Level::Regional);
        let id = options.request_id.as_ref().map(|id| (id.session, id.seq));
        if let Some(known) = id.and_then(|id| self.answered.get(&id)) {
            return transact::recorded(known.clone());
        }
        if strong && matches!(request, Request::Atomic(_)) {
            let message = "atomic supports only levels eventual and session";
            return Err(refused(3, "LEVEL_NOT_SUPPORTED", message));
        }
        let now = now_ms();
        self.rows
            .retain(|_, stored| stored.expires_at_ms == 0 || stored.expires_at_ms > now);
        let mut reply = self.execute(request).inspect_err(|rejection| {
            if let Some(id) = id.filter(|_| !rejection.failed_items.is_empty()) {
                self.answered.insert(id, Err(rejection.clone()));
            }
        })?;
        let mut header = header(self.version);
        if header.level() == v1::Level::Strong {
            header.fence = self.fence_reply(request, &mut reply);
        }
        set_header(&mut reply, header);
        if let Some(id) = id {
            self.answered.insert(id, Ok(reply.clone()));
        }
        Ok(reply)
    }

    /// Returns the fencing number for the header of a strong reply, and sets those of a batch's rows.
    fn fence_reply(&mut self, request: &Request, reply: &mut Reply) -> u64 {
        let is_register = |keyspace: &str| type_of(keyspace) == Some("register");
        match (request, reply) {
            (Request::Delete(r), _) if !is_register(&r.keyspace) => 0,
            (Request::Put(_) | Request::Delete(_) | Request::CompareAndSet(_), _) => {
                self.fences.insert(etag(self.version), self.version);
                self.version
            }
            (_, Reply::Get(row)) => self.fence_of(&row.etag),
            (_, Reply::BatchGet(batch)) => {
                for row in &mut batch.rows {
                    row.fence = self.fence_of(&row.etag);
                }
                0
            }
            _ => 0,
        }
    }

    fn fence_of(&self, etag: &Bytes) -> u64 {
        self.fences.get(etag).copied().unwrap_or(0)
    }

    fn execute(&mut self, request: &Request) -> Result<Reply, Rejection> {
        match request {
            Request::Get(r) => self.get(r),
            Request::Put(r) => {
                check(&r.keyspace, &["register"])?;
                let name = (r.keyspace.clone(), r.key.clone(), r.sort.clone(), None);
                let etag = self.write_register(&name, Some(r.value.clone()), r.ttl_ms, r.keep_ttl);
                Ok(Reply::Put(v1::PutReply { header: None, etag }))
            }
            Request::Delete(r) => {
                check(&r.keyspace, &["register", "counter"])?;
                let name = (r.keyspace.clone(), r.key.clone(), r.sort.clone(), None);
                let counter = type_of(&r.keyspace) == Some("counter");
                let etag = self.write(name, counter.then_some(RowValue::DeletedCounter));
                Ok(Reply::Delete(v1::DeleteReply { header: None, etag }))
            }
            Request::CompareAndSet(r) => self.compare_and_set(r),
            Request::Update(r) => self.update(r),
            Request::Atomic(r) => self.atomic(r),
            Request::Transact(r) => self.transact(r),
            Request::Touch(r) => self.touch(r),
            Request::Clear(r) => self.clear(r),
            Request::Scan(r) if r.start_after.is_some() || r.slices > 1 => Err(refused(
                12,
                "NOT_SERVED",
                "the fake cluster does not support `start_after` or slices: test with a real node",
            )),
            Request::Scan(r) => self.scan(r),
            Request::QueryIndex(_) | Request::Indexes(_) => Err(refused(
                12,
                "NOT_SERVED",
                "the fake cluster does not support indexes: test with a real node",
            )),
            Request::BatchGet(r) => self.batch_get(r),
            Request::BatchWrite(_) => Err(refused(
                13,
                "INTERNAL",
                "a batch must be executed item by item",
            )),
            Request::Members(r) => self.members(r),
            Request::Changes(_) | Request::Pull(_) | Request::Ack(_) | Request::Consumers(_) => {
                Err(refused(
                    12,
                    "NOT_SERVED",
                    "the fake cluster does not support change streams",
                ))
            }
            Request::Overlap(_) => Err(refused(
                12,
                "NOT_SERVED",
                "the fake cluster does not support overlap",
            )),
        }
    }

    fn write(&mut self, name: RowKey, content: Option<RowValue>) -> Bytes {
        self.executed += 1;
        self.version += 1;
        let version = self.version;
        match content {
            Some(content) => {
                let ttl_ms = self.ttls_ms.get(&name.0);
                let stored = StoredRow {
                    content,
                    version,
                    expires_at_ms: ttl_ms.map_or(0, |ttl_ms| now_ms().saturating_add(*ttl_ms)),
                };
                self.rows.insert(name, stored)
            }
            None => self.rows.remove(&name),
        };
        etag(version)
    }

    /// Writes or deletes a register. If `ttl_ms` is 0, the keyspace's time to live applies.
    fn write_register(
        &mut self,
        name: &RowKey,
        value: Option<Bytes>,
        ttl_ms: u64,
        keep_ttl: bool,
    ) -> Bytes {
        let replaced = self.rows.get(name).filter(|_| keep_ttl);
        let kept = replaced.map(|stored| stored.expires_at_ms);
        let requested = (ttl_ms > 0).then(|| now_ms().saturating_add(ttl_ms));
        let etag = self.write(name.clone(), value.map(RowValue::Bytes));
        if let Some(stored) = self.rows.get_mut(name) {
            stored.expires_at_ms = kept.or(requested).unwrap_or(stored.expires_at_ms);
        }
        etag
    }

    fn touch(&mut self, r: &v1::TouchRequest) -> Result<Reply, Rejection> {
        check(&r.keyspace, &["register"])?;
        let requested = Some(r.ttl_ms).filter(|ms| *ms > 0);
        let Some(ttl_ms) = requested.or(self.ttls_ms.get(&r.keyspace).copied()) else {
            let message = "a touch needs a time to live, because the keyspace has none";
            return Err(refused(3, "INVALID", message));
        };
        self.executed += 1;
        let name = (r.keyspace.clone(), r.key.clone(), r.sort.clone(), None);
        let expires_at_ms = self.rows.get_mut(&name).map(|stored| {
            if stored.expires_at_ms > 0 {
                stored.expires_at_ms = stored.expires_at_ms.max(now_ms().saturating_add(ttl_ms));
            }
            stored.expires_at_ms
        });
        Ok(Reply::Touch(v1::TouchReply {
            header: None,
            found: expires_at_ms.is_some(),
            expires_at_ms: expires_at_ms.unwrap_or(0),
        }))
    }

    fn get(&self, r: &v1::GetRequest) -> Result<Reply, Rejection> {
        check(&r.keyspace, &["register", "counter", "set"])?;
        if (type_of(&r.keyspace) == Some("set")) != r.element.is_some() {
            return Err(refused(
                3,
                "INVALID",
                "element: required for sets and not allowed for other types",
            ));
        }
        let name = (
            r.keyspace.clone(),
            r.key.clone(),
            r.sort.clone(),
            r.element.clone(),
        );
        let stored = self.rows.get(&name);
        Ok(Reply::Get(v1::GetReply {
            header: None,
            found: stored.is_some(),
            content: stored.and_then(|stored| match &stored.content {
                RowValue::Bytes(bytes) => Some(v1::get_reply::Content::Value(bytes.clone())),
                RowValue::Total(total) => Some(v1::get_reply::Content::Total(*total)),
                RowValue::DeletedCounter => Some(v1::get_reply::Content::Total(0)),
                RowValue::Member => None,
            }),
            etag: stored
                .map(|stored| etag(stored.version))
                .unwrap_or_default(),
            expires_at_ms: stored.map_or(0, |stored| stored.expires_at_ms),
        }))
    }

    /// A register as a strong read finds it.
    fn register(&self, name: &RowKey) -> v1::BatchRow {
        let found = self.rows.get(name);
        let etag = found.map(|found| etag(found.version)).unwrap_or_default();
        v1::BatchRow {
            found: found.is_some(),
            content: found.and_then(|found| match &found.content {
                RowValue::Bytes(bytes) => Some(v1::batch_row::Content::Value(bytes.clone())),
                _ => None,
            }),
            etag: etag.clone(),
            expires_at_ms: found.map_or(0, |found| found.expires_at_ms),
            fence: self.fence_of(&etag),
        }
    }

    fn compare_and_set(&mut self, r: &v1::CompareAndSetRequest) -> Result<Reply, Rejection> {
        use v1::compare_and_set_request::Expect;
        check(&r.keyspace, &["register"])?;
        let name = (r.keyspace.clone(), r.key.clone(), r.sort.clone(), None);
        let found = self.rows.get(&name);
        let holds = match (&r.expect, found) {
            (Some(Expect::ExpectAbsent(_)), found) => found.is_none(),
            (Some(Expect::ExpectEtag(wanted)), Some(found)) => *wanted == etag(found.version),
            (Some(Expect::ExpectValue(wanted)), Some(found)) => {
                found.content == RowValue::Bytes(wanted.clone())
            }
            _ => false,
        };
        if !holds {
            let etag = found.map(|found| etag(found.version)).unwrap_or_default();
            let message = "the row does not match the condition";
            let refused = refused(10, "CONDITION_FAILED", message);
            let current = Some(Box::new(self.register(&name)));
            return Err(Rejection {
                etag,
                current,
                ..refused
            });
        }
        let etag = self.write_register(&name, r.value.clone(), r.ttl_ms, r.keep_ttl);
        let header = None;
        Ok(Reply::CompareAndSet(v1::CompareAndSetReply {
            header,
            etag,
        }))
    }

    fn update(&mut self, r: &v1::UpdateRequest) -> Result<Reply, Rejection> {
        use v1::update_request::Change;
        let name = |element| (r.keyspace.clone(), r.key.clone(), r.sort.clone(), element);
        let (etag, total) = match &r.change {
            Some(Change::Increment(by)) => {
                check(&r.keyspace, &["counter"])?;
                let before = match self.rows.get(&name(None)).map(|stored| &stored.content) {
                    Some(RowValue::Total(total)) => *total,
                    _ => 0,
                };
                let Some(total) = before.checked_add(*by) else {
                    return Err(refused(11, "OVERFLOW", "the counter would overflow"));
                };
                (
                    self.write(name(None), Some(RowValue::Total(total))),
                    Some(total),
                )
            }
            Some(Change::Add(element)) => {
                check(&r.keyspace, &["set"])?;
                (
                    self.write(name(Some(element.clone())), Some(RowValue::Member)),
                    None,
                )
            }
            Some(Change::Remove(element)) => {
                check(&r.keyspace, &["set"])?;
                (self.write(name(Some(element.clone())), None), None)
            }
            Some(Change::Turn(_)) => {
                return Err(refused(
                    3,
                    "WRONG_TYPE",
                    "the keyspace is not a map keyspace",
                ));
            }
            None => return Err(refused(3, "INVALID", "change: required")),
        };
        Ok(Reply::Update(v1::UpdateReply {
            header: None,
            etag,
            total,
        }))
    }

    /// Applies the changes in order. If one is rejected, the earlier changes are rolled back.
    fn atomic(&mut self, r: &v1::AtomicRequest) -> Result<Reply, Rejection> {
        let (rows, executed) = (self.rows.clone(), self.executed);
        for change in &r.changes {
            let nothing = || refused(3, "INVALID", "changes: each change needs an operation");
            let request = single_request(r, change).ok_or_else(nothing);
            if let Err(refused) = request.and_then(|request| self.execute(&request)) {
                (self.rows, self.executed) = (rows, executed);
                return Err(refused);
            }
        }
        self.executed = executed + 1;
        Ok(Reply::Atomic(v1::AtomicReply::default()))
    }

    fn batch_get(&self, r: &v1::BatchGetRequest) -> Result<Reply, Rejection> {
        check(&r.keyspace, &["register", "counter"])?;
        let row = |key: &v1::BatchKey| {
            let name = (r.keyspace.clone(), key.key.clone(), key.sort.clone(), None);
            let stored = self.rows.get(&name);
            v1::BatchRow {
                fence: 0,
                found: stored.is_some(),
                content: stored.and_then(|stored| match &stored.content {
                    RowValue::Bytes(bytes) => Some(v1::batch_row::Content::Value(bytes.clone())),
                    RowValue::Total(total) => Some(v1::batch_row::Content::Total(*total)),
                    RowValue::DeletedCounter => Some(v1::batch_row::Content::Total(0)),
                    RowValue::Member => None,
                }),
                etag: stored
                    .map(|stored| etag(stored.version))
                    .unwrap_or_default(),
                expires_at_ms: stored.map_or(0, |stored| stored.expires_at_ms),
            }
        };
        Ok(Reply::BatchGet(v1::BatchGetReply {
            header: None,
            rows: r.keys.iter().map(row).collect(),
        }))
    }

    /// The page tokens are row counts.
    fn scan(&self, r: &v1::ScanRequest) -> Result<Reply, Rejection> {
        check(&r.keyspace, &["register", "counter", "set"])?;
        let from = (r.keyspace.clone(), Bytes::new(), Bytes::new(), None);
        let rows = self
            .rows
            .range((Bound::Included(from), Bound::Unbounded))
            .take_while(|(name, _)| name.0 == r.keyspace)
            .filter(|(_, stored)| stored.content != RowValue::DeletedCounter)
            .filter(|(name, _)| r.key.is_empty() || name.1 == r.key)
            .filter(|(name, _)| name.2.starts_with(&r.sort_prefix));
        let row = |(name, stored): (&RowKey, &StoredRow)| v1::ScanRow {
            key: name.1.clone(),
            sort: name.2.clone(),
            element: name.3.clone(),
            field: None,
            content: match &stored.content {
                RowValue::Bytes(bytes) => Some(v1::scan_row::Content::Value(bytes.clone())),
                RowValue::Total(total) => Some(v1::scan_row::Content::Total(*total)),
                RowValue::Member | RowValue::DeletedCounter => None,
            },
            etag: etag(stored.version),
            expires_at_ms: stored.expires_at_ms,
            withheld: false,
        };
        let (rows, count) = range::rows(r, rows.map(row))?;
        let (rows, next_page_token) = page(rows.into_iter(), r.page_size, &r.page_token)?;
        Ok(Reply::Scan(v1::ScanReply {
            range_applied: r.range.is_some(),
            position_applied: false,
            count,
            header: None,
            rows,
            read_permille: if next_page_token.is_empty() { 1000 } else { 0 },
            next_page_token,
        }))
    }

    fn members(&self, r: &v1::MembersRequest) -> Result<Reply, Rejection> {
        check(&r.keyspace, &["set"])?;
        let from = (r.keyspace.clone(), r.key.clone(), r.sort.clone(), None);
        let elements = self
            .rows
            .range((Bound::Included(from), Bound::Unbounded))
            .take_while(|(name, _)| (&name.0, &name.1, &name.2) == (&r.keyspace, &r.key, &r.sort))
            .filter_map(|(name, _)| name.3.clone());
        let (elements, count) = range::elements(r, elements)?;
        let (elements, next_page_token) = page(elements.into_iter(), r.page_size, &r.page_token)?;
        Ok(Reply::Members(v1::MembersReply {
            range_applied: r.range.is_some(),
            count,
            header: None,
            elements,
            next_page_token,
        }))
    }
}

/// Converts one change of an atomic write to a separate request.
fn single_request(r: &v1::AtomicRequest, change: &v1::AtomicChange) -> Option<Request> {
    use v1::atomic_change::Change;
    use v1::update_request::Change as Update;
    let (keyspace, key, sort) = (r.keyspace.clone(), r.key.clone(), change.sort.clone());
    let update = match change.change.clone()? {
        Change::Put(value) => {
            return Some(Request::Put(v1::PutRequest {
                keyspace,
                key,
                sort,
                value,
                options: None,
                ttl_ms: r.ttl_ms,
                keep_ttl: r.keep_ttl,
                context: None,
                field: None,
            }));
        }
        Change::Delete(_) => {
            return Some(Request::Delete(v1::DeleteRequest {
                keyspace,
                key,
                sort,
                options: None,
                context: None,
                field: None,
            }));
        }
        Change::Increment(by) => Update::Increment(by),
        Change::Add(element) => Update::Add(element),
        Change::Remove(element) => Update::Remove(element),
    };
    Some(Request::Update(v1::UpdateRequest {
        keyspace,
        key,
        sort,
        change: Some(update),
        options: None,
        field: None,
    }))
}

fn page<T>(
    rows: impl Iterator<Item = T>,
    size: u32,
    token: &Bytes,
) -> Result<(Vec<T>, Bytes), Rejection> {
    let size = if size == 0 { 100 } else { size as usize };
    let text = str::from_utf8(token).unwrap_or("?");
    let skip = if text.is_empty() {
        Ok(0)
    } else {
        text.parse::<usize>()
    };
    let skip = skip.map_err(|_| refused(3, "INVALID", "page_token: invalid token"))?;
    let mut page: Vec<T> = rows.skip(skip).take(size + 1).collect();
    let more = page.len() > size;
    page.truncate(size);
    let next = if more {
        Bytes::from((skip + size).to_string())
    } else {
        Bytes::new()
    };
    Ok((page, next))
}

fn etag(version: u64) -> Bytes {
    Bytes::copy_from_slice(&version.to_be_bytes())
}

fn set_header(reply: &mut Reply, header: v1::ReplyHeader) {
    let place = match reply {
        Reply::Get(reply) => &mut reply.header,
        Reply::Put(reply) => &mut reply.header,
        Reply::Delete(reply) => &mut reply.header,
        Reply::Touch(reply) => &mut reply.header,
        Reply::Clear(reply) => &mut reply.header,
        Reply::CompareAndSet(reply) => &mut reply.header,
        Reply::Update(reply) => &mut reply.header,
        Reply::Atomic(reply) => &mut reply.header,
        Reply::Transact(reply) => &mut reply.header,
        Reply::Scan(reply) => &mut reply.header,
        Reply::QueryIndex(reply) => &mut reply.header,
        Reply::BatchGet(reply) => &mut reply.header,
        Reply::BatchWrite(reply) => &mut reply.header,
        Reply::Members(reply) => &mut reply.header,
        Reply::Changes(reply) => &mut reply.header,
        Reply::Pull(reply) => &mut reply.header,
        Reply::Ack(reply) => &mut reply.header,
        Reply::Consumers(reply) => &mut reply.header,
        Reply::Overlap(reply) => &mut reply.header,
        Reply::Hello(_) | Reply::Error(_) | Reply::Indexes(_) => return,
    };
    *place = Some(header);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_is_checked_against_its_first_attempt() {
        use v1::Level::{Eventual, Session, Strong, Unspecified};
        let nodes = ["a-1".to_owned(), "b-1".to_owned()];
        let refusal = |first_node: &str, first_level: v1::Level, level| {
            let id = v1::RequestId {
                session: 7,
                seq: 1,
                issued_hlc: 1,
                attempt: 1,
                first_node: first_node.to_owned(),
                first_level: first_level.into(),
            };
            let refused = check_request_id(&id, &nodes, "a-1", level).err()?;
            Some((refused.reason, refused.applied))
        };
        // As in the request itself, an unspecified level means the default level.
        assert_eq!(refusal("a-1", Unspecified, Strong), None);
        assert_eq!(refusal("a-1", Eventual, Eventual), None);
        assert_eq!(refusal("b-1", Strong, Strong), None);
        let invalid = Some(("INVALID", v1::Applied::No));
        assert_eq!(refusal("a-1", Unspecified, Eventual), invalid);
        assert_eq!(refusal("a-1", Eventual, Session), invalid);
        assert_eq!(refusal("c-1", Strong, Strong), invalid);
        assert_eq!(refusal("", Strong, Strong), invalid);
        let unknown = Some(("UNKNOWN_OUTCOME", v1::Applied::Maybe));
        assert_eq!(refusal("b-1", Session, Session), unknown);
    }
}
