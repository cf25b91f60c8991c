//! The directory layout and file formats of a backup.
//!
//! ```text
//! DIR/plan                 what is backed up; written first, and locked while the backup is being written
//! DIR/KEYSPACE-0000.rows   one shard; has the additional suffix `.part` until it is complete and durable
//! DIR/manifest             the plan, and every file with its checksum; written last, and marks the backup as finished
//! ```
//!
//! `plan` and `manifest` each have three lines of text: the format, a JSON object, and the checksum of the first two
//! lines. A shard's file is binary, with big-endian numbers:
//!
//! ```text
//! "HansaRow" | format u32 | backup u64                 header
//! length u32 | rows u32 | check u64 | page             once per page; the node computed the checksum
//! 0 u32 | pages u32 | staleness ms u64 | check u64     trailer; the checksum covers everything before it
//! ```
//!
//! The checksums are 64-bit XXH3. This module treats the contents of a page as opaque. Its tests are in
//! `files/tests.rs`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

use hansa_client::admin::ShardPage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// The version of everything in the directory.
const FORMAT: u32 = 1;

/// That of `plan` and `manifest` where anything is encrypted or restricted, which a version that reads the first alone would not heed.
const FORMAT_PROTECTED: u32 = 2;

/// The first words of `plan` and `manifest`.
const HEAD: &str = "hansa backup, format ";

const MAGIC: &[u8; 8] = b"HansaRow";

/// Longest page that is read back, bytes: nodes make them half as long. A damaged length must not cost memory.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Stands for a staleness that is not known.
const UNKNOWN: u64 = u64::MAX;

/// The file that is written first.
pub(super) const PLAN: &str = "plan";

/// The file that is written last.
pub(super) const MANIFEST: &str = "manifest";

/// What a backup is of.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    /// Random; stands in every file of the backup.
    pub(crate) id: u64,
    pub(crate) cluster_id: String,
    /// The nodes that answered, with their incarnations: another cluster of the same id has none of them.
    pub(crate) nodes: BTreeMap<String, u32>,
    pub(crate) keyspaces: Vec<Keyspace>,
    /// Whether each shard is of all its replicas that are left, with what they had accepted. Else it is of one.
    #[serde(default)]
    pub(crate) recovered: bool,
    /// Where pages are encrypted: their key as the provider wrapped it, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
}

/// One keyspace of a backup.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Keyspace {
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) value_type: String,
    pub(crate) shards: u32,
    /// Its regions, if it is restricted.
    #[serde(default)]
    pub(crate) restricted_to: Vec<String>,
    /// These two as in the topology.
    #[serde(default)]
    pub(crate) part_of: String,
    #[serde(default)]
    pub(crate) encrypted_by: String,
}

/// A finished backup.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Manifest {
    #[serde(flatten)]
    pub(crate) plan: Plan,
    /// One for each shard, in order.
    pub(crate) files: Vec<Note>,
}

impl Manifest {
    /// Rows of all files, deleted ones included.
    pub(crate) fn rows(&self) -> u64 {
        self.files.iter().map(|note| note.rows).sum()
    }

    /// Length of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|note| note.bytes).sum()
    }
}

/// What a shard's file holds.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Note {
    pub(crate) file: String,
    /// Deleted ones included.
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    pub(crate) check: u64,
    /// Everything that was acknowledged so long before the shard was read is in it; `None` when nobody knows.
    pub(crate) staleness_ms: Option<u64>,
}

/// A shard to be read or written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Shard {
    pub(super) keyspace: String,
    pub(super) index: u32,
}

impl Shard {
    /// The name of its file. Names of keyspaces are plain: `a-z`, `0-9`, `-`, `_` and `.`.
    pub(super) fn file(&self) -> String {
        format!("{}-{:04}.rows", self.keyspace, self.index)
    }
}

impl Keyspace {
    pub(crate) fn is_protected(&self) -> bool {
        !self.restricted_to.is_empty() || !self.encrypted_by.is_empty()
    }

