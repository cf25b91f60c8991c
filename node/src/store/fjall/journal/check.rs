//! Reads the journals (write-ahead logs) of a closed `fjall` database without the engine.
//!
//! The engine truncates every journal at its first unreadable entry and then continues, which destroys the intact batches after that
//! entry. The journals are therefore checked first. The engine defines the format in its `journal::entry` and `journal::batch_reader`
//! modules:
//!
//! ```text
//! batch:   1 | items u32 | sequence u64 | each item | 3 | xxh3-64 of the items u64 | "FJL" 3
//! item:    2 | kind u8 | compression u8 | tree u64 | key length u16 | value length u32 | stored length u32 | key | value
//! ```
//!
//! Numbers are little-endian. The last batch is followed by the end of the file or by zeros, because files are preallocated.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::{Buf as _, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use super::{cut, numbers, path_of};
use crate::store::StoreError;
use crate::store::fjall::table::unless_damaged;
use crate::store::fjall::{broken, markers};

/// The bytes that end a batch, after its checksum.
const TRAILER: &[u8] = b"FJL\x03";

/// The smallest unit that a disk writes, in bytes. A power loss leaves out whole sectors.
pub(super) const SECTOR: usize = 512;

/// After a read error, a journal is read in pieces of this many bytes.
const PAGE_BYTES: usize = 4096;

fn reading() -> impl FnOnce(std::io::Error) -> StoreError {
    StoreError::io("reading the journal")
}

/// The state of a journal's end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum JournalTail {
    Whole,
    /// The last batch, which begins at this byte, is incomplete. The power failed before it was acknowledged.
    Torn(usize),
    /// The batch at this byte differs from what was written.
    Damaged(usize),
}

fn damaged(path: &Path, at: usize) -> StoreError {
    broken(format!(
        "{} is damaged at or shortly after byte {at}; that part was written completely, so the cause is not a power loss and may be \
         a faulty disk",
        path.display()
    ))
}

/// Checks that no journal is missing between two others, and that only a power loss can explain an unreadable batch.
///
/// # Errors
/// [`StoreError::Broken`] names the journal.
pub(in crate::store::fjall) fn check(db: &Path) -> Result<(), StoreError> {
    let numbers = numbers(db).map_err(reading())?;
    if numbers.is_empty() {
        return Err(broken(format!(
            "all journals in {} are missing",
            db.display()
        )));
    }
    if let Some(pair) = numbers.windows(2).find(|it| it[0] + 1 != it[1]) {
        return Err(broken(format!(
            "{} is missing",
            path_of(db, pair[0] + 1).display()
        )));
    }
    // A journal is sealed if a newer journal has content. The engine syncs a journal before it writes to the next one, so a power loss
    // cannot explain an unreadable batch in a sealed journal.
    let mut is_sealed = false;
    for path in numbers.iter().rev().map(|it| path_of(db, *it)) {
        let content = fs::read(&path).map_err(reading())?;
        let journal = used(&content);
        let at = intact_bytes(journal);
        if at < journal.len() && (is_sealed || !may_be_power_loss(journal, at)) {
            return Err(damaged(&path, at));
        }
        is_sealed |= !journal.is_empty();
    }
    Ok(())
}

/// Whether a power loss can explain why the batch at byte `at` of the newest journal is unreadable.
fn may_be_power_loss(journal: &[u8], at: usize) -> bool {
    let (mut is_followed, mut was_synced) = (false, false);
    for batch in batches(&journal[at..]) {
        is_followed = true;
        was_synced |= batch
            .items()
            .any(|it| markers::proves_sync(it.key, it.stored));
    }
    let rest_of_sector = &journal[at..journal.len().min((at + 1).next_multiple_of(SECTOR))];
    let has_hole = rest_of_sector.iter().all(|it| *it == 0) || lacks_a_sector(journal, at);
    !was_synced && (has_hole || !(is_followed || journal.ends_with(TRAILER)))
}

