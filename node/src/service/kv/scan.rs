//! Paginated reads of one partition key, one set, an index, or a whole keyspace, shard by shard.
//!
//! This file assembles a page from one or more *reads*, each of which is one request to the core. The core only reads rows in order. If a
//! query selects only keys, a count or partition keys, the result is derived here. It must omit the rows of *erased data subjects*, which
//! are partition keys whose encryption key was destroyed, and only this layer can tell which rows those are.
//!
//! | File | Contents |
//! | --- | --- |
//! | `scan/range.rs` | Turning a request for rows or elements into a [`Query`] |
//! | `scan/index.rs` | The same for an index query |
//! | `scan/start.rs` | The position of the first page |
//! | `scan/token.rs` | The position between two pages |
//! | `scan/reads.rs` | Sending the reads, concurrently at level `strong` |

pub(super) mod index;
mod range;
mod reads;
mod start;
mod token;

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{FieldType, KeyRange};
use hansa_consistency::limits::SCAN_ROWS_MAX;
use hansa_consistency::request::{Level, ScannedRow};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use hansa_proto::v1::RangeSelect;
use prost::Message as _;

use self::range::{Extent, Query, UNBOUNDED};
use self::reads::{Read, Reads};
use self::token::Position;
use super::bundle;
use crate::failure::Failure;
use crate::limits::{MESSAGE_BYTES_MAX, PAGE_BYTES_MAX, PAGE_ROWS_DEFAULT, PIPE_REPLY_BYTES};
use crate::service::Service;
use crate::service::kv::projection::{Projection, common_prefix};
use crate::wire::{self, Options, Target};

/// The number of rows in the first read of a page that lists partition keys. Later reads adapt to the size of the partitions.
const FIRST_PROBE_ROWS: usize = 16;

/// The number of additional rows in each read of a scan that omits some rows, such as the hidden fields of maps. Without them, a page that
/// is almost full would read the omitted rows one at a time.
const OMITTED_EXTRA_ROWS: usize = 256;

/// The request for one page.
struct PageRequest<'a> {
    target: Target,
    query: &'a Query<'a>,
    /// Present if the scan may pass hidden fields of maps.
    projection: Option<&'a Projection<'a>>,
    size: usize,
    options: &'a Options,
}

/// A page while it is assembled.
#[derive(Default)]
struct Page {
    rows: Vec<v1::ScanRow>,
    /// The partition and sort keys of the first `hashed_rows` rows. It stays empty for a page that needs only one read.
    listed: HashSet<(Bytes, Bytes)>,
    hashed_rows: usize,
    count: u64,
    /// The items that count against the page size. A *bundle*, which stores all registers of a partition key in one row, is one item,
    /// however many registers it has.
    items: usize,
    bytes: usize,
    /// The start of the next page.
    next: Option<Position>,
}

