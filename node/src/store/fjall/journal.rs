//! Checks and syncs the newest `fjall` journal, in the cases that the engine does not handle.
//!
//! The engine defines the format in its `journal::entry` and `journal::batch_reader` modules:
//!
//! ```text
//! batch:   1 | items u32 | sequence u64 | each item | 3 | xxh3-64 of the items u64 | "FJL" 3
//! item:    2 | kind u8 | compression u8 | tree u64 | key length u16 | value length u32 | stored length u32 | key | value
//!     or   4 | tree u64
//! ```
//!
//! Numbers are little-endian. The last batch is followed by the end of the file or by zeros, because files are
//! preallocated. The tests are in `journal/tests.rs`.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_64;

use crate::store::{Engine, StoreError};

/// What ends a batch behind its checksum.
const TRAILER: &[u8] = b"FJL\x03";

/// Of an item, between its tag and the lengths: kind, compression, tree.
const ITEM_HEAD: usize = 10;

/// What a disk writes as a whole, bytes, at least: what a power cut left out is missing in such pieces.
const SECTOR: usize = 512;

/// A journal that takes more than this on the disk is long: a start reads some 50 MB of it in a second.
const LONG_BYTES: u64 = 1 << 20;

/// The file name of the journal of this number.
fn name_of(number: u64) -> String {
    format!("{number}.jnl")
}

/// The journal of this number.
fn path_of(db: &Path, number: u64) -> PathBuf {
    db.join(name_of(number))
}

/// The number of the newest journal, to which the engine writes.
fn newest(db: &Path) -> io::Result<Option<u64>> {
    let mut newest = None;
    for entry in fs::read_dir(db)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".jnl"));
        newest = newest.max(number.and_then(|number| number.parse().ok()));
    }
    Ok(newest)
}

/// The newest journal, open a second time, to sync it.
///
/// Linux tells each open file once that something written to it did not reach the disk (`fsync(2)`). The engine syncs its
/// journal in the background too; when that fails it lets go of the journal first, and says only then that it failed. A sync of
/// the same open file in between succeeds, though what it was asked for is lost. An open file of one's own is told.
#[derive(Debug)]
pub(super) struct OwnFile {
    db: PathBuf,
    /// The open directory `db`, so that the check after each sync does not resolve the whole path.
    directory: File,
    newest: Mutex<(u64, File)>,
}

impl OwnFile {
    /// Of the open database in `db`.
    pub(super) fn open(db: &Path) -> io::Result<OwnFile> {
        let number = newest(db)?.ok_or(ErrorKind::NotFound)?;
        Ok(OwnFile {
            db: db.to_owned(),
            directory: File::open(db)?,
            newest: Mutex::new((number, File::open(path_of(db, number))?)),
        })
    }

