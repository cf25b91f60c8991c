//! Decodes the pages of a change stream.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hansa_proto::v1;
use hansa_proto::v1::change::Content;
use hansa_proto::v1::pipe_reply::Body;

use super::{CallSummary, expiry, field, fields, receipt};
use crate::etag::Etag;
use crate::key::Key;
use crate::reply::{Change, ChangeKind, ChangePage, Cursor, Lost, Value};

/// The error reason for a cursor that is older than the node's retained history.
pub(crate) const TOO_OLD: &str = "CURSOR_TOO_OLD";

/// The number of low bits in a clock value that order the values within one millisecond.
pub(crate) const COUNTER_BITS: u32 = 16;

/// Converts a time to Unix milliseconds for a request.
pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn page(body: Body, about: CallSummary) -> Option<ChangePage> {
    let Body::Changes(reply) = body else {
        return None;
    };
    let lost = |it: v1::Lost| {
        Some(Lost {
            region: it.region,
            from: expiry(it.from_ms),
            to: expiry(it.to_ms)?,
        })
    };
    Some(ChangePage {
        changes: reply
            .changes
            .into_iter()
            .map(change)
            .collect::<Option<_>>()?,
        cursor: Cursor(reply.cursor),
        more: reply.more,
        again: reply.again,
        reset: false,
        server_hlc: reply.header.as_ref()?.server_hlc,
        stable: reply.header.as_ref()?.level() == v1::Level::Stable,
        waits_for: reply.waits_for,
        lost: reply.lost.into_iter().map(lost).collect::<Option<_>>()?,
        projection: fields::projection(reply.header.as_ref()),
        receipt: receipt(reply.header, about)?,
    })
}

pub(crate) fn change(change: v1::Change) -> Option<Change> {
    let kind = match change.kind() {
        v1::ChangeKind::Put => ChangeKind::Put,
        v1::ChangeKind::Delete => ChangeKind::Delete,
        v1::ChangeKind::End => ChangeKind::End,
        v1::ChangeKind::Row => ChangeKind::Row,
        v1::ChangeKind::Unspecified => return None,
    };
    let (mut value, mut registers) = (None, Vec::new());
    match change.content {
        Some(Content::Value(bytes)) => value = Some(Value::Bytes(bytes)),
        Some(Content::Total(total)) => value = Some(Value::Total(total)),
        Some(Content::Siblings(it)) => value = Some(Value::Siblings(it.values)),
        Some(Content::Bundle(it)) => {
            registers.extend(it.registers.into_iter().map(|it| (it.sort, it.value)))
        }
        None => {}
    }
    Some(Change {
        kind,
        key: Key {
            partition: change.key,
            sort: change.sort,
        },
        element: change.element,
        field: change.field.and_then(field),
        value,
        withheld: change.withheld,
        registers,
        etag: Etag(change.etag),
        current: change.current,
        expires_at: expiry(change.expires_at_ms),
        written_at: UNIX_EPOCH + Duration::from_millis(change.hlc >> COUNTER_BITS),
        region: change.region,
        transaction_id: Some(change.transaction_id).filter(|id| !id.is_empty()),
    })
}