impl Service {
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
        let (size, token) = (request.page_size, &request.page_token);
        let page = self.fitting_page(target, &query, projection, size, token, &options);
        Ok(v1::ScanReply {
            position_applied: request.start_after.is_some() || request.slices > 0,
            ..page.await?
        })
    }

    /// Reads a page that fits into one message.
    async fn fitting_page(
        &self,
        target: Target,
        query: &Query<'_>,
        projection: Option<&Projection<'_>>,
        page_size: u32,
        token: &Bytes,
        options: &Options,
    ) -> Result<v1::ScanReply, Failure> {
        let mut request = PageRequest {
            target,
            query,
            projection,
            size: page_rows(page_size)?,
            options,
        };
        loop {
            // Box this large future, so that it does not enlarge the future of every request.
            let (reply, items) = Box::pin(self.page(&request, token)).await?;
            // If the reply is too large, retry with half as many items, because an oversized reply would end the client's request
            // stream (`Pipe`) and all of its open requests. Only bundles can cause this, because each of their registers repeats the
            // key.
            if reply.encoded_len() + PIPE_REPLY_BYTES <= MESSAGE_BYTES_MAX {
                return Ok(reply);
            }
            request.size = items / 2;
            if request.size == 0 {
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
        let (size, token) = (request.page_size, &request.page_token);
        let page = self.fitting_page(target, &query, None, size, token, &options);
        let page = page.await?;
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
        let default = target.default_level;
        let options = wire::options(&self.names(), self.driver.now(), options, default, within)?;
        if !options.wishes.is_empty() {
            let message = "scans, set listings and index queries do not support level sla; use \
                           level eventual, bounded, session or strong";
            return Err(Failure::level_not_supported(message));
        }
        Ok(options)
    }

    /// Reads one page. Also returns the number of its items.
    async fn page(
        &self,
        request: &PageRequest<'_>,
        token: &Bytes,
    ) -> Result<(v1::ScanReply, usize), Failure> {
        let PageRequest { query, options, .. } = *request;
        let start = match token.is_empty() {
            true => Position::first(query),
            false => Some(Position::from_token(token, query)?),
        };
        let mut reads = Reads::direct(self, options);
        if options.level == Level::Strong && !request.has_one_read() {
            let mut plan = Reads::planning(self, options);
            self.assemble(request, start.clone(), &mut plan).await?;
            reads = plan.into_replay().await?;
        }
        let page = self.assemble(request, start, &mut reads).await?;
        let sum = reads.summary()?;
        let level = wire::reached(sum.level, options.max_staleness);
        let next = page.next.as_ref();
        let reply = v1::ScanReply {
            header: Some(self.header_at(level, &sum)),
            rows: page.rows,
            read_permille: next.map_or(1000, |at| query.extent.permille_before(at.index)),
            next_page_token: next.map_or(Bytes::new(), |at| at.token(query)),
            range_applied: query.has_range,
            count: (query.select == RangeSelect::Count).then_some(page.count),
            position_applied: false,
        };
        Ok((reply, page.items))
    }

    /// Reads until the page is full or the query has no more rows.
    async fn assemble(
        &self,
        request: &PageRequest<'_>,
        mut at: Option<Position>,
        reads: &mut Reads<'_>,
    ) -> Result<Page, Failure> {
        let PageRequest {
            target,
            query,
            projection,
            size,
            options,
        } = *request;
        // End the page after half of the time, because a missed deadline would lose all progress.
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
            let most = match projection.is_some() || query.listed.is_some() {
                true => (limit + OMITTED_EXTRA_ROWS).min(SCAN_ROWS_MAX),
                false => limit,
            };
            let from = match projection {
                Some(it) => it.skip_hidden(position.from.clone(), query.order),
                None => position.from.clone(),
            };
            let range = range.remainder(query.order, from);
            let Some(read) = reads.read(query.command(target.id, &range, most)).await? else {
                at = Some(position);
                break;
            };
            let (stored, mut next) = request.keep_shown(read, limit, &range);
            let (items, bytes) = (stored.len(), stored.iter().map(stored_size).sum::<usize>());
            let mut rows = client_rows(target, query, stored)?;
            // Decrypting removes the rows of erased data subjects, which must not be listed or counted, and must not use up the limit.
            let is_encrypted = self.names().keys_of(target.id).is_some();
            if query.decrypts && is_encrypted && !reads.is_planning() {
                self.decrypt_rows(target.id, &mut rows, options.deadline)
                    .await?;
            }
            if query.select == RangeSelect::PartitionKeys {
                rows.dedup_by(|row, before| row.key == before.key);
                if let Some(last) = rows.last() {
                    next = skip_partition(target, last, next, &range)?;
                }
                // Size the next read by the number of keys found, so that it fetches many rows if partitions are small, and few rows if
                // they are large.
                if next.is_some() {
                    let found = if rows.is_empty() { probe } else { rows.len() };
                    probe = (2 * found).min(SCAN_ROWS_MAX);
                }
            }
            if matches!(query.extent, Extent::Index(..)) {
                page.omit_repeated(&mut rows);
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
            if request.has_one_read()
                || !reads.may_continue(self.driver.monotonic() >= halfway)
                || page.items >= size
                || page.bytes >= PAGE_BYTES_MAX
            {
                break;
            }
        }
        page.next = at;
        Ok(page)
    }
}

impl PageRequest<'_> {
    /// Whether the page ends after its first read.
    fn has_one_read(&self) -> bool {
        // The rows of one partition key must not be combined from before and after an atomic write. Maps have no atomic writes, and a
        // read may find only their hidden fields.
        let is_atomic = self.query.select != RangeSelect::Count && self.projection.is_none();
        match &self.query.extent {
            Extent::Key(_) => is_atomic,
            // One read covers all shards, so a strong page needs no plan.
            Extent::Index(..) if self.options.level == Level::Strong => true,
            Extent::Index(_, selection) => is_atomic && selection.partition.is_some(),
            Extent::Keyspace { .. } => false,
        }
    }

    /// Keeps the first `limit` rows of a read that the page shows. Also returns the position at which the range continues, which is not in
    /// a hidden field.
    fn keep_shown(
        &self,
        read: Read,
        limit: usize,
        range: &KeyRange,
    ) -> (Vec<ScannedRow>, Option<Bytes>) {
        let (Read { mut rows, next }, order) = (read, self.query.order);
        rows.retain(|it| self.query.lists(it) && self.projection.is_none_or(|p| p.shows(&it.row)));
        // Only a scan can have surplus rows, so the position is a storage key.
        if let Some(surplus) = rows.get(limit) {
            let position = order.position_of(surplus.row.as_bytes());
            rows.truncate(limit);
            return (rows, Some(position));
        }
        let Some(projection) = self.projection else {
            return (rows, next);
        };
        let next = next.map(|it| projection.skip_hidden(it, order));
        let is_inside = |it: &Bytes| !range.remainder(order, it.clone()).is_empty();
        (rows, next.filter(is_inside))
    }
}

