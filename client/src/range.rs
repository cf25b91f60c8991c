//! Range queries: bounds, order, limits, positions, keys and counts for scans, index queries and set listings.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::RangeSelect;
use hansa_proto::v1::pipe_reply::Body as ReplyBody;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use hansa_proto::v1::range::{Lower, Upper};

use crate::call::Call;
use crate::error::Error;
use crate::key::{Field, Key};
use crate::pages::{Paged, sealed};
use crate::reply::{Members, Page, Receipt, Row};
use crate::scope;
use crate::wire::{self, CallSummary, Decode};

/// The key of one row, without its contents.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RowKey {
    /// The partition key and the sort key.
    pub key: Key,
    /// The element, if the row belongs to a set.
    pub element: Option<Bytes>,
    /// The field, if the row belongs to a map.
    pub field: Option<Field>,
}

/// One page of keys, from [`keys_only`](Call::keys_only) or [`partition_keys`](Call::partition_keys).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Keys {
    /// The keys. A page can be empty even if more pages follow.
    pub rows: Vec<RowKey>,
    /// The token for the next page. Empty on the last page.
    pub next: Bytes,
    /// How the request was served.
    pub receipt: Receipt,
}

impl sealed::Sealed for Keys {}

impl Paged for Keys {
    fn next(&self) -> &Bytes {
        &self.next
    }
}

/// The number of rows or elements in a range.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Count {
    /// The number of rows or elements. It is at most the call's [`limit`](Call::limit).
    pub count: u64,
    /// The combined receipt of all requests.
    pub receipt: Receipt,
}

/// Bounds, order, limit and position.
///
/// The bounds and the order apply to the sort keys of [`query`](crate::Client::query), the field names of
/// [`fields`](crate::Client::fields), and the elements of [`members`](crate::Client::members). A scan of a whole keyspace rejects
/// them. A bound has at most 4096 bytes and compares in byte order. A later lower or upper bound replaces an earlier one. An empty
/// lower bound fails as [`Invalid`](crate::ErrorKind::Invalid). For the bounds of an index query, see [`IndexQuery`](crate::IndexQuery).
///
/// ```no_run
/// # async fn example(client: hansa_client::Client) -> Result<(), hansa_client::Error> {
/// let spring = client.query("orders", "alice").gte("2026-03").lt("2026-06");
/// let newest = spring.clone().descending().limit(10).await?;
/// println!("{:?} of {}", newest.rows, spring.count().await?.count);
/// # Ok(()) }
/// ```
impl<R: Paged> Call<R> {
    /// Sets an inclusive lower bound.
    pub fn gte(self, bound: impl AsRef<[u8]>) -> Call<R> {
        self.with_range(|range| range.lower = Some(Lower::Gte(copied(bound))))
    }

    /// Sets an exclusive lower bound.
    pub fn gt(self, bound: impl AsRef<[u8]>) -> Call<R> {
        self.with_range(|range| range.lower = Some(Lower::Gt(copied(bound))))
    }

    /// Sets an inclusive upper bound.
    pub fn lte(self, bound: impl AsRef<[u8]>) -> Call<R> {
        self.with_range(|range| range.upper = Some(Upper::Lte(copied(bound))))
    }

    /// Sets an exclusive upper bound.
    pub fn lt(self, bound: impl AsRef<[u8]>) -> Call<R> {
        self.with_range(|range| range.upper = Some(Upper::Lt(copied(bound))))
    }

    /// Starts at the upper bound and returns the results in descending order.
    pub fn descending(self) -> Call<R> {
        self.with_range(|range| range.descending = true)
    }

    /// Sets the maximum number of results in all pages together. 0 means no limit.
    ///
    /// One page may hold fewer results even if more exist, so use [`pages`](Call::pages) to get all of them.
    pub fn limit(self, rows: u64) -> Call<R> {
        self.with_range(|range| range.limit = rows)
    }

    /// Starts a scan or an index query after the rows with this key, in the order of the results. The rows need not exist.
    ///
    /// Use this to continue from a row that you have stored instead of a page token. In a [`query`](crate::Client::query), the
    /// partition key must be that of the query. A [page token](Call::page_token) overrides this position. If an index query is sorted
    /// by `order` fields, use [`IndexQuery::start_after`](crate::IndexQuery::start_after).
    pub fn start_after(mut self, key: impl Into<Key>) -> Call<R> {
        let position = Some(wire::start_after(key.into(), Vec::new()));
        match &mut self.body {
            RequestBody::Scan(request) => request.start_after = position,
            RequestBody::QueryIndex(request) => request.start_after = position,
            _ => {
                let message = "only scans and index queries accept `start_after`: use `gt` for the elements of a set";
                return self.rejected(Error::invalid(message).with_field("start_after"));
            }
        }
        self
    }

