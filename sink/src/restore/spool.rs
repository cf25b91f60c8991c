//! Temporary files of records, and an external sort that uses them.
//!
//! The files have no name, so they disappear when the process is killed. They are encrypted with a key that exists only in memory,
//! because the rows of an encrypted archive must not reach a disk in the clear.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use hansa_backup::cipher::{Cipher, fresh_secret};
use hansa_client::Bytes;
use hansa_consistency::codec::{Decoder, Encoder};

/// Records are encrypted in blocks of at least this many bytes. A reader holds one block.
const BLOCK_BYTES: usize = 64 << 10;

/// The memory for the records of a sort that are not in a file yet, in bytes.
const SORT_BYTES: usize = 32 << 20;

/// The number of files of similar size that are merged into one.
const FAN_IN: usize = 32;

/// The size of the position at the start of each value that is being sorted.
const POSITION_BYTES: usize = 8;

/// A key, a number that orders the records of one key, and a value.
pub(crate) type Record = (Bytes, u64, Bytes);

/// A temporary file that is being written.
pub(super) struct Spool {
    directory: PathBuf,
    file: File,
    cipher: Cipher,
    block: Encoder,
    blocks: u64,
}

fn cannot_write(directory: &Path) -> String {
    format!(
        "cannot write a temporary file in {} (use --temp-dir to choose another directory)",
        directory.display()
    )
}

impl Spool {
    pub(super) fn create(directory: &Path) -> anyhow::Result<Spool> {
        Ok(Spool {
            directory: directory.to_owned(),
            file: tempfile::tempfile_in(directory).with_context(|| cannot_write(directory))?,
            cipher: Cipher::new(&fresh_secret()),
            block: Encoder::record(),
            blocks: 0,
        })
    }

    pub(super) fn push(&mut self, (key, number, value): &Record) -> anyhow::Result<()> {
        if self.block.len() >= BLOCK_BYTES {
            self.write_block()?;
        }
        self.block.bytes(key);
        self.block.number(*number);
        self.block.bytes(value);
        Ok(())
    }

    fn write_block(&mut self) -> anyhow::Result<()> {
        let block = std::mem::replace(&mut self.block, Encoder::record()).finish();
        let encrypted = self.cipher.wrap(b"", &block);
        self.blocks += 1;
        self.file
            .write_all(&(encrypted.len() as u32).to_be_bytes())
            .and_then(|()| self.file.write_all(&encrypted))
            .with_context(|| cannot_write(&self.directory))
    }

    /// Returns a reader for the records, in the order in which they were written.
    pub(super) fn finish(mut self) -> anyhow::Result<SpoolReader> {
        self.write_block()?;
        self.file.rewind()?;
        Ok(SpoolReader {
            file: self.file,
            cipher: self.cipher,
            block: Decoder::new(&Bytes::new()),
            blocks_left: self.blocks,
        })
    }
}

pub(super) struct SpoolReader {
    file: File,
    cipher: Cipher,
    block: Decoder,
    blocks_left: u64,
}

impl SpoolReader {
    pub(super) fn read(&mut self) -> anyhow::Result<Option<Record>> {
        while self.block.is_empty() {
            if self.blocks_left == 0 {
                return Ok(None);
            }
            self.blocks_left -= 1;
            self.block = self.read_block().context("cannot read a temporary file")?;
        }
        let (key, number) = (self.block.bytes("key")?, self.block.number("number")?);
        Ok(Some((key, number, self.block.bytes("value")?)))
    }

    fn read_block(&mut self) -> anyhow::Result<Decoder> {
        let mut length = [0; 4];
        self.file.read_exact(&mut length)?;
        let mut encrypted = vec![0; u32::from_be_bytes(length) as usize];
        self.file.read_exact(&mut encrypted)?;
        let block = self.cipher.unwrap(b"", &encrypted);
        let block = Bytes::from(block.context("the file is damaged")?);
        Ok(Decoder::record(&block)?)
    }
}

/// Sorts values by key and number in bounded memory. Values with the same key and number stay in the order in which they were added, because
/// each stored value starts with its position.
pub(crate) struct Sorter {
    directory: PathBuf,
    bytes_max: usize,
    records: Vec<Record>,
    bytes: usize,
    added: u64,
    /// Sorted files. A file in one level is the merge of [`FAN_IN`] files of the level before it.
    levels: Vec<Vec<SpoolReader>>,
}

impl Sorter {
    pub(crate) fn new(directory: &Path) -> Sorter {
        Sorter {
            directory: directory.to_owned(),
            bytes_max: SORT_BYTES,
            records: Vec::new(),
            bytes: 0,
            added: 0,
            levels: Vec::new(),
        }
    }

