//! Syncs and truncates the newest `fjall` journal, the engine's write-ahead log, without going through the engine. `journal/check.rs` reads
//! the journals, also without the engine. The tests of both are in `journal/tests.rs`.

mod check;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

pub(super) use self::check::{check, drop_torn, read_intact};

/// The size on disk above which a journal counts as long. Startup replays about 50 MB per second.
const LONG_BYTES: u64 = 1 << 20;

/// The file name of the journal of this number.
fn name_of(number: u64) -> String {
    format!("{number}.jnl")
}

/// The journal of this number.
fn path_of(db: &Path, number: u64) -> PathBuf {
    db.join(name_of(number))
}

/// The numbers of the journals, in ascending order.
fn numbers(db: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(db)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".jnl"));
        numbers.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// The number of the newest journal, to which the engine writes.
fn newest(db: &Path) -> io::Result<Option<u64>> {
    Ok(numbers(db)?.pop())
}

/// A second file descriptor of the newest journal, which is used to sync it.
///
/// Linux reports a write-back error once to each open file (`fsync(2)`). The engine also syncs its journal in the background, and
/// after a failure it unlocks the journal before it records the error. In between, a sync of the engine's descriptor would succeed
/// although data was lost. A separate descriptor receives the error too.
#[derive(Debug)]
pub(super) struct OwnFile {
    db: PathBuf,
    /// The open directory `db`, so that `sync` can look for the next journal without resolving the whole path.
    directory: File,
    newest: Mutex<(u64, File)>,
}

impl OwnFile {
    /// Opens the newest journal of the open database in `db`.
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
        // Lock poisoning is ignored, because nothing panics while the lock is held.
        let mut newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            newest.1.sync_data()?;
            // The writes may be in the next journal, which the engine starts when this journal is full.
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

    /// Whether replaying the journal would slow down startup.
    pub(super) fn is_long(&self) -> io::Result<bool> {
        let Some(number) = newest(&self.db)? else {
            return Ok(false);
        };
        // The file is sparse and extended in advance, so count its allocated blocks.
        let taken = fs::metadata(path_of(&self.db, number))?.blocks() * 512;
        Ok(taken > LONG_BYTES)
    }

    /// Discards the journal's contents, if it is still the journal that was synced last. The file is truncated instead of deleted. Without
    /// a journal file, the engine restarts its sequence numbers at 0 (`was_active_created` in fjall's `db.rs`), and treats new writes as
    /// older than existing ones.
    pub(super) fn empty(&self) -> io::Result<()> {
        let synced = self.newest.lock().unwrap_or_else(PoisonError::into_inner);
        let path = path_of(&self.db, synced.0);
        // Check that the path still names the same file. The node may have moved this store away and created a new store in its place.
        let is_same = fs::metadata(&path)?.ino() == synced.1.metadata()?.ino();
        match is_same && newest(&self.db)? == Some(synced.0) {
            true => cut(&path, 0),
            false => Ok(()),
        }
    }
}

fn cut(path: &Path, length: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.set_len(length)?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
