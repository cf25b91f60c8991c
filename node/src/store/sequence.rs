//! The sequence file, which detects a store that has lost its newest writes.
//!
//! The *store sequence* is a counter in the store that increases as the node writes. This file records the counter durably before the
//! node sends a consensus vote that depends on those writes. A store whose counter is lower than the file's has been truncated.
//!
//! The file has two pairs of slots, and its sequence is the highest in any valid slot. The slots of a pair are written alternately, so
//! if a crash tears a write, the other slot still holds the previous number.
//!
//! - A *plain slot* holds a sequence that was durable in the store before the slot was written.
//! - A *copy slot* holds a *chain*: the *copies* of one or more consecutive batches, each with its sequence (`sequence/copy.rs`). A copy is
//!   synced concurrently with its batch. If a power cut keeps the copy and loses the batch, startup applies the copy. All batches before
//!   the chain are durable in the store when the chain begins.
//!
//! Copies contain user data, so they are *wiped*: overwritten with zeros. A slot is overwritten or wiped only if an earlier sync has
//! made an equal or higher sequence durable in another slot.
//!
//! ```text
//! plain slot, at 0 and at 4096:  "hansaseq" | format u8 | sequence u64 LE | xxh3-64 of the 17 bytes before, LE
//! ```

mod copy;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use self::copy::CopySlot;
use super::syncer::Syncer;

const MAGIC: &[u8; 8] = b"hansaseq";
const FORMAT: u8 = 1;
const RECORD_BYTES: usize = 25;

/// The distance between the plain slots, in bytes. It is one block, so that no single disk write touches both.
const SLOT_BYTES: usize = 4096;

/// The position of the first copy slot.
const COPIES_AT: usize = 2 * SLOT_BYTES;

/// The size of both copy slots together.
const COPIES_BYTES: usize = 2 * copy::SLOT_BYTES;

const READING: &str = "reading the store sequence file";
const WRITING: &str = "writing the store sequence file";

/// An error from reading or writing the sequence file.
#[derive(Debug, thiserror::Error)]
pub enum SequenceError {
    /// The file does not exist. If the store is not empty, data was lost.
    #[error("the store sequence file is missing")]
    Missing,
    /// The file exists, but neither plain slot is valid.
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

/// The sync that completes a write of the sequence file. The file accepts further copies while the sync runs.
#[derive(Debug)]
pub(crate) struct FileSync {
    syncer: Arc<Syncer>,
    write: u64,
    sequence: u64,
}

impl FileSync {
    /// Syncs the file, and returns the sequence that it now holds durably.
    pub(crate) fn run(self) -> Result<u64, SequenceError> {
        self.syncer.sync(self.write).map_err(io_error(WRITING))?;
        Ok(self.sequence)
    }
}

/// The open sequence file. The caller's lock on the data directory ensures that there is only one writer.
#[derive(Debug)]
pub struct SequenceFile {
    file: File,
    syncer: Arc<Syncer>,
    /// The number of writes since the file was opened. The following fields include the writes whose [`FileSync`] has not ended.
    writes: u64,
    /// The highest sequence in a plain slot.
    plain: u64,
    /// The plain slot that does not hold `plain`.
    next_slot: usize,
    copies: [CopySlot; 2],
    /// Whether the disk space of the copy slots is allocated.
    has_copy_slots: bool,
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
            file.write_all(&vec![0; COPIES_BYTES])?;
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
        let Some(plain) = first.max(second) else {
            return Err(SequenceError::Damaged);
        };
        let read_copy = |at: usize| CopySlot::read(&file, at as u64).map_err(io_error(READING));
        let copies = [
            read_copy(COPIES_AT)?,
            read_copy(COPIES_AT + copy::SLOT_BYTES)?,
        ];
        let length = file.metadata().map_err(io_error(READING))?.len();
        // Write and sync the numbers again. The page cache may show a number that never reached the disk, because its sync failed in an
        // earlier process.
        write_slot(&file, usize::from(first != Some(plain)), plain)
            .and_then(|()| copies.iter().try_for_each(|it| it.rewrite(&file)))
            .and_then(|()| file.sync_data())
            .map_err(io_error(WRITING))?;
        Ok(SequenceFile {
            file,
            syncer: Arc::new(Syncer::open(path, 0).map_err(io_error(WRITING))?),
            writes: 0,
            plain,
            // Write the older slot next, or the torn slot if there is one.
            next_slot: usize::from(first == Some(plain)),
            copies,
            has_copy_slots: length >= (COPIES_AT + COPIES_BYTES) as u64,
            poisoned: false,
        })
    }

