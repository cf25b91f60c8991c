//! Syncs the newest `fjall` journal, in the cases that the engine does not handle. `journal/check.rs` reads the journals without the
//! engine. The tests of both are in `journal/tests.rs`.

mod check;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

pub(super) use self::check::{check, drop_torn, read_intact};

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

fn cut(path: &Path, length: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.set_len(length)?;
    file.sync_all()
}

#[cfg(test)]
mod tests;
