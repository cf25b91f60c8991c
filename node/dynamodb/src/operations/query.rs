//! `Query` and `Scan`. `query/request.rs` parses their parameters, `query/key_condition.rs` turns a key condition into a native range, and
//! this file reads a page.
//!
//! The scan of an index is a scan of its table that skips the items without the index's keys.

mod key_condition;
mod request;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use hansa_node::access::Verb;
use hansa_node::endpoint::Query;
use hansa_proto::v1;

use self::key_condition::KeyCondition;
use self::request::{PageOptions, PageRequest};
use crate::call::{Call, Response, end};
use crate::error::{Result, ensure, invalid, invalid_parameter};
use crate::expression::Condition;
use crate::item::{Item, Outline, Scalar, Value, size_of};
use crate::limits::{PAGE_BYTES_MAX, REQUEST_WITHIN};
use crate::native::{PAGE_ROWS_MAX, value_of};
use crate::table::{Index, KeySchema, Status, Table};

/// A table, or one of its indexes.
#[derive(Clone, Copy)]
struct Source<'a> {
    table: &'a Table,
    index: Option<&'a Index>,
}

#[derive(Default)]
struct Page {
    /// Has the open list `Items`, unless the request only counts.
    response: Response,
    count: usize,
    scanned: usize,
    bytes: usize,
    /// Has the key attributes of the last row that was read.
    last_key: Option<Item>,
}

/// Looks up the table. This node's copy may not show yet that the index is ready.
async fn table_of(call: &Call<'_>, options: &PageOptions) -> Result<Arc<Table>> {
    let table = call
        .table(Some(&options.table), options.is_consistent)
        .await?;
    let is_ready = |name: &String| {
        table
            .indexes
            .iter()
            .any(|it| it.name == *name && it.status == Status::Active)
    };
    match options.index.iter().all(is_ready) {
        true => Ok(table),
        false => Box::pin(call.definition(Some(&options.table))).await,
    }
}

impl<'a> Source<'a> {
    fn new(table: &'a Table, options: &PageOptions) -> Result<Source<'a>> {
        let Some(name) = &options.index else {
            return Ok(Source { table, index: None });
        };
        let index = table.live_indexes().find(|it| it.name == *name);
        let index = index.ok_or_else(|| {
            invalid(format!(
                "The table does not have the specified index: {name}"
            ))
        })?;
        ensure!(
            index.status == Status::Active,
            invalid(format!(
                "Cannot read from backfilling global secondary index: {name}"
            ))
        );
        if !index.is_local {
            ensure!(
                !options.is_consistent,
                invalid("Consistent reads are not supported on global secondary indexes")
            );
            ensure!(
                !options.selects_all || index.included.is_none(),
                invalid_parameter(format!(
                    "Select type ALL_ATTRIBUTES is not supported for global secondary index {name} because its projection type is not ALL"
                ))
            );
            let missing: Vec<&str> = options
                .projection
                .iter()
                .flat_map(|it| it.attributes())
                .filter(|it| !table.is_projected(index, it))
                .collect();
            ensure!(
                missing.is_empty(),
                invalid_parameter(format!(
                    "Global secondary index {name} does not project [{}]",
                    missing.join(", ")
                ))
            );
        }
        Ok(Source {
            table,
            index: Some(index),
        })
    }

    fn keys(self) -> &'a KeySchema {
        self.index.map_or(&self.table.keys, |it| &it.keys)
    }

    /// The `LastEvaluatedKey` of an item. A slow scan of an index can end at an item without the index's keys. It gets substitutes, which the
    /// next scan ignores.
    fn position_of(self, item: &Item) -> Item {
        let (mut key, is_covered) = (self.table.keys.key_of(item), self.keys().covers(item));
        for attribute in self.keys().attributes() {
            let value = match (
                attribute.of(item).filter(|_| is_covered),
                attribute.type_name.as_str(),
            ) {
                (Some(value), _) => value.clone(),
                (None, "N") => Scalar::Number(0.into()),
                (None, "B") => Scalar::Binary(vec![0]),
                (None, _) => Scalar::String("-".to_owned()),
            };
            key.entry(attribute.name.clone())
                .or_insert(Value::Scalar(value));
        }
        key
    }

