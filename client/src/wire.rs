//! Converts between the generated protobuf messages and the SDK's own types.
//!
//! This file sets request options, rejects oversized requests before they are sent, and decodes the replies to reads
//! and writes. The remaining conversions are in `wire/`:
//!
//! * `batch_write.rs`: the results of a batch write.
//! * `changes.rs`: pages of a change stream.
//! * `consumers.rs`: replies about named consumers.
//! * `fields.rs`: requests that are limited to some fields.
//! * `indexes.rs`: replies about indexes.
//! * `transact.rs`: the outcomes of transactions.
//! * `unanswered.rs`: the error for requests that a node had not read when it closed the stream.

pub(crate) mod batch_write;
pub(crate) mod changes;
pub(crate) mod consumers;
pub(crate) mod fields;
pub(crate) mod indexes;
pub(crate) mod transact;
pub(crate) mod unanswered;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use hansa_proto::MESSAGE_BYTES_MAX;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use crate::consistency::{Consistency, Wish};
use crate::error::{Applied, Error, ErrorKind};
use crate::etag::Etag;
use crate::key::{Field, Key};
use crate::reply::{
    Batch, Checked, Cleared, Contained, Found, Got, Members, Overlap, Page, Path, Receipt, Row,
    Touched, Value, Written,
};
use crate::request_ids::Unfinished;

/// The maximum length of a value that nodes accept, in bytes.
const VALUE_BYTES_MAX: usize = 1 << 20;

/// The space that a message needs for the options, which are added after the size is checked.
const OPTIONS_BYTES_MAX: usize = 1024;

/// The client-side facts about a finished call.
#[derive(Clone, Debug)]
pub(crate) struct CallSummary {
    pub(crate) attempts: u32,
    pub(crate) elapsed: Duration,
    /// The request ID of a write, with the level and the node of its first attempt.
    pub(crate) named: Option<Unfinished>,
    /// Whether an attempt before the last one may have been applied.
    pub(crate) is_retry: bool,
}

/// Decodes a reply. Returns `None` if the reply does not match the request.
pub(crate) type Decode<R> = fn(ReplyBody, CallSummary) -> Option<R>;

pub(crate) fn level(level: Consistency) -> v1::Level {
    match level {
        Consistency::KeyspaceDefault => v1::Level::Unspecified,
        Consistency::Eventual => v1::Level::Eventual,
        Consistency::REGIONAL => v1::Level::Regional,
        Consistency::Bounded(_) => v1::Level::Bounded,
        Consistency::Session => v1::Level::Session,
        Consistency::Strong => v1::Level::Strong,
    }
}

/// Converts to whole milliseconds, rounding down. Saturating is safe, because the server rejects any value above its
/// limit.
fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

fn max_staleness_ms(level: Consistency) -> u32 {
    match level {
        Consistency::Bounded(bound) if level != Consistency::REGIONAL => milliseconds(bound),
        _ => 0,
    }
}

/// Returns the request options for a consistency level or for ranked preferences.
pub(crate) fn level_options(one: Consistency, wishes: &[Wish]) -> v1::RequestOptions {
    if wishes.is_empty() {
        return v1::RequestOptions {
            level: level(one).into(),
            max_staleness_ms: max_staleness_ms(one),
            ..v1::RequestOptions::default()
        };
    }
    let wish = |wish: &Wish| v1::Wish {
        level: level(wish.level).into(),
        max_staleness_ms: max_staleness_ms(wish.level),
        // 0 would mean no time limit.
        within_ms: wish.within.map_or(0, |time| milliseconds(time).max(1)),
    };
    v1::RequestOptions {
        level: v1::Level::Sla.into(),
        wishes: wishes.iter().map(wish).collect(),
        ..v1::RequestOptions::default()
    }
}

