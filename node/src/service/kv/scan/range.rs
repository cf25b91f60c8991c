//! Validates the `Range` of a request, and translates the request into the storage keys that it covers.

use std::ops::{Bound, RangeBounds};

use bytes::{BufMut, Bytes, BytesMut};
use hansa_consistency::key::{
    Bounds, KeyRange, KeyspaceId, Order, ShardId, key_prefix, prefix_end,
};
use hansa_consistency::limits::KEY_BYTES_MAX;
use hansa_consistency::request::usage;
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use hansa_proto::v1::RangeSelect;
use hansa_proto::v1::range::{Lower, Upper};

use crate::failure::Failure;
use crate::wire::Target;

/// The row limit of a query that does not set a limit.
pub(super) const UNLIMITED: u64 = u64::MAX;

pub(super) const UNBOUNDED: Bounds<'static> = (Bound::Unbounded, Bound::Unbounded);

/// The ranges of storage keys that a scan reads one after the other, each within one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Extent {
    /// Rows of one partition key.
    Key(KeyRange),
    /// One range for each shard of a keyspace, which covers the partition keys that start with `prefix`.
    Keyspace {
        id: KeyspaceId,
        shards: u16,
        prefix: Bytes,
    },
}

impl Extent {
    /// The range with this index, or `None` after the last range.
    pub(super) fn range(&self, index: u16) -> Option<KeyRange> {
        match self {
            Extent::Key(range) => (index == 0).then(|| range.clone()),
            Extent::Keyspace { id, shards, prefix } => {
                let shard = ShardId {
                    keyspace: *id,
                    index,
                };
                let from = key_prefix(shard, prefix);
                let to = match prefix.is_empty() {
                    true => Bytes::copy_from_slice(&shard.end()?),
                    false => prefix_end(&from)?,
                };
                (index < *shards).then(|| KeyRange::new(from, to))
            }
        }
    }

    /// The fraction of the ranges that precede the one with this index, in thousandths.
    pub(super) fn permille_before(&self, index: u16) -> u32 {
        match self {
            Extent::Key(_) => 0,
            Extent::Keyspace { shards, .. } => u32::from(index) * 1000 / u32::from(*shards).max(1),
        }
    }
}

/// A validated request for rows or elements.
#[derive(Clone, Debug)]
pub(super) struct Query<'a> {
    pub(super) extent: Extent,
    pub(super) order: Order,
    pub(super) select: RangeSelect,
    /// The maximum number of rows in all pages together.
    pub(super) limit: u64,
    /// Whether the request has a `Range`.
    pub(super) has_range: bool,
    /// Whether encrypted values are decrypted, which also removes the rows whose encryption key was destroyed by an erasure.
    pub(super) decrypts: bool,
    /// Together with `sort_bounds`, selects the requested registers of a *bundle*, which stores all registers of a partition key in one
    /// row. A range of storage keys cannot select within that row.
    sort_prefix: &'a [u8],
    sort_bounds: Bounds<'a>,
}

impl<'a> Query<'a> {
    pub(super) fn of_scan(
        target: Target,
        request: &'a v1::ScanRequest,
    ) -> Result<Query<'a>, Failure> {
        let bounds = bounds(request.range.as_ref())?;
        let sort = &request.sort_prefix[..];
        let sort_bounds = match request.whole_sort {
            true => (Bound::Included(sort), Bound::Included(sort)),
            false => bounds,
        };
        Ok(Query {
            sort_prefix: sort,
            sort_bounds,
            ..Query::new(
                scan_extent(target, request, bounds)?,
                request.range.as_ref(),
            )?
        })
    }

    pub(super) fn of_members(
        target: Target,
        request: &v1::MembersRequest,
    ) -> Result<Query<'a>, Failure> {
        let (key, sort, field) = (&request.key, &request.sort, request.field.as_ref());
        let set = match target.policy.value_type {
            ValueType::Map => target.row(key, sort, Some(&[]), field)?,
            ValueType::Set if field.is_none() => target.any_row(key, sort, None)?,
            other => return Err(Failure::wrong_type("keyspace", usage(other))),
        };
        let elements = KeyRange::elements(&set, bounds(request.range.as_ref())?);
        Query::new(Extent::Key(elements), request.range.as_ref())
    }

    pub(super) fn new(extent: Extent, range: Option<&v1::Range>) -> Result<Query<'a>, Failure> {
        let select = RangeSelect::try_from(range.map_or(0, |it| it.select)).map_err(|_| {
            Failure::invalid(
                "range.select",
                "the value is unknown; omit it, or select keys, count or partition_keys",
            )
        })?;
        let descending = range.is_some_and(|it| it.descending);
        match extent {
            Extent::Key(_) if select == RangeSelect::PartitionKeys => {
                let message = "only a scan without `key` can list partition keys; use `key_prefix` to narrow the list";
                return Err(Failure::invalid("range.select", message));
            }
            Extent::Keyspace { .. } if descending => return Err(requires_key()),
            _ => {}
        }
        let limit = range.map(|it| it.limit).filter(|it| *it > 0);
        Ok(Query {
            extent,
            order: if descending {
                Order::Descending
            } else {
                Order::Ascending
            },
            select,
            limit: limit.unwrap_or(UNLIMITED),
            has_range: range.is_some(),
            decrypts: true,
            sort_prefix: b"",
            sort_bounds: UNBOUNDED,
        })
    }

    /// Whether the query includes a register of a bundle.
    pub(super) fn includes_register(&self, sort: &[u8]) -> bool {
        sort.starts_with(self.sort_prefix) && RangeBounds::<[u8]>::contains(&self.sort_bounds, sort)
    }

    /// A hash that ties page tokens to this query. For scans without a `Range`, the hash must stay the same across releases, so that
    /// such a scan can continue on a node of an earlier release.
    pub(super) fn seed(&self) -> u64 {
        let mut name = BytesMut::new();
        if let Some(range) = self.extent.range(0) {
            name.put_slice(range.start());
            name.put_slice(range.end());
        }
        let is_keyspace = u8::from(matches!(self.extent, Extent::Keyspace { .. }));
        let descends = u8::from(self.order.is_descending());
        name.put_u8(is_keyspace | (descends << 1) | ((self.select as u8) << 2));
        xxhash_rust::xxh3::xxh3_64(&name)
    }
}

