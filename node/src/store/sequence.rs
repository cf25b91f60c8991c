//! The sequence file, which detects a store that has lost its newest writes.
//!
//! The *store sequence* is a counter in the store that increases as the node writes. This file holds a copy, which is made durable before
//! the node sends a consensus vote that depends on those writes. A store whose counter is lower than the copy has been truncated.
//!
//! The file has two slots of one disk block each, which are written alternately. If a crash tears a write, the other
//! slot still holds the previous number.
//!
//! ```text
//! slot, at 0 and at 4096:  "hansaseq" | format u8 | sequence u64 LE | xxh3-64 of the 17 bytes before, LE
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

const MAGIC: &[u8; 8] = b"hansaseq";
const FORMAT: u8 = 1;
const RECORD_BYTES: usize = 25;

/// The distance between the slots, in bytes. It is one block, so that no single disk write touches both.
const SLOT_BYTES: usize = 4096;

/// An error from reading or writing the sequence file.
#[derive(Debug, thiserror::Error)]
pub enum SequenceError {
    /// The file does not exist. If the store is not empty, data was lost.
    #[error("the store sequence file is missing")]
    Missing,
    /// The file exists, but neither slot is valid.
    #[error("the store sequence file is damaged")]
    Damaged,
    /// A later version wrote it.
    #[error(
        "the store sequence file has format {found}, but this version of Hansa reads formats up to {known}; run the \
         version that wrote the file"
    )]
    NewerFormat {
        /// Its format.
        found: u8,
        /// The newest format known here.
        known: u8,
    },
    /// An earlier write failed, so the file's contents are unknown until it is reopened.
    #[error(
        "the store sequence file rejects writes until it is reopened, because an earlier write failed"
    )]
    Poisoned,
    /// The new sequence is not above the current sequence.
    #[error("the new store sequence {asked} is not greater than the current sequence {current}")]
    NotAbove {
        /// The requested sequence.
        asked: u64,
        /// The current sequence.
        current: u64,
    },
    /// A call to the operating system failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}

fn io_error(what: &'static str) -> impl FnOnce(io::Error) -> SequenceError {
    move |source| SequenceError::Io { what, source }
}

/// The open sequence file. The caller's lock on the data directory ensures that there is only one writer.
#[derive(Debug)]
pub struct SequenceFile {
    file: File,
    current: u64,
    /// The slot that does not hold `current`.
    next_slot: usize,
    poisoned: bool,
}

impl SequenceFile {
    /// Durably creates the file with `sequence`. It replaces any existing file, so call it only for a new store.
    ///
    /// # Errors
    /// [`SequenceError::Io`]; the old file, if any, is then still there.
    pub fn create(path: &Path, sequence: u64) -> Result<SequenceFile, SequenceError> {
        let made = || -> io::Result<()> {
            let mut name = path.as_os_str().to_owned();
            name.push(".creating");
            let creating = PathBuf::from(name);
            let mut slot = [0; SLOT_BYTES];
            slot[..RECORD_BYTES].copy_from_slice(&encode(sequence));
            let mut file = File::create(&creating)?;
            file.write_all(&[slot, slot].concat())?;
            file.sync_all()?;
            fs::rename(&creating, path)?;
            let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
            File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
        };
        made().map_err(io_error("creating the store sequence file"))?;
        SequenceFile::open(path)
    }

    /// Opens the file and reads its highest valid sequence.
    ///
    /// # Errors
    /// [`SequenceError::Missing`], [`SequenceError::Damaged`], [`SequenceError::NewerFormat`],
    /// [`SequenceError::Io`].
    pub fn open(path: &Path) -> Result<SequenceFile, SequenceError> {
        let opened = File::options().read(true).write(true).open(path);
        let file = opened.map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => SequenceError::Missing,
            _ => io_error("opening the store sequence file")(source),
        })?;
        let (first, second) = (read_slot(&file, 0)?, read_slot(&file, 1)?);
        let Some(current) = first.max(second) else {
            return Err(SequenceError::Damaged);
        };
        // Write and sync the number again. The page cache may show a number that never reached the disk, because its sync failed in an
        // earlier process.
        write_slot(&file, usize::from(first != Some(current)), current)?;
        Ok(SequenceFile {
            file,
            current,
            // Write the older slot next, or the torn slot if there is one.
            next_slot: usize::from(first == Some(current)),
            poisoned: false,
        })
    }

    /// The highest sequence known to be durable. If the newest slot is damaged, this is one write behind, because such damage looks
    /// the same as a write that a crash interrupted.
    pub fn current(&self) -> u64 {
        self.current
    }

    /// Writes `sequence` and returns when it is durable. One small write and one `fdatasync`.
    ///
    /// # Errors
    /// [`SequenceError::NotAbove`], in which case nothing was written; or [`SequenceError::Io`], after which every write fails with
    /// [`SequenceError::Poisoned`].
    pub fn write(&mut self, sequence: u64) -> Result<(), SequenceError> {
        if self.poisoned {
            return Err(SequenceError::Poisoned);
        }
        if sequence <= self.current {
            return Err(SequenceError::NotAbove {
                asked: sequence,
                current: self.current,
            });
        }
        let written = write_slot(&self.file, self.next_slot, sequence);
        self.poisoned = written.is_err();
        written?;
        self.current = sequence;
        self.next_slot = 1 - self.next_slot;
        Ok(())
    }
}

fn encode(sequence: u64) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    record[..8].copy_from_slice(MAGIC);
    record[8] = FORMAT;
    record[9..17].copy_from_slice(&sequence.to_le_bytes());
    let sum = xxh3_64(&record[..17]);
    record[17..].copy_from_slice(&sum.to_le_bytes());
    record
}

/// Writes a sequence to a slot, and syncs it.
fn write_slot(file: &File, slot: usize, sequence: u64) -> Result<(), SequenceError> {
    let written = file.write_all_at(&encode(sequence), (slot * SLOT_BYTES) as u64);
    let synced = written.and_then(|()| file.sync_data());
    synced.map_err(io_error("writing the store sequence file"))
}

/// The sequence in a slot, or `None` if the slot is invalid.
fn read_slot(file: &File, slot: usize) -> Result<Option<u64>, SequenceError> {
    let mut record = [0; RECORD_BYTES];
    match file.read_exact_at(&mut record, (slot * SLOT_BYTES) as u64) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read.map_err(io_error("reading the store sequence file"))?,
    }
    let (body, sum) = record.split_at(17);
    if body[..8] != *MAGIC || sum != xxh3_64(body).to_le_bytes() {
        return Ok(None);
    }
    if body[8] != FORMAT {
        return Err(SequenceError::NewerFormat {
            found: body[8],
            known: FORMAT,
        });
    }
    let mut sequence = [0; 8];
    sequence.copy_from_slice(&body[9..]);
    Ok(Some(u64::from_le_bytes(sequence)))
}

#[cfg(test)]
mod tests;
