//! `Kv.QueryIndex`: translates a request into a [`Query`], whose pages are assembled like those of a scan.
//!
//! Entries are sorted only among equal `match` fields, and that order differs between nodes. A query without `match` values is therefore
//! a *listing*: a scan that omits the rows that are not in the index.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::index::{Criteria, Index, Selection};
use hansa_proto::v1;
use hansa_proto::v1::RangeSelect;

use super::range::{Extent, Query, UNBOUNDED, bounds};
use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::projection::Projection;
use crate::settings::Names;
use crate::wire::{self, Target};

/// The index of a query. It is looked up once, so that the query reads the definition for which it was authorized, even if the name is
/// given to another index meanwhile.
pub(in crate::service) struct QueriedIndex {
    pub(in crate::service) index: Arc<Index>,
    /// `None` for a listing.
    selection: Option<Selection>,
}

impl QueriedIndex {
    /// The partition key of all rows, if a `match` value determines it.
    pub(in crate::service) fn partition(&self) -> Option<&Bytes> {
        self.selection.as_ref()?.partition.as_ref()
    }

    /// The partition key of all rows, or else their key prefix.
    pub(in crate::service) fn keys(&self) -> &[u8] {
        self.partition().unwrap_or(&self.index.key_prefix)
    }
}

impl Service {
    /// Looks up the index of a query, and validates the query's conditions.
    pub(in crate::service) fn queried_index(
        &self,
        names: &Names,
        request: &v1::QueryIndexRequest,
    ) -> Result<QueriedIndex, Failure> {
        let keyspace = wire::target(names, &request.keyspace)?.id;
        if request.index.is_empty() {
            return Err(Failure::invalid("index", "an index name is required"));
        }
        let Some(index) = self.index(keyspace, &request.index) else {
            self.check_catalog_is_newest()?;
            return Err(Failure::unknown_index(&request.keyspace, &request.index).at("index"));
        };
        let selection = selection_of(&index, request)?;
        Ok(QueriedIndex { index, selection })
    }

    /// Serves a client's query. The caller must still project the values of registers.
    pub(in crate::service) async fn query_index(
        &self,
        request: v1::QueryIndexRequest,
        queried: &QueriedIndex,
        projection: Option<&Projection<'_>>,
        within: Option<Duration>,
    ) -> Result<v1::QueryIndexReply, Failure> {
        let target = self.target(&request.keyspace)?;
        if target.id != queried.index.id.keyspace {
            // The keyspace has just been dropped and created again.
            return Err(Failure::unknown_index(&request.keyspace, &request.index));
        }
        let query = query_of(target, queried, &request)?;
        let options = self.scan_options(target, request.options.clone(), within)?;
        let unique = request
            .duplicates
            .then(|| self.index_of_duplicates(&queried.index, &request));
        let unique = unique.transpose()?;
        // Only a listing passes the other fields of a map.
        let hiding =
            projection.filter(|it| query.listed.is_some() && it.hides_rows(queried.keys()));
        let (size, token) = (request.page_size, &request.page_token);
        let page = self.fitting_page(target, &query, hiding, size, token, &options);
        let mut page = page.await?;
        if let Some(unique) = unique {
            self.retain_duplicates(target, &unique, &options, &mut page.rows)
                .await?;
        }
        Ok(v1::QueryIndexReply {
            header: page.header,
            rows: page.rows,
            next_page_token: page.next_page_token,
            count: page.count,
        })
    }
}

/// The entries that a request selects, or `None` for a listing.
fn selection_of(
    index: &Index,
    request: &v1::QueryIndexRequest,
) -> Result<Option<Selection>, Failure> {
    let range = request.range.as_ref();
    if range.is_some_and(|it| it.select() == RangeSelect::PartitionKeys) {
        let message = "an index query cannot list partition keys; select keys instead";
        return Err(Failure::invalid("range.select", message));
    }
    let criteria = Criteria {
        matched: &request.r#match,
        fixed: &request.order,
        prefix: &request.prefix,
        bounds: bounds(range)?,
    };
    if !criteria.matched.is_empty() || index.matched.is_empty() {
        let selection = index.select(criteria).map(Some);
        return selection.map_err(|it| Failure::invalid(it.part, it.message));
    }
    let needs_order = !criteria.fixed.is_empty()
        || !criteria.prefix.is_empty()
        || criteria.bounds != UNBOUNDED
        || range.is_some_and(|it| it.descending);
    if needs_order {
        let message = "`order` values, a prefix, bounds and descending order require `match` values, because rows are sorted only \
                       among equal `match` fields; give one value for each `match` field";
        return Err(Failure::invalid("match", message));
    }
    Ok(None)
}

fn query_of<'a>(
    target: Target,
    queried: &'a QueriedIndex,
    request: &'a v1::QueryIndexRequest,
) -> Result<Query<'a>, Failure> {
    let (index, range) = (&*queried.index, request.range.as_ref());
    let after = request.start_after.as_ref();
    let after = after.filter(|_| request.page_token.is_empty());
    let Some(selection) = &queried.selection else {
        let extent = Extent::Keyspace {
            id: target.id,
            shards: target.policy.shards,
            prefix: index.key_prefix.clone(),
            slice: 0,
            slices: 1,
        };
        let mut query = Query::new(extent, range)?;
        query.listed = Some(index);
        if let Some(after) = after {
            query.start_scan_after(target, b"", &index.key_prefix, after)?;
        }
        return Ok(query);
    };
    let mut query = Query::new(Extent::Index(index.id, selection.clone()), range)?;
    if let Some(after) = after {
        query.start_index_after(target, queried, after)?;
    }
    Ok(query)
}
