//! Pages of rows.
//!
//! A page is a record in the encoding of `hansa_consistency::codec`. It holds the format version, the cluster's ID, and then rows until its
//! end. Each row has a partition key, a sort key, an optional set element or map field, and the row's CRDT state. A page contains no
//! storage keys, because they identify the keyspace and shard by number, and the numbers can differ in the cluster that restores the
//! backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::codec::{DecodeError, Decoder, Encoder};
use hansa_consistency::key::{ClusterId, RowParts};
use hansa_consistency::limits::{SCAN_BYTES_MAX, SCAN_ROWS_MAX};
use hansa_consistency::value::State;
use hansa_proto::v1::ShardPage;
use xxhash_rust::xxh3::xxh3_64;

/// Builds one page.
pub struct PageBuilder {
    out: Encoder,
    rows: usize,
}

impl PageBuilder {
    /// Starts a page for the rows of this cluster.
    pub fn new(cluster: ClusterId) -> PageBuilder {
        let mut out = Encoder::record();
        out.number(cluster.0);
        PageBuilder { out, rows: 0 }
    }

    /// Whether the next row must go into a new page.
    pub fn is_full(&self) -> bool {
        self.rows >= SCAN_ROWS_MAX || self.out.len() >= SCAN_BYTES_MAX
    }

    /// Whether the page has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Adds a row.
    pub fn put(&mut self, row: &RowParts, state: &State) {
        self.out.bytes(&row.partition);
        self.out.bytes(&row.sort);
        self.out.option(row.element.as_ref());
        self.out.put(state);
        self.rows += 1;
    }

    /// Returns the page with its checksum.
    pub fn finish(self) -> ShardPage {
        let page = self.out.finish();
        ShardPage {
            check: xxh3_64(&page),
            page,
            rows: self.rows as u32,
            ..ShardPage::default()
        }
    }
}

/// Decodes a page into its cluster and its rows.
///
/// # Errors
/// If the bytes are not a page, or contain more rows than a page can have.
pub fn rows(page: &Bytes) -> Result<(ClusterId, Vec<(RowParts, State)>), DecodeError> {
    let mut input = Decoder::record(page)?;
    let cluster = ClusterId(input.number("cluster")?);
    let mut rows = Vec::new();
    while !input.is_empty() {
        if rows.len() == SCAN_ROWS_MAX {
            return Err(DecodeError::Malformed {
                what: "number of rows",
            });
        }
        let row = RowParts {
            partition: input.bytes("key")?,
            sort: input.bytes("sort key")?,
            element: input.option()?,
        };
        rows.push((row, input.get()?));
    }
    Ok((cluster, rows))
}

/// The Unix time in milliseconds of the latest write that a page records, or 0 if it records none.
///
/// # Errors
/// If the page cannot be decoded.
pub fn newest_write_ms(page: &Bytes) -> Result<u64, DecodeError> {
    let (_, rows) = rows(page)?;
    let times = rows.iter().map(|(_, state)| state.written_ms());
    Ok(times.max().unwrap_or(0))
}

/// Returns the page with every timestamp and expiry time moved back by `shift_ms`.
///
/// # Errors
/// If the page cannot be decoded.
pub fn shifted_back(page: &Bytes, shift_ms: u64) -> Result<ShardPage, DecodeError> {
    let (cluster, rows) = rows(page)?;
    let mut shifted = PageBuilder::new(cluster);
    for (row, state) in rows {
        shifted.put(&row, &state.shifted_back(shift_ms));
    }
    Ok(shifted.finish())
}

/// Merges pages from several replicas of one shard. The result contains each row once.
///
/// # Errors
/// If a page cannot be decoded.
pub fn joined(pages: &[ShardPage]) -> Result<Vec<ShardPage>, DecodeError> {
    let (mut cluster, mut merged) = (ClusterId(0), BTreeMap::new());
    for page in pages {
        let (source, decoded) = rows(&page.page)?;
        cluster = source;
        for (row, state) in decoded {
            let known = merged.entry((row.partition, row.sort, row.element));
            known.or_insert_with(|| state.clone()).merge(&state);
        }
    }
    let (mut full, mut page) = (Vec::new(), PageBuilder::new(cluster));
    for ((partition, sort, element), state) in merged {
        if page.is_full() {
            full.push(std::mem::replace(&mut page, PageBuilder::new(cluster)).finish());
        }
        page.put(
            &RowParts {
                partition,
                sort,
                element,
            },
            &state,
        );
    }
    full.push(ShardPage {
        last: true,
        ..page.finish()
    });
    Ok(full)
}
