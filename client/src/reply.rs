//! Reply types. Every reply carries a [`Receipt`], which reports the guarantee achieved and the cost of the request.
//!
//! This file has the replies to reads and writes. `reply/changes.rs` has the replies for change streams and consumers,
//! and `reply/transact.rs` those for transactions.

mod changes;
mod transact;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Serialize, Serializer};

use crate::consistency::Consistency;
use crate::etag::Etag;
use crate::key::{Field, Key};
use crate::request_ids::RequestId;

pub use changes::{Change, ChangeKind, ChangePage, Cursor, Delivery, Handle, Lost};
pub use transact::{Committed, FailedItem, ItemRow};

/// Describes how a request was served: the guarantees of the reply and the cost of producing it.
///
/// The serialized form is the receipt object in the CLI's JSON output and in test histories. It
/// uses these field names, except that the two durations are called `staleness_ms` and
/// `elapsed_us`. Later versions may add fields but will not change existing ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Receipt {
    /// The consistency level reached. It is never weaker than the requested level.
    pub level: Consistency,
    /// An upper bound on the staleness of the read: the result includes every write that any region
    /// acknowledged longer ago than this.
    ///
    /// Zero for strong reads. `None` if the serving node has not yet heard from every region.
    #[serde(rename = "staleness_ms", serialize_with = "milliseconds")]
    pub staleness: Option<Duration>,
    /// The name of the node that received the request.
    pub served_by: String,
    /// The region of the node that received the request.
    pub served_in: String,
    /// The names of the nodes that took part in the request.
    pub replicas: Vec<String>,
    /// The regions of the nodes that took part, without duplicates.
    pub regions: Vec<String>,
    /// For a write, the regions that had stored it durably when the reply was sent.
    pub durable_regions: Vec<String>,
    /// The number of sequential round trips between regions.
    pub wan_round_trips: u32,
    /// The protocol path that decided a strong operation. `None` at other levels.
    pub path: Option<Path>,
    /// Whether this request folded earlier eventual writes into the strong value.
    pub absorbed: bool,
    /// Whether a concurrent write was merged or overwritten.
    pub merged: bool,
    /// The node that executed the request, if the receiving node forwarded it.
    pub forwarded_to: Option<String>,
    /// For a read with [`wishes`](crate::Call::wishes), the zero-based index of the wish that was
    /// met. For a batch, the highest index among its keys.
    pub wish: Option<u32>,
    /// The reason why each higher-ranked wish was not met. This is an error reason, or `TOO_FAR` if
    /// a majority of regions cannot respond within the wish's time limit.
    pub missed_wishes: Vec<String>,
    /// The serving node's topology epoch.
    pub epoch: u64,
    /// The number of attempts that the client made. It is 1 if the first attempt succeeded.
    pub attempts: u32,
    /// The duration of the call, measured by the client.
    #[serde(rename = "elapsed_us", serialize_with = "microseconds")]
    pub elapsed: Duration,
    /// For a write, the request ID that all attempts carried. `None` for reads and for writes sent
    /// [without a request ID](crate::Call::without_request_id).
    pub request_id: Option<RequestId>,
}

/// The protocol path that decided a strong operation.
///
/// A reply that covers several operations reports the path that comes last in this list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Path {
    /// A read found proof that the newest ballot was already chosen. Takes one round trip between
    /// regions.
    Proven,
    /// A read found a value that was not proven to be chosen, and proposed it again.
    Helped,
    /// The nearest other region executed the operation. Takes one round trip.
    Delegated,
    /// The node was the last to write this key and obtained the promise for its next ballot during
    /// that write, so it skipped the prepare phase. Takes one round trip.
    Repeated,
    /// The key is contended, and another coordinator proposed the operation in a batch with its
    /// own.
    Combined,
    /// The full protocol ran: a majority promised, then a majority accepted. Takes two round trips.
    Prepared,
}

impl Path {
    /// Returns the name used in JSON and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Path::Proven => "proven",
            Path::Helped => "helped",
            Path::Delegated => "delegated",
            Path::Repeated => "repeated",
            Path::Combined => "combined",
            Path::Prepared => "prepared",
        }
    }
}

