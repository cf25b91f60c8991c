//! Atomic writes to several rows.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::atomic_change::Change;
use hansa_proto::v1::atomic_condition::Expect;
use hansa_proto::v1::pipe_request::Body;

use crate::etag::Etag;

/// A group of changes to rows of one partition key, for [`atomic`](crate::Client::atomic).
///
/// Either all changes are applied or none. A reader that fetches the rows in one page never sees
/// only some of the changes.
///
/// ```no_run
/// # async fn example(client: hansa_client::Client) -> Result<(), hansa_client::Error> {
/// use hansa_client::Atomic;
/// let moved = Atomic::of("anna").put("cash", "90").put("debt", "10").delete("pledge");
/// client.atomic("accounts", moved).await?;
/// # Ok(()) }
/// ```
///
/// In a bundle keyspace, the rows of a partition key form one strongly consistent object of at most
/// 64 KiB. There you can add conditions, and the changes are applied only if all conditions hold:
///
/// ```no_run
/// # async fn example(client: hansa_client::Client) -> Result<(), hansa_client::Error> {
/// use hansa_client::Atomic;
/// let moved = Atomic::of("anna").if_value("cash", "100").put("cash", "90").put("debt", "10");
/// client.atomic("ledgers", moved).await?;
/// # Ok(()) }
/// ```
///
/// A group has 1 to 100 changes, each to a different row. Keys and values can total at most 1 MiB.
/// If the server rejects one change, for example because it does not match the keyspace's type, it
/// rejects the whole group.
#[derive(Clone, PartialEq, Debug)]
#[must_use = "these changes do nothing until they are passed to `atomic`"]
pub struct Atomic {
    partition: Bytes,
    changes: Vec<v1::AtomicChange>,
    conditions: Vec<v1::AtomicCondition>,
    expect_etag: Option<Bytes>,
}

impl Atomic {
    /// Creates an empty group of changes for this partition key.
    pub fn of(partition: impl AsRef<[u8]>) -> Atomic {
        Atomic {
            partition: Bytes::copy_from_slice(partition.as_ref()),
            changes: Vec::new(),
            conditions: Vec::new(),
            expect_etag: None,
        }
    }

    /// Adds the condition that the register at this sort key holds `value`.
    pub fn if_value(self, sort: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Atomic {
        self.only_if(sort, Expect::Value(value.into()))
    }

    /// Adds the condition that the register at this sort key is absent.
    pub fn if_absent(self, sort: impl AsRef<[u8]>) -> Atomic {
        self.only_if(sort, Expect::Absent(true))
    }

    /// Adds the condition that the bundle still has this version. Every read or write of one of the
    /// bundle's registers returns the bundle's version.
    pub fn if_etag(mut self, etag: Etag) -> Atomic {
        self.expect_etag = Some(etag.0);
        self
    }

    fn only_if(mut self, sort: impl AsRef<[u8]>, expect: Expect) -> Atomic {
        self.conditions.push(v1::AtomicCondition {
            sort: Bytes::copy_from_slice(sort.as_ref()),
            expect: Some(expect),
        });
        self
    }

    /// Writes the register at this sort key.
    pub fn put(self, sort: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Atomic {
        self.and(sort, Change::Put(value.into()))
    }

    /// Deletes the register at this sort key. For a counter, cancels the increments that the write
    /// observes.
    pub fn delete(self, sort: impl AsRef<[u8]>) -> Atomic {
        self.and(sort, Change::Delete(true))
    }

    /// Adds `by` to the counter at this sort key. `by` may be negative.
    pub fn increment(self, sort: impl AsRef<[u8]>, by: i64) -> Atomic {
        self.and(sort, Change::Increment(by))
    }

    /// Adds an element of up to 4096 bytes to the set at this sort key. In a distinct keyspace,
    /// counts the element.
    pub fn add(self, sort: impl AsRef<[u8]>, element: impl Into<Bytes>) -> Atomic {
        self.and(sort, Change::Add(element.into()))
    }

    /// Removes an element from the set at this sort key.
    pub fn remove(self, sort: impl AsRef<[u8]>, element: impl Into<Bytes>) -> Atomic {
        self.and(sort, Change::Remove(element.into()))
    }

    fn and(mut self, sort: impl AsRef<[u8]>, change: Change) -> Atomic {
        self.changes.push(v1::AtomicChange {
            sort: Bytes::copy_from_slice(sort.as_ref()),
            change: Some(change),
        });
        self
    }

    pub(crate) fn request(self, keyspace: String) -> Body {
        Body::Atomic(v1::AtomicRequest {
            keyspace,
            key: self.partition,
            changes: self.changes,
            options: None,
            ttl_ms: 0,
            keep_ttl: false,
            conditions: self.conditions,
            expect_etag: self.expect_etag,
        })
    }
}