    fn start_after(self, key: &Item) -> Result<v1::StartAfter> {
        let address = self.table.address_of_key(&self.table.keys.key_of(key));
        let address = address.map_err(|it| {
            invalid(format!(
                "The provided starting key is invalid: {}",
                it.message
            ))
        })?;
        ensure!(
            self.position_of(key) == *key,
            invalid(
                "The provided starting key is invalid: The provided key element does not match the schema"
            )
        );
        Ok(v1::StartAfter {
            key: address.key,
            sort: address.sort,
            order: Vec::new(),
        })
    }

    /// The size and the keys of a row's item, if the response can use the stored JSON as it is.
    fn outline_of(self, options: &PageOptions, row: &v1::ScanRow) -> Option<Outline> {
        let needs_attributes = options.filter.is_some()
            || options.projection.is_some()
            || self.index.is_some_and(|it| it.included.is_some());
        if needs_attributes {
            return None;
        }
        let is_key = |name: &str| self.table.keys.has(name) || self.keys().has(name);
        let outline = Outline::of(value_of(row), is_key);
        outline.filter(|it| self.table.belongs_in(&it.attributes, &row.key, &row.sort))
    }

    /// Adds a row to the page. Its item becomes a tree only if something needs its attributes.
    fn add_row(self, page: &mut Page, options: &PageOptions, row: &v1::ScanRow) -> Result<()> {
        let Some(Outline { size, attributes }) = self.outline_of(options, row) else {
            let item = self.table.item_in(&row.key, &row.sort, value_of(row))?;
            page.last_key = Some(self.position_of(&item));
            self.add_item(page, options, item);
            return Ok(());
        };
        if self.keys().covers(&attributes) {
            (page.scanned, page.bytes) = (page.scanned + 1, page.bytes + size);
            page.count += 1;
            if !options.counts {
                page.response.push_json(value_of(row));
            }
        }
        page.last_key = Some(attributes);
        Ok(())
    }

    fn add_item(self, page: &mut Page, options: &PageOptions, mut item: Item) {
        let size = self.index.map_or_else(
            || size_of(&item),
            |it| self.table.index_entry_size(it, &item),
        );
        if size == 0 {
            return;
        }
        (page.scanned, page.bytes) = (page.scanned + 1, page.bytes + size);
        // A local index fetches the attributes that it lacks from the table, if the request names them.
        if let Some(index) = self.index.filter(|it| !it.is_local) {
            item.retain(|name, _| self.table.is_projected(index, name));
        }
        if options.filter.as_ref().is_some_and(|it| !it.holds(&item)) {
            return;
        }
        page.count += 1;
        match (&options.projection, self.index) {
            _ if options.counts => return,
            (Some(projection), _) => item = projection.apply(&item),
            (None, Some(index)) if !options.selects_all => {
                item.retain(|name, _| self.table.is_projected(index, name))
            }
            (None, _) => {}
        }
        if self.index.is_some_and(|it| it.is_local) {
            page.bytes += size_of(&item).saturating_sub(size);
        }
        page.response.push(&item);
    }

    /// Reads until the limit, the size of a page, the end, half of the time limit, or the limit of the memory budget.
    async fn read(
        self,
        call: &Call<'_>,
        options: &PageOptions,
        query: &Query,
        mut page: Page,
    ) -> Result<Page> {
        let (mut token, mut size, mut charged) = (Bytes::new(), 0, page.response.bytes());
        loop {
            // The pages grow, because the scan of an index can skip any number of items.
            size = (options.limit - page.scanned)
                .max(4 * size)
                .min(PAGE_ROWS_MAX as usize);
            let native = call
                .native
                .page(
                    query,
                    token,
                    size as u32,
                    call.read_options(options.is_consistent),
                )
                .await;
            let native = match native {
                Err(error) if error.is_overloaded() && page.last_key.is_some() => return Ok(page),
                other => other?,
            };
            call.note(&native.header);
            for row in &native.rows {
                self.add_row(&mut page, options, row)?;
                if page.scanned == options.limit || page.bytes >= PAGE_BYTES_MAX {
                    return Ok(page);
                }
            }
            token = native.next;
            if token.is_empty() {
                return Ok(Page {
                    last_key: None,
                    ..page
                });
            }
            let added = page.response.bytes() - charged;
            if page.last_key.is_some()
                && (call.native.time_left() < REQUEST_WITHIN / 2 || !call.memory.try_add(added))
            {
                return Ok(page);
            }
            charged += added;
        }
    }

