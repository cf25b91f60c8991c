//! Validates the `Range` of a request, and translates the request into the storage keys that it covers.

use std::ops::{Bound, RangeBounds};

use bytes::{BufMut, Bytes, BytesMut};
use hansa_consistency::index::{Index, IndexId, IndexQuery, Selection};
use hansa_consistency::key::{
    Bounds, KeyRange, KeyspaceId, Order, ShardId, key_prefix, prefix_end,
};
use hansa_consistency::limits::KEY_BYTES_MAX;
use hansa_consistency::request::{Command, Found, Scan, ScannedRow, usage};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use hansa_proto::v1::RangeSelect;
use hansa_proto::v1::range::{Lower, Upper};

use crate::failure::Failure;
use crate::wire::Target;

/// The row limit of a query that does not set a limit.
pub(super) const UNLIMITED: u64 = u64::MAX;

pub(super) const UNBOUNDED: Bounds<'static> = (Bound::Unbounded, Bound::Unbounded);

/// The ranges that a query reads one after the other. A scan's ranges have storage keys, and each is within one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Extent {
    /// Rows of one partition key.
    Key(KeyRange),
    /// One range for each shard whose number modulo `slices` is `slice`. It covers the partition keys that start with `prefix`.
    Keyspace {
        id: KeyspaceId,
        shards: u16,
        prefix: Bytes,
        slice: u16,
        slices: u16,
    },
    /// One range of positions in an index.
    Index(IndexId, Selection),
}

impl Extent {
    /// The range with this index, or `None` after the last range.
    pub(super) fn range(&self, index: u16) -> Option<KeyRange> {
        match self {
            Extent::Key(range) => (index == 0).then(|| range.clone()),
            Extent::Index(_, selection) => (index == 0).then(|| selection.range.clone()),
            Extent::Keyspace {
                id,
                shards,
                prefix,
                slice,
                slices,
            } => {
                let index = index.checked_mul(*slices)?.checked_add(*slice)?;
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
            Extent::Key(_) | Extent::Index(..) => 0,
            Extent::Keyspace {
                shards,
                slice,
                slices,
                ..
            } => u32::from(index) * 1000 / u32::from((shards - slice).div_ceil(*slices)),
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
    /// For a scan that lists an index: that index.
    pub(super) listed: Option<&'a Index>,
    /// The index of the range and the position at which the first page starts, if the request has `start_after`.
    pub(super) start: Option<(u16, Bytes)>,
    /// The register after which the first page starts, in a keyspace of bundles.
    pub(super) after_register: Option<&'a v1::StartAfter>,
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
        let mut query = Query {
            sort_prefix: sort,
            sort_bounds,
            ..Query::new(
                scan_extent(target, request, bounds)?,
                request.range.as_ref(),
            )?
        };
        let after = request.start_after.as_ref();
        if let Some(after) = after.filter(|_| request.page_token.is_empty()) {
            query.start_scan_after(target, &request.key, &request.key_prefix, after)?;
        }
        Ok(query)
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
            listed: None,
            start: None,
            after_register: None,
            sort_prefix: b"",
            sort_bounds: UNBOUNDED,
        })
    }

    /// Whether the query includes a register of a bundle.
    pub(super) fn includes_register(&self, sort: &[u8]) -> bool {
        sort.starts_with(self.sort_prefix) && RangeBounds::<[u8]>::contains(&self.sort_bounds, sort)
    }

    /// Whether a register of a bundle is not after `start_after`.
    pub(super) fn skips_register(&self, register: &v1::ScanRow) -> bool {
        self.after_register.is_some_and(|after| {
            after.key == register.key && !self.order.precedes(&after.sort, &register.sort)
        })
    }

    /// Whether a row is in the listed index. It is true for all rows of other queries.
    pub(super) fn lists(&self, row: &ScannedRow) -> bool {
        self.listed.is_none_or(
            |index| matches!(&row.found, Found::Value(it) if index.key_of(&row.row, it).is_some()),
        )
    }

    /// The command that reads at most `limit` rows from the rest of a range.
    pub(super) fn command(&self, keyspace: KeyspaceId, rest: &KeyRange, limit: usize) -> Command {
        let Extent::Index(id, selection) = &self.extent else {
            return Command::Scan(Scan::new(keyspace, rest, self.order, limit));
        };
        let selection = Selection {
            range: rest.clone(),
            ..selection.clone()
        };
        Command::QueryIndex(Box::new(IndexQuery::new(*id, selection, self.order, limit)))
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
        match &self.extent {
            Extent::Keyspace { slices, .. } if *slices > 1 => name.put_u16(*slices),
            Extent::Index(id, selection) => {
                name.put_u16(id.keyspace.0);
                name.put_u32(id.number);
                name.put_slice(&selection.matched);
            }
            _ => {}
        }
        if let Some(index) = self.listed {
            name.put_u32(index.id.number);
        }
        xxhash_rust::xxh3::xxh3_64(&name)
    }
}

pub(super) fn bounds(range: Option<&v1::Range>) -> Result<Bounds<'_>, Failure> {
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
    if !key.is_empty() && (request.slice > 0 || request.slices > 1) {
        let message = "slices divide a keyspace by its shards, but a partition key is in one shard; omit `key` or the slices";
        return Err(Failure::invalid("slices", message));
    }
    let (slice, slices) = target.slice(request.slice, request.slices)?;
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
            slice,
            slices,
        });
    }
    let row = target.any_row(key, sort, None)?;
    Ok(Extent::Key(match value_type {
        _ if !request.whole_sort => KeyRange::sort_keys(&row, sort, bounds),
        ValueType::Map => KeyRange::fields(&row, bounds),
        _ => KeyRange::elements(&row, bounds),
    }))
}
