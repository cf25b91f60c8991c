//! The items of a batch write, and the checks that need no server.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::batch::ITEMS_MAX;
use hansa_proto::v1;
use hansa_proto::v1::batch_write_item::{Change, Expect};
use hansa_proto::v1::pipe_request::Body;

use crate::call::{Call, Caller, Effect};
use crate::client::TTL_MIN;
use crate::error::Error;
use crate::error::batch::BatchWritten;
use crate::etag::Etag;
use crate::key::{Field, Key};
use crate::wire;

/// The maximum number of items in one [`batch_write`](crate::Client::batch_write).
pub const BATCH_ITEMS_MAX: usize = ITEMS_MAX;

/// One write of a [`batch_write`](crate::Client::batch_write). It has the effect and the limits of
/// the [`Client`](crate::Client) method with the same name.
///
/// A put or a delete can have one condition, which makes it a [`cas`](crate::Client::cas).
#[derive(Clone)]
#[must_use = "an item does nothing until it is sent in a batch"]
pub struct BatchItem {
    message: v1::BatchWriteItem,
    /// A mistake in building the item, which is reported when the batch is awaited.
    flaw: Option<&'static str>,
}

impl fmt::Debug for BatchItem {
    /// Omits the key and the value, to keep them out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchItem").finish_non_exhaustive()
    }
}

impl BatchItem {
    fn new(key: Key, change: Change) -> BatchItem {
        let message = v1::BatchWriteItem {
            key: key.partition,
            sort: key.sort,
            change: Some(change),
            ..v1::BatchWriteItem::default()
        };
        BatchItem {
            message,
            flaw: None,
        }
    }

    /// Writes a register, or adds a sibling in a multi keyspace.
    pub fn put(key: impl Into<Key>, value: impl Into<Bytes>) -> BatchItem {
        BatchItem::new(key.into(), Change::Put(value.into()))
    }

    /// Deletes a row.
    pub fn delete(key: impl Into<Key>) -> BatchItem {
        BatchItem::new(key.into(), Change::Delete(true))
    }

    /// Adds `by`, which may be negative, to a counter or a quota.
    pub fn increment(key: impl Into<Key>, by: i64) -> BatchItem {
        BatchItem::new(key.into(), Change::Increment(by))
    }

    /// Adds an element to a set, or counts it in a distinct keyspace.
    pub fn add(key: impl Into<Key>, element: impl Into<Bytes>) -> BatchItem {
        BatchItem::new(key.into(), Change::Add(element.into()))
    }

    /// Removes an element from a set.
    pub fn remove(key: impl Into<Key>, element: impl Into<Bytes>) -> BatchItem {
        BatchItem::new(key.into(), Change::Remove(element.into()))
    }

    /// Turns a flag on or off. Select the flag with [`field`](BatchItem::field).
    pub fn turn(key: impl Into<Key>, on: bool) -> BatchItem {
        BatchItem::new(key.into(), Change::Turn(on))
    }

    /// Selects a field of the map stored under the key. Required in map keyspaces.
    pub fn field(mut self, field: Field) -> BatchItem {
        self.message.field = Some(wire::field_to_wire(field));
        self
    }

    /// Sets the [time to live](Call::ttl) of the value that a put writes.
    pub fn ttl(mut self, time: Duration) -> BatchItem {
        if time < TTL_MIN {
            self.flaw = Some("has a time to live below the minimum of 1 s");
        }
        // Saturating is safe, because the server rejects any value above its limit.
        self.message.ttl_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self
    }

    /// Makes a put [keep the expiry](Call::keep_ttl) of the value that it replaces.
    pub fn keep_ttl(mut self) -> BatchItem {
        if !matches!(self.message.change, Some(Change::Put(_))) {
            self.flaw = Some("has `keep_ttl`, which only a put accepts");
        }
        self.message.keep_ttl = true;
        self
    }

    /// Names the [siblings](Call::context) that a put or a delete replaces in a multi keyspace.
    pub fn context(mut self, read: Etag) -> BatchItem {
        self.message.context = Some(read.0);
        self
    }

    /// Requires that the row does not have a value.
    pub fn if_absent(self) -> BatchItem {
        self.with_condition(Expect::ExpectAbsent(true))
    }

    /// Requires that the row has this version.
    pub fn if_etag(self, etag: Etag) -> BatchItem {
        self.with_condition(Expect::ExpectEtag(etag.0))
    }

    /// Requires that the row has exactly this value.
    pub fn if_value(self, value: impl Into<Bytes>) -> BatchItem {
        self.with_condition(Expect::ExpectValue(value.into()))
    }

    fn with_condition(mut self, expect: Expect) -> BatchItem {
        if self.message.expect.replace(expect).is_some() {
            self.flaw = Some("has several conditions: keep only one");
        }
        self
    }
}

pub(crate) fn call(caller: Caller, keyspace: String, items: Vec<BatchItem>) -> Call<BatchWritten> {
    let checked = check(&items);
    let items = items.into_iter().map(|it| it.message).collect();
    let body = Body::BatchWrite(v1::BatchWriteRequest {
        keyspace,
        items,
        options: None,
    });
    let mut call = Call::new(
        caller,
        "batch_write",
        Effect::Write,
        body,
        wire::batch_write::written,
    );
    call.check_reply = BatchWritten::require_all;
    call.checked(checked)
}

fn check(items: &[BatchItem]) -> Result<(), Error> {
    let count = items.len();
    if !(1..=ITEMS_MAX).contains(&count) {
        let message = format!(
            "the batch has {count} items, but must have 1 to {ITEMS_MAX}; split larger batches"
        );
        return Err(Error::invalid(message).with_field("items"));
    }
    for (index, item) in items.iter().enumerate() {
        if let Some(flaw) = item.flaw {
            let field = format!("items[{index}]");
            return Err(Error::invalid(format!("{field} {flaw}")).with_field(field));
        }
    }
    Ok(())
}