    /// `query` is `None` for an empty segment.
    async fn respond(
        self,
        call: &Call<'_>,
        mut options: PageOptions,
        query: Option<Query>,
    ) -> Result<Response> {
        let command = if matches!(query, Some(Query::Index(_))) {
            "query_index"
        } else {
            "scan"
        };
        let admitted = call.admit(
            self.table,
            command,
            call.read_options(options.is_consistent).level(),
            &[Verb::Scan],
        )?;
        let mut page = Page::default();
        if !options.counts {
            page.response.begin_list("Items");
        }
        let read = match &query {
            Some(query) => self.read(call, &options, query, page).await,
            None => Ok(page),
        };
        let mut page = end(admitted, read)?;
        if !options.counts {
            page.response.end_list();
        }
        options
            .consumed
            .read(self.table, self.index, page.bytes, options.is_consistent);
        let last_key = page.last_key.map(|it| self.position_of(&it));
        Ok(page
            .response
            .with("Count", Some(page.count))
            .with("ScannedCount", Some(page.scanned))
            .with("LastEvaluatedKey", last_key)
            .with("ConsumedCapacity", options.consumed.single()))
    }
}

/// Checks that a query's filter uses only projected attributes that are not keys.
fn check_filter(source: Source<'_>, filter: &Condition, filter_name: &str) -> Result<()> {
    for name in filter.paths().into_iter().map(|it| &it.attribute) {
        ensure!(
            !source.keys().has(name),
            invalid(format!(
                "{filter_name} can only contain non-primary key attributes: Primary key attribute: {name}"
            ))
        );
    }
    if let Some(index) = source.index {
        let filtered = filter.paths().into_iter().map(|it| &*it.attribute);
        let missing = Vec::from_iter(BTreeSet::from_iter(
            filtered.filter(|it| !source.table.is_projected(index, it)),
        ));
        ensure!(
            missing.is_empty(),
            invalid_parameter(format!(
                "Secondary index {} does not project one or more filter attributes: [{}]",
                index.name,
                missing.join(", ")
            ))
        );
    }
    Ok(())
}

pub(super) async fn query(call: &Call<'_>, request: PageRequest) -> Result<Response> {
    let filter_name = if request.query_filter.is_some() {
        "QueryFilter"
    } else {
        "Filter Expression"
    };
    let is_descending = request.scan_index_forward == Some(false);
    let (options, condition) = request.parse(true)?;
    let condition = condition.ok_or_else(|| invalid("Either the KeyConditions or KeyConditionExpression parameter must be specified in the request."))?;
    let terms = KeyCondition::new(&condition)?;
    let table = table_of(call, &options).await?;
    let source = Source::new(&table, &options)?;
    let range = terms.resolve(source.keys())?;
    if let Some(filter) = &options.filter {
        check_filter(source, filter, filter_name)?;
    }
    let mut start = None;
    if let Some(key) = &options.start {
        let after = start.insert(source.start_after(key)?);
        ensure!(
            source
                .keys()
                .partition
                .iter()
                .filter_map(|it| it.of(key))
                .eq(range.partition.iter().copied()),
            invalid(
                "The provided starting key is outside query boundaries based on provided conditions"
            )
        );
        ensure!(
            condition.holds(key),
            invalid("The provided starting key does not match the range key predicate")
        );
        let order = source
            .index
            .iter()
            .flat_map(|it| &it.keys.sort)
            .filter_map(|it| it.of(key));
        after.order = order.map(|it| it.to_string().into()).collect();
    }
    let query = range.to_native(&table, source.index, is_descending, start);
    source.respond(call, options, Some(query)).await
}

pub(super) async fn scan(call: &Call<'_>, request: PageRequest) -> Result<Response> {
    let (options, _) = request.parse(false)?;
    let table = table_of(call, &options).await?;
    let source = Source::new(&table, &options)?;
    let start_after = options
        .start
        .as_ref()
        .map(|it| source.start_after(it))
        .transpose()?;
    let shards = call.service.node.keyspace(&table.keyspace)?.shards;
    let (slice, slices) = (options.segment, options.total_segments.min(shards));
    let (keyspace, key_prefix) = (table.keyspace.clone(), table.item_prefix().into());
    ensure!(
        slice < slices || start_after.is_none(),
        invalid(
            "The provided Exclusive start key does not map to the provided Segment and TotalSegments values."
        )
    );
    let scan = v1::ScanRequest {
        keyspace,
        key_prefix,
        start_after,
        slice,
        slices,
        ..Default::default()
    };
    source
        .respond(call, options, (slice < slices).then_some(Query::Scan(scan)))
        .await
}