impl Receipt {
    /// Combines this receipt with the receipt of the next page of the same listing.
    ///
    /// The result has the weaker level, the larger staleness, and the sum of the round trips,
    /// attempts and elapsed times. It names the node that served `page`.
    #[must_use]
    pub fn join(self, page: Receipt) -> Receipt {
        Receipt {
            level: self.level.weaker(page.level),
            // If the staleness of one page is unknown, so is the combined staleness.
            staleness: self.staleness.zip(page.staleness).map(|(a, b)| a.max(b)),
            served_by: page.served_by,
            served_in: page.served_in,
            replicas: union(self.replicas, page.replicas),
            regions: union(self.regions, page.regions),
            durable_regions: union(self.durable_regions, page.durable_regions),
            wan_round_trips: self.wan_round_trips.saturating_add(page.wan_round_trips),
            path: self.path.max(page.path),
            absorbed: self.absorbed || page.absorbed,
            merged: self.merged || page.merged,
            forwarded_to: page.forwarded_to.or(self.forwarded_to),
            // Paged calls do not support ranked preferences.
            wish: None,
            missed_wishes: Vec::new(),
            epoch: self.epoch.max(page.epoch),
            attempts: self.attempts.saturating_add(page.attempts),
            elapsed: self.elapsed.saturating_add(page.elapsed),
            request_id: page.request_id,
        }
    }
}

fn union(mut names: Vec<String>, more: Vec<String>) -> Vec<String> {
    for name in more {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// Saturates at `u64::MAX`.
fn number(time: u128) -> u64 {
    u64::try_from(time).unwrap_or(u64::MAX)
}

fn milliseconds<S: Serializer>(time: &Option<Duration>, to: S) -> Result<S::Ok, S::Error> {
    time.map(|time| number(time.as_millis())).serialize(to)
}

fn microseconds<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
    number(time.as_micros()).serialize(to)
}

/// The contents of a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// The value of a register.
    Bytes(Bytes),
    /// The value of a counter or quota, or the estimated number of distinct elements.
    Total(i64),
    /// The requested element is in the set, or the flag is on.
    Member,
    /// The concurrent values of a row in a multi keyspace. There is at least one value, and there
    /// are no duplicates. A value remains until a writer that has read it replaces it.
    Siblings(Vec<Bytes>),
}

/// The result of reading one row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// The row's contents, or `None` if the row is absent.
    pub value: Option<Value>,
    /// The row's version. Empty if the row was never written.
    pub etag: Etag,
    /// The time at which the value expires, according to the servers' clocks. `None` if the value
    /// never expires or the row is absent.
    pub expires_at: Option<SystemTime>,
}

impl Found {
    /// Returns the value of a register, or the value of a multi row that has exactly one sibling.
    /// Returns `None` otherwise.
    pub fn bytes(&self) -> Option<&Bytes> {
        match &self.value {
            Some(Value::Bytes(bytes)) => Some(bytes),
            Some(Value::Siblings(values)) => Some(values.first()?).filter(|_| values.len() == 1),
            _ => None,
        }
    }

    /// Returns the siblings of a row in a multi keyspace. The slice is empty if the row is absent
    /// or the keyspace has another type.
    pub fn siblings(&self) -> &[Bytes] {
        match &self.value {
            Some(Value::Siblings(values)) => values,
            _ => &[],
        }
    }

    /// Returns the value of a counter, or `None` if it was never written.
    pub fn total(&self) -> Option<i64> {
        match &self.value {
            Some(Value::Total(total)) => Some(*total),
            _ => None,
        }
    }
}

/// The reply to [`get`](crate::Client::get).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Got {
    /// The row's contents, version and expiration time.
    pub found: Found,
    /// How the request was served.
    pub receipt: Receipt,
}

impl Got {
    /// Returns the value of a register, or the value of a multi row that has exactly one sibling.
    /// Returns `None` otherwise.
    pub fn bytes(&self) -> Option<&Bytes> {
        self.found.bytes()
    }

    /// Returns the siblings of a row in a multi keyspace. The slice is empty if the row is absent
    /// or the keyspace has another type.
    pub fn siblings(&self) -> &[Bytes] {
        self.found.siblings()
    }

    /// Returns the value of a counter, or `None` if it was never written.
    pub fn total(&self) -> Option<i64> {
        self.found.total()
    }
}

/// The reply to [`get_unless`](crate::Client::get_unless).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Checked {
    /// The row still has the given version, so its value was not sent.
    Unchanged(Receipt),
    /// The row has changed or is absent.
    Got(Got),
}

/// The reply to a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    /// The row's version immediately after the write. After an [`Atomic`](crate::Atomic) write,
    /// this is the bundle's version in a bundle keyspace and empty in other keyspaces.
    ///
    /// Under a [unique index](crate::IndexSpec::unique), it is empty if a lost message made the
    /// client or the node retry. Read the row at level strong in that case.
    pub etag: Etag,
    /// The counter's value on the serving replica immediately after the write.
    pub total: Option<i64>,
    /// How the request was served.
    pub receipt: Receipt,
}

