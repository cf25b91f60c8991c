//! Reads the records of a table that may be damaged, and finds the key ranges that are lost.
//!
//! A table is an archive of sections, whose table of contents is at the end of the file. The section `data` comes first, and holds the
//! records in blocks. Each block has a header with its length, and both have checksums. The other sections hold the index, the filter
//! and a summary, all of which can be derived from the records.
//!
//! The reader follows the lengths from block to block. After a damaged header, it continues at the next block that the index names. It
//! never searches for a header, because a user's value can look like one.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Cursor};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};
use lsm_tree::coding::Decode as _;
use lsm_tree::table::block::decoder::ParsedItem as _;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, DataBlock, IndexBlock};
use lsm_tree::{InternalValue, SeqNo};
use xxhash_rust::xxh3::xxh3_128;

use crate::store::StoreError;

/// The end of an archive: "SFA!" | version u8 | checksum type u8 | xxh3-128, position u64 and length u64 of the table of contents.
const TRAILER_BYTES: u64 = 38;

/// A table's table of contents is shorter than this, in bytes.
const CONTENTS_BYTES_MAX: u64 = 4096;

/// The only section that does not consist of blocks, and its content.
const VERSION_SECTION: (&[u8], &[u8]) = (b"table_version", &[3]);

/// The name and the byte range of a section of a table file.
type Section = (Vec<u8>, Range<u64>);

/// The first and the last key that may be lost. `None` is unbounded.
pub(super) type Bounds = (Option<Bytes>, Option<Bytes>);

/// A table's file. It is opened for each read, because salvaging a damaged store reads hundreds of tables at once, and would otherwise need
/// a file descriptor for each.
struct TableFile {
    path: PathBuf,
    len: u64,
}

impl TableFile {
    /// Returns `None` if the bytes are gone or the disk cannot read them.
    fn read(&self, at: u64, len: u64) -> Result<Option<Vec<u8>>, StoreError> {
        if at.checked_add(len).is_none_or(|end| end > self.len) {
            return Ok(None);
        }
        let mut bytes = vec![0; len as usize];
        let read = File::open(&self.path).and_then(|it| it.read_exact_at(&mut bytes, at));
        unless_damaged(read.map(|()| bytes))
    }

    /// The sections of the file. Empty if the table of contents is damaged.
    fn sections(&self) -> Result<Vec<Section>, StoreError> {
        let start = self.len.saturating_sub(CONTENTS_BYTES_MAX + TRAILER_BYTES);
        let tail = self.read(start, self.len - start)?.unwrap_or_default();
        Ok(parse_sections(&tail, start).unwrap_or_default())
    }

    /// The header at `at` and the position of the next block, if the header is intact.
    fn header(&self, at: u64) -> Result<Option<(Header, u64)>, StoreError> {
        let len = Header::serialized_len() as u64;
        let header = self.read(at, len)?;
        let header = header.and_then(|it| Header::decode_from(&mut &it[..]).ok());
        Ok(header.map(|it| (it, at + len + u64::from(it.data_length))))
    }

    /// The block with this header, which ends at `end`, if its content is intact.
    fn block(&self, header: Header, end: u64) -> Result<Option<Block>, StoreError> {
        let len = u64::from(header.data_length);
        let stored = self.read(end - len, len)?;
        let Some(stored) = stored.filter(|it| xxh3_128(it) == header.checksum.into_u128()) else {
            return Ok(None);
        };
        // Try to decompress the block, and otherwise use it as it is. Only the table's summary says whether blocks are compressed, and the
        // summary may be damaged.
        let size = header.uncompressed_length as usize;
        let data = match lz4_flex::decompress(&stored, size) {
            Ok(plain) if plain.len() == size => Some(plain),
            _ => (stored.len() == size).then_some(stored),
        };
        Ok(data.map(|it| Block {
            header,
            data: it.into(),
        }))
    }

    /// Returns a section's blocks up to the first damaged block, and whether the whole section is intact.
    fn blocks(&self, section: &Range<u64>) -> Result<(Vec<Block>, bool), StoreError> {
        let (mut blocks, mut at) = (Vec::new(), section.start);
        while at < section.end
            && let Some((header, end)) = self.header(at)?
            && let Some(block) = self.block(header, end)?
        {
            blocks.push(block);
            at = end;
        }
        Ok((blocks, at == section.end))
    }
}

