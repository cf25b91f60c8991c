//! Paginated scans of one partition key, one set, or a whole keyspace, shard by shard.
//!
//! `scan/range.rs` turns a request into a [`Query`], and `scan/token.rs` encodes the position between two pages. This file assembles a
//! page from one or more *reads*, each of which is one scan of the core. The core only reads rows in order. If a query selects only keys,
//! a count or partition keys, the result is derived here. It must omit the rows of *erased data subjects*, which are partition keys whose
//! encryption key was destroyed, and only this layer can tell which rows those are.

mod range;
mod token;

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{FieldType, KeyRange, Order};
use hansa_consistency::limits::SCAN_ROWS_MAX;
use hansa_consistency::request::{Level, ScannedRow};
use hansa_consistency::topology::ValueType;
use hansa_consistency::unstable::{Answer, Command, Reply, Scan};
use hansa_proto::v1;
use hansa_proto::v1::RangeSelect;
use prost::Message as _;

use self::range::{Extent, Query, UNBOUNDED};
use self::token::Position;
use super::bundle;
use crate::failure::Failure;
use crate::limits::{
    MESSAGE_BYTES_MAX, PAGE_BYTES_MAX, PAGE_ROWS_DEFAULT, PAGE_SHARDS_MAX, PIPE_REPLY_BYTES,
};
use crate::service::Edge;
use crate::service::request::projection::{Projection, common_prefix};
use crate::wire::{self, Options, Target};

/// The number of rows in the first read of a page that lists partition keys. Later reads adapt to the size of the partitions.
const FIRST_PROBE_ROWS: usize = 16;

/// The number of additional rows in each read of a scan that hides some fields of maps. Without them, a page that is almost full would
/// read the hidden rows one at a time.
const HIDDEN_EXTRA_ROWS: usize = 256;

/// A page while it is assembled.
#[derive(Default)]
struct Page {
    rows: Vec<v1::ScanRow>,
    count: u64,
    /// The items that count against the page size. A *bundle*, which stores all registers of a partition key in one row, is one item,
    /// however many registers it has.
    items: usize,
    bytes: usize,
    reads: usize,
    /// The combined metadata of the reads' replies, such as the consistency level and the session context.
    sum: Option<Reply>,
}

impl Edge {
    /// Serves a client's scan.
    pub(crate) async fn scan(
        &self,
        request: v1::ScanRequest,
        within: Option<Duration>,
    ) -> Result<v1::ScanReply, Failure> {
        self.scan_page(request, true, None, within).await
    }

    /// Like `scan`, but omits the map fields that the projection hides. The caller must still project the values of registers.
    pub(in crate::service) async fn scan_projected(
        &self,
        request: v1::ScanRequest,
        projection: &Projection<'_>,
        within: Option<Duration>,
    ) -> Result<v1::ScanReply, Failure> {
        let hides_rows = projection.hides_rows(common_prefix(&request.key, &request.key_prefix));
        self.scan_page(request, true, hides_rows.then_some(projection), within)
            .await
    }

    /// Scans without decrypting, so that the page includes the rows of erased subjects.
    pub(crate) async fn scan_stored(
        &self,
        request: v1::ScanRequest,
        within: Option<Duration>,
    ) -> Result<v1::ScanReply, Failure> {
        self.scan_page(request, false, None, within).await
    }