/// Sets the options of a request. The request keeps the fields to which it is limited.
pub(crate) fn set_options(body: &mut RequestBody, mut options: v1::RequestOptions) {
    let place = match body {
        // A change stream has its own levels.
        RequestBody::Changes(request) => {
            options.level = request.options.as_ref().map_or(0, |it| it.level);
            &mut request.options
        }
        RequestBody::Get(request) => {
            if let Some(own) = &request.options {
                options.unless_etag = own.unless_etag.clone();
            }
            &mut request.options
        }
        RequestBody::Put(request) => &mut request.options,
        RequestBody::Delete(request) => &mut request.options,
        RequestBody::Touch(request) => &mut request.options,
        RequestBody::Clear(request) => &mut request.options,
        RequestBody::CompareAndSet(request) => &mut request.options,
        RequestBody::Update(request) => &mut request.options,
        RequestBody::Atomic(request) => &mut request.options,
        RequestBody::Transact(request) => &mut request.options,
        RequestBody::Scan(request) => &mut request.options,
        RequestBody::QueryIndex(request) => &mut request.options,
        RequestBody::BatchGet(request) => &mut request.options,
        RequestBody::BatchWrite(request) => &mut request.options,
        RequestBody::Members(request) => &mut request.options,
        RequestBody::Pull(request) => &mut request.options,
        RequestBody::Ack(request) => &mut request.options,
        // The client treats these requests as strong so that they can be retried anywhere. The level is not sent, because
        // the user does not need a grant for it.
        RequestBody::Consumers(request) => {
            (options.level, options.request_id) = (0, None);
            &mut request.options
        }
        RequestBody::Indexes(request) => {
            (options.level, options.request_id) = (0, None);
            &mut request.options
        }
        RequestBody::Overlap(request) => &mut request.options,
    };
    options.fields = place.take().unwrap_or_default().fields;
    *place = Some(options);
}

/// The keyspace of a request. Empty for a transaction, and for a request that manages consumers.
pub(crate) fn keyspace(body: &RequestBody) -> &str {
    match body {
        RequestBody::Get(request) => &request.keyspace,
        RequestBody::Put(request) => &request.keyspace,
        RequestBody::Delete(request) => &request.keyspace,
        RequestBody::Touch(request) => &request.keyspace,
        RequestBody::Clear(request) => &request.keyspace,
        RequestBody::CompareAndSet(request) => &request.keyspace,
        RequestBody::Update(request) => &request.keyspace,
        RequestBody::Atomic(request) => &request.keyspace,
        RequestBody::Scan(request) => &request.keyspace,
        RequestBody::QueryIndex(request) => &request.keyspace,
        RequestBody::Indexes(request) => &request.keyspace,
        RequestBody::BatchGet(request) => &request.keyspace,
        RequestBody::BatchWrite(request) => &request.keyspace,
        RequestBody::Members(request) => &request.keyspace,
        RequestBody::Changes(request) => &request.keyspace,
        RequestBody::Pull(request) => &request.keyspace,
        RequestBody::Ack(request) => &request.keyspace,
        RequestBody::Overlap(request) => &request.keyspace,
        RequestBody::Consumers(_) | RequestBody::Transact(_) => "",
    }
}

/// The partition key and the sort key of a write to one key. An atomic write has no sort key.
pub(crate) fn written_key(body: &RequestBody) -> Option<(&[u8], &[u8])> {
    match body {
        RequestBody::Put(it) => Some((&it.key[..], &it.sort[..])),
        RequestBody::Delete(it) => Some((&it.key[..], &it.sort[..])),
        RequestBody::Touch(it) => Some((&it.key[..], &it.sort[..])),
        RequestBody::CompareAndSet(it) => Some((&it.key[..], &it.sort[..])),
        RequestBody::Update(it) => Some((&it.key[..], &it.sort[..])),
        RequestBody::Atomic(it) => Some((&it.key[..], &[][..])),
        _ => None,
    }
}