impl Page {
    /// Removes the rows that the page already lists. Between two reads of an index, a write can move a row to a later position.
    fn omit_repeated(&mut self, rows: &mut Vec<v1::ScanRow>) {
        if self.rows.is_empty() {
            return;
        }
        let keys = |it: &v1::ScanRow| (it.key.clone(), it.sort.clone());
        let added = &self.rows[self.hashed_rows..];
        self.listed.extend(added.iter().map(keys));
        self.hashed_rows = self.rows.len();
        rows.retain(|it| !self.listed.contains(&keys(it)));
    }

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

/// Moves the position `next` past the remaining rows of the partition of `last`. Returns `None` if `range` ends there.
fn skip_partition(
    target: Target,
    last: &v1::ScanRow,
    next: Option<Bytes>,
    range: &KeyRange,
) -> Result<Option<Bytes>, Failure> {
    let first = target.any_row(&last.key, b"", None)?;
    let partition = KeyRange::sort_keys(&first, b"", UNBOUNDED);
    let next = next.map(|it| it.max(partition.end().clone()));
    Ok(next.filter(|it| it < range.end()))
}

/// Converts stored rows to the rows that a client sees.
fn client_rows(
    target: Target,
    query: &Query<'_>,
    stored: Vec<ScannedRow>,
) -> Result<Vec<v1::ScanRow>, Failure> {
    let is_map = target.policy.value_type == ValueType::Map;
    let mut rows = Vec::with_capacity(stored.len());
    for row in stored {
        if target.is_bundle() {
            let registers = bundle::rows(&row, &|sort| query.includes_register(sort))?;
            let registers = query.order.arrange(registers.into_iter());
            rows.extend(registers.filter(|it| !query.skips_register(it)));
        } else {
            rows.push(scanned(is_map, row)?);
        }
    }
    Ok(rows)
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
    let field = if map { row.row.field() } else { None };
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
        expires_at_ms: row.expires_at.ms_rounded_up(),
        withheld: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_lists_a_row_once_although_a_later_read_returns_it_with_another_etag() {
        let row = |key: &'static str, sort: &'static str, etag: &'static str| v1::ScanRow {
            key: key.into(),
            sort: sort.into(),
            etag: etag.into(),
            ..v1::ScanRow::default()
        };
        for select in [RangeSelect::Unspecified, RangeSelect::Keys] {
            let mut page = Page::default();
            page.add(select, vec![row("ada", "1", "old")], 1, 0);
            let others = [row("ada", "2", ""), row("bob", "1", "")];
            let mut rows = others.to_vec();
            rows.insert(1, row("ada", "1", "new"));
            page.omit_repeated(&mut rows);
            assert_eq!(rows, others);
            page.add(select, rows.clone(), 2, 0);
            rows.extend([row("ada", "1", "newest"), row("cy", "1", "")]);
            page.omit_repeated(&mut rows);
            assert_eq!(rows, [row("cy", "1", "")]);
        }
    }
}