    async fn scan_page(
        &self,
        request: v1::ScanRequest,
        decrypts: bool,
        projection: Option<&Projection<'_>>,
        within: Option<Duration>,
    ) -> Result<v1::ScanReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let mut query = Query::of_scan(target, &request)?;
        query.decrypts = decrypts;
        let options = self.scan_options(target, request.options.clone(), within)?;
        let mut size = page_rows(request.page_size)?;
        loop {
            // Box this large future, so that it does not enlarge the future of every request.
            let token = &request.page_token;
            let page = Box::pin(self.page(target, &query, projection, size, token, &options));
            let (reply, items) = page.await?;
            // If the reply is too large, retry with half as many items, because an oversized reply would end the client's request
            // stream (`Pipe`) and all of its open requests. Only bundles can cause this, because each of their registers repeats the
            // key.
            if reply.encoded_len() + PIPE_REPLY_BYTES <= MESSAGE_BYTES_MAX {
                return Ok(reply);
            }
            size = items / 2;
            if size == 0 {
                return Err(Failure::bundle_too_large());
            }
        }
    }

    pub(crate) async fn members(
        &self,
        request: v1::MembersRequest,
        within: Option<Duration>,
    ) -> Result<v1::MembersReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let query = Query::of_members(target, &request)?;
        let options = self.scan_options(target, request.options, within)?;
        let size = page_rows(request.page_size)?;
        let page = Box::pin(self.page(target, &query, None, size, &request.page_token, &options));
        let (page, _) = page.await?;
        let elements: Option<Vec<Bytes>> = page.rows.into_iter().map(|row| row.element).collect();
        Ok(v1::MembersReply {
            header: page.header,
            elements: elements.ok_or_else(|| {
                Failure::internal("internal error: a row of a set has no element")
            })?,
            next_page_token: page.next_page_token,
            range_applied: page.range_applied,
            count: page.count,
        })
    }

    fn scan_options(
        &self,
        target: Target,
        options: Option<v1::RequestOptions>,
        within: Option<Duration>,
    ) -> Result<Options, Failure> {
        // Scans do not support level strong. If that is the keyspace's default, use session, the strongest supported level.
        let default = match target.default_level {
            Level::Strong => Level::Session,
            level => level,
        };
        let options = wire::options(&self.names(), self.driver.now(), options, default, within)?;
        if options.level == Level::Strong {
            let message = "level strong reads one row at a time, so it does not support scans \
                           or listing a whole set; use level eventual or session, or read the \
                           rows individually";
            return Err(Failure::level_not_supported(message));
        }
        if !options.wishes.is_empty() {
            let message = "scans and set listings do not support level sla; use level eventual, \
                           session or bounded";
            return Err(Failure::level_not_supported(message));
        }
        Ok(options)
    }

    /// Reads until the page is full or the query has no more rows. Returns the page and the number of its items.
    async fn page(
        &self,
        target: Target,
        query: &Query<'_>,
        projection: Option<&Projection<'_>>,
        size: usize,
        token: &Bytes,
        options: &Options,
    ) -> Result<(v1::ScanReply, usize), Failure> {
        let mut at = match token.is_empty() {
            true => Position::start_of(query, 0, query.limit),
            false => Some(Position::from_token(token, query)?),
        };
        let began = self.driver.monotonic();
        let halfway = began + options.deadline.saturating_sub(began) / 2;
        let (mut page, mut probe) = (Page::default(), FIRST_PROBE_ROWS);
        while let Some(position) = at.take() {
            let Some(range) = query.extent.range(position.index) else {
                break;
            };
            let wanted = match query.select {
                RangeSelect::Count => SCAN_ROWS_MAX,
                RangeSelect::PartitionKeys => probe.min(size - page.items),
                RangeSelect::Unspecified | RangeSelect::Keys => size - page.items,
            };
            let limit = position.remaining.min(wanted as u64) as usize;
            let (from, most) = match projection {
                Some(it) => (
                    it.skip_hidden(position.from, query.order),
                    (limit + HIDDEN_EXTRA_ROWS).min(SCAN_ROWS_MAX),
                ),
                None => (position.from, limit),
            };
            let range = range.remainder(query.order, from);
            let scan = Scan::new(target.id, &range, query.order, most);
            let (mut stored, mut next) = self.read_rows(&mut page, scan, options).await?;
            if let Some(projection) = projection {
                next = drop_hidden(projection, &mut stored, next, limit, &range, query.order);
            }
            let (items, bytes) = (stored.len(), stored.iter().map(stored_size).sum::<usize>());
            let mut rows = self.visible_rows(target, query, stored, options).await?;
            if query.select == RangeSelect::PartitionKeys {
                rows.dedup_by(|row, before| row.key == before.key);
                // Skip the remaining rows of the last partition key that was found. Then size the next read by the number of keys
                // found, so that it fetches many rows if partitions are small, and few rows if they are large.
                if let Some(last) = rows.last() {
                    let first = target.any_row(&last.key, b"", None)?;
                    let partition = KeyRange::sort_keys(&first, b"", UNBOUNDED);
                    next = next.map(|it| it.max(partition.end().clone()));
                    next = next.filter(|it| it < range.end());
                }
                if next.is_some() {
                    let found = if rows.is_empty() { probe } else { rows.len() };
                    probe = (2 * found).min(SCAN_ROWS_MAX);
                }
            }
            rows.truncate(usize::try_from(position.remaining).unwrap_or(usize::MAX));
            let (index, remaining) = (position.index, position.remaining - rows.len() as u64);
            page.add(query.select, rows, items, bytes);
            at = match next {
                _ if remaining == 0 => None,
                Some(from) => Some(Position {
                    index,
                    from,
                    remaining,
                }),
                None => Position::start_of(query, index + 1, remaining),
            };
            let ends_early = match query.select {
                // These queries may need many reads. End the page after half of the time, because a missed deadline would lose all
                // progress.
                RangeSelect::Count | RangeSelect::PartitionKeys => {
                    self.driver.monotonic() >= halfway
                }
                // A read may find only hidden fields. Maps have no atomic writes, so a page can combine several reads.
                RangeSelect::Unspecified | RangeSelect::Keys if projection.is_some() => {
                    self.driver.monotonic() >= halfway
                }
                // A page for one partition key ends after one read, so that it does not combine rows from before and after an atomic
                // write.
                RangeSelect::Unspecified | RangeSelect::Keys => {
                    matches!(query.extent, Extent::Key(_))
                }
            };
            if ends_early
                || page.reads >= PAGE_SHARDS_MAX
                || page.items >= size
                || page.bytes >= PAGE_BYTES_MAX
            {
                break;
            }
        }
        let sum = page
            .sum
            .ok_or_else(|| Failure::internal("internal error: a scan covered no key range"))?;
        let level = wire::reached(sum.level, options.max_staleness);
        let reply = v1::ScanReply {
            header: Some(self.header_at(level, &sum)),
            rows: page.rows,
            read_permille: at
                .as_ref()
                .map_or(1000, |at| query.extent.permille_before(at.index)),
            next_page_token: at.map_or(Bytes::new(), |at| at.token(query)),
            range_applied: query.has_range,
            count: (query.select == RangeSelect::Count).then_some(page.count),
        };
        Ok((reply, page.items))
    }

    /// Makes one read for a page. Returns the stored rows, and the position at which the range continues.
    async fn read_rows(
        &self,
        page: &mut Page,
        scan: Scan,
        options: &Options,
    ) -> Result<(Vec<ScannedRow>, Option<Bytes>), Failure> {
        // Pass on the session context, so that each read sees at least what the earlier reads saw.
        let seen = page
            .sum
            .as_ref()
            .map(|sum| options.having_seen(&sum.context));
        let request = seen
            .as_ref()
            .unwrap_or(options)
            .request(Command::Scan(scan));
        let mut reply = self.execute(request).await?;
        let Answer::Page { rows, next } = &mut reply.answer else {
            return Err(Failure::internal(
                "internal error: a scan returned an unexpected kind of reply",
            ));
        };
        let read = (std::mem::take(rows), next.take());
        page.reads += 1;
        match &mut page.sum {
            None => page.sum = Some(reply),
            Some(sum) => {
                // The reads are sequential, so their round trips add up.
                let trips = &mut sum.receipt.wan_round_trips;
                *trips = trips.saturating_add(reply.receipt.wan_round_trips);
                sum.join(&reply);
            }
        }
        Ok(read)
    }

    /// Converts stored rows to the rows that a client sees.
    async fn visible_rows(
        &self,
        target: Target,
        query: &Query<'_>,
        stored: Vec<ScannedRow>,
        options: &Options,
    ) -> Result<Vec<v1::ScanRow>, Failure> {
        let is_map = target.policy.value_type == ValueType::Map;
        let mut rows = Vec::with_capacity(stored.len());
        for row in stored {
            if target.is_bundle() {
                let registers = bundle::rows(&row, &|sort| query.includes_register(sort))?;
                rows.extend(query.order.arrange(registers.into_iter()));
            } else {
                rows.push(scanned(is_map, row)?);
            }
        }
        // Decrypting removes the rows of erased data subjects, which must not be listed or counted, and must not use up the limit.
        let is_encrypted = self.names().keys_of(target.id).is_some();
        if query.decrypts && is_encrypted {
            self.decrypt_rows(target.id, &mut rows, options.deadline)
                .await?;
        }
        Ok(rows)
    }
}

