//! Stores the files of a backup in a directory. [`hansa_backup::format`] defines their contents.
//!
//! Each shard has one file, which holds *pages* (batches of rows). The *manifest* lists all shard files of the backup.
//!
//! A file has the additional suffix `.part` until it is complete and durable. The tests are in `files/tests.rs`.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

pub(crate) use hansa_backup::format::{
    Keyspace, MANIFEST, Manifest, Note, PLAN, Plan, Shard, StoredPage,
};
use hansa_backup::format::{ShardDecoder, ShardEncoder, TextFormat};
use hansa_client::admin::ShardPage;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Writes a file atomically: after a crash, it is either complete or absent.
pub(crate) fn write_text<T: Serialize>(
    dir: &Path,
    name: &str,
    format: u32,
    value: &T,
) -> io::Result<()> {
    let text = TextFormat::backup().encode(format, value)?;
    let part = part_of(dir, name);
    let mut file = File::create(&part)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(part, dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// Reads a file that [`write_text`] wrote. Returns `None` if it is missing, and describes any damage in the error.
pub(super) fn read_text<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Option<T>, String> {
    match fs::read(dir.join(name)) {
        Ok(bytes) => TextFormat::backup().decode(name, &bytes).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read the {name} file: {error}")),
    }
}

fn part_of(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.part"))
}

/// A shard's file that is being written.
pub(crate) struct Writer {
    encoder: ShardEncoder<BufWriter<File>>,
    dir: PathBuf,
}

impl Writer {
    /// Creates the file of this name, or truncates it.
    pub(crate) fn create(dir: &Path, file: String, backup: u64) -> io::Result<Writer> {
        let out = BufWriter::new(File::create(part_of(dir, &file))?);
        Ok(Writer {
            encoder: ShardEncoder::new(out, file, backup)?,
            dir: dir.to_owned(),
        })
    }

    pub(crate) fn add(&mut self, page: &ShardPage) -> io::Result<()> {
        self.encoder.add(page)
    }

    /// Completes the file, makes it durable and renames it to its final name.
    pub(crate) fn finish(self) -> io::Result<Note> {
        let (out, note) = self.encoder.finish()?;
        let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.sync_all()?;
        fs::rename(part_of(&self.dir, &note.file), self.dir.join(&note.file))?;
        Ok(note)
    }
}

/// A shard's file that is being read. Errors describe the damage.
pub(super) struct Reader {
    input: BufReader<File>,
    decoder: ShardDecoder,
}

impl Reader {
    /// Opens a shard's file, and checks that its header belongs to this backup.
    pub(super) fn open(dir: &Path, file: &str, backup: u64) -> Result<Reader, String> {
        let input = File::open(dir.join(file)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => "the file is missing".to_owned(),
            _ => format!("cannot open the file: {error}"),
        })?;
        let mut reader = Reader {
            input: BufReader::new(input),
            decoder: ShardDecoder::new(file, backup),
        };
        reader.read_part()?;
        Ok(reader)
    }

    fn read_part(&mut self) -> Result<Option<StoredPage>, String> {
        let wanted = self.decoder.wanted();
        let mut bytes = Vec::with_capacity(wanted);
        let read = (&mut self.input)
            .take(wanted as u64)
            .read_to_end(&mut bytes);
        read.map_err(|error| format!("cannot read the file: {error}"))?;
        self.decoder.take(bytes)
    }

    /// The next page; `None` when the whole file was read and is intact.
    pub(super) fn next(&mut self) -> Result<Option<StoredPage>, String> {
        while !self.decoder.is_finished() {
            if let Some(page) = self.read_part()? {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    /// Reads and verifies the rest of the file, and returns the file's entry for the manifest.
    pub(super) fn note(mut self) -> Result<Note, String> {
        while self.next()?.is_some() {}
        Ok(self.decoder.note().clone())
    }
}

#[cfg(test)]
mod tests;