    /// Reads [`Self::current`] without changing the file. Returns `None` if the file cannot be read.
    pub(crate) fn peek(path: &Path) -> Option<u64> {
        let file = File::open(path).ok()?;
        let plain = (0..2).filter_map(|slot| read_slot(&file, slot).ok()?);
        let copies =
            [COPIES_AT, COPIES_AT + copy::SLOT_BYTES].map(|at| CopySlot::read(&file, at as u64));
        plain
            .chain(copies.iter().flatten().map(CopySlot::sequence))
            .max()
    }

    /// The highest sequence in the file. If the newest write is damaged, this is the sequence before that write, because such damage
    /// looks the same as a write that a crash interrupted.
    pub fn current(&self) -> u64 {
        self.plain.max(self.copies[self.newest_copy()].sequence())
    }

    /// Writes `sequence`, which must be durable in the store, and returns after one `fdatasync`.
    ///
    /// # Errors
    /// [`SequenceError::NotAbove`], in which case nothing was written; or [`SequenceError::Io`], after which every write fails with
    /// [`SequenceError::Poisoned`].
    pub fn write(&mut self, sequence: u64) -> Result<(), SequenceError> {
        self.check_above(sequence)?;
        self.catch_up(sequence)
    }

    /// The size limit of a record for [`Self::begin_chain`], or `None` if the file has no copy slots.
    pub(crate) fn record_bytes_max(&self) -> Option<usize> {
        self.has_copy_slots.then_some(copy::RECORD_BYTES_MAX)
    }

    /// Writes the first copy of a new chain. `record` is the store's copy of the batch that reaches `sequence`, which may not be durable
    /// yet. Returns `None` if the file has already reached that sequence.
    ///
    /// `durable` is the store sequence before the batch. It goes to a plain slot in the same sync, so the file is only one chain behind
    /// even if both copy slots are destroyed.
    pub(crate) fn begin_chain(
        &mut self,
        durable: u64,
        sequence: u64,
        record: &[u8],
    ) -> Result<Option<FileSync>, SequenceError> {
        if sequence <= self.current() {
            return Ok(None);
        }
        self.update(durable, Some((sequence, record))).map(Some)
    }

    /// Adds a copy to the newest chain, which must end with the previous batch. Returns `None` if the copy does not fit, or if the chain
    /// has been confirmed.
    pub(crate) fn extend_chain(
        &mut self,
        sequence: u64,
        record: &[u8],
    ) -> Result<Option<FileSync>, SequenceError> {
        self.check_above(sequence)?;
        if !self.has_unconfirmed_copy() {
            return Ok(None);
        }
        let newest = self.newest_copy();
        let fits = self.critical(|it| it.copies[newest].append(&it.file, sequence, record))?;
        Ok(fits.then(|| self.count_write()))
    }

    /// Records that the batches of the newest chain are durable in the store. Returns `None` if the file already shows that.
    pub(crate) fn confirm_chain(
        &mut self,
        durable: u64,
    ) -> Result<Option<FileSync>, SequenceError> {
        if !self.has_unconfirmed_copy() {
            return Ok(None);
        }
        self.update(durable, None).map(Some)
    }

    /// Writes and syncs a chain of one copy.
    #[cfg(test)]
    pub(crate) fn write_copy(
        &mut self,
        durable: u64,
        sequence: u64,
        record: &[u8],
    ) -> Result<u64, SequenceError> {
        self.begin_chain(durable, sequence, record)?.unwrap().run()
    }

    /// Whether a copy is ahead of the plain slots, so that the file does not show whether its batch became durable.
    fn has_unconfirmed_copy(&self) -> bool {
        self.current() > self.plain
    }

    /// The records of the only batches that a power cut can have taken from the store, oldest first. All earlier batches were synced, so a
    /// store that lacks one of them is truncated and must not be repaired.
    pub(crate) fn records_to_redo(&self) -> Result<Vec<Vec<u8>>, SequenceError> {
        if !self.has_unconfirmed_copy() {
            return Ok(Vec::new());
        }
        let newest = &self.copies[self.newest_copy()];
        newest.records(&self.file).map_err(io_error(READING))
    }

    /// Whether all writes are durable.
    pub(crate) fn is_synced(&self) -> bool {
        self.syncer.synced() == self.writes
    }

    /// Whether a plain slot has reached `durable`, and all copies up to that sequence are wiped.
    pub(crate) fn is_settled(&self, durable: u64) -> bool {
        durable <= self.plain && !self.copies.iter().any(|it| it.is_obsolete(self.plain))
    }

