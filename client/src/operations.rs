//! The read and write operations that a client and a session have in common.

use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;

use crate::atomic::Atomic;
use crate::batch::BatchItem;
use crate::call::{Call, Caller, Effect};
use crate::client::Client;
use crate::error::batch::BatchWritten;
use crate::etag::Etag;
use crate::index::query::IndexQuery;
use crate::key::Key;
use crate::reply::{Batch, Checked, Contained, Got, Members, Overlap, Page, Touched, Written};
use crate::scope::{self, KeyScope};
use crate::session::Session;
use crate::wire;

/// The condition of a compare-and-set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expect {
    /// The row must be absent.
    Absent,
    /// The row must have this version, taken from an earlier reply or error.
    Etag(Etag),
    /// The row must hold exactly this value (at most 1 MiB).
    Value(Bytes),
}

/// Generates inherent methods, so that applications do not have to import a trait.
macro_rules! operations {
    ($($type:ty),*) => {$(
        /// Read and write operations.
        ///
        /// A keyspace name has 1 to 64 bytes. See [`Key`] for the limits on keys. The server
        /// rejects arguments that are too long and operations that do not match the keyspace's
        /// type. See [`Call`](Call#errors) for the possible errors.
        impl $type {
            /// Reads one row: a register, a counter, a set of siblings, or a distinct-count
            /// estimate.
            ///
            /// Reading an absent row is not an error.
            pub fn get(&self, keyspace: impl Into<String>, key: impl Into<Key>) -> Call<Got> {
                Call::new(self, "get", Effect::Read, get(keyspace, key, None), wire::got)
            }

            /// Like [`get`](Client::get), but the reply omits the value if the row still has the
            /// version `known`.
            pub fn get_unless(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                known: &Etag,
            ) -> Call<Checked> {
                let mut body = get(keyspace, key, None);
                if let Body::Get(request) = &mut body {
                    request.options.get_or_insert_default().unless_etag = known.0.clone();
                }
                Call::new(self, "get_unless", Effect::Read, body, wire::checked)
            }

            /// Writes a register. The value can be empty and can have up to 1 MiB.
            ///
            /// In a multi keyspace, the limit is 64 KiB and the value is added as a sibling of the
            /// existing values. Use [`context`](Call::context) to replace the siblings that you
            /// have read.
            pub fn put(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                value: impl Into<Bytes>,
            ) -> Call<Written> {
                let body = put(keyspace, key, value);
                Call::new(self, "put", Effect::Write, body, wire::written)
            }

            /// Deletes a row. Deleting an absent row is not an error.
            ///
            /// For a counter, this cancels the increments that the write observes, so concurrent
            /// increments survive. A deleted counter reads 0, and scans omit it.
            ///
            /// In a multi keyspace, this deletes the siblings that the serving
            /// node sees, or only the siblings named by [`context`](Call::context).
            pub fn delete(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
            ) -> Call<Written> {
                let body = delete(keyspace, key);
                Call::new(self, "delete", Effect::Write, body, wire::written)
            }

            /// Makes a register live for at least `ttl` from now, or for the keyspace's time to live
            /// if `ttl` is `None`. The value and the etag do not change.
            ///
            /// A touch works at every level. It never restores a deleted row, never overrides a
            /// concurrent put or delete, and never moves the expiry earlier. Touching an absent
            /// row is not an error. The call requires the permission `put`.
            pub fn touch(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                ttl: impl Into<Option<Duration>>,
            ) -> Call<Touched> {
                let Key { partition, sort } = key.into();
                let body = Body::Touch(v1::TouchRequest {
                    keyspace: keyspace.into(),
                    key: partition,
                    sort,
                    ..v1::TouchRequest::default()
                });
                Call::new(self, "touch", Effect::Write, body, wire::touched).with_ttl(ttl.into())
            }

            /// Deletes all rows of a partition key. Rows that are added concurrently survive.
            ///
            /// Use [`sort`](Call::sort) to delete only one set or map, and [`field`](Call::field)
            /// to delete only the elements of one set field. The call requires the permissions
            /// `delete` and `scan`. At level strong, it deletes every row whose strong write was
            /// acknowledged before the call, in any region.
            ///
            /// A clear is not atomic. For a large collection it sends several requests, and the
            /// [`deadline`](Call::deadline) applies to each of them. After an error that reports
            /// [`Maybe`](crate::Applied::Maybe), some rows may have been deleted; call `clear`
            /// again to delete the remaining rows.
            pub fn clear(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Bytes>,
            ) -> Call<crate::reply::Cleared> {
                let key: Bytes = key.into();
                let checked = scope::require("key", &key, "pass the partition key to clear");
                let body = Body::Clear(v1::ClearRequest {
                    keyspace: keyspace.into(),
                    key,
                    ..v1::ClearRequest::default()
                });
                Call::new(self, "clear", Effect::Write, body, wire::cleared).checked(checked)
            }

            /// Compare-and-set: writes or deletes a register if it matches `expect`.
            ///
            /// Pass `Some` to write a value of up to 1 MiB, or `None` to delete the register. The
            /// operation runs only at level strong, which is its default. If the condition fails,
            /// the call returns a [`Conflict`](crate::ErrorKind::Conflict) error.
            pub fn cas(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                expect: Expect,
                value: Option<Bytes>,
            ) -> Call<Written> {
                let body = cas(keyspace, key, expect, value);
                Call::new(self, "cas", Effect::Write, body, wire::written)
            }

            /// Adds `by` to a counter or a quota. `by` may be negative.
            ///
            /// Fails with `OVERFLOW` if the result would not fit in a signed 64-bit integer, and
            /// with `BELOW_ZERO` if a quota would become negative. After an error that reports
            /// [`Maybe`](crate::Applied::Maybe), a new call may count twice; use
            /// [`repeat`](Call::repeat) instead.
            pub fn increment(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                by: i64,
            ) -> Call<Written> {
                let body = update(keyspace, key, v1::update_request::Change::Increment(by));
                Call::new(self, "increment", Effect::Write, body, wire::written)
            }

            /// Adds an element of up to 4096 bytes to a set.
            ///
            /// In a distinct keyspace, this counts the element once, no matter how often it is
            /// added. [`get`](Client::get) returns the estimated number of distinct elements.
            pub fn add(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                element: impl Into<Bytes>,
            ) -> Call<Written> {
                let change = v1::update_request::Change::Add(element.into());
                let body = update(keyspace, key, change);
                Call::new(self, "add", Effect::Write, body, wire::written)
            }

            /// Removes an element from a set. A concurrent add of the same element wins over the
            /// remove.
            pub fn remove(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                element: impl Into<Bytes>,
            ) -> Call<Written> {
                let change = v1::update_request::Change::Remove(element.into());
                let body = update(keyspace, key, change);
                Call::new(self, "remove", Effect::Write, body, wire::written)
            }

            /// Changes several rows of one partition key atomically: either all changes are applied
            /// or none.
            ///
            /// Runs at level eventual or session. In a bundle keyspace it runs at level strong and
            /// can have conditions; a failed condition returns a
            /// [`Conflict`](crate::ErrorKind::Conflict) error. After an error that reports
            /// [`Maybe`](crate::Applied::Maybe), a new call may apply the increments twice; use
            /// [`repeat`](Call::repeat) instead.
            pub fn atomic(&self, keyspace: impl Into<String>, changes: Atomic) -> Call<Written> {
                let body = changes.request(keyspace.into());
                Call::new(self, "atomic", Effect::Write, body, wire::written)
            }

            /// Turns a flag in a map on or off. Select the flag with [`field`](Call::field).
            ///
            /// If one write turns the flag on while another concurrently turns it off, the flag
            /// stays on.
            pub fn turn(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                on: bool,
            ) -> Call<Written> {
                let body = update(keyspace, key, v1::update_request::Change::Turn(on));
                Call::new(self, "turn", Effect::Write, body, wire::written)
            }

            /// Checks whether a set contains an element of up to 4096 bytes.
            pub fn contains(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                element: impl Into<Bytes>,
            ) -> Call<Contained> {
                let body = get(keyspace, key, Some(element.into()));
                Call::new(self, "contains", Effect::Read, body, wire::contained)
            }

            /// Reads 1 to 100 registers or counters from one keyspace.
            ///
            /// Each key is read independently, so the result is not a snapshot. The whole batch
            /// fails if any key is rejected or if the values total more than 3 MiB.
            pub fn batch_get<K: Into<Key>>(
                &self,
                keyspace: impl Into<String>,
                keys: impl IntoIterator<Item = K>,
            ) -> Call<Batch> {
                Call::new(self, "batch_get", Effect::Read, batch(keyspace, keys), wire::batch)
            }

            /// Makes 1 to 1000 independent writes to one keyspace in one request. The items must
            /// total less than 4 MiB, and must change different rows unless they are increments.
            ///
            /// The call succeeds only if every item does. The batch is not atomic: if an item fails,
            /// also on its condition, [`Error::batch`](crate::Error::batch) has the result of each
            /// item. With [`allow_failures`](Call::allow_failures), the call returns those results.
            ///
            /// The client retries the call as it retries a single write, but does not retry failed
            /// items. If any item has a condition, the default level of the batch is strong.
            pub fn batch_write(
                &self,
                keyspace: impl Into<String>,
                items: impl IntoIterator<Item = BatchItem>,
            ) -> Call<BatchWritten> {
                crate::batch::call(self.into(), keyspace.into(), items.into_iter().collect())
            }

            /// Lists the elements of a set.
            ///
            /// Await the call for one page, or use [`pages`](Call::pages) to read all pages.
            pub fn members(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
            ) -> Call<Members> {
                Call::new(self, "members", Effect::Read, members(keyspace, key), wire::members)
            }

            /// Counts the elements that two sets have in common, without revealing the elements.
            /// Runs at level eventual or session.
            ///
            /// `key` and `other_key` are the partition keys of the sets. Fails with `TOO_FEW` if
            /// the count is below `at_least` or below the minimum in the caller's grant (50 by
            /// default).
            pub fn overlap(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Bytes>,
                other_key: impl Into<Bytes>,
                at_least: u32,
            ) -> Call<Overlap> {
                let body = Body::Overlap(v1::OverlapRequest {
                    keyspace: keyspace.into(),
                    key: key.into(),
                    other_key: other_key.into(),
                    at_least,
                    options: None,
                });
                Call::new(self, "overlap", Effect::Read, body, wire::overlap)
            }

            /// Lists the fields of one map.
            ///
            /// The result has one row per field, except that a set field has one row per element.
            /// Await the call for one page, or use [`pages`](Call::pages) to read all pages.
            pub fn fields(&self, keyspace: impl Into<String>, key: impl Into<Key>) -> Call<Page> {
                let key: Key = key.into();
                let checked = scope::check_key(&key.partition);
                let body = scan(keyspace, key, true);
                Call::new(self, "fields", Effect::Read, body, wire::page).checked(checked)
            }

            /// Scans all rows of a keyspace, shard by shard.
            ///
            /// A scan runs at any level, but does not accept [`wishes`](Call::wishes). At level
            /// strong, each page reflects all strong writes that were acknowledged before its
            /// request. A page is not a snapshot at any level.
            ///
            /// Await the call for one page, or use [`pages`](Call::pages) to read all pages.
            pub fn scan(&self, keyspace: impl Into<String>) -> Call<Page> {
                let body = scan(keyspace, Key::default(), false);
                Call::new(self, "scan", Effect::Read, body, wire::page)
            }

            /// Scans the rows whose partition key starts with `prefix`, shard by shard.
            ///
            /// A user whose grant is limited to a key prefix must use this method instead of
            /// [`scan`](Client::scan). An empty prefix fails as [`Invalid`](crate::ErrorKind::Invalid).
            pub fn scan_prefix(&self, keyspace: impl Into<String>, prefix: impl Into<Bytes>) -> Call<Page> {
                let key_prefix: Bytes = prefix.into();
                let checked = scope::check_prefix("key_prefix", &key_prefix);
                let body = Body::Scan(v1::ScanRequest {
                    keyspace: keyspace.into(),
                    key_prefix,
                    ..v1::ScanRequest::default()
                });
                Call::new(self, "scan_prefix", Effect::Read, body, wire::page).checked(checked)
            }

            /// Lists the rows of one partition key in sort key order.
            ///
            /// If `key` is a pair, only rows whose sort key starts with its second part are returned.
            /// [`gte`](Call::gte), [`lt`](Call::lt) and [`descending`](Call::descending) select a range.
            /// An empty partition key or prefix fails as [`Invalid`](crate::ErrorKind::Invalid).
            pub fn query(&self, keyspace: impl Into<String>, key: impl Into<KeyScope>) -> Call<Page> {
                query(self.into(), "query", keyspace.into(), key.into())
            }

            /// Finds rows by fields of their values. See [`IndexQuery`] for an example.
            ///
            /// The rows are sorted by the index's `order` fields. Levels, pages, limits and counts
            /// work as for a [`scan`](Client::scan). The call fails with `UNKNOWN_INDEX` if the
            /// index does not exist, and with the temporary error `INDEX_BUILDING` while no
            /// endpoint can give a complete result.
            pub fn query_index(&self, keyspace: impl Into<String>, query: IndexQuery) -> Call<Page> {
                let checked = query.check();
                let body = query.request(keyspace.into());
                Call::new(self, "query_index", Effect::Read, body, wire::page).checked(checked)
            }

            /// Another name for [`query`](Client::query).
            pub fn scan_key(&self, keyspace: impl Into<String>, key: impl Into<KeyScope>) -> Call<Page> {
                query(self.into(), "scan_key", keyspace.into(), key.into())
            }
        }
    )*};
}