/// The reply to [`contains`](crate::Client::contains).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Contained {
    /// Whether the element is in the set.
    pub member: bool,
    /// How the request was served.
    pub receipt: Receipt,
}

/// The reply to [`batch_get`](crate::Client::batch_get).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The rows, in the order of the requested keys.
    pub rows: Vec<Found>,
    /// The combined receipt, with the weakest level and the largest staleness of all rows.
    pub receipt: Receipt,
}

/// One row returned by a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// The row's key.
    pub key: Key,
    /// The element, if the row belongs to a set.
    pub element: Option<Bytes>,
    /// The field, if the row belongs to a map.
    pub field: Option<Field>,
    /// The row's contents.
    pub value: Value,
    /// The row's version.
    pub etag: Etag,
    /// The time at which the value expires, according to the servers' clocks. `None` if it never
    /// expires.
    pub expires_at: Option<SystemTime>,
}

/// One page of a scan or of an index query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The rows, in key order within each shard, or in the order of the index. A page can be empty
    /// even if more pages follow.
    pub rows: Vec<Row>,
    /// The token for the next page. Empty on the last page.
    pub next: Bytes,
    /// The scan's progress in thousandths. It advances one shard at a time and is 1000 on the last
    /// page. An index query reports 0 until then.
    pub read_permille: u32,
    /// How the request was served.
    pub receipt: Receipt,
}

/// The reply to [`touch`](crate::Client::touch).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Touched {
    /// False if the row is absent, deleted or expired. Nothing was written then.
    pub found: bool,
    /// The time at which the value now expires, according to the servers' clocks. `None` if the
    /// value never expires or was not found.
    pub expires_at: Option<SystemTime>,
    /// How the request was served.
    pub receipt: Receipt,
}

/// The reply to [`clear`](crate::Client::clear).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Cleared {
    /// The number of rows that were deleted. Each element and each field is a row. A bundle is one
    /// row.
    pub deleted: u64,
    /// How the last request was served.
    pub receipt: Receipt,
}

/// The reply to [`overlap`](crate::Client::overlap).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Overlap {
    /// The number of elements in both sets, rounded down to a multiple of ten.
    pub common: u64,
    /// How the request was served.
    pub receipt: Receipt,
}

/// One page of a set's elements.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members {
    /// The elements, in byte order.
    pub elements: Vec<Bytes>,
    /// The token for the next page. Empty on the last page.
    pub next: Bytes,
    /// How the request was served.
    pub receipt: Receipt,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(level: Consistency, staleness: Option<u64>, region: &str, trips: u32) -> Receipt {
        Receipt {
            level,
            staleness: staleness.map(Duration::from_millis),
            served_by: format!("{region}-1"),
            served_in: region.to_owned(),
            replicas: vec![format!("{region}-1")],
            regions: vec![region.to_owned()],
            durable_regions: Vec::new(),
            wan_round_trips: trips,
            path: (trips > 0).then_some(Path::Proven),
            absorbed: false,
            merged: trips == 0,
            forwarded_to: (trips > 0).then(|| "us-2".to_owned()),
            wish: None,
            missed_wishes: Vec::new(),
            epoch: 1,
            attempts: 1,
            elapsed: Duration::from_millis(2),
            request_id: None,
        }
    }

    #[test]
    fn a_joined_receipt_accounts_for_every_page() {
        use Consistency::{Eventual, Session, Strong};
        let dear = page(Eventual, Some(90), "us", 2);
        let cheap = page(Session, Some(1), "eu", 0);
        for (first, last) in [(&dear, &cheap), (&cheap, &dear)] {
            let whole = first.clone().join(last.clone());
            assert_eq!(whole.level, Eventual);
            assert_eq!(whole.staleness, Some(Duration::from_millis(90)));
            assert_eq!((whole.wan_round_trips, whole.attempts), (2, 2));
            assert_eq!(whole.path, Some(Path::Proven));
            assert_eq!((whole.regions.len(), whole.replicas.len()), (2, 2));
            assert_eq!(whole.served_by, last.served_by);
            assert_eq!(whole.forwarded_to.as_deref(), Some("us-2"));
            assert_eq!(whole.elapsed, Duration::from_millis(4));
            assert!(whole.merged && !whole.absorbed);
        }
        let unknown = page(Strong, None, "eu", 0);
        assert_eq!(cheap.clone().join(unknown).staleness, None);
        let again = dear.clone().join(dear.clone());
        assert_eq!(again.regions, ["us"]);
    }
}
