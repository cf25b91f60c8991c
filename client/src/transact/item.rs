//! The items of a transaction, and the checks that need no server.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::transact_item::{Change, Expect};

use crate::client::TTL_MIN;
use crate::error::Error;
use crate::etag::Etag;
use crate::key::Key;

/// The maximum number of items in a transaction.
pub(crate) const ITEMS_MAX: usize = 100;

/// Identifies a register, or a register field of a map.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowName {
    pub(crate) keyspace: String,
    pub(crate) key: Key,
    pub(crate) field: Option<Bytes>,
}

/// One row of a [`Transact`](crate::Transact).
///
/// An item needs a condition, a change or [`read`](Item::read), and can have all three. With a
/// second condition or a second change, the transaction fails as
/// [`Invalid`](crate::ErrorKind::Invalid).
#[derive(Clone)]
#[must_use = "an item does nothing until it is added to a transaction"]
pub struct Item {
    pub(crate) name: RowName,
    expect: Option<Expect>,
    /// The expiry that the version in the etag condition must have, in Unix milliseconds, or 0 for any.
    pub(crate) if_expires_at_ms: u64,
    change: Option<Change>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) keeps_ttl: bool,
    pub(super) is_read: bool,
    /// A mistake in building the item, which is reported when the transaction is awaited.
    flaw: Option<&'static str>,
}

impl Item {
    /// Creates an item for the register with this key.
    pub fn new(keyspace: impl Into<String>, key: impl Into<Key>) -> Item {
        Item::named(RowName {
            keyspace: keyspace.into(),
            key: key.into(),
            field: None,
        })
    }

    pub(crate) fn named(name: RowName) -> Item {
        Item {
            name,
            expect: None,
            if_expires_at_ms: 0,
            change: None,
            ttl: None,
            keeps_ttl: false,
            is_read: false,
            flaw: None,
        }
    }

    /// Selects a register field of the map stored under the key. Required in map keyspaces.
    pub fn field(mut self, name: impl AsRef<[u8]>) -> Item {
        self.name.field = Some(Bytes::copy_from_slice(name.as_ref()));
        self
    }

    /// Requires that the row has a value.
    pub fn if_found(self) -> Item {
        self.with_condition(Expect::Found(true))
    }

    /// Requires that the row does not have a value.
    pub fn if_absent(self) -> Item {
        self.with_condition(Expect::Found(false))
    }

    /// Requires that the row has this version.
    pub fn if_etag(self, etag: Etag) -> Item {
        self.with_condition(Expect::Etag(etag.0))
    }

    /// Requires that the row has exactly this value.
    pub fn if_value(self, value: impl Into<Bytes>) -> Item {
        self.with_condition(Expect::Value(value.into()))
    }

    /// Requires that the value is a decimal integer of at least `minimum`. An absent value counts
    /// as 0.
    pub fn if_at_least(self, minimum: i64) -> Item {
        self.with_condition(Expect::AtLeast(minimum))
    }

    /// Writes a value of up to 1 MiB.
    pub fn put(self, value: impl Into<Bytes>) -> Item {
        self.with_change(Change::Put(value.into()))
    }

    /// Deletes the value. Deleting an absent value is not an error.
    pub fn delete(self) -> Item {
        self.with_change(Change::Delete(true))
    }

    /// Adds `by`, which may be negative, to a value that is a decimal integer. An absent value
    /// counts as 0.
    ///
    /// The value keeps its expiry, unless the item has a [`ttl`](Item::ttl). An absent value gets
    /// the keyspace's time to live.
    #[allow(clippy::should_implement_trait, reason = "the protocol's name")]
    pub fn add(self, by: i64) -> Item {
        self.with_change(Change::Add(by))
    }

    /// Sets the [time to live](crate::Call::ttl) of the value that `put` or `add` writes.
    pub fn ttl(mut self, time: Duration) -> Item {
        self.ttl = Some(time);
        self
    }

    /// Makes `put` or `add` [keep the expiry](crate::Call::keep_ttl) of the value that it replaces,
    /// so that [`ttl`](Item::ttl) applies only to an absent value. Without `ttl`, `add` always does so.
    pub fn keep_ttl(mut self) -> Item {
        self.keeps_ttl = true;
        self
    }

    /// Requests the row as it was before the transaction. See
    /// [`Committed::row`](crate::Committed::row).
    pub fn read(mut self) -> Item {
        self.is_read = true;
        self
    }

    fn with_condition(mut self, expect: Expect) -> Item {
        if self.expect.replace(expect).is_some() {
            self.flaw = Some("has several conditions: keep only one");
        }
        self
    }

    fn with_change(mut self, change: Change) -> Item {
        if self.change.replace(change).is_some() {
            self.flaw = Some("has several changes: keep only one of put, delete and add");
        }
        self
    }

    pub(super) fn has_change(&self) -> bool {
        self.change.is_some()
    }

    /// The value that the item puts.
    pub(crate) fn new_value(&self) -> Option<&Bytes> {
        match &self.change {
            Some(Change::Put(value)) => Some(value),
            _ => None,
        }
    }

    fn problem(&self) -> Option<&'static str> {
        self.flaw.or(match (&self.change, self.ttl) {
            (None | Some(Change::Delete(_)), Some(_)) => {
                Some("has a time to live, which only put and add accept")
            }
            (None | Some(Change::Delete(_)), _) if self.keeps_ttl => {
                Some("has `keep_ttl`, which only put and add accept")
            }
            (_, Some(ttl)) if ttl < TTL_MIN => Some("needs a time to live of at least 1 s"),
            (None, _) if self.expect.is_none() && !self.is_read => {
                Some("does nothing: give it a condition, a change or `read`")
            }
            _ => None,
        })
    }

    fn message(&self) -> v1::TransactItem {
        let name = self.name.clone();
        let register = |name| v1::Field {
            of: Some(v1::field::Of::Register(name)),
        };
        v1::TransactItem {
            keyspace: name.keyspace,
            key: name.key.partition,
            sort: name.key.sort,
            field: name.field.map(register),
            expect: self.expect.clone(),
            if_expires_at_ms: self.if_expires_at_ms,
            change: self.change.clone(),
            // Saturating is safe, because the server rejects any value above its limit.
            ttl_ms: u64::try_from(self.ttl.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
            keep_ttl: self.keeps_ttl,
            read: self.is_read,
        }
    }
}

impl fmt::Debug for Item {
    /// Omits the key and the values, to keep them out of logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Item")
            .field("keyspace", &self.name.keyspace)
            .finish_non_exhaustive()
    }
}

/// Checks the number of rows in a transaction.
pub(crate) fn check_count(count: usize) -> Result<(), Error> {
    if (1..=ITEMS_MAX).contains(&count) {
        return Ok(());
    }
    let message = format!("a transaction must have 1 to {ITEMS_MAX} items, not {count}");
    Err(Error::invalid(message).with_field("items"))
}

/// Checks the items and builds their request.
pub(super) fn request(items: &[Item]) -> Result<v1::TransactRequest, Error> {
    check_count(items.len())?;
    let mut positions = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let invalid =
            |message: String| Err(Error::invalid(message).with_field(format!("items[{index}]")));
        if let Some(problem) = item.problem() {
            return invalid(format!("items[{index}] {problem}"));
        }
        if let Some(first) = positions.insert(&item.name, index) {
            return invalid(format!(
                "items[{first}] and items[{index}] name the same row: combine them into one item"
            ));
        }
    }
    Ok(v1::TransactRequest {
        items: items.iter().map(Item::message).collect(),
        options: None,
        function: None,
    })
}