fn bounds(range: Option<&v1::Range>) -> Result<Bounds<'_>, Failure> {
    let lower = match range.and_then(|it| it.lower.as_ref()) {
        None => Bound::Unbounded,
        Some(Lower::Gte(bound)) => Bound::Included(checked("range.gte", bound)?),
        Some(Lower::Gt(bound)) => Bound::Excluded(checked("range.gt", bound)?),
    };
    let upper = match range.and_then(|it| it.upper.as_ref()) {
        None => Bound::Unbounded,
        Some(Upper::Lte(bound)) => Bound::Included(checked("range.lte", bound)?),
        Some(Upper::Lt(bound)) => Bound::Excluded(checked("range.lt", bound)?),
    };
    Ok((lower, upper))
}

fn checked<'a>(field: &'static str, bound: &'a [u8]) -> Result<&'a [u8], Failure> {
    if bound.len() > KEY_BYTES_MAX {
        let bytes = bound.len();
        let message = format!(
            "the bound is {bytes} bytes long, but at most {KEY_BYTES_MAX} bytes are allowed"
        );
        return Err(Failure::invalid(field, message));
    }
    Ok(bound)
}

fn requires_key() -> Failure {
    let message = "bounds and descending order require a partition key, because rows are ordered only \
                   within one partition key; set `key`, or use `key_prefix` to narrow the scan";
    Failure::invalid("range", message)
}

fn scan_extent(
    target: Target,
    request: &v1::ScanRequest,
    bounds: Bounds<'_>,
) -> Result<Extent, Failure> {
    let (key, sort) = (&request.key, &request.sort_prefix);
    if !request.key_prefix.is_empty() {
        if !key.is_empty() {
            return Err(Failure::invalid(
                "key_prefix",
                "`key` and `key_prefix` cannot be combined; set only one of them",
            ));
        }
        target
            .any_row(&request.key_prefix, b"", None)
            .map_err(|it| it.at("key_prefix"))?;
    }
    let value_type = target.policy.value_type;
    let is_collection = matches!(value_type, ValueType::Map | ValueType::Set);
    if request.whole_sort && !is_collection && bounds != UNBOUNDED {
        let message = "with `whole_sort`, bounds apply to the fields of a map or the elements of a set, but \
                       this keyspace has another type; omit `whole_sort` to apply them to sort keys";
        return Err(Failure::invalid("range", message));
    }
    if target.is_bundle() && !key.is_empty() {
        let bundle = target.any_row(key, b"", None)?;
        return Ok(Extent::Key(KeyRange::elements(&bundle, UNBOUNDED)));
    }
    if key.is_empty() && !request.whole_sort {
        if !sort.is_empty() {
            let message = "a sort key prefix requires a partition key, because sort keys are \
                           ordered only within one partition key; set `key` or omit `sort_prefix`";
            return Err(Failure::invalid("sort_prefix", message));
        }
        if bounds != UNBOUNDED {
            return Err(requires_key());
        }
        return Ok(Extent::Keyspace {
            id: target.id,
            shards: target.policy.shards,
            prefix: request.key_prefix.clone(),
        });
    }
    let row = target.any_row(key, sort, None)?;
    Ok(Extent::Key(match value_type {
        _ if !request.whole_sort => KeyRange::sort_keys(&row, sort, bounds),
        ValueType::Map => KeyRange::fields(&row, bounds),
        _ => KeyRange::elements(&row, bounds),
    }))
}