    /// Copies the key and the value, because a slice of a page would keep the whole page in memory.
    pub(crate) fn add(&mut self, key: &[u8], number: u64, value: &[u8]) -> anyhow::Result<()> {
        self.added += 1;
        let position: [u8; POSITION_BYTES] = self.added.to_be_bytes();
        let value = Bytes::from([position.as_slice(), value].concat());
        self.bytes += size_of::<Record>() + key.len() + value.len();
        self.records
            .push((Bytes::copy_from_slice(key), number, value));
        if self.bytes >= self.bytes_max {
            self.spill()?;
        }
        Ok(())
    }

    fn spill(&mut self) -> anyhow::Result<()> {
        self.records.sort_unstable();
        let mut spool = Spool::create(&self.directory)?;
        for record in self.records.drain(..) {
            spool.push(&record)?;
        }
        self.bytes = 0;
        let mut file = spool.finish()?;
        for level in &mut self.levels {
            level.push(file);
            if level.len() < FAN_IN {
                return Ok(());
            }
            let mut merged = Sorted::of(std::mem::take(level))?;
            let mut spool = Spool::create(&self.directory)?;
            while let Some(record) = merged.pop_stored()? {
                spool.push(&record)?;
            }
            file = spool.finish()?;
        }
        self.levels.push(vec![file]);
        Ok(())
    }

    pub(crate) fn finish(mut self) -> anyhow::Result<Sorted> {
        self.spill()?;
        Sorted::of(self.levels.into_iter().flatten().collect())
    }
}

/// The records of several sorted files, in order.
pub(crate) struct Sorted {
    files: Vec<SpoolReader>,
    /// The first unread record of each file, with the file's index.
    heads: BinaryHeap<Reverse<(Record, usize)>>,
}

impl Sorted {
    fn of(mut files: Vec<SpoolReader>) -> anyhow::Result<Sorted> {
        let mut heads = BinaryHeap::new();
        for (index, file) in files.iter_mut().enumerate() {
            heads.extend(file.read()?.map(|record| Reverse((record, index))));
        }
        Ok(Sorted { files, heads })
    }

    pub(crate) fn pop(&mut self) -> anyhow::Result<Option<Record>> {
        let record = self.pop_stored()?;
        Ok(record.map(|(key, number, value)| (key, number, value.slice(POSITION_BYTES..))))
    }

    fn pop_stored(&mut self) -> anyhow::Result<Option<Record>> {
        let Some(Reverse((record, index))) = self.heads.pop() else {
            return Ok(None);
        };
        let next = self.files[index].read()?;
        self.heads.extend(next.map(|next| Reverse((next, index))));
        Ok(Some(record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_is_stable_and_keeps_few_files_open() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let mut sorter = Sorter::new(directory.path());
        // Three records per file, so that files are merged twice.
        sorter.bytes_max = 3 * size_of::<Record>();
        let mut expected = Vec::new();
        for number in (0..3 * (FAN_IN * FAN_IN + 5) as u32).rev() {
            let (key, value) = ([(number * 7 % 101) as u8], number.to_be_bytes());
            let time = u64::from(number % 5);
            sorter.add(&key, time, &value)?;
            expected.push((key.to_vec(), time, value.to_vec()));
            assert!(sorter.records.len() < 3 && sorter.levels.iter().all(|it| it.len() < FAN_IN));
        }
        assert_eq!(sorter.levels.len(), 3);
        assert_eq!(std::fs::read_dir(directory.path())?.count(), 0);
        expected.sort_by_key(|it| (it.0[0], it.1));
        let (mut sorted, mut found) = (sorter.finish()?, Vec::new());
        while let Some((key, time, value)) = sorted.pop()? {
            found.push((key.to_vec(), time, value.to_vec()));
        }
        assert_eq!(found, expected);
        Ok(())
    }

    #[test]
    fn spool_encrypts_its_records_and_reads_them_across_blocks() -> anyhow::Result<()> {
        let mut spool = Spool::create(&std::env::temp_dir())?;
        let value = Bytes::from("secret".repeat(BLOCK_BYTES / 10));
        let record = |number| (Bytes::from_static(b"key"), number, value.clone());
        for number in 0..5 {
            spool.push(&record(number))?;
        }
        let (mut reader, mut stored) = (spool.finish()?, Vec::new());
        reader.file.read_to_end(&mut stored)?;
        assert!(stored.len() > BLOCK_BYTES && !stored.windows(6).any(|it| it == b"secret"));
        reader.file.rewind()?;
        for number in 0..5 {
            assert_eq!(reader.read()?, Some(record(number)));
        }
        assert_eq!(reader.read()?, None);
        Ok(())
    }
}