    /// Whether it is among these, itself or as a part; none stands for all.
    pub(super) fn is_among(&self, names: &[String]) -> bool {
        names.is_empty() || names.contains(&self.name) || names.contains(&self.part_of)
    }
}

impl Plan {
    /// The format in which it is written.
    pub(super) fn format(&self) -> u32 {
        match self.key.is_some() || self.keyspaces.iter().any(Keyspace::is_protected) {
            true => FORMAT_PROTECTED,
            false => FORMAT,
        }
    }

    /// All shards, in order.
    pub(super) fn shards(&self) -> Vec<Shard> {
        let of = |keyspace: &Keyspace| {
            let name = keyspace.name.clone();
            (0..keyspace.shards).map(move |index| Shard {
                keyspace: name.clone(),
                index,
            })
        };
        self.keyspaces.iter().flat_map(of).collect()
    }
}

/// Writes a file as a whole: after a crash it is there completely, or not at all.
pub(super) fn write_text<T: Serialize>(
    dir: &Path,
    name: &str,
    format: u32,
    value: &T,
) -> io::Result<()> {
    let text = format!("{HEAD}{format}\n{}\n", serde_json::to_string(value)?);
    let text = format!("{text}{:016x}\n", xxh3_64(text.as_bytes()));
    let part = part_of(dir, name);
    let mut file = File::create(&part)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(part, dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// Reads such a file; `None` when it is missing. An error says what is wrong with it.
pub(super) fn read_text<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Option<T>, String> {
    let text = match fs::read(dir.join(name)) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("cannot read the {name} file: {error}")),
    };
    let damaged = || format!("the {name} file is damaged");
    let format = text.strip_prefix(HEAD).and_then(|rest| rest.lines().next());
    let format: u32 = format.and_then(|it| it.parse().ok()).ok_or_else(damaged)?;
    if format > FORMAT_PROTECTED {
        return Err(format!(
            "the {name} file has backup format {format}, but this version of Hansa reads only \
             formats up to {FORMAT_PROTECTED}; use a newer version of Hansa"
        ));
    }
    let split = text.trim_end().rfind('\n').ok_or_else(damaged)? + 1;
    let (sealed, check) = text.split_at(split);
    if check != format!("{:016x}\n", xxh3_64(sealed.as_bytes())) {
        return Err(damaged());
    }
    let json = sealed.lines().nth(1).unwrap_or_default();
    serde_json::from_str(json).map_err(|_| damaged()).map(Some)
}

fn part_of(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.part"))
}

/// A shard's file that is being written.
pub(super) struct Writer {
    out: BufWriter<File>,
    hash: Xxh3,
    pages: u32,
    dir: PathBuf,
    note: Note,
}

impl Writer {
    /// Begins the file of this name anew.
    pub(super) fn create(dir: &Path, file: String, backup: u64) -> io::Result<Writer> {
        let mut writer = Writer {
            out: BufWriter::new(File::create(part_of(dir, &file))?),
            hash: Xxh3::new(),
            pages: 0,
            dir: dir.to_owned(),
            note: Note {
                file,
                rows: 0,
                bytes: 0,
                check: 0,
                staleness_ms: None,
            },
        };
        writer.put(MAGIC)?;
        writer.put(&FORMAT.to_be_bytes())?;
        writer.put(&backup.to_be_bytes())?;
        Ok(writer)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.note.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    /// # Errors
    /// The system's; and when a page was damaged on its way.
    pub(super) fn add(&mut self, page: &ShardPage) -> io::Result<()> {
        if xxh3_64(&page.page) != page.check {
            return Err(io::Error::other(
                "a page was damaged in transit (checksum mismatch)",
            ));
        }
        self.put(&(page.page.len() as u32).to_be_bytes())?;
        self.put(&page.rows.to_be_bytes())?;
        self.put(&page.check.to_be_bytes())?;
        self.put(&page.page)?;
        if self.pages == 0 {
            self.note.staleness_ms = page.staleness_ms;
        }
        self.pages += 1;
        self.note.rows += u64::from(page.rows);
        Ok(())
    }

    /// Ends the file, makes it durable and gives it its name.
    pub(super) fn finish(mut self) -> io::Result<Note> {
        self.put(&0u32.to_be_bytes())?;
        self.put(&self.pages.to_be_bytes())?;
        let staleness = self.note.staleness_ms.unwrap_or(UNKNOWN);
        self.put(&staleness.to_be_bytes())?;
        self.note.check = self.hash.digest();
        self.put(&self.note.check.to_be_bytes())?;
        let file = self
            .out
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        file.sync_all()?;
        let name = &self.note.file;
        fs::rename(part_of(&self.dir, name), self.dir.join(name))?;
        Ok(self.note)
    }
}

/// A page as it was read back: whole.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct StoredPage {
    pub(super) page: Vec<u8>,
    pub(super) check: u64,
    pub(super) rows: u32,
}