operations!(Client, Session);

fn query(caller: Caller, name: &'static str, keyspace: String, rows: KeyScope) -> Call<Page> {
    let checked = rows.check();
    let body = scan(keyspace, rows.key, false);
    Call::new(caller, name, Effect::Read, body, wire::page).checked(checked)
}

fn get(keyspace: impl Into<String>, key: impl Into<Key>, element: Option<Bytes>) -> Body {
    let Key { partition, sort } = key.into();
    Body::Get(v1::GetRequest {
        keyspace: keyspace.into(),
        key: partition,
        sort,
        element,
        options: None,
        field: None,
    })
}

fn put(keyspace: impl Into<String>, key: impl Into<Key>, value: impl Into<Bytes>) -> Body {
    let Key { partition, sort } = key.into();
    Body::Put(v1::PutRequest {
        keyspace: keyspace.into(),
        key: partition,
        sort,
        value: value.into(),
        options: None,
        ttl_ms: 0,
        keep_ttl: false,
        context: None,
        field: None,
    })
}

fn delete(keyspace: impl Into<String>, key: impl Into<Key>) -> Body {
    let Key { partition, sort } = key.into();
    Body::Delete(v1::DeleteRequest {
        keyspace: keyspace.into(),
        key: partition,
        sort,
        options: None,
        context: None,
        field: None,
    })
}

