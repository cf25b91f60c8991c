//! Paginated scans of one partition key, one set, or a whole keyspace, shard by shard.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use hansa_consistency::key::{FieldType, KeyspaceId, ShardId, key_prefix, prefix_end, sort_prefix};
use hansa_consistency::limits::SCAN_ROWS_MAX;
use hansa_consistency::request::{Answer, Command, Level, Reply, Scan, ScannedRow, usage};
use hansa_consistency::topology::ValueType;
use hansa_proto::v1;
use prost::Message as _;

use super::bundle;
use crate::failure::Failure;
use crate::limits::{
    MESSAGE_BYTES_MAX, PAGE_BYTES_MAX, PAGE_ROWS_DEFAULT, PAGE_SHARDS_MAX, PAGE_TOKEN_BYTES_MAX,
    PIPE_REPLY_BYTES,
};
use crate::service::Edge;
use crate::wire::{self, Options, Target};

/// What is scanned: ranges of storage keys, one after the other, each within one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
enum ScanRanges {
    /// The rows of one key.
    Key { from: Bytes, to: Bytes },
    /// In all shards the keys with this beginning.
    Keyspace {
        id: KeyspaceId,
        shards: u16,
        prefix: Bytes,
    },
}

impl ScanRanges {
    /// The range of this number; `None` behind the last.
    fn range(&self, index: u16) -> Option<(Bytes, Bytes)> {
        match self {
            ScanRanges::Key { from, to } => (index == 0).then(|| (from.clone(), to.clone())),
            ScanRanges::Keyspace { id, shards, prefix } => {
                let shard = ShardId {
                    keyspace: *id,
                    index,
                };
                let from = key_prefix(shard, prefix);
                let to = match prefix.is_empty() {
                    true => Bytes::copy_from_slice(&shard.end()?),
                    false => prefix_end(&from)?,
                };
                (index < *shards).then_some((from, to))
            }
        }
    }

    /// How much lies before this place, in thousandths.
    fn permille_before(&self, at: Option<&ScanPosition>) -> u32 {
        let all = match self {
            ScanRanges::Key { .. } => 1,
            ScanRanges::Keyspace { shards, .. } => u32::from(*shards),
        };
        at.map_or(1000, |at| u32::from(at.index) * 1000 / all.max(1))
    }

    /// Tokens of another scan do not pass as this one's.
    fn seed(&self) -> u64 {
        let mut name = BytesMut::new();
        if let Some((from, to)) = self.range(0) {
            name.put_slice(&from);
            name.put_slice(&to);
        }
        name.put_u8(u8::from(matches!(self, ScanRanges::Keyspace { .. })));
        xxhash_rust::xxh3::xxh3_64(&name)
    }
}

/// Where a scan goes on: at a storage key of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ScanPosition {
    index: u16,
    from: Bytes,
}

const TOKEN_VERSION: u8 = 1;

impl ScanPosition {
    /// As clients carry it: version | range u16 | storage key | check u32.
    fn token(&self, seed: u64) -> Bytes {
        let mut out = BytesMut::with_capacity(7 + self.from.len());
        out.put_u8(TOKEN_VERSION);
        out.put_u16(self.index);
        out.put_slice(&self.from);
        let check = xxhash_rust::xxh3::xxh3_64_with_seed(&out, seed) as u32;
        out.put_u32(check);
        out.freeze()
    }

    /// Takes a token back; it must lie inside the extent.
    fn from_token(token: &Bytes, extent: &ScanRanges) -> Result<ScanPosition, Failure> {
        let parse = || {
            if token.len() > PAGE_TOKEN_BYTES_MAX {
                return None;
            }
            let (body, check) = token.split_at_checked(token.len().checked_sub(4)?)?;
            let fits = xxhash_rust::xxh3::xxh3_64_with_seed(body, extent.seed()) as u32;
            let [TOKEN_VERSION, high, low, ..] = *body else {
                return None;
            };
            let index = u16::from_be_bytes([high, low]);
            let from = token.slice(3..body.len());
            let (start, end) = extent.range(index)?;
            let inside = start <= from && from < end;
            (check == fits.to_be_bytes() && inside).then_some(ScanPosition { index, from })
        };
        parse().ok_or_else(Failure::page_token)
    }
}

/// Rows in order, what they are worth, and where to go on.
struct ScanPage {
    rows: Vec<ScannedRow>,
    header: v1::ReplyHeader,
    next: Bytes,
    read_permille: u32,
}