impl Page {
    /// Adds the selected fields of `rows` to the page. `items` and `bytes` are the count and size of the stored rows that they came from.
    fn add(&mut self, select: RangeSelect, rows: Vec<v1::ScanRow>, items: usize, bytes: usize) {
        let (items, bytes) = match select {
            RangeSelect::Count => (0, 0),
            RangeSelect::PartitionKeys => (rows.len(), rows.iter().map(|row| row.key.len()).sum()),
            RangeSelect::Unspecified | RangeSelect::Keys => (items, bytes),
        };
        self.items += items;
        self.bytes += bytes;
        self.count += rows.len() as u64;
        let selected = rows.into_iter().filter_map(|row| match select {
            RangeSelect::Unspecified => Some(row),
            RangeSelect::Keys => Some(v1::ScanRow {
                key: row.key,
                sort: row.sort,
                element: row.element,
                field: row.field,
                ..v1::ScanRow::default()
            }),
            RangeSelect::PartitionKeys => Some(v1::ScanRow {
                key: row.key,
                ..v1::ScanRow::default()
            }),
            RangeSelect::Count => None,
        });
        self.rows.extend(selected);
    }
}

/// Keeps the first `limit` visible rows of a read. Returns the position at which the range continues, which is not in a hidden field.
fn drop_hidden(
    projection: &Projection<'_>,
    stored: &mut Vec<ScannedRow>,
    next: Option<Bytes>,
    limit: usize,
    range: &KeyRange,
    order: Order,
) -> Option<Bytes> {
    stored.retain(|it| projection.shows(&it.row));
    if let Some(surplus) = stored.get(limit) {
        let position = order.position_of(surplus.row.as_bytes());
        stored.truncate(limit);
        return Some(position);
    }
    let position = projection.skip_hidden(next?, order);
    let is_inside = !range.remainder(order, position.clone()).is_empty();
    is_inside.then_some(position)
}