/// Turns an error that indicates damage into `None`.
pub(super) fn unless_damaged<T>(result: io::Result<T>) -> Result<Option<T>, StoreError> {
    match result.map_err(StoreError::io("reading a file of the storage engine")) {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.condemns() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Parses the table of contents in the `tail` of a file, which begins at byte `start`.
fn parse_sections(tail: &[u8], start: u64) -> Option<Vec<(Vec<u8>, Range<u64>)>> {
    let (before, trailer) = tail.split_at(tail.len().checked_sub(TRAILER_BYTES as usize)?);
    let mut numbers = trailer.get(6..)?;
    let (checksum, at, len) = (
        numbers.get_u128_le(),
        numbers.get_u64_le(),
        numbers.get_u64_le(),
    );
    let contents = before.get(at.checked_sub(start)? as usize..)?;
    // Verify the checksum here, because the archive's reader trusts the table of contents until it has parsed all of it.
    (contents.len() as u64 == len && xxh3_128(contents) == checksum).then_some(())?;
    let mut moved = [contents, trailer].concat();
    moved[contents.len() + 22..][..8].fill(0);
    let archive = sfa::Reader::from_reader(&mut Cursor::new(moved)).ok()?;
    let section = |it: &sfa::TocEntry| (it.name().to_vec(), it.pos()..it.pos() + it.len());
    Some(archive.toc().iter().map(section).collect())
}

/// Reads a table's intact records in order.
pub(super) struct TableReader {
    file: TableFile,
    at: u64,
    /// The end of the section `data`, if it is known.
    data_end: Option<u64>,
    /// The positions of the data blocks that the index names.
    offsets: BTreeSet<u64>,
    /// The table's first and last key.
    keys: Bounds,
    records: std::vec::IntoIter<InternalValue>,
    last_key: Option<Bytes>,
    /// Whether a block was skipped since the last record.
    is_in_gap: bool,
    is_finished: bool,
    /// The key ranges that were skipped so far.
    pub(super) lost: Vec<Bounds>,
    /// Whether a part of the table other than its records is damaged.
    pub(super) has_other_damage: bool,
}

impl TableReader {
    /// A missing file reads as a table that has lost all records.
    pub(super) fn open(path: &Path) -> Result<TableReader, StoreError> {
        let len = unless_damaged(path.metadata())?.map_or(0, |it| it.len());
        let path = path.to_owned();
        let mut reader = TableReader {
            file: TableFile { path, len },
            at: 0,
            data_end: None,
            offsets: BTreeSet::new(),
            keys: (None, None),
            records: Vec::new().into_iter(),
            last_key: None,
            is_in_gap: false,
            is_finished: false,
            lost: Vec::new(),
            has_other_damage: false,
        };
        reader.read_other_sections()?;
        Ok(reader)
    }

    fn read_other_sections(&mut self) -> Result<(), StoreError> {
        let sections = self.file.sections()?;
        self.has_other_damage = sections.is_empty();
        // Choose the section that lists the data blocks. That is `tli`, the top-level index, unless the index is partitioned. In that case
        // `tli` lists only the blocks of the section `index`, which lists the data blocks.
        let is_partitioned = sections.iter().any(|it| it.0 == b"index");
        let index: &[u8] = if is_partitioned { b"index" } else { b"tli" };
        for (name, range) in &sections {
            if name == b"data" {
                self.data_end = Some(range.end);
                continue;
            }
            if name == VERSION_SECTION.0 {
                let version = self.file.read(range.start, range.end - range.start)?;
                self.has_other_damage |= version.as_deref() != Some(VERSION_SECTION.1);
                continue;
            }
            let (blocks, is_whole) = self.file.blocks(range)?;
            self.has_other_damage |= !is_whole;
            for block in blocks {
                match block.header.block_type {
                    BlockType::Index if name == index => {
                        let block = IndexBlock::new(block);
                        let handles = block.iter().map(|it| it.materialize(block.as_slice()));
                        self.offsets.extend(handles.map(|it| *it.offset()));
                    }
                    BlockType::Meta => {
                        let summary = DataBlock::new(block);
                        let key = |name: &[u8]| {
                            let found = summary.point_read(name, SeqNo::MAX);
                            found.map(|it| Bytes::copy_from_slice(&it.value))
                        };
                        self.keys = (key(b"key#min"), key(b"key#max"));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// The next intact record. [`TableReader::lost`] is complete after the last one.
    pub(super) fn next_record(&mut self) -> Result<Option<InternalValue>, StoreError> {
        loop {
            if let Some(record) = self.records.next() {
                return Ok(Some(record));
            }
            if self.is_finished {
                return Ok(None);
            }
            if !self.read_block()? {
                self.is_finished = true;
                self.close_gap(self.keys.1.clone());
            }
        }
    }

    /// Reads or skips one data block. Returns `false` if there is no further block.
    fn read_block(&mut self) -> Result<bool, StoreError> {
        if self.data_end.is_some_and(|end| self.at >= end) {
            return Ok(false);
        }
        let header = self.file.header(self.at)?;
        let is_data = |it: &(Header, u64)| it.0.block_type == BlockType::Data;
        if self.data_end.is_none() && header.as_ref().is_some_and(|it| !is_data(it)) {
            return Ok(false);
        }
        let indexed = self.offsets.range(self.at + 1..).next().copied();
        // If a valid header disagrees with the index about the block's length, the block was written to the wrong place, so treat it as
        // damaged.
        let header = header.filter(|it| is_data(it) && indexed.is_none_or(|next| next == it.1));
        let Some((header, end)) = header else {
            self.is_in_gap = true;
            self.at = indexed.unwrap_or(self.at);
            return Ok(indexed.is_some());
        };
        self.at = end;
        let block = self.file.block(header, end)?.map(DataBlock::new);
        let records = block.map(|it| {
            it.iter()
                .map(|item| item.materialize(it.as_slice()))
                .collect()
        });
        let records: Vec<InternalValue> = records.unwrap_or_default();
        let key = |it: &InternalValue| Bytes::copy_from_slice(&it.key.user_key);
        match records.first().map(key) {
            Some(first) if self.last_key.as_ref().is_none_or(|last| *last <= first) => {
                self.close_gap(Some(first));
                self.last_key = records.last().map(key);
                self.records = records.into_iter();
            }
            _ => self.is_in_gap = true,
        }
        Ok(true)
    }

    fn close_gap(&mut self, to: Option<Bytes>) {
        if std::mem::take(&mut self.is_in_gap) {
            let from = self.last_key.clone().or_else(|| self.keys.0.clone());
            self.lost.push((from, to));
        }
    }
}
