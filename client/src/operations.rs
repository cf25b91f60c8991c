//! The operations, the same for a client and for a session.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;

use crate::atomic::Atomic;
use crate::call::{Call, Effect};
use crate::client::Client;
use crate::etag::Etag;
use crate::key::Key;
use crate::reply::{Batch, Checked, Contained, Got, Members, Overlap, Page, Written};
use crate::session::Session;
use crate::wire;

/// What a compare-and-set must find.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expect {
    /// Nothing.
    Absent,
    /// The version of this etag, as an earlier reply or error told it.
    Etag(Etag),
    /// These bytes, at most 1 MiB.
    Value(Bytes),
}

/// Inherent methods, so that no user has to import a trait to make a call.
macro_rules! operations {
    ($($type:ty),*) => {$(
        /// The operations. The name of a keyspace has 1 to 64 bytes, keys are bounded as
        /// [`Key`] says, and what else is too long or of another type than the keyspace is refused
        /// by the server. What a call can fail with: [errors](Call#errors).
        impl $type {
            /// Reads a register, a counter, siblings, or an estimate of how many different items were added. An absent row is no
            /// error.
            pub fn get(&self, keyspace: impl Into<String>, key: impl Into<Key>) -> Call<Got> {
                Call::new(self, Effect::Read, get(keyspace, key, None), wire::got)
            }

            /// The same, but what the row holds is not sent where it has this version.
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
                Call::new(self, Effect::Read, body, wire::checked)
            }

            /// Writes a register: 0 bytes to 1 MiB. In a multi keyspace, where values have at most 64 KiB, it becomes a sibling
            /// of what is there, and replaces what you have read with [`context`](Call::context).
            pub fn put(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                value: impl Into<Bytes>,
            ) -> Call<Written> {
                let body = put(keyspace, key, value);
                Call::new(self, Effect::Idempotent, body, wire::written)
            }

            /// Deletes a register, or takes off a counter what the write sees of it. Of siblings it deletes those that the
            /// serving node sees, or with [`context`](Call::context) those that you have read. An absent row is no error.
            pub fn delete(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
            ) -> Call<Written> {
                let body = delete(keyspace, key);
                Call::new(self, Effect::Idempotent, body, wire::written)
            }

            /// Writes a register (`Some`, at most 1 MiB) or deletes it (`None`) if it is as expected;
            /// level strong only, and that is what it has unless told otherwise. If it is not as
            /// expected, an error of kind [`Conflict`](crate::ErrorKind::Conflict).
            pub fn cas(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                expect: Expect,
                value: Option<Bytes>,
            ) -> Call<Written> {
                let body = cas(keyspace, key, expect, value);
                Call::new(self, Effect::Once, body, wire::written)
            }

            /// Adds to a counter or a quota; `by` may be negative. Refused with `OVERFLOW` when the counter would
            /// leave 64 bits, and with `BELOW_ZERO` when a quota has less left. Repeated after an error that says
            /// [`Maybe`](crate::Applied::Maybe) it may count twice.
            pub fn increment(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                by: i64,
            ) -> Call<Written> {
                let body = update(keyspace, key, v1::update_request::Change::Increment(by));
                Call::new(self, Effect::Once, body, wire::written)
            }

            /// Adds an element of at most 4096 bytes to a set. In a keyspace of type distinct it counts it, once
            /// however often it is added; [`get`](Client::get) tells about how many there are.
            pub fn add(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                element: impl Into<Bytes>,
            ) -> Call<Written> {
                let change = v1::update_request::Change::Add(element.into());
                let body = update(keyspace, key, change);
                Call::new(self, Effect::Idempotent, body, wire::written)
            }

            /// Removes an element from a set. Adds that this write has not seen survive it.
            pub fn remove(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                element: impl Into<Bytes>,
            ) -> Call<Written> {
                let change = v1::update_request::Change::Remove(element.into());
                let body = update(keyspace, key, change);
                Call::new(self, Effect::Idempotent, body, wire::written)
            }

            /// Changes several rows of one partition key: all of them or none; levels eventual and
            /// session. Registers of a bundle also under conditions, at level strong: one that does not hold is an
            /// error of kind [`Conflict`](crate::ErrorKind::Conflict). Repeated after an error that says [`Maybe`](crate::Applied::Maybe)
            /// its increments may count twice.
            pub fn atomic(&self, keyspace: impl Into<String>, changes: Atomic) -> Call<Written> {
                let (effect, body) = changes.request(keyspace.into());
                Call::new(self, effect, body, wire::written)
            }

            /// Turns a flag on or off: a [`field`](Call::field) of a map. On wins over an off that had not seen it.
            pub fn turn(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                on: bool,
            ) -> Call<Written> {
                let body = update(keyspace, key, v1::update_request::Change::Turn(on));
                Call::new(self, Effect::Idempotent, body, wire::written)
            }

            /// Whether an element of at most 4096 bytes is in a set.
            pub fn contains(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
                element: impl Into<Bytes>,
            ) -> Call<Contained> {
                let body = get(keyspace, key, Some(element.into()));
                Call::new(self, Effect::Read, body, wire::contained)
            }

            /// Reads 1 to 100 registers or counters of one keyspace; each for itself, no snapshot over
            /// them. One refused key refuses all, and so do values that are too large together for
            /// one reply, 3 MiB.
            pub fn batch_get<K: Into<Key>>(
                &self,
                keyspace: impl Into<String>,
                keys: impl IntoIterator<Item = K>,
            ) -> Call<Batch> {
                Call::new(self, Effect::Read, batch(keyspace, keys), wire::batch)
            }

            /// Reads a set's elements; levels eventual and session. Await it for one page, or take
            /// [`pages`](Call::pages).
            pub fn members(
                &self,
                keyspace: impl Into<String>,
                key: impl Into<Key>,
            ) -> Call<Members> {
                Call::new(self, Effect::Read, members(keyspace, key), wire::members)
            }

            /// Counts the elements that the sets of two partition keys share, and tells none of them; levels eventual and session.
            /// `TOO_FEW` below `at_least`, or below what the caller's grant allows: 50 unless it names a number.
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
                Call::new(self, Effect::Read, body, wire::overlap)
            }

            /// Reads the fields of one map, a row for each and for each element of those that are sets; levels eventual and
            /// session. Await it for one page, or take [`pages`](Call::pages).
            pub fn fields(&self, keyspace: impl Into<String>, key: impl Into<Key>) -> Call<Page> {
                let body = scan(keyspace, key, true);
                Call::new(self, Effect::Read, body, wire::page)
            }

            /// Reads all rows of a keyspace, shard by shard; levels eventual and session. Await it
            /// for one page, or take [`pages`](Call::pages).
            pub fn scan(&self, keyspace: impl Into<String>) -> Call<Page> {
                let body = scan(keyspace, Key::default(), false);
                Call::new(self, Effect::Read, body, wire::page)
            }

            /// Reads a page of the rows whose partition keys begin with `prefix`, shard by shard: all that a user may scan whose
            /// grant has a prefix.
            pub fn scan_prefix(&self, keyspace: impl Into<String>, prefix: impl Into<Bytes>) -> Call<Page> {
                let body = Body::Scan(v1::ScanRequest {
                    keyspace: keyspace.into(),
                    key_prefix: prefix.into(),
                    ..v1::ScanRequest::default()
                });
                Call::new(self, Effect::Read, body, wire::page)
            }

            /// Reads the rows of one partition key in order of their sort keys; only those whose
            /// sort key starts with `key`'s. Levels eventual and session.
            pub fn scan_key(&self, keyspace: impl Into<String>, key: impl Into<Key>) -> Call<Page> {
                Call::new(self, Effect::Read, scan(keyspace, key, false), wire::page)
            }
        }
    )*};
}

operations!(Client, Session);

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
        key_prefix: Bytes::new(),
        keyspace: keyspace.into(),
        key: partition,
        sort_prefix: sort,
        page_size: 0,
        page_token: Bytes::new(),
        options: None,
        whole_sort,
    })
}