/// Rejects an oversized request before it is sent. An oversized message would end the stream and fail all other calls
/// in flight on it.
pub(crate) fn check_size(body: &RequestBody) -> Result<(), Error> {
    let bytes = body.encoded_len();
    if bytes + OPTIONS_BYTES_MAX <= MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let named = |key: &Bytes, sort: &Bytes, more: [(&'static str, usize); 2]| {
        let [one, other] = more;
        let parts = [("key", key.len()), ("sort", sort.len()), one, other];
        let longest = parts.into_iter().max_by_key(|(_, bytes)| *bytes);
        longest.map_or("key", |(field, _)| field)
    };
    const NOTHING: (&str, usize) = ("", 0);
    let field = match body {
        RequestBody::Put(it) => named(&it.key, &it.sort, [("value", it.value.len()), NOTHING]),
        RequestBody::CompareAndSet(it) => {
            let value = ("value", it.value.as_ref().map_or(0, Bytes::len));
            let expected = match &it.expect {
                Some(v1::compare_and_set_request::Expect::ExpectValue(value)) => value.len(),
                _ => 0,
            };
            named(&it.key, &it.sort, [value, ("expect_value", expected)])
        }
        RequestBody::Update(it) => {
            let change = it.change.as_ref().map_or(0, |change| change.encoded_len());
            named(&it.key, &it.sort, [("change", change), NOTHING])
        }
        RequestBody::Atomic(_) => "changes",
        RequestBody::Transact(_) => {
            let message = format!(
                "the transaction is too large ({bytes} bytes) and was not sent: its items must \
                 total less than 4 MiB"
            );
            return Err(Error::invalid(message).with_field("items"));
        }
        RequestBody::QueryIndex(_) | RequestBody::Indexes(_) => {
            return Err(Error::invalid(format!(
                "the request is too large ({bytes} bytes) and was not sent: an indexed value can \
                 have at most 2048 bytes"
            )));
        }
        RequestBody::BatchGet(_) => "keys",
        RequestBody::BatchWrite(_) => {
            let message = format!(
                "the batch is too large ({bytes} bytes) and was not sent: split it into batches of \
                 less than 4 MiB"
            );
            return Err(Error::invalid(message).with_field("items"));
        }
        RequestBody::Pull(_) | RequestBody::Consumers(_) => "name",
        RequestBody::Ack(_) => "failed",
        RequestBody::Overlap(_) | RequestBody::Clear(_) => "key",
        RequestBody::Get(it) => named(&it.key, &it.sort, [NOTHING; 2]),
        RequestBody::Delete(it) => named(&it.key, &it.sort, [NOTHING; 2]),
        RequestBody::Touch(it) => named(&it.key, &it.sort, [NOTHING; 2]),
        RequestBody::Members(it) => named(&it.key, &it.sort, [NOTHING; 2]),
        RequestBody::Changes(it) => named(&it.key, &it.sort_prefix, [NOTHING; 2]),
        RequestBody::Scan(it) => named(&it.key, &it.sort_prefix, [NOTHING; 2]),
    };
    let message = format!(
        "the request is too large ({bytes} bytes) and was not sent: a value can have at most \
         {VALUE_BYTES_MAX} bytes (field `{field}`)"
    );
    Err(Error::invalid(message).with_field(field))
}

/// Sets the page token of a paged request. A token replaces `start_after`, whose key may be barred from the region of a later page.
pub(crate) fn set_page_token(body: &mut RequestBody, token: Bytes) {
    match body {
        RequestBody::Scan(request) => {
            request.start_after.take_if(|_| !token.is_empty());
            request.page_token = token;
        }
        RequestBody::QueryIndex(request) => {
            request.start_after.take_if(|_| !token.is_empty());
            request.page_token = token;
        }
        RequestBody::Indexes(request) => request.page_token = token,
        RequestBody::Members(request) => request.page_token = token,
        RequestBody::Clear(request) => request.page_token = token,
        _ => {}
    }
}

/// Sets the page size of a paged request.
pub(crate) fn set_page_size(body: &mut RequestBody, size: u32) {
    match body {
        RequestBody::Scan(request) => request.page_size = size,
        RequestBody::QueryIndex(request) => request.page_size = size,
        RequestBody::Members(request) => request.page_size = size,
        _ => {}
    }
}

/// Sets the time to live of a write. Returns false if the request does not support one.
pub(crate) fn set_ttl(body: &mut RequestBody, ttl: Duration) -> bool {
    let place = match body {
        RequestBody::Put(request) => &mut request.ttl_ms,
        RequestBody::Atomic(request) => &mut request.ttl_ms,
        RequestBody::Touch(request) => &mut request.ttl_ms,
        // A delete writes no value that could expire.
        RequestBody::CompareAndSet(request) if request.value.is_some() => &mut request.ttl_ms,
        _ => return false,
    };
    // Saturating is safe, because the server rejects any value above its limit.
    *place = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    true
}

/// Sets the option `keep_ttl`. Returns false if the request does not support it.
pub(crate) fn set_keep_ttl(body: &mut RequestBody) -> bool {
    match body {
        RequestBody::Put(request) => request.keep_ttl = true,
        RequestBody::Atomic(request) => request.keep_ttl = true,
        RequestBody::CompareAndSet(request) if request.value.is_some() => request.keep_ttl = true,
        _ => return false,
    }
    true
}

/// The position after a row whose `order` fields have these values.
pub(crate) fn start_after(key: Key, order: Vec<Bytes>) -> v1::StartAfter {
    v1::StartAfter {
        key: key.partition,
        sort: key.sort,
        order,
    }
}

/// Sets the context of a write to the etag of an earlier read. Returns false if the request does not support a context.
pub(crate) fn set_context(body: &mut RequestBody, read: Etag) -> bool {
    let place = match body {
        RequestBody::Put(request) => &mut request.context,
        RequestBody::Delete(request) => &mut request.context,
        _ => return false,
    };
    *place = Some(read.0);
    true
}

/// Sets the map field of a request. Returns false if the request does not support a field.
pub(crate) fn set_field(body: &mut RequestBody, field: Field) -> bool {
    let place = match body {
        RequestBody::Get(request) => &mut request.field,
        RequestBody::Put(request) => &mut request.field,
        RequestBody::Delete(request) => &mut request.field,
        RequestBody::Touch(request) => &mut request.field,
        RequestBody::Clear(request) => &mut request.field,
        RequestBody::CompareAndSet(request) => &mut request.field,
        RequestBody::Update(request) => &mut request.field,
        RequestBody::Members(request) => &mut request.field,
        _ => return false,
    };
    *place = Some(field_to_wire(field));
    true
}

pub(crate) fn field_to_wire(field: Field) -> v1::Field {
    use v1::field::Of;
    let of = match field {
        Field::Register(name) => Of::Register(name),
        Field::Counter(name) => Of::Counter(name),
        Field::Set(name) => Of::Set(name),
        Field::Flag(name) => Of::Flag(name),
    };
    v1::Field { of: Some(of) }
}

fn field(field: v1::Field) -> Option<Field> {
    use v1::field::Of;
    Some(match field.of? {
        Of::Register(name) => Field::Register(name),
        Of::Counter(name) => Field::Counter(name),
        Of::Set(name) => Field::Set(name),
        Of::Flag(name) => Field::Flag(name),
    })
}

/// Decodes the expiration time of a value. 0 means that it never expires.
fn expiry(expires_at_ms: u64) -> Option<SystemTime> {
    let after = Duration::from_millis(expires_at_ms);
    UNIX_EPOCH.checked_add(after).filter(|_| expires_at_ms > 0)
}

/// The header of a successful reply.
pub(crate) fn header(body: &ReplyBody) -> Option<&v1::ReplyHeader> {
    match body {
        ReplyBody::Get(reply) => reply.header.as_ref(),
        ReplyBody::Put(reply) => reply.header.as_ref(),
        ReplyBody::Delete(reply) => reply.header.as_ref(),
        ReplyBody::Touch(reply) => reply.header.as_ref(),
        ReplyBody::Clear(reply) => reply.header.as_ref(),
        ReplyBody::CompareAndSet(reply) => reply.header.as_ref(),
        ReplyBody::Update(reply) => reply.header.as_ref(),
        ReplyBody::Atomic(reply) => reply.header.as_ref(),
        ReplyBody::Transact(reply) => reply.header.as_ref(),
        ReplyBody::Scan(reply) => reply.header.as_ref(),
        ReplyBody::QueryIndex(reply) => reply.header.as_ref(),
        ReplyBody::BatchGet(reply) => reply.header.as_ref(),
        ReplyBody::BatchWrite(reply) => reply.header.as_ref(),
        ReplyBody::Members(reply) => reply.header.as_ref(),
        ReplyBody::Changes(reply) => reply.header.as_ref(),
        ReplyBody::Pull(reply) => reply.header.as_ref(),
        ReplyBody::Ack(reply) => reply.header.as_ref(),
        ReplyBody::Consumers(reply) => reply.header.as_ref(),
        ReplyBody::Overlap(reply) => reply.header.as_ref(),
        ReplyBody::Hello(_) | ReplyBody::Error(_) | ReplyBody::Indexes(_) => None,
    }
}

/// Returns the server clock value in a reply, or 0 if there is none.
pub(crate) fn server_hlc(body: &ReplyBody) -> u64 {
    match body {
        ReplyBody::Error(refusal) => refusal.server_hlc,
        _ => header(body).map_or(0, |header| header.server_hlc),
    }
}

/// Decodes a server error. A write's outcome is unknown unless the error states it. A read never applies anything.
pub(crate) fn error(refusal: v1::Error, is_read: bool) -> Error {
    let applied = match refusal.applied() {
        _ if is_read => Applied::No,
        v1::Applied::No => Applied::No,
        v1::Applied::Maybe | v1::Applied::Unspecified => Applied::Maybe,
    };
    let code = refusal.code.unsigned_abs();
    let kind = ErrorKind::of_server_error(code, &refusal.reason, applied);
    let hint = match refusal.retry_after_ms {
        0 => None,
        ms => Some(Duration::from_millis(ms.into())),
    };
    let message = match refusal.field.as_str() {
        "" => refusal.message,
        field if refusal.message.contains(field) => refusal.message,
        field => format!("{} (field `{field}`)", refusal.message),
    };
    let failed_items = refusal.failed_items.into_iter().map(transact::failed_item);
    Error::new(kind, applied, refusal.reason, message)
        .with_field(refusal.field)
        .with_regions(refusal.regions)
        .with_restored_to_ms(refusal.restored_to_ms)
        .with_etag(Etag(refusal.etag))
        .with_current(refusal.current.map(|row| (row.fence, found(row))))
        .with_failed_items(failed_items.collect())
        .with_session_token(refusal.session_token)
        .with_retry_after(hint)
}

fn receipt(header: Option<v1::ReplyHeader>, about: CallSummary) -> Option<Receipt> {
    let header = header?;
    let level = header.level();
    let receipt = header.receipt.unwrap_or_default();
    let staleness = receipt.staleness_ms.map(Duration::from_millis);
    let level = match level {
        v1::Level::Eventual | v1::Level::Stable => Consistency::Eventual,
        v1::Level::Bounded => Consistency::Bounded(staleness.unwrap_or(Duration::MAX)),
        v1::Level::Session => Consistency::Session,
        v1::Level::Strong => Consistency::Strong,
        v1::Level::Regional => Consistency::REGIONAL,
        _ => Consistency::KeyspaceDefault,
    };
    let path = path(receipt.path());
    Some(Receipt {
        level,
        staleness,
        served_by: receipt.served_by,
        served_in: receipt.served_in,
        replicas: receipt.replicas,
        regions: receipt.regions,
        durable_regions: receipt.durable_regions,
        wan_round_trips: receipt.wan_round_trips,
        path,
        absorbed: receipt.absorbed,
        merged: receipt.merged,
        forwarded_to: Some(receipt.forwarded_to).filter(|node| !node.is_empty()),
        wish: receipt.wish,
        missed_wishes: receipt.missed_wishes,
        epoch: header.epoch,
        attempts: about.attempts,
        elapsed: about.elapsed,
        request_id: about.named.map(|it| it.id),
    })
}

fn path(path: v1::Path) -> Option<Path> {
    match path {
        v1::Path::Unspecified => None,
        v1::Path::Proven => Some(Path::Proven),
        v1::Path::Helped => Some(Path::Helped),
        v1::Path::Delegated => Some(Path::Delegated),
        v1::Path::Combined => Some(Path::Combined),
        v1::Path::Repeated => Some(Path::Repeated),
        v1::Path::Prepared => Some(Path::Prepared),
    }
}

pub(crate) fn got(body: ReplyBody, about: CallSummary) -> Option<Got> {
    let ReplyBody::Get(reply) = body else {
        return None;
    };
    let value = reply.content.map(|content| match content {
        v1::get_reply::Content::Value(bytes) => Value::Bytes(bytes),
        v1::get_reply::Content::Total(total) => Value::Total(total),
        v1::get_reply::Content::Siblings(siblings) => Value::Siblings(siblings.values),
    });
    Some(Got {
        found: Found {
            value: reply.found.then(|| value.unwrap_or(Value::Member)),
            etag: Etag(reply.etag),
            expires_at: expiry(reply.expires_at_ms),
        },
        receipt: receipt(reply.header, about)?,
    })
}

pub(crate) fn checked(body: ReplyBody, about: CallSummary) -> Option<Checked> {
    let is_known = matches!(&body, ReplyBody::Get(it) if it.found && it.content.is_none());
    let got = got(body, about)?;
    Some(match is_known {
        true => Checked::Unchanged(got.receipt),
        false => Checked::Got(got),
    })
}

pub(crate) fn touched(body: ReplyBody, about: CallSummary) -> Option<Touched> {
    let ReplyBody::Touch(reply) = body else {
        return None;
    };
    Some(Touched {
        found: reply.found,
        expires_at: expiry(reply.expires_at_ms),
        receipt: receipt(reply.header, about)?,
    })
}

pub(crate) fn cleared(body: ReplyBody, about: CallSummary) -> Option<Cleared> {
    let ReplyBody::Clear(reply) = body else {
        return None;
    };
    Some(Cleared {
        deleted: reply.deleted,
        receipt: receipt(reply.header, about)?,
    })
}

pub(crate) fn overlap(body: ReplyBody, about: CallSummary) -> Option<Overlap> {
    let ReplyBody::Overlap(reply) = body else {
        return None;
    };
    Some(Overlap {
        common: reply.common,
        receipt: receipt(reply.header, about)?,
    })
}

pub(crate) fn contained(body: ReplyBody, about: CallSummary) -> Option<Contained> {
    let got = got(body, about)?;
    Some(Contained {
        member: got.found.value.is_some(),
        receipt: got.receipt,
    })
}

pub(crate) fn written(body: ReplyBody, about: CallSummary) -> Option<Written> {
    let (header, etag, total) = match body {
        ReplyBody::Put(reply) => (reply.header, reply.etag, None),
        ReplyBody::Delete(reply) => (reply.header, reply.etag, None),
        ReplyBody::CompareAndSet(reply) => (reply.header, reply.etag, None),
        ReplyBody::Update(reply) => (reply.header, reply.etag, reply.total),
        ReplyBody::Atomic(reply) => (reply.header, reply.etag, None),
        _ => return None,
    };
    Some(Written {
        etag: Etag(etag),
        total,
        receipt: receipt(header, about)?,
    })
}

fn found(row: v1::BatchRow) -> Found {
    let value = row.content.map(|content| match content {
        v1::batch_row::Content::Value(bytes) => Value::Bytes(bytes),
        v1::batch_row::Content::Total(total) => Value::Total(total),
        v1::batch_row::Content::Siblings(siblings) => Value::Siblings(siblings.values),
    });
    Found {
        value: row.found.then(|| value.unwrap_or(Value::Member)),
        etag: Etag(row.etag),
        expires_at: expiry(row.expires_at_ms),
    }
}

pub(crate) fn batch(body: ReplyBody, about: CallSummary) -> Option<Batch> {
    let ReplyBody::BatchGet(reply) = body else {
        return None;
    };
    Some(Batch {
        rows: reply.rows.into_iter().map(found).collect(),
        receipt: receipt(reply.header, about)?,
    })
}

/// Also returns `None` if a value is withheld, because a [`Row`] cannot represent that.
pub(crate) fn page(body: ReplyBody, about: CallSummary) -> Option<Page> {
    match fields::has_withheld_row(&body) {
        true => None,
        false => unchecked_page(body, about),
    }
}

/// Decodes a withheld value as [`Value::Member`], which the caller must discard.
pub(crate) fn unchecked_page(body: ReplyBody, about: CallSummary) -> Option<Page> {
    let ReplyBody::Scan(reply) = body else {
        return None;
    };
    let row = |row: v1::ScanRow| Row {
        key: Key {
            partition: row.key,
            sort: row.sort,
        },
        element: row.element,
        field: row.field.and_then(field),
        value: match row.content {
            Some(v1::scan_row::Content::Value(bytes)) => Value::Bytes(bytes),
            Some(v1::scan_row::Content::Total(total)) => Value::Total(total),
            Some(v1::scan_row::Content::Siblings(siblings)) => Value::Siblings(siblings.values),
            None => Value::Member,
        },
        etag: Etag(row.etag),
        expires_at: expiry(row.expires_at_ms),
    };
    Some(Page {
        rows: reply.rows.into_iter().map(row).collect(),
        next: reply.next_page_token,
        read_permille: reply.read_permille,
        receipt: receipt(reply.header, about)?,
    })
}

pub(crate) fn members(body: ReplyBody, about: CallSummary) -> Option<Members> {
    let ReplyBody::Members(reply) = body else {
        return None;
    };
    Some(Members {
        elements: reply.elements,
        next: reply.next_page_token,
        receipt: receipt(reply.header, about)?,
    })
}