impl Edge {
    pub(crate) async fn scan(
        &self,
        request: v1::ScanRequest,
        within: Option<Duration>,
    ) -> Result<v1::ScanReply, Failure> {
        let target = self.target(&request.keyspace)?;
        let extent = extent(target, &request)?;
        let options = self.scan_options(target, request.options.clone(), within)?;
        let mut limit = page_rows(request.page_size)?;
        loop {
            let page = self.page(target.id, &extent, limit, &request.page_token, &options);
            let page = page.await?;
            limit = page.rows.len() / 2;
            let reply = scan_reply(target, &request, page)?;
            // One that is too long would end a Pipe, with all that is open on it. That takes bundles: each of their registers repeats
            // the key.
            if reply.encoded_len() + PIPE_REPLY_BYTES <= MESSAGE_BYTES_MAX {
                return Ok(reply);
            }
            if limit == 0 {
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
        let extent = members_of(target, &request)?;
        let options = self.scan_options(target, request.options, within)?;
        let rows = page_rows(request.page_size)?;
        let page = self.page(target.id, &extent, rows, &request.page_token, &options);
        let page = page.await?;
        let element = |row: ScannedRow| match row.row.field() {
            Some(field) if target.policy.value_type == ValueType::Map => Some(field.element),
            _ => row.row.parts()?.element,
        };
        let elements: Option<Vec<Bytes>> = page.rows.into_iter().map(element).collect();
        Ok(v1::MembersReply {
            header: Some(page.header),
            elements: elements.ok_or_else(|| {
                Failure::internal("internal error: a row of a set has no element")
            })?,
            next_page_token: page.next,
        })
    }

    fn scan_options(
        &self,
        target: Target,
        options: Option<v1::RequestOptions>,
        within: Option<Duration>,
    ) -> Result<Options, Failure> {
        // A keyspace's default may be one that ranges do not have: then the best that they have.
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

    /// Reads ranges until the page is full or there are no more.
    async fn page(
        &self,
        keyspace: KeyspaceId,
        extent: &ScanRanges,
        limit: usize,
        token: &Bytes,
        options: &Options,
    ) -> Result<ScanPage, Failure> {
        let mut at = match token.is_empty() {
            true => start_of(extent, 0),
            false => Some(ScanPosition::from_token(token, extent)?),
        };
        let (mut sum, mut rows, mut bytes): (Option<Reply>, Vec<ScannedRow>, usize) =
            (None, Vec::new(), 0);
        let mut ranges = 0;
        while let Some(ScanPosition { index, from }) =
            at.take_if(|_| ranges < PAGE_SHARDS_MAX && rows.len() < limit && bytes < PAGE_BYTES_MAX)
        {
            ranges += 1;
            let Some((_, to)) = extent.range(index) else {
                break;
            };
            let scan = Scan {
                keyspace,
                from,
                to,
                limit: limit - rows.len(),
            };
            // Later ranges show at least what earlier ones showed.
            let seen = sum.as_ref().map(|sum| options.having_seen(&sum.context));
            let request = seen.as_ref().unwrap_or(options);
            let reply = self.ask(request.request(Command::Scan(scan))).await?;
            add(&mut sum, &reply);
            let Answer::Page { rows: more, next } = reply.answer else {
                return Err(Failure::internal(
                    "internal error: a scan returned an unexpected kind of reply",
                ));
            };
            bytes += more.iter().map(size).sum::<usize>();
            rows.extend(more);
            at = match next {
                Some(from) => Some(ScanPosition { index, from }),
                None => start_of(extent, index + 1),
            };
            // Rows of one key are all of one step: of what was written at once none is missing between them.
            if matches!(extent, ScanRanges::Key { .. }) {
                break;
            }
        }
        let sum =
            sum.ok_or_else(|| Failure::internal("internal error: a scan covered no key range"))?;
        let level = wire::reached(sum.level, options.max_staleness);
        Ok(ScanPage {
            rows,
            header: self.header_at(level, &sum),
            read_permille: extent.permille_before(at.as_ref()),
            next: at.map_or(Bytes::new(), |at| at.token(extent.seed())),
        })
    }
}

fn scan_reply(
    target: Target,
    request: &v1::ScanRequest,
    page: ScanPage,
) -> Result<v1::ScanReply, Failure> {
    let map = target.policy.value_type == ValueType::Map;
    let (prefix, whole) = (&request.sort_prefix[..], request.whole_sort);
    let fits = |sort: &[u8]| sort.starts_with(prefix) && (!whole || sort == prefix);
    let mut rows = Vec::with_capacity(page.rows.len());
    for row in page.rows {
        match target.is_bundle() {
            true => rows.extend(bundle::rows(&row, &fits)?),
            false => rows.push(scanned(map, row)?),
        }
    }
    Ok(v1::ScanReply {
        header: Some(page.header),
        rows,
        next_page_token: page.next,
        read_permille: page.read_permille,
    })
}

fn start_of(extent: &ScanRanges, index: u16) -> Option<ScanPosition> {
    let (from, _) = extent.range(index)?;
    Some(ScanPosition { index, from })
}

/// Adds a reply to the sum. Ranges are asked one after the other, so round trips add up.
fn add(sum: &mut Option<Reply>, reply: &Reply) {
    let Some(sum) = sum else {
        *sum = Some(reply.clone());
        return;
    };
    let trips = &mut sum.receipt.wan_round_trips;
    *trips = trips.saturating_add(reply.receipt.wan_round_trips);
    sum.join(reply);
}

fn size(row: &ScannedRow) -> usize {
    row.row.as_bytes().len() + row.etag.len() + row.found.size()
}

/// The range of a set's elements.
fn members_of(target: Target, request: &v1::MembersRequest) -> Result<ScanRanges, Failure> {
    let (key, sort) = (&request.key, &request.sort);
    if target.policy.value_type == ValueType::Map {
        let first = target.row(key, sort, Some(&[]), request.field.as_ref())?;
        let from = first.as_bytes().clone();
        let to = prefix_end(&from).ok_or_else(|| {
            Failure::invalid("key", "the key is outside the range that can be scanned")
        })?;
        return Ok(ScanRanges::Key { from, to });
    }
    if target.policy.value_type != ValueType::Set || request.field.is_some() {
        let usage = usage(target.policy.value_type);
        return Err(Failure::wrong_type("keyspace", usage));
    }
    elements_of(target, key, sort)
}

/// The range of all rows of one key and sort key.
fn elements_of(target: Target, key: &[u8], sort: &[u8]) -> Result<ScanRanges, Failure> {
    let row = target.any_row(key, sort, None)?;
    Ok(ScanRanges::Key {
        from: row.as_bytes().clone(),
        to: row.elements_end(),
    })
}

/// The ranges of a scan request.
fn extent(target: Target, request: &v1::ScanRequest) -> Result<ScanRanges, Failure> {
    let (id, shards) = (target.id, target.policy.shards);
    if !request.key_prefix.is_empty() {
        if !request.key.is_empty() {
            return Err(Failure::invalid(
                "key_prefix",
                "`key` and `key_prefix` cannot be combined; set only one of them",
            ));
        }
        target
            .any_row(&request.key_prefix, b"", None)
            .map_err(|it| it.at("key_prefix"))?;
    }
    if target.is_bundle() && !request.key.is_empty() {
        return elements_of(target, &request.key, b"");
    }
    if request.whole_sort {
        return elements_of(target, &request.key, &request.sort_prefix);
    }
    if request.key.is_empty() {
        if !request.sort_prefix.is_empty() {
            let message = "a sort key prefix requires a partition key, because sort keys are \
                           ordered only within one partition key; set `key` or omit `sort_prefix`";
            return Err(Failure::invalid("sort_prefix", message));
        }
        return Ok(ScanRanges::Keyspace {
            id,
            shards,
            prefix: request.key_prefix.clone(),
        });
    }
    // Checks the bounds of both.
    target.any_row(&request.key, &request.sort_prefix, None)?;
    let from = sort_prefix(id, shards, &request.key, &request.sort_prefix);
    let to = prefix_end(&from).ok_or_else(|| {
        Failure::invalid("key", "the key is outside the range that can be scanned")
    })?;
    Ok(ScanRanges::Key { from, to })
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
    })
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn keyspace(shards: u16) -> ScanRanges {
        ScanRanges::Keyspace {
            id: KeyspaceId(2),
            prefix: Bytes::new(),
            shards,
        }
    }

    fn inside() -> ScanPosition {
        ScanPosition {
            index: 3,
            from: Bytes::from_static(&[0, 2, 0, 3, 9, 9]),
        }
    }

    #[test]
    fn tokens_come_back() {
        let token = inside().token(keyspace(4).seed());
        assert_eq!(ScanPosition::from_token(&token, &keyspace(4)), Ok(inside()));
    }

    #[test]
    fn random_scan_tokens_round_trip() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..256 {
            let shards: u16 = random.random_range(1..=4096);
            let index: u16 = random.random_range(0..shards);
            let (start, to) = keyspace(shards).range(index).unwrap();
            let mut from = start.to_vec();
            let length = random.random_range(0..64_u8);
            from.extend((0..length).map(|_| random.random::<u8>()));
            let from = Bytes::from(from);
            let one_range = ScanRanges::Key { from: start, to };
            for (extent, index) in [(keyspace(shards), index), (one_range, 0)] {
                let from = from.clone();
                let position = ScanPosition { index, from };
                let token = position.token(extent.seed());
                assert_eq!(ScanPosition::from_token(&token, &extent), Ok(position));
            }
        }
    }

    #[test]
    fn damaged_and_foreign_tokens_are_refused() {
        let token = inside().token(keyspace(4).seed());
        for at in 0..token.len() {
            let mut bytes = token.to_vec();
            bytes[at] ^= 1;
            assert!(ScanPosition::from_token(&Bytes::from(bytes), &keyspace(4)).is_err());
            assert!(ScanPosition::from_token(&token.slice(..at), &keyspace(4)).is_err());
        }
        // Another scan over the same shard, and a shard that is no more.
        let key = ScanRanges::Key {
            from: Bytes::from_static(&[0, 2, 0, 3]),
            to: Bytes::from_static(&[0, 2, 0, 4]),
        };
        assert!(ScanPosition::from_token(&token, &key).is_err());
        assert!(ScanPosition::from_token(&token, &keyspace(3)).is_err());
    }
}