    /// Returns when everything written to the journal before the call is on stable storage.
    pub(super) fn sync(&self) -> io::Result<()> {
        // Nothing panics while the lock is held.
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            newest.1.sync_data()?;
            // What was written may lie in the next one, which the engine begins when this one is long.
            let next = newest.0 + 1;
            let flags = OFlags::RDONLY | OFlags::CLOEXEC;
            match openat(&self.directory, name_of(next), flags, Mode::empty()) {
                Ok(file) => *newest = (next, File::from(file)),
                Err(Errno::NOENT) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The number of the journal that the engine writes to; `None` if no sync has happened since the engine began that journal.
    pub(super) fn synced_number(&self) -> io::Result<Option<u64>> {
        let synced = self.newest.lock().unwrap_or_else(PoisonError::into_inner).0;
        Ok(newest(&self.db)?.filter(|it| *it == synced))
    }

    /// Whether the journal of this number exists.
    pub(super) fn exists(&self, number: u64) -> io::Result<bool> {
        path_of(&self.db, number).try_exists()
    }

    /// Whether a start takes long to read it.
    pub(super) fn is_long(&self) -> io::Result<bool> {
        let Some(number) = newest(&self.db)? else {
            return Ok(false);
        };
        // The file is made long ahead, with nothing in it.
        let taken = fs::metadata(path_of(&self.db, number))?.blocks() * 512;
        Ok(taken > LONG_BYTES)
    }

    /// Forgets what the journal says, if it is still the one that was synced last. The file stays: where there is none, the engine
    /// (`db.rs`, `was_active_created`) counts its writes from 0 again, and would take new ones for older than those that it has.
    pub(super) fn empty(&self) -> io::Result<()> {
        let synced = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let path = path_of(&self.db, synced.0);
        // The path may lead into a newer store: an outdated one is moved.
        let is_same = fs::metadata(&path)?.ino() == synced.1.metadata()?.ino();
        match is_same && newest(&self.db)? == Some(synced.0) {
            true => cut(&path, 0),
            false => Ok(()),
        }
    }
}

/// What is the matter with the newest journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum JournalTail {
    /// Nothing.
    Whole,
    /// The last batch, which begins at this byte, is there in part: the power went while it was written. Nobody was told
    /// that it is durable.
    Torn(usize),
    /// The batch at this byte was all there, and is not what was written.
    Damaged(usize),
}

/// Looks at the newest journal of a database that does not open, and drops its last batch when that is torn: `true`. The engine
/// does so itself where the end of the batch is missing, and gives up where it is there and something before it is not.
///
/// # Errors
/// [`StoreError::Broken`] when the journal is damaged, saying where.
pub(super) fn drop_torn(db: &Path) -> Result<bool, StoreError> {
    let reading = || StoreError::io("reading the journal");
    let Some(number) = newest(db).map_err(reading())? else {
        return Ok(false);
    };
    let path = path_of(db, number);
    let journal = path.display();
    match tail(&fs::read(&path).map_err(reading())?) {
        JournalTail::Whole => Ok(false),
        JournalTail::Torn(at) => {
            cut(&path, at as u64).map_err(StoreError::io("truncating the journal"))?;
            tracing::warn!(%journal, at, "discarded an incomplete write at the end of the journal; the write was never \
                acknowledged");
            Ok(true)
        }
        JournalTail::Damaged(at) => Err(StoreError::Broken {
            engine: Engine::Fjall,
            what: format!(
                "{journal} is damaged at or shortly after byte {at}; that part was written completely, so the cause is \
                 not a power loss and may be a faulty disk"
            ),
        }),
    }
}

fn cut(path: &Path, length: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.set_len(length)?;
    file.sync_all()
}

fn tail(journal: &[u8]) -> JournalTail {
    let journal = used(journal);
    let mut at = 0;
    while let Some(length) = batch(&journal[at..]) {
        at += length;
    }
    let rest = &journal[at..];
    // A batch is written when the one before it is synced.
    let followed = || (1..rest.len()).any(|from| batch(&rest[from..]).is_some());
    match rest {
        [] => JournalTail::Whole,
        _ if rest.ends_with(TRAILER) && !lacks_a_sector(journal, at) => JournalTail::Damaged(at),
        _ if followed() => JournalTail::Damaged(at),
        _ => JournalTail::Torn(at),
    }
}

/// Without the zeros at its end.
fn used(mut journal: &[u8]) -> &[u8] {
    while let Some(before) = journal.strip_suffix(&[0; SECTOR]) {
        journal = before;
    }
    while let [before @ .., 0] = journal {
        journal = before;
    }
    journal
}

/// Whether a whole sector behind this byte was never written.
fn lacks_a_sector(journal: &[u8], from: usize) -> bool {
    let mut sectors = journal.chunks_exact(SECTOR).skip(from.div_ceil(SECTOR));
    sectors.any(|sector| sector == [0; SECTOR])
}

/// The length of the batch that begins here, if one does that is whole.
fn batch(bytes: &[u8]) -> Option<usize> {
    let (items, rest) = items(bytes)?;
    let (sum, rest) = rest.strip_prefix(&[3])?.split_first_chunk()?;
    let rest = rest.strip_prefix(TRAILER)?;
    (u64::from_le_bytes(*sum) == xxh3_64(items)).then_some(bytes.len() - rest.len())
}

/// The items of the batch that begins here, and what follows them.
fn items(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (number, rest) = bytes.strip_prefix(&[1])?.split_first_chunk()?;
    let begin = rest.get(size_of::<u64>()..)?;
    let mut rest = begin;
    for _ in 0..u32::from_le_bytes(*number) {
        rest = match rest.split_first()? {
            (2, item) => {
                let (key, item) = item.get(ITEM_HEAD..)?.split_first_chunk()?;
                let (value, item) = item.get(size_of::<u32>()..)?.split_first_chunk()?;
                let key = usize::from(u16::from_le_bytes(*key));
                item.get(key + u32::from_le_bytes(*value) as usize..)?
            }
            (4, item) => item.get(size_of::<u64>()..)?,
            _ => return None,
        };
    }
    Some((&begin[..begin.len() - rest.len()], rest))
}

#[cfg(test)]
mod tests;