/// A shard's file that is being read. Errors say what is wrong with it.
pub(super) struct Reader {
    input: BufReader<File>,
    hash: Xxh3,
    pages: u32,
    note: Note,
}

impl Reader {
    /// Opens the file of this name of a backup.
    pub(super) fn open(dir: &Path, file: &str, backup: u64) -> Result<Reader, String> {
        let input = File::open(dir.join(file)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => "the file is missing".to_owned(),
            _ => format!("cannot open the file: {error}"),
        })?;
        let mut reader = Reader {
            input: BufReader::new(input),
            hash: Xxh3::new(),
            pages: 0,
            note: Note {
                file: file.to_owned(),
                rows: 0,
                bytes: 0,
                check: 0,
                staleness_ms: None,
            },
        };
        let magic: [u8; 8] = reader.take()?;
        let format = u32::from_be_bytes(reader.take()?);
        if magic != *MAGIC || format != FORMAT {
            return Err("the file header is damaged".to_owned());
        }
        match u64::from_be_bytes(reader.take()?) == backup {
            true => Ok(reader),
            false => Err("the file belongs to another backup".to_owned()),
        }
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), String> {
        let read = self.input.read_exact(bytes);
        read.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                format!("the file is truncated in page {}", self.pages + 1)
            }
            _ => format!("cannot read page {}: {error}", self.pages + 1),
        })?;
        self.hash.update(bytes);
        self.note.bytes += bytes.len() as u64;
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// The next page; `None` when the file was read to its end and holds.
    pub(super) fn next(&mut self) -> Result<Option<StoredPage>, String> {
        let damaged = format!("page {} is damaged", self.pages + 1);
        let length = u32::from_be_bytes(self.take()?) as usize;
        let rows = u32::from_be_bytes(self.take()?);
        if length == 0 {
            return match rows == self.pages {
                true => self.end().map(|()| None),
                false => Err(damaged),
            };
        }
        let check = u64::from_be_bytes(self.take()?);
        if length > PAGE_BYTES_MAX {
            return Err(damaged);
        }
        let mut page = vec![0; length];
        self.fill(&mut page)?;
        if xxh3_64(&page) != check {
            return Err(damaged);
        }
        self.pages += 1;
        self.note.rows += u64::from(rows);
        Ok(Some(StoredPage { page, check, rows }))
    }

    fn end(&mut self) -> Result<(), String> {
        let staleness = u64::from_be_bytes(self.take()?);
        self.note.staleness_ms = (staleness != UNKNOWN).then_some(staleness);
        self.note.check = self.hash.digest();
        let check = u64::from_be_bytes(self.take()?);
        let behind = self.input.read(&mut [0]).map_or(1, |read| read);
        match check == self.note.check && behind == 0 {
            true => Ok(()),
            false => Err("the file trailer is damaged".to_owned()),
        }
    }

    /// Reads the rest, and says what the whole file holds.
    pub(super) fn note(mut self) -> Result<Note, String> {
        while self.next()?.is_some() {}
        Ok(self.note)
    }
}

#[cfg(test)]
mod tests;