fn stored_size(row: &ScannedRow) -> usize {
    row.row.as_bytes().len() + row.etag.len() + row.found.size()
}

fn page_rows(page_size: u32) -> Result<usize, Failure> {
    match page_size as usize {
        0 => Ok(PAGE_ROWS_DEFAULT),
        rows if rows <= SCAN_ROWS_MAX => Ok(rows),
        rows => {
            let message =
                format!("the page size is {rows}, but at most {SCAN_ROWS_MAX} rows are allowed");
            Err(Failure::invalid("page_size", message))
        }
    }
}

fn scanned(map: bool, row: ScannedRow) -> Result<v1::ScanRow, Failure> {
    let parts = row.row.parts();
    let parts = parts
        .ok_or_else(|| Failure::internal("internal error: a scanned row has an invalid key"))?;
    let field = row.row.field().filter(|_| map);
    Ok(v1::ScanRow {
        key: parts.partition,
        sort: parts.sort,
        element: match &field {
            None => parts.element,
            Some(field) => {
                Some(field.element.clone()).filter(|_| field.field_type == FieldType::Set)
            }
        },
        field: field.map(wire::field_to_wire),
        content: wire::content!(scan_row, row.found),
        etag: row.etag,
        expires_at_ms: wire::unix_ms(row.expires_at),
        withheld: false,
    })
}