/// Drops the last batch of the newest journal if it is torn, and returns whether it was. The engine drops such a batch itself if its end is
/// missing, but fails to open if the end is present and an earlier part is missing.
///
/// # Errors
/// [`StoreError::Broken`] if the journal is damaged.
pub(in crate::store::fjall) fn drop_torn(db: &Path) -> Result<bool, StoreError> {
    let Some(number) = super::newest(db).map_err(reading())? else {
        return Ok(false);
    };
    let path = path_of(db, number);
    match tail(&fs::read(&path).map_err(reading())?) {
        JournalTail::Whole => Ok(false),
        JournalTail::Torn(at) => {
            cut(&path, at as u64).map_err(StoreError::io("truncating the journal"))?;
            tracing::warn!(journal = %path.display(), at, "discarded an incomplete write at the end of the journal; the write was \
                never acknowledged");
            Ok(true)
        }
        JournalTail::Damaged(at) => Err(damaged(&path, at)),
    }
}

/// Visits the items of all intact batches, oldest first, each with its sequence number. Returns the damage that [`check`] finds.
pub(in crate::store::fjall) fn read_intact(
    db: &Path,
    visit: &mut dyn FnMut(u64, Item<'_>),
) -> Result<Option<String>, StoreError> {
    for number in numbers(db).map_err(reading())? {
        let content = read_around_errors(&path_of(db, number))?;
        for batch in batches(used(&content)) {
            batch.items().for_each(|item| visit(batch.seqno, item));
        }
    }
    match check(db) {
        Err(error) if error.condemns() => Ok(Some(error.to_string())),
        checked => checked.map(|()| None),
    }
}

/// Reads a file, with zeros in place of the pages that the disk cannot read.
fn read_around_errors(path: &Path) -> Result<Vec<u8>, StoreError> {
    if let Some(content) = unless_damaged(fs::read(path))? {
        return Ok(content);
    }
    let file = File::open(path).map_err(reading())?;
    let mut content = vec![0; file.metadata().map_err(reading())?.len() as usize];
    for (at, page) in (0..)
        .step_by(PAGE_BYTES)
        .zip(content.chunks_mut(PAGE_BYTES))
    {
        unless_damaged(file.read_exact_at(page, at))?;
    }
    Ok(content)
}

pub(super) fn tail(journal: &[u8]) -> JournalTail {
    let journal = used(journal);
    let at = intact_bytes(journal);
    let rest = &journal[at..];
    match rest {
        [] => JournalTail::Whole,
        _ if rest.ends_with(TRAILER) && !lacks_a_sector(journal, at) => JournalTail::Damaged(at),
        // An intact batch follows, and a batch is written only after the previous batch is synced. So this is not a torn write.
        _ if batches(rest).next().is_some() => JournalTail::Damaged(at),
        _ => JournalTail::Torn(at),
    }
}

/// The journal without the zeros at its end.
pub(super) fn used(mut journal: &[u8]) -> &[u8] {
    while let Some(before) = journal.strip_suffix(&[0; SECTOR]) {
        journal = before;
    }
    while let [before @ .., 0] = journal {
        journal = before;
    }
    journal
}

/// Whether a whole sector after this byte was never written.
fn lacks_a_sector(journal: &[u8], from: usize) -> bool {
    let mut sectors = journal.chunks_exact(SECTOR).skip(from.div_ceil(SECTOR));
    sectors.any(|sector| sector == [0; SECTOR])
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
fn batches(mut rest: &[u8]) -> impl Iterator<Item = Batch<'_>> {
    std::iter::from_fn(move || {
        let mut starts = (0..rest.len()).filter(|at| rest[*at] == 1);
        let (batch, after) = starts.find_map(|at| Batch::parse(&rest[at..]))?;
        rest = after;
        Some(batch)
    })
}

struct Batch<'a> {
    seqno: u64,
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

    fn items(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        let mut rest = self.items;
        std::iter::from_fn(move || Item::parse(&mut rest))
    }
}

/// One write of a batch. The journal format can also record the clearing of a whole tree. Hansa never clears a tree, so such entries are
/// not parsed.
pub(in crate::store::fjall) struct Item<'a> {
    pub(in crate::store::fjall) tree: u64,
    pub(in crate::store::fjall) key: &'a [u8],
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
    pub(in crate::store::fjall) fn value(&self) -> Option<Bytes> {
        (!self.is_deletion).then(|| match self.plain_bytes {
            Some(bytes) => lz4_flex::decompress(self.stored, bytes)
                .unwrap_or_default()
                .into(),
            None => Bytes::copy_from_slice(self.stored),
        })
    }
}
