//! The meaning of the items of a `BatchWrite`, on which nodes and the SDK must agree.

use crate::v1;
use crate::v1::batch_write_item::{Change, Expect};
use crate::v1::compare_and_set_request::Expect as Condition;
use crate::v1::pipe_request::Body;
use crate::v1::update_request::Change as Update;

/// The most items in one batch.
pub const ITEMS_MAX: usize = 1000;

/// The `session` in the request ID of the item at `position`. Each item needs its own session, because a session can have only one write
/// in flight. The result does not depend on the item's key, so a client that sends many batches uses a bounded number of sessions.
pub fn item_session(batch_session: u64, position: usize) -> u64 {
    // The stride keeps the items of batches with adjacent sessions apart.
    const STRIDE: u64 = 0x9E37_79B9_7F4A_7C15;
    batch_session
        .wrapping_add(STRIDE.wrapping_mul(position as u64))
        .max(1)
}

/// Converts an item to the single request that has the same effect, without options.
///
/// # Errors
/// The name of the field that does not fit the item's change, and a message.
pub fn single_request(
    keyspace: String,
    item: v1::BatchWriteItem,
) -> Result<Body, (&'static str, &'static str)> {
    let v1::BatchWriteItem {
        key,
        sort,
        field,
        change,
        expect,
        ttl_ms,
        context,
        request_session: _,
        keep_ttl,
    } = item;
    let (value, change) = match change {
        Some(Change::Put(value)) => (Some(value), None),
        Some(Change::Delete(true)) => (None, None),
        Some(Change::Increment(amount)) => (None, Some(Update::Increment(amount))),
        Some(Change::Add(element)) => (None, Some(Update::Add(element))),
        Some(Change::Remove(element)) => (None, Some(Update::Remove(element))),
        Some(Change::Turn(on)) => (None, Some(Update::Turn(on))),
        Some(Change::Delete(false)) | None => {
            let message = "an item requires a change; set `put`, `increment`, `add`, `remove` or `turn`, or set `delete` to true";
            return Err(("change", message));
        }
    };
    if ttl_ms > 0 && value.is_none() {
        return Err(("ttl_ms", "only a put accepts a time to live; omit it"));
    }
    if keep_ttl && value.is_none() {
        return Err(("keep_ttl", "only a put accepts `keep_ttl`; omit it"));
    }
    if expect.is_some() && change.is_some() {
        return Err((
            "expect",
            "only a put or a delete accepts a condition; omit it",
        ));
    }
    if context.is_some() && (expect.is_some() || change.is_some()) {
        return Err((
            "context",
            "only a put or a delete without a condition accepts a context; omit it",
        ));
    }
    let expect = expect.map(|it| match it {
        Expect::ExpectAbsent(absent) => Condition::ExpectAbsent(absent),
        Expect::ExpectEtag(etag) => Condition::ExpectEtag(etag),
        Expect::ExpectValue(value) => Condition::ExpectValue(value),
    });
    let options = None;
    Ok(if change.is_some() {
        Body::Update(v1::UpdateRequest {
            keyspace,
            key,
            sort,
            options,
            field,
            change,
        })
    } else if expect.is_some() {
        Body::CompareAndSet(v1::CompareAndSetRequest {
            keyspace,
            key,
            sort,
            value,
            options,
            ttl_ms,
            keep_ttl,
            field,
            expect,
        })
    } else if let Some(value) = value {
        Body::Put(v1::PutRequest {
            keyspace,
            key,
            sort,
            value,
            options,
            ttl_ms,
            keep_ttl,
            context,
            field,
        })
    } else {
        Body::Delete(v1::DeleteRequest {
            keyspace,
            key,
            sort,
            options,
            context,
            field,
        })
    })
}