fn cas(
    keyspace: impl Into<String>,
    key: impl Into<Key>,
    expect: Expect,
    value: Option<Bytes>,
) -> Body {
    use v1::compare_and_set_request::Expect as Wire;
    let Key { partition, sort } = key.into();
    let expect = match expect {
        Expect::Absent => Wire::ExpectAbsent(true),
        Expect::Etag(etag) => Wire::ExpectEtag(etag.0),
        Expect::Value(value) => Wire::ExpectValue(value),
    };
    Body::CompareAndSet(v1::CompareAndSetRequest {
        keyspace: keyspace.into(),
        key: partition,
        sort,
        expect: Some(expect),
        value,
        options: None,
        ttl_ms: 0,
        keep_ttl: false,
        field: None,
    })
}

fn update(
    keyspace: impl Into<String>,
    key: impl Into<Key>,
    change: v1::update_request::Change,
) -> Body {
    let Key { partition, sort } = key.into();
    Body::Update(v1::UpdateRequest {
        keyspace: keyspace.into(),
        key: partition,
        sort,
        change: Some(change),
        options: None,
        field: None,
    })
}

fn batch<K: Into<Key>>(keyspace: impl Into<String>, keys: impl IntoIterator<Item = K>) -> Body {
    let one = |key: K| {
        let Key { partition, sort } = key.into();
        v1::BatchKey {
            key: partition,
            sort,
            element: None,
            field: None,
        }
    };
    Body::BatchGet(v1::BatchGetRequest {
        keyspace: keyspace.into(),
        keys: keys.into_iter().map(one).collect(),
        options: None,
    })
}

fn members(keyspace: impl Into<String>, key: impl Into<Key>) -> Body {
    let Key { partition, sort } = key.into();
    Body::Members(v1::MembersRequest {
        range: None,
        keyspace: keyspace.into(),
        key: partition,
        sort,
        page_size: 0,
        page_token: Bytes::new(),
        options: None,
        field: None,
    })
}

fn scan(keyspace: impl Into<String>, key: impl Into<Key>, whole_sort: bool) -> Body {
    let Key { partition, sort } = key.into();
    Body::Scan(v1::ScanRequest {
        keyspace: keyspace.into(),
        key: partition,
        sort_prefix: sort,
        whole_sort,
        ..v1::ScanRequest::default()
    })
}