    /// Limits a [`scan`](crate::Client::scan) or [`scan_prefix`](crate::Client::scan_prefix) to one of `slices` disjoint parts, so
    /// that several readers can share the work.
    ///
    /// `slice` is from 0 to `slices - 1`. A slice consists of whole shards, so `slices` is at most the keyspace's number of shards.
    pub fn slice(mut self, slice: u32, slices: u32) -> Call<R> {
        let message = match &mut self.body {
            RequestBody::Scan(request) if slice < slices => {
                (request.slice, request.slices) = (slice, slices);
                return self;
            }
            RequestBody::Scan(_) => {
                "the slice must be less than the number of slices: slices are numbered from 0"
            }
            _ => "only a scan of a keyspace can have slices: remove `slice`",
        };
        self.rejected(Error::invalid(message).with_field("slice"))
    }

    fn with_range(mut self, change: impl FnOnce(&mut v1::Range)) -> Call<R> {
        let range = match &mut self.body {
            RequestBody::Scan(request) => &mut request.range,
            RequestBody::QueryIndex(request) => &mut request.range,
            RequestBody::Members(request) => &mut request.range,
            _ => return self,
        };
        change(range.get_or_insert_default());
        let checked = scope::check_range(range.as_ref());
        self.checked(checked)
    }

    fn selecting<T>(self, select: RangeSelect, decode: Decode<T>) -> Call<T> {
        self.with_range(|range| range.set_select(select))
            .decoded_by(decode)
    }
}

impl Call<Page> {
    /// Returns the keys of the rows without their contents.
    pub fn keys_only(self) -> Call<Keys> {
        self.selecting(RangeSelect::Keys, keys)
    }

    /// Returns each partition key once, with an empty sort key. The node skips the other rows of a large partition.
    ///
    /// Use this with [`scan`](crate::Client::scan) or [`scan_prefix`](crate::Client::scan_prefix). The keys are sorted only
    /// within each shard.
    pub fn partition_keys(self) -> Call<Keys> {
        self.selecting(RangeSelect::PartitionKeys, keys)
    }

    /// Counts the rows without transferring them. A set, or a set field of a map, has one row per element.
    ///
    /// A long range takes several requests, each with its own deadline. The count is not a snapshot.
    ///
    /// # Errors
    /// The error of the first request that fails; see [`Call`](Call#errors).
    pub async fn count(self) -> Result<Count, Error> {
        add_pages(self.selecting(RangeSelect::Count, counted)).await
    }
}

impl Call<Members> {
    /// Counts the elements without transferring them.
    ///
    /// A large set takes several requests, each with its own deadline. The count is not a snapshot.
    ///
    /// # Errors
    /// The error of the first request that fails; see [`Call`](Call#errors).
    pub async fn count(self) -> Result<Count, Error> {
        add_pages(self.selecting(RangeSelect::Count, counted)).await
    }
}

fn copied(bound: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bound.as_ref())
}

/// The count of one page, and the token for the next page.
type CountedPage = (Count, Bytes);

async fn add_pages(mut call: Call<CountedPage>) -> Result<Count, Error> {
    let (mut sum, mut next) = call.clone().await?;
    while !next.is_empty() {
        wire::set_page_token(&mut call.body, next);
        let (page, after) = call.clone().await?;
        sum = Count {
            count: sum.count + page.count,
            receipt: sum.receipt.join(page.receipt),
        };
        next = after;
    }
    Ok(sum)
}

fn counted(body: ReplyBody, about: CallSummary) -> Option<CountedPage> {
    let (count, next, receipt) = match &body {
        ReplyBody::Scan(reply) => {
            let (count, page) = (reply.count?, wire::page(body, about)?);
            (count, page.next, page.receipt)
        }
        ReplyBody::Members(reply) => {
            let (count, page) = (reply.count?, wire::members(body, about)?);
            (count, page.next, page.receipt)
        }
        _ => return None,
    };
    Some((Count { count, receipt }, next))
}

fn keys(body: ReplyBody, about: CallSummary) -> Option<Keys> {
    let page = wire::unchecked_page(body, about)?;
    let key = |row: Row| RowKey {
        key: row.key,
        element: row.element,
        field: row.field,
    };
    Some(Keys {
        rows: page.rows.into_iter().map(key).collect(),
        next: page.next,
        receipt: page.receipt,
    })
}
