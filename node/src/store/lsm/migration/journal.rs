//! Reads the journals of the old layout. `fjall` defines the format in its modules `journal::entry` and `journal::batch_reader`:
//!
//! ```text
//! batch:   1 | items u32 | sequence u64 | each item | 3 | xxh3-64 of the items u64 | "FJL" 3
//! item:    2 | kind u8 | compression u8 | tree u64 | key length u16 | value length u32 | stored length u32 | key | value
//! ```
//!
//! Numbers are little-endian. The last batch is followed by the end of the file or by zeros, because files are preallocated.

use std::path::{Path, PathBuf};

use bytes::Buf as _;
use hansa_consistency::port::Family;
use xxhash_rust::xxh3::xxh3_64;

use crate::store::StoreError;
use crate::store::lsm::batch::Update;
use crate::store::lsm::manifest::tree_number;
use crate::store::lsm::segment::{damaged, has_gap, numbers, used};
use crate::store::lsm::{broken, read_required};

/// The bytes that end a batch, after its checksum.
const TRAILER: &[u8] = b"FJL\x03";

pub(in crate::store::lsm) fn path(db: &Path, number: u64) -> PathBuf {
    db.join(format!("{number}.jnl"))
}

/// Checks that no journal is missing between two others, and that only a power loss can explain an unreadable batch. Returns the bytes
/// of all keys and values.
pub(in crate::store::lsm) fn check(db: &Path) -> Result<u64, StoreError> {
    let numbers: Vec<u64> = numbers(db).map_err(StoreError::io("listing the journals"))?;
    let Some((&first, &last)) = numbers.first().zip(numbers.last()) else {
        return Err(broken(format!(
            "all journals in {} are missing",
            db.display()
        )));
    };
    // A journal is synced before the next journal gets content, and a batch is synced before the next batch is written.
    let (mut is_sealed, mut bytes) = (false, 0);
    for path in (first..=last).rev().map(|it| path(db, it)) {
        let content = read_required(&path)?;
        let journal = used(&content);
        let at = intact_bytes(journal);
        let is_torn = || {
            batches(&journal[at..]).next().is_none()
                && (has_gap(journal, at) || !journal.ends_with(TRAILER))
        };
        if at < journal.len() && (is_sealed || !is_torn()) {
            return Err(damaged(&path, at));
        }
        is_sealed |= !journal.is_empty();
        bytes += batches(journal).map(|it| it.bytes()).sum::<u64>();
    }
    Ok(bytes)
}

/// The length of the intact batches at the start of a journal.
fn intact_bytes(journal: &[u8]) -> usize {
    let mut rest = journal;
    while let Some((_, after)) = Batch::parse(rest) {
        rest = after;
    }
    journal.len() - rest.len()
}

/// The intact batches, including those after damaged parts.
pub(in crate::store::lsm) fn batches(content: &[u8]) -> impl Iterator<Item = Batch<'_>> {
    let mut rest = used(content);
    std::iter::from_fn(move || {
        let mut starts = (0..rest.len()).filter(|at| rest[*at] == 1);
        let (batch, after) = starts.find_map(|at| Batch::parse(&rest[at..]))?;
        rest = after;
        Some(batch)
    })
}

pub(in crate::store::lsm) struct Batch<'a> {
    pub(in crate::store::lsm) seqno: u64,
    items: &'a [u8],
}

impl<'a> Batch<'a> {
    /// The batch that begins here, if it is intact, and the bytes after it.
    fn parse(bytes: &'a [u8]) -> Option<(Batch<'a>, &'a [u8])> {
        let mut rest = bytes.strip_prefix(&[1])?;
        let (count, seqno) = (rest.try_get_u32_le().ok()?, rest.try_get_u64_le().ok()?);
        let start = rest;
        for _ in 0..count {
            Item::parse(&mut rest)?;
        }
        let items = &start[..start.len() - rest.len()];
        let (checksum, rest) = rest.strip_prefix(&[3])?.split_first_chunk()?;
        let rest = rest.strip_prefix(TRAILER)?;
        (u64::from_le_bytes(*checksum) == xxh3_64(items)).then_some((Batch { seqno, items }, rest))
    }

    /// The bytes of the keys and the uncompressed values.
    pub(super) fn bytes(&self) -> u64 {
        self.items()
            .map(|it| (it.key.len() + it.plain_bytes.unwrap_or(it.stored.len())) as u64)
            .sum()
    }

    pub(in crate::store::lsm) fn updates(&self) -> impl Iterator<Item = Update> + use<'a> {
        self.items().filter_map(|item| {
            let family = Family::ALL
                .into_iter()
                .find(|it| tree_number(*it) == item.tree)?;
            Some(Update {
                family,
                key: item.key.into(),
                value: item.value(),
            })
        })
    }

    fn items(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        let mut rest = self.items;
        std::iter::from_fn(move || Item::parse(&mut rest))
    }
}

/// One write of a batch. The journal format can also record the clearing of a whole tree. Hansa never clears a tree, so such entries are
/// not parsed.
struct Item<'a> {
    tree: u64,
    key: &'a [u8],
    is_deletion: bool,
    /// The length of the value if it is compressed, as in journals of version 0.1.0.
    plain_bytes: Option<usize>,
    stored: &'a [u8],
}

impl<'a> Item<'a> {
    fn parse(input: &mut &'a [u8]) -> Option<Item<'a>> {
        let (&[2, kind, compression], mut rest) = input.split_first_chunk()? else {
            return None;
        };
        let (tree, key_bytes) = (rest.try_get_u64_le().ok()?, rest.try_get_u16_le().ok()?);
        let (plain_bytes, stored_bytes) =
            (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
        let (key, rest) = rest.split_at_checked(key_bytes.into())?;
        let (stored, rest) = rest.split_at_checked(stored_bytes as usize)?;
        *input = rest;
        Some(Item {
            tree,
            key,
            is_deletion: kind != 0,
            plain_bytes: (compression != 0).then_some(plain_bytes as usize),
            stored,
        })
    }

    /// The value, or `None` for a deletion. A value that cannot be decompressed is empty, and so fails its record checksum.
    fn value(&self) -> Option<lsm_tree::Slice> {
        (!self.is_deletion).then(|| match self.plain_bytes {
            Some(bytes) => lz4_flex::decompress(self.stored, bytes)
                .unwrap_or_default()
                .into(),
            None => self.stored.into(),
        })
    }
}