    /// With one sync, raises a plain slot to `durable` and wipes the copies that the plain slots had already reached. `durable` must be
    /// durable in the store. The file is settled after at most two calls.
    pub(crate) fn catch_up(&mut self, durable: u64) -> Result<(), SequenceError> {
        let before = (self.plain, self.next_slot, self.copies);
        let synced = self.update(durable, None).and_then(|_| self.sync());
        if synced.is_err() {
            // `current` must not report a sequence whose write has failed.
            (self.plain, self.next_slot, self.copies) = before;
        }
        synced
    }

    /// Returns when a plain slot durably holds at least `durable`, and all writes are durable.
    pub(crate) fn cover(&mut self, durable: u64) -> Result<(), SequenceError> {
        match durable > self.plain {
            true => self.catch_up(durable),
            false => self.sync(),
        }
    }

    /// Wipes all copies, and adds the copy slots to the file of an earlier version. [`Self::current`] must be durable in the store.
    pub(crate) fn reset_copies(&mut self) -> Result<(), SequenceError> {
        while !self.is_settled(self.current()) {
            self.catch_up(self.current())?;
        }
        // Written zeros allocate the blocks, so a later sync changes no metadata. They also repeat a wipe whose sync failed in an earlier
        // process.
        let written = self
            .file
            .write_all_at(&vec![0; COPIES_BYTES], COPIES_AT as u64);
        let synced = written.and_then(|()| self.file.sync_data());
        self.has_copy_slots = synced.is_ok();
        match synced {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
                ) =>
            {
                tracing::warn!(
                    %error,
                    "cannot extend the store sequence file, so each vote waits for two syncs instead of one; free disk space and \
                     restart the node"
                );
                Ok(())
            }
            synced => synced.map_err(io_error(WRITING)),
        }
    }

    fn newest_copy(&self) -> usize {
        usize::from(self.copies[1].sequence() > self.copies[0].sequence())
    }

    fn check_above(&self, asked: u64) -> Result<(), SequenceError> {
        let current = self.current();
        // A poisoned file has no known sequence, and `update` rejects the write.
        if asked <= current && !self.poisoned {
            return Err(SequenceError::NotAbove { asked, current });
        }
        Ok(())
    }

    /// Runs a step whose failure leaves the file in an unknown state, and rejects all later writes if it fails.
    fn critical<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> Result<T, SequenceError> {
        if self.poisoned {
            return Err(SequenceError::Poisoned);
        }
        let result = step(self);
        self.poisoned = result.is_err();
        result.map_err(io_error(WRITING))
    }

    fn sync(&mut self) -> Result<(), SequenceError> {
        self.critical(|it| it.syncer.sync(it.writes))
    }

    fn count_write(&mut self) -> FileSync {
        self.writes += 1;
        FileSync {
            syncer: Arc::clone(&self.syncer),
            write: self.writes,
            sequence: self.current(),
        }
    }

    fn update(
        &mut self,
        durable: u64,
        copy: Option<(u64, &[u8])>,
    ) -> Result<FileSync, SequenceError> {
        // The slots that are not overwritten must be durable.
        self.sync()?;
        self.critical(|it| it.write_slots(durable, copy))?;
        Ok(self.count_write())
    }

    fn write_slots(&mut self, durable: u64, copy: Option<(u64, &[u8])>) -> io::Result<()> {
        let mut copies = self.copies;
        if let Some((sequence, record)) = copy {
            copies[1 - self.newest_copy()].write(&self.file, sequence, record)?;
        }
        for slot in copies.iter_mut().filter(|it| it.is_obsolete(self.plain)) {
            slot.wipe(&self.file)?;
        }
        if durable > self.plain {
            write_slot(&self.file, self.next_slot, durable)?;
            self.plain = durable;
            self.next_slot = 1 - self.next_slot;
        }
        self.copies = copies;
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

/// Writes a sequence to a plain slot, without a sync.
fn write_slot(file: &File, slot: usize, sequence: u64) -> io::Result<()> {
    file.write_all_at(&encode(sequence), (slot * SLOT_BYTES) as u64)
}

/// The sequence in a plain slot, or `None` if the slot is invalid.
fn read_slot(file: &File, slot: usize) -> Result<Option<u64>, SequenceError> {
    let mut record = [0; RECORD_BYTES];
    match file.read_exact_at(&mut record, (slot * SLOT_BYTES) as u64) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read.map_err(io_error(READING))?,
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
