//! The conditions of an index query, and their values.

use bytes::Bytes;
use hansa_proto::v1;
use hansa_proto::v1::pipe_request::Body;
use hansa_proto::v1::range::{Lower, Upper};

use crate::error::Error;
use crate::key::Key;
use crate::{scope, wire};

/// A value of an indexed field. Strings, bytes and numbers convert to it.
///
/// Write a string without JSON's quotes and escapes, and a `base64` field as base64 text. A number
/// field also accepts a decimal string, which can have more digits than an `f64`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexValue(Bytes);

macro_rules! values {
    ($convert:expr; $($type:ty),*) => {$(
        impl From<$type> for IndexValue {
            fn from(value: $type) -> IndexValue {
                IndexValue($convert(value))
            }
        }
    )*};
}

values!(Bytes::from; String, Vec<u8>, Bytes);
values!(copied; &str, &String, &[u8]);
values!(decimal; i8, i16, i32, i64, i128, isize, u8, u16, u32, u64, u128, usize, f32, f64);

fn copied(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

fn decimal(number: impl ToString) -> Bytes {
    Bytes::from(number.to_string())
}

/// The index and the conditions for [`query_index`](crate::Client::query_index).
///
/// ```no_run
/// use hansa_client::{IndexQuery, IndexSpec, IndexType};
/// # async fn example(client: hansa_client::Client) -> Result<(), hansa_client::Error> {
/// let spec = IndexSpec::new()
///     .match_field("/status", IndexType::String)
///     .order_field("/placed", IndexType::Number);
/// client.create_index("orders", "by-status", &spec).await?;
///
/// // Once the index is ready:
/// let open = IndexQuery::of("by-status").matching("open").gte(1_700_000_000);
/// let mut pages = client.query_index("orders", open).descending().limit(10).pages();
/// while let Some(page) = pages.next().await {
///     println!("{:?}", page?.rows);
/// }
/// # Ok(()) }
/// ```
///
/// The bounds and the prefix apply to the first `order` field that has no value from
/// [`order`](IndexQuery::order). A later lower or upper bound replaces an earlier one. With an
/// empty prefix or lower bound, the query fails as [`Invalid`](crate::ErrorKind::Invalid).
#[derive(Clone, PartialEq, Debug)]
#[must_use]
pub struct IndexQuery {
    request: v1::QueryIndexRequest,
    has_prefix: bool,
}

impl IndexQuery {
    /// Creates a query for all rows of an index.
    ///
    /// If the index has `match` fields, such a query costs as much as a scan, returns the rows in
    /// the order of a scan, and accepts no conditions on `order` fields.
    pub fn of(index: impl Into<String>) -> IndexQuery {
        IndexQuery {
            request: v1::QueryIndexRequest {
                index: index.into(),
                ..v1::QueryIndexRequest::default()
            },
            has_prefix: false,
        }
    }

    /// Requires the next `match` field to have this value. Call it once for each `match` field.
    pub fn matching(mut self, value: impl Into<IndexValue>) -> IndexQuery {
        self.request.r#match.push(value.into().0);
        self
    }

    /// Requires the next `order` field to have this value.
    pub fn order(mut self, value: impl Into<IndexValue>) -> IndexQuery {
        self.request.order.push(value.into().0);
        self
    }

    /// Requires a prefix. A number field does not accept it.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> IndexQuery {
        (self.request.prefix, self.has_prefix) = (copied(prefix), true);
        self
    }

    /// Sets an inclusive lower bound.
    pub fn gte(mut self, bound: impl Into<IndexValue>) -> IndexQuery {
        self.range().lower = Some(Lower::Gte(bound.into().0));
        self
    }

    /// Sets an exclusive lower bound.
    pub fn gt(mut self, bound: impl Into<IndexValue>) -> IndexQuery {
        self.range().lower = Some(Lower::Gt(bound.into().0));
        self
    }

    /// Sets an inclusive upper bound.
    pub fn lte(mut self, bound: impl Into<IndexValue>) -> IndexQuery {
        self.range().upper = Some(Upper::Lte(bound.into().0));
        self
    }

    /// Sets an exclusive upper bound.
    pub fn lt(mut self, bound: impl Into<IndexValue>) -> IndexQuery {
        self.range().upper = Some(Upper::Lt(bound.into().0));
        self
    }

    /// Starts after the row that has this key, and these values in all `order` fields. The row need
    /// not exist. A [page token](crate::Call::page_token) overrides this position.
    ///
    /// If the results are not sorted by `order` fields, use
    /// [`Call::start_after`](crate::Call::start_after), which takes only the key.
    pub fn start_after(
        mut self,
        key: impl Into<Key>,
        order: impl IntoIterator<Item = impl Into<IndexValue>>,
    ) -> IndexQuery {
        let order = order.into_iter().map(|it| it.into().0).collect();
        self.request.start_after = Some(wire::start_after(key.into(), order));
        self
    }

    /// Returns only the duplicates of a [unique](crate::IndexSpec::unique) index: of the rows with
    /// equal `match` fields, all except one. The server rejects a limit, keys only and a count.
    pub fn duplicates(mut self) -> IndexQuery {
        self.request.duplicates = true;
        self
    }

    fn range(&mut self) -> &mut v1::Range {
        self.request.range.get_or_insert_default()
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.has_prefix {
            scope::check_prefix("prefix", &self.request.prefix)?;
        }
        scope::check_range(self.request.range.as_ref())
    }

    pub(crate) fn request(self, keyspace: String) -> Body {
        Body::QueryIndex(v1::QueryIndexRequest {
            keyspace,
            ..self.request
        })
    }
}
